//! Rebuilds a queue from storage as "published minus finished".
//!
//! Recovery does not read chunks. Their descriptors give the message counts, and the checkpoint
//! lists which messages are still live.

use super::checkpoint::parts::{Parts, StoredSegments};
use super::checkpoint::{Entry, State, read_state};
use super::chunk::{CHUNK_BYTES_MIN, ChunkRef, ChunkState, nominal_bytes};
use super::level::Level;
use super::marks::Marks;
use super::messages::Messages;
use super::ops::{OpIndex, QueueOp};
use super::slot::{Durability, Slot};
use super::usage::ChunkUsage;
use crate::annotation::Reason;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::features::deduplication::DeduplicationWindow;
use crate::queue::features::parked::Parked;
use crate::queue::features::repeats::Repeats;
use crate::queue::features::session_states::SessionStates;
use crate::queue::features::stream::references::References;
use crate::queue::features::stream::{Batch, Segments};
use crate::queue::ranges::positions;
use crate::queue::storage::stored::{ChunkId, ChunkMeta, SeenKey};
use crate::seq::RangeSet;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use crate::wire::Corrupt;
use std::ops::Range;
use std::sync::Arc;

/// Collects a queue's stored state, in this order: its [checkpoint](Self::add_checkpoint) if it has
/// one, each of its [chunks](Self::add_chunk), then each [op](Self::replay) of the remaining commit
/// records, oldest first. Pass the result to [`Queue::recover`].
#[derive(Debug, Default)]
pub struct Recovery {
    levels: Vec<RecoveredLevel>,
    /// The last op that the checkpoint includes.
    checkpoint_op: OpIndex,
    /// The highest op index seen.
    last: OpIndex,
    has_checkpoint: bool,
    /// Whether chunks written as transient are recovered too.
    keeps_transient: bool,
    /// The recovered deduplication keys.
    seen: Vec<SeenKey>,
    /// The ranges that were delivered before, if known.
    delivered: Option<Vec<SeqRange>>,
    /// The replayed publishes, if the queue is a stream.
    batches: Vec<Batch>,
    /// The segments, if the checkpoint has a part for them.
    segments: Option<StoredSegments>,
    /// The format of the blocks that replayed publishes are merged into.
    format: QueueFormat,
    session_states: SessionStates,
    repeats: Repeats,
    references: References,
}

#[derive(Debug)]
struct RecoveredLevel {
    level: Level,
    /// Positions that ops need not fill, because they are in chunks or done.
    covered: RangeSet,
    /// An exclusive upper bound for every position that may have been written to disk.
    next: u64,
    /// The checkpoint's chunk entries, sorted by first position.
    entries: Vec<Entry>,
    /// Positions that are done, whichever chunk holds them.
    gone: Vec<Range<u64>>,
}

impl RecoveredLevel {
    fn new(priority: u8) -> Self {
        Self {
            level: Level::new(priority),
            covered: RangeSet::default(),
            next: 0,
            entries: Vec::new(),
            gone: Vec::new(),
        }
    }
}

impl Recovery {
    /// Creates the recovery of a queue that may write `format`.
    #[doc(hidden)]
    #[must_use]
    pub fn in_format(format: QueueFormat) -> Self {
        Self { format, ..Self::default() }
    }

