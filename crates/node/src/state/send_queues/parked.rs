//! [`ParkedFrames`]: the bulk data that waits for its turn on one peer connection.
//!
//! A connection sends its frames in order, so a confirm waits for all that were queued before.
//! Bulk data therefore enters it a little at a time, each *lane* in turn, and the small frames of
//! other lanes pass it. A huge frame enters in fragments.

use std::collections::VecDeque;

use foldhash::HashMap;
use leveret_cluster::limits::Limits;
use leveret_cluster::wire::calls::{ProxyCall, ProxyMessage, ProxyNotice};
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_cluster::wire::{Fragment, Frame, PeerFrame};
use leveret_engine::QueueId;

use crate::state::peers::queue_of;

/// The divisors of a connection's budget that give the payload from which a frame is large, the
/// payload of a lane's turn, and the least payload of large frames in each batch that the
/// transport takes.
const LARGE_SHARE: usize = 512;
const TURN_SHARE: usize = 32;
const BATCH_SHARE: usize = 16;

/// The least payload of a turn, and so of a fragment, in bytes.
const TURN_BYTES_MIN: usize = 1024;

/// The number of turns that a frame must exceed to be huge.
const HUGE_TURNS: usize = 5;

/// Frames that must stay in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Replication(QueueId),
    /// The requests and events of a queue's clients.
    Proxy(QueueId),
}

/// A frame that waits.
pub(super) struct Parked {
    pub(super) frame: PeerFrame,
    pub(super) needs_fragments: bool,
}

/// The parked frames of each lane, in order.
#[derive(Default)]
pub(super) struct ParkedFrames {
    lanes: HashMap<Lane, VecDeque<Parked>>,
    /// The keys of `lanes`, in the order of their turns.
    turns: VecDeque<Lane>,
    /// The payload that the first of them has sent in its turn.
    turn_bytes: usize,
    /// The lane whose first frame is sent in part, and the offset of its next fragment.
    fragmented: Option<(Lane, usize)>,
    /// The payload in the lanes of proxies. Replication frames share theirs with the log.
    proxied_bytes: usize,
    /// At least the payload of the largest of those frames.
    largest_bytes: usize,
    /// The payload of the large frames in the open batch.
    batch_bytes: usize,
    /// The other bytes of the previous batch. Large frames get as many, so that they do not starve.
    other_bytes: usize,
}

impl ParkedFrames {
    /// Returns whether a frame may enter the batch now, and then counts it. `is_full` is the
    /// connection's state, which the senders of a proxy have checked already.
    pub(super) fn admits(&mut self, lane: Lane, bytes: usize, is_full: bool) -> bool {
        if self.has(lane) {
            return false;
        }
        if let Lane::Replication(_) = lane {
            let waits_for_turn =
                is_large(bytes) && (self.is_batch_full() || !self.turns.is_empty());
            if waits_for_turn || is_full && bytes > 0 {
                return false;
            }
            self.count(bytes);
        }
        true
    }

    pub(super) fn park(&mut self, lane: Lane, parked: Parked) {
        if let Lane::Proxy(_) = lane {
            let bytes = parked.frame.payload_bytes();
            self.largest_bytes = self.largest_bytes.min(self.proxied_bytes).max(bytes);
            self.proxied_bytes += bytes;
        }
        if !self.has(lane) {
            self.turns.push_back(lane);
        }
        self.lanes.entry(lane).or_default().push_back(parked);
    }

    /// Takes the frame or fragment whose turn it is, unless it is large and the batch has enough of
    /// those.
    pub(super) fn take_next(&mut self) -> Option<PeerFrame> {
        let lane = self.next_lane()?;
        let first = &self.lanes[&lane][0];
        if self.is_batch_full() && is_large(first.frame.payload_bytes()) {
            return None;
        }
        let frame = if first.needs_fragments { self.take_fragment(lane) } else { self.pop(lane) };
        let bytes = frame.payload_bytes();
        self.count(bytes);
        self.turn_bytes += bytes;
        if self.lanes[&lane].is_empty() {
            self.lanes.remove(&lane);
            self.turns.pop_front();
            self.turn_bytes = 0;
        } else if self.turn_bytes >= turn_bytes_max() {
            self.end_turn();
        }
        Some(frame)
    }

