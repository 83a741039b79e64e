//! Decides which queues get a checkpoint in a group commit: to retire old commit records, to free
//! memory, to remove or rewrite chunks, or for a snapshot.
//!
//! Messages that outlive their commit record are written into chunks with a checkpoint of their
//! queue, in the batch that retires the record.

use std::sync::Arc;

use leveret_cluster::limits::Limits;
use leveret_engine::Queue;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::{Batch, ChunkData, ChunkPut, Slot, StoreError};
use parking_lot::{Mutex, MutexGuard};

use super::encode::WrittenCheckpoint;
use super::format::head;
use super::pending::{PendingCheckpoints, copied_bytes};
use super::queue_memory::QueueMemory;
use super::reclaim::Reclaimer;
use super::relocate::LogRelocator;
use super::window::Window;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, QueueCell, ReplicaDriver};

/// The steps of paging that a replica takes at once while memory is overrun. It misses several
/// groups whenever its checkpoint waits for followers.
const REPLICA_STEPS: usize = 8;

/// A queue with fewer bytes of resident blocks is short. Its chunks would be small, so short queues
/// are paged out only while together they use more than half of the memory limit.
const SHORT_BELOW: usize = 256 * 1024;

/// The most bytes of live messages that are written again to free records on a nearly full disk.
const EXHAUSTED_REWRITE_BYTES_MAX: usize = 256 * 1024;

/// Adds checkpoints to group commits and retires the commit records that they cover.
pub(crate) struct Checkpointer {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    pending: Arc<PendingCheckpoints>,
    relocator: Arc<LogRelocator>,
    reclaimer: Reclaimer,
    /// The store's writer locks it once per group, and the reclaimer once per step.
    window: Arc<Mutex<Window>>,
    memory: Arc<QueueMemory>,
}

