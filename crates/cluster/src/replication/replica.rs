//! One replica of one queue: the state that both roles share. The role-specific logic is in
//! `leader` and `follower`.
//!
//! A replica manages the log and the commit index, and treats ops as opaque. The queue applies
//! committed ops, and also the uncommitted tail when its replica becomes the leader.

use super::effects::{Effects, ReplicaEvent, Write, WriteKind};
use super::follower::Follower;
use super::leader::{Leader, REJOIN_DELAY_MS};
use super::log::{Entry, OpLog, WriteTicket};
use super::manual_sync::ManualSync;
use super::messages::{Ack, ReplicaMessage, StaleEpoch};
use super::pace::PeerPace;
use super::producers::{ProducerState, ProducerTable};
use crate::bugs::Bug;
use crate::ids::{Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::liveness::LEASE_OVER_MS;
use crate::metadata::{Handover, LeaderRef, QueueAssignment};
use leveret_model::{OpIndex, QueueId, Timestamp};
use std::sync::Arc;

/// A replica's state as recovered from disk.
#[derive(Clone, Debug, Default)]
pub struct RecoveredReplica {
    /// The replica id. A new replica has the default, and takes its id from the assignment.
    pub rid: ReplicaId,
    /// The history that it belongs to: the number of unclean promotions.
    pub lineage: u32,
    /// The last entry that its checkpoint includes.
    pub base: Position,
    /// The producer state at `base`, in the form of
    /// [`PublishSet::flatten`](super::PublishSet::flatten).
    pub sessions: Vec<(ProducerId, u64)>,
    /// With manual sync, the replica lacks the effects of the ops up to this index; 0 for a
    /// complete replica.
    pub lacks_upto: OpIndex,
    /// The entries after `base`.
    pub entries: Vec<Entry>,
}

/// This replica is not the leader, so the op must be sent to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this replica is not the queue's leader")]
pub struct NotLeader;

/// The replication state machine of one queue on this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub(super) queue: QueueId,
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) rid: ReplicaId,
    pub(super) lineage: u32,
    /// False while the log may be from an older copy of the disk (rule R16).
    pub(super) is_verified: bool,
    pub(super) log: OpLog,
    pub(super) producers: ProducerTable,
    pub(super) commit: OpIndex,
    pub(super) manual_sync: ManualSync,
    /// The highest epoch seen. Rule R5: messages from lower epochs are rejected.
    pub(super) promised: Epoch,
    /// The latest assignment seen. Rule R1: a replica does nothing until it has one.
    pub(super) assignment: Option<Arc<QueueAssignment>>,
    /// The time from which earlier leaders' leases have expired (rule R14: no delivery without a
    /// lease).
    deliver_from: Timestamp,
    pub(super) role: Role,
}

/// A replica's role, with its state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Leader(Leader),
    Follower(Follower),
}

impl Replica {
    /// Creates a replica from its recovered state. It starts as a follower without an assignment.
    #[must_use]
    pub fn new(
        queue: QueueId,
        node: NodeId,
        incarnation: Incarnation,
        recovered: RecoveredReplica,
    ) -> Self {
        let RecoveredReplica { rid, lineage, base, sessions, lacks_upto, entries } = recovered;
        let log = OpLog::recovered(base, entries);
        Self {
            queue,
            node,
            incarnation,
            rid,
            lineage,
            is_verified: true,
            promised: log.end().epoch,
            log,
            producers: ProducerTable::restored(&sessions),
            commit: base.index,
            manual_sync: ManualSync::lacking(lacks_upto),
            assignment: None,
            deliver_from: Timestamp(0),
            role: Role::Follower(Follower::default()),
        }
    }

    /// Makes write tickets start after `ticket`. The disk may still report writes of an earlier
    /// replica of the same queue.
    #[must_use]
    pub fn with_tickets_after(mut self, ticket: WriteTicket) -> Self {
        self.log.skip_tickets(ticket);
        self
    }