    /// Adds the newest checkpoint.
    ///
    /// # Errors
    ///
    /// If it is corrupt or has an unknown version.
    pub fn add_checkpoint(&mut self, state: &[u8]) -> Result<(), Corrupt> {
        let State { last, levels, seen, parts } = read_state(state)?;
        let Parts {
            reasons,
            segments,
            inherited_failures,
            amended,
            session_states,
            repeats,
            references,
        } = parts;
        self.repeats = repeats;
        self.references = references;
        self.session_states = session_states;
        for (at, headers) in amended {
            let marks = self.level(at.level()).level.marks.get_or_insert_default();
            marks.annotations.set_headers(at.index(), headers);
        }
        for (at, n) in inherited_failures {
            self.level(at.level()).level.marks.get_or_insert_default().set_inherited(at.index(), n);
        }
        self.seen.extend(seen);
        self.segments = segments;
        reasons.into_iter().for_each(|(at, reason)| self.set_reason(at, reason));
        self.checkpoint_op = last;
        self.last = self.last.max(last);
        self.has_checkpoint = true;
        for state in levels {
            let level = self.level(state.priority);
            level.covered.insert(0..state.covered);
            level.next = state.next;
            (level.entries, level.gone) = (state.entries, state.gone);
            for (at, returns) in state.counts {
                level.level.marks.get_or_insert_default().set_returns(at, returns);
            }
            for (reason, range) in state.dead {
                level.level.marks.get_or_insert_default().park_dead(range, reason);
            }
            for (at, until) in state.delayed {
                level.level.marks.get_or_insert_default().park_until(at..at + 1, until);
            }
        }
        Ok(())
    }

    /// Recovers transient chunks too, because a replicated queue persists all messages. The
    /// checkpoint may be [another replica's](Queue::snapshot_state), which has no entries for
    /// chunks written here as transient.
    pub fn keep_transient(&mut self) {
        self.keeps_transient = true;
    }

    /// Sets the result of [`Queue::delivered_ranges`] at a clean shutdown. Nothing may have been
    /// delivered after that call.
    pub fn set_delivered(&mut self, ranges: Vec<SeqRange>) {
        self.delivered = Some(ranges);
    }

    /// Returns whether the checkpoint ends before a chunk of persistent messages does, which shows
    /// that a later checkpoint is lost.
    #[doc(hidden)]
    pub fn predates_chunk(&mut self, id: ChunkId, meta: &ChunkMeta) -> bool {
        meta.flags & ChunkMeta::TRANSIENT == 0 && self.level(id.first.level()).next < meta.end
    }

    /// Adds the descriptor of a stored chunk.
    pub fn add_chunk(&mut self, id: ChunkId, meta: &ChunkMeta) {
        let Self { has_checkpoint, keeps_transient, .. } = *self;
        let recovered = self.level(id.first.level());
        let first = id.first.index();
        let end = meta.end;
        let entry = recovered.entries.binary_search_by_key(&first, |entry| entry.first).ok();
        let entry = entry.map(|at| &recovered.entries[at]);
        let is_durable =
            meta.flags & ChunkMeta::TRANSIENT == 0 || entry.is_some() || keeps_transient;
        let known = !has_checkpoint || recovered.next >= end;
        if is_durable
            && known
            && let Some(slot) = chunk_slot(id, meta, entry)
            && recovered.level.restore_chunk(slot)
        {
            recovered.covered.insert(first..end);
            recovered.next = recovered.next.max(end);
        } else {
            recovered.level.drop_chunk(id);
        }
    }

    /// Records that an index is in use, by an op or by another log entry.
    pub fn note_op_index(&mut self, index: OpIndex) {
        self.last = self.last.max(index);
    }

