//! The journal: buffers the ops of all queues until a group commit writes them. Hot path.
//!
//! ```text
//!  queues, each under its lock ──append──▶ open group ──seal──▶ batch ──▶ written ──▶ synced
//!                                               ▲                                       │
//!                  ops during the fsync ────────┘                 publisher confirms ◀──┘
//! ```
//!
//! The store's writer (a thread in the server, the main loop in the simulator) calls
//! `GroupCommit::seal`, writes the batch, calls `GroupCommit::written`, fsyncs, and calls
//! `GroupCommit::synced`. Ops that arrive meanwhile form the next group, or several if they exceed
//! the size limit. Only a group of acks can be delayed; see [`Journal::defer_acks`]. A second
//! writer can write a large group during the fsync; see `GroupCommit::wants_second_writer`.
//!
//! # Invariants
//!
//! - A queue's ops are appended in order, because the caller holds the queue's lock.
//! - A dead letter leaves its source and enters its target in the same group; see
//!   [`Journal::hold`].

mod cell;
mod closing;
mod generation;
mod loads;
mod pressure;
mod replicas;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use leveret_cluster::ids::ProducerId;
use leveret_cluster::limits::Limits;
use leveret_cluster::rare::Rare;
use leveret_cluster::replication::stored::Producers;
use leveret_cluster::replication::{PublishSet, WriteTicket};
use leveret_engine::QueueId;
use leveret_engine::queue::storage::checkpoint::ChunkId;
use leveret_engine::queue::storage::ops::{DiskFootprint, EmittedOp, OpIndex, QueueOp};
use leveret_frontend::memory::Charge;
use leveret_store::Slot;
use parking_lot::{Condvar, Mutex};

use self::loads::LoadQueue;
use self::pressure::Pressure;
use super::connections::ConnectionHandle;
use super::ids::IdMap;
use super::queues::QueueCell;

pub(crate) use self::cell::JournalState;
pub(crate) use self::closing::DroppedSlots;
pub(crate) use self::generation::{Generation, Scope};
pub use self::loads::ChunkLoad;
pub(crate) use self::loads::{chunk_id, chunk_key};
pub(crate) use self::pressure::PressureReading;
pub(crate) use self::replicas::{BEFORE_ANY_EXPIRY, ChunkDestination, ReplicaWrite, is_ack};

/// For how many groups after an ack more acks are expected. Deferring costs the writer a timer per
/// group, which a node without acks is spared.
const DEFERRABLE_GROUPS: u8 = 8;

/// The default of [`BacklogMax`]. A fast disk writes this in tens of milliseconds.
const BACKLOG_BYTES_DEFAULT: usize = 8 * 1024 * 1024;

/// The group size limit while dead letters are in flight. A crash between two groups could lose
/// them, so the limit is higher, but it must stay below the store's 4 GiB record limit.
const HELD_GROUP_BYTES: usize = 1 << 30;

/// A group with this many queues and bytes is full. One publish to a wide fan-out can exceed the
/// write backlog many times, and the store holds several copies of a record.
const WIDE_GROUP_QUEUES: usize = 1024;
const WIDE_GROUP_BYTES: usize = 2 << 20;

/// The longest pause of a throttled publisher, in milliseconds. Normally the publisher resumes
/// earlier, when the next group is closed.
const THROTTLE_MAX_MS: u64 = 1000;

/// How long the writer waits for holds to end before it blocks new turns. With many cores, holds
/// could otherwise overlap forever.
const HOLD_WAIT: Duration = Duration::from_millis(1);

/// The longest that a turn is blocked for this. The timeout prevents a deadlock if the blocked turn
/// has a lock that the holder needs.
const YIELD_WAIT: Duration = Duration::from_millis(10);

/// The assumed size of an op without its messages, in bytes.
const OP_BYTES: usize = 48;

