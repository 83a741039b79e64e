//! Checkpoints, paging and recovery.

use super::Queue;
use super::repair::IfAbsent;
use crate::format::QueueFormat;
use crate::ids::SeqRange;
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::storage::checkpoint::{
    Checkpointer, DetachedBodies, StateSources, note_logged_chunk,
};
use crate::queue::storage::disk::entry_cost;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::encode::LoggedChunk;
use crate::queue::storage::ops::{LogMode, OpIndex};
use crate::queue::storage::paging::{PagedOut, Pager};
use crate::queue::storage::recovery::Recovery;
use crate::queue::storage::sparse;
use crate::queue::storage::sparse::DiskSurvey;
use crate::queue::storage::stored::{Checkpoint, ChunkId};
use crate::time::Timestamp;
use bytes::Bytes;
use std::ops::Range;

/// Checkpoints and recovery.
impl Queue {
    /// Builds a checkpoint that makes the ops up to `upto` obsolete. Live messages published by
    /// those ops are flushed to chunks; newer messages are not.
    ///
    /// The caller must write every checkpoint, in the order of the calls, and call
    /// [`Self::checkpoint_stored`] for each. Ops emitted before this call must be written in the
    /// same batch or an earlier one.
    #[must_use]
    pub fn checkpoint(&mut self, upto: OpIndex) -> Checkpoint {
        self.pager().checkpointer.checkpoint(upto)
    }

    /// Like [`Self::checkpoint`], but puts the chunks' shared bodies in `bodies` without a copy.
    #[doc(hidden)]
    pub fn checkpoint_detached(
        &mut self,
        upto: OpIndex,
        bodies: &mut DetachedBodies,
    ) -> Checkpoint {
        Checkpointer { detached: Some(bodies), ..self.pager().checkpointer }.checkpoint(upto)
    }

    /// Records that a checkpoint's batch was written, though perhaps not yet fsynced, so that its
    /// chunks are readable. Evicts the blocks that were waiting for this.
    pub fn checkpoint_stored(&mut self, number: u64, gcn: u64) {
        self.pager().note_stored(number, gcn);
    }

    /// Returns the cost of a checkpoint besides its chunks, as the number of message bytes that
    /// take about as long to write. It is 0 if the state is small. Takes constant time.
    #[must_use]
    pub fn checkpoint_cost(&self) -> u64 {
        let states = self.groups.sessions().map(|sessions| &sessions.states);
        let cost = entry_cost(
            &self.messages,
            self.seen.window(),
            self.seen.repeats(),
            states,
            self.stream.as_deref(),
        );
        self.disk.checkpoint_cost(cost, self.n_messages())
    }

    /// Decides whether a periodic sweep checkpoints the queue to delete its obsolete chunks. While
    /// they are smaller than the checkpoint's cost, only every sixth sweep does.
    pub fn joins_sweep(&mut self) -> bool {
        let n_obsolete = self.n_obsolete_chunks();
        n_obsolete > 0 && self.disk.joins_sweep(n_obsolete, self.checkpoint_cost())
    }

    /// Records that group commit `gcn` wrote a block in chunk format, so that a checkpoint can
    /// refer to it instead of writing it again.
    pub fn note_logged_chunk(&mut self, block: &LoggedChunk, gcn: u64) {
        note_logged_chunk(&mut self.messages, block, gcn);
    }

    /// Forgets which commit records hold blocks in chunk format, because those commit records are
    /// about to be retired.
    pub fn forget_commit_records(&mut self) {
        self.messages.iter_mut().for_each(Level::forget_commit_records);
    }

    /// Returns the state to send to another replica in a snapshot. Call it right after a checkpoint
    /// that flushed everything. The state is valid for any set of chunks that together hold all
    /// live messages.
    #[must_use]
    pub fn snapshot_state(&self) -> Vec<u8> {
        let mut state = Vec::with_capacity(usize::try_from(self.checkpoint_cost()).unwrap_or(0));
        let (dedup, stream) = (self.seen.window(), self.stream.as_deref());
        let (last, format) = (self.last_op().unwrap_or_default(), self.format);
        let session_states = self.groups.sessions().map(|sessions| &sessions.states);
        let repeats = self.seen.repeats();
        StateSources { dedup, repeats, stream, session_states, last, format }
            .write_snapshot(&self.messages, &mut state);
        state
    }

