//! Bounds the messages that leaders have delivered to this node and its clients have not read. The
//! consumers' windows alone do not: they add up, and each admits one message of any size.
//!
//! Above a share of the memory budget, each leader that sends a further message is asked to hold
//! the deliveries to the consumers that are behind. Large bodies and all other bytes each have a
//! second bound, above which it holds them for all consumers. The budget is exhausted before
//! that, so the connections whose clients do not read move their deliveries to disk first.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::{DeliveryHold, ProxyCall};
use leveret_engine::{Block, Corrupt, Delivery};
use leveret_frontend::memory::{
    Charge, MemoryBudget, MemoryUse, UNCOUNTED_BYTES_MAX, untracked_bytes, with_guard,
};
use parking_lot::Mutex;

use crate::state::{Peers, unpack_received};

/// The divisor of the memory budget that gives the first bound.
const UNREAD_SHARE: usize = 3;

/// The second bound of large bodies, in messages of the largest size that needs no turn. It is at
/// least one such message above the memory budget, so that moving them to disk begins earlier.
const UNREAD_LARGEST_MAX: usize = 3;

/// The second bound of all other bytes, as a multiple of the memory budget.
const UNREAD_SMALL_TIMES_MAX: usize = 2;

/// Stops and resumes the deliveries from other nodes.
pub(crate) struct DeliveryGate {
    peers: Arc<Peers>,
    memory: Arc<MemoryBudget>,
    /// Frames are sent under this lock, which keeps them in order.
    unread: Mutex<Unread>,
}

#[derive(Default)]
struct Unread {
    /// The large bodies. All other bytes are the budget's [`MemoryUse::Deliveries`].
    large_bytes: usize,
    /// The last request to each leader that holds deliveries. The limits may have changed since.
    holding: BTreeMap<NodeId, DeliveryHold>,
}

impl Unread {
    fn hold(&self, memory: &MemoryBudget) -> DeliveryHold {
        let limits = memory.limits();
        let small_bytes = memory.used_for(MemoryUse::Deliveries);
        let small_max = limits.total.saturating_mul(UNREAD_SMALL_TIMES_MAX);
        let largest = limits.largest_without_turn();
        let large_max = largest.saturating_mul(UNREAD_LARGEST_MAX).max(limits.total + largest);
        if self.large_bytes + small_bytes <= limits.total / UNREAD_SHARE {
            DeliveryHold::Off
        } else if small_bytes > small_max {
            DeliveryHold::AllSizes
        } else if self.large_bytes <= large_max {
            DeliveryHold::Behind
        } else {
            DeliveryHold::All
        }
    }

    /// Counts further bytes, and returns what their leader must hold. The request is repeated,
    /// because a leader forgets it when a connection closes.
    fn add(&mut self, leader: NodeId, large_bytes: usize, memory: &MemoryBudget) -> DeliveryHold {
        self.large_bytes += large_bytes;
        let hold = self.hold(memory);
        if hold != DeliveryHold::Off {
            self.holding.insert(leader, hold);
        }
        hold
    }

    /// Forgets bytes, and returns the leaders that must be told a lower hold.
    fn remove(&mut self, large_bytes: usize, memory: &MemoryBudget) -> Vec<(NodeId, DeliveryHold)> {
        self.large_bytes -= large_bytes;
        let hold = self.hold(memory);
        let mut eased = Vec::new();
        for (leader, requested) in &mut self.holding {
            if hold < *requested {
                *requested = hold;
                eased.push((*leader, hold));
            }
        }
        if hold == DeliveryHold::Off {
            self.holding.clear();
        }
        eased
    }
}

impl DeliveryGate {
    pub(crate) fn new(peers: &Arc<Peers>, memory: &Arc<MemoryBudget>) -> Arc<Self> {
        Arc::new(Self {
            peers: Arc::clone(peers),
            memory: Arc::clone(memory),
            unread: Mutex::default(),
        })
    }

    /// Decodes the block of a delivery. Its large bodies count until they are dropped.
    pub(crate) fn unpack(
        self: &Arc<Self>,
        leader: NodeId,
        packed: &Arc<[u8]>,
    ) -> Result<Block, Corrupt> {
        let mut block = unpack_received(packed, &self.memory)?;
        block.wrap_bodies(|body| {
            if body.len() <= UNCOUNTED_BYTES_MAX {
                return body;
            }
            let count = self.count(leader, body.len());
            with_guard(body, count)
        });
        Ok(block)
    }

