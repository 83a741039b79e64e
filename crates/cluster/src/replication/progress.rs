//! The leader's view of one follower's progress, and flow control for the entries and snapshot
//! parts sent to it.

use super::effects::{Effects, NextPart, SnapshotRead};
use super::log::{Entry, OpLog};
use super::messages::{
    Ack, Append, Conflict, ReplicaMessage, RetainedPositions, SnapshotAck, SnapshotPart,
};
use super::pace::Pace;
use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::limits::Limits;
use crate::rare::Rare;
use leveret_model::{OpIndex, QueueId, Timestamp};
use std::collections::VecDeque;
use std::sync::Arc;

/// The most entry bytes in one message, unless a single entry is larger. This bounds the frame size
/// and lets other queues share the connection.
pub const APPEND_BYTES_MAX: usize = Limits::DEFAULT.append_bytes;

/// The most unacknowledged entries per follower and queue: roughly what a disk writes in one round
/// trip.
pub const WINDOW_ENTRIES_MAX: u64 = Limits::DEFAULT.follower_window_entries;

/// The leader's resend timeout, in milliseconds. It is long because messages are lost only when a
/// connection breaks.
pub const RESEND_AFTER_MS: u64 = 500;

/// The most times that the resend timeout doubles while nothing is answered. With many queues the
/// answers can take seconds, and resends at a fixed rate would delay them further.
const BACKOFF_DOUBLINGS_MAX: u8 = 3;

/// How long a follower may be behind without progress before the leader proposes to remove it from
/// the ISR, in milliseconds. Confirms stall for that long.
pub const ISR_LAG_MS: u64 = 2_000;

/// A resend timeout that doubles each time it expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backoff(u8);

impl Backoff {
    pub(super) fn timeout_ms(self) -> u64 {
        RESEND_AFTER_MS << self.0
    }

    pub(super) fn double(&mut self) {
        self.0 = (self.0 + 1).min(BACKOFF_DOUBLINGS_MAX);
    }
}

/// The resend timeout grows by one millisecond per this many snapshot bytes in flight, to allow for
/// a slow network and disk.
const PART_BYTES_PER_MS: usize = 512;

/// The most entry bytes that are sent again on a mere timeout. On a slow connection the originals
/// are still on their way, and repeating more would fill it with duplicates.
const RESEND_BYTES_MAX: usize = 4 << 10;

/// The divisor of the byte window for a follower that has left the ISR for being slow. Its backlog
/// keeps the connection full, and all other frames to its node wait behind the window.
const SLOW_WINDOW_DIVISOR: usize = 8;

/// The leader's state for one follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Progress {
    pub(super) node: NodeId,
    pub(super) rid: ReplicaId,
    /// The follower's incarnation that has responded in this epoch.
    pub(super) incarnation: Option<Incarnation>,
    /// The last index that it has acknowledged as received in this epoch.
    pub(super) received: OpIndex,
    /// The last index that it has acknowledged as fsynced in this epoch.
    pub(super) durable: OpIndex,
    /// With manual sync, the index up to which it lacks the queue's history.
    pub(super) lacks_upto: OpIndex,
    /// When it last made progress or was idle.
    pub(super) progress_at: Timestamp,
    /// The time up to which a [backlog](super::backlog) of its node explains its lack of progress.
    pub(super) excused_until: Timestamp,
    /// The earliest time to propose it for the ISR again, after it was declined.
    pub(super) not_before: Option<Timestamp>,
    /// The earliest time to propose its release, after it has become or stayed electable.
    pub(super) release_after: Option<Timestamp>,
    pub(super) sent_at: Timestamp,
    /// The earliest time to resend, while a backlog of its node explains the missing response.
    pub(super) resend_after: Timestamp,
    /// Reset by every response and by a new connection.
    pub(super) backoff: Backoff,
    /// Its speed against the majority; only for a quorum queue or stream.
    pub(super) pace: Option<Box<Pace>>,
    /// The commit index that it has reported in this epoch.
    commit: OpIndex,
    flow: Flow,
    /// The state of the snapshot transfer, if there is one.
    snapshot: Option<Box<SnapshotProgress>>,
}

