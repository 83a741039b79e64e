//! Applies queue assignments from Raft to this node's replicas: starts a replica, discards it, or
//! makes its queue unreplicated again.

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

/// The assignment of one queue, as seen from this node.
struct Assignment {
    me: Membership,
    record: Arc<QueueAssignment>,
    local_replica: Option<ReplicaAssignment>,
    /// This node's incarnation according to Raft.
    registered: Incarnation,
}

impl Assignment {
    /// Returns whether the local data may belong to a history that an unclean promotion abandoned,
    /// and no replication log will detect that.
    fn needs_quarantine(&self, driver: Option<&ReplicaDriver>) -> bool {
        let Self { record, local_replica: local, me, .. } = self;
        match driver {
            Some(driver) => local.is_none() && driver.identity().lineage < record.lineage,
            // The queue was unreplicated here, and this node missed the addition of the follower
            // that was then promoted.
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

    /// Applies the assignments that a metadata change has touched.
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
            let local = record.replica(me.node).copied();
            let registered = metadata.node(me.node).map(|node| node.incarnation)?;
            Some(Assignment { me, record: Arc::clone(record), local_replica: local, registered })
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
        if assignment.needs_quarantine(guard.as_deref()) {
            self.state.journal().quarantine(cell);
            self.discard_replica(cell, &mut guard, queue, now, fx);
        }
        let Some(local) = assignment.local_replica else {
            return self.discard_replica(cell, &mut guard, queue, now, fx);
        };
        if guard.is_none() && assignment.record.replicas.len() == 1 {
            // The queue is unreplicated and needs no replication log.
            match local.is_in_sync() {
                true if self.peers.leads(cell.id) => {
                    lead_unreplicated(queue, assignment.record.epoch, now, fx)
                }
                // Its consumers have moved to the proxy.
                true => queue.pause(),
                false => queue.step_down(fx),
            }
            return;
        }
        if guard.is_none() {
            *guard = Some(Box::new(self.begin_replica(cell, queue, assignment, local, now, fx)));
            cell.replica.set_present(true);
        }
        let Some(driver) = guard.as_mut() else { return };
        driver
            .open(|stored| self.executor.replica_log().new_replica(cell.id, assignment.me, stored));
        let Some(replica) = driver.replica_mut() else { return };
        let mut effects = replication::Effects::default();
        replica.apply_assignment(&assignment.record, assignment.registered, now, &mut effects);
        self.executor.replica_log().apply_replica_effects(cell, driver, queue, effects, now, fx);
        let (leader, epoch) = (assignment.record.leader, assignment.record.epoch);
        if let Some(leader) = leader.filter(|leader| leader.node != assignment.me.node)
            && let Some(had) = driver.take_stepped_down(epoch)
        {
            let request = ProxyRequest::StoodDown { queue: cell.id, reign: epoch, had };
            self.peers.send_frame(leader.node, Frame::Ask(epoch, request));
        }
        if fx.ops.is_empty() && driver.is_log_unneeded() {
            self.executor.replica_log().end_replica(cell, &mut guard, queue, now, fx);
        }
    }

    /// Starts the replication log of a queue that has become replicated. The log continues after
    /// the queue's last op, or starts empty if the queue is new on this node.
    fn begin_replica(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        assignment: &Assignment,
        local: ReplicaAssignment,
        now: Timestamp,
        fx: &mut Effects,
    ) -> ReplicaDriver {
        let last = queue.last_op().unwrap_or_default();
        let base = Position { index: last, ..Position::default() };
        let (rid, lineage) = (local.rid, assignment.record.lineage);
        let sessions = self.remote.producers().flattened_producers(cell.id);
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
            // A paused queue resumes delivery only once the first entry of its epoch is visible.
            return if queue.is_delivery_enabled() {
                driver.with_delivery_enabled()
            } else {
                driver
            };
        }
        queue.step_down(fx);
        driver
    }

    /// Discards the local data of a queue that has no replica assigned to this node, and resets the
    /// queue.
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

    /// Restores a replica from the store at startup. Returns the number of ready messages.
    pub(crate) fn restore_replica(
        &self,
        cell: &Arc<QueueCell>,
        recovery: Recovery,
        (stored, applied): (ReplicaRecovery, OpIndex),
        turn: &mut Turn<'_>,
    ) -> u64 {
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            *cell.replica.lock() = Some(Box::new(ReplicaDriver::from_store(stored, applied)));
            cell.replica.set_present(true);
            queue.step_down(fx);
            refill(cell, queue, recovery, applied, now, fx);
            queue.counts().ready
        })
    }
}

/// Fills an empty follower queue with its messages from the store.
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
