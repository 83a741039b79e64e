//! Executes the steps of lookups on the queues that this node leads.

use std::sync::Arc;

use leveret_cluster::ids::Epoch;
use leveret_engine::queue::lookup::{Found, Lookup, Progress};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{Effects, Queue, QueueId, Timestamp};

use super::stored;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, Turn};

/// Executes lookups for the clients of any node. It keeps no state: their nodes ask again.
pub(crate) struct LookupHandler {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
}

impl LookupHandler {
    pub(super) fn new(state: &Arc<NodeState>, executor: &Arc<QueueExecutor>) -> Self {
        Self { state: Arc::clone(state), executor: Arc::clone(executor) }
    }

    /// Does one step, and returns its result with the queue's epoch.
    ///
    /// `awaits` is the op of an earlier [`Progress::Changed`]. In its epoch the step only checks
    /// whether that op is durable. A later leader may lack it, and executes the lookup again.
    pub(crate) fn step(
        &self,
        queue: QueueId,
        lookup: &Lookup,
        awaits: Option<(Epoch, OpIndex)>,
        turn: &mut Turn<'_>,
    ) -> (Epoch, Progress) {
        self.step_with(Queue::look_up, queue, lookup, awaits, turn)
    }

    /// Like [`Self::step`] for a client of another node, which this node's bounds have not met.
    pub(super) fn step_forwarded(
        &self,
        queue: QueueId,
        lookup: &Lookup,
        awaits: Option<(Epoch, OpIndex)>,
        turn: &mut Turn<'_>,
    ) -> (Epoch, Progress) {
        // A change that is awaited was admitted by an earlier step.
        if awaits.is_some() || stored::admits_lookup(&self.state, queue, lookup) {
            self.step(queue, lookup, awaits, turn)
        } else {
            self.step_with(stored::look_up_without_room, queue, lookup, awaits, turn)
        }
    }

    fn step_with(
        &self,
        look_up: fn(&mut Queue, &Lookup, Timestamp, &mut Effects) -> Progress,
        queue: QueueId,
        lookup: &Lookup,
        awaits: Option<(Epoch, OpIndex)>,
        turn: &mut Turn<'_>,
    ) -> (Epoch, Progress) {
        let peers = self.state.peers();
        let now = turn.now;
        let is_served = peers.leads(queue) && peers.has_majority(queue);
        let cell = match self.state.queues().get(queue) {
            Some(cell) if is_served => cell,
            _ => return (peers.epoch_of(queue), Progress::Waiting),
        };
        let room = stored::reference_room(&self.state, queue, lookup);
        self.executor.with_queue(&cell, turn, |queue, fx| {
            if let Some(room) = room {
                let log = queue.log_mut();
                log.set_reference_room(log.reference_memory() < room);
            }
            let epoch = peers.epoch_of(cell.id);
            let progress = match awaits.filter(|(of, _)| *of == epoch && queue.is_leader()) {
                Some((_, op)) if queue.log().last_durable_op().is_some_and(|last| last < op) => {
                    Progress::Changed(op)
                }
                Some(_) => Progress::Answered(Ok(Found::Done)),
                None => look_up(queue, lookup, now, fx),
            };
            (epoch, progress)
        })
    }
}
