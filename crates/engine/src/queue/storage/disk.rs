//! The disk work of a queue that is under way, and the cost of its next checkpoint.
//!
//! A checkpoint rewrites the queue's whole state: deduplication keys, due times, return counts and
//! the live parts of chunks. The total cost is linear only if each checkpoint waits until it frees
//! at least as many bytes as it costs.

use super::chunk::CHUNK_BYTES_MIN;
use super::level::Level;
use super::messages::Messages;
use super::ops::DropReason;
use crate::ids::{Seq, SeqRange};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::features::tables::Tables;
use crate::queue::ranges::positions;
use crate::queue::storage::stored::Checkpoint;
use crate::settings::QueueSettings;
use std::collections::VecDeque;
use std::ops::Range;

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

/// A queue's checkpoint and paging state. It is empty until the queue first checkpoints, recovers
/// or loads a chunk.
#[derive(Debug, Default)]
pub(in crate::queue) struct Disk(Option<Box<DiskState>>);

#[derive(Debug, Default)]
struct DiskState {
    /// The number of checkpoints so far.
    checkpoints: u64,
    /// The number of chunks loaded so far.
    reads: u64,
    /// The first positions of the chunks being written, by checkpoint number.
    writing: Vec<(u64, Vec<Seq>)>,
    /// The bytes of the last checkpoint's state that its per-message entries do not explain.
    range_bytes: u64,
    /// The sweeps of obsolete chunks that were skipped since the last checkpoint.
    n_sweeps_skipped: u32,
    /// Whether the head was paged out, and no consumer has had credit since.
    is_head_evicted: bool,
    /// See `Log::set_short_of_memory`.
    is_short_of_memory: bool,
    /// Settled messages to dead-letter in this order, once the first is loaded.
    waiting: VecDeque<(SeqRange, DropReason)>,
}

/// Checkpoints and reads.
impl Disk {
    /// Whether the queue may have chunks.
    pub(in crate::queue) fn is_used(&self) -> bool {
        self.0.is_some()
    }

    /// Whether chunks are read before a consumer needs them. That would undo the head's eviction.
    pub(in crate::queue) fn reads_ahead(&self) -> bool {
        self.0.as_ref().is_some_and(|disk| !disk.is_head_evicted && !disk.is_short_of_memory)
    }

    #[inline]
    pub(in crate::queue) fn is_short_of_memory(&self) -> bool {
        self.0.as_ref().is_some_and(|disk| disk.is_short_of_memory)
    }

    pub(in crate::queue) fn set_short_of_memory(&mut self, is_short: bool) {
        if is_short || self.is_used() {
            self.0.get_or_insert_default().is_short_of_memory = is_short;
        }
    }

    #[inline]
    pub(in crate::queue) fn set_head_evicted(&mut self, is_evicted: bool) {
        if is_evicted || self.is_used() {
            self.0.get_or_insert_default().is_head_evicted = is_evicted;
        }
    }

    pub(in crate::queue) fn note_recovered(&mut self) {
        self.0.get_or_insert_default();
    }

    pub(in crate::queue) fn count_read(&mut self) {
        self.0.get_or_insert_default().reads += 1;
    }

    pub(in crate::queue) fn n_reads(&self) -> u64 {
        self.0.as_ref().map_or(0, |disk| disk.reads)
    }

    /// Returns the number of a new checkpoint.
    pub(super) fn begin_checkpoint(&mut self) -> u64 {
        let disk = self.0.get_or_insert_default();
        disk.checkpoints += 1;
        disk.checkpoints
    }

    /// Records a checkpoint that is about to be written. `entry_cost` is from [`entry_cost`].
    pub(super) fn note_writing(&mut self, checkpoint: &Checkpoint, entry_cost: u64) {
        let disk = self.0.get_or_insert_default();
        if !checkpoint.chunks.is_empty() {
            let firsts = checkpoint.chunks.iter().map(|chunk| chunk.first);
            disk.writing.push((checkpoint.number, firsts.collect()));
        }
        disk.range_bytes = (checkpoint.state.len() as u64).saturating_sub(entry_cost);
        disk.n_sweeps_skipped = 0;
    }