    /// Whether a checkpoint up to op `upto` would write no chunk, because all messages of those ops
    /// are done. This is a quick check that may return a false negative.
    #[must_use]
    pub fn needs_no_chunks(&self, upto: OpIndex) -> bool {
        self.messages.iter().all(|level| level.needs_ops_from() > upto.0)
    }

    /// Returns the number of obsolete chunks on disk. The next checkpoint deletes them.
    #[must_use]
    pub fn n_obsolete_chunks(&self) -> usize {
        self.messages.iter().map(Level::n_dropped).sum()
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
        Some(self.messages.ranges(|level| level.redelivered().chain(level.unacked_ranges())))
    }

    /// Installs the recovered state in this queue, which must be new and empty. All messages are
    /// marked as delivered before, unless [`Recovery::set_delivered`] was called. The log must
    /// continue at [`Recovery::next_op`].
    // rabbitmq: classic queues, recovery
    pub fn recover(
        &mut self,
        mut recovery: Recovery,
        log: LogMode,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.disk.note_recovered();
        self.set_log(log, now, fx);
        self.inherit_session_states(now);
        if let Some(sessions) = self.groups.sessions_mut() {
            sessions.states = recovery.take_session_states();
            if !sessions.states.is_empty() {
                // They prove the feature level, and an older checkpoint would lose them.
                self.raise_format(QueueFormat::V2);
            }
        }
        let repeats = recovery.take_repeats();
        if !repeats.is_empty() {
            self.raise_format(QueueFormat::V2);
            *self.seen.repeats_mut() = repeats;
        }
        let references = recovery.take_references();
        if !references.is_empty() {
            self.raise_format(QueueFormat::V3);
        }
        let Self { messages, parked, seen, settings, format, .. } = self;
        let segments =
            recovery.install(messages, parked, seen.window_mut(), settings, *format, now);
        if let Some((stream, segments)) = self.stream.as_mut().zip(segments) {
            (stream.segments, stream.references) = (segments, references);
            self.mark_group_backlogs();
        }
        self.review_backlog();
        self.truncate(now, fx);
        self.send_dead_letters(fx);
        self.drop_excess(fx);
        self.expire(now, fx);
        self.assign(now, fx);
    }
}

/// Paging.
impl Queue {
    /// Frees about `bytes` bytes of memory, or as much as possible, starting at the tail. Unflushed
    /// blocks are evicted after the returned checkpoint is written; the rules of
    /// [`Queue::checkpoint`] apply to it. They stay until they outweigh
    /// [its cost](Queue::checkpoint_cost).
    pub fn page_out(&mut self, wanted: usize) -> PagedOut {
        self.pager().page_out(wanted)
    }

    /// Like [`Self::page_out`], but puts the chunks' shared bodies in `bodies` without a copy.
    #[doc(hidden)]
    pub fn page_out_detached(&mut self, wanted: usize, bodies: &mut DetachedBodies) -> PagedOut {
        let mut pager = self.pager();
        pager.checkpointer.detached = Some(bodies);
        pager.page_out(wanted)
    }

    /// Requests all paged-out blocks from the first ready message on.
    pub fn load_ready(&mut self, fx: &mut Effects) {
        for level in self.messages.iter_mut() {
            if let Some(head) = level.ready_head() {
                level.request_chunks(head.start, usize::MAX, &mut fx.loads);
            }
        }
    }

    /// Whether the next message is paged out. A `basic.get` that finds nothing should be retried
    /// after [`Self::chunk_loaded`].
    #[must_use]
    pub fn is_loading(&self) -> bool {
        if self.groups.header().is_some() {
            return self.groups.is_loading();
        }
        let head = self.messages.iter().find_map(|level| Some((level, level.visible_head()?)));
        head.is_some_and(|(level, head)| level.needs_load(head.start))
    }

    /// Whether the queue is waiting for this chunk to be loaded.
    #[must_use]
    pub fn awaits_chunk(&self, id: ChunkId) -> bool {
        self.messages.level(id.first.level()).is_some_and(|level| level.waits_for(id).is_some())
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
        if self.replica.is_leader() {
            self.restore_chunk(id, &[], IfAbsent::Drop, now, fx);
        } else {
            self.abandon_load(id);
        }
        false
    }

