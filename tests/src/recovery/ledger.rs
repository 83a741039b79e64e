//! Records client operations and confirms, and checks the queue contents after a restart against
//! them. It does no IO. `docs/internals/testing.md` defines the invariants, such as D1.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::messages::Id;

#[cfg(test)]
mod tests;

/// The queues that are checked.
pub const QUEUES: [&str; 5] = ["left", "right", "work", "dead", "deal"];

/// The indices in [`QUEUES`] of the dead-letter source and target.
const WORK: usize = 2;
const DEAD: usize = 3;

/// The maximum number of violations reported per check.
const REPORTED_MAX: usize = 20;

/// The contents of each of [`QUEUES`], from head to tail.
pub(super) type Found = [Vec<Id>; QUEUES.len()];

/// The ledger of a series of rounds.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The queue contents after the last round.
    holds: Found,
    sent: BTreeMap<Id, Sent>,
    settled: HashMap<(usize, Id), Settled>,
    /// Rejected messages, in the order in which the rejects were sent.
    rejected: Vec<Id>,
    /// Violations that clients detected during the round.
    violations: Vec<String>,
}

#[derive(Debug)]
struct Sent {
    queues: Vec<usize>,
    persistent: bool,
    confirmed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Settled {
    rejected: bool,
    /// Whether a later confirm proves that the settlement is on disk.
    durable: bool,
}

impl Ledger {
    /// Records a message that is about to be published to `queues`.
    pub fn send(&mut self, id: Id, queues: &[usize], persistent: bool) {
        let sent = Sent { queues: queues.to_vec(), persistent, confirmed: false };
        self.sent.insert(id, sent);
    }

    /// Records a publisher confirm.
    pub fn confirm(&mut self, id: Id) {
        if let Some(sent) = self.sent.get_mut(&id) {
            sent.confirmed = true;
        }
    }

    /// Records an ack or reject that is about to be sent.
    pub fn settle(&mut self, queue: usize, id: Id, rejected: bool) {
        self.settled.insert((queue, id), Settled { rejected, durable: false });
        if rejected {
            self.rejected.push(id);
        }
    }

    /// Records that the settlement of `ids` is on disk.
    pub fn durable(&mut self, queue: usize, ids: &[Id]) {
        for id in ids {
            if let Some(settled) = self.settled.get_mut(&(queue, *id)) {
                settled.durable = true;
            }
        }
    }

    /// Returns whether `queue` may deliver the message.
    #[must_use]
    pub fn knows(&self, queue: usize, id: Id) -> bool {
        self.holds[queue].contains(&id)
            || self.sent.get(&id).is_some_and(|sent| sent.queues.contains(&queue))
            || (queue == DEAD && self.settled.get(&(WORK, id)).is_some_and(|s| s.rejected))
    }

    /// Returns a queue's contents after the last round.
    #[must_use]
    pub fn holds(&self, queue: usize) -> &[Id] {
        &self.holds[queue]
    }

    /// Returns the numbers of messages published and confirmed since the last round.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.sent.len(), self.sent.values().filter(|sent| sent.confirmed).count())
    }

    /// Records a violation that a client detected.
    pub fn report_violation(&mut self, what: String) {
        self.violations.push(what);
    }

    /// Checks the contents `found` after a restart and returns the violations. The contents become
    /// the baseline for the next round.
    pub(super) fn close_round(&mut self, found: Found) -> Vec<String> {
        let mut violations = std::mem::take(&mut self.violations);
        for (queue, found) in found.iter().enumerate() {
            for check in [Self::unexpected, Self::missing, Self::out_of_order] {
                let name = QUEUES[queue];
                let all = check(self, queue, found);
                let more = all.len().saturating_sub(REPORTED_MAX);
                let reported = all.into_iter().take(REPORTED_MAX);
                violations.extend(reported.map(|what| format!("queue {name}: {what}")));
                violations.extend((more > 0).then(|| format!("queue {name}: and {more} more")));
            }
        }
        violations.extend(self.misplaced(&found));
        self.sent.clear();
        self.settled.clear();
        self.rejected.clear();
        self.holds = found;
        violations
    }

    /// Returns whether the message was durably in the queue before any consumer settled it.
    fn was_durably_enqueued(&self, queue: usize, id: Id) -> bool {
        let is_durable =
            |sent: &Sent| sent.persistent && sent.confirmed && sent.queues.contains(&queue);
        self.holds[queue].contains(&id) || self.sent.get(&id).is_some_and(is_durable)
    }

