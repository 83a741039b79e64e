//! Keeps remote consumers intact across peer connection resets and leader changes.
//!
//! The leader runs a *roll call*: it asks each origin node for its *roster*, the list of its
//! consumers on the queue.
//!
//! ```text
//!  consumer's node                     leader
//!                  (peer connection lost)         suspends the node's consumers
//!                  ◀── RollCall ──     repeated until answered
//!                  ─── Resume ───▶     one per consumer, with the messages it holds
//!                  ─── Roster ───▶     consumers that are not listed have left
//! ```
//!
//! A consumer is cancelled only if its client leaves or the leader gives up on its node.
//! [`super::roll_call`] has the timeouts.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::{Epoch, Incarnation, NodeId};
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, NodeState as Liveness};
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::proxy::{ProxyEvent, Roster};
use leveret_engine::{
    Behaviour, ConsumerId, ConsumerWait, Effects, HandOver, Holder, Queue, QueueId, QueueKind,
    SeqRange, Settle, Settlement, Timestamp,
};
use parking_lot::Mutex;

use super::executed::ExecutedRequests;
use super::roll_call::{FENCED_MS, PeerState, RollCalls, SingleActive, Step, TAKEOVER_MS};
use super::waiting::WaitingOrigins;
use crate::executor::QueueExecutor;
use crate::proxy::settlements::note_accounted;
use crate::proxy::table::{ProxyTable, QueueProxy};
use crate::remote::{Released, RemoteClients};
use crate::state::{NodeState, Peers, ProxyWork, QueueCell, Route, Turn};

/// An epoch above all others, which selects consumers regardless of when they subscribed.
const ANY_EPOCH: Epoch = Epoch(u64::MAX);

/// Suspends, resumes and cancels remote consumers after a failover or a lost peer connection.
pub(crate) struct RollCallDriver {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    waiting: Arc<WaitingOrigins>,
    executed: Arc<ExecutedRequests>,
    roll_calls: Mutex<RollCalls>,
}

