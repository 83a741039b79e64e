//! What is agreed on of queues, as their copies on this node act on it: a copy begins, is given up, or is the only one again.

use std::sync::Arc;

use leveret_cluster::ids::{Epoch, Incarnation, Position};
use leveret_cluster::metadata::{MetadataChanges, QueueAssignment, ReplicaAssignment};
use leveret_cluster::replication;
use leveret_cluster::replication::RecoveredReplica;
use leveret_cluster::replication::stored::{LogWrite, ReplicaRecovery};
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::queue::storage::recovery::Recovery;
use leveret_engine::{Effects, QueueId, Timestamp};
use parking_lot::MutexGuard;

use crate::executor::QueueExecutor;
use crate::remote::RemoteClients;
use crate::state::{
    Membership, NodeState, Peers, QueueCell, ReplicaDriver, ReplicaWrite, Turn, log_mode,
};

/// Starts, updates and discards the replicas on this node as their Raft assignments change.
pub(crate) struct AssignmentApplier {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
}

/// What is agreed on of one queue, as this node sees it.
struct Assignment {
    me: Membership,
    record: Arc<QueueAssignment>,
    local_replica: Option<ReplicaAssignment>,
    /// The start of this node that is agreed on.
    registered: Incarnation,
}

impl Assignment {
    /// Whether what this node has of the queue may belong to a history that was given up, and no log of it is going to say so.
    fn leaves_behind(&self, driver: Option<&ReplicaDriver>) -> bool {
        let Self { record, local_replica: mine, me, .. } = self;
        match driver {
            Some(driver) => mine.is_none() && driver.identity().lineage < record.lineage,
            // It had the queue alone, and never heard of the mirror that took over.
            None => record.lineage > 0 && !record.is_in_sync(me.node) && !record.is_lost(),
        }
    }
}

