//! Merges settlements, and holds the rules for a returned message. Hot path for acks.

use crate::ids::QueueId;
use crate::queue::Settle;
use crate::queue::delivery::work::annotations;
use crate::queue::lookup::DEFERRED;
use crate::queue::storage::level::Level;
use crate::settings::{DelayedRetry, QueueSettings, RetryKind};
use crate::time::Timestamp;
use std::ops::Range;

/// Merges the first settlement with those that directly continue it. Returns the merged run and the
/// remainder.
pub(in crate::queue) fn next_run(settles: &[Settle]) -> Option<(Settle, &[Settle])> {
    let (first, mut rest) = settles.split_first()?;
    let mut run = *first;
    while let Some((next, after)) = rest.split_first()
        && next.range.first == run.range.end()
        && (next.consumer, next.how) == (run.consumer, run.how)
    {
        run.range.n += next.range.n;
        rest = after;
    }
    Some((run, rest))
}

/// The outcome for a message that a client returns.
pub(in crate::queue) enum Fate {
    /// It is ready again.
    Requeue,
    /// It is parked until this time.
    Delay(Timestamp),
    /// It has exceeded the delivery limit.
    Discard,
}

/// The delivery limit and the backoff that apply to one return.
pub(in crate::queue) struct ReturnRules {
    queue: QueueId,
    limit: Option<u32>,
    retry: Option<DelayedRetry>,
}

impl ReturnRules {
    /// Returns the rules for a delivery that has `failed`, or that was only requeued.
    pub(in crate::queue) fn new(queue: QueueId, settings: &QueueSettings, failed: bool) -> Self {
        let counts = settings.counts_deliveries;
        let limit = if counts && failed { settings.delivery_limit } else { None };
        let retry = settings.delayed_retry.as_deref().copied();
        Self { queue, limit, retry: retry.filter(|retry| counts && retry.applies_to(failed)) }
    }

    /// Returns the leading messages of a range that have the same [`Self::fate`]. A client that
    /// leaves can return millions at once. One that may be delayed is alone.
    pub(in crate::queue) fn leading_run(&self, level: &Level, range: Range<u64>) -> Range<u64> {
        let start = range.start;
        if self.retry.is_some() {
            return start..start + 1;
        }
        let Some(marks) = &level.marks else { return range };
        let end = marks.annotations.delay_run_end(range);
        if self.limit.is_none() {
            return start..end;
        }
        start..marks.equal_own_failures(start..end)
    }

    /// Decides on a message whose return is already counted, and uses up its annotated delay.
    pub(in crate::queue) fn fate(&self, level: &mut Level, position: u64, now: Timestamp) -> Fate {
        let until = annotations::take_delays(level, position..position + 1).pop().map(|it| it.1);
        if until == Some(DEFERRED) {
            return Fate::Delay(DEFERRED);
        }
        let marks = level.marks.as_ref();
        let returns = marks.map(|marks| marks.returns(position)).unwrap_or_default();
        if self.limit.zip(marks).is_some_and(|(limit, it)| it.own_failures(position) > limit) {
            return Fate::Discard;
        }
        if let Some(until) = until {
            return if until > now { Fate::Delay(until) } else { Fate::Requeue };
        }
        let Some(retry) = self.retry else { return Fate::Requeue };
        let n = if retry.kind == RetryKind::Failed { returns.failed } else { returns.all };
        Fate::Delay(now.plus(retry.delay(n, jitter_source(self.queue.0, position, n))))
    }
}

/// Returns a pseudo-random number that is the same on every node.
fn jitter_source(queue: u64, position: u64, n: u32) -> u64 {
    let seed = queue ^ position.rotate_left(24) ^ u64::from(n).rotate_left(56);
    // The finaliser of splitmix64.
    let mixed = (seed ^ seed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}
