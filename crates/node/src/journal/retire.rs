//! The window: group commits whose records are still needed, and how the oldest are made superfluous. What outlives
//! its record is written into chunks with a checkpoint of its queue, in the batch that retires the record.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use foldhash::HashSet;
use leveret_engine::QueueId;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::checkpoint::{Checkpoint, ChunkBytes, ChunkLocation};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::{
    Batch, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, RecordPart, Slot, StoreError,
};

use super::Journal;
use super::relocate::Relocation;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::queues::QueueCell;

/// Bytes of records in the window. What is consumed before as much was published after it is written once and
/// never again; a start after a crash reads it. Fits the store's write buffers.
const WINDOW_BYTES: u64 = 64 * 1024 * 1024;

/// Which part of the window is retired in one group, 4 MiB: a group that rewrites more keeps its publishers waiting. After as
/// many bytes it is looked whether the oldest records can go before the window is full, and at most twice as many are
/// rewritten for that.
pub(super) const STEP: u64 = 16;

/// The records that are not retired, oldest first.
pub(super) struct Window {
    pub(super) records: VecDeque<Record>,
    pub(super) bytes: u64,
    /// How many bytes it may have.
    pub(super) limit: u64,
    /// How many it had after the last look at what is left of the oldest.
    checked_at: u64,
    /// Its size at the last search for logs to relocate, plus the logs that were found.
    pub(super) searched_at: u64,
    /// Whether the newest checkpoints left no chunk in a record: consumers keep up, or messages are too small for that.
    pub(super) leaves_none: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            records: VecDeque::new(),
            bytes: 0,
            limit: WINDOW_BYTES,
            checked_at: 0,
            searched_at: 0,
            leaves_none: true,
        }
    }
}

pub(super) struct Record {
    gcn: Gcn,
    pub(super) bytes: u64,
    /// The queues with ops in it.
    pub(super) queues: Box<[Ops]>,
}

/// The ops of a queue in a record.
#[derive(Clone)]
pub(crate) struct Ops {
    pub(super) cell: Arc<QueueCell>,
    /// Which life of the queue's place they belong to.
    pub(super) generation: u64,
    /// The last one.
    pub(super) last: OpIndex,
    /// What was written until then that is no op.
    pub(super) notes: u64,
    pub(super) relocation: Relocation,
}

impl Ops {
    /// Whether nothing needs them any more.
    pub(super) fn is_retired(&self) -> bool {
        let place = &self.cell.journal;
        // Without a slot nothing was written: its messages were consumed before their group was sealed.
        place.slot().is_none()
            || self.relocation == Relocation::Done
            || place.is_deleted()
            || place.generation() != self.generation
            || (place.retired() >= self.last && place.has_retired_notes(self.notes))
    }
}

impl Record {
    /// Whether nothing is left of what its ops put into their queues.
    fn is_settled(&self) -> bool {
        self.all(|queue, op| queue.needs_no_chunks(op))
    }

    /// Whether each of its queues has more than `bytes` before what comes now: all of that is going to be written again.
    fn is_waiting_behind(&self, bytes: u64) -> bool {
        self.all(|queue, op| queue.counts().ready_bytes > bytes || queue.needs_no_chunks(op))
    }

    fn all(&self, holds: impl Fn(&Queue, OpIndex) -> bool) -> bool {
        let mut queues = self.queues.iter();
        queues.all(|ops| ops.is_retired() || holds(&ops.cell.queue.lock(), ops.last))
    }
}

/// A checkpoint that is in a batch.
pub(crate) struct WrittenCheckpoint {
    pub(super) cell: Arc<QueueCell>,
    pub(super) number: u64,
}

impl Window {
    pub(super) fn add(&mut self, gcn: Gcn, bytes: u64, queues: impl IntoIterator<Item = Ops>) {
        self.bytes += bytes;
        let queues = queues.into_iter().collect();
        self.records.push_back(Record { gcn, bytes, queues });
    }

    /// How many bytes of records it has at most, about.
    pub(super) fn bytes_max(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(usize::MAX)
    }

    /// What is to be checkpointed so that the oldest records can go: queues and the last of their ops there.
    fn oldest(&mut self) -> Vec<Ops> {
        let step = self.limit / STEP;
        let full = self.bytes > self.limit;
        if !full && self.bytes < self.checked_at + step {
            return Vec::new();
        }
        self.checked_at = self.bytes;
        let mut must = if full { (self.bytes - self.limit).max(step) } else { 0 };
        let (mut left, mut may) = (self.bytes, 2 * step);
        last_ops(self.records.iter().take_while(|record| {
            left = left.saturating_sub(record.bytes);
            if must > 0 {
                must = must.saturating_sub(record.bytes);
                true
            } else if left < step {
                false
            } else if record.is_settled() {
                true
            } else {
                let long = may > 0 && record.is_waiting_behind(self.limit);
                may = may.saturating_sub(record.bytes);
                long
            }
        }))
    }

