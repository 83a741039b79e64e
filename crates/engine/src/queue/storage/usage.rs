//! Tracks how much of a stored chunk is still live, without reading the chunk.
//!
//! Settling a message does not update this. The live bytes are measured only for a chunk that has
//! lost messages and then stayed unchanged, and are bounded from below in between.

use crate::block::Block;
use std::ops::Range;

/// The value of [`ChunkUsage::largest`] before the first measurement.
const UNKNOWN: u32 = u32::MAX;

/// The live share of a chunk. Sizes are those of whole records, in bytes.
#[derive(Debug)]
pub(super) struct ChunkUsage {
    /// The size of the chunk. After a restart it is a guess until the chunk is loaded.
    stored: u32,
    /// The number of live records at the last measurement, or when the chunk was written.
    live: u32,
    /// The size of those records.
    live_bytes: u32,
    /// The size of the largest of them.
    largest: u32,
    /// The number of live records at the last survey; 0 before the first.
    surveyed: u32,
    pub(super) stage: Stage,
}

/// The progress of a chunk towards being rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The chunk is dense, or its messages are still being settled.
    Kept,
    /// The last survey found the chunk idle and possibly sparse.
    Due,
    /// As `Due`, and its block was requested only for the rewrite.
    Fetched,
}

impl ChunkUsage {
    /// Describes a chunk of `bytes` bytes that was written with `live` records.
    pub(super) fn new(bytes: u64, live: u32) -> Self {
        let stored = saturate(bytes);
        Self { stored, live, live_bytes: stored, largest: UNKNOWN, surveyed: 0, stage: Stage::Kept }
    }

    /// Returns the size of the chunk.
    pub(super) fn stored(&self) -> u64 {
        self.stored.into()
    }

    /// Replaces the guessed size with that of the loaded chunk.
    pub(super) fn note_loaded(&mut self, bytes: u64) {
        if self.largest == UNKNOWN {
            (self.stored, self.live_bytes) = (saturate(bytes), saturate(bytes));
        }
    }

    /// Treats an unreadable chunk with `live` records as dense, so that it is not read again.
    pub(super) fn note_unreadable(&mut self, live: u32) {
        *self = Self::new(self.stored(), live);
    }

    /// Records a survey, and returns whether the previous one saw the same `live` records.
    pub(super) fn survey(&mut self, live: u32) -> bool {
        std::mem::replace(&mut self.surveyed, live) == live
    }

    /// Whether the last survey saw `live` records.
    pub(super) fn is_unchanged(&self, live: u32) -> bool {
        self.surveyed == live
    }

    /// Whether the last measurement holds for `live` records.
    pub(super) fn is_measured(&self, live: u32) -> bool {
        self.live == live
    }

    /// Measures the `live` records of the chunk's block.
    pub(super) fn measure(&mut self, block: &Block, live: &[Range<u32>]) {
        (self.live, self.live_bytes, self.largest) = (0, 0, 0);
        for record in live.iter().cloned().flatten() {
            let bytes = saturate(block.record_bytes(record) as u64);
            self.live += 1;
            self.live_bytes = self.live_bytes.saturating_add(bytes);
            self.largest = self.largest.max(bytes);
        }
    }

    /// Returns the most bytes that a rewrite with `live` records frees, or 0 if the chunk is
    /// certainly at least half live.
    pub(super) fn garbage(&self, live: u32) -> u64 {
        let settled = self.live.saturating_sub(live).saturating_mul(self.largest);
        let garbage = self.stored.saturating_sub(self.live_bytes.saturating_sub(settled));
        if garbage > self.stored / 2 { garbage.into() } else { 0 }
    }
}

fn saturate(bytes: u64) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