    /// Replays an op from a commit record.
    #[doc(hidden)]
    pub fn replay_op(&mut self, index: OpIndex, op: QueueOp) {
        self.last = self.last.max(index);
        match op {
            QueueOp::Publish { first, at, block } => self.publish(index, first, at, &block),
            QueueOp::Refuse { first, at, block } => {
                self.publish(index, first, at, &block);
                self.replay_op(index, QueueOp::death_of_refused(first, &block));
            }
            QueueOp::Ack(ranges) => ranges.into_iter().for_each(|range| self.done(range)),
            QueueOp::Purge(ranges) => ranges.into_iter().for_each(|range| self.done(range)),
            QueueOp::Drop { range, .. } => self.done(range),
            QueueOp::Return { range, from } => {
                if let Some(marks) = self.marks_for(index, range) {
                    marks.count_return(positions(range), from);
                }
            }
            QueueOp::Remember(keys) if index > self.checkpoint_op => {
                // A key keeps its position even if its message was never written.
                for key in &keys {
                    let level = self.level(key.at.level());
                    level.next = level.next.max(key.at.index() + 1);
                }
                self.seen.extend(keys);
            }
            QueueOp::SessionState(change) if index > self.checkpoint_op => {
                self.session_states.apply(*change);
            }
            QueueOp::Track(change) if index > self.checkpoint_op => self.references.apply(*change),
            QueueOp::Remember(_) | QueueOp::SessionState(_) | QueueOp::Track(_) => {}
            QueueOp::Reason { at, reason } => {
                if let Some(marks) = self.marks_for(index, SeqRange { first: at, n: 1 }) {
                    marks.annotations.set_reason(at.index(), *reason);
                }
            }
            QueueOp::Amend { at, headers } => {
                if let Some(marks) = self.marks_for(index, SeqRange { first: at, n: 1 }) {
                    marks.annotations.set_headers(at.index(), headers);
                }
            }
            QueueOp::Die { range, reason } => {
                if let Some(marks) = self.marks_for(index, range) {
                    marks.park_dead(positions(range), reason);
                }
            }
            QueueOp::Delay { range, until } => {
                if let Some(marks) = self.marks_for(index, range) {
                    marks.park_until(positions(range), until);
                }
            }
        }
    }

    /// Clears all marks, so that parked dead letters and delayed messages are recovered as ready.
    pub fn unpark_all(&mut self) {
        self.levels.iter_mut().for_each(|recovered| recovered.level.marks = None);
    }

    /// Returns the last op that the checkpoint includes.
    #[must_use]
    pub fn checkpoint_op(&self) -> OpIndex {
        self.checkpoint_op
    }

    /// Returns the index for the queue's next op.
    #[must_use]
    pub fn next_op(&self) -> OpIndex {
        OpIndex(self.last.0 + 1)
    }

    pub(in crate::queue) fn take_session_states(&mut self) -> SessionStates {
        std::mem::take(&mut self.session_states)
    }

    pub(in crate::queue) fn take_repeats(&mut self) -> Repeats {
        std::mem::take(&mut self.repeats)
    }

    pub(in crate::queue) fn take_references(&mut self) -> References {
        std::mem::take(&mut self.references)
    }

    /// Installs the recovered state in the empty parts of a queue. Returns a stream's segments.
    pub(in crate::queue) fn install(
        self,
        messages: &mut Messages,
        parked: &mut Parked,
        dedup: Option<&mut DeduplicationWindow>,
        settings: &QueueSettings,
        format: QueueFormat,
        now: Timestamp,
    ) -> Option<Segments> {
        debug_assert!(messages.is_empty(), "recovered into a queue that was in use");
        let redelivered = self.delivered.is_none() && settings.stream.is_none();
        for RecoveredLevel { mut level, next, gone, .. } in self.levels {
            gone.iter().for_each(|range| level.restore_done(range));
            let ready = level.finish_restore(next, redelivered);
            level.last_arrival = now;
            messages.add_recovered(level, ready);
        }
        for range in self.delivered.into_iter().flatten() {
            if let Some(level) = messages.level_mut(range.first.level()) {
                level.mark_redelivered(positions(range));
            }
        }
        if let Some(dedup) = dedup {
            dedup.recover(&self.seen, messages);
        }
        parked.rebuild(messages);
        let stream = settings.stream.as_deref()?;
        Some(Segments::recover(self.segments, &self.batches, messages, stream, format, now))
    }

    fn set_reason(&mut self, at: Seq, reason: Reason) {
        let marks = self.level(at.level()).level.marks.get_or_insert_default();
        marks.annotations.set_reason(at.index(), reason);
    }

