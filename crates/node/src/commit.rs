//! Group commit: turns the journal's open group into a store batch, and confirms it once synced.
//!
//! The submodules write checkpoints, retire commit records, and read queues back from the store.

mod checkpoints;
mod encode;
mod format;
mod group;
mod loads;
mod pending;
mod quarantine;
mod rebuild;
mod recovery;
mod relocate;
mod scan;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::task::Waker;

use foldhash::HashSet;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::ops::encode::WrittenBodies;
use leveret_store::{Batch, Gcn, Slot, StoreError};

use self::checkpoints::Checkpointer;
use self::group::GroupMember;
use self::loads::ChunkLoader;
use self::pending::PendingCheckpoints;
use self::rebuild::ReplicaRebuilder;
use self::recovery::QueueRecovery;
use self::relocate::LogRelocator;
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::proxy::{LeaderProxy, OriginProxy};
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::state::{ClosedGroup, DroppedSlots, IdMap, NodeState, Peers, Turn};

pub use self::group::SealedGroup;
pub use self::quarantine::QuarantinedReplica;
pub use self::rebuild::ReplicaError;
pub use self::recovery::{Delivered, Recovered};
pub use self::scan::RecoveryError;

/// Bytes of chunks from which a group is divided: what less takes is little beside a sync.
const SPLIT_BYTES: usize = 1024 * 1024;

