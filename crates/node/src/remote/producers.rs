//! What this node, as the leader of a queue, knows of publishers of other nodes, and of its own publishers
//! to queues with several copies.

mod positions;

use std::collections::BTreeMap;
use std::ops::Range;

use leveret_cluster::ids::{Epoch, NodeId, ProducerId};
use leveret_cluster::replication::{ProducerState, PublishSet};
use leveret_engine::seq::RangeSet;
use leveret_engine::{ConfirmOutcome, QueueId};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::state::node_of_id;

pub(crate) use self::positions::ProducerPositions;

/// What this node does for others.
#[derive(Default)]
pub(crate) struct ProducerTable {
    progress: Mutex<BTreeMap<(QueueId, ProducerId), ProducerProgress>>,
}

/// The publishes of a session to one queue, since this node leads it.
#[derive(Default)]
struct ProducerProgress {
    /// The reign in which this was noted.
    epoch: Epoch,
    /// The last one that was taken in.
    last: u64,
    /// Those before it that are not here: an earlier leader refused them, or they were settled long ago.
    missing: RangeSet,
    /// Those that the queue has not answered.
    open: RangeSet,
    /// Those that it has refused and that the publisher may not know of.
    refused: RangeSet,
    /// Whether the journal has its position.
    is_stored: bool,
}

/// What to do with publishes that may have come before.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Admitted {
    /// Those that are new.
    pub(crate) fresh: SmallVec<[Range<u64>; 1]>,
    /// What became of the others: the first, how many, and what. Those that the queue has not answered yet are not
    /// among them.
    pub(crate) answers: Vec<(u64, u32, ConfirmOutcome)>,
}

/// What is known of a publish.
enum PublishState {
    /// It is new.
    Fresh,
    /// The queue has it and has not answered.
    Open,
    /// The queue has it for good.
    Taken,
    /// The queue has refused it.
    Refused,
}

impl ProducerProgress {
    /// This node has begun to lead once more, or leads a queue with several copies from now on: what the log has counts.
    fn follow(&mut self, log: Option<(Epoch, ProducerState)>) {
        let Some((reign, ProducerState { logged, committed })) = log else { return };
        let before = std::mem::replace(&mut self.epoch, reign);
        if before == reign || (before == Epoch::default() && self.last > 0) {
            return;
        }
        let mut open = RangeSet::new();
        let mut at = 1;
        while at <= logged.last() {
            let (end, here) = logged.leading_run(at..logged.last() + 1);
            let (final_until, is_final) = committed.leading_run(at..end);
            if here && !is_final {
                open.insert(at..final_until);
            }
            at = final_until;
        }
        let (last, missing) = (logged.last(), logged.missing().clone());
        *self = Self { epoch: reign, last, missing, open, ..Self::default() };
    }

    /// The longest stretch from the start of a range of which the same is known.
    fn leading_run(&self, range: Range<u64>) -> (u64, PublishState) {
        if range.start > self.last {
            return (range.end, PublishState::Fresh);
        }
        let within = range.start..range.end.min(self.last + 1);
        let (missing_until, missing) = self.missing.leading_run(within.clone());
        let (open_until, open) = self.open.leading_run(within.clone());
        let (refused_until, refused) = self.refused.leading_run(within);
        let state = match (missing, open, refused) {
            (true, ..) => PublishState::Fresh,
            (_, true, _) => PublishState::Open,
            (.., true) => PublishState::Refused,
            _ => PublishState::Taken,
        };
        (missing_until.min(open_until).min(refused_until), state)
    }
}

/// Publishes before these were lost on the way.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gap;

