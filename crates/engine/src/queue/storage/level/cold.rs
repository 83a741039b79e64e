//! Lets checkpoints, paging and statistics pass over the bulk of a long queue or stream.
//!
//! A slot is *cold* while it is paged out and its chunk describes it exactly: all of its records
//! are live and persistent. Such slots need no work, so the level keeps only their positions and
//! totals, and visits the *warm* ones between them.

use super::{Level, Slot};
use crate::queue::stats::Amount;
use crate::seq::RangeSet;
use smallvec::SmallVec;
use std::ops::Range;

/// The cold slots of a level.
#[derive(Debug, Default)]
pub(super) struct ColdSlots {
    positions: RangeSet,
    n_slots: usize,
    amount: Amount,
    memory: usize,
}

impl ColdSlots {
    /// Adds a slot that is paged out, if it is cold.
    pub(super) fn add(&mut self, slot: &mut Slot) {
        let is_described = slot.chunk_ref.as_ref().is_some_and(|chunk| !chunk.as_transient);
        if is_described && slot.is_fully_durable() {
            debug_assert!(slot.is_paged_out() && !self.positions.contains(slot.first));
            slot.logged_at = None;
            self.positions.insert(slot.positions());
            self.n_slots += 1;
            self.amount += slot.amount(&slot.positions());
            self.memory += slot.memory();
        }
    }

    /// Removes a slot that is about to change, if it is cold.
    pub(super) fn remove(&mut self, slot: &Slot) {
        if self.positions.remove(slot.positions()) > 0 {
            self.n_slots -= 1;
            self.amount -= slot.amount(&slot.positions());
            self.memory -= slot.memory();
        }
    }
}

impl Level {
    /// Returns the slots that are not cold, in order.
    pub(in crate::queue) fn warm_slots(&self) -> impl DoubleEndedIterator<Item = &Slot> {
        self.warm_indices().map(|at| &self.slots[at])
    }

    pub(in crate::queue) fn change_warm_slots(&mut self, mut change: impl FnMut(&mut Slot)) {
        self.warm_indices().for_each(|at| change(&mut self.slots[at]));
    }

    pub(in crate::queue) fn n_warm_slots(&self) -> usize {
        self.slots.len() - self.cold().map_or(0, |cold| cold.n_slots)
    }

    /// Returns the messages in cold slots.
    pub(super) fn cold_amount(&self) -> Amount {
        self.cold().map(|cold| cold.amount).unwrap_or_default()
    }

    /// Returns the memory of the cold slots, besides that of the list.
    pub(super) fn cold_memory(&self) -> usize {
        self.cold().map_or(0, |cold| cold.memory)
    }

    pub(super) fn warm_indices(&self) -> impl DoubleEndedIterator<Item = usize> + use<> {
        let index_of = |position| self.slots.partition_point(|slot| slot.first < position);
        let mut runs = SmallVec::<[Range<usize>; 2]>::new();
        let mut from = 0;
        for positions in self.cold().into_iter().flat_map(|cold| cold.positions.iter()) {
            runs.push(from..index_of(positions.start));
            from = index_of(positions.end);
        }
        runs.push(from..self.slots.len());
        runs.into_iter().flatten()
    }

    fn cold(&self) -> Option<&ColdSlots> {
        self.disk.as_ref().map(|disk| &disk.cold)
    }
}
