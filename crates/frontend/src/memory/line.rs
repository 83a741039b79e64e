//! The order in which reservations are granted: oldest first, and one at a time beyond the limit.
//! Reads and prompt uploads each have a share in which they pass the others.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use leveret_model::ConnectionId;

use super::MemoryLimits;

/// The result of asking for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Admission {
    /// The memory is reserved.
    Granted,
    /// The reservation waits in line.
    Waiting,
    /// The uploads would exceed the limit and the overdraft, so waiting would not help.
    TooLarge,
}

/// A place in line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Waiter {
    /// The bytes by which the reservation wants to grow.
    pub(super) more: usize,
    /// Whether it is for a read from disk.
    pub(super) is_read: bool,
    /// The client. A reservation without one is never refused.
    pub(super) connection: Option<ConnectionId>,
    /// Whether it has been granted nothing so far.
    pub(super) is_new: bool,
    pub(super) waker: Waker,
}

/// The counts of a budget at one moment, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) total: usize,
    pub(super) uploads: usize,
    pub(super) reads: usize,
    pub(super) limits: MemoryLimits,
}

impl Usage {
    fn has_room(self, more: usize) -> bool {
        self.total + more <= self.limits.total
    }

    /// Returns whether a read from disk is within the share that needs no room. Consumers thus
    /// continue while others hold the budget, such as the publishers of an unavailable queue.
    fn allows_read(self, more: usize) -> bool {
        self.reads == 0 || self.reads + more <= self.limits.total / 4
    }

    /// Returns whether an upload fits beyond a limit that other uploads have filled.
    fn is_within_margin(self, more: usize) -> bool {
        self.uploads > self.limits.total / 2
            && self.total + more <= self.limits.total + self.limits.overdraft / 8
    }

    /// Returns whether an overdraft may begin. It must also if the uploads themselves have passed
    /// the limit, by the last read of each, because only their completion frees that memory.
    fn allows_overdraft(self) -> bool {
        let others = self.total.saturating_sub(self.uploads);
        self.has_room(0) || others <= self.limits.total / 4 * 3
    }

    /// Returns the bound of the overdraft. Its margin is for prompt uploads and the last reads of
    /// others, so that they do not get a message of the largest size refused.
    fn ceiling(self) -> usize {
        self.limits.total + self.limits.overdraft + self.limits.overdraft / 4
    }
}

#[derive(Debug, Default)]
pub(super) struct Line {
    last_ticket: Ticket,
    waiting: BTreeMap<Ticket, Waiter>,
    /// The reservation that has the overdraft.
    overdrawn: Option<Ticket>,
    /// The last read from disk that had to wait. Reads ask one at a time.
    read: Option<Ticket>,
    /// The uploads that wait for slow clients.
    pub(super) slow: BTreeSet<Ticket>,
    pub(super) n_admitted: u64,
}

impl Line {
    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.last_ticket.0 += 1;
        self.last_ticket
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = &Waiter> {
        self.waiting.values()
    }

    /// Decides a request, and adds it to the line if it has to wait.
    pub(super) fn request(&mut self, ticket: Ticket, waiter: Waiter, usage: Usage) -> Admission {
        self.waiting.remove(&ticket);
        if self.may_pass(ticket, &waiter, usage) {
            return Admission::Granted;
        }
        let admission = self.decide(ticket, &waiter, usage);
        match admission {
            Admission::Waiting => {
                if waiter.is_read {
                    self.read = Some(ticket);
                }
                self.waiting.insert(ticket, waiter);
            }
            Admission::Granted if !usage.has_room(waiter.more) => {
                self.overdrawn.get_or_insert(ticket);
            }
            Admission::Granted | Admission::TooLarge => {}
        }
        admission
    }

    /// Returns the waker of a waiter that would get an answer now.
    pub(super) fn admissible(&self, usage: Usage) -> Option<Waker> {
        let passing = [self.overdrawn, self.read, self.first_prompt()].into_iter().flatten();
        let passing = passing.filter_map(|ticket| self.waiting.get_key_value(&ticket));
        let mut candidates = passing.chain(self.waiting.first_key_value());
        let (_, waiter) = candidates.find(|(ticket, waiter)| {
            self.may_pass(**ticket, waiter, usage)
                || self.decide(**ticket, waiter, usage) != Admission::Waiting
        })?;
        Some(waiter.waker.clone())
    }

    /// Takes a reservation out of the line. It keeps the overdraft while that is in use.
    pub(super) fn withdraw(&mut self, ticket: Ticket, usage: Usage) {
        self.waiting.remove(&ticket);
        if usage.uploads <= usage.limits.total {
            self.overdrawn.take_if(|holder| *holder == ticket);
        }
    }

    /// Like [`Self::withdraw`], and returns the ticket that replaces `ticket`.
    pub(super) fn replace(&mut self, ticket: Ticket, usage: Usage) -> Ticket {
        self.withdraw(ticket, usage);
        self.slow.remove(&ticket);
        let next = self.next_ticket();
        if self.overdrawn == Some(ticket) {
            self.overdrawn = Some(next);
        }
        next
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.slow.remove(&ticket);
        self.waiting.remove(&ticket);
        self.overdrawn.take_if(|holder| *holder == ticket);
    }

    fn first_prompt(&self) -> Option<Ticket> {
        self.waiting.keys().copied().find(|ticket| !self.slow.contains(ticket))
    }

    /// Returns whether a prompt upload passes the slow ones, within the margin.
    fn may_pass(&self, ticket: Ticket, waiter: &Waiter, usage: Usage) -> bool {
        !self.slow.is_empty()
            && !self.slow.contains(&ticket)
            && !waiter.is_read
            && usage.is_within_margin(waiter.more)
            && self.first_prompt().is_none_or(|first| ticket <= first)
    }

    fn decide(&self, ticket: Ticket, waiter: &Waiter, usage: Usage) -> Admission {
        let more = waiter.more;
        let is_overdrawn = self.overdrawn == Some(ticket);
        let is_first = self.waiting.first_key_value().is_none_or(|(first, _)| ticket <= *first);
        let may_overdraw = is_overdrawn || is_first && self.overdrawn.is_none();
        if is_first && usage.has_room(more) || waiter.is_read && usage.allows_read(more) {
            Admission::Granted
        } else if !may_overdraw {
            Admission::Waiting
        } else if usage.uploads + more > usage.ceiling() {
            if waiter.connection.is_none() { Admission::Waiting } else { Admission::TooLarge }
        } else if usage.allows_overdraft() || is_overdrawn && usage.total + more <= usage.ceiling()
        {
            Admission::Granted
        } else {
            Admission::Waiting
        }
    }
}
