//! Collects a connection's publishes and settles per queue, so that each queue is locked once per
//! batch and not once per message. Hot path.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_engine::record::sections::Sections;
use leveret_engine::record::sequence::Sequence;
use leveret_engine::{Block, ChannelKey, ConfirmRun, NewRecord, PublishBatch, QueueId, Settle};
use leveret_frontend::reuse;
use smallvec::SmallVec;

use super::confirm_sampler::ConfirmSampler;
use super::fan_out::DeferredFanOut;
use crate::state::{IdMap, QueueCell};

/// The most bytes to preallocate for a block: enough for a full read buffer of small publishes.
const CAPACITY_HINT_MAX: usize = leveret_engine::BLOCK_TARGET;

/// The most batches kept between turns. With more, all are dropped.
const BATCHES_KEPT: usize = 64;

/// How many of them keep an empty block, and the memory of such a block in bytes. No budget counts
/// what an idle connection keeps.
const BLOCKS_KEPT: usize = 8;
const KEPT_BLOCK_BYTES_MAX: usize = 2 * reuse::KEPT_BYTES_MAX;

/// The pending publishes and settles for one queue.
pub(crate) struct QueueBatch {
    pub(crate) cell: Arc<QueueCell>,
    pub(crate) block: Block,
    pub(crate) confirms: SmallVec<[ConfirmRun; 2]>,
    pub(crate) settles: Vec<Settle>,
    /// The number of settles that preceded every publish to any queue. They are applied first.
    pub(crate) early: usize,
    /// The previous block's size in bytes. With `records`, it sizes the next block.
    hint: usize,
    records: usize,
    /// Whether it is among the connection's first [`BLOCKS_KEPT`].
    keeps_block: bool,
}

impl QueueBatch {
    fn new(cell: Arc<QueueCell>, keeps_block: bool) -> Self {
        Self {
            cell,
            block: Block::new(),
            confirms: SmallVec::new(),
            settles: Vec::new(),
            early: 0,
            hint: 0,
            records: 0,
            keeps_block,
        }
    }

    #[inline]
    fn push(
        &mut self,
        record: &NewRecord<'_>,
        sections: Sections<'_>,
        confirm: Option<(ChannelKey, u64)>,
    ) {
        if self.block.is_empty() && self.hint > 0 {
            self.block = Block::with_capacity(self.hint, self.records);
        }
        if let Some((channel, tag)) = confirm {
            self.note_confirm(channel, tag);
        }
        self.block.push_with(record, sections);
    }

    #[inline]
    fn note_confirm(&mut self, channel: ChannelKey, tag: u64) {
        let at = self.block.len();
        if let Some(run) = self.confirms.last_mut()
            && run.channel == channel
            && run.first_tag + u64::from(run.n) == tag
            && run.first_record + run.n == at
        {
            run.n += 1;
            return;
        }
        self.confirms.push(ConfirmRun { first_record: at, n: 1, channel, first_tag: tag });
    }

    /// Uses an empty block that the queue returned as the next block.
    pub(super) fn reuse(&mut self, spare: Option<Block>) {
        if let Some(block) = spare
            && self.keeps_block
            && block.memory() <= KEPT_BLOCK_BYTES_MAX
        {
            self.block = block;
        }
    }

    /// Takes the publishes, and remembers their size for the next block.
    pub(crate) fn take_incoming(&mut self) -> PublishBatch {
        self.hint = self.block.byte_len().min(CAPACITY_HINT_MAX);
        self.records = self.block.len() as usize;
        PublishBatch {
            block: std::mem::take(&mut self.block),
            confirms: std::mem::take(&mut self.confirms),
        }
    }
}

/// The result of adding a message to a batch.
pub(crate) enum Push<'a> {
    /// The message is buffered until the next flush.
    Room,
    /// The message filled its block, which must be flushed before more is added.
    Full(&'a mut QueueBatch),
    /// The queue no longer exists.
    Gone,
}

/// A connection's batches. Empty ones are kept between turns, so that a steady publisher needs no
/// queue lookup.
#[derive(Default)]
pub(crate) struct Batches {
    batches: Vec<QueueBatch>,
    by_queue: IdMap<QueueId, usize>,
    last: usize,
    /// The indexes of the batches with settles, in the order of their first settle.
    settled: Vec<usize>,
    /// Whether anything was published since the last flush.
    published: bool,
    /// The number of settles ever added.
    n_settles: u64,
    confirm_sampler: ConfirmSampler,
    /// The messages whose copies follow in later turns, oldest first.
    pub(super) deferred: VecDeque<DeferredFanOut>,
}

