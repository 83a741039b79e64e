//! The memory check: measures the queues, requests paging, and sets how much publishers and reads
//! from disk may add until the next check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use foldhash::HashSet;
use leveret_cluster::limits::Limits;
use leveret_frontend::memory::{Charge, MemoryUse, UNCOUNTED_BYTES_MAX};
use leveret_frontend::objects::SCHEDULED_BYTES;
use parking_lot::Mutex;

use super::pending::PendingCheckpoints;
use super::window::Window;
use crate::state::{NodeState, PressureReading, QueueCell, Service, Usage, count_visits};

/// The number of memory checks between sweeps of obsolete chunks, at most 5 s. Sweeps are batched
/// because each costs a checkpoint.
const SWEEP_EVERY_CHECKS: usize = 50;

/// The number of memory checks between visits of all logs while they hold too much, at most 1 s.
const TRIM_EVERY_CHECKS: usize = 10;

/// The memory checks for which publishers wait while paging waits for followers, at least 2 s. A
/// queue without a majority must not hold them up for good.
const FRUITLESS_CHECKS_MAX: usize = 100;

/// The bytes of small chunks that may be read between two memory checks even if the queues fill the
/// budget and paging frees nothing. Only consumers can free that memory then.
const READ_ALLOWANCE_MIN: usize = 256 * 1024;

/// The divisor of the memory budget that gives those bytes while other uses fill it.
const READ_SHARE: usize = 4;

/// The divisor of the memory budget that gives what the queues may keep while it is exhausted.
const RESTING_SHARE: usize = 4;

/// The memory of an unacknowledged message whose neighbours in its queue went to other consumers.
/// While those could exceed half of the queues' limit, consumers get runs instead.
const INTERLEAVED_BYTES: usize = 128;

/// Holds the memory of all queues to a limit.
pub(crate) struct QueueMemory {
    state: Arc<NodeState>,
    pending: Arc<PendingCheckpoints>,
    window: Arc<Mutex<Window>>,
    /// The queues' part of the budget, besides their large bodies.
    charge: Mutex<Charge>,
    /// The limit of the last memory check, in bytes.
    limit: AtomicUsize,
    /// See [`Self::sharing`].
    sharing: AtomicUsize,
    /// Bytes of memory that were freed, or are being freed, since the last memory check.
    freed: AtomicUsize,
    /// Memory checks since the last one that requested a sweep.
    n_checks: AtomicUsize,
    /// Memory checks that found a member's budget exhausted, and its logs larger than the window.
    n_short_checks: AtomicUsize,
    /// Memory checks since paging last freed anything.
    n_fruitless_checks: AtomicUsize,
    /// The bytes that the last memory check has found, if it has requested paging, and otherwise 0.
    tried_bytes: AtomicUsize,
    /// Whether the last memory check has found too many interleaved messages.
    assigns_in_runs: AtomicBool,
}

