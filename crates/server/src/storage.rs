//! The threads of the message store: one writes group commits, helped by a second one when much comes, and another now and then
//! the chunks that came up with one; others read what queues want back in memory, one gives disk space back. They hold no rules:
//! what is written and what follows from it the node says.
//!
//! ```text
//! one thread:       │ write 1 │ sync 1            │ sync 2 and 3      │ sync 4 ...
//! the other one:              │ write 2 │ write 3 │ write 4 │ write 5 │ ...
//! ```

pub(crate) mod backup;
pub mod data_dir;
pub(crate) mod reserve;
mod set_aside;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use leveret_node::{Load, Node, Sealed};
use leveret_store::{Gcn, MessageStore, ReadError, RocksStore, failpoint};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::error;

use crate::clock::Clock;
use crate::config::Config;

/// What the process ends with when the disk fails: `EX_IOERR` of sysexits.h, so that a supervisor can tell it from
/// a wrong configuration.
const DISK_FAILED: i32 = 74;

/// What it ends with when the store's threads have a fault: `EX_SOFTWARE`.
const BROKEN: i32 = 70;

/// Threads that read chunks. Two keep a disk busy while one of them hands over.
const READERS: usize = 2;

/// How often disk space is looked for that could be given back, and how much is written again for it at a time.
const COLLECT_EVERY: Duration = Duration::from_secs(5);
const COLLECT_BYTES: u64 = 64 * 1024 * 1024;

/// How often the memory of the queues is looked at: within this time publishers can fill about as much as the default
/// allows, and no more.
const PAGING_EVERY: Duration = Duration::from_millis(100);

/// What part of the time may go into looking: with very many queues they are looked at less often.
const PAGING_SHARE: u32 = 10;

/// The threads, as long as the broker runs.
pub(crate) struct Storage {
    store: Arc<RocksStore>,
    ending: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Drop for Storage {
    fn drop(&mut self) {
        self.end();
    }
}

/// What each thread works with.
#[derive(Clone)]
struct Shared {
    node: Arc<Node>,
    store: Arc<RocksStore>,
    data_dir: Arc<Path>,
    clock: Arc<Clock>,
    ending: Arc<AtomicBool>,
    turns: Arc<Turns>,
}

/// Groups go through both in their order.
#[derive(Default)]
struct Turns {
    /// To seal a group and write it; with the thread that writes chunks beside.
    write: Mutex<Option<JoinHandle<()>>>,
    /// To sync what is written and to tell publishers.
    sync: Mutex<()>,
    /// The groups that wait for that, oldest first, and whether there was anything of them to write.
    written: Mutex<Vec<(Sealed, bool)>>,
}

impl Storage {
    /// Starts the threads.
    ///
    /// # Errors
    /// When the system has no thread left.
    pub(crate) fn start(
        node: &Arc<Node>,
        store: Arc<RocksStore>,
        data_dir: &Path,
        clock: &Arc<Clock>,
    ) -> std::io::Result<Self> {
        let ending = Arc::new(AtomicBool::new(false));
        let shared = Shared {
            node: Arc::clone(node),
            store: Arc::clone(&store),
            data_dir: data_dir.into(),
            clock: Arc::clone(clock),
            ending: Arc::clone(&ending),
            turns: Arc::default(),
        };
        let (first, second) = (shared.clone(), shared.clone());
        let mut threads = vec![
            spawn("store-write", move || first.write())?,
            spawn("store-write-2", move || second.help_write())?,
        ];
        for _ in 0..READERS {
            let reader = shared.clone();
            threads.push(spawn("store-read", move || reader.read())?);
        }
        threads.push(spawn("store-collect", move || shared.collect())?);
        Ok(Self { store, ending, threads })
    }

    /// Waits until everything that came is on disk, and ends the threads. Says what the last group commit is.
    pub(crate) fn finish(&mut self) -> Gcn {
        self.end();
        self.store.sync().unwrap_or_else(|failed| give_up(&failed))
    }

