//! Tracks the publishes that wait for their queues, and produces the publisher confirms at the end
//! of a batch.
//!
//! This is on the hot path. Publishes with one target queue are stored as runs; only those with
//! several are tracked individually.

use std::collections::BTreeMap;
use std::ops::Range;

use leveret_model::{Confirm, ConfirmOutcome};

use crate::reuse;
use crate::stats::ExchangeIndex;
use crate::tag_runs::{Run, RunValue, TagRuns};

/// A publisher confirm. Tags are the sequence numbers of a channel's publishes, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// All target queues accepted the message.
    Ack {
        /// The publish.
        tag: u64,
        /// Whether all earlier unconfirmed publishes are confirmed too.
        multiple: bool,
    },
    /// A queue or an exchange refused the message.
    Nack {
        /// The publish.
        tag: u64,
    },
}

impl Confirmation {
    /// Returns whether this confirm applies to the unconfirmed publish `publish`.
    #[must_use]
    pub fn covers(self, publish: u64) -> bool {
        match self {
            Self::Ack { tag, multiple: true } => publish <= tag,
            Self::Ack { tag, multiple: false } | Self::Nack { tag } => publish == tag,
        }
    }
}

/// The value of a run of publishes: their exchange, and whether they have one target queue or
/// several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Targets {
    One(ExchangeIndex),
    /// The number of queues is in `ConfirmTracker::counts`.
    Many(ExchangeIndex),
}

impl RunValue for Targets {
    #[inline]
    fn advanced(self, _n: u32) -> Self {
        self
    }

    #[inline]
    fn continued_by(self, _n: u32, next: Self) -> bool {
        self == next
    }
}

/// The publisher confirm state of one channel.
#[derive(Debug, Default)]
pub struct ConfirmTracker {
    published: u64,
    outstanding: TagRuns<Targets>,
    /// The state of each publish with several targets.
    counts: BTreeMap<u64, QueueCounts>,
    /// Runs of tags that are ready to be acked, in order of completion.
    acked: Vec<(u64, u32)>,
    nacked: Vec<u64>,
}

#[derive(Debug)]
struct QueueCounts {
    /// The target queues that have not responded.
    n_silent: u32,
    /// The target queues that are not known to be deleted.
    n_existing: u32,
}

impl ConfirmTracker {
    /// Registers the next publish, which waits for `targets` responses, and returns its tag. With
    /// no targets it is acked at the next flush.
    #[inline]
    pub fn register(&mut self, exchange: ExchangeIndex, targets: usize) -> u64 {
        self.published += 1;
        let tag = self.published;
        match targets {
            0 => push_run(&mut self.acked, tag, 1),
            1 => self.outstanding.push(Run { first: tag, n: 1, value: Targets::One(exchange) }),
            many => {
                self.outstanding.push(Run { first: tag, n: 1, value: Targets::Many(exchange) });
                let n = many as u32;
                self.counts.insert(tag, QueueCounts { n_silent: n, n_existing: n });
            }
        }
        tag
    }

    /// Registers the next publish as refused; it is nacked at the next flush.
    pub(crate) fn register_refused(&mut self) {
        self.published += 1;
        self.nacked.push(self.published);
    }

