//! Rebuilds a level during recovery: first from chunks, then from ops.

use super::{Level, Slot};
use crate::block::Block;
use crate::format::QueueFormat;
use crate::queue::stats::Amount;
use crate::queue::storage::arrival::Arrival;
use crate::queue::storage::ops::encode::HOLES_IN_A_ROW_MAX;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::ops::Range;
use std::sync::Arc;

impl Level {
    /// Inserts a slot whose block is in a chunk. Returns `false` if it overlaps another slot.
    pub(in crate::queue) fn restore_chunk(&mut self, mut slot: Slot) -> bool {
        let at = self.slots.partition_point(|other| other.first < slot.first);
        let before = at.checked_sub(1).and_then(|before| self.slots.get(before));
        let after = self.slots.get(at);
        let fits = before.is_none_or(|before| before.end() <= slot.first)
            && after.is_none_or(|after| slot.end() <= after.first);
        if fits {
            self.any_expires |=
                slot.chunk_ref.as_ref().is_some_and(|chunk_ref| chunk_ref.min_expiry > 0);
            self.disk.get_or_insert_default().note_paged_out(&mut slot);
            self.slots.insert(at, slot);
        }
        fits
    }

    /// Inserts published records whose positions are still vacant, and fills a small gap before
    /// them with holes. Returns the first position that was filled.
    pub(in crate::queue) fn restore_records(
        &mut self,
        first: u64,
        block: Arc<Block>,
        at: Timestamp,
        op: u64,
        format: QueueFormat,
    ) -> u64 {
        self.any_expires |= block.any_expires();
        let index = self.slots.partition_point(|other| other.first < first);
        if let Some(before) = index.checked_sub(1).and_then(|at| self.slots.get_mut(at))
            && let Some(gap) = first.checked_sub(before.end()).filter(|n| *n < HOLES_IN_A_ROW_MAX)
            && let arrival = Arrival::joining(before, at, format)
            && let Some(own) = before.own_block()
            && own.has_room_for(&block)
        {
            (0..gap).for_each(|_| own.push_hole());
            arrival.copy(&block, 0..block.len(), own);
            before.grow(gap as u32 + block.len());
            return first - gap;
        }
        let slot = Slot::new(first, block, at, op);
        if slot.is_live() {
            self.slots.insert(index, slot);
        }
        first
    }

    /// Marks the existing records of a range as done.
    pub(in crate::queue) fn restore_done(&mut self, range: &Range<u64>) {
        self.mark_done(range);
    }

    /// Makes every live, unparked message ready again, and returns their amount. A hidden message
    /// stays hidden unless a later one is visible.
    pub(in crate::queue::storage) fn requeue_all(&mut self, redelivered: bool) -> Amount {
        if let Some(marks) = &mut self.marks {
            marks.held = RangeSet::new();
        }
        let visible = self.visible;
        let amount = self.finish_restore(self.next, redelivered);
        self.visible = visible;
        amount
    }

    /// Completes recovery: makes live, unparked messages ready and returns their amount. The next
    /// record gets position `next`, or the end of the last slot if that is later.
    pub(in crate::queue) fn finish_restore(&mut self, next: u64, redelivered: bool) -> Amount {
        let live = self.live_ranges();
        let next = self.slots.back().map_or(next, |slot| slot.end().max(next));
        let tail = live.last().filter(|last| last.end == next);
        self.read = tail.as_ref().map_or(next, |last| last.start);
        (self.next, self.visible) = (next, next);
        if let Some(marks) = &mut self.marks {
            marks.retain_live(&live);
            if marks.is_empty() {
                self.marks = None;
            }
        }
        let amount = live.iter().map(|range| self.amount(range));
        let amount = amount.fold(Amount::default(), |sum, part| sum + part);
        self.returned = live;
        self.returned.remove(self.read..next);
        let parked = self.marks.as_ref().map(|marks| marks.parked_parts(&(0..next)));
        let parked = parked.into_iter().flatten().flatten();
        let parked = parked.fold(Amount::default(), |sum, part| sum + self.remove_ready(&part));
        if redelivered {
            self.mark_all_redelivered();
        }
        amount - parked
    }
}
