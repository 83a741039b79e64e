//! The node's implementation of [`Broker`], which the protocol calls during one turn. Hot path.
//!
//! Publishes and settles are batched per queue. A [`Call`] first flushes the batches, and then runs
//! on the local queue or is forwarded to its leader. A result of `None` means that the response
//! arrives later, through the mailbox.

use std::sync::Arc;
use std::task::{Poll, Wake, Waker};

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::auth::{LoginClient, LoginRequest, LoginResult};
use leveret_engine::drops::{DropCause, Dropped};
use leveret_engine::exchange::ExchangeCounters;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::record::sections::{Sections, SectionsBuf};
use leveret_engine::topology::{RouteVersions, Vhost};
use leveret_engine::view::{BoxFuture, DeleteConditions};
use leveret_engine::{
    Annotation, AuthError, Block, BrokerError, ChannelKey, Command, ConsumerId, ConsumerSpec,
    Delivery, Effects, Exchange, HandOver, NewRecord, Queue, QueueDeclare, QueueId, QueueMeta,
    RouteDecision, Routed, Seq, Settle, Timestamp, Topology, TraceContext, TraceSampler, User,
};
use leveret_frontend::{
    Answer, Broker, Call, ChannelException, ClientState, Counts, Event, FlowsInfo, NodeProcess,
    Request, Screening, Tap,
};
use parking_lot::RwLockReadGuard;

use super::batch::{Batches, Push};
use super::commands::ClientCommands;
use super::flush::{count_acks, flush_publishes, flush_settles, source_of};
use super::{ClientServices, requests};
use crate::proxy::{PendingRequest, RequestKind};
use crate::state::{ConnectionHandle, QueueCell, Removal, Retry, Turn, declare_counts};
use crate::stats::{Sender, log_purge};

/// One connection's access to the node during one turn.
pub(crate) struct NodeBroker<'n, 's> {
    services: &'n ClientServices,
    handle: &'n Arc<ConnectionHandle>,
    batches: &'n mut Batches,
    turn: &'n mut Turn<'s>,
    /// The extension sections of the message that is being published.
    sections: SectionsBuf,
}

impl<'n, 's> NodeBroker<'n, 's> {
    pub(crate) fn new(
        services: &'n ClientServices,
        handle: &'n Arc<ConnectionHandle>,
        batches: &'n mut Batches,
        turn: &'n mut Turn<'s>,
    ) -> Self {
        Self { services, handle, batches, turn, sections: SectionsBuf::default() }
    }

    /// Applies all batches to their queues, with one or two locks per queue.
    ///
    /// Publishes go before settles, so a message that a client republishes before acking the
    /// original is always in some queue. Settles that preceded all publishes go first within their
    /// queue, so a client that acks and then publishes has credit for the next message.
    pub(crate) fn flush(&mut self) {
        for batch in self.batches.batches() {
            count_acks(self.services, self.handle, batch);
            flush_publishes(self.services, self.handle, self.turn, batch);
        }
        self.batches.flush_settled(|batch| flush_settles(self.services, self.turn, batch));
        self.batches.mark_flushed();
    }