/// The most that one group pages out, as a multiple of the largest write backlog. Publishers wait
/// until the whole group is written.
const PAGED_MAX_BACKLOGS: usize = 2;

/// The ops that wait for a group commit, and other requests to the store's writer.
#[derive(Default)]
pub(crate) struct Journal {
    open: Mutex<OpenGroup>,
    /// Notified when the last hold on the open group ends.
    released: Condvar,
    /// Set while new turns must wait for the open group to close. `closed` is notified afterwards.
    closing: AtomicBool,
    closed: Condvar,
    loads: LoadQueue,
    /// Whether the open group has acks and is not urgent. Written under the lock.
    has_only_acks: AtomicBool,
    /// Whether store tasks are waiting for the writer.
    tasks_wanted: AtomicBool,
    /// Whether a separate batch of checkpoints is being written concurrently with the groups.
    writing_checkpoints: AtomicBool,
    /// Whether a group commit is requested in order to write checkpoints.
    checkpoints_wanted: AtomicBool,
    /// The bytes of memory that the next groups should free by paging.
    paging: AtomicUsize,
    pressure: Pressure,
    /// Whether the next group should remove obsolete chunks.
    sweep: AtomicBool,
    /// The total size of the open and full groups. Written under the lock, and read without it.
    waiting_bytes: AtomicUsize,
    backlog_max: BacklogMax,
}

/// The unwritten bytes above which publishers are throttled, so that a slow disk cannot exhaust
/// memory. The write path holds several copies of them.
struct BacklogMax(AtomicUsize);

impl Default for BacklogMax {
    fn default() -> Self {
        Self(AtomicUsize::new(BACKLOG_BYTES_DEFAULT))
    }
}

#[derive(Default)]
struct OpenGroup {
    /// Earlier groups that reached the size limit, oldest first.
    full: VecDeque<ClosedGroup>,
    #[cfg(test)]
    most_full: usize,
    /// The group's sequence number since the process started. This is not the store's GCN.
    number: u64,
    entries: Vec<Entry>,
    bytes: usize,
    /// Producer positions whose ops are about to be appended.
    staged: Vec<(QueueId, ProducerId, PublishSet)>,
    /// Slots to delete, of deleted queues and discarded replicas.
    dropped: Vec<Slot>,
    /// Slots whose messages must be exported before they are deleted.
    quarantined: IdMap<Slot, Arc<QueueCell>>,
    /// The number of turns with dead letters that have not reached their targets yet.
    holds: u32,
    /// Publishers to resume once the backlog has shrunk.
    throttled: Vec<Arc<ConnectionHandle>>,
    /// What they have published beyond the backlog's limit. It makes further uploads wait.
    excess: Vec<Charge>,
    /// Chunks to read at the same time, for queues that dead-letter their backlog.
    throttled_loads: Vec<ChunkLoad>,
    /// Whether the previous group is being fsynced.
    syncing: bool,
    /// Whether a small group is due only if it is urgent.
    defers_acks: bool,
    /// Whether the group has anything but acks that nothing waits for.
    is_urgent: bool,
    /// How many more groups may be deferred unless further acks arrive.
    n_deferrable: u8,
    waker: Option<Waker>,
    /// Wakes the writer that handles a large group during an fsync.
    second_writer: Option<Waker>,
}

/// What an addition to the open group consists of. Only acks can be deferred.
#[derive(Clone, Copy)]
struct OpKinds {
    has_acks: bool,
    has_others: bool,
}

/// The contents of a group that accepts no more ops.
pub(crate) struct ClosedGroup {
    pub(crate) number: u64,
    pub(crate) entries: Vec<Entry>,
    /// The approximate memory size of the ops.
    pub(crate) bytes: usize,
}

/// One queue's part of a group.
pub(crate) struct Entry {
    pub(crate) cell: Arc<QueueCell>,
    /// The generation at creation. The entry is skipped if the replica has been discarded since.
    pub(crate) generation: Generation,
    pub(crate) content: Content,
    /// Changed producer positions; only beside [`Content::Ops`].
    pub(crate) producers: Producers,
}

