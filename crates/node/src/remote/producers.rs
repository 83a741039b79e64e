//! Deduplicates resent publishes on a queue's leader.
//!
//! The table tracks each producer's publish numbers, for remote producers and for local ones of
//! replicated queues. A new leader rebuilds it from the replication log, and [`positions`] persists
//! it for unreplicated queues.

mod positions;

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};

use leveret_cluster::ids::{Epoch, Incarnation, NodeId, ProducerId};
use leveret_cluster::rare::Rare;
use leveret_cluster::replication::{ProducerState, PublishSet};
use leveret_engine::seq::RangeSet;
use leveret_engine::{ConfirmOutcome, QueueId};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::state::node_of_id;

pub(crate) use self::positions::ProducerPositions;

/// How many deleted queues still recognise resent publishes.
const DELETED_MAX: usize = 256;

/// The most runs of rejected publishes that are kept apart per producer. An origin that always has
/// a publish in flight never shows which nacks it has received.
const REFUSED_RUNS_MAX: usize = 16_384;

/// The publish numbers of each producer that a deleted queue has accounted for.
type Accounted = BTreeMap<ProducerId, RangeSet>;

/// The deduplication state of all producers of the queues led here.
#[derive(Default)]
pub(crate) struct ProducerTable {
    progress: Mutex<BTreeMap<(QueueId, ProducerId), ProducerProgress>>,
    /// Newest first. Locked before `progress`.
    deleted: Mutex<VecDeque<(QueueId, Accounted)>>,
}

/// The leader's state for one producer and queue.
#[derive(Default)]
struct ProducerProgress {
    /// The epoch in which this state was loaded from the log; the default if the queue has no log.
    epoch: Epoch,
    /// The highest publish number admitted.
    last: u64,
    /// Numbers below `last` that the queue lacks: an earlier leader rejected them, or they were
    /// settled long ago.
    missing: RangeSet,
    /// Numbers that the queue has not confirmed or rejected yet.
    open: RangeSet,
    /// Rejected numbers whose nack the origin may not have received, and those that the log has
    /// forgotten.
    refused: RangeSet,
    /// The open numbers that an earlier leader refused, in entries that are not committed yet.
    inherited_refusals: RangeSet,
    /// The highest number in the log when this state was loaded.
    inherited_last: u64,
    /// Whether the journal has stored this producer's position.
    is_stored: bool,
}

/// The classification of a range of publishes that may contain resends.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Admitted {
    /// The numbers to enqueue.
    pub(crate) fresh: SmallVec<[Range<u64>; 1]>,
    /// The outcomes of resent publishes, as (first number, count, outcome). Pending ones are
    /// omitted.
    pub(crate) answers: Vec<(u64, u32, ConfirmOutcome)>,
}

/// The leader's state for one publish number.
enum PublishState {
    /// Not in the queue.
    Fresh,
    /// Enqueued, and not confirmed yet.
    Open,
    /// Enqueued and confirmed.
    Accepted,
    /// Rejected by the queue.
    Refused,
}

impl ProducerProgress {
    /// Reloads the state from the replication log when a new epoch begins. If the queue has only
    /// just become replicated, the existing state is kept.
    fn load_from_log(&mut self, log: Option<(Epoch, ProducerState)>) {
        let Some((epoch, ProducerState { logged, committed })) = log else { return };
        let before = std::mem::replace(&mut self.epoch, epoch);
        if before == epoch || (before == Epoch::default() && self.last > 0) {
            return;
        }
        let mut open = RangeSet::new();
        let forgotten = 0..logged.forgotten_below().max(committed.forgotten_below());
        let mut at = forgotten.end.max(1);
        while at <= logged.last() {
            let (end, is_logged) = logged.leading_run(at..logged.last() + 1);
            let (committed_until, is_committed) = committed.leading_run(at..end);
            if is_logged && !is_committed {
                open.insert(at..committed_until);
            }
            at = committed_until;
        }
        let last = logged.last();
        // The queue may or may not have the forgotten publishes. A confirm could lose one, and
        // enqueuing it could duplicate it, so they are nacked.
        let mut missing = logged.missing().clone();
        missing.remove(forgotten.clone());
        let mut refused = RangeSet::new();
        refused.insert(forgotten);
        *self =
            Self { epoch, last, missing, open, refused, inherited_last: last, ..Self::default() };
    }

