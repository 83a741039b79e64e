//! What a leader knows of one of its mirrors, and what it sends it next.

use super::effects::{Effects, NextPart, SnapshotRead};
use super::log::OpLog;
use super::messages::{
    Ack, Append, Conflict, ReplicaMessage, RetainedPositions, SnapshotAck, SnapshotPart,
};
use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use leveret_engine::{OpIndex, QueueId, Timestamp};
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of entries in one message, at most, but for its last entry: a frame that is not too large for the peer, and
/// another queue's turn after it.
pub const APPEND_BYTES_MAX: usize = 256 << 10;

/// Entries that are on their way to one mirror of one queue, at most: about what a disk takes in the time that an answer
/// needs.
pub const WINDOW_ENTRIES_MAX: u64 = 1024;

/// Bytes of them, or of parts of a copy, after which none follows: one connection serves all queues.
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// How long a leader waits for an answer before it sends again, in milliseconds. A message is lost only with its
/// connection, so this is long.
pub const RESEND_AFTER_MS: u64 = 500;

/// Bytes of parts of a copy for which it waits a millisecond longer: what a slow network takes, and the disk behind it.
const PART_BYTES_PER_MS: usize = 8 << 10;

/// One mirror, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Progress {
    pub(super) node: NodeId,
    pub(super) rid: ReplicaId,
    /// The start of its node that has answered in this epoch.
    pub(super) incarnation: Option<Incarnation>,
    /// What it has received, as it has said in this epoch.
    pub(super) received: OpIndex,
    /// What it has on disk, as it has said in this epoch.
    pub(super) durable: OpIndex,
    /// What its copy does not go back to.
    pub(super) lacks_upto: OpIndex,
    /// When it last got further, or had nothing to do.
    pub(super) progress_at: Timestamp,
    /// Until when it is not asked for again, since it was not taken in.
    pub(super) not_before: Option<Timestamp>,
    pub(super) sent_at: Timestamp,
    /// What it knows to be committed, as it has said in this epoch.
    commit: OpIndex,
    flow: Flow,
    /// What belongs to the state that is copied, if one is.
    snapshot: Option<Box<SnapshotProgress>>,
}

/// What belongs to a state that is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SnapshotProgress {
    /// The publishes of each session in it, as [`Numbers::written`](super::Numbers::written) has them.
    sessions: Vec<(ProducerId, u64)>,
    /// What of it the mirror need not be sent.
    has: RetainedPositions,
    /// The part that was asked for last: it is being made, or was sent.
    requested: u32,
    /// The parts before this one were sent.
    sent: u32,
    /// The parts that are on their way with their bytes, and the sum of these.
    parts: VecDeque<(u32, usize)>,
    bytes_in_flight: usize,
    /// Whether the next one is to be asked for as soon as there is room.
    continues: bool,
}

/// How a mirror is supplied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Flow {
    /// The leader asks which entry both have; one question at a time.
    Probe { prev: OpIndex, requested: bool },
    /// Everything before `next` was sent, and so many bytes of it are on their way.
    Stream { next: OpIndex, bytes_in_flight: usize },
    /// The log does not go back as far: the state at an entry is copied. The mirror has the parts before `part`.
    Snapshot { at: Position, part: u32 },
}

impl Flow {
    /// The state that is copied, if one is.
    fn snapshot_position(self) -> Option<Position> {
        if let Self::Snapshot { at, .. } = self { Some(at) } else { None }
    }
}

/// What is the same in all messages of a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderHeader {
    pub(super) queue: QueueId,
    pub(super) epoch: Epoch,
    pub(super) leader: NodeId,
    pub(super) cfg: ConfigVersion,
    pub(super) commit: OpIndex,
}

/// A part of a copy that was made.
#[derive(Clone, Debug)]
pub(super) struct PreparedPart {
    pub(super) at: Position,
    pub(super) part: u32,
    pub(super) follows: NextPart,
    pub(super) natural: bool,
    pub(super) state: Arc<[u8]>,
}

