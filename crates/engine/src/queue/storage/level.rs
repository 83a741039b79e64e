//! One priority's log: its blocks, how far it was read, what came back, what is done. Hot path.
//! It knows positions and bytes; it does not know consumers, settings or time.
//!
//! Every position below `next` is in exactly one state:
//!
//! - *ready*: in `returned`, or in `read..next`,
//! - *done*: marked in its slot, or its slot is gone,
//! - *out*: neither, that is assigned to or taken by somebody.

mod chunks;
mod residence;
mod restore;

use crate::block::{BLOCK_TARGET, Block};
use crate::queue::stats::Amount;
use crate::queue::storage::marks::Marks;
use crate::queue::storage::ops::DiskFootprint;
use crate::queue::storage::slot::Slot;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// A batch of fewer bytes is copied into the tail block; a larger one becomes a block of the queue
/// as it is. At this size a copy costs about as much as the bookkeeping of one more block.
const COPY_BELOW: usize = 4096;

/// How many dead slots between live ones are tolerated before they are swept out, so that one
/// message that is never acknowledged does not make the list grow forever.
const DEAD_SLOTS_TOLERATED: usize = 32;

/// How many slots an empty list may keep room for.
const IDLE_SLOTS: usize = 4;

#[derive(Debug, Default)]
pub(in crate::queue) struct Level {
    pub(in crate::queue) priority: u8,
    slots: VecDeque<Slot>,
    /// How many slots have no live record.
    dead: usize,
    /// The lowest position that was never assigned, or was given back since.
    read: u64,
    /// The position of the next record to come.
    next: u64,
    /// Positions below it may be assigned.
    visible: u64,
    /// Ready positions below `read`.
    returned: RangeSet,
    /// What is remembered of messages that came back. Rare.
    pub(in crate::queue) marks: Option<Box<Marks>>,
    /// Whether any record may have an expiry.
    any_expires: bool,
    /// `None` until a slot was in a chunk.
    disk: Option<Box<chunks::LevelDisk>>,
}

/// What became done by a call of [`Level::finish`].
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Finished {
    /// Was ready.
    pub(in crate::queue) ready: Amount,
    /// Was out.
    pub(in crate::queue) outstanding: Amount,
    /// Was dead and held.
    pub(in crate::queue) dead: Amount,
    /// Waited for its next try.
    pub(in crate::queue) delayed: Amount,
    /// What the disk holds of it.
    pub(in crate::queue) footprint: DiskFootprint,
}

/// A run of records within one slot.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Piece<'a> {
    pub(in crate::queue) block: &'a Arc<Block>,
    /// The position of the first record.
    pub(in crate::queue) start: u64,
    /// The first record in the block.
    pub(in crate::queue) first: u32,
    pub(in crate::queue) n: u32,
}

impl Piece<'_> {
    pub(in crate::queue) fn records(&self) -> Range<u32> {
        self.first..self.first + self.n
    }

    pub(in crate::queue) fn positions(&self) -> Range<u64> {
        self.start..self.start + u64::from(self.n)
    }

    pub(in crate::queue) fn amount(&self) -> Amount {
        Amount { n: u64::from(self.n), bytes: self.block.body_bytes(self.records()) }
    }
}

impl Level {
    pub(in crate::queue) fn new(priority: u8) -> Self {
        Self { priority, ..Self::default() }
    }

    pub(in crate::queue) fn next(&self) -> u64 {
        self.next
    }

    /// Positions below it may be handed out.
    pub(in crate::queue) fn visible(&self) -> u64 {
        self.visible
    }

    /// The first position from `position` on whose record is not done, or may not be: where its
    /// block is here, holes in it are to be left out.
    pub(in crate::queue) fn live_from(&self, position: u64) -> Option<u64> {
        let from = self.slot_index(position).unwrap_or(0);
        let mut slots = self.slots.range(from.min(self.slots.len())..);
        let slot = slots.find(|slot| slot.is_live() && slot.end() > position)?;
        Some(position.max(slot.first_live()))
    }

    /// Whether the record at `position` is there and not done.
    pub(in crate::queue) fn is_live(&self, position: u64) -> bool {
        let slot = self.slot_index(position).and_then(|at| self.slots.get(at));
        slot.is_some_and(|slot| {
            position < slot.end()
                && slot.is_live()
                && !slot.is_done((position - slot.first()) as u32)
        })
    }

    /// The start of the last block whose first record came before `at`; the first block if there
    /// is none.
    pub(in crate::queue) fn position_before(&self, at: Timestamp) -> u64 {
        let after = self.slots.partition_point(|slot| slot.arrived_at() < at);
        let slot = self.slots.get(after.saturating_sub(1));
        slot.map_or(self.next, Slot::first_live)
    }

    pub(in crate::queue) fn any_expires(&self) -> bool {
        self.any_expires
    }

