//! A level: the log of one priority. Hot path. It tracks positions and bytes, and knows nothing of
//! consumers, settings or the clock.
//!
//! Every position below `next` is in exactly one state:
//!
//! - *ready*: in `returned`, or in `read..next`;
//! - *done*: marked as done in its slot, or its slot is gone;
//! - *outstanding*: neither of these, that is, assigned, taken, parked or held.
//!
//! A position that is not done is *live*.

mod chunks;
mod cold;
#[cfg(test)]
pub(in crate::queue) mod counted;
mod residence;
mod restore;
mod retime;

use crate::block::Block;
use crate::format::QueueFormat;
use crate::queue::stats::Amount;
use crate::queue::storage::arrival::Arrival;
use crate::queue::storage::marks::Marks;
use crate::queue::storage::ops::{DiskFootprint, DropReason};
use crate::queue::storage::slot::{Piece, Slot};
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::ops::Range;
use std::sync::Arc;

#[cfg(test)]
use counted::SlotList;
#[cfg(not(test))]
type SlotList = std::collections::VecDeque<Slot>;

/// A batch below this many bytes is copied into the tail block; a larger one is appended as its own
/// block. At this size a copy costs about as much as the bookkeeping for one more block.
const COPY_BELOW: usize = 4096;

/// The number of dead slots tolerated between live ones before they are swept, so that one message
/// that is never acknowledged does not make the list grow forever.
const DEAD_SLOTS_TOLERATED: usize = 32;

/// The capacity that an empty slot list may retain.
const IDLE_SLOTS: usize = 4;

#[derive(Debug, Default)]
pub(in crate::queue) struct Level {
    pub(in crate::queue) priority: u8,
    slots: SlotList,
    /// The number of slots without a live record.
    dead: usize,
    /// The start of the ready tail: every position from here on is ready.
    read: u64,
    /// The position of the next record.
    next: u64,
    /// Positions below this one may be assigned.
    visible: u64,
    /// Ready positions below `read`.
    returned: RangeSet,
    /// Redelivery and parking state. Usually absent.
    pub(in crate::queue) marks: Option<Box<Marks>>,
    /// The arrival time of the last record, or a later time.
    pub(in crate::queue) last_arrival: Timestamp,
    /// Whether any record may have an expiry.
    any_expires: bool,
    /// `None` until the level has had a chunk.
    disk: Option<Box<chunks::LevelDisk>>,
}

/// Message totals by state, such as those that [`Level::finish`] marked as done.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Finished {
    /// Ready messages.
    pub(in crate::queue) ready: Amount,
    /// Assigned or taken messages.
    pub(in crate::queue) outstanding: Amount,
    /// Parked dead letters.
    pub(in crate::queue) dead: Amount,
    /// Delayed messages.
    pub(in crate::queue) delayed: Amount,
    /// The on-disk footprint of the messages.
    pub(in crate::queue) footprint: DiskFootprint,
}

impl Level {
    pub(in crate::queue) fn new(priority: u8) -> Self {
        Self { priority, ..Self::default() }
    }

    pub(in crate::queue) fn next(&self) -> u64 {
        self.next
    }

    /// Returns the position below which messages may be delivered.
    pub(in crate::queue) fn visible(&self) -> u64 {
        self.visible
    }

    /// Whether any message has ever left the ready tail.
    pub(in crate::queue) fn has_handed_out(&self) -> bool {
        self.read > 0
    }

    /// Returns the first position at or after `position` that may be live. The caller must still
    /// skip holes in the block.
    pub(in crate::queue) fn live_from(&self, position: u64) -> Option<u64> {
        let from = self.slot_index(position).unwrap_or(0);
        let mut slots = self.slots.range(from.min(self.slots.len())..);
        let slot = slots.find(|slot| slot.is_live() && slot.end() > position)?;
        Some(position.max(slot.first_live()))
    }

    /// Whether the record at `position` exists and is not done.
    pub(in crate::queue) fn is_live(&self, position: u64) -> bool {
        let slot = self.slot_index(position).and_then(|at| self.slots.get(at));
        slot.is_some_and(|slot| {
            position < slot.end()
                && slot.is_live()
                && !slot.is_done((position - slot.first()) as u32)
        })
    }

