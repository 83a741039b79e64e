//! The progress of storage and replication, on which deliveries wait. Hot path.

use super::Queue;
use crate::ids::SeqRange;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::features::expiry::expired_by;
use crate::queue::log::repair::{IfAbsent, Restored};
use crate::queue::ranges::positions;
use crate::queue::storage::checkpoint::DetachedBodies;
use crate::queue::storage::excerpt::{Assembled, Excerpt};
use crate::queue::storage::ops::{DropReason, LogMode, OpIndex, QueueOp};
use crate::queue::storage::paging::{HeadNeed, PagedOut};
use crate::queue::storage::recovery::Recovery;
use crate::queue::storage::stored::{Checkpoint, ChunkId};
use crate::time::Timestamp;
use bytes::Bytes;
use std::ops::Range;

/// Ops.
impl Queue {
    /// Sets the log mode. Releases all confirms and messages that were waiting for the previous
    /// log.
    pub fn set_log(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        self.log.set_mode(log, fx);
        match &mut self.delivery {
            Work(work) => work.restart(),
            Stream(stream) => stream.mark_durable(&mut self.log, OpIndex(u64::MAX), now, fx),
        }
        self.delivery.serve(&mut self.log, now, fx);
    }

    /// Returns whether a response or a delivery may wait for an ack to be durable.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_durability(&self) -> bool {
        self.log.ops.awaited_op().is_some()
            || match &self.delivery {
                Work(work) => work.awaits_durability(&self.log),
                Stream(_) => true,
            }
    }

    /// Marks the ops up to `upto` as visible: their messages may be delivered, and transient
    /// messages are confirmed. A message with a client's send id must be durable too.
    pub fn mark_visible(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        if !self.log.ops.is_kept() {
            return;
        }
        let first_expiry = self.log.ops.mark_visible(upto, &mut self.log.messages, fx);
        if let Stream(stream) = &mut self.delivery {
            stream.wake_all(&mut self.log, fx);
        }
        self.delivery
            .with_work(|work| work.serve_visible(&mut self.log, expired_by(first_expiry, now), fx));
    }

    /// Marks the ops up to `upto` as durable: persistent messages are confirmed, the groups of
    /// settled messages are free, and in a stream the messages become visible to readers.
    pub fn mark_durable(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.log.ops.mark_durable(upto, fx);
        if self.log.ops.has_withheld(upto) {
            self.mark_visible(self.log.ops.last_visible(), now, fx);
        }
        if self.log.delivers_when_durable() {
            self.mark_visible(upto, now, fx);
        }
        match &mut self.delivery {
            Work(work) => work.mark_durable(&mut self.log, upto, now, fx),
            Stream(stream) => stream.mark_durable(&mut self.log, upto, now, fx),
        }
    }

    /// Writes the deduplication window to the log again, for a follower that has only the ops after
    /// `after`. Each call emits at most one op, and none until the previous one is durable. The
    /// window is complete when [`Self::window_complete_from`] exceeds `after`.
    pub fn repeat_window(&mut self, after: OpIndex, fx: &mut Effects) {
        if self.log.replica.is_leader() {
            let op =
                self.log.tables.window_mut().and_then(|seen| seen.repeat_op(after, &self.log.ops));
            self.log.emit_all(op, fx, &mut self.delivery);
        }
    }

    /// Applies an op from the leader on a follower. Changes only the stored messages and their
    /// counters. Published messages are hidden until the op is visible.
    #[doc(hidden)]
    pub fn apply_op(&mut self, index: OpIndex, op: QueueOp) {
        self.log.apply_op(index, op, &mut self.delivery);
    }
}

/// Checkpoints and recovery.
impl Queue {
    /// Records that a checkpoint's batch was written, though perhaps not yet fsynced, so that its
    /// chunks are readable. Evicts the blocks that were waiting for this.
    pub fn checkpoint_stored(&mut self, number: u64, gcn: u64) {
        self.delivery.pager(&mut self.log).note_stored(number, gcn);
    }

