//! Pages out chunks that were read and whose messages now only wait for their targets.
//!
//! Reads can run ahead of the targets: expiry reads a chunk for its expiry times, and letters are
//! read to be routed even while one target is slow. Both run at the speed of the disk, which the
//! node's periodic paging cannot follow.
//!
//! *Invariant:* such chunks stay in memory only while they are among the most recently read, or
//! wait to be rewritten.

use super::letters::Letters;
use crate::ids::Seq;
use crate::limits::LETTERS_READ_BYTES_MAX;
use crate::queue::storage::level::Level;
use std::collections::VecDeque;

/// The most recently read chunks of a queue with parked messages.
#[derive(Debug, Default)]
pub(super) struct RecentReads {
    /// The first position and the size of each chunk, oldest first.
    chunks: VecDeque<(Seq, usize)>,
    bytes: usize,
}

impl RecentReads {
    pub(super) fn push(&mut self, first: Seq, bytes: usize) {
        self.chunks.push_back((first, bytes));
        self.bytes += bytes;
    }

    /// Removes the oldest chunk if the later ones alone reach the limit.
    pub(super) fn pop_excess(&mut self) -> Option<Seq> {
        let is_excess = |it: &mut (Seq, usize)| self.bytes - it.1 >= LETTERS_READ_BYTES_MAX;
        let (first, bytes) = self.chunks.pop_front_if(is_excess)?;
        self.bytes -= bytes;
        Some(first)
    }
}

/// Whether a chunk is in memory and not for a rewrite, and all its live messages are dead letters
/// or due messages that were handed out.
pub(super) fn is_spent(level: &Level, first: u64, letters: &Letters) -> bool {
    let slot = level.slot(first).filter(|slot| slot.first() == first && slot.block.is_some());
    let (Some(slot), Some(marks)) = (slot, &level.marks) else { return false };
    let range = slot.positions();
    let amounts = level.amounts_by_state(&range);
    let is_handed_out = |(index, _)| letters.contains(Seq::new(level.priority, index));
    amounts.ready.n + amounts.outstanding.n == 0
        && marks.delayed_in(&range).all(is_handed_out)
        && !slot.is_fetched()
}