/// The state of a snapshot transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SnapshotProgress {
    /// The snapshot's producer state, in the form of
    /// [`PublishSet::flatten`](super::PublishSet::flatten).
    sessions: Vec<(ProducerId, u64)>,
    /// The messages that the follower already has.
    has: RetainedPositions,
    /// The last requested part, which is being read or has been sent.
    requested: u32,
    /// The parts before this one have been sent.
    sent: u32,
    /// The number and size of each part in flight.
    parts: VecDeque<(u32, usize)>,
    bytes_in_flight: usize,
    /// Whether to request the next part as soon as the window has room.
    continues: bool,
}

/// The replication mode of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Flow {
    /// The leader searches for the last common entry, one probe at a time.
    Probe { prev: OpIndex, requested: bool },
    /// The leader pipelines entries. Everything before `next` has been sent.
    Stream { next: OpIndex, bytes_in_flight: usize },
    /// The follower needs compacted entries, so it gets the snapshot at `at`. It has acknowledged
    /// the parts before `part`.
    Snapshot { at: Position, part: u32 },
}

impl Flow {
    /// Returns the position of the snapshot that is being sent, if any.
    fn snapshot_position(self) -> Option<Position> {
        if let Self::Snapshot { at, .. } = self { Some(at) } else { None }
    }
}

/// The fields that are common to a leader's messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderHeader {
    pub(super) queue: QueueId,
    pub(super) epoch: Epoch,
    pub(super) leader: NodeId,
    pub(super) cfg: ConfigVersion,
    pub(super) commit: OpIndex,
}

/// A snapshot part that has been read and is ready to send.
#[derive(Clone, Debug)]
pub(super) struct PreparedPart {
    pub(super) at: Position,
    pub(super) part: u32,
    pub(super) next_part: NextPart,
    pub(super) natural: bool,
    pub(super) state: Arc<[u8]>,
}

impl Progress {
    /// Creates the state of an unknown follower. Probing starts at `before`, the last entry of the
    /// previous epoch.
    pub(super) fn new(node: NodeId, rid: ReplicaId, before: OpIndex, now: Timestamp) -> Self {
        Self {
            node,
            rid,
            incarnation: None,
            received: OpIndex(0),
            durable: OpIndex(0),
            lacks_upto: OpIndex(0),
            progress_at: now,
            excused_until: Timestamp(0),
            not_before: None,
            release_after: None,
            sent_at: now,
            resend_after: Timestamp(0),
            backoff: Backoff::default(),
            pace: None,
            commit: OpIndex(0),
            flow: Flow::Probe { prev: before, requested: false },
            snapshot: None,
        }
    }

    /// Forgets the follower's progress and any snapshot transfer.
    pub(super) fn reset(&mut self, now: Timestamp) {
        *self = Self::new(self.node, self.rid, OpIndex(0), now);
    }

