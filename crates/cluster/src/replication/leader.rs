//! A leader: it takes ops, sends them to its mirrors, and says what is visible and what is committed.
//!
//! An entry is *visible* when all copies in sync have received it, and *committed* when all have it on disk. In sync are
//! those the agreed record names and, while one is about to be added, that one too (rule R8); one that is about to be
//! removed counts until that is agreed on (rule R9).

use super::effects::{Effects, NextPart, ReplicaEvent, SnapshotRead, WriteKind};
use super::log::{Entry, OpBytes, Payload, PublishRange};
use super::messages::{Ack, Conflict, SnapshotAck};
use super::producers::{Duplicates, SequenceGap};
use super::progress::{LeaderHeader, PreparedPart, Progress, RESEND_AFTER_MS};
use super::replica::{ISR_LAG_MS, NotLeader, Replica, Role};
use crate::bugs::Bug;
use crate::ids::{ConfigVersion, Epoch, NodeId, Position, ProducerId};
use crate::metadata::{IsrChange, QueueAssignment, ReplicaRole, SyncMode};
use leveret_engine::{OpIndex, Timestamp};
use std::sync::Arc;

/// How long a mirror that was not taken in is not asked for again, in milliseconds: whoever leads the agreement may not
/// reach it for long, although this leader does.
pub(super) const REJOIN_DELAY_MS: u64 = 2_000;

/// What a leader knows in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) epoch: Epoch,
    /// The entry that begins the epoch. Rule R4: nothing is sent, proposed or committed before it is on disk here.
    pub(super) start: OpIndex,
    pub(super) followers: Box<[Progress]>,
    pub(super) pending: Option<Box<PendingIsrChange>>,
    visible: OpIndex,
    /// What all copies in sync had on disk when they were too few for it to be committed.
    final_upto: OpIndex,
    /// No message that an op before this one published is there any more, as far as is committed.
    oldest_live: OpIndex,
}

/// A change of the copies in sync that was asked for. Its outcome is unknown until the record changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingIsrChange {
    alteration: IsrChange,
    sent_at: Timestamp,
}

impl Leader {
    /// The states that are being copied.
    pub(super) fn snapshot_index(&self) -> impl Iterator<Item = OpIndex> + '_ {
        self.followers.iter().filter_map(Progress::snapshot_index)
    }

    fn follower(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.followers.iter_mut().find(|follower| follower.node == node)
    }

    /// Mirrors that the record does not name any more are forgotten, new ones and those with another life are begun with.
    fn sync_followers(&mut self, record: &QueueAssignment, me: NodeId, now: Timestamp) {
        let before = OpIndex(self.start.0 - 1);
        let followers =
            record.replicas.iter().filter(|replica| replica.node != me).map(|replica| {
                let assignment = self
                    .followers
                    .iter()
                    .find(|follower| follower.node == replica.node && follower.rid == replica.rid);
                assignment
                    .cloned()
                    .unwrap_or_else(|| Progress::new(replica.node, replica.rid, before, now))
            });
        self.followers = followers.collect();
    }
}

impl Replica {
    /// Begins to lead.
    pub(super) fn become_leader(
        &mut self,
        record: &Arc<QueueAssignment>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let epoch = record.epoch;
        for (index, entry) in self.log.entries() {
            if index > self.commit {
                self.producers.log(entry);
            }
        }
        self.promised = epoch;
        let start = self.log.append(Entry { epoch, payload: Payload::EpochStart });
        let mut leader = Leader {
            epoch,
            start,
            followers: Box::default(),
            pending: None,
            visible: self.commit,
            final_upto: OpIndex(0),
            oldest_live: OpIndex(0),
        };
        leader.sync_followers(record, self.node, now);
        self.role = Role::Leader(leader);
        let entries = vec![Entry { epoch, payload: Payload::EpochStart }];
        self.write(WriteKind::Append { first: start, entries }, fx);
        fx.happened.push(ReplicaEvent::Leads { epoch, next: OpIndex(start.0 + 1) });
    }

