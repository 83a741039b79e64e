//! Sends queue snapshots to followers, part by part. The store's writer runs this between two group
//! commits.
//!
//! A snapshot is a checkpoint of the leader's queue with all messages flushed to chunks; it is
//! written to the leader's store first. The chunks that the follower lacks are then read and sent,
//! [throttled](throttle) in favour of publishers. A chunk that has been deleted by then held no
//! live messages, and the follower learns that from the log entries after the snapshot. Sparse
//! chunks are therefore not rewritten during a transfer. A damaged chunk holds the snapshot up
//! until it is replaced or deleted. A follower with a disk alarm gets no chunks.

mod throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::sync_batch_size;
use leveret_cluster::replication::stored::{ChunkListId, SnapshotChunk, SnapshotPayload};
use leveret_cluster::replication::{NextPart, SnapshotRead};
use leveret_engine::queue::storage::checkpoint::{ChunkMeta, check_chunk, cut_chunk};
use leveret_engine::{Corrupt, Timestamp};
use leveret_store::{ChunkIndex, ChunkKey, MessageStore, ReadError, StoreError};
use parking_lot::Mutex;

use self::throttle::SnapshotThrottle;
use super::repair::ChunkRepair;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, Peers, QueueCell, SnapshotStage, Turn, count_visits};

/// The minimum that one part is charged against [`Limits::snapshot_round_bytes`].
const PART_BYTES_MIN: usize = 4 << 10;

/// Reads snapshot parts from the store and sends them to followers.
pub(crate) struct SnapshotSender {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    repair: Arc<ChunkRepair>,
    throttle: Mutex<SnapshotThrottle>,
    /// Bytes of snapshot parts that followers have not acknowledged.
    in_flight: Arc<AtomicUsize>,
    /// The number of the next list of chunks.
    next_list: AtomicU64,
}