    /// Returns the log.
    #[must_use]
    pub fn log(&self) -> &OpLog {
        &self.log
    }

    /// Returns the commit index that this replica knows.
    #[must_use]
    pub fn commit(&self) -> OpIndex {
        self.commit
    }

    /// Returns the epoch if this replica is the leader.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<Epoch> {
        if let Role::Leader(leader) = &self.role { Some(leader.epoch) } else { None }
    }

    /// Returns the local time from which earlier leaders can no longer deliver, because their
    /// leases have expired (rule R14).
    #[must_use]
    pub fn deliver_from(&self) -> Timestamp {
        self.deliver_from
    }

    /// Returns the replica id.
    #[must_use]
    pub fn replica_id(&self) -> ReplicaId {
        self.rid
    }

    /// Returns the replica's history number. Rule R13: each unclean promotion starts a new history.
    #[must_use]
    pub fn lineage(&self) -> u32 {
        self.lineage
    }

    /// Returns the index up to which a replica with manual sync lacks the queue's history; 0 for a
    /// complete replica.
    #[must_use]
    pub fn lacks_upto(&self) -> OpIndex {
        self.manual_sync.lacks_upto()
    }

    /// Returns the committed publishes of each producer, in the checkpoint form of
    /// [`PublishSet::flatten`](super::PublishSet::flatten).
    #[must_use]
    pub fn producer_positions(&self) -> Vec<(ProducerId, u64)> {
        self.producers.flatten()
    }

    /// Returns a producer's logged and committed publishes. Only a leader tracks uncommitted ones.
    #[must_use]
    pub fn producer_state(&self, producer: ProducerId) -> ProducerState {
        self.producers.state(producer)
    }

    /// Returns the producers that have published and not ended.
    pub fn open_producers(&self) -> impl Iterator<Item = ProducerId> + '_ {
        self.producers.all()
    }

    /// Applies the queue's committed assignment, which may change the role. `registered` is this
    /// node's incarnation in the metadata. Rule R1: a process that is not the registered one does
    /// nothing.
    pub fn apply_assignment(
        &mut self,
        assignment: &Arc<QueueAssignment>,
        registered: Incarnation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let unregistered = registered != self.incarnation
            && !Bug::ActsUnregistered.is_planted()
            && !Bug::LeadsAfterRestart.is_planted();
        let older = self.assignment.as_ref().is_some_and(|current| current.cfg > assignment.cfg);
        if unregistered || older {
            return;
        }
        let Some(own) = assignment.replica(self.node) else { return };
        if own.rid != self.rid {
            self.reset(own.rid, assignment.lineage, fx);
        }
        self.lineage = assignment.lineage;
        if own.is_in_sync() {
            self.manual_sync.on_in_sync(assignment, self.promised);
        }
        if self.leader_epoch().is_some_and(|epoch| epoch < assignment.epoch) {
            self.step_down(fx);
        }
        if self.leader_epoch().is_none() && self.promised < assignment.epoch {
            // Rule R5 (reject lower epochs): an epoch learned from Raft fences just like one in a
            // leader's message.
            if !Bug::ActsUnregistered.is_planted() {
                self.promise(assignment.epoch, fx);
            }
        }
        self.update_deliver_from(assignment, now);
        let before = self.assignment.replace(assignment.clone());
        let me = LeaderRef { node: self.node, incarnation: self.incarnation };
        let elected = assignment.leader == Some(me) && self.promised <= assignment.epoch;
        if !elected {
            self.end_candidacy();
        }
        if elected && self.leader_epoch() != Some(assignment.epoch) {
            self.on_elected(assignment, now, fx);
        } else if self.leader_epoch().is_some() && before.as_ref() != Some(assignment) {
            self.on_assignment_change(assignment, now, fx);
        } else if let Some(leader) = assignment.leader.filter(|leader| leader.node != self.node)
            && before.is_none()
            && self.log.end() == Position::default()
        {
            // The leader may have seen the assignment first, in which case its messages were
            // dropped. An ack makes it resend.
            self.ack_to(leader.node, OpIndex(0), fx);
        }
    }

    /// Records that no earlier leader can deliver after `end`. Call it before the effects of the
    /// assignment that began the epoch are applied.
    #[doc(hidden)]
    pub fn limit_handover(&mut self, end: Timestamp) {
        self.deliver_from = self.deliver_from.min(end);
    }

    /// On a new epoch, computes how long earlier leaders may still deliver.
    fn update_deliver_from(&mut self, assignment: &QueueAssignment, now: Timestamp) {
        let before = self.assignment.as_ref().map(|current| current.epoch);
        if before == Some(assignment.epoch) {
            return;
        }
        let is_next_epoch = before.map(Epoch::next) == Some(assignment.epoch);
        self.deliver_from = match assignment.handover {
            Handover::Settled => now,
            // Keep the deadline of the previous epoch.
            Handover::EarlierMayRun if is_next_epoch => self.deliver_from,
            Handover::EarlierMayRun | Handover::LeaseMayRun => now.plus(LEASE_OVER_MS),
        };
    }

    /// Reports that all writes up to `upto` are fsynced.
    pub fn on_durable(&mut self, upto: WriteTicket, now: Timestamp, fx: &mut Effects) {
        let before = self.log.durable();
        self.log.mark_durable(upto);
        match &self.role {
            Role::Leader(_) => self.on_leader_durable(before, now, fx),
            Role::Follower(_) if self.log.durable() > before => self.ack(fx),
            Role::Follower(_) => {}
        }
    }

    /// Handles a message from another replica. A message from an old epoch, or for another replica
    /// id, changes nothing.
    pub fn receive(&mut self, message: ReplicaMessage, now: Timestamp, fx: &mut Effects) {
        match message {
            ReplicaMessage::Append(append) => self.on_append(append, fx),
            ReplicaMessage::Part(part) => self.on_snapshot_part(part, fx),
            ReplicaMessage::Ack(ack) => self.on_ack(&ack, now, fx),
            ReplicaMessage::Conflict(conflict) => self.on_conflict(&conflict, now, fx),
            ReplicaMessage::PartAck(ack) => self.on_snapshot_ack(&ack, now, fx),
            ReplicaMessage::Stale(stale) => self.on_stale(&stale, fx),
        }
    }

    /// Drops committed entries up to `upto`, which the caller has stored elsewhere, and returns the
    /// new base index.
    ///
    /// The entries after a snapshot in transfer are retained unless the log exceeds `bytes_max`. In
    /// that case the follower later gets another snapshot of the difference.
    pub fn compact(&mut self, upto: OpIndex, bytes_max: usize) -> OpIndex {
        let mut upto = upto.min(self.commit);
        if let Role::Leader(leader) = &self.role
            && self.log.byte_len() <= bytes_max
        {
            // Ignore a snapshot whose following entries are already partly gone.
            let in_transfer = leader.snapshot_index().filter(|at| *at >= self.log.base().index);
            upto = in_transfer.fold(upto, OpIndex::min);
        }
        if upto > self.log.base().index {
            self.log.compact(upto);
        }
        self.log.base().index
    }

    /// Steps down if a peer has seen a later epoch.
    fn on_stale(&mut self, stale: &StaleEpoch, fx: &mut Effects) {
        if self.leader_epoch().is_some_and(|epoch| epoch < stale.promised) {
            self.promise(stale.promised, fx);
        }
    }

    /// Becomes a follower that rejects all epochs below `epoch`.
    pub(super) fn promise(&mut self, epoch: Epoch, fx: &mut Effects) {
        self.step_down(fx);
        self.promised = epoch;
        self.set_role(Role::Follower(Follower::default()));
    }

    pub(super) fn set_role(&mut self, role: Role) {
        self.role = role;
        self.manual_sync.on_role_change();
    }

    fn step_down(&mut self, fx: &mut Effects) {
        if self.leader_epoch().is_some() {
            self.set_role(Role::Follower(Follower::default()));
            self.producers.forget_uncommitted();
            fx.happened.push(ReplicaEvent::Deposed);
        }
    }

    /// Discards the replica's state, because the assignment has given it a new id.
    fn reset(&mut self, rid: ReplicaId, lineage: u32, fx: &mut Effects) {
        self.step_down(fx);
        if lineage > self.lineage && self.rid != ReplicaId::default() {
            // Rule R13: after an unclean promotion the old data is quarantined for the operator.
            fx.happened.push(ReplicaEvent::Quarantined { rid: self.rid });
        }
        self.rid = rid;
        if self.log.end() != Position::default() {
            self.log.reset(Position::default());
            self.write(WriteKind::Replace { base: Position::default() }, fx);
        }
        self.producers = ProducerTable::default();
        self.commit = OpIndex(0);
        self.manual_sync = ManualSync::default();
        self.set_role(Role::Follower(Follower::default()));
    }

    pub(super) fn write(&mut self, what: WriteKind, fx: &mut Effects) {
        let ticket = self.log.begin_write();
        fx.writes.push(Write { ticket, what });
    }

    /// Sends this follower's progress to the leader. Rule R7: only fsynced entries are reported as
    /// durable.
    pub(super) fn ack(&self, fx: &mut Effects) {
        let Role::Follower(follower) = &self.role else { return };
        if follower.matched > OpIndex(0)
            && let Some(leader) = follower.leader
        {
            self.ack_to(leader, follower.matched, fx);
        }
    }

    fn ack_to(&self, leader: NodeId, received: OpIndex, fx: &mut Effects) {
        let early = Bug::AcksBeforeSynced.is_planted();
        let durable = if early { received } else { received.min(self.log.durable()) };
        let ack = Ack {
            queue: self.queue,
            node: self.node,
            incarnation: self.incarnation,
            rid: self.rid,
            epoch: self.promised,
            received,
            durable,
            lacks_upto: self.manual_sync.lacks_upto(),
            commit: self.commit,
        };
        fx.sends.push((leader, ReplicaMessage::Ack(ack)));
    }

    /// Adds this leader's last measurement of `node` to `peer`, and removes the follower from the
    /// ISR if that is slow and has held up this queue too. Call it after [`Replica::receive`].
    #[doc(hidden)]
    pub fn report_pace(
        &mut self,
        node: NodeId,
        peer: &mut PeerPace,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(pace) = leader.follower(node).and_then(|it| it.pace.as_mut()) else { return };
        if pace.report_to(peer, now) {
            self.advance(now, fx);
        }
    }

    /// Keeps the declined followers from being proposed again while their nodes are fenced, as Raft
    /// would decline them again. Call it before [`Replica::tick`].
    #[doc(hidden)]
    pub fn keep_out_fenced_peers(&mut self, now: Timestamp, is_fenced: impl Fn(NodeId) -> bool) {
        let Role::Leader(leader) = &mut self.role else { return };
        for follower in &mut leader.followers {
            if follower.not_before.is_some_and(|at| at <= now) && is_fenced(follower.node) {
                follower.not_before = Some(now.plus(REJOIN_DELAY_MS));
            }
        }
    }

    /// Keeps the removed followers out of the ISR while their nodes are slow, which a quiet queue
    /// cannot see by itself. Call it before [`Replica::tick`].
    #[doc(hidden)]
    pub fn keep_out_slow_peers(&mut self, now: Timestamp, pace_of: impl Fn(NodeId) -> PeerPace) {
        let Role::Leader(leader) = &mut self.role else { return };
        for follower in &mut leader.followers {
            if let Some(pace) = &mut follower.pace
                && pace.is_removed()
                && pace_of(follower.node).is_slow(now)
            {
                pace.postpone_rejoin(now);
            }
        }
    }
}
