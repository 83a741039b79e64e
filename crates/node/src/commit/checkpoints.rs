//! Decides which queues get a checkpoint in a group commit: to retire old commit records, to free
//! memory, to remove or rewrite chunks, or for a snapshot.
//!
//! Messages that outlive their commit record are written into chunks with a checkpoint of their
//! queue, in the batch that retires the record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use foldhash::HashSet;
use leveret_cluster::limits::Limits;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_frontend::memory::MemoryUse;
use leveret_frontend::objects::SCHEDULED_BYTES;
use leveret_store::{Batch, ChunkData, ChunkPut, Slot, StoreError};
use parking_lot::{Mutex, MutexGuard};

use super::encode::WrittenCheckpoint;
use super::format::head;
use super::pending::PendingCheckpoints;
use super::reclaim::Reclaimer;
use super::relocate::LogRelocator;
use super::window::Window;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, PressureReading, QueueCell, ReplicaDriver, Usage, count_visits};

/// The number of memory checks between sweeps of obsolete chunks, at most 5 s. Sweeps are batched
/// because each costs a checkpoint.
const SWEEP_EVERY_CHECKS: usize = 50;

/// The memory checks for which publishers wait while paging waits for followers, at least 2 s. A
/// queue without a majority must not hold them up for good.
const FRUITLESS_CHECKS_MAX: usize = 100;

/// The steps of paging that a replica takes at once while memory is overrun. It misses several
/// groups whenever its checkpoint waits for followers.
const REPLICA_STEPS: usize = 8;

/// The size from which a body shared by several queues counts once. Tracking smaller ones is too
/// slow.
const SHARED_BODY_MIN: usize = 64 * 1024;

/// A queue with fewer bytes of resident blocks is short. Its chunks would be small, so short queues
/// are paged out only while together they use more than half of the memory limit.
const SHORT_BELOW: usize = 256 * 1024;

/// The bytes of small chunks that may be read between two memory checks even if the queues fill the
/// budget and paging frees nothing. Only consumers can free that memory then.
const READ_ALLOWANCE_MIN: usize = 256 * 1024;

/// How many times its limit the window may hold while the disk has no space for chunks.
const EXHAUSTED_WINDOW_FACTOR: u64 = 2;

/// Adds checkpoints to group commits and retires the commit records that they cover.
pub(crate) struct Checkpointer {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    pending: Arc<PendingCheckpoints>,
    relocator: Arc<LogRelocator>,
    reclaimer: Reclaimer,
    /// The store's writer locks it once per group, and the reclaimer once per step.
    window: Mutex<Window>,
    /// The limit of the last memory check, in bytes.
    limit: AtomicUsize,
    /// Bytes of memory that were freed, or are being freed, since the last memory check.
    freed: AtomicUsize,
    /// Memory checks since the last one that requested a sweep.
    n_checks: AtomicUsize,
    /// Memory checks that found a member's budget exhausted.
    n_short_checks: AtomicUsize,
    /// Memory checks since paging last freed anything.
    n_fruitless_checks: AtomicUsize,
    /// Whether the last memory check has found too much, and so has requested paging.
    had_excess: AtomicBool,
}

