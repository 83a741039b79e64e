//! Repairs damaged chunks, one at a time and in place. No replica is discarded for it.
//!
//! Every path that fails to read a chunk reports it here. Attempts then follow until the chunk is
//! replaced or its messages have left the queue.
//!
//! ```text
//!  report ──▶ read again, and ask the other replicas ──▶ messages in memory ──▶ new chunk
//!                 ▲              │
//!                 └── some are absent, and a replica has not answered
//! ```
//!
//! *Invariant:* only the leader drops a message, and only when every other replica has answered in
//! the same attempt that it does not have it. A replica's own damaged chunk counts as such an
//! answer only if the damage is older than the attempt. The others repair each other meanwhile, so
//! a copy could otherwise move to one that has already answered.

mod attempt;
mod damage;
mod donor;

use std::sync::Arc;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{FeatureLevel, QueueAssignment};
use leveret_cluster::wire::repair::{AttemptId, RepairMessage, RepairRequest};
use leveret_engine::queue::storage::excerpt::Excerpt;
use leveret_engine::queue::{IfAbsent, LiveChunk, Restored};
use leveret_engine::{SeqRange, Timestamp};
use leveret_frontend::memory::MemoryUse;
use leveret_store::{ChunkKey, MessageStore, ReadError, ReadFault};
use parking_lot::Mutex;

use self::attempt::Attempt;
use self::damage::{Damage, DamageTable};
use self::donor::Donor;
use crate::executor::QueueExecutor;
use crate::legacy;
use crate::proposals::MetadataProposer;
use crate::state::{AT_ONCE, Armed, NodeState, QueueCell, Timer, Turn, chunk_id};

#[cfg(test)]
pub(super) use self::damage::{ATTEMPTS_MAX, UNNEEDED_READ_PATIENCE_MS};

/// The most chunks that one timer step visits.
const STEP_CHUNKS_MAX: usize = 64;

/// Repairs this node's damaged chunks, and helps other nodes to repair theirs.
pub(crate) struct ChunkRepair {
    state: Arc<NodeState>,
    proposer: Arc<MetadataProposer>,
    executor: Arc<QueueExecutor>,
    donor: Donor,
    /// Only the memory budget's lock is taken under this one.
    table: Mutex<DamageTable>,
    timer: Armed,
}

