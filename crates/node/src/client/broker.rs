//! The node's implementation of [`Broker`], which the protocol calls during one turn. Hot path.
//!
//! Publishes and settles are batched per queue, until the end of the turn or a [`Call`].

mod calls;
mod remedy;
mod renamed;

use std::sync::Arc;
use std::task::{Wake, Waker};

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::auth::{LoginClient, LoginRequest, LoginResult};
use leveret_engine::counter::Counter;
use leveret_engine::drops::{DropCause, Dropped};
use leveret_engine::exchange::ExchangeCounters;
use leveret_engine::queue::lookup::{Demand, Found, LookupError};
use leveret_engine::record::sections::{SectionKind, Sections, SectionsBuf};
use leveret_engine::topology::{RouteVersions, Vhost};
use leveret_engine::view::BoxFuture;
use leveret_engine::{
    Annotation, AuthError, Block, Body, ChannelKey, Confirm, ConfirmOutcome, ConsumerId, Exchange,
    NewRecord, QueueId, RouteDecision, Routed, Seq, Settle, Timestamp, Topology, TraceSampler,
};
use leveret_frontend::contract::{Broker, Call, Event, Report, SocketFacts};
use leveret_frontend::environment::Environment;
use leveret_frontend::limits::COPIED_BYTES_MAX;
use leveret_frontend::memory::{MemoryUse, UNCOUNTED_BYTES_MAX};
use leveret_frontend::{
    Answer, ChannelException, FanOut, NodeProcess, Screening, copied_bytes_max,
};
use parking_lot::RwLockReadGuard;

use super::ClientServices;
use super::batch::{Batches, Push};
use super::fan_out::DeferredFanOut;
use super::flush::{count_acks, flush_publishes, flush_settles, source_of};
use super::gate::{full_turn_bytes, turn_bytes_max};
use crate::state::{self, AwaitedTurn, ConnectionHandle, Turn};
use crate::stats::Sender;

/// One connection's access to the node during one turn.
pub(crate) struct NodeBroker<'n, 's> {
    services: &'n ClientServices,
    handle: &'n Arc<ConnectionHandle>,
    batches: &'n mut Batches,
    turn: &'n mut Turn<'s>,
    /// The extension sections of the message that is being published.
    sections: SectionsBuf,
    last_large_body: Option<Bytes>,
}