    /// Returns the first live position of the last block that began before `at`, or of the first
    /// block if there is none.
    pub(in crate::queue) fn position_before(&self, at: Timestamp) -> u64 {
        let after = self.slots.partition_point(|slot| slot.arrived_at() < at);
        let slot = self.slots.get(after.saturating_sub(1));
        slot.map_or(self.next, Slot::first_live)
    }

    pub(in crate::queue) fn any_expires(&self) -> bool {
        self.any_expires
    }

    /// Allows positions below `upto` to be assigned.
    pub(super) fn make_visible(&mut self, upto: u64) {
        self.visible = self.visible.max(upto);
    }

    /// Appends a block published by op `op`. A small block is copied, into the tail block if that
    /// is not shared, and is then returned for reuse.
    pub(super) fn append(
        &mut self,
        block: Arc<Block>,
        at: Timestamp,
        op: u64,
        format: QueueFormat,
    ) -> Option<Arc<Block>> {
        let n = block.len();
        let first = self.next;
        self.any_expires |= block.any_expires();
        self.next += u64::from(n);
        self.last_arrival = at;
        if block.byte_len() < COPY_BELOW
            && let Some(tail) = self.slots.back_mut()
            && tail.end() == first
            && tail.logged_at.is_none()
            && let arrival = Arrival::joining(tail, at, format)
            && let Some(own) = tail.own_block()
            && own.has_room_for(&block)
        {
            arrival.copy(&block, 0..n, own);
            tail.grow(n);
            return Some(block);
        }
        self.trim_tail();
        if self.slots.capacity() == 0 {
            // Many levels never get a second slot, and a queue may have 256 levels.
            self.slots.reserve_exact(1);
        }
        if block.byte_len() < COPY_BELOW && !self.slots.is_empty() && Arc::strong_count(&block) > 1
        {
            // Start an unshared block, so that later batches can be copied into it.
            let mut own = Block::new();
            own.append_from(&block, 0..n);
            self.slots.push_back(Slot::new(first, Arc::new(own), at, op));
            return Some(block);
        }
        self.slots.push_back(Slot::new(first, block, at, op));
        None
    }

    /// Releases the spare capacity of the tail block before another block follows. Only a block
    /// with unassigned messages is likely to stay long enough for this to pay.
    fn trim_tail(&mut self) {
        if let Some(tail) = self.slots.back_mut()
            && self.read < tail.end()
            && let Some(own) = tail.own_block()
        {
            own.trim();
        }
    }

    /// Advances the position of the next record to `next`. The skipped positions are done.
    pub(super) fn skip_to(&mut self, next: u64) {
        if next <= self.next {
            return;
        }
        self.returned.insert(self.read..self.next);
        (self.read, self.next, self.visible) = (next, next, next);
    }

    /// Returns the ranges that were delivered before.
    pub(in crate::queue) fn redelivered(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let first = self.slots.front().map_or(self.next, Slot::first);
        self.marks.iter().flat_map(move |marks| marks.all_redelivered(first))
    }

    /// Marks a range as delivered before.
    pub(in crate::queue) fn mark_redelivered(&mut self, range: Range<u64>) {
        self.marks.get_or_insert_default().redeliver(range);
    }

    /// Records a failed delivery of a range.
    pub(in crate::queue) fn mark_failed(&mut self, range: Range<u64>) {
        self.marks.get_or_insert_default().failed.insert(range);
    }

    /// Marks all current messages as delivered before.
    pub(in crate::queue) fn mark_all_redelivered(&mut self) {
        if self.slots.iter().any(Slot::is_live) {
            self.marks.get_or_insert_default().redeliver_below(self.next);
        }
    }

    /// Returns the index of the slot that holds `position`, or that precedes it. The slot may be
    /// dead.
    fn slot_index(&self, position: u64) -> Option<usize> {
        let front = self.slots.front()?;
        if position < front.end() {
            return (position >= front.first()).then_some(0);
        }
        let after = match self.slots.back() {
            Some(back) if position >= back.first() => self.slots.len(),
            _ => self.slots.partition_point(|slot| slot.first() <= position),
        };
        Some(after - 1)
    }

