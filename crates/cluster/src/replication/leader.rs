//! The leader role: appends ops, replicates them to the followers, and advances the visible and
//! commit indexes.
//!
//! An entry is *visible* once all in-sync replicas (ISR) have received it, and *committed* once all
//! have fsynced it. A follower counts as soon as its addition to the ISR is proposed (rule R8), and
//! until its removal is committed (rule R9).

use super::effects::{Effects, NextPart, ReplicaEvent, SnapshotRead, WriteKind};
use super::isr_change::PendingIsrChange;
use super::log::{Entry, OpBytes, OpLog, Payload, PublishRange};
use super::manual_sync;
use super::messages::{Ack, Conflict, SnapshotAck};
use super::pace::{Majority, Pace};
use super::producers::{Duplicates, SequenceGap};
use super::progress::{Backoff, LeaderHeader, PreparedPart, Progress};
use super::replica::{NotLeader, Replica, Role};
use crate::bugs::{Bug, Regression};
use crate::ids::{ConfigVersion, Epoch, NodeId, Position, ProducerId};
use crate::metadata::{IsrChange, QueueAssignment};
use crate::rare::Rare;
use leveret_model::{OpIndex, Timestamp};
use smallvec::SmallVec;
use std::sync::Arc;

/// How long to wait before proposing a declined follower again, in milliseconds. The Raft leader
/// may be unable to reach it for a long time although this node can.
pub(super) const REJOIN_DELAY_MS: u64 = 2_000;

/// The size of a commit that followers learn of at once, instead of with the next entries. They
/// cannot page its messages out before, while other queues may send them more.
const ANNOUNCED_COMMIT_BYTES: usize = 1 << 20;

/// A leader's state in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) epoch: Epoch,
    /// The index of the epoch's first entry. Rule R4: nothing is sent, proposed or committed until
    /// it is on the local disk.
    pub(super) start: OpIndex,
    pub(super) followers: Box<[Progress]>,
    pub(super) pending: Option<Box<PendingIsrChange>>,
    visible: OpIndex,
    /// The index that the whole ISR had fsynced while the ISR was too small to commit.
    final_upto: OpIndex,
}

impl Leader {
    /// Returns the indexes of the snapshots that are being sent.
    pub(super) fn snapshot_index(&self) -> impl Iterator<Item = OpIndex> + '_ {
        self.followers.iter().filter_map(Progress::snapshot_index)
    }

    pub(super) fn follower(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.followers.iter_mut().find(|follower| follower.node == node)
    }

    /// Returns the highest index that `n` followers have reached.
    fn reached_by(&self, n: usize, index: impl Fn(&Progress) -> OpIndex) -> Option<OpIndex> {
        let mut all: SmallVec<[OpIndex; 8]> = self.followers.iter().map(index).collect();
        all.sort_unstable();
        all.iter().nth_back(n.checked_sub(1)?).copied()
    }

    /// Measures the followers against the fastest majority. Returns a slow one, if the ISR is a
    /// majority without it.
    fn measure_pace(
        &mut self,
        assignment: &QueueAssignment,
        log: &OpLog,
        now: Timestamp,
    ) -> Option<NodeId> {
        let n = (assignment.min_in_sync as usize).saturating_sub(1);
        if n == 0 {
            return None;
        }
        let majority = Majority {
            end: log.end().index,
            received: self.reached_by(n, |follower| follower.received)?,
            durable: self.reached_by(n, |follower| follower.durable)?.min(log.durable()),
        };
        let mut slow = None;
        for follower in &mut self.followers {
            let is_in_sync = assignment.is_in_sync(follower.node);
            if is_in_sync || follower.is_slow() {
                let pace = follower.pace.get_or_insert_with(|| Box::new(Pace::new(now)));
                pace.observe(follower.durable, majority, now);
                slow = slow.or_else(|| (is_in_sync && pace.is_slow()).then_some(follower.node));
            }
        }
        let slow = slow?;
        (assignment.in_sync().count() > n + 1).then_some(slow)
    }

    /// Aligns the tracked followers with the assignment. A new follower, or one with a new replica
    /// id, starts without progress.
    fn sync_followers(&mut self, assignment: &QueueAssignment, me: NodeId, now: Timestamp) {
        let before = OpIndex(self.start.0 - 1);
        let followers =
            assignment.replicas.iter().filter(|replica| replica.node != me).map(|replica| {
                let existing = self
                    .followers
                    .iter()
                    .find(|follower| follower.node == replica.node && follower.rid == replica.rid);
                existing
                    .cloned()
                    .unwrap_or_else(|| Progress::new(replica.node, replica.rid, before, now))
            });
        self.followers = followers.collect();
    }
}

