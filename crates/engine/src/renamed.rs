//! Aliases that keep the paths of release 0.1.0 working for renamed and moved items.
//!
//! Each inner module is glob-exported by the module that had the old names.

#![expect(missing_docs, reason = "the deprecation note names the documented item")]

mod queue_log;
pub(crate) mod queue_ops;

use crate::ids::{ChannelKey, ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::effects::{Delivery, Effects};
use crate::queue::storage::ops::encode::{CommitRecordReader, LoggedChunk};
use crate::queue::storage::ops::{LogMode, OpIndex};
use crate::queue::storage::recovery::Recovery;
use crate::queue::storage::stored::{ChunkId, ChunkMeta};
use crate::queue::{Queue, Settle};
use crate::settings::{EffectiveSettings, QueueExtensions, QueueSettings};
use crate::time::Timestamp;
use crate::wire::Corrupt;
use bytes::Bytes;
use std::sync::Arc;

pub(crate) mod root {
    pub use crate::TraceSampler as TraceShare;
    pub use crate::event as notice;
    pub use crate::exchange::RouteDecision as Passage;
    pub use crate::queue::effects::ConfirmOutcome as SettleOutcome;
    pub use crate::queue::storage::ops::DiskFootprint as Trace;
    pub use crate::queue::storage::ops::LogMode as Log;
    pub use crate::queue::storage::ops::Persistence as Keep;
    pub use crate::queue::storage::ops::ReturnCause as ReturnedFrom;
    pub use crate::queue::storage::ops::Visibility as Shown;
    #[deprecated(note = "renamed to `Corrupt`")]
    pub type Damaged = crate::Corrupt;
    #[deprecated(note = "renamed to `Confirm`")]
    pub type Settled = crate::queue::effects::Confirm;
    #[deprecated(note = "renamed to `PublishBatch`")]
    pub type Incoming = crate::queue::effects::PublishBatch;
    #[deprecated(note = "renamed to `LatencySample`")]
    pub type Timed = crate::queue::latency::LatencySample;
    #[deprecated(note = "renamed to `ReturnCounts`")]
    pub type Returns = crate::queue::storage::ops::ReturnCounts;
    #[deprecated(note = "renamed to `LoggedChunk`")]
    pub type WholeBlock = crate::queue::storage::ops::encode::LoggedChunk;
    #[deprecated(note = "renamed to `DeathCount`")]
    pub type Deaths = crate::dead_letter::DeathCount;
}

pub(crate) mod queue {
    pub use crate::queue::delivery::{consumers, credit};
    pub use crate::queue::features::{deduplication as seen, stream};
    pub use crate::queue::latency as followed;
    pub use crate::queue::storage::{checkpoint, ops, paging, recovery};
}

pub(crate) mod effects {
    pub use crate::queue::effects::ConfirmOutcome as Outcome;
    pub use crate::queue::effects::confirms_for as answers;
    #[deprecated(note = "renamed to `Confirm`")]
    pub type Settled = crate::queue::effects::Confirm;
    #[deprecated(note = "renamed to `PublishBatch`")]
    pub type Incoming = crate::queue::effects::PublishBatch;
}

pub(crate) mod latency {
    #[deprecated(note = "renamed to `LatencySample`")]
    pub type Timed = crate::queue::latency::LatencySample;
}

pub(crate) mod ops {
    pub use super::queue_ops::{LoggedOp, Op};
    pub use crate::queue::storage::ops::DiskFootprint as Trace;
    pub use crate::queue::storage::ops::LogMode as Log;
    pub use crate::queue::storage::ops::Persistence as Keep;
    pub use crate::queue::storage::ops::ReturnCause as ReturnedFrom;
    pub use crate::queue::storage::ops::Visibility as Shown;
    #[deprecated(note = "renamed to `ReturnCounts`")]
    pub type Returns = crate::queue::storage::ops::ReturnCounts;
}

pub(crate) mod encode {
    pub use super::queue_ops::decode_ops_from as decode_ops_of;
    pub use super::queue_ops::{decode_ops, decode_ops_from, encode_op, encode_ops, encode_ops_to};
    pub use crate::queue::storage::ops::encode::find_chunk as chunk_of;
    #[deprecated(note = "renamed to `LoggedChunk`")]
    pub type WholeBlock = crate::queue::storage::ops::encode::LoggedChunk;
    #[deprecated(note = "renamed to `CommitRecordReader`")]
    pub type ReadRecord<'a> = crate::queue::storage::ops::encode::CommitRecordReader<'a>;
}

pub(crate) mod checkpoint {
    #[deprecated(note = "renamed to `ChunkLocation`")]
    pub type InRecord = crate::queue::storage::checkpoint::ChunkLocation;
}

impl Queue {
    /// Replaces the settings. Length limits apply at once; a message TTL applies only to later
    /// publishes.
    pub fn set_settings(
        &mut self,
        settings: impl Into<Arc<QueueSettings>>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.replace_stored_settings(settings.into(), now, fx);
    }

    /// Replaces the extensions, which a new queue does not have. They apply at once, also to the
    /// messages that the queue already holds.
    pub fn set_extensions(
        &mut self,
        extensions: &QueueExtensions,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let settings = EffectiveSettings {
            message_group_header: extensions.message_group_header.clone(),
            visibility_timeout_ms: extensions.visibility_timeout,
            deduplicates_message_id: extensions.deduplicates_message_id,
            ..QueueSettings::default().into()
        };
        self.configure_parts(&settings, now, fx);
    }

    #[deprecated(note = "renamed to `detach_consumers`")]
    pub fn dismiss(&mut self) -> Vec<ConsumerSpec> {
        self.detach_consumers()
    }

    #[deprecated(note = "renamed to `unacked_ranges`")]
    pub fn taken(&mut self) -> Vec<SeqRange> {
        self.unacked_ranges()
    }

    #[deprecated(note = "renamed to `always_park_dead_letters`")]
    pub fn let_letters_stay(&mut self) {
        self.always_park_dead_letters()
    }

    #[deprecated(note = "renamed to `set_delivery_enabled`")]
    pub fn may_deliver(&mut self, may: bool, now: Timestamp, fx: &mut Effects) {
        self.set_delivery_enabled(may, now, fx)
    }

    #[deprecated(note = "renamed to `is_delivery_enabled`")]
    pub fn delivers(&self) -> bool {
        self.is_delivery_enabled()
    }

    #[deprecated(note = "renamed to `has_ready_consumer`")]
    pub fn delivers_at_once(&self) -> bool {
        self.has_ready_consumer()
    }

    #[deprecated(note = "renamed to `live_ranges`")]
    pub fn live(&self) -> impl Iterator<Item = (u8, Vec<SeqRange>, Seq)> {
        self.live_ranges()
    }

    #[deprecated(note = "renamed to `note_logged_chunk`")]
    pub fn logged(&mut self, block: &LoggedChunk, gcn: u64) {
        self.note_logged_chunk(block, gcn)
    }

    #[deprecated(note = "renamed to `snapshot_state`")]
    pub fn state_for_copy(&self) -> Vec<u8> {
        self.snapshot_state()
    }

    #[deprecated(note = "renamed to `next_positions`")]
    pub fn ends(&self) -> Vec<(u8, u64)> {
        self.next_positions()
    }

    #[deprecated(note = "renamed to `needs_no_chunks`")]
    pub fn is_settled(&self, upto: OpIndex) -> bool {
        self.needs_no_chunks(upto)
    }

    #[deprecated(note = "renamed to `n_obsolete_chunks`")]
    pub fn garbage(&self) -> usize {
        self.n_obsolete_chunks()
    }

    #[deprecated(note = "renamed to `remote_credit`")]
    pub fn far_credit(&self, channel: ChannelKey, limit: u32) -> Arc<ChannelCredit> {
        self.remote_credit(channel, limit)
    }

    #[deprecated(note = "renamed to `remote_credit_changed`")]
    pub fn far_credit_changed(
        &mut self,
        consumer: ConsumerId,
        limit: u32,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.remote_credit_changed(consumer, limit, now, fx)
    }

    #[deprecated(note = "renamed to `is_wanted_by_other_channel`")]
    pub fn is_wanted_elsewhere(&self, consumer: ConsumerId) -> bool {
        self.is_wanted_by_other_channel(consumer)
    }

    #[deprecated(note = "renamed to `return_undelivered`")]
    pub fn put_back(
        &mut self,
        consumer: ConsumerId,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.return_undelivered(consumer, ranges, now, fx)
    }

    #[deprecated(note = "renamed to `confirm_dead_letter`")]
    pub fn letter_answered(
        &mut self,
        position: Seq,
        taken: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.confirm_dead_letter(position, taken, now, fx)
    }

    #[deprecated(note = "renamed to `take_remaining`")]
    pub fn take_last(
        &mut self,
        consumer: ConsumerId,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        self.take_remaining(consumer, now, out, fx)
    }

    #[deprecated(note = "renamed to `has_hidden_messages`")]
    pub fn is_hiding(&self, upto: OpIndex) -> bool {
        self.has_hidden_messages(upto)
    }

    #[deprecated(note = "renamed to `may_hide_higher_priority`")]
    pub fn may_hide_urgent(&self, upto: OpIndex) -> bool {
        self.may_hide_higher_priority(upto)
    }

    #[deprecated(note = "renamed to `mark_visible`")]
    pub fn visible(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.mark_visible(upto, now, fx)
    }

    #[deprecated(note = "renamed to `mark_durable`")]
    pub fn durable(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.mark_durable(upto, now, fx)
    }

    #[deprecated(note = "renamed to `chunk_loaded`")]
    pub fn loaded(
        &mut self,
        id: ChunkId,
        data: Option<&Bytes>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        self.chunk_loaded(id, data, now, fx)
    }

    #[deprecated(note = "renamed to `is_leader`")]
    pub fn leads(&self) -> bool {
        self.is_leader()
    }

    #[deprecated(note = "renamed to `step_down`")]
    pub fn stand_down(&mut self, fx: &mut Effects) {
        self.step_down(fx)
    }

    #[deprecated(note = "renamed to `pause`")]
    pub fn rest(&mut self) {
        self.pause()
    }

    #[deprecated(note = "renamed to `reset`")]
    pub fn begin_again(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        self.reset(log, now, fx)
    }

    #[deprecated(note = "renamed to `become_leader`")]
    pub fn lead(&mut self, last: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.become_leader(last, now, fx)
    }

    #[deprecated(note = "renamed to `skip_earlier_epochs`")]
    pub fn leads_after(&mut self, n: u64) {
        self.skip_earlier_epochs(n)
    }

    #[deprecated(note = "renamed to `unassign_all`")]
    pub fn take_all_back(&mut self) {
        self.unassign_all()
    }

    #[deprecated(note = "renamed to `set_replicated`")]
    pub fn set_copied(&mut self, copied: bool, now: Timestamp, fx: &mut Effects) {
        self.set_replicated(copied, now, fx)
    }

    #[deprecated(note = "renamed to `needs_backpressure`")]
    pub fn is_pressed(&mut self, now: Timestamp) -> bool {
        self.needs_backpressure(now)
    }

    #[deprecated(note = "renamed to `settle_from_earlier_leader`")]
    pub fn settle_earlier(&mut self, settle: &Settle, fx: &mut Effects) {
        self.settle_from_earlier_leader(settle, fx)
    }

    #[deprecated(note = "renamed to `settle_from_any_leader`")]
    pub fn settle_either(&mut self, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        self.settle_from_any_leader(settle, now, fx)
    }

    #[deprecated(note = "renamed to `discount_duplicates`")]
    pub fn count_once(&mut self, consumer: ConsumerId, n: u32, now: Timestamp, fx: &mut Effects) {
        self.discount_duplicates(consumer, n, now, fx)
    }

    #[deprecated(note = "renamed to `should_retry_get`")]
    pub fn is_get_early(&self) -> bool {
        self.should_retry_get()
    }

    #[deprecated(note = "renamed to `delivered_ranges`")]
    pub fn delivered_before(&self) -> Option<Vec<SeqRange>> {
        self.delivered_ranges()
    }
}

impl Recovery {
    #[deprecated(note = "renamed to `add_checkpoint`")]
    pub fn checkpoint(&mut self, state: &[u8]) -> Result<(), Corrupt> {
        self.add_checkpoint(state)
    }

    #[deprecated(note = "renamed to `add_chunk`")]
    pub fn chunk(&mut self, id: ChunkId, meta: &ChunkMeta) {
        self.add_chunk(id, meta)
    }

    #[deprecated(note = "renamed to `note_op_index`")]
    pub fn saw(&mut self, index: OpIndex) {
        self.note_op_index(index)
    }

    #[deprecated(note = "renamed to `unpark_all`")]
    pub fn hold_nothing(&mut self) {
        self.unpark_all()
    }

    #[deprecated(note = "renamed to `checkpoint_op`")]
    pub fn included(&self) -> OpIndex {
        self.checkpoint_op()
    }

    #[deprecated(note = "renamed to `set_delivered`")]
    pub fn delivered(&mut self, ranges: Vec<SeqRange>) {
        self.set_delivered(ranges)
    }
}

impl CommitRecordReader<'_> {
    #[deprecated(note = "renamed to `take_chunks`")]
    pub fn take_whole(&mut self) -> Vec<LoggedChunk> {
        self.take_chunks()
    }
}
