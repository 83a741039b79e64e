//! Bounds the large messages that leaders have delivered to this node and its clients have not
//! read. Each consumer's window admits one message of any size, so the windows alone do not.
//!
//! Above a share of the memory budget, each leader that sends a further one is asked to hold the
//! deliveries of large messages. Only the clients' reading or closing ends that.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_engine::{Block, Corrupt};
use leveret_frontend::memory::{MemoryBudget, UNCOUNTED_BYTES_MAX};
use parking_lot::Mutex;

use crate::state::{Peers, unpack_received};

/// The divisor of the memory budget that gives the bound.
const UNREAD_SHARE: usize = 3;

/// Stops and resumes the deliveries of large messages from other nodes.
pub(super) struct DeliveryGate {
    peers: Arc<Peers>,
    memory: Arc<MemoryBudget>,
    /// Frames are sent under this lock, which keeps them in order.
    unread: Mutex<Unread>,
}

#[derive(Default)]
struct Unread {
    bytes: usize,
    /// The leaders that were asked to hold their deliveries.
    holding: BTreeSet<NodeId>,
}

impl Unread {
    /// Counts a body, and returns whether its leader must hold. The request is repeated, because
    /// a leader forgets it when a connection closes.
    fn add(&mut self, leader: NodeId, bytes: usize, bytes_max: usize) -> bool {
        self.bytes += bytes;
        let is_full = self.bytes > bytes_max;
        if is_full {
            self.holding.insert(leader);
        }
        is_full
    }

    /// Forgets a body, and returns the leaders that may resume.
    fn remove(&mut self, bytes: usize, bytes_max: usize) -> BTreeSet<NodeId> {
        self.bytes -= bytes;
        if self.bytes > bytes_max { BTreeSet::new() } else { std::mem::take(&mut self.holding) }
    }
}

impl DeliveryGate {
    pub(super) fn new(peers: &Arc<Peers>, memory: &Arc<MemoryBudget>) -> Arc<Self> {
        let (peers, memory) = (Arc::clone(peers), Arc::clone(memory));
        Arc::new(Self { peers, memory, unread: Mutex::default() })
    }

    /// Decodes the block of a delivery. Its large bodies count until they are dropped.
    pub(super) fn unpack(
        self: &Arc<Self>,
        leader: NodeId,
        packed: &Arc<[u8]>,
    ) -> Result<Block, Corrupt> {
        let mut block = unpack_received(packed, &self.memory)?;
        if self.peers.is_cluster_at(FeatureLevel::V3) {
            block.wrap_bodies(|body| self.count(leader, body));
        }
        Ok(block)
    }

    fn count(self: &Arc<Self>, leader: NodeId, body: Bytes) -> Bytes {
        if body.len() <= UNCOUNTED_BYTES_MAX {
            return body;
        }
        let mut unread = self.unread.lock();
        if unread.add(leader, body.len(), self.bytes_max()) {
            self.peers.send_frame(leader, ProxyCall::HoldDeliveries { is_held: true });
        }
        Bytes::from_owner(UnreadBody { body, gate: Arc::clone(self) })
    }

    fn bytes_max(&self) -> usize {
        self.memory.limits().total / UNREAD_SHARE
    }
}

/// The owner of a counted body.
struct UnreadBody {
    body: Bytes,
    gate: Arc<DeliveryGate>,
}

impl AsRef<[u8]> for UnreadBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Drop for UnreadBody {
    fn drop(&mut self) {
        let mut unread = self.gate.unread.lock();
        for leader in unread.remove(self.body.len(), self.gate.bytes_max()) {
            self.gate.peers.send_frame(leader, ProxyCall::HoldDeliveries { is_held: false });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_hold_above_the_bound_and_all_resume_below_it() {
        let mut unread = Unread::default();
        assert!(!unread.add(NodeId(1), 100, 100));
        assert!(unread.add(NodeId(2), 10, 100) && unread.add(NodeId(3), 10, 100));
        assert!(unread.remove(10, 100).is_empty());
        assert_eq!(unread.remove(10, 100), BTreeSet::from([NodeId(2), NodeId(3)]));
        assert!(unread.remove(100, 100).is_empty());
    }
}
