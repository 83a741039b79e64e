//! The inputs and outputs of a queue: publish batches, publisher confirms, deliveries and wake-ups.
//! Plain data without logic.

use crate::block::Block;
use crate::dead_letter::{DeadLetter, DeathCount};
use crate::drops::Dropped;
use crate::exchange::delay::DueMessage;
use crate::ids::{ChannelKey, ConnectionId, ConsumerId};
use crate::queue::latency::LatencySample;
use crate::queue::storage::ops::LoggedOp;
use crate::queue::storage::stored::ChunkId;
use smallvec::SmallVec;

pub use crate::renamed::effects::*;
pub use leveret_model::queue::{
    Budget, Confirm, ConfirmOutcome, ConfirmRun, Delivery, PublishBatch, confirms_for,
    n_unconfirmed,
};

/// Why a queue requests its own deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteCause {
    /// The queue is auto-delete and its last consumer has left.
    Unused,
    /// The queue has been unused for the `x-expires` period.
    Expired,
}

/// The work that the caller must do after a call into a queue. [`Effects::clear`] keeps the
/// allocations for reuse.
#[derive(Debug, Default)]
pub struct Effects {
    /// Consumers to notify that they have messages to take.
    pub wake: SmallVec<[(ConnectionId, ConsumerId); 4]>,
    /// Publisher confirms to send, positive and negative.
    pub settled: Vec<Confirm>,
    /// Messages to publish to a dead-letter exchange, in this order.
    pub dead_letters: Vec<DeadLetter>,
    /// Delayed messages that are due, for their exchange to route in this order.
    pub due: Vec<DueMessage>,
    /// Consumers that the queue cancelled.
    pub cancelled: Vec<(ConnectionId, ChannelKey, ConsumerId)>,
    /// Ops to store and to replicate, if the queue keeps a log and comes from
    /// [`Queue::new`](crate::queue::Queue::new).
    pub ops: Vec<LoggedOp>,
    /// Chunks to read and pass to [`Queue::chunk_loaded`](crate::queue::Queue::chunk_loaded). A
    /// pending load is never requested twice.
    pub loads: Vec<ChunkId>,
    /// A request to delete the queue. It is repeated on every tick until the queue is deleted.
    pub delete: Option<DeleteCause>,
    /// An empty block whose allocation can be reused for the next batch.
    pub spare: Option<Block>,
    /// A latency sample to record.
    pub timed: Option<LatencySample>,
    /// Dead-letter counts to add to the metrics.
    pub deaths: SmallVec<[DeathCount; 1]>,
    /// Messages dropped permanently, to be counted and logged.
    pub dropped: Vec<Dropped>,
}

impl Effects {
    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.wake.is_empty()
            && self.settled.is_empty()
            && self.dead_letters.is_empty()
            && self.due.is_empty()
            && self.cancelled.is_empty()
            && self.ops.is_empty()
            && self.loads.is_empty()
            && self.delete.is_none()
    }

    /// Clears everything except the spare block.
    pub fn clear(&mut self) {
        self.wake.clear();
        self.settled.clear();
        self.dead_letters.clear();
        self.due.clear();
        self.cancelled.clear();
        self.ops.clear();
        self.loads.clear();
        self.delete = None;
        self.timed = None;
        self.deaths.clear();
        self.dropped.clear();
    }
}