    /// Returns the ranges that were delivered at least once. Returns `None` while there are
    /// consumers, because more may be delivered at any moment.
    #[must_use]
    pub fn delivered_ranges(&self) -> Option<Vec<SeqRange>> {
        if self.counts().consumers > 0 {
            return None;
        }
        if self.is_stream() {
            return Some(Vec::new());
        }
        Some(self.log.messages.ranges(|level| level.redelivered().chain(level.unacked_ranges())))
    }

    /// Installs the recovered state in this queue, which must be new and empty. All messages are
    /// marked as delivered before, unless [`Recovery::set_delivered`] was called. The log must
    /// continue at [`Recovery::next_op`].
    // rabbitmq: classic queues, recovery
    pub fn recover(&mut self, recovery: Recovery, log: LogMode, now: Timestamp, fx: &mut Effects) {
        self.set_log(log, now, fx);
        self.log.install(recovery, now);
        match &mut self.delivery {
            Work(work) => work.recover(&mut self.log, now, fx),
            Stream(stream) => {
                stream.take_over(&mut self.log, now, fx);
                stream.with_work(|work| work.recover(&mut self.log, now, fx));
                stream.wake_all(&mut self.log, fx);
            }
        }
    }
}

/// Paging.
impl Queue {
    /// Frees about `bytes` bytes of memory, or as much as possible, starting at the tail. Unflushed
    /// blocks are evicted after the returned checkpoint is written; the rules of
    /// [`Queue::checkpoint`] apply to it. They stay until they outweigh
    /// [its cost](Queue::checkpoint_cost).
    pub fn page_out(&mut self, wanted: usize) -> PagedOut {
        self.delivery.pager(&mut self.log).page_out(wanted)
    }

    /// Builds a checkpoint that rewrites the sparse chunks whose blocks are in memory, until chunks
    /// of `budget` bytes are replaced. Blocks that were loaded for this are evicted again, and the
    /// others shrink to their live records. The rules of [`Queue::checkpoint`] apply to it.
    ///
    /// The caller must not be sending a snapshot of the queue: that needs the old chunks.
    #[must_use]
    pub fn rewrite_sparse_chunks(&mut self, budget: &mut u64) -> Option<Checkpoint> {
        self.delivery.pager(&mut self.log).rewrite_sparse_chunks(budget)
    }

    /// Whether the next message is paged out. A `basic.get` that finds nothing should be retried
    /// after [`Self::chunk_loaded`].
    #[must_use]
    pub fn is_loading(&self) -> bool {
        self.delivery.is_loading(&self.log)
    }

    /// Accepts a chunk requested through [`Effects::loads`]; `data` is `None` if it could not be
    /// read.
    ///
    /// Returns `false` if the chunk is unreadable or corrupt, in which case a leader drops its live
    /// messages as lost. A chunk that is no longer awaited is ignored.
    pub fn chunk_loaded(
        &mut self,
        id: ChunkId,
        data: Option<&Bytes>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        if self.offer_chunk(id, data, now, fx) {
            return true;
        }
        if self.log.replica.is_leader() {
            self.load_excerpts(id, &[], IfAbsent::Drop, |empty| empty, now, fx);
        } else {
            self.log.abandon_load(id);
        }
        false
    }

    /// Continues a leader's work after a chunk of `bytes` with the positions `range` has arrived.
    fn finish_load(
        &mut self,
        id: ChunkId,
        range: &Range<u64>,
        bytes: usize,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.log.retime(Some(id.first.level()), range.clone());
        if !self.log.replica.is_leader() {
            return;
        }
        if self.log.n_delayed_retries() > 0
            && let Some(level) = self.log.messages.level(id.first.level())
        {
            self.log.emit_all(delays::shortened_retries(level, range), fx, &mut self.delivery);
        }
        self.resume_after_load(now, fx);
        self.log.parked.note_read(id.first, bytes, &mut self.log.messages);
    }

    /// Continues a leader's work that stops at a paged-out block.
    fn resume_after_load(&mut self, now: Timestamp, fx: &mut Effects) {
        if self.log.replica.is_leader() && !self.log.is_closed() {
            match &mut self.delivery {
                Work(work) => work.resume_after_load(&mut self.log, now, fx),
                Stream(stream) => {
                    stream.with_work(|work| work.resume_after_load(&mut self.log, now, fx));
                    stream.wake_all(&mut self.log, fx);
                }
            }
        }
    }
}

