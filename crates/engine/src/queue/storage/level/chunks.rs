//! A level's bookkeeping for checkpoints and paging: which slots are flushed to chunks, which are
//! paged out, and which chunks are obsolete.

use super::cold::ColdSlots;
use super::{Level, Slot};
use crate::block::UNCOUNTED_BYTES_MAX;
use crate::format::QueueFormat;
use crate::ids::Seq;
use crate::queue::stats::Amount;
use crate::queue::storage::chunk::{ChunkState, FlushedChunk};
use crate::queue::storage::level::Finished;
use crate::queue::storage::slot::Durability;
use crate::queue::storage::stored::{ChunkId, ChunkLocation};
use crate::wire::Corrupt;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The number of slots that a quick check inspects.
const QUICK_SCAN_SLOTS: usize = 8;

/// The on-disk state of a level that its slots do not hold.
#[derive(Debug, Default)]
pub(super) struct LevelDisk {
    /// The number of paged-out slots with live records.
    paged_out: usize,
    /// Obsolete chunks, to be deleted by the next checkpoint.
    dropped: Vec<ChunkId>,
    /// Chunks that became obsolete while being written: (first position, checkpoint number).
    dead: Vec<(u64, u64)>,
    pub(super) cold: ColdSlots,
}

impl LevelDisk {
    /// Counts one more paged-out slot.
    pub(super) fn note_paged_out(&mut self, slot: &mut Slot) {
        self.paged_out += 1;
        self.cold.add(slot);
    }

    /// Marks the chunk of a slot as obsolete.
    fn mark_obsolete(&mut self, priority: u8, first: u64, state: ChunkState) {
        match state {
            ChunkState::Stored(gcn) => {
                self.dropped.push(ChunkId { first: Seq::new(priority, first), gcn });
            }
            ChunkState::Writing(checkpoint) => self.dead.push((first, checkpoint)),
        }
    }
}

impl Level {
    /// Flushes the wanted slots that are not yet in a chunk. Small neighbours are merged. If
    /// `may_grow`, a small stored chunk just before them is merged too and rewritten.
    pub(in crate::queue) fn flush(
        &mut self,
        checkpoint: u64,
        may_grow: bool,
        format: QueueFormat,
        wanted: impl Fn(&Slot) -> bool,
        chunks: &mut Vec<FlushedChunk>,
    ) {
        let wanted = |slot: &Slot| slot.can_flush() && wanted(slot);
        let Some(first) = self.warm_indices().find(|at| wanted(&self.slots[*at])) else { return };
        let again = first.checked_sub(1).filter(|at| {
            if !may_grow {
                return false;
            }
            let before = &self.slots[*at];
            let stored = before.stored_gcn().is_some() && before.block.is_some();
            stored && before.is_small() && before.can_merge_with(&self.slots[first])
        });
        let mut rest = self.slots.split_off(again.unwrap_or(first));
        let mut open = rest.pop_front();
        if again.is_some()
            && let Some(slot) = &mut open
        {
            self.forget_chunk(slot);
        }
        for slot in rest {
            if !slot.is_live() {
                self.dead -= 1;
            } else if !wanted(&slot) {
                self.flush_slot(open.take(), checkpoint, chunks);
                self.slots.push_back(slot);
            } else if let Some(joined) =
                open.take_if(|open| open.is_small() && open.can_merge_with(&slot))
            {
                open = Some(joined.join(&slot, format));
            } else {
                self.flush_slot(open.replace(slot), checkpoint, chunks);
            }
        }
        self.flush_slot(open, checkpoint, chunks);
    }

    fn flush_slot(&mut self, slot: Option<Slot>, checkpoint: u64, chunks: &mut Vec<FlushedChunk>) {
        if let Some(mut slot) = slot {
            chunks.extend(slot.flush(self.priority, checkpoint));
            self.slots.push_back(slot);
        }
    }

    /// Replaces the stored chunk of the resident slot at `first` with one that holds only its live
    /// records. If `evicts`, the block is evicted once that is stored; otherwise it shrinks too,
    /// unless it has a large message.
    pub(in crate::queue) fn rewrite(
        &mut self,
        first: u64,
        evicts: bool,
        checkpoint: u64,
    ) -> Option<FlushedChunk> {
        let priority = self.priority;
        let slot = self.slot_mut(first)?;
        debug_assert!(slot.first == first && slot.block.is_some(), "rewrote an absent block");
        let gcn = slot.stored_gcn()?;
        // The commit record that held the block may be retired.
        slot.logged_at = None;
        let flushed = slot.flush(priority, checkpoint)?;
        // A copy of a large body would not count in the memory budget.
        let has_large_body = flushed.bodies.iter().any(|body| body.len() > UNCOUNTED_BYTES_MAX);
        if evicts {
            self.evict(first);
        } else if !has_large_body && let Some(data) = flushed.copy_data() {
            let shrunk = slot.load(priority, &data);
            debug_assert!(shrunk.is_ok(), "a new chunk cannot be decoded");
        }
        self.drop_chunk(ChunkId { first: flushed.chunk.first, gcn });
        Some(flushed)
    }