    /// Records the outcome of open numbers, and returns it as (first number, count, outcome).
    fn settle(
        &mut self,
        numbers: Range<u64>,
        outcome: ConfirmOutcome,
    ) -> (u64, u32, ConfirmOutcome) {
        self.open.remove(numbers.clone());
        if outcome == ConfirmOutcome::Rejected {
            self.refused.insert(numbers.clone());
            self.merge_oldest_refusals();
        }
        (numbers.start, (numbers.end - numbers.start) as u32, outcome)
    }

    /// Enforces [`REFUSED_RUNS_MAX`]. An accepted publish between the merged runs is nacked if it
    /// is resent, whereas forgetting a run would confirm a publish that the queue lacks.
    fn merge_oldest_refusals(&mut self) {
        let n_excess = self.refused.n_ranges().saturating_sub(REFUSED_RUNS_MAX);
        if n_excess > 0
            && let Some(oldest) = self.refused.first()
        {
            let end = self.refused.iter().nth(n_excess).map_or(oldest.end, |range| range.end);
            self.refused.insert(oldest.start..end);
        }
    }

    /// Returns the end and the state of the longest prefix of `range` whose publishes share a
    /// state.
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
            _ => PublishState::Accepted,
        };
        (missing_until.min(open_until).min(refused_until), state)
    }
}

/// The error for publishes whose predecessors were lost in transit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gap;

