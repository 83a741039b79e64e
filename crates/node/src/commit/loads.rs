//! Hands chunk reads to the store's reader and the results back to their queues, and bounds the
//! memory that the queues fill for their consumers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_cluster::limits::Limits;
use leveret_engine::limits::LARGE_BLOCK_BYTES;
use leveret_engine::{Effects, Queue, QueueMeta, Timestamp};
use leveret_frontend::memory::{Admission, MemoryUse, Reservation};
use leveret_store::{ChunkKey, ReadError};
use parking_lot::Mutex;

use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::replication::ReplicaManager;
use crate::state::{ChunkLoad, IdMap, NodeState, QueueCell, Turn, chunk_id};

/// Loads paged-out chunks back into their queues.
#[doc(hidden)]
pub struct ChunkLoader {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    dispatcher: Arc<Dispatcher>,
    /// The reads of large chunks that wait for memory, oldest first. The second list has the huge
    /// ones, whose wait for a turn must not hold up the others.
    waiting: Mutex<[VecDeque<WaitingLoad>; 2]>,
}

struct WaitingLoad {
    load: ChunkLoad,
    bytes: usize,
    reservation: Reservation,
}

impl ChunkLoader {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            replicas: Arc::clone(replicas),
            dispatcher: Arc::clone(dispatcher),
            waiting: Mutex::default(),
        })
    }

    /// Takes the next chunk to read. If there is none, `waker` is woken when there is.
    pub(crate) fn next_load(&self, waker: &Waker) -> Option<ChunkLoad> {
        loop {
            if let Some(load) = self.take_admitted(waker) {
                return Some(load);
            }
            let load = self.state.journal().loads().next(waker)?;
            let chunk = {
                let mut queue = load.cell.queue.lock();
                queue.log_mut().set_short_of_memory(self.state.shortage().is_on());
                queue.log().live_chunk(load.id)
            };
            let bytes = chunk.map_or(0, |chunk| chunk.bytes as usize);
            let limits = self.state.memory().limits();
            // Small chunks never wait behind uploads; they have an allowance instead.
            if bytes < LARGE_BLOCK_BYTES.min(limits.huge) {
                return Some(load);
            }
            // A chunk that a smaller limit has found on disk must be read all the same.
            let bytes = bytes.min(limits.overdraft);
            let mut waiting = self.waiting.lock();
            let reservation = self.state.memory().reservation(MemoryUse::Reads, None);
            waiting[usize::from(bytes > limits.huge)].push_back(WaitingLoad {
                load,
                bytes,
                reservation,
            });
        }
    }

    /// Takes the oldest waiting read if its memory can be reserved.
    fn take_admitted(&self, waker: &Waker) -> Option<ChunkLoad> {
        let is_granted =
            |it: &mut WaitingLoad| it.reservation.grow_to(it.bytes, waker) == Admission::Granted;
        let WaitingLoad { mut load, reservation, .. } =
            self.waiting.lock().iter_mut().find_map(|list| list.pop_front_if(is_granted))?;
        load.reservation = Some(reservation);
        Some(load)
    }

    /// While the queues are short of memory, lets paging evict the messages of consumers that do
    /// not take them. Call it after each memory check.
    pub fn review_stalled_consumers(&self, now: Timestamp) {
        if !self.state.shortage().is_review_due(now) {
            return;
        }
        let mut expects_relief = false;
        for cell in self.state.queues().all() {
            let pins_memory = {
                let queue = cell.queue.lock();
                queue.counts().consumers > 0
                    && queue.log().block_memory() >= Limits::get().paged_bytes_min
            };
            if !pins_memory {
                continue;
            }
            let mut turn = Turn::new(now);
            expects_relief |= self.executor.with_queue(&cell, &mut turn, |queue, fx| {
                queue.log_mut().set_short_of_memory(true);
                queue.review_stalled_consumers(now, fx)
            });
            self.dispatcher.finish(&mut turn);
        }
        self.state.shortage().note_review(expects_relief, now);
    }

    /// Passes a chunk to its queue, or a failure to the repair.
    pub fn finish_load(&self, load: &ChunkLoad, read: Result<Bytes, ReadError>, now: Timestamp) {
        let read = read.map(|bytes| self.state.memory().track_as(MemoryUse::Reads, bytes));
        let is_accepted = self.with_queue(load, read.as_ref().ok(), now, |queue, fx| {
            queue.offer_chunk(load.id, read.as_ref().ok(), now, fx)
        });
        let error = match read {
            Ok(bytes) if is_accepted => {
                return self.replicas.repair().note_read(load.key, &bytes, now);
            }
            Ok(_) => ReadError::damaged_chunk(load.key, "it does not have the queue's messages"),
            Err(error) => error,
        };
        self.replicas.repair().report(&load.cell, load.key, &error, now);
    }

    /// Like [`Self::finish_load`], where `None` stands for a corrupt chunk. A queue without other
    /// replicas drops its messages at once, and the result is then false.
    pub(crate) fn loaded(&self, load: &ChunkLoad, bytes: Option<&Bytes>, now: Timestamp) -> bool {
        let has_others = self.replicas.repair().has_other_replicas(&load.cell);
        let offer =
            |queue: &mut Queue, fx: &mut Effects| queue.chunk_loaded(load.id, bytes, now, fx);
        if !has_others && !self.with_queue(load, bytes, now, offer) {
            return false;
        }
        let read = bytes
            .cloned()
            .ok_or_else(|| ReadError::damaged_chunk(load.key, "its reader has rejected it"));
        match read {
            Ok(bytes) if !has_others => self.replicas.repair().note_read(load.key, &bytes, now),
            read => self.finish_load(load, read, now),
        }
        true
    }

    /// Starts the repair of a corrupt chunk, or returns the load if its queue has no other replica.
    pub(crate) fn repair_from_peers(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        if !self.replicas.repair().has_other_replicas(&load.cell) {
            return Some(load);
        }
        self.loaded(&load, None, now);
        None
    }

    pub(crate) fn queue_of(&self, load: &ChunkLoad) -> Option<Arc<QueueMeta>> {
        self.state.queue_meta(load.queue())
    }

    /// Has chunks read although no queue waits for them, so that damage is reported.
    pub fn check_chunks(&self, keys: &[ChunkKey]) {
        for (cell, key) in self.owners(keys) {
            self.state.journal().loads().request(&cell, &mut vec![chunk_id(key)]);
        }
    }

    /// Has new chunks that lack their data written again. `complete_write` tells their queues that
    /// they are stored, which would otherwise evict their messages.
    pub fn replace_unwritten(
        &self,
        keys: &[ChunkKey],
        complete_write: impl FnOnce(),
        now: Timestamp,
    ) {
        let owners = self.owners(keys);
        for (cell, key) in &owners {
            cell.queue.lock().log_mut().mark_damaged(chunk_id(*key));
        }
        complete_write();
        for (cell, key) in &owners {
            let error =
                ReadError::damaged_chunk(*key, "the commit record with its data cannot be read");
            self.replicas.repair().report(cell, *key, &error, now);
        }
    }

    /// Returns the queue of each chunk that has one.
    fn owners(&self, keys: &[ChunkKey]) -> Vec<(Arc<QueueCell>, ChunkKey)> {
        if keys.is_empty() {
            return Vec::new();
        }
        let cells = self.state.queues().all().into_iter();
        let by_slot: IdMap<_, _> =
            cells.filter_map(|cell| Some((cell.journal.slot()?, cell))).collect();
        keys.iter().filter_map(|key| Some((Arc::clone(by_slot.get(&key.slot)?), *key))).collect()
    }

    /// Runs `offer` on the queue that has requested a chunk, and returns its result. Returns true
    /// if that queue has been rebuilt or emptied since.
    fn with_queue(
        &self,
        load: &ChunkLoad,
        chunk: Option<&Bytes>,
        now: Timestamp,
        offer: impl FnOnce(&mut Queue, &mut Effects) -> bool,
    ) -> bool {
        if !load.is_wanted() {
            return true;
        }
        // Only now is the size known: a chunk also has properties, and messages that have left.
        if let (Some(chunk), None) = (chunk, &load.reservation) {
            self.state.journal().loads().spend_allowance(chunk.len());
        }
        let mut turn = Turn::new(now);
        let is_accepted = self.executor.with_queue(&load.cell, &mut turn, offer);
        self.executor.retry_gets(&load.cell, &mut turn);
        self.dispatcher.finish(&mut turn);
        is_accepted
    }
}
