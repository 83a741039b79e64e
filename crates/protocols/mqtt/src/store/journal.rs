//! The writes of a store that its worker has yet to replicate, and the connections that wait for
//! them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use super::entry::Kind;
use crate::hub::Bell;

/// Names a point in a store's writes. Once it is done, the earlier writes are durable, and the
/// store has every write that another node had completed when the ticket was issued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

pub(crate) struct Journal {
    vhost: Arc<str>,
    bell: Arc<Bell>,
    /// The changed keys, oldest first. A key that changes again keeps its place.
    changed: VecDeque<(Ticket, Kind, Arc<str>)>,
    issued: Ticket,
    done: Ticket,
    waiters: VecDeque<(Ticket, Waker)>,
}

impl Journal {
    pub(super) fn new(vhost: Arc<str>, bell: Arc<Bell>) -> Self {
        Self {
            vhost,
            bell,
            changed: VecDeque::new(),
            issued: Ticket::default(),
            done: Ticket::default(),
            waiters: VecDeque::new(),
        }
    }

    /// Returns a ticket for everything so far. `waker` is woken when it is done.
    pub(crate) fn sync(&mut self, waker: Option<&Waker>) -> Ticket {
        // A worker with unfinished work comes back by itself.
        if self.is_idle() {
            self.ring();
        }
        self.issued.0 += 1;
        self.waiters.extend(waker.map(|waker| (self.issued, waker.clone())));
        self.issued
    }

    pub(crate) fn is_done(&self, ticket: Ticket) -> bool {
        ticket <= self.done
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_done(self.issued)
    }

    /// Returns whether the store has read its stream up to the end at least once.
    pub(crate) fn has_synced(&self) -> bool {
        self.done > Ticket::default()
    }

    /// Completes the tickets up to this one.
    pub(crate) fn complete(&mut self, ticket: Ticket) {
        self.done = self.done.max(ticket);
        while let Some((_, waker)) = self.waiters.pop_front_if(|(awaited, _)| *awaited <= ticket) {
            waker.wake();
        }
    }

    pub(super) fn wake_all(&mut self) {
        self.waiters.drain(..).for_each(|(_, waker)| waker.wake());
    }

    /// Calls the worker.
    pub(super) fn ring(&self) {
        self.bell.ring(&self.vhost);
    }

    pub(super) fn push(&mut self, kind: Kind, key: Arc<str>) {
        let ticket = self.sync(None);
        self.changed.push_back((ticket, kind, key));
    }

    /// Returns a key of a failed batch to the front, so that no later ticket completes without it.
    pub(super) fn push_again(&mut self, kind: Kind, key: Arc<str>) {
        self.changed.push_front((Ticket(self.done.0 + 1), kind, key));
    }

    pub(super) fn pop(&mut self) -> Option<(Kind, Arc<str>)> {
        self.changed.pop_front().map(|(_, kind, key)| (kind, key))
    }

    /// Returns the last ticket that needs none of the keys that are left.
    pub(super) fn covered(&self) -> Ticket {
        self.changed.front().map_or(self.issued, |(ticket, ..)| Ticket(ticket.0 - 1))
    }
}
