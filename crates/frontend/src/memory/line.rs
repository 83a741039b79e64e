//! The order in which reservations are granted: oldest first, and one at a time beyond the limit.
//! Reads have a share in which they pass the others. So has each vhost, and so have all holders
//! besides the largest together.
//! A huge reservation has no place in line until it is given a turn.
//! Nor has a publisher of an unavailable queue while the budget is full.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Waker;

use super::holders::Accounts;
use super::waiters::{Ticket, Waiter, Waiters};
use super::{MemoryLimits, StalledPublishes};

/// The divisor of the limit that gives the total of all [shares](MemoryLimits::vhost_share).
const ALL_VHOSTS_SHARE: usize = 8;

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

/// The claim with which an upload passes others. A passing upload may turn slow and keep its bytes,
/// so each claim leaves a part of the margin to the next.
#[derive(Clone, Copy)]
enum Passer {
    /// It does not belong to the largest holder.
    Any,
    /// The slow uploads are the largest holder, and its vhost has few of them.
    OfPromptVhost,
    /// It fits into the share of its vhost.
    WithinShare,
}

impl Passer {
    fn margin_eighths(self) -> usize {
        match self {
            Self::Any => 4,
            Self::OfPromptVhost => 7,
            Self::WithinShare => 8,
        }
    }
}

/// The counts of a budget at one moment, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) total: usize,
    pub(super) uploads: usize,
    pub(super) reads: usize,
    /// See [`MemoryBudget::bulk`](super::MemoryBudget::bulk).
    pub(super) bulk: usize,
    /// The logs of unavailable queues.
    pub(super) pinned: usize,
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

    /// Returns a total that messages fall below by themselves, as they are stored and paged out.
    fn at_rest(self) -> usize {
        self.limits.total / 4 * 3
    }

    /// Returns whether an overdraft may begin. It must also if the uploads themselves exceed the
    /// limit, because only their completion frees that memory.
    /// Waiting frees neither pinned logs nor `stalled_bytes`, so up to one limit of them is left
    /// out. So is the bulk.
    fn allows_overdraft(self, stalled_bytes: usize) -> bool {
        let pinned = (self.pinned + stalled_bytes).min(self.limits.total);
        let others = self.total.saturating_sub(self.uploads + self.bulk + pinned);
        self.has_room(0) || others <= self.at_rest()
    }

    /// Returns whether a client asks for a step of a message whose size is allowed. It is not
    /// refused for what others have received, which nothing but completed uploads can free.
    fn is_within_one_message(self, waiter: &Waiter) -> bool {
        let largest = self.limits.overdraft;
        waiter.connection.is_some() && waiter.held <= largest && waiter.more <= largest / 2
    }

    /// Returns the bound of the overdraft. Its margin is for passing uploads, so that they do not
    /// get a message of the largest size refused.
    fn ceiling(self) -> usize {
        self.limits.total + self.limits.overdraft + self.margin()
    }

    fn margin(self) -> usize {
        self.limits.overdraft / 4
    }
}

#[derive(Debug, Default)]
pub(super) struct Line {
    last_ticket: Ticket,
    waiting: Waiters,
    /// The reservation that has the overdraft.
    overdrawn: Option<Ticket>,
    /// Its bytes, or a little less; 0 for a read.
    overdrawn_bytes: usize,
    /// The last read from disk that had to wait and is not huge. Those ask one at a time.
    read: Option<Ticket>,
    /// The huge reservations that were given a turn.
    turns: BTreeSet<Ticket>,
    /// The last of them.
    last_turn: Ticket,
    /// Each huge body that has entered memory since that turn began holds a clone.
    pub(super) huge_bodies: Arc<()>,
    /// How many huge bodies have stalled since then. They will not leave the memory soon, so as
    /// many clones hold no turn.
    n_huge_stalled: usize,
    pub(super) accounts: Accounts,
    pub(super) stalled: StalledPublishes,
}

