//! The replicas on this node. A replicated queue has a `ReplicaDriver` beside it, with the log that
//! the leader sends to its followers.
//!
//! ```text
//!  leader:  queue ──ops──▶ log ──▶ group commit    follower:  frames ──▶ log ──▶ group commit
//!                           │                                             │
//!                           └──▶ frames to followers       committed ops ──▶ passive queue
//! ```
//!
//! This module feeds inputs to the logs. [`crate::executor`] applies their effects.

mod assignment;
mod repair;
mod room;
mod scrub;
mod snapshots;
#[cfg(test)]
mod tests;
mod validate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_cluster::bugs::Bug;
use leveret_cluster::ids::{Epoch, NodeId, ProducerId};
use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::replication;
use leveret_cluster::replication::{Backlog, OpLog, PeerPace, ProducerState, ReplicaMessage};
use leveret_engine::{QueueId, Timestamp};
use leveret_frontend::memory::MemoryUse;
use parking_lot::Mutex;

use self::assignment::AssignmentApplier;
use self::repair::ChunkRepair;
use self::room::CopyAdmission;
use self::snapshots::SnapshotSender;
use self::validate::SuspendedFollowers;
use crate::executor::QueueExecutor;
use crate::proposals::MetadataProposer;
use crate::remote::RemoteClients;
use crate::state::{Armed, NodeState, Peers, QueueCell, Timer, Turn};

pub(crate) use self::assignment::refill;
pub use self::scrub::Scrub;

/// A lease that ends within this many milliseconds may have lapsed by the time it is checked.
const LEASE_MARGIN_MS: u64 = 500;

/// How long a leader sends nothing more to a follower without a peer connection, in milliseconds. A
/// new peer connection ends the wait.
const DISCONNECTED_RESEND_MS: u64 = 3_600_000;

/// Feeds peer messages, fsync completions and timer ticks to the replicas on this node.
pub(crate) struct ReplicaManager {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    assignments: Arc<AssignmentApplier>,
    repair: Arc<ChunkRepair>,
    snapshots: Arc<SnapshotSender>,
    /// Followers that received data which they cannot decode.
    suspended: SuspendedFollowers,
    suspects: SuspectReplicas,
    room: CopyAdmission,
    paces: PeerPaces,
    lease_timer: Armed,
    /// Whether leaders may have stopped delivering in a gap between two leases.
    has_lapsed: AtomicBool,
}

