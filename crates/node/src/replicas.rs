//! The copies of queues on this node. A queue that other nodes have copies of has a [`ReplicaDriver`] beside it: the log that its
//! leader sends to its mirrors. What the log wants done is carried out here, under the queue's lock, so that all copies
//! see everything in one order.
//!
//! ```text
//!  leader:  queue ──ops──▶ log ──▶ group commit          mirror:  frames ──▶ log ──▶ group commit
//!                           │                                                  │
//!                           └──▶ frames to mirrors                 committed ops ──▶ queue, which is passive
//! ```
//!
//! *Invariant:* the lock of a copy is taken under that of its queue, and frames are sent under both.

mod copy;
mod damage;
mod incoming;
mod pace;
mod parts;
mod readable;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use leveret_cluster::bugs::Bug;
use leveret_cluster::ids::{Epoch, NodeId, ProducerId};
use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::replication::{
    self, Entry, FatalError, Payload, ProducerState, ReplicaEvent, ReplicaMessage, WriteTicket,
};
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::encode::decode_ops;
use leveret_engine::queue::storage::ops::{Op, OpIndex};
use leveret_engine::{Corrupt, Effects, QueueId, Timestamp};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::effects::Turn;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::queues::QueueCell;
use pace::SnapshotThrottle;
use readable::SuspendedFollowers;

pub(crate) use copy::ReplicaCell;
pub use parts::ReplicaError;

/// A lease that ends so soon, in milliseconds, may be over by the time that somebody looks at it.
const LEASE_MARGIN_MS: u64 = 500;

/// Bytes of what copies tell another node in one frame, at most, unless one message has more: a mirror that comes back may lack
/// more than a frame can have.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// What concerns all copies of this node.
#[derive(Default)]
pub(crate) struct Replicas {
    /// Until when this node may deliver from queues with other copies (rule R14).
    lease_until: AtomicU64,
    /// The number of the next group to be written.
    next_group: AtomicU64,
    /// The highest ticket of the copies that have ended.
    last_ticket: AtomicU64,
    /// Queues that are to be made again from the store, once a group is written.
    rebuilds: Mutex<IdMap<QueueId, (Arc<QueueCell>, u64)>>,
    /// Queues of which parts are wanted.
    snapshots: Mutex<BTreeMap<QueueId, Arc<QueueCell>>>,
    /// When they may be sent.
    throttle: Mutex<SnapshotThrottle>,
    /// Bytes of parts that are on their way to mirrors.
    in_flight: Arc<AtomicUsize>,
    /// Followers that were sent something they cannot decode.
    suspended: SuspendedFollowers,
    /// Why this node must not go on.
    fatal: Mutex<Option<FatalError>>,
}

/// Whether a copy begins to come.
fn begins_snapshot(happened: &ReplicaEvent) -> bool {
    matches!(happened, ReplicaEvent::Received(part) if part.part == 0)
}

/// Decodes the ops of a log entry.
pub(crate) fn decode_entry_ops(entry: &Entry) -> Result<SmallVec<[(OpIndex, Op); 1]>, Corrupt> {
    let bytes: &[u8] = match &entry.payload {
        Payload::Op(op) => &op.bytes,
        Payload::EpochStart | Payload::SessionEnd(_) => &[],
    };
    decode_ops(bytes).collect()
}

impl Replicas {
    /// A group has been written, so that the store shows it.
    pub(crate) fn group_written(&self, number: u64) {
        self.next_group.fetch_max(number + 1, Ordering::Release);
    }

    fn lease_until(&self) -> Timestamp {
        Timestamp(self.lease_until.load(Ordering::Relaxed))
    }
}

impl Node {
    /// Whether this node knows what the others have, and what is agreed on but for the time of a lease. One that is alone does.
    #[inline]
    pub(crate) fn is_current(&self, now: Timestamp) -> bool {
        self.peers.membership().is_none()
            || now < self.replicas.lease_until() && self.is_synced_with_peers()
    }

    /// This node may serve clients, and deliver from queues with other copies, until then: a heartbeat was answered.
    pub fn set_lease(&self, until: Timestamp, now: Timestamp) {
        self.renew_transients(until, now);
        let before = self.replicas.lease_until.swap(until.0, Ordering::Relaxed);
        self.publish_due_events(now);
        self.apply_timeouts(now);
        self.review_roll_calls(now);
        self.resume_senders(now);
        self.retry_deletions(now);
        self.resend_held_up();
        self.journal.loads.retry_postponed();
        if before > now.plus(LEASE_MARGIN_MS).0 {
            return;
        }
        self.resume_clients();
        for cell in self.replicated_queues() {
            let mut turn = Turn::new(now);
            self.with_replica(&cell, &mut turn, |_, _, _| {});
            self.finish(&mut turn);
        }
    }

    /// Clients may not have been read until now, since this node was not [current](Self::is_current).
    pub(crate) fn resume_clients(&self) {
        for handle in self.connections.all() {
            handle.mailbox.resume_reading();
        }
    }

