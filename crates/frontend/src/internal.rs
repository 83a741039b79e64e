//! A client inside the broker process, with typed requests and responses instead of frames. The
//! management API uses it to publish, get and redrive messages, and a link for its local end.
//!
//! To the node it is an ordinary connection. The same permissions, limits, alarms and error texts
//! apply as to an AMQP client, and it appears in the same statistics and events.
//!
//! ```text
//! Starting → (LoggingIn) → Opening → Admitting → Running → Closing → Closed
//! ```

mod channel;
mod lane;
mod link;
mod message;
mod renamed;
mod request;
mod responses;

use std::sync::Arc;

use leveret_codec::{ReplyCode, Table, Value};
use leveret_model::link::{IGNORE_CC, is_client_with};
use leveret_model::{ChannelKey, Command, ConnectionId, Delivery, Timestamp, Topology};

use crate::broker::{Answer, Broker, Call, Event, Watchers};
use crate::client::ClientState;
use crate::config::{ConnectionSettings, Mechanism, Peer};
use crate::confirms::Confirmation;
use crate::connection::{
    self, ConnectionCore, LoginCredentials, LoginFailure, LoginProgress, Operations,
};
use crate::error::ErrorReply;
use crate::info::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionState,
};
use crate::memory::IncompleteInput;
use crate::output::Output;
use crate::protocol::Protocol;
use crate::publisher::message::Put;
use crate::subscriber::{Consumers, Role, SubscribeContext, Subscriber};
use channel::{Channel, Context, Publishing};
use lane::Lane;

pub use crate::subscriber::FetchedMessage;
#[doc(hidden)]
pub use link::{Introduction, Login};
#[doc(hidden)]
pub use message::{DeliveredRun, PackedMessage};
pub use renamed::InternalClient;
pub use request::{Publish, Request, Response};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The first turn has not run.
    Starting,
    /// Waiting for an authentication backend.
    LoggingIn,
    /// Waiting for [`Request::Open`].
    Opening,
    /// Waiting for the node to admit the connection.
    Admitting,
    Running,
    /// Waiting for the node to finish the earlier requests.
    Closing,
    Closed,
}

/// A [`Protocol`] without a wire format, for the user in [`Peer::known`].
///
/// Queue requests with [`submit`](Self::submit), and call [`Protocol::receive`] with empty input
/// while [`has_work`](Self::has_work) holds. Then read the results with
/// [`next_response`](Self::next_response) and [`next_confirm`](Self::next_confirm). Nothing is
/// written to the [`Output`]. The caller bounds both queues by waiting for its results.
///
/// The first error closes the channel and discards all further requests; see
/// [`error`](Self::error).
#[doc(hidden)]
#[derive(Debug)]
pub struct LocalClient {
    client: ClientState,
    consumers: Consumers,
    config: Arc<ConnectionSettings>,
    phase: Phase,
    core: ConnectionCore,
    /// The reason of the alarm for which a publish waits.
    blocked_reason: Option<Arc<str>>,
    /// One for each channel number from 1. The first also serves the connection's own requests.
    lanes: Vec<Lane>,
    n_channels_opened: u32,
    /// `Some` if the client is a link.
    link: Option<Box<Introduction>>,
    /// `Some` in the phases that wait for it.
    login: Option<connection::Login>,
    operations: Operations,
    /// The channel whose first request must be repeated as soon as the backend has answered.
    retrying: Option<u16>,
    /// The error that has closed the connection.
    error: Option<ErrorReply>,
    delivery_time: Timestamp,
}

/// The interface of a link. It has a second channel, and reopens a channel after an error. Its
/// unread results count as bytes of the [`Output`], which the caller advances as it reads them.
impl LocalClient {
    /// The highest channel number.
    pub const LINK_CHANNEL_MAX: u16 = 2;

    /// Makes the client a link.
    ///
    /// # Panics
    /// After the first request has been processed.
    pub fn introduce(&mut self, link: Introduction) {
        assert_eq!(self.phase, Phase::Starting);
        self.lanes.resize_with(Self::LINK_CHANNEL_MAX.into(), Lane::default);
        self.consumers.set_role(Role::Link);
        self.client.shares_decisions = false;
        self.link = Some(Box::new(link));
    }

