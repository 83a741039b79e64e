//! Sends client requests, such as consume, get, purge and delete, to queue leaders.
//!
//! A request stays open until it is answered or its client has left, and is resent after a peer
//! connection reset or a failover. If this node becomes the leader meanwhile, it executes the
//! request locally. A request keeps its number, by which the leader recognizes a repeat; a consumer
//! is recognized by its id.

mod table;

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_cluster::wire::proxy::{ProxyRequest, ProxyResponse, SettleAction, SettledRange};
use leveret_engine::drops::DropCause;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConsumerId, ConsumerSpec, HandOver, Outcome, QueueId,
    ResourceName, Seq, SeqRange, Timestamp,
};
use leveret_frontend::contract::Event;
use leveret_frontend::{Answer, Counts, Declared, Unstored, UnstoredCause};

use self::table::ConsumerChange;
use super::consumers::ProxyConsumers;
use super::publishing::PublishForwarder;
use crate::events::Events;
use crate::executor::QueueExecutor;
use crate::proposals::Deletions;
use crate::proxy::leader::LeaderProxy;
use crate::proxy::table::{ProxyTable, QueueProxy};
use crate::state::{
    ConnectionHandle, Leads, NodeState, Peers, ProxyConsumer, Removal, Retry, Route, Service, Turn,
    declare_counts, decode_delivery, unpack_received,
};
use crate::stats::log_purge;

pub(crate) use self::table::{PendingRequest, RequestKind, RequestTable};

/// Sends client requests to queue leaders and turns the responses into answers.
pub(crate) struct Requester {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    events: Arc<Events>,
    deletions: Arc<Deletions>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
    open_requests: Arc<RequestTable>,
    publishes: Arc<PublishForwarder>,
    consumers: Arc<ProxyConsumers>,
}