    /// Ends the write of a checkpoint, and returns the first positions of its chunks.
    pub(super) fn end_writing(&mut self, number: u64) -> Vec<Seq> {
        let Some(disk) = &mut self.0 else { return Vec::new() };
        let at = disk.writing.iter().position(|(writing, _)| *writing == number);
        at.map(|at| disk.writing.remove(at).1).unwrap_or_default()
    }

    /// Returns the [cost of a checkpoint](Queue::checkpoint_cost) of `n_messages` messages.
    pub(in crate::queue) fn checkpoint_cost(&self, entry_cost: u64, n_messages: u64) -> u64 {
        let measured = self.0.as_ref().map_or(0, |disk| disk.range_bytes);
        let cost = entry_cost + measured.min(n_messages * RANGE_BYTES_MAX);
        if cost < COST_MIN { 0 } else { cost }
    }

    /// Counts a sweep, and returns whether it pays to delete `n_obsolete` chunks at this cost.
    pub(in crate::queue) fn joins_sweep(&mut self, n_obsolete: usize, cost: u64) -> bool {
        let disk = self.0.get_or_insert_default();
        disk.n_sweeps_skipped += 1;
        (n_obsolete * CHUNK_BYTES_MIN) as u64 >= cost || disk.n_sweeps_skipped > SWEEPS_SKIPPED_MAX
    }
}

/// Settled messages that are dead-lettered once they are loaded.
impl Disk {
    pub(in crate::queue) fn has_waiting(&self) -> bool {
        self.0.as_ref().is_some_and(|disk| !disk.waiting.is_empty())
    }

    /// Lets messages wait behind the others.
    pub(in crate::queue) fn push_waiting(&mut self, range: SeqRange, reason: DropReason) {
        self.0.get_or_insert_default().waiting.push_back((range, reason));
    }

    pub(in crate::queue) fn pop_waiting(&mut self) -> Option<(SeqRange, DropReason)> {
        self.0.as_mut()?.waiting.pop_front()
    }

    /// Lets messages from [`Self::pop_waiting`] wait again, ahead of the others.
    pub(in crate::queue) fn put_back_waiting(&mut self, range: SeqRange, reason: DropReason) {
        self.0.get_or_insert_default().waiting.push_front((range, reason));
    }

    pub(in crate::queue) fn clear_waiting(&mut self) {
        if let Some(disk) = &mut self.0 {
            disk.waiting.clear();
        }
    }

    /// Emits dead letters for the waiting messages that are in memory, because the queue is being
    /// deleted. Returns their number.
    pub(in crate::queue) fn flush_waiting(
        &self,
        messages: &Messages,
        settings: &QueueSettings,
        route: DeadLetterRoute<'_>,
        fx: &mut Effects,
    ) -> u64 {
        let mut n = 0;
        for &(range, reason) in self.0.iter().flat_map(|disk| &disk.waiting) {
            let Some(level) = messages.level(range.first.level()) else { continue };
            for (part, is_in_memory) in waiting_parts(level, range) {
                deaths::count(settings, part.end - part.start, reason, fx);
                if is_in_memory {
                    n += part.end - part.start;
                    route.send(level, part, reason, fx);
                }
            }
        }
        n
    }
}

/// Returns the parts of a waiting range that are still outstanding, each with whether it is in
/// memory.
pub(in crate::queue) fn waiting_parts(level: &Level, range: SeqRange) -> Vec<(Range<u64>, bool)> {
    let mut outstanding = Vec::new();
    let mut parts = Vec::new();
    level.outstanding_parts(positions(range), &mut outstanding);
    outstanding.into_iter().for_each(|it| level.parts_by_presence(it, &mut parts));
    parts
}

/// Returns the part of a checkpoint's cost that its keys and per-message entries explain.
pub(in crate::queue) fn entry_cost(messages: &Messages, tables: &Tables) -> u64 {
    let n_entries = messages.iter().map(|level| {
        level.n_warm_slots() + level.marks.as_ref().map_or(0, |marks| marks.n_durable())
    });
    let keys_cost = tables.n_keys() as u64 * KEY_COST + messages.reason_bytes() as u64;
    keys_cost + tables.state_memory() as u64 + n_entries.sum::<usize>() as u64 * ENTRY_COST
}
