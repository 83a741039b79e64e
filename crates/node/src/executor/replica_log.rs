//! Appends a queue's ops to its replication log and applies the effects of that log.
//!
//! Everything here runs under the locks of the queue and its replica, sending included, so all
//! replicas see the ops in one order.

use std::sync::Arc;

use leveret_cluster::bugs::Bug;
use leveret_cluster::ids::NodeId;
use leveret_cluster::limits::Limits;
use leveret_cluster::replication;
use leveret_cluster::replication::{FatalError, Replica, ReplicaEvent, ReplicaMessage};
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::EmittedOp;
use leveret_engine::{Effects, QueueId, Timestamp};

use super::store_tasks::StoreTasks;
use crate::proposals::MetadataProposer;
use crate::remote::RemoteClients;
use crate::state::{NodeState, Peers, QueueCell, ReplicaDriver, Turn};

/// Connects the replication log of each queue to the journal, the peers and Raft.
pub(crate) struct ReplicaLog {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    remote: Arc<RemoteClients>,
    store_tasks: Arc<StoreTasks>,
}

impl ReplicaLog {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        remote: &Arc<RemoteClients>,
        store_tasks: &Arc<StoreTasks>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            remote: Arc::clone(remote),
            store_tasks: Arc::clone(store_tasks),
        })
    }

    /// Appends `ops` to the log of the queue that emitted them. The caller holds the queue's lock.
    pub(super) fn log_ops(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        ops: &mut Vec<EmittedOp>,
        turn: &mut Turn<'_>,
    ) {
        let mut guard = cell.replica.lock();
        let Some(driver) = guard.as_mut() else {
            // The replica has just been discarded.
            return ops.clear();
        };
        // Ops that become visible at once can make the queue emit more.
        while !ops.is_empty() {
            let mut effects = replication::Effects::default();
            for logged in ops.drain(..) {
                driver.append(&logged, turn.now, &mut effects);
            }
            self.apply_replica_effects(cell, driver, queue, effects, turn.now, &mut turn.fx);
            ops.append(&mut queue.log_mut().take_ops());
        }
    }

    /// Keeps the followers from deferring an ack that a request waits for. The caller holds the
    /// queue's lock.
    #[cold]
    pub(super) fn hurry_followers(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        turn: &mut Turn<'_>,
    ) {
        if let Some(driver) = cell.replica.lock().as_mut()
            && let Some(effects) = driver.follow_ack_with_no_op(queue, turn.now)
        {
            self.apply_replica_effects(cell, driver, queue, effects, turn.now, &mut turn.fx);
        }
        let mut ops = queue.log_mut().take_ops();
        self.log_ops(cell, queue, &mut ops, turn);
    }

    /// Disables delivery after the lease has expired (R14). A process that wakes from a pause
    /// serves clients and peers before its timers have run. The caller holds the queue's lock.
    #[cold]
    pub(super) fn stop_delivery(
        &self,
        cell: &QueueCell,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if queue.is_delivery_enabled()
            && let Some(driver) = cell.replica.lock().as_mut()
        {
            driver.update_delivery(queue, self.state.lease(), now, fx);
        }
    }

    /// Applies a replica's effects: journals its writes, passes its events to the queue, sends its
    /// messages, and proposes its ISR changes.
    pub(crate) fn apply_replica_effects(
        &self,
        cell: &Arc<QueueCell>,
        driver: &mut ReplicaDriver,
        queue: &mut Queue,
        effects: replication::Effects,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let replication::Effects {
            writes,
            mut sends,
            alterations: changes,
            supplies: reads,
            happened: mut events,
            fatal,
        } = effects;
        // Step down first, because the writes that follow are those of a follower.
        if let Some(deposed) = events.iter().position(|it| *it == ReplicaEvent::Deposed) {
            // If the assignment names another leader, the local consumers are proxied already.
            if self.peers.leads(cell.id) {
                let unacked = queue.unreserved_ranges();
                driver
                    .note_local_unacked(&self.remote.consumers().locally_unacked(cell.id, unacked));
            }
            events.drain(..=deposed).for_each(|event| driver.apply_event(queue, event, now, fx));
        }
        if let Some(fatal) = fatal {
            return self.store_tasks.stop_for(fatal);
        }
        if events.iter().any(|it| matches!(it, ReplicaEvent::Quarantined { .. })) {
            self.state.journal().quarantine(cell);
        }
        driver.charge_entries(&writes, self.state.memory());
        let (log_writes, needs_rebuild) =
            driver.journal_writes(writes, &events, cell.journal.slot().is_some());
        if !log_writes.is_empty() {
            let group =
                self.state.journal().append_replica(cell, log_writes, driver.written_upto());
            if needs_rebuild {
                self.store_tasks.request_rebuild(cell, group);
            }
        }
        driver.delay_snapshot_acks(&mut sends);
        if driver.awaits_checkpoint() && events.iter().any(begins_snapshot) {
            self.store_tasks.request_snapshot(cell);
        }
        let committed =
            events.iter().any(|it| matches!(it, ReplicaEvent::Committed(_) | ReplicaEvent::Final));
        for event in events {
            if matches!(event, ReplicaEvent::Leads { .. }) && !queue.is_leader() {
                self.state.letters().forget_earlier_terms(cell.id);
            }
            driver.apply_event(queue, event, now, fx);
        }
        if driver.has_unreadable_entry() {
            return self.store_tasks.stop_for(FatalError::UnreadableEntry { queue: cell.id });
        }
        driver.update_delivery(queue, self.state.lease(), now, fx);
        if committed && driver.outgoing().is_some_and(|sending| sending.waits_for_commit()) {
            self.state.journal().request_checkpoints();
        }
        self.send_messages(cell.id, sends);
        // A leader that is cut off must leave its followers in sync, so that they can take over.
        for change in changes {
            if !self.peers.seems_isolated(now) {
                self.proposer.propose_isr_change(change, now);
            }
        }
        if let Some(transfer) = driver.replica_mut().and_then(Replica::take_transfer) {
            tracing::info!(
                vhost = %queue.vhost(), queue = %queue.name(),
                "another in-sync replica has a longer log than this node's disk; it leads instead"
            );
            // The replica repeats the proposal until the assignment changes.
            self.proposer.propose_cluster_command(transfer, now, Box::new(drop));
        }
        if !reads.is_empty() {
            driver.request_parts(reads);
            self.store_tasks.add_snapshot(cell);
            self.state.journal().request_tasks();
        }
        if driver.count_in_flight() && self.store_tasks.has_snapshots() {
            self.state.journal().request_tasks();
        }
        // A deleted queue is closed, while its replica still gets the completions of its writes.
        debug_assert!(
            Bug::planted().is_some() || cell.journal.is_deleted() || driver.check(queue).is_ok(),
            "{:?}: {driver:?}",
            driver.check(queue)
        );
        if let Some(effects) = driver.advance_manual_sync(queue, now, fx) {
            self.apply_replica_effects(cell, driver, queue, effects, now, fx);
        }
    }

    pub(crate) fn send_messages(&self, queue: QueueId, sends: Vec<(NodeId, ReplicaMessage)>) {
        for (to, messages) in frames_of(sends) {
            self.peers.send_queues().send_replication(to, queue, messages);
        }
    }
}

/// Returns whether the event is the first part of a snapshot.
fn begins_snapshot(event: &ReplicaEvent) -> bool {
    matches!(event, ReplicaEvent::Received(part) if part.part == 0)
}

/// Packs messages into frames per peer, preserving their order.
pub(crate) fn frames_of(
    sends: Vec<(NodeId, ReplicaMessage)>,
) -> Vec<(NodeId, Vec<ReplicaMessage>)> {
    let mut frames: Vec<(NodeId, usize, Vec<ReplicaMessage>)> = Vec::new();
    for (to, message) in sends {
        let bytes = message.byte_len();
        let last = frames.iter_mut().rfind(|(node, ..)| *node == to);
        match last.filter(|(_, size, _)| *size + bytes <= Limits::get().frame_bytes) {
            Some((_, size, messages)) => {
                *size += bytes;
                messages.push(message);
            }
            None => frames.push((to, bytes, vec![message])),
        }
    }
    frames.into_iter().map(|(to, _, messages)| (to, messages)).collect()
}