    /// Forgets the oldest records as far as nobody needs them; the last one of these.
    fn retire(&mut self) -> Option<Gcn> {
        let mut upto = None;
        while let Some(record) = self.records.front()
            && record.queues.iter().all(Ops::is_retired)
        {
            upto = Some(record.gcn);
            self.bytes -= record.bytes;
            self.records.pop_front();
        }
        self.checked_at = self.checked_at.min(self.bytes);
        if upto.is_some() {
            self.searched_at = self.searched_at.min(self.bytes);
        }
        upto
    }
}

/// The queues of some records, oldest first, and the last of their ops there.
fn last_ops<'a>(records: impl Iterator<Item = &'a Record>) -> Vec<Ops> {
    let mut last: IdMap<QueueId, Ops> = IdMap::default();
    for ops in records.flat_map(|record| &record.queues) {
        last.insert(ops.cell.id, ops.clone());
    }
    last.into_values().collect()
}

impl Node {
    /// Keeps records in the log until they have so many bytes together, instead of 64 MiB. A smaller window makes a
    /// start after a crash quicker and writes more messages twice.
    pub fn set_window(&self, bytes: u64) {
        self.journal.window.lock().limit = bytes;
    }

    /// To be called about ten times a second: looks at what the queues hold in memory. Beyond `limit` bytes the next group frees what is too much, and while
    /// that goes on and is not enough, publishers rest.
    pub fn limit_memory(&self, limit: usize) {
        let (mut used, mut garbage) = (0, 0);
        // By their addresses: what several queues have takes memory once.
        let mut bodies = HashSet::default();
        for cell in self.queues.all() {
            let queue = cell.queue.lock();
            let large = queue.shared_bodies().filter(|body| body.len() >= COUNTED_ONCE);
            let again = large.filter(|body| !bodies.insert(body.as_ptr())).map(Bytes::len);
            used += queue.memory() - again.sum::<usize>();
            garbage += queue.n_obsolete_chunks();
        }
        if garbage > 0
            && self.journal.n_checks.fetch_add(1, Ordering::Relaxed) >= SWEEP_EVERY_CHECKS
        {
            self.journal.n_checks.store(0, Ordering::Relaxed);
            self.journal.request_sweep();
        }
        let excess = used.saturating_sub(limit);
        let freed = self.journal.freed.swap(0, Ordering::Relaxed);
        // What is being written beside the groups is going to free some, however long it takes.
        let goes_on = freed > 0 || self.journal.writing_checkpoints.load(Ordering::Acquire);
        self.journal.memory_pressure.store(goes_on && excess > limit / 2, Ordering::Relaxed);
        if excess > 0 {
            // A little more than needed, so that the next message does not ask again.
            self.journal.request_paging(excess + limit / 8);
        }
    }