impl<'n, 's> NodeBroker<'n, 's> {
    pub(crate) fn new(
        services: &'n ClientServices,
        handle: &'n Arc<ConnectionHandle>,
        batches: &'n mut Batches,
        turn: &'n mut Turn<'s>,
    ) -> Self {
        Self {
            services,
            handle,
            batches,
            turn,
            sections: SectionsBuf::default(),
            last_large_body: None,
        }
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

    /// Makes the next copies of the oldest deferred fan-out.
    #[cold]
    pub(super) fn continue_fan_out(&mut self) {
        // Its own copies must not be deferred behind the others.
        let mut deferred = std::mem::take(&mut self.batches.deferred);
        let Some(fan_out) = deferred.front_mut() else { unreachable!("one is deferred") };
        let sections = std::mem::replace(&mut self.sections, fan_out.sections().into());
        // The body has its charge already.
        self.last_large_body = fan_out.shared_body().cloned();
        fan_out.step(copied_bytes_max(self), |part| part.publish_at_once(self));
        self.sections = sections;
        deferred.pop_front_if(|fan_out| fan_out.is_done());
        if !deferred.is_empty() {
            self.batches.deferred = deferred;
        }
    }

    /// Takes what the queues still lack of the fan-outs of a connection that has ended.
    pub(super) fn take_remainders(&mut self) -> Vec<state::FanOut> {
        let mut remainders = Vec::new();
        for fan_out in std::mem::take(&mut self.batches.deferred) {
            let confirm = fan_out.confirm();
            remainders.extend(fan_out.into_remainder(self.handle.attempt(), |queue| {
                let cell = self.services.state.queues().get(queue);
                if cell.is_none() {
                    self.drop_for_deleted(queue, confirm);
                }
                cell
            }));
        }
        remainders
    }

    /// Defers a message that would overtake a deferred one in `queue`, and returns whether it has.
    #[cold]
    fn defer_if_behind(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        confirm: Option<(ChannelKey, u64)>,
    ) -> bool {
        let lacks = |fan_out: &DeferredFanOut| fan_out.remaining().any(|other| other == queue);
        let is_behind = self.batches.deferred.iter().any(lacks);
        if is_behind {
            self.defer(FanOut { record, queues: &[queue], copies: &[], confirm });
        }
        is_behind
    }

    fn defer(&mut self, fan_out: FanOut<'_>) {
        let memory = self.services.state.memory();
        let vhost = self.handle.opened_vhost();
        let mut record = *fan_out.record;
        let tracked;
        if let Some(body) = large_body(fan_out.record) {
            tracked = memory.track_in(vhost, body.clone());
            record.body = Body::Shared(&tracked);
        }
        let fan_out = FanOut { record: &record, ..fan_out };
        let charge = |bytes| memory.charge_in(vhost, MemoryUse::FanOuts, bytes);
        self.batches.deferred.push_back(DeferredFanOut::new(fan_out, self.sections.view(), charge));
    }

    /// Publishes a message whose body counts against the memory budget, once for all its queues.
    #[inline(never)]
    fn publish_large(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        body: &Bytes,
        confirm: Option<(ChannelKey, u64)>,
    ) {
        let is_same = |last: &Bytes| std::ptr::eq::<[u8]>(&raw const **last, &raw const **body);
        let last = self.last_large_body.take().filter(is_same);
        // A commit record shares all bodies of a block or none, and recovery reads every repeat.
        if last.is_some()
            && body.len() >= leveret_engine::BLOCK_TARGET
            && let Some(batch) = self.batches.end_shared_block(queue)
        {
            flush_publishes(self.services, self.handle, self.turn, batch);
        }
        let memory = self.services.state.memory();
        let tracked =
            last.unwrap_or_else(|| memory.track_in(self.handle.opened_vhost(), body.clone()));
        self.add_to_batch(queue, &NewRecord { body: Body::Shared(&tracked), ..*record }, confirm);
        self.last_large_body = Some(tracked);
    }

    /// Refuses a stream's entry with a sequence, and returns whether it has. The successor of a
    /// publisher that has left may have read the sequence, and use this id for another entry.
    #[cold]
    fn refuse_if_sequenced(&mut self, queue: QueueId, confirm: Option<(ChannelKey, u64)>) -> bool {
        if self.sections.view().get(SectionKind::SEQUENCE).is_none() {
            return false;
        }
        self.services.state.record_drop_in(queue, DropCause::Refused, 1, self.turn);
        if let Some((channel, first_tag)) = confirm {
            let refusal = Confirm { channel, first_tag, n: 1, outcome: ConfirmOutcome::Rejected };
            self.services.state.confirm_publisher(refusal, self.turn);
        }
        true
    }

    fn drop_for_deleted(&mut self, queue: QueueId, confirm: Option<(ChannelKey, u64)>) {
        self.services.state.record_drop_in(queue, DropCause::QueueDeleted, 1, self.turn);
        if let Some(confirm) = confirm {
            self.services.state.confirm_deleted(queue, confirm, self.turn);
        }
    }

    #[inline]
    fn add_to_batch(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        confirm: Option<(ChannelKey, u64)>,
    ) {
        if self.handle.presence.is_overtaken() && self.refuse_if_sequenced(queue, confirm) {
            return;
        }
        let services = self.services;
        match self.batches.publish(queue, record, self.sections.view(), confirm, |id| {
            services.state.queues().get(id)
        }) {
            Push::Room => {}
            Push::Full(batch) => flush_publishes(services, self.handle, self.turn, batch),
            Push::Gone => self.drop_for_deleted(queue, confirm),
        }
    }

    fn note_dropped(
        &mut self,
        vhost: &Arc<str>,
        exchange: &[u8],
        record: &NewRecord<'_>,
        cause: DropCause,
    ) {
        Dropped::at_exchange(self.turn.dropped(), vhost, exchange, cause);
        let runs = self.turn.drop_samples().of_exchange(vhost, exchange, self.handle);
        runs.copy(self.services.executor.drop_detail(), cause, |block| block.push(record));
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

    #[inline]
    fn environment(&self) -> &Environment {
        self.services.state.environment()
    }

    // Each caller names its variant, so only that arm remains.
    #[inline(always)]
    fn report(&mut self, report: Report<'_>) {
        let ClientServices { state, stats, router, .. } = self.services;
        let now = self.turn.now;
        match report {
            Report::Identified { protocol, info } => self.handle.identify(protocol, info.clone()),
            Report::Dropped { vhost, exchange, record, cause } => {
                self.note_dropped(vhost, exchange, record, cause);
            }
            Report::Skipped(queue, n) => {
                state.record_drop_in(queue, DropCause::MaxLength, n, self.turn);
            }
            Report::VisibilityTimeouts(n) => {
                state.counters().add(Counter::VisibilityTimeouts, n);
            }
            Report::ChannelFailed(exception) => log_channel_error(exception),
            Report::DeclareRefused(declare, error) => {
                remedy::log(&self.topology(), declare, error, now);
            }
            Report::PublisherClosed { channel, vhost, user, peer, flows } => {
                let details = self.handle.details();
                let details = details.as_deref();
                let name = details.and_then(|it| it.connection.user_provided_name.as_deref());
                let sender = Sender::client(vhost, user, peer, name);
                let before = details.and_then(|it| it.channel(channel)).map(|it| &it.flows);
                stats.publishers().add_channel(&sender, before, flows, now);
            }
            Report::Firehose(tap) => router.tap(tap, &self.handle.endpoints.local, self.turn),
            Report::Span(context, tap) => stats.spans().note_span(context, tap, now),
        }
    }

    fn socket(&self) -> SocketFacts {
        let port = self.handle.endpoints.local.rsplit(':').next();
        SocketFacts {
            local_port: port.and_then(|port| port.parse().ok()).unwrap_or(0),
            is_overtaken: self.handle.presence.is_overtaken(),
        }
    }

    fn ready_bytes(&self, queue: QueueId) -> Option<u64> {
        let cell = self.services.state.queues().get(queue)?;
        let counts = cell.queue.lock().counts();
        Some(counts.ready_bytes)
    }

    fn authenticate(
        &self,
        login: &LoginRequest<'_>,
        client: Option<LoginClient>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.services.auth.authenticate_over(self.handle.protocol(), login, client, now)
    }

    fn screen_signature(
        &self,
        login: &LoginRequest<'_>,
        is_valid: bool,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        let screened =
            self.services.auth.screen_signature(self.handle.protocol(), login, is_valid, now);
        let invalid = (!is_valid).then_some(&AuthError::InvalidCredentials);
        // The connection stays open, so its end does not log this as it does other logins.
        if let Some(error) = screened.as_ref().err().or(invalid) {
            let reason = error.to_string();
            tracing::warn!(client = login.address, user = login.user, reason, "login refused");
        }
        screened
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
        if self.has_deferred_fan_out() && self.defer_if_behind(queue, record, confirm) {
            return;
        }
        match large_body(record) {
            Some(body) => self.publish_large(queue, record, body, confirm),
            None => self.add_to_batch(queue, record, confirm),
        }
    }

    #[cold]
    fn defer_fan_out(&mut self, fan_out: FanOut<'_>, bytes: usize) -> bool {
        // A shortened turn still takes one message whole, so that ordinary ones are never split.
        let exceeds_turn = bytes > full_turn_bytes(&self.services.state).min(COPIED_BYTES_MAX);
        if exceeds_turn {
            self.defer(fan_out);
        }
        exceeds_turn
    }

    #[inline]
    fn has_deferred_fan_out(&self) -> bool {
        self.batches.is_copying()
    }

    fn sections(&self) -> Sections<'_> {
        self.sections.view()
    }

    fn set_sections(&mut self, sections: Sections<'_>) {
        self.sections.set(sections.published());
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

    #[inline]
    fn tail(&self, vhost: &Vhost, routed: &Routed, record: &NewRecord<'_>) -> bool {
        let tails = self.services.stats.tails();
        let message = || (block_of(record, &self.sections), source_of(self.handle));
        tails.watches_exchanges() && tails.offer_routed(vhost, routed, message, self.turn.now)
    }

    #[inline]
    fn followed(&self) -> TraceSampler {
        self.services.stats.spans().sampler()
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

    fn input_time(&self) -> Option<Timestamp> {
        if self.services.peers.feature_level() < FeatureLevel::V4 {
            return None;
        }
        let presence = &self.handle.presence;
        let has_waited = presence.is_behind() || self.services.state.is_late(self.turn.now);
        Some(if has_waited { presence.drained_at() } else { self.turn.now })
    }

    fn check_room(
        &mut self,
        channel: ChannelKey,
        queue: QueueId,
        demand: Demand,
    ) -> Option<Result<Found, LookupError>> {
        if !self.batches.is_flushed() {
            self.flush();
        }
        self.services.origin.lookups().check_room(channel, queue, demand, self.turn)
    }

    #[inline]
    fn turn_bytes_max(&self) -> usize {
        turn_bytes_max(&self.services.state)
    }

    fn await_turn(&mut self, channel: ChannelKey) -> bool {
        self.await_huge_turn(channel, 0)
    }

    fn await_huge_turn(&mut self, channel: ChannelKey, bytes: usize) -> bool {
        let Some((_, mail)) = &mut self.turn.local else { unreachable!("a connection runs it") };
        mail.awaiting_turn.push_back(AwaitedTurn { channel, huge_bytes: bytes });
        true
    }

    fn delays_close(&mut self, channel: ChannelKey) -> bool {
        self.flush();
        let is_copying = self.has_deferred_fan_out();
        let Some((_, mail)) = &mut self.turn.local else { unreachable!("a connection runs it") };
        if mail.waiting_close.is_none()
            && (is_copying || self.services.origin.publishes().holds_back(self.handle))
        {
            mail.waiting_close = Some(channel);
        }
        // The proxy keeps the publishes of a client that no longer awaits the answer.
        is_copying || (mail.waiting_close.is_some() && !self.handle.presence.has_left())
    }

    fn is_in_local_log(&mut self, queue: QueueId) -> bool {
        let ClientServices { state, peers, origin, .. } = self.services;
        if self.has_deferred_fan_out() {
            return false;
        }
        if peers.membership().is_none() {
            return true;
        }
        // Only then is it known which way the publishes have taken.
        if !self.batches.is_flushed() {
            self.flush();
        }
        let cell = state.queues().get(queue);
        cell.is_none_or(|cell| !origin.publishes().uses_proxy(&cell, Some(self.handle)))
    }

    fn is_running(&self, process: NodeProcess) -> bool {
        let metadata = self.services.peers.metadata();
        let node = metadata.node(NodeId(process.node));
        node.is_some_and(|node| node.is_live() && node.incarnation.0 == process.incarnation)
    }

    fn queue_nodes(&self, queue: QueueId) -> Vec<Arc<str>> {
        self.services.peers.nodes_of(queue)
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
        self.serve(channel, call)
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

/// Returns the body if it needs a charge of its own.
#[inline]
fn large_body<'a>(record: &NewRecord<'a>) -> Option<&'a Bytes> {
    match record.body {
        Body::Shared(body) if body.len() > UNCOUNTED_BYTES_MAX => Some(body),
        _ => None,
    }
}

fn block_of(record: &NewRecord<'_>, sections: &SectionsBuf) -> Block {
    let mut block = Block::with_capacity(record.stored_len(), 1);
    block.push_with(record, sections.view().carried());
    block
}

#[cold]
fn log_channel_error(exception: &ChannelException<'_>) {
    // The task's span names the connection, but gets the user and vhost only after a turn.
    let ChannelException { user, vhost, channel, method, reply } = *exception;
    let code = reply.code.0;
    let reason = reply.text.as_str();
    tracing::warn!(user, vhost, channel, method, code, reason, "channel error");
}