impl QueueMemory {
    pub(super) fn new(
        state: &Arc<NodeState>,
        pending: &Arc<PendingCheckpoints>,
        window: &Arc<Mutex<Window>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            pending: Arc::clone(pending),
            window: Arc::clone(window),
            charge: Mutex::new(state.memory().charge(MemoryUse::Queued, 0)),
            limit: AtomicUsize::default(),
            sharing: AtomicUsize::new(1),
            freed: AtomicUsize::default(),
            n_checks: AtomicUsize::default(),
            n_short_checks: AtomicUsize::default(),
            n_fruitless_checks: AtomicUsize::default(),
            tried_bytes: AtomicUsize::default(),
            assigns_in_runs: AtomicBool::default(),
        })
    }

    /// Returns the limit of the last check, in bytes.
    pub(super) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns in how many queues a byte was on average at the last check. So many have to page a
    /// large body out before its memory is free.
    pub(super) fn sharing(&self) -> usize {
        self.sharing.load(Ordering::Relaxed)
    }

    /// Records bytes that paging has freed or is freeing.
    pub(super) fn note_freed(&self, bytes: usize) {
        self.freed.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Checks the memory of all queues; call it about ten times per second. It visits only the
    /// queues that have changed.
    ///
    /// Above `limit` bytes it requests paging, and it throttles publishers while paging makes
    /// progress but falls behind. It also schedules sweeps of obsolete chunks and, on a full disk,
    /// the retirement of settled records.
    pub(crate) fn check(&self, limit: usize) {
        let usage = self.measure(limit);
        let Usage { small_bytes, large_bytes, n_obsolete_chunks: garbage, n_interleaved, .. } =
            usage;
        let used = usage.memory_bytes();
        self.charge.lock().resize(small_bytes);
        self.assigns_in_runs
            .store(n_interleaved > limit / 2 / INTERLEAVED_BYTES, Ordering::Relaxed);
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
        journal.loads().set_allowance(self.read_allowance(used).max(freed / 2));
        let target =
            if budget.is_short() { limit.min(limits.total / RESTING_SHARE) } else { limit };
        // Waiting cannot free what paging has tried in vain, so the alarm is the bound for that.
        let tried = self.tried_bytes.swap(if used > target { used } else { 0 }, Ordering::Relaxed);
        let stuck = if is_paging { 0 } else { tried.min(used) };
        let pageable = used - stuck;
        // Stuck bytes still fill the queues' limit, and leave only the margin above it.
        let stuck_above_limit = stuck.saturating_sub(large_bytes + limit);
        // Large messages have waited for their room, but the copies of small ones have not.
        let small = (used - large_bytes).saturating_sub(stuck_above_limit);
        let left = |max: usize, used: usize| i64::try_from(max).unwrap_or(i64::MAX) - used as i64;
        let room = left(limits.total + limits.largest_without_turn(), pageable)
            .min(left(short_from, small));
        journal.set_pressure(PressureReading { is_behind: is_paging && excess > limit / 2, room });
        let credit = self.state.memory_credit();
        if room >= 0 && (!budget.is_exhausted() || self.is_at_rest(large_bytes.min(pageable))) {
            credit.grant();
        }
        credit.wake();
        let chunks = if self.are_chunks_awaited() { budget.used_for(MemoryUse::Reads) } else { 0 };
        let held = used.max(chunks);
        if held > target {
            // Free a little extra, so that the next message does not trigger paging again.
            journal.request_paging(held - target + target / 8);
        }
    }

    /// Returns whether a reservation waits while the chunks that were read hold much of the budget.
    /// Any queue may be the cause: one large body keeps its whole chunk, even as a dead letter.
    pub(super) fn are_chunks_awaited(&self) -> bool {
        let budget = self.state.memory();
        budget.has_waiters() && budget.exceeds_share(MemoryUse::Reads, READ_SHARE)
    }

    /// Returns the room for small chunks beside `queued` bytes and the budget's other uses.
    fn read_allowance(&self, queued: usize) -> usize {
        let budget = self.state.memory();
        let total = budget.limits().total;
        let unused = total.saturating_sub(budget.used()).max(total / READ_SHARE);
        let least = READ_ALLOWANCE_MIN.min(total / READ_SHARE / 4).max(1);
        total.saturating_sub(queued).min(unused).max(least)
    }

    /// Returns whether checkpoints and paging have caught up, with `queued` bytes of large bodies
    /// left. What else fills the budget may itself be waiting for a grant.
    fn is_at_rest(&self, queued: usize) -> bool {
        let budget = self.state.memory();
        let resting = self.window.lock().bytes_max() + budget.limits().total / RESTING_SHARE;
        let pinned = budget.pinned_log_bytes();
        budget.used_for(MemoryUse::Logs).saturating_sub(pinned) + queued <= resting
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

    pub(super) fn is_member_short_of_memory(&self) -> bool {
        self.state.memory().is_exhausted() && self.state.peers().membership().is_some()
    }

    /// Starts whatever frees a member's budget without a further publish.
    fn free_replication_memory(&self) {
        // Replication logs hold their messages until a group retires the window's oldest records.
        if self.window.lock().is_over_limit() {
            self.state.journal().request_checkpoints();
        }
        if self.state.memory().used_for(MemoryUse::Logs) > self.window.lock().bytes_max()
            && self.n_short_checks.fetch_add(1, Ordering::Relaxed).is_multiple_of(TRIM_EVERY_CHECKS)
        {
            self.trim_logs();
        }
    }

    fn trim_logs(&self) {
        let peers = self.state.peers();
        let mut pinned = 0;
        for cell in self.state.queues().all().iter().filter(|cell| cell.replica.is_present()) {
            let is_available = peers.service(cell.id) == Service::Full;
            let _queue = cell.queue.lock();
            if let Some(driver) = cell.replica.lock().as_mut() {
                driver.drop_retained_entries(0);
                if !is_available {
                    pinned += driver.replica().map_or(0, |replica| replica.log().op_bytes());
                }
            }
        }
        self.state.memory().set_pinned_log_bytes(pinned);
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
        // Large bodies are identified by address, so that each counts once.
        let mut bodies = HashSet::default();
        let mut repeated_bytes = 0;
        let objects = self.state.objects();
        let measure = |id| {
            let Some(cell) = queues.get(id).or_else(|| queues.closing(id)) else {
                objects.forget_stored(id);
                return (id, Usage::default());
            };
            let mut queue = cell.queue.lock();
            queue.log_mut().set_memory_limits(limit, Limits::get().letter_bytes_min);
            queue.assign_in_runs(self.assigns_in_runs.load(Ordering::Relaxed));
            let mut small_bytes = queue.log().block_memory();
            let index_bytes = queue.memory() - small_bytes;
            // The states and the index of sessions, or the references of a stream, which paging
            // cannot free.
            let mut stored =
                if queue.requires_session() { index_bytes } else { queue.log().reference_memory() };
            let mut large_bytes = 0;
            let mut has_shared = false;
            for body in queue.log().shared_bodies().filter(|it| it.len() > UNCOUNTED_BYTES_MAX) {
                has_shared = true;
                small_bytes -= body.len();
                if bodies.insert(body.as_ptr()) {
                    large_bytes += body.len();
                } else {
                    repeated_bytes += body.len();
                }
            }
            cell.is_measured.store(true, Ordering::Relaxed);
            if has_shared {
                // Its share depends on the other queues.
                queues.usage().note_changed(&cell);
            }
            let counts = queue.counts();
            let takes_turns = counts.consumers > 1 && !queue.is_stream();
            let usage = Usage {
                n_interleaved: if takes_turns { counts.unacked as usize } else { 0 },
                small_bytes,
                large_bytes,
                index_bytes,
                n_obsolete_chunks: queue.log().n_obsolete_chunks(),
            };
            let vhost = Arc::clone(queue.vhost());
            let n_scheduled = queue.log().n_scheduled() as usize;
            let is_stream = queue.is_stream();
            drop(queue);
            // The delayed messages of other queues are not scheduled ones.
            if n_scheduled > 0 && self.schedules_messages(&cell) {
                stored += n_scheduled * SCHEDULED_BYTES;
            }
            objects.set_stored(id, &vhost, stored);
            if is_stream {
                let room = objects.reference_room(id, &self.state.topology().read());
                cell.queue.lock().log_mut().set_reference_room(stored < room);
            }
            (id, usage)
        };
        let total = queues.usage().update(due.into_iter().map(measure).collect());
        objects.end_measurement();
        let bytes = total.memory_bytes().max(1);
        self.sharing.store(1 + (repeated_bytes + bytes / 2) / bytes, Ordering::Relaxed);
        total
    }

    /// Returns whether a queue is a Service Bus entity. The caller must not hold its lock.
    fn schedules_messages(&self, cell: &QueueCell) -> bool {
        let topology = self.state.topology().read();
        topology.queue_by_id(cell.id).is_some_and(|meta| meta.numbers_messages())
    }
}
