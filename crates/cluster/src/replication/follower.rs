//! The follower role: appends the leader's entries in order, installs snapshots, and acknowledges
//! its progress.

use super::candidacy::Candidacy;
use super::effects::{Effects, FatalError, ReplicaEvent, WriteKind};
use super::log::Entry;
use super::messages::{Append, Conflict, ReplicaMessage, SnapshotAck, SnapshotPart, StaleEpoch};
use super::producers::ProducerTable;
use super::replica::{Replica, Role};
use crate::bugs::Bug;
use crate::ids::{Epoch, NodeId, Position, ProducerId, ReplicaId};
use leveret_model::OpIndex;

/// A follower's state in one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Follower {
    /// The leader, as named in its own messages.
    pub(super) leader: Option<NodeId>,
    /// The log matches the leader's up to this index.
    pub(super) matched: OpIndex,
    /// The snapshot that is being received: its position and the next expected part.
    incoming: Option<(Position, u32)>,
    /// Set while this replica is elected, and compares its log with the others (rule R16).
    pub(super) candidacy: Option<Box<Candidacy>>,
}

impl Replica {
    /// Returns whether to accept a leader's message. Rule R1: not before this registered process
    /// has its assignment. Rule R5: not from an epoch below the highest one seen.
    fn accept_leader(
        &mut self,
        rid: ReplicaId,
        epoch: Epoch,
        leader: NodeId,
        fx: &mut Effects,
    ) -> bool {
        if self.assignment.is_none() && !Bug::ActsUnregistered.is_planted() || rid != self.rid {
            return false;
        }
        if epoch < self.promised && !Bug::AcceptsLowerEpochs.is_planted() {
            let stale = StaleEpoch { queue: self.queue, promised: self.promised };
            fx.sends.push((leader, ReplicaMessage::Stale(stale)));
            return false;
        }
        if self.leader_epoch() == Some(epoch) {
            return false;
        }
        if epoch != self.promised {
            self.promise(epoch, fx);
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.leader = Some(leader);
        }
        true
    }

    pub(super) fn on_append(&mut self, append: Append, fx: &mut Effects) {
        let Append { rid, epoch, leader, prev, entries, commit, .. } = append;
        if !self.accept_leader(rid, epoch, leader, fx) {
            return;
        }
        if !self.log_matches(prev) {
            let queue = self.queue;
            let node = self.node;
            let rid = self.rid;
            let end = self.log.end_of(prev.epoch);
            let conflict = Conflict { queue, node, rid, epoch, prev, end };
            return fx.sends.push((leader, ReplicaMessage::Conflict(conflict)));
        }
        let last = OpIndex(prev.index.0 + entries.len() as u64);
        if let Err(fatal) = self.append_entries(prev.index, entries, fx) {
            fx.fatal = Some(fatal);
            return;
        }
        let Role::Follower(follower) = &mut self.role else { return };
        // The leader has given up any snapshot. It must not resume: entries change the messages
        // that this replica has reported, and make its queue drop the chunks received so far.
        follower.incoming = None;
        follower.matched = follower.matched.max(last);
        // A new leader's commit index may be old, so its own epoch must be in the log too.
        self.is_verified |=
            follower.matched >= commit && self.log.epoch_at(follower.matched) == Some(epoch);
        let commit = commit.min(follower.matched);
        self.commit_as_follower(commit, fx);
        self.ack(fx);
    }

    /// Rule R6 (log matching): returns whether the log equals the leader's up to `prev`. Compacted
    /// entries are committed, so they match.
    fn log_matches(&self, prev: Position) -> bool {
        let skips_matching =
            Bug::SkipsLogMatching.is_planted() && prev.index <= self.log.end().index;
        skips_matching || prev.index < self.log.base().index || self.log.has(prev)
    }

    /// Appends the entries after `prev`. Entries that are already present are skipped, and a
    /// conflicting suffix is truncated first.
    fn append_entries(
        &mut self,
        prev: OpIndex,
        entries: Vec<Entry>,
        fx: &mut Effects,
    ) -> Result<(), FatalError> {
        let skips_matching = Bug::SkipsLogMatching.is_planted();
        let indexes = (prev.0 + 1..).map(OpIndex);
        let new = indexes.zip(entries).skip_while(|(index, entry)| {
            *index <= self.log.base().index
                || match self.log.epoch_at(*index) {
                    Some(epoch) => epoch == entry.epoch || skips_matching,
                    None => false,
                }
        });
        let (indexes, new): (Vec<_>, Vec<_>) = new.unzip();
        let Some(first) = indexes.first().copied() else { return Ok(()) };
        if first <= self.log.end().index {
            if first <= self.commit && Bug::planted().is_none() {
                let queue = self.queue;
                let epoch = self.promised;
                return Err(FatalError::CommittedEntryDiffers { queue, epoch, index: first });
            }
            self.log.truncate(first);
            self.write(WriteKind::Truncate { first }, fx);
        }
        for entry in &new {
            self.log.append(entry.clone());
        }
        self.write(WriteKind::Append { first, entries: new }, fx);
        Ok(())
    }