impl ProducerTable {
    /// Takes in `n` publishes from number `first` on; all behind `after` and before `first` are settled. `log` is in which
    /// reign that is and what the log of the queue's copies has of the session; none while there is no other copy. The
    /// caller holds the queue's lock.
    pub(crate) fn admit(
        &self,
        (queue, producer): (QueueId, ProducerId),
        (after, first, n): (u64, u64, u32),
        log: Option<(Epoch, ProducerState)>,
    ) -> Result<Admitted, Gap> {
        let mut table = self.progress.lock();
        let progress = table.entry((queue, producer)).or_default();
        progress.follow(log);
        if after > progress.last {
            return Err(Gap);
        }
        progress.refused.remove(after + 1..first);
        progress.last = progress.last.max(first.saturating_sub(1));
        let end = first.saturating_add(u64::from(n));
        let mut admitted = Admitted::default();
        let mut at = first;
        while at < end {
            let (until, state) = progress.leading_run(at..end);
            match state {
                PublishState::Fresh => admitted.fresh.push(at..until),
                PublishState::Open => {}
                PublishState::Taken => {
                    admitted.answers.push((at, (until - at) as u32, ConfirmOutcome::Accepted));
                }
                PublishState::Refused => {
                    admitted.answers.push((at, (until - at) as u32, ConfirmOutcome::Rejected));
                }
            }
            at = until;
        }
        for fresh in &admitted.fresh {
            progress.missing.remove(fresh.clone());
            progress.open.insert(fresh.clone());
        }
        progress.last = progress.last.max(end - 1);
        Ok(admitted)
    }

    /// What is known of the publishes to a queue, as a log that begins has to know it.
    pub(crate) fn written_producers(&self, queue: QueueId) -> Vec<(ProducerId, u64)> {
        let table = self.progress.lock();
        let mut all: Vec<_> = table.iter().filter(|((of, _), _)| *of == queue).collect();
        all.sort_by_key(|(key, _)| **key);
        let written = all.into_iter().flat_map(|((_, producer), progress)| {
            let mut missing = progress.missing.clone();
            progress.refused.iter().for_each(|range| missing.insert(range));
            PublishSet::new(progress.last, missing).flatten(*producer).collect::<Vec<_>>()
        });
        written.collect()
    }

    /// A queue has no other copies any more, and so no log: what that has of publishes is known here from now on.
    pub(crate) fn take_log_over(
        &self,
        queue: QueueId,
        epoch: Epoch,
        log: Vec<(ProducerId, ProducerState)>,
    ) {
        let mut table = self.progress.lock();
        for (producer, progress) in log {
            table.entry((queue, producer)).or_default().follow(Some((epoch, progress)));
        }
        let of_queue = table.iter_mut().filter(|((of, _), _)| *of == queue);
        of_queue.for_each(|(_, progress)| progress.epoch = Epoch::default());
    }

    /// The queue has answered. Gives back what it had not answered before: the first of each run, and how many.
    pub(crate) fn confirm(
        &self,
        key: (QueueId, ProducerId),
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
    ) -> SmallVec<[(u64, u32); 1]> {
        let mut fresh = SmallVec::new();
        let mut table = self.progress.lock();
        let Some(progress) = table.get_mut(&key) else { return fresh };
        let (mut at, end) = (first, first + u64::from(n));
        while at < end {
            let (until, open) = progress.open.leading_run(at..end);
            if open {
                progress.open.remove(at..until);
                if outcome == ConfirmOutcome::Rejected {
                    progress.refused.insert(at..until);
                }
                fresh.push((at, (until - at) as u32));
            }
            at = until;
        }
        fresh
    }

    /// Another copy of a queue may lead: its log says what it knows of publishes.
    pub(crate) fn forget_producers(&self, queue: QueueId) {
        self.progress.lock().retain(|(of, _), _| *of != queue);
    }

    /// The sessions of a node's earlier starts will not publish any more.
    pub(crate) fn end_producers(&self, ended: impl Fn(ProducerId) -> bool) {
        self.progress.lock().retain(|(_, producer), _| !ended(*producer));
    }

