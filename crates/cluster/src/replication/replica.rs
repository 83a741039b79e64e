//! One copy of one queue on this node. What both a leader and a mirror have is here; what only one of them does is in
//! `leader` and `mirror`.
//!
//! The copy is the log and how far it is committed. What the ops mean is the queue's business: it applies what is
//! committed, and when its copy begins to lead also what is behind that.

use super::effects::{Effects, ReplicaEvent, Write, WriteKind};
use super::follower::Follower;
use super::leader::Leader;
use super::log::{Entry, OpLog, WriteTicket};
use super::messages::{Ack, ReplicaMessage, StaleEpoch};
use super::producers::{ProducerState, ProducerTable};
use crate::bugs::Bug;
use crate::ids::{Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::liveness::LEASE_OVER_MS;
use crate::metadata::{Handover, LeaderRef, QueueAssignment};
use leveret_engine::{OpIndex, QueueId, Timestamp};
use std::sync::Arc;

/// How long a mirror may have something to do and get no further before its leader asks to go on without it, in
/// milliseconds. Confirms wait for as long.
pub const ISR_LAG_MS: u64 = 2_000;

/// What was found on disk of a copy.
#[derive(Clone, Debug, Default)]
pub struct RecoveredReplica {
    /// Its life; that of a copy that was never here is in the record of its queue.
    pub rid: ReplicaId,
    /// The history it belongs to.
    pub lineage: u32,
    /// The last entry that went into its checkpoint.
    pub base: Position,
    /// The publishes of each session up to there, as [`Numbers::written`](super::Numbers::written) has them.
    pub sessions: Vec<(ProducerId, u64)>,
    /// The copy has nothing of what ops up to here have done; 0 is a whole copy.
    pub lacks_upto: OpIndex,
    /// The entries after the base.
    pub entries: Vec<Entry>,
}

/// This copy does not lead: the op has to go to the one that does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this copy does not lead its queue")]
pub struct NotLeader;

/// One copy of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub(super) queue: QueueId,
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) rid: ReplicaId,
    pub(super) lineage: u32,
    pub(super) log: OpLog,
    pub(super) producers: ProducerTable,
    pub(super) commit: OpIndex,
    pub(super) lacks_upto: OpIndex,
    /// The highest epoch that was heard of: nothing below it is accepted (rule R5).
    pub(super) promised: Epoch,
    /// What is agreed on of the queue, as far as it is known here. Rule R1: a copy does nothing before it knows.
    pub(super) assignment: Option<Arc<QueueAssignment>>,
    /// From when on those who led before the present epoch deliver no more (rule R14).
    deliver_from: Timestamp,
    pub(super) role: Role,
}

/// What a copy is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Leader(Leader),
    Follower(Follower),
}