    fn end(&mut self) {
        self.ending.store(true, Ordering::Release);
        // All before the first is waited for: that one may wait for another.
        self.threads.iter().for_each(|thread| thread.thread().unpark());
        for thread in self.threads.drain(..) {
            // One that panics ends the process.
            let _ended = thread.join();
        }
    }
}

impl Shared {
    /// One group after another; sleeps when there is none.
    fn write(self) {
        let waker = waker();
        loop {
            let mut turn = self.turns.write.lock();
            let Some(group) = self.next_group(&waker, &mut turn) else { break };
            self.commit(group, turn);
        }
        // Brings the durable marker up to date.
        if let Err(failed) = self.store.sync() {
            give_up(&failed);
        }
    }

    /// Waits for a group; `None` when all is written and the broker ends.
    fn next_group(&self, waker: &Waker, filing: &mut Option<JoinHandle<()>>) -> Option<Sealed> {
        loop {
            // Before the look: what comes after it is not missed. And what others are still at may bring more.
            let ending = self.ending.load(Ordering::Acquire);
            if ending {
                _ = filing.take().map(JoinHandle::join);
                self.sync_written(&self.turns.sync.lock());
            }
            if let Err(failed) = self.node.serve_copies(&*self.store, self.clock.now()) {
                give_up(&failed);
            }
            if let Some(group) = self.seal(waker) {
                return Some(group);
            }
            if ending {
                return None;
            }
            thread::park();
        }
    }

    /// Writes the large groups that come during a sync.
    fn help_write(self) {
        let waker = waker();
        while !self.ending.load(Ordering::Acquire) {
            if !self.node.wants_second_writer(&waker) {
                thread::park();
                continue;
            }
            let turn = self.turns.write.lock();
            // The other one may have written it meanwhile. Then this one is to be woken for the next, which sealing would not do.
            if self.node.wants_second_writer(&waker)
                && let Some(group) = self.seal(Waker::noop())
            {
                self.commit(group, turn);
            }
        }
    }

    fn seal(&self, waker: &Waker) -> Option<Sealed> {
        let group = self.node.seal(waker, &mut || self.store.allocate_slot());
        group.unwrap_or_else(|failed| give_up(&failed))
    }

    /// Writes a group, and syncs it unless somebody is syncing: he syncs it next, with all that is written until then.
    fn commit(&self, mut group: Sealed, mut turn: MutexGuard<'_, Option<JoinHandle<()>>>) {
        for copy in group.old_copies(&*self.store).unwrap_or_else(|failed| give_up(&failed)) {
            set_aside::save(&self.data_dir, copy).unwrap_or_else(|failed| give_up(&failed));
        }
        let rest = self.node.divide(&mut group);
        let is_written = self.write_group(&mut group);
        if let Some(rest) = rest {
            *turn = Some(self.clone().file(rest));
        }
        self.turns.written.lock().push((group, is_written));
        drop(turn);
        // Looked at again after the turn is given up: whoever came meanwhile has left it to this thread.
        while !self.turns.written.lock().is_empty()
            && let Some(turn) = self.turns.sync.try_lock()
        {
            self.sync_written(&turn);
        }
    }

    /// Syncs all that is written, and tells its publishers.
    fn sync_written(&self, _turn: &MutexGuard<'_, ()>) {
        let groups = std::mem::take(&mut *self.turns.written.lock());
        let is_any_written = groups.iter().any(|(_, is_written)| *is_written);
        self.node.set_syncing(is_any_written);
        self.sync_groups(groups.into_iter().map(|(group, _)| group), is_any_written);
        self.node.set_syncing(false);
    }

    /// Writes what publishers do not wait for in a thread of its own, which is little beside what is written.
    fn file(self, mut rest: Sealed) -> JoinHandle<()> {
        let file = move || {
            let is_written = self.write_group(&mut rest);
            self.sync_groups([rest], is_written);
            self.node.filed();
        };
        spawn("store-file", file).unwrap_or_else(|failed| give_up(&failed))
    }

