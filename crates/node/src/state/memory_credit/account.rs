//! The bytes that this node has sent to one member, from the send until that member's grant.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use leveret_cluster::ids::NodeId;
use leveret_engine::{Block, Timestamp};
use smallvec::SmallVec;

use super::UnsentBlock;

/// The time after which an unconfirmed block is assumed to count in its receivers' budgets, in
/// milliseconds. A stalled queue thus holds up others only as far as it holds memory.
pub(super) const ARRIVED_MS: u64 = 1000;

/// The time without a grant after which a member counts as stalled, in milliseconds.
pub(super) const STALLED_MS: u64 = 250;

/// The divisor of a share that gives the largest block of [`SizeClass::Light`].
const LIGHT_SHARE: usize = 8;

/// Each class has a share of its own, so that a light block never waits for a heavy one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SizeClass {
    Light,
    Heavy,
}

pub(super) type AccountKey = (NodeId, SizeClass);

/// Where a block takes memory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receivers {
    /// The accounts in which it counts, in order.
    pub(super) keys: SmallVec<[AccountKey; 4]>,
    pub(super) is_huge: bool,
}

impl Receivers {
    pub(super) fn new(
        nodes: impl Iterator<Item = NodeId>,
        bytes: usize,
        share: usize,
        huge: usize,
    ) -> Self {
        let class = if bytes <= share / LIGHT_SHARE { SizeClass::Light } else { SizeClass::Heavy };
        let mut keys = SmallVec::from_iter(nodes.map(|node| (node, class)));
        keys.sort_unstable();
        keys.dedup();
        Self { keys, is_huge: bytes > huge }
    }
}

#[derive(Default)]
pub(super) struct Account {
    /// The bytes that no grant has returned.
    used: usize,
    /// The part of them that the member's budget counts. A request for more could overtake it.
    arrived: usize,
    /// The rest, oldest first.
    in_flight: VecDeque<Sent>,
    request: Option<Request>,
}

struct Sent {
    block: Weak<Block>,
    bytes: usize,
    at: Timestamp,
}

struct Request {
    bytes: usize,
    at: Timestamp,
}

impl Sent {
    fn has_arrived(&self, now: Timestamp) -> bool {
        self.block.strong_count() == 0 || now.since(self.at) >= ARRIVED_MS
    }
}

impl Account {
    /// The last block may exceed the share, so that one of any size gets through.
    pub(super) fn is_full(&self, share: usize) -> bool {
        self.used >= share.max(1)
    }

    pub(super) fn is_stalled(&self, now: Timestamp) -> bool {
        self.request.as_ref().is_some_and(|request| now.since(request.at) >= STALLED_MS)
    }

    pub(super) fn add(&mut self, unsent: UnsentBlock<'_>, now: Timestamp) {
        while let Some(sent) = self.in_flight.pop_front_if(|sent| sent.has_arrived(now)) {
            self.arrived += sent.bytes;
        }
        self.used += unsent.bytes;
        let block = Arc::downgrade(unsent.block);
        self.in_flight.push_back(Sent { block, bytes: unsent.bytes, at: now });
    }

    /// Opens a request for the bytes that have arrived. Returns whether the caller must send it.
    pub(super) fn begin_request(&mut self, now: Timestamp) -> bool {
        if self.request.is_some() {
            return false;
        }
        self.in_flight.retain(|sent| {
            let has_arrived = sent.has_arrived(now);
            if has_arrived {
                self.arrived += sent.bytes;
            }
            !has_arrived
        });
        if self.arrived > 0 {
            self.request = Some(Request { bytes: self.arrived, at: now });
        }
        self.request.is_some()
    }

    /// One grant answers the requests of both classes, so there may be none.
    pub(super) fn note_grant(&mut self) {
        if let Some(request) = self.request.take() {
            assert!(request.bytes <= self.arrived && self.arrived <= self.used);
            self.arrived -= request.bytes;
            self.used -= request.bytes;
        }
    }
}
