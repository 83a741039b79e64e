//! A client inside the broker process, with typed requests and responses instead of frames. The
//! management API uses it to publish, get and redrive messages.
//!
//! To the node it is an ordinary connection with one channel. The same permissions, limits, alarms
//! and error texts apply as to an AMQP client, and it appears in the same statistics and events.
//!
//! ```text
//! Starting → Opening → Admitting → Running → Closing → Closed
//! ```

mod channel;
mod request;

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_codec::{FRAME_OVERHEAD, ReplyCode, Table, Value};
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConnectionId, Delivery, Timestamp, Topology,
};

use crate::access::Access;
use crate::alarm::AlarmState;
use crate::broker::{Answer, Broker, Call, Event, Watchers};
use crate::client::ClientState;
use crate::config::{ConnectionConfig, Mechanism, Peer};
use crate::confirms::Confirmation;
use crate::deferred::Deferred;
use crate::error::{ErrorReply, format_octets};
use crate::info::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionState,
};
use crate::output::Output;
use crate::protocol::{Protocol, Put};
use crate::publisher::message::check_body_size;
use channel::{Channel, Context};

pub use request::{FetchedMessage, Publish, Request, Response};

/// The bytes of an AMQP content header before the properties.
const CONTENT_HEADER_FIXED: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The first turn has not run.
    Starting,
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
#[derive(Debug)]
pub struct InternalClient {
    client: ClientState,
    config: Arc<ConnectionConfig>,
    phase: Phase,
    alarm: AlarmState,
    channel: Option<Channel>,
    requests: VecDeque<Request>,
    responses: VecDeque<Response>,
    confirms: VecDeque<Confirmation>,
    /// The permissions that the user's external backend is being asked for.
    inquiry: Option<Deferred<()>>,
    error: Option<ErrorReply>,
    connected_at: Timestamp,
    end: ConnectionEnd,
}

impl InternalClient {
    /// The number of the client's only channel, for [`Protocol::put`].
    pub const CHANNEL: u16 = 1;

    /// Queues a request.
    pub fn submit(&mut self, request: Request) {
        if self.error.is_none() {
            self.requests.push_back(request);
        }
    }

