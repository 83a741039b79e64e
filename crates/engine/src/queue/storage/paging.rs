//! Pages blocks out to disk and back in. Blocks furthest from delivery are evicted first, and
//! chunks near the head are read ahead.
//!
//! *Invariant:* messages that are assigned to a consumer and not yet taken are in memory.

use super::checkpoint::{Checkpoint, ChunkId};
use super::level::Finished;
use super::ops::DropReason;
use crate::block::Block;
use crate::queue::{Effects, Queue, QueueOp, positions, seq_range};
use crate::settings::DeadLetterStrategy;
use crate::time::Timestamp;
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// The number of chunks after the head that are loaded before they are needed.
pub(in crate::queue) const READ_AHEAD: usize = 3;

/// The body bytes at the head beyond which nothing is read ahead, so that a queue of very large
/// messages loads one at a time.
const READ_AHEAD_BYTES: u64 = 4 << 20;

/// A queue's checkpoint and paging state.
#[derive(Debug, Default)]
pub(in crate::queue) struct DiskState {
    /// The number of checkpoints so far.
    pub(in crate::queue) checkpoints: u64,
    /// The number of chunks loaded so far.
    pub(in crate::queue) reads: u64,
    /// The first positions of the chunks being written, by checkpoint number.
    pub(super) writing: Vec<(u64, Vec<crate::ids::Seq>)>,
    /// The bytes of the last checkpoint's state that its per-message entries do not explain.
    pub(super) range_bytes: u64,
    /// The sweeps of obsolete chunks that were skipped since the last checkpoint.
    pub(super) n_sweeps_skipped: u32,
    /// Settled messages to dead-letter in this order, once the first is loaded: (priority,
    /// positions, reason).
    pub(in crate::queue) waiting: VecDeque<(u8, Range<u64>, DropReason)>,
}

/// The result of [`Queue::page_out`].
#[derive(Debug, Default)]
pub struct PagedOut {
    /// Bytes of memory freed immediately.
    pub freed: usize,
    /// Bytes of memory that will be freed once pending chunks are stored.
    pub leaving: usize,
    /// The checkpoint that must be written before those bytes are freed.
    pub checkpoint: Option<Checkpoint>,
}

/// Assigned positions, with their priority.
type Assigned = Vec<(u8, Range<u64>)>;

impl Queue {
    /// Frees about `bytes` bytes of memory, or as much as possible, starting at the tail. Unflushed
    /// blocks are evicted after the returned checkpoint is written; the rules of
    /// [`Queue::checkpoint`] apply to it. They stay until they outweigh
    /// [its cost](Queue::checkpoint_cost).
    pub fn page_out(&mut self, wanted: usize) -> PagedOut {
        let cost = usize::try_from(self.checkpoint_cost()).unwrap_or(usize::MAX);
        let may_flush = cost == 0 || self.unflushed_memory() >= cost;
        let bytes = if may_flush { wanted.max(cost) } else { wanted };
        let mut out = PagedOut::default();
        let mut to_flush = BTreeSet::new();
        let mut planned = 0;
        let assigned = self.assigned();
        let ahead: &[usize] =
            if self.consumers.is_some() { &[READ_AHEAD + 1, 1] } else { &[READ_AHEAD + 1, 1, 0] };
        for ahead in ahead {
            let left = bytes.saturating_sub(out.freed + out.leaving + planned);
            for (at, first) in self.eviction_candidates(&assigned, *ahead, left, may_flush) {
                if to_flush.contains(&(at, first)) {
                    continue;
                }
                match self.evict(at, first) {
                    Some((freed, true)) => out.freed += freed,
                    Some((leaving, false)) => out.leaving += leaving,
                    None => {
                        planned += self.levels[at].slot(first).map_or(0, |slot| slot.memory());
                        to_flush.insert((at, first));
                    }
                }
            }
        }
        if !to_flush.is_empty() {
            out.leaving += planned;
            out.checkpoint = Some(self.flush_and_evict(&to_flush));
        }
        if let Some(parked) = &mut self.parked {
            out.freed += parked.shrink_by(wanted.saturating_sub(out.freed + out.leaving));
        }
        out
    }

