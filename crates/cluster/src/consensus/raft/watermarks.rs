//! How far each node has had the log. Whoever leads the agreement notes it there from time to time, so that every node knows
//! one that comes back with less: its data directory was replaced by an older copy. It has forgotten whom it voted for and
//! what it had agreed to, and would make a majority with others that never knew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::EntryPayload;
use parking_lot::Mutex;

use super::types::RaftEntry;
use crate::consensus::MetadataEntry;
use crate::metadata::ClusterCommand;

/// What a node remembers of that.
#[derive(Default)]
pub(super) struct LogWatermarks {
    /// The last entry that this node has on disk.
    own: Arc<AtomicU64>,
    /// By node, an entry that it had on disk when everybody was to have it.
    nodes: Mutex<BTreeMap<u64, u64>>,
}

impl LogWatermarks {
    /// Where the last entry of this node is told.
    pub(super) fn own_index(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.own)
    }

    /// This node has all up to an entry on disk.
    pub(super) fn advance_own(&self, last: u64) {
        self.own.fetch_max(last, Ordering::Release);
    }

    /// The log of this node has an entry. What it notes was true before it was proposed, so that it holds whether it is agreed
    /// on or not.
    pub(super) fn observe(&self, entry: &RaftEntry) {
        self.advance_own(entry.log_id.index);
        let EntryPayload::Normal(batch) = &entry.payload else { return };
        for stamped in batch.changes() {
            if let MetadataEntry::Cluster(ClusterCommand::NoteLog { node, last }) = stamped.change {
                self.record(node.0, last);
            }
        }
    }

    pub(super) fn record(&self, node: u64, last: u64) {
        let mut nodes = self.nodes.lock();
        let noted = nodes.entry(node).or_default();
        *noted = last.max(*noted);
    }

    /// How far a node had the log at least.
    pub(super) fn get(&self, node: u64) -> u64 {
        self.nodes.lock().get(&node).copied().unwrap_or(0)
    }

    /// The nodes are those of another cluster from now on, which gives their numbers anew.
    pub(super) fn forget_nodes(&self) {
        self.nodes.lock().clear();
    }

    pub(super) fn all(&self) -> Vec<(u64, u64)> {
        self.nodes.lock().iter().map(|(node, last)| (*node, *last)).collect()
    }
}