    /// Returns the leading part of `range` that lies in one slot, or `None` if that slot is gone or
    /// its block is not in memory.
    pub(in crate::queue) fn piece(&self, range: Range<u64>) -> Option<Piece<'_>> {
        let slot = self.slots.get(self.slot_index(range.start)?)?;
        slot.piece(range)
    }

    /// Returns the pieces of `range` that are in memory.
    pub(in crate::queue) fn pieces(&self, range: Range<u64>) -> impl Iterator<Item = Piece<'_>> {
        let from = self.slot_index(range.start).unwrap_or(0);
        let overlapping = self.slots.range(from.min(self.slots.len())..);
        overlapping
            .take_while({
                let end = range.end;
                move |slot| slot.first() < end
            })
            .filter_map(move |slot| slot.piece(range.start.max(slot.first())..range.end))
    }

    /// Returns the lowest ready range, whether visible or not.
    pub(in crate::queue) fn ready_head(&self) -> Option<Range<u64>> {
        self.returned.first().or_else(|| (self.read < self.next).then_some(self.read..self.next))
    }

    /// Returns the lowest ready range that may be assigned.
    pub(in crate::queue) fn visible_head(&self) -> Option<Range<u64>> {
        // Parking a hidden message moves the hidden ones before it to `returned`.
        let head = self.returned.first().unwrap_or(self.read..self.visible);
        (head.start < self.visible).then(|| head.start..head.end.min(self.visible))
    }

    /// Returns the first ready part of `range`.
    pub(in crate::queue) fn first_ready(&self, range: Range<u64>) -> Option<Range<u64>> {
        let mut at = range.start;
        let behind = range.end.min(self.read);
        while at < behind {
            let (stop, ready) = self.returned.leading_run(at..behind);
            if ready {
                return Some(at..stop);
            }
            at = stop;
        }
        let ahead = range.start.max(self.read)..range.end.min(self.next);
        (!ahead.is_empty()).then_some(ahead)
    }

    /// Returns all ready ranges, lowest first.
    pub(in crate::queue) fn ready_ranges(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let ahead = (self.read < self.next).then_some(self.read..self.next);
        self.returned.iter().chain(ahead)
    }

    /// Returns the first delayed position of `range`, and its due time.
    pub(in crate::queue) fn first_delayed(&self, range: &Range<u64>) -> Option<(u64, Timestamp)> {
        if range.is_empty() {
            return None;
        }
        self.marks.as_ref()?.delayed_in(range).next()
    }

    /// Returns the first run of `range` that is ready, or that waits for its target if the queue
    /// `forwards`.
    pub(in crate::queue) fn first_waiting(
        &self,
        range: Range<u64>,
        forwards: bool,
    ) -> Option<Range<u64>> {
        let marks = if forwards { self.marks.as_ref() } else { None };
        let parked = marks.and_then(|marks| marks.first_dead(DropReason::Rejected, range.clone()));
        let end = parked.as_ref().map_or(range.end, |parked| parked.start);
        self.first_ready(range.start..end).or(parked)
    }

    /// Returns all live positions.
    pub(in crate::queue) fn live_ranges(&self) -> RangeSet {
        let mut live = RangeSet::new();
        self.slots.iter().for_each(|slot| slot.live_positions(&mut live));
        live
    }

    /// Marks a ready range as outstanding.
    pub(super) fn assign(&mut self, range: Range<u64>) {
        if range.start >= self.read {
            self.returned.insert(self.read..range.start);
            self.read = range.end;
        } else {
            let removed = self.returned.remove(range.clone());
            debug_assert_eq!(removed, range.end - range.start, "assigned range was not ready");
        }
    }

    /// Makes a range ready again that was assigned but never delivered.
    ///
    /// If a later message was already handed out, the range is marked as redelivered. RabbitMQ
    /// would have sent it by then, and first deliveries must stay in order.
    pub(super) fn unassign(&mut self, range: Range<u64>) {
        let had = self.marks.as_ref().map_or(0, |marks| marks.redelivered_upto());
        let overtaken_upto = if range.end < self.read { range.end } else { had.min(range.end) };
        if range.start < overtaken_upto {
            self.marks.get_or_insert_default().redeliver(range.start..overtaken_upto);
        }
        self.give_back(range);
    }

    /// Makes an outstanding range ready again at its original position.
    pub(super) fn give_back(&mut self, range: Range<u64>) {
        debug_assert!(range.end <= self.read, "returned range was not outstanding");
        if range.end < self.read {
            return self.returned.insert(range);
        }
        self.read = range.start;
        while let Some(last) = self.returned.last()
            && last.end == self.read
        {
            self.returned.remove(last.clone());
            self.read = last.start;
        }
    }

    /// Appends the outstanding parts of `range` to `parts`, lowest first.
    pub(super) fn outstanding_parts(&self, range: Range<u64>, parts: &mut Vec<Range<u64>>) {
        let end = range.end.min(self.read);
        let mut at = range.start;
        while at < end {
            let (stop, ready) = self.returned.leading_run(at..end);
            if !ready {
                self.live_parts(at..stop, parts);
            }
            at = stop;
        }
    }

    /// Returns the ranges that are outstanding and not parked.
    pub(in crate::queue) fn unacked_ranges(&self) -> Vec<Range<u64>> {
        self.unacked_parts(0..self.next)
    }

    /// Returns the parts of `all` that are outstanding and neither parked nor held.
    pub(in crate::queue) fn unacked_parts(&self, all: Range<u64>) -> Vec<Range<u64>> {
        let mut parts = Vec::new();
        let mut taken = RangeSet::new();
        self.outstanding_parts(all.clone(), &mut parts);
        if !self.has_parked(&all) {
            return parts;
        }
        parts.into_iter().for_each(|part| taken.insert(part));
        let parked = self.marks.iter().flat_map(|marks| marks.parked_parts(&all)).flatten();
        let held = self.marks.iter().flat_map(|marks| marks.held.iter());
        parked.chain(held).for_each(|part| _ = taken.remove(part));
        taken.iter().collect()
    }

    /// Whether any position of a range is parked or held.
    pub(in crate::queue) fn has_parked(&self, range: &Range<u64>) -> bool {
        self.marks.as_ref().is_some_and(|marks| marks.has_parked(range))
    }

    pub(in crate::queue) fn live_parts(&self, range: Range<u64>, parts: &mut Vec<Range<u64>>) {
        let from = self.slot_index(range.start).unwrap_or(0);
        for slot in self.slots.range(from.min(self.slots.len())..) {
            if slot.first() >= range.end {
                break;
            }
            slot.live_parts(&range, parts);
        }
    }

    /// Whether all of `range` is outstanding and not parked. This is a quick check; after `false`,
    /// use [`Self::unacked_parts`] for the exact answer.
    pub(in crate::queue) fn is_contiguous_unacked(&self, range: &Range<u64>) -> bool {
        range.end <= self.read
            && self.returned.is_empty()
            && !self.has_parked(range)
            && self.slot_index(range.start).and_then(|at| self.slots.get(at)).is_some_and(|slot| {
                slot.is_contiguous() && range.start >= slot.first_live() && range.end <= slot.end()
            })
    }

    /// Marks a range as done, whatever its state. Positions that were already done are not counted.
    pub(super) fn finish(&mut self, range: Range<u64>) -> Finished {
        let range = range.start..range.end.min(self.next);
        if range.is_empty() {
            return Finished::default();
        }
        let ready = self.remove_ready(&range);
        let (dead, delayed) = self.parked_amounts(&range);
        let (all, footprint) = self.mark_done(&range);
        if let Some(marks) = &mut self.marks {
            marks.forget(range, self.slots.front().map_or(self.next, Slot::first_live));
            if marks.is_empty() {
                self.marks = None;
            }
        }
        Finished { ready, outstanding: all - ready - dead - delayed, dead, delayed, footprint }
    }

    /// Returns the amounts of dead letters and of delayed messages parked in a range.
    pub(in crate::queue) fn parked_amounts(&self, range: &Range<u64>) -> (Amount, Amount) {
        let Some(marks) = &self.marks else { return Default::default() };
        let sum = |parts: Vec<Range<u64>>| {
            let amounts = parts.into_iter().map(|part| self.amount(part));
            amounts.fold(Amount::default(), |sum, part| sum + part)
        };
        let [dead, delayed] = marks.parked_parts(range);
        (sum(dead), sum(delayed))
    }

    /// Marks the ready part of `range` as outstanding, and returns its amount.
    pub(super) fn remove_ready(&mut self, range: &Range<u64>) -> Amount {
        let mut amount = Amount::default();
        if !self.returned.is_empty() {
            let mut at = range.start;
            while at < range.end {
                let (stop, inside) = self.returned.leading_run(at..range.end);
                if inside {
                    amount += self.amount(at..stop);
                }
                at = stop;
            }
            self.returned.remove(range.clone());
        }
        if range.end > self.read {
            let start = range.start.max(self.read);
            amount += self.amount(start..range.end);
            self.returned.insert(self.read..start);
            self.read = range.end;
        }
        amount
    }

    /// Returns the message count and body bytes of a live range.
    pub(in crate::queue) fn amount(&self, range: Range<u64>) -> Amount {
        let from = self.slot_index(range.start).unwrap_or(0);
        let overlapping = self.slots.range(from.min(self.slots.len())..);
        let overlapping = overlapping.take_while(|slot| slot.first() < range.end);
        overlapping.fold(Amount::default(), |sum, slot| sum + slot.amount(&range))
    }

    fn mark_done(&mut self, range: &Range<u64>) -> (Amount, DiskFootprint) {
        let mut amount = Amount::default();
        let mut footprint = DiskFootprint::None;
        let Some(mut at) = self.slot_index(range.start).or_else(|| self.slots.front().map(|_| 0))
        else {
            return (amount, footprint);
        };
        while let Some(slot) = self.slots.get_mut(at)
            && slot.first() < range.end
        {
            if slot.is_live() {
                let was_paged_out = slot.is_paged_out();
                if let Some(disk) = &mut self.disk
                    && was_paged_out
                    && range.start < slot.end()
                {
                    disk.cold.remove(slot);
                }
                let done = slot.finish(range);
                amount += done;
                if done.n > 0 {
                    footprint = footprint.max(slot.footprint());
                }
                if !slot.is_live() {
                    self.dead += 1;
                    self.release_chunk(at, was_paged_out);
                }
            }
            at += 1;
        }
        self.sweep();
        (amount, footprint)
    }

    /// Removes slots without a live record.
    fn sweep(&mut self) {
        if self.dead == 0 {
            return;
        }
        while self.slots.front().is_some_and(|slot| !slot.is_live()) {
            self.slots.pop_front();
            self.dead -= 1;
        }
        if self.dead > DEAD_SLOTS_TOLERATED && self.dead * 2 > self.slots.len() {
            self.slots.retain(Slot::is_live);
            self.dead = 0;
        }
        if self.slots.is_empty() {
            self.slots.shrink_to(IDLE_SLOTS);
            self.any_expires = false;
        }
    }

    /// Returns the on-disk footprint of a range.
    pub(in crate::queue) fn footprint(&self, range: Range<u64>) -> DiskFootprint {
        let slots = self.slots_from(range.start).take_while(|slot| slot.first() < range.end);
        slots.map(Slot::footprint).max().unwrap_or_default()
    }

    /// Returns the arrival time of the record at `position`, or a slightly earlier time.
    pub(in crate::queue) fn arrived_at(&self, position: u64) -> Option<Timestamp> {
        Some(self.slots.get(self.slot_index(position)?)?.arrival_of(position))
    }

    /// Returns the bytes of memory used by the level's blocks and slots.
    pub(in crate::queue) fn memory(&self) -> usize {
        let slots: usize = self.warm_slots().map(Slot::memory).sum();
        slots + self.cold_memory() + self.slots.capacity() * size_of::<Slot>()
    }
}
