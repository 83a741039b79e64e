//! What copies need of the store, done by its owner between two groups: queues are made again, and copies are sent to
//! mirrors part by part.
//!
//! A copy that is sent is a checkpoint of the leader's queue with all that it holds in chunks, written here first. The
//! chunks that the mirror lacks are read between two groups, at a [pace](super::pace) that spares publishers. One that is gone by then
//! holds nothing that is not done, and the mirror is told of that by the entries that follow the copy.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use leveret_cluster::ids::{NodeId, Position};
use leveret_cluster::metadata::sync_batch_size;
use leveret_cluster::replication::stored::{SnapshotChunk, SnapshotPayload};
use leveret_cluster::replication::{FatalError, NextPart, Replica, ReplicaMessage, SnapshotRead};
use leveret_engine::queue::storage::checkpoint::{ChunkMeta, check_chunk, cut_chunk};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{Corrupt, Queue, Timestamp};
use leveret_store::{Batch, ChunkIndex, ChunkKey, MessageStore, ReadError, StoreError};

use super::copy::ReplicaDriver;
use super::records::refill;
use crate::effects::Turn;
use crate::journal::{RecoveryError, WrittenCheckpoint, scan_store};
use crate::node::Node;
use crate::queues::{QueueCell, kept};

/// Bytes of parts that are read between two groups at most, about: publishers wait meanwhile.
const PARTS_BYTES: isize = 1 << 20;

/// As what a smaller part counts of these.
const PART_BYTES_MIN: usize = 4 << 10;

/// Bytes of parts that are on their way from this node, about, after which none follows: what waits for a slow network, or for
/// the disk behind it, takes memory here and there.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 64 << 20 };

/// The copies of a queue that are on their way to mirrors, and the parts that these wait for.
#[derive(Debug, Default)]
pub(super) struct OutgoingSnapshots {
    outgoing: Vec<OutgoingSnapshot>,
    reads: Vec<SnapshotRead>,
}

/// A copy on its way to a mirror.
#[derive(Debug)]
struct OutgoingSnapshot {
    node: NodeId,
    at: Position,
    stage: SnapshotStage,
    in_flight: InFlightBytes,
    /// Messages that were sent since the last batch has ended.
    in_batch: u64,
}

/// Bytes that count in a sum for as long as they are known here.
#[derive(Debug)]
struct InFlightBytes {
    own: usize,
    all: Arc<AtomicUsize>,
}

impl InFlightBytes {
    /// Says whether there are fewer than before.
    fn set(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.own, bytes);
        // Wraps where there are fewer, and so does the sum.
        self.all.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        bytes < before
    }
}

impl Drop for InFlightBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[derive(Debug)]
enum SnapshotStage {
    /// A checkpoint is to be made.
    Wanted,
    /// It is made and waits until what it says is committed.
    Made { number: u64, state: Arc<[u8]> },
    /// It has been written.
    Stored { state: Arc<[u8]> },
    /// It can be sent.
    Listed { state: Arc<[u8]>, chunks: Vec<(ChunkKey, ChunkIndex)> },
}

impl OutgoingSnapshot {
    /// Counts a part with `n` messages.
    fn follows(&mut self, n: u32, batch_size: Option<u64>) -> NextPart {
        self.in_batch += u64::from(n);
        if batch_size.is_none_or(|size| self.in_batch < size) {
            return NextPart::AtOnce;
        }
        self.in_batch = 0;
        NextPart::OnArrival
    }

    fn restart(&mut self) {
        if let SnapshotStage::Listed { state, .. } = &self.stage {
            self.stage = SnapshotStage::Stored { state: Arc::clone(state) };
        }
    }
}

/// Why the node has to end.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] RecoveryError),
    /// Going on would lose what was confirmed.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

impl From<StoreError> for ReplicaError {
    fn from(error: StoreError) -> Self {
        Self::Store(error.into())
    }
}