    /// Returns the settings of the connection.
    #[must_use]
    pub fn config(&self) -> &ConnectionSettings {
        &self.config
    }

    /// Lowers the size of the largest message that the client may publish to `bytes`.
    pub fn limit_message_size(&mut self, bytes: usize) {
        if self.config.max_message_size > bytes as u64 {
            Arc::make_mut(&mut self.config).max_message_size = bytes as u64;
        }
    }

    /// Blocks the connection during an alarm, as the publish that is about to follow would.
    pub fn announce_publish(&mut self) {
        if let Some(reason) = self.core.alarm.on_publish() {
            self.blocked_reason = Some(reason);
        }
    }

    /// Like [`Self::submit`], for any channel. A pending call delays only its own channel.
    #[inline]
    pub fn submit_on(&mut self, channel: u16, request: Request) {
        if self.error.is_none() && self.lane(channel).error.is_none() {
            self.lane(channel).requests.push_back(request);
        }
    }

    /// Returns whether all requests have been processed or discarded.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.lanes.iter().all(|lane| lane.requests.is_empty())
    }

    /// Like [`Self::next_response`], for any channel.
    pub fn next_response_on(&mut self, channel: u16) -> Option<Response> {
        self.lane(channel).responses.pop()
    }

    /// Takes the error that has closed a channel, after its last response. The channel can then be
    /// opened again.
    pub fn take_channel_error(&mut self, channel: u16) -> Option<ErrorReply> {
        self.lane(channel).error.take()
    }

    /// Returns the error that has closed the connection.
    #[must_use]
    pub fn connection_error(&self) -> Option<&ErrorReply> {
        self.error.as_ref()
    }

    /// Returns the reason of the alarm that blocks the connection, if one does.
    #[must_use]
    pub fn blocked_reason(&self) -> Option<&str> {
        self.blocked_reason.as_deref()
    }
}

impl LocalClient {
    /// The number of the client's only channel, for [`Protocol::put`].
    pub const CHANNEL: u16 = 1;

    /// Queues a request.
    pub fn submit(&mut self, request: Request) {
        self.submit_on(Self::CHANNEL, request);
    }