    /// Runs `work` on a queue if it still exists.
    fn with<R>(
        &mut self,
        queue: QueueId,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> Option<R> {
        let cell = self.services.state.queues().get(queue)?;
        Some(self.services.executor.with_queue(&cell, self.turn, work))
    }

    /// Returns whether a queue acts as the leader on this node, and is ready for `removal`.
    fn has_taken_over(&self, queue: QueueId, removal: Removal) -> bool {
        self.services.peers.leads(queue) && !self.services.state.is_taking_over(queue, removal)
    }

    /// Proposes `command` and responds with its outcome, now or later.
    fn propose(&mut self, channel: ChannelKey, command: Command) -> Option<Answer> {
        let reply = |_: &ClientCommands, proposed, _| Some(Answer::Applied(proposed));
        self.services.commands.propose_for_client(
            self.handle,
            channel,
            command,
            self.turn.now,
            reply,
        )
    }

    /// Declares a queue. The counts of an existing queue come from its leader.
    fn declare(&mut self, channel: ChannelKey, declare: QueueDeclare) -> Option<Answer> {
        let (command, handle) = (Command::DeclareQueue(declare.clone()), Arc::clone(self.handle));
        let (declare, now) = (Arc::new(declare), self.turn.now);
        self.services.commands.propose_for_client(
            self.handle,
            channel,
            command,
            now,
            move |commands, proposed, now| match proposed {
                Ok(outcome) => commands.answer_declare((&handle, channel), &declare, outcome, now),
                Err(error) => Some(Answer::Declared(Err(error))),
            },
        )
    }

    fn delete(
        &mut self,
        channel: ChannelKey,
        meta: &Arc<QueueMeta>,
        if_unused: bool,
        if_empty: bool,
    ) -> Option<Answer> {
        let only = DeleteConditions { if_unused, if_empty };
        let counts = if self.has_taken_over(meta.id, Removal::Delete(only)) {
            self.services.deletions.decide_delete_if(meta, only)
        } else {
            match self.services.origin.requests().no_leader_error(meta.id) {
                Some(error) if if_unused || if_empty => return Some(Answer::Deleted(Err(error))),
                // rabbitmq: a queue can be deleted while its node is down
                Some(_) => Counts::default(),
                None => {
                    let (conditions, now) = ((if_unused, if_empty), self.turn.now);
                    self.services.commands.delete_remote(
                        self.handle,
                        channel,
                        meta,
                        conditions,
                        now,
                    );
                    return None;
                }
            }
        };
        self.services.commands.delete_with_counts(
            self.handle,
            channel,
            meta,
            (if_unused, if_empty),
            counts,
            self.turn.now,
        )
    }

    /// Runs `work` on a queue if it still exists. Refuses the client if its deletion is decided.
    fn with_live_queue<R>(
        &mut self,
        queue: QueueId,
        work: impl FnOnce(&mut Queue, &mut Effects) -> Result<R, BrokerError>,
    ) -> Option<Result<R, BrokerError>> {
        let cell = self.services.state.queues().get(queue)?;
        Some(self.services.executor.with_queue(&cell, self.turn, |queue, fx| {
            cell.check_not_deleting(queue)?;
            work(queue, fx)
        }))
    }

    /// Sends a request to the queue's leader. Always returns `None`, as the response comes later.
    fn ask_leader(&self, queue: QueueId, kind: RequestKind) -> Option<Answer> {
        let handle = Arc::clone(self.handle);
        self.services.origin.requests().send(PendingRequest { queue, handle, kind }, self.turn.now);
        None
    }

    /// Starts a consumer on the local queue or through the proxy; `None` if the response comes
    /// later.
    fn consume_anywhere(&mut self, queue: QueueId, spec: ConsumerSpec) -> Option<Answer> {
        let ClientServices { proxies, peers, leader, origin, .. } = self.services;
        let _guard = proxies.lock_consumers();
        if peers.leads(queue) && !leader.roll_call().defers_consumers(queue) {
            return Some(Answer::Consuming(self.consume(queue, spec)));
        }
        if let Some(error) = origin.requests().no_leader_error(queue) {
            return Some(Answer::Consuming(Err(error)));
        }
        origin.requests().consume_remote(queue, spec, self.handle, self.turn.now);
        None
    }

    fn consume(&mut self, queue: QueueId, spec: ConsumerSpec) -> Result<(), BrokerError> {
        let (now, channel, consumer) = (self.turn.now, spec.channel, spec.id);
        let event = self.services.events.queue_if_listened(queue).map(|meta| (meta, spec.clone()));
        let taken = self.with_live_queue(queue, |queue, fx| queue.consume(spec, now, fx));
        if let (Some((meta, spec)), Some(Ok(()))) = (event, &taken) {
            self.services.events.publish_client_event(self.handle, self.turn, |client| {
                client.consumer_created(&meta.name, &spec)
            });
        }
        if self.services.state.is_deleted(queue) {
            // The queue was deleted after the lookup; present that as a cancel after the consume.
            self.handle.mailbox.post(Event::Cancelled { channel, consumer });
        }
        taken.unwrap_or(Ok(()))
    }

    /// Cancels a consumer, and returns the deliveries to send before `basic.cancel-ok`. Returns
    /// `None` while a remote leader may still have deliveries in flight.
    fn cancel(
        &mut self,
        queue: QueueId,
        consumer: ConsumerId,
        hand_over: HandOver,
    ) -> Option<Vec<Delivery>> {
        let _guard = self.services.proxies.lock_consumers();
        let channel_stays = hand_over == HandOver::AtOnce;
        if let Some(consumer) = self.services.proxies.consumer(queue, consumer) {
            if channel_stays && self.services.origin.consumers().is_served(&consumer) {
                self.ask_leader(queue, RequestKind::Finish { consumer });
                return None;
            }
            return Some(
                self.services.origin.consumers().end_consumer(&consumer, hand_over, self.turn),
            );
        }
        let mut last = Vec::new();
        let now = self.turn.now;
        let listened = self.services.events.is_listened();
        let cancelled = self.with(queue, |queue, fx| {
            let cancelled = if listened { queue.consumer(consumer) } else { None };
            let cancelled = cancelled.map(|view| view.spec.clone());
            if channel_stays {
                queue.take_remaining(consumer, now, &mut last, fx);
            }
            queue.cancel(consumer, hand_over, now, fx);
            cancelled
        });
        // Mark it now: the deletion is proposed at the end of the turn, which may include the
        // client's next frame.
        if let Some(deletion) = self.turn.deletes.last().filter(|it| it.queue == queue) {
            self.services.deletions.mark_deleting(*deletion);
        }
        if let Some(spec) = cancelled.flatten() {
            self.services.events.consumer_cancelled(
                self.handle,
                (queue, &spec),
                hand_over,
                self.turn,
            );
        }
        Some(last)
    }

    /// Retries a call. Returns `None` if it must wait again.
    pub(crate) fn retry(&mut self, retry: Retry) -> Option<Answer> {
        match retry {
            Retry::Get { queue, channel, no_ack, asked_at } => {
                self.get_or_wait(&queue, channel, no_ack, asked_at)
            }
            Retry::Declare { channel, declare } => {
                self.declare(channel, Arc::unwrap_or_clone(declare))
            }
            Retry::Cancel(consumer) => {
                let _guard = self.services.proxies.lock_consumers();
                let (queue, id) = (consumer.queue, consumer.spec.id);
                let last = match self.services.proxies.consumer(queue, id) {
                    _ if consumer.is_cancelled() => Vec::new(),
                    // Leadership may have come and gone meanwhile, which replaces `consumer`.
                    Some(current) => self.services.origin.consumers().end_consumer(
                        &current,
                        HandOver::AtOnce,
                        self.turn,
                    ),
                    // This node has become the queue's leader meanwhile.
                    None => self.cancel(queue, id, HandOver::AtOnce)?,
                };
                Some(Answer::Cancelled(last))
            }
        }
    }

    /// Runs a `basic.get`. Returns `None` if it is forwarded to the leader or parked for a retry.
    /// `asked_at` is the queue's last op at the first attempt.
    fn get_or_wait(
        &mut self,
        cell: &Arc<QueueCell>,
        channel: ChannelKey,
        no_ack: bool,
        asked_at: Option<OpIndex>,
    ) -> Option<Answer> {
        let now = self.turn.now;
        let (services, handle) = (self.services, self.handle);
        let is_served_here = services.peers.leads(cell.id) && services.peers.has_majority(cell.id);
        if !is_served_here && !cell.journal.is_deleted() {
            return match services.origin.requests().no_leader_error(cell.id) {
                Some(error) => Some(Answer::Got(Err(error))),
                None => self.ask_leader(cell.id, RequestKind::Get { channel, no_ack }),
            };
        }
        handle.note_get(cell.id);
        services.executor.with_queue(cell, self.turn, |queue, fx| {
            if let Err(error) = cell.check_not_deleting(queue) {
                return Some(Answer::Got(Err(error)));
            }
            let upto = asked_at.or_else(|| queue.last_op()).unwrap_or_default();
            let get = |queue: &mut Queue| {
                if no_ack { queue.get_no_ack(now, fx) } else { queue.get(now, fx) }
            };
            let Poll::Ready(found) = cell.get(queue, upto, get) else {
                // Park under the queue's lock, so that the wake-up cannot be missed.
                services.state.journal().loads().wait_for_client(
                    cell,
                    handle,
                    (channel, no_ack),
                    upto,
                );
                return None;
            };
            Some(Answer::Got(Ok(found)))
        })
    }

    fn counts(&mut self, queue: QueueId) -> Option<Counts> {
        let now = self.turn.now;
        // A paused link keeps a queue of any type from expiring.
        let mark_used = if self.handle.is_link() { Queue::renew } else { Queue::touch };
        let counts = self.with_live_queue(queue, |queue, _| {
            mark_used(queue, now);
            Ok(declare_counts(queue))
        });
        counts?.ok()
    }
}

impl Broker for NodeBroker<'_, '_> {
    type Guard<'a>
        = RwLockReadGuard<'a, Topology>
    where
        Self: 'a;