impl Progress {
    /// A mirror of which nothing is known but that it may have what was there before the epoch.
    pub(super) fn new(node: NodeId, rid: ReplicaId, before: OpIndex, now: Timestamp) -> Self {
        Self {
            node,
            rid,
            incarnation: None,
            received: OpIndex(0),
            durable: OpIndex(0),
            lacks_upto: OpIndex(0),
            progress_at: now,
            not_before: None,
            sent_at: now,
            commit: OpIndex(0),
            flow: Flow::Probe { prev: before, requested: false },
            snapshot: None,
        }
    }

    /// Nothing is known of it any more, nor of a copy that was under way.
    pub(super) fn reset(&mut self, now: Timestamp) {
        *self = Self::new(self.node, self.rid, OpIndex(0), now);
    }

    /// Whether it is sent entries, since it has said how far it is: otherwise it may be another process by now, or one that
    /// has lost its disk.
    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.flow, Flow::Stream { .. })
    }

    /// Whether it has everything on disk and knows what is committed, and has said so since it is connected.
    pub(super) fn is_caught_up(&self, log: &OpLog, commit: OpIndex) -> bool {
        self.is_streaming() && self.durable >= log.end().index && self.commit >= commit
    }

    /// Sends what there is to send. False: what it would have to be sent is not in the log any more, so that it needs a
    /// copy.
    #[must_use]
    pub(super) fn send(
        &mut self,
        header: LeaderHeader,
        log: &OpLog,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        match self.flow {
            Flow::Snapshot { .. } | Flow::Probe { requested: true, .. } => true,
            Flow::Probe { prev, .. } => {
                self.flow = Flow::Probe { prev, requested: true };
                self.append(header, log, prev, now, fx).is_some()
            }
            Flow::Stream { mut next, mut bytes_in_flight } => {
                while next <= log.end().index
                    && next.0 <= self.received.0 + WINDOW_ENTRIES_MAX
                    && bytes_in_flight < WINDOW_BYTES_MAX
                {
                    let prev = OpIndex(next.0 - 1);
                    let Some(n) = self.append(header, log, prev, now, fx) else { return false };
                    bytes_in_flight += log.bytes_between(prev, OpIndex(prev.0 + n));
                    next.0 += n;
                }
                self.flow = Flow::Stream { next, bytes_in_flight };
                true
            }
        }
    }

    /// Sends the entries after `prev`, and says how many; `None` if the log does not go back there.
    fn append(
        &mut self,
        header: LeaderHeader,
        log: &OpLog,
        prev: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<u64> {
        let before = Position { epoch: log.epoch_at(prev)?, index: prev };
        let mut entries = log.slice(OpIndex(prev.0 + 1), APPEND_BYTES_MAX);
        if matches!(self.flow, Flow::Probe { .. }) {
            // One that takes long may be on its way still: the answer comes after it, and says whether it is needed again.
            entries.retain(|entry| entry.byte_len() <= APPEND_BYTES_MAX);
        }
        let n = entries.len() as u64;
        let LeaderHeader { queue, epoch, leader, commit, .. } = header;
        let rid = self.rid;
        self.sent_at = now;
        let append = Append { queue, rid, epoch, leader, prev: before, entries, commit };
        fx.sends.push((self.node, ReplicaMessage::Append(append)));
        Some(n)
    }

    /// Takes what the mirror says of itself. Rule R7: not what an earlier start of its node has said. False: it says
    /// nothing that counts.
    pub(super) fn on_ack(&mut self, ack: &Ack, log: &OpLog, now: Timestamp) -> bool {
        let known = self.incarnation.unwrap_or_default();
        if ack.rid != self.rid || ack.incarnation < known {
            return false;
        }
        if ack.incarnation > known {
            self.incarnation = Some(ack.incarnation);
            (self.received, self.durable) = (ack.received, ack.durable);
            self.progress_at = now;
            self.flow = Flow::Stream { next: OpIndex(ack.received.0 + 1), bytes_in_flight: 0 };
        }
        if ack.lacks_upto != self.lacks_upto {
            // A copy has taken the place of its log, which may have gone further.
            (self.received, self.durable) = (ack.received, ack.durable);
            self.progress_at = now;
        }
        let before = self.received;
        if ack.received > self.received || ack.durable > self.durable {
            self.received = self.received.max(ack.received);
            self.durable = self.durable.max(ack.durable);
            self.progress_at = now;
        }
        (self.lacks_upto, self.commit) = (ack.lacks_upto, ack.commit);
        let after = OpIndex(self.received.0 + 1);
        self.flow = match self.flow {
            Flow::Snapshot { at, .. } if ack.received < at.index => self.flow,
            Flow::Stream { next, bytes_in_flight } if next > after => {
                let arrived = log.bytes_between(before, self.received);
                Flow::Stream { next, bytes_in_flight: bytes_in_flight.saturating_sub(arrived) }
            }
            _ => Flow::Stream { next: after, bytes_in_flight: 0 },
        };
        if self.snapshot_index().is_none() {
            self.snapshot = None;
        }
        true
    }

    /// The mirror lacks what comes before: the leader goes back to where both may agree.
    pub(super) fn on_conflict(&mut self, conflict: &Conflict, log: &OpLog) -> bool {
        if conflict.rid != self.rid {
            return false;
        }
        match self.flow {
            Flow::Probe { prev, requested: true } if prev == conflict.prev.index => {
                let ours = log.end_of(conflict.end.epoch).index;
                let both = conflict.end.index.min(ours).min(OpIndex(prev.0.saturating_sub(1)));
                self.flow = Flow::Probe { prev: both, requested: false };
                true
            }
            // Something was lost on the way.
            Flow::Stream { next, .. } if (self.received..next).contains(&conflict.prev.index) => {
                self.rewind();
                true
            }
            _ => false,
        }
    }

    /// The connection is new, or an answer is overdue: what was sent may be lost.
    pub(super) fn rewind(&mut self) {
        self.flow = match self.flow {
            Flow::Probe { prev, .. } => Flow::Probe { prev, requested: false },
            Flow::Stream { .. } => Flow::Probe { prev: self.received, requested: false },
            copy @ Flow::Snapshot { .. } => copy,
        };
    }

    /// Begins to copy the state after `at`, which has these publishes.
    pub(super) fn begin_snapshot(
        &mut self,
        at: Position,
        sessions: Vec<(ProducerId, u64)>,
        now: Timestamp,
    ) {
        self.flow = Flow::Snapshot { at, part: 0 };
        self.snapshot =
            Some(Box::new(SnapshotProgress { sessions, ..SnapshotProgress::default() }));
        (self.sent_at, self.progress_at) = (now, now);
    }

    /// Asks for the first part that the mirror lacks.
    pub(super) fn request_part(&mut self, now: Timestamp, fx: &mut Effects) {
        if let (Flow::Snapshot { at, part }, Some(snapshot)) = (self.flow, &mut self.snapshot) {
            self.sent_at = now;
            (snapshot.requested, snapshot.bytes_in_flight, snapshot.continues) = (part, 0, false);
            snapshot.parts.clear();
            if part == 0 {
                // What has arrived is to be said anew, since the others depend on what the mirror has.
                snapshot.sent = 0;
            }
            fx.supplies.push(SnapshotRead { node: self.node, at, part, has: snapshot.has.clone() });
        }
    }

    /// Sends a part of the copy, if it is the one that was asked for, and asks for the next unless enough is on its way.
    pub(super) fn send_part(
        &mut self,
        header: LeaderHeader,
        prepared: PreparedPart,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let PreparedPart { at, part, follows, natural, state } = prepared;
        let Some(snapshot) = &mut self.snapshot else { return };
        if self.flow.snapshot_position() != Some(at) || snapshot.requested != part {
            return;
        }
        self.sent_at = now;
        snapshot.sent = snapshot.sent.max(part + 1);
        snapshot.parts.push_back((part, state.len()));
        snapshot.bytes_in_flight += state.len();
        // What has to be in the others is known when the first has arrived.
        snapshot.continues = part > 0 && follows == NextPart::AtOnce;
        let LeaderHeader { queue, epoch, leader, cfg, .. } = header;
        let (rid, last) = (self.rid, follows == NextPart::Nothing);
        // Of later publishes the entries tell, which follow.
        let sessions = if last { snapshot.sessions.clone() } else { Vec::new() };
        let part = SnapshotPart {
            queue,
            rid,
            epoch,
            leader,
            cfg,
            at,
            part,
            last,
            natural,
            sessions,
            state,
        };
        fx.sends.push((self.node, ReplicaMessage::Part(part)));
        self.request_next_part(fx);
    }

    /// Asks for the part behind those that are on their way, unless they are enough.
    fn request_next_part(&mut self, fx: &mut Effects) {
        if let (Flow::Snapshot { at, .. }, Some(snapshot)) = (self.flow, &mut self.snapshot)
            && snapshot.bytes_in_flight < WINDOW_BYTES_MAX
            && std::mem::take(&mut snapshot.continues)
        {
            snapshot.requested += 1;
            let (part, has) = (snapshot.requested, snapshot.has.clone());
            fx.supplies.push(SnapshotRead { node: self.node, at, part, has });
        }
    }

    /// Parts have arrived. Asks for the next if that makes room, or for an earlier one if the mirror begins again.
    pub(super) fn on_snapshot_ack(&mut self, ack: &SnapshotAck, now: Timestamp, fx: &mut Effects) {
        let (Flow::Snapshot { at, part }, Some(snapshot)) = (&mut self.flow, &mut self.snapshot)
        else {
            return;
        };
        if ack.rid != self.rid || ack.at != *at || ack.next > snapshot.sent {
            return;
        }
        let before = std::mem::replace(part, ack.next);
        while let Some((_, bytes)) = snapshot.parts.pop_front_if(|(part, _)| *part < ack.next) {
            snapshot.bytes_in_flight -= bytes;
        }
        if ack.next == 1 {
            snapshot.has.clone_from(&ack.has);
        }
        (self.sent_at, self.progress_at) = (now, now);
        if ack.next < before || ack.next > snapshot.requested {
            self.request_part(now, fx);
        } else {
            self.request_next_part(fx);
        }
    }

    /// The state that is being copied: the log behind it must stay.
    pub(super) fn snapshot_index(&self) -> Option<OpIndex> {
        self.flow.snapshot_position().map(|at| at.index)
    }

    /// Bytes of that state that are on their way.
    pub(super) fn snapshot_bytes_in_flight(&self) -> usize {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes_in_flight)
    }

    /// When it is time to look after it again.
    pub(super) fn resend_at(&self) -> Timestamp {
        let longer = self.snapshot_bytes_in_flight() / PART_BYTES_PER_MS;
        self.sent_at.plus(RESEND_AFTER_MS + longer as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::log::{Entry, OpBytes, Payload};
    use super::*;

    #[test]
    fn a_large_part_of_a_copy_is_given_the_time_that_it_needs() {
        let (now, at) = (Timestamp(1_000), Position::default());
        let (queue, epoch, leader) = (QueueId(1), Epoch(1), NodeId(1));
        let header =
            LeaderHeader { queue, epoch, leader, cfg: ConfigVersion(1), commit: OpIndex(0) };
        let mut follower = Progress::new(NodeId(2), ReplicaId(2), OpIndex(0), now);
        follower.begin_snapshot(at, Vec::new(), now);
        let state = vec![0; 8 << 20].into();
        let prepared =
            PreparedPart { at, part: 0, follows: NextPart::AtOnce, natural: false, state };
        follower.send_part(header, prepared, now, &mut Effects::default());
        assert_eq!(follower.resend_at(), now.plus(RESEND_AFTER_MS + 1024));
        let (node, rid) = (NodeId(2), ReplicaId(2));
        let ack = SnapshotAck { queue, node, rid, epoch, at, next: 1, has: Vec::new() };
        let mut fx = Effects::default();
        follower.on_snapshot_ack(&ack, now, &mut fx);
        assert!(matches!(fx.supplies[..], [SnapshotRead { part: 1, .. }]));
        assert_eq!(follower.resend_at(), now.plus(RESEND_AFTER_MS));
    }

    #[test]
    fn parts_of_a_copy_follow_each_other_until_enough_is_on_its_way() {
        let (now, at, has) = (Timestamp(1_000), Position::default(), vec![(0, 7)]);
        let (queue, node, rid, epoch) = (QueueId(1), NodeId(2), ReplicaId(2), Epoch(1));
        let header = LeaderHeader {
            queue,
            epoch,
            leader: NodeId(1),
            cfg: ConfigVersion(1),
            commit: OpIndex(0),
        };
        let mut follower = Progress::new(node, rid, OpIndex(0), now);
        follower.begin_snapshot(at, Vec::new(), now);
        let mut fx = Effects::default();
        follower.request_part(now, &mut fx);
        let send = |follower: &mut Progress, fx: &mut Effects| {
            let mut sent = Vec::new();
            while let Some(supply) = fx.supplies.pop() {
                let (part, state) = (supply.part, vec![0; WINDOW_BYTES_MAX / 3].into());
                assert!(part == 0 || supply.has == has);
                let follows = if part == 6 { NextPart::Nothing } else { NextPart::AtOnce };
                let prepared = PreparedPart { at, part, follows, natural: false, state };
                follower.send_part(header, prepared, now, fx);
                sent.push(part);
            }
            sent
        };
        let ack = |next| SnapshotAck { queue, node, rid, epoch, at, next, has: has.clone() };
        let arrives = |follower: &mut Progress, next| {
            let mut fx = Effects::default();
            follower.on_snapshot_ack(&ack(next), now, &mut fx);
            send(follower, &mut fx)
        };
        assert_eq!(send(&mut follower, &mut fx), [0]);
        assert_eq!(arrives(&mut follower, 1), [1, 2, 3, 4]);
        // What was never sent cannot have arrived.
        assert!(arrives(&mut follower, 6).is_empty());
        assert_eq!(arrives(&mut follower, 2), [5]);
        assert_eq!(arrives(&mut follower, 5), [6]);
        // It has lost what it had.
        assert_eq!(arrives(&mut follower, 0), [0]);
    }

    #[test]
    fn large_entries_wait_until_others_have_arrived() {
        let (now, queue, epoch) = (Timestamp(1_000), QueueId(1), Epoch(1));
        let bytes: Arc<[u8]> = vec![0; WINDOW_BYTES_MAX / 4].into();
        let op = OpBytes { origin: None, bytes };
        let entry = Entry { epoch, payload: Payload::Op(op) };
        let log = OpLog::recovered(Position::default(), vec![entry; 20]);
        let (node, rid, none) = (NodeId(2), ReplicaId(2), OpIndex(0));
        let mut follower = Progress::new(node, rid, none, now);
        let mut sent_after = |received| {
            let (incarnation, received) = (Incarnation(1), OpIndex(received));
            let (durable, lacks_upto, commit) = (received, none, none);
            let ack =
                Ack { queue, node, incarnation, rid, epoch, received, durable, lacks_upto, commit };
            assert!(follower.on_ack(&ack, &log, now));
            let (mut fx, leader) = (Effects::default(), NodeId(1));
            assert!(follower.send(
                LeaderHeader { queue, epoch, leader, cfg: ConfigVersion(1), commit },
                &log,
                now,
                &mut fx
            ));
            fx.sends.len()
        };
        assert_eq!([0, 0, 1, 4].map(&mut sent_after), [4, 0, 1, 3]);
    }
}