    /// Returns whether [`Protocol::receive`] would make progress.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.next_channel().is_some() && self.wants_read()
    }

    /// Takes the oldest response.
    pub fn next_response(&mut self) -> Option<Response> {
        self.next_response_on(Self::CHANNEL)
    }

    /// Takes the oldest publisher confirm. [`Request::Publish`] and [`Protocol::put`] share one
    /// sequence of tags.
    pub fn next_confirm(&mut self) -> Option<Confirmation> {
        self.lane(Self::CHANNEL).responses.pop_confirm()
    }

    /// Returns the error that stopped the client. Results from before the error remain readable.
    #[must_use]
    pub fn error(&self) -> Option<&ErrorReply> {
        self.lanes[0].error.as_ref().or(self.error.as_ref())
    }

    #[inline]
    fn lane(&mut self, channel: u16) -> &mut Lane {
        &mut self.lanes[usize::from(channel) - 1]
    }

    /// Returns the channel whose request is next.
    fn next_channel(&self) -> Option<u16> {
        let is_ready = |lane: &Lane| !lane.requests.is_empty() && !lane.is_waiting();
        self.retrying.or_else(|| Some(self.lanes.iter().position(is_ready)? as u16 + 1))
    }

    /// Processes the next request of a channel, and any messages that can go with it.
    fn advance<B: Broker>(&mut self, number: u16, now: Timestamp, broker: &mut B) {
        let Some(request) = self.lane(number).requests.pop_front() else {
            unreachable!("channel {number} has no request");
        };
        let checked = request.check_size(&self.config);
        if checked.is_ok() && request.is_publish() {
            self.blocked_reason = self.core.alarm.on_publish();
            if self.blocked_reason.is_some() {
                return self.lane(number).requests.push_front(request);
            }
        }
        self.retrying = None;
        let result = checked.and_then(|()| self.process(number, &request, now, broker));
        let key = self.client.key();
        if self.phase == Phase::Running
            && self.operations.must_repeat(&result, key, &mut self.client, broker, now)
        {
            self.retrying = Some(number);
            return self.lane(number).requests.push_front(request);
        }
        if self.link.is_some() {
            // A link's request counts as one frame.
            self.client.counters.frames_received += 1;
            self.client.counters.bytes_received += request.n_bytes() as u64;
        }
        self.check(number, result, now, broker);
    }

    fn process<B: Broker>(
        &mut self,
        number: u16,
        request: &Request,
        now: Timestamp,
        broker: &mut B,
    ) -> Result<(), ErrorReply> {
        let can_open = self.phase == Phase::Running && self.lane(number).channel.is_none();
        match request {
            Request::Open { vhost } if self.phase == Phase::Opening => {
                self.login = Some(connection::Login::open(vhost.clone()));
                self.phase = Phase::Admitting;
                return self.advance_login(None, now, broker);
            }
            Request::OpenChannel { .. } if can_open => self.add_channel(number),
            Request::Open { .. } | Request::OpenChannel { .. } => return Err(out_of_order()),
            Request::CloseChannel => {
                let closed = self.close_channel(number, now, broker);
                self.lane(number).confirm_close(closed);
                return Ok(());
            }
            Request::Close => {
                self.close(now, broker);
                return Ok(());
            }
            _ => {}
        }
        let Self { client, consumers, lanes, config, .. } = self;
        let Lane { channel, requests, responses, .. } = &mut lanes[usize::from(number) - 1];
        let channel = channel.as_mut().ok_or_else(out_of_order)?;
        let context = &mut Context { client, consumers, responses, broker, now };
        channel.process(request, context)?;
        if let Request::Forward { message, .. } = request {
            channel.forward_run(message.address(), config.max_message_size, requests, context);
        }
        Ok(())
    }

    fn add_channel(&mut self, number: u16) {
        let mut publishing = Publishing::default();
        if let Some(link) = &self.link {
            let ignores_cc = is_client_with(&link.client_properties, IGNORE_CC);
            publishing = Publishing { is_link: true, ignores_cc };
            // rabbitmq: a new channel starts without cached permissions
            if let Some(decisions) = self.client.decisions() {
                decisions.clear_cache();
            }
        }
        self.n_channels_opened += 1;
        let key = ChannelKey { number, incarnation: self.n_channels_opened, ..self.client.key() };
        let prefetch = self.config.default_consumer_prefetch;
        self.lane(number).channel = Some(Channel::new(key, prefetch, publishing));
    }

    /// Runs `work` on the channel if `key` still identifies it, and acts on its error.
    fn with_channel<B: Broker>(
        &mut self,
        key: ChannelKey,
        now: Timestamp,
        broker: &mut B,
        work: impl FnOnce(&mut Channel, &mut Context<'_, B>) -> Result<(), ErrorReply>,
    ) {
        let Self { client, consumers, lanes, .. } = self;
        let found = lanes.iter_mut().find_map(|Lane { channel, responses, .. }| {
            Some((channel.as_mut().filter(|it| it.key == key)?, responses))
        });
        if let Some((channel, responses)) = found {
            let result = work(channel, &mut Context { client, consumers, responses, broker, now });
            self.check(key.number, result, now, broker);
        }
    }

    /// Leaves [`Phase::Starting`], and logs in a link that has credentials.
    fn start<B: Broker>(&mut self, now: Timestamp, broker: &mut B) -> Result<(), ErrorReply> {
        let Some(Login { user, password }) = self.link.as_ref().and_then(|it| it.login.as_ref())
        else {
            self.phase = Phase::Opening;
            return Ok(());
        };
        if !self.config.mechanisms.contains(&Mechanism::Plain) {
            let reason = "unknown authentication mechanism 'PLAIN'".to_owned();
            self.core.set_end(ConnectionEnd::Handshake(reason));
            return Err(ErrorReply::login_refused(Mechanism::Plain));
        }
        let credentials = LoginCredentials::new(user, password.as_bytes());
        self.login = Some(connection::Login::start(credentials, None, &self.client, broker, now));
        self.phase = Phase::LoggingIn;
        self.advance_login(None, now, broker)
    }

    fn advance_login<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        now: Timestamp,
        broker: &mut B,
    ) -> Result<(), ErrorReply> {
        let Some(login) = &mut self.login else { return Ok(()) };
        match login.advance(answer, &mut self.client, broker, now) {
            Ok(LoginProgress::Pending) => return Ok(()),
            Ok(LoginProgress::Authenticated) => self.phase = Phase::Opening,
            Ok(LoginProgress::Open) => {
                self.phase = Phase::Running;
                self.lane(Self::CHANNEL).responses.push(Response::Opened);
            }
            Err(LoginFailure::Vhost(error) | LoginFailure::Admission(error)) => {
                return Err(error.into());
            }
            Err(failure) => {
                self.core.set_end(failure.to_end());
                return Err(ErrorReply::login_refused(Mechanism::Plain));
            }
        }
        self.login = None;
        Ok(())
    }

    /// Closes in the same way as an AMQP client. The answer to the final command shows that the
    /// node has processed the earlier publishes and settlements.
    fn close<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.core.set_end(ConnectionEnd::ByClient { code: 200, text: "Goodbye".to_owned() });
        self.release(now, broker);
        self.phase = Phase::Closing;
        let command = Command::DeleteOwned { connection: self.client.id };
        if self.client.call(self.client.key(), Call::Command(command), broker).is_some() {
            self.finish_close();
        }
    }

    fn finish_close(&mut self) {
        self.phase = Phase::Closed;
        self.lane(Self::CHANNEL).responses.push(Response::Closed);
    }

    /// Closes a channel if it is open, and returns its key and its subscriber.
    fn close_channel<B: Broker>(
        &mut self,
        number: u16,
        now: Timestamp,
        broker: &mut B,
    ) -> Option<(ChannelKey, Subscriber)> {
        let Self { client, consumers, lanes, .. } = self;
        let Lane { channel, responses, .. } = &mut lanes[usize::from(number) - 1];
        Some(channel.take()?.close(&mut Context { client, consumers, responses, broker, now }))
    }

    /// Closes all channels, and abandons their requests and any wait for a backend.
    fn release<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        for number in 1..=self.lanes.len() as u16 {
            self.close_channel(number, now, broker);
            self.lane(number).requests.clear();
        }
        self.login = None;
        self.operations = Operations::default();
        self.retrying = None;
    }

    /// Acts on the error of a channel. It closes the connection if its reply code is a connection
    /// error or the connection is not open yet, and otherwise the channel.
    fn check<B: Broker>(
        &mut self,
        number: u16,
        result: Result<(), ErrorReply>,
        now: Timestamp,
        broker: &mut B,
    ) {
        let Err(error) = result else { return };
        if error.code.is_hard() || self.phase != Phase::Running {
            return self.abort(error, now, broker);
        }
        // A link's status omits the refusals that it recovers from.
        if self.link.is_some()
            && let Some(channel) = &self.lanes[usize::from(number) - 1].channel
        {
            channel.log(&error, &self.client, broker);
        }
        self.close_channel(number, now, broker);
        self.retrying.take_if(|retrying| *retrying == number);
        self.lane(number).requests.clear();
        self.lane(number).error.get_or_insert(error);
    }

    /// Closes the connection because of an error.
    fn abort<B: Broker>(&mut self, error: ErrorReply, now: Timestamp, broker: &mut B) {
        self.release(now, broker);
        self.core.set_end(ConnectionEnd::ByServer { code: error.code, text: error.text.clone() });
        self.phase = Phase::Closed;
        self.error.get_or_insert(error);
    }

    /// Adds a link's new results to the output.
    fn count_sent(&mut self, out: &mut Output) {
        let n_bytes = self.lanes.iter_mut().map(|lane| lane.responses.take_new_bytes()).sum();
        if self.link.is_some() {
            out.push_external(n_bytes);
        }
    }

    fn channels(&mut self) -> impl Iterator<Item = &mut Channel> {
        self.lanes.iter_mut().filter_map(|lane| lane.channel.as_mut())
    }
}

