//! What a leader knows of one of its mirrors, and what it sends it next.

use super::effects::{
    Ack, Append, Conflict, Effects, Follows, Has, Message, Part, PartAck, Supply,
};
use super::ids::{Cfg, Epoch, Incarnation, NodeId, Position, ReplicaId, SessionId};
use super::log::OpLog;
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
pub(super) struct Peer {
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
    copied: Option<Box<Copied>>,
}

/// What belongs to a state that is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Copied {
    /// The publishes of each session in it, as [`Numbers::written`](super::Numbers::written) has them.
    sessions: Vec<(SessionId, u64)>,
    /// What of it the mirror need not be sent.
    has: Has,
    /// The part that was asked for last: it is being made, or was sent.
    asked: u32,
    /// The parts before this one were sent.
    sent: u32,
    /// The parts that are on their way with their bytes, and the sum of these.
    parts: VecDeque<(u32, usize)>,
    under_way: usize,
    /// Whether the next one is to be asked for as soon as there is room.
    goes_on: bool,
}

/// How a mirror is supplied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Flow {
    /// The leader asks which entry both have; one question at a time.
    Probe { prev: OpIndex, asked: bool },
    /// Everything before `next` was sent, and so many bytes of it are on their way.
    Stream { next: OpIndex, under_way: usize },
    /// The log does not go back as far: the state at an entry is copied. The mirror has the parts before `part`.
    Copy { at: Position, part: u32 },
}

impl Flow {
    /// The state that is copied, if one is.
    fn copies(self) -> Option<Position> {
        if let Self::Copy { at, .. } = self { Some(at) } else { None }
    }
}

/// What is the same in all messages of a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voice {
    pub(super) queue: QueueId,
    pub(super) epoch: Epoch,
    pub(super) leader: NodeId,
    pub(super) cfg: Cfg,
    pub(super) commit: OpIndex,
}

/// A part of a copy that was made.
#[derive(Clone, Debug)]
pub(super) struct Made {
    pub(super) at: Position,
    pub(super) part: u32,
    pub(super) follows: Follows,
    pub(super) natural: bool,
    pub(super) state: Arc<[u8]>,
}