impl ChunkRepair {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        executor: &Arc<QueueExecutor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            proposer: Arc::clone(proposer),
            executor: Arc::clone(executor),
            donor: Donor::new(state),
            table: Mutex::default(),
            timer: Armed::default(),
        })
    }

    /// Reports a failed read, and starts the repair. Returns false if the chunk is obsolete, which
    /// is the usual reason for a missing one. The caller holds no queue's lock.
    pub(crate) fn report(
        &self,
        cell: &Arc<QueueCell>,
        key: ChunkKey,
        error: &ReadError,
        now: Timestamp,
    ) -> bool {
        let fault = error.fault();
        if inspect(cell, key, fault).is_none() {
            return false;
        }
        let is_news = self.table.lock().note_failure(cell, key, fault, now);
        if is_news && let Some(meta) = self.state.queue_meta(cell.id) {
            let vhost = &*meta.vhost;
            let queue = &*meta.name;
            if fault == ReadFault::Transient {
                tracing::warn!(vhost, queue, chunk = %key, %error, "cannot read a chunk; retrying");
            } else {
                tracing::error!(
                    vhost, queue, chunk = %key, %error,
                    "a chunk is damaged; looking for an intact copy of its messages. Check the disk"
                );
            }
        }
        self.arm_timer();
        true
    }

    /// Reports a successful read. A chunk that was damaged before is replaced all the same.
    pub(crate) fn note_read(&self, key: ChunkKey, data: &Bytes, now: Timestamp) {
        let Some(damage) = self.table.lock().note_success(key) else { return };
        if let Some(found) = inspect(&damage.cell, key, damage.fault) {
            let excerpts = Vec::from_iter(Excerpt::decode(data, found.chunk.arrived_at));
            self.restore(&damage.cell, key, &excerpts, IfAbsent::Wait, now);
        }
    }

    /// Returns whether a chunk awaits its repair, and if so records that a snapshot for `follower`
    /// waits for it.
    pub(super) fn delays_snapshot(&self, key: ChunkKey, follower: NodeId) -> bool {
        let is_damaged = self.table.lock().note_lacking(key, follower);
        if is_damaged {
            self.arm_timer();
        }
        is_damaged
    }

    /// Returns whether the chunks of a queue can be on other nodes too.
    pub(crate) fn has_other_replicas(&self, cell: &QueueCell) -> bool {
        self.assignment(cell).is_some_and(|assignment| assignment.replicas.len() > 1)
    }

    /// Handles a message of a peer.
    pub(crate) fn receive(&self, from: NodeId, message: RepairMessage, now: Timestamp) {
        let incarnation = self.state.peers().membership().map(|me| me.incarnation);
        let is_own = |attempt: AttemptId| Some(attempt.incarnation) == incarnation;
        match message {
            RepairMessage::Request(request) => self.donor.enqueue(from, request),
            RepairMessage::Excerpt { attempt, arrived_at, data } if is_own(attempt) => {
                // An excerpt that is not added makes its response incomplete.
                if let Ok(excerpt) = Excerpt::decode(&Bytes::from_owner(data), arrived_at)
                    && let Some(attempt) = self.table.lock().attempt_mut(attempt.number)
                {
                    attempt.add_excerpt(from, excerpt);
                }
            }
            RepairMessage::End { attempt, n_excerpts, is_exhaustive } if is_own(attempt) => {
                let so_far = self.table.lock().attempt_mut(attempt.number).map(|attempt| {
                    attempt.end_response(from, n_excerpts, is_exhaustive, now);
                    attempt.clone()
                });
                if let Some(so_far) = so_far {
                    self.review(attempt.number, &so_far, now);
                }
            }
            RepairMessage::Excerpt { .. } | RepairMessage::End { .. } => {}
        }
    }

    /// Answers the requests of peers. The store's writer calls it between two groups.
    pub(crate) fn serve_requests(&self, store: &dyn MessageStore, now: Timestamp) {
        self.donor.serve(&|cell, key| self.read_for_peer(store, cell, key, now), store);
    }

    /// Resumes the responses that have waited for room on the connection to a peer.
    pub(crate) fn resume_responses(&self, to: NodeId) {
        self.donor.resume(to);
    }

    /// Ends the attempts that have timed out, and starts those that are due.
    pub(crate) fn tick(&self, now: Timestamp) {
        self.timer.reset();
        let expired = self.table.lock().take_expired(now);
        expired.iter().for_each(|attempt| self.conclude(attempt, now));
        for _ in 0..STEP_CHUNKS_MAX {
            let Some((key, damage)) = self.table.lock().take_due(now) else { break };
            self.begin(key, damage, now);
        }
        self.arm_timer();
    }

    /// Returns the number of chunks that await their repair, and of attempts that await peers.
    #[cfg(test)]
    pub(crate) fn n_damaged_and_attempts(&self) -> (usize, usize) {
        self.table.lock().n_damaged_and_attempts()
    }

    fn begin(&self, key: ChunkKey, mut damage: Damage, now: Timestamp) {
        let cell = &damage.cell;
        let is_transient = damage.fault == ReadFault::Transient;
        let Some(found) = inspect(cell, key, damage.fault) else {
            if !is_transient {
                // The store has the chunk until a checkpoint is written.
                self.executor.store_tasks().request_replacement(cell);
            }
            return self.table.lock().remove(key);
        };
        if is_transient && found.chunk.is_resident {
            return self.table.lock().remove(key);
        }
        damage.is_awaited = found.is_awaited;
        self.table.lock().note_awaited(key, found.is_awaited);
        if found.chunk.is_resident {
            self.executor.store_tasks().request_replacement(cell);
            return self.table.lock().retry_later(key, now);
        }
        let bytes = found.chunk.bytes as usize;
        if !is_transient && !self.has_room_for(bytes, damage.is_needed()) {
            return self.table.lock().wait_for_memory(key, now);
        }
        if self.table.lock().begin_read(key) {
            self.state.journal().loads().request(cell, &mut vec![found.chunk.id]);
        }
        if is_transient {
            return self.table.lock().retry_later(key, now);
        }
        let donors = self.reachable_donors(cell);
        let attempt = Attempt::new(key, &donors, now);
        if donors.is_empty() {
            return self.conclude(&attempt, now);
        }
        let charge = self.state.memory().charge(MemoryUse::Messages, bytes);
        let number = self.table.lock().add_attempt(attempt, charge, now);
        if let Some(request) = self.request(cell, number, found.chunk.positions) {
            for donor in donors {
                self.state.peers().send_frame(donor, RepairMessage::Request(request));
            }
        }
    }

    /// Returns whether to fetch a chunk, whose messages then stay in memory until they are written
    /// and paged out again. Without room, one goes at a time.
    fn has_room_for(&self, bytes: usize, is_needed: bool) -> bool {
        let memory = self.state.memory();
        let used = memory.used_for(MemoryUse::Messages);
        let limit = memory.limits().total;
        let fits = used + bytes <= limit;
        let table = self.table.lock();
        if is_needed {
            return fits || !table.has_needed_attempts();
        }
        if table.has_attempts() { fits && !memory.has_waiters() } else { used <= limit }
    }

    fn reachable_donors(&self, cell: &QueueCell) -> Vec<NodeId> {
        let peers = self.state.peers();
        if !peers.is_cluster_at(FeatureLevel::V3) {
            return Vec::new();
        }
        let Some(assignment) = self.assignment(cell) else { return Vec::new() };
        let nodes = assignment.replicas.iter().map(|replica| replica.node);
        nodes.filter(|node| *node != peers.me() && peers.is_reachable(*node)).collect()
    }

    /// Returns `None` if the replica has no log yet. The attempt then times out.
    fn request(&self, cell: &QueueCell, number: u64, wanted: SeqRange) -> Option<RepairRequest> {
        let incarnation = self.state.peers().membership()?.incarnation;
        let _queue = cell.queue.lock();
        let guard = cell.replica.lock();
        let driver = guard.as_ref()?;
        Some(RepairRequest {
            attempt: AttemptId { incarnation, number },
            queue: cell.id,
            lineage: driver.identity().lineage,
            epoch: driver.last_epoch(),
            wanted,
        })
    }

    /// Ends an attempt if all responses have arrived, or if those so far suffice.
    fn review(&self, number: u64, attempt: &Attempt, now: Timestamp) {
        let Some(damage) = self.table.lock().get(attempt.key) else { return };
        let is_over = attempt.is_answered()
            || self.restore(&damage.cell, attempt.key, attempt.excerpts(), IfAbsent::Wait, now);
        if is_over && self.table.lock().end_attempt(number) {
            self.conclude(attempt, now);
            self.arm_timer();
        }
    }

    /// Uses the result of an attempt that has ended, and schedules the next visit.
    fn conclude(&self, attempt: &Attempt, now: Timestamp) {
        let key = attempt.key;
        let Some(damage) = self.table.lock().get(key) else { return };
        let cell = &damage.cell;
        let assignment = self.assignment(cell);
        let awaited = self.possible_donors(assignment.as_deref(), attempt, &damage);
        let leads = self.state.is_current(now) && self.state.peers().leads(cell.id);
        let is_lost = leads && awaited.is_empty() && damage.is_permanent();
        let if_absent = if is_lost { IfAbsent::Drop } else { IfAbsent::Wait };
        self.restore(cell, key, attempt.excerpts(), if_absent, now);
        let is_waiting = inspect(cell, key, damage.fault).is_some_and(|at| !at.chunk.is_resident);
        if is_waiting && !awaited.is_empty() {
            self.warn_of_wait(key, cell, &awaited, now);
            if leads
                && damage.is_needed()
                && let Some(assignment) = assignment
            {
                self.hand_over_below_level_3(key, cell, &assignment, now);
            }
        }
        self.table.lock().retry_later(key, now);
    }

    /// Returns the other replicas that may have messages which the attempt has not brought.
    fn possible_donors(
        &self,
        assignment: Option<&QueueAssignment>,
        attempt: &Attempt,
        damage: &Damage,
    ) -> Vec<NodeId> {
        let peers = self.state.peers();
        let mut others = assignment.map(|record| record.replicas.clone()).unwrap_or_default();
        others.retain(|replica| replica.node != peers.me());
        if peers.is_cluster_at(FeatureLevel::V3) {
            others.retain(|replica| !attempt.has_exhausted(replica.node));
        } else {
            others.retain(|replica| legacy::chunk_repair::may_have_chunk(replica, &damage.lacking));
        }
        others.iter().map(|replica| replica.node).collect()
    }

    fn hand_over_below_level_3(
        &self,
        key: ChunkKey,
        cell: &QueueCell,
        assignment: &QueueAssignment,
        now: Timestamp,
    ) {
        let peers = self.state.peers();
        if peers.is_cluster_at(FeatureLevel::V3) {
            return;
        }
        let blocked_ms = self.table.lock().blocked_ms(key, assignment.epoch, now);
        let command = peers.with_metadata(|metadata| {
            legacy::chunk_repair::handover(metadata, cell.id, peers.me(), blocked_ms)
        });
        if let Some(command) = command {
            // After a refusal the next attempt proposes it again.
            self.proposer.propose_cluster_command(command, now, Box::new(drop));
        }
    }

    /// Loads a chunk's messages from `excerpts`, and has the chunk replaced. Returns whether the
    /// messages were loaded or dropped.
    fn restore(
        &self,
        cell: &Arc<QueueCell>,
        key: ChunkKey,
        excerpts: &[Excerpt],
        if_absent: IfAbsent,
        now: Timestamp,
    ) -> bool {
        let mut turn = Turn::new(now);
        let restored = self.executor.with_queue(cell, &mut turn, |queue, fx| {
            let is_current = cell.journal.slot() == Some(key.slot) && !cell.journal.is_deleted();
            let track = |chunk| self.state.memory().track(chunk);
            is_current
                .then(|| queue.load_excerpts(chunk_id(key), excerpts, if_absent, track, now, fx))?
        });
        if restored.is_some() {
            self.executor.retry_gets(cell, &mut turn);
            self.executor.store_tasks().request_replacement(cell);
        }
        self.state.finish(&mut turn);
        if let (Some(Restored { n_lost }), Some(meta)) = (restored, self.state.queue_meta(cell.id))
        {
            let vhost = &*meta.vhost;
            let queue = &*meta.name;
            if n_lost == 0 {
                tracing::info!(vhost, queue, chunk = %key, "recovered all messages of a damaged chunk");
            } else {
                tracing::error!(
                    vhost, queue, chunk = %key, messages = n_lost,
                    "no replica has an intact copy of a damaged chunk; its messages are lost"
                );
            }
        }
        restored.is_some()
    }

    fn warn_of_wait(&self, key: ChunkKey, cell: &QueueCell, awaited: &[NodeId], now: Timestamp) {
        if !self.table.lock().take_warning(key, now) {
            return;
        }
        let Some(meta) = self.state.queue_meta(cell.id) else { return };
        let vhost = &*meta.vhost;
        let queue = &*meta.name;
        let peers = self.state.peers();
        let nodes = peers.with_metadata(|metadata| {
            let names = awaited.iter().filter_map(|node| Some(&*metadata.node(*node)?.name));
            Vec::from_iter(names).join(", ")
        });
        if peers.is_cluster_at(FeatureLevel::V3) {
            tracing::warn!(
                vhost, queue, chunk = %key, nodes,
                "the repair of a damaged chunk waits for nodes that may have its messages. Start \
                 them, or run `leveret cluster forget` for one that will not return"
            );
        } else {
            tracing::warn!(
                vhost, queue, chunk = %key, nodes,
                "other nodes may have the messages of a damaged chunk, but fetching them needs \
                 feature level 3. Finish the upgrade"
            );
        }
    }

    /// Reads a chunk for a peer's repair. A known damaged one is not read again.
    fn read_for_peer(
        &self,
        store: &dyn MessageStore,
        cell: &Arc<QueueCell>,
        key: ChunkKey,
        now: Timestamp,
    ) -> donor::ChunkRead {
        let known = self.table.lock().get(key);
        if let Some(damage) = known {
            return donor::ChunkRead::Failed { is_lasting: damage.is_lasting(now) };
        }
        match store.read_chunk(&key) {
            Ok(data) => donor::ChunkRead::Intact(data),
            Err(error) => {
                // Nothing retries a chunk that is not the queue's own.
                let is_retried = self.report(cell, key, &error, now);
                let is_lasting = !is_retried && error.fault() != ReadFault::Transient;
                donor::ChunkRead::Failed { is_lasting }
            }
        }
    }

    fn assignment(&self, cell: &QueueCell) -> Option<Arc<QueueAssignment>> {
        self.state.peers().with_metadata(|metadata| metadata.queue(cell.id).cloned())
    }

    fn arm_timer(&self) {
        let deadline = self.table.lock().next_deadline();
        self.state.timers().arm(Timer::Repairs, &self.timer, deadline.map(|at| at.max(AT_ONCE)));
    }
}

