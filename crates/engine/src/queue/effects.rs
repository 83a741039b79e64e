//! What goes into a queue and what comes out of it: batches of messages, answers to publishers,
//! deliveries, wake-ups. Plain values; nothing here decides anything.

use crate::block::Block;
use crate::dead_letter::{DeadLetter, DeathCount};
use crate::drops::Dropped;
use crate::exchange::delay::DueMessage;
use crate::ids::{ChannelKey, ConnectionId, ConsumerId, Seq};
use crate::queue::latency::LatencySample;
use crate::queue::storage::checkpoint::ChunkId;
use crate::queue::storage::ops::{LoggedOp, ReturnCounts};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

pub use crate::renamed::effects::*;

/// A batch of messages for one queue, in the order of their publishing.
#[derive(Debug, Default)]
pub struct PublishBatch {
    /// The messages.
    pub block: Block,
    /// Which of them are to be confirmed.
    pub confirms: SmallVec<[ConfirmRun; 2]>,
}

/// Messages of a batch that one channel wants confirmed: `n` records from `first_record` carry the
/// publish sequence numbers from `first_tag`. A record in no run needs no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmRun {
    /// The first record of the run in its block.
    pub first_record: u32,
    /// How many.
    pub n: u32,
    /// Who wants to know.
    pub channel: ChannelKey,
    /// The publish sequence number of the first.
    pub first_tag: u64,
}

/// The queue's answer for `n` messages of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirm {
    /// Whose messages.
    pub channel: ChannelKey,
    /// The publish sequence number of the first.
    pub first_tag: u64,
    /// How many.
    pub n: u32,
    /// What became of them.
    pub outcome: ConfirmOutcome,
}

/// Whether a queue took a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfirmOutcome {
    /// The queue holds it as safely as it promises to.
    Accepted,
    /// The queue refused it.
    Rejected,
}

/// The answer to whoever wants one for a range of records.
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

/// How many of `records` are in no confirm run, so that their publisher gets no answer.
#[must_use]
pub fn n_unconfirmed(confirms: &[ConfirmRun], records: Range<u32>) -> u64 {
    let n_records = records.len() as u64;
    let answered =
        confirms_for(confirms, records, ConfirmOutcome::Rejected).map(|it| u64::from(it.n));
    n_records.saturating_sub(answered.sum())
}

/// Messages on their way to a consumer: `n` records of a block, in order.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// For whom; [`ConsumerId::GET`] is `basic.get`.
    pub consumer: ConsumerId,
    /// Where they are.
    pub block: Arc<Block>,
    /// The first record.
    pub first: u32,
    /// How many.
    pub n: u32,
    /// The position of the first in the queue; the others follow.
    pub first_seq: Seq,
    /// Whether they were delivered before. A single record may say so by itself as well:
    /// [`crate::record::Record::redelivered`].
    pub redelivered: bool,
    /// How often each of them came back, if the queue counts that.
    pub returns: ReturnCounts,
    /// Whether they stay where they are, and each is told its offset: the index of its position.
    pub from_stream: bool,
}

impl Delivery {
    /// Leaves out the first `n` messages, of which there are at least as many.
    pub fn skip(&mut self, n: u32) {
        self.first += n;
        self.n -= n;
        self.first_seq = self.first_seq.plus(u64::from(n));
    }
}

/// What an output buffer may still take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// How many messages.
    pub records: u32,
    /// How many bytes of bodies; the last message may exceed it.
    pub bytes: u32,
}

impl Budget {
    /// Whether nothing more may be taken.
    pub(super) fn is_spent(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Counts what was taken: at most as many messages as it allows.
    pub(super) fn spend(&mut self, records: u32, bytes: u64) {
        self.records -= records;
        self.bytes = self.bytes.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
    }
}

/// Why a queue wants to be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteCause {
    /// Its last consumer left and it is auto-delete.
    Unused,
    /// It was unused for as long as `x-expires` says.
    Expired,
}

/// What the caller of a queue has to do afterwards. Reusable: [`Effects::clear`] keeps the memory.
#[derive(Debug, Default)]
pub struct Effects {
    /// Consumers that have something to take and do not know it yet.
    pub wake: SmallVec<[(ConnectionId, ConsumerId); 4]>,
    /// Answers to publishers.
    pub settled: Vec<Confirm>,
    /// Messages to publish to a dead-letter exchange, in this order.
    pub dead_letters: Vec<DeadLetter>,
    /// Messages that waited for their time, to be routed by their exchange, in this order.
    pub due: Vec<DueMessage>,
    /// Consumers that the queue cancelled.
    pub cancelled: Vec<(ConnectionId, ChannelKey, ConsumerId)>,
    /// Ops to store and to replicate, if the queue keeps a log.
    pub ops: Vec<LoggedOp>,
    /// Chunks to read, for [`Queue::chunk_loaded`](crate::queue::Queue::chunk_loaded). None is asked for twice.
    pub loads: Vec<ChunkId>,
    /// The queue is to be deleted. Said again on every tick until it is.
    pub delete: Option<DeleteCause>,
    /// An empty block whose memory is free to be used for the next batch.
    pub spare: Option<Block>,
    /// How long a message took, to be counted.
    pub timed: Option<LatencySample>,
    /// Who died, to be counted.
    pub deaths: SmallVec<[DeathCount; 1]>,
    /// Messages dropped for good, to be counted and logged.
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

    /// Forgets everything but the spare block.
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