impl ReplicaManager {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
    ) -> Arc<Self> {
        let assignments = AssignmentApplier::new(state, remote, executor);
        let repair = ChunkRepair::new(state, proposer, executor);
        let snapshots = SnapshotSender::new(state, executor, &repair);
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            assignments,
            repair,
            snapshots,
            suspended: SuspendedFollowers::default(),
            suspects: SuspectReplicas::new(state.peers(), proposer),
            room: CopyAdmission::new(state, proposer, executor),
            paces: PeerPaces::default(),
            lease_timer: Armed::default(),
            has_lapsed: AtomicBool::default(),
        })
    }

    pub(crate) fn assignments(&self) -> &AssignmentApplier {
        &self.assignments
    }

    pub(crate) fn scrub(&self) -> Scrub {
        Scrub::new(&self.state, &self.repair)
    }

    pub(crate) fn repair(&self) -> &ChunkRepair {
        &self.repair
    }

    pub(crate) fn room(&self) -> &CopyAdmission {
        &self.room
    }

    pub(crate) fn snapshots(&self) -> &SnapshotSender {
        &self.snapshots
    }

    /// Returns the queues with a replica on this node, sorted by id for determinism.
    fn replicated_queues(&self) -> Vec<Arc<QueueCell>> {
        let mut cells = self.state.queues().all();
        cells.retain(|cell| cell.replica.is_present());
        cells.sort_unstable_by_key(|cell| cell.id);
        cells
    }

    /// Passes replication messages from a peer to the local replicas.
    pub(crate) fn receive_messages(
        &self,
        from: NodeId,
        mut messages: Vec<ReplicaMessage>,
        now: Timestamp,
    ) {
        self.suspects.intercept(from, &mut messages, now);
        let mut turn = Turn::new(now);
        let mut backlog = Backlog::default();
        let mut pace = self.paces.of(from);
        for message in messages {
            // A message for an unknown queue is dropped; the leader resends if necessary.
            if let Some(cell) = self.state.queues().get(message.queue())
                && self.suspended.admits(&cell, from, &message, now)
                && self.room.admits(&cell, &message, &mut turn)
            {
                self.executor.with_driver(&cell, &mut turn, |driver, now, fx| {
                    let Some(replica) = driver.replica_for(&message, fx) else { return };
                    if self.must_store_first(replica.log(), &message) {
                        // The entries stay with the leader, which sends them again.
                        return;
                    }
                    replica.measure_delay(&message, now, &mut backlog);
                    replica.receive(message, now, fx);
                    replica.report_pace(from, &mut pace, now, fx);
                });
            }
        }
        self.peers.note_backlog(from, &backlog);
        self.paces.update(from, pace, &self.peers, now);
        self.state.finish(&mut turn);
    }

    /// Returns whether entries must wait until the earlier ones are fsynced. No credit bounds them
    /// once the leader commits without this replica, whose disk may have stalled. The metadata
    /// cannot tell that, because it may have stalled too.
    fn must_store_first(&self, log: &OpLog, message: &ReplicaMessage) -> bool {
        let ReplicaMessage::Append(append) = message else { return false };
        let memory = self.state.memory();
        log.durable() < append.commit.min(log.end().index)
            && memory.is_exhausted()
            && memory.exceeds_share(MemoryUse::Logs, 2)
    }

    /// Notifies the replicas of a new connection to `node`; frames on the old one may be lost.
    pub(crate) fn peer_reconnected(&self, node: NodeId, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.state.for_each_blocking(&self.replicated_queues(), |cell| {
            self.executor.with_replica(cell, &mut turn, |replica, now, fx| {
                replica.on_reconnect(node, now, fx);
            });
        });
        self.state.finish(&mut turn);
    }

    /// Returns the epoch in which this node leads a queue, and a producer's state in the
    /// replication log; `None` if the queue is unreplicated. The caller holds the queue's lock.
    pub(crate) fn logged_producer_state(
        &self,
        cell: &QueueCell,
        producer: ProducerId,
    ) -> Option<(Epoch, ProducerState)> {
        let state = cell.replica.lock().as_ref().map(|driver| driver.producer_state(producer));
        if Bug::AppendsResentPublishes.is_planted() {
            return state.map(|(epoch, _)| (epoch, ProducerState::default()));
        }
        state
    }

    /// Returns [`Self::logged_producer_state`] for each producer of a queue that this node leads.
    pub(crate) fn led_producer_states(
        &self,
        cell: &QueueCell,
    ) -> Vec<(ProducerId, (Epoch, ProducerState))> {
        let guard = cell.replica.lock();
        let Some(driver) = guard.as_ref() else { return Vec::new() };
        let producers = driver.led_producers(|_| true).into_iter();
        producers.map(|producer| (producer, driver.producer_state(producer))).collect()
    }

    /// Logs the end of a producer, so that the queue's replicas drop its deduplication state.
    pub(crate) fn end_logged_producer(
        &self,
        cell: &Arc<QueueCell>,
        producer: ProducerId,
        turn: &mut Turn<'_>,
    ) {
        if !cell.replica.is_present() {
            return;
        }
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            let mut guard = cell.replica.lock();
            let Some(driver) = guard.as_mut() else { return };
            let mut effects = replication::Effects::default();
            driver.end_producer(queue, producer, now, &mut effects);
            self.executor
                .replica_log()
                .apply_replica_effects(cell, driver, queue, effects, now, fx);
        });
    }

    /// Logs the end of every producer that matches `ended`, in all queues that this node leads.
    pub(crate) fn end_logged_producers(
        &self,
        ended: impl Fn(ProducerId) -> bool,
        turn: &mut Turn<'_>,
    ) {
        for cell in self.replicated_queues() {
            let producers = cell.replica.lock().as_ref().map(|driver| driver.led_producers(&ended));
            for producer in producers.unwrap_or_default() {
                self.end_logged_producer(&cell, producer, turn);
            }
        }
    }

    /// Runs a replica's timers. Resends are postponed for peers whose peer connection is down or
    /// applies backpressure.
    fn tick_replica(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.executor.with_replica(cell, turn, |replica, now, fx| {
            replica.allow_for_delays(now, |node| self.peers.backlog_of(node));
            replica.keep_out_slow_peers(now, |node| self.paces.of(node));
            for node in self.peers.send_queues().parked_for(cell.id) {
                replica.postpone_resend(node, now);
            }
            // The queue's lock orders this check before `peer_reconnected` visits the queue.
            let linked = self.peers.connected_nodes();
            // A follower without a connection answers no probe, so it stays out without a timer.
            replica.keep_out_fenced_peers(now, |node| {
                linked.contains(&node) && !self.peers.metadata().is_live(node)
            });
            replica.tick(now, fx);
            let assignment = replica.assignment().cloned();
            for follower in assignment.iter().flat_map(|assignment| &assignment.replicas) {
                // Snapshot parts count against the node's limit until their timeout has expired.
                if !linked.contains(&follower.node)
                    && replica.snapshot_bytes_in_flight(follower.node) == 0
                {
                    replica.postpone_resend(follower.node, now.plus(DISCONNECTED_RESEND_MS));
                }
            }
        });
    }

    /// Lets every replica re-evaluate whether it may deliver, as after a lapse of the lease.
    pub(crate) fn poll_replicas(&self, now: Timestamp) {
        self.state.for_each_blocking(&self.replicated_queues(), |cell| {
            let mut turn = Turn::new(now);
            self.executor.poll_replica(cell, &mut turn);
            self.state.finish(&mut turn);
        });
    }

    /// Arms the timer for the end of the lease. It is the only timer that idle leaders need. The
    /// earlier end of deliveries has none: any work on a queue checks it first.
    pub(crate) fn watch_lease(&self) {
        self.state.timers().arm(Timer::Lease, &self.lease_timer, Some(self.state.lease_until()));
    }

    /// Resumes the reads that may have stopped before a new lease, if the `previous` one had
    /// lapsed or a delivery was refused. The queues wait for [`Self::resume_deliveries`].
    pub(crate) fn note_renewal(&self, previous: Timestamp, now: Timestamp) {
        if self.state.lease().take_paused() || previous <= now.plus(LEASE_MARGIN_MS) {
            self.has_lapsed.store(true, Ordering::Release);
            self.state.resume_clients();
        }
    }

    /// Resumes the deliveries that may have stopped since the last call. That visits every replica.
    pub(crate) fn resume_deliveries(&self, now: Timestamp) {
        if self.has_lapsed.swap(false, Ordering::Acquire) {
            self.poll_replicas(now);
        }
    }

    /// Stops the deliveries of all leaders if the lease has ended (R14).
    pub(crate) fn tick_lease(&self, now: Timestamp) {
        self.lease_timer.reset();
        if now < self.state.lease_until() { self.watch_lease() } else { self.poll_replicas(now) }
    }

    /// Calls the store's writer for the rebuilds that were paused.
    pub(crate) fn tick_rebuilds(&self) {
        self.executor.store_tasks().resume_rebuilds();
    }

    /// Runs the timers of a queue and of its replica.
    pub(crate) fn tick_queue(&self, id: QueueId, turn: &mut Turn<'_>) {
        let Some(cell) = self.state.queues().get(id) else { return };
        cell.armed.reset();
        let now = turn.now;
        // The replica first: a leader whose lease has ended must not let its queue expire.
        self.tick_replica(&cell, turn);
        self.executor.with_step(&cell, turn, |queue, fx| {
            queue.postpone_overdue_expiry(now);
            queue.tick(now, fx);
        });
    }
}