impl OutgoingSnapshots {
    /// Mirrors want parts. Only the last one counts that each has asked for: what it said that it has may be gone since.
    pub(super) fn request(&mut self, supplies: Vec<SnapshotRead>) {
        for supply in supplies {
            self.reads.retain(|earlier| earlier.node != supply.node);
            self.reads.push(supply);
        }
    }

    /// Counts what is on its way; whether it is less than before.
    pub(super) fn count_in_flight(&mut self, replica: &Replica) -> bool {
        let mut less = false;
        for it in &mut self.outgoing {
            less |= it.in_flight.set(replica.snapshot_bytes_in_flight(it.node));
        }
        less
    }

    /// Whether something waits for more to be committed.
    pub(super) fn waits_for_commit(&self) -> bool {
        self.outgoing
            .iter()
            .any(|it| matches!(it.stage, SnapshotStage::Wanted | SnapshotStage::Made { .. }))
    }

    /// Forgets copies that no mirror asks for any more, and begins those that it asks for now; whether there are any.
    fn begin_outgoing(&mut self, under_way: &Arc<AtomicUsize>) -> bool {
        let Self { outgoing, reads: supplies } = self;
        let mut any = false;
        for SnapshotRead { node, at, part, .. } in supplies {
            match outgoing.iter_mut().find(|it| it.node == *node && it.at == *at) {
                None => {
                    outgoing.retain(|it| it.node != *node);
                    let under_way = InFlightBytes { own: 0, all: Arc::clone(under_way) };
                    let (node, at, snapshot) = (*node, *at, SnapshotStage::Wanted);
                    outgoing.push(OutgoingSnapshot {
                        node,
                        at,
                        stage: snapshot,
                        in_flight: under_way,
                        in_batch: 0,
                    });
                    any = true;
                }
                // It begins again, and may have something else by now.
                Some(it) if *part == 0 => it.restart(),
                Some(_) => {}
            }
        }
        any
    }
}

impl ReplicaDriver {
    fn outgoing_snapshots(&mut self) -> impl Iterator<Item = &mut OutgoingSnapshot> {
        self.outgoing.iter_mut().flat_map(|sending| &mut sending.outgoing)
    }

    /// Whether a checkpoint is to be made for a copy.
    fn wants_snapshot(&self) -> bool {
        let mut outgoing = self.outgoing.iter().flat_map(|sending| &sending.outgoing);
        self.awaits_checkpoint() || outgoing.any(|it| matches!(it.stage, SnapshotStage::Wanted))
    }

    /// The checkpoint has been made.
    fn snapshot_made(&mut self, number: u64, queue: &Queue) {
        if let Some(incoming) = &mut self.incoming {
            incoming.checkpoint_made(number, queue.next_positions());
        }
        let mut effects =
            self.outgoing_snapshots().filter(|it| matches!(it.stage, SnapshotStage::Wanted));
        if let Some(first) = effects.next() {
            let state: Arc<[u8]> = queue.snapshot_state().into();
            for it in std::iter::once(first).chain(effects) {
                it.stage = SnapshotStage::Made { number, state: Arc::clone(&state) };
            }
        }
    }

    /// A checkpoint has been written. What a leader is to be answered that waits for it.
    fn snapshot_stored(&mut self, written: u64) -> Option<(NodeId, ReplicaMessage)> {
        for it in self.outgoing_snapshots() {
            if let SnapshotStage::Made { number, state } = &it.stage
                && *number == written
            {
                it.stage = SnapshotStage::Stored { state: Arc::clone(state) };
            }
        }
        self.incoming.as_mut()?.checkpoint_stored(written)
    }
}

impl Node {
    /// Makes the checkpoints that are wanted for copies.
    pub(crate) fn take_snapshots(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let cells = self.replicas.snapshots.lock().clone();
        for cell in cells.into_values() {
            self.add_checkpoint(batch, written, &cell, |queue| {
                let mut place = cell.replica.lock();
                let driver = place.as_mut().filter(|driver| driver.wants_snapshot())?;
                let checkpoint = queue.checkpoint(OpIndex(u64::MAX));
                driver.snapshot_made(checkpoint.number, queue);
                Some(checkpoint)
            });
        }
    }

