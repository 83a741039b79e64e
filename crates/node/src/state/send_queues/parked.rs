//! [`ParkedCopies`]: the replication frames that wait for their turn on one peer connection.
//!
//! A connection sends its frames in order, so a confirm waits for all that were queued before.
//! Large replication frames therefore enter it a little at a time, each queue in turn, and the
//! small frames of other queues pass them.

use std::collections::VecDeque;

use leveret_cluster::limits::Limits;
use leveret_cluster::wire::PeerFrame;
use leveret_engine::QueueId;

use crate::state::id_map::IdMap;

/// The divisors of a connection's budget that give the payload from which a frame is large, the
/// payload of a queue's turn, and the least payload of large frames in each batch that the
/// transport takes.
const LARGE_SHARE: usize = 512;
const TURN_SHARE: usize = 32;
const BATCH_SHARE: usize = 16;

/// The parked frames of each queue, in order.
#[derive(Default)]
pub(super) struct ParkedCopies {
    frames: IdMap<QueueId, VecDeque<PeerFrame>>,
    /// The queues in `frames`, in the order of their turns.
    turns: VecDeque<QueueId>,
    /// The payload that the first of them has sent in its turn.
    turn_bytes: usize,
    /// The payload of the large frames in the open batch.
    batch_bytes: usize,
    /// The other bytes of the previous batch. Large frames get as many, so that they do not starve.
    other_bytes: usize,
}

impl ParkedCopies {
    /// Parks a frame, or returns it if it may enter the batch. `is_full` is the connection's state.
    pub(super) fn admit(
        &mut self,
        queue: QueueId,
        frame: PeerFrame,
        is_full: bool,
    ) -> Option<PeerFrame> {
        if let Some(earlier) = self.frames.get_mut(&queue) {
            earlier.push_back(frame);
            return None;
        }
        let bytes = frame.payload_bytes();
        let waits_for_turn = is_large(bytes) && (self.is_batch_full() || !self.turns.is_empty());
        if waits_for_turn || is_full && bytes > 0 {
            self.frames.insert(queue, VecDeque::from([frame]));
            self.turns.push_back(queue);
            return None;
        }
        self.count(bytes);
        Some(frame)
    }

    /// Takes the frame whose turn it is, unless it is large and the batch has enough of those.
    pub(super) fn take_next(&mut self) -> Option<PeerFrame> {
        let is_batch_full = self.is_batch_full();
        let queue = *self.turns.front()?;
        let Some(frames) = self.frames.get_mut(&queue) else {
            unreachable!("a queue with a turn has frames")
        };
        let frame = frames.pop_front_if(|it| !is_batch_full || !is_large(it.payload_bytes()))?;
        let bytes = frame.payload_bytes();
        self.turn_bytes += bytes;
        if frames.is_empty() {
            self.frames.remove(&queue);
            self.turns.pop_front();
            self.turn_bytes = 0;
        } else if self.turn_bytes >= Limits::get().link_bytes / TURN_SHARE {
            self.turns.rotate_left(1);
            self.turn_bytes = 0;
        }
        self.count(bytes);
        Some(frame)
    }

    /// Records that the transport has taken a batch of this size.
    pub(super) fn end_batch(&mut self, total_bytes: usize) {
        self.other_bytes = total_bytes.saturating_sub(self.batch_bytes);
        self.batch_bytes = 0;
    }

    pub(super) fn has(&self, queue: QueueId) -> bool {
        self.frames.contains_key(&queue)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.frames.values().map(VecDeque::len).sum()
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

fn is_large(bytes: usize) -> bool {
    bytes > Limits::get().link_bytes / LARGE_SHARE
}