impl Replica {
    /// Becomes the leader, and appends the epoch's first entry.
    pub(super) fn become_leader(
        &mut self,
        assignment: &Arc<QueueAssignment>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let epoch = assignment.epoch;
        assert!(
            assignment.is_in_sync(self.node) || Bug::planted().is_some(),
            "rule R12: queue {} is led by a replica outside its ISR",
            self.queue
        );
        for (index, entry) in self.log.entries() {
            if index > self.commit {
                self.producers.log(entry);
            }
        }
        (self.promised, self.is_verified) = (epoch, true);
        let start = self.log.append(Entry { epoch, payload: Payload::EpochStart });
        let mut leader = Leader {
            epoch,
            start,
            followers: Box::default(),
            pending: None,
            visible: self.commit,
            final_upto: OpIndex(0),
        };
        leader.sync_followers(assignment, self.node, now);
        self.set_role(Role::Leader(leader));
        let entries = vec![Entry { epoch, payload: Payload::EpochStart }];
        self.write(WriteKind::Append { first: start, entries }, fx);
        fx.happened.push(ReplicaEvent::Leads { epoch, next: OpIndex(start.0 + 1) });
    }

    /// Handles a new assignment in which this replica is still the leader.
    pub(super) fn on_assignment_change(
        &mut self,
        assignment: &Arc<QueueAssignment>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        // A newer config version settles the pending change, one way or the other.
        let settled_change = leader.pending.take_if(|pending| assignment.cfg > pending.change.cfg);
        let settled_change = settled_change.filter(|pending| pending.is_proposed());
        leader.sync_followers(assignment, self.node, now);
        let is_declined = |change: &IsrChange| match change.in_sync {
            true => !assignment.is_in_sync(change.node),
            false => assignment.electable().any(|node| node == change.node),
        };
        if let Some(IsrChange { node, .. }) = settled_change.as_ref().map(|it| it.change)
            && assignment.is_in_sync(node)
            && let Some(pace) = leader.follower(node).and_then(|follower| follower.pace.as_mut())
        {
            pace.on_in_sync(now);
        }
        // Raft has declined an addition, or the release of an electable replica.
        if let Some(IsrChange { node, in_sync, .. }) =
            settled_change.map(|it| it.change).filter(is_declined)
            && let Some(follower) = leader.follower(node)
        {
            let delayed =
                if in_sync { &mut follower.not_before } else { &mut follower.release_after };
            *delayed = Some(now.plus(REJOIN_DELAY_MS));
        }
        // A follower that is caught up but outside the ISR may be down. Probe it before proposing
        // to add it.
        for follower in
            leader.followers.iter_mut().filter(|follower| !assignment.is_in_sync(follower.node))
        {
            if follower.is_caught_up(&self.log, self.commit) {
                follower.rewind();
            }
        }
        // Cancel the snapshot of a follower that has switched to manual sync.
        for follower in
            leader.followers.iter_mut().filter(|follower| follower.snapshot_index().is_some())
        {
            if manual_sync::is_manual(assignment, follower.node) {
                follower.reset(now);
            }
        }
        self.send_all(now, fx);
        self.advance(now, fx);
    }

