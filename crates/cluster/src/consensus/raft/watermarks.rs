//! Detects a node whose Raft log has been rolled back, for example by restoring an older copy of
//! its data directory.
//!
//! The leader periodically records in the log how far each node has stored it: the node's
//! *watermark*. A node that connects with a shorter log is refused. It has forgotten its votes and
//! acknowledgements, so it could form a majority that lacks committed entries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::EntryPayload;
use parking_lot::Mutex;

use super::types::RaftEntry;
use crate::legacy::raft::StoredChange;
use crate::metadata::ClusterCommand;

/// The watermarks that this node knows.
#[derive(Default)]
pub(super) struct LogWatermarks {
    /// The last log index that this node has on disk.
    own: Arc<AtomicU64>,
    /// For each node, a committed index that it had on disk.
    nodes: Mutex<BTreeMap<u64, u64>>,
    /// The same as this node has seen it as the leader, at its last two heartbeats. Only the
    /// earlier one is used, because a handshake can be older than the latest acknowledgement.
    acknowledged: Mutex<[BTreeMap<u64, u64>; 2]>,
}

impl LogWatermarks {
    /// Returns the shared counter of this node's last log index.
    pub(super) fn own_index(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.own)
    }

    /// Records that this node has the log on disk up to `last`.
    pub(super) fn advance_own(&self, last: u64) {
        self.own.fetch_max(last, Ordering::Release);
    }

    /// Records an entry of the local log. A watermark was true before it was proposed, so it holds
    /// even if its entry is never committed.
    pub(super) fn observe(&self, entry: &RaftEntry) {
        self.advance_own(entry.log_id.index);
        let EntryPayload::Normal(batch) = &entry.payload else { return };
        for stamped in batch.changes() {
            if let StoredChange::Cluster(ClusterCommand::NoteLog { node, last }) = stamped.change {
                self.record(node.0, last);
            }
        }
    }

    pub(super) fn record(&self, node: u64, last: u64) {
        let mut nodes = self.nodes.lock();
        let watermark = nodes.entry(node).or_default();
        *watermark = last.max(*watermark);
    }

    /// Returns a node's watermark, or 0.
    pub(super) fn get(&self, node: u64) -> u64 {
        self.nodes.lock().get(&node).copied().unwrap_or(0)
    }

    /// Records a committed index that each node has acknowledged to this leader.
    pub(super) fn note_acknowledged(&self, logs: BTreeMap<u64, u64>) {
        let [earlier, latest] = &mut *self.acknowledged.lock();
        *earlier = std::mem::replace(latest, logs);
    }

    /// Returns an index that a node has acknowledged to this process as the leader, or 0. That
    /// leader cannot replicate to a shorter log, so the node must learn why.
    pub(super) fn acknowledged(&self, node: u64) -> u64 {
        self.acknowledged.lock()[0].get(&node).copied().unwrap_or(0)
    }

    /// Clears the watermarks when this node leaves its cluster, since a new cluster reuses the node
    /// ids.
    pub(super) fn forget_nodes(&self) {
        self.nodes.lock().clear();
    }

    pub(super) fn all(&self) -> Vec<(u64, u64)> {
        self.nodes.lock().iter().map(|(node, last)| (*node, *last)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_counts_from_the_next_heartbeat() {
        let watermarks = LogWatermarks::default();
        watermarks.note_acknowledged([(2, 7)].into());
        assert_eq!(watermarks.acknowledged(2), 0);
        watermarks.note_acknowledged([(2, 9)].into());
        assert_eq!((watermarks.acknowledged(2), watermarks.acknowledged(3)), (7, 0));
    }
}