pub(crate) enum Content {
    /// The ops of an unreplicated queue.
    Ops(Vec<EmittedOp>),
    /// The writes of a replica, with the last log index and the newest ticket that they cover.
    Replica { writes: Vec<ReplicaWrite>, last: OpIndex, ticket: WriteTicket },
}

impl Journal {
    /// Moves a queue's ops to the open group, or discards them if none needs to be stored. The
    /// caller holds the queue's lock.
    pub(crate) fn append(&self, cell: &Arc<QueueCell>, ops: &mut Vec<EmittedOp>) {
        let bytes: usize =
            ops.iter().filter(|it| it.footprint != DiskFootprint::None).map(op_size).sum();
        if bytes == 0 {
            return ops.clear();
        }
        let are_acks = ops.iter().all(|it| matches!(it.op, QueueOp::Ack(_)));
        let waker = {
            let mut open = self.open.lock();
            let entry = open.entry(cell, false);
            self.note_kinds(&mut open, OpKinds { has_acks: are_acks, has_others: !are_acks });
            match open.entries.get_mut(entry).map(|entry| &mut entry.content) {
                Some(Content::Ops(known)) if known.is_empty() => std::mem::swap(known, ops),
                Some(Content::Ops(known)) => known.append(ops),
                Some(Content::Replica { .. }) | None => ops.clear(),
            }
            if !open.staged.is_empty() {
                open.take_staged(cell.id, entry);
            }
            open.bytes += bytes;
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
            open.waker_if_due()
        };
        wake(waker);
    }

    fn note_kinds(&self, open: &mut OpenGroup, kinds: OpKinds) {
        open.is_urgent |= kinds.has_others;
        if kinds.has_acks {
            open.n_deferrable = DEFERRABLE_GROUPS;
        }
        self.has_only_acks.store(!open.is_urgent, Ordering::Relaxed);
    }

    /// Makes the open group due if it has deferred acks and `is_awaited` returns true. The caller
    /// holds the lock of the queue that it asks, and has appended that queue's ops.
    #[inline]
    pub(crate) fn hurry_if(&self, is_awaited: impl FnOnce() -> bool) {
        if self.has_only_acks.load(Ordering::Relaxed) && is_awaited() {
            let waker = {
                let mut open = self.open.lock();
                open.is_urgent |= !open.entries.is_empty();
                self.has_only_acks.store(false, Ordering::Relaxed);
                open.waker_if_due()
            };
            wake(waker);
        }
    }

    /// Keeps the open group from closing until the guard is dropped, so that a dead letter's
    /// removal from its source and its publish to the target are written atomically.
    pub(crate) fn hold(self: &Arc<Self>) -> GroupHold {
        let mut open = self.open.lock();
        open.make_room(false);
        open.holds += 1;
        GroupHold(Arc::clone(self))
    }

    /// Waits briefly if the writer is trying to close the group. The caller must have neither a
    /// hold nor a queue's lock.
    #[inline]
    pub(crate) fn yield_to_close(&self) {
        if self.closing.load(Ordering::Relaxed) {
            let closing = |_: &mut OpenGroup| self.closing.load(Ordering::Relaxed);
            self.closed.wait_while_for(&mut self.open.lock(), closing, YIELD_WAIT);
        }
    }

    /// Schedules the deletion of a deleted queue's slots.
    pub(crate) fn forget(&self, cell: &QueueCell) {
        debug_assert!(cell.journal.is_deleted(), "the queue would write to its slots again");
        let waker = {
            let mut open = self.open.lock();
            open.dropped.extend(cell.journal.slot());
            open.dropped.extend(cell.journal.take_incoming());
            open.waker.take()
        };
        wake(waker);
    }