    /// Returns the lane that has the turn. One with a second huge frame has to pass.
    fn next_lane(&mut self) -> Option<Lane> {
        loop {
            let lane = *self.turns.front()?;
            let may_fragment = self.fragmented.is_none_or(|(other, _)| other == lane);
            if may_fragment || !self.lanes[&lane][0].needs_fragments {
                return Some(lane);
            }
            self.end_turn();
        }
    }

    fn end_turn(&mut self) {
        self.turns.rotate_left(1);
        self.turn_bytes = 0;
    }

    fn take_fragment(&mut self, lane: Lane) -> PeerFrame {
        let offset = self.fragmented.map_or(0, |(_, offset)| offset);
        let fragment = Fragment::of(&self.lanes[&lane][0].frame, offset, turn_bytes_max());
        self.fragmented = fragment.next_offset().map(|offset| (lane, offset));
        if self.fragmented.is_none() {
            self.pop(lane);
            // The huge frames of other lanes come before a further one of this lane.
            self.turn_bytes = turn_bytes_max();
        }
        PeerFrame::Fragment(fragment)
    }

    fn pop(&mut self, lane: Lane) -> PeerFrame {
        let Some(parked) = self.lanes.get_mut(&lane).and_then(VecDeque::pop_front) else {
            unreachable!("a lane with a turn has frames")
        };
        if let Lane::Proxy(_) = lane {
            self.proxied_bytes -= parked.frame.payload_bytes();
        }
        parked.frame
    }

    /// Records that the transport has taken a batch of this size.
    pub(super) fn end_batch(&mut self, total_bytes: usize) {
        self.other_bytes = total_bytes.saturating_sub(self.batch_bytes);
        self.batch_bytes = 0;
    }

    pub(super) fn has(&self, lane: Lane) -> bool {
        self.lanes.contains_key(&lane)
    }

    pub(super) fn proxied_bytes(&self) -> usize {
        self.proxied_bytes
    }

    pub(super) fn proxied_bytes_besides_largest(&self) -> usize {
        self.proxied_bytes.saturating_sub(self.largest_bytes)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.lanes.values().map(VecDeque::len).sum()
    }

    fn count(&mut self, bytes: usize) {
        if is_large(bytes) {
            self.batch_bytes += bytes;
        }
    }

    fn is_batch_full(&self) -> bool {
        // The other half of the budget is for the senders that wait.
        let budget = Limits::get().link_bytes;
        self.batch_bytes >= self.other_bytes.clamp(budget / BATCH_SHARE, budget / 2)
    }
}

/// Returns the queue that a frame of the proxy protocol names.
pub(super) fn proxied_queue(frame: &PeerFrame) -> Option<QueueId> {
    match frame {
        PeerFrame::Basic(Frame::Ask(_, request)) => Some(queue_of(request)),
        PeerFrame::Basic(Frame::Tell(event)) => match *event {
            ProxyEvent::Settled { queue, .. }
            | ProxyEvent::Missing { queue, .. }
            | ProxyEvent::Leads { queue }
            | ProxyEvent::Deliver { queue, .. }
            | ProxyEvent::Cancelled { queue, .. }
            | ProxyEvent::Answer { queue, .. }
            | ProxyEvent::Recall { queue, .. }
            | ProxyEvent::RollCall { queue, .. } => Some(queue),
            ProxyEvent::Reply { .. } => None,
        },
        PeerFrame::Proxy(message) => match **message {
            ProxyMessage::Call(
                ProxyCall::Amend { queue, .. }
                | ProxyCall::Lookup { queue, .. }
                | ProxyCall::Purge { queue, .. },
            )
            | ProxyMessage::Notice(
                ProxyNotice::Consumer { queue, .. }
                | ProxyNotice::Unstored { queue, .. }
                | ProxyNotice::Session { queue, .. }
                | ProxyNotice::Lock { queue, .. }
                | ProxyNotice::AskAgain { queue, .. },
            ) => Some(queue),
            ProxyMessage::Call(_) | ProxyMessage::Notice(_) => None,
        },
        _ => None,
    }
}

/// Returns whether a payload would hold up its connection for too long as one frame.
pub(super) fn is_huge(bytes: usize) -> bool {
    bytes > HUGE_TURNS * turn_bytes_max()
}

fn is_large(bytes: usize) -> bool {
    bytes > Limits::get().link_bytes / LARGE_SHARE
}

fn turn_bytes_max() -> usize {
    TURN_BYTES_MIN.max(Limits::get().link_bytes / TURN_SHARE)
}