impl Requester {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(super) fn new(
        state: &Arc<NodeState>,
        events: &Arc<Events>,
        deletions: &Arc<Deletions>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
        open_requests: &Arc<RequestTable>,
        publishes: &Arc<PublishForwarder>,
        consumers: &Arc<ProxyConsumers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            events: Arc::clone(events),
            deletions: Arc::clone(deletions),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
            open_requests: Arc::clone(open_requests),
            publishes: Arc::clone(publishes),
            consumers: Arc::clone(consumers),
        })
    }

    /// Opens a request, and sends it as soon as the queue's leader is reachable.
    pub(crate) fn send(&self, request: PendingRequest, now: Timestamp) {
        let queue = request.queue;
        let proxy = self.proxies.get_for_request(queue);
        let next_publish =
            proxy.state.lock().producers.get(&request.handle.id).map_or(0, |it| it.next);
        let number = self.open_requests.open(request, next_publish, &self.state);
        let mut turn = Turn::new(now);
        // This node may have become the leader meanwhile.
        self.send_open(queue, vec![number], &mut turn);
        self.end_if_deleted(&proxy, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Returns the client's error if the queue has no leader.
    pub(crate) fn no_leader_error(&self, queue: QueueId) -> Option<BrokerError> {
        if self.peers.leader_of(queue) != Leads::Nobody {
            return None;
        }
        self.home_down_error(queue)
    }

    /// Returns the "home node is down" error for a queue, or `None` if the queue is deleted.
    fn home_down_error(&self, queue: QueueId) -> Option<BrokerError> {
        let meta = self.state.queue_meta(queue)?;
        let queue = ResourceName::queue(&meta.vhost, Arc::clone(&meta.name));
        Some(BrokerError::HomeNodeDown { queue, node: self.peers.home_node(meta.id) })
    }

    /// Sends open requests to the queue's current leader, or fails them if it has none. Gets are
    /// held back while their message could not be delivered, and changes while this node may have
    /// been fenced.
    pub(super) fn send_open(&self, queue: QueueId, open: Vec<u64>, turn: &mut Turn<'_>) {
        let route = self.peers.route(queue);
        let has_majority = self.peers.has_majority(queue);
        // An interruption is counted before the next lease is set, so read the lease first.
        let has_lease = self.state.has_lease(turn.now);
        for number in open {
            if self.open_requests.drop_if_unwanted(number, &self.peers) {
                continue;
            }
            let fence = self.open_requests.fence(number);
            if let Some(fence) = &fence
                && let Err(error) = fence.check(&self.state, turn.now)
            {
                if let Some(request) = self.open_requests.take(number) {
                    self.refuse(&request, error, turn);
                }
                continue;
            }
            let is_held = match fence {
                Some(_) => !has_lease,
                None => !(has_lease && has_majority) && self.open_requests.is_get(number),
            };
            match route {
                Route::Here(_) | Route::There(..) if is_held => self.open_requests.hold(number),
                Route::Here(_) | Route::There(..)
                    if has_majority && self.await_publishes(queue, number, turn) => {}
                Route::There(node, epoch) if self.peers.is_reachable(node) => {
                    let proxy = self.proxies.get(queue);
                    // Locked, so that no ack overtakes the list of messages that a consumer holds.
                    let _guard = proxy.as_ref().map(|proxy| proxy.state.lock());
                    let is_timed = fence.is_some()
                        && self.open_requests.is_unsent(number)
                        && self.peers.is_cluster_at(FeatureLevel::V4);
                    if let Some(message) = self.open_requests.prepare(number, node, &self.peers) {
                        match message {
                            ProxyRequest::Purge { request, .. } if is_timed => {
                                let sent_at = turn.now;
                                self.peers.send_frame(
                                    node,
                                    ProxyCall::Purge { request, queue, epoch, sent_at },
                                );
                            }
                            _ => self.peers.send_frame(node, Frame::Ask(epoch, message)),
                        }
                    }
                }
                Route::There(..) => {}
                Route::Here(_)
                    if self.leader.roll_call().defers_consumers(queue)
                        && self.open_requests.postpone_if_new_consumer(number) => {}
                Route::Here(_) if self.await_takeover(queue, number) => {}
                Route::Here(_) => {
                    if let Some(request) = self.open_requests.take(number) {
                        self.answer_locally(request, turn);
                    }
                }
                Route::Nowhere(_) => {
                    let Some(error) = self.home_down_error(queue) else { continue };
                    let Some(request) = self.open_requests.take(number) else { continue };
                    self.refuse(&request, error, turn);
                }
            }
        }
    }

    /// Holds a request back if it would overtake publishes of its connection, and returns whether
    /// it does. Sending those without credit would let each connection add to the replicas' memory.
    ///
    /// The removal of a client that has left cannot wait, because it would then undo the work of
    /// its successor. A purge drops the publishes, and a delete passes them unless it counts them.
    fn await_publishes(&self, queue: QueueId, number: u64, turn: &mut Turn<'_>) -> bool {
        let Some((connection, next_publish)) = self.open_requests.earlier_publishes(number) else {
            return false;
        };
        let Some(proxy) = self.proxies.get(queue) else { return false };
        let mut state = proxy.state.lock();
        let is_reachable = match self.peers.leader_of(queue) {
            Leads::There(leader) if self.peers.is_reachable(leader) => {
                self.publishes.flush_publishes((leader, queue), &mut state, connection, turn.now);
                true
            }
            leader => leader == Leads::Here,
        };
        let mut confirms = Vec::new();
        let mut n_purged = 0;
        match (self.open_requests.departed_removal(number), state.producers.get_mut(&connection)) {
            (Some(Removal::Purge), Some(producer)) if is_reachable => {
                n_purged = producer.purge_unsent_before(next_publish, &mut confirms);
            }
            (Some(Removal::Delete(only)), _) if !only.if_empty => return false,
            _ => {}
        }
        let must_wait = state.has_waiting_before(connection, next_publish);
        if must_wait {
            state.has_waiting_request = true;
            self.open_requests.hold(number);
        }
        drop(state);
        if n_purged > 0 {
            self.state.record_drop_in(queue, DropCause::Purged, n_purged, turn);
            self.state.confirm_publishers(confirms, None, turn);
        }
        must_wait
    }

    /// Sends the requests whose earlier publishes have gone.
    pub(crate) fn resume_after_publishes(&self, now: Timestamp) {
        for queue in self.publishes.take_advanced() {
            let mut turn = Turn::new(now);
            self.send_held(queue, self.open_requests.numbers(queue), &mut turn);
            self.state.finish(&mut turn);
        }
    }

    /// Sends the purges and deletes of a client that has left, which wait for no credit.
    pub(crate) fn send_removals_of(&self, handle: &ConnectionHandle, now: Timestamp) {
        for (number, queue) in self.open_requests.of_connection(handle.id) {
            if self.open_requests.is_held(number) && self.open_requests.removal(number).is_some() {
                let mut turn = Turn::new(now);
                self.send_held(queue, vec![number], &mut turn);
                self.state.finish(&mut turn);
            }
        }
    }

    /// Sends those of a queue's requests that have been held back.
    pub(super) fn send_held(&self, queue: QueueId, mut requests: Vec<u64>, turn: &mut Turn<'_>) {
        requests.retain(|number| self.open_requests.is_held(*number));
        if !requests.is_empty() {
            self.send_open(queue, requests, turn);
        }
    }

    /// Returns whether a request is a purge or a delete that has to wait until the local queue acts
    /// as the leader and knows its consumers. It is sent again then.
    fn await_takeover(&self, queue: QueueId, number: u64) -> bool {
        let Some(removal) = self.open_requests.removal(number) else { return false };
        let (Some(cell), Some(proxy)) = (self.state.queues().get(queue), self.proxies.get(queue))
        else {
            return false;
        };
        // Under the queue's lock, so that it cannot take over first.
        let queue = cell.queue.lock();
        if !queue.is_leader() {
            proxy.state.lock().followed.detach();
        }
        !queue.is_leader() || removal.awaits_consumers(&queue)
    }

    /// Fails open requests after the leader has been unreachable for too long.
    pub(super) fn refuse_requests(&self, queue: QueueId, open: Vec<u64>, turn: &mut Turn<'_>) {
        for number in open {
            let Some(error) = self.home_down_error(queue) else { return };
            if let Some(request) = self.open_requests.take(number) {
                self.refuse(&request, error, turn);
            }
        }
    }

    fn refuse(&self, request: &PendingRequest, error: BrokerError, turn: &mut Turn<'_>) {
        request.answer(match &request.kind {
            RequestKind::Finish { consumer } => return finish_cancel(consumer),
            RequestKind::Consume { consumer, .. } => {
                return self.complete_consume(request, consumer, Err(error), turn);
            }
            RequestKind::Get { .. } => Answer::Got(Err(error)),
            RequestKind::Purge { .. } => Answer::Purged(Err(error)),
            RequestKind::Counts { .. } => Answer::Counts(Err(error)),
            RequestKind::Apply { .. } => Answer::Applied(Err(error)),
            RequestKind::Declare { .. } | RequestKind::DeclareLater { .. } => {
                Answer::Declared(Err(error))
            }
            RequestKind::Delete { .. } => Answer::Deleted(Err(error)),
        });
    }

    /// Executes a request on a queue that this node leads.
    fn answer_locally(&self, request: PendingRequest, turn: &mut Turn<'_>) {
        let Some(cell) = self.state.queues().get(request.queue) else {
            return self.answer_deleted(&request, turn);
        };
        let now = turn.now;
        match &request.kind {
            RequestKind::Consume { consumer, .. } => {
                if let Some(proxy) = self.proxies.get(request.queue)
                    && !consumer.is_member()
                {
                    proxy.state.lock().consumers.remove(&consumer.spec.id);
                }
                // Answer under the queue's lock, so that the answer precedes the first delivery.
                let change = self.executor.with_queue(&cell, turn, |queue, fx| {
                    let result = self.consumers.consume_locally((&cell, queue), consumer, now, fx);
                    request.answer_consumer(consumer, result)
                });
                self.leader.roll_call().after_resume(&cell, turn);
                self.report_consumer_change(consumer, change, turn);
            }
            RequestKind::Finish { consumer } => finish_cancel(consumer),
            RequestKind::Get { channel, no_ack } => {
                let queue = cell;
                let channel = *channel;
                let no_ack = *no_ack;
                request.handle.mailbox.retry(Retry::Get { queue, channel, no_ack, asked_at: None });
            }
            RequestKind::Purge { .. } => {
                let n = self.executor.with_queue(&cell, turn, |queue, fx| queue.purge(fx));
                log_purge(&self.state, &request.handle, request.queue, n);
                self.events.purged(&request.handle, request.queue, n, now);
                request.answer(Answer::Purged(Ok(n)));
            }
            // A transient queue moves only to a node that has synchronized with its leader, which
            // would have answered. It must have been deleted.
            RequestKind::Apply { .. } => self.answer_deleted(&request, turn),
            &RequestKind::Delete { ref queue, if_unused, if_empty, .. } => {
                let counts = self
                    .deletions
                    .decide_delete_if(queue, DeleteConditions { if_unused, if_empty });
                self.complete_counts(request, Some(counts), turn);
            }
            RequestKind::DeclareLater { .. } => self.complete_counts(request, None, turn),
            RequestKind::Counts { .. } | RequestKind::Declare { .. } => {
                let is_link = request.handle.is_link();
                let counts = self.executor.with_queue(&cell, turn, |queue, _| {
                    match request.kind {
                        RequestKind::Declare { .. } => queue.renew(now),
                        _ if is_link => queue.renew(now),
                        _ => queue.touch(now),
                    }
                    declare_counts(queue)
                });
                self.complete_counts(request, Some(counts), turn);
            }
        }
    }

    /// Completes a request whose queue was deleted.
    fn answer_deleted(&self, request: &PendingRequest, turn: &mut Turn<'_>) {
        if let RequestKind::Apply { reply, command, .. } = &request.kind {
            let outcome = match command.inner() {
                Command::Bind(it) => {
                    let name = Arc::clone(it.destination.name());
                    Err(BrokerError::NotFound(ResourceName::queue(&it.vhost, name)))
                }
                // rabbitmq: deleting or unbinding a missing queue is not an error
                _ => Ok(Outcome::Deleted { existed: false }),
            };
            if let Some(answer) = reply(outcome, turn.now) {
                request.answer(answer);
            }
            return;
        }
        request.answer(match &request.kind {
            RequestKind::Finish { consumer } => return finish_cancel(consumer),
            RequestKind::Consume { consumer, .. } => {
                return self.complete_consume(request, consumer, Ok(None), turn);
            }
            RequestKind::Get { .. } => Answer::Got(Ok(None)),
            RequestKind::Purge { .. } => Answer::Purged(Ok(0)),
            RequestKind::Counts { .. } | RequestKind::Apply { .. } => Answer::Counts(Ok(None)),
            RequestKind::Declare { channel, declare, .. }
            | RequestKind::DeclareLater { channel, declare } => {
                let channel = *channel;
                return request
                    .handle
                    .mailbox
                    .retry(Retry::Declare { channel, declare: Arc::clone(declare) });
            }
            RequestKind::Delete { .. } => Answer::Deleted(Ok(0)),
        });
    }

    /// Completes all open requests of a deleted queue.
    fn answer_all_deleted(&self, queue: QueueId, turn: &mut Turn<'_>) {
        for number in self.open_requests.of_queue(queue) {
            if let Some(request) = self.open_requests.take(number) {
                self.answer_deleted(&request, turn);
            }
        }
    }

    /// Completes a request with the leader's response.
    pub(super) fn receive_response(
        &self,
        from: NodeId,
        (number, queue): (u64, QueueId),
        response: ProxyResponse,
        turn: &mut Turn<'_>,
    ) {
        // A resync detaches a consumer whose request is open, and relies on resending that request.
        let is_consuming = matches!(response, ProxyResponse::Consuming(_));
        let _guard = is_consuming.then(|| self.proxies.lock_consumers());
        let Some(request) = self.open_requests.take_answered(number, from) else {
            // The client is gone, or the request was completed in another way.
            if let ProxyResponse::Got(Some((messages, _))) = response
                && !self.proxies.get(queue).is_some_and(|it| it.state.lock().holds(messages.first))
            {
                self.requeue_fetched(from, queue, messages.first);
            }
            return;
        };
        match (&request.kind, response) {
            (RequestKind::Consume { consumer, .. }, ProxyResponse::Consuming(result)) => {
                consumer.note_answered(number);
                consumer.resend_flow(&self.peers);
                self.complete_consume(&request, consumer, result, turn);
                if consumer.is_cancelled() && consumer.is_member() {
                    // It has resumed only to keep its turn; see `ProxyConsumer::must_resume`.
                    self.consumers.cancel_consumer(consumer, HandOver::AtOnce);
                }
            }
            (RequestKind::Finish { consumer }, ProxyResponse::Finished) => finish_cancel(consumer),
            (RequestKind::Get { .. }, ProxyResponse::Got(Some((messages, _))))
                if !self.state.has_lease(turn.now) =>
            {
                // This node may have been paused for so long that another client has the message.
                self.requeue_fetched(from, queue, messages.first);
                self.send(request, turn.now);
            }
            (RequestKind::Get { channel, no_ack }, ProxyResponse::Got(found)) => {
                self.complete_get(from, &request, (*channel, *no_ack), found);
            }
            (RequestKind::Purge { .. }, ProxyResponse::Purged(n)) => {
                log_purge(&self.state, &request.handle, request.queue, n);
                self.events.purged(&request.handle, queue, n, turn.now);
                request.answer(Answer::Purged(Ok(n)))
            }
            (RequestKind::Apply { reply, .. }, ProxyResponse::Applied(outcome)) => {
                if let Some(answer) = reply(outcome, turn.now) {
                    request.answer(answer);
                }
            }
            (_, ProxyResponse::Counts(counts)) => {
                let counts = counts.map(|(ready, consumers)| Counts { ready, consumers });
                self.complete_counts(request, counts, turn);
            }
            _ => tracing::error!(node = %from, "proxy response does not match its request"),
        }
    }

    fn complete_consume(
        &self,
        request: &PendingRequest,
        consumer: &ProxyConsumer,
        result: Result<Option<u64>, BrokerError>,
        turn: &mut Turn<'_>,
    ) {
        if result.is_err()
            && let Some(proxy) = self.proxies.get(request.queue)
        {
            proxy.state.lock().drop_consumer(consumer.spec.id);
        }
        let change =
            request.answer_consumer(consumer, result.map(|offset| consumer.start_at(offset)));
        self.report_consumer_change(consumer, change, turn);
    }

    fn report_consumer_change(
        &self,
        consumer: &ProxyConsumer,
        change: Option<ConsumerChange>,
        turn: &mut Turn<'_>,
    ) {
        let ProxyConsumer { queue_name, spec, handle, .. } = consumer;
        match change {
            Some(ConsumerChange::Started) => {
                self.events.publish_client_event(handle, turn, |client| {
                    client.consumer_created(queue_name, spec)
                });
                if self.state.is_deleted(consumer.queue) {
                    self.consumers.cancel_with_queue(consumer, turn);
                }
            }
            Some(ConsumerChange::Cancelled) => self.consumers.notify_cancelled(consumer, turn),
            None => {}
        }
    }

    fn complete_get(
        &self,
        from: NodeId,
        request: &PendingRequest,
        (channel, no_ack): (ChannelKey, bool),
        found: Option<(leveret_cluster::wire::proxy::DeliveryBatch, u64)>,
    ) {
        let queue = request.queue;
        let found = found.and_then(|(messages, left)| {
            let unpack = |packed: &_| unpack_received(packed, self.state.memory());
            Some((decode_delivery(ConsumerId::GET, &messages, unpack)?, left))
        });
        let Some(position) = found.as_ref().map(|(delivery, _)| delivery.first_seq) else {
            return request.answer(Answer::Got(Ok(None)));
        };
        let proxy = self.proxies.get_or_create(queue);
        // Hold the lock, so that the client cannot settle the message before it is recorded.
        let mut state = proxy.state.lock();
        let answer = Answer::Got(Ok(found));
        if !request.handle.mailbox.try_post(Event::Answer { channel, answer }) {
            self.requeue_fetched(from, queue, position);
        } else if no_ack {
            state.note_acked([SeqRange { first: position, n: 1 }]);
            self.settle_fetched(from, queue, position, SettleAction::Ack);
        } else {
            state.note_fetched(position);
        }
    }

    fn requeue_fetched(&self, leader: NodeId, queue: QueueId, position: Seq) {
        self.settle_fetched(leader, queue, position, SettleAction::Requeue);
    }

    fn settle_fetched(&self, leader: NodeId, queue: QueueId, position: Seq, how: SettleAction) {
        let settled =
            SettledRange { consumer: None, range: SeqRange { first: position, n: 1 }, how };
        self.peers.send_request(leader, ProxyRequest::Settle { queue, settles: vec![settled] });
    }

    /// Returns whether a connection awaits a confirm or an answer from an available queue.
    pub(crate) fn has_work_of(&self, handle: &ConnectionHandle) -> bool {
        let mut queues = handle.proxied();
        queues.retain(|queue| {
            self.proxies.get(*queue).is_some_and(|it| it.state.lock().has_unconfirmed(handle.id))
        });
        queues.extend(self.open_requests.of_connection(handle.id).iter().map(|(_, queue)| *queue));
        queues.into_iter().any(|queue| self.peers.service(queue) == Service::Full)
    }

    /// Drops the open requests of a closed connection.
    pub(crate) fn forget_requests_of(&self, handle: &ConnectionHandle) {
        if self.open_requests.of_connection(handle.id).is_empty() {
            return;
        }
        let _guard = self.proxies.lock_consumers();
        for (number, _) in self.open_requests.of_connection(handle.id) {
            let Some(request) = self.open_requests.take(number) else { continue };
            if let RequestKind::Consume { consumer, .. } = &request.kind {
                self.consumers.cancel_consumer(consumer, HandOver::WhenSettled);
            }
        }
    }

    fn complete_counts(
        &self,
        request: PendingRequest,
        counts: Option<Counts>,
        turn: &mut Turn<'_>,
    ) {
        let response = counts.unwrap_or_default();
        match &request.kind {
            RequestKind::Declare { queue, .. } => {
                let Counts { ready, consumers } = response;
                let queue = Arc::clone(queue);
                request.answer(Answer::Declared(Ok(Declared { queue, ready, consumers })));
            }
            RequestKind::DeclareLater { channel, declare } => {
                let declare = Arc::clone(declare);
                request.handle.mailbox.retry(Retry::Declare { channel: *channel, declare });
            }
            RequestKind::Delete { then, .. } => {
                if let Some(answer) = then(response, turn.now) {
                    request.answer(answer);
                }
            }
            _ => request.answer(Answer::Counts(Ok(counts))),
        }
    }

    /// Creates a proxied consumer and subscribes it at the queue's leader.
    pub(crate) fn consume_remote(
        &self,
        queue: QueueId,
        spec: ConsumerSpec,
        handle: &Arc<ConnectionHandle>,
        now: Timestamp,
    ) {
        let channel = spec.channel;
        let id = spec.id;
        let name =
            self.state.queue_meta(queue).map(|meta| Arc::clone(&meta.name)).unwrap_or_default();
        let consumer = Arc::new(ProxyConsumer::new((queue, name), spec, Arc::clone(handle)));
        let proxy = self.proxies.get_for_request(queue);
        proxy.state.lock().consumers.insert(id, Arc::clone(&consumer));
        let kind = RequestKind::Consume { consumer, channel };
        self.send(PendingRequest { queue, handle: Arc::clone(handle), kind }, now);
    }

    /// Retries the requests that waited for a queue's roll call: local ones first.
    pub(crate) fn retry_postponed(&self, queue: QueueId, turn: &mut Turn<'_>) {
        let _guard = self.proxies.lock_consumers();
        self.send_open(queue, self.open_requests.postponable(queue), turn);
        self.leader.waiting().notify(queue);
    }

    /// If the queue is deleted, removes its proxy, completes its requests, confirms its publishes
    /// and cancels its consumers. Call this after adding work to a proxy too, because the queue may
    /// have been deleted since the lookup.
    pub(crate) fn end_if_deleted(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        if !self.state.is_deleted(proxy.id) {
            return;
        }
        self.answer_all_deleted(proxy.id, turn);
        self.proxies.remove(proxy.id);
        let mut confirms = Vec::new();
        let mut n_never_sent = 0;
        let (consumers, fetched) = {
            let mut state = proxy.state.lock();
            for producer in state.producers.values_mut() {
                n_never_sent += producer.n_never_sent();
                producer.confirm_all(proxy.id, &mut confirms);
            }
            state.producers.values().for_each(|it| self.proxies.numbers().retire(proxy.id, it));
            (std::mem::take(&mut state.consumers), std::mem::take(&mut state.earlier))
        };
        self.consumers.leave_fenced_home(proxy.id, consumers.values(), &fetched);
        // The leader records the publishes that it has, which may include any that await a resend.
        self.state.record_drop_in(proxy.id, DropCause::QueueDeleted, n_never_sent, turn);
        let why = Unstored { queue: proxy.id, cause: UnstoredCause::Deleted };
        self.state.confirm_publishers(confirms, Some(why), turn);
        consumers.values().for_each(|consumer| self.consumers.cancel_with_queue(consumer, turn));
    }
}

/// Has the consumer's connection complete the cancel, since no more deliveries will arrive.
fn finish_cancel(consumer: &Arc<ProxyConsumer>) {
    consumer.handle.mailbox.retry(Retry::Cancel(Arc::clone(consumer)));
}
