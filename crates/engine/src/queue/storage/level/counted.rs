//! The list of slots in unit tests. It counts the slots that are visited, so that a test can show
//! that some work does not grow with the length of a queue.

use super::Slot;
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut, Index, IndexMut, RangeBounds};

thread_local! {
    static N_VISITS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the number of visits on this thread since the last call.
pub(in crate::queue) fn take_visits() -> u64 {
    N_VISITS.take()
}

fn count<T>(visited: T) -> T {
    N_VISITS.set(N_VISITS.get() + 1);
    visited
}

#[derive(Debug, Default)]
pub(super) struct SlotList(VecDeque<Slot>);

impl SlotList {
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Slot> {
        self.0.iter().map(count)
    }

    pub(super) fn range(&self, range: impl RangeBounds<usize>) -> impl Iterator<Item = &Slot> {
        self.0.range(range).map(count)
    }

    pub(super) fn get_mut(&mut self, at: usize) -> Option<&mut Slot> {
        count(self.0.get_mut(at))
    }
}

impl Index<usize> for SlotList {
    type Output = Slot;

    fn index(&self, at: usize) -> &Slot {
        count(&self.0[at])
    }
}

impl IndexMut<usize> for SlotList {
    fn index_mut(&mut self, at: usize) -> &mut Slot {
        count(&mut self.0[at])
    }
}

impl Deref for SlotList {
    type Target = VecDeque<Slot>;

    fn deref(&self) -> &VecDeque<Slot> {
        &self.0
    }
}

impl DerefMut for SlotList {
    fn deref_mut(&mut self) -> &mut VecDeque<Slot> {
        &mut self.0
    }
}