    /// Returns whether the epoch's first entry is on the local disk, as rule R4 requires before the
    /// leader acts.
    fn is_active(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if self.log.durable() >= leader.start)
    }

    /// Returns whether this replica leads, and the whole ISR has received the epoch's first entry.
    #[must_use]
    pub fn is_epoch_visible(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.visible >= leader.start)
    }

    /// Handles an fsync of the log, which was durable up to `before`.
    pub(super) fn on_leader_durable(&mut self, before: OpIndex, now: Timestamp, fx: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role
            && before < leader.start
        {
            // The followers have been sent nothing yet, so they are not late.
            leader.followers.iter_mut().for_each(|follower| follower.progress_at = now);
        }
        self.send_all(now, fx);
        self.advance(now, fx);
    }

    /// Checks incoming publishes against the log, and returns how many are duplicates.
    ///
    /// # Errors
    /// [`SequenceGap`] if earlier publishes of the producer are missing.
    pub fn admit(&self, origin: PublishRange) -> Result<Duplicates, SequenceGap> {
        let all = Duplicates { skip: 0, confirmed: 0 };
        if Bug::AppendsResentPublishes.is_planted() {
            return Ok(all);
        }
        let admitted = self.producers.admit(origin);
        if Bug::AcceptsGaps.is_planted() { Ok(admitted.unwrap_or(all)) } else { admitted }
    }

    /// Appends an op. Its publishes must have been [admitted](Replica::admit).
    ///
    /// # Errors
    /// [`NotLeader`].
    pub fn append(
        &mut self,
        op: OpBytes,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<OpIndex, NotLeader> {
        self.append_payload(Payload::Op(op), now, fx)
    }

    /// Appends the end of a producer, which will not resend any publish.
    ///
    /// # Errors
    /// [`NotLeader`].
    pub fn end_producer(
        &mut self,
        producer: ProducerId,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<OpIndex, NotLeader> {
        self.append_payload(Payload::SessionEnd(producer), now, fx)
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
                // The follower was idle, so its lag timer starts now.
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

    /// Sends a follower the entries that it lacks, or a snapshot if they have been compacted.
    fn send_to(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        if !self.is_active() {
            return;
        }
        let header = self.header();
        let natural = self.has_manual_sync(node);
        let (Role::Leader(leader), Some(assignment)) = (&mut self.role, &self.assignment) else {
            return;
        };
        let Some(follower) = leader.follower(node) else { return };
        let needs_snapshot = manual_sync::needs_snapshot(assignment, node, follower.lacks_upto)
            && follower.snapshot_index().is_none();
        if !needs_snapshot && follower.send(header, &self.log, now, fx) {
            return;
        }
        let Some(epoch) = self.log.epoch_at(self.commit) else { return };
        let at = Position { epoch, index: self.commit };
        follower.begin_snapshot(at, self.producers.flatten(), now);
        if natural {
            let state = [].into();
            let prepared =
                PreparedPart { at, part: 0, next_part: NextPart::Nothing, natural, state };
            follower.send_part(header, prepared, now, fx);
        } else {
            follower.request_part(now, fx);
        }
    }

    fn header(&self) -> LeaderHeader {
        let epoch = self.leader_epoch().unwrap_or_default();
        let cfg = self.config_version().unwrap_or_default();
        LeaderHeader { queue: self.queue, epoch, leader: self.node, cfg, commit: self.commit }
    }

    /// Returns whether a follower is out of sync and receives only new entries.
    fn has_manual_sync(&self, node: NodeId) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| manual_sync::is_manual(assignment, node))
    }

    /// Returns whether any follower is out of sync and receives only new entries.
    #[must_use]
    pub fn has_manual_followers(&self) -> bool {
        let mut replicas = self.assignment.iter().flat_map(|assignment| &assignment.replicas);
        replicas.any(|replica| self.has_manual_sync(replica.node))
    }

    /// Returns whether a snapshot is being sent to any follower.
    #[must_use]
    pub fn is_sending_snapshot(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.snapshot_index().next().is_some())
    }

    /// Returns the snapshot bytes that are in flight to a follower.
    #[must_use]
    pub fn snapshot_bytes_in_flight(&self, node: NodeId) -> usize {
        let Role::Leader(leader) = &self.role else { return 0 };
        let follower = leader.followers.iter().find(|follower| follower.node == node);
        follower.map_or(0, Progress::snapshot_bytes_in_flight)
    }

    /// Sends the snapshot part that a [`SnapshotRead`] requested. `state` is passed to the
    /// follower's store and queue.
    pub fn send_snapshot_part(
        &mut self,
        read: &SnapshotRead,
        state: Arc<[u8]>,
        next_part: NextPart,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let SnapshotRead { node, at, part, .. } = *read;
        let header = self.header();
        let Role::Leader(leader) = &mut self.role else { return };
        let prepared = PreparedPart { at, part, next_part, natural: false, state };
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
            return self.on_log_end(conflict, now, fx);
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

    /// Handles a new connection to `node`. Messages sent over the old one may be lost.
    pub fn on_reconnect(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.follower(node) else { return };
        // This also ends a wait for the connection.
        (follower.sent_at, follower.backoff) = (now, Backoff::default());
        follower.rewind();
        self.resend(node, now, fx);
    }

    /// Restarts the resend timeout of a follower at `from`, because its connection is full or down.
    pub fn postpone_resend(&mut self, node: NodeId, from: Timestamp) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(follower) = leader.follower(node)
        {
            follower.sent_at = from;
        }
    }

    /// Resends the unacknowledged entries or snapshot parts.
    fn resend(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        let natural = self.has_manual_sync(node);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(follower) = leader.follower(node) else { return };
        if follower.snapshot_index().is_some() && natural {
            // With manual sync the only part is rebuilt at the current commit index.
            follower.reset(now);
        }
        if follower.snapshot_index().is_some() {
            follower.request_part(now, fx);
        } else {
            self.send_to(node, now, fx);
        }
    }

    /// Reports that, in the committed state, every message published before `index` has left the
    /// queue. Followers with manual sync may then join the ISR.
    pub fn set_oldest_live(&mut self, index: OpIndex, now: Timestamp, fx: &mut Effects) {
        if self.leader_epoch().is_some() {
            self.manual_sync.set_oldest_live(index);
            self.advance(now, fx);
        }
    }

    /// Returns, for each follower with manual sync, the op up to which it lacks the queue's
    /// history. Empty unless this replica leads.
    pub fn manual_sync_starts(&self) -> impl Iterator<Item = OpIndex> + '_ {
        let followers = match &self.role {
            Role::Leader(leader) => &*leader.followers,
            Role::Follower(_) => &[],
        };
        let manual = followers.iter().filter(|follower| self.has_manual_sync(follower.node));
        manual.map(|follower| follower.lacks_upto).filter(|upto| *upto > OpIndex(0))
    }

    /// Resends after timeouts, and evicts lagging followers from the ISR. Call it at
    /// [`Replica::next_deadline`].
    pub fn tick(&mut self, now: Timestamp, fx: &mut Effects) {
        let header = self.header();
        let Role::Leader(leader) = &mut self.role else { return self.tick_candidacy(now, fx) };
        let due = |follower: &&mut Progress| follower.not_before.is_some_and(|at| at <= now);
        let mut rejoin_due = leader.pending.as_mut().is_some_and(|pending| pending.tick(now, fx));
        for follower in leader.followers.iter_mut().filter(due) {
            (follower.not_before, rejoin_due) = (None, true);
        }
        for pace in leader.followers.iter_mut().filter_map(|follower| follower.pace.as_mut()) {
            rejoin_due |= pace.tick(now);
        }
        let log = &self.log;
        let commit = self.commit;
        let behind_followers = |follower: &&mut Progress| {
            !follower.is_caught_up(log, commit) && follower.resend_at() <= now
        };
        let mut due = Vec::new();
        for follower in leader.followers.iter_mut().filter(behind_followers) {
            follower.backoff.double();
            if !follower.check_for_loss(header, log, now, fx) {
                follower.rewind();
                due.push(follower.node);
            }
        }
        due.into_iter().for_each(|node| self.resend(node, now, fx));
        if rejoin_due {
            self.advance(now, fx);
        }
        let Role::Leader(leader) = &self.role else { return };
        let mut counted = leader.followers.iter().filter(|follower| self.is_in_isr(follower.node));
        let laggard = counted.find(|follower| self.is_lagging(follower, now));
        let node = laggard.map(|follower| follower.node);
        if let Some(node) = node.or_else(|| self.electable_to_release(leader, now)) {
            self.evict(node, now, fx);
        }
    }

    /// Returns an electable replica if such replicas are all that keeps the queue from a majority:
    /// enough followers wait for a snapshot, whose checkpoint they prevent (rule R15).
    fn electable_to_release(&self, leader: &Leader, now: Timestamp) -> Option<NodeId> {
        let assignment = self.assignment.as_ref()?;
        let node = assignment.electable().next()?;
        let any = |holds: &dyn Fn(&Progress) -> bool| leader.followers.iter().any(holds);
        let n_syncing = leader.followers.iter().filter(|it| it.has_accepted_snapshot()).count();
        let is_due = self.final_upto() < self.log.end().index
            && assignment.in_sync().count() + n_syncing >= assignment.min_in_sync as usize
            && any(&|follower| follower.awaits_checkpoint(now))
            && !any(&|follower| follower.release_after.is_some_and(|at| now < at));
        is_due.then_some(node)
    }

    /// Returns when [`Replica::tick`] is due; `None` while all followers are caught up.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let Role::Leader(leader) = &self.role else { return self.candidacy_deadline() };
        if !self.is_active() {
            return None;
        }
        let behind_followers = leader
            .followers
            .iter()
            .filter(|follower| !follower.is_caught_up(&self.log, self.commit));
        // Only an ISR member can be evicted, and only while no other change is pending.
        let evict = |follower: &Progress| {
            let behind = follower.durable < self.log.end().index;
            let due = follower.stalled_at();
            (behind && leader.pending.is_none() && self.is_in_isr(follower.node)).then_some(due)
        };
        let resend = behind_followers
            .flat_map(|follower| [Some(follower.resend_at()), evict(follower)])
            .flatten();
        let pending = leader.pending.as_ref().map(|pending| pending.deadline());
        let rejoin_due =
            leader.followers.iter().flat_map(|it| [it.not_before, it.rejoin_at()]).flatten();
        resend.chain(pending).chain(rejoin_due).min()
    }

    /// Returns whether a follower is behind and has made no progress for too long.
    fn is_lagging(&self, follower: &Progress, now: Timestamp) -> bool {
        follower.durable < self.log.end().index && follower.stalled_at() <= now
    }

    /// Returns whether the committed assignment has `node` in the ISR.
    fn is_in_isr(&self, node: NodeId) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| assignment.is_in_sync(node))
    }

    /// Proposes to remove a follower from the ISR. Rule R9: commits wait for it until the removal
    /// is committed. For an electable follower, this proposes that none stays electable.
    pub fn evict(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        if node != self.node && self.assignment.as_ref().is_some_and(|it| it.is_complete(node)) {
            self.propose_isr_change(node, false, now, fx);
            if Bug::ShrinksBeforeAgreed.is_planted() {
                self.advance(now, fx);
            }
        }
    }

    /// Begins an ISR change, unless one is pending.
    fn propose_isr_change(
        &mut self,
        node: NodeId,
        in_sync: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let active = self.is_active();
        let Some(cfg) = self.assignment.as_ref().map(|assignment| assignment.cfg) else { return };
        let Role::Leader(leader) = &mut self.role else { return };
        if !active || leader.pending.is_some() {
            return;
        }
        let epoch = leader.epoch;
        let visible = leader.visible;
        let Some(follower) = leader.follower(node) else { return };
        let change = IsrChange {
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
        let mut pending = PendingIsrChange::new(change, now);
        if in_sync && follower.received < visible && !Bug::JoinsUnconditionally.is_planted() {
            Rare::AdditionHeld.reached();
        } else {
            pending.propose(now, fx);
        }
        leader.pending = Some(Box::new(pending));
    }

    /// Proposes a held addition once its follower has received every visible entry (rule R10), or
    /// withdraws it if the follower has stalled.
    fn review_held_addition(&mut self, now: Timestamp, fx: &mut Effects) {
        let Role::Leader(leader) = &self.role else { return };
        let Some(held) = leader.pending.as_ref().filter(|it| !it.is_proposed()) else { return };
        let follower = leader.followers.iter().find(|it| it.node == held.change.node);
        let has_visible = follower.is_some_and(|it| it.received >= leader.visible);
        let has_stalled = follower.is_none_or(|it| self.is_lagging(it, now));
        let Role::Leader(leader) = &mut self.role else { return };
        if has_stalled {
            leader.pending = None;
        } else if has_visible && let Some(held) = &mut leader.pending {
            held.propose(now, fx);
        }
    }

    /// Returns whether a follower may join the ISR. Rule R10: its current incarnation has reported,
    /// in this epoch, that it has fsynced every committed entry and the epoch's first entry. It
    /// must also hold every message that is still queued.
    fn may_join(&self, leader: &Leader, follower: &Progress, now: Timestamp) -> bool {
        if Bug::JoinsUnconditionally.is_planted() {
            return true;
        }
        // It would be evicted again at once, or it was declined recently.
        if self.is_lagging(follower, now) || follower.not_before.is_some() {
            return false;
        }
        // A slow follower would set the pace again, which is better only than having no majority.
        if follower.rejoin_at().is_some() && self.assignment.iter().any(|it| it.has_quorum()) {
            return false;
        }
        let short = Bug::JoinsWithoutEpochStart.is_planted();
        let required = if short { self.commit } else { self.final_upto().max(leader.start) };
        follower.incarnation.is_some()
            && follower.durable >= required
            && self.manual_sync.is_complete(follower.lacks_upto)
            && follower.is_streaming()
    }

    /// Advances the visible and commit indexes, and proposes to remove a slow follower or to add
    /// one that has caught up.
    pub(super) fn advance(&mut self, now: Timestamp, fx: &mut Effects) {
        if !self.is_active() {
            return;
        }
        self.review_held_addition(now, fx);
        if let Some((visible, commit)) = self.isr_watermarks() {
            if self.assignment.as_ref().is_some_and(|assignment| assignment.has_quorum()) {
                self.advance_visible(visible, fx);
                self.commit_upto(commit, now, fx);
            } else {
                self.advance_final(commit, fx);
            }
        }
        self.remove_slow_follower(now, fx);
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

    fn remove_slow_follower(&mut self, now: Timestamp, fx: &mut Effects) {
        if let (Role::Leader(leader), Some(assignment)) = (&mut self.role, &self.assignment)
            && let Some(node) = leader.measure_pace(assignment, &self.log, now)
            && leader.pending.is_none()
            && let Some(pace) = leader.follower(node).and_then(|follower| follower.pace.as_mut())
        {
            pace.on_removal(now);
            self.propose_isr_change(node, false, now, fx);
        }
    }

    /// Returns whether this leader has removed a follower from the ISR for being slow, or has
    /// proposed that. A follower that makes no progress at all is not slow but stalled.
    #[must_use]
    pub fn is_slow(&self, node: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.followers.iter().any(|follower| follower.node == node && follower.is_slow())
    }

    /// Returns the indexes that all counted replicas have received and fsynced. Returns `None` if
    /// this replica is not an in-sync leader.
    fn isr_watermarks(&self) -> Option<(OpIndex, OpIndex)> {
        let (Role::Leader(leader), Some(assignment)) = (&self.role, &self.assignment) else {
            return None;
        };
        if !assignment.is_in_sync(self.node) {
            return None;
        }
        let early = Bug::AcksBeforeSynced.is_planted();
        let end = self.log.end().index;
        let own = if early { end } else { self.log.durable() };
        let mut visible = end;
        let mut commit = own;
        for follower in &leader.followers {
            if self.is_counted(leader, assignment, follower.node)
                && !Bug::ConfirmsAlone.is_planted()
            {
                visible = visible.min(follower.received);
                commit = commit.min(follower.durable);
            }
        }
        Some((visible, commit))
    }

    /// Returns whether commits wait for a follower: from when its addition is proposed (rule R8)
    /// until its removal is committed (rule R9).
    fn is_counted(&self, leader: &Leader, assignment: &QueueAssignment, node: NodeId) -> bool {
        let requested = leader.pending.as_ref().map(|pending| pending.change);
        let requested = requested.filter(|change| change.node == node);
        match requested {
            Some(adds) if adds.in_sync => !Bug::IgnoresAdditions.is_planted(),
            Some(_) if Bug::ShrinksBeforeAgreed.is_planted() => false,
            _ => assignment.is_in_sync(node),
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

    /// Returns the index up to which no later leader can truncate the log, so that it may be
    /// checkpointed. This is normally the commit index. For a quorum queue without a majority it is
    /// the index that the whole ISR has fsynced, because the follower that restores the majority
    /// may need a checkpoint first. It does not advance while a replica is electable (rule R15).
    #[must_use]
    pub fn final_upto(&self) -> OpIndex {
        let Role::Leader(leader) = &self.role else { return self.commit };
        self.commit.max(leader.final_upto)
    }

    fn advance_final(&mut self, upto: OpIndex, fx: &mut Effects) {
        let has_electable = self.assignment.iter().any(|it| it.electable().next().is_some());
        if let Role::Leader(leader) = &mut self.role
            && upto > leader.final_upto
            && (!has_electable || Regression::FinalizesPastElectable.is_planted())
        {
            leader.final_upto = upto;
            fx.happened.push(ReplicaEvent::Final);
        }
    }

    fn commit_upto(&mut self, commit: OpIndex, now: Timestamp, fx: &mut Effects) {
        if commit <= self.commit {
            return;
        }
        let mut bytes = 0;
        for entry in self.log.committing(self.commit, commit) {
            bytes += entry.byte_len();
            self.producers.commit(entry);
            if let Payload::Op(op) = &entry.payload
                && let Some(origin) = op.origin
            {
                fx.confirm(origin);
            }
        }
        self.commit = commit;
        fx.happened.push(ReplicaEvent::Committed(commit));
        if bytes >= ANNOUNCED_COMMIT_BYTES {
            let header = self.header();
            let Role::Leader(leader) = &mut self.role else { unreachable!("only it commits") };
            for follower in leader.followers.iter_mut().filter(|it| it.durable >= commit) {
                follower.send_empty(header, &self.log, now, fx);
            }
        }
    }

    /// Returns the latest assignment that this replica has seen.
    #[must_use]
    pub fn assignment(&self) -> Option<&Arc<QueueAssignment>> {
        self.assignment.as_ref()
    }

    /// Returns the config version of that assignment.
    #[must_use]
    pub fn config_version(&self) -> Option<ConfigVersion> {
        self.assignment.as_ref().map(|assignment| assignment.cfg)
    }
}
