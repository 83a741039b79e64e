//! Counts, sizes and views of the stored messages. Nothing here changes the state of a message.

use super::Log;
use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::{Seq, SeqRange};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::stream;
use crate::queue::features::stream::extent::Extent;
use crate::queue::ranges::push_seq_ranges;
use crate::queue::stats::QueueResidence;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::{DropReason, ReturnCounts};
use crate::queue::storage::slice::Slice;
use crate::queue::storage::{peek, slice};
use crate::queue::tracking::StreamStats;
use crate::record::Record;
use crate::time::Timestamp;
use bytes::Bytes;

/// Counts.
impl Log {
    pub(in crate::queue) fn n_messages(&self) -> u64 {
        let outstanding = if self.tables.stream().is_some() {
            0
        } else {
            self.messages.unacked().n + self.messages.in_flight().n
        };
        self.messages.ready().n + outstanding + self.parked.dead().n + self.parked.delayed().n
    }

    /// Returns the number of requeued messages that wait for their delay to end. The messages of a
    /// delayed message exchange are not among them.
    #[must_use]
    pub fn n_delayed_retries(&self) -> u64 {
        self.parked.delayed_retries(&self.settings).n
    }

    /// Returns the number of deferred messages. They count as delayed.
    #[must_use]
    pub fn n_deferred(&self) -> u64 {
        self.parked.n_deferred()
    }

    /// Returns the number of the other delayed messages.
    #[must_use]
    pub fn n_scheduled(&self) -> u64 {
        self.parked.delayed().n - self.n_deferred()
    }

    /// Returns the number of messages that wait to be forwarded.
    #[must_use]
    pub fn n_in_transfer(&self) -> u64 {
        if !self.forwards() {
            return 0;
        }
        let levels = self.messages.iter();
        let parked = levels.filter_map(|level| level.marks.as_ref()).flat_map(|marks| marks.dead());
        let forwarded = parked.filter(|(reason, _)| *reason == DropReason::Rejected);
        forwarded.map(|(_, range)| range.end - range.start).sum()
    }
}

/// Messages.
impl Log {
    /// Appends ready messages to `out`, one per entry and in delivery order, starting at `from` or
    /// at the head. Returns the position to continue from if the budget ran out or a message must
    /// be loaded from disk first. A message that waits to be forwarded counts as ready here.
    pub fn peek(
        &mut self,
        from: Option<Seq>,
        budget: Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> Option<Seq> {
        let forwards = self.forwards();
        peek::read(&mut self.messages, forwards, from, budget, out, fx)
    }

    /// Returns the position after the last deliverable message of each priority.
    #[must_use]
    pub fn level_ends(&self) -> Vec<Seq> {
        self.messages.iter().map(|level| Seq::new(level.priority, level.visible())).collect()
    }

    /// Returns the first block's worth of ready messages and delayed retries at or after `from` in
    /// scan order. `until` is a result of [`Self::level_ends`]; messages that have arrived since
    /// are left out. A message that waits to be forwarded counts as ready here.
    #[must_use]
    pub fn slice(&self, from: Seq, until: &[Seq]) -> Option<Slice> {
        slice::first(&self.messages, from, until, &self.parked, &self.settings, self.forwards())
    }

    /// Like [`Self::slice`], for all stored messages, whatever their state.
    #[must_use]
    pub fn stored_slice(&self, from: Seq, until: &[Seq]) -> Option<Slice> {
        slice::first_stored(&self.messages, from, until, &self.settings)
    }

    /// Returns the message at a position, in any state, unless it is gone or paged out.
    #[must_use]
    pub fn record_at(&self, position: Seq) -> Option<Record<'_>> {
        let index = position.index();
        let level = self.messages.level(position.level()).filter(|it| it.is_live(index))?;
        let piece = level.piece(index..index + 1).filter(|it| !it.block.is_hole(it.first))?;
        Some(piece.block.record(piece.first))
    }

    /// Returns the position of the next message for each priority.
    #[must_use]
    pub fn next_positions(&self) -> Vec<(u8, u64)> {
        self.messages.iter().map(|level| (level.priority, level.next())).collect()
    }

    /// Returns the arrival time of the oldest ready message, or a slightly earlier time.
    #[must_use]
    pub fn oldest_ready(&self) -> Option<Timestamp> {
        let heads = self
            .messages
            .iter()
            .filter_map(|level| level.ready_head().and_then(|head| level.arrived_at(head.start)));
        heads.min()
    }