    /// Records where a commit record holds the block at `first`, provided that the slot consists of
    /// exactly those `n` records.
    pub(in crate::queue) fn note_logged_chunk(
        &mut self,
        first: u64,
        n: u32,
        location: ChunkLocation,
    ) {
        let slot = self.slot_index(first).map(|at| &mut self.slots[at]);
        let is_it = |slot: &&mut Slot| slot.first == first && slot.n == n && slot.can_flush();
        if let Some(slot) = slot.filter(is_it) {
            slot.logged_at = Some(Box::new(location));
        }
    }

    /// Forgets all locations in commit records.
    pub(in crate::queue) fn forget_commit_records(&mut self) {
        self.change_warm_slots(|slot| slot.logged_at = None);
    }

    /// Makes transient messages persistent, with effect from the next checkpoint. Returns whether
    /// there were any.
    pub(in crate::queue) fn make_persistent(&mut self) -> bool {
        let mut has_transient = false;
        for slot in self.slots.iter_mut().filter(|slot| slot.kind != Durability::Persistent) {
            has_transient |= slot.is_live();
            if let Some(block) = &mut slot.block {
                Arc::make_mut(block).make_persistent();
            }
            slot.kind = Durability::Persistent;
        }
        has_transient
    }

    /// Detaches a slot from its chunk, which becomes obsolete.
    fn forget_chunk(&mut self, slot: &mut Slot) {
        if let Some(chunk_ref) = slot.chunk_ref.take() {
            let disk = self.disk.get_or_insert_default();
            disk.mark_obsolete(self.priority, slot.first, chunk_ref.state);
        }
    }

    pub(in crate::queue) fn take_dropped(&mut self, dropped: &mut Vec<ChunkId>) {
        if let Some(disk) = &mut self.disk {
            dropped.append(&mut disk.dropped);
        }
    }

    /// Returns the number of obsolete chunks.
    pub(in crate::queue) fn n_dropped(&self) -> usize {
        self.disk.as_ref().map_or(0, |disk| disk.dropped.len())
    }

    /// Schedules a stored chunk for deletion.
    pub(in crate::queue) fn drop_chunk(&mut self, id: ChunkId) {
        self.disk.get_or_insert_default().dropped.push(id);
    }