    /// Returns whether [`Protocol::receive`] would make progress.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.requests.is_empty() && self.wants_read()
    }

    /// Takes the oldest response.
    pub fn next_response(&mut self) -> Option<Response> {
        self.responses.pop_front()
    }

    /// Takes the oldest publisher confirm. [`Request::Publish`] and [`Protocol::put`] share one
    /// sequence of tags.
    pub fn next_confirm(&mut self) -> Option<Confirmation> {
        self.confirms.pop_front()
    }

    /// Returns the error that stopped the client. Results from before the error remain readable.
    #[must_use]
    pub fn error(&self) -> Option<&ErrorReply> {
        self.error.as_ref()
    }

    fn process<B: Broker>(
        &mut self,
        request: Request,
        now: Timestamp,
        broker: &mut B,
    ) -> Result<(), ErrorReply> {
        match request {
            Request::Open { vhost } if self.phase == Phase::Opening => self.open(vhost, broker),
            Request::OpenChannel { confirm }
                if self.phase == Phase::Running && self.channel.is_none() =>
            {
                let key = ChannelKey { number: Self::CHANNEL, incarnation: 1, ..self.client.key() };
                self.channel = Some(Channel::new(key, confirm));
                self.with_channel(now, broker, Channel::open)
            }
            Request::Open { .. } | Request::OpenChannel { .. } => Err(out_of_order()),
            Request::Publish(publish) => {
                self.check_size(&publish)?;
                if self.alarm.on_publish().is_some() {
                    self.requests.push_front(Request::Publish(publish));
                    return Ok(());
                }
                self.with_channel(now, broker, |channel, cx| channel.publish(&publish, cx))
                    .or_else(|error| self.retry_later(Request::Publish(publish), error, broker))
            }
            Request::Get { queue, no_ack } => self
                .with_channel(now, broker, |channel, cx| channel.get(&queue, no_ack, cx))
                .or_else(|error| self.retry_later(Request::Get { queue, no_ack }, error, broker)),
            Request::Settle { tag, how } => {
                self.with_channel(now, broker, |channel, cx| channel.settle(tag, how, cx))
            }
            Request::SettleAll(how) => self.with_channel(now, broker, |channel, cx| {
                channel.settle_all(how, cx);
                Ok(())
            }),
            Request::Close => {
                self.close(now, broker);
                Ok(())
            }
        }
    }

    /// Requeues a failed request if it only lacks a decision from the user's external backend.
    fn retry_later<B: Broker>(
        &mut self,
        request: Request,
        error: ErrorReply,
        broker: &B,
    ) -> Result<(), ErrorReply> {
        self.inquire_or(error, broker)?;
        self.requests.push_front(request);
        Ok(())
    }

    /// Asks the user's external backend for undecided checks. Returns `error` if there are none.
    fn inquire_or<B: Broker>(&mut self, error: ErrorReply, broker: &B) -> Result<(), ErrorReply> {
        self.inquiry = Some(self.client.inquire(self.client.key(), broker).ok_or(error)?);
        broker.waker(self.client.key()).wake();
        Ok(())
    }

    fn poll_backend<B: Broker>(&mut self, broker: &B) -> Result<(), ErrorReply> {
        let is_decided = self.inquiry.take_if(|inquiry| inquiry.poll().is_some()).is_some();
        if is_decided && self.phase == Phase::Admitting { self.enter_vhost(broker) } else { Ok(()) }
    }

    fn enter_vhost<B: Broker>(&mut self, broker: &B) -> Result<(), ErrorReply> {
        let permitted = Access::new(&self.client, &broker.topology()).check_vhost();
        if let Err(error) = permitted {
            return self.inquire_or(error.into(), broker);
        }
        self.phase = Phase::Running;
        self.responses.push_back(Response::Opened);
        Ok(())
    }

    fn with_channel<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        work: impl FnOnce(&mut Channel, &mut Context<'_, B>) -> Result<(), ErrorReply>,
    ) -> Result<(), ErrorReply> {
        let Self { client, responses, channel, .. } = self;
        let channel = channel.as_mut().ok_or_else(out_of_order)?;
        work(channel, &mut Context { client, responses, broker, now })
    }

    fn open<B: Broker>(&mut self, vhost: Arc<str>, broker: &mut B) -> Result<(), ErrorReply> {
        if broker.topology().vhost(&vhost).is_none() {
            return Err(BrokerError::VhostNotFound(vhost).into());
        }
        self.client.vhost = vhost.clone();
        self.phase = Phase::Admitting;
        let call = Call::Open { vhost, user: self.client.user_name.clone() };
        match broker.call(self.client.key(), call) {
            Some(answer) => self.on_answer(answer, broker),
            None => Ok(()),
        }
    }

    /// Handles the answer to a call of the connection itself.
    fn on_answer<B: Broker>(&mut self, answer: Answer, broker: &B) -> Result<(), ErrorReply> {
        match (self.phase, answer) {
            (Phase::Admitting, Answer::Opened(result)) => {
                // As in RabbitMQ, the limits are checked before the permission.
                result?;
                self.enter_vhost(broker)?;
            }
            (Phase::Closing, _) => self.finish_close(),
            _ => {}
        }
        Ok(())
    }

    /// Applies the size limits that an AMQP client is subject to. The properties must fit in one
    /// frame, or the message could not be delivered to AMQP consumers.
    fn check_size(&self, publish: &Publish) -> Result<(), ErrorReply> {
        let size = CONTENT_HEADER_FIXED + publish.properties.len();
        let frame_max = self.config.frame_max as usize;
        // rabbitmq: framing errors; a payload may exceed the stated maximum by the frame overhead
        if frame_max != 0 && size > frame_max {
            let (octets, max) = (format_octets(&[]), frame_max.saturating_sub(FRAME_OVERHEAD));
            let explanation = format!("type 2, {octets}: {{frame_too_large,{size},{max}}}");
            return Err(ErrorReply::new(ReplyCode::FRAME_ERROR, &explanation));
        }
        Ok(check_body_size(publish.body.len() as u64, self.config.max_message_size)?)
    }

    /// Closes in the same way as an AMQP client. The answer to the final command shows that the
    /// node has processed the earlier publishes and settlements.
    fn close<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.set_end(ConnectionEnd::ByClient { code: 200, text: "Goodbye".to_owned() });
        self.close_channel(now, broker);
        self.phase = Phase::Closing;
        let command = Command::DeleteOwned { connection: self.client.id };
        if self.client.call(self.client.key(), Call::Command(command), broker).is_some() {
            self.finish_close();
        }
    }

    fn finish_close(&mut self) {
        self.phase = Phase::Closed;
        self.responses.push_back(Response::Closed);
    }

    fn close_channel<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        let Self { client, responses, confirms, .. } = self;
        if let Some(mut channel) = self.channel.take() {
            channel.flush_confirms(client, confirms);
            channel.close(&mut Context { client, responses, broker, now });
        }
    }

    /// Completes a call from the node: acts on an error, then flushes the pending settlement.
    ///
    /// An error closes the channel. It also closes the connection if its reply code is a connection
    /// error or the connection is not open yet.
    fn finish<B: Broker>(
        &mut self,
        result: Result<(), ErrorReply>,
        now: Timestamp,
        broker: &mut B,
    ) {
        if let Err(error) = result {
            self.close_channel(now, broker);
            self.requests.clear();
            if error.code.is_hard() || self.phase != Phase::Running {
                self.set_end(ConnectionEnd::ByServer {
                    code: error.code,
                    text: error.text.clone(),
                });
                self.phase = Phase::Closed;
            }
            self.error.get_or_insert(error);
        }
        self.client.flush_settles(broker);
    }

    fn set_end(&mut self, end: ConnectionEnd) {
        if self.end == ConnectionEnd::Open {
            self.end = end;
        }
    }

    fn owns(&self, key: ChannelKey) -> bool {
        self.channel.as_ref().is_some_and(|channel| channel.key == key)
    }
}