    fn topology(&self) -> Self::Guard<'_> {
        self.services.state.topology().read()
    }

    fn log_in(&self, login: &LoginRequest<'_>, now: Timestamp) -> Result<Arc<User>, AuthError> {
        self.services.auth.log_in(login, now)
    }

    fn authenticate(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.services.auth.authenticate_over(self.handle.protocol(), login, None, now)
    }

    fn authenticate_client(
        &self,
        login: &LoginRequest<'_>,
        client: LoginClient,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.services.auth.authenticate_over(self.handle.protocol(), login, Some(client), now)
    }

    fn screen_signature(
        &self,
        login: &LoginRequest<'_>,
        is_valid: bool,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        self.services.auth.screen_signature(self.handle.protocol(), login, is_valid, now)
    }

    fn identify(&mut self, protocol: &'static str, info: leveret_frontend::ConnectionInfo) {
        self.handle.identify(protocol, info);
    }

    fn waker(&self, channel: ChannelKey) -> Waker {
        Waker::from(Arc::new(ChannelWaker { handle: Arc::clone(self.handle), channel }))
    }

    fn exchange_counters(&self, vhost: &Arc<str>, exchange: &Exchange) -> Arc<ExchangeCounters> {
        self.services.stats.exchanges().counters(vhost, &exchange.name)
    }