    fn publish(&mut self, index: OpIndex, first: Seq, at: Timestamp, block: &Arc<Block>) {
        if index > self.checkpoint_op {
            if block.may_have_send_ids() {
                self.repeats.remember(OpIndex::default(), block, at);
            }
            self.references.note_published(block);
        }
        self.batches.extend(Batch::of(first, at, block));
        let format = self.format;
        let recovered = self.level(first.level());
        let all = first.index()..first.index() + u64::from(block.len());
        recovered.next = recovered.next.max(all.end);
        let mut start = all.start;
        while start < all.end {
            let (end, covered) = recovered.covered.leading_run(start..all.end);
            if !covered {
                let part = part_of(block, &all, start..end);
                let from = recovered.level.restore_records(start, part, at, index.0, format);
                recovered.covered.insert(from..end);
            }
            start = end;
        }
        recovered.covered.insert(all);
    }

    /// Returns the marks that an op must update, or `None` if the checkpoint already includes the
    /// op.
    fn marks_for(&mut self, index: OpIndex, range: SeqRange) -> Option<&mut Marks> {
        let counts = index > self.checkpoint_op;
        let level = self.level(range.first.level());
        level.next = level.next.max(range.end().index());
        counts.then(|| &mut **level.level.marks.get_or_insert_default())
    }

    fn done(&mut self, range: SeqRange) {
        let recovered = self.level(range.first.level());
        let range = positions(range);
        recovered.next = recovered.next.max(range.end);
        recovered.level.restore_done(&range);
    }

    fn level(&mut self, priority: u8) -> &mut RecoveredLevel {
        let at = self.levels.partition_point(|own| own.level.priority > priority);
        if self.levels.get(at).is_none_or(|own| own.level.priority != priority) {
            self.levels.insert(at, RecoveredLevel::new(priority));
        }
        &mut self.levels[at]
    }
}

/// Returns the records at positions `part` of a block that spans `all`.
fn part_of(block: &Arc<Block>, all: &Range<u64>, part: Range<u64>) -> Arc<Block> {
    if part == *all {
        return block.clone();
    }
    let mut own = Block::new();
    let records = (part.start - all.start) as u32..(part.end - all.start) as u32;
    own.append_from(block, records);
    Arc::new(own)
}

/// Builds the slot for a chunk. Returns `None` if no message in it is live or its descriptor is
/// invalid.
fn chunk_slot(id: ChunkId, meta: &ChunkMeta, entry: Option<&Entry>) -> Option<Slot> {
    let first = id.first.index();
    let end = meta.end;
    let n = u32::try_from(end.checked_sub(first)?).ok().filter(|n| *n > 0)?;
    if end >> Seq::INDEX_BITS != 0 {
        return None;
    }
    let mut slot = Slot {
        first,
        n,
        live: n,
        done_below: 0,
        kind: Durability::Persistent,
        done: Box::default(),
        at: Timestamp(meta.first_at),
        first_op: 0,
        block: None,
        chunk_ref: Some(Box::new(ChunkRef {
            state: ChunkState::Stored(id.gcn),
            nominal_bytes: nominal_bytes(meta.bytes, n, meta.n),
            min_expiry: meta.min_expiry,
            transient: Box::default(),
            as_transient: meta.flags & ChunkMeta::TRANSIENT != 0,
            loading: false,
            was_loaded: false,
            leaving: false,
            is_damaged: false,
            // The descriptor counts only bodies, so assume at least a typical chunk.
            usage: ChunkUsage::new(meta.bytes.max(CHUNK_BYTES_MIN as u64), meta.n),
        })),
        logged_at: None,
    };
    if let Some(entry) = entry {
        let mut at = first;
        for part in &entry.live {
            slot.finish(&(at..part.start));
            at = part.end;
        }
        slot.finish(&(at..end));
        if let Some(chunk_ref) = &mut slot.chunk_ref {
            chunk_ref.nominal_bytes = nominal_bytes(entry.bytes, n, slot.live);
        }
    }
    slot.is_live().then_some(slot)
}
