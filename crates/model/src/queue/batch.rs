//! Publish batches, their confirms, and deliveries. Plain data without logic. Hot path.

use super::ReturnCounts;
use crate::block::Block;
use crate::ids::{ChannelKey, ConsumerId, Seq, SeqRange};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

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
#[inline]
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
    #[inline]
    pub fn skip(&mut self, n: u32) {
        self.first += n;
        self.n -= n;
        self.first_seq = self.first_seq.plus(u64::from(n));
    }

    #[doc(hidden)]
    #[inline]
    pub fn range(&self) -> SeqRange {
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
    #[doc(hidden)]
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Subtracts taken messages. `records` must not exceed the remaining number.
    #[doc(hidden)]
    #[inline]
    pub fn spend(&mut self, records: u32, bytes: u64) {
        self.records -= records;
        self.bytes = self.bytes.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
    }
}
