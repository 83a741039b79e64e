//! The messages of a queue: one level per priority, and their totals by state. Hot path.
//!
//! The totals are private, so a message changes state only through [`transition`].

pub(in crate::queue) mod transition;

use super::level::{Finished, Level};
use super::marks::Marks;
use super::ops::{DiskFootprint, OpIndex, ReturnCause, Visibility};
use crate::annotation::Reason;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::queue::ranges::{positions, push_seq_ranges, seq_range};
use crate::queue::stats::Amount;
use crate::queue::storage::annotations::Annotations;
use crate::time::Timestamp;
use bytes::Bytes;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

/// A queue's messages. It dereferences to the levels, highest priority first.
#[derive(Debug, Default)]
pub(in crate::queue) struct Messages {
    /// One level for each priority used so far.
    levels: Box<[Level]>,
    ready: Amount,
    unacked: Amount,
    in_flight: Amount,
}

impl Deref for Messages {
    type Target = [Level];

    fn deref(&self) -> &[Level] {
        &self.levels
    }
}

impl DerefMut for Messages {
    fn deref_mut(&mut self) -> &mut [Level] {
        &mut self.levels
    }
}

/// Queries.
impl Messages {
    pub(in crate::queue) fn ready(&self) -> Amount {
        self.ready
    }

    /// Returns the messages assigned to or taken by clients that must acknowledge them.
    pub(in crate::queue) fn unacked(&self) -> Amount {
        self.unacked
    }

    /// Returns the messages assigned to no-ack consumers and not yet taken.
    pub(in crate::queue) fn in_flight(&self) -> Amount {
        self.in_flight
    }

    /// Returns the index of a priority's level.
    pub(in crate::queue) fn index_of(&self, priority: u8) -> Option<usize> {
        self.levels.iter().position(|level| level.priority == priority)
    }

    pub(in crate::queue) fn level(&self, priority: u8) -> Option<&Level> {
        self.levels.iter().find(|level| level.priority == priority)
    }

    pub(in crate::queue) fn level_mut(&mut self, priority: u8) -> Option<&mut Level> {
        self.levels.iter_mut().find(|level| level.priority == priority)
    }

    /// Returns the marks of the level that holds `position`, if it has any.
    pub(in crate::queue) fn marks_of(&self, position: Seq) -> Option<&Marks> {
        self.level(position.level())?.marks.as_deref()
    }

    /// Converts positions of the level at index `at`.
    pub(in crate::queue) fn seq_range(&self, at: usize, range: &Range<u64>) -> SeqRange {
        seq_range(self.levels[at].priority, range)
    }

    /// Returns the parts of `range` that are outstanding and neither parked nor held, lowest first.
    pub(in crate::queue) fn unacked_in(
        &self,
        range: SeqRange,
    ) -> impl DoubleEndedIterator<Item = SeqRange> + use<> {
        let priority = range.first.level();
        let parts = self.level(priority).map(|level| level.unacked_parts(positions(range)));
        parts.into_iter().flatten().map(move |part| seq_range(priority, &part))
    }

    /// Returns the first ready part of `range`.
    pub(in crate::queue) fn first_ready_in(&self, range: SeqRange) -> Option<SeqRange> {
        let level = self.level(range.first.level())?;
        level.first_ready(positions(range)).map(|part| seq_range(level.priority, &part))
    }

    /// Returns the positions that `select` finds in each level.
    pub(in crate::queue) fn ranges<'a, I>(
        &'a self,
        select: impl Fn(&'a Level) -> I,
    ) -> Vec<SeqRange>
    where
        I: IntoIterator<Item = Range<u64>>,
    {
        let mut ranges = Vec::new();
        for level in &self.levels {
            for range in select(level) {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
        }
        ranges
    }

    /// Returns the ready and the delayed messages, as few ranges.
    pub(in crate::queue) fn ready_and_delayed(&self) -> Vec<SeqRange> {
        self.ranges(|level| {
            let delayed = level.marks.iter().flat_map(|marks| marks.delayed());
            let mut all =
                Vec::from_iter(level.ready_ranges().chain(delayed.map(|(at, _)| at..at + 1)));
            all.sort_unstable_by_key(|range| range.start);
            let runs = all.chunk_by(|one, next| one.end == next.start);
            Vec::from_iter(runs.map(|run| run[0].start..run[run.len() - 1].end))
        })
    }

    /// Returns the reasons of all messages that have one.
    pub(in crate::queue) fn reasons(&self) -> impl Iterator<Item = (Seq, &Reason)> {
        self.levels.iter().flat_map(|level| {
            let reasons = level.marks.iter().flat_map(|marks| marks.annotations.reasons());
            reasons.map(|(index, reason)| (Seq::new(level.priority, index), reason))
        })
    }

    /// Returns the approximate memory of all reasons and amended headers, in bytes.
    pub(in crate::queue) fn reason_bytes(&self) -> usize {
        self.levels
            .iter()
            .flat_map(|level| &level.marks)
            .map(|marks| marks.annotations.memory())
            .sum()
    }

    /// Returns the bytes allocated for the list of levels.
    #[cfg(test)]
    pub(in crate::queue) fn level_list_bytes(&self) -> usize {
        size_of_val(&*self.levels)
    }

    /// Returns the blocks that are in memory.
    pub(in crate::queue) fn blocks(&self) -> impl Iterator<Item = &Block> {
        let slots = self.levels.iter().flat_map(Level::warm_slots);
        slots.filter_map(|slot| slot.block.as_deref())
    }
}

/// Changes that leave the state of the existing messages as it is.
impl Messages {
    /// Returns the position of a priority's next message, and creates its level if needed.
    pub(in crate::queue) fn next_position(&mut self, priority: u8) -> u64 {
        self.level_for(priority).next()
    }