/// How much each peer holds up the queues that this node leads.
///
/// A peer's pace has one writer, the reader of its frames, which can therefore work on a copy.
#[derive(Default)]
struct PeerPaces(Mutex<BTreeMap<NodeId, PeerPace>>);

impl PeerPaces {
    fn of(&self, node: NodeId) -> PeerPace {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    fn update(&self, node: NodeId, pace: PeerPace, peers: &Peers, now: Timestamp) {
        let before = self.0.lock().insert(node, pace).unwrap_or_default();
        if pace.is_slow(now) && !before.is_slow(now) {
            let name = peers.metadata().node(node).map(|it| it.name.to_string());
            tracing::warn!(
                %node, name,
                "a slow peer delays confirms, so quorum queues and streams that have a majority \
                 without it stop waiting for it; check its link and its disk"
            );
        }
    }
}

/// Has a replica from a repaired store discarded once its leader proves to be running. Until then
/// it may be the best copy left, but it must not follow, because its log may have holes.
///
/// Keeps replication messages from this node's suspect replicas.
struct SuspectReplicas {
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
}

impl SuspectReplicas {
    fn new(peers: &Arc<Peers>, proposer: &Arc<MetadataProposer>) -> Self {
        Self { peers: Arc::clone(peers), proposer: Arc::clone(proposer) }
    }

    /// Removes the messages for suspect replicas, and proposes to discard those that `from` leads.
    /// The leader repeats its messages, and so a proposal that has failed.
    fn intercept(&self, from: NodeId, messages: &mut Vec<ReplicaMessage>, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        let mut discards = Vec::new();
        self.peers.with_metadata(|metadata| {
            if !metadata.has_suspects() {
                return;
            }
            messages.retain(|message| {
                let queue = message.queue();
                let Some(rid) = metadata.suspect_on(queue, me.node) else { return true };
                if metadata.queue(queue).is_some_and(|assignment| assignment.is_led_by(from)) {
                    discards.push(ClusterCommand::Damaged { queue, node: me.node, rid });
                }
                false
            });
        });
        discards.dedup();
        for discard in discards {
            self.proposer.propose_cluster_command(discard, now, Box::new(drop));
        }
    }
}
