//! Pages blocks out to disk and back in. Blocks that were read back and delivered are evicted
//! first, then those furthest from delivery. Chunks near the head are read ahead.
//!
//! *Invariant:* messages that are assigned to a consumer and not yet taken are in memory.

use super::checkpoint::Checkpointer;
use super::level::Level;
use super::slot::Slot;
use super::sparse;
use crate::limits::LARGE_BLOCK_BYTES;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::features::parked::Parked;
use crate::queue::storage::loads::READ_AHEAD;
use crate::queue::storage::stored::Checkpoint;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The result of [`Queue::page_out`].
#[derive(Debug, Default)]
pub struct PagedOut {
    /// Bytes of memory freed immediately.
    pub freed: usize,
    /// Bytes of memory that will be freed once pending chunks are stored.
    pub leaving: usize,
    /// The checkpoint that must be written before those bytes are freed.
    pub checkpoint: Option<Checkpoint>,
}

/// Decides which blocks leave memory, and evicts them.
pub(in crate::queue) struct Pager<'a> {
    pub(in crate::queue) checkpointer: Checkpointer<'a>,
    pub(in crate::queue) parked: &'a mut Parked,
    pub(in crate::queue) needs: Needs,
}

/// The messages that are about to be delivered, and so should stay in memory.
#[derive(Default)]
pub(in crate::queue) struct Needs {
    /// The level index and position of each place from which delivery continues.
    pub(in crate::queue) heads: SmallVec<[(usize, u64); 2]>,
    pub(in crate::queue) head_need: HeadNeed,
    /// The positions that are assigned and not yet taken, with their priority.
    pub(in crate::queue) assigned: Vec<(u8, Range<u64>)>,
    /// Whether the oldest blocks are needed last, instead of the newest.
    pub(in crate::queue) evicts_oldest_first: bool,
}

/// How soon the blocks at the heads are needed.
#[derive(Clone, Copy, Default)]
pub(in crate::queue) enum HeadNeed {
    #[default]
    None,
    /// The consumers have no credit or wait for another block, so these stay only if none is large.
    Later,
    Now,
}