impl RollCallDriver {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        waiting: &Arc<WaitingOrigins>,
        executed: &Arc<ExecutedRequests>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            waiting: Arc::clone(waiting),
            executed: Arc::clone(executed),
            roll_calls: Mutex::default(),
        })
    }

    /// Whether a new consumer of a queue led here has to wait until existing ones have resumed.
    pub(crate) fn defers_consumers(&self, queue: QueueId) -> bool {
        self.peers.membership().is_some() && self.roll_calls.lock().is_gathering(queue)
    }

    /// Starts a roll call if this node has become the leader of a queue that had another before.
    pub(crate) fn start_roll_call_if_elected(&self, queue: QueueId, now: Timestamp) {
        let Route::Here(epoch) = self.peers.route(queue) else { return };
        if !self.roll_calls.lock().is_new_epoch(queue, epoch) {
            return;
        }
        let Some(cell) = self.state.queues().get(queue) else { return };
        let mut turn = Turn::new(now);
        // Such consumers exist if this node skipped another leader's epoch by installing a
        // snapshot.
        for node in self.remote.consumers().nodes_before(queue, epoch) {
            self.suspend_consumers(&cell, node, epoch, &mut turn);
        }
        self.observe_peers(now);
        let holds_deliveries = self.peers.uses_rosters();
        self.executor.with_queue(&cell, &mut turn, |queue, _| {
            if queue.is_stream() {
                // Only groups need to know their members.
                if self.peers.is_cluster_at(FeatureLevel::V3) {
                    queue.await_group_members();
                    self.roll_calls.lock().take_over((cell.id, epoch), None, now);
                }
                return;
            }
            queue.forget_claims();
            queue.await_session_owners();
            let holds_deliveries = holds_deliveries
                && !(queue.settings().single_active_consumer
                    && Regression::MoveSwitchesActiveConsumer.is_planted());
            let single_active = match queue.settings().single_active_consumer {
                true => SingleActive::Yes,
                false => SingleActive::No,
            };
            let takeover = holds_deliveries.then_some(single_active);
            let mut calls = self.roll_calls.lock();
            calls.take_over((cell.id, epoch), takeover, now);
            let settings = queue.settings();
            if queue.has_groups() || settings.max_length.or(settings.max_length_bytes).is_some() {
                calls.gather_until_release(cell.id);
            }
        });
        self.review_roll_call(&cell, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Suspends all consumers of a node, since frames to or from it may have been lost.
    pub(crate) fn suspend_node(&self, node: NodeId, turn: &mut Turn<'_>) {
        self.state.journal().loads().forget_gets_of(node);
        for queue in self.remote.consumers().queues_of(node) {
            if let Some(cell) = self.state.queues().get(queue) {
                self.suspend_consumers(&cell, node, ANY_EPOCH, turn);
            }
        }
    }

    /// Calls the roll of the queues that only this node has, after it was fenced. The other nodes
    /// have dropped those queues and cancelled their consumers without telling it.
    pub(crate) fn recheck_unmirrored(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        let nodes: Vec<_> = self.peers.metadata().nodes().map(|(node, _)| node).collect();
        for node in nodes {
            for queue in self.remote.consumers().queues_of(node) {
                let is_unmirrored = self.peers.metadata().queue(queue).is_none();
                if is_unmirrored && let Some(cell) = self.state.queues().get(queue) {
                    self.suspend_consumers(&cell, node, ANY_EPOCH, &mut turn);
                    self.waiting.add(queue, node);
                    self.waiting.notify(queue);
                }
            }
        }
        self.state.finish(&mut turn);
    }

    /// Handles a new connection to a node. Cancels the consumers of its previous process, if it has
    /// restarted, because the new one uses their ids again.
    pub(crate) fn drop_previous_process(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        self.executed.connection_replaced(node);
        if !self.roll_calls.lock().connected(node, incarnation, now) {
            return;
        }
        self.executed.forget_node(node);
        self.suspend_node(node, turn);
        for queue in self.remote.consumers().queues_of(node) {
            let Some(cell) = self.state.queues().get(queue) else { continue };
            self.executor.with_queue(&cell, turn, |queue, fx| {
                self.drop_unlisted(queue, node, &Roster::default(), now, fx);
            });
        }
    }

    /// Suspends a node's consumers of one queue that subscribed before `epoch`.
    pub(super) fn suspend_consumers(
        &self,
        cell: &Arc<QueueCell>,
        node: NodeId,
        epoch: Epoch,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            let mut suspended = self.remote.consumers().suspend(cell.id, node, epoch);
            if queue.is_stream() {
                // Outside a group, a stream's consumer holds nothing, and resumes by its offset.
                let running = self.remote.consumers().suspended(cell.id, node);
                let running = running.into_iter().filter(|id| is_member(queue, *id));
                // A cancelled member keeps its turn while its client has deliveries.
                let holders = queue.held_by_members().into_iter().map(|(id, _)| id);
                let running = running.chain(holders).collect();
                let members = Roster { running, ..Roster::default() };
                self.drop_unlisted(queue, node, &members, now, fx);
                suspended.retain(|id| members.running.contains(id));
                if suspended.is_empty() {
                    return;
                }
            }
            suspended.into_iter().for_each(|consumer| queue.suspend(consumer, now, fx));
            self.roll_calls.lock().expect(cell.id, node, now);
            if Regression::ResetFailsDeliveries.is_planted() {
                fail_released(
                    queue,
                    self.remote.consumers().release((cell.id, node), &[], |_| false),
                    now,
                    fx,
                );
            }
        });
        self.advance_roll_call(cell, turn);
    }

    /// Requeues the lost messages of a node and cancels its suspended consumers, except those
    /// that the roster lists. Returns the cancelled consumers.
    fn drop_unlisted(
        &self,
        queue: &mut Queue,
        node: NodeId,
        roster: &Roster,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Vec<ConsumerId> {
        let consumers = self.remote.consumers();
        let is_listed = |id| roster.running.contains(&id) || roster.starting.contains(&id);
        // Release 0.2.0 may keep listing a message that its client has settled.
        let is_exact = self.peers.feature_level() >= FeatureLevel::V2;
        if is_exact && !Regression::ForgetsHeldMessages.is_planted() {
            queue.claim(Holder { node: node.0, consumer: None }, &roster.held, now, fx);
        }
        let has_left =
            |it: Holder| it.node == node.0 && it.consumer.is_some_and(|id| !is_listed(id));
        queue.end_claims(has_left, now, fx);
        consumers.note_claims(node, queue);
        requeue_released(
            queue,
            consumers.release((queue.id(), node), &roster.held, is_listed),
            now,
            fx,
        );
        let mut left = consumers.suspended(queue.id(), node);
        left.retain(|id| !is_listed(*id));
        for &consumer in &left {
            consumers.mark_cancelled(node, consumer);
            queue.cancel(consumer, HandOver::AtOnce, now, fx);
        }
        left
    }

    /// Applies the roster that a node sent in `epoch`.
    pub(super) fn handle_roster(
        &self,
        (from, epoch): (NodeId, Epoch),
        queue: QueueId,
        roster: &Roster,
        turn: &mut Turn<'_>,
    ) {
        let Some(cell) = self.state.queues().get(queue) else { return };
        // Ignore a roster from another epoch; the roll call is repeated.
        if epoch != self.peers.epoch_of(queue) {
            return;
        }
        let now = turn.now;
        // The frame may have overtaken the thread that applies the election.
        self.start_roll_call_if_elected(queue, now);
        self.executor.with_queue(&cell, turn, |queue, fx| {
            let consumers = self.remote.consumers();
            // A subscription can arrive after the connection to its node was reset. If the client
            // has left during the reset, its node has sent no cancel.
            for consumer in consumers.suspend_unlisted((cell.id, from), roster) {
                if !queue.is_stream() {
                    queue.suspend(consumer, now, fx);
                }
            }
            self.drop_unlisted(queue, from, roster, now, fx);
            note_accounted(&cell, roster.held.iter().copied());
            self.roll_calls.lock().note_roster(cell.id, from);
            if roster.running.iter().all(|id| consumers.is_attached(*id))
                && consumers.suspended(cell.id, from).is_empty()
            {
                self.roll_calls.lock().answered(cell.id, from);
            } else {
                // If the node's consumers are still missing when their messages are released, it is
                // notified to resume them.
                self.waiting.add(cell.id, from);
            }
            if roster.consumer_left {
                queue.note_consumer_left(fx);
            }
        });
        self.after_resume(&cell, turn);
    }

    /// Holds deliveries until the roster that follows a node's request, if the queue has requeued
    /// messages that this node may hold. It would otherwise get them a second time.
    pub(super) fn hold_for_roster(&self, cell: &Arc<QueueCell>, node: NodeId, turn: &mut Turn<'_>) {
        if self.peers.uses_rosters() && self.roll_calls.lock().await_roster(cell.id, node, turn.now)
        {
            self.advance_roll_call(cell, turn);
        }
    }

    /// Keeps the messages that a consumer holds for it; `None` stands for a node's other clients. A
    /// new leader then no longer waits for their settlement. The caller holds the queue's lock.
    pub(crate) fn claim(
        &self,
        (cell, queue): (&QueueCell, &mut Queue),
        (node, consumer): (NodeId, Option<ConsumerId>),
        held: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        queue.claim(Holder { node: node.0, consumer }, held, now, fx);
        if self.peers.membership().is_some_and(|me| me.node != node) {
            self.remote.consumers().note_claims(node, queue);
        }
        note_accounted(cell, held.iter().copied());
    }

    /// Applies a committed `Fence` or `Unfence` to the roll calls. Ignores other commands.
    pub(crate) fn note_fenced(&self, command: &ClusterCommand, now: Timestamp) {
        if let ClusterCommand::Unfence { node, .. } = *command
            && self.peers.membership().is_some_and(|me| me.node == node)
        {
            return self.recheck_unmirrored(now);
        }
        let ClusterCommand::Fence { node, lease_over, .. } = *command else { return };
        let is_other = self.peers.membership().is_some_and(|me| me.node != node);
        // A fence precedes the lease's expiry only if the node's host refuses connections, so treat
        // its process as stopped.
        if is_other && !lease_over && !self.peers.metadata().is_live(node) {
            self.roll_calls.lock().observe(node, PeerState::Stopped, now);
        }
        self.review_roll_calls(now);
    }

    /// Repeats unanswered roll calls and applies their timeouts.
    pub(crate) fn review_roll_calls(&self, now: Timestamp) {
        self.observe_peers(now);
        let queues = self.roll_calls.lock().next_to_review();
        for queue in queues {
            let mut turn = Turn::new(now);
            match self.state.queues().get(queue) {
                Some(cell) => self.review_roll_call(&cell, &mut turn),
                None => self.roll_calls.lock().forget(queue),
            }
            self.state.finish(&mut turn);
        }
    }

    fn observe_peers(&self, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        let mut nodes = self.roll_calls.lock().peers();
        let states: Vec<_> = self.peers.with_metadata(|metadata| {
            nodes.retain(|node| metadata.is_forgotten(*node));
            let members = metadata.nodes().filter(|(node, _)| *node != me.node);
            let forgotten = nodes.into_iter().map(|node| (node, Liveness::Stopped));
            members.map(|(node, record)| (node, record.state)).chain(forgotten).collect()
        });
        for (node, state) in states {
            let state = match state {
                Liveness::Stopped => PeerState::Stopped,
                Liveness::Fenced => PeerState::Fenced,
                _ if self.peers.is_reachable(node) => PeerState::Connected,
                _ => PeerState::Disconnected,
            };
            self.roll_calls.lock().observe(node, state, now);
        }
    }

    fn review_roll_call(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        let id = cell.id;
        let epoch = self.peers.epoch_of(cell.id);
        let now = turn.now;
        let peers_answer = self.peers.uses_rosters();
        let fenced_ms = if self.allows_takeover(id) { TAKEOVER_MS } else { FENCED_MS };
        self.executor.with_queue(cell, turn, |queue, fx| {
            let steps = self.roll_calls.lock().steps(id, peers_answer, fenced_ms, now);
            for (node, step) in steps {
                match step {
                    Step::Ask => {
                        self.peers.send_event(node, ProxyEvent::RollCall { queue: id, epoch })
                    }
                    // A member keeps its turn until its node is given up.
                    Step::Release if queue.is_stream() => self.waiting.notify(id),
                    Step::Release => {
                        if queue.has_claims(node.0) {
                            Rare::ClaimsOfLostNodeReleased.reached();
                        }
                        queue.end_claims(|holder| holder.node == node.0, now, fx);
                        self.remote.consumers().note_claims(node, queue);
                        let released = self.remote.consumers().release((id, node), &[], |_| false);
                        requeue_released(queue, released, now, fx);
                        self.waiting.notify(id);
                    }
                    Step::GiveUp => {
                        for consumer in self.drop_unlisted(queue, node, &Roster::default(), now, fx)
                        {
                            self.peers
                                .send_event(node, ProxyEvent::Cancelled { queue: id, consumer });
                        }
                    }
                }
            }
        });
        self.advance_roll_call(cell, turn);
    }

    /// Returns whether a queue's clients can be replaced before their node has disconnected them.
    /// Below feature level 4 nothing would fence the late entries of a stream's publisher.
    fn allows_takeover(&self, queue: QueueId) -> bool {
        let Some(meta) = self.state.queue_meta(queue) else { return false };
        let keeps_order = || {
            meta.effective_settings(self.state.queues().rules())
                .behaviours
                .has(Behaviour::KeepsOrder)
        };
        self.peers.is_cluster_at(FeatureLevel::V4)
            && (meta.kind == QueueKind::Stream
                || meta.requires_session()
                || meta.settings.single_active_consumer && keeps_order())
    }

    /// Updates whether the queue holds back deliveries for its roll call, and retries postponed
    /// requests whenever a phase ends.
    fn advance_roll_call(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        let now = turn.now;
        let has_advanced = self.executor.with_queue(cell, turn, |queue, fx| {
            let mut calls = self.roll_calls.lock();
            let was_gathering = calls.is_gathering(cell.id);
            let mut wait = calls.advance(cell.id, now);
            let has_gathered = was_gathering && !calls.is_gathering(cell.id);
            drop(calls);
            // The roll call lists only other nodes, and this node's member may hold a turn too.
            let has_member =
                |proxy: Arc<QueueProxy>| proxy.state.lock().has_moving_member(&self.peers);
            if queue.is_stream() && self.proxies.get(cell.id).is_some_and(has_member) {
                wait = wait.max(ConsumerWait::KeepQueue);
            }
            let has_relaxed = wait < queue.consumer_wait();
            queue.set_consumer_wait(wait, now, fx);
            if has_relaxed {
                queue.restart_expiry(now);
            }
            has_gathered || has_relaxed
        });
        if has_advanced {
            self.executor.retry_gets(cell, turn);
            turn.defer(ProxyWork::RetryPostponed(cell.id));
        }
    }

    /// Starts deliveries that waited for a consumer that has now resumed.
    pub(crate) fn after_resume(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.advance_roll_call(cell, turn);
        self.executor.poll_replica(cell, turn);
    }

    /// Records a resumed consumer.
    pub(crate) fn note_resumed(&self, queue: QueueId, was_active: bool) {
        if was_active {
            self.roll_calls.lock().active_resumed(queue);
        }
    }

    /// Forgets the remote consumers of a queue that is deleted or led elsewhere, and returns
    /// their nodes.
    pub(crate) fn forget_consumers(&self, queue: QueueId) -> BTreeSet<NodeId> {
        self.roll_calls.lock().forget(queue);
        self.remote.consumers().forget_queue(queue)
    }
}

fn is_member(stream: &Queue, consumer: ConsumerId) -> bool {
    stream.consumer(consumer).is_some_and(|it| it.spec.is_group_member())
}

/// Requeues the messages that were sent to a node which does not hold them.
fn requeue_released(queue: &mut Queue, released: Released, now: Timestamp, fx: &mut Effects) {
    for (consumer, lost) in released {
        queue.release_taken(consumer, &lost, now, fx);
    }
}

/// Requeues messages as failed deliveries, which count against the delivery limit.
fn fail_released(queue: &mut Queue, released: Released, now: Timestamp, fx: &mut Effects) {
    for (consumer, held) in released {
        let failed = |range| Settle { consumer, range, how: Settlement::RequeueFailed };
        queue.settle(&Vec::from_iter(held.into_iter().map(failed)), now, fx);
    }
}