    /// Counts the bytes of a delivery that [`Self::unpack`] does not.
    pub(crate) fn charge_rest(self: &Arc<Self>, leader: NodeId, block: &Block) -> UnreadCharge {
        let bytes = size_of::<Delivery>() + size_of::<Block>() + untracked_bytes(block);
        let charge = self.memory.charge(MemoryUse::Deliveries, bytes);
        UnreadCharge { _charge: charge, _count: self.count(leader, 0) }
    }

    fn count(self: &Arc<Self>, leader: NodeId, large_bytes: usize) -> Counted {
        let mut unread = self.unread.lock();
        let hold = unread.add(leader, large_bytes, &self.memory);
        if hold != DeliveryHold::Off {
            self.request_hold(leader, hold);
        }
        Counted { large_bytes, gate: Arc::clone(self) }
    }

    /// Asks a leader for as much of a hold as the feature level has.
    fn request_hold(&self, leader: NodeId, mut hold: DeliveryHold) {
        if !self.peers.is_cluster_at(FeatureLevel::V4) {
            hold = hold.min(DeliveryHold::All);
        }
        if self.peers.is_cluster_at(FeatureLevel::V3) {
            self.peers.send_frame(leader, ProxyCall::HoldDeliveries { hold });
        }
    }
}

/// Counts a delivery, besides its large bodies, until it is dropped.
pub(crate) struct UnreadCharge {
    /// It is dropped first, so that the gate sees the lower total.
    _charge: Charge,
    _count: Counted,
}

/// Counts a large body, if any, and eases the holds when it is dropped.
struct Counted {
    large_bytes: usize,
    gate: Arc<DeliveryGate>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut unread = self.gate.unread.lock();
        for (leader, hold) in unread.remove(self.large_bytes, &self.gate.memory) {
            self.gate.request_hold(leader, hold);
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_frontend::memory::MemoryLimits;

    use super::*;

    fn budget() -> Arc<MemoryBudget> {
        let memory = Arc::new(MemoryBudget::default());
        memory.set_limits(MemoryLimits::new(100 * UNREAD_SHARE, 100));
        memory
    }

    #[test]
    fn leaders_hold_more_above_each_bound_and_all_resume_below_it() {
        let memory = budget();
        let mut unread = Unread::default();
        assert_eq!(unread.add(NodeId(1), 100, &memory), DeliveryHold::Off);
        assert_eq!(unread.add(NodeId(2), 300, &memory), DeliveryHold::Behind);
        assert_eq!(unread.add(NodeId(3), 2, &memory), DeliveryHold::All);
        assert!(unread.remove(1, &memory).is_empty());
        assert_eq!(unread.remove(1, &memory), [(NodeId(3), DeliveryHold::Behind)]);
        assert!(unread.remove(299, &memory).is_empty());
        let resumed = [NodeId(2), NodeId(3)].map(|leader| (leader, DeliveryHold::Off));
        assert_eq!(unread.remove(1, &memory), resumed);
        assert!(unread.remove(100, &memory).is_empty());
    }

    #[test]
    fn hold_from_before_the_limits_were_raised_is_eased() {
        let memory = budget();
        let mut unread = Unread::default();
        let _small = memory.charge(MemoryUse::Deliveries, 1_000);
        assert_eq!(unread.add(NodeId(1), 0, &memory), DeliveryHold::AllSizes);
        memory.set_limits(MemoryLimits::new(900, 100));
        assert_eq!(unread.remove(0, &memory), [(NodeId(1), DeliveryHold::Behind)]);
    }

    #[test]
    fn only_small_messages_stop_the_small_ones_of_consumers_that_keep_up() {
        let memory = budget();
        let mut unread = Unread::default();
        let _small = memory.charge(MemoryUse::Deliveries, 300 * UNREAD_SMALL_TIMES_MAX);
        assert_eq!(unread.add(NodeId(1), 0, &memory), DeliveryHold::Behind);
        assert_eq!(unread.add(NodeId(1), 10_000, &memory), DeliveryHold::All);
        let last = memory.charge(MemoryUse::Deliveries, 1);
        assert_eq!(unread.add(NodeId(1), 0, &memory), DeliveryHold::AllSizes);
        drop(last);
        assert_eq!(unread.remove(0, &memory), [(NodeId(1), DeliveryHold::All)]);
    }
}