    /// Returns the number of publishes that wait for a queue.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.outstanding.len()
    }

    /// Returns the tag of the latest publish.
    pub(crate) fn last_tag(&self) -> u64 {
        self.published
    }

    pub(crate) fn is_outstanding(&self, tag: u64) -> bool {
        self.outstanding.contains(tag)
    }

    /// Counts a deleted target of an outstanding publish, and returns whether it was the last.
    pub(crate) fn count_deleted(&mut self, tag: u64) -> bool {
        self.counts.get_mut(&tag).is_none_or(|counts| {
            counts.n_existing -= 1;
            counts.n_existing == 0
        })
    }

    pub(crate) fn first_outstanding(&self) -> Option<u64> {
        self.outstanding.lowest()
    }

    /// Returns whether [`ConfirmTracker::flush`] has confirms to send.
    #[inline]
    pub(crate) fn is_dirty(&self) -> bool {
        !self.acked.is_empty() || !self.nacked.is_empty()
    }

    /// Applies a queue's response to a run of publishes, and returns how many are no longer
    /// outstanding. Calls `confirmed` with the exchange and count of those that will be acked.
    pub fn apply(
        &mut self,
        confirm: &Confirm,
        mut confirmed: impl FnMut(ExchangeIndex, u64),
    ) -> u64 {
        let before = self.outstanding.len();
        let Self { outstanding, counts, acked, nacked, .. } = self;
        let accepted = confirm.outcome == ConfirmOutcome::Accepted;
        let mut unfinished = Vec::new();
        outstanding.take_range(confirm.first_tag, confirm.n, |run| match (run.value, accepted) {
            (Targets::One(exchange), true) => {
                confirmed(exchange, u64::from(run.n));
                push_run(acked, run.first, run.n);
            }
            (_, false) => {
                for tag in run.first..run.first + u64::from(run.n) {
                    counts.remove(&tag);
                    nacked.push(tag);
                }
            }
            (Targets::Many(exchange), true) => {
                for tag in run.first..run.first + u64::from(run.n) {
                    if count_down(counts, tag) {
                        confirmed(exchange, 1);
                        push_run(acked, tag, 1);
                    } else {
                        unfinished.push((tag, run.value));
                    }
                }
            }
        });
        for (first, value) in unfinished {
            outstanding.restore(Run { first, n: 1, value });
        }
        before - outstanding.len()
    }

    /// Sends the confirms that are ready, in RabbitMQ's order: one ack for all tags below the
    /// lowest outstanding or refused tag, then the other acks individually, then the nacks.
    // rabbitmq: confirms
    pub(crate) fn flush(&mut self, mut send: impl FnMut(Confirmation)) -> FlushedConfirms {
        let mut flushed = FlushedConfirms::default();
        if self.acked.len() > 1 {
            self.acked.sort_unstable();
        }
        self.nacked.sort_unstable();
        let outstanding = self.outstanding.lowest().unwrap_or(u64::MAX);
        let refused = self.nacked.first().copied().unwrap_or(u64::MAX);
        let cutoff = outstanding.min(refused);
        let mut below: Option<(u64, u64)> = None;
        let mut single = Vec::new();
        for (first, n) in self.acked.drain(..) {
            flushed.acked += u64::from(n);
            let last = first + u64::from(n) - 1;
            if first < cutoff {
                let covered = last.min(cutoff - 1);
                let count = below.map_or(0, |(_, count)| count) + (covered - first + 1);
                below = Some((covered, count));
            }
            single.extend(first.max(cutoff)..=last);
        }
        if let Some((last, count)) = below {
            send(Confirmation::Ack { tag: last, multiple: count > 1 });
        }
        for tag in single {
            send(Confirmation::Ack { tag, multiple: false });
        }
        flushed.nacked = self.nacked.len() as u64;
        for tag in self.nacked.drain(..) {
            send(Confirmation::Nack { tag });
        }
        self.release_lists();
        flushed
    }

    /// Like [`Self::flush`], as ascending ranges of tags.
    pub(crate) fn flush_ranges(
        &mut self,
        mut send: impl FnMut(Range<u64>, ConfirmOutcome),
    ) -> FlushedConfirms {
        self.acked.sort_unstable();
        self.nacked.sort_unstable();
        let mut flushed = FlushedConfirms { acked: 0, nacked: self.nacked.len() as u64 };
        let mut nacked = self.nacked.drain(..).peekable();
        for (first, n) in self.acked.drain(..) {
            while let Some(tag) = nacked.next_if(|tag| *tag < first) {
                send(tag..tag + 1, ConfirmOutcome::Rejected);
            }
            flushed.acked += u64::from(n);
            send(first..first + u64::from(n), ConfirmOutcome::Accepted);
        }
        nacked.for_each(|tag| send(tag..tag + 1, ConfirmOutcome::Rejected));
        self.release_lists();
        flushed
    }

    #[inline]
    fn release_lists(&mut self) {
        reuse::release(&mut self.acked);
        reuse::release(&mut self.nacked);
    }
}

/// The number of publishes that a flush confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushedConfirms {
    pub(crate) acked: u64,
    pub(crate) nacked: u64,
}

#[inline]
fn push_run(runs: &mut Vec<(u64, u32)>, first: u64, n: u32) {
    if let Some((last_first, last_n)) = runs.last_mut()
        && *last_first + u64::from(*last_n) == first
        && let Some(sum) = last_n.checked_add(n)
    {
        *last_n = sum;
        return;
    }
    runs.push((first, n));
}

/// Counts one queue's response. Returns whether all target queues have responded.
fn count_down(counts: &mut BTreeMap<u64, QueueCounts>, tag: u64) -> bool {
    let std::collections::btree_map::Entry::Occupied(mut left) = counts.entry(tag) else {
        return true;
    };
    left.get_mut().n_silent -= 1;
    if left.get().n_silent > 0 {
        return false;
    }
    left.remove();
    true
}

#[cfg(test)]
mod tests;