    #[inline]
    fn routing_version(&self) -> u64 {
        self.services.state.routing_version()
    }

    fn route_versions(&self) -> Option<&RouteVersions> {
        Some(self.services.state.route_versions())
    }

    #[inline]
    fn publish(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        confirm: Option<(ChannelKey, u64)>,
    ) {
        let services = self.services;
        match self.batches.publish(queue, record, self.sections.view(), confirm, |id| {
            services.state.queues().get(id)
        }) {
            Push::Room => {}
            Push::Full(batch) => flush_publishes(services, self.handle, self.turn, batch),
            Push::Gone => {
                services.state.record_drop_in(queue, DropCause::QueueDeleted, 1, self.turn);
                if let Some((channel, tag)) = confirm {
                    services.state.confirm_deleted(queue, (channel, tag), self.turn);
                }
            }
        }
    }

    fn sections(&self) -> Sections<'_> {
        self.sections.view()
    }

    fn set_sections(&mut self, sections: Sections<'_>) {
        self.sections.set(sections.carried());
    }

    fn pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision {
        self.services
            .router
            .pass(exchange, record.properties, self.turn.now, || block_of(record, &self.sections))
    }

    fn screen(
        &self,
        exchange: &Exchange,
        record: &NewRecord<'_>,
        screening: &mut Screening,
    ) -> RouteDecision {
        self.services.router.screen(exchange, record.properties, screening, self.turn.now, || {
            block_of(record, &self.sections)
        })
    }

    fn track(
        &mut self,
        ticket: u64,
        n_queues: usize,
        confirm: Option<(ChannelKey, u64)>,
    ) -> Option<(ChannelKey, u64)> {
        Some(self.services.dedup.track_publish(ticket, n_queues, confirm, self.turn))
    }

    fn dropped(&mut self, vhost: &Arc<str>, exchange: &[u8], cause: DropCause) {
        Dropped::at_exchange(self.turn.dropped(), vhost, exchange, cause);
    }

    fn dropped_message(
        &mut self,
        vhost: &Arc<str>,
        exchange: &[u8],
        record: &NewRecord<'_>,
        cause: DropCause,
    ) {
        self.dropped(vhost, exchange, cause);
        let runs = self.turn.drop_samples().of_exchange(vhost, exchange, self.handle);
        runs.copy(self.services.executor.drop_detail(), cause, |block| block.push(record));
    }

    #[cold]
    fn channel_failed(&mut self, exception: &ChannelException<'_>) {
        // The task's span names the connection, but gets the user and vhost only after a turn.
        let ChannelException { user, vhost, channel, method, reply } = *exception;
        let (code, reason) = (reply.code.0, reply.text.as_str());
        tracing::warn!(user, vhost, channel, method, code, reason, "channel error");
    }

    fn tap(&mut self, tap: &Tap<'_>) {
        self.services.router.tap(tap, &self.handle.endpoints.local, self.turn);
    }

    #[inline]
    fn tail(&self, vhost: &Vhost, routed: &Routed, record: &NewRecord<'_>) -> bool {
        let tails = self.services.stats.tails();
        let message = || (block_of(record, &self.sections), source_of(self.handle));
        tails.watches_exchanges() && tails.offer_routed(vhost, routed, message, self.turn.now)
    }

    fn publisher_closed(&mut self, client: &ClientState, channel: ChannelKey, flows: &FlowsInfo) {
        let details = self.handle.details();
        let details = details.as_deref();
        let name = details.and_then(|it| it.connection.user_provided_name.as_deref());
        let sender = Sender::client(&client.vhost, &client.user_name, &client.peer.address, name);
        let before = details.and_then(|it| it.channel(channel)).map(|it| &it.flows);
        self.services.stats.publishers().add_channel(&sender, before, flows, self.turn.now);
    }

    #[inline]
    fn followed(&self) -> TraceSampler {
        self.services.stats.spans().sampler()
    }

    fn follow(&mut self, context: TraceContext, tap: &Tap<'_>) {
        self.services.stats.spans().note_span(context, tap, self.turn.now);
    }

    fn settle(&mut self, queue: QueueId, settle: Settle) {
        self.batches.settle(queue, settle, |id| self.services.state.queues().get(id));
    }

    fn supports_annotations(&self) -> bool {
        self.services.peers.uses_annotations()
    }

    fn annotate(&mut self, queue: QueueId, position: Seq, annotation: Annotation) {
        if !self.services.state.is_deleted(queue) {
            self.services.proxies.annotations().hold(queue, position, annotation, self.turn.now);
        }
    }

    fn rest(&mut self, queue: QueueId, consumer: ConsumerId, ms: u64) {
        self.services.origin.settles().rest(queue, consumer, ms, self.turn);
    }

    fn is_shutting_down(&self) -> bool {
        self.services.state.connections().is_shutting_down()
    }

    #[inline]
    fn reserved_header(&self) -> Option<&'static str> {
        self.services.auth.reserved_header()
    }

    fn supports_sections(&self) -> bool {
        self.services.peers.feature_level() >= FeatureLevel::V2
    }

    fn process(&self) -> Option<NodeProcess> {
        let me = self.services.peers.membership()?;
        Some(NodeProcess { node: me.node.0, incarnation: me.incarnation.0 })
    }

    fn is_running(&self, process: NodeProcess) -> bool {
        let metadata = self.services.peers.metadata();
        let node = metadata.node(NodeId(process.node));
        node.is_some_and(|node| node.is_live() && node.incarnation.0 == process.incarnation)
    }

    fn queue_nodes(&self, queue: QueueId) -> Vec<Arc<str>> {
        self.services.peers.nodes_of(queue)
    }

    fn local_port(&self) -> u16 {
        let port = self.handle.endpoints.local.rsplit(':').next();
        port.and_then(|port| port.parse().ok()).unwrap_or(0)
    }

    fn count_visibility_timeouts(&mut self, n: u64) {
        self.services.stats.add_visibility_timeouts(n);
    }

    fn reply(&mut self, token: &str, record: &NewRecord<'_>) -> bool {
        let replies = self.services.origin.replies();
        let Some(target) = replies.target(token, self.handle) else { return false };
        replies.send(target, token, block_of(record, &self.sections), self.handle)
    }

    fn reply_alive(&self, token: &str) -> bool {
        self.services.origin.replies().target(token, self.handle).is_some()
    }

    fn open_reply(&mut self, channel: ChannelKey) -> Arc<str> {
        let random = self.services.state.random_bytes();
        let secret = leveret_engine::names::reply_secret(random, self.handle.opened_vhost());
        let peers = &self.services.peers;
        let node = peers.membership().map(|me| me.node).unwrap_or_default();
        self.services.state.replies().open(channel, secret, node, peers.feature_level())
    }

    fn close_reply(&mut self, channel: ChannelKey) {
        self.services.state.replies().close(channel);
    }

    fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        self.flush();
        let now = self.turn.now;
        Some(match call {
            Call::Open { vhost, user } => {
                let opened = {
                    let topology = self.services.state.topology().read();
                    let id = self.handle.id;
                    self.services.auth.admission().connection(&topology, id, &vhost, &user)
                };
                if opened.is_ok() {
                    self.handle.note_opened(&vhost);
                    self.services.events.connection_opened(self.handle, &user, &vhost, self.turn);
                }
                Answer::Opened(opened)
            }
            Call::OpenChannel { user } => {
                let opened = {
                    let topology = self.services.state.topology().read();
                    self.services.auth.admission().channel(&topology, self.handle.id, &user)
                };
                if opened.is_ok() {
                    let number = channel.number;
                    self.services.events.publish_client_event(self.handle, self.turn, |client| {
                        client.channel_opened(number)
                    });
                }
                Answer::Opened(opened)
            }
            Call::CloseChannel { consumers, .. } => {
                self.services.auth.admission().release_channel(self.handle.id);
                let number = channel.number;
                self.services.events.publish_client_event(self.handle, self.turn, |client| {
                    client.channel_closed(number, consumers)
                });
                Answer::Noted
            }
            Call::Command(command) => {
                return self.propose(channel, command);
            }
            Call::DeclareQueue(declare) => return self.declare(channel, declare),
            Call::DeleteQueue { queue, if_unused, if_empty } => {
                return self.delete(channel, &queue, if_unused, if_empty);
            }
            Call::Consume { queue, spec } => return self.consume_anywhere(queue, spec),
            Call::Cancel { queue, consumer, hand_over } => {
                Answer::Cancelled(self.cancel(queue, consumer, hand_over)?)
            }
            Call::Get { queue, no_ack } => match self.services.state.queues().get(queue) {
                Some(cell) => return self.get_or_wait(&cell, channel, no_ack, None),
                None => Answer::Got(Ok(None)),
            },
            Call::Purge { queue } if !self.has_taken_over(queue, Removal::Purge) => {
                if let Some(error) = self.services.origin.requests().no_leader_error(queue) {
                    return Some(Answer::Purged(Err(error)));
                }
                return self.ask_leader(queue, RequestKind::Purge { channel });
            }
            Call::Purge { queue } => {
                let purged = self.with_live_queue(queue, |queue, fx| Ok(queue.purge(fx)));
                if let Some(Ok(n)) = purged {
                    log_purge(&self.services.state, self.handle, queue, n);
                    self.services.events.purged(self.handle, queue, n, now);
                }
                Answer::Purged(purged.unwrap_or(Ok(0)))
            }
            Call::Counts { queue } if !self.services.peers.leads(queue) => {
                if let Some(error) = self.services.origin.requests().no_leader_error(queue) {
                    return Some(Answer::Counts(Err(error)));
                }
                return self.ask_leader(queue, RequestKind::Counts { channel });
            }
            Call::Counts { queue } => Answer::Counts(Ok(self.counts(queue))),
            Call::ShareCredit { queue, consumer, credit } => {
                match self.services.proxies.consumer(queue, consumer) {
                    Some(proxy) => self.services.origin.credit().share_credit(&proxy, credit),
                    None => {
                        self.with(queue, |queue, _| queue.share_credit(consumer, credit));
                    }
                }
                Answer::Noted
            }
            Call::Credit { queue, consumer } => {
                match self.services.proxies.consumer(queue, consumer) {
                    Some(proxy) => self.services.origin.credit().credit_changed(&proxy, self.turn),
                    None => {
                        self.with(queue, |queue, fx| queue.credit_changed(consumer, now, fx));
                    }
                }
                Answer::Noted
            }
        })
    }

    fn request(&mut self, channel: ChannelKey, request: Request) {
        if matches!(
            request,
            Request::Flow { .. } | Request::PutBack { .. } | Request::Lookup { .. }
        ) {
            self.flush();
        }
        requests::serve(self.services, (self.handle, channel), request, self.turn);
    }

    fn random(&mut self) -> [u8; 16] {
        self.services.state.random_bytes()
    }

    fn next_consumer_id(&mut self) -> ConsumerId {
        self.services.state.ids().consumer()
    }

    fn run_step(&mut self, work: &mut dyn FnMut(&mut Self)) {
        let services = self.services;
        // Draining the turn also ends its hold on the open group, which all publishers wait for.
        let drain = |broker: &mut Self| {
            broker.flush();
            services.dispatcher.finish(broker.turn);
        };
        services.state.run_blocking(&mut || {
            drain(self);
            work(self);
            drain(self);
        });
    }
}

/// Wakes a channel that waits for an authentication backend, through its connection's mailbox.
struct ChannelWaker {
    handle: Arc<ConnectionHandle>,
    channel: ChannelKey,
}

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        self.handle.mailbox.post(Event::Answer { channel: self.channel, answer: Answer::Noted });
    }
}

fn block_of(record: &NewRecord<'_>, sections: &SectionsBuf) -> Block {
    let mut block = Block::with_capacity(record.stored_len(), 1);
    block.push_with(record, sections.view());
    block
}
