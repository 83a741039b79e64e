//! The order in which reservations are granted: oldest first, and one at a time beyond the limit.
//! Reads have a share in which they pass the others. So has each vhost, and so have all holders
//! besides the largest together.
//! A huge reservation has no place in line until it is given a turn.
//! Nor has a publisher of an unavailable queue while the budget is full.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;

use leveret_model::ConnectionId;

use super::holders::{Account, Accounts};
use super::{MemoryLimits, StalledPublishes};

/// The divisors of the limit that give the bytes which one vhost gets however full the budget is,
/// and the total of those. Replication can fill a budget on behalf of no vhost.
const VHOST_SHARE: usize = 32;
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

/// A place in line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

#[derive(Debug)]
pub(super) struct Waiter {
    /// The bytes that the reservation has.
    pub(super) held: usize,
    /// The bytes by which it wants to grow.
    pub(super) more: usize,
    /// Whether it is for a read from disk.
    pub(super) is_read: bool,
    /// The client. A reservation without one is never refused.
    pub(super) connection: Option<ConnectionId>,
    pub(super) account: Option<Account>,
    pub(super) waker: Waker,
}

impl Waiter {
    fn is_like(&self, other: &Self) -> bool {
        (self.held, self.more) == (other.held, other.more)
            && self.account == other.account
            && self.waker.will_wake(&other.waker)
    }