    /// The queues with a copy here, in one order.
    fn replicated_queues(&self) -> Vec<Arc<QueueCell>> {
        let mut cells = self.queues.all();
        cells.retain(|cell| cell.replica.is_present());
        cells.sort_unstable_by_key(|cell| cell.id);
        cells
    }

    /// What copies on another node tell those on this one.
    pub(crate) fn receive_messages(
        &self,
        from: NodeId,
        messages: Vec<ReplicaMessage>,
        now: Timestamp,
    ) {
        let mut turn = Turn::new(now);
        for message in messages {
            // One that is not here, or not any more: its leader asks again.
            if let Some(cell) = self.queues.get(message.queue())
                && self.replicas.suspended.admits(&cell, from, &message, now)
            {
                self.with_replica(&cell, &mut turn, |replica, now, fx| {
                    replica.receive(message, now, fx);
                });
            }
        }
        self.finish(&mut turn);
    }

    /// The connection to a node is new: what was sent over the one before may be lost.
    pub(crate) fn peer_reconnected(&self, node: NodeId, now: Timestamp) {
        let mut turn = Turn::new(now);
        for cell in self.replicated_queues() {
            self.with_replica(&cell, &mut turn, |replica, now, fx| {
                replica.on_reconnect(node, now, fx);
            });
        }
        self.finish(&mut turn);
    }

    /// What a copy has written is on disk.
    pub(crate) fn replica_written(
        &self,
        cell: &Arc<QueueCell>,
        upto: WriteTicket,
        turn: &mut Turn<'_>,
    ) {
        self.with_driver(cell, turn, |driver, now, fx| {
            if let Some(replica) = driver.replica_mut() {
                replica.on_durable(upto, now, fx);
            }
            fx.sends.extend(driver.incoming.as_mut().and_then(|incoming| incoming.written()));
        });
    }

    /// In which reign this node leads a queue, and what the log of its copies has of a session; none while there is no other
    /// copy. The caller holds the queue's lock.
    pub(crate) fn logged_producer_state(
        &self,
        cell: &QueueCell,
        session: ProducerId,
    ) -> Option<(Epoch, ProducerState)> {
        let known = cell.replica.lock().as_ref().map(|driver| driver.producer_state(session));
        if Bug::AppendsResentPublishes.is_planted() {
            return known.map(|(reign, _)| (reign, ProducerState::default()));
        }
        known
    }

    /// A session has ended: the log of a queue need not know its publishes any more.
    pub(crate) fn end_logged_producer(
        &self,
        cell: &Arc<QueueCell>,
        session: ProducerId,
        turn: &mut Turn<'_>,
    ) {
        if !cell.replica.is_present() {
            return;
        }
        let now = turn.now;
        self.with_queue(cell, turn, |queue, fx| {
            let mut place = cell.replica.lock();
            let Some(driver) = place.as_mut() else { return };
            let mut effects = replication::Effects::default();
            driver.end_producer(queue, session, now, &mut effects);
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
        });
    }

    /// The same for all sessions of which something is said, of all queues that this node leads.
    pub(crate) fn end_logged_producers(
        &self,
        ended: impl Fn(ProducerId) -> bool,
        turn: &mut Turn<'_>,
    ) {
        for cell in self.replicated_queues() {
            let sessions = cell.replica.lock().as_ref().map(|driver| driver.led_producers(&ended));
            for session in sessions.unwrap_or_default() {
                self.end_logged_producer(&cell, session, turn);
            }
        }
    }

    /// Looks after a copy whose time has come.
    pub(crate) fn tick_replica(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.with_replica(cell, turn, |replica, now, fx| {
            for node in self.peers.links.parked_for(cell.id) {
                replica.postpone_resend(node, now);
            }
            replica.tick(now, fx);
        });
    }

