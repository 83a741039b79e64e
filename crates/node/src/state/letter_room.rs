//! Bounds the copies of letters, which are dead letters and due messages, whose exchange fans out.
//!
//! A queue's own limits count each letter once. Its copies count like a publisher's, and while the
//! node has no room for them, further letters stay parked in their queue.

use leveret_engine::{Queue, QueueId, QueueMeta, Topology};
use leveret_frontend::memory::MemoryUse;

use super::{NodeState, Originator, Service};

/// The most queues per letter for which the limits of its source suffice.
const NARROW_MAX: usize = 2;

/// The most letters, and the most copies of them, that one call of a queue sends to a wider
/// exchange without parking them. Only a parked letter can wait.
const UNPARKED_LETTERS_MAX: usize = 250;
const UNPARKED_COPIES_MAX: usize = 2048;

/// The estimated queues per letter from which every letter is parked. `Vhost::fan_out` assumes as
/// many behind a further exchange, which can be far too few.
const UNPARKED_QUEUES_LIMIT: usize = 128;

/// The divisor of the memory budget that gives the unstored bytes at which letters wait. Publishers
/// wait earlier, so they cannot starve them.
const UNSTORED_SHARE: usize = 2;

/// The divisor of the memory budget that gives the most that one message's copies take at once.
const COPIES_SHARE: usize = 2;

/// The divisors of the free and of the whole budget that give a target's unconfirmed letters. The
/// larger result applies.
const FREE_BACKLOG_SHARE: usize = 4;
const LEAST_BACKLOG_SHARE: usize = 256;

/// The node's room for the copies of letters.
#[derive(Clone, Copy)]
pub(crate) struct LetterRoom<'a>(pub(crate) &'a NodeState);