    /// Returns the memory of the blocks that are in no chunk, in bytes.
    fn unflushed_memory(&self) -> usize {
        let slots = self.levels.iter().flat_map(|level| level.slots());
        slots.filter(|slot| slot.can_flush()).map(|slot| slot.memory()).sum()
    }

    fn flush_and_evict(&mut self, to_flush: &BTreeSet<(usize, u64)>) -> Checkpoint {
        let priorities: Vec<u8> = self.levels.iter().map(|level| level.priority).collect();
        let wanted: BTreeSet<(u8, u64)> =
            to_flush.iter().map(|(at, first)| (priorities[*at], *first)).collect();
        let checkpoint =
            self.checkpoint_of(|priority, slot| wanted.contains(&(priority, slot.first())));
        for chunk in &checkpoint.chunks {
            if let Some(at) = self.level_index(chunk.first.level()) {
                self.evict(at, chunk.first.index());
            }
        }
        checkpoint
    }

    /// Returns evictable in-memory slots totalling about `bytes`, those needed last first. In a
    /// long queue most blocks are already paged out, and the resident ones are at the tail.
    fn eviction_candidates(
        &self,
        assigned: &Assigned,
        ahead: usize,
        bytes: usize,
        may_flush: bool,
    ) -> Vec<(usize, u64)> {
        let near = self.near_head(ahead);
        let (mut all, mut found) = (Vec::new(), 0);
        let slots = self.levels.iter().enumerate().rev();
        let slots = slots.flat_map(|(at, level)| level.slots().rev().map(move |slot| (at, slot)));
        // Stream readers are usually near the end, so a stream evicts its oldest blocks first.
        let mut slots: Box<dyn Iterator<Item = _>> = match self.levels.first() {
            Some(level) if self.is_stream() => Box::new(level.slots().map(|slot| (0, slot))),
            _ => Box::new(slots),
        };
        for (at, slot) in slots.by_ref().filter(|(_, slot)| slot.block.is_some()) {
            if found >= bytes {
                return all;
            }
            let leaving = slot.chunk_ref.as_ref().is_some_and(|chunk_ref| chunk_ref.leaving);
            let key = (at, slot.first());
            let is_kept = leaving || (!may_flush && slot.can_flush());
            if !is_kept && !near.contains(&key) && !self.is_assigned(key, assigned) {
                found += slot.memory();
                all.push(key);
            }
        }
        all
    }

    /// Returns the next `n` slots to be delivered from. A stream has `n` per reader. A quorum queue
    /// has `n` per priority, because messages expire at the head of each. Message groups add `n`
    /// at the end of their look-ahead.
    fn near_head(&self, n: usize) -> Vec<(usize, u64)> {
        if self.is_stream() {
            return self.near_readers(n);
        }
        let n_heads = if self.settings.quorum_consumers { self.levels.len() } else { 1 };
        let heads = self.levels.iter().enumerate();
        let heads = heads.filter_map(|(at, level)| Some((at, level.ready_head()?)));
        let heads = heads.take(n_heads).map(|(at, head)| (at, head.start));
        let slots = heads.chain(self.group_scan_position()).flat_map(|(at, position)| {
            let slots = self.levels[at].slots_from(position);
            slots.take(n).map(move |slot| (at, slot.first()))
        });
        slots.collect()
    }

    /// Returns the ranges that are assigned and not yet taken.
    pub(in crate::queue) fn assigned(&self) -> Vec<(u8, Range<u64>)> {
        let all = self.consumers.iter().flat_map(|consumers| consumers.iter());
        let assigned = all.flat_map(|(consumer, _)| consumer.assigned.iter());
        assigned.map(|assigned| (assigned.first.level(), positions(*assigned))).collect()
    }

    fn is_assigned(&self, (at, first): (usize, u64), assigned: &Assigned) -> bool {
        let level = &self.levels[at];
        let end = level.slot(first).map_or(first, |slot| slot.end());
        assigned.iter().any(|(priority, range)| {
            *priority == level.priority && range.start < end && range.end > first
        })
    }