    /// Lets positions below `upto` be assigned.
    pub(super) fn make_visible(&mut self, upto: u64) {
        self.visible = self.visible.max(upto);
    }

    /// Appends all records of a block, which op `op` published. A small one is copied, if nobody
    /// else holds the tail, and comes back to be used again.
    pub(in crate::queue) fn append(
        &mut self,
        block: Arc<Block>,
        at: Timestamp,
        op: u64,
    ) -> Option<Arc<Block>> {
        let (n, first) = (block.len(), self.next);
        self.any_expires |= block.any_expires();
        self.next += u64::from(n);
        if block.byte_len() < COPY_BELOW
            && let Some(tail) = self.slots.back_mut()
            && tail.end() == first
            && tail.logged_at.is_none()
            && let Some(own) = tail.own_block()
            && !own.is_full()
            && own.byte_len() + block.byte_len() <= BLOCK_TARGET
        {
            own.append_from(&block, 0..n);
            tail.grow(n);
            return Some(block);
        }
        self.trim_tail();
        if block.byte_len() < COPY_BELOW && !self.slots.is_empty() && Arc::strong_count(&block) > 1
        {
            // A block of the level's own, so that what follows can be copied into it.
            let mut own = Block::new();
            own.append_from(&block, 0..n);
            self.slots.push_back(Slot::new(first, Arc::new(own), at, op));
            return Some(block);
        }
        self.slots.push_back(Slot::new(first, block, at, op));
        None
    }

    /// Gives unused memory of the last block back before another follows, if it is going to stay a
    /// while: if there is something in it that nobody was assigned.
    fn trim_tail(&mut self) {
        if let Some(tail) = self.slots.back_mut()
            && self.read < tail.end()
            && let Some(own) = tail.own_block()
        {
            own.trim();
        }
    }

    /// Lets the next record have a later position: those in between were done long ago.
    pub(in crate::queue) fn skip_to(&mut self, next: u64) {
        if next <= self.next {
            return;
        }
        self.returned.insert(self.read..self.next);
        (self.read, self.next, self.visible) = (next, next, next);
    }

    /// The stretches that were delivered before.
    pub(in crate::queue) fn redelivered(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let first = self.slots.front().map_or(self.next, Slot::first);
        self.marks.iter().flat_map(move |marks| marks.all_redelivered(first))
    }

    /// Takes a stretch for delivered before.
    pub(in crate::queue) fn mark_redelivered(&mut self, range: Range<u64>) {
        self.marks.get_or_insert_default().redeliver(range);
    }

    /// Takes everything that is here for delivered before.
    pub(in crate::queue) fn mark_all_redelivered(&mut self) {
        if self.slots.iter().any(Slot::is_live) {
            self.marks.get_or_insert_default().redeliver_below(self.next);
        }
    }

    /// The slot that holds `position`; it may be dead.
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

