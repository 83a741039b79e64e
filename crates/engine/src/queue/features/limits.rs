//! Queue length limits and overflow behaviour.
//!
//! Ready messages count, less those that consumers would already have but for pending replication.
//! Delayed retries count only in a queue that rejects. `drop-head` treats them like unacknowledged
//! messages, because it could only make room for them by dropping newer ones.
// rabbitmq: 4.3 also counts delayed retries with `drop-head`

use crate::block::Block;
use crate::queue::delivery::consumers::Consumer;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::{DropReason, Effects, Queue};
use crate::settings::Overflow;

impl Queue {
    /// Enforces the length limits. With `drop-head`, drops the oldest messages of the highest
    /// priority first. A rejecting quorum queue instead records that it is over the limit, which
    /// holds even if messages are consumed before the next publish.
    // rabbitmq: maxlength, drop-head
    pub(in crate::queue) fn drop_excess(&mut self, fx: &mut Effects) {
        self.has_excess = false;
        self.reserve_claimed();
        if !self.replica.is_leader || self.awaits_holders() {
            return;
        }
        if self.settings.overflow != Overflow::DropHead {
            self.is_rejecting = self.should_reject();
            return;
        }
        let max_n = self.settings.max_length.unwrap_or(u64::MAX);
        let max_bytes = self.settings.max_length_bytes.unwrap_or(u64::MAX);
        if self.ready.n <= max_n && self.ready.bytes <= max_bytes {
            return;
        }
        let awaited = self.claimed_hidden();
        let (max_n, max_bytes) =
            (max_n.saturating_add(awaited.n), max_bytes.saturating_add(awaited.bytes));
        while self.ready.n > max_n || self.ready.bytes > max_bytes {
            let excess_n = self.ready.n.saturating_sub(max_n);
            let excess_bytes = self.ready.bytes.saturating_sub(max_bytes);
            let Some((at, head)) = self.next_to_deliver(Level::ready_head) else { return };
            let Some(slot) = self.levels[at].slot(head.start) else { return };
            let here = head.start..head.end.min(slot.end());
            let for_bytes = slot.fill(&here, excess_bytes);
            let n = excess_n.min(here.end - here.start).max(u64::from(for_bytes));
            // Parking needs no content, and the chunk is read when the targets have room for it. A
            // cut that may lie within the chunk needs the exact sizes.
            let is_whole = || {
                let all = slot.amount(&here);
                excess_n >= all.n || excess_bytes >= all.bytes.max(1)
            };
            let is_parked_unread = self.parks_dead_letters() && !self.is_throttled() && is_whole();
            if self.is_dead_lettered(DropReason::MaxLength)
                && !is_parked_unread
                && self.levels[at].needs_load(head.start)
            {
                return self.load_from(at, head.start, fx);
            }
            if self.is_step_full(fx) {
                self.has_excess = true;
                return;
            }
            let Some(range) = self.granted_part(at, here.start..here.start + n) else { return };
            self.discard(at, range, DropReason::MaxLength, fx);
        }
    }

    /// Returns how many records of a block, starting at `first`, fit within the limits, or `None`
    /// if all of them do.
    pub(in crate::queue) fn n_accepted(&mut self, block: &Block, first: u32) -> Option<u32> {
        if self.settings.overflow == Overflow::DropHead {
            return None;
        }
        if self.settings.quorum_consumers {
            let rejects = self.should_reject();
            if !self.awaits_holders() {
                self.is_rejecting = rejects;
            }
            return rejects.then_some(0);
        }
        let n_offered = block.len() - first;
        let counted = self.ready - self.claimed_hidden() + self.delayed_retries();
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

    /// Returns the hidden messages that consumers have room for and will receive as soon as they
    /// are replicated. Bytes are estimated from the average size. Room under a channel's shared
    /// limit does not count, because another queue may use it.
    pub(in crate::queue) fn claimed_hidden(&self) -> Amount {
        // Hidden messages may turn out to wait for their groups, and only a drop corrects that.
        let may_claim = !self.has_groups() || self.settings.overflow == Overflow::DropHead;
        let waits = may_claim && self.replica.delivery_enabled && self.has_ready_consumer();
        let hidden = if waits { self.n_hidden().min(self.ready.n) } else { 0 };
        if hidden == 0 {
            return Amount::default();
        }
        let each = self.ready.bytes.div_ceil(self.ready.n).max(1);
        let is_sure = |it: &&Consumer| {
            it.spec.channel_credit.as_ref().is_none_or(|credit| credit.limit() == 0)
        };
        let mut n = 0;
        for consumer in self.consumers.iter().flat_map(|all| all.eligible()).filter(is_sure) {
            n += consumer.byte_room().div_ceil(each).min(consumer.room().into());
            if n >= hidden {
                n = hidden;
                break;
            }
        }
        Amount { n, bytes: self.ready.bytes.min(n * each) }
    }

    /// Returns whether a further message of average size would exceed a length limit.
    pub(in crate::queue) fn is_full(&self) -> bool {
        let Amount { n, bytes } = match self.settings.overflow {
            Overflow::DropHead => self.ready,
            _ if self.settings.quorum_consumers => return self.should_reject(),
            _ => self.ready + self.delayed_retries(),
        };
        self.settings.max_length.is_some_and(|max| n >= max)
            || self.settings.max_length_bytes.is_some_and(|max| bytes + bytes / n.max(1) > max)
    }

    /// Whether a quorum queue rejects publishes: from when it exceeds its limit until it has shrunk
    /// to 80% of it. A batch is accepted or rejected as a whole, because its publisher sent it
    /// before it could see a nack.
    // rabbitmq: seen with 4.3 and 3.10
    fn should_reject(&self) -> bool {
        let parked = self
            .parked
            .as_ref()
            .map_or_else(Amount::default, |parked| parked.dead + parked.delayed);
        let Amount { n, bytes } = self.ready - self.claimed_hidden() + parked;
        let max_n = self.settings.max_length.unwrap_or(u64::MAX);
        let max_bytes = self.settings.max_length_bytes.unwrap_or(u64::MAX);
        let four_fifths = |max: u64| max / 5 * 4 + max % 5 * 4 / 5;
        let is_above = n > four_fifths(max_n) || bytes > four_fifths(max_bytes);
        n > max_n || bytes > max_bytes || self.is_rejecting && is_above
    }
}