    /// Whether the slot must stay in memory.
    pub(super) fn is_pinned(&self, at: usize, first: u64, assigned: &Assigned) -> bool {
        let head = usize::from(self.consumers.is_some());
        self.near_head(head).contains(&(at, first)) || self.is_assigned((at, first), assigned)
    }

    /// Evicts a block, now or once its chunk is stored, and switches its byte counts to estimates.
    /// Returns the bytes that this frees and whether the block is already evicted.
    pub(in crate::queue) fn evict(&mut self, at: usize, first: u64) -> Option<(usize, bool)> {
        let range = self.levels[at].slot(first)?.positions();
        let before = self.levels[at].amounts_by_state(&range);
        let gone = self.levels[at].evict(first);
        self.recount(at, &range, before);
        gone
    }

    /// Adjusts the queue's totals after the byte counts of a range switched between exact and
    /// estimated.
    fn recount(&mut self, at: usize, range: &Range<u64>, before: Finished) {
        let after = self.levels[at].amounts_by_state(range);
        // Outstanding messages are unacknowledged, or else assigned and so in memory with an
        // unchanged count.
        self.ready = self.ready + after.ready - before.ready;
        self.unacked = self.unacked + after.outstanding - before.outstanding;
        if let Some(parked) = &mut self.parked {
            parked.dead = parked.dead + after.dead - before.dead;
            parked.delayed = parked.delayed + after.delayed - before.delayed;
        }
    }

    /// Requests the block at `position` and the read-ahead after it.
    pub(in crate::queue) fn load_from(&mut self, at: usize, position: u64, fx: &mut Effects) {
        let mut bytes = 0;
        let slots = self.levels[at].slots_from(position).take(READ_AHEAD);
        let ahead = slots.take_while(|slot| {
            bytes += slot.amount(&slot.positions()).bytes;
            bytes < READ_AHEAD_BYTES
        });
        let n = 1 + ahead.count();
        self.levels[at].request_chunks(position, n, &mut fx.loads);
    }

    /// Requests the paged-out blocks near the head, or at the end of the groups' look-ahead.
    pub(in crate::queue) fn read_ahead(&mut self, fx: &mut Effects) {
        let heads = self.levels.iter().enumerate();
        let head = heads.filter_map(|(at, level)| Some((at, level.ready_head()?.start))).next();
        let head = self.group_scan_position().or(head);
        if let Some((at, position)) = head.filter(|(at, _)| self.levels[*at].has_paged_out()) {
            self.load_from(at, position, fx);
        }
    }

    /// Requests all paged-out blocks from the first ready message on.
    pub fn load_ready(&mut self, fx: &mut Effects) {
        for level in &mut self.levels {
            if let Some(head) = level.ready_head() {
                level.request_chunks(head.start, usize::MAX, &mut fx.loads);
            }
        }
    }

    /// Returns a copy of the ready messages that are in memory, in order.
    #[must_use]
    pub fn ready_messages(&self) -> Block {
        let mut all = Block::new();
        for level in &self.levels {
            for piece in level.ready_ranges().flat_map(|range| level.pieces(range)) {
                all.append_from(piece.block, piece.records());
            }
        }
        all
    }

    /// Whether the next message is paged out. A `basic.get` that finds nothing should be retried
    /// after [`Self::chunk_loaded`].
    #[must_use]
    pub fn is_loading(&self) -> bool {
        if let Some(is_loading) = self.is_loading_groups() {
            return is_loading;
        }
        let head = self.levels.iter().find_map(|level| Some((level, level.visible_head()?)));
        head.is_some_and(|(level, head)| level.needs_load(head.start))
    }

    /// Returns the in-memory bodies that are held by reference. Other queues may share them.
    pub fn shared_bodies(&self) -> impl Iterator<Item = &Bytes> {
        let slots = self.levels.iter().flat_map(|level| level.slots());
        slots.filter_map(|slot| slot.block.as_deref()).flat_map(|block| block.shared_bodies())
    }

