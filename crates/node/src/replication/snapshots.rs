//! What copies need of the store, done by its owner between two groups: queues are made again, and copies are sent to
//! mirrors part by part.
//!
//! A copy that is sent is a checkpoint of the leader's queue with all that it holds in chunks, written here first. The
//! chunks that the mirror lacks are read between two groups, at a [pace](throttle) that spares publishers. One that is gone by then
//! holds nothing that is not done, and the mirror is told of that by the entries that follow the copy.

mod throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use leveret_cluster::metadata::sync_batch_size;
use leveret_cluster::replication::stored::{SnapshotChunk, SnapshotPayload};
use leveret_cluster::replication::{NextPart, SnapshotRead};
use leveret_engine::queue::storage::checkpoint::{ChunkMeta, check_chunk, cut_chunk};
use leveret_engine::{Corrupt, Timestamp};
use leveret_store::{ChunkIndex, ChunkKey, MessageStore, ReadError, StoreError};
use parking_lot::Mutex;

use self::throttle::SnapshotThrottle;
use super::repair::ReplicaRepair;
use crate::executor::QueueExecutor;
use crate::proposals::MetadataProposer;
use crate::state::{NodeState, OutgoingSnapshot, Peers, QueueCell, SnapshotStage, Turn};

/// Bytes of parts that are read between two groups at most, about: publishers wait meanwhile.
const PARTS_BYTES: isize = 1 << 20;

/// As what a smaller part counts of these.
const PART_BYTES_MIN: usize = 4 << 10;

/// Bytes of parts that are on their way from this node, about, after which none follows: what waits for a slow network, or for
/// the disk behind it, takes memory here and there.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 64 << 20 };

/// Reads snapshot parts from the store and sends them to followers.
pub(crate) struct SnapshotSender {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    executor: Arc<QueueExecutor>,
    repair: Arc<ReplicaRepair>,
    throttle: Mutex<SnapshotThrottle>,
    /// Bytes of snapshot parts that followers have not acknowledged.
    in_flight: Arc<AtomicUsize>,
}

