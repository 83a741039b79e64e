//! Replaces damaged chunks, from memory or from the [excerpts](Excerpt) of other replicas.
//!
//! ```text
//! mark_damaged ──▶ restore_chunk, if it is paged out ──▶ replace_damaged_chunks
//! ```
//!
//! *Invariant:* the block of a damaged chunk stays in memory until its replacement is stored.

use super::Log;
use crate::ids::{Seq, SeqRange};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::ranges::{positions, seq_range};
use crate::queue::storage::chunk::ChunkState;
use crate::queue::storage::excerpt::Excerpt;
use crate::queue::storage::level::Level;
use crate::queue::storage::paging::Needs;
use crate::queue::storage::stored::{Checkpoint, ChunkId};
use crate::time::Timestamp;
use std::sync::Arc;

/// A stored chunk with live messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveChunk {
    /// Its key.
    pub id: ChunkId,
    /// The range that contains its live messages.
    pub positions: SeqRange,
    /// The size of their bodies, in bytes.
    pub bytes: u64,
    /// The arrival time of the first of them.
    pub arrived_at: Timestamp,
    /// Whether they are in memory.
    pub is_resident: bool,
}

/// The fate of the messages that no excerpt has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfAbsent {
    /// The chunk is not restored.
    Wait,
    /// A leader drops them as lost.
    Drop,
}

/// The result of [`Queue::restore_chunk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The number of messages that were dropped.
    pub n_lost: u64,
}

impl Log {
    /// Returns a chunk unless it is obsolete.
    #[must_use]
    pub fn live_chunk(&self, id: ChunkId) -> Option<LiveChunk> {
        let level = self.messages.level(id.first.level())?;
        live_chunks(level, id.first.index()..id.first.index() + 1).find(|chunk| chunk.id == id)
    }

    /// Returns all chunks that are not obsolete.
    #[must_use]
    pub fn live_chunk_ids(&self) -> Vec<ChunkId> {
        let chunks = self.messages.iter().flat_map(|level| live_chunks(level, 0..u64::MAX));
        chunks.map(|chunk| chunk.id).collect()
    }

    /// Returns the chunks that must be read to get the messages in `range`.
    #[must_use]
    pub fn paged_out_chunks(&self, range: SeqRange) -> Vec<LiveChunk> {
        let level = self.messages.level(range.first.level());
        let chunks = level.into_iter().flat_map(|level| live_chunks(level, positions(range)));
        chunks.filter(|chunk| !chunk.is_resident).collect()
    }

    /// Returns the blocks in memory that overlap `range`.
    #[must_use]
    pub fn resident_excerpts(&self, range: SeqRange) -> Vec<Excerpt> {
        let Some(level) = self.messages.level(range.first.level()) else { return Vec::new() };
        let excerpts = level.slots_in(positions(range)).filter_map(|slot| {
            let block = Arc::clone(slot.block.as_ref()?);
            let first = Seq::new(level.priority, slot.first());
            Some(Excerpt { first, arrived_at: slot.arrived_at(), block })
        });
        excerpts.collect()
    }

    /// Returns the part of `range` whose messages have become visible.
    #[must_use]
    pub fn visible_part(&self, range: SeqRange) -> SeqRange {
        let visible = self.messages.level(range.first.level()).map_or(0, Level::visible);
        let all = positions(range);
        seq_range(range.first.level(), &(all.start..visible.clamp(all.start, all.end)))
    }

    /// Records that a chunk cannot be read. It may be that of a checkpoint that has been written
    /// but not yet passed to [`Queue::checkpoint_stored`].
    pub fn mark_damaged(&mut self, id: ChunkId) {
        let level = self.messages.level_mut(id.first.level());
        let slot = level.and_then(|level| level.slot_mut(id.first.index()));
        if let Some(slot) = slot.filter(|slot| slot.first() == id.first.index())
            && let Some(chunk_ref) = &mut slot.chunk_ref
        {
            chunk_ref.is_damaged |= match chunk_ref.state {
                ChunkState::Stored(gcn) => gcn == id.gcn,
                ChunkState::Writing(_) => true,
            };
        }
    }

    /// Builds a checkpoint that replaces the damaged chunks whose blocks are in memory, and deletes
    /// the obsolete ones. The rules of [`Queue::checkpoint`] apply to it.
    #[must_use]
    pub fn replace_damaged_chunks(&mut self) -> Checkpoint {
        self.pager(Needs::default()).replace_damaged_chunks()
    }
}

/// Returns the stored chunks of a level that overlap `range` and have live messages.
fn live_chunks(level: &Level, range: std::ops::Range<u64>) -> impl Iterator<Item = LiveChunk> {
    level.slots_in(range).filter_map(|slot| {
        let ChunkState::Stored(gcn) = slot.chunk_ref.as_ref()?.state else { return None };
        Some(LiveChunk {
            id: ChunkId { first: Seq::new(level.priority, slot.first()), gcn },
            positions: seq_range(level.priority, &slot.positions()),
            bytes: slot.amount(&slot.positions()).bytes,
            arrived_at: slot.arrived_at(),
            is_resident: !slot.is_paged_out(),
        })
    })
}
