//! Queue length limits, overflow behaviour, and the hint that publishers should slow down.
//!
//! Ready messages count, less those that consumers would already have but for pending replication.
//! Delayed retries count only in a queue that rejects. `drop-head` treats them like unacknowledged
//! messages, because it could only make room for them by dropping newer ones.
// rabbitmq: 4.3 also counts delayed retries with `drop-head`

use crate::block::Block;
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::features::parked::Parked;
use crate::queue::log::Log;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::op_log::OpLog;
use crate::settings::{Overflow, QueueSettings};
use crate::time::Timestamp;
use std::ops::Range;

/// A view of the messages that count against a queue's length limits.
#[derive(Clone, Copy)]
pub(in crate::queue) struct LengthLimits<'a> {
    pub(in crate::queue) settings: &'a QueueSettings,
    pub(in crate::queue) ready: Amount,
    pub(in crate::queue) parked: &'a Parked,
    /// The consumers that may receive hidden messages as soon as these are replicated.
    pub(in crate::queue) takers: Option<&'a Consumers>,
    pub(in crate::queue) ops: &'a OpLog,
    /// Quorum queues only: whether publishes are still rejected after the limit was exceeded.
    pub(in crate::queue) is_rejecting: bool,
}

impl<'a> LengthLimits<'a> {
    /// Returns the view of a log that no consumer takes from.
    #[inline]
    pub(in crate::queue) fn of(log: &'a Log) -> Self {
        Self {
            settings: &log.settings,
            ready: log.messages.ready(),
            parked: &log.parked,
            takers: None,
            ops: &log.ops,
            is_rejecting: false,
        }
    }

    /// Returns the amount down to which `drop-head` must drop, or `None` within the limits.
    #[inline]
    pub(in crate::queue) fn ceiling(&self) -> Option<Amount> {
        let max = self.max();
        if self.ready.n <= max.n && self.ready.bytes <= max.bytes {
            return None;
        }
        let awaited = self.claimed_hidden();
        Some(Amount {
            n: max.n.saturating_add(awaited.n),
            bytes: max.bytes.saturating_add(awaited.bytes),
        })
    }

    /// Returns how many records of a block, starting at `first`, fit within the limits of a classic
    /// queue that rejects, or `None` if all of them do.
    pub(in crate::queue) fn n_fitting(&self, block: &Block, first: u32) -> Option<u32> {
        let n_offered = block.len() - first;
        let counted =
            self.ready - self.claimed_hidden() + self.parked.delayed_retries(self.settings);
        let mut n = self.settings.max_length.map_or(n_offered, |max| {
            let room = max.saturating_sub(counted.n);
            room.min(n_offered.into()) as u32
        });
        if let Some(max) = self.settings.max_length_bytes {
            let fits = |at: &u32| counted.bytes + block.body_bytes(first..at + 1) <= max;
            let offered = first..first + n;
            if !offered.clone().next_back().is_some_and(|last| fits(&last)) {
                n = offered.take_while(fits).count() as u32;
            }
        }
        (n < n_offered).then_some(n)
    }

    /// Returns whether the queue would accept all these messages. Those that consumers take at once
    /// need no room.
    pub(in crate::queue) fn has_room_for(&self, offered: Amount) -> bool {
        if self.settings.overflow == Overflow::DropHead {
            return true;
        } else if self.settings.quorum_consumers {
            return !self.should_reject();
        }
        let claimed = self.claimed_hidden();
        let takers = self.takers.into_iter().flat_map(Consumers::eligible);
        let credit: u64 = takers.map(|consumer| u64::from(consumer.room())).sum();
        let n = offered.n.saturating_sub(credit.saturating_sub(claimed.n));
        let staying = Amount { n, bytes: offered.bytes * n / offered.n.max(1) };
        let total = self.ready - claimed + self.parked.delayed_retries(self.settings) + staying;
        total.n <= self.max().n && total.bytes <= self.max().bytes
    }

    /// Returns whether a further message of average size would exceed a length limit.
    pub(in crate::queue) fn is_full(&self) -> bool {
        let Amount { n, bytes } = match self.settings.overflow {
            Overflow::DropHead => self.ready,
            _ if self.settings.quorum_consumers => return self.should_reject(),
            _ => self.ready + self.parked.delayed_retries(self.settings),
        };
        self.settings.max_length.is_some_and(|max| n >= max)
            || self.settings.max_length_bytes.is_some_and(|max| bytes + bytes / n.max(1) > max)
    }

    /// Whether a quorum queue rejects publishes: from when it exceeds its limit until it has shrunk
    /// to 80% of it. A batch is accepted or rejected as a whole, because its publisher sent it
    /// before it could see a nack.
    // rabbitmq: seen with 4.3 and 3.10
    pub(in crate::queue) fn should_reject(&self) -> bool {
        let parked = self.parked.dead() + self.parked.delayed();
        let Amount { n, bytes } = self.ready - self.claimed_hidden() + parked;
        let Amount { n: max_n, bytes: max_bytes } = self.max();
        let four_fifths = |max: u64| max / 5 * 4 + max % 5 * 4 / 5;
        let is_above = n > four_fifths(max_n) || bytes > four_fifths(max_bytes);
        n > max_n || bytes > max_bytes || self.is_rejecting && is_above
    }