    /// Like [`Self::chunk_loaded`], but after `false` the queue still waits for the chunk.
    #[doc(hidden)]
    pub fn offer_chunk(
        &mut self,
        id: ChunkId,
        data: Option<&Bytes>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let at = self.messages.index_of(id.first.level());
        let Some((at, range)) =
            at.and_then(|at| Some((at, self.messages[at].waits_for(id)?.positions())))
        else {
            // Its messages have left meanwhile, so nothing else restarts the work that waited.
            self.resume_after_load(now, fx);
            return true;
        };
        let Some(data) = data else { return false };
        if self.parked.read_due_ahead(&mut self.messages[at], &range, data, &self.settings) {
            self.disk.count_read();
            self.park_undelayed(now, fx);
            self.send_dead_letters(fx);
            return true;
        }
        if !self.messages.load(at, id.first.index(), &range, data, &mut self.parked) {
            return false;
        }
        self.disk.count_read();
        self.finish_load(id, &range, data.len(), now, fx);
        true
    }

    /// Stops waiting for a chunk. It is requested again when its messages are needed.
    #[doc(hidden)]
    pub fn abandon_load(&mut self, id: ChunkId) {
        if self.awaits_chunk(id)
            && let Some(level) = self.messages.level_mut(id.first.level())
            && let Some(slot) = level.slot_mut(id.first.index())
        {
            slot.abandon_load();
        }
    }

    /// Continues a leader's work after a chunk of `bytes` with the positions `range` has arrived.
    pub(super) fn finish_load(
        &mut self,
        id: ChunkId,
        range: &Range<u64>,
        bytes: usize,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.retime(Some(id.first.level()), range.clone());
        if !self.replica.is_leader() {
            return;
        }
        if self.n_delayed_retries() > 0
            && let Some(level) = self.messages.level(id.first.level())
        {
            self.emit_all(delays::shortened_retries(level, range), fx);
        }
        self.resume_after_load(now, fx);
        self.parked.note_read(id.first, bytes, &mut self.messages);
    }

    /// Finds the chunks that may be sparse and have not changed since the previous call. The
    /// interval between calls is thus the time for which a chunk must be idle.
    pub fn survey_disk(&mut self) -> DiskSurvey {
        sparse::survey(&mut self.messages, &self.settings)
    }

    /// Requests the paged-out chunks that the survey found, until `budget` bytes are spent. Chunks
    /// that are already requested or in memory count too. Returns whether any chunk is still due.
    ///
    /// Here and in the rewrite, any budget left reaches for as many bytes as the checkpoint
    /// [costs](Queue::checkpoint_cost).
    pub fn load_sparse_chunks(&mut self, budget: &mut u64, loads: &mut Vec<ChunkId>) -> bool {
        let cost = self.checkpoint_cost();
        sparse::load(&mut self.messages, cost, budget, loads)
    }

    /// Whether the rewrite should wait for chunks that are still being read, so that one costly
    /// checkpoint covers them all.
    #[must_use]
    pub fn awaits_sparse_chunks(&self) -> bool {
        self.checkpoint_cost() > 0 && sparse::is_loading(&self.messages)
    }

    /// Builds a checkpoint that rewrites the sparse chunks whose blocks are in memory, until chunks
    /// of `budget` bytes are replaced. Blocks that were loaded for this are evicted again, and the
    /// others shrink to their live records. The rules of [`Queue::checkpoint`] apply to it.
    ///
    /// The caller must not be sending a snapshot of the queue: that needs the old chunks.
    #[must_use]
    pub fn rewrite_sparse_chunks(&mut self, budget: &mut u64) -> Option<Checkpoint> {
        self.pager().rewrite_sparse_chunks(budget)
    }

    /// Continues a leader's work that stops at a paged-out block.
    fn resume_after_load(&mut self, now: Timestamp, fx: &mut Effects) {
        if self.replica.is_leader() && !self.closed {
            self.park_undelayed(now, fx);
            self.discard_waiting(fx);
            self.send_dead_letters(fx);
            self.drop_excess(fx);
            self.expire(now, fx);
            self.assign(now, fx);
        }
    }

    pub(super) fn pager(&mut self) -> Pager<'_> {
        let (n_messages, may_grow) = (self.n_messages(), !self.replica.is_replicated());
        let (last, format) = (self.last_op().unwrap_or_default(), self.format);
        let Self { messages, disk, parked, consumers, groups, settings, seen, stream, .. } = self;
        let session_states = groups.sessions().map(|sessions| &sessions.states);
        let (dedup, stream) = (seen.window(), stream.as_deref());
        let repeats = seen.repeats();
        let sources = StateSources { dedup, repeats, stream, session_states, last, format };
        let checkpointer =
            Checkpointer { messages, disk, sources, n_messages, may_grow, detached: None };
        Pager { checkpointer, parked, consumers: consumers.as_deref(), groups, settings }
    }
}