/// A damaged chunk as its queue sees it.
struct Inspection {
    chunk: LiveChunk,
    /// Whether the queue leads, and waits for the chunk.
    is_awaited: bool,
}

/// Tells a queue that its chunk is damaged. Returns `None` if the chunk is obsolete, or its queue
/// is deleted.
fn inspect(cell: &QueueCell, key: ChunkKey, fault: ReadFault) -> Option<Inspection> {
    let mut queue = cell.queue.lock();
    if cell.journal.slot() != Some(key.slot) {
        return None;
    }
    let id = chunk_id(key);
    let chunk = queue.log().live_chunk(id)?;
    if fault != ReadFault::Transient {
        queue.log_mut().mark_damaged(id);
    }
    if cell.journal.is_deleted() {
        if fault != ReadFault::Transient && queue.log().awaits_chunk(id) {
            tracing::error!(
                vhost = &**queue.vhost(), queue = &**queue.name(), chunk = %key,
                "a chunk of a deleted queue is damaged, and its dead letters are lost. Check the disk"
            );
        }
        // A closed queue repeats the read for its last dead letters, or skips a damaged chunk.
        queue.log_mut().abandon_load(id);
        return None;
    }
    if !queue.is_leader() {
        queue.log_mut().abandon_load(id);
    }
    Some(Inspection { chunk, is_awaited: queue.log().awaits_chunk(id) })
}