    /// A checkpoint of a queue has been written: it may be one for a copy.
    pub(crate) fn snapshot_stored(&self, cell: &QueueCell, number: u64) {
        if !cell.replica.is_present() {
            return;
        }
        let _queue = cell.queue.lock();
        if let Some(driver) = cell.replica.lock().as_mut() {
            self.send_messages(cell.id, driver.snapshot_stored(number).into_iter().collect());
            self.journal.request_tasks();
        }
    }

    /// Does what copies need of the store. To be called by its owner between two groups, whenever [`Node::seal`] is; it
    /// costs nothing while there is nothing to do.
    ///
    /// # Errors
    /// [`ReplicaError`]; the process has to end.
    pub fn serve_replicas(
        &self,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), ReplicaError> {
        if !self.journal.take_task_request() {
            return Ok(());
        }
        if let Some(fatal) = *self.replicas.fatal.lock() {
            return Err(fatal.into());
        }
        self.rebuild_due(store, now)?;
        self.serve_parts(store, now)
    }

    fn rebuild_due(&self, store: &dyn MessageStore, now: Timestamp) -> Result<(), ReplicaError> {
        let next = self.replicas.next_group.load(Ordering::Acquire);
        let due: Vec<_> = {
            let mut again = self.replicas.rebuilds.lock();
            let due = again.extract_if(|_, (_, group)| *group < next);
            due.map(|(_, (cell, _))| cell).collect()
        };
        if !self.replicas.rebuilds.lock().is_empty() {
            self.journal.request_tasks();
        }
        if due.is_empty() {
            return Ok(());
        }
        let find = |slot, id| {
            let cell = due.iter().find(|cell| cell.id == id)?;
            (cell.journal.slot() == Some(slot)).then(|| Arc::clone(cell))
        };
        let scan = scan_store(store, &find, &mut |_, _, _| {})?;
        for found in scan.queues.into_values() {
            let cell = Arc::clone(&found.cell);
            let (recovery, driver) = found.finish(false)?;
            let Some((_, applied)) = driver else { continue };
            let mut turn = Turn::new(now);
            let leads = self.with_queue(&cell, &mut turn, |queue, fx| {
                let mut place = cell.replica.lock();
                // It may have changed once more.
                let again = self.replicas.rebuilds.lock().contains_key(&cell.id);
                let Some(driver) = place.as_mut().filter(|_| !again) else { return false };
                queue.reset(kept(cell.keep, OpIndex(1)), now, fx);
                refill(&cell, queue, recovery, applied, now, fx);
                driver.rebuilt(queue, applied, now, fx);
                if driver.has_unreadable_entry {
                    self.stop_for(FatalError::UnreadableEntry { queue: cell.id });
                }
                if driver.wants_snapshot() {
                    self.request_snapshot(&cell);
                }
                driver.update_delivery(queue, self.replicas.lease_until(), now, fx);
                queue.is_leader()
            });
            self.finish(&mut turn);
            if leads {
                // What came while it could not be taken in.
                self.resume_queue(cell.id, now);
            }
        }
        Ok(())
    }

