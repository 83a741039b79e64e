//! The open group: the ops of all queues that no group commit has written yet, in order. Hot path.
//!
//! ```text
//!  queues, each under its lock ──append──▶ open group ──seal──▶ batch ──▶ written ──▶ synced
//!                                               ▲                                       │
//!                      what comes meanwhile ────┘              answers to publishers ◀──┘
//! ```
//!
//! Whoever owns the store (a thread in the server, the loop of a simulator) calls `GroupCommit::seal`, writes the
//! batch, says `GroupCommit::written`, syncs, and says `GroupCommit::synced`; then again. It never waits for company:
//! what arrives while it writes is the next group, or several if it is very much. If it is much, somebody else may write it
//! during the sync already; see `GroupCommit::wants_second_writer`.
//!
//! *Invariants:* the ops of a queue are appended in their order, since that happens under its lock. A message that
//! was taken from one queue to be dead-lettered and the same message in its target are in one group:
//! see [`Journal::hold`].

mod cell;
mod closing;
mod loads;
mod producers;
mod replicas;
mod requests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use leveret_cluster::ids::ProducerId;
use leveret_cluster::replication::stored::Producers;
use leveret_cluster::replication::{PublishSet, WriteTicket};
use leveret_engine::QueueId;
use leveret_engine::queue::storage::ops::{DiskFootprint, LoggedOp, Op, OpIndex};
use leveret_store::Slot;
use parking_lot::{Condvar, Mutex};

use self::loads::LoadQueue;
use super::connections::ConnectionHandle;
use super::id_map::IdMap;
use super::queues::QueueCell;

pub(crate) use self::cell::JournalState;
pub(crate) use self::closing::DroppedSlots;
pub use self::loads::ChunkLoad;
pub(crate) use self::loads::chunk_key;
pub(crate) use self::replicas::{BEFORE_ALL, ChunkDestination, ReplicaWrite};

/// Bytes that wait to be written beyond which publishers rest until less does: a disk that is slower than its
/// publishers must not fill the memory. Some hundredths of a second of what a fast disk takes; several copies of it are on the way.
const WAITING_BYTES_HIGH: usize = 8 * 1024 * 1024;

/// Bytes with which a group is full, so that the next one begins: a message of 128 MiB for a hundred queues comes at once,
/// however early publishers rest, and one record with all that would take 12 GiB of memory to write.
pub(crate) const GROUP_BYTES: usize = if cfg!(test) { 32 << 20 } else { 256 << 20 };

/// The same while dead letters are on their way, which are to be in one group with what took them from their queues: a crash
/// between two groups could lose them. But the store takes no record of 4 GiB.
const HELD_GROUP_BYTES: usize = 1 << 30;

/// How long a publisher rests at most, in milliseconds, when it is ahead of the disk. As a rule it goes on when the next
/// group is closed; this is for a disk that takes longer than anybody should wait without a look.
const THROTTLE_MAX_MS: u64 = 1000;

/// Bytes of an open group from which it is written while another one is synced. For less it does not pay: more of it comes
/// before that sync is over.
const EARLY_BYTES: usize = 256 * 1024;

/// How long a group waits for the dead letters that are on their way before turns that might begin others wait for it: on many
/// cores there may always be some.
const HOLD_WAIT: Duration = Duration::from_millis(1);

/// How long such a turn waits at most. What the dead letters still need may be locked by whoever waits.
const YIELD_WAIT: Duration = Duration::from_millis(10);

/// What of a group is spoken of by no byte count: ranges and lists.
const OP_BYTES: usize = 48;

/// The ops that wait to be written, and what is known of those that were.
#[derive(Default)]
pub(crate) struct Journal {
    open: Mutex<OpenGroup>,
    /// Told when the last hold on the open group ends.
    released: Condvar,
    /// Whether the open group is to be closed before anybody else holds it, and told when it is.
    closing: AtomicBool,
    closed: Condvar,
    loads: LoadQueue,
    /// Whether the store's owner is wanted for something else than a group.
    tasks_wanted: AtomicBool,
    /// Whether checkpoints are being written beside the groups.
    writing_checkpoints: AtomicBool,
    /// Whether a group is wanted for the checkpoints in it.
    checkpoints_wanted: AtomicBool,
    /// Bytes of memory to be freed with the next group.
    paging: AtomicUsize,
    /// Whether freeing memory does not keep up with publishers.
    memory_pressure: AtomicBool,
    /// Whether the next group removes what queues left on disk.
    sweep: AtomicBool,
    /// Bytes of the open group and of the full ones. Changed under their lock, and read without.
    waiting_bytes: AtomicUsize,
}