impl Line {
    pub(super) fn next_ticket(&mut self) -> Ticket {
        self.last_ticket.0 += 1;
        self.last_ticket
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = &Waiter> {
        self.waiting.oldest_first().map(|(_, waiter)| waiter)
    }

    /// Decides a request, and adds it to the line if it has to wait.
    pub(super) fn request(&mut self, ticket: Ticket, waiter: Waiter, usage: Usage) -> Admission {
        let Waiter { held, more, is_read, .. } = waiter;
        self.waiting.insert(ticket, waiter);
        let mut admission = self.decide(ticket, usage);
        if admission == Admission::Waiting && self.passing(usage) == Some(ticket) {
            admission = Admission::Granted;
        } else if admission == Admission::Granted && !usage.has_room(more) {
            self.overdrawn.get_or_insert(ticket);
        }
        if admission == Admission::Granted {
            self.note_size(ticket, if is_read { 0 } else { held + more });
        }
        if admission != Admission::Waiting {
            self.waiting.remove(ticket);
        } else if is_read && more <= usage.limits.huge {
            self.read = Some(ticket);
        }
        admission
    }

    /// Returns the waker of the waiter that would get an answer now.
    pub(super) fn find_due(&self, usage: Usage) -> Option<Waker> {
        if self.waiting.is_empty() {
            return None;
        }
        let first = self.in_line(usage).next().map(|(ticket, _)| ticket);
        let is_decided = |ticket: &Ticket| {
            self.waiting.contains(*ticket) && self.decide(*ticket, usage) != Admission::Waiting
        };
        let candidates = [self.overdrawn, self.read, first].into_iter().flatten();
        let decided = candidates.chain(self.turns.iter().copied()).find(is_decided);
        let due = decided.or_else(|| self.passing(usage))?;
        Some(self.waiting.get(due).waker.clone())
    }

    /// Takes a reservation of `bytes` out of the line. It keeps the overdraft while that is in use,
    /// and its turn while it is huge.
    pub(super) fn withdraw(&mut self, ticket: Ticket, bytes: usize, usage: Usage) {
        self.waiting.remove(ticket);
        if bytes <= usage.limits.huge {
            self.turns.remove(&ticket);
        }
        self.note_size(ticket, bytes);
        if usage.uploads <= usage.limits.total {
            self.overdrawn.take_if(|holder| *holder == ticket);
        }
    }

    /// Like [`Self::withdraw`], and returns the ticket that replaces `ticket`.
    pub(super) fn replace(&mut self, ticket: Ticket, bytes: usize, usage: Usage) -> Ticket {
        self.withdraw(ticket, bytes, usage);
        self.turns.remove(&ticket);
        let next = self.next_ticket();
        if self.overdrawn == Some(ticket) {
            self.overdrawn = Some(next);
        }
        next
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.turns.remove(&ticket);
        self.waiting.remove(ticket);
        self.overdrawn.take_if(|holder| *holder == ticket);
    }

    /// Returns the huge reservation that gets the next turn.
    pub(super) fn next_huge(&self, usage: Usage) -> Option<Ticket> {
        self.waiting
            .oldest_first()
            .filter(|(ticket, waiter)| self.lacks_turn(*ticket, waiter, usage))
            .filter(|(ticket, waiter)| !self.must_stand_aside(*ticket, waiter, usage))
            .map(|(ticket, _)| ticket)
            .min_by_key(|ticket| self.overdrawn != Some(*ticket))
    }

    pub(super) fn give_turn(&mut self, usage: Usage) {
        // The waiter may have left since it was seen.
        if let Some(ticket) = self.next_huge(usage) {
            self.turns.insert(ticket);
            self.last_turn = ticket;
            self.huge_bodies = Arc::default();
            self.n_huge_stalled = 0;
        }
    }

    pub(super) fn set_stalled(&mut self, stalled: StalledPublishes, huge: usize) {
        let n_stalled = stalled.n_bodies_over(huge);
        let n_new = n_stalled.saturating_sub(self.stalled.n_bodies_over(huge));
        self.n_huge_stalled = n_stalled.min(self.n_huge_stalled + n_new);
        self.stalled = stalled;
    }

    pub(super) fn has_precedence(&self, ticket: Ticket) -> bool {
        self.overdrawn == Some(ticket) || self.turns.contains(&ticket)
    }

    pub(super) fn has_huge(&self) -> bool {
        let n_bodies = Arc::strong_count(&self.huge_bodies) - 1;
        self.turns.contains(&self.last_turn) || n_bodies > self.n_huge_stalled
    }

    /// The holder of the overdraft shares the turn of another, which may be waiting for it.
    fn lacks_turn(&self, ticket: Ticket, waiter: &Waiter, usage: Usage) -> bool {
        let has_turn = self.turns.contains(&ticket)
            || self.overdrawn == Some(ticket) && self.turns.contains(&self.last_turn);
        waiter.held + waiter.more > usage.limits.huge && !has_turn
    }

    /// Returns whether a waiter has stalled publishes, and could only use the room that is left
    /// beside those for the other connections.
    fn must_stand_aside(&self, ticket: Ticket, waiter: &Waiter, usage: Usage) -> bool {
        waiter.connection.is_some_and(|it| self.stalled.publishers.contains(&it))
            && self.overdrawn != Some(ticket)
            && !usage.allows_overdraft(0)
    }

    fn has_place(&self, ticket: Ticket, waiter: &Waiter, usage: Usage) -> bool {
        !self.lacks_turn(ticket, waiter, usage) && !self.must_stand_aside(ticket, waiter, usage)
    }

    /// Returns the waiters that lack room, as opposed to a turn or an available queue.
    pub(super) fn in_line(&self, usage: Usage) -> impl Iterator<Item = (Ticket, &Waiter)> {
        let all = self.waiting.oldest_first();
        all.filter(move |(ticket, waiter)| self.has_place(*ticket, waiter, usage))
    }

    fn note_size(&mut self, ticket: Ticket, bytes: usize) {
        if self.overdrawn == Some(ticket) {
            self.overdrawn_bytes = bytes;
        }
    }

    /// Returns the waiter that may pass the others now.
    fn passing(&self, usage: Usage) -> Option<Ticket> {
        self.passing_largest(usage).or_else(|| self.within_share(usage))
    }

    /// Returns the bytes that passing uploads may add. It leaves room for an overdraft to finish.
    fn upload_room(&self, usage: Usage, passer: Passer) -> usize {
        let overdrawn_bytes = if self.overdrawn.is_some() { self.overdrawn_bytes } else { 0 };
        let margin = usage.margin() / 8 * passer.margin_eighths();
        (usage.limits.total + margin + overdrawn_bytes).saturating_sub(usage.uploads)
    }

    /// Returns a waiter that fits into the share of its vhost, even one that stands aside.
    fn within_share(&self, usage: Usage) -> Option<Ticket> {
        let upload_room = self.upload_room(usage, Passer::WithinShare);
        let share = usage.limits.vhost_share();
        let taken = self.accounts.total_up_to(share);
        let room = upload_room.min((usage.limits.total / ALL_VHOSTS_SHARE).saturating_sub(taken));
        let candidates = self.waiting.groups().filter_map(|(account, group)| {
            let unused = share.saturating_sub(account?.vhost_bytes());
            let mut fitting = group.fitting(room.min(unused));
            fitting.find(|ticket| !self.lacks_turn(*ticket, self.waiting.get(*ticket), usage))
        });
        candidates.min()
    }

    /// Returns the waiter that may pass the largest holder. The others together get as much as
    /// still lets an overdraft begin.
    fn passing_largest(&self, usage: Usage) -> Option<Ticket> {
        let largest = self.accounts.largest()?;
        let share = (usage.at_rest() + largest.bytes() + usage.bulk).saturating_sub(usage.total);
        let others = self
            .waiting
            .groups()
            .filter(|(account, _)| account.is_none_or(|it| !it.has_holder_of(largest)));
        let may_pass = |ticket: &Ticket| {
            let waiter = self.waiting.get(*ticket);
            !waiter.is_read && self.has_place(*ticket, waiter, usage)
        };
        if self.accounts.is_slow(largest) {
            let candidates = others.filter_map(|(account, group)| {
                let has_few_slow =
                    account.is_some_and(|it| it.vhost_slow_bytes() <= usage.limits.vhost_share());
                let passer = if has_few_slow { Passer::OfPromptVhost } else { Passer::Any };
                // It may turn slow too, and must then leave room for smaller ones.
                group.fitting(share.min(self.upload_room(usage, passer) / 2)).find(may_pass)
            });
            return candidates.min();
        }
        // In order, or two vhosts could starve a waiter by passing each other in turn. One without
        // an account may belong to the largest, and is passed while that alone keeps it waiting.
        let is_dominant = largest.bytes() > usage.at_rest();
        let others = others.filter(|(account, _)| account.is_some() || !is_dominant);
        let first = others.filter_map(|(_, group)| group.oldest_first().find(may_pass)).min()?;
        let waiter = self.waiting.get(first);
        let room = share.min(self.upload_room(usage, Passer::Any));
        (waiter.account.is_some() && waiter.more <= room).then_some(first)
    }

    fn decide(&self, ticket: Ticket, usage: Usage) -> Admission {
        let waiter = self.waiting.get(ticket);
        if !self.has_place(ticket, waiter, usage) {
            return Admission::Waiting;
        }
        let more = waiter.more;
        let is_overdrawn = self.overdrawn == Some(ticket);
        let is_first = self.in_line(usage).next().is_some_and(|(first, _)| ticket == first);
        let may_overdraw = is_overdrawn || is_first && self.overdrawn.is_none();
        if is_first && usage.has_room(more) || waiter.is_read && usage.allows_read(more) {
            Admission::Granted
        } else if !may_overdraw {
            Admission::Waiting
        } else if usage.uploads + more > usage.ceiling() && !usage.is_within_one_message(waiter) {
            if waiter.connection.is_none() { Admission::Waiting } else { Admission::TooLarge }
        } else if usage.allows_overdraft(self.stalled.bytes)
            || is_overdrawn && usage.total + more <= usage.ceiling()
        {
            Admission::Granted
        } else {
            Admission::Waiting
        }
    }
}