impl Batches {
    /// Returns whether a message has yet to reach some of its queues.
    #[inline]
    pub(super) fn is_copying(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Adds a message for `queue`.
    #[inline]
    pub(crate) fn publish(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        sections: Sections<'_>,
        confirm: Option<(ChannelKey, u64)>,
        find: impl FnOnce(QueueId) -> Option<Arc<QueueCell>>,
    ) -> Push<'_> {
        self.published = true;
        let Some(batch) = self.batch(queue, find) else { return Push::Gone };
        batch.push(record, sections, confirm);
        // The messages of one entry share a block, and so an op: a crash keeps all or none.
        let ends_entry = Sequence::of(sections).is_none_or(|sequence| sequence.is_last);
        if ends_entry && batch.block.is_full() { self.last_is_full() } else { Push::Room }
    }

    /// Returns a queue's batch for an early flush, if it has bodies by reference.
    pub(crate) fn end_shared_block(&mut self, queue: QueueId) -> Option<&mut QueueBatch> {
        let batch = &mut self.batches[*self.by_queue.get(&queue)?];
        if batch.block.shared_bodies().is_empty() {
            return None;
        }
        self.confirm_sampler.on_flush(&batch.confirms);
        Some(batch)
    }

    #[cold]
    fn last_is_full(&mut self) -> Push<'_> {
        let batch = &mut self.batches[self.last];
        self.confirm_sampler.on_flush(&batch.confirms);
        Push::Full(batch)
    }

    /// Adds an ack, a requeue or a rejection for `queue`.
    pub(crate) fn settle(
        &mut self,
        queue: QueueId,
        settle: Settle,
        find: impl FnOnce(QueueId) -> Option<Arc<QueueCell>>,
    ) {
        self.n_settles += 1;
        let published = self.published;
        let Some(batch) = self.batch(queue, find) else { return };
        batch.settles.push(settle);
        let n = batch.settles.len();
        if !published {
            batch.early = n;
        }
        if n == 1 {
            self.settled.push(self.last);
        }
    }

    #[inline]
    fn batch(
        &mut self,
        queue: QueueId,
        find: impl FnOnce(QueueId) -> Option<Arc<QueueCell>>,
    ) -> Option<&mut QueueBatch> {
        let hit = |batch: Option<&QueueBatch>| batch.is_some_and(|b| b.cell.id == queue);
        if !hit(self.batches.get(self.last)) {
            let next = self.last + 1;
            self.last = if hit(self.batches.get(next)) { next } else { self.look_up(queue, find)? };
        }
        self.batches.get_mut(self.last)
    }

    #[cold]
    fn look_up(
        &mut self,
        queue: QueueId,
        find: impl FnOnce(QueueId) -> Option<Arc<QueueCell>>,
    ) -> Option<usize> {
        if let Some(at) = self.by_queue.get(&queue) {
            return Some(*at);
        }
        let cell = find(queue)?;
        self.batches.push(QueueBatch::new(cell, self.batches.len() < BLOCKS_KEPT));
        self.by_queue.insert(queue, self.batches.len() - 1);
        Some(self.batches.len() - 1)
    }

    /// Returns the number of settles ever added.
    pub(super) fn n_settles(&self) -> u64 {
        self.n_settles
    }

    /// Returns the batches, for flushing.
    pub(crate) fn batches(&mut self) -> &mut [QueueBatch] {
        if self.published {
            self.batches.iter().for_each(|batch| self.confirm_sampler.on_flush(&batch.confirms));
        }
        &mut self.batches
    }

    pub(super) fn confirm_sampler(&mut self) -> &mut ConfirmSampler {
        &mut self.confirm_sampler
    }

    /// Calls `flush` on each batch with settles, in order.
    pub(super) fn flush_settled(&mut self, mut flush: impl FnMut(&mut QueueBatch)) {
        for at in self.settled.drain(..) {
            if let Some(batch) = self.batches.get_mut(at) {
                flush(batch);
            }
        }
    }

    /// Returns whether no publish and no settle waits for a flush.
    pub(super) fn is_flushed(&self) -> bool {
        !self.published && self.settled.is_empty()
    }

    /// Records that all batches are flushed.
    pub(super) fn mark_flushed(&mut self) {
        self.published = false;
    }

    /// Ends the turn, after the last flush.
    pub(crate) fn end(&mut self) {
        if self.batches.len() > BATCHES_KEPT {
            self.forget();
        }
    }

    /// Drops all batches with their memory, which grows with the widest fan-out.
    #[cold]
    fn forget(&mut self) {
        self.batches = Vec::new();
        self.by_queue = IdMap::default();
        self.settled = Vec::new();
        self.last = 0;
    }
}
