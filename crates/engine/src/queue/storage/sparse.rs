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

use super::level::Level;
use super::slot::{Durability, Slot};
use super::usage::Stage;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::storage::stored::ChunkId;
use crate::settings::QueueSettings;
use std::ops::Range;

/// The result of [`Queue::survey_disk`]. Sizes are those of whole records, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSurvey {
    /// The live messages that are stored only in commit records.
    pub unflushed: u64,
    /// An upper bound for the space that rewriting the idle, sparse chunks frees.
    pub garbage: u64,
}

/// Does the work of [`Queue::survey_disk`].
pub(in crate::queue) fn survey(levels: &mut [Level], settings: &QueueSettings) -> DiskSurvey {
    let mut survey = DiskSurvey::default();
    // A stream is only truncated, so at most its first chunk is sparse.
    let rewrites = settings.stream.is_none();
    for level in levels {
        level.change_warm_slots(|slot| {
            survey.unflushed += slot.unflushed_bytes();
            if rewrites {
                survey.garbage += slot.survey();
            }
        });
    }
    survey
}

/// Does the work of [`Queue::load_sparse_chunks`]. `cost` is that of a checkpoint.
pub(in crate::queue) fn load(
    levels: &mut [Level],
    cost: u64,
    budget: &mut u64,
    loads: &mut Vec<ChunkId>,
) -> bool {
    let due = due_chunks(levels, cost, budget, |_| true);
    for &(at, first) in &due {
        let before = loads.len();
        levels[at].request_chunks(first, 1, loads);
        if loads.len() > before
            && let Some(slot) = levels[at].slot_mut(first)
        {
            slot.set_stage(Stage::Fetched);
        }
    }
    !due.is_empty()
}

/// Whether a chunk is being read for a rewrite.
pub(in crate::queue) fn is_loading(levels: &[Level]) -> bool {
    let is_read = |slot: &Slot| {
        slot.is_fetched() && slot.chunk_ref.as_ref().is_some_and(|chunk| chunk.loading)
    };
    levels.iter().flat_map(Level::warm_slots).any(is_read)
}

/// Returns the level index and first position of the due slots that match `filter`, and
/// subtracts their chunks from `budget`. The last one may exceed it.
pub(super) fn due_chunks(
    levels: &[Level],
    cost: u64,
    budget: &mut u64,
    filter: impl Fn(&Slot) -> bool,
) -> Vec<(usize, u64)> {
    let mut due = Vec::new();
    let mut left = if *budget == 0 { 0 } else { cost.max(*budget) };
    for (at, level) in levels.iter().enumerate() {
        for slot in level.warm_slots() {
            if left == 0 {
                return due;
            }
            if let Some(bytes) = slot.due_bytes()
                && filter(slot)
            {
                (*budget, left) = (budget.saturating_sub(bytes), left.saturating_sub(bytes));
                due.push((at, slot.first()));
            }
        }
    }
    due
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
        if self.chunk_ref.is_some() || self.kind == Durability::Transient {
            return 0;
        }
        let Some(block) = &self.block else { return 0 };
        if self.live == self.n {
            return block.total_bytes() as u64;
        }
        self.live_records().into_iter().flatten().map(|at| block.record_bytes(at) as u64).sum()
    }

    /// Marks the chunk as due if it is idle and may be sparse, and then returns its garbage.
    fn survey(&mut self) -> u64 {
        if self.stored_gcn().is_none() {
            return 0;
        }
        let Some(chunk_ref) = &mut self.chunk_ref else { return 0 };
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
    pub(super) fn measured_garbage(&mut self) -> u64 {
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

    /// Ends the chunk's wait for a rewrite, and returns whether its block was fetched for that.
    pub(super) fn keep(&mut self) -> bool {
        self.set_stage(Stage::Kept) == Stage::Fetched
    }

    /// Sets the stage of the chunk, and returns the previous one.
    fn set_stage(&mut self, stage: Stage) -> Stage {
        let chunk_ref = self.chunk_ref.as_mut();
        chunk_ref.map_or(Stage::Kept, |it| std::mem::replace(&mut it.usage.stage, stage))
    }
}