/// Turns the journal's groups into store batches, and confirms their ops after the fsync.
pub(crate) struct GroupCommit {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    dispatcher: Arc<Dispatcher>,
    relocator: Arc<LogRelocator>,
    checkpoints: Arc<Checkpointer>,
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
        let checkpoints = Checkpointer::new(state, executor, &pending, &relocator);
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
            loader,
            rebuilder,
            recovery,
        })
    }

    pub(crate) fn checkpoints(&self) -> &Checkpointer {
        &self.checkpoints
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

    /// Closes the open group and says what is to be written of it, with checkpoints where it is time for them. `None` if
    /// there is nothing to do; then `waker` is woken when there is. `slot` gives slots to queues that had nothing on
    /// disk yet.
    ///
    /// Whoever calls saves [`SealedGroup::quarantined_replicas`], writes [`SealedGroup::batch`], calls [`Self::written`], syncs, and calls
    /// [`Self::synced`]. Groups are written in the order in which they were sealed.
    ///
    /// # Errors
    /// Those of `slot`.
    pub(crate) fn seal(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        let journal = self.state.journal();
        if !journal.is_sealable(waker) {
            return Ok(None);
        }
        let mut n_slots = 0;
        let slot = &mut || {
            n_slots += 1;
            slot()
        };
        let mut batch = Batch::default();
        // Checkpoints first: the ops that they include are in this group at the latest.
        let checkpoints = if journal.is_writing_checkpoints() {
            Vec::new()
        } else {
            self.checkpoints.add_due_checkpoints(&mut batch, slot)?
        };
        let (
            ClosedGroup { number, entries, bytes },
            DroppedSlots { dropped, quarantined: set_aside },
        ) = journal.close();
        // At once: growing step by step copies it several times. What is over already leaves some of it untouched.
        batch.record.reserve(bytes);
        let mut sealed = SealedGroup {
            batch,
            queues: Vec::with_capacity(entries.len()),
            number,
            checkpoints,
            quarantined: set_aside,
            record_bytes: 0,
            gcn: Gcn(0),
            is_splittable: false,
        };
        let mut bodies = WrittenBodies::default();
        for entry in entries {
            sealed.add(entry, &mut bodies, slot)?;
        }
        // What a new slot is for has to be there with its first ops, and copies of queues write more than ops.
        sealed.is_splittable = n_slots == 0 && self.peers.membership().is_none();
        sealed.batch.dropped_slots.extend(dropped);
        sealed.record_bytes = sealed.batch.record.len() as u64;
        if self.checkpoints.window().leaves_none {
            sealed.batch.record_parts.clear();
        }
        Ok(Some(sealed))
    }

    /// Takes the checkpoints out of a group if they bring much to write, so that its publishers need not wait for that. What
    /// is returned is to be written like a group when this one has been, and further ones may be written meanwhile: none of
    /// them has checkpoints until [`Self::checkpoints_synced`] is called.
    pub(crate) fn split_checkpoints(&self, group: &mut SealedGroup) -> Option<SealedGroup> {
        let bytes: usize = group.batch.chunks.iter().map(|chunk| chunk.data.len()).sum();
        if !group.is_splittable || bytes < SPLIT_BYTES {
            return None;
        }
        self.state.journal().begin_checkpoints();
        let ops = group.batch.take_record();
        Some(SealedGroup {
            batch: std::mem::replace(&mut group.batch, ops),
            queues: Vec::new(),
            number: group.number,
            checkpoints: std::mem::take(&mut group.checkpoints),
            quarantined: IdMap::default(),
            record_bytes: 0,
            gcn: Gcn(0),
            is_splittable: false,
        })
    }

    /// What [`Self::split_checkpoints`] gave has been written and synced.
    pub(crate) fn checkpoints_synced(&self) {
        self.state.journal().end_checkpoints();
    }

    /// Says whether a group that was written is being synced now. Meanwhile [`Self::seal`] closes no small one, since each costs a
    /// sync. Whoever has one writer only need not say so.
    pub(crate) fn set_syncing(&self, syncing: bool) {
        self.state.journal().set_syncing(syncing);
    }

    /// Whether a group should be written during the sync of the one before, because there is much of it. Otherwise `waker` is woken
    /// when that is so.
    pub(crate) fn wants_second_writer(&self, waker: &Waker) -> bool {
        self.state.journal().wants_second_writer(waker)
    }

    /// The batch of a group has been written as number `gcn`.
    pub(crate) fn written(&self, sealed: &mut SealedGroup, gcn: Gcn) {
        sealed.gcn = gcn;
        let mut relocated = HashSet::default();
        for GroupMember {
            cell,
            generation: life,
            chunks: whole,
            replica_chunks: copied,
            has_whole_log,
            ..
        } in &mut sealed.queues
        {
            if *has_whole_log && self.relocator.refer_to_relocated(cell, *life, copied, gcn) {
                relocated.insert(cell.id);
            }
            if whole.is_empty() && copied.is_empty() {
                continue;
            }
            let mut queue = cell.queue.lock();
            match cell.replica.lock().as_mut() {
                None => whole.iter().for_each(|block| queue.note_logged_chunk(block, gcn.0)),
                Some(driver) if cell.journal.generation() == *life => {
                    driver.note_logged_chunks(&mut queue, std::mem::take(copied), gcn.0);
                }
                // It was replaced meanwhile.
                Some(_) => {}
            }
        }
        for done in &sealed.checkpoints {
            done.cell.queue.lock().checkpoint_stored(done.number, gcn.0);
            self.replicas.snapshots().snapshot_stored(&done.cell, done.number);
        }
        self.executor.store_tasks().group_written(sealed.number);
        if sealed.record_bytes > 0 {
            let ops = sealed.queues.iter().map(GroupMember::ops);
            let mut window = self.checkpoints.window();
            window.add(gcn, sealed.record_bytes, ops);
            window.supersede(relocated);
        }
    }

    /// A group is on disk, or nothing of it had to be: publishers get their confirms.
    pub(crate) fn synced(&self, sealed: SealedGroup, now: Timestamp) {
        let mut turn = Turn::new(now);
        for GroupMember { cell, last, ticket, .. } in sealed.queues {
            match ticket {
                None => self
                    .executor
                    .with_queue(&cell, &mut turn, |queue, fx| queue.mark_durable(last, now, fx)),
                Some(ticket) => self.replicas.replica_written(&cell, ticket, &mut turn),
            }
        }
        self.replicas.snapshots().note_synced(sealed.record_bytes, now);
        let window = self.checkpoints.window().bytes_max();
        for done in sealed.checkpoints {
            done.cell.retire_log(window);
        }
        self.dispatcher.finish(&mut turn);
    }
}