impl SnapshotSender {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        repair: &Arc<ChunkRepair>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            repair: Arc::clone(repair),
            throttle: Mutex::default(),
            in_flight: Arc::default(),
            next_list: AtomicU64::new(1),
        })
    }

    /// Reports that checkpoint `number` of a queue is written; a snapshot may be waiting for it.
    /// The caller holds the queue's lock.
    pub(crate) fn snapshot_stored(&self, cell: &QueueCell, number: u64) {
        if !cell.replica.is_present() {
            return;
        }
        if let Some(driver) = cell.replica.lock().as_mut() {
            self.executor
                .replica_log()
                .send_messages(cell.id, driver.snapshot_stored(number).into_iter().collect());
            self.state.journal().request_tasks();
        }
    }

    pub(crate) fn serve_parts(&self, store: &dyn MessageStore, now: Timestamp) {
        if !self.throttle.lock().allows(now) {
            return;
        }
        let round_bytes = Limits::get().snapshot_round_bytes as isize;
        let mut budget = round_bytes;
        let mut waiting = Vec::new();
        let in_flight = &self.in_flight;
        let bytes_max =
            self.state.journal().scale_to_memory(Limits::get().snapshot_in_flight_bytes);
        let next = || {
            let has_room = in_flight.load(Ordering::Relaxed) < bytes_max;
            if has_room { self.executor.store_tasks().pop_snapshot() } else { None }
        };
        // A queue is requeued at once if another part may follow the one just sent.
        while budget > 0
            && let Some(cell) = next()
        {
            count_visits(1);
            let reads = {
                let _queue = cell.queue.lock();
                let mut guard = cell.replica.lock();
                let outgoing = guard.as_mut().and_then(|driver| driver.outgoing());
                outgoing.map_or_else(Vec::new, |outgoing| {
                    if outgoing.begin_outgoing(in_flight) {
                        self.executor.store_tasks().request_snapshot(&cell);
                    }
                    std::mem::take(&mut outgoing.reads)
                })
            };
            let mut deferred = Vec::new();
            for read in reads {
                if budget <= 0 {
                    deferred.push(read);
                    continue;
                }
                match self.serve_part(store, &cell, &read, &mut budget, now) {
                    Ok(true) => {}
                    Ok(false) => deferred.push(read),
                    // The part is requested again, and the scrub repairs a damaged index entry.
                    Err(error) => tracing::error!(%error, "cannot list the chunks for a snapshot"),
                }
            }
            let _queue = cell.queue.lock();
            if let Some(driver) = cell.replica.lock().as_mut()
                && !deferred.is_empty()
            {
                if let Some(outgoing) = driver.outgoing() {
                    let newer = std::mem::replace(&mut outgoing.reads, deferred);
                    outgoing.request(newer);
                }
                waiting.push(Arc::clone(&cell));
            }
        }
        waiting.iter().for_each(|cell| self.executor.store_tasks().add_snapshot(cell));
        if budget < round_bytes {
            self.throttle.lock().sent(now);
        }
        // If budget is left, sending resumes when a group is synced or a part is requested again.
        if budget <= 0 {
            self.state.journal().request_tasks();
        }
    }

    /// Reports `written` bytes of synced ops to the throttle, and resumes paused snapshots.
    pub(crate) fn note_synced(&self, written: u64, now: Timestamp) {
        self.throttle.lock().written(written, now);
        if self.executor.store_tasks().has_snapshots() {
            self.state.journal().request_tasks();
        }
    }

    /// Serves one part request. Returns `false` if the request must be retried later.
    fn serve_part(
        &self,
        store: &dyn MessageStore,
        cell: &Arc<QueueCell>,
        read: &SnapshotRead,
        budget: &mut isize,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        if !self.peers.with_metadata(|metadata| metadata.is_live(read.node)) {
            // The part would stay in flight forever and block other snapshots. It is requested
            // again later.
            return Ok(true);
        }
        let Some(slot) = cell.journal.slot() else { return Ok(false) };
        let Some(number) = read.part.checked_sub(1) else {
            self.send_part(
                cell,
                read,
                SnapshotPayload::Begins.to_bytes(),
                NextPart::OnArrival,
                now,
            );
            *budget -= PART_BYTES_MIN as isize;
            return Ok(true);
        };
        let batch_size = self.state.queue_meta(cell.id).as_deref().and_then(sync_batch_size);
        let list;
        let (found, follows) = {
            let _queue = cell.queue.lock();
            let mut guard = cell.replica.lock();
            let outgoing = guard.as_mut().and_then(|driver| driver.outgoing()?.snapshot_for(read));
            let Some(outgoing) = outgoing else { return Ok(true) };
            if let SnapshotStage::Stored { state } = &outgoing.stage {
                let mut chunks = Vec::new();
                store.chunk_indexes(slot, &mut |key, index| {
                    if index.end_seq > retained_upto(read, key.priority) {
                        chunks.push((key, index));
                    }
                })?;
                let id = ChunkListId {
                    number: self.next_list.fetch_add(1, Ordering::Relaxed),
                    has: read.has.clone(),
                };
                outgoing.stage = SnapshotStage::Listed { id, state: Arc::clone(state), chunks };
            }
            outgoing.refresh_keys(store, slot)?;
            let SnapshotStage::Listed { id, state, chunks } = &outgoing.stage else {
                return Ok(false);
            };
            list = id.clone();
            match chunks.get(number as usize).copied() {
                Some((key, index)) => (Ok((key, index)), outgoing.follows(index.n, batch_size)),
                None => (Err(Arc::clone(state)), NextPart::Nothing),
            }
        };
        let state = match found {
            Ok(chunk) => match self.read_part(store, cell, read, chunk, now) {
                Some(part) => part,
                // The part is requested again for as long as this node leads.
                None => return Ok(true),
            },
            Err(state) => SnapshotPayload::State(state),
        };
        if let SnapshotPayload::Chunk(chunk) = &state
            && self.state.letter_throttle().is_alarmed(read.node)
        {
            // The follower requests the part again. Consumers may have deleted the chunk by then.
            *budget -= chunk.data.len().max(PART_BYTES_MIN) as isize;
            return Ok(true);
        }
        let bytes = list.with_payload(&state);
        *budget -= bytes.len().max(PART_BYTES_MIN) as isize;
        self.send_part(cell, read, bytes, follows, now);
        Ok(true)
    }

    /// Reads the part of a chunk that the follower lacks. Returns `None` while the chunk is
    /// damaged: the follower must get its messages, or the op that drops them.
    fn read_part(
        &self,
        store: &dyn MessageStore,
        cell: &Arc<QueueCell>,
        read: &SnapshotRead,
        (key, index): (ChunkKey, ChunkIndex),
        now: Timestamp,
    ) -> Option<SnapshotPayload> {
        if self.repair.delays_snapshot(key, read.node) {
            return None;
        }
        let part = store.read_chunk(&key).and_then(|data| {
            part_from(&data, &key, index, retained_upto(read, key.priority))
                .map_err(|error| ReadError::damaged_chunk(key, &error.to_string()))
        });
        let error = match part {
            Ok(part) => return Some(part),
            Err(error) => error,
        };
        if self.repair.report(cell, key, &error, now) {
            self.repair.delays_snapshot(key, read.node);
            return None;
        }
        let awaits_replacement = {
            let _queue = cell.queue.lock();
            cell.replica.lock().as_ref()?.outgoing_ref()?.awaits_replacement()
        };
        if !awaits_replacement && matches!(error, ReadError::Missing { .. }) {
            return Some(SnapshotPayload::Gone);
        }
        // The chunk is obsolete, but only a written checkpoint shows that no later leader needs it.
        self.executor.store_tasks().request_replacement(cell);
        None
    }

    fn send_part(
        &self,
        cell: &Arc<QueueCell>,
        read: &SnapshotRead,
        bytes: Arc<[u8]>,
        follows: NextPart,
        now: Timestamp,
    ) {
        let mut turn = Turn::new(now);
        self.executor.with_replica(cell, &mut turn, |replica, now, fx| {
            replica.send_snapshot_part(read, bytes, follows, now, fx);
        });
        self.state.finish(&mut turn);
    }

    #[cfg(test)]
    pub(super) fn bytes_in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }
}

