//! The leader side of the proxy: dispatches the requests of origin nodes to the queues led here.
//!
//! A request for a queue that this node cannot serve yet is dropped. Its origin is recorded in
//! [`waiting`], and resends when it is notified.

mod consumers;
mod deliveries;
mod executed;
mod failover;
mod lookups;
mod publishes;
mod roll_call;
mod stored;
mod sweep;
mod waiting;

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::calls::{ProxyCall, ProxyNotice};
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest, ProxyResponse};
use leveret_engine::view::DeleteConditions;
use leveret_engine::{Command, DeleteCause, Effects, Queue, QueueId, Resumed, SeqRange, Timestamp};

use self::consumers::ConsumerHandler;
use self::deliveries::DeliverySender;
use self::executed::ExecutedRequests;
use self::failover::RollCallDriver;
use self::lookups::LookupHandler;
use self::publishes::PublishReceiver;
use self::sweep::ProducerSweep;
use self::waiting::WaitingOrigins;
use super::confirms::ConfirmRelay;
use super::table::ProxyTable;
use crate::executor::QueueExecutor;
use crate::proposals::{PeerAcks, delete_counts, may_delete};
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::state::{NodeState, Peers, Removal, Turn, declare_counts, node_of_id, queue_of};

/// The delay from which a purge is checked with its node again, in milliseconds. A wrong clock only
/// costs that round trip.
const LATE_PURGE_MS: u64 = 250;

/// Serves the requests of origin nodes for the queues that this node leads.
pub(crate) struct LeaderProxy {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    acks: Arc<PeerAcks>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    waiting: Arc<WaitingOrigins>,
    executed: Arc<ExecutedRequests>,
    publishes: Arc<PublishReceiver>,
    deliveries: Arc<DeliverySender>,
    roll_call: Arc<RollCallDriver>,
    consumers: Arc<ConsumerHandler>,
    sweep: ProducerSweep,
    lookups: LookupHandler,
}