impl AssignmentApplier {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
        })
    }

    /// Records of queues have changed.
    pub(crate) fn follow_changes(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            self.follow_queue(*queue, now);
        }
    }

    pub(crate) fn follow_queue(&self, queue: QueueId, now: Timestamp) {
        let (Some(cell), Some(assignment)) =
            (self.state.queues().get(queue), self.assignment(queue))
        else {
            return;
        };
        let mut turn = Turn::new(now);
        self.executor.with_queue(&cell, &mut turn, |queue, fx| {
            self.apply_assignment(&cell, queue, &assignment, now, fx);
        });
        self.executor.retry_gets(&cell, &mut turn);
        self.state.finish(&mut turn);
    }

    fn assignment(&self, queue: QueueId) -> Option<Assignment> {
        let me = self.peers.membership()?;
        self.peers.with_metadata(|metadata| {
            let record = metadata.queue(queue)?;
            let mine = record.replica(me.node).copied();
            let registered = metadata.node(me.node).map(|node| node.incarnation)?;
            Some(Assignment { me, record: Arc::clone(record), local_replica: mine, registered })
        })
    }

    fn apply_assignment(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        assignment: &Assignment,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut guard = cell.replica.lock();
        if assignment.leaves_behind(guard.as_deref()) {
            self.state.journal().quarantine(cell);
            self.discard_replica(cell, &mut guard, queue, now, fx);
        }
        let Some(mine) = assignment.local_replica else {
            return self.discard_replica(cell, &mut guard, queue, now, fx);
        };
        if guard.is_none() && assignment.record.replicas.len() == 1 {
            // Nobody else has it: there is nothing that others would have to agree on.
            match mine.is_in_sync() {
                true if self.peers.leads(cell.id) => {
                    lead_unreplicated(queue, assignment.record.epoch, now, fx)
                }
                // Its consumers have been led away.
                true => queue.pause(),
                false => queue.step_down(fx),
            }
            return;
        }
        if guard.is_none() {
            *guard = Some(Box::new(self.begin_replica(cell, queue, assignment, mine, now, fx)));
            cell.replica.set_present(true);
        }
        let Some(driver) = guard.as_mut() else { return };
        driver.open(|found| self.executor.replica_log().new_replica(cell.id, assignment.me, found));
        let Some(replica) = driver.replica_mut() else { return };
        let mut effects = replication::Effects::default();
        replica.apply_assignment(&assignment.record, assignment.registered, now, &mut effects);
        self.executor.replica_log().apply_replica_effects(cell, driver, queue, effects, now, fx);
        let (leader, epoch) = (assignment.record.leader, assignment.record.epoch);
        if let Some(leader) = leader.filter(|leader| leader.node != assignment.me.node)
            && let Some(had) = driver.take_stepped_down(epoch)
        {
            let told = ProxyRequest::StoodDown { queue: cell.id, reign: epoch, had };
            self.peers.send_frame(leader.node, Frame::Ask(epoch, told));
        }
        if fx.ops.is_empty() && driver.is_log_unneeded() {
            self.executor.replica_log().end_replica(cell, &mut guard, queue, now, fx);
        }
    }

    /// The queue has other copies from now on: the log goes on behind what the queue has done so far, if this node had it,
    /// and begins if not.
    fn begin_replica(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        assignment: &Assignment,
        mine: ReplicaAssignment,
        now: Timestamp,
        fx: &mut Effects,
    ) -> ReplicaDriver {
        let last = queue.last_op().unwrap_or_default();
        let base = Position { index: last, ..Position::default() };
        let (rid, lineage) = (mine.rid, assignment.record.lineage);
        let sessions = self.remote.producers().written_producers(cell.id);
        let recovered =
            RecoveredReplica { rid, lineage, base, sessions, ..RecoveredReplica::default() };
        let driver = ReplicaDriver::new(
            self.executor.replica_log().new_replica(cell.id, assignment.me, recovered),
            last,
        );
        let begins = LogWrite::Begins { life: driver.identity(), base };
        self.state.journal().append_replica(
            cell,
            vec![ReplicaWrite::Log(begins)],
            driver.written_upto(),
        );
        queue.set_replicated(true, now, fx);
        if assignment.record.is_led_by(assignment.me.node) && queue.is_leader() {
            // If it has rested until now, it goes on behind the start of its epoch.
            return if queue.is_delivery_enabled() { driver.delivers_already() } else { driver };
        }
        queue.step_down(fx);
        driver
    }

    /// This node has no copy of the queue any more, or never had: what is here goes.
    fn discard_replica(
        &self,
        cell: &Arc<QueueCell>,
        guard: &mut MutexGuard<'_, Option<Box<ReplicaDriver>>>,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let had = self.executor.replica_log().take_driver(cell, guard).is_some()
            || queue.last_op() > Some(OpIndex(0));
        queue.step_down(fx);
        if had {
            cell.replica.count_rebuild();
            self.state.journal().discard_replica(cell);
            queue.reset(log_mode(cell.persistence, OpIndex(1)), now, fx);
        }
    }

    /// A copy as it was found on disk. Says how many messages its queue has.
    pub(crate) fn restore_replica(
        &self,
        cell: &Arc<QueueCell>,
        recovery: Recovery,
        (found, applied): (ReplicaRecovery, OpIndex),
        turn: &mut Turn<'_>,
    ) -> u64 {
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            *cell.replica.lock() = Some(Box::new(ReplicaDriver::from_store(found, applied)));
            cell.replica.set_present(true);
            queue.step_down(fx);
            refill(cell, queue, recovery, applied, now, fx);
            queue.counts().ready
        })
    }
}

/// Fills an empty queue that does not lead with what the store has of it.
pub(crate) fn refill(
    cell: &QueueCell,
    queue: &mut Queue,
    recovery: Recovery,
    applied: OpIndex,
    now: Timestamp,
    fx: &mut Effects,
) {
    queue.recover(recovery, log_mode(cell.persistence, OpIndex(applied.0 + 1)), now, fx);
    queue.set_replicated(true, now, fx);
}

fn lead_unreplicated(queue: &mut Queue, epoch: Epoch, now: Timestamp, fx: &mut Effects) {
    queue.skip_earlier_epochs(epoch.before());
    if !queue.is_leader() {
        let last = queue.last_op().unwrap_or_default();
        queue.become_leader(last, now, fx);
    }
    queue.set_delivery_enabled(true, now, fx);
}
