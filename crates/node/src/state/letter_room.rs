//! Bounds the copies of letters, which are dead letters and due messages, whose exchange fans out.
//!
//! A queue's own limits count each letter once. Its copies count like a publisher's, and while the
//! node has no room for them, further letters stay parked in their queue.

use leveret_engine::{Block, Queue, QueueMeta, Topology};
use leveret_frontend::memory::MemoryUse;

use super::NodeState;

/// The most queues per letter for which the limits of its source suffice.
const NARROW_MAX: usize = 2;

/// The most letters, and the most copies of them, that one call of a queue sends to a wider
/// exchange without parking them. Only a parked letter can wait.
const UNPARKED_LETTERS_MAX: usize = 250;
const UNPARKED_COPIES_MAX: usize = 2048;

/// The divisor of the memory budget that gives the unstored bytes at which letters wait. Publishers
/// wait earlier, so they cannot starve them.
const UNSTORED_SHARE: usize = 2;

/// The divisor of the memory budget that gives the most that one letter's copies take at once.
const COPIES_SHARE: usize = 2;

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
        bytes <= limits.huge
            || memory.used() <= limits.total + memory.pinned_log_bytes() + 2 * bytes
    }

    /// Returns to how many queues the parked letter in `block` may be copied at once.
    pub(crate) fn n_copies_max(self, block: &Block) -> usize {
        let bytes_max = self.0.memory().limits().total / COPIES_SHARE;
        (bytes_max / block.byte_len()).max(NARROW_MAX)
    }

    /// Returns whether the memory can hold the copies of a message that cannot be sent in steps,
    /// beside those that paging has yet to catch up with.
    pub(crate) fn holds_at_once(self, block: &Block, n_copies: usize) -> bool {
        let bytes = n_copies * block.byte_len() + self.0.journal().pressure().overshoot_bytes();
        n_copies <= NARROW_MAX
            || bytes <= self.0.memory().limits().copies_max(block.is_persistent(0))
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
                _ if self.is_full() => Some(0),
                n_queues => Some((UNPARKED_COPIES_MAX / n_queues).min(UNPARKED_LETTERS_MAX) as u8),
            };
            queue.log_mut().limit_unparked_letters(limit);
        }
    }

    /// Returns the step of a deleted queue as its number of rounds and the dead letters of each.
    /// Letters that fan out go one by one, because only their copies show when the node is full.
    pub(crate) fn step_of(self, queue: &QueueMeta) -> (usize, u64) {
        let topology = self.0.topology().read();
        let target = queue.settings.dead_letter.as_ref();
        let n_queues = target.map_or(0, |it| fan_out(&topology, &queue.vhost, &it.exchange));
        let n_letters = UNPARKED_COPIES_MAX.div_ceil(n_queues.max(1));
        if n_queues <= NARROW_MAX { (1, n_letters as u64) } else { (n_letters, 1) }
    }

    pub(crate) fn is_full(self) -> bool {
        self.are_queues_full() || self.has_too_much_unstored()
    }

    /// Returns whether paging or the store's writer has to catch up.
    pub(crate) fn are_queues_full(self) -> bool {
        let journal = self.0.journal();
        journal.pressure().is_overrun() || journal.waiting_bytes() > journal.step_bytes()
    }

    pub(crate) fn has_too_much_unstored(self) -> bool {
        self.0.memory().exceeds_share(MemoryUse::Unstored, UNSTORED_SHARE)
    }
}

fn fan_out(topology: &Topology, vhost: &str, exchange: &str) -> usize {
    topology.vhost(vhost).map_or(0, |vhost| vhost.fan_out(exchange))
}