#[derive(Default)]
struct OpenGroup {
    /// The groups before it that are full, oldest first.
    full: VecDeque<ClosedGroup>,
    /// Which group it is, counted from the start of the process.
    number: u64,
    entries: Vec<Entry>,
    bytes: usize,
    /// Producer positions whose ops are about to be appended.
    staged: Vec<(QueueId, ProducerId, PublishSet)>,
    /// Slots of queues that are gone.
    dropped: Vec<Slot>,
    /// Slots that are to be read out before they go.
    quarantined: IdMap<Slot, Arc<QueueCell>>,
    /// Turns that took messages from one queue and have not put them into the next yet.
    holds: u32,
    /// Publishers that are not read until the group is closed.
    throttled: Vec<Arc<ConnectionHandle>>,
    /// Whether the group before is being synced.
    syncing: bool,
    waker: Option<Waker>,
    /// Whoever writes a large group during a sync.
    second_writer: Option<Waker>,
}

/// What was in a group.
pub(crate) struct ClosedGroup {
    pub(crate) number: u64,
    pub(crate) entries: Vec<Entry>,
    /// About how much memory the ops take.
    pub(crate) bytes: usize,
}

/// What one queue has in a group.
pub(crate) struct Entry {
    pub(crate) cell: Arc<QueueCell>,
    /// How often its copy here had been given up before.
    pub(crate) n_discarded: u64,
    pub(crate) content: Content,
    /// Changed producer positions; only beside [`Content::Ops`].
    pub(crate) producers: Producers,
}

pub(crate) enum Content {
    /// The ops of a queue that has no other copy.
    Ops(Vec<LoggedOp>),
    /// What a copy keeps: up to which entry and under which ticket.
    Replica { writes: Vec<ReplicaWrite>, last: OpIndex, ticket: WriteTicket },
}

impl Journal {
    /// Takes the ops of a queue, whose lock the caller holds; not those that the disk need not hear of.
    pub(crate) fn append(&self, cell: &Arc<QueueCell>, ops: &mut Vec<LoggedOp>) {
        let bytes: usize =
            ops.iter().filter(|it| it.trace != DiskFootprint::None).map(op_size).sum();
        if bytes == 0 {
            return ops.clear();
        }
        let waker = {
            let mut open = self.open.lock();
            let entry = open.entry(cell, false);
            match open.entries.get_mut(entry).map(|entry| &mut entry.content) {
                Some(Content::Ops(known)) if known.is_empty() => std::mem::swap(known, ops),
                Some(Content::Ops(known)) => known.append(ops),
                Some(Content::Replica { .. }) | None => {}
            }
            if !open.staged.is_empty() {
                open.take_staged(cell.id, entry);
            }
            open.bytes += bytes;
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
            open.waker_if_due()
        };
        ops.clear();
        wake(waker);
    }

    /// Keeps the open group from being closed: what the ops that come now take from a queue is on its way into another one, and
    /// the disk is to learn of both at once.
    pub(crate) fn hold(self: &Arc<Self>) -> GroupHold {
        let mut open = self.open.lock();
        open.make_room();
        open.holds += 1;
        GroupHold(Arc::clone(self))
    }

    /// Lets a group that waits to be closed go first. For turns that hold neither it nor the lock of a queue.
    #[inline]
    pub(crate) fn yield_to_close(&self) {
        if self.closing.load(Ordering::Relaxed) {
            let closing = |_: &mut OpenGroup| self.closing.load(Ordering::Relaxed);
            self.closed.wait_while_for(&mut self.open.lock(), closing, YIELD_WAIT);
        }
    }

    /// A queue is gone: what is on disk of it may go.
    pub(crate) fn forget(&self, cell: &QueueCell) {
        cell.journal.deleted.store(true, Ordering::Relaxed);
        let waker = {
            let mut open = self.open.lock();
            open.dropped.extend(cell.journal.slot());
            open.dropped.extend(cell.journal.take_incoming());
            open.waker.take()
        };
        wake(waker);
    }

    /// Slots that no queue has any more.
    pub(crate) fn drop_slots(&self, slots: Vec<Slot>) {
        self.open.lock().dropped.extend(slots);
    }