    /// Returns the origin node of each producer of a queue.
    pub(crate) fn origins(&self, queue: QueueId) -> SmallVec<[NodeId; 4]> {
        let progress = self.progress.lock();
        let of_queue = progress.keys().filter(|(of, _)| *of == queue);
        of_queue.map(|(_, producer)| node_of_id(producer.channel)).collect()
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::ids::Incarnation;

    use super::*;

    const KEY: (QueueId, ProducerId) =
        (QueueId(1), ProducerId { incarnation: Incarnation(1), channel: 7 });

    fn fresh(range: Range<u64>) -> Admitted {
        Admitted { fresh: std::iter::once(range).collect(), answers: Vec::new() }
    }

    #[test]
    fn publishes_that_come_again_are_known_and_told_what_became_of_them() {
        let serving = ProducerTable::default();
        let admit = |after, first, n| serving.admit(KEY, (after, first, n), None);
        assert_eq!(admit(0, 1, 5), Ok(fresh(1..6)));
        let settled = |first, n, outcome| serving.confirm(KEY, (first, n), outcome).to_vec();
        assert_eq!(settled(1, 2, ConfirmOutcome::Accepted), [(1, 2)]);
        assert_eq!(settled(2, 2, ConfirmOutcome::Rejected), [(3, 1)]);
        let again = admit(0, 1, 6).unwrap();
        assert_eq!(again.fresh, fresh(6..7).fresh);
        let (taken, refused) = (ConfirmOutcome::Accepted, ConfirmOutcome::Rejected);
        assert_eq!(again.answers, [(1, 2, taken), (3, 1, refused)]);
        assert_eq!(admit(7, 8, 1), Err(Gap));
        assert_eq!(admit(4, 9, 1), Ok(fresh(9..10)), "5 to 8 are settled");
        assert_eq!(admit(9, 10, 1), Ok(fresh(10..11)));
    }

    /// The publishes of a log: all up to the last but those that are missing.
    fn numbers(last: u64, missing: Range<u64>) -> PublishSet {
        let mut set = RangeSet::new();
        set.insert(missing);
        PublishSet::new(last, set)
    }

    #[test]
    fn a_new_leader_begins_with_what_the_log_knows() {
        let serving = ProducerTable::default();
        let log = |reign| {
            Some((
                Epoch(reign),
                ProducerState { logged: numbers(6, 2..3), committed: numbers(4, 2..3) },
            ))
        };
        let again = serving.admit(KEY, (0, 1, 8), log(1)).unwrap();
        assert_eq!(again.fresh.to_vec(), vec![2..3, 7..9]);
        let taken = ConfirmOutcome::Accepted;
        assert_eq!(again.answers, [(1, 1, taken), (3, 2, taken)]);
        assert_eq!(serving.confirm(KEY, (5, 2), taken).to_vec(), [(5, 2)], "they were open");
        // What was taken in and lost in the meantime is new.
        let again = serving.admit(KEY, (0, 1, 8), log(2)).unwrap();
        assert_eq!(again.fresh.to_vec(), vec![2..3, 7..9]);
    }

    #[test]
    fn a_queue_that_gets_other_copies_knows_what_it_took_before() {
        let serving = ProducerTable::default();
        serving.admit(KEY, (0, 1, 3), None).unwrap();
        serving.confirm(KEY, (2, 1), ConfirmOutcome::Rejected);
        let session = KEY.1;
        let written = serving.written_producers(KEY.0);
        assert_eq!(written, [(session, 2), (session, 3), (session, 3)]);
        let log = Some((
            Epoch(1),
            ProducerState { logged: numbers(3, 2..3), committed: numbers(3, 2..3) },
        ));
        let again = serving.admit(KEY, (0, 1, 4), log).unwrap();
        assert_eq!(
            again,
            Admitted { fresh: fresh(4..5).fresh, answers: vec![(2, 1, ConfirmOutcome::Rejected)] }
        );
    }

    #[test]
    fn what_a_log_knew_is_known_when_it_ends_and_when_another_begins() {
        let (serving, taken) = (ProducerTable::default(), ConfirmOutcome::Accepted);
        let known = ProducerState { logged: numbers(3, 2..3), committed: numbers(3, 2..3) };
        serving.take_log_over(KEY.0, Epoch(4), vec![(KEY.1, known)]);
        let again = serving.admit(KEY, (0, 1, 4), None).unwrap();
        assert_eq!(again.fresh.to_vec(), vec![2..3, 4..5]);
        assert_eq!(again.answers, [(1, 1, taken), (3, 1, taken)]);
        // What is not durable yet is not taken for that, whatever the next log began with.
        let log = Some((
            Epoch(5),
            ProducerState { logged: numbers(4, 0..0), committed: numbers(4, 0..0) },
        ));
        assert_eq!(serving.admit(KEY, (3, 4, 1), log), Ok(Admitted::default()));
    }
}