    /// Returns the first positions of chunks that became obsolete while being written.
    pub(in crate::queue) fn obsolete_pending_chunks(&self) -> impl Iterator<Item = u64> + '_ {
        self.disk.iter().flat_map(|disk| disk.dead.iter().map(|(first, _)| *first))
    }

    /// Records that a chunk was written, and returns whether its block should now be evicted.
    pub(in crate::queue) fn note_chunk_stored(
        &mut self,
        first: u64,
        checkpoint: u64,
        gcn: u64,
    ) -> bool {
        if let Some(disk) = &mut self.disk
            && let Some(at) = disk.dead.iter().position(|dead| *dead == (first, checkpoint))
        {
            disk.dead.swap_remove(at);
            self.drop_chunk(ChunkId { first: Seq::new(self.priority, first), gcn });
            return false;
        }
        let at = self.slot_index(first);
        let chunk_ref = at.and_then(|at| self.slots[at].chunk_ref.as_mut());
        let Some(chunk_ref) =
            chunk_ref.filter(|chunk_ref| chunk_ref.state == ChunkState::Writing(checkpoint))
        else {
            return false;
        };
        chunk_ref.state = ChunkState::Stored(gcn);
        std::mem::take(&mut chunk_ref.leaving)
    }

    /// Returns the first slot with live persistent records that exist only in the commit log.
    pub(in crate::queue) fn first_unflushed(&self) -> Option<&Slot> {
        let only_ops = |slot: &&Slot| slot.chunk_ref.is_none() && slot.is_live();
        self.warm_slots().filter(only_ops).find(|slot| slot.kind != Durability::Transient)
    }

    /// Returns the op that published the oldest live record, or an earlier op.
    pub(in crate::queue) fn oldest_op(&self) -> Option<u64> {
        self.slots.iter().find(|slot| slot.is_live()).map(|slot| slot.first_op)
    }

    /// Returns the first op whose messages may exist only in the commit log. Inspects only the
    /// first slots, and returns 0 if they are inconclusive.
    pub(in crate::queue) fn needs_ops_from(&self) -> u64 {
        let durable = |slot: &&Slot| slot.is_live() && slot.kind != Durability::Transient;
        match self.slots.iter().take(QUICK_SCAN_SLOTS).find(durable) {
            Some(slot) if slot.chunk_ref.is_none() => slot.first_op,
            None if self.slots.len() <= QUICK_SCAN_SLOTS => u64::MAX,
            _ => 0,
        }
    }

    /// Returns the slots that need a checkpoint entry: only part of the chunk survives a restart,
    /// or the chunk was written as transient and its messages have become persistent.
    pub(in crate::queue) fn slots_differing_from_chunks(&self) -> impl Iterator<Item = &Slot> {
        let durable =
            self.warm_slots().filter(|slot| slot.is_live() && slot.kind != Durability::Transient);
        durable.filter(|slot| {
            slot.chunk_ref
                .as_ref()
                .is_some_and(|chunk_ref| chunk_ref.as_transient || !slot.is_fully_durable())
        })
    }

    pub(in crate::queue) fn has_paged_out(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.paged_out > 0)
    }

    /// Marks the chunk of a slot as obsolete after its last live record is done.
    pub(super) fn release_chunk(&mut self, at: usize, was_paged_out: bool) {
        let slot = &mut self.slots[at];
        let (first, Some(chunk_ref)) = (slot.first, slot.chunk_ref.take()) else { return };
        let disk = self.disk.get_or_insert_default();
        disk.mark_obsolete(self.priority, first, chunk_ref.state);
        disk.paged_out -= usize::from(was_paged_out);
    }

    /// Whether the record at `position` is paged out.
    pub(in crate::queue) fn needs_load(&self, position: u64) -> bool {
        self.has_paged_out() && self.slot(position).is_some_and(Slot::is_paged_out)
    }

    pub(in crate::queue) fn slot(&self, position: u64) -> Option<&Slot> {
        self.slots.get(self.slot_index(position)?)
    }

    pub(in crate::queue) fn slot_mut(&mut self, position: u64) -> Option<&mut Slot> {
        let at = self.slot_index(position)?;
        self.slots.get_mut(at)
    }

    /// Returns the slots starting with the one that holds or follows `position`, or none if it
    /// precedes them all.
    pub(in crate::queue) fn slots_from(&self, position: u64) -> impl Iterator<Item = &Slot> {
        let from = self.slot_index(position).unwrap_or(self.slots.len());
        self.slots.range(from..).skip_while(move |slot| slot.end() <= position)
    }

    /// Returns the live slots that overlap `range`.
    pub(in crate::queue) fn slots_in(&self, range: Range<u64>) -> impl Iterator<Item = &Slot> {
        let Range { start, end } = range;
        let from = self.slot_index(start).unwrap_or(0);
        let slots = self.slots.range(from..).take_while(move |slot| slot.first < end);
        slots.filter(move |slot| slot.is_live() && slot.end() > start)
    }

    pub(in crate::queue) fn slots(&self) -> impl DoubleEndedIterator<Item = &Slot> {
        self.slots.iter()
    }

    /// Requests loads for the paged-out blocks among `n` slots, starting with the one that holds
    /// `position`.
    pub(in crate::queue) fn request_chunks(
        &mut self,
        position: u64,
        n: usize,
        loads: &mut Vec<ChunkId>,
    ) {
        let Some(from) = self.slot_index(position) else { return };
        for slot in self.slots.range_mut(from..).take(n).filter(|slot| slot.is_paged_out()) {
            let Some(gcn) = slot.stored_gcn() else { continue };
            if let Some(chunk_ref) = slot.chunk_ref.as_mut().filter(|chunk_ref| !chunk_ref.loading)
            {
                chunk_ref.loading = true;
                loads.push(ChunkId { first: Seq::new(self.priority, slot.first), gcn });
            }
        }
    }

    /// Stops waiting for chunks. Each is requested again when its messages are needed.
    pub(in crate::queue) fn abandon_loads(&mut self) {
        self.slots.iter_mut().for_each(Slot::abandon_load);
    }

    /// Evicts the block of the slot at `first`, now or as soon as its chunk is stored. Returns the
    /// bytes that this frees and whether the block is already evicted, or `None` if it has no
    /// intact chunk.
    pub(in crate::queue::storage) fn evict(&mut self, first: u64) -> Option<(usize, bool)> {
        let at = self.slot_index(first)?;
        let slot = &mut self.slots[at];
        let stored = slot.stored_gcn().is_some();
        let chunk_ref = slot.chunk_ref.as_mut()?;
        if slot.block.is_none() || chunk_ref.is_damaged {
            return None;
        }
        if !stored {
            chunk_ref.leaving = true;
            return Some((slot.memory(), false));
        }
        let freed = slot.evict();
        self.disk.get_or_insert_default().note_paged_out(slot);
        Some((freed, true))
    }

    /// Returns the first positions of the blocks that were read from disk, have neither ready nor
    /// parked messages, and that no rewrite waits for.
    pub(in crate::queue) fn loaded_outstanding_slots(&self) -> Vec<u64> {
        let is_loaded = |slot: &&Slot| {
            slot.block.is_some() && slot.chunk_ref.as_ref().is_some_and(|chunk| chunk.was_loaded)
        };
        let is_unused = |slot: &&Slot| {
            let positions = slot.positions();
            !slot.is_fetched()
                && !self.has_parked(&positions)
                && self.first_ready(positions).is_none()
        };
        let handed_out = self.warm_slots().take_while(|slot| slot.end() <= self.read);
        handed_out.filter(is_loaded).filter(is_unused).map(Slot::first).collect()
    }

    /// Returns the slot that is waiting for this chunk to load.
    pub(in crate::queue) fn waits_for(&self, id: ChunkId) -> Option<&Slot> {
        let slot = self.slot(id.first.index())?;
        let loading = slot.chunk_ref.as_ref().is_some_and(|chunk_ref| chunk_ref.loading);
        let same = slot.first == id.first.index() && slot.stored_gcn() == Some(id.gcn);
        (loading && same && slot.is_paged_out()).then_some(slot)
    }

    /// Restores the block of the slot at `first` from its chunk.
    pub(in crate::queue::storage) fn load(
        &mut self,
        first: u64,
        data: &Bytes,
    ) -> Result<(), Corrupt> {
        if let Some(at) = self.slot_index(first) {
            let slot = &mut self.slots[at];
            let disk = self.disk.get_or_insert_default();
            disk.cold.remove(slot);
            slot.load(self.priority, data).inspect_err(|_| disk.cold.add(slot))?;
            disk.paged_out -= 1;
        }
        Ok(())
    }

    /// Ends the load of the slot that holds `position`, and leaves its block paged out.
    pub(in crate::queue) fn end_load(&mut self, position: u64) {
        let slot = self.slot_index(position).map(|at| &mut self.slots[at]);
        if let Some(chunk_ref) = slot.and_then(|slot| slot.chunk_ref.as_mut()) {
            chunk_ref.loading = false;
        }
    }

    /// Returns the live messages of a range, totalled by state.
    pub(in crate::queue) fn amounts_by_state(&self, range: &Range<u64>) -> Finished {
        let mut live = Vec::new();
        self.live_parts(range.clone(), &mut live);
        let mut amounts = Finished::default();
        for part in live {
            let mut at = part.start;
            while at < part.end {
                let (stop, ready) = self.leading_ready_run(at..part.end);
                let amount = if ready { &mut amounts.ready } else { &mut amounts.outstanding };
                *amount += self.amount(at..stop);
                at = stop;
            }
        }
        (amounts.dead, amounts.delayed) = self.parked_amounts(range);
        amounts.outstanding = amounts.outstanding - amounts.dead - amounts.delayed;
        amounts
    }

    /// Returns the end of the leading run of `range` that is uniformly ready or not ready, and
    /// which of the two it is.
    fn leading_ready_run(&self, range: Range<u64>) -> (u64, bool) {
        if range.start >= self.read {
            return (range.end, true);
        }
        self.returned.leading_run(range.start..range.end.min(self.read))
    }

    /// Splits a live range into parts, each with whether it is in memory. Every paged-out part lies
    /// within one slot.
    pub(in crate::queue) fn parts_by_presence(
        &self,
        range: Range<u64>,
        parts: &mut Vec<(Range<u64>, bool)>,
    ) {
        for slot in self.slots_from(range.start).take_while(|slot| slot.first < range.end) {
            let part = range.start.max(slot.first)..range.end.min(slot.end());
            match parts.last_mut() {
                Some((last, true)) if last.end == part.start && !slot.is_paged_out() => {
                    last.end = part.end;
                }
                _ => parts.push((part, !slot.is_paged_out())),
            }
        }
    }

    /// Returns the amount of live messages that are paged out.
    pub(in crate::queue) fn paged_out_amount(&self) -> Amount {
        if !self.has_paged_out() {
            return Amount::default();
        }
        let paged_out = self.warm_slots().filter(|slot| slot.is_paged_out());
        paged_out.fold(self.cold_amount(), |sum, slot| sum + self.amount_of(slot))
    }

    fn amount_of(&self, slot: &Slot) -> Amount {
        let amounts = self.amounts_by_state(&slot.positions());
        amounts.ready + amounts.outstanding + amounts.dead + amounts.delayed
    }
}