impl LeaderProxy {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        acks: &Arc<PeerAcks>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        proxies: &Arc<ProxyTable>,
        confirms: &Arc<ConfirmRelay>,
    ) -> Arc<Self> {
        let waiting = WaitingOrigins::new(state);
        let executed = Arc::<ExecutedRequests>::default();
        let publishes =
            PublishReceiver::new(state, remote, executor, replicas, proxies, confirms, &waiting);
        let deliveries = DeliverySender::new(state, remote, executor);
        let roll_call = RollCallDriver::new(state, remote, executor, proxies, &waiting, &executed);
        let consumers =
            ConsumerHandler::new(state, remote, executor, proxies, &waiting, &roll_call, &executed);
        Arc::new(Self {
            sweep: ProducerSweep::new(state, remote, proxies, &publishes),
            lookups: LookupHandler::new(state, executor),
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            acks: Arc::clone(acks),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            waiting,
            executed,
            publishes,
            deliveries,
            roll_call,
            consumers,
        })
    }

    pub(crate) fn sweep(&self) -> &ProducerSweep {
        &self.sweep
    }

    pub(crate) fn lookups(&self) -> &LookupHandler {
        &self.lookups
    }

    pub(crate) fn waiting(&self) -> &WaitingOrigins {
        &self.waiting
    }

    pub(crate) fn publishes(&self) -> &PublishReceiver {
        &self.publishes
    }

    pub(crate) fn deliveries(&self) -> &DeliverySender {
        &self.deliveries
    }

    pub(crate) fn roll_call(&self) -> &RollCallDriver {
        &self.roll_call
    }

    pub(crate) fn consumers(&self) -> &ConsumerHandler {
        &self.consumers
    }

    /// Handles a request from an origin node. `epoch` is the queue's epoch as that node knows it.
    pub(crate) fn handle_request(
        &self,
        from: NodeId,
        epoch: Epoch,
        message: ProxyRequest,
        now: Timestamp,
    ) {
        let queue = queue_of(&message);
        if expects_response(&message) && epoch < self.peers.epoch_of(queue) {
            // The origin resends in each new epoch, and another leader may have executed this
            // request already.
            return;
        }
        // An annotation waits for its settlement, and follows it if that is forwarded.
        let may_be_early =
            matches!(message, ProxyRequest::StoodDown { .. } | ProxyRequest::Annotate { .. });
        // The origin may have applied more of the Raft log than this node.
        let is_not_leader = match self.state.queues().get(queue) {
            Some(_) => !self.peers.leads(queue),
            None => self.state.topology().read().is_future_queue_id(queue),
        };
        if is_not_leader && !may_be_early {
            if let ProxyRequest::Settle { settles, .. } = message {
                self.proxies.forward_settles(from, queue, settles);
            }
            // The origin's metadata is newer or older than this node's. If newer, it is notified
            // once this node leads the queue, which may have happened since the check above.
            self.waiting.add(queue, from);
            return self.waiting.notify(queue);
        }
        let is_ahead = || {
            let cell = self.state.queues().get(queue);
            cell.is_some_and(|cell| epoch > self.peers.epoch_of(queue) || cell.leads_before(epoch))
        };
        if expects_response(&message) && is_ahead() {
            // The request describes what the origin holds after leaders that this node does not
            // know of yet. The origin is notified when this node reaches that epoch.
            self.waiting.add(queue, from);
            if !is_ahead() {
                self.waiting.notify(queue);
            }
            return;
        }
        if expects_response(&message) && !self.peers.reaches(from) {
            // Only the inbound connection is up, so a response would be lost. The origin resends
            // once the outbound connection is up too.
            return;
        }
        if matches!(message, ProxyRequest::Apply { .. })
            && self.peers.is_cluster_at(FeatureLevel::V2)
            && !self.state.is_synced_with_peers()
        {
            // This node may still be fetching the exchange that the command names.
            return self.acks.send_once_synced(from, ProxyEvent::Leads { queue });
        }
        if needs_takeover(&message) && self.await_takeover(queue, from, removal_of(&message)) {
            return;
        }
        let mut turn = Turn::new(now);
        self.dispatch_request((from, epoch), message, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Handles a call from an origin node.
    pub(super) fn handle_call(&self, from: NodeId, call: ProxyCall, turn: &mut Turn<'_>) {
        let now = turn.now;
        match call {
            // The origin repeats the flow of an unknown consumer once that has resumed.
            ProxyCall::Flow { consumer, flow, n_seen } => {
                if node_of_id(consumer.0) == from
                    && let Some(cell) = self.remote.consumers().queue_of(consumer)
                {
                    self.executor.with_queue(&cell, turn, |queue, fx| {
                        queue.set_flow(consumer, flow, Some(n_seen), now, fx);
                    });
                }
            }
            ProxyCall::Amend { queue, position, amendment } => {
                self.proxies.annotations().hold(queue, position, amendment, now);
            }
            ProxyCall::Lookup { id, queue, lookup, awaits } => {
                let (epoch, progress) = self.lookups.step_forwarded(queue, &lookup, awaits, turn);
                let notice = ProxyNotice::Looked { id, epoch, progress };
                self.peers.send_queues().send_about(from, Some(queue), notice.into());
            }
            ProxyCall::Purge { request, queue, epoch, sent_at } => {
                if now.since(sent_at) >= LATE_PURGE_MS {
                    self.peers.send_frame(from, ProxyNotice::AskAgain { request, queue });
                } else {
                    self.handle_request(from, epoch, ProxyRequest::Purge { request, queue }, now);
                }
            }
            ProxyCall::HoldDeliveries { hold } => {
                self.peers.send_queues().hold_deliveries(from, hold);
            }
            ProxyCall::RequestMemory => self.state.memory_credit().note_request(from),
            ProxyCall::GrantMemory => self.state.memory_credit().note_grant(from),
            ProxyCall::ClaimHugeTurn { number } => self.state.huge_turns().note_claim(from, number),
            ProxyCall::CheckProducer { queue, producer } => {
                if !self.proxies.has_producer(queue, producer) && !self.state.is_deleted(queue) {
                    let end = ProxyRequest::EndSession { queue, session: producer };
                    self.peers.send_request(from, end);
                }
            }
            ProxyCall::CheckReply { channel, token } => {
                let is_alive = self.state.replies().find(&token).is_some();
                self.peers.send_frame(from, ProxyNotice::ReplyChecked { channel, is_alive });
            }
        }
    }

    /// Returns whether the local queue does not act as the leader yet, although this node is
    /// elected, or `removal` waits for consumers. The node `from` is then notified to resend later.
    fn await_takeover(&self, queue: QueueId, from: NodeId, removal: Option<Removal>) -> bool {
        let Some(cell) = self.state.queues().get(queue) else { return false };
        // Under the queue's lock, so that it cannot take over first.
        let locked = cell.queue.lock();
        let waits = !locked.is_leader() || removal.is_some_and(|it| it.awaits_consumers(&locked));
        if waits {
            self.waiting.add(queue, from);
        }
        waits
    }

    fn dispatch_request(
        &self,
        (from, epoch): (NodeId, Epoch),
        message: ProxyRequest,
        turn: &mut Turn<'_>,
    ) {
        let answer = |request, queue, response| {
            self.peers.send_event(from, ProxyEvent::Answer { request, queue, told: response });
        };
        match message {
            ProxyRequest::Publish { queue, session: producer, after, first, block } => {
                self.publishes.handle_publish(from, queue, producer, (after, first), &block, turn);
            }
            ProxyRequest::EndSession { queue, session: producer } => {
                self.publishes.end_producer(queue, producer, turn);
            }
            ProxyRequest::Settle { queue, settles } => {
                self.consumers.handle_settle(from, queue, settles, turn)
            }
            ProxyRequest::Annotate { queue, position, annotation } => {
                self.proxies.annotations().hold(queue, position, annotation, turn.now)
            }
            ProxyRequest::Rest { queue, consumer, ms } => {
                self.consumers.handle_rest(from, (queue, consumer), ms, turn)
            }
            ProxyRequest::Consume { request, queue, consumer } => {
                self.consumers.handle_consume(
                    (from, epoch),
                    (request, queue),
                    &consumer,
                    None,
                    turn,
                );
            }
            ProxyRequest::Resume { request, queue, consumer, held, was_active } => {
                let resumed = Some(Resumed { held: &held, lost: &[], was_active });
                self.consumers.handle_consume(
                    (from, epoch),
                    (request, queue),
                    &consumer,
                    resumed,
                    turn,
                );
            }
            ProxyRequest::Roster { queue, roster } => {
                self.roll_call.handle_roster((from, epoch), queue, &roster, turn)
            }
            // Version 0.1.0 sends this to the old leader when it moves a consumer to the new one.
            ProxyRequest::Cancel { queue, consumer, hand_over, .. }
                if epoch > self.peers.epoch_of(queue) =>
            {
                if Regression::MoveCancelsConsumers.is_planted() {
                    self.consumers.handle_cancel(from, (queue, consumer), &[], hand_over, turn);
                } else if let Some(cell) = self.state.queues().get(queue) {
                    self.roll_call.suspend_consumers(&cell, from, epoch, turn);
                }
            }
            ProxyRequest::Cancel { queue, consumer, untaken, hand_over } => {
                self.consumers.handle_cancel(from, (queue, consumer), &untaken, hand_over, turn);
            }
            ProxyRequest::Finish { request, queue, consumer } => {
                self.deliveries.handle_finish(from, queue, consumer, turn);
                answer(request, queue, ProxyResponse::Finished);
            }
            ProxyRequest::Room { consumer, bytes, .. } => {
                self.remote.consumers().add_room(from, consumer, bytes);
                turn.ready_remote.extend(self.remote.consumers().take_waiters(consumer));
            }
            ProxyRequest::Credit { consumer, limit, .. } => {
                self.deliveries.handle_credit(consumer, limit, turn)
            }
            ProxyRequest::HeldUp { consumer, .. } => self.deliveries.handle_held_up(from, consumer),
            ProxyRequest::PutBack { consumer, untaken, .. } => {
                self.deliveries.handle_put_back(from, consumer, &untaken, turn)
            }
            ProxyRequest::Get { request, queue } => match self.state.queues().get(queue) {
                Some(cell) => {
                    self.consumers.handle_get((from, epoch), request, (&cell, None), turn)
                }
                None => answer(request, queue, ProxyResponse::Got(None)),
            },
            ProxyRequest::Purge { request, queue } => {
                answer(request, queue, self.purge_once(from, (request, queue), turn));
            }
            // The name may belong to a new queue. The origin completes the request when it learns
            // of the deletion.
            ProxyRequest::Apply { queue, .. } if self.state.is_deleted(queue) => {}
            ProxyRequest::Apply { request, queue, command } => {
                self.handle_apply(from, (request, queue), *command, turn.now);
            }
            ProxyRequest::StoodDown { queue, reign: epoch, had } => {
                self.handle_stood_down(queue, epoch, &had, turn)
            }
            ProxyRequest::DeleteIf { request, queue, if_unused, if_empty } => {
                let only = DeleteConditions { if_unused, if_empty };
                self.handle_delete_if(from, (request, queue), only, turn);
            }
            ProxyRequest::Counts { request, queue } => {
                self.handle_counts(from, (request, queue), Queue::renew, turn)
            }
            ProxyRequest::PassiveCounts { request, queue } => {
                self.handle_counts(from, (request, queue), Queue::touch, turn)
            }
        }
    }

    fn handle_stood_down(
        &self,
        queue: QueueId,
        epoch: Epoch,
        had: &[SeqRange],
        turn: &mut Turn<'_>,
    ) {
        let Some(cell) = self.state.queues().get(queue) else { return };
        self.executor.with_queue(&cell, turn, |_, _| {
            if let Some(driver) = cell.replica.lock().as_mut() {
                driver.note_previous_leader(epoch, had);
            }
        });
        self.executor.poll_replica(&cell, turn);
    }

    fn purge_once(
        &self,
        from: NodeId,
        (request, queue): (u64, QueueId),
        turn: &mut Turn<'_>,
    ) -> ProxyResponse {
        if let Some(known) = self.executed.response(from, request)
            && !Regression::PurgeRepeats.is_planted()
        {
            Rare::PurgeRecognised.reached();
            return known;
        }
        let purge = |cell| self.executor.with_queue(&cell, turn, |queue, fx| queue.purge(fx));
        let n = self.state.queues().get(queue).map_or(0, purge);
        self.executed.note_change(from, request, ProxyResponse::Purged(n))
    }

    /// Deletes, binds or unbinds a transient queue of this node for a client of another node.
    fn handle_apply(
        &self,
        from: NodeId,
        (request, queue): (u64, QueueId),
        command: Command,
        now: Timestamp,
    ) {
        let (Command::DeleteQueue { .. } | Command::Bind(_) | Command::Unbind(_)) = command.inner()
        else {
            return tracing::error!(node = %from, "ignoring unsupported proxied command");
        };
        if let Some(told) = self.executed.response(from, request) {
            return self.peers.send_event(from, ProxyEvent::Answer { request, queue, told });
        }
        if !self.executed.begin_change(from, request) {
            return;
        }
        // A deletion goes through Raft if the queue has become mirrored meanwhile.
        let peers = Arc::clone(&self.peers);
        let executed = Arc::clone(&self.executed);
        let n_restarts = executed.n_restarts(from);
        let done = move |outcome| {
            // The next process of that node uses the same numbers for other requests.
            if executed.n_restarts(from) == n_restarts {
                let told = executed.note_change(from, request, ProxyResponse::Applied(outcome));
                peers.send_event(from, ProxyEvent::Answer { request, queue, told });
            } else {
                Rare::ResponseToPreviousProcess.reached();
            }
        };
        self.acks.propose_acked(command.into(), None, now, Box::new(done));
    }

    fn handle_counts(
        &self,
        from: NodeId,
        (request, queue): (u64, QueueId),
        note_use: fn(&mut Queue, Timestamp),
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        // A deleted queue gets no response, because this may be a declare: the origin learns of the
        // deletion and declares a new queue.
        let Some(cell) = self.state.queues().get(queue) else { return };
        let counts = self.executor.with_queue(&cell, turn, |queue, _| {
            note_use(queue, now);
            declare_counts(queue)
        });
        if cell.is_deleting() {
            return self.waiting.add(queue, from);
        }
        let counts = Some((counts.ready, counts.consumers));
        let event = ProxyEvent::Answer { request, queue, told: ProxyResponse::Counts(counts) };
        if queue.is_transient() {
            // This may answer a declare, and a transient queue can lose a name conflict until all
            // peers have acknowledged it.
            return self.acks.send_once_acked(0, from, event);
        }
        self.peers.send_event(from, event);
    }

    /// Decides a conditional delete under the queue's lock, and completes it even if the origin
    /// node fails.
    fn handle_delete_if(
        &self,
        from: NodeId,
        (request, queue): (u64, QueueId),
        only: DeleteConditions,
        turn: &mut Turn<'_>,
    ) {
        // The origin completes the request when it learns of the deletion.
        let Some(cell) = self.state.queues().get(queue) else { return };
        if cell.is_deleting() {
            return self.waiting.add(queue, from);
        }
        let decide = |queue: &mut Queue, fx: &mut Effects| {
            let counts = delete_counts(queue, only);
            let response = ProxyResponse::Counts(Some((counts.ready, counts.consumers)));
            if !may_delete(queue, only) {
                // A repeat must not delete the queue of a client that is told of a refusal.
                return self.executed.note_change(from, request, response);
            }
            fx.delete = Some(DeleteCause::Unused);
            response
        };
        let refusal = self.executed.response(from, request);
        let response = refusal.unwrap_or_else(|| self.executor.with_queue(&cell, turn, decide));
        self.peers.send_event(from, ProxyEvent::Answer { request, queue, told: response });
    }
}

/// Returns whether a follower's queue would mishandle a request. It leaves a resumed consumer's
/// messages ready, purges nothing, and may not count all confirmed messages. A roster would start
/// the timeouts of the roll call before any consumer can resume.
fn needs_takeover(message: &ProxyRequest) -> bool {
    matches!(
        message,
        ProxyRequest::Consume { .. }
            | ProxyRequest::Resume { .. }
            | ProxyRequest::Roster { .. }
            | ProxyRequest::Purge { .. }
            | ProxyRequest::DeleteIf { .. }
    )
}

fn removal_of(message: &ProxyRequest) -> Option<Removal> {
    match *message {
        ProxyRequest::Purge { .. } => Some(Removal::Purge),
        ProxyRequest::DeleteIf { if_unused, if_empty, .. } => {
            Some(Removal::Delete(DeleteConditions { if_unused, if_empty }))
        }
        _ => None,
    }
}

/// Returns whether the leader responds to a request. The origin resends such a request until it
/// does.
fn expects_response(message: &ProxyRequest) -> bool {
    match message {
        ProxyRequest::Publish { .. }
        | ProxyRequest::Consume { .. }
        | ProxyRequest::Resume { .. }
        | ProxyRequest::DeleteIf { .. }
        | ProxyRequest::Finish { .. }
        | ProxyRequest::Get { .. }
        | ProxyRequest::Purge { .. }
        | ProxyRequest::Apply { .. }
        | ProxyRequest::Counts { .. }
        | ProxyRequest::PassiveCounts { .. } => true,
        ProxyRequest::EndSession { .. }
        | ProxyRequest::Settle { .. }
        | ProxyRequest::Annotate { .. }
        | ProxyRequest::Rest { .. }
        | ProxyRequest::Cancel { .. }
        | ProxyRequest::Room { .. }
        | ProxyRequest::Credit { .. }
        | ProxyRequest::HeldUp { .. }
        | ProxyRequest::PutBack { .. }
        | ProxyRequest::Roster { .. }
        | ProxyRequest::StoodDown { .. } => false,
    }
}
