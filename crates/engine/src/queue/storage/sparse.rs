//! Rewrites sparse chunks, so that a few live messages do not keep many settled ones on disk.
//!
//! A chunk is *sparse* if less than half of its bytes are live, and *idle* if none of its messages
//! was settled between two surveys. A rewrite replaces a sparse, idle chunk with one that covers
//! the same positions and holds only the live records. It is an ordinary checkpoint, which writes
//! the new chunk and deletes the old one atomically, so recovery needs no knowledge of it.
//!
//! ```text
//! survey_disk ──▶ load_sparse_chunks ──▶ chunk_loaded ──▶ rewrite_sparse_chunks
//! ```

use super::checkpoint::{Checkpoint, ChunkId};
use super::slot::{Durability, Slot};
use super::usage::Stage;
use crate::queue::Queue;
use std::collections::BTreeMap;
use std::ops::Range;

/// The result of [`Queue::survey_disk`]. Sizes are those of whole records, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSurvey {
    /// The live messages that are stored only in commit records.
    pub unflushed: u64,
    /// An upper bound for the space that rewriting the idle, sparse chunks frees.
    pub garbage: u64,
}

impl Queue {
    /// Finds the chunks that may be sparse and have not changed since the previous call. The
    /// interval between calls is thus the time for which a chunk must be idle.
    pub fn survey_disk(&mut self) -> DiskSurvey {
        let mut survey = DiskSurvey::default();
        // A stream is only truncated, so at most its first chunk is sparse.
        let rewrites = !self.is_stream();
        for slot in self.levels.iter_mut().flat_map(|level| level.slots_mut()) {
            survey.unflushed += slot.unflushed_bytes();
            if rewrites {
                survey.garbage += slot.survey();
            }
        }
        survey
    }

    /// Requests the paged-out chunks that the survey found, until `budget` bytes are spent. Chunks
    /// that are already requested or in memory count too. Returns whether any chunk is still due.
    ///
    /// Here and in the rewrite, any budget left reaches for as many bytes as the checkpoint
    /// [costs](Queue::checkpoint_cost).
    pub fn load_sparse_chunks(&mut self, budget: &mut u64, loads: &mut Vec<ChunkId>) -> bool {
        let due = self.due_chunks(budget, |_| true);
        for &(at, first) in &due {
            let level = &mut self.levels[at];
            let before = loads.len();
            level.request_chunks(first, 1, loads);
            if loads.len() > before
                && let Some(slot) = level.slot_mut(first)
            {
                slot.set_stage(Stage::Fetched);
            }
        }
        !due.is_empty()
    }

    /// Whether the rewrite should wait for chunks that are still being read, so that one costly
    /// checkpoint covers them all.
    #[must_use]
    pub fn awaits_sparse_chunks(&self) -> bool {
        let is_read = |slot: &Slot| {
            slot.is_fetched() && slot.chunk_ref.as_ref().is_some_and(|chunk| chunk.loading)
        };
        self.checkpoint_cost() > 0 && self.levels.iter().flat_map(|it| it.slots()).any(is_read)
    }

    /// Builds a checkpoint that rewrites the sparse chunks whose blocks are in memory, until chunks
    /// of `budget` bytes are replaced. Blocks that were loaded for this are evicted again, and the
    /// others shrink to their live records. The rules of [`Queue::checkpoint`] apply to it.
    ///
    /// The caller must not be sending a snapshot of the queue: that needs the old chunks.
    #[must_use]
    pub fn rewrite_sparse_chunks(&mut self, budget: &mut u64) -> Option<Checkpoint> {
        let mut sparse = BTreeMap::new();
        let assigned = self.assigned();
        for (at, first) in self.due_chunks(budget, |slot| slot.block.is_some()) {
            let Some(slot) = self.levels[at].slot_mut(first) else { continue };
            let was_fetched = slot.set_stage(Stage::Kept) == Stage::Fetched;
            if slot.measured_garbage() > 0 {
                sparse.insert((self.levels[at].priority, first), was_fetched);
            } else if was_fetched && !self.is_pinned(at, first, &assigned) {
                self.evict(at, first);
            }
        }
        if sparse.is_empty() {
            return None;
        }
        Some(self.checkpoint_with(|level, number, chunks| {
            let own = sparse.range((level.priority, 0)..=(level.priority, u64::MAX));
            for ((_, first), was_fetched) in own {
                chunks.extend(level.rewrite(*first, *was_fetched, number));
            }
        }))
    }