impl Checkpointer {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        pending: &Arc<PendingCheckpoints>,
        relocator: &Arc<LogRelocator>,
        window: &Arc<Mutex<Window>>,
        memory: &Arc<QueueMemory>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            pending: Arc::clone(pending),
            relocator: Arc::clone(relocator),
            reclaimer: Reclaimer::new(state, pending),
            window: Arc::clone(window),
            memory: Arc::clone(memory),
        })
    }

    /// Sets the size of the window; the default is 64 MiB. A smaller window speeds up recovery, but
    /// more messages are written twice.
    pub(crate) fn set_window(&self, bytes: u64) {
        self.window.lock().limit = bytes;
    }

    /// Returns the sizes of the commit records in the window, oldest first.
    #[cfg(test)]
    pub(crate) fn record_sizes(&self) -> Vec<u64> {
        self.window.lock().records.iter().map(|record| record.bytes).collect()
    }

    /// Returns the size of the window's step, in bytes.
    #[cfg(test)]
    pub(crate) fn window_step(&self) -> u64 {
        self.window.lock().step()
    }

    /// Looks for disk space that settled messages hold.
    pub(crate) fn survey_disk(&self) {
        self.reclaimer.survey(&self.window);
    }

    /// Takes a step towards freeing that space, and returns whether more steps are needed.
    pub(crate) fn reclaim_disk(&self) -> bool {
        self.reclaimer.step(&self.window)
    }

    /// Adds the due checkpoints to a batch, and retires the records that they make obsolete.
    pub(super) fn add_due_checkpoints(
        &self,
        batch: &mut Batch,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Vec<WrittenCheckpoint>, StoreError> {
        let journal = self.state.journal();
        let mut written = Vec::new();
        journal.clear_checkpoint_request();
        if !self.pending.release_step(batch, &mut written) {
            // New checkpoints would keep the remaining ones waiting.
            journal.request_checkpoints();
            return Ok(written);
        }
        self.replace_damaged_chunks(batch, &mut written);
        self.reclaimer.rewrite_chunks(batch, &mut written);
        self.flush_converted(batch, &mut written, slot)?;
        self.page_out(batch, &mut written, slot)?;
        if journal.take_sweep() {
            self.remove_garbage(batch, &mut written);
            self.window.lock().reconsider();
        }
        self.take_snapshots(batch, &mut written);
        let mut window = self.window.lock();
        let mut oldest = window.oldest(self.memory.is_member_short_of_memory());
        // Retiring live messages writes them again before their records are freed. Meanwhile the
        // little space that is left bounds the window's growth.
        if self.state.letter_throttle().is_disk_exhausted() {
            let resident = oldest.iter().map(|ops| ops.cell.queue.lock().log().block_memory());
            if resident.sum::<usize>() > EXHAUSTED_REWRITE_BYTES_MAX {
                oldest.clear();
            }
        }
        let mut copied = 0;
        for ops in oldest.into_iter().chain(window.take_early_step()) {
            if ops.is_retired() {
                continue;
            }
            // The store copies small chunks several times, and a wide fan-out has many of them.
            if copied >= journal.step_bytes() && window.is_over_limit() {
                journal.request_checkpoints();
                break;
            }
            self.pending.add_checkpoint(batch, &mut written, &ops.cell, |queue, bodies| {
                let checkpoint = queue.log_mut().checkpoint_detached(ops.last, bodies);
                copied += copied_bytes(&checkpoint);
                Some(checkpoint)
            });
        }
        batch.retire_upto = window.retire();
        self.relocator.relocate_pinned(&mut window);
        if !written.is_empty() {
            let is_in_record = |chunk: &ChunkPut| matches!(chunk.data, ChunkData::InRecord(_));
            window.skips_record_parts = !batch.chunks.iter().any(is_in_record);
        }
        Ok(written)
    }

    /// Writes the restored messages of damaged chunks to new ones. The repair repeats its request
    /// for a queue that is skipped.
    fn replace_damaged_chunks(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let tasks = self.executor.store_tasks();
        for cell in tasks.take_replacements() {
            if self.pending.contains(&cell) || self.state.letter_throttle().is_disk_exhausted() {
                tasks.retry_replacement(&cell);
                continue;
            }
            self.pending.add_checkpoint(batch, written, &cell, |queue, _| {
                let mut guard = cell.replica.lock();
                if guard.as_ref().is_some_and(|driver| driver.receives_snapshot()) {
                    return None;
                }
                let checkpoint = queue.log_mut().replace_damaged_chunks();
                if let Some(outgoing) = guard.as_mut().and_then(|driver| driver.outgoing()) {
                    outgoing.replacement_created(checkpoint.number);
                }
                Some(checkpoint)
            });
        }
    }

    /// Checkpoints the queues with obsolete chunks, so that idle queues also release their disk
    /// space.
    fn remove_garbage(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        for cell in self.state.queues().all() {
            self.pending.add_checkpoint(batch, written, &cell, |queue, _| {
                queue.log_mut().joins_sweep().then(|| queue.log_mut().sweep())
            });
        }
    }

    /// Writes the messages that have become persistent after their publish.
    fn flush_converted(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let flushes = self.executor.store_tasks().flushes();
        for cell in flushes.due() {
            ensure_slot(&cell, batch, slot)?;
            self.pending.add_checkpoint(batch, written, &cell, |queue, bodies| {
                let checkpoint = queue.log_mut().checkpoint_detached(OpIndex(u64::MAX), bodies);
                flushes.note_built(cell.id, checkpoint.number);
                Some(checkpoint)
            });
        }
        Ok(())
    }

    /// Serves a paging request: from delivered blocks, then from the queues with the most memory.
    fn page_out(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let mut bytes = self.state.journal().take_paging();
        if bytes > 0 {
            bytes = bytes.saturating_sub(self.evict_delivered(bytes));
        }
        if bytes == 0 {
            return Ok(());
        }
        // Each queue reports a shared body as freed. All of them page out about the same ones.
        let sharing = self.memory.sharing();
        let mut wanted = bytes.saturating_mul(sharing);
        let mut copied = 0;
        let cells = self.paging_candidates();
        let short = cells.iter().map(|(memory, _)| *memory).filter(|memory| *memory < SHORT_BELOW);
        let spared = if self.memory.are_chunks_awaited() { 0 } else { self.memory.limit() / 2 };
        let mut short_excess = short.sum::<usize>().saturating_sub(spared);
        for (memory, cell) in cells {
            let is_short = memory < SHORT_BELOW;
            if wanted == 0 || (is_short && short_excess == 0) {
                break;
            }
            if sharing > 1 && copied >= self.state.journal().step_bytes() {
                return Ok(());
            }
            ensure_slot(&cell, batch, slot)?;
            let is_overrun =
                cell.replica.is_present() && self.state.journal().pressure().is_overrun();
            let step = wanted.min(bytes) * if is_overrun { REPLICA_STEPS } else { 1 };
            let mut freed = self.evict_without_checkpoint(&cell, step);
            self.pending.add_checkpoint(batch, written, &cell, |queue, bodies| {
                let paged = queue.page_out_detached(step.saturating_sub(freed), bodies);
                freed += paged.freed + paged.leaving;
                copied += paged.checkpoint.as_ref().map_or(0, copied_bytes);
                copied += bodies.iter().flatten().map(|body| body.len()).sum::<usize>();
                paged.checkpoint
            });
            wanted = wanted.saturating_sub(freed);
            if is_short {
                short_excess = short_excess.saturating_sub(freed);
            }
            self.memory.note_freed(freed.div_ceil(sharing));
        }
        if wanted > 0 {
            self.state.journal().cancel_paging();
        }
        Ok(())
    }

    /// Returns the queues that may be paged out, each with the memory of its blocks, largest first.
    /// The smallest are left out, while they and the spared short queues fit half of the budget.
    fn paging_candidates(&self) -> Vec<(usize, Arc<QueueCell>)> {
        let sized = |cell: Arc<QueueCell>| {
            let memory = cell.queue.lock().log().block_memory();
            (memory > 0).then_some((memory, cell))
        };
        let mut cells: Vec<_> = self.state.queues().all().into_iter().filter_map(sized).collect();
        cells.sort_unstable_by_key(|(memory, _)| std::cmp::Reverse(*memory));
        let mut room = self.state.memory().limits().total.saturating_sub(self.memory.limit()) / 2;
        while let Some((memory, _)) =
            cells.pop_if(|(memory, _)| *memory < Limits::get().paged_bytes_min && *memory <= room)
        {
            room -= memory;
        }
        cells
    }

    /// Frees the blocks that were read from disk and delivered, and returns the bytes. Each is a
    /// queue's own copy, while a newer block may share its bodies with other queues, and then frees
    /// nothing until all of those have written it.
    fn evict_delivered(&self, wanted: usize) -> usize {
        let mut freed = 0;
        for cell in &self.state.queues().all() {
            if freed >= wanted {
                break;
            }
            freed += self.evict(cell, |queue| queue.evict_delivered(wanted - freed));
        }
        self.memory.note_freed(freed);
        freed
    }

    /// Frees the stored blocks of a queue that is unavailable, or that cannot page out because its
    /// last checkpoint is pending. Returns the bytes.
    fn evict_without_checkpoint(&self, cell: &Arc<QueueCell>, wanted: usize) -> usize {
        let is_pending = self.pending.contains(cell);
        self.evict(cell, |queue| {
            let is_unavailable = queue.is_leader() && !queue.is_delivery_enabled();
            if is_pending || is_unavailable { queue.evict_stored(wanted) } else { 0 }
        })
    }

    /// Lets `free` drop blocks of a queue whose replica allows that. Returns its result, in bytes.
    fn evict(&self, cell: &Arc<QueueCell>, free: impl FnOnce(&mut Queue) -> usize) -> usize {
        let mut queue = cell.queue.lock();
        if !cell.replica.may_checkpoint() {
            return 0;
        }
        let freed = free(&mut queue);
        if freed > 0 {
            self.state.queues().usage().note_changed(cell);
        }
        freed
    }

    /// Creates the checkpoints that incoming and outgoing snapshots wait for.
    fn take_snapshots(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let tasks = self.executor.store_tasks();
        for cell in tasks.take_checkpoint_requests() {
            self.pending.add_checkpoint(batch, written, &cell, |queue, bodies| {
                let mut guard = cell.replica.lock();
                let driver = guard.as_mut().filter(|driver| driver.wants_snapshot())?;
                let checkpoint = queue.log_mut().checkpoint_detached(OpIndex(u64::MAX), bodies);
                driver.snapshot_created(checkpoint.number, queue);
                Some(checkpoint)
            });
            // A rebuild requests the checkpoint again when it ends.
            let _queue = cell.queue.lock();
            let is_due =
                |driver: &ReplicaDriver| driver.wants_snapshot() && !driver.is_rebuilding();
            if !cell.journal.is_deleted() && cell.replica.lock().as_deref().is_some_and(is_due) {
                tasks.retry_checkpoint(&cell);
            }
        }
    }

    /// Locks the window of commit records.
    pub(super) fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }
}

/// Gives a queue that has written nothing yet its slot.
fn ensure_slot(
    cell: &QueueCell,
    batch: &mut Batch,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<(), StoreError> {
    if cell.journal.slot().is_none() {
        let new_slot = slot()?;
        cell.journal.set_slot(new_slot);
        // Even without a later checkpoint, recovery needs this to map the slot to its queue.
        batch.checkpoints.push((new_slot, head(cell.id)));
    }
    Ok(())
}
