//! Keeps the copies for out-of-sync replicas from raising this node's disk alarm, which would block
//! every publisher of the cluster.
//!
//! The follower decides, because it alone knows all copies to its disk. It asks the leader for the
//! size of a copy, and ignores that leader while the copy does not fit. It frees the partial copy,
//! and reports the shortage to Raft, so that the queue can get its replica elsewhere. Below feature
//! level 3 it can neither ask nor report, and stops a copy when the room runs out.

mod ledger;

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ReplicaId};
use leveret_cluster::metadata::{
    ClusterCommand, FeatureLevel, ReplicaAssignment, ReplicaRole, RoomReport, SyncMode,
};
use leveret_cluster::replication::{Replica, ReplicaMessage, RetainedPositions};
use leveret_cluster::wire::{PeerFrame, Sizing};
use leveret_engine::{OpIndex, Queue, QueueId, Timestamp};
use parking_lot::Mutex;

use self::ledger::{NEGLIGIBLE_BYTES, RoomLedger, Stage};
use crate::executor::QueueExecutor;
use crate::proposals::MetadataProposer;
use crate::state::{NodeState, Peers, QueueCell, Turn};

/// The least interval between two queries or reports for one copy, in milliseconds.
const REPEAT_MS: u64 = 1_000;

/// The time that each copy adds to that interval, in milliseconds. It bounds the node's rate.
const REPEAT_MS_PER_COPY: u64 = 2;

/// The space that a stored message is assumed to take besides its counted bytes.
const MESSAGE_OVERHEAD_BYTES: u64 = 64;