    /// Advances the commit index, so that the queue applies the entries.
    fn commit_as_follower(&mut self, commit: OpIndex, fx: &mut Effects) {
        if commit <= self.commit {
            return;
        }
        for entry in self.log.committing(self.commit, commit) {
            self.producers.commit(entry);
        }
        self.commit = commit;
        fx.happened.push(ReplicaEvent::Committed(commit));
    }

    pub(super) fn on_snapshot_part(&mut self, part: SnapshotPart, fx: &mut Effects) {
        if !self.accept_leader(part.rid, part.epoch, part.leader, fx) {
            return;
        }
        let at = part.at;
        let natural = part.natural;
        let has_position = at.index <= self.commit || self.log.has(at);
        let Role::Follower(follower) = &mut self.role else { return };
        // A snapshot that adds nothing must not replace the log. Acks for that log may still be in
        // flight, and let this follower join the ISR on the strength of it (rule R10).
        if has_position && !self.manual_sync.gains_from(&part) {
            follower.matched = follower.matched.max(at.index);
            follower.incoming = None;
            self.commit_as_follower(at.index, fx);
            return self.ack(fx);
        }
        // A manual-sync part, or a restart from part 0, cancels the snapshot in progress.
        let continues = |next: u32| !natural && (part.part > 0 || next == 1);
        let incoming = follower.incoming.filter(|(of, next)| *of == at && continues(*next));
        let next = incoming.map_or(0, |(_, next)| next);
        if part.part == next {
            follower.incoming = Some((at, next + 1));
            self.manual_sync.on_part(&part);
            let last = part.last.then(|| part.sessions.clone());
            fx.happened.push(ReplicaEvent::Received(part));
            if let Some(sessions) = last {
                return self.install_snapshot(at, &sessions, fx);
            }
        }
        let Role::Follower(follower) = &self.role else { return };
        let next = follower.incoming.map_or(0, |(_, next)| next);
        let queue = self.queue;
        let node = self.node;
        let rid = self.rid;
        let epoch = self.promised;
        let Some(leader) = follower.leader else { return };
        let ack = SnapshotAck { queue, node, rid, epoch, at, next, has: Vec::new() };
        fx.sends.push((leader, ReplicaMessage::PartAck(ack)));
    }

    /// Returns whether a part is the next one of the snapshot that is being received.
    #[doc(hidden)]
    #[must_use]
    pub fn expects_part(&self, part: &SnapshotPart) -> bool {
        let Role::Follower(follower) = &self.role else { return false };
        part.epoch == self.promised && follower.incoming == Some((part.at, part.part))
    }

    /// Returns whether a snapshot is being received.
    #[must_use]
    pub fn is_receiving_snapshot(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.incoming.is_some())
    }

    /// Gives up the snapshot that is being received, and has the leader return to its first part.
    #[doc(hidden)]
    pub fn abandon_snapshot(&mut self, fx: &mut Effects) {
        let Role::Follower(follower) = &mut self.role else { return };
        let Some((at, _)) = follower.incoming.take() else { return };
        let Some(leader) = follower.leader else { return };
        let Self { queue, node, rid, promised: epoch, .. } = *self;
        let ack = SnapshotAck { queue, node, rid, epoch, at, next: 0, has: Vec::new() };
        fx.sends.push((leader, ReplicaMessage::PartAck(ack)));
    }

    /// Replaces the log and the producer state with a complete snapshot.
    fn install_snapshot(&mut self, at: Position, sessions: &[(ProducerId, u64)], fx: &mut Effects) {
        self.log.reset(at);
        self.write(WriteKind::Replace { base: at }, fx);
        self.producers = ProducerTable::restored(sessions);
        if Bug::LosesSessions.is_planted() {
            self.producers = ProducerTable::default();
        }
        self.commit = at.index;
        if let Role::Follower(follower) = &mut self.role {
            follower.matched = at.index;
            follower.incoming = None;
        }
        fx.happened.push(ReplicaEvent::Committed(at.index));
        self.ack(fx);
    }
}