    /// How long a publisher has to rest, in milliseconds at most, so that the disk keeps up with it: 0 unless much waits to be
    /// written or memory is crowded. Its mailbox is told when it may go on.
    pub(crate) fn throttle(&self, publisher: &Arc<ConnectionHandle>) -> u64 {
        let may_go_on = || !self.is_behind() && !self.memory_pressure.load(Ordering::Relaxed);
        if may_go_on() {
            return 0;
        }
        let mut open = self.open.lock();
        // The group may have been closed in the meantime.
        if may_go_on() {
            return 0;
        }
        if !open.throttled.last().is_some_and(|last| Arc::ptr_eq(last, publisher)) {
            open.throttled.push(Arc::clone(publisher));
        }
        THROTTLE_MAX_MS
    }

    /// Whether more waits to be written than publishers may add to.
    fn is_behind(&self) -> bool {
        self.waiting_bytes.load(Ordering::Relaxed) > WAITING_BYTES_HIGH
    }

    /// Returns the queue of chunks to read.
    pub(crate) fn loads(&self) -> &LoadQueue {
        &self.loads
    }

    /// Returns the number of holds on the open group.
    #[cfg(test)]
    pub(crate) fn n_holds(&self) -> u32 {
        self.open.lock().holds
    }

    /// Returns whether a group waits for its holds to end.
    #[cfg(test)]
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }
}

/// Holds the open group until it is dropped, whatever becomes of the turn that needs it.
pub(crate) struct GroupHold(Arc<Journal>);

impl Drop for GroupHold {
    fn drop(&mut self) {
        let mut open = self.0.open.lock();
        open.holds -= 1;
        if open.holds == 0 {
            self.0.released.notify_all();
        }
    }
}

impl OpenGroup {
    /// Whether there is a group to be closed now.
    fn is_due(&self) -> bool {
        let is_worth_it = !self.syncing || self.bytes >= EARLY_BYTES;
        !self.full.is_empty() || (!self.entries.is_empty() && is_worth_it)
    }

    /// Whoever is to write the group, if it is time for that: the second writer when the first one is at the sync.
    fn waker_if_due(&mut self) -> Option<Waker> {
        if !self.is_due() {
            return None;
        }
        self.waker.take().or_else(|| if self.syncing { self.second_writer.take() } else { None })
    }

    /// Begins the next group if this one is full.
    fn make_room(&mut self) {
        let limit = if self.holds == 0 { GROUP_BYTES } else { HELD_GROUP_BYTES };
        if self.bytes >= limit {
            let full = self.close();
            self.full.push_back(full);
        }
    }

    /// Takes what is in the group; the next one begins.
    fn close(&mut self) -> ClosedGroup {
        let number = self.number;
        self.number += 1;
        let (entries, bytes) = (std::mem::take(&mut self.entries), std::mem::take(&mut self.bytes));
        ClosedGroup { number, entries, bytes }
    }

    /// The queue's entry, for its ops or for what a copy keeps; made if there is none.
    fn entry(&mut self, cell: &Arc<QueueCell>, driver: bool) -> usize {
        self.make_room();
        let state = &cell.journal;
        let given_up = state.n_discarded.load(Ordering::Relaxed);
        if state.group.load(Ordering::Relaxed) == self.number + 1 {
            let at = state.entry.load(Ordering::Relaxed);
            let known = self.entries.get(at).filter(|entry| entry.n_discarded == given_up);
            if known.is_some_and(|entry| matches!(entry.content, Content::Replica { .. }) == driver)
            {
                return at;
            }
        }
        let at = self.entries.len();
        let content = if driver {
            let (writes, last, ticket) = Default::default();
            Content::Replica { writes, last, ticket }
        } else {
            Content::Ops(Vec::new())
        };
        self.entries.push(Entry {
            cell: Arc::clone(cell),
            n_discarded: given_up,
            content,
            producers: Producers::default(),
        });
        state.group.store(self.number + 1, Ordering::Relaxed);
        state.entry.store(at, Ordering::Relaxed);
        at
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// About how much memory an op takes while it waits, and how many bytes it has.
pub(super) fn op_size(logged: &LoggedOp) -> usize {
    match &logged.op {
        Op::Publish { block, .. } => block.memory() + OP_BYTES,
        _ => OP_BYTES,
    }
}