    /// Finds messages that must not be present: duplicate or unknown (D2), durably settled (D3) or
    /// transient (T2).
    fn unexpected(&self, queue: usize, found: &[Id]) -> Vec<String> {
        let mut seen = HashSet::new();
        let unexpected = |id: &Id| {
            if !seen.insert(*id) {
                return Some(format!("D2: {id} is there twice"));
            }
            if !self.knows(queue, *id) {
                return Some(format!("D2: {id} was never published to it, or was gone before"));
            }
            if self.sent.get(id).is_some_and(|sent| !sent.persistent) {
                return Some(format!("T2: {id} was transient and is there after the restart"));
            }
            let settled = self.settled.get(&(queue, *id))?;
            settled.durable.then(|| format!("D3: {id} was settled durably and is back"))
        };
        found.iter().filter_map(unexpected).collect()
    }

    /// Finds confirmed, unsettled messages that are missing (D1).
    fn missing(&self, queue: usize, found: &[Id]) -> Vec<String> {
        let found: HashSet<_> = found.iter().collect();
        let held = self.holds[queue].iter();
        let sent = self.sent.keys().filter(|id| self.was_durably_enqueued(queue, **id));
        let must = held.chain(sent).filter(|id| !self.settled.contains_key(&(queue, **id)));
        let missing = must.filter(|id| !found.contains(id));
        missing.map(|id| format!("D1: {id} was confirmed, not acked, and is lost")).collect()
    }

    /// Checks FIFO order (O1): older contents first, then each publisher's messages in order,
    /// without gaps.
    fn out_of_order(&self, queue: usize, found: &[Id]) -> Vec<String> {
        let positions: HashMap<_, _> =
            self.holds[queue].iter().enumerate().map(|(at, id)| (*id, at)).collect();
        let rejected: HashMap<_, _> =
            self.rejected.iter().enumerate().map(|(at, id)| (*id, at)).collect();
        let mut last = HashMap::new();
        let mut violations = Vec::new();
        for id in found {
            // Order is checked separately for older contents, dead letters and each publisher.
            // Older contents come first.
            let (list, at) = match positions.get(id) {
                Some(at) => (None, *at),
                None if queue == DEAD => (Some(0), rejected.get(id).copied().unwrap_or_default()),
                None => (Some(id.publisher_id()), id.0 as usize),
            };
            let before = last.insert(list, at);
            let late = list.is_none() && last.len() > usize::from(last.contains_key(&None));
            if before.is_some_and(|before| before >= at) || late {
                violations.push(format!("O1: {id} is out of order"));
            }
        }
        violations.extend(self.gaps(queue, found));
        violations
    }

    /// Finds gaps. Group commits reach the disk in order, so a prefix of each publisher's messages
    /// survives.
    fn gaps(&self, queue: usize, found: &[Id]) -> Vec<String> {
        let found: HashSet<_> = found.iter().copied().collect();
        let mut newest: HashMap<u32, Id> = HashMap::new();
        for id in &found {
            let newest = newest.entry(id.publisher_id()).or_insert(*id);
            *newest = (*newest).max(*id);
        }
        let gap = |(id, sent): (&Id, &Sent)| {
            let expected = sent.persistent
                && !sent.confirmed
                && sent.queues.contains(&queue)
                && !self.settled.contains_key(&(queue, *id));
            let later = newest.get(&id.publisher_id()).is_some_and(|newest| newest > id);
            (expected && later && !found.contains(id))
                .then(|| format!("O1: {id} is lost and a later one of the same publisher is there"))
        };
        self.sent.iter().filter_map(gap).collect()
    }

    /// Finds dead letters that are not in exactly one queue (D8).
    fn misplaced(&self, found: &Found) -> Vec<String> {
        let [work, dead] = [WORK, DEAD].map(|queue| found[queue].iter().collect::<HashSet<_>>());
        let misplaced = |id: &Id| {
            let n_queues = usize::from(work.contains(id)) + usize::from(dead.contains(id));
            let durable = self.settled.get(&(WORK, *id)).is_some_and(|settled| settled.durable);
            let gone = self.settled.contains_key(&(DEAD, *id));
            if n_queues > 1 || (n_queues == 0 && self.was_durably_enqueued(WORK, *id) && !gone) {
                return Some(format!("D8: {id} was rejected and is in {n_queues} queues"));
            }
            (durable && !gone && !dead.contains(id))
                .then(|| format!("D8: {id} was rejected durably and is not in the other queue"))
        };
        // A message that was redelivered and then acked is not a dead letter.
        let last_rejected = |id: &&Id| {
            self.settled.get(&(WORK, **id)).is_some_and(|settled| settled.rejected)
                && self.sent.get(id).is_none_or(|sent| sent.persistent)
        };
        self.rejected.iter().filter(last_rejected).filter_map(misplaced).collect()
    }
}
