//! The simulator's invariants. Violations carry these codes:
//!
//! - D1: a confirmed message is never lost.
//! - D2: only published messages are delivered.
//! - D3: an acked message is not delivered again.
//! - D4: a repeated delivery has the `redelivered` flag.
//! - O1: first deliveries keep each producer's order.
//! - I1: an epoch has at most one leader.
//! - I2: a committed entry never changes.
//! - I3: entries commit without gaps.
//! - I4: every in-sync or electable replica has the committed log on disk.
//! - I6: a queue applies its log in order and without gaps.
//! - I8: a publish is in the log at most once.
//! - I10: no leader delivers after a leader of a later epoch has.
//! - L1: the cluster becomes quiescent once the faults end.

use super::content::{Id, Op};
use crate::ids::{Epoch, ProducerId};
use crate::replication::Entry;
use leveret_model::OpIndex;
use std::collections::{BTreeMap, BTreeSet};

/// The history of client-visible events and committed entries.
#[derive(Debug, Default)]
pub(super) struct Checker {
    published: BTreeMap<Id, (ProducerId, u64)>,
    confirmed: BTreeSet<Id>,
    delivered: BTreeMap<Id, u32>,
    /// For each producer, the last publish that had its first delivery.
    first: BTreeMap<ProducerId, u64>,
    /// The acked messages, each with the epoch of its ack.
    acked: BTreeMap<Id, Epoch>,
    log: Vec<Entry>,
    logged: BTreeSet<Id>,
    delivering: Epoch,
    leaders: BTreeMap<Epoch, usize>,
    pub(super) stats: RunStats,
    pub(super) violation: Option<String>,
}

/// The counters of a run, which reveal a run that exercised nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RunStats {
    pub(super) published: usize,
    pub(super) confirmed: usize,
    pub(super) delivered: usize,
    pub(super) acked: usize,
    pub(super) epochs: usize,
    /// Installed snapshots.
    pub(super) snapshots: usize,
    /// Disks that were lost or rolled back.
    pub(super) lost_disks: usize,
    /// Second and later deliveries.
    pub(super) redelivered: usize,
    /// Raft commands after which a replica was electable.
    pub(super) electable: usize,
}

impl RunStats {
    pub(super) fn add(&mut self, other: Self) {
        self.published += other.published;
        self.confirmed += other.confirmed;
        self.delivered += other.delivered;
        self.acked += other.acked;
        self.epochs += other.epochs;
        self.snapshots += other.snapshots;
        self.lost_disks += other.lost_disks;
        self.redelivered += other.redelivered;
        self.electable += other.electable;
    }
}

impl Checker {
    pub(super) fn violate(&mut self, what: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some(what());
        }
    }

    pub(super) fn stats(&self) -> RunStats {
        RunStats {
            published: self.published.len(),
            confirmed: self.confirmed.len(),
            delivered: self.delivered.len(),
            acked: self.acked.len(),
            epochs: self.leaders.len(),
            ..self.stats
        }
    }

    pub(super) fn published(&mut self, id: Id, producer: ProducerId, number: u64) {
        self.published.insert(id, (producer, number));
    }

    pub(super) fn confirmed(&mut self, id: Id) {
        self.confirmed.insert(id);
    }

    pub(super) fn leads(&mut self, node: usize, epoch: Epoch) {
        let first = *self.leaders.entry(epoch).or_insert(node);
        if first != node {
            self.violate(|| format!("I1: nodes {first} and {node} lead in epoch {epoch}"));
        }
    }

    pub(super) fn delivered(&mut self, node: usize, epoch: Epoch, id: Id, redelivered: bool) {
        let Some((producer, number)) = self.published.get(&id).copied() else {
            return self.violate(|| format!("D2: {id} was never published"));
        };
        // A partitioned leader delivers until its lease expires, and does not see acks sent to its
        // successor.
        if self.acked.get(&id).is_some_and(|acked| *acked <= epoch) {
            self.violate(|| format!("D3: {id} is delivered by node {node} although it was acked"));
        }
        if epoch < self.delivering {
            let later = self.delivering;
            self.violate(|| {
                format!("I10: node {node} delivers in epoch {epoch} after another in {later}")
            });
        }
        self.delivering = epoch;
        let times = self.delivered.entry(id).or_default();
        *times += 1;
        if *times > 1 {
            self.stats.redelivered += 1;
            if !redelivered {
                self.violate(|| {
                    format!("D4: {id} is delivered again without the redelivered flag")
                });
            }
            return;
        }
        let last = self.first.insert(producer, number).unwrap_or_default();
        if number < last {
            self.violate(|| format!("O1: publish {number} of {producer:?} comes after {last}"));
        }
    }

    /// Records that a leader has committed an entry.
    pub(super) fn committed(&mut self, node: usize, index: OpIndex, entry: &Entry) {
        let at = usize::try_from(index.0 - 1).unwrap();
        match self.log.get(at) {
            Some(existing) if existing == entry => return,
            Some(_) => {
                return self
                    .violate(|| format!("I2: node {node} commits a different entry at {index:?}"));
            }
            None if at > self.log.len() => {
                return self.violate(|| format!("I3: node {node} commits {index:?} after a gap"));
            }
            None => self.log.push(entry.clone()),
        }
        match Op::of(entry) {
            Some(Op::Publish(ids)) => {
                for id in ids {
                    if !self.logged.insert(id) {
                        self.violate(|| format!("I8: {id} is in the log twice"));
                    }
                }
            }
            Some(Op::Ack(ids)) => {
                for id in ids {
                    self.acked.entry(id).or_insert(entry.epoch);
                }
            }
            None => {}
        }
    }

    pub(super) fn committed_entry(&self, index: OpIndex) -> Option<Entry> {
        self.log.get(usize::try_from(index.0 - 1).ok()?).cloned()
    }

    pub(super) fn n_committed(&self) -> OpIndex {
        OpIndex(self.log.len() as u64)
    }

    /// Returns whether every confirmed message has been acked.
    pub(super) fn is_drained(&self) -> bool {
        self.confirmed.iter().all(|id| self.acked.contains_key(id))
    }

    /// Runs the final checks, once nothing is in flight.
    pub(super) fn at_end(&mut self) {
        if let Some(lost) = self.confirmed.iter().find(|id| !self.acked.contains_key(id)).copied() {
            self.violate(|| format!("D1: {lost} was confirmed and is lost"));
        }
    }
}
