//! The open calls to streams of which only the latest counts: the stores of one offset, and the
//! answers of one member.
//!
//! Lookups are repeated independently, so an older one could undo a newer one. Each such call
//! therefore replaces the open one. It does not wait for it, because a client that stores an offset
//! and then leaves its group relies on that order.

use std::collections::BTreeMap;

use leveret_engine::queue::lookup::Lookup;
use leveret_engine::queue::tracking::{Reference, StreamCall};
use leveret_engine::{ConsumerId, QueueId};

/// Returns whether a lookup replaces or removes what a stream has, and so must not arrive late.
pub(crate) fn overwrites(lookup: &Lookup) -> bool {
    matches!(
        lookup,
        Lookup::Stream(
            StreamCall::StoreOffset { .. }
                | StreamCall::ResetOffset { .. }
                | StreamCall::DeleteOffset { .. }
                | StreamCall::DeleteSequence { .. }
                | StreamCall::Truncate { .. }
        )
    )
}

/// What a call writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    stream: QueueId,
    subject: Subject,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Offset(Reference),
    Member(ConsumerId),
}

impl Target {
    pub(super) fn of(stream: QueueId, call: &StreamCall) -> Option<Self> {
        let subject = match call {
            StreamCall::StoreOffset { reference, .. } => Subject::Offset(reference.clone()),
            StreamCall::StartReading { member, .. } | StreamCall::Release { member } => {
                Subject::Member(*member)
            }
            _ => return None,
        };
        Some(Self { stream, subject })
    }
}

/// The latest write of each target.
#[derive(Default)]
pub(super) struct LatestWrites(BTreeMap<Target, Write>);

struct Write {
    /// The number of its first step, which identifies it.
    first_step: u64,
    step: u64,
}

impl LatestWrites {
    /// Records a new write, and returns the current step of the one that it replaces.
    pub(super) fn replace(&mut self, target: Target, step: u64) -> Option<u64> {
        self.0.insert(target, Write { first_step: step, step }).map(|earlier| earlier.step)
    }

    /// Records the current step of a write, and returns whether that is still the latest.
    pub(super) fn note_step(&mut self, target: &Target, first_step: u64, step: u64) -> bool {
        let latest = self.0.get_mut(target).filter(|write| write.first_step == first_step);
        latest.map(|write| write.step = step).is_some()
    }

    pub(super) fn finish(&mut self, target: &Target, first_step: u64) {
        if self.0.get(target).is_some_and(|write| write.first_step == first_step) {
            self.0.remove(target);
        }
    }

    /// Returns the current steps of the stores that the leader must have before `call`.
    pub(super) fn before(&self, stream: QueueId, call: &StreamCall) -> Vec<u64> {
        let target = |subject| Target { stream, subject };
        match call {
            StreamCall::QueryOffset { reference } => {
                let store = self.0.get(&target(Subject::Offset(reference.clone())));
                store.map(|write| write.step).into_iter().collect()
            }
            StreamCall::Release { .. } => {
                let first = target(Subject::Offset("".into()));
                let stores = self.0.range(first..target(Subject::Member(ConsumerId(0))));
                stores.map(|(_, write)| write.step).collect()
            }
            _ => Vec::new(),
        }
    }
}