    /// Returns, for each priority, the ranges of all stored messages (ready or not) and the
    /// position of the next message.
    pub fn live_ranges(&self) -> impl Iterator<Item = (u8, Vec<SeqRange>, Seq)> {
        self.messages.iter().map(|level| {
            let mut ranges = Vec::new();
            for range in level.live_ranges().iter() {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
            (level.priority, ranges, Seq::new(level.priority, level.next()))
        })
    }

    /// Returns the return counts of all messages that were returned at least once. Empty unless the
    /// queue counts deliveries.
    pub(crate) fn delivery_counts(&self) -> impl Iterator<Item = (Seq, ReturnCounts)> {
        self.messages.iter().flat_map(|level| {
            let marks = level.marks.iter().flat_map(|marks| marks.all_returns());
            marks.map(|(at, n)| (Seq::new(level.priority, at), n))
        })
    }

    /// Returns the reasons of all messages that have one.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = (Seq, &Reason)> {
        self.messages.reasons()
    }

    /// Returns the delayed messages, soonest first: position, due time, and the record if it is in
    /// memory.
    pub fn delayed(&self) -> impl Iterator<Item = (Seq, Timestamp, Option<Record<'_>>)> {
        self.parked.timers().map(|(at, position)| {
            let level = self.messages.level(position.level());
            let index = position.index();
            let piece = level.and_then(|level| level.piece(index..index + 1));
            (position, at, piece.map(|piece| piece.block.record(piece.first)))
        })
    }

    /// Returns a copy of the ready messages that are in memory, in order.
    #[must_use]
    pub fn ready_messages(&self) -> Block {
        let mut all = Block::new();
        for level in self.messages.iter() {
            for piece in level.ready_ranges().flat_map(|range| level.pieces(range)) {
                all.append_from(piece.block, piece.records());
            }
        }
        all
    }
}

/// The index of a stream.
impl Log {
    /// Returns the offsets of the oldest message and of the next message to be published.
    #[must_use]
    pub(crate) fn offsets(&self) -> (u64, u64) {
        stream::offsets(&self.messages)
    }

    pub(in crate::queue) fn extent(&self) -> Option<Extent<'_>> {
        Some(Extent::new(&self.messages, &self.tables.stream()?.segments))
    }

    /// Returns the extent of a stream.
    #[must_use]
    pub fn stream_stats(&self) -> Option<StreamStats> {
        Some(self.extent()?.stats())
    }

    /// Returns the memory of a stream's stored offsets and publisher references, in bytes.
    #[must_use]
    pub fn reference_memory(&self) -> usize {
        self.tables.stream().map_or(0, |stream| stream.references.memory())
    }

    /// Sets whether a stream accepts new offsets, publishers and groups that store offsets.
    pub fn set_reference_room(&mut self, has_room: bool) {
        if let Some(index) = self.tables.stream_mut() {
            index.lacks_room = !has_room;
        }
    }
}

/// Memory.
impl Log {
    /// Returns how many messages are in memory and how many are persistent. Visits the warm
    /// blocks, and every message of a block that mixes persistent and transient messages.
    #[must_use]
    pub fn residence(&self) -> QueueResidence {
        let mut sum = QueueResidence::default();
        self.messages.iter().for_each(|level| level.add_residence(&mut sum));
        let first = self.messages.iter().find(|level| level.ready_head().is_some());
        sum.head_timestamp = first.and_then(Level::head_timestamp);
        sum.segments = self.tables.stream().map_or(0, |stream| stream.segments.count());
        sum.disk_reads = self.disk.n_reads();
        sum.disk_writes = self.ops.n_writes();
        sum
    }

    pub(in crate::queue) fn memory(&self) -> usize {
        let levels: usize = self.messages.iter().map(Level::memory).sum();
        levels + self.tables.memory() + self.parked.memory() + self.messages.reason_bytes()
    }

    /// Returns the memory of the resident blocks in bytes, which is the most that paging can free.
    #[must_use]
    pub fn block_memory(&self) -> usize {
        self.messages.blocks().map(Block::memory).sum::<usize>() + self.parked.memory()
    }

    /// Returns the in-memory bodies that are held by reference. Other queues may share them.
    pub fn shared_bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.messages.blocks().flat_map(Block::shared_bodies)
    }

    /// Returns the number of paged-out messages and their estimated body bytes.
    #[must_use]
    pub(crate) fn paged_out(&self) -> (u64, u64) {
        let paged_out = self.messages.iter().map(|level| level.paged_out_amount());
        paged_out.fold((0, 0), |(n, bytes), paged_out| (n + paged_out.n, bytes + paged_out.bytes))
    }
}
