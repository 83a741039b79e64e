//! The reservations that wait, in the orders in which the line looks for one that may pass.
//! Every release of memory makes it look, and thousands of clients can wait.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use leveret_model::ConnectionId;

use super::holders::Account;

/// A place in line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(pub(super) u64);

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

/// The waiters of one account.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// The bytes that each asks for.
    by_age: BTreeMap<Ticket, usize>,
    by_size: BTreeSet<(usize, Ticket)>,
}

impl Group {
    pub(super) fn oldest_first(&self) -> impl Iterator<Item = Ticket> {
        self.by_age.keys().copied()
    }

    /// Returns those that ask for at most `room` bytes, smallest first. The oldest comes before
    /// them all if it fits, or smaller ones could starve it.
    pub(super) fn fitting(&self, room: usize) -> impl Iterator<Item = Ticket> {
        let oldest = self.by_age.first_key_value().filter(|(_, more)| **more <= room);
        let by_size = self.by_size.iter().take_while(move |(more, _)| *more <= room);
        oldest.map(|(ticket, _)| *ticket).into_iter().chain(by_size.map(|(_, ticket)| *ticket))
    }
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    by_ticket: BTreeMap<Ticket, Waiter>,
    /// No group is empty.
    groups: BTreeMap<Option<Account>, Group>,
}

impl Waiters {
    /// Adds a waiter, or replaces its last request.
    pub(super) fn insert(&mut self, ticket: Ticket, waiter: Waiter) {
        self.remove(ticket);
        let group = self.groups.entry(waiter.account.clone()).or_default();
        group.by_age.insert(ticket, waiter.more);
        group.by_size.insert((waiter.more, ticket));
        self.by_ticket.insert(ticket, waiter);
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        let Some(waiter) = self.by_ticket.remove(&ticket) else { return };
        let Some(group) = self.groups.get_mut(&waiter.account) else {
            unreachable!("each waiter is in a group");
        };
        group.by_age.remove(&ticket);
        group.by_size.remove(&(waiter.more, ticket));
        if group.by_age.is_empty() {
            self.groups.remove(&waiter.account);
        }
    }

    pub(super) fn contains(&self, ticket: Ticket) -> bool {
        self.by_ticket.contains_key(&ticket)
    }

    /// Returns a waiter, which must exist.
    pub(super) fn get(&self, ticket: Ticket) -> &Waiter {
        &self.by_ticket[&ticket]
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_ticket.is_empty()
    }

    pub(super) fn oldest_first(&self) -> impl Iterator<Item = (Ticket, &Waiter)> {
        self.by_ticket.iter().map(|(ticket, waiter)| (*ticket, waiter))
    }

    /// Returns each account that has waiters, with those.
    pub(super) fn groups(&self) -> impl Iterator<Item = (Option<&Account>, &Group)> {
        self.groups.iter().map(|(account, group)| (account.as_ref(), group))
    }
}
