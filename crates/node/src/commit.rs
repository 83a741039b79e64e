//! Group commit: turns the journal's open group into a store batch, and confirms it once synced.
//!
//! The store's writer calls [`GroupCommit::seal`], writes the batch, calls
//! [`GroupCommit::written`], fsyncs, and calls [`GroupCommit::synced`]. The submodules encode
//! batches, write checkpoints, retire commit records, and read queues back from the store.

mod checkpoints;
mod encode;
mod format;
mod group;
mod loads;
mod pending;
mod quarantine;
mod queue_memory;
mod rebuild;
mod reclaim;
mod recovery;
mod relocate;
mod replayed_bodies;
mod rescue;
mod scan;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::limits::Limits;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::ops::QueueOp;
use leveret_engine::queue::storage::ops::encode::WrittenBodies;
use leveret_store::{Batch, Gcn, Slot, StoreError};

use self::checkpoints::Checkpointer;
use self::encode::WrittenCheckpoint;
use self::group::GroupMember;
use self::pending::PendingCheckpoints;
use self::queue_memory::QueueMemory;
use self::rebuild::ReplicaRebuilder;
use self::recovery::QueueRecovery;
use self::relocate::LogRelocator;
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::proxy::{LeaderProxy, OriginProxy};
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::state::{
    ClosedGroup, Content, DroppedSlots, Entry, IdMap, NodeState, Peers, ReplicaWrite, Scope, Turn,
};

pub use self::group::SealedGroup;
pub use self::loads::ChunkLoader;
pub use self::quarantine::QuarantinedReplica;
pub use self::rebuild::ReplicaError;
pub use self::recovery::{Delivered, Recovered};
pub use self::rescue::QueueRescue;
pub use self::scan::RecoveryError;

/// The size from which a body is worth two more system calls to save its copy into the record.
const SPLICED_BODY_BYTES_MIN: usize = 64 * 1024;

/// Turns the journal's groups into store batches, and confirms their ops after the fsync.
pub(crate) struct GroupCommit {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    dispatcher: Arc<Dispatcher>,
    relocator: Arc<LogRelocator>,
    checkpoints: Arc<Checkpointer>,
    queue_memory: Arc<QueueMemory>,
    loader: Arc<ChunkLoader>,
    rebuilder: Arc<ReplicaRebuilder>,
    recovery: Arc<QueueRecovery>,
}