    /// Returns the memory of the resident blocks in bytes, which is the most that paging can free.
    #[must_use]
    pub fn block_memory(&self) -> usize {
        let slots = self.levels.iter().flat_map(|level| level.slots());
        let blocks: usize = slots.filter_map(|slot| slot.block.as_deref()).map(Block::memory).sum();
        blocks + self.parked.as_ref().map_or(0, |parked| parked.memory())
    }

    /// Returns the number of paged-out messages and their estimated body bytes.
    #[must_use]
    pub fn paged_out(&self) -> (u64, u64) {
        let paged_out = self.levels.iter().map(|level| level.paged_out_amount());
        paged_out.fold((0, 0), |(n, bytes), paged_out| (n + paged_out.n, bytes + paged_out.bytes))
    }

    /// Accepts a chunk requested through [`Effects::loads`]; `data` is `None` if it could not be
    /// read.
    ///
    /// Returns `false` if the chunk is unreadable or corrupt, in which case a leader drops its live
    /// messages as lost. A chunk that is no longer awaited is ignored.
    pub fn chunk_loaded(
        &mut self,
        id: ChunkId,
        data: Option<&Bytes>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let at = self.level_index(id.first.level());
        let Some((at, range)) =
            at.and_then(|at| Some((at, self.levels[at].waits_for(id)?.positions())))
        else {
            // Its messages have left meanwhile, so nothing else restarts the work that waited.
            self.resume_after_load(now, fx);
            return true;
        };
        if data.is_some_and(|data| self.read_due_ahead(at, &range, data)) {
            self.disk.get_or_insert_default().reads += 1;
            self.park_undelayed(now, fx);
            self.send_dead_letters(fx);
            return true;
        }
        let before = self.levels[at].amounts_by_state(&range);
        let first = id.first.index();
        let here = data.is_some_and(|data| self.levels[at].load(first, data).is_ok());
        if here {
            self.disk.get_or_insert_default().reads += 1;
            self.recount(at, &range, before);
        } else if self.replica.is_leader {
            self.lose(at, range.clone(), fx);
        } else if let Some(slot) = self.levels[at].slot_mut(first) {
            slot.abandon_load();
        }
        if !self.replica.is_leader {
            return here;
        }
        self.shorten_retries(at, &range, fx);
        self.resume_after_load(now, fx);
        self.limit_read_letters(id.first, data.map_or(0, Bytes::len));
        here
    }

    /// Continues a leader's work that stops at a paged-out block.
    fn resume_after_load(&mut self, now: Timestamp, fx: &mut Effects) {
        if self.replica.is_leader {
            self.park_undelayed(now, fx);
            self.discard_waiting(fx);
            self.send_dead_letters(fx);
            self.drop_excess(fx);
            self.expire(now, fx);
            self.assign(now, fx);
        }
    }

    /// Drops the live messages of an unreadable chunk.
    fn lose(&mut self, at: usize, range: Range<u64>, fx: &mut Effects) {
        let mut parts = Vec::new();
        self.levels[at].live_parts(range, &mut parts);
        for part in parts {
            self.discard(at, part, DropReason::Lost, fx);
        }
    }

    /// Loads outstanding messages if they are paged out, and discards them once they and all that
    /// wait before them can be dead-lettered.
    fn discard_later(
        &mut self,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        self.levels[at].request_chunks(range.start, 1, &mut fx.loads);
        let disk = self.disk.get_or_insert_default();
        disk.waiting.push_back((self.levels[at].priority, range, reason));
    }

    /// Discards the waiting messages up to the first that is paged out, and requests that one.
    fn discard_waiting(&mut self, fx: &mut Effects) {
        while let Some((priority, range, reason)) =
            self.disk.as_mut().and_then(|disk| disk.waiting.pop_front())
        {
            let Some(at) = self.level_index(priority) else { continue };
            for (part, here) in self.waiting_parts(at, range.clone()) {
                if !self.is_dead_lettered(reason) || self.parks_dead_letters() {
                    // The settings have changed, and the content is no longer needed.
                    self.discard(at, part, reason, fx);
                } else if here {
                    self.discard_now(at, part, reason, fx);
                } else {
                    self.levels[at].request_chunks(part.start, 1, &mut fx.loads);
                    let rest = (priority, part.start..range.end, reason);
                    return self.disk.get_or_insert_default().waiting.push_front(rest);
                }
            }
        }
    }