    /// The start of `range` as far as it lies in one slot; `None` if its start is done or unknown.
    pub(in crate::queue) fn piece(&self, range: Range<u64>) -> Option<Piece<'_>> {
        let slot = self.slots.get(self.slot_index(range.start)?)?;
        slot.piece(range)
    }

    /// The pieces of `range`, leaving out slots that are gone.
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

    /// The lowest ready stretch, whether visible or not.
    pub(in crate::queue) fn ready_head(&self) -> Option<Range<u64>> {
        self.returned.first().or_else(|| (self.read < self.next).then_some(self.read..self.next))
    }

    /// The lowest ready stretch that may be assigned.
    pub(in crate::queue) fn visible_head(&self) -> Option<Range<u64>> {
        let ahead = || (self.read < self.visible).then_some(self.read..self.visible);
        self.returned.first().or_else(ahead)
    }

    /// The first part of a stretch that is ready.
    pub(in crate::queue) fn first_ready(&self, range: Range<u64>) -> Option<Range<u64>> {
        let (mut at, behind) = (range.start, range.end.min(self.read));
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

    /// All ready stretches, lowest first.
    pub(in crate::queue) fn ready_ranges(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let ahead = (self.read < self.next).then_some(self.read..self.next);
        self.returned.iter().chain(ahead)
    }

    /// All stretches that are not done, lowest first.
    pub(in crate::queue) fn live_ranges(&self) -> RangeSet {
        let mut live = RangeSet::new();
        for slot in &self.slots {
            slot.live_positions(&mut live);
        }
        live
    }

    /// Takes a stretch out of what is ready.
    pub(in crate::queue) fn assign(&mut self, range: Range<u64>) {
        if range.start >= self.read {
            self.returned.insert(self.read..range.start);
            self.read = range.end;
        } else {
            let removed = self.returned.remove(range.clone());
            debug_assert_eq!(removed, range.end - range.start, "assigned what was not ready");
        }
    }

    /// Makes a stretch ready again that was assigned and never delivered. Where somebody has a later message, or had, it is
    /// said to come again, as in RabbitMQ, which has sent it by then: what comes for the first time comes in order.
    pub(in crate::queue) fn unassign(&mut self, range: Range<u64>) {
        let had = self.marks.as_ref().map_or(0, |marks| marks.redelivered_upto());
        let overtaken_upto = if range.end < self.read { range.end } else { had.min(range.end) };
        if range.start < overtaken_upto {
            self.marks.get_or_insert_default().redeliver(range.start..overtaken_upto);
        }
        self.give_back(range);
    }

    /// Makes a stretch that is out ready again, in its place.
    pub(in crate::queue) fn give_back(&mut self, range: Range<u64>) {
        debug_assert!(range.end <= self.read, "gave back what was not out");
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

    /// The parts of `range` that are out, lowest first.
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

    /// What is out and not held.
    pub(in crate::queue) fn unacked_ranges(&self) -> Vec<Range<u64>> {
        self.unacked_parts(0..self.next)
    }

    /// What of a stretch is out and not held.
    pub(in crate::queue) fn unacked_parts(&self, all: Range<u64>) -> Vec<Range<u64>> {
        let (mut parts, mut taken) = (Vec::new(), RangeSet::new());
        self.outstanding_parts(all.clone(), &mut parts);
        if !self.has_parked(&all) {
            return parts;
        }
        parts.into_iter().for_each(|part| taken.insert(part));
        let parked = self.marks.iter().flat_map(|marks| marks.parked_parts(&all)).flatten();
        parked.for_each(|part| _ = taken.remove(part));
        taken.iter().collect()
    }

    fn has_parked(&self, range: &Range<u64>) -> bool {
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

    /// Whether all of `range` is out and not held, seen at a glance; `false` may also mean that it takes
    /// [`Self::unacked_parts`] to know.
    pub(in crate::queue) fn is_contiguous_unacked(&self, range: &Range<u64>) -> bool {
        range.end <= self.read
            && self.returned.is_empty()
            && !self.has_parked(range)
            && self.slot_index(range.start).and_then(|at| self.slots.get(at)).is_some_and(|slot| {
                slot.is_contiguous() && range.start >= slot.first_live() && range.end <= slot.end()
            })
    }

    /// Marks a stretch as done, whatever it was; what is done already stays so and is not counted.
    pub(in crate::queue) fn finish(&mut self, range: Range<u64>) -> Finished {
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

    /// How much of a stretch is dead and held, and how much waits for its next try.
    pub(in crate::queue) fn parked_amounts(&self, range: &Range<u64>) -> (Amount, Amount) {
        let Some(marks) = &self.marks else { return Default::default() };
        let sum = |parts: Vec<Range<u64>>| {
            let amounts = parts.into_iter().map(|part| self.amount(part));
            amounts.fold(Amount::default(), |sum, part| sum + part)
        };
        let [dead, delayed] = marks.parked_parts(range);
        (sum(dead), sum(delayed))
    }

    /// Takes whatever of `range` is ready out of what is ready.
    pub(in crate::queue) fn remove_ready(&mut self, range: &Range<u64>) -> Amount {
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

    /// How much a stretch of live records is.
    pub(in crate::queue) fn amount(&self, range: Range<u64>) -> Amount {
        let from = self.slot_index(range.start).unwrap_or(0);
        let overlapping = self.slots.range(from.min(self.slots.len())..);
        let overlapping = overlapping.take_while(|slot| slot.first() < range.end);
        overlapping.fold(Amount::default(), |sum, slot| sum + slot.amount(&range))
    }

    fn mark_done(&mut self, range: &Range<u64>) -> (Amount, DiskFootprint) {
        let (mut amount, mut footprint) = (Amount::default(), DiskFootprint::None);
        let Some(mut at) = self.slot_index(range.start).or_else(|| self.slots.front().map(|_| 0))
        else {
            return (amount, footprint);
        };
        while let Some(slot) = self.slots.get_mut(at)
            && slot.first() < range.end
        {
            if slot.is_live() {
                let was_paged_out = slot.is_paged_out();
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

    /// Lets go of slots without a live record.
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

    /// What the disk holds of a stretch.
    pub(in crate::queue) fn footprint(&self, range: Range<u64>) -> DiskFootprint {
        let slots = self.slots_from(range.start).take_while(|slot| slot.first() < range.end);
        slots.map(Slot::footprint).max().unwrap_or_default()
    }

    /// When the record at `position` arrived, or a little earlier.
    pub(in crate::queue) fn arrived_at(&self, position: u64) -> Option<Timestamp> {
        Some(self.slots.get(self.slot_index(position)?)?.arrived_at())
    }

    /// Bytes of memory that the blocks and the lists of this level hold.
    pub(in crate::queue) fn memory(&self) -> usize {
        let slots: usize = self.slots.iter().map(Slot::memory).sum();
        slots + self.slots.capacity() * size_of::<Slot>()
    }
}
