//! The ledger of one queue. It records what clients send and receive, and checks the record at the
//! end, so a delivery may be recorded before its publish. `docs/internals/testing.md` defines the
//! invariants, such as D1.

mod id;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;

pub use id::Id;

/// The record of a queue's publishes, confirms, settlements and deliveries.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    published: BTreeMap<Id, Entry>,
    n_confirmed: usize,
    deliveries: Vec<Delivery>,
    reported: Vec<String>,
}

/// How far the removal of a message has got, by an ack, a reject or a purge.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Settlement {
    /// The message may be gone, or may still be delivered.
    Uncertain,
    /// The removal is on disk, so the message must not be delivered.
    Durable,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    route: u64,
    position: usize,
    pub(crate) is_confirmed: bool,
    pub(crate) settlement: Option<Settlement>,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    id: Id,
    consumer: u64,
    redelivered: bool,
}

impl Ledger {
    /// Records a publish. Messages with the same `route`, such as a connection, must stay in order.
    pub fn publish(&mut self, id: Id, route: u64) {
        let position = self.published.len();
        let entry = Entry { route, position, is_confirmed: false, settlement: None };
        self.published.entry(id).or_insert(entry);
    }

    /// Records a publisher confirm.
    pub fn confirm(&mut self, id: Id) {
        match self.published.get_mut(&id) {
            Some(entry) if !entry.is_confirmed => {
                entry.is_confirmed = true;
                self.n_confirmed += 1;
            }
            _ => self.report(format!("O4: {id} was confirmed twice, or never published")),
        }
    }

    /// Records a settlement. A durable one is final.
    pub fn settle(&mut self, id: Id, settlement: Settlement) {
        if let Some(entry) = self.published.get_mut(&id) {
            entry.settlement = entry.settlement.max(Some(settlement));
        }
    }

    /// Records a delivery. One with `redelivered` may be a duplicate, and may be out of order.
    pub fn deliver(&mut self, id: Id, consumer: u64, redelivered: bool) {
        self.deliveries.push(Delivery { id, consumer, redelivered });
    }

    /// Records a violation that a client detected.
    pub fn report(&mut self, violation: String) {
        self.reported.push(violation);
    }

    pub(crate) fn entry(&self, id: Id) -> Option<Entry> {
        self.published.get(&id).copied()
    }

    pub(crate) fn n_confirmed(&self) -> usize {
        self.n_confirmed
    }

    /// Returns the confirmed messages that were neither settled nor delivered.
    #[must_use]
    pub fn missing(&self) -> Vec<Id> {
        let delivered: HashSet<_> = self.deliveries.iter().map(|delivery| delivery.id).collect();
        let owed =
            self.published.iter().filter(|(_, it)| it.is_confirmed && it.settlement.is_none());
        owed.map(|(id, _)| *id).filter(|id| !delivered.contains(id)).collect()
    }

    /// Returns all violations. Each starts with the name of its invariant.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let mut violations = self.reported.clone();
        for id in self.missing() {
            violations.push(format!("D1: {id} was confirmed, not acked, and is lost"));
        }
        let mut seen = HashSet::new();
        let mut last_positions = HashMap::new();
        for &Delivery { id, consumer, redelivered } in &self.deliveries {
            let Some(entry) = self.entry(id) else {
                violations.push(format!("D2: {id} was never published here, or was gone before"));
                continue;
            };
            if entry.settlement == Some(Settlement::Durable) {
                violations.push(format!("D3: {id} was settled durably and is back"));
            }
            if redelivered {
                continue;
            }
            if !seen.insert(id) {
                violations.push(format!("D2: {id} is there twice, and not as a redelivery"));
            }
            let last = last_positions.insert((consumer, entry.route), entry.position);
            if last.is_some_and(|last| last > entry.position) {
                violations.push(format!("O1: {id} reached consumer {consumer} out of order"));
            }
        }
        violations
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (n_published, n_deliveries) = (self.published.len(), self.deliveries.len());
        write!(
            f,
            "{n_published} published, {} confirmed, {n_deliveries} deliveries",
            self.n_confirmed
        )
    }
}