    /// Returns whether a client asks for a step of a message whose size is allowed. It is not
    /// refused for what others have received, which nothing but completed uploads can free.
    fn is_within_one_message(&self, usage: Usage) -> bool {
        let largest = usage.limits.overdraft;
        self.connection.is_some() && self.held <= largest && self.more <= largest / 2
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

    /// Returns whether an overdraft may begin. It must also if the uploads themselves have passed
    /// the limit, by the last read of each, because only their completion frees that memory.
    /// Waiting frees neither pinned logs nor `stalled_bytes`, so up to one limit of them is left
    /// out. So is the bulk.
    fn allows_overdraft(self, stalled_bytes: usize) -> bool {
        let pinned = (self.pinned + stalled_bytes).min(self.limits.total);
        let others = self.total.saturating_sub(self.uploads + self.bulk + pinned);
        self.has_room(0) || others <= self.at_rest()
    }

    /// Returns the bound of the overdraft. Its margin is for passing uploads and the last reads of
    /// others, so that they do not get a message of the largest size refused.
    fn ceiling(self) -> usize {
        self.limits.total + self.limits.overdraft + self.limits.overdraft / 4
    }
}

#[derive(Debug, Default)]
pub(super) struct Line {
    last_ticket: Ticket,
    waiting: BTreeMap<Ticket, Waiter>,
    /// The waiter that would get an answer, as of the last change.
    due: Option<Ticket>,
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
        self.waiting.values()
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
            self.waiting.remove(&ticket);
        } else if is_read && more <= usage.limits.huge {
            self.read = Some(ticket);
        }
        admission
    }

    /// Returns whether a request repeats one that still has to wait. A connection repeats its
    /// request whenever input arrives, and finding out who may pass takes a look at every waiter.
    pub(super) fn is_still_waiting(&self, ticket: Ticket, request: &Waiter, usage: Usage) -> bool {
        self.due != Some(ticket)
            && self.waiting.get(&ticket).is_some_and(|waiter| waiter.is_like(request))
            && self.decide(ticket, usage) == Admission::Waiting
    }

    /// Finds the waiter that would get an answer now, and returns its waker.
    pub(super) fn find_due(&mut self, usage: Usage) -> Option<Waker> {
        self.due = self.admissible(usage);
        self.due.map(|ticket| self.waiting[&ticket].waker.clone())
    }

    fn admissible(&self, usage: Usage) -> Option<Ticket> {
        if self.waiting.is_empty() {
            return None;
        }
        let first = self.in_line(usage).next().map(|(ticket, _)| ticket);
        let is_decided = |ticket: &Ticket| {
            self.waiting.contains_key(ticket) && self.decide(*ticket, usage) != Admission::Waiting
        };
        let candidates = [self.overdrawn, self.read, first].into_iter().flatten();
        let decided = candidates.chain(self.turns.iter().copied()).find(is_decided);
        decided.or_else(|| self.passing(usage))
    }

    /// Takes a reservation of `bytes` out of the line. It keeps the overdraft while that is in use,
    /// and its turn while it is huge.
    pub(super) fn withdraw(&mut self, ticket: Ticket, bytes: usize, usage: Usage) {
        self.waiting.remove(&ticket);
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
        self.waiting.remove(&ticket);
        self.overdrawn.take_if(|holder| *holder == ticket);
    }

    /// Returns the huge reservation that gets the next turn.
    pub(super) fn next_huge(&self, usage: Usage) -> Option<Ticket> {
        let huge = self.waiting.iter().filter(|(ticket, it)| self.lacks_turn(**ticket, it, usage));
        huge.filter(|(ticket, it)| !self.must_stand_aside(**ticket, it, usage))
            .map(|(ticket, _)| *ticket)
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
        let all = self.waiting.iter().map(|(ticket, waiter)| (*ticket, waiter));
        all.filter(move |(ticket, waiter)| self.has_place(*ticket, waiter, usage))
    }

    fn note_size(&mut self, ticket: Ticket, bytes: usize) {
        if self.overdrawn == Some(ticket) {
            self.overdrawn_bytes = bytes;
        }
    }

    /// Returns the waiter that may pass the others now. It leaves room for an overdraft to finish.
    fn passing(&self, usage: Usage) -> Option<Ticket> {
        let overdrawn_bytes = if self.overdrawn.is_some() { self.overdrawn_bytes } else { 0 };
        let uploads_max = usage.limits.total + usage.limits.overdraft / 8 + overdrawn_bytes;
        let upload_room = uploads_max.saturating_sub(usage.uploads);
        self.passing_largest(usage, upload_room).or_else(|| self.within_share(usage, upload_room))
    }

    /// Returns a waiter that fits into the share of its vhost, even one that stands aside.
    fn within_share(&self, usage: Usage, upload_room: usize) -> Option<Ticket> {
        let share = usage.limits.total / VHOST_SHARE;
        let taken = self.accounts.total_up_to(share);
        let room = upload_room.min((usage.limits.total / ALL_VHOSTS_SHARE).saturating_sub(taken));
        let fits = |waiter: &Waiter| {
            let vhost = waiter.account.as_ref().filter(|it| !self.accounts.is_slow(it));
            waiter.more <= room && vhost.is_some_and(|it| it.bytes() + waiter.more <= share)
        };
        let mut waiting = self.waiting.iter();
        let (ticket, _) =
            waiting.find(|(ticket, it)| fits(it) && !self.lacks_turn(**ticket, it, usage))?;
        Some(*ticket)
    }

    /// Returns the waiter that may pass the largest holder. The others together get as much as
    /// still lets an overdraft begin.
    fn passing_largest(&self, usage: Usage, upload_room: usize) -> Option<Ticket> {
        let largest = self.accounts.largest()?;
        let share = (usage.at_rest() + largest.bytes() + usage.bulk).saturating_sub(usage.total);
        let mut others = self
            .in_line(usage)
            .filter(|(_, waiter)| !waiter.is_read && waiter.account.as_ref() != Some(largest));
        if self.accounts.is_slow(largest) {
            // It may turn slow too, and must then leave room for smaller ones.
            let room = share.min(upload_room / 2);
            return others.find(|(_, waiter)| waiter.more <= room).map(|(ticket, _)| ticket);
        }
        // In order, or two vhosts could starve a waiter by passing each other in turn. One without
        // an account may belong to the largest, and is passed while that alone keeps it waiting.
        let is_dominant = largest.bytes() > usage.at_rest();
        let (ticket, waiter) = others.find(|(_, it)| it.account.is_some() || !is_dominant)?;
        (waiter.account.is_some() && waiter.more <= share.min(upload_room)).then_some(ticket)
    }

    fn decide(&self, ticket: Ticket, usage: Usage) -> Admission {
        let waiter = &self.waiting[&ticket];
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
        } else if usage.uploads + more > usage.ceiling() && !waiter.is_within_one_message(usage) {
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