impl LetterRoom<'_> {
    /// Returns whether a parked letter may be routed now.
    pub(crate) fn admits(self, vhost: &str, exchange: &str, body_bytes: usize) -> bool {
        self.admits_body(body_bytes)
            && (!self.is_full()
                || fan_out(&self.0.topology().read(), vhost, exchange) <= NARROW_MAX)
    }

    /// A huge letter that is in memory already takes no turn, so it waits while another message
    /// overdraws the budget. Its own bytes, in its queue and in that queue's log, are left out.
    fn admits_body(self, bytes: usize) -> bool {
        let memory = self.0.memory();
        let limits = memory.limits();
        bytes <= limits.huge || self.used() <= limits.total + memory.pinned_log_bytes() + 2 * bytes
    }

    /// Returns the part of the budget for which letters wait.
    fn used(self) -> usize {
        let memory = self.0.memory();
        memory.used().saturating_sub(memory.bulk())
    }

    /// Returns whether the copies of a message, which take `bytes` in all, are made in steps.
    pub(crate) fn needs_steps(self, n_copies: usize, bytes: usize) -> bool {
        self.exceeds_step(n_copies, bytes)
            || n_copies > NARROW_MAX && self.0.journal().pressure().stops_all()
    }

    /// Returns whether they are too large to be made at once even by an idle node.
    pub(crate) fn exceeds_step(self, n_copies: usize, bytes: usize) -> bool {
        n_copies > NARROW_MAX && bytes > self.0.memory().limits().total / COPIES_SHARE
    }

    /// Returns whether a letter must stay with its source, which can page it out, instead of
    /// joining the `backlog` for a target. Each source has a window, but many may share a target.
    pub(crate) fn holds_back(self, target: QueueId, backlog: impl FnOnce() -> usize) -> bool {
        if self.0.fan_outs().has_set_aside(target) {
            return true;
        }
        let used = self.used();
        let total = self.0.memory().limits().total;
        let free = total.saturating_sub(used);
        if used <= free {
            return false;
        }
        let backlog_max = (free / FREE_BACKLOG_SHARE).max(total / LEAST_BACKLOG_SHARE);
        self.0.peers().service(target) != Service::Full || backlog() > backlog_max
    }

    /// Tells a locked queue how many dead letters it may send at once. In a cluster it parks all.
    pub(crate) fn limit_unparked(self, queue: &mut Queue) {
        // The topology comes first in the lock order, so while it is changed the last limit stays.
        if self.0.peers().membership().is_none()
            && let Some(target) = &queue.settings().dead_letter
            && let Some(topology) = self.0.topology().try_read()
        {
            let limit = match fan_out(&topology, queue.vhost(), &target.exchange) {
                0..=NARROW_MAX => None,
                UNPARKED_QUEUES_LIMIT.. => Some(0),
                _ if self.is_full() => Some(0),
                n_queues => Some((UNPARKED_COPIES_MAX / n_queues).min(UNPARKED_LETTERS_MAX) as u8),
            };
            queue.log_mut().limit_unparked_letters(limit);
        }
    }

    /// Returns how many dead letters a deleted queue may send now. Unanswered copies may be for an
    /// unavailable queue, so while it has any, the messages for such queues count too. So do all
    /// reads of the node, because a large letter keeps the bytes of its chunk.
    pub(crate) fn step_of(self, queue: &QueueMeta, has_unanswered: bool) -> u64 {
        let memory = self.0.memory();
        let in_flight = memory.used_for(MemoryUse::Unstored) + memory.used_for(MemoryUse::Reads);
        if has_unanswered && in_flight > memory.limits().total / UNSTORED_SHARE {
            return 0;
        }
        let topology = self.0.topology().read();
        let target = queue.settings.dead_letter.as_ref();
        let n_queues = target.map_or(0, |it| fan_out(&topology, &queue.vhost, &it.exchange));
        if !self.has_room_for_copies() || n_queues > NARROW_MAX && self.is_full() {
            return 0;
        }
        UNPARKED_COPIES_MAX.div_ceil(n_queues.max(1)) as u64
    }

    pub(crate) fn is_full(self) -> bool {
        self.0.fan_outs().is_busy()
            || !self.has_room_for_copies()
            || self.0.index_growth().pauses(Originator::Broker)
    }

    pub(crate) fn has_room_for_copies(self) -> bool {
        !self.are_queues_full() && !self.has_too_much_unstored()
    }

    /// Returns whether paging or the store's writer has to catch up.
    pub(crate) fn are_queues_full(self) -> bool {
        let journal = self.0.journal();
        journal.pressure().is_overrun() || journal.waiting_bytes() > journal.step_bytes()
    }

    /// Returns whether unstored messages exceed their share. Those for unavailable queues do not
    /// count, up to one budget, because waiting does not free them.
    pub(crate) fn has_too_much_unstored(self) -> bool {
        let memory = self.0.memory();
        let total = memory.limits().total;
        let excess = memory.used_for(MemoryUse::Unstored).saturating_sub(total / UNSTORED_SHARE);
        let stalled = || memory.stalled_unstored_bytes() + self.0.fan_outs().set_aside_bytes();
        excess > 0 && excess > stalled().min(total)
    }
}

fn fan_out(topology: &Topology, vhost: &str, exchange: &str) -> usize {
    topology.vhost(vhost).map_or(0, |vhost| vhost.fan_out(exchange))
}

#[cfg(test)]
mod tests {
    use leveret_frontend::memory::MemoryLimits;

    use super::*;
    use crate::testing::amqp::Standalone;

    #[test]
    fn letters_wait_for_large_messages_but_not_for_small_ones_that_fill_the_budget() {
        let broker = Standalone::new();
        let target = broker.queue("q", &[]);
        let memory = broker.node.memory();
        memory.set_limits(MemoryLimits { total: 1000, overdraft: 1000, huge: 100 });
        let waits_beside = |purpose| {
            let _others = memory.charge(purpose, 2000);
            let room = LetterRoom(broker.node.state());
            [!room.admits_body(200), room.holds_back(target, || 100)]
        };
        let uses = [MemoryUse::Messages, MemoryUse::Queued, MemoryUse::Deliveries];
        assert_eq!(uses.map(waits_beside), [[true; 2], [false; 2], [false; 2]]);
    }
}