#[doc(hidden)]
impl Queue {
    /// Like [`Self::page_out`], but puts the chunks' shared bodies in `bodies` without a copy.
    pub fn page_out_detached(&mut self, wanted: usize, bodies: &mut DetachedBodies) -> PagedOut {
        let mut pager = self.delivery.pager(&mut self.log);
        pager.checkpointer.detached = Some(bodies);
        pager.page_out(wanted)
    }

    /// Frees about `wanted` bytes of blocks that were read from disk and delivered, and returns the
    /// bytes freed. It writes nothing. A block that is needed after all is read again.
    #[doc(hidden)]
    pub fn evict_delivered(&mut self, wanted: usize) -> usize {
        if self.counts().unacked == 0 {
            return 0;
        }
        self.delivery.pager(&mut self.log).evict_delivered(wanted)
    }

    /// Frees about `wanted` bytes of stored blocks, and returns the bytes freed. It needs no
    /// checkpoint, which could wait for followers. A queue that cannot deliver keeps no head.
    pub fn evict_stored(&mut self, wanted: usize) -> usize {
        let can_deliver = self.is_delivery_enabled();
        let mut pager = self.delivery.pager(&mut self.log);
        if !can_deliver {
            pager.needs.head_need = HeadNeed::None;
        }
        pager.evict_stored(wanted)
    }

    /// Like [`Self::chunk_loaded`], but after `false` the queue still waits for the chunk.
    pub fn offer_chunk(
        &mut self,
        id: ChunkId,
        data: Option<&Bytes>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let at = self.log.messages.index_of(id.first.level());
        let Some((at, range)) =
            at.and_then(|at| Some((at, self.log.messages[at].waits_for(id)?.positions())))
        else {
            // Its messages have left meanwhile, so nothing else restarts the work that waited.
            self.resume_after_load(now, fx);
            return true;
        };
        let Some(data) = data else { return false };
        if self.log.parked.read_due_ahead(
            &mut self.log.messages[at],
            &range,
            data,
            &self.log.settings,
        ) {
            self.log.disk.count_read();
            self.delivery.with_work(|work| work.park_undelayed(&mut self.log, now, fx));
            self.log.send_dead_letters(fx);
            return true;
        }
        if !self.log.parked.load(&mut self.log.messages, at, id.first.index(), &range, data) {
            return false;
        }
        self.log.disk.count_read();
        self.finish_load(id, &range, data.len(), now, fx);
        true
    }

    /// Loads the messages of a damaged, paged-out chunk from `excerpts`. Returns `None` if that
    /// changes nothing. The assembled chunk passes through `track`, which must keep its contents.
    #[doc(hidden)]
    pub fn load_excerpts(
        &mut self,
        id: ChunkId,
        excerpts: &[Excerpt],
        if_absent: IfAbsent,
        track: impl FnOnce(Bytes) -> Bytes,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<Restored> {
        let range =
            positions(self.log.live_chunk(id).filter(|chunk| !chunk.is_resident)?.positions);
        let priority = id.first.level();
        let first = id.first.index();
        let at = self.log.messages.index_of(priority)?;
        let slot = self.log.messages[at].slot(first)?;
        let Assembled { data, absent } = slot.assemble(priority, excerpts, self.log.format);
        if !absent.is_empty() && (if_absent == IfAbsent::Wait || !self.log.replica.is_leader()) {
            return None;
        }
        let data = track(data);
        // This ends the wait of the delayed messages for the chunk.
        self.log.parked.read_due_ahead(
            &mut self.log.messages[at],
            &range,
            &data,
            &self.log.settings,
        );
        for part in absent.iter() {
            self.log.discard_now(at, part, DropReason::Lost, fx, &mut self.delivery);
        }
        if self.log.live_chunk(id).is_some() {
            self.log.mark_damaged(id);
            let is_loaded = self.log.parked.load(&mut self.log.messages, at, first, &range, &data);
            assert!(is_loaded, "an assembled chunk has all live messages of its slot");
        }
        self.finish_load(id, &range, data.len(), now, fx);
        Some(Restored { n_lost: absent.len() })
    }
}