    /// Appends the block of op `op` as ready messages. Returns the block if it was copied and can
    /// be reused.
    pub(in crate::queue) fn append(
        &mut self,
        first: Seq,
        block: Arc<Block>,
        at: Timestamp,
        op: OpIndex,
        format: QueueFormat,
        visibility: Visibility,
    ) -> Option<Arc<Block>> {
        self.ready.n += u64::from(block.len() - block.holes());
        self.ready.bytes += block.body_bytes(0..block.len());
        let level = self.level_for(first.level());
        debug_assert!(first.index() >= level.next(), "ops applied out of order");
        level.skip_to(first.index());
        let copied = level.append(block, at, op.0, format);
        if visibility == Visibility::AtOnce {
            level.make_visible(level.next());
        }
        copied
    }

    /// Adds a recovered level, below the others, with the amount of its ready messages.
    pub(super) fn add_recovered(&mut self, level: Level, ready: Amount) {
        self.ready += ready;
        self.insert_level(self.levels.len(), level);
    }

    /// Sets the position of a priority's next message. The skipped positions are done.
    pub(in crate::queue) fn skip_to(&mut self, next: Seq) {
        self.level_for(next.level()).skip_to(next.index());
    }

    /// Lets the messages of one priority before `end` be delivered.
    pub(in crate::queue) fn make_visible(&mut self, end: Seq) {
        if let Some(level) = self.level_mut(end.level()) {
            level.make_visible(end.index());
        }
    }

    pub(in crate::queue) fn make_all_visible(&mut self) {
        self.levels.iter_mut().for_each(|level| level.make_visible(level.next()));
    }

    /// Executes [`QueueOp::Return`](super::ops::QueueOp::Return), and returns its disk footprint.
    pub(in crate::queue) fn count_return(
        &mut self,
        range: SeqRange,
        from: ReturnCause,
    ) -> DiskFootprint {
        let Some(level) = self.level_mut(range.first.level()) else { return DiskFootprint::None };
        level.marks.get_or_insert_default().count_return(positions(range), from);
        level.footprint(positions(range))
    }

    /// Executes an op that annotates a message, and returns its disk footprint.
    pub(in crate::queue) fn annotate(
        &mut self,
        at: Seq,
        set: impl FnOnce(&mut Annotations, u64),
    ) -> DiskFootprint {
        let index = at.index();
        // A follower with manual sync lacks the older messages.
        let Some(level) = self.level_mut(at.level()).filter(|it| it.is_live(index)) else {
            return DiskFootprint::None;
        };
        set(&mut level.marks.get_or_insert_default().annotations, index);
        level.footprint(index..index + 1)
    }

    /// Evicts a block, now or once its chunk is stored, and switches its byte counts to estimates.
    /// Returns the bytes that this frees and whether the block is already evicted.
    pub(in crate::queue) fn evict(
        &mut self,
        at: usize,
        first: u64,
        recount_parked: impl FnOnce(&Finished, &Finished),
    ) -> Option<(usize, bool)> {
        let range = self.levels[at].slot(first)?.positions();
        let before = self.levels[at].amounts_by_state(&range);
        let gone = self.levels[at].evict(first);
        self.recount(at, &range, before, recount_parked);
        gone
    }

    /// Restores a block, whose `live` positions then have exact byte counts again. Returns `false`
    /// if the chunk is corrupt.
    pub(in crate::queue) fn load(
        &mut self,
        at: usize,
        first: u64,
        live: &Range<u64>,
        data: &Bytes,
        recount_parked: impl FnOnce(&Finished, &Finished),
    ) -> bool {
        let before = self.levels[at].amounts_by_state(live);
        let is_loaded = self.levels[at].load(first, data).is_ok();
        if is_loaded {
            self.recount(at, live, before, recount_parked);
        }
        is_loaded
    }

    /// Adjusts the queue's totals after the byte counts of a range switched between exact and
    /// estimated.
    fn recount(
        &mut self,
        at: usize,
        range: &Range<u64>,
        before: Finished,
        recount_parked: impl FnOnce(&Finished, &Finished),
    ) {
        let after = self.levels[at].amounts_by_state(range);
        // Outstanding messages are unacknowledged, or else assigned and so in memory with an
        // unchanged count.
        self.ready = self.ready + after.ready - before.ready;
        self.unacked = self.unacked + after.outstanding - before.outstanding;
        recount_parked(&before, &after);
    }

    /// Returns the level for a priority, creating it if needed.
    fn level_for(&mut self, priority: u8) -> &mut Level {
        let at = self.levels.partition_point(|level| level.priority > priority);
        if self.levels.get(at).is_none_or(|level| level.priority != priority) {
            self.insert_level(at, Level::new(priority));
        }
        &mut self.levels[at]
    }

    #[cold]
    fn insert_level(&mut self, at: usize, level: Level) {
        let mut levels = std::mem::take(&mut self.levels).into_vec();
        levels.reserve_exact(1);
        levels.insert(at, level);
        self.levels = levels.into_boxed_slice();
    }
}
