//! How long messages wait in a queue, and how long until their consumers acknowledge them. One message at a time is
//! followed, and stands for all that were handed out since the one before, so that nothing is noted for each. Hot path:
//! a comparison for each range.

use super::Effects;
use crate::ids::{Seq, SeqRange};
use crate::time::Timestamp;

pub use crate::renamed::latency::*;

/// A part of the way of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From its publish until it is handed out.
    Queue,
    /// From there until it is acknowledged.
    Consumer,
}

/// How long messages took for a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatencySample {
    /// Which.
    pub stage: Stage,
    /// Milliseconds.
    pub ms: u64,
    /// For how many messages that stands.
    pub n: u64,
}

/// The message that is followed.
#[derive(Debug, Default)]
pub(super) struct LatencySampler {
    /// Which, where it is and since when.
    at: Option<(Seq, Stage, Timestamp)>,
    /// How many messages had been handed out when it was, or the one before it.
    n_delivered: u64,
    /// For how many it stands.
    n: u64,
}

impl LatencySampler {
    /// A message came. It is followed if no other is, or one that lets it pass.
    pub(super) fn on_published(&mut self, seq: Seq, now: Timestamp) {
        let passes = |(other, stage, _): (Seq, Stage, Timestamp)| {
            stage == Stage::Queue && seq.level() > other.level()
        };
        if self.at.is_none_or(passes) {
            self.at = Some((seq, Stage::Queue, now));
        }
    }

    /// Messages were handed out: with all before them `n_delivered`.
    pub(super) fn on_taken(
        &mut self,
        range: SeqRange,
        n_delivered: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some((seq, Stage::Queue, since)) = self.sample_in(range) {
            self.n = n_delivered - std::mem::replace(&mut self.n_delivered, n_delivered);
            self.at = Some((seq, Stage::Consumer, now));
            fx.timed = Some(LatencySample { stage: Stage::Queue, ms: now.since(since), n: self.n });
        }
    }

    /// Messages were acknowledged.
    pub(super) fn on_acked(&self, range: SeqRange, now: Timestamp, fx: &mut Effects) {
        if let Some((_, Stage::Consumer, since)) = self.sample_in(range) {
            fx.timed =
                Some(LatencySample { stage: Stage::Consumer, ms: now.since(since), n: self.n });
        }
    }

    /// Messages are done, or come again.
    pub(super) fn on_left(&mut self, range: SeqRange) {
        if self.sample_in(range).is_some() {
            self.at = None;
        }
    }

    fn sample_in(&self, range: SeqRange) -> Option<(Seq, Stage, Timestamp)> {
        self.at.filter(|(seq, ..)| range.contains(*seq))
    }
}
