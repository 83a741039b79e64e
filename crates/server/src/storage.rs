//! The data directory and the message store's threads.
//!
//! One thread writes group commits, and a second one helps under load. A short-lived thread writes
//! the chunks that a group commit produced. Reader threads load chunks back into memory. A
//! reclaimer has the node release settled messages, and a collector frees their files. In a
//! cluster, a scrubber reads the replicas' chunks to find corruption. The threads
//! contain no broker rules: the node decides what is written and what follows from it.
//!
//! With two writers, the next groups are written while an fsync is in progress:
//!
//! ```text
//! one writer:       │ write 1 │ sync 1            │ sync 2 and 3      │ sync 4 ...
//! the other writer:           │ write 2 │ write 3 │ write 4 │ write 5 │ ...
//! ```

pub(crate) mod backup;
pub(crate) mod budget;
pub mod data_dir;
pub(crate) mod disk_sizes;
pub(crate) mod key_files;
pub(crate) mod objects;
pub(crate) mod payloads;
pub(crate) mod private;
pub(crate) mod reserve;
mod set_aside;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use leveret_cluster::RaftConsensus;
use leveret_cluster::transport::send_frames_after;
use leveret_config::Config;
use leveret_node::{Node, SealedGroup};
use leveret_store::{Gcn, MessageStore, RocksStore, failpoint};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::{error, warn};

use self::budget::BufferSizes;
use crate::clock::Clock;
use crate::monitor::alarms::Thresholds;
use crate::monitor::resources;
use crate::net::handshake_memory;
use crate::net::listener::memory_wait;

/// The exit code after a disk failure: `EX_IOERR` from sysexits.h, which a supervisor can
/// distinguish from a configuration error.
const DISK_FAILED: i32 = 74;

/// The exit code after a panic in a storage thread: `EX_SOFTWARE`.
const PANICKED: i32 = 70;

/// How long after a group commit the next one may wait if it has only acks. A crash within this
/// time redelivers their messages.
const ACK_DELAY_MAX: Duration = Duration::from_millis(4);

/// The number of chunk reader threads. With two, the disk stays busy while one passes its chunk to
/// the node.
const READERS: usize = 2;

/// How often the collector runs. `COLLECT_BYTES` limits the bytes that it rewrites per run.
const COLLECT_INTERVAL: Duration = Duration::from_secs(5);
const COLLECT_BYTES: u64 = 64 * 1024 * 1024;

/// The pause between two steps of the reclaimer, and between two collector runs that use up
/// [`COLLECT_BYTES`].
const STEP_PAUSE: Duration = Duration::from_millis(100);

/// The interval between surveys for sparse chunks, in milliseconds. It is shorter than
/// [`COLLECT_INTERVAL`], so that each collector run sees the progress of a queue that drains.
const SURVEY_INTERVAL_MS: u64 = 3000;

/// The free disk space below which the reclaimer pauses, because a step writes before it frees.
const RECLAIM_FREE_MIN: u64 = 32 * 1024 * 1024;

/// The time from the start to the first scrub, and from the end of each to the next.
const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(10);
const SCRUB_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The bytes that the scrubber reads per [`STEP_PAUSE`], which is at most 10 MiB/s.
const SCRUB_STEP_BYTES: u64 = 1024 * 1024;

/// The pause between checks of the queues' memory is at least this multiple of a check's duration,
/// which bounds their cost with very many queues.
const PAGING_PAUSE_FACTOR: u32 = 10;