impl SnapshotSender {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        executor: &Arc<QueueExecutor>,
        repair: &Arc<ReplicaRepair>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            executor: Arc::clone(executor),
            repair: Arc::clone(repair),
            throttle: Mutex::default(),
            in_flight: Arc::default(),
        })
    }

    /// A checkpoint of a queue has been written: it may be one for a copy.
    pub(crate) fn snapshot_stored(&self, cell: &QueueCell, number: u64) {
        if !cell.replica.is_present() {
            return;
        }
        let _queue = cell.queue.lock();
        if let Some(driver) = cell.replica.lock().as_mut() {
            self.executor
                .replica_log()
                .send_messages(cell.id, driver.snapshot_stored(number).into_iter().collect());
            self.state.journal().request_tasks();
        }
    }

    pub(crate) fn serve_parts(
        &self,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        if !self.throttle.lock().allows(now) {
            return Ok(());
        }
        let (mut room, mut waiting) = (PARTS_BYTES, Vec::new());
        let in_flight = &self.in_flight;
        let next = || {
            let may = in_flight.load(Ordering::Relaxed) < IN_FLIGHT_BYTES_MAX;
            if may { self.executor.store_tasks().pop_snapshot() } else { None }
        };
        // A queue comes back at once if what was sent is to be followed by another part.
        while room > 0
            && let Some(cell) = next()
        {
            let reads = {
                let _queue = cell.queue.lock();
                let mut guard = cell.replica.lock();
                let sending = guard.as_mut().and_then(|driver| driver.outgoing.as_mut());
                sending.map_or_else(Vec::new, |sending| {
                    if sending.begin_outgoing(in_flight) {
                        self.state.journal().request_checkpoints();
                    }
                    std::mem::take(&mut sending.reads)
                })
            };
            let mut left = Vec::new();
            for read in reads {
                if room <= 0 || !self.serve_part(store, &cell, &read, &mut room, now)? {
                    left.push(read);
                }
            }
            let _queue = cell.queue.lock();
            if let Some(driver) = cell.replica.lock().as_mut()
                && (!left.is_empty() || driver.wants_snapshot())
            {
                if let Some(sending) = &mut driver.outgoing {
                    let newer = std::mem::replace(&mut sending.reads, left);
                    sending.request(newer);
                }
                waiting.push(Arc::clone(&cell));
            }
        }
        waiting.iter().for_each(|cell| self.executor.store_tasks().add_snapshot(cell));
        if room < PARTS_BYTES {
            self.throttle.lock().sent(now);
        }
        // Otherwise it goes on when a group has been synced, or a part is asked for again.
        if room <= 0 {
            self.state.journal().request_tasks();
        }
        Ok(())
    }

    /// So many bytes of ops are on disk: parts that gave way to them may go on.
    pub(crate) fn note_synced(&self, written: u64, now: Timestamp) {
        self.throttle.lock().written(written, now);
        if self.executor.store_tasks().has_snapshots() {
            self.state.journal().request_tasks();
        }
    }

    /// Serves a part; false if it has to wait.
    fn serve_part(
        &self,
        store: &dyn MessageStore,
        cell: &Arc<QueueCell>,
        read: &SnapshotRead,
        room: &mut isize,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        if !self.peers.with_metadata(|metadata| metadata.is_live(read.node)) {
            // It would be on its way for ever, and keep others waiting. It is asked for again.
            return Ok(true);
        }
        let Some(slot) = cell.journal.slot() else { return Ok(false) };
        let Some(number) = read.part.checked_sub(1) else {
            self.send_part(cell, read, &SnapshotPayload::Begins, NextPart::OnArrival, now);
            return Ok(true);
        };
        let batch_size = self.state.queue_meta(cell.id).as_deref().and_then(sync_batch_size);
        let (found, follows) = {
            let _queue = cell.queue.lock();
            let mut guard = cell.replica.lock();
            let Some(driver) = guard.as_mut() else { return Ok(true) };
            let own = |it: &&mut OutgoingSnapshot| it.node == read.node && it.at == read.at;
            let Some(outgoing) = driver.outgoing_snapshots().find(own) else { return Ok(true) };
            if let SnapshotStage::Stored { state } = &outgoing.stage {
                let mut chunks = Vec::new();
                store.chunk_indexes(slot, &mut |key, index| {
                    if index.end_seq > retained_upto(read, key.priority) {
                        chunks.push((key, index));
                    }
                })?;
                outgoing.stage = SnapshotStage::Listed { state: Arc::clone(state), chunks };
            }
            let SnapshotStage::Listed { state, chunks } = &outgoing.stage else { return Ok(false) };
            match chunks.get(number as usize).copied() {
                Some((key, index)) => (Ok((key, index)), outgoing.follows(index.n, batch_size)),
                None => (Err(Arc::clone(state)), NextPart::Nothing),
            }
        };
        let state = match found {
            Ok((key, index)) => {
                match read_part(store, &key, index, retained_upto(read, key.priority))? {
                    Ok(state) => state,
                    Err(damage) if let Some(command) = self.repair.repair_command(cell.id) => {
                        tracing::error!(%damage, "a part of a queue cannot be copied; a mirror takes over. Look at the disk");
                        // The part is asked for again for as long as this node leads.
                        self.proposer.propose_cluster_command(command, now, Box::new(|_| {}));
                        return Ok(true);
                    }
                    // What is damaged is lost here too, and the queue says so when it comes to it.
                    Err(_) => SnapshotPayload::Gone,
                }
            }
            Err(state) => SnapshotPayload::State(state),
        };
        *room -= self.send_part(cell, read, &state, follows, now).max(PART_BYTES_MIN) as isize;
        Ok(true)
    }

    /// Sends a part; how many bytes that are.
    fn send_part(
        &self,
        cell: &Arc<QueueCell>,
        read: &SnapshotRead,
        state: &SnapshotPayload,
        follows: NextPart,
        now: Timestamp,
    ) -> usize {
        let bytes = state.to_bytes();
        let n = bytes.len();
        let mut turn = Turn::new(now);
        self.executor.with_replica(cell, &mut turn, |replica, now, fx| {
            replica.send_snapshot_part(read, bytes, follows, now, fx);
        });
        self.state.finish(&mut turn);
        n
    }

    #[cfg(test)]
    pub(super) fn bytes_in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }
}

/// Up to which position of a priority a mirror has all that is left.
fn retained_upto(read: &SnapshotRead, priority: u8) -> u64 {
    read.has.iter().find(|(own, _)| *own == priority).map_or(0, |(_, end)| *end)
}

/// Reads a chunk from position `from` on. The inner error describes a chunk that is corrupt or cannot be decoded.
fn read_part(
    store: &dyn MessageStore,
    key: &ChunkKey,
    index: ChunkIndex,
    from: u64,
) -> Result<Result<SnapshotPayload, String>, StoreError> {
    Ok(match store.read_chunk(key) {
        Ok(data) => part_from(&data, key, index, from).map_err(|error| format!("{key}: {error}")),
        Err(ReadError::Missing { .. }) => Ok(SnapshotPayload::Gone),
        Err(damage @ ReadError::Damaged { .. }) => Err(damage.to_string()),
        Err(ReadError::Store(error)) => return Err(error),
    })
}

/// What a chunk has from a position on.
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
    // All messages of a copy last.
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
