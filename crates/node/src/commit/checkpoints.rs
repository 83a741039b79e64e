//! Decides which queues get a checkpoint in a group commit: to retire old commit records, to free
//! memory, to remove obsolete chunks, or for a snapshot.
//!
//! Messages that outlive their commit record are written into chunks with a checkpoint of their
//! queue, in the batch that retires the record.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use foldhash::HashSet;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::{Batch, ChunkData, ChunkPut, Slot, StoreError};

use super::encode::WrittenCheckpoint;
use super::format::head;
use crate::node::Node;
use crate::state::QueueCell;

/// Looks at memory after which chunks that nothing needs are removed: seconds, since removing them one by one costs a
/// checkpoint each time.
const SWEEP_EVERY_CHECKS: usize = 50;

/// Bodies from this size count once however many queues have them. To look for smaller ones takes too long.
const COUNTED_ONCE: usize = 64 * 1024;

/// Queues smaller than this are not worth a chunk.
const PAGED_MIN: usize = 256 * 1024;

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
                batch.checkpoints.push((own, head(cell.id)));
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

    /// Makes the checkpoints that are wanted for copies.
    pub(crate) fn take_snapshots(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let cells = self.replicas.snapshots.lock().clone();
        for cell in cells.into_values() {
            self.add_checkpoint(batch, written, &cell, |queue| {
                let mut place = cell.replica.lock();
                let driver = place.as_mut().filter(|driver| driver.wants_snapshot())?;
                let checkpoint = queue.checkpoint(OpIndex(u64::MAX));
                driver.snapshot_made(checkpoint.number, queue);
                Some(checkpoint)
            });
        }
    }
}