/// Admits the replication messages for this node's out-of-sync replicas as far as they fit.
pub(crate) struct CopyAdmission {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    executor: Arc<QueueExecutor>,
    /// No other lock is taken under this one.
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Copies {
    ledger: RoomLedger,
    /// One for each copy in the ledger.
    followers: BTreeMap<QueueId, Follower>,
}

/// The replica that receives a copy, and the steps that have been taken for it.
struct Follower {
    rid: ReplicaId,
    history: History,
    /// Whether the copy's last stop has been logged and its snapshot abandoned.
    is_stopped: bool,
    asked_at: Option<Timestamp>,
    reported_at: Option<Timestamp>,
}

/// The data that a replica had before its copy began.
#[derive(Clone, Copy, PartialEq, Eq)]
enum History {
    /// None, or only the start of an earlier copy.
    Empty,
    /// Messages from its time in the ISR or under manual sync. They stay until they are replaced.
    Own,
}

/// An out-of-sync replica of this node, according to the metadata.
#[derive(Clone, Copy)]
struct Learner {
    replica: ReplicaAssignment,
    leader: Option<NodeId>,
    /// Whether Raft knows that it lacks disk space.
    is_reported: bool,
}

/// The work that a review of one copy has found.
#[derive(Default)]
struct Steps {
    /// The room that the copy needs, if it has just stopped.
    stopped: Option<u64>,
    asks: bool,
    report: Option<RoomReport>,
}

impl CopyAdmission {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        executor: &Arc<QueueExecutor>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            executor: Arc::clone(executor),
            copies: Mutex::default(),
        }
    }

    /// Records the free disk space above the limit of the alarm, in bytes.
    pub(crate) fn set_room(&self, bytes: Option<u64>) {
        let waiting_bytes = self.state.journal().waiting_bytes() as u64;
        self.copies.lock().ledger.set_room(bytes, waiting_bytes);
    }

    /// Returns whether a copy lacks room, and the feature level keeps Raft from learning of it.
    pub(crate) fn has_unreported_shortage(&self) -> bool {
        !self.can_ask() && self.copies.lock().followers.values().any(|copy| copy.is_stopped)
    }

    /// Returns whether the replica of `cell` may process a message. The caller must not hold the
    /// queue's lock.
    pub(super) fn admits(
        &self,
        cell: &Arc<QueueCell>,
        message: &ReplicaMessage,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_chunk = match message {
            ReplicaMessage::Append(_) => false,
            ReplicaMessage::Part(part) => !part.last && part.state.len() as u64 > NEGLIGIBLE_BYTES,
            _ => return true,
        };
        let Some(room) = self.copies.lock().ledger.room() else { return true };
        let Some(learner) = self.track(cell) else { return true };
        let is_admitted = {
            let mut copies = self.copies.lock();
            // The alarm is on already, and a replica frees its own messages only by catching up.
            let has_own = copies.followers.get(&cell.id).is_some_and(Follower::has_own_data);
            room == 0 && has_own && !is_chunk
                || copies.ledger.admit(cell.id, message.byte_len() as u64, turn.now)
        };
        self.review(cell, learner, !is_admitted, turn);
        is_admitted
    }

    /// Reviews every copy. Call it with each new lease.
    pub(crate) fn review_all(&self, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        let mut queues: Vec<_> = self.copies.lock().followers.keys().copied().collect();
        queues.extend(self.peers.metadata().queues_without_room(me.node));
        queues.sort_unstable();
        queues.dedup();
        for queue in queues {
            let Some(cell) = self.state.queues().get(queue) else {
                self.copies.lock().end(queue);
                continue;
            };
            if let Some(learner) = self.track(&cell) {
                let mut turn = Turn::new(now);
                self.copies.lock().ledger.check(queue, 0, now);
                self.review(&cell, learner, false, &mut turn);
                self.state.finish(&mut turn);
            }
        }
    }

    /// Handles a follower's query or a leader's estimate.
    pub(crate) fn receive(&self, from: NodeId, message: Sizing, now: Timestamp) {
        match message {
            Sizing::Query { queue, end, has } => {
                if let Some(bytes) = self.estimate(queue, from, end, &has) {
                    self.peers.send_frame(from, PeerFrame::Sizing(Sizing::Answer { queue, bytes }));
                }
            }
            Sizing::Answer { queue, bytes } => {
                self.copies.lock().ledger.set_size(queue, bytes, now);
            }
        }
    }

    /// Returns the size of the data that a follower lacks, if this node leads the queue.
    fn estimate(
        &self,
        id: QueueId,
        follower: NodeId,
        end: Option<OpIndex>,
        has: &RetainedPositions,
    ) -> Option<u64> {
        let cell = self.state.queues().get(id)?;
        let queue = cell.queue.lock();
        if !queue.is_leader() {
            return None;
        }
        let guard = cell.replica.lock();
        let leader = guard.as_ref()?.replica()?;
        let role = leader.assignment()?.replica(follower)?.role;
        Some(entry_bytes(leader, end).unwrap_or_else(|| match role {
            ReplicaRole::Learner(SyncMode::Natural) => 0,
            _ => snapshot_bytes(&queue, has),
        }))
    }

    /// Returns the queue's replica on this node if it is out of sync. Begins or ends its copy in
    /// the ledger accordingly.
    fn track(&self, cell: &QueueCell) -> Option<Learner> {
        let Some(learner) = self.learner(cell.id) else {
            self.copies.lock().end(cell.id);
            return None;
        };
        let rid = learner.replica.rid;
        if self.copies.lock().followers.get(&cell.id).is_some_and(|known| known.rid == rid) {
            return Some(learner);
        }
        let history = history_of(cell, learner.replica);
        let stage = match learner.is_reported {
            true => Stage::Waiting,
            false if self.can_ask() => Stage::Unmeasured,
            false => Stage::Running,
        };
        let mut copies = self.copies.lock();
        // The ledger outlasts a change of the replica id, so that failed attempts still count.
        copies.ledger.begin(cell.id, stage);
        copies.ledger.forget_received(cell.id);
        let is_stopped = copies.followers.get(&cell.id).is_some_and(|known| known.is_stopped);
        let follower = Follower { rid, history, is_stopped, asked_at: None, reported_at: None };
        copies.followers.insert(cell.id, follower);
        Some(learner)
    }

    fn learner(&self, queue: QueueId) -> Option<Learner> {
        let me = self.peers.membership()?.node;
        let metadata = self.peers.metadata();
        let assignment = metadata.queue(queue)?;
        if assignment.is_complete(me) {
            return None;
        }
        let replica = *assignment.replica(me)?;
        let leader = assignment.leader.map(|leader| leader.node);
        Some(Learner { replica, leader, is_reported: metadata.needed_room(&replica).is_some() })
    }

    fn can_ask(&self) -> bool {
        self.peers.feature_level() >= FeatureLevel::V3
    }

    /// Takes the steps that are due for one copy. `is_held` says that a message has been refused.
    fn review(&self, cell: &Arc<QueueCell>, learner: Learner, is_held: bool, turn: &mut Turn<'_>) {
        let now = turn.now;
        let steps = self.copies.lock().due_steps(cell.id, learner, is_held, now);
        if let Some(needed_bytes) = steps.stopped {
            self.executor.with_replica(cell, turn, |replica, _, fx| replica.abandon_snapshot(fx));
            let queue = cell.queue.lock();
            tracing::warn!(
                vhost = %queue.vhost(), queue = %queue.name(), needed_bytes,
                "too little disk space above the limit to copy a replica; it stays out of sync \
                 until there is room"
            );
        }
        match steps.report {
            Some(report) if self.can_ask() => self.proposer.propose_room_report(report, now),
            Some(RoomReport { queue, node, rid, is_partial: true, .. }) => {
                let discard = ClusterCommand::Damaged { queue, node, rid };
                self.proposer.propose_cluster_command(discard, now, Box::new(drop));
            }
            _ => {}
        }
        if steps.asks
            && let Some(leader) = learner.leader
        {
            if self.can_ask() {
                self.ask(cell, leader, learner.replica);
            } else {
                self.copies.lock().ledger.set_size(cell.id, 0, now);
            }
        }
    }

    fn ask(&self, cell: &QueueCell, leader: NodeId, own: ReplicaAssignment) {
        let queue = cell.queue.lock();
        if let Some(replica) = cell.replica.lock().as_ref().and_then(|driver| driver.replica()) {
            let query = sizing_query(cell.id, &queue, replica, own);
            self.peers.send_frame(leader, PeerFrame::Sizing(query));
        }
    }
}