/// The storage threads. Dropping this stops them.
pub(crate) struct Storage {
    store: Arc<RocksStore>,
    stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The state shared by the storage threads.
#[derive(Clone)]
struct Shared {
    node: Arc<Node>,
    store: Arc<RocksStore>,
    data_dir: Arc<Path>,
    clock: Arc<Clock>,
    stopping: Arc<AtomicBool>,
    stages: Arc<Stages>,
}

/// The locks of the write and fsync stages. Groups pass through both in order.
#[derive(Default)]
struct Stages {
    /// Held to seal and write a group. Contains the handle of the latest chunk flush thread.
    write: Mutex<Option<JoinHandle<()>>>,
    /// Held to fsync the written groups and confirm their publishes.
    sync: Mutex<()>,
    /// The groups waiting for an fsync, oldest first, each with whether it wrote any data.
    written: Mutex<Vec<(SealedGroup, bool)>>,
}

impl Storage {
    /// Starts the threads.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub(crate) fn start(
        node: &Arc<Node>,
        store: Arc<RocksStore>,
        data_dir: &Path,
        clock: &Arc<Clock>,
    ) -> std::io::Result<Self> {
        let stopping = Arc::new(AtomicBool::new(false));
        let shared = Shared {
            node: Arc::clone(node),
            store: Arc::clone(&store),
            data_dir: data_dir.into(),
            clock: Arc::clone(clock),
            stopping: Arc::clone(&stopping),
            stages: Arc::default(),
        };
        let first = shared.clone();
        let second = shared.clone();
        let mut threads = vec![
            spawn("store-write", move || first.run_writer())?,
            spawn("store-write-2", move || second.run_second_writer())?,
        ];
        for _ in 0..READERS {
            let reader = shared.clone();
            threads.push(spawn("store-read", move || reader.run_reader())?);
        }
        if node.membership().is_some() {
            let scrubber = shared.clone();
            threads.push(spawn("store-scrub", move || scrubber.run_scrubber())?);
        }
        let reclaimer = shared.clone();
        threads.push(spawn("store-reclaim", move || reclaimer.run_reclaimer())?);
        threads.push(spawn("store-collect", move || shared.run_collector())?);
        Ok(Self { store, stopping, threads })
    }

    /// Waits until all pending writes are durable, stops the threads and returns the last group
    /// commit number.
    pub(crate) fn finish(&mut self) -> Gcn {
        self.stop();
        self.store.sync().unwrap_or_else(|failed| exit_on_failure(&failed))
    }