/// Returns the position up to which the follower already has all live messages of a priority.
fn retained_upto(read: &SnapshotRead, priority: u8) -> u64 {
    read.has.iter().find(|(own, _)| *own == priority).map_or(0, |(_, end)| *end)
}

/// Builds a part from the messages of a chunk at or after position `from`.
fn part_from(
    data: &Bytes,
    key: &ChunkKey,
    index: ChunkIndex,
    from: u64,
) -> Result<SnapshotPayload, Corrupt> {
    let ChunkIndex { n, end_seq: end, bytes, min_expiry, first_at, flags } = index;
    let meta = ChunkMeta { n, end, bytes, min_expiry, first_at, flags };
    if key.first_seq >= from {
        check_chunk(data)?;
        return Ok(part(key.priority, key.first_seq, meta, data));
    }
    let rest = cut_chunk(data, &meta, from)?;
    Ok(rest.map_or(SnapshotPayload::Gone, |(meta, rest)| part(key.priority, from, meta, &rest)))
}

fn part(priority: u8, first: u64, meta: ChunkMeta, data: &[u8]) -> SnapshotPayload {
    let ChunkMeta { n, end, bytes, min_expiry, first_at, flags } = meta;
    // A replicated queue stores transient messages like persistent ones.
    let flags = flags & !ChunkMeta::TRANSIENT;
    let data = Arc::from(data);
    SnapshotPayload::Chunk(SnapshotChunk {
        priority,
        first,
        end,
        n,
        bytes,
        min_expiry,
        first_at,
        flags,
        data,
    })
}
