//! Bounds the large messages that leaders have delivered to this node and its clients have not
//! read. Each consumer's window admits one message of any size, so the windows alone do not.
//!
//! Above a share of the memory budget, each leader that sends a further one is asked to hold the
//! deliveries of large messages to the consumers that are behind. Above a second bound it holds
//! them for all consumers. Only the clients' reading or closing ends that.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::{DeliveryHold, ProxyCall};
use leveret_engine::{Block, Corrupt};
use leveret_frontend::memory::{MemoryBudget, MemoryLimits, UNCOUNTED_BYTES_MAX};
use parking_lot::Mutex;

use crate::state::{Peers, unpack_received};

/// The divisor of the memory budget that gives the first bound.
const UNREAD_SHARE: usize = 3;

/// The second bound, in messages of the largest size that needs no turn.
const UNREAD_LARGEST_MAX: usize = 3;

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
    fn hold(&self, limits: MemoryLimits) -> DeliveryHold {
        if self.bytes <= limits.total / UNREAD_SHARE {
            DeliveryHold::Off
        } else if self.bytes <= limits.largest_without_turn().saturating_mul(UNREAD_LARGEST_MAX) {
            DeliveryHold::Behind
        } else {
            DeliveryHold::All
        }
    }

    /// Counts a body, and returns what its leader must hold. The request is repeated, because a
    /// leader forgets it when a connection closes.
    fn add(&mut self, leader: NodeId, bytes: usize, limits: MemoryLimits) -> DeliveryHold {
        self.bytes += bytes;
        let hold = self.hold(limits);
        if hold != DeliveryHold::Off {
            self.holding.insert(leader);
        }
        hold
    }

    /// Forgets a body, and returns the leaders that must be told the lower [`Self::hold`].
    fn remove(&mut self, bytes: usize, limits: MemoryLimits) -> BTreeSet<NodeId> {
        let before = self.hold(limits);
        self.bytes -= bytes;
        match self.hold(limits) {
            DeliveryHold::Off => std::mem::take(&mut self.holding),
            hold if hold < before => self.holding.clone(),
            DeliveryHold::Behind | DeliveryHold::All => BTreeSet::new(),
        }
    }
}

impl DeliveryGate {
    pub(super) fn new(peers: &Arc<Peers>, memory: &Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(Self {
            peers: Arc::clone(peers),
            memory: Arc::clone(memory),
            unread: Mutex::default(),
        })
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
        let hold = unread.add(leader, body.len(), self.memory.limits());
        if hold != DeliveryHold::Off {
            self.peers.send_frame(leader, ProxyCall::HoldDeliveries { hold });
        }
        Bytes::from_owner(UnreadBody { body, gate: Arc::clone(self) })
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
        let limits = self.gate.memory.limits();
        let mut unread = self.gate.unread.lock();
        for leader in unread.remove(self.body.len(), limits) {
            let hold = unread.hold(limits);
            self.gate.peers.send_frame(leader, ProxyCall::HoldDeliveries { hold });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_hold_more_above_each_bound_and_all_resume_below_it() {
        let limits = MemoryLimits::new(100 * UNREAD_SHARE, 100);
        let leaders = BTreeSet::from([NodeId(2), NodeId(3)]);
        let mut unread = Unread::default();
        assert_eq!(unread.add(NodeId(1), 100, limits), DeliveryHold::Off);
        assert_eq!(unread.add(NodeId(2), 200, limits), DeliveryHold::Behind);
        assert_eq!(unread.add(NodeId(3), 2, limits), DeliveryHold::All);
        assert!(unread.remove(1, limits).is_empty());
        assert_eq!(unread.remove(1, limits), leaders);
        assert_eq!(unread.hold(limits), DeliveryHold::Behind);
        assert!(unread.remove(199, limits).is_empty());
        assert_eq!(unread.remove(1, limits), leaders);
        assert!(unread.remove(100, limits).is_empty());
    }
}