    fn serve_parts(&self, store: &dyn MessageStore, now: Timestamp) -> Result<(), ReplicaError> {
        if !self.replicas.throttle.lock().allows(now) {
            return Ok(());
        }
        let (mut room, mut waiting) = (PARTS_BYTES, Vec::new());
        let under_way = &self.replicas.in_flight;
        let next = || {
            let may = under_way.load(Ordering::Relaxed) < IN_FLIGHT_BYTES_MAX;
            if may { self.replicas.snapshots.lock().pop_first() } else { None }
        };
        // A queue comes back at once if what was sent is to be followed by another part.
        while room > 0
            && let Some((id, cell)) = next()
        {
            let supplies = {
                let _queue = cell.queue.lock();
                let mut place = cell.replica.lock();
                let sending = place.as_mut().and_then(|driver| driver.outgoing.as_mut());
                sending.map_or_else(Vec::new, |sending| {
                    if sending.begin_outgoing(under_way) {
                        self.journal.request_checkpoints();
                    }
                    std::mem::take(&mut sending.reads)
                })
            };
            let mut left = Vec::new();
            for supply in supplies {
                if room <= 0 || !self.serve_part(store, &cell, &supply, &mut room, now)? {
                    left.push(supply);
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
                waiting.push((id, Arc::clone(&cell)));
            }
        }
        self.replicas.snapshots.lock().extend(waiting);
        if room < PARTS_BYTES {
            self.replicas.throttle.lock().sent(now);
        }
        // Otherwise it goes on when a group has been synced, or a part is asked for again.
        if room <= 0 {
            self.journal.request_tasks();
        }
        Ok(())
    }

    /// So many bytes of ops are on disk: parts that gave way to them may go on.
    pub(crate) fn note_synced(&self, written: u64, now: Timestamp) {
        self.replicas.throttle.lock().written(written, now);
        if !self.replicas.snapshots.lock().is_empty() {
            self.journal.request_tasks();
        }
    }

    /// Serves a part; false if it has to wait.
    fn serve_part(
        &self,
        store: &dyn MessageStore,
        cell: &Arc<QueueCell>,
        supply: &SnapshotRead,
        room: &mut isize,
        now: Timestamp,
    ) -> Result<bool, ReplicaError> {
        if !self.with_metadata(|metadata| metadata.is_live(supply.node)) {
            // It would be on its way for ever, and keep others waiting. It is asked for again.
            return Ok(true);
        }
        let Some(slot) = cell.journal.slot() else { return Ok(false) };
        let Some(number) = supply.part.checked_sub(1) else {
            self.send_part(cell, supply, &SnapshotPayload::Begins, NextPart::OnArrival, now);
            return Ok(true);
        };
        let batch_size = self.queue_meta(cell.id).as_deref().and_then(sync_batch_size);
        let (found, follows) = {
            let _queue = cell.queue.lock();
            let mut place = cell.replica.lock();
            let Some(driver) = place.as_mut() else { return Ok(true) };
            let own = |it: &&mut OutgoingSnapshot| it.node == supply.node && it.at == supply.at;
            let Some(outgoing) = driver.outgoing_snapshots().find(own) else { return Ok(true) };
            if let SnapshotStage::Stored { state } = &outgoing.stage {
                let mut chunks = Vec::new();
                store.chunk_indexes(slot, &mut |key, index| {
                    if index.end_seq > has(supply, key.priority) {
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
            Ok((key, index)) => match read_part(store, &key, index, has(supply, key.priority))? {
                Ok(state) => state,
                Err(damage) if let Some(command) = self.repair_command(cell.id) => {
                    tracing::error!(%damage, "a part of a queue cannot be copied; a mirror takes over. Look at the disk");
                    // The part is asked for again for as long as this node leads.
                    self.propose_cluster_command(command, now, Box::new(|_| {}));
                    return Ok(true);
                }
                // What is damaged is lost here too, and the queue says so when it comes to it.
                Err(_) => SnapshotPayload::Gone,
            },
            Err(state) => SnapshotPayload::State(state),
        };
        *room -= self.send_part(cell, supply, &state, follows, now).max(PART_BYTES_MIN) as isize;
        Ok(true)
    }

    /// Sends a part; how many bytes that are.
    fn send_part(
        &self,
        cell: &Arc<QueueCell>,
        supply: &SnapshotRead,
        state: &SnapshotPayload,
        follows: NextPart,
        now: Timestamp,
    ) -> usize {
        let bytes = state.to_bytes();
        let n = bytes.len();
        let mut turn = Turn::new(now);
        self.with_replica(cell, &mut turn, |replica, now, fx| {
            replica.send_snapshot_part(supply, bytes, follows, now, fx);
        });
        self.finish(&mut turn);
        n
    }
}

/// Up to which position of a priority a mirror has all that is left.
fn has(supply: &SnapshotRead, priority: u8) -> u64 {
    supply.has.iter().find(|(own, _)| *own == priority).map_or(0, |(_, end)| *end)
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