impl Protocol for LocalClient {
    /// It has the messages, reply codes and error texts of that protocol.
    const NAME: &'static str = "AMQP 0-9-1";

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        let user = peer.known.clone();
        let mut client = ClientState::new(id, peer);
        if let Some(user) = user {
            client.set_user(user);
        }
        client.shares_decisions = true;
        Self {
            client,
            consumers: Consumers::new(Arc::clone(&config), Role::Operator),
            config,
            phase: Phase::Starting,
            core: ConnectionCore::new(now),
            blocked_reason: None,
            lanes: vec![Lane::default()],
            n_channels_opened: 0,
            link: None,
            login: None,
            operations: Operations::default(),
            retrying: None,
            error: None,
            delivery_time: now,
        }
    }

    /// Processes queued requests. Each change of phase ends the turn: the node takes its snapshot
    /// of the connection between turns, and needs the current one for the events that it emits.
    fn receive<B: Broker>(
        &mut self,
        _input: &[u8],
        now: Timestamp,
        broker: &mut B,
        _out: &mut Output,
    ) -> usize {
        let phase = self.phase;
        if phase == Phase::Starting {
            let started = self.start(now, broker);
            self.check(Self::CHANNEL, started, now, broker);
        }
        self.client.budget.begin_turn();
        while self.phase == phase
            && self.wants_read()
            && self.client.budget.remaining() > 0
            && let Some(number) = self.next_channel()
        {
            self.advance(number, now, broker);
        }
        self.client.flush_settles(broker);
        0
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, _: &mut Output) {
        let mut result = Ok(());
        match event {
            Event::Answer { answer: Answer::Noted, .. } => {
                self.operations.poll();
                result = self.advance_login(None, now, broker);
            }
            Event::Answer { channel, answer } if channel == self.client.key() => match self.phase {
                Phase::Closing => self.finish_close(),
                _ => result = self.advance_login(Some(answer), now, broker),
            },
            Event::Answer { channel, answer } => {
                self.lanes.iter_mut().for_each(|lane| lane.on_late_answer(channel, &answer));
                if !self.client.requeue_abandoned(channel, &answer, broker) {
                    self.with_channel(channel, now, broker, |it, cx| it.on_answer(answer, cx));
                }
            }
            Event::Settled(confirm) => self.with_channel(confirm.channel, now, broker, |it, cx| {
                it.on_confirm(&confirm, cx.client);
                Ok(())
            }),
            Event::Cancelled { channel, consumer } => {
                self.with_channel(channel, now, broker, |it, cx| {
                    it.on_cancelled(consumer, cx);
                    Ok(())
                });
            }
            Event::Alarm(reason) => {
                let is_unblocked = self.core.on_alarm(reason);
                if is_unblocked {
                    self.blocked_reason = None;
                }
            }
            Event::Close { .. } if matches!(self.phase, Phase::Closing | Phase::Closed) => {}
            Event::Close { code, text } => result = Err(ErrorReply::new(code, &text)),
            // An internal client opens no direct reply-to address, and asks for no other event.
            _ => {}
        }
        if let Err(error) = result {
            self.abort(error, now, broker);
        }
        self.client.flush_settles(broker);
    }

    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        _out: &mut Output,
    ) {
        let key = self.channels().map(|it| it.key).find(|key| key.number == channel);
        if let Some(key) = key {
            self.with_channel(key, now, broker, |channel, cx| channel.put(put, cx));
            self.client.flush_settles(broker);
        }
    }

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        if self.phase != Phase::Running {
            return;
        }
        match self.core.tick(&mut self.client, out, now) {
            Ok(due) if due.clear_routes => self.channels().for_each(Channel::clear_routes),
            Ok(_) => {}
            // Without heartbeats, only the token can expire.
            Err(_) => {
                self.abort(ErrorReply::credential_expired(), now, broker);
                self.client.flush_settles(broker);
            }
        }
    }

    fn batch_end(&mut self, out: &mut Output) {
        for Lane { channel, responses, .. } in &mut self.lanes {
            if let Some(channel) = channel {
                channel.flush_confirms(&mut self.client, responses);
            }
        }
        self.count_sent(out);
    }

    fn set_delivery_time(&mut self, now: Timestamp) {
        self.delivery_time = now;
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        self.consumers.refresh_settings(topology);
    }

    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        let Some(recipient) = self.consumers.recipient(delivery, self.delivery_time) else {
            return false;
        };
        let lane = &mut self.lanes[usize::from(recipient.channel()) - 1];
        let Some(channel) = &mut lane.channel else {
            unreachable!("a channel cancels its consumers when it closes");
        };
        channel.deliver(recipient, &mut self.client, &mut lane.responses);
        self.count_sent(out);
        true
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.consumers.tap(&self.client, delivery, watchers, broker);
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.core.set_end(ConnectionEnd::SocketLost);
        self.release(now, broker);
        self.client.flush_settles(broker);
        self.phase = Phase::Closed;
    }

    fn wants_read(&self) -> bool {
        match self.phase {
            Phase::Starting | Phase::Opening => true,
            Phase::Running => {
                !self.core.alarm.is_blocked()
                    && !self.operations.is_waiting()
                    && !self.client.has_too_many_unconfirmed()
                    && !self.lanes.iter().all(Lane::is_waiting)
            }
            Phase::LoggingIn | Phase::Admitting | Phase::Closing | Phase::Closed => false,
        }
    }

    /// Requests stay in their queue until they are processed, so none is consumed early.
    fn has_deferred_input(&self) -> bool {
        false
    }

    /// As for [`Self::has_deferred_input`].
    fn has_buffered_input(&self) -> bool {
        false
    }

    fn incomplete_input(&self) -> IncompleteInput {
        IncompleteInput::default()
    }

    /// The client's silence never counts against it: it has no heartbeats and no timeouts.
    fn set_input_paused(&mut self, _paused: bool) {}

    fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        if self.phase == Phase::Running { self.core.next_deadline(&self.client) } else { None }
    }

    fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::Starting | Phase::LoggingIn => ConnectionState::Starting,
            Phase::Opening | Phase::Admitting => ConnectionState::Opening,
            Phase::Running => self.core.alarm.connection_state(),
            Phase::Closing => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    fn end(&self) -> ConnectionEnd {
        self.core.end()
    }

    fn counters(&self) -> ConnectionCounters {
        self.client.counters()
    }

    fn info(&self) -> ConnectionInfo {
        let link = self.link.as_deref();
        let has_login = link.is_some_and(|link| link.login.is_some());
        let properties = link.map_or_else(client_properties, |link| link.client_properties.clone());
        ConnectionInfo {
            mechanism: if has_login { Mechanism::Plain } else { Mechanism::External }.name(),
            channel_max: link.map_or(self.config.channel_max, |link| link.channel_max),
            frame_max: link.map_or(self.config.frame_max, |link| link.frame_max),
            channels: self.lanes.iter().filter(|lane| lane.channel.is_some()).count(),
            ..self.core.info(&self.client, self.state(), properties)
        }
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        let channels = self.lanes.iter_mut().filter_map(|lane| lane.channel.as_mut());
        channels.map(|channel| channel.info(&self.consumers)).collect()
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        _out: &mut Output,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        let Self { client, consumers, lanes, .. } = self;
        for channel in lanes.iter_mut().filter_map(|lane| lane.channel.as_mut()) {
            let (subscriber, stats) = channel.subscriber();
            visit(subscriber, &mut SubscribeContext { client, consumers, stats, broker, now });
        }
        client.flush_settles(broker);
    }
}

/// Returns the client properties that the management API and connection events show.
fn client_properties() -> Table {
    let mut capabilities = Table::new();
    for name in ["authentication_failure_close", "basic.nack", "publisher_confirms"] {
        capabilities.insert(name, true);
    }
    let mut properties = Table::new();
    properties.insert("capabilities", Value::Table(capabilities));
    properties
}

/// Returns the error for a request that does not follow `Open`, `OpenChannel`, then the others.
fn out_of_order() -> ErrorReply {
    ErrorReply::new(ReplyCode::COMMAND_INVALID, "internal client request is out of order")
}

#[cfg(test)]
mod tests;