impl Checkpointer {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        pending: &Arc<PendingCheckpoints>,
        relocator: &Arc<LogRelocator>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            pending: Arc::clone(pending),
            relocator: Arc::clone(relocator),
            reclaimer: Reclaimer::new(state, pending),
            window: Mutex::default(),
            limit: AtomicUsize::default(),
            freed: AtomicUsize::default(),
            n_checks: AtomicUsize::default(),
            n_short_checks: AtomicUsize::default(),
            n_fruitless_checks: AtomicUsize::default(),
            had_excess: AtomicBool::default(),
        })
    }

    /// Sets the size of the window; the default is 64 MiB. A smaller window speeds up recovery, but
    /// more messages are written twice.
    pub(crate) fn set_window(&self, bytes: u64) {
        self.window.lock().limit = bytes;
    }

    /// Checks the memory of all queues; call it about ten times per second. It visits only the
    /// queues that have changed.
    ///
    /// Above `limit` bytes it requests paging, and it throttles publishers while paging makes
    /// progress but falls behind. It also schedules sweeps of obsolete chunks and, on a full disk,
    /// the retirement of settled records.
    pub(crate) fn limit_memory(&self, limit: usize) {
        let Usage { memory_bytes: used, n_obsolete_chunks: garbage } = self.measure(limit);
        if garbage > 0 && self.n_checks.fetch_add(1, Ordering::Relaxed) >= SWEEP_EVERY_CHECKS {
            self.n_checks.store(0, Ordering::Relaxed);
            self.state.journal().request_sweep();
        }
        let excess = used.saturating_sub(limit);
        let freed = self.freed.swap(0, Ordering::Relaxed);
        let journal = self.state.journal();
        // The reclaimer pauses on a full disk, where consumers and purges must still free records.
        if self.state.letter_throttle().is_disk_exhausted()
            && self.window.lock().plan_settled_retirement()
        {
            journal.request_checkpoints();
        }
        if self.is_member_short_of_memory() {
            self.free_replication_memory();
        }
        // Waiting for the store's writer counts as progress, however long it takes.
        let is_paging = self.has_freed_or_awaits_followers(freed)
            || journal.is_writing_checkpoints()
            || journal.has_paging_request()
            || self.state.shortage().expects_relief();
        let budget = self.state.memory();
        let limits = budget.limits();
        let short_from = limit.midpoint(limits.total);
        self.state.shortage().note_check(used > short_from);
        let room = limits.total.saturating_sub(used);
        journal.loads().set_allowance(room.max(freed / 2).max(READ_ALLOWANCE_MIN));
        // Large messages have waited for their room, but the copies of small ones have not.
        let large = budget.used_for(MemoryUse::Messages) + budget.used_for(MemoryUse::Reads);
        // If paging frees nothing, waiting cannot help, and the alarm is the bound.
        let was_tried = self.had_excess.swap(excess > 0, Ordering::Relaxed);
        let pageable = if is_paging || !was_tried { used } else { 0 };
        let left = |max: usize, used: usize| i64::try_from(max).unwrap_or(i64::MAX) - used as i64;
        let room = left(limits.total + limits.largest_without_turn(), pageable)
            .min(left(short_from, pageable.saturating_sub(large)));
        journal.set_pressure(PressureReading { is_behind: is_paging && excess > limit / 2, room });
        if room >= 0 {
            self.state.memory_grants().send_due(self.state.peers());
        }
        // Neither uploads nor the next huge message must wait for memory that idle queues hold.
        let is_awaited = budget.is_exhausted() || budget.has_huge();
        let limit = if is_awaited { limit.min(limits.total / 4) } else { limit };
        let excess = used.saturating_sub(limit);
        if excess > 0 {
            // Free a little extra, so that the next message does not trigger paging again.
            journal.request_paging(excess + limit / 8);
        }
    }

    /// Returns whether paging has freed memory, or has lately and now waits for a checkpoint's ops
    /// to be committed.
    fn has_freed_or_awaits_followers(&self, freed: usize) -> bool {
        if freed > 0 {
            self.n_fruitless_checks.store(0, Ordering::Relaxed);
            return true;
        }
        self.n_fruitless_checks.fetch_add(1, Ordering::Relaxed) < FRUITLESS_CHECKS_MAX
            && !self.pending.is_empty()
    }

    fn is_member_short_of_memory(&self) -> bool {
        self.state.memory().is_exhausted() && self.state.peers().membership().is_some()
    }

    /// Starts whatever frees a member's budget without a further publish.
    fn free_replication_memory(&self) {
        let (journal, window) = (self.state.journal(), self.window.lock());
        let (window_bytes, is_over_limit) = (window.bytes, window.is_over_limit());
        drop(window);
        // Replication logs hold their messages until a group retires the window's oldest records.
        if is_over_limit {
            journal.request_checkpoints();
        }
        if !journal.is_congested() && window_bytes <= self.state.memory().limits().total as u64 / 2
        {
            self.state.memory_grants().send_all_if_waiting(self.state.peers());
        }
        if self.n_short_checks.fetch_add(1, Ordering::Relaxed).is_multiple_of(SWEEP_EVERY_CHECKS) {
            for cell in self.state.queues().all().iter().filter(|cell| cell.replica.is_present()) {
                let _queue = cell.queue.lock();
                if let Some(driver) = cell.replica.lock().as_mut() {
                    driver.repeat_compaction();
                }
            }
        }
    }

    /// Returns the sizes of the commit records in the window, oldest first.
    #[cfg(test)]
    pub(crate) fn record_sizes(&self) -> Vec<u64> {
        self.window.lock().records.iter().map(|record| record.bytes).collect()
    }

    /// Measures the queues that have changed, or all of them if `limit` has, and returns the total.
    fn measure(&self, limit: usize) -> Usage {
        let queues = self.state.queues();
        let is_new_limit = self.limit.swap(limit, Ordering::Relaxed) != limit;
        let changed = queues.usage().take_changed();
        let is_all_due = is_new_limit || changed.is_none();
        let mut due = changed.unwrap_or_default();
        if is_all_due {
            due.extend(queues.all().iter().map(|cell| cell.id));
        }
        count_visits(due.len());
        // Shared bodies are identified by address, so that each counts once.
        let mut bodies = HashSet::default();
        let objects = self.state.objects();
        let measure = |id| {
            let Some(cell) = queues.get(id) else {
                objects.forget_stored(id);
                return (id, Usage::default());
            };
            let mut queue = cell.queue.lock();
            queue.set_memory_limits(limit, Limits::get().letter_bytes_min);
            let (mut memory_bytes, mut has_shared) = (queue.memory(), false);
            // The states and the index of sessions, or the references of a stream, which paging
            // cannot free.
            let mut stored = if queue.requires_session() {
                memory_bytes.saturating_sub(queue.block_memory())
            } else {
                queue.reference_memory()
            };
            for body in queue.shared_bodies().filter(|body| body.len() >= SHARED_BODY_MIN) {
                has_shared = true;
                memory_bytes -= if bodies.insert(body.as_ptr()) { 0 } else { body.len() };
            }
            cell.is_measured.store(true, Ordering::Relaxed);
            if has_shared {
                // Its share depends on the other queues.
                queues.usage().note_changed(&cell);
            }
            let usage = Usage { memory_bytes, n_obsolete_chunks: queue.n_obsolete_chunks() };
            let vhost = Arc::clone(queue.vhost());
            let (n_scheduled, is_stream) = (queue.n_scheduled() as usize, queue.is_stream());
            drop(queue);
            // The delayed messages of other queues are not scheduled ones.
            if n_scheduled > 0 && self.schedules_messages(&cell) {
                stored += n_scheduled * SCHEDULED_BYTES;
            }
            objects.set_stored(id, &vhost, stored);
            if is_stream {
                let room = objects.reference_room(id, &self.state.topology().read());
                cell.queue.lock().set_reference_room(stored < room);
            }
            (id, usage)
        };
        let total = queues.usage().update(due.into_iter().map(measure).collect());
        objects.end_measurement();
        total
    }

    /// Returns whether a queue is a Service Bus entity. The caller must not hold its lock.
    fn schedules_messages(&self, cell: &QueueCell) -> bool {
        let topology = self.state.topology().read();
        topology.queue_by_id(cell.id).is_some_and(|meta| meta.numbers_messages())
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
        self.pending.release_pending(batch, &mut written);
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
        // Retiring live messages writes them again before their records are freed.
        let waits = self.state.letter_throttle().is_disk_exhausted()
            && window.bytes <= window.limit.saturating_mul(EXHAUSTED_WINDOW_FACTOR);
        let oldest =
            if waits { Vec::new() } else { window.oldest(self.is_member_short_of_memory()) };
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
            let n_chunks = batch.chunks.len();
            let (upto, cell) = (ops.last, &ops.cell);
            self.pending.add_checkpoint(batch, &mut written, cell, |queue, bodies| {
                Some(queue.checkpoint_detached(upto, bodies))
            });
            copied += batch.chunks[n_chunks..].iter().map(copied_bytes).sum::<usize>();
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
                let checkpoint = queue.replace_damaged_chunks();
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
                queue.joins_sweep().then(|| queue.checkpoint(OpIndex(0)))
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
                let checkpoint = queue.checkpoint_detached(OpIndex(u64::MAX), bodies);
                flushes.note_built(cell.id, checkpoint.number);
                Some(checkpoint)
            });
        }
        Ok(())
    }

    /// Serves a paging request, starting with the queues that use the most memory.
    fn page_out(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let mut wanted = self.state.journal().take_paging();
        if wanted == 0 {
            return Ok(());
        }
        let sized = |cell: Arc<QueueCell>| {
            let memory = cell.queue.lock().block_memory();
            (memory >= Limits::get().paged_bytes_min).then_some((memory, cell))
        };
        let mut cells: Vec<_> = self.state.queues().all().into_iter().filter_map(sized).collect();
        let short = cells.iter().map(|(memory, _)| *memory).filter(|memory| *memory < SHORT_BELOW);
        let mut short_excess =
            short.sum::<usize>().saturating_sub(self.limit.load(Ordering::Relaxed) / 2);
        cells.sort_unstable_by_key(|(memory, _)| std::cmp::Reverse(*memory));
        for (memory, cell) in cells {
            let is_short = memory < SHORT_BELOW;
            if wanted == 0 || (is_short && short_excess == 0) {
                break;
            }
            ensure_slot(&cell, batch, slot)?;
            let is_overrun =
                cell.replica.is_present() && self.state.journal().pressure().is_overrun();
            let step = if is_overrun { wanted * REPLICA_STEPS } else { wanted };
            let mut freed = 0;
            self.pending.add_checkpoint(batch, written, &cell, |queue, bodies| {
                let paged = queue.page_out_detached(step, bodies);
                freed = paged.freed + paged.leaving;
                paged.checkpoint
            });
            wanted = wanted.saturating_sub(freed);
            if is_short {
                short_excess = short_excess.saturating_sub(freed);
            }
            self.freed.fetch_add(freed, Ordering::Relaxed);
        }
        if wanted > 0 {
            self.state.journal().cancel_paging();
        }
        Ok(())
    }

    /// Creates the checkpoints that incoming and outgoing snapshots wait for.
    fn take_snapshots(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let tasks = self.executor.store_tasks();
        for cell in tasks.take_checkpoint_requests() {
            self.pending.add_checkpoint(batch, written, &cell, |queue, bodies| {
                let mut guard = cell.replica.lock();
                let driver = guard.as_mut().filter(|driver| driver.wants_snapshot())?;
                let checkpoint = queue.checkpoint_detached(OpIndex(u64::MAX), bodies);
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

fn copied_bytes(chunk: &ChunkPut) -> usize {
    match &chunk.data {
        ChunkData::Bytes(bytes) => bytes.len(),
        ChunkData::InRecord(_) | ChunkData::Joined(..) => 0,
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