    fn stop(&mut self) {
        self.stopping.store(true, Ordering::Release);
        // Wake all threads before joining any, because one may be waiting for another.
        self.threads.iter().for_each(|thread| thread.thread().unpark());
        for thread in self.threads.drain(..) {
            // A panic in a storage thread exits the process, so the result is always `Ok`.
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Runs the main writer: commits one group after another and sleeps when there is none.
    fn run_writer(self) {
        let waker = waker();
        let mut defers_acks = false;
        loop {
            let mut guard = self.stages.write.lock();
            let Some(group) = self.next_group(&waker, &mut guard, defers_acks) else { break };
            defers_acks = self.node.defer_acks(true);
            self.commit(group, guard);
        }
        // Updates the durable marker.
        if let Err(failed) = self.store.sync() {
            exit_on_failure(&failed);
        }
    }

    /// Waits for the next group. Returns `None` at shutdown once everything is written.
    #[expect(clippy::disallowed_methods, reason = "the delay needs a finer clock than the node")]
    fn next_group(
        &self,
        waker: &Waker,
        flush_thread: &mut Option<JoinHandle<()>>,
        defers_acks: bool,
    ) -> Option<SealedGroup> {
        let mut acks_due_at = defers_acks.then(|| Instant::now() + ACK_DELAY_MAX);
        loop {
            // Read the flag before sealing, so that no write that preceded it is missed. At
            // shutdown, first finish the other threads' work, which may produce more writes.
            let stopping = self.stopping.load(Ordering::Acquire);
            if stopping {
                _ = flush_thread.take().map(JoinHandle::join);
                self.sync_written(&self.stages.sync.lock());
            }
            if let Err(failed) = self.node.serve_replicas(&*self.store, self.clock.now()) {
                exit_on_failure(&failed);
            }
            let ack_delay = acks_due_at.and_then(|at| at.checked_duration_since(Instant::now()));
            if (stopping || ack_delay.is_none()) && acks_due_at.take().is_some() {
                self.node.defer_acks(false);
            }
            if let Some(group) = self.seal(waker) {
                return Some(group);
            }
            if stopping {
                return None;
            }
            ack_delay.map_or_else(thread::park, thread::park_timeout);
        }
    }

    /// Runs the second writer, which writes large groups that accumulate during an fsync.
    fn run_second_writer(self) {
        let waker = waker();
        while !self.stopping.load(Ordering::Acquire) {
            if !self.node.wants_second_writer(&waker) {
                thread::park();
                continue;
            }
            let guard = self.stages.write.lock();
            // The main writer may have taken the group in the meantime. Checking again registers
            // this thread's waker for the next group, which sealing would not do.
            if self.node.wants_second_writer(&waker)
                && let Some(group) = self.seal(Waker::noop())
            {
                self.commit(group, guard);
            }
        }
    }

    fn seal(&self, waker: &Waker) -> Option<SealedGroup> {
        let group = self.node.seal_detached(waker, &mut || self.store.allocate_slot());
        group.unwrap_or_else(|failed| exit_on_failure(&failed))
    }

    /// Writes a group and fsyncs it. If another thread is in an fsync, that thread syncs this group
    /// next, together with all others written by then.
    fn commit(&self, mut group: SealedGroup, mut guard: MutexGuard<'_, Option<JoinHandle<()>>>) {
        for replica in group
            .quarantined_replicas(&*self.store)
            .unwrap_or_else(|failed| exit_on_failure(&failed))
        {
            set_aside::save(&self.data_dir, replica)
                .unwrap_or_else(|failed| exit_on_failure(&failed));
        }
        if let Some(slots) = group.split_new_slots() {
            self.store.write(slots).unwrap_or_else(|failed| exit_on_failure(&failed));
        }
        let chunks = self.node.split_checkpoints(&mut group);
        let mut rest = group.split_after_record();
        let is_written = self.write_group(&mut group);
        if let Some(rest) = &mut rest {
            self.write_group(rest);
        }
        if let Some(chunks) = chunks {
            *guard = Some(self.clone().spawn_flush(chunks));
        }
        let parts = [group].into_iter().chain(rest);
        self.stages.written.lock().extend(parts.map(|part| (part, is_written)));
        drop(guard);
        // Check again after releasing the sync lock: a thread that failed to take it relies on this
        // one.
        while !self.stages.written.lock().is_empty()
            && let Some(guard) = self.stages.sync.try_lock()
        {
            self.sync_written(&guard);
        }
    }

    /// Fsyncs all written groups and confirms their publishes.
    fn sync_written(&self, _guard: &MutexGuard<'_, ()>) {
        let groups = std::mem::take(&mut *self.stages.written.lock());
        let is_any_written = groups.iter().any(|(_, is_written)| *is_written);
        self.node.set_syncing(is_any_written);
        self.sync_groups(groups.into_iter().map(|(group, _)| group), is_any_written);
        self.node.set_syncing(false);
    }

    /// Writes the part of a group that no confirm waits for on a new thread. Spawning is cheap
    /// compared with the write.
    fn spawn_flush(self, mut chunks: SealedGroup) -> JoinHandle<()> {
        let flush = move || {
            let is_written = self.write_group(&mut chunks);
            self.sync_groups([chunks], is_written);
            self.node.checkpoints_synced();
        };
        spawn("store-file", flush).unwrap_or_else(|failed| exit_on_failure(&failed))
    }

    /// Writes a group's batch. Returns `false` if it was empty.
    fn write_group(&self, group: &mut SealedGroup) -> bool {
        let batch = std::mem::take(&mut group.batch);
        if batch.is_empty() {
            return false;
        }
        let splices = group.take_splices();
        let tails = group.take_chunk_tails();
        let written = self.store.write_despite_damage(batch, &splices, tails);
        drop(splices);
        let written = written.unwrap_or_else(|failed| exit_on_failure(&failed));
        let complete = || self.node.written(group, written.gcn);
        self.node.chunk_loader().replace_unwritten(&written.damaged, complete, self.clock.now());
        true
    }

    fn sync_groups(&self, groups: impl IntoIterator<Item = SealedGroup>, is_written: bool) {
        let complete = || {
            for group in groups {
                self.node.synced(group, self.clock.now());
                failpoint::pass("after-confirm");
            }
        };
        // A follower sends its acks to the leader from this thread.
        let confirm = || send_frames_after(complete);
        if is_written {
            _ = self.store.sync_then(confirm).unwrap_or_else(|failed| exit_on_failure(&failed));
        } else {
            confirm();
        }
    }

    /// Runs the reclaimer, which paces the node's rewriting of sparse chunks and commit records.
    fn run_reclaimer(self) {
        let interval = failpoint::setting("survey").unwrap_or(SURVEY_INTERVAL_MS);
        let mut surveyed = self.clock.now();
        while !self.stopping.load(Ordering::Acquire) {
            let mut pause = Duration::from_millis(interval);
            if self.disk_free() >= RECLAIM_FREE_MIN {
                if self.clock.now().since(surveyed) >= interval {
                    surveyed = self.clock.now();
                    self.node.survey_disk();
                }
                let waited = Duration::from_millis(self.clock.now().since(surveyed));
                pause = pause.saturating_sub(waited).max(pause / 4);
                if self.node.reclaim_disk() {
                    pause = pause.min(STEP_PAUSE);
                }
            }
            thread::park_timeout(pause);
        }
    }

    /// Runs the collector, which incrementally frees the disk space of deleted chunks.
    fn run_collector(self) {
        while !self.stopping.load(Ordering::Acquire) {
            let done = self.store.collect_garbage_within(COLLECT_BYTES, self.disk_free());
            let done = done.unwrap_or_else(|failed| exit_on_failure(&failed));
            self.node.chunk_loader().check_chunks(&self.store.take_damaged_chunks());
            if self.node.has_alarm() {
                // Otherwise spare files could keep the disk alarm active although the queues are
                // empty.
                self.store.remove_spare().unwrap_or_else(|failed| exit_on_failure(&failed));
            }
            let has_more = done.bytes >= COLLECT_BYTES;
            thread::park_timeout(if has_more { STEP_PAUSE } else { COLLECT_INTERVAL });
        }
    }

    /// Runs the scrubber, which paces the node's search for damaged chunks.
    fn run_scrubber(self) {
        let mut scrub = None;
        let mut pause = FIRST_SCRUB_AFTER;
        loop {
            thread::park_timeout(pause);
            if self.stopping.load(Ordering::Acquire) {
                return;
            }
            let mut pass = scrub.take().unwrap_or_else(|| self.node.scrub());
            let has_more = pass.step(&*self.store, SCRUB_STEP_BYTES, self.clock.now());
            scrub = has_more.then_some(pass);
            pause = if scrub.is_some() { STEP_PAUSE } else { SCRUB_INTERVAL };
        }
    }

    /// Returns the free bytes of the data directory's file system, or `u64::MAX` if unknown.
    fn disk_free(&self) -> u64 {
        resources::disk_free(&self.data_dir).unwrap_or(u64::MAX)
    }

    /// Runs a reader, which loads the chunks that queues request.
    fn run_reader(self) {
        let waker = waker();
        while !self.stopping.load(Ordering::Acquire) {
            match self.node.next_load(&waker) {
                Some(load) => {
                    let read = self.store.read_chunk(&load.key);
                    self.node.chunk_loader().finish_load(&load, read, self.clock.now());
                }
                None => thread::park(),
            }
        }
    }
}

/// Gives the node the limits of its memory budget, and warns if they refuse a configured size.
pub(crate) fn set_memory_limits(node: &Node, config: &Config, memory_total: Option<u64>) {
    let is_member = node.membership().is_some();
    let limits = budget::memory_limits(config, memory_total, is_member);
    let memory_bytes = budget::total_memory(config, memory_total);
    leveret_management::scale_to_memory(memory_bytes);
    let watermark = budget::watermark_or_default(config, memory_total);
    handshake_memory::scale_to_memory(memory_bytes, watermark);
    memory_wait::scale_to_memory(memory_bytes);
    node.set_memory_limits(limits);
    node.resources().set_client_object_memory(memory_bytes);
    if let Some(warning) = budget::message_size_warning(config, memory_total) {
        warn!("{warning}");
    }
}

/// Gives the recent histories their first limit. Call it before they are restored.
pub(crate) fn limit_histories(node: &Node, config: &Config, clock: &Clock) {
    let watermark = budget::watermark_or_default(config, resources::memory_total());
    let resident = resources::resident_bytes().unwrap_or(0);
    node.resources().limit_histories(watermark, resident, clock.now());
}

/// Runs `import` before the node's timers and paging have started. Its binds wait for the replays
/// of recent histories, which need both.
pub(crate) async fn with_replays<T>(
    node: &Node,
    config: &Config,
    clock: &Clock,
    import: impl Future<Output = T>,
) -> T {
    let budget = BufferSizes::new(config, resources::memory_total());
    let mut import = std::pin::pin!(import);
    loop {
        if let Ok(result) = tokio::time::timeout(budget.check_interval(), &mut import).await {
            return result;
        }
        if node.resources().is_replaying() {
            node.limit_memory(budget.messages as usize);
            node.resources().continue_replays(clock.now());
        }
    }
}

/// Keeps queued messages within their memory budget. Runs until it is dropped.
#[expect(
    clippy::disallowed_methods,
    reason = "the duration of a check determines the pause before the next"
)]
pub(crate) async fn paging(
    node: Arc<Node>,
    clock: Arc<Clock>,
    mut config: watch::Receiver<Arc<Config>>,
) {
    let mut memory_total = resources::memory_total();
    loop {
        if config.has_changed().unwrap_or(false) {
            memory_total = resources::memory_total();
            set_memory_limits(&node, &config.borrow(), memory_total);
        }
        let budget = BufferSizes::new(&config.borrow_and_update(), memory_total);
        let watermark = budget::watermark_or_default(&config.borrow(), memory_total);
        let alarm_level = Thresholds::of(&config.borrow(), memory_total).memory;
        let start = Instant::now();
        node.limit_memory(budget.messages as usize);
        let resident = resources::resident_bytes().unwrap_or(0);
        node.resources().limit_histories(watermark, resident, clock.now());
        node.resources().limit_indexes(resident > alarm_level);
        let pause = budget.check_interval().max(start.elapsed() * PAGING_PAUSE_FACTOR);
        // Its time must not delay the next check, which throttles the publishers.
        node.chunk_loader().review_stalled_consumers(clock.now());
        node.resources().review_huge_turns(clock.now());
        tokio::time::sleep(pause).await;
    }
}

