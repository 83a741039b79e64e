//! [`FakeNode`] as a released [`Broker`], through which it also implements the product's trait.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_model::auth::{Credentials, LoginRequest, PeerAddress, User};
use leveret_model::exchange::ExchangeCounters;
use leveret_model::queue::lookup::{Demand, Found, Lookup, LookupError};
use leveret_model::record::sections::Sections;
use leveret_model::topology::RouteVersions;
use leveret_model::{
    Annotation, AuthError, Block, ChannelKey, Confirm, ConfirmOutcome, ConfirmRun, ConnectionId,
    ConsumerId, Exchange, NewRecord, QueueId, RouteDecision, Seq, Settle, Timestamp, TraceContext,
    TraceSampler,
};

use super::{FakeNode, Guard};
use crate::broker::SocketFacts;
use crate::environment::Environment;
use crate::{Answer, Broker, Call, Event, Tap, UnstoredCause, contract};

impl FakeNode {
    /// Takes the oldest queued event.
    pub fn next_event(&mut self) -> Option<(ConnectionId, Event)> {
        std::iter::from_fn(|| self.take_event())
            .find_map(|(to, event)| Some((to, Event::from_current(event)?)))
    }

    /// Discards an event whose connection is gone.
    pub fn undeliverable(&mut self, event: &Event) {
        debug_assert!(!matches!(event, Event::Reply { .. }), "reply sent to a closed address");
    }
}

impl Broker for FakeNode {
    type Guard<'a> = Guard<'a>;

    fn topology(&self) -> Guard<'_> {
        Guard(&self.topology)
    }

    fn ready_bytes(&self, queue: QueueId) -> Option<u64> {
        Some(self.queues.get(&queue)?.counts().ready_bytes)
    }

    fn exchange_counters(&self, _vhost: &Arc<str>, _exchange: &Exchange) -> Arc<ExchangeCounters> {
        Arc::default()
    }

    fn log_in(&self, login: &LoginRequest<'_>, _now: Timestamp) -> Result<Arc<User>, AuthError> {
        let peer = PeerAddress { loopback: login.loopback };
        match login.proof {
            Credentials::Password(password) => {
                self.topology().authenticate(login.user, password, peer)
            }
            Credentials::Certificate => self.topology().authenticate_external(login.user, peer),
        }
    }

    fn screen_signature(
        &self,
        _: &LoginRequest<'_>,
        is_valid: bool,
        _: Timestamp,
    ) -> Result<(), AuthError> {
        self.n_invalid_signatures.update(|n| n + u32::from(!is_valid));
        if self.is_locked_out { Err(AuthError::TooManyFailures) } else { Ok(()) }
    }

    fn route_versions(&self) -> Option<&RouteVersions> {
        Some(self.topology.route_versions())
    }

    fn routing_version(&self) -> u64 {
        self.version.load(Ordering::Relaxed)
    }

    fn publish(
        &mut self,
        queue: QueueId,
        record: &NewRecord<'_>,
        confirm: Option<(ChannelKey, u64)>,
    ) {
        if !self.queues.contains_key(&queue) {
            if let Some((channel, first_tag)) = confirm {
                let outcome = ConfirmOutcome::Accepted;
                let settled = Confirm { channel, first_tag, n: 1, outcome };
                self.confirm(settled, queue, Some(UnstoredCause::Deleted));
            }
            return;
        }
        let incoming = self.incoming.entry(queue).or_default();
        if let Some((channel, first_tag)) = confirm {
            let first_record = incoming.block.len();
            incoming.confirms.push(ConfirmRun { first_record, n: 1, channel, first_tag });
        }
        incoming.block.push_with(record, self.sections.view());
    }

    fn sections(&self) -> Sections<'_> {
        self.sections.view()
    }

    fn set_sections(&mut self, sections: Sections<'_>) {
        self.sections.set(sections);
    }

    fn environment(&self) -> &Environment {
        &self.environment
    }

    fn socket(&self) -> SocketFacts {
        SocketFacts { local_port: 0, is_overtaken: self.is_overtaken }
    }

    fn check_room(
        &mut self,
        channel: ChannelKey,
        queue: QueueId,
        demand: Demand,
    ) -> Option<Result<Found, LookupError>> {
        let result = self.look_up(queue, Lookup::CheckRoom(demand));
        if !self.is_remote {
            return Some(result);
        }
        self.post(channel.connection, contract::Event::Found { channel, ticket: queue.0, result });
        None
    }

    fn is_in_local_log(&mut self, _queue: QueueId) -> bool {
        !self.is_remote
    }

    fn has_deferred_fan_out(&self) -> bool {
        self.has_deferred_fan_out
    }

    fn turn_bytes_max(&self) -> usize {
        self.turn_bytes_max
    }

    fn await_turn(&mut self, channel: ChannelKey) -> bool {
        self.awaited_turns.push(contract::Event::next_turn(channel));
        true
    }

    fn tap(&mut self, _tap: &Tap<'_>) {
        self.n_tapped += 1;
    }

    fn followed(&self) -> TraceSampler {
        TraceSampler::default()
    }

    fn follow(&mut self, _: TraceContext, _: &Tap<'_>) {}

    fn pass(&self, exchange: &Exchange, record: &NewRecord<'_>) -> RouteDecision {
        let Some(state) = self.exchange_state(exchange) else { return RouteDecision::Route };
        state.borrow_mut().admit(record.properties, self.now, || {
            let mut block = Block::new();
            block.push(record);
            block
        })
    }

    fn settle(&mut self, queue: QueueId, settle: Settle) {
        self.settles.entry(queue).or_default().push(settle);
    }

    fn supports_annotations(&self) -> bool {
        true
    }

    fn annotate(&mut self, queue: QueueId, position: Seq, annotation: Annotation) {
        let now = self.now;
        self.with_queue(queue, |queue, fx| queue.annotate(position, &annotation, now, fx));
    }

    fn rest(&mut self, queue: QueueId, consumer: ConsumerId, ms: u64) {
        let now = self.now;
        self.with_queue(queue, |queue, fx| queue.rest_consumer(consumer, ms, now, fx));
    }

    fn reply(&mut self, token: &str, record: &NewRecord<'_>) -> bool {
        let Some(channel) = self.replies.get(token).copied() else { return false };
        let mut block = Block::new();
        block.push_with(record, self.sections.view());
        self.post(channel.connection, Event::Reply { channel, block });
        true
    }

    fn reply_alive(&self, token: &str) -> bool {
        self.replies.contains_key(token)
    }

    fn open_reply(&mut self, channel: ChannelKey) -> Arc<str> {
        let token = format!("t{}-{}-{}", channel.connection, channel.number, channel.incarnation);
        // Pad to the length of a real token.
        let token: Arc<str> = format!("{token:A<22}").into();
        self.replies.insert(token.clone(), channel);
        token
    }

    fn close_reply(&mut self, channel: ChannelKey) {
        self.replies.retain(|_, other| *other != channel);
    }

    fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        self.serve_call(channel, call.into())
    }

    fn serve(&mut self, channel: ChannelKey, call: contract::Call) -> Option<Answer> {
        self.serve_call(channel, call)
    }

    fn random(&mut self) -> [u8; 16] {
        self.randoms = self.randoms.wrapping_add(1);
        [self.randoms; 16]
    }

    fn next_consumer_id(&mut self) -> ConsumerId {
        self.consumers += 1;
        ConsumerId(self.consumers)
    }
}