    /// Lets the copy of a queue work, if it is here, and does what it wants done.
    pub(crate) fn with_replica(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut replication::Replica, Timestamp, &mut replication::Effects),
    ) {
        self.with_driver(cell, turn, |driver, now, fx| {
            if let Some(replica) = driver.replica_mut() {
                work(replica, now, fx);
            }
        });
    }

    /// The same with all that belongs to the copy, once it knows what is agreed on.
    fn with_driver(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut copy::ReplicaDriver, Timestamp, &mut replication::Effects),
    ) {
        if !cell.replica.is_present() {
            return;
        }
        let now = turn.now;
        let turned = self.with_queue(cell, turn, |queue, fx| {
            let mut place = cell.replica.lock();
            let Some(driver) = place.as_mut().filter(|driver| driver.is_live()) else {
                return false;
            };
            let mut effects = replication::Effects::default();
            work(driver, now, &mut effects);
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
            let turned = std::mem::take(&mut driver.delivery_changed);
            if fx.ops.is_empty() && driver.is_log_unneeded() {
                self.end_replica(cell, &mut place, queue, now, fx);
            }
            turned || place.is_none()
        });
        if turned {
            self.retry_gets(cell, turn);
        }
    }

    /// Takes the ops that a queue has emitted into its log. The caller holds the queue's lock.
    pub(crate) fn log_ops(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut place = cell.replica.lock();
        let Some(driver) = place.as_mut() else {
            // It has just been given up.
            return fx.ops.clear();
        };
        // What becomes visible at once may let the queue emit more.
        while !fx.ops.is_empty() {
            let mut effects = replication::Effects::default();
            for logged in fx.ops.drain(..) {
                driver.append(&logged, now, &mut effects);
            }
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
        }
        if driver.is_log_unneeded() {
            self.end_replica(cell, &mut place, queue, now, fx);
        }
    }

    /// Does what a copy wants done.
    fn apply_replica_effects(
        &self,
        cell: &Arc<QueueCell>,
        driver: &mut copy::ReplicaDriver,
        queue: &mut Queue,
        effects: replication::Effects,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let replication::Effects { writes, mut sends, alterations, supplies, happened, fatal } =
            effects;
        if let Some(fatal) = fatal {
            return self.stop_for(fatal);
        }
        if happened.iter().any(|it| matches!(it, ReplicaEvent::Quarantined { .. })) {
            self.journal.quarantine(cell);
        }
        let kept = driver.journal_writes(writes, &happened, cell.journal.slot().is_some());
        let again = driver.needs_rebuild(&kept);
        if !kept.is_empty() {
            let group = self.journal.append_replica(cell, kept, driver.written_upto());
            if again {
                cell.replica.count_rebuild();
                self.replicas.rebuilds.lock().insert(cell.id, (Arc::clone(cell), group));
                self.journal.request_tasks();
            }
        }
        driver.incoming.iter_mut().for_each(|incoming| incoming.answer(&mut sends));
        if driver.awaits_checkpoint() && happened.iter().any(begins_snapshot) {
            self.request_snapshot(cell);
        }
        let committed = happened
            .iter()
            .any(|it| matches!(it, ReplicaEvent::Committed(_) | ReplicaEvent::Final));
        for happened in happened {
            if happened == ReplicaEvent::Deposed {
                let had = queue.unacked_ranges();
                driver.note_stood_down(had.clone(), now);
                // Where the record says so, they have been led away.
                if self.leads(cell.id) {
                    driver.note_local_unacked(self.remote.locally_unacked(cell.id, had));
                }
            }
            driver.apply_event(queue, happened, now, fx);
        }
        if driver.has_unreadable_entry {
            return self.stop_for(FatalError::UnreadableEntry { queue: cell.id });
        }
        driver.update_delivery(queue, self.replicas.lease_until(), now, fx);
        if committed && driver.outgoing.as_ref().is_some_and(|sending| sending.waits_for_commit()) {
            self.journal.request_checkpoints();
        }
        self.send_messages(cell.id, sends);
        for alteration in alterations {
            // The record tells whether it was done; until then it is asked for again.
            self.propose_cluster_command(ClusterCommand::Alter(alteration), now, Box::new(|_| {}));
        }
        if !supplies.is_empty() {
            driver.outgoing.get_or_insert_default().request(supplies);
            self.replicas.snapshots.lock().insert(cell.id, Arc::clone(cell));
            self.journal.request_tasks();
        }
        if driver.count_in_flight() && !self.replicas.snapshots.lock().is_empty() {
            self.journal.request_tasks();
        }
        driver.repeat_window(queue, fx);
        if committed && let Some(effects) = driver.note_oldest(queue, now) {
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
        }
    }

    /// Makes the store's writer end the process.
    fn stop_for(&self, fatal: FatalError) {
        self.replicas.fatal.lock().get_or_insert(fatal);
        self.journal.request_tasks();
    }

    /// A checkpoint of a queue with all that it holds is wanted, for a copy that is sent or one that comes.
    fn request_snapshot(&self, cell: &Arc<QueueCell>) {
        self.replicas.snapshots.lock().insert(cell.id, Arc::clone(cell));
        self.journal.request_checkpoints();
    }

    fn send_messages(&self, queue: QueueId, sends: Vec<(NodeId, ReplicaMessage)>) {
        for (to, messages) in frames_of(sends) {
            self.peers.links.send_replication(to, queue, messages);
        }
    }
}

/// Messages that go to a node together, in their order.
fn frames_of(sends: Vec<(NodeId, ReplicaMessage)>) -> Vec<(NodeId, Vec<ReplicaMessage>)> {
    let mut frames: Vec<(NodeId, usize, Vec<ReplicaMessage>)> = Vec::new();
    for (to, message) in sends {
        let bytes = message.byte_len();
        let last = frames.iter_mut().rfind(|(node, ..)| *node == to);
        match last.filter(|(_, has, _)| *has + bytes <= FRAME_BYTES_MAX) {
            Some((_, has, messages)) => {
                *has += bytes;
                messages.push(message);
            }
            None => frames.push((to, bytes, vec![message])),
        }
    }
    frames.into_iter().map(|(to, _, messages)| (to, messages)).collect()
}
