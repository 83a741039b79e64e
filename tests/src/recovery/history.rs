//! Keeps a ledger for each queue from one round to the next, and adds the checks that hold only
//! for the queue contents after a restart. It does no IO.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::ledger::{Id, Ledger, Settlement};

#[cfg(test)]
mod tests;

/// The queues that are checked.
pub(super) const QUEUES: [&str; 5] = ["left", "right", "work", "dead", "deal"];

/// The indices in [`QUEUES`] of the dead-letter source and target.
const WORK: usize = 2;
const DEAD: usize = 3;

/// The routes of earlier rounds' messages and of dead letters. Each publisher is a route too.
const HELD: u64 = u64::MAX;
const REJECTED: u64 = u64::MAX - 1;

/// The maximum number of violations reported per queue.
const REPORTED_MAX: usize = 60;

/// The contents of each of [`QUEUES`], from head to tail.
pub(super) type Found = [Vec<Id>; QUEUES.len()];

/// The record of a round.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The queue contents after the last round.
    pub(super) holds: Found,
    pub(super) ledgers: [Ledger; QUEUES.len()],
    /// The queues to which each message was routed.
    sent: BTreeMap<Id, Vec<usize>>,
    transient: HashSet<Id>,
    /// The messages that were rejected from `work`, in the order of the rejects.
    rejected: Vec<Id>,
}

impl History {
    /// Records a message that is about to be published to `queues`.
    pub(super) fn send(&mut self, id: Id, queues: &[usize], persistent: bool) {
        for queue in queues {
            self.ledgers[*queue].publish(id, id.publisher);
        }
        self.sent.insert(id, queues.to_vec());
        if !persistent {
            self.transient.insert(id);
        }
    }

    /// Records a publisher confirm, which promises nothing for a transient message.
    pub(super) fn confirm(&mut self, id: Id) {
        if !self.transient.contains(&id) {
            self.sent[&id].iter().for_each(|queue| self.ledgers[*queue].confirm(id));
        }
    }

    /// Records an ack or reject that is about to be sent.
    pub(super) fn settle(&mut self, queue: usize, id: Id, rejected: bool) {
        self.ledgers[queue].settle(id, Settlement::Uncertain);
        // A message that was redelivered and then acked is not a dead letter.
        self.rejected.retain(|other| *other != id);
        if rejected {
            self.rejected.push(id);
        }
    }

    /// Records that the settlement of `ids` is on disk.
    pub(super) fn durable(&mut self, queue: usize, ids: &[Id]) {
        ids.iter().for_each(|id| self.ledgers[queue].settle(*id, Settlement::Durable));
    }

    /// Returns the number of messages published since the last round.
    pub(super) fn n_sent(&self) -> usize {
        self.sent.len()
    }

    /// Checks the contents `found` after a restart and returns the violations. The contents become
    /// the baseline for the next round.
    pub(super) fn close_round(&mut self, found: Found) -> Vec<String> {
        self.rejected.iter().for_each(|id| self.ledgers[DEAD].publish(*id, REJECTED));
        let mut violations = self.misplaced(&found);
        let mut next = Self::default();
        for (queue, name) in QUEUES.iter().enumerate() {
            for id in &found[queue] {
                self.ledgers[queue].deliver(*id, 0, false);
                next.ledgers[queue].publish(*id, HELD);
                next.ledgers[queue].confirm(*id);
            }
            let mut all = self.ledgers[queue].violations();
            all.extend(self.survivors_and_overtaken(queue, &found[queue]));
            all.extend(self.gaps(queue, &found[queue]));
            if all.len() > REPORTED_MAX {
                let n_more = all.split_off(REPORTED_MAX).len();
                all.push(format!("and {n_more} more"));
            }
            violations.extend(all.iter().map(|what| format!("queue {name}: {what}")));
        }
        *self = Self { holds: found, ..next };
        violations
    }

    /// Finds transient messages (T2), and earlier rounds' messages behind newer ones (O1).
    fn survivors_and_overtaken(&self, queue: usize, found: &[Id]) -> Vec<String> {
        let held: HashSet<_> = self.holds[queue].iter().collect();
        let mut violations = Vec::new();
        for id in found.iter().skip_while(|id| held.contains(id)) {
            if held.contains(id) {
                violations.push(format!("O1: {id} is behind a message of a later round"));
            } else if self.transient.contains(id) {
                violations.push(format!("T2: {id} was transient and is there after the restart"));
            }
        }
        violations
    }

    /// Finds gaps (O1). Group commits reach the disk in order, so a prefix of each publisher's
    /// messages survives.
    fn gaps(&self, queue: usize, found: &[Id]) -> Vec<String> {
        let found: BTreeSet<_> = found.iter().copied().collect();
        let mut violations = Vec::new();
        for (id, queues) in &self.sent {
            let Some(entry) = self.ledgers[queue].entry(*id) else { continue };
            let is_expected = queues.contains(&queue)
                && !self.transient.contains(id)
                && !entry.is_confirmed
                && entry.settlement.is_none();
            let next = found.range(id..).next();
            if is_expected && next.is_some_and(|next| next != id && next.publisher == id.publisher)
            {
                violations
                    .push(format!("O1: {id} is lost and a later one of its publisher is there"));
            }
        }
        violations
    }

    /// Finds dead letters that are not in exactly one queue (D8).
    fn misplaced(&self, found: &Found) -> Vec<String> {
        let mut violations = Vec::new();
        for id in self.rejected.iter().filter(|id| !self.transient.contains(id)) {
            let Some(entry) = self.ledgers[WORK].entry(*id) else { continue };
            let is_dead = found[DEAD].contains(id);
            let n_queues = usize::from(found[WORK].contains(id)) + usize::from(is_dead);
            if n_queues > 1 || (n_queues == 0 && entry.is_confirmed) {
                violations.push(format!("D8: {id} was rejected and is in {n_queues} queues"));
            } else if entry.settlement == Some(Settlement::Durable) && !is_dead {
                violations
                    .push(format!("D8: {id} was rejected durably and is not in the other queue"));
            }
        }
        violations
    }
}
