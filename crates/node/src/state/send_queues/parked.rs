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

/// The divisors of a connection's budget that give the payload from which a frame is large, and
/// the least payload of large frames in each batch that the transport takes.
const LARGE_SHARE: usize = 512;
const BATCH_SHARE: usize = 16;

/// The parked frames of each queue, in order.
#[derive(Default)]
pub(super) struct ParkedCopies {
    frames: IdMap<QueueId, VecDeque<PeerFrame>>,
    /// The queues in `frames`, in the order of their turns.
    turns: VecDeque<QueueId>,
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

    /// Takes the frame whose turn it is, unless the batch has enough large ones.
    pub(super) fn take_next(&mut self) -> Option<PeerFrame> {
        if self.is_batch_full() {
            return None;
        }
        let queue = self.turns.pop_front()?;
        let frames = self.frames.get_mut(&queue);
        let Some((frame, rest)) = frames.and_then(|it| Some((it.pop_front()?, it.len()))) else {
            unreachable!("a queue with a turn has a frame")
        };
        if rest == 0 {
            self.frames.remove(&queue);
        } else {
            self.turns.push_back(queue);
        }
        self.count(frame.payload_bytes());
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