impl Pager<'_> {
    /// Does the work of [`Queue::page_out`].
    pub(in crate::queue) fn page_out(&mut self, wanted: usize) -> PagedOut {
        let cost = usize::try_from(self.checkpointer.cost()).unwrap_or(usize::MAX);
        let may_flush = cost == 0 || self.unflushed_memory() >= cost;
        let bytes = if may_flush { wanted.max(cost) } else { wanted };
        let mut out = PagedOut::default();
        let mut to_flush = BTreeSet::new();
        let mut planned = 0;
        let ahead: &[usize] =
            if self.needs_head() { &[READ_AHEAD + 1, 1] } else { &[READ_AHEAD + 1, 1, 0] };
        for ahead in ahead {
            let left = bytes.saturating_sub(out.freed + out.leaving + planned);
            for (at, first) in self.eviction_candidates(*ahead, left, may_flush) {
                if to_flush.contains(&(at, first)) {
                    continue;
                }
                if *ahead == 0 {
                    self.checkpointer.disk.set_head_evicted(true);
                }
                match self.evict(at, first) {
                    Some((freed, true)) => out.freed += freed,
                    Some((leaving, false)) => out.leaving += leaving,
                    None => {
                        planned += self.checkpointer.messages[at]
                            .slot(first)
                            .map_or(0, |slot| slot.memory());
                        to_flush.insert((at, first));
                    }
                }
            }
        }
        if !to_flush.is_empty() {
            out.leaving += planned;
            out.checkpoint = Some(self.flush_and_evict(&to_flush));
        }
        out.freed += self.parked.shrink_by(wanted.saturating_sub(out.freed + out.leaving));
        out
    }

    /// Evicts about `wanted` bytes of blocks that need no new checkpoint. Returns the bytes that
    /// are free at once.
    pub(in crate::queue) fn evict_stored(&mut self, wanted: usize) -> usize {
        let heads = self.near_head(1);
        let mut freed = 0;
        for (at, first) in self.eviction_candidates(usize::from(self.needs_head()), wanted, false) {
            if heads.contains(&(at, first)) {
                self.checkpointer.disk.set_head_evicted(true);
            }
            if let Some((bytes, true)) = self.evict(at, first) {
                freed += bytes;
            }
        }
        freed
    }

    /// Does the work of [`Queue::evict_delivered`].
    pub(in crate::queue) fn evict_delivered(&mut self, wanted: usize) -> usize {
        let mut freed = 0;
        for at in 0..self.checkpointer.messages.len() {
            for first in self.checkpointer.messages[at].loaded_outstanding_slots() {
                if freed >= wanted {
                    return freed;
                }
                if !self.is_assigned((at, first))
                    && let Some((bytes, true)) = self.evict(at, first)
                {
                    freed += bytes;
                }
            }
        }
        freed
    }

    /// Evicts the blocks that waited for checkpoint `number`, which group commit `gcn` has written.
    pub(in crate::queue) fn note_stored(&mut self, number: u64, gcn: u64) {
        let pinned = self.pinned();
        for first in self.checkpointer.disk.end_writing(number) {
            let Some(at) = self.checkpointer.messages.index_of(first.level()) else { continue };
            let first = first.index();
            let leaving = self.checkpointer.messages[at].note_chunk_stored(first, number, gcn);
            if leaving && !self.is_pinned(at, first, &pinned) {
                self.evict(at, first);
            }
        }
    }

    /// Does the work of [`Queue::rewrite_sparse_chunks`].
    pub(in crate::queue) fn rewrite_sparse_chunks(
        &mut self,
        budget: &mut u64,
    ) -> Option<Checkpoint> {
        let mut rewritten = BTreeMap::new();
        let pinned = self.pinned();
        let cost = self.checkpointer.cost();
        let is_resident = |slot: &Slot| slot.block.is_some();
        for (at, first) in sparse::due_chunks(self.checkpointer.messages, cost, budget, is_resident)
        {
            let level = &mut self.checkpointer.messages[at];
            let Some(slot) = level.slot_mut(first) else { continue };
            let was_fetched = slot.keep();
            if slot.measured_garbage() > 0 {
                rewritten.insert((level.priority, first), was_fetched);
            } else if was_fetched && !self.is_pinned(at, first, &pinned) {
                self.evict(at, first);
            }
        }
        if rewritten.is_empty() {
            return None;
        }
        Some(self.checkpointer.checkpoint_with(|level, number, chunks| {
            let own = rewritten.range((level.priority, 0)..=(level.priority, u64::MAX));
            for ((_, first), was_fetched) in own {
                chunks.extend(level.rewrite(*first, *was_fetched, number));
            }
        }))
    }

    /// Does the work of `Log::replace_damaged_chunks`.
    pub(in crate::queue) fn replace_damaged_chunks(&mut self) -> Checkpoint {
        self.checkpointer.checkpoint_with(|level, number, chunks| {
            let damaged = level.warm_slots().filter(|slot| slot.awaits_replacement());
            for first in Vec::from_iter(damaged.map(Slot::first)) {
                chunks.extend(level.rewrite(first, false, number));
            }
        })
    }

    /// Returns the memory of the blocks that are in no chunk, in bytes.
    fn unflushed_memory(&self) -> usize {
        let slots = self.checkpointer.messages.iter().flat_map(Level::warm_slots);
        slots.filter(|slot| slot.can_flush()).map(|slot| slot.memory()).sum()
    }

    fn flush_and_evict(&mut self, to_flush: &BTreeSet<(usize, u64)>) -> Checkpoint {
        let priorities: Vec<u8> =
            self.checkpointer.messages.iter().map(|level| level.priority).collect();
        let wanted: BTreeSet<(u8, u64)> =
            to_flush.iter().map(|(at, first)| (priorities[*at], *first)).collect();
        let checkpoint = self
            .checkpointer
            .checkpoint_of(|priority, slot| wanted.contains(&(priority, slot.first())));
        for chunk in &checkpoint.chunks {
            if let Some(at) = self.checkpointer.messages.index_of(chunk.first.level()) {
                self.evict(at, chunk.first.index());
            }
        }
        checkpoint
    }

    /// Returns evictable in-memory slots totalling about `bytes`, those needed last first. In a
    /// long queue most blocks are already paged out, and the resident ones are at the tail.
    fn eviction_candidates(
        &self,
        ahead: usize,
        bytes: usize,
        may_flush: bool,
    ) -> Vec<(usize, u64)> {
        let near = self.near_head(ahead);
        let mut all = Vec::new();
        let mut found = 0;
        let slots = self.checkpointer.messages.iter().enumerate().rev();
        let slots =
            slots.flat_map(|(at, level)| level.warm_slots().rev().map(move |slot| (at, slot)));
        let mut slots: Box<dyn Iterator<Item = _>> = match self.checkpointer.messages.first() {
            Some(level) if self.needs.evicts_oldest_first => {
                Box::new(level.warm_slots().map(|slot| (0, slot)))
            }
            _ => Box::new(slots),
        };
        for (at, slot) in slots.by_ref().filter(|(_, slot)| slot.block.is_some()) {
            if found >= bytes {
                return all;
            }
            let leaving = slot.chunk_ref.as_ref().is_some_and(|chunk_ref| chunk_ref.leaving);
            let key = (at, slot.first());
            let is_kept = leaving || slot.awaits_replacement() || (!may_flush && slot.can_flush());
            if !is_kept && !near.contains(&key) && !self.is_assigned(key) {
                found += slot.memory();
                all.push(key);
            }
        }
        all
    }

    /// Returns the next `n` slots to be delivered from, at each head.
    fn near_head(&self, n: usize) -> Vec<(usize, u64)> {
        let messages = &*self.checkpointer.messages;
        let slots = self.needs.heads.iter().flat_map(|&(at, position)| {
            let slots = messages[at].slots_from(position);
            slots.take(n).map(move |slot| (at, slot.first()))
        });
        slots.collect()
    }

    fn is_assigned(&self, (at, first): (usize, u64)) -> bool {
        let level = &self.checkpointer.messages[at];
        let end = level.slot(first).map_or(first, |slot| slot.end());
        self.needs.assigned.iter().any(|(priority, range)| {
            *priority == level.priority && range.start < end && range.end > first
        })
    }

    /// Whether the heads stay in memory.
    fn needs_head(&self) -> bool {
        let is_large = |(at, first): (usize, u64)| {
            let slot = self.checkpointer.messages[at].slot(first);
            slot.is_some_and(|slot| {
                slot.amount(&slot.positions()).bytes >= LARGE_BLOCK_BYTES as u64
            })
        };
        match self.needs.head_need {
            HeadNeed::None => false,
            HeadNeed::Later => !self.near_head(1).into_iter().any(is_large),
            HeadNeed::Now => true,
        }
    }

    /// Returns the slots at the heads that must stay, by level index and first position.
    fn pinned(&self) -> Vec<(usize, u64)> {
        self.near_head(usize::from(self.needs_head()))
    }

    fn is_pinned(&self, at: usize, first: u64, pinned: &[(usize, u64)]) -> bool {
        pinned.contains(&(at, first)) || self.is_assigned((at, first))
    }

    fn evict(&mut self, at: usize, first: u64) -> Option<(usize, bool)> {
        self.parked.evict(self.checkpointer.messages, at, first)
    }
}