impl ProducerTable {
    /// Admits `n` publishes from number `first`. The origin has the outcomes of all numbers between
    /// `after` and `first`.
    ///
    /// `log` is the current epoch and the producer's state in the replication log, or `None` for an
    /// unreplicated queue. The caller holds the queue's lock.
    pub(crate) fn admit(
        &self,
        (queue, producer): (QueueId, ProducerId),
        (after, first, n): (u64, u64, u32),
        log: Option<(Epoch, ProducerState)>,
    ) -> Result<Admitted, Gap> {
        let mut table = self.progress.lock();
        let progress = table.entry((queue, producer)).or_default();
        progress.load_from_log(log);
        if after > progress.last {
            Rare::PublishGap.reached();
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
                PublishState::Accepted => {
                    Rare::ResendRecognised.reached();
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

    /// Makes [`Self::admit`] nack the numbers that the log lacks, instead of admitting them again.
    pub(crate) fn inherit_refusals(
        &self,
        key: (QueueId, ProducerId),
        log: &(Epoch, ProducerState),
    ) {
        let mut table = self.progress.lock();
        let progress = table.entry(key).or_default();
        if progress.epoch == log.0 {
            return;
        }
        progress.load_from_log(Some(log.clone()));
        let committed_end = log.1.committed.last() + 1;
        for range in std::mem::take(&mut progress.missing).iter() {
            let split = committed_end.clamp(range.start, range.end);
            progress.refused.insert(range.start..split);
            // The origin must keep its copy while a failover can still truncate the dead letter.
            progress.open.insert(split..range.end);
            progress.inherited_refusals.insert(split..range.end);
        }
    }

    /// Returns the state of a queue's producers in the flat form that a new replication log starts
    /// with.
    pub(crate) fn flattened_producers(&self, queue: QueueId) -> Vec<(ProducerId, u64)> {
        let table = self.progress.lock();
        let written = table.range(keys_of(queue)).flat_map(|((_, producer), progress)| {
            let mut missing = progress.missing.clone();
            progress.refused.iter().for_each(|range| missing.insert(range));
            PublishSet::new(progress.last, missing).flatten(*producer).collect::<Vec<_>>()
        });
        written.collect()
    }

    /// Records the queue's outcome for `n` publishes. Returns the runs that this settles, as
    /// (first number, count, outcome).
    pub(crate) fn confirm(
        &self,
        key: (QueueId, ProducerId),
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
    ) -> SmallVec<[(u64, u32, ConfirmOutcome); 1]> {
        let mut settled = SmallVec::new();
        let mut table = self.progress.lock();
        let Some(progress) = table.get_mut(&key) else { return settled };
        // The queue can answer a newer publish without a commit.
        let proves_commit = n == 0 || first <= progress.inherited_last;
        while proves_commit
            && let Some(range) = progress.inherited_refusals.first()
            && range.end <= first
        {
            progress.inherited_refusals.remove(range.clone());
            settled.push(progress.settle(range, ConfirmOutcome::Rejected));
        }
        let mut at = first;
        let end = first + u64::from(n);
        while at < end {
            let (until, open) = progress.open.leading_run(at..end);
            if open {
                settled.push(progress.settle(at..until, outcome));
            }
            at = until;
        }
        settled
    }

    /// Forgets the producers of a deleted queue, except for the numbers that it has taken.
    ///
    /// `logged` has the producers in its log. The table lacks those that have not published to this
    /// leader yet.
    pub(crate) fn queue_deleted(
        &self,
        queue: QueueId,
        logged: Vec<(ProducerId, (Epoch, ProducerState))>,
    ) {
        let mut deleted = self.deleted.lock();
        let mut table = self.progress.lock();
        for (producer, log) in logged {
            table.entry((queue, producer)).or_default().load_from_log(Some(log));
        }
        for ((_, producer), progress) in table.extract_if(keys_of(queue), |_, _| true) {
            let accounted = accounted_of(&mut deleted, (queue, producer));
            let mut at = 1;
            while at <= progress.last {
                let (until, state) = progress.leading_run(at..progress.last + 1);
                if matches!(state, PublishState::Open | PublishState::Accepted) {
                    accounted.insert(at..until);
                }
                at = until;
            }
        }
    }

    /// Records `n` publishes to a deleted queue. Returns how many are new, and so count as dropped.
    #[cold]
    pub(crate) fn admit_late(&self, key: (QueueId, ProducerId), (first, n): (u64, u32)) -> u64 {
        let mut deleted = self.deleted.lock();
        let accounted = accounted_of(&mut deleted, key);
        let end = first.saturating_add(u64::from(n));
        let mut n_new = 0;
        let mut at = first;
        while at < end {
            let (until, is_resent) = accounted.leading_run(at..end);
            if !is_resent {
                accounted.insert(at..until);
                n_new += until - at;
            }
            at = until;
        }
        n_new
    }

    /// Forgets the producers of a queue that may be led by another replica, whose log then has
    /// their state.
    pub(crate) fn forget_producers(&self, queue: QueueId) {
        self.progress.lock().extract_if(keys_of(queue), |_, _| true).for_each(drop);
    }

    /// Forgets the producers that `ended` selects, such as those of a node's earlier incarnations.
    pub(crate) fn end_producers(&self, ended: impl Fn(ProducerId) -> bool) {
        self.progress.lock().retain(|(_, producer), _| !ended(*producer));
    }

    /// Returns the producers of a queue that are in the table or in `logged`, and have no publish
    /// that waits for its confirm.
    pub(crate) fn idle_producers(
        &self,
        queue: QueueId,
        mut logged: Vec<ProducerId>,
    ) -> Vec<ProducerId> {
        let table = self.progress.lock();
        logged.retain(|producer| !table.contains_key(&(queue, *producer)));
        let idle = table.range(keys_of(queue)).filter(|(_, progress)| progress.open.is_empty());
        logged.extend(idle.map(|((_, producer), _)| *producer));
        logged
    }

    /// Returns the origin node of each producer of a queue.
    pub(crate) fn origins(&self, queue: QueueId) -> SmallVec<[NodeId; 4]> {
        let progress = self.progress.lock();
        let of_queue = progress.range(keys_of(queue));
        of_queue.map(|((_, producer), _)| node_of_id(producer.channel)).collect()
    }
}

/// Returns a producer's numbers in a deleted queue, which may displace the oldest queue.
fn accounted_of(
    deleted: &mut VecDeque<(QueueId, Accounted)>,
    (queue, producer): (QueueId, ProducerId),
) -> &mut RangeSet {
    let found = deleted.iter().position(|(id, _)| *id == queue);
    if found.is_none() {
        deleted.truncate(DELETED_MAX - 1);
        deleted.push_front((queue, Accounted::new()));
    }
    deleted[found.unwrap_or(0)].1.entry(producer).or_default()
}

/// Returns the keys of a queue's producers.
fn keys_of(queue: QueueId) -> RangeInclusive<(QueueId, ProducerId)> {
    let last = ProducerId { incarnation: Incarnation(u64::MAX), channel: u64::MAX };
    (queue, ProducerId::default())..=(queue, last)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: (QueueId, ProducerId) =
        (QueueId(1), ProducerId { incarnation: Incarnation(1), channel: 7 });

    fn fresh(range: Range<u64>) -> Admitted {
        Admitted { fresh: std::iter::once(range).collect(), answers: Vec::new() }
    }

    #[test]
    fn resent_publishes_get_their_original_outcome() {
        let table = ProducerTable::default();
        let admit = |after, first, n| table.admit(KEY, (after, first, n), None);
        assert_eq!(admit(0, 1, 5), Ok(fresh(1..6)));
        let settled = |first, n, outcome| table.confirm(KEY, (first, n), outcome).to_vec();
        assert_eq!(settled(1, 2, ConfirmOutcome::Accepted), [(1, 2, ConfirmOutcome::Accepted)]);
        assert_eq!(settled(2, 2, ConfirmOutcome::Rejected), [(3, 1, ConfirmOutcome::Rejected)]);
        let again = admit(0, 1, 6).unwrap();
        assert_eq!(again.fresh, fresh(6..7).fresh);
        let (accepted, rejected) = (ConfirmOutcome::Accepted, ConfirmOutcome::Rejected);
        assert_eq!(again.answers, [(1, 2, accepted), (3, 1, rejected)]);
        assert_eq!(admit(7, 8, 1), Err(Gap));
        assert_eq!(admit(4, 9, 1), Ok(fresh(9..10)), "the origin has the outcomes of 5 to 8");
        assert_eq!(admit(9, 10, 1), Ok(fresh(10..11)));
    }

    #[test]
    fn refusals_of_a_busy_producer_are_bounded_and_never_confirmed() {
        let table = ProducerTable::default();
        for run in 0..REFUSED_RUNS_MAX as u64 + 2 {
            let first = 2 * run + 1;
            table.admit(KEY, (first - 1, first, 2), None).unwrap();
            table.confirm(KEY, (first, 1), ConfirmOutcome::Rejected);
            table.confirm(KEY, (first + 1, 1), ConfirmOutcome::Accepted);
        }
        assert_eq!(table.progress.lock()[&KEY].refused.n_ranges(), REFUSED_RUNS_MAX);
        let answers = table.admit(KEY, (0, 1, 6), None).unwrap().answers;
        assert_eq!(answers, [(1, 5, ConfirmOutcome::Rejected), (6, 1, ConfirmOutcome::Accepted)]);
    }

    #[test]
    fn deleted_queue_counts_a_resent_publish_once() {
        let table = ProducerTable::default();
        table.admit(KEY, (0, 1, 3), None).unwrap();
        table.confirm(KEY, (1, 1), ConfirmOutcome::Accepted);
        table.confirm(KEY, (2, 1), ConfirmOutcome::Rejected);
        table.queue_deleted(KEY.0, Vec::new());
        assert_eq!(table.admit_late(KEY, (1, 5)), 3, "the queue never had 2, 4 and 5");
        assert_eq!(table.admit_late(KEY, (1, 6)), 1);
    }

    /// Returns the set of all numbers up to `last`, except `missing`.
    fn numbers(last: u64, missing: Range<u64>) -> PublishSet {
        let mut set = RangeSet::new();
        set.insert(missing);
        PublishSet::new(last, set)
    }

    #[test]
    fn new_leader_loads_producer_state_from_log() {
        let table = ProducerTable::default();
        let log = |epoch| {
            Some((
                Epoch(epoch),
                ProducerState { logged: numbers(6, 2..3), committed: numbers(4, 2..3) },
            ))
        };
        let again = table.admit(KEY, (0, 1, 8), log(1)).unwrap();
        assert_eq!(again.fresh.to_vec(), vec![2..3, 7..9]);
        let accepted = ConfirmOutcome::Accepted;
        assert_eq!(again.answers, [(1, 1, accepted), (3, 2, accepted)]);
        let settled = table.confirm(KEY, (5, 2), accepted);
        assert_eq!(settled.to_vec(), [(5, 2, accepted)], "5 and 6 were pending");
        // In a new epoch, publishes that were admitted but are not in the log count as new.
        let again = table.admit(KEY, (0, 1, 8), log(2)).unwrap();
        assert_eq!(again.fresh.to_vec(), vec![2..3, 7..9]);
    }

    #[test]
    fn new_leader_nacks_the_publishes_that_the_log_has_forgotten() {
        let table = ProducerTable::default();
        let state = ProducerState { logged: numbers(6, 0..4), committed: numbers(5, 0..2) };
        let again = table.admit(KEY, (0, 1, 7), Some((Epoch(2), state))).unwrap();
        let answers = vec![(1, 3, ConfirmOutcome::Rejected), (4, 2, ConfirmOutcome::Accepted)];
        assert_eq!(again, Admitted { answers, ..fresh(7..8) });
    }

    #[test]
    fn new_leader_nacks_inherited_refusals_once_they_are_committed() {
        let table = ProducerTable::default();
        let state = ProducerState { logged: numbers(4, 1..5), committed: numbers(2, 1..3) };
        let log = (Epoch(2), state);
        table.inherit_refusals(KEY, &log);
        let again = table.admit(KEY, (0, 1, 5), Some(log)).unwrap();
        let answers = vec![(1, 2, ConfirmOutcome::Rejected)];
        assert_eq!(again, Admitted { answers, ..fresh(5..6) });
        let confirm = |n| table.confirm(KEY, (5, n), ConfirmOutcome::Accepted).to_vec();
        assert_eq!(confirm(1), [(5, 1, ConfirmOutcome::Accepted)]);
        assert_eq!(confirm(0), [(3, 2, ConfirmOutcome::Rejected)]);
    }

    #[test]
    fn producer_state_survives_adding_replicas() {
        let table = ProducerTable::default();
        table.admit(KEY, (0, 1, 3), None).unwrap();
        table.confirm(KEY, (2, 1), ConfirmOutcome::Rejected);
        let producer = KEY.1;
        let written = table.flattened_producers(KEY.0);
        assert_eq!(written, [(producer, 2), (producer, 3), (producer, 3)]);
        let log = Some((
            Epoch(1),
            ProducerState { logged: numbers(3, 2..3), committed: numbers(3, 2..3) },
        ));
        let again = table.admit(KEY, (0, 1, 4), log).unwrap();
        assert_eq!(
            again,
            Admitted { fresh: fresh(4..5).fresh, answers: vec![(2, 1, ConfirmOutcome::Rejected)] }
        );
    }
}
