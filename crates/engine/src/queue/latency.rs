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
pub(super) struct Followed {
    /// Which, where it is and since when.
    at: Option<(Seq, Stage, Timestamp)>,
    /// How many messages had been handed out when it was, or the one before it.
    handed_out: u64,
    /// For how many it stands.
    n: u64,
}

impl Followed {
    /// A message came. It is followed if no other is, or one that lets it pass.
    pub(super) fn published(&mut self, seq: Seq, now: Timestamp) {
        let passes = |(other, stage, _): (Seq, Stage, Timestamp)| {
            stage == Stage::Queue && seq.level() > other.level()
        };
        if self.at.is_none_or(passes) {
            self.at = Some((seq, Stage::Queue, now));
        }
    }

    /// Messages were handed out: with all before them `handed_out`.
    pub(super) fn taken(
        &mut self,
        range: SeqRange,
        handed_out: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some((seq, Stage::Queue, since)) = self.among(range) {
            self.n = handed_out - std::mem::replace(&mut self.handed_out, handed_out);
            self.at = Some((seq, Stage::Consumer, now));
            fx.timed = Some(LatencySample { stage: Stage::Queue, ms: now.since(since), n: self.n });
        }
    }

    /// Messages were acknowledged.
    pub(super) fn acked(&self, range: SeqRange, now: Timestamp, fx: &mut Effects) {
        if let Some((_, Stage::Consumer, since)) = self.among(range) {
            fx.timed =
                Some(LatencySample { stage: Stage::Consumer, ms: now.since(since), n: self.n });
        }
    }

    /// Messages are done, or come again.
    pub(super) fn left(&mut self, range: SeqRange) {
        if self.among(range).is_some() {
            self.at = None;
        }
    }

    fn among(&self, range: SeqRange) -> Option<(Seq, Stage, Timestamp)> {
        self.at.filter(|(seq, ..)| range.contains(*seq))
    }
}
