//! Applies queue assignments from Raft to this node's replicas: starts, updates or discards them.
//!
//! The switch to a replication log is one-way. A queue that loses its followers keeps its log, so
//! ops and producer state never move back to the storage of an unreplicated queue.

use std::sync::Arc;

use leveret_cluster::ids::{Epoch, Incarnation, Position};
use leveret_cluster::liveness::LEASE_AFTER_FENCE_MS;
use leveret_cluster::metadata::{
    FeatureLevel, LeaderRef, MetadataChanges, NodeState as Liveness, QueueAssignment,
    ReplicaAssignment,
};
use leveret_cluster::rare::Rare;
use leveret_cluster::replication;
use leveret_cluster::replication::stored::{LogWrite, ReplicaRecovery};
use leveret_cluster::replication::{RecoveredReplica, Replica};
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
    Membership, NodeState, Peers, QueueCell, ReplicaDriver, ReplicaWrite, Turn, is_created_by,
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
            None => record.lineage > 0 && !record.is_complete(me.node) && !record.is_lost(),
        }
    }

    /// Returns whether the local replica is to be filled from a leader. Data without a replication
    /// log has no replica id to vouch for it then, as after a repair that lost the log's start.
    fn is_filled_by_leader(&self) -> bool {
        self.record.leader.is_some() && !self.record.is_complete(self.me.node)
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
        if queue.log().last_op().is_none() && cell.id.is_transient() {
            // The queue has become mirrored. On its own node, op 1 stands for its earlier messages,
            // so that followers get them in a snapshot.
            let last = u64::from(is_created_by(cell.id, assignment.me.incarnation));
            queue.set_log(cell.log_mode(queue.settings().kind(), OpIndex(last + 1)), now, fx);
        }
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
            if assignment.is_filled_by_leader() {
                self.discard_replica(cell, &mut guard, queue, now, fx);
            }
            *guard = Some(Box::new(self.begin_replica(cell, queue, assignment, local, now, fx)));
            cell.replica.set_present(true);
        }
        let Some(driver) = guard.as_mut() else { return };
        let mut effects = replication::Effects::default();
        driver.note_departures(&assignment.record);
        let log = driver.open();
        let handover_end = self.handover_end(log, &assignment.record, now);
        log.apply_assignment(&assignment.record, assignment.registered, now, &mut effects);
        if let Some(end) = handover_end {
            log.limit_handover(end);
        }
        self.executor.replica_log().apply_replica_effects(cell, driver, queue, effects, now, fx);
        let leader = assignment.record.leader;
        let epoch = assignment.record.epoch;
        if let Some(leader) = leader.filter(|leader| leader.node != assignment.me.node)
            && let Some(had) = driver.take_stepped_down(epoch)
        {
            let request = ProxyRequest::StoodDown { queue: cell.id, reign: epoch, had };
            self.peers.send_frame(leader.node, Frame::Ask(epoch, request));
        }
    }

    /// Returns when the earlier leaders stop delivering, if `next` replaces a fenced leader. That
    /// leader has stopped in the silence before its fencing, unless its release predates feature
    /// level 3. A controller of a release before level 2 may overestimate that silence.
    fn handover_end(
        &self,
        log: &Replica,
        next: &QueueAssignment,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let previous = log.assignment().filter(|it| it.epoch.next() == next.epoch)?.leader?;
        let node = self.peers.metadata().node(previous.node).map(|it| (it.state, it.incarnation));
        let is_fenced = node == Some((Liveness::Fenced, previous.incarnation));
        let level = self.peers.feature_level();
        if !is_fenced || level < FeatureLevel::V2 {
            None
        } else if level < FeatureLevel::V3 {
            Some(log.deliver_from().max(now.plus(LEASE_AFTER_FENCE_MS)))
        } else {
            Some(log.deliver_from())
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
        let last = queue.log().last_op().unwrap_or_default();
        let base = Position { index: last, ..Position::default() };
        let rid = local.rid;
        let lineage = assignment.record.lineage;
        let sessions = self.remote.producers().flattened_producers(cell.id);
        let recovered =
            RecoveredReplica { rid, lineage, base, sessions, ..RecoveredReplica::default() };
        let Membership { node, incarnation, .. } = assignment.me;
        // An older copy of the disk may predate the queue, or its log.
        let log = Replica::new(cell.id, node, incarnation, recovered).unverified();
        let driver = ReplicaDriver::new(log, last);
        let begins = LogWrite::Begins { life: driver.identity(), base };
        self.state.journal().append_replica(
            cell,
            vec![ReplicaWrite::Log(begins)],
            driver.written_upto(),
        );
        queue.set_replicated(true, now, fx);
        let is_still_leader = queue.is_leader()
            && assignment.record.leader == Some(LeaderRef { node, incarnation })
            && assignment.registered == incarnation;
        // Rule R16 makes an elected replica wait for the others.
        let must_compare_logs = assignment.record.epoch > Epoch(1)
            && assignment.record.complete().any(|other| other != node);
        if !is_still_leader {
            queue.step_down(fx);
        } else if must_compare_logs {
            Rare::ElectedBeforeFirstEntry.reached();
            queue.step_down(fx);
        }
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
        let had = guard.take().is_some() || queue.log().last_op() > Some(OpIndex(0));
        cell.replica.set_present(false);
        queue.step_down(fx);
        if had {
            self.state.journal().discard_replica(cell);
            queue.reset(cell.log_mode(queue.settings().kind(), OpIndex(1)), now, fx);
        }
    }

    /// Restores a replica from the store at startup. Returns the number of ready messages.
    pub(crate) fn restore_replica(
        &self,
        cell: &Arc<QueueCell>,
        me: Membership,
        recovery: Recovery,
        (stored, applied): (ReplicaRecovery, OpIndex),
        turn: &mut Turn<'_>,
    ) -> u64 {
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            let log = Replica::new(cell.id, me.node, me.incarnation, stored.finish()).unverified();
            *cell.replica.lock() = Some(Box::new(ReplicaDriver::new(log, applied)));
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
    queue.recover(
        recovery,
        cell.log_mode(queue.settings().kind(), OpIndex(applied.0 + 1)),
        now,
        fx,
    );
    queue.set_replicated(true, now, fx);
}

fn lead_unreplicated(queue: &mut Queue, epoch: Epoch, now: Timestamp, fx: &mut Effects) {
    queue.skip_earlier_epochs(epoch.before());
    if !queue.is_leader() {
        let last = queue.log().last_op().unwrap_or_default();
        queue.become_leader(last, now, fx);
        queue.restart_expiry(now);
    }
    queue.set_delivery_enabled(true, now, fx);
}