    /// Returns whether the follower has reported its position and is being sent entries. Otherwise
    /// it may have restarted or lost its disk.
    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.flow, Flow::Stream { .. })
    }

    /// Returns whether the follower has reported, on the current connection, that it has fsynced
    /// the whole log and knows the commit index.
    pub(super) fn is_caught_up(&self, log: &OpLog, commit: OpIndex) -> bool {
        self.is_streaming() && self.durable >= log.end().index && self.commit >= commit
    }

    /// Returns when the follower counts as stalled, if it stays behind without progress.
    pub(super) fn stalled_at(&self) -> Timestamp {
        self.progress_at.max(self.excused_until).plus(ISR_LAG_MS)
    }

    /// Returns whether the follower is out of the ISR for being slow, or about to be.
    pub(super) fn is_slow(&self) -> bool {
        self.pace.as_ref().is_some_and(|pace| pace.is_removed())
    }

    /// Returns the time before which a slow follower should not rejoin the ISR.
    pub(super) fn rejoin_at(&self) -> Option<Timestamp> {
        self.pace.as_ref()?.rejoin_at()
    }

    fn window_bytes(&self) -> usize {
        let divisor = if self.is_slow() { SLOW_WINDOW_DIVISOR } else { 1 };
        Limits::get().follower_window_bytes.div_ceil(divisor)
    }

    /// Sends as many entries as the window allows. Returns `false` if the follower needs compacted
    /// entries, and so a snapshot.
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
                    && next.0 <= self.received.0 + Limits::get().follower_window_entries
                    && bytes_in_flight < self.window_bytes()
                {
                    let prev = OpIndex(next.0 - 1);
                    let Some(n) = self.append(header, log, prev, now, fx) else { return false };
                    bytes_in_flight += log.bytes_between(prev, OpIndex(prev.0 + n));
                    next.0 += n;
                }
                if next <= log.end().index {
                    Rare::FollowerWindowFull.reached();
                }
                self.flow = Flow::Stream { next, bytes_in_flight };
                true
            }
        }
    }

    /// Sends one message with the entries after `prev`, and returns their number. Returns `None` if
    /// `prev` has been compacted.
    fn append(
        &mut self,
        header: LeaderHeader,
        log: &OpLog,
        prev: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<u64> {
        let before = Position { epoch: log.epoch_at(prev)?, index: prev };
        let first = OpIndex(prev.0 + 1);
        let bytes_max = Limits::get().append_bytes;
        let entries = if matches!(self.flow, Flow::Probe { .. }) {
            // Probes omit large entries. The original may still be in flight, and the probe's
            // response shows whether to resend it.
            let mut entries = log.slice(first, bytes_max.min(RESEND_BYTES_MAX));
            entries.retain(|entry| entry.byte_len() <= RESEND_BYTES_MAX);
            entries
        } else {
            log.slice(first, bytes_max)
        };
        let n = entries.len() as u64;
        self.send_append(header, before, entries, now, fx);
        Some(n)
    }

    fn send_append(
        &mut self,
        header: LeaderHeader,
        prev: Position,
        entries: Vec<Entry>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let LeaderHeader { queue, epoch, leader, commit, .. } = header;
        let rid = self.rid;
        self.sent_at = now;
        let append = Append { queue, rid, epoch, leader, prev, entries, commit };
        fx.sends.push((self.node, ReplicaMessage::Append(append)));
    }

    /// Handles a timeout with many bytes in flight: sends an empty message behind them, which the
    /// follower rejects if any were lost. Returns `false` if the leader must rewind instead.
    pub(super) fn check_for_loss(
        &mut self,
        header: LeaderHeader,
        log: &OpLog,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let Flow::Stream { bytes_in_flight, .. } = self.flow else { return false };
        bytes_in_flight > RESEND_BYTES_MAX && self.send_empty(header, log, now, fx)
    }

    /// Sends the commit index behind the entries in flight. Returns `false` if the follower is not
    /// streaming, or those entries are compacted.
    pub(super) fn send_empty(
        &mut self,
        header: LeaderHeader,
        log: &OpLog,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let Flow::Stream { next, .. } = self.flow else { return false };
        let index = OpIndex(next.0 - 1);
        let Some(epoch) = log.epoch_at(index) else { return false };
        self.send_append(header, Position { epoch, index }, Vec::new(), now, fx);
        true
    }

    /// Records an ack, and returns `false` if it is ignored. Rule R7: acks from an earlier
    /// incarnation do not count.
    pub(super) fn on_ack(&mut self, ack: &Ack, log: &OpLog, now: Timestamp) -> bool {
        let current = self.incarnation.unwrap_or_default();
        if ack.rid != self.rid || ack.incarnation < current {
            return false;
        }
        self.backoff = Backoff::default();
        if ack.incarnation > current {
            self.incarnation = Some(ack.incarnation);
            (self.received, self.durable) = (ack.received, ack.durable);
            self.progress_at = now;
            self.flow = Flow::Stream { next: OpIndex(ack.received.0 + 1), bytes_in_flight: 0 };
        }
        if ack.lacks_upto != self.lacks_upto {
            // A snapshot has replaced the follower's log, so its indexes may have gone back.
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

    /// Handles a log mismatch by moving the probe back to where the logs may match. Returns `false`
    /// for an outdated response.
    pub(super) fn on_conflict(&mut self, conflict: &Conflict, log: &OpLog) -> bool {
        if conflict.rid != self.rid {
            return false;
        }
        self.backoff = Backoff::default();
        match self.flow {
            Flow::Probe { prev, requested: true } if prev == conflict.prev.index => {
                let ours = log.end_of(conflict.end.epoch).index;
                let both = conflict.end.index.min(ours).min(OpIndex(prev.0.saturating_sub(1)));
                self.flow = Flow::Probe { prev: both, requested: false };
                true
            }
            // A message was lost.
            Flow::Stream { next, .. } if (self.received..next).contains(&conflict.prev.index) => {
                self.rewind();
                true
            }
            _ => false,
        }
    }

    /// Goes back to probing after a reconnect or a timeout, since messages may be lost.
    pub(super) fn rewind(&mut self) {
        self.flow = match self.flow {
            Flow::Probe { prev, .. } => Flow::Probe { prev, requested: false },
            Flow::Stream { .. } => Flow::Probe { prev: self.received, requested: false },
            snapshot @ Flow::Snapshot { .. } => snapshot,
        };
    }

    /// Starts a transfer of the snapshot at `at`, with its producer state.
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

    /// Requests the first part that the follower has not acknowledged.
    pub(super) fn request_part(&mut self, now: Timestamp, fx: &mut Effects) {
        if let (Flow::Snapshot { at, part }, Some(snapshot)) = (self.flow, &mut self.snapshot) {
            self.sent_at = now;
            (snapshot.requested, snapshot.bytes_in_flight, snapshot.continues) = (part, 0, false);
            snapshot.parts.clear();
            if part == 0 {
                // The later parts depend on the follower's response to part 0, so earlier acks no
                // longer count.
                snapshot.sent = 0;
            }
            fx.supplies.push(SnapshotRead { node: self.node, at, part, has: snapshot.has.clone() });
        }
    }

    /// Sends a part if it is the requested one, and requests the next unless the window is full.
    pub(super) fn send_part(
        &mut self,
        header: LeaderHeader,
        prepared: PreparedPart,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let PreparedPart { at, part, next_part, natural, state } = prepared;
        let Some(snapshot) = &mut self.snapshot else { return };
        if self.flow.snapshot_position() != Some(at) || snapshot.requested != part {
            return;
        }
        self.sent_at = now;
        snapshot.sent = snapshot.sent.max(part + 1);
        snapshot.parts.push_back((part, state.len()));
        snapshot.bytes_in_flight += state.len();
        // After part 0, wait for the follower to report the messages that it already has.
        snapshot.continues = part > 0 && next_part == NextPart::AtOnce;
        let LeaderHeader { queue, epoch, leader, cfg, .. } = header;
        let rid = self.rid;
        let last = next_part == NextPart::Nothing;
        // Later publishes reach the follower through the log entries after the snapshot.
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

    /// Requests the next part unless the window is full.
    fn request_next_part(&mut self, fx: &mut Effects) {
        let window_bytes = self.window_bytes();
        if let (Flow::Snapshot { at, .. }, Some(snapshot)) = (self.flow, &mut self.snapshot)
            && snapshot.bytes_in_flight < window_bytes
            && std::mem::take(&mut snapshot.continues)
        {
            snapshot.requested += 1;
            let part = snapshot.requested;
            let has = snapshot.has.clone();
            fx.supplies.push(SnapshotRead { node: self.node, at, part, has });
        }
    }

    /// Records a snapshot ack. Requests the next part if the window has room, or an earlier one if
    /// the follower has started over.
    pub(super) fn on_snapshot_ack(&mut self, ack: &SnapshotAck, now: Timestamp, fx: &mut Effects) {
        let (Flow::Snapshot { at, part }, Some(snapshot)) = (&mut self.flow, &mut self.snapshot)
        else {
            return;
        };
        if ack.rid != self.rid || ack.at != *at || ack.next > snapshot.sent {
            return;
        }
        self.backoff = Backoff::default();
        if ack.next == 1 && *part > 0 && ack.has != snapshot.has {
            // The follower has started over with other messages, so the parts sent do not fit.
            *part = 0;
            return self.request_part(now, fx);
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

    /// Returns the index of the snapshot that is being sent. The log after it must be retained.
    pub(super) fn snapshot_index(&self) -> Option<OpIndex> {
        self.flow.snapshot_position().map(|at| at.index)
    }

    /// Returns whether the follower has responded to the first part of a snapshot.
    pub(super) fn has_accepted_snapshot(&self) -> bool {
        matches!(self.flow, Flow::Snapshot { part: 1.., .. })
    }

    /// Returns whether the first part with data is overdue, because the queue has no checkpoint.
    pub(super) fn awaits_checkpoint(&self, now: Timestamp) -> bool {
        self.has_accepted_snapshot()
            && self.snapshot.as_ref().is_some_and(|snapshot| snapshot.sent <= 1)
            && self.progress_at.plus(RESEND_AFTER_MS) <= now
    }

    /// Returns how many parts of the snapshot the follower has acknowledged.
    pub(super) fn n_parts_acked(&self) -> Option<u32> {
        if let Flow::Snapshot { part, .. } = self.flow { Some(part) } else { None }
    }

    /// Returns the snapshot bytes in flight.
    pub(super) fn snapshot_bytes_in_flight(&self) -> usize {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes_in_flight)
    }

    /// Returns when the resend timeout expires.
    pub(super) fn resend_at(&self) -> Timestamp {
        let extra_ms = self.snapshot_bytes_in_flight() / PART_BYTES_PER_MS;
        self.sent_at.plus(self.backoff.timeout_ms() + extra_ms as u64).max(self.resend_after)
    }
}

#[cfg(test)]
mod tests {
    use super::super::log::{OpBytes, Payload};
    use super::*;

    #[test]
    fn large_snapshot_part_extends_the_resend_timeout() {
        let now = Timestamp(1_000);
        let at = Position::default();
        let (queue, epoch, leader) = (QueueId(1), Epoch(1), NodeId(1));
        let header =
            LeaderHeader { queue, epoch, leader, cfg: ConfigVersion(1), commit: OpIndex(0) };
        let mut follower = Progress::new(NodeId(2), ReplicaId(2), OpIndex(0), now);
        follower.begin_snapshot(at, Vec::new(), now);
        let state = vec![0; 1024 * PART_BYTES_PER_MS].into();
        let prepared =
            PreparedPart { at, part: 0, next_part: NextPart::AtOnce, natural: false, state };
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
    fn snapshot_parts_are_pipelined_up_to_the_window() {
        let (now, at, has) = (Timestamp(1_000), Position::default(), vec![(0, 7)]);
        let queue = QueueId(1);
        let node = NodeId(2);
        let rid = ReplicaId(2);
        let epoch = Epoch(1);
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
            while let Some(read) = fx.supplies.pop() {
                let (part, state) =
                    (read.part, vec![0; Limits::get().follower_window_bytes / 3].into());
                assert!(part == 0 || read.has == has);
                let next_part = if part == 6 { NextPart::Nothing } else { NextPart::AtOnce };
                let prepared = PreparedPart { at, part, next_part, natural: false, state };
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
        // An ack for a part that was never sent is ignored.
        assert!(arrives(&mut follower, 6).is_empty());
        assert_eq!(arrives(&mut follower, 2), [5]);
        assert_eq!(arrives(&mut follower, 5), [6]);
        // The follower has lost the parts that it had.
        assert_eq!(arrives(&mut follower, 0), [0]);
    }

    #[test]
    fn snapshot_restarts_if_the_follower_reports_other_messages() {
        let now = Timestamp(1_000);
        let at = Position::default();
        let queue = QueueId(1);
        let node = NodeId(2);
        let rid = ReplicaId(2);
        let epoch = Epoch(1);
        let leader = NodeId(1);
        let cfg = ConfigVersion(1);
        let header = LeaderHeader { queue, epoch, leader, cfg, commit: OpIndex(0) };
        let mut follower = Progress::new(node, rid, OpIndex(0), now);
        follower.begin_snapshot(at, Vec::new(), now);
        // Sends a part if it is due, receives an ack, and returns the resulting request.
        let mut exchange = |part: u32, next: u32, has: RetainedPositions| {
            let next_part = NextPart::OnArrival;
            let mut fx = Effects::default();
            let prepared = PreparedPart { at, part, next_part, natural: false, state: [].into() };
            follower.send_part(header, prepared, now, &mut fx);
            let ack = SnapshotAck { queue, node, rid, epoch, at, next, has };
            follower.on_snapshot_ack(&ack, now, &mut fx);
            fx.supplies.pop().map(|read| (read.part, read.has))
        };
        assert_eq!(exchange(0, 1, vec![(0, 7)]), Some((1, vec![(0, 7)])));
        assert_eq!(exchange(1, 1, vec![(0, 7)]), None);
        assert!(matches!(exchange(1, 1, vec![(0, 3)]), Some((0, _))));
        // The chunk that was cut for the first answer does not count.
        assert_eq!(exchange(0, 2, Vec::new()), None);
        assert_eq!(exchange(0, 1, vec![(0, 3)]), Some((1, vec![(0, 3)])));
    }

    #[test]
    fn large_entries_are_limited_by_the_byte_window() {
        let (now, queue, epoch) = (Timestamp(1_000), QueueId(1), Epoch(1));
        let bytes: Arc<[u8]> = vec![0; Limits::get().follower_window_bytes / 4].into();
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
