//! Estimates the cost of a queue's next checkpoint.
//!
//! A checkpoint rewrites the queue's whole state: deduplication keys, due times, return counts and
//! the live parts of chunks. The total cost is linear only if each checkpoint waits until it frees
//! at least as many bytes as it costs.

use super::chunk::CHUNK_BYTES_MIN;
use crate::queue::Queue;

/// A cost below this many bytes counts as none.
const COST_MIN: u64 = 64 * 1024;

/// The cost of a deduplication key, which is about its encoded size.
const KEY_COST: u64 = 32;

/// The cost of a due time, a return count, a range of dead letters or a block. These are encoded in
/// fewer bytes or none, but visiting one takes as long as copying this many.
const ENTRY_COST: u64 = 16;

/// The most bytes that one live message adds to the lists of live parts.
const RANGE_BYTES_MAX: u64 = 4;

/// The most consecutive sweeps that a queue skips, which bounds how long obsolete chunks stay.
const SWEEPS_SKIPPED_MAX: u32 = 5;

impl Queue {
    /// Returns the cost of a checkpoint besides its chunks, as the number of message bytes that
    /// take about as long to write. It is 0 if the state is small. Takes constant time.
    #[must_use]
    pub fn checkpoint_cost(&self) -> u64 {
        let measured = self.disk.as_ref().map_or(0, |disk| disk.range_bytes);
        let cost = self.entry_cost() + measured.min(self.n_messages() * RANGE_BYTES_MAX);
        if cost < COST_MIN { 0 } else { cost }
    }

    /// Decides whether a periodic sweep checkpoints the queue to delete its obsolete chunks. While
    /// they are smaller than the checkpoint's cost, only every sixth sweep does.
    pub fn joins_sweep(&mut self) -> bool {
        let garbage = (self.n_obsolete_chunks() * CHUNK_BYTES_MIN) as u64;
        if garbage == 0 {
            return false;
        }
        let cost = self.checkpoint_cost();
        let disk = self.disk.get_or_insert_default();
        disk.n_sweeps_skipped += 1;
        garbage >= cost || disk.n_sweeps_skipped > SWEEPS_SKIPPED_MAX
    }

    /// Records that a checkpoint has a state of `bytes` bytes.
    pub(super) fn note_checkpoint_size(&mut self, bytes: usize) {
        let range_bytes = (bytes as u64).saturating_sub(self.entry_cost());
        let disk = self.disk.get_or_insert_default();
        (disk.range_bytes, disk.n_sweeps_skipped) = (range_bytes, 0);
    }

    fn entry_cost(&self) -> u64 {
        let n_keys = self.dedup.as_ref().map_or(0, |seen| seen.n_keys());
        let n_entries = self.levels.iter().map(|level| {
            level.n_slots() + level.marks.as_ref().map_or(0, |marks| marks.n_durable())
        });
        let keys_cost = n_keys as u64 * KEY_COST + self.reason_bytes() as u64;
        keys_cost + n_entries.sum::<usize>() as u64 * ENTRY_COST
    }
}