    /// Schedules the deletion of slots that belong to no queue.
    pub(crate) fn drop_slots(&self, slots: Vec<Slot>) {
        self.open.lock().dropped.extend(slots);
    }

    /// Applies disk backpressure: returns the longest time to pause the publisher, in milliseconds.
    ///
    /// The result is 0 unless the write backlog is large or paging is falling behind. The
    /// publisher's mailbox is notified when it may resume. Its last messages count until then, with
    /// the result of `charge`.
    pub(crate) fn throttle(
        &self,
        publisher: &Arc<ConnectionHandle>,
        charge: impl FnOnce() -> Charge,
    ) -> u64 {
        if !self.is_congested() {
            return 0;
        }
        let mut open = self.open.lock();
        // The group may have been closed before the lock was taken.
        if !self.is_congested() {
            return 0;
        }
        if !open.throttled.last().is_some_and(|last| Arc::ptr_eq(last, publisher)) {
            open.throttled.push(Arc::clone(publisher));
        }
        open.excess.push(charge());
        THROTTLE_MAX_MS
    }

    /// Requests chunks whose messages are likely to be dead-lettered. Such a queue publishes what
    /// it reads, so its reads wait whenever a publisher would.
    pub(crate) fn request_throttled(&self, cell: &Arc<QueueCell>, ids: &mut Vec<ChunkId>) {
        let mut open = self.open.lock();
        if self.is_congested() {
            open.throttled_loads.extend(ChunkLoad::all_of(cell, ids));
        } else {
            drop(open);
            self.loads.request(cell, ids);
        }
    }

    /// Returns whether publishers are throttled, because writing or paging falls behind.
    pub(crate) fn is_congested(&self) -> bool {
        self.is_behind() || self.pressure.is_behind()
    }

    /// Returns the size of the ops that wait for a group commit.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the write backlog is large enough to throttle publishers.
    fn is_behind(&self) -> bool {
        self.waiting_bytes.load(Ordering::Relaxed) > self.backlog_max.0.load(Ordering::Relaxed)
    }

    /// Sets the unwritten bytes above which publishers are throttled.
    pub(crate) fn set_backlog_max(&self, bytes: usize) {
        self.backlog_max.0.store(bytes.max(Limits::get().early_group_bytes), Ordering::Relaxed);
    }

    /// Scales the full size of another buffer as the write backlog is scaled, which follows the
    /// node's memory.
    pub(crate) fn scale_to_memory(&self, full: usize) -> usize {
        let backlog_max = self.backlog_max.0.load(Ordering::Relaxed).min(BACKLOG_BYTES_DEFAULT);
        (full as u64 * backlog_max as u64 / BACKLOG_BYTES_DEFAULT as u64) as usize
    }

    /// Resumes the throttled publishers and reads, unless the write backlog is still too large.
    fn resume_throttled(&self, open: &mut OpenGroup) {
        if self.is_behind() {
            return;
        }
        open.excess = Vec::new();
        for publisher in open.throttled.drain(..) {
            publisher.mailbox.resume_reading();
        }
        // With a wide fan-out, one read adds more than one group frees.
        if !open.throttled_loads.is_empty() && !self.pressure.is_overrun() {
            self.loads.push(open.throttled_loads.drain(..));
        }
    }

    /// Returns the queue of chunks to read.
    pub(crate) fn loads(&self) -> &LoadQueue {
        &self.loads
    }

    /// Returns whether any op waits for its group to be sealed.
    #[cfg(test)]
    pub(crate) fn has_open_ops(&self) -> bool {
        let open = self.open.lock();
        !open.entries.is_empty() || !open.full.is_empty()
    }

    /// Returns whether reads wait until the node is no longer congested.
    #[cfg(test)]
    pub(crate) fn has_throttled_loads(&self) -> bool {
        !self.open.lock().throttled_loads.is_empty()
    }

