//! Bounds the messages that leaders have delivered to this node and its clients have not read. The
//! consumers' windows alone do not: they add up, and each admits one message of any size.
//!
//! Above a share of the memory budget, each leader that sends a further message is asked to hold
//! the deliveries to the consumers that are behind. Large bodies and all other bytes each have a
//! second bound, above which it holds them for all consumers. The budget is exhausted before
//! that, so the connections whose clients do not read move their deliveries to disk first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::{DeliveryHold, ProxyCall};
use leveret_engine::{Block, Corrupt, Delivery};
use leveret_frontend::memory::{
    Charge, MemoryBudget, MemoryLimits, MemoryUse, UNCOUNTED_BYTES_MAX, untracked_bytes, with_guard,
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

/// A part of a delivery, in bytes.
#[derive(Clone, Copy)]
enum Part {
    LargeBody(usize),
    /// All but the large bodies.
    Rest(usize),
}

struct Unread {
    /// These have their own charges in the budget.
    large_bytes: usize,
    rest: Charge,
    /// The last request to each leader that holds deliveries. The limits may have changed since.
    holding: BTreeMap<NodeId, DeliveryHold>,
}

impl Unread {
    fn new(memory: &Arc<MemoryBudget>) -> Self {
        Self {
            large_bytes: 0,
            rest: memory.charge(MemoryUse::Deliveries, 0),
            holding: BTreeMap::new(),
        }
    }

    fn hold(&self, limits: MemoryLimits) -> DeliveryHold {
        let small_max = limits.total.saturating_mul(UNREAD_SMALL_TIMES_MAX);
        let largest = limits.largest_without_turn();
        let large_max = largest.saturating_mul(UNREAD_LARGEST_MAX).max(limits.total + largest);
        if self.large_bytes + self.rest.bytes() <= limits.total / UNREAD_SHARE {
            DeliveryHold::Off
        } else if self.rest.bytes() > small_max {
            DeliveryHold::AllSizes
        } else if self.large_bytes <= large_max {
            DeliveryHold::Behind
        } else {
            DeliveryHold::All
        }
    }

    /// Counts a part, and returns what its leader must hold. The request is repeated, because a
    /// leader forgets it when a connection closes.
    fn add(&mut self, leader: NodeId, part: Part, limits: MemoryLimits) -> DeliveryHold {
        match part {
            Part::LargeBody(bytes) => self.large_bytes += bytes,
            Part::Rest(bytes) => self.rest.resize(self.rest.bytes() + bytes),
        }
        let hold = self.hold(limits);
        if hold != DeliveryHold::Off {
            self.holding.insert(leader, hold);
        }
        hold
    }

    /// Forgets a part, and returns the leaders that must be told the lower [`Self::hold`].
    fn remove(&mut self, part: Part, limits: MemoryLimits) -> BTreeSet<NodeId> {
        match part {
            Part::LargeBody(bytes) => self.large_bytes -= bytes,
            Part::Rest(bytes) => self.rest.resize(self.rest.bytes() - bytes),
        }
        let hold = self.hold(limits);
        let mut eased = BTreeSet::new();
        for (leader, requested) in &mut self.holding {
            if hold < *requested {
                *requested = hold;
                eased.insert(*leader);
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
            unread: Mutex::new(Unread::new(memory)),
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
            let count = self.count(leader, Part::LargeBody(body.len()));
            with_guard(body, count)
        });
        Ok(block)
    }

    /// Counts the bytes of a delivery that [`Self::unpack`] does not.
    pub(crate) fn charge_rest(self: &Arc<Self>, leader: NodeId, block: &Block) -> UnreadCharge {
        let bytes = size_of::<Delivery>() + size_of::<Block>() + untracked_bytes(block);
        self.count(leader, Part::Rest(bytes))
    }

    fn count(self: &Arc<Self>, leader: NodeId, part: Part) -> UnreadCharge {
        let mut unread = self.unread.lock();
        let hold = unread.add(leader, part, self.memory.limits());
        if hold != DeliveryHold::Off {
            self.request_hold(leader, hold);
        }
        UnreadCharge { part, gate: Arc::clone(self) }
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

/// Counts a part of a delivery until it is dropped.
pub(crate) struct UnreadCharge {
    part: Part,
    gate: Arc<DeliveryGate>,
}

impl Drop for UnreadCharge {
    fn drop(&mut self) {
        let limits = self.gate.memory.limits();
        let mut unread = self.gate.unread.lock();
        for leader in unread.remove(self.part, limits) {
            self.gate.request_hold(leader, unread.hold(limits));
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
        let mut unread = Unread::new(&Arc::default());
        assert_eq!(unread.add(NodeId(1), Part::LargeBody(100), limits), DeliveryHold::Off);
        assert_eq!(unread.add(NodeId(2), Part::LargeBody(300), limits), DeliveryHold::Behind);
        assert_eq!(unread.add(NodeId(3), Part::LargeBody(2), limits), DeliveryHold::All);
        assert!(unread.remove(Part::LargeBody(1), limits).is_empty());
        assert_eq!(unread.remove(Part::LargeBody(1), limits), BTreeSet::from([NodeId(3)]));
        assert_eq!(unread.hold(limits), DeliveryHold::Behind);
        assert!(unread.remove(Part::LargeBody(299), limits).is_empty());
        assert_eq!(unread.remove(Part::LargeBody(1), limits), leaders);
        assert!(unread.remove(Part::LargeBody(100), limits).is_empty());
    }

    #[test]
    fn hold_from_before_the_limits_were_raised_is_eased() {
        let mut unread = Unread::new(&Arc::default());
        let hold = unread.add(NodeId(1), Part::Rest(1_000), MemoryLimits::new(300, 100));
        assert_eq!(hold, DeliveryHold::AllSizes);
        let raised = MemoryLimits::new(900, 100);
        assert_eq!(unread.remove(Part::Rest(1), raised), BTreeSet::from([NodeId(1)]));
        assert_eq!(unread.hold(raised), DeliveryHold::Behind);
    }

    #[test]
    fn only_small_messages_stop_the_small_ones_of_consumers_that_keep_up() {
        let limits = MemoryLimits::new(300, 100);
        let mut unread = Unread::new(&Arc::default());
        let mut add = |part| unread.add(NodeId(1), part, limits);
        assert_eq!(add(Part::Rest(300 * UNREAD_SMALL_TIMES_MAX)), DeliveryHold::Behind);
        assert_eq!(add(Part::LargeBody(10_000)), DeliveryHold::All);
        assert_eq!(add(Part::Rest(1)), DeliveryHold::AllSizes);
        assert_eq!(unread.remove(Part::Rest(1), limits).len(), 1);
    }
}
