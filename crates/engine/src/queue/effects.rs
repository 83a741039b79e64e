//! The inputs and outputs of a queue: publish batches, publisher confirms, deliveries and wake-ups.
//! Plain data without logic.

use crate::block::Block;
use crate::dead_letter::{DeadLetter, DeathCount};
use crate::drops::Dropped;
use crate::exchange::delay::DueMessage;
use crate::ids::{ChannelKey, ConnectionId, ConsumerId, Seq, SeqRange};
use crate::queue::latency::LatencySample;
use crate::queue::storage::checkpoint::ChunkId;
use crate::queue::storage::ops::{LoggedOp, ReturnCounts};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

pub use crate::renamed::effects::*;

/// A batch of messages for one queue, in publish order.
#[derive(Debug, Default)]
pub struct PublishBatch {
    /// The messages.
    pub block: Block,
    /// The messages that need a publisher confirm.
    pub confirms: SmallVec<[ConfirmRun; 2]>,
}

/// Consecutive messages of a batch that one channel wants confirmed. The `n` records starting at
/// `first_record` have the publish sequence numbers starting at `first_tag`. A record outside every
/// run needs no confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmRun {
    /// The index of the run's first record in the block.
    pub first_record: u32,
    /// The number of messages.
    pub n: u32,
    /// The publishing channel.
    pub channel: ChannelKey,
    /// The publish sequence number of the first message.
    pub first_tag: u64,
}

/// One queue's publisher confirm for `n` consecutive messages of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirm {
    /// The publishing channel.
    pub channel: ChannelKey,
    /// The publish sequence number of the first message.
    pub first_tag: u64,
    /// The number of messages.
    pub n: u32,
    /// Whether the queue accepted them.
    pub outcome: ConfirmOutcome,
}

/// Whether a queue accepted a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmOutcome {
    /// The queue has stored the message with the durability that it promises (`basic.ack`).
    Accepted,
    /// The queue refused the message (`basic.nack`).
    Rejected,
}

/// Returns the confirms for those of `records` that are in a confirm run.
pub fn confirms_for(
    confirms: &[ConfirmRun],
    records: Range<u32>,
    outcome: ConfirmOutcome,
) -> impl Iterator<Item = Confirm> + '_ {
    confirms.iter().filter_map(move |run| {
        let start = run.first_record.max(records.start);
        let end = (run.first_record + run.n).min(records.end);
        (start < end).then(|| Confirm {
            channel: run.channel,
            first_tag: run.first_tag + u64::from(start - run.first_record),
            n: end - start,
            outcome,
        })
    })
}

/// Returns how many of `records` are in no confirm run, so that their publisher gets no confirm.
#[must_use]
pub fn n_unconfirmed(confirms: &[ConfirmRun], records: Range<u32>) -> u64 {
    let n_records = records.len() as u64;
    let answered =
        confirms_for(confirms, records, ConfirmOutcome::Rejected).map(|it| u64::from(it.n));
    n_records.saturating_sub(answered.sum())
}

/// A run of `n` consecutive records of a block, to be sent to a consumer.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The recipient; [`ConsumerId::GET`] for `basic.get`.
    pub consumer: ConsumerId,
    /// The block that holds the records.
    pub block: Arc<Block>,
    /// The index of the first record in the block.
    pub first: u32,
    /// The number of records.
    pub n: u32,
    /// The queue position of the first message. The others follow consecutively.
    pub first_seq: Seq,
    /// Whether this queue delivered the messages before. A record can also carry its own flag:
    /// [`crate::record::Record::redelivered`].
    pub redelivered: bool,
    /// How often each of the messages was returned, if the queue counts deliveries.
    pub returns: ReturnCounts,
    /// Whether the messages come from a stream. They then stay in the queue, and each is delivered
    /// with its offset, the index of its position.
    pub from_stream: bool,
}

impl Delivery {
    /// Skips the first `n` messages. `n` must not exceed the length of the run.
    pub fn skip(&mut self, n: u32) {
        self.first += n;
        self.n -= n;
        self.first_seq = self.first_seq.plus(u64::from(n));
    }

    pub(super) fn range(&self) -> SeqRange {
        SeqRange { first: self.first_seq, n: self.n }
    }
}

/// The remaining capacity of a connection's output buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The number of messages.
    pub records: u32,
    /// The number of body bytes. The last message may exceed it.
    pub bytes: u32,
}

impl Budget {
    /// Whether the budget is exhausted.
    pub(super) fn is_spent(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Subtracts taken messages. `records` must not exceed the remaining number.
    pub(super) fn spend(&mut self, records: u32, bytes: u64) {
        self.records -= records;
        self.bytes = self.bytes.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
    }
}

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