    /// The record has changed, and this copy still leads.
    pub(super) fn on_assignment_change(
        &mut self,
        record: &Arc<QueueAssignment>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        // Whatever was asked for, the record has decided.
        let decided = leader.pending.take_if(|pending| record.cfg > pending.alteration.cfg);
        leader.sync_followers(record, self.node, now);
        if let Some(IsrChange { node, in_sync: true, .. }) = decided.map(|it| it.alteration)
            && !record.is_in_sync(node)
            && let Some(follower) = leader.follower(node)
        {
            follower.not_before = Some(now.plus(REJOIN_DELAY_MS));
        }
        // One that is out of sync with all that there is may be gone: it is asked before the agreement is.
        for follower in
            leader.followers.iter_mut().filter(|follower| !record.is_in_sync(follower.node))
        {
            if follower.is_caught_up(&self.log, self.commit) {
                follower.rewind();
            }
        }
        // Whoever is to get only what is new gets no more of an older copy.
        for follower in
            leader.followers.iter_mut().filter(|follower| follower.snapshot_index().is_some())
        {
            if has_manual_sync(record, follower.node) {
                follower.reset(now);
            }
        }
        self.send_all(now, fx);
        self.advance(now, fx);
    }

    /// Rule R4: the start of the epoch is on disk.
    fn is_active(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.log.durable() >= leader.start)
    }

    /// Whether this copy leads, and all copies in sync have received what it had when it began to.
    #[must_use]
    pub fn is_epoch_visible(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.visible >= leader.start)
    }

    pub(super) fn on_leader_durable(&mut self, now: Timestamp, fx: &mut Effects) {
        self.send_all(now, fx);
        self.advance(now, fx);
    }

    /// Whether publishes that come again are known.
    ///
    /// # Errors
    /// [`Gap`] when those before them are missing.
    pub fn admit(&self, origin: PublishRange) -> Result<Duplicates, SequenceGap> {
        let all = Duplicates { skip: 0, confirmed: 0 };
        if Bug::AppendsResentPublishes.is_planted() {
            return Ok(all);
        }
        let admitted = self.producers.admit(origin);
        if Bug::AcceptsGaps.is_planted() { Ok(admitted.unwrap_or(all)) } else { admitted }
    }

    /// Takes an op of the queue. Its publishes must have been [admitted](Replica::admit).
    ///
    /// # Errors
    /// [`NotLeading`].
    pub fn append(
        &mut self,
        op: OpBytes,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<OpIndex, NotLeader> {
        self.append_payload(Payload::Op(op), now, fx)
    }

    /// A session has ended: its publishes will not come again.
    ///
    /// # Errors
    /// [`NotLeading`].
    pub fn end_producer(
        &mut self,
        session: ProducerId,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<OpIndex, NotLeader> {
        self.append_payload(Payload::SessionEnd(session), now, fx)
    }

    fn append_payload(
        &mut self,
        payload: Payload,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<OpIndex, NotLeader> {
        let Role::Leader(leader) = &mut self.role else { return Err(NotLeader) };
        for follower in &mut leader.followers {
            if follower.durable >= self.log.end().index {
                // It has had nothing to do until now.
                follower.progress_at = now;
            }
        }
        let entry = Entry { epoch: leader.epoch, payload };
        self.producers.log(&entry);
        let index = self.log.append(entry.clone());
        self.write(WriteKind::Append { first: index, entries: vec![entry] }, fx);
        self.send_all(now, fx);
        self.advance(now, fx);
        Ok(index)
    }

    fn send_all(&mut self, now: Timestamp, fx: &mut Effects) {
        let nodes: Vec<_> = match &self.role {
            Role::Leader(leader) => leader.followers.iter().map(|follower| follower.node).collect(),
            Role::Follower(_) => return,
        };
        nodes.into_iter().for_each(|node| self.send_to(node, now, fx));
    }

    /// Sends a mirror what it lacks.
    fn send_to(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        if !self.is_active() {
            return;
        }
        let header = self.header();
        let natural = self.has_manual_sync(node);
        let copies = self
            .assignment
            .as_ref()
            .and_then(|record| record.replica(node))
            .is_some_and(|replica| replica.role == ReplicaRole::Learner(SyncMode::Copy));
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.follower(node) else { return };
        // A mirror that took only what is new is to have everything now.
        let lacks =
            copies && follower.lacks_upto > OpIndex(0) && follower.snapshot_index().is_none();
        if !lacks && follower.send(header, &self.log, now, fx) {
            return;
        }
        let Some(epoch) = self.log.epoch_at(self.commit) else { return };
        let at = Position { epoch, index: self.commit };
        follower.begin_snapshot(at, self.producers.flatten(), now);
        if natural {
            let state = [].into();
            let prepared = PreparedPart { at, part: 0, follows: NextPart::Nothing, natural, state };
            follower.send_part(header, prepared, now, fx);
        } else {
            follower.request_part(now, fx);
        }
    }

    fn header(&self) -> LeaderHeader {
        let (epoch, cfg) =
            (self.leader_epoch().unwrap_or_default(), self.config_version().unwrap_or_default());
        LeaderHeader { queue: self.queue, epoch, leader: self.node, cfg, commit: self.commit }
    }

    /// Whether a mirror gets only what is new.
    fn has_manual_sync(&self, node: NodeId) -> bool {
        self.assignment.as_ref().is_some_and(|record| has_manual_sync(record, node))
    }

    /// Whether any mirror is being sent a copy.
    #[must_use]
    pub fn is_sending_snapshot(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.snapshot_index().next().is_some())
    }

    /// Bytes of a copy that are on their way to a mirror.
    #[must_use]
    pub fn snapshot_bytes_in_flight(&self, node: NodeId) -> usize {
        let Role::Leader(leader) = &self.role else { return 0 };
        let follower = leader.followers.iter().find(|follower| follower.node == node);
        follower.map_or(0, Progress::snapshot_bytes_in_flight)
    }

    /// A part that was asked for ([`Effects::supplies`]): `state` is for the mirror's store and queue.
    pub fn send_snapshot_part(
        &mut self,
        supply: &SnapshotRead,
        state: Arc<[u8]>,
        follows: NextPart,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let SnapshotRead { node, at, part, .. } = *supply;
        let header = self.header();
        let Role::Leader(leader) = &mut self.role else { return };
        let prepared = PreparedPart { at, part, follows, natural: false, state };
        if let Some(follower) = leader.follower(node) {
            follower.send_part(header, prepared, now, fx);
        }
    }

    pub(super) fn on_ack(&mut self, ack: &Ack, now: Timestamp, fx: &mut Effects) {
        if self.leader_epoch() != Some(ack.epoch) {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let log = &self.log;
        if leader.follower(ack.node).is_some_and(|follower| follower.on_ack(ack, log, now)) {
            self.send_to(ack.node, now, fx);
            self.advance(now, fx);
        }
    }

    pub(super) fn on_conflict(&mut self, conflict: &Conflict, now: Timestamp, fx: &mut Effects) {
        if self.leader_epoch() != Some(conflict.epoch) {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let log = &self.log;
        if leader
            .follower(conflict.node)
            .is_some_and(|follower| follower.on_conflict(conflict, log))
        {
            self.send_to(conflict.node, now, fx);
        }
    }

    pub(super) fn on_snapshot_ack(&mut self, ack: &SnapshotAck, now: Timestamp, fx: &mut Effects) {
        if self.leader_epoch() != Some(ack.epoch) {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(follower) = leader.follower(ack.node) {
            follower.on_snapshot_ack(ack, now, fx);
        }
    }

    /// The connection to a node is new: what was sent over the old one may be lost.
    pub fn on_reconnect(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.follower(node) else { return };
        follower.rewind();
        self.resend(node, now, fx);
    }

    /// Restarts the resend timeout of a follower whose messages still wait for room on its link.
    pub fn postpone_resend(&mut self, node: NodeId, now: Timestamp) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(follower) = leader.follower(node)
        {
            follower.sent_at = now;
        }
    }

    /// Sends again what was not answered.
    fn resend(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        let natural = self.has_manual_sync(node);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.follower(node) else { return };
        if follower.snapshot_index().is_some() && natural {
            // The one part of such a copy is made anew.
            follower.reset(now);
        }
        if follower.snapshot_index().is_some() {
            follower.request_part(now, fx);
        } else {
            self.send_to(node, now, fx);
        }
    }

    /// No message that an op before `index` published is there any more, as far as is committed: mirrors that got only
    /// what is newer may be in sync.
    pub fn set_oldest_live(&mut self, index: OpIndex, now: Timestamp, fx: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.oldest_live = index;
        self.advance(now, fx);
    }

    /// For each follower with manual sync, the op up to which it lacks the queue's history. Empty unless this replica leads.
    pub fn manual_sync_starts(&self) -> impl Iterator<Item = OpIndex> + '_ {
        let followers = match &self.role {
            Role::Leader(leader) => &*leader.followers,
            Role::Follower(_) => &[],
        };
        let manual = followers.iter().filter(|follower| self.has_manual_sync(follower.node));
        manual.map(|follower| follower.lacks_upto).filter(|upto| *upto > OpIndex(0))
    }

    /// Looks after mirrors that do not answer. Due at [`Replica::next_deadline`].
    pub fn tick(&mut self, now: Timestamp, fx: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(pending) = &mut leader.pending
            && pending.sent_at.plus(RESEND_AFTER_MS) <= now
        {
            // The same again: it counts once (rule R11).
            pending.sent_at = now;
            fx.alterations.push(pending.alteration);
        }
        let due = |follower: &&mut Progress| follower.not_before.is_some_and(|at| at <= now);
        let mut again = false;
        for follower in leader.followers.iter_mut().filter(due) {
            (follower.not_before, again) = (None, true);
        }
        let (log, commit) = (&self.log, self.commit);
        let late = |follower: &&mut Progress| {
            !follower.is_caught_up(log, commit) && follower.resend_at() <= now
        };
        let mut due = Vec::new();
        for follower in leader.followers.iter_mut().filter(late) {
            follower.rewind();
            due.push(follower.node);
        }
        due.into_iter().for_each(|node| self.resend(node, now, fx));
        if again {
            self.advance(now, fx);
        }
        let Role::Leader(leader) = &self.role else { return };
        let mut counted = leader.followers.iter().filter(|follower| self.is_in_isr(follower.node));
        let laggard = counted.find(|follower| self.is_lagging(follower, now));
        if let Some(node) = laggard.map(|follower| follower.node) {
            self.evict(node, now, fx);
        }
    }

    /// When to look after the mirrors again; never while all of them have everything.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let Role::Leader(leader) = &self.role else { return None };
        if !self.is_active() {
            return None;
        }
        let late = leader
            .followers
            .iter()
            .filter(|follower| !follower.is_caught_up(&self.log, self.commit));
        // A mirror that is not in sync, or about to be taken out, is only sent things again.
        let evict = |follower: &Progress| {
            let behind = follower.durable < self.log.end().index;
            let due = follower.progress_at.plus(ISR_LAG_MS);
            (behind && leader.pending.is_none() && self.is_in_isr(follower.node)).then_some(due)
        };
        let resend =
            late.flat_map(|follower| [Some(follower.resend_at()), evict(follower)]).flatten();
        let pending = leader.pending.as_ref().map(|pending| pending.sent_at.plus(RESEND_AFTER_MS));
        let again = leader.followers.iter().filter_map(|follower| follower.not_before);
        resend.chain(pending).chain(again).min()
    }

    /// Whether a mirror has something to do and gets no further.
    fn is_lagging(&self, follower: &Progress, now: Timestamp) -> bool {
        follower.durable < self.log.end().index && follower.progress_at.plus(ISR_LAG_MS) <= now
    }

    /// Whether the record has a node's copy in sync.
    fn is_in_isr(&self, node: NodeId) -> bool {
        self.assignment.as_ref().is_some_and(|record| record.is_in_sync(node))
    }

    /// Asks to go on without a mirror. Rule R9: it counts until that is agreed on.
    pub fn evict(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        if node != self.node && self.is_in_isr(node) {
            self.propose_isr_change(node, false, now, fx);
            if Bug::ShrinksBeforeAgreed.is_planted() {
                self.advance(now, fx);
            }
        }
    }

    /// Asks for a change of the copies in sync; one at a time.
    fn propose_isr_change(
        &mut self,
        node: NodeId,
        in_sync: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let active = self.is_active();
        let Some(cfg) = self.assignment.as_ref().map(|record| record.cfg) else { return };
        let Role::Leader(leader) = &mut self.role else { return };
        if !active || leader.pending.is_some() {
            return;
        }
        let epoch = leader.epoch;
        let Some(follower) = leader.follower(node) else { return };
        let alteration = IsrChange {
            queue: self.queue,
            leader: self.node,
            incarnation: self.incarnation,
            epoch,
            cfg,
            node,
            in_sync,
            node_incarnation: follower.incarnation.unwrap_or_default(),
            rid: follower.rid,
        };
        leader.pending = Some(Box::new(PendingIsrChange { alteration, sent_at: now }));
        fx.alterations.push(alteration);
    }

    /// Rule R10: a mirror may be in sync when it has on disk all that is committed and the start of this epoch, as its
    /// present process has said in this epoch, and holds every message that is still there.
    fn may_join(&self, leader: &Leader, follower: &Progress, now: Timestamp) -> bool {
        if Bug::JoinsUnconditionally.is_planted() {
            return true;
        }
        // It would be taken out again at once, or has just not been taken in.
        if self.is_lagging(follower, now) || follower.not_before.is_some() {
            return false;
        }
        let short = Bug::JoinsWithoutEpochStart.is_planted();
        let least = if short { self.commit } else { self.final_upto().max(leader.start) };
        let whole = follower.lacks_upto == OpIndex(0)
            || leader.oldest_live > follower.lacks_upto
            || Bug::JoinsIncomplete.is_planted();
        follower.incarnation.is_some()
            && follower.durable >= least
            && whole
            && follower.is_streaming()
    }

    /// Moves what is visible and what is committed on, and asks to add mirrors that have caught up.
    pub(super) fn advance(&mut self, now: Timestamp, fx: &mut Effects) {
        if !self.is_active() {
            return;
        }
        if let Some((visible, commit)) = self.isr_watermarks() {
            if self.assignment.as_ref().is_some_and(|record| record.has_quorum()) {
                self.advance_visible(visible, fx);
                self.commit_upto(commit, fx);
            } else {
                self.advance_final(commit, fx);
            }
        }
        let Role::Leader(leader) = &self.role else { return };
        if leader.pending.is_none() {
            let joins = |follower: &&Progress| {
                !self.is_in_isr(follower.node) && self.may_join(leader, follower, now)
            };
            if let Some(node) = leader.followers.iter().find(joins).map(|follower| follower.node) {
                self.propose_isr_change(node, true, now, fx);
            }
        }
    }

    /// Up to where all copies that count have received the log, and up to where they have it on disk; `None` if this one
    /// does not count.
    fn isr_watermarks(&self) -> Option<(OpIndex, OpIndex)> {
        let (Role::Leader(leader), Some(record)) = (&self.role, &self.assignment) else {
            return None;
        };
        if !record.is_in_sync(self.node) {
            return None;
        }
        let early = Bug::AcksBeforeSynced.is_planted();
        let end = self.log.end().index;
        let own = if early { end } else { self.log.durable() };
        let (mut visible, mut commit) = (end, own);
        for follower in &leader.followers {
            if self.is_counted(leader, record, follower.node) && !Bug::ConfirmsAlone.is_planted() {
                visible = visible.min(follower.received);
                commit = commit.min(follower.durable);
            }
        }
        Some((visible, commit))
    }

    /// Rules R8 and R9.
    fn is_counted(&self, leader: &Leader, record: &QueueAssignment, node: NodeId) -> bool {
        let requested = leader.pending.as_ref().map(|pending| pending.alteration);
        let requested = requested.filter(|alteration| alteration.node == node);
        match requested {
            Some(adds) if adds.in_sync => !Bug::IgnoresAdditions.is_planted(),
            Some(_) if Bug::ShrinksBeforeAgreed.is_planted() => false,
            _ => record.is_in_sync(node),
        }
    }

    fn advance_visible(&mut self, visible: OpIndex, fx: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        if visible <= leader.visible {
            return;
        }
        leader.visible = visible;
        fx.happened.push(ReplicaEvent::Visible(visible));
    }

    /// Up to where no later leader undoes the log, so that it may go into a checkpoint. That is what is committed; and
    /// what a quorum queue without a majority has on all copies in sync, since a mirror that is to make the majority may need
    /// a checkpoint first.
    #[must_use]
    pub fn final_upto(&self) -> OpIndex {
        let Role::Leader(leader) = &self.role else { return self.commit };
        self.commit.max(leader.final_upto)
    }

    fn advance_final(&mut self, upto: OpIndex, fx: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role
            && upto > leader.final_upto
        {
            leader.final_upto = upto;
            fx.happened.push(ReplicaEvent::Final);
        }
    }

    fn commit_upto(&mut self, commit: OpIndex, fx: &mut Effects) {
        if commit <= self.commit {
            return;
        }
        for index in self.commit.0 + 1..=commit.0 {
            let Some(entry) = self.log.get(OpIndex(index)) else { continue };
            self.producers.commit(entry);
            if let Payload::Op(op) = &entry.payload
                && let Some(origin) = op.origin
            {
                fx.confirm(origin);
            }
        }
        self.commit = commit;
        fx.happened.push(ReplicaEvent::Committed(commit));
    }

    /// The record that this copy knows, for whoever has to say who leads.
    #[must_use]
    pub fn assignment(&self) -> Option<&Arc<QueueAssignment>> {
        self.assignment.as_ref()
    }

    /// The number of the record that this copy knows.
    #[must_use]
    pub fn config_version(&self) -> Option<ConfigVersion> {
        self.assignment.as_ref().map(|record| record.cfg)
    }
}

fn has_manual_sync(record: &QueueAssignment, node: NodeId) -> bool {
    let natural = ReplicaRole::Learner(SyncMode::Natural);
    record.replica(node).is_some_and(|replica| replica.role == natural)
}

impl Effects {
    /// Publishes are safe; those that follow one another are told together.
    fn confirm(&mut self, origin: PublishRange) {
        let PublishRange { session, first, n } = origin;
        if let Some(ReplicaEvent::Confirmed { session: last, first: from, n: so_far }) =
            self.happened.last_mut()
            && *last == session
            && *from + u64::from(*so_far) == first
        {
            *so_far += n;
            return;
        }
        self.happened.push(ReplicaEvent::Confirmed { session, first, n });
    }
}