/// Refuses new objects while they fill the memory. Runs until it is dropped, and apart from
/// [`paging`], which pauses longest just when many queues are created.
pub(crate) async fn object_watch(
    node: Arc<Node>,
    consensus: Arc<RaftConsensus>,
    mut config: watch::Receiver<Arc<Config>>,
) {
    let mut memory_total = resources::memory_total();
    loop {
        if config.has_changed().unwrap_or(false) {
            memory_total = resources::memory_total();
        }
        let current = Arc::clone(&config.borrow_and_update());
        let snapshot_bytes = consensus.snapshot_memory_bytes(node.resources().snapshot_bytes_max());
        let limit = budget::object_limit(&current, memory_total, snapshot_bytes);
        node.resources().limit_objects(limit, || resources::resident_bytes().unwrap_or(0));
        tokio::time::sleep(BufferSizes::new(&current, memory_total).check_interval()).await;
    }
}

/// Spawns a storage thread. A panic exits the process, because publishers would otherwise wait
/// forever.
fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    let guarded = move || {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            exit_after_panic();
        }
    };
    thread::Builder::new().name(name.into()).spawn(guarded)
}

/// Returns a waker that unparks the current thread.
fn waker() -> Waker {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    Waker::from(Arc::new(Unpark(thread::current())))
}

/// Exits the process after a panic. The panic hook has already printed its location.
#[expect(clippy::exit, reason = "the storage threads may have left inconsistent state")]
fn exit_after_panic() -> ! {
    error!(
        "a storage thread panicked; exiting. No confirmed message is lost. Restart the broker and \
         report the panic above"
    );
    std::process::exit(PANICKED)
}

/// Exits the process after a store failure. Pending publishes must not be confirmed, and a failed
/// write is not retried, because the kernel may have dropped the dirty pages.
#[expect(clippy::exit, reason = "no thread may act on state that is not durable")]
fn exit_on_failure(failed: &dyn std::error::Error) -> ! {
    error!(
        %failed,
        "the message store failed; exiting. No confirmed message is lost. Check the disk, then \
         restart the broker; `leveret check` verifies the data directory"
    );
    std::process::exit(DISK_FAILED)
}