    /// Returns the most full groups that have waited at a time.
    #[cfg(test)]
    pub(crate) fn most_full_groups(&self) -> usize {
        self.open.lock().most_full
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

    /// Requests that the next groups free `bytes` of memory.
    pub(crate) fn request_paging(&self, bytes: usize) {
        self.paging.store(bytes, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Requests that the next group removes obsolete chunks.
    pub(crate) fn request_sweep(&self) {
        self.sweep.store(true, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Returns whether a group commit is requested even without ops.
    fn wants_group(&self) -> bool {
        self.has_paging_request()
            || self.sweep.load(Ordering::Relaxed)
            || self.checkpoints_wanted.load(Ordering::Acquire)
    }

    /// Returns the most bytes that one group pages out, copies to retire records, releases in held
    /// checkpoints, or replaces by rewriting chunks.
    pub(crate) fn step_bytes(&self) -> usize {
        self.backlog_max.0.load(Ordering::Relaxed).saturating_mul(PAGED_MAX_BACKLOGS)
    }

    /// Takes this group's share of the paging request, in bytes. Later groups free the rest.
    pub(crate) fn take_paging(&self) -> usize {
        let max = self.step_bytes();
        let less = |wanted: usize| Some(wanted.saturating_sub(max));
        let wanted = self.paging.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        wanted.unwrap_or_default().min(max)
    }

    /// Returns whether a paging request still waits for the store's writer.
    pub(crate) fn has_paging_request(&self) -> bool {
        self.paging.load(Ordering::Relaxed) > 0
    }

    /// Withdraws the rest of the paging request, because nothing more can be paged out.
    pub(crate) fn cancel_paging(&self) {
        self.paging.store(0, Ordering::Relaxed);
    }

    /// Returns and clears the request for a sweep.
    pub(crate) fn take_sweep(&self) -> bool {
        self.sweep.swap(false, Ordering::Relaxed)
    }

    /// Clears the request for checkpoints, before they are made.
    pub(crate) fn clear_checkpoint_request(&self) {
        self.checkpoints_wanted.store(false, Ordering::Release);
    }

    /// Records the result of a memory check.
    pub(crate) fn set_pressure(&self, reading: PressureReading) {
        if self.pressure.update(reading) {
            // Transient messages cause no group commit that would resume their publishers.
            self.resume_throttled(&mut self.open.lock());
        }
    }

    #[inline]
    pub(crate) fn pressure(&self) -> &Pressure {
        &self.pressure
    }
}

/// Keeps the open group from closing. It is released on drop, even if the turn panics.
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
    /// Returns whether a group should be sealed now.
    fn is_due(&self) -> bool {
        let may_wait = self.syncing || (self.defers_acks && !self.is_urgent);
        let is_worth_writing = !may_wait || self.bytes >= Limits::get().early_group_bytes;
        !self.full.is_empty() || (!self.entries.is_empty() && is_worth_writing)
    }

    /// Takes the waker of a writer if a group is due; during an fsync that can be the second
    /// writer.
    fn waker_if_due(&mut self) -> Option<Waker> {
        if !self.is_due() {
            return None;
        }
        self.waker.take().or_else(|| if self.syncing { self.second_writer.take() } else { None })
    }

    /// Starts the next group if this one is full.
    fn make_room(&mut self, is_for_replica: bool) {
        let limits = Limits::get();
        let is_full = if self.holds == 0 {
            self.bytes >= limits.group_bytes
                || self.entries.len() >= WIDE_GROUP_QUEUES && self.bytes >= WIDE_GROUP_BYTES
                || is_for_replica && self.entries.len() >= limits.group_replicas
        } else {
            self.bytes >= HELD_GROUP_BYTES
        };
        if is_full {
            Rare::GroupFull.reached();
            let full = self.close();
            self.full.push_back(full);
            #[cfg(test)]
            {
                self.most_full = self.most_full.max(self.full.len());
            }
        }
    }

    /// Takes the group's contents and starts the next group.
    fn close(&mut self) -> ClosedGroup {
        let number = self.number;
        self.number += 1;
        self.is_urgent = false;
        self.n_deferrable = self.n_deferrable.saturating_sub(1);
        let entries = std::mem::take(&mut self.entries);
        let bytes = std::mem::take(&mut self.bytes);
        ClosedGroup { number, entries, bytes }
    }

    /// Returns the index of the queue's entry, and adds one unless its newest entry is of the right
    /// kind.
    fn entry(&mut self, cell: &Arc<QueueCell>, is_replica: bool) -> usize {
        self.make_room(is_replica);
        let state = &cell.journal;
        let generation = state.generation();
        if state.group.load(Ordering::Relaxed) == self.number + 1 {
            let at = state.entry.load(Ordering::Relaxed) as usize;
            let known = self
                .entries
                .get(at)
                .filter(|entry| generation.covers(entry.generation, Scope::Replica));
            if known
                .is_some_and(|entry| matches!(entry.content, Content::Replica { .. }) == is_replica)
            {
                return at;
            }
        }
        let at = self.entries.len();
        let content = if is_replica {
            Content::Replica {
                writes: Default::default(),
                last: Default::default(),
                ticket: Default::default(),
            }
        } else {
            Content::Ops(Vec::new())
        };
        self.entries.push(Entry {
            cell: Arc::clone(cell),
            generation,
            content,
            producers: Producers::default(),
        });
        state.group.store(self.number + 1, Ordering::Relaxed);
        // A group has far fewer entries than 2^32.
        state.entry.store(at as u32, Ordering::Relaxed);
        at
    }

    /// Moves the staged positions of a queue into its entry, the one at index `at`.
    fn take_staged(&mut self, queue: QueueId, at: usize) {
        let staged = self.staged.extract_if(.., |(of, ..)| *of == queue);
        self.entries[at]
            .producers
            .0
            .extend(staged.map(|(_, producer, position)| (producer, position)));
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Estimates the size of an op, both in memory and encoded.
pub(super) fn op_size(logged: &EmittedOp) -> usize {
    match &logged.op {
        QueueOp::Publish { block, .. } | QueueOp::Refuse { block, .. } => block.memory() + OP_BYTES,
        QueueOp::Amend { headers, .. } => headers.len() + OP_BYTES,
        QueueOp::Reason { reason, .. } => {
            reason.summary().len() + reason.description().len() + OP_BYTES
        }
        QueueOp::SessionState(change) => change.bytes() + OP_BYTES,
        QueueOp::Track(change) => change.bytes() + OP_BYTES,
        _ => OP_BYTES,
    }
}

/// Writes producer positions to the commit log, so that an unreplicated queue recognises resent
/// publishes after a restart.
///
/// *Invariant:* a position is in the same record as the publishes that it covers. In an earlier
/// record it would confirm messages that a crash has lost; in a later one it would admit
/// duplicates.
impl Journal {
    /// Stages a position to be written with the queue's next ops. The caller holds the queue's lock
    /// until it has appended them.
    pub(crate) fn stage_position(
        &self,
        queue: QueueId,
        producer: ProducerId,
        position: PublishSet,
    ) {
        self.open.lock().staged.push((queue, producer, position));
    }

    /// Appends positions whose publishes are all in the journal already. The caller holds the
    /// queue's lock.
    pub(crate) fn store_positions(&self, cell: &Arc<QueueCell>, mut update: Producers) {
        if update.0.is_empty() {
            return;
        }
        let bytes = update.0.len() * OP_BYTES;
        let waker = {
            let mut open = self.open.lock();
            let at = open.entry(cell, false);
            open.is_urgent = true;
            open.entries[at].producers.0.append(&mut update.0);
            open.bytes += bytes;
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
            open.waker_if_due()
        };
        wake(waker);
    }
}