impl Protocol for InternalClient {
    /// Messages, reply codes and error texts are those of AMQP 0-9-1.
    const NAME: &'static str = "AMQP 0-9-1";

    fn new(id: ConnectionId, config: Arc<ConnectionConfig>, peer: Peer, now: Timestamp) -> Self {
        let user = peer.known.clone();
        let mut client = ClientState::new(id, peer);
        if let Some(user) = user {
            client.set_user(user);
        }
        Self {
            client,
            config,
            phase: Phase::Starting,
            alarm: AlarmState::Clear,
            channel: None,
            requests: VecDeque::new(),
            responses: VecDeque::new(),
            confirms: VecDeque::new(),
            inquiry: None,
            error: None,
            connected_at: now,
            end: ConnectionEnd::Open,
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
            self.phase = Phase::Opening;
        }
        self.client.budget.begin_turn();
        let mut result = Ok(());
        while result.is_ok()
            && self.phase == phase
            && self.wants_read()
            && self.client.budget.remaining() > 0
            && let Some(request) = self.requests.pop_front()
        {
            result = self.process(request, now, broker);
        }
        self.finish(result, now, broker);
        0
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, _: &mut Output) {
        let mut result = Ok(());
        match event {
            Event::Answer { answer: Answer::Noted, .. } => result = self.poll_backend(broker),
            Event::Answer { channel, answer } if channel == self.client.key() => {
                result = self.on_answer(answer, broker);
            }
            Event::Answer { channel, answer } if self.owns(channel) => {
                result = self.with_channel(now, broker, |it, cx| it.on_answer(answer, cx));
            }
            Event::Answer { channel, answer } => {
                self.client.requeue_abandoned(channel, &answer, broker);
            }
            Event::Settled(response) => {
                if let Some(channel) = self.channel.as_mut().filter(|it| it.key == response.channel)
                {
                    channel.on_confirm(&response, &mut self.client);
                }
            }
            Event::Alarm(Some(reason)) => self.alarm.raise(reason),
            Event::Alarm(None) => _ = self.alarm.clear(),
            Event::Close { .. } if matches!(self.phase, Phase::Closing | Phase::Closed) => {}
            Event::Close { code, text } => result = Err(ErrorReply::new(code, &text)),
            // An internal client has no consumers.
            Event::Cancelled { .. } | Event::Reply { .. } => {}
        }
        self.finish(result, now, broker);
    }

    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        _out: &mut Output,
    ) {
        if channel == Self::CHANNEL && self.channel.is_some() {
            let result = self.with_channel(now, broker, |channel, cx| channel.put(put, cx));
            self.finish(result, now, broker);
        }
    }

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, _out: &mut Output) {
        if self.next_deadline().is_some_and(|at| now >= at) {
            self.finish(Err(ErrorReply::credential_expired()), now, broker);
        }
    }

    fn batch_end(&mut self, _out: &mut Output) {
        if let Some(channel) = &mut self.channel {
            channel.flush_confirms(&mut self.client, &mut self.confirms);
        }
    }

    fn deliver(&mut self, _delivery: &Delivery, _out: &mut Output) -> bool {
        false
    }

    fn tap<B: Broker>(&self, _delivery: &Delivery, _watchers: Watchers, _broker: &mut B) {}

    fn is_traced(&self, topology: &Topology) -> bool {
        self.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.set_end(ConnectionEnd::SocketLost);
        self.close_channel(now, broker);
        self.client.flush_settles(broker);
        self.phase = Phase::Closed;
    }

    fn wants_read(&self) -> bool {
        match self.phase {
            Phase::Starting | Phase::Opening => true,
            Phase::Running => {
                !self.alarm.is_blocked()
                    && self.inquiry.is_none()
                    && !self.client.has_too_many_unconfirmed()
                    && !self.channel.as_ref().is_some_and(Channel::is_waiting)
            }
            Phase::Admitting | Phase::Closing | Phase::Closed => false,
        }
    }

    fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.client.token_deadline().filter(|_| self.phase == Phase::Running)
    }

    fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::Starting => ConnectionState::Starting,
            Phase::Opening | Phase::Admitting => ConnectionState::Opening,
            Phase::Running => self.alarm.connection_state(),
            Phase::Closing => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    fn end(&self) -> ConnectionEnd {
        self.end.clone()
    }

    fn counters(&self) -> ConnectionCounters {
        self.client.counters()
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            id: self.client.id,
            peer: self.client.peer.address.clone(),
            user: self.client.user_name.clone(),
            vhost: self.client.vhost.clone(),
            mechanism: Mechanism::External.name(),
            client_properties: client_properties(),
            user_provided_name: None,
            state: self.state(),
            channel_max: self.config.channel_max,
            frame_max: self.config.frame_max,
            heartbeat: 0,
            channels: usize::from(self.channel.is_some()),
            connected_at: self.connected_at,
            counters: self.counters(),
        }
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        let prefetch = self.config.default_consumer_prefetch;
        self.channel.iter_mut().map(|channel| channel.info(prefetch)).collect()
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