    /// Adds the checkpoints that it is time for, and retires what they make superfluous.
    pub(super) fn add_due_checkpoints(
        &self,
        batch: &mut Batch,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Vec<WrittenCheckpoint>, StoreError> {
        let journal = &self.journal;
        let mut written = Vec::new();
        journal.checkpoints_wanted.store(false, Ordering::Release);
        self.release_pending(batch, &mut written);
        self.page_out(batch, &mut written, slot)?;
        if journal.sweep.swap(false, Ordering::Relaxed) {
            self.remove_garbage(batch, &mut written);
        }
        self.take_snapshots(batch, &mut written);
        let mut window = journal.window.lock();
        for ops in window.oldest() {
            if ops.is_retired() {
                continue;
            }
            let (upto, cell) = (ops.last, &ops.cell);
            self.add_checkpoint(batch, &mut written, cell, |queue| Some(queue.checkpoint(upto)));
        }
        batch.retire_upto = window.retire();
        self.relocate_pinned(&mut window);
        if !written.is_empty() {
            let stays = |chunk: &ChunkPut| matches!(chunk.data, ChunkData::InRecord(_));
            window.leaves_none = !batch.chunks.iter().any(stays);
        }
        Ok(written)
    }

    /// Removes the chunks that queues do not need any more, although nothing else is written of them.
    fn remove_garbage(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        for cell in self.queues.all() {
            self.add_checkpoint(batch, written, &cell, |queue| {
                (queue.n_obsolete_chunks() > 0).then(|| queue.checkpoint(OpIndex(0)))
            });
        }
    }

    /// Frees memory, if it was asked for: the queues that hold the most are written out first.
    fn page_out(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let mut wanted = self.journal.take_paging();
        if wanted == 0 {
            return Ok(());
        }
        let sized = |cell: Arc<QueueCell>| {
            let memory = cell.queue.lock().memory();
            (memory, cell)
        };
        let mut cells: Vec<_> = self.queues.all().into_iter().map(sized).collect();
        cells.sort_unstable_by_key(|(memory, _)| std::cmp::Reverse(*memory));
        for (memory, cell) in cells {
            if wanted == 0 || memory < PAGED_MIN {
                break;
            }
            if cell.journal.slot().is_none() {
                let own = slot()?;
                cell.journal.set_slot(own);
                // Even if nothing can leave: what is written of the queue later is found by this.
                batch.checkpoints.push((own, super::recovery::head(cell.id)));
            }
            let mut freed = 0;
            self.add_checkpoint(batch, written, &cell, |queue| {
                let paged = queue.page_out(wanted);
                freed = paged.freed + paged.leaving;
                paged.checkpoint
            });
            wanted = wanted.saturating_sub(freed);
            self.journal.freed.fetch_add(freed, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Bytes that one group frees at most: it is written as a whole, and publishers wait for it.
const PAGED_MAX: usize = 16 * 1024 * 1024;

/// Looks at memory after which chunks that nothing needs are removed: seconds, since removing them one by one costs a
/// checkpoint each time.
const SWEEP_EVERY_CHECKS: usize = 50;

/// Bodies from this size count once however many queues have them. To look for smaller ones takes too long.
const COUNTED_ONCE: usize = 64 * 1024;

/// Queues smaller than this are not worth a chunk.
const PAGED_MIN: usize = 256 * 1024;

/// Adds a checkpoint to a batch, with `state` before what it says.
pub(super) fn put(
    batch: &mut Batch,
    slot: Slot,
    cell: &Arc<QueueCell>,
    mut state: Vec<u8>,
    checkpoint: Checkpoint,
) -> WrittenCheckpoint {
    state.extend_from_slice(&checkpoint.state);
    batch.checkpoints.push((slot, state));
    batch.chunks.extend(checkpoint.chunks.into_iter().map(|chunk| ChunkPut {
        slot,
        priority: chunk.first.level(),
        first_seq: chunk.first.index(),
        index: ChunkIndex {
            n: chunk.meta.n,
            end_seq: chunk.meta.end,
            bytes: chunk.meta.bytes,
            min_expiry: chunk.meta.min_expiry,
            first_at: chunk.meta.first_at,
            flags: chunk.meta.flags,
        },
        data: match chunk.data {
            ChunkBytes::New(data) => data.into(),
            ChunkBytes::InRecord(place) => in_record(place),
        },
    }));
    batch.dropped_chunks.extend(checkpoint.dropped.into_iter().map(|id| chunk_key(slot, id)));
    cell.journal.note_retired(checkpoint.retires);
    WrittenCheckpoint { cell: Arc::clone(cell), number: checkpoint.number }
}

fn in_record(ChunkLocation { gcn, at, len, bodies }: ChunkLocation) -> ChunkData {
    let part = |at, len| RecordPart { gcn: Gcn(gcn), at, len };
    match bodies {
        None => ChunkData::InRecord(part(at, len)),
        Some((bodies_at, bytes)) => ChunkData::Joined(part(at, len), part(bodies_at, bytes)),
    }
}

/// A chunk as the store names it.
pub(super) fn chunk_key(
    slot: Slot,
    id: leveret_engine::queue::storage::checkpoint::ChunkId,
) -> ChunkKey {
    ChunkKey { slot, priority: id.first.level(), first_seq: id.first.index(), gcn: Gcn(id.gcn) }
}

impl Journal {
    /// Asks for so many bytes of memory to be freed with the next group.
    pub(crate) fn request_paging(&self, bytes: usize) {
        self.paging.store(bytes, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        super::wake(waker);
    }

    /// Asks for what nothing needs to be removed with the next group.
    fn request_sweep(&self) {
        self.sweep.store(true, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        super::wake(waker);
    }

    /// Whether a group is wanted although no queue has anything to write.
    pub(super) fn wants_group(&self) -> bool {
        self.paging.load(Ordering::Relaxed) > 0
            || self.sweep.load(Ordering::Relaxed)
            || self.checkpoints_wanted.load(Ordering::Acquire)
    }

    /// What this group is to free; the groups behind it free the rest.
    fn take_paging(&self) -> usize {
        let less = |wanted: usize| Some(wanted.saturating_sub(PAGED_MAX));
        let wanted = self.paging.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        wanted.unwrap_or_default().min(PAGED_MAX)
    }
}
