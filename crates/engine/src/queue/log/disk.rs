//! Checkpoints, recovery and the reads of chunks.

use super::Log;
use crate::format::QueueFormat;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::effects::Effects;
use crate::queue::storage::checkpoint::{
    Checkpointer, DetachedBodies, StateSources, note_logged_chunk,
};
use crate::queue::storage::disk::entry_cost;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::OpIndex;
use crate::queue::storage::ops::encode::LoggedChunk;
use crate::queue::storage::paging::{Needs, Pager};
use crate::queue::storage::recovery::Recovery;
use crate::queue::storage::sparse;
use crate::queue::storage::sparse::DiskSurvey;
use crate::queue::storage::stored::{Checkpoint, ChunkId};
use crate::time::Timestamp;

/// Checkpoints and recovery.
impl Log {
    /// Builds a checkpoint that makes the ops up to `upto` obsolete. Live messages published by
    /// those ops are flushed to chunks; newer messages are not. Without a log, all have op 0.
    ///
    /// The caller must write every checkpoint, in the order of the calls, and call
    /// [`Queue::checkpoint_stored`] for each. Ops emitted before this call must be written in the
    /// same batch or an earlier one.
    #[must_use]
    pub fn checkpoint(&mut self, upto: OpIndex) -> Checkpoint {
        self.checkpointer().checkpoint(upto)
    }

    /// Like [`Self::checkpoint`], but puts the chunks' shared bodies in `bodies` without a copy.
    pub fn checkpoint_detached(
        &mut self,
        upto: OpIndex,
        bodies: &mut DetachedBodies,
    ) -> Checkpoint {
        Checkpointer { detached: Some(bodies), ..self.checkpointer() }.checkpoint(upto)
    }

    /// Returns the cost of a checkpoint besides its chunks, as the number of message bytes that
    /// take about as long to write. It is 0 if the state is small. Takes constant time.
    #[must_use]
    pub fn checkpoint_cost(&self) -> u64 {
        self.disk.checkpoint_cost(entry_cost(&self.messages, &self.tables), self.n_messages())
    }

    /// Decides whether a periodic sweep checkpoints the queue to delete its obsolete chunks. While
    /// they are smaller than the checkpoint's cost, only every sixth sweep does.
    pub fn joins_sweep(&mut self) -> bool {
        let n_obsolete = self.n_obsolete_chunks();
        n_obsolete > 0 && self.disk.joins_sweep(n_obsolete, self.checkpoint_cost())
    }

    /// Builds the checkpoint of a sweep, which deletes the obsolete chunks and writes no new ones.
    #[must_use]
    pub fn sweep(&mut self) -> Checkpoint {
        self.checkpointer().sweep()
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
        let last = self.last_op().unwrap_or_default();
        let sources = StateSources { tables: &self.tables, last, format: self.format };
        sources.write_snapshot(&self.messages, &mut state);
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

    /// Installs the recovered state in an empty log.
    pub(in crate::queue) fn install(&mut self, mut recovery: Recovery, now: Timestamp) {
        self.disk.note_recovered();
        if let Some(states) = self.tables.session_states_mut() {
            *states = recovery.take_session_states();
            if !states.is_empty() {
                // They prove the feature level, and an older checkpoint would lose them.
                self.raise_format(QueueFormat::V2);
            }
        }
        let repeats = recovery.take_repeats();
        if !repeats.is_empty() {
            self.raise_format(QueueFormat::V2);
            *self.tables.repeats_mut() = repeats;
        }
        let references = recovery.take_references();
        if !references.is_empty() {
            self.raise_format(QueueFormat::V3);
        }
        let Self { messages, parked, tables, settings, format, .. } = self;
        let segments =
            recovery.install(messages, parked, tables.window_mut(), settings, *format, now);
        if let Some((index, segments)) = tables.stream_mut().zip(segments) {
            index.segments = segments;
            index.references = references;
        }
        self.review_backlog();
    }

    fn checkpointer(&mut self) -> Checkpointer<'_> {
        self.pager(Needs::default()).checkpointer
    }
}

/// Paging.
impl Log {
    /// Returns a pager that keeps what the consumers need.
    pub(in crate::queue) fn pager(&mut self, needs: Needs) -> Pager<'_> {
        let last = self.last_op().unwrap_or_default();
        let checkpointer = Checkpointer {
            n_messages: self.n_messages(),
            may_grow: !self.replica.is_replicated(),
            messages: &mut self.messages,
            disk: &mut self.disk,
            sources: StateSources { tables: &self.tables, last, format: self.format },
            detached: None,
        };
        Pager { checkpointer, parked: &mut self.parked, needs }
    }

    /// Whether the first ready and visible message is paged out.
    pub(in crate::queue) fn is_head_paged_out(&self) -> bool {
        let head = self.messages.iter().find_map(|level| Some((level, level.visible_head()?)));
        head.is_some_and(|(level, head)| level.needs_load(head.start))
    }

    /// Sets whether the node is short of memory. The queue then loads one block at a time, and
    /// paging evicts its head unless a consumer waits for it.
    pub fn set_short_of_memory(&mut self, is_short: bool) {
        self.disk.set_short_of_memory(is_short);
    }

    /// Requests all paged-out blocks from the first ready message on.
    pub fn load_ready(&mut self, fx: &mut Effects) {
        for level in self.messages.iter_mut() {
            if let Some(head) = level.ready_head() {
                level.request_chunks(head.start, usize::MAX, &mut fx.loads);
            }
        }
    }

    /// Whether the queue is waiting for this chunk to be loaded.
    #[must_use]
    pub fn awaits_chunk(&self, id: ChunkId) -> bool {
        self.messages.level(id.first.level()).is_some_and(|level| level.waits_for(id).is_some())
    }

    /// Stops waiting for a chunk. It is requested again when its messages are needed.
    pub fn abandon_load(&mut self, id: ChunkId) {
        if self.awaits_chunk(id)
            && let Some(level) = self.messages.level_mut(id.first.level())
            && let Some(slot) = level.slot_mut(id.first.index())
        {
            slot.abandon_load();
        }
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
}