impl Replica {
    /// The copy of a queue on a node that was started as `incarnation`.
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
            promised: log.end().epoch,
            log,
            producers: ProducerTable::restored(&sessions),
            commit: base.index,
            lacks_upto,
            assignment: None,
            deliver_from: Timestamp(0),
            role: Role::Follower(Follower::default()),
        }
    }

    /// The same with tickets behind one that an earlier copy of the queue may have had: the disk may still tell of its writes.
    #[must_use]
    pub fn with_tickets_after(mut self, ticket: WriteTicket) -> Self {
        self.log.skip_tickets(ticket);
        self
    }

    /// Its log.
    #[must_use]
    pub fn log(&self) -> &OpLog {
        &self.log
    }

    /// How far it is committed, as far as this copy knows.
    #[must_use]
    pub fn commit(&self) -> OpIndex {
        self.commit
    }

    /// The epoch in which it leads, if it does.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<Epoch> {
        if let Role::Leader(leader) = &self.role { Some(leader.epoch) } else { None }
    }

    /// From when on those who led before the present epoch deliver no more, by this node's clock (rule R14).
    #[must_use]
    pub fn deliver_from(&self) -> Timestamp {
        self.deliver_from
    }

    /// The life of this copy.
    #[must_use]
    pub fn replica_id(&self) -> ReplicaId {
        self.rid
    }

    /// The history it belongs to (rule R13).
    #[must_use]
    pub fn lineage(&self) -> u32 {
        self.lineage
    }

    /// It has nothing of what ops up to here have done; 0 is a whole copy.
    #[must_use]
    pub fn lacks_upto(&self) -> OpIndex {
        self.lacks_upto
    }

    /// The committed publishes of each session, as a checkpoint has them ([`Numbers::written`](super::Numbers::written)).
    #[must_use]
    pub fn producer_positions(&self) -> Vec<(ProducerId, u64)> {
        self.producers.flatten()
    }

    /// What the log has of a session. Of a leader.
    #[must_use]
    pub fn producer_state(&self, session: ProducerId) -> ProducerState {
        self.producers.state(session)
    }

    /// The sessions that have published and have not ended.
    pub fn open_producers(&self) -> impl Iterator<Item = ProducerId> + '_ {
        self.producers.all()
    }

    /// Takes what is agreed on of the queue. `registered` is the start of this node that is agreed on: rule R1, a process
    /// that is not the registered one acts on nothing.
    pub fn apply_assignment(
        &mut self,
        record: &Arc<QueueAssignment>,
        registered: Incarnation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let unregistered = registered != self.incarnation
            && !Bug::ActsUnregistered.is_planted()
            && !Bug::LeadsAfterRestart.is_planted();
        let older = self.assignment.as_ref().is_some_and(|assignment| assignment.cfg > record.cfg);
        let Some(mine) = record.replica(self.node).filter(|_| !unregistered && !older) else {
            return;
        };
        if mine.rid != self.rid {
            self.reset(mine.rid, record.lineage, fx);
        }
        self.lineage = record.lineage;
        if mine.is_in_sync() && !self.is_ahead_of(record) {
            self.lacks_upto = OpIndex(0);
        }
        if self.leader_epoch().is_some_and(|epoch| epoch < record.epoch) {
            self.step_down(fx);
        }
        if self.leader_epoch().is_none() && self.promised < record.epoch {
            // Rule R5: the agreed state fences as much as a leader's message does.
            if !Bug::ActsUnregistered.is_planted() {
                self.promise(record.epoch, fx);
            }
        }
        self.update_deliver_from(record, now);
        let before = self.assignment.replace(record.clone());
        let me = LeaderRef { node: self.node, incarnation: self.incarnation };
        let elected = record.leader == Some(me) && self.promised <= record.epoch;
        if elected && self.leader_epoch() != Some(record.epoch) {
            self.become_leader(record, now, fx);
        } else if self.leader_epoch().is_some() && before.as_ref() != Some(record) {
            self.on_assignment_change(record, now, fx);
        } else if let Some(leader) = record.leader.filter(|leader| leader.node != self.node)
            && before.is_none()
            && self.log.end() == Position::default()
        {
            // Its leader may have heard of it first, and what that has sent was not taken in.
            self.ack_to(leader.node, OpIndex(0), fx);
        }
    }

    /// Whether a leader has acted on a later record than this one: its word may come long before that of the agreement.
    fn is_ahead_of(&self, record: &QueueAssignment) -> bool {
        record.epoch < self.promised
            || matches!(&self.role, Role::Follower(follower) if record.cfg <= follower.snapshot_config)
    }

    /// Notes for how long earlier leaders may deliver, if somebody else leads now.
    fn update_deliver_from(&mut self, record: &QueueAssignment, now: Timestamp) {
        let before = self.assignment.as_ref().map(|assignment| assignment.epoch);
        if before == Some(record.epoch) {
            return;
        }
        let follows = before.map(Epoch::next) == Some(record.epoch);
        self.deliver_from = match record.handover {
            Handover::Settled => now,
            // As long as the last one had to wait.
            Handover::EarlierMayRun if follows => self.deliver_from,
            Handover::EarlierMayRun | Handover::LeaseMayRun => now.plus(LEASE_OVER_MS),
        };
    }

    /// Everything up to this write is on the platter.
    pub fn on_durable(&mut self, upto: WriteTicket, now: Timestamp, fx: &mut Effects) {
        let before = self.log.durable();
        self.log.mark_durable(upto);
        match &self.role {
            Role::Leader(_) => self.on_leader_durable(now, fx),
            Role::Follower(_) if self.log.durable() > before => self.ack(fx),
            Role::Follower(_) => {}
        }
    }

    /// Takes a message of another copy. One that is stale, or for another life of this copy, changes nothing.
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

    /// Lets entries go that are committed and stored elsewhere; not those that have to follow a copy under way, unless the
    /// log has more than `bytes_max` by then: that copy is followed by another one of what it lacks. Answers with what is
    /// left.
    pub fn compact(&mut self, upto: OpIndex, bytes_max: usize) -> OpIndex {
        let mut upto = upto.min(self.commit);
        if let Role::Leader(leader) = &self.role
            && self.log.byte_len() <= bytes_max
        {
            // Where some of them are gone already, the others are of no use.
            let followed = leader.snapshot_index().filter(|at| *at >= self.log.base().index);
            upto = followed.fold(upto, OpIndex::min);
        }
        if upto > self.log.base().index {
            self.log.compact(upto);
        }
        self.log.base().index
    }

    /// Somebody knows of a later epoch.
    fn on_stale(&mut self, stale: &StaleEpoch, fx: &mut Effects) {
        if self.leader_epoch().is_some_and(|epoch| epoch < stale.promised) {
            self.promise(stale.promised, fx);
        }
    }

    /// From now on nothing below this epoch is accepted.
    pub(super) fn promise(&mut self, epoch: Epoch, fx: &mut Effects) {
        self.step_down(fx);
        self.promised = epoch;
        self.role = Role::Follower(Follower::default());
    }

    fn step_down(&mut self, fx: &mut Effects) {
        if self.leader_epoch().is_some() {
            self.role = Role::Follower(Follower::default());
            self.producers.forget_uncommitted();
            fx.happened.push(ReplicaEvent::Deposed);
        }
    }

    /// The copy has a new life: what it held is not a part of it.
    fn reset(&mut self, rid: ReplicaId, lineage: u32, fx: &mut Effects) {
        self.step_down(fx);
        if lineage > self.lineage && self.rid != ReplicaId::default() {
            // Rule R13: set aside, so that an operator may look at it.
            fx.happened.push(ReplicaEvent::Quarantined { rid: self.rid });
        }
        self.rid = rid;
        if self.log.end() != Position::default() {
            self.log.reset(Position::default());
            self.write(WriteKind::Replace { base: Position::default() }, fx);
        }
        self.producers = ProducerTable::default();
        self.commit = OpIndex(0);
        self.lacks_upto = OpIndex(0);
        self.role = Role::Follower(Follower::default());
    }

    pub(super) fn write(&mut self, what: WriteKind, fx: &mut Effects) {
        let ticket = self.log.begin_write();
        fx.writes.push(Write { ticket, what });
    }

    /// Says how far this mirror is. Rule R7: on disk is only what the disk has said so of.
    pub(super) fn ack(&self, fx: &mut Effects) {
        let Role::Follower(follower) = &self.role else { return };
        if let Some(leader) = follower.leader.filter(|_| follower.matched > OpIndex(0)) {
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
            lacks_upto: self.lacks_upto,
            commit: self.commit,
        };
        fx.sends.push((leader, ReplicaMessage::Ack(ack)));
    }
}