    /// Returns the level index and first position of the due slots that match `filter`, and
    /// subtracts their chunks from `budget`. The last one may exceed it.
    fn due_chunks(&self, budget: &mut u64, filter: impl Fn(&Slot) -> bool) -> Vec<(usize, u64)> {
        let mut due = Vec::new();
        let mut left = if *budget == 0 { 0 } else { self.checkpoint_cost().max(*budget) };
        for (at, level) in self.levels.iter().enumerate() {
            for slot in level.slots() {
                if left == 0 {
                    return due;
                }
                if let Some(bytes) = slot.due_bytes().filter(|_| filter(slot)) {
                    (*budget, left) = (budget.saturating_sub(bytes), left.saturating_sub(bytes));
                    due.push((at, slot.first()));
                }
            }
        }
        due
    }
}

impl Slot {
    /// Returns the indices of the live records.
    pub(super) fn live_records(&self) -> Vec<Range<u32>> {
        let mut parts = Vec::new();
        self.live_parts(&self.positions(), &mut parts);
        parts.iter().map(|part| self.records(part)).collect()
    }

    /// Whether the block was requested only for a rewrite, which evicts it again.
    pub(in crate::queue) fn is_fetched(&self) -> bool {
        self.chunk_ref.as_ref().is_some_and(|chunk| chunk.usage.stage == Stage::Fetched)
    }

    /// Returns the size of the live records if they are stored only in commit records.
    fn unflushed_bytes(&self) -> u64 {
        let is_logged = self.chunk_ref.is_none() && self.kind != Durability::Transient;
        let Some(block) = self.block.as_ref().filter(|_| is_logged) else { return 0 };
        if self.live == self.n {
            return block.total_bytes() as u64;
        }
        self.live_records().into_iter().flatten().map(|at| block.record_bytes(at) as u64).sum()
    }

    /// Marks the chunk as due if it is idle and may be sparse, and then returns its garbage.
    fn survey(&mut self) -> u64 {
        let is_stored = self.stored_gcn().is_some();
        let Some(chunk_ref) = self.chunk_ref.as_mut().filter(|_| is_stored) else { return 0 };
        let is_fetched = chunk_ref.usage.stage == Stage::Fetched;
        let is_idle = chunk_ref.usage.survey(self.live);
        let garbage = if is_idle { self.measured_garbage() } else { 0 };
        if !is_fetched {
            self.set_stage(if garbage > 0 { Stage::Due } else { Stage::Kept });
        }
        garbage
    }

    /// Returns the garbage of a sparse chunk, or else 0. While the block is paged out, this is an
    /// upper bound.
    fn measured_garbage(&mut self) -> u64 {
        let is_stale = self.chunk_ref.as_ref().is_some_and(|it| !it.usage.is_measured(self.live));
        let live = (is_stale && self.block.is_some()).then(|| self.live_records());
        let Some(chunk_ref) = &mut self.chunk_ref else { return 0 };
        if let (Some(block), Some(live)) = (&self.block, live) {
            chunk_ref.usage.measure(block, &live);
        }
        chunk_ref.usage.garbage(self.live)
    }

    /// Returns the size of the chunk if it waits to be rewritten.
    fn due_bytes(&self) -> Option<u64> {
        let usage = &self.chunk_ref.as_ref()?.usage;
        let is_due = match usage.stage {
            Stage::Kept => false,
            Stage::Due => usage.is_unchanged(self.live),
            Stage::Fetched => true,
        };
        is_due.then(|| usage.stored())
    }

    /// Sets the stage of the chunk, and returns the previous one.
    fn set_stage(&mut self, stage: Stage) -> Stage {
        let chunk_ref = self.chunk_ref.as_mut();
        chunk_ref.map_or(Stage::Kept, |it| std::mem::replace(&mut it.usage.stage, stage))
    }
}