    /// Says whether there was anything to write.
    fn write_group(&self, group: &mut Sealed) -> bool {
        let batch = std::mem::take(&mut group.batch);
        if batch.is_empty() {
            return false;
        }
        let gcn = self.store.write(batch).unwrap_or_else(|failed| give_up(&failed));
        self.node.written(group, gcn);
        true
    }

    fn sync_groups(&self, groups: impl IntoIterator<Item = Sealed>, is_written: bool) {
        let confirm = || {
            for group in groups {
                self.node.synced(group, self.clock.now());
                failpoint::pass("after-confirm");
            }
        };
        if is_written {
            _ = self.store.sync_then(confirm).unwrap_or_else(|failed| give_up(&failed));
        } else {
            confirm();
        }
    }

    /// Gives disk space back that chunks took which are gone, a step at a time.
    fn collect(self) {
        while !self.ending.load(Ordering::Acquire) {
            let mut done = self.store.collect(COLLECT_BYTES).map(|_| ());
            if done.is_ok() && self.node.has_alarm() {
                // Or it may last although the queues are empty.
                done = self.store.remove_spare();
            }
            done.unwrap_or_else(|failed| give_up(&failed));
            thread::park_timeout(COLLECT_EVERY);
        }
    }

    /// One chunk after another.
    fn read(self) {
        let waker = waker();
        while !self.ending.load(Ordering::Acquire) {
            match self.node.next_load(&waker) {
                Some(load) => self.read_chunk(load),
                None => thread::park(),
            }
        }
    }

    fn read_chunk(&self, load: Load) {
        let (chunk, read) = (load.key, self.store.read_chunk(&load.key));
        let load = match &read {
            Err(ReadError::Store(failed)) => give_up(failed),
            Err(ReadError::Damaged { .. }) => self.node.mend(load, self.clock.now()),
            Ok(_) | Err(ReadError::Missing { .. }) => Some(load),
        };
        let Some(load) = load else {
            return error!(%chunk, "a part of a queue cannot be read; a mirror takes over. Look at the disk");
        };
        if self.node.loaded(load, read.as_ref().ok(), self.clock.now()) {
            return;
        }
        match read {
            Ok(_) => error!(%chunk, "a part of a queue does not make sense; its messages are lost"),
            Err(damage) => {
                error!(%damage, "a part of a queue cannot be read; its messages are lost, the rest goes on")
            }
        }
    }
}

/// Keeps the messages in memory within the bytes that are set. Runs until it is dropped.
#[expect(
    clippy::disallowed_methods,
    reason = "how long a look took decides when the next one is due"
)]
pub(crate) async fn paging(node: Arc<Node>, config: watch::Receiver<Arc<Config>>) {
    loop {
        let start = Instant::now();
        let limit = config.borrow().resources.message_memory.0;
        node.limit_memory(limit as usize);
        tokio::time::sleep(PAGING_EVERY.max(start.elapsed() * PAGING_SHARE)).await;
    }
}

/// Starts a thread without which publishers would wait for ever: if it panics, the process ends.
fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    let guarded = move || {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            end_broken();
        }
    };
    thread::Builder::new().name(name.into()).spawn(guarded)
}

/// Wakes this thread.
fn waker() -> Waker {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    Waker::from(Arc::new(Unpark(thread::current())))
}

/// Ends the process after a panic, which has told where it was.
#[expect(clippy::exit, reason = "nobody knows what the store's threads have left half done")]
fn end_broken() -> ! {
    error!(
        "the message store met a fault of its own, so this broker ends: nothing that was confirmed is lost. Start it again, \
         and report what is written above"
    );
    std::process::exit(BROKEN)
}

/// Ends the process: what was not confirmed yet must not be, and a disk that failed once is not tried again, since the
/// system may have dropped what it could not write.
#[expect(clippy::exit, reason = "nothing that still runs may act on what is not on disk")]
fn give_up(failed: &dyn std::error::Error) -> ! {
    error!(
        %failed,
        "the message store failed, so this broker ends: nothing that was confirmed is lost. Look at the disk, \
         then start it again; `leveret check` tells what is in the data directory"
    );
    std::process::exit(DISK_FAILED)
}