impl GroupCommit {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        leader: &Arc<LeaderProxy>,
        origin: &Arc<OriginProxy>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        let pending = PendingCheckpoints::new(state, remote);
        let relocator = LogRelocator::new(state, &pending);
        let window = Arc::default();
        let queue_memory = QueueMemory::new(state, &pending, &window);
        let checkpoints =
            Checkpointer::new(state, executor, &pending, &relocator, &window, &queue_memory);
        let loader = ChunkLoader::new(state, executor, replicas, dispatcher);
        let rebuilder = ReplicaRebuilder::new(state, executor, replicas, origin, dispatcher);
        let recovery = QueueRecovery::new(
            state,
            remote,
            executor,
            replicas,
            leader,
            dispatcher,
            &checkpoints,
            &loader,
        );
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            replicas: Arc::clone(replicas),
            dispatcher: Arc::clone(dispatcher),
            relocator,
            checkpoints,
            queue_memory,
            loader,
            rebuilder,
            recovery,
        })
    }

    pub(crate) fn checkpoints(&self) -> &Checkpointer {
        &self.checkpoints
    }

    pub(crate) fn queue_memory(&self) -> &QueueMemory {
        &self.queue_memory
    }

    pub(crate) fn loader(&self) -> &ChunkLoader {
        &self.loader
    }

    pub(crate) fn rebuilder(&self) -> &ReplicaRebuilder {
        &self.rebuilder
    }

    pub(crate) fn recovery(&self) -> &QueueRecovery {
        &self.recovery
    }

    /// Like [`Self::seal`], with all bodies copied into the record and the chunks.
    pub(crate) fn seal_copied(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        Ok(self.seal(waker, slot, WrittenBodies::default())?.map(SealedGroup::with_whole_chunks))
    }

    /// Like [`Self::seal`], with large bodies spliced.
    pub(crate) fn seal_spliced(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        Ok(self.seal_detached(waker, slot)?.map(SealedGroup::with_whole_chunks))
    }

    /// Like [`Self::seal_spliced`], with no shared body copied into a chunk.
    pub(crate) fn seal_detached(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        self.seal(waker, slot, WrittenBodies::splicing(SPLICED_BODY_BYTES_MIN))
    }

    /// Closes the oldest group and encodes it as a batch, with any due checkpoints. If there is no
    /// work, returns `None` and wakes `waker` when there is. `slot` allocates a slot for a queue's
    /// first write, and `bodies` decides which bodies are spliced.
    ///
    /// The caller saves [`SealedGroup::quarantined_replicas`], writes [`SealedGroup::batch`], calls
    /// [`Self::written`], fsyncs, and calls [`Self::synced`]. Groups must be written in the order
    /// in which they were sealed. To save memory, the caller first applies
    /// [`SealedGroup::split_new_slots`], [`Self::split_checkpoints`] and
    /// [`SealedGroup::split_after_record`], in that order.
    ///
    /// # Errors
    /// Returns the errors of `slot`.
    pub(crate) fn seal(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
        mut bodies: WrittenBodies,
    ) -> Result<Option<SealedGroup>, StoreError> {
        let journal = self.state.journal();
        if !journal.is_sealable(waker) {
            return Ok(None);
        }
        let mut new_slots = Vec::new();
        let slot = &mut || slot().inspect(|new| new_slots.push(*new));
        let mut batch = Batch::default();
        // Checkpoint before closing, so that every op they cover is in this group or an earlier
        // one.
        let checkpoints = if journal.is_writing_checkpoints() {
            Vec::new()
        } else {
            self.checkpoints.add_due_checkpoints(&mut batch, slot)?
        };
        let (ClosedGroup { number, entries, bytes }, DroppedSlots { dropped, quarantined }) =
            journal.close();
        self.state.disk().note_sealed(number);
        // Allocate once; growing would copy the record several times. Elided ops leave part of the
        // reservation untouched.
        batch.record.reserve(bytes.saturating_sub(spliceable_bytes(&entries, &bodies)));
        let has_snapshot_end = entries.iter().any(ends_snapshot);
        let mut sealed = SealedGroup {
            batch,
            splices: Vec::new(),
            queues: Vec::with_capacity(entries.len()),
            number,
            checkpoints,
            quarantined,
            record_bytes: 0,
            has_huge_record: false,
            gcn: Gcn(0),
            is_atomic: false,
            new_slots: Vec::new(),
        };
        for entry in entries {
            sealed.add(entry, &mut bodies, slot)?;
        }
        sealed.record_bytes = (sealed.batch.record.len() + bodies.spliced_bytes()) as u64;
        let huge_bytes = journal.scale_to_memory(Limits::get().huge_record_bytes as usize);
        sealed.has_huge_record = sealed.record_bytes >= huge_bytes.max(1) as u64;
        sealed.splices = bodies.into_splices();
        sealed.batch.dropped_slots.extend(dropped);
        // A crash must not leave a replica with two slots, or with the log of a snapshot only.
        let may_change_slots =
            self.is_member() && !new_slots.is_empty() && !sealed.batch.dropped_slots.is_empty();
        sealed.is_atomic = has_snapshot_end || may_change_slots;
        sealed.new_slots = new_slots;
        if !sealed.has_huge_record && self.checkpoints.window().skips_record_parts {
            sealed.batch.record_parts.clear();
        }
        Ok(Some(sealed))
    }

    fn is_member(&self) -> bool {
        self.peers.membership().is_some()
    }

    /// Moves large checkpoints out of a group, so that its confirms do not wait for them. A large
    /// record is split from checkpoints of any size.
    ///
    /// The caller writes the result like a group, after `group`. Later groups may be written
    /// meanwhile; they have no checkpoints until [`Self::checkpoints_synced`] is called. A cluster
    /// member gets `None`, because a later group may replace the replica of a checkpoint.
    pub(crate) fn split_checkpoints(&self, group: &mut SealedGroup) -> Option<SealedGroup> {
        let is_due = group.has_large_record()
            || group.checkpoint_bytes() >= Limits::get().split_checkpoint_bytes;
        if !is_due || self.is_member() {
            return None;
        }
        let checkpoints = group.take_all_but_record()?;
        self.state.journal().begin_checkpoints();
        Some(checkpoints)
    }

    /// Records that the result of [`Self::split_checkpoints`] is written and fsynced.
    pub(crate) fn checkpoints_synced(&self) {
        self.state.journal().end_checkpoints();
    }

    /// Records whether an fsync is in progress. Meanwhile [`Self::seal`] skips small groups, since
    /// each would cost an fsync. A caller with only one writer need not call this.
    pub(crate) fn set_syncing(&self, syncing: bool) {
        self.state.journal().set_syncing(syncing);
    }

    /// Returns whether a group is large enough to write during the previous group's fsync. If not,
    /// `waker` is woken when one is.
    pub(crate) fn wants_second_writer(&self, waker: &Waker) -> bool {
        self.state.journal().wants_second_writer(waker)
    }

    /// Records that a group was written as `gcn`: tells its queues where their chunks and
    /// checkpoints are, and adds the record to the window.
    pub(crate) fn written(&self, sealed: &mut SealedGroup, gcn: Gcn) {
        sealed.gcn = gcn;
        let mut relocated = IdMap::default();
        for GroupMember { cell, generation, chunks, replica_chunks, repeated, .. } in
            &mut sealed.queues
        {
            let first = self.relocator.written((cell, *generation), *repeated, replica_chunks, gcn);
            relocated.extend(first.map(|first| (cell.id, first)));
            if chunks.is_empty() && replica_chunks.is_empty() {
                continue;
            }
            let mut queue = cell.queue.lock();
            if !cell.journal.is_current(*generation, Scope::Data) {
                continue;
            }
            match cell.replica.lock().as_mut() {
                None => {
                    chunks.iter().for_each(|block| queue.log_mut().note_logged_chunk(block, gcn.0))
                }
                Some(driver) => {
                    driver.note_logged_chunks(&mut queue, std::mem::take(replica_chunks), gcn.0);
                }
            }
        }
        for WrittenCheckpoint { cell, number, generation, .. } in &sealed.checkpoints {
            let mut queue = cell.queue.lock();
            if cell.journal.is_current(*generation, Scope::Queue) {
                queue.checkpoint_stored(*number, gcn.0);
                self.state.queues().usage().note_changed(cell);
                self.replicas.snapshots().snapshot_stored(cell, *number);
            }
        }
        self.executor.store_tasks().group_written(sealed.number);
        if sealed.record_bytes > 0 {
            let ops = sealed.queues.iter().map(GroupMember::ops);
            let mut window = self.checkpoints.window();
            window.add(gcn, sealed.record_bytes, ops);
            window.supersede(relocated);
        }
    }

    /// Completes a group that is fsynced or had nothing to write. Unreplicated queues confirm their
    /// publishes, and replicas report the write to their log.
    pub(crate) fn synced(&self, sealed: SealedGroup, now: Timestamp) {
        self.state.disk().note_synced(sealed.number);
        let mut turn = Turn::new(now);
        for GroupMember { cell, generation, last, ticket, .. } in sealed.queues {
            // The queue's lock is held wherever this is called.
            let is_current = || cell.journal.is_current(generation, Scope::Replica);
            match ticket {
                None => {
                    let frees_messages = self.executor.with_queue(&cell, &mut turn, |queue, fx| {
                        let had_hidden = queue.log().has_hidden_messages(last);
                        if is_current() {
                            queue.mark_durable(last, now, fx);
                        }
                        had_hidden || queue.has_groups()
                    });
                    if frees_messages {
                        self.executor.retry_gets(&cell, &mut turn);
                    }
                }
                Some(ticket) => self.executor.with_driver(&cell, &mut turn, |driver, now, fx| {
                    if is_current() {
                        driver.on_durable(ticket, now, fx);
                    }
                }),
            }
        }
        self.replicas.snapshots().note_synced(sealed.record_bytes, now);
        let window = self.checkpoints.window().bytes_max();
        for WrittenCheckpoint { cell, number, retired, generation, .. } in sealed.checkpoints {
            self.executor.store_tasks().flushes().note_synced(cell.id, number);
            if cell.replica.is_present() {
                let _queue = cell.queue.lock();
                if cell.journal.is_current(generation, Scope::Queue)
                    && let Some(driver) = cell.replica.lock().as_mut()
                {
                    driver.compact(retired, window);
                }
            }
        }
        self.dispatcher.finish(&mut turn);
    }
}

/// Returns whether an entry replaces a replica with a complete snapshot.
fn ends_snapshot(entry: &Entry) -> bool {
    let Content::Replica { writes, .. } = &entry.content else { return false };
    writes.iter().any(|write| matches!(write, ReplicaWrite::Replace { .. }))
}

/// Returns the size of the bodies that are likely to stay out of the record's buffer.
fn spliceable_bytes(entries: &[Entry], bodies: &WrittenBodies) -> usize {
    let ops = entries.iter().flat_map(|entry| match &entry.content {
        Content::Ops(ops) => &ops[..],
        Content::Replica { .. } => &[],
    });
    let shared = ops.flat_map(|logged| match &logged.op {
        QueueOp::Publish { block, .. } | QueueOp::Refuse { block, .. } => block.shared_bodies(),
        _ => &[],
    });
    shared.map(|body| body.len()).filter(|len| bodies.splices(*len)).sum()
}