impl Peer {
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
            flow: Flow::Probe { prev: before, asked: false },
            copied: None,
        }
    }

    /// Nothing is known of it any more, nor of a copy that was under way.
    pub(super) fn begin_again(&mut self, now: Timestamp) {
        *self = Self::new(self.node, self.rid, OpIndex(0), now);
    }

    /// Whether it is sent entries, since it has said how far it is: otherwise it may be another process by now, or one that
    /// has lost its disk.
    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.flow, Flow::Stream { .. })
    }

    /// Whether it has everything on disk and knows what is committed, and has said so since it is connected.
    pub(super) fn is_level_with(&self, log: &OpLog, commit: OpIndex) -> bool {
        self.is_streaming() && self.durable >= log.end().index && self.commit >= commit
    }

    /// Sends what there is to send. False: what it would have to be sent is not in the log any more, so that it needs a
    /// copy.
    #[must_use]
    pub(super) fn send(
        &mut self,
        voice: Voice,
        log: &OpLog,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        match self.flow {
            Flow::Copy { .. } | Flow::Probe { asked: true, .. } => true,
            Flow::Probe { prev, .. } => {
                self.flow = Flow::Probe { prev, asked: true };
                self.append(voice, log, prev, now, fx).is_some()
            }
            Flow::Stream { mut next, mut under_way } => {
                while next <= log.end().index
                    && next.0 <= self.received.0 + WINDOW_ENTRIES_MAX
                    && under_way < WINDOW_BYTES_MAX
                {
                    let prev = OpIndex(next.0 - 1);
                    let Some(n) = self.append(voice, log, prev, now, fx) else { return false };
                    under_way += log.bytes_between(prev, OpIndex(prev.0 + n));
                    next.0 += n;
                }
                self.flow = Flow::Stream { next, under_way };
                true
            }
        }
    }

    /// Sends the entries after `prev`, and says how many; `None` if the log does not go back there.
    fn append(
        &mut self,
        voice: Voice,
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
        let Voice { queue, epoch, leader, commit, .. } = voice;
        let rid = self.rid;
        self.sent_at = now;
        let append = Append { queue, rid, epoch, leader, prev: before, entries, commit };
        fx.sends.push((self.node, Message::Append(append)));
        Some(n)
    }

    /// Takes what the mirror says of itself. Rule R7: not what an earlier start of its node has said. False: it says
    /// nothing that counts.
    pub(super) fn acked(&mut self, ack: &Ack, log: &OpLog, now: Timestamp) -> bool {
        let known = self.incarnation.unwrap_or_default();
        if ack.rid != self.rid || ack.incarnation < known {
            return false;
        }
        if ack.incarnation > known {
            self.incarnation = Some(ack.incarnation);
            (self.received, self.durable) = (ack.received, ack.durable);
            self.progress_at = now;
            self.flow = Flow::Stream { next: OpIndex(ack.received.0 + 1), under_way: 0 };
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
            Flow::Copy { at, .. } if ack.received < at.index => self.flow,
            Flow::Stream { next, under_way } if next > after => {
                let arrived = log.bytes_between(before, self.received);
                Flow::Stream { next, under_way: under_way.saturating_sub(arrived) }
            }
            _ => Flow::Stream { next: after, under_way: 0 },
        };
        if self.copied_at().is_none() {
            self.copied = None;
        }
        true
    }

    /// The mirror lacks what comes before: the leader goes back to where both may agree.
    pub(super) fn conflicted(&mut self, conflict: &Conflict, log: &OpLog) -> bool {
        if conflict.rid != self.rid {
            return false;
        }
        match self.flow {
            Flow::Probe { prev, asked: true } if prev == conflict.prev.index => {
                let ours = log.end_of(conflict.end.epoch).index;
                let both = conflict.end.index.min(ours).min(OpIndex(prev.0.saturating_sub(1)));
                self.flow = Flow::Probe { prev: both, asked: false };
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
            Flow::Probe { prev, .. } => Flow::Probe { prev, asked: false },
            Flow::Stream { .. } => Flow::Probe { prev: self.received, asked: false },
            copy @ Flow::Copy { .. } => copy,
        };
    }

    /// Begins to copy the state after `at`, which has these publishes.
    pub(super) fn begin_copy(
        &mut self,
        at: Position,
        sessions: Vec<(SessionId, u64)>,
        now: Timestamp,
    ) {
        self.flow = Flow::Copy { at, part: 0 };
        self.copied = Some(Box::new(Copied { sessions, ..Copied::default() }));
        (self.sent_at, self.progress_at) = (now, now);
    }

    /// Asks for the first part that the mirror lacks.
    pub(super) fn want_part(&mut self, now: Timestamp, fx: &mut Effects) {
        if let (Flow::Copy { at, part }, Some(copied)) = (self.flow, &mut self.copied) {
            self.sent_at = now;
            (copied.asked, copied.under_way, copied.goes_on) = (part, 0, false);
            copied.parts.clear();
            if part == 0 {
                // What has arrived is to be said anew, since the others depend on what the mirror has.
                copied.sent = 0;
            }
            fx.supplies.push(Supply { node: self.node, at, part, has: copied.has.clone() });
        }
    }

    /// Sends a part of the copy, if it is the one that was asked for, and asks for the next unless enough is on its way.
    pub(super) fn send_part(&mut self, voice: Voice, made: Made, now: Timestamp, fx: &mut Effects) {
        let Made { at, part, follows, natural, state } = made;
        let Some(copied) = &mut self.copied else { return };
        if self.flow.copies() != Some(at) || copied.asked != part {
            return;
        }
        self.sent_at = now;
        copied.sent = copied.sent.max(part + 1);
        copied.parts.push_back((part, state.len()));
        copied.under_way += state.len();
        // What has to be in the others is known when the first has arrived.
        copied.goes_on = part > 0 && follows == Follows::AtOnce;
        let Voice { queue, epoch, leader, cfg, .. } = voice;
        let (rid, last) = (self.rid, follows == Follows::Nothing);
        // Of later publishes the entries tell, which follow.
        let sessions = if last { copied.sessions.clone() } else { Vec::new() };
        let part =
            Part { queue, rid, epoch, leader, cfg, at, part, last, natural, sessions, state };
        fx.sends.push((self.node, Message::Part(part)));
        self.want_next(fx);
    }

    /// Asks for the part behind those that are on their way, unless they are enough.
    fn want_next(&mut self, fx: &mut Effects) {
        if let (Flow::Copy { at, .. }, Some(copied)) = (self.flow, &mut self.copied)
            && copied.under_way < WINDOW_BYTES_MAX
            && std::mem::take(&mut copied.goes_on)
        {
            copied.asked += 1;
            let (part, has) = (copied.asked, copied.has.clone());
            fx.supplies.push(Supply { node: self.node, at, part, has });
        }
    }

    /// Parts have arrived. Asks for the next if that makes room, or for an earlier one if the mirror begins again.
    pub(super) fn part_acked(&mut self, ack: &PartAck, now: Timestamp, fx: &mut Effects) {
        let (Flow::Copy { at, part }, Some(copied)) = (&mut self.flow, &mut self.copied) else {
            return;
        };
        if ack.rid != self.rid || ack.at != *at || ack.next > copied.sent {
            return;
        }
        let before = std::mem::replace(part, ack.next);
        while let Some((_, bytes)) = copied.parts.pop_front_if(|(part, _)| *part < ack.next) {
            copied.under_way -= bytes;
        }
        if ack.next == 1 {
            copied.has.clone_from(&ack.has);
        }
        (self.sent_at, self.progress_at) = (now, now);
        if ack.next < before || ack.next > copied.asked {
            self.want_part(now, fx);
        } else {
            self.want_next(fx);
        }
    }

    /// The state that is being copied: the log behind it must stay.
    pub(super) fn copied_at(&self) -> Option<OpIndex> {
        self.flow.copies().map(|at| at.index)
    }

    /// Bytes of that state that are on their way.
    pub(super) fn copying_bytes(&self) -> usize {
        self.copied.as_ref().map_or(0, |copied| copied.under_way)
    }

    /// When it is time to look after it again.
    pub(super) fn resend_at(&self) -> Timestamp {
        let longer = self.copying_bytes() / PART_BYTES_PER_MS;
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
        let voice = Voice { queue, epoch, leader, cfg: Cfg(1), commit: OpIndex(0) };
        let mut peer = Peer::new(NodeId(2), ReplicaId(2), OpIndex(0), now);
        peer.begin_copy(at, Vec::new(), now);
        let state = vec![0; 8 << 20].into();
        let made = Made { at, part: 0, follows: Follows::AtOnce, natural: false, state };
        peer.send_part(voice, made, now, &mut Effects::default());
        assert_eq!(peer.resend_at(), now.plus(RESEND_AFTER_MS + 1024));
        let (node, rid) = (NodeId(2), ReplicaId(2));
        let ack = PartAck { queue, node, rid, epoch, at, next: 1, has: Vec::new() };
        let mut fx = Effects::default();
        peer.part_acked(&ack, now, &mut fx);
        assert!(matches!(fx.supplies[..], [Supply { part: 1, .. }]));
        assert_eq!(peer.resend_at(), now.plus(RESEND_AFTER_MS));
    }

    #[test]
    fn parts_of_a_copy_follow_each_other_until_enough_is_on_its_way() {
        let (now, at, has) = (Timestamp(1_000), Position::default(), vec![(0, 7)]);
        let (queue, node, rid, epoch) = (QueueId(1), NodeId(2), ReplicaId(2), Epoch(1));
        let voice = Voice { queue, epoch, leader: NodeId(1), cfg: Cfg(1), commit: OpIndex(0) };
        let mut peer = Peer::new(node, rid, OpIndex(0), now);
        peer.begin_copy(at, Vec::new(), now);
        let mut fx = Effects::default();
        peer.want_part(now, &mut fx);
        let send = |peer: &mut Peer, fx: &mut Effects| {
            let mut sent = Vec::new();
            while let Some(supply) = fx.supplies.pop() {
                let (part, state) = (supply.part, vec![0; WINDOW_BYTES_MAX / 3].into());
                assert!(part == 0 || supply.has == has);
                let follows = if part == 6 { Follows::Nothing } else { Follows::AtOnce };
                let made = Made { at, part, follows, natural: false, state };
                peer.send_part(voice, made, now, fx);
                sent.push(part);
            }
            sent
        };
        let ack = |next| PartAck { queue, node, rid, epoch, at, next, has: has.clone() };
        let arrives = |peer: &mut Peer, next| {
            let mut fx = Effects::default();
            peer.part_acked(&ack(next), now, &mut fx);
            send(peer, &mut fx)
        };
        assert_eq!(send(&mut peer, &mut fx), [0]);
        assert_eq!(arrives(&mut peer, 1), [1, 2, 3, 4]);
        // What was never sent cannot have arrived.
        assert!(arrives(&mut peer, 6).is_empty());
        assert_eq!(arrives(&mut peer, 2), [5]);
        assert_eq!(arrives(&mut peer, 5), [6]);
        // It has lost what it had.
        assert_eq!(arrives(&mut peer, 0), [0]);
    }

    #[test]
    fn large_entries_wait_until_others_have_arrived() {
        let (now, queue, epoch) = (Timestamp(1_000), QueueId(1), Epoch(1));
        let bytes: Arc<[u8]> = vec![0; WINDOW_BYTES_MAX / 4].into();
        let op = OpBytes { origin: None, bytes };
        let entry = Entry { epoch, payload: Payload::Op(op) };
        let log = OpLog::recovered(Position::default(), vec![entry; 20]);
        let (node, rid, none) = (NodeId(2), ReplicaId(2), OpIndex(0));
        let mut peer = Peer::new(node, rid, none, now);
        let mut sent_after = |received| {
            let (incarnation, received) = (Incarnation(1), OpIndex(received));
            let (durable, lacks_upto, commit) = (received, none, none);
            let ack =
                Ack { queue, node, incarnation, rid, epoch, received, durable, lacks_upto, commit };
            assert!(peer.acked(&ack, &log, now));
            let (mut fx, leader) = (Effects::default(), NodeId(1));
            assert!(peer.send(
                Voice { queue, epoch, leader, cfg: Cfg(1), commit },
                &log,
                now,
                &mut fx
            ));
            fx.sends.len()
        };
        assert_eq!([0, 0, 1, 4].map(&mut sent_after), [4, 0, 1, 3]);
    }
}
