//! Decides which queues may send letters during a disk alarm.
//!
//! A queue gets its next grant once consumers have drained the targets of its last one. Letters
//! thus keep reaching the consumers that free the disk, while a backlog stays where it is.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_engine::record::Record;
use leveret_engine::{Effects, Queue, QueueId};

use crate::executor::QueueExecutor;
use crate::state::{NodeState, Turn};

/// The size of a grant in bytes. A larger letter waits for the end of the alarm.
const GRANT_BYTES: u64 = 4 << 20;

/// Runs the rounds of grants.
pub(crate) struct LetterGrants {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
}

impl LetterGrants {
    pub(super) fn new(state: &Arc<NodeState>, executor: &Arc<QueueExecutor>) -> Self {
        Self { state: Arc::clone(state), executor: Arc::clone(executor) }
    }

    /// Grants or denies the letters of the waiting queues, or lets them go on if the alarm is over.
    pub(crate) fn run_round(&self, turn: &mut Turn<'_>) {
        let throttle = self.state.letter_throttle();
        let now = turn.now;
        throttle.begin_round();
        let (granted, mut drained) = {
            let ledger = throttle.ledger();
            (ledger.granted.clone(), ledger.targets())
        };
        granted
            .iter()
            .for_each(|id| self.visit(*id, turn, |queue, _| queue.log_mut().revoke_letter_grant()));
        drained.retain(|target| is_drained(&self.state, *target));
        for (id, bytes) in self.decide(&drained) {
            self.visit(id, turn, |queue, fx| queue.grant_letters(bytes, now, fx));
        }
        let ledger = throttle.ledger();
        if !ledger.waiting.is_empty() || !ledger.granted.is_empty() {
            throttle.schedule_round(self.state.timers(), now);
        }
    }

    /// Takes the queues to visit off the waiting list, each with its grant; 0 is a denial. Queues
    /// take turns if the space does not suffice for all.
    fn decide(&self, drained: &BTreeSet<QueueId>) -> Vec<(QueueId, u64)> {
        let throttle = self.state.letter_throttle();
        let mut ledger = throttle.ledger();
        let last = std::mem::take(&mut ledger.granted).pop();
        let mut waiting = Vec::from_iter(std::mem::take(&mut ledger.waiting));
        if !throttle.is_on() {
            return waiting.into_iter().map(|(id, _)| (id, 0)).collect();
        }
        let n_served = waiting.partition_point(|(id, _)| Some(*id) <= last);
        waiting.rotate_left(n_served);
        ledger.forget_drained(|target| drained.contains(&target));
        let mut room = ledger.room().min(ledger.spare());
        let grant = room.min(GRANT_BYTES);
        let mut visits = Vec::new();
        for (id, is_denied) in waiting {
            let is_due = grant > 0 && !ledger.has_undrained_target(id);
            if is_due && room >= grant {
                room -= grant;
                ledger.granted.push(id);
                visits.push((id, grant));
            } else if is_due || is_denied {
                ledger.waiting.insert(id, is_denied);
            } else {
                visits.push((id, 0));
            }
        }
        visits
    }

    fn visit(&self, id: QueueId, turn: &mut Turn<'_>, work: impl FnOnce(&mut Queue, &mut Effects)) {
        if let Some(cell) = self.state.queues().get(id) {
            self.executor.with_step(&cell, turn, work);
        }
    }
}

/// Returns the bytes that a message counts during a disk alarm.
pub(super) fn size_of_copy(record: Record<'_>) -> u64 {
    (record.body().len() + record.properties().len()) as u64
}

/// Returns whether `bytes` of replays, traces or events may be written to a queue. During a disk
/// alarm they use up an allowance, which is renewed when consumers drain the queue.
pub(super) fn admit_copy(state: &NodeState, target: QueueId, bytes: u64) -> bool {
    let throttle = state.letter_throttle();
    if !throttle.is_on() || throttle.ledger().admit_copy(target, bytes) {
        return true;
    }
    let mut drained = Vec::from_iter(throttle.ledger().copied.keys().copied());
    drained.retain(|queue| is_drained(state, *queue));
    let mut ledger = throttle.ledger();
    drained.iter().for_each(|queue| _ = ledger.copied.remove(queue));
    ledger.admit_copy(target, bytes)
}

/// Whether a target has no messages for its consumers. One that only other nodes store counts
/// as drained unless one of them is short of disk space.
fn is_drained(state: &NodeState, target: QueueId) -> bool {
    let peers = state.peers();
    let Some(cell) = state.queues().get(target) else { return true };
    if peers.leads(target) || cell.replica.is_present() {
        let queue = cell.queue.lock();
        // The counts of a follower lack the last letters until it learns of their commit.
        let is_current = cell.replica.lock().as_ref().is_none_or(|it| it.has_applied_all());
        let counts = queue.counts();
        return is_current && counts.ready + counts.unacked == 0;
    }
    let alarmed = state.letter_throttle().ledger().alarmed_peers.clone();
    let metadata = peers.metadata();
    let mut replicas = metadata.queue(target).into_iter().flat_map(|it| &it.replicas);
    !replicas.any(|replica| alarmed.contains(&replica.node))
}