    /// Whether a federated queue has no ready message, and room for those that its links pull.
    pub(in crate::queue) fn has_room_for_upstream(&self) -> bool {
        if self.ready.n > self.claimed_hidden().n {
            return false;
        }
        // Parked messages can fill a quorum queue that has no ready ones.
        let may_reject =
            self.settings.quorum_consumers && self.settings.overflow != Overflow::DropHead;
        if may_reject && self.is_full() {
            return false;
        }
        // Links pull at most the other half, and any more would overflow when the delays end.
        let delayed = self.parked.delayed_retries(self.settings);
        let fills_half = |used: u64, max: Option<u64>| max.is_some_and(|max| used > max / 2);
        !fills_half(delayed.n, self.settings.max_length)
            && !fills_half(delayed.bytes, self.settings.max_length_bytes)
    }

    /// Returns the hidden messages that consumers have room for and will receive as soon as they
    /// are replicated. Bytes are estimated from the average size. Room under a channel's shared
    /// limit does not count, because another queue may use it.
    fn claimed_hidden(&self) -> Amount {
        let hidden = self.ops.n_hidden().min(self.ready.n);
        if hidden == 0 {
            return Amount::default();
        }
        let Some(takers) = self.takers else { return Amount::default() };
        let each = self.ready.bytes.div_ceil(self.ready.n).max(1);
        let is_sure = |it: &&Consumer| {
            it.spec.channel_credit.as_ref().is_none_or(|credit| credit.limit() == 0)
        };
        let mut n = 0;
        for consumer in takers.eligible().filter(is_sure) {
            n += consumer.byte_room().div_ceil(each).min(consumer.room().into());
            if n >= hidden {
                n = hidden;
                break;
            }
        }
        Amount { n, bytes: self.ready.bytes.min(n * each) }
    }

    fn max(&self) -> Amount {
        let or_unlimited = |max: Option<u64>| max.unwrap_or(u64::MAX);
        Amount {
            n: or_unlimited(self.settings.max_length),
            bytes: or_unlimited(self.settings.max_length_bytes),
        }
    }
}

/// The leading messages of one block that `drop-head` removes.
pub(in crate::queue) struct Cut {
    pub(in crate::queue) range: Range<u64>,
    /// Whether the block is paged out, and they are all of its messages at the head, whatever their
    /// exact sizes.
    pub(in crate::queue) is_whole: bool,
}

impl Cut {
    /// Selects messages of the ready range `head`, to bring `ready` down to `ceiling`.
    pub(in crate::queue) fn new(
        level: &Level,
        head: Range<u64>,
        ready: Amount,
        ceiling: Amount,
    ) -> Option<Self> {
        let excess_n = ready.n.saturating_sub(ceiling.n);
        let excess_bytes = ready.bytes.saturating_sub(ceiling.bytes);
        let slot = level.slot(head.start)?;
        let here = head.start..head.end.min(slot.end());
        let for_bytes = slot.fill(&here, excess_bytes);
        let n = excess_n.min(here.end - here.start).max(u64::from(for_bytes));
        let is_whole = slot.is_paged_out() && {
            let all = slot.amount(&here);
            excess_n >= all.n || excess_bytes >= all.bytes.max(1)
        };
        Some(Self { range: here.start..here.start + n, is_whole })
    }
}

/// Returns how many ready messages `drop-head` must remove to free `bytes`.
pub(in crate::queue) fn n_to_free(levels: &[Level], mut bytes: u64) -> u64 {
    let mut n = 0;
    for level in levels {
        for ready in level.ready_ranges() {
            for slot in level.slots_in(ready.clone()) {
                if bytes == 0 {
                    return n;
                }
                n += u64::from(slot.fill(&ready, bytes));
                bytes = bytes.saturating_sub(slot.amount(&ready).bytes);
            }
        }
    }
    n
}

/// The number of ready messages above which a queue with busy consumers asks for backpressure. It
/// is a few milliseconds of consumer work, and fits in the CPU cache if messages are small.
const BACKLOG_RECORDS: u64 = 64 * 1024;

/// The same threshold in body bytes. A socket read holds few large messages, so throttling earlier
/// would leave consumers idle.
const BACKLOG_BYTES: u64 = 64 * 1024 * 1024;

/// Consumers count as busy for this many milliseconds after they last finished a message.
const PROGRESS_MS: u64 = 20;

/// Whether the backlog of ready messages is long. Those that are `waiting` behind their groups do
/// not count: a slow message group must not slow the publishers of the others.
pub(super) fn is_long(ready: Amount, waiting: Amount) -> bool {
    ready.n > BACKLOG_RECORDS + waiting.n || ready.bytes > BACKLOG_BYTES + waiting.bytes
}

/// The count of finished messages when it was last seen to change, and the time of that change.
#[derive(Debug)]
pub(super) struct ConsumerProgress {
    n_finished: u64,
    at: Timestamp,
}

impl ConsumerProgress {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { n_finished: 0, at: now }
    }

    /// Records the current count, and returns whether consumers are busy.
    pub(super) fn observe(&mut self, n_finished: u64, now: Timestamp) -> bool {
        if n_finished != self.n_finished {
            *self = Self { n_finished, at: now };
        }
        now.since(self.at) < PROGRESS_MS
    }
}