impl Copies {
    fn end(&mut self, queue: QueueId) {
        self.ledger.end(queue);
        self.followers.remove(&queue);
    }

    fn due_steps(
        &mut self,
        queue: QueueId,
        learner: Learner,
        is_held: bool,
        now: Timestamp,
    ) -> Steps {
        let interval_ms = REPEAT_MS + REPEAT_MS_PER_COPY * self.followers.len() as u64;
        let is_due = |last: Option<Timestamp>| last.is_none_or(|at| now.since(at) >= interval_ms);
        let mut steps = Steps::default();
        let Some(follower) = self.followers.get_mut(&queue) else { return steps };
        let is_waiting = self.ledger.stage(queue) == Some(Stage::Waiting);
        let needed_bytes = is_waiting.then(|| self.ledger.needed_bytes(queue, now));
        let was_stopped = std::mem::replace(&mut follower.is_stopped, is_waiting);
        if !was_stopped {
            steps.stopped = needed_bytes;
        }
        if (is_held || self.ledger.needs_size(queue)) && is_due(follower.asked_at) {
            follower.asked_at = Some(now);
            steps.asks = true;
        }
        let ReplicaAssignment { node, rid, role, .. } = learner.replica;
        let is_partial = is_waiting
            && learner.leader.is_some()
            && role == ReplicaRole::Learner(SyncMode::Copy)
            && !follower.has_own_data()
            && self.ledger.has_received(queue);
        if (is_partial || is_waiting != learner.is_reported) && is_due(follower.reported_at) {
            follower.reported_at = Some(now);
            steps.report = Some(RoomReport { queue, node, rid, needed_bytes, is_partial });
        }
        steps
    }
}

impl Follower {
    fn has_own_data(&self) -> bool {
        self.history == History::Own
    }
}

fn history_of(cell: &QueueCell, own: ReplicaAssignment) -> History {
    let _queue = cell.queue.lock();
    let guard = cell.replica.lock();
    let replica = guard.as_ref().and_then(|driver| driver.replica());
    let is_manual = own.role == ReplicaRole::Learner(SyncMode::Natural);
    match replica.filter(|replica| replica.replica_id() == own.rid) {
        _ if is_manual => History::Own,
        Some(replica) if replica.log().end().index == OpIndex(0) => History::Empty,
        Some(replica) if own.member || replica.lacks_upto() > OpIndex(0) => History::Own,
        // A replica that has not been opened yet may have data.
        None if own.member && replica.is_none() => History::Own,
        Some(_) | None => History::Empty,
    }
}

/// Describes the data of a follower whose assignment is `own`.
fn sizing_query(id: QueueId, queue: &Queue, replica: &Replica, own: ReplicaAssignment) -> Sizing {
    let end = Some(replica.log().end().index);
    match own.role {
        _ if replica.replica_id() != own.rid => {
            Sizing::Query { queue: id, end: Some(OpIndex(0)), has: Vec::new() }
        }
        ReplicaRole::Learner(SyncMode::Copy) if replica.lacks_upto() > OpIndex(0) => {
            Sizing::Query { queue: id, end: None, has: Vec::new() }
        }
        _ => Sizing::Query { queue: id, end, has: queue.log().next_positions() },
    }
}

/// Returns the size of the leader's entries after `end`, or `None` if some are compacted.
fn entry_bytes(leader: &Replica, end: Option<OpIndex>) -> Option<u64> {
    let log = leader.log();
    let end = end.filter(|end| *end >= log.base().index)?;
    Some(log.bytes_between(end, log.end().index) as u64)
}

/// Estimates the size of a snapshot without the messages in `has`, from the mean message size.
fn snapshot_bytes(queue: &Queue, has: &RetainedPositions) -> u64 {
    let mut n_live = 0;
    let mut n_lacking = 0;
    for (priority, ranges, _) in queue.log().live_ranges() {
        let known = has.iter().find(|(own, _)| *own == priority).map_or(0, |(_, end)| *end);
        for range in ranges {
            n_live += u64::from(range.n);
            n_lacking += range.end().index().saturating_sub(known).min(u64::from(range.n));
        }
    }
    let counts = queue.counts();
    // The unacked messages of a stream are among its ready ones.
    let unacked_bytes = if queue.is_stream() { 0 } else { counts.unacked_bytes };
    let bytes = counts.ready_bytes + unacked_bytes + counts.dead_bytes + counts.delayed_bytes;
    n_lacking.saturating_mul(bytes / n_live.max(1) + MESSAGE_OVERHEAD_BYTES)
}
