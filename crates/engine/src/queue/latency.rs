//! Samples how long messages wait in the queue, and how long consumers take to acknowledge them.
//!
//! Only one message is tracked at a time. Its sample is weighted by the number of deliveries since
//! the previous sample, so no per-message state is needed. Hot path: one comparison per range.

use crate::ids::{Seq, SeqRange};
use crate::queue::effects::Effects;
use crate::time::Timestamp;

pub use crate::renamed::latency::*;
pub use leveret_model::queue::Stage;

/// One weighted latency measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatencySample {
    /// The measured stage.
    pub stage: Stage,
    /// The duration in milliseconds.
    pub ms: u64,
    /// The number of messages that the sample represents.
    pub n: u64,
}

/// Tracks the currently sampled message.
#[derive(Debug, Default)]
pub(super) struct LatencySampler {
    at: Option<Sampled>,
    /// The queue's delivery count when the latest sampled message was delivered.
    n_delivered: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sampled {
    seq: Seq,
    stage: Stage,
    /// The start of that stage.
    since: Timestamp,
    /// The weight of the sample, once it is delivered.
    n: u32,
}

impl LatencySampler {
    /// Starts tracking a published message, unless one is tracked already that this message does
    /// not overtake by priority.
    pub(super) fn on_published(&mut self, seq: Seq, now: Timestamp) {
        let passes =
            |other: Sampled| other.stage == Stage::Queue && seq.level() > other.seq.level();
        if self.at.is_none_or(passes) {
            self.at = Some(Sampled { seq, stage: Stage::Queue, since: now, n: 0 });
        }
    }

    /// Records a delivery. `n_delivered` is the queue's delivery count including `range`.
    pub(super) fn on_taken(
        &mut self,
        range: SeqRange,
        n_delivered: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some(Sampled { seq, stage: Stage::Queue, since, .. }) = self.sample_in(range) {
            let n = n_delivered - std::mem::replace(&mut self.n_delivered, n_delivered);
            let n = u32::try_from(n).unwrap_or(u32::MAX);
            self.at = Some(Sampled { seq, stage: Stage::Consumer, since: now, n });
            fx.timed =
                Some(LatencySample { stage: Stage::Queue, ms: now.since(since), n: n.into() });
        }
    }

    /// Records an acknowledgement.
    pub(super) fn on_acked(&self, range: SeqRange, now: Timestamp, fx: &mut Effects) {
        if let Some(Sampled { stage: Stage::Consumer, since, n, .. }) = self.sample_in(range) {
            fx.timed =
                Some(LatencySample { stage: Stage::Consumer, ms: now.since(since), n: n.into() });
        }
    }

    /// Stops tracking if the sampled message is among those that are done or requeued.
    pub(super) fn on_left(&mut self, range: SeqRange) {
        if self.sample_in(range).is_some() {
            self.at = None;
        }
    }

    fn sample_in(&self, range: SeqRange) -> Option<Sampled> {
        self.at.filter(|sampled| range.contains(sampled.seq))
    }
}