    /// Returns the parts of a waiting range that are still outstanding, each with whether it is in
    /// memory.
    fn waiting_parts(&self, at: usize, range: Range<u64>) -> Vec<(Range<u64>, bool)> {
        let (mut outstanding, mut parts) = (Vec::new(), Vec::new());
        self.levels[at].outstanding_parts(range, &mut outstanding);
        outstanding.into_iter().for_each(|it| self.levels[at].parts_by_presence(it, &mut parts));
        parts
    }

    /// Emits dead letters for the waiting messages that are in memory, because the queue is being
    /// deleted. Returns their number.
    pub(in crate::queue) fn flush_waiting(&self, fx: &mut Effects) -> u64 {
        let mut n = 0;
        for (priority, range, reason) in self.disk.iter().flat_map(|disk| &disk.waiting) {
            let at = self.level_index(*priority).filter(|_| self.is_dead_lettered(*reason));
            let Some(at) = at else { continue };
            for (part, _) in self.waiting_parts(at, range.clone()).into_iter().filter(|it| it.1) {
                n += part.end - part.start;
                self.dead_letter(at, part, *reason, fx);
            }
        }
        n
    }

    /// Removes messages without an ack, and dead-letters them if configured. Paged-out messages are
    /// loaded first if their content is needed, and later rejects wait behind them.
    pub(in crate::queue) fn discard(
        &mut self,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        // Only settled messages can wait. Ready ones would be delivered meanwhile.
        let is_behind = |queue: &Self| {
            matches!(reason, DropReason::Rejected | DropReason::DeliveryLimit)
                && queue.disk.as_ref().is_some_and(|disk| !disk.waiting.is_empty())
        };
        if !self.is_dead_lettered(reason) {
            self.discard_now(at, range, reason, fx);
        } else if self.parks_dead_letters() {
            self.park_dead(at, range, reason, fx);
        } else if self.levels[at].has_paged_out() || is_behind(self) {
            let mut parts = Vec::new();
            self.levels[at].parts_by_presence(range, &mut parts);
            for (part, here) in parts {
                if here && !is_behind(self) {
                    self.discard_now(at, part, reason, fx);
                } else {
                    self.discard_later(at, part, reason, fx);
                }
            }
        } else {
            self.discard_now(at, range, reason, fx);
        }
    }

    fn discard_now(&mut self, at: usize, range: Range<u64>, reason: DropReason, fx: &mut Effects) {
        self.count_deaths(range.end - range.start, reason, fx);
        if !self.is_dead_lettered(reason) {
            self.report_drop_op(reason, range.end - range.start, fx);
        }
        self.dead_letter(at, range.clone(), reason, fx);
        let range = seq_range(self.levels[at].priority, &range);
        self.emit(QueueOp::Drop { range, reason }, fx);
    }

    /// Whether dead letters are parked until their targets confirm them. Besides on request, a
    /// replicated queue always parks them, because the removal here could be replicated before the
    /// arrival at the target. So does a throttled queue, and one whose earlier dead letters are
    /// not sent yet, which must not be overtaken.
    pub(in crate::queue) fn parks_dead_letters(&self) -> bool {
        self.replica.is_replicated
            || self.replica.always_parks_dead_letters
            || self.settings.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce
            || self.is_throttled()
            || self.parked.as_ref().is_some_and(|parked| parked.has_unsent_dead_letters())
    }

    /// Whether messages that leave for this reason are dead-lettered.
    pub(in crate::queue) fn is_dead_lettered(&self, reason: DropReason) -> bool {
        self.settings.dead_letter.is_some() && reason.death().is_some()
    }
}
