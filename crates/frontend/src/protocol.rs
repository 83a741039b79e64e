//! The [`Protocol`] trait: the interface through which the node drives a client connection.
//!
//! # Implementing it
//!
//! A protocol with one channel implements `shell::Wire` instead. Its `Shell` then makes the calls
//! for input, alarms, timers and reports.
//!
//! A connection holds a `ClientState`, a `ConnectionCore` and a `Consumers`, which finds the
//! channel of a delivery. Each of its channels, or the only one, holds a `Publisher`, a
//! `Subscriber`, a `Declarer`, an `Operations` and a `ChannelStats`. `Protocol::event` handles
//! `Answer`, `Settled`, `Cancelled`, `Alarm` and `Close`, and any other event only if the protocol
//! asks for it.
//!
//! The protocol makes these calls:
//!
//! - When input arrives: `ConnectionCore::note_input`, then decodes frames while
//!   `ClientState::budget` lasts and the `Output` has room for responses.
//! - When the node asks for `incomplete_input`, after every read: `IncompleteInput::one`, or sums
//!   that it keeps for interleaved messages; the node reserves that memory before it reads on.
//! - When the client sends credentials: `Report::Identified` and `Login::start`, then
//!   `Login::advance` at once and with each answer; `Login::open` if the vhost comes in a later
//!   frame.
//! - When heartbeats are negotiated: `IdleTimer::new` with its intervals.
//! - When a channel opens or closes: `Call::OpenChannel`; `Subscriber::close`, `Publisher::close`,
//!   `ChannelStats::close` and `Call::CloseChannel`.
//! - When the client publishes: `AlarmState::on_publish`, `check_body_size` and
//!   `Publisher::publish`; after `enable_confirms`, `on_confirm` for each `Event::Settled`, and
//!   `flush_confirms`.
//! - When the client declares, binds or deletes: `Declarer::start`, and `Declarer::finish` with the
//!   answer.
//! - When the client subscribes or settles: `Subscriber::subscribe`, `unsubscribe` and `settle`, or
//!   a `CreditSubscriber` for credit mode.
//! - When the node answers a call: `Subscriber::absorb` first; for a consumer, `on_subscribed` or
//!   `on_unsubscribed`, and `on_cancelled` for `Event::Cancelled`.
//! - When a publish, declare or subscribe returns: `Operations::must_repeat`; if that is true, it
//!   keeps the operation until `Operations::poll` returns true, and counts a kept message in
//!   `held_input_bytes`.
//! - When the node delivers: `Consumers::recipient` and `Subscriber::deliver`.
//! - When the node raises or clears an alarm: `ConnectionCore::on_alarm`.
//! - When the node ticks: `ConnectionCore::set_input_paused`, `track_backpressure` and `tick`, and
//!   `Publisher::clear_routes` if that asks for it; `Subscriber::check_timeouts` on each channel if
//!   `Consumers::deadline` is due.
//! - When any call ends: `ClientState::flush_settles` and `ConnectionCore::track_backpressure`.
//! - When the connection ends: `ConnectionCore::set_end`, or `note_closed` if the socket is lost.
//! - When the node asks for a report: `info`, `end` and `next_deadline` of `ConnectionCore`;
//!   `next_deadline`, `tap` and `refresh_settings` of `Consumers`; `visit_subscribers` passes on
//!   each `Subscriber`.

use std::sync::Arc;

use leveret_codec::Table;
use leveret_model::view::sessions::SessionView;
use leveret_model::view::streams::StreamClients;
use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use crate::broker::{Broker, Event, Watchers};
use crate::config::{ConnectionSettings, Peer};
use crate::info::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionState,
};
use crate::memory::IncompleteInput;
use crate::output::Output;
use crate::publisher::message::Put;
use crate::subscriber::{SubscribeContext, Subscriber};

/// The server side of one client connection, as a state machine without IO.
///
/// The node drives it in turns. A turn is any number of calls to [`receive`](Self::receive),
/// [`event`](Self::event), [`put`](Self::put) and [`tick`](Self::tick), followed by one call to
/// [`batch_end`](Self::batch_end). The implementation reaches the node only through the [`Broker`]
/// argument. No method blocks, reads a clock or touches a socket.
///
/// The methods are generic over the broker, so the per-message path has no dynamic dispatch.
#[doc(hidden)]
pub trait Protocol: Sized {
    /// The protocol's name in the management API, such as `AMQP 0-9-1`. Its letters and digits, in
    /// lower case, are the `protocol` label of metrics.
    const NAME: &'static str;

    /// Creates the state machine for a client that has just connected.
    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self;

    /// Processes client input and returns the number of bytes consumed.
    ///
    /// The caller passes the remainder again, with more input appended or after the next turn. A
    /// protocol without a wire format ignores `input` and processes its queued requests.
    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize;

    /// Handles an event from the node. Events for closed channels are dropped.
    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output);

    /// Publishes a message directly to a queue, bypassing exchanges and permission checks. It is
    /// confirmed like any other publish on `channel`. Does nothing if the channel is not open.
    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    );

    /// Runs the timers. Required once [`next_deadline`](Self::next_deadline) is reached, and
    /// harmless at any other time.
    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output);

    /// Ends a turn and sends the publisher confirms that accumulated during it.
    fn batch_end(&mut self, out: &mut Output);

    /// Sets the time of the deliveries that follow, for a protocol that times them.
    fn set_delivery_time(&mut self, now: Timestamp);

    /// Reads the consumers' queue settings again, before the first delivery after a policy may have
    /// changed.
    fn refresh_settings(&mut self, topology: &Topology);

    /// Sends messages to a consumer. Returns `false` if the consumer is unknown; the caller must
    /// then requeue the messages.
    #[must_use]
    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool;

    /// Reports delivered messages to the firehose and to distributed tracing.
    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B);

    /// Returns whether the firehose is enabled for the connection's vhost. The result is valid
    /// until [`Broker::routing_version`] changes.
    fn is_traced(&self, topology: &Topology) -> bool;

    /// Handles the loss of the transport: cancels all consumers and requeues all unacknowledged
    /// messages. The node deletes the exclusive queues.
    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B);

    /// Returns whether the connection accepts input. `false` applies backpressure to the client.
    fn wants_read(&self) -> bool;

    /// Returns whether input that was already consumed waits for room in the output. It is
    /// processed by the next [`tick`](Self::tick) or [`receive`](Self::receive) after
    /// [`Output::has_too_many_responses`] has become false.
    fn has_deferred_input(&self) -> bool;

    /// Returns whether input that was already consumed waits behind a pending call or in a commit.
    /// When the transport is lost, those get time to complete before [`closed`](Self::closed).
    fn has_buffered_input(&self) -> bool;

    /// Returns the incomplete messages that it holds. The node reserves their memory before it
    /// reads on. Called after every read, so it must be cheap.
    fn incomplete_input(&self) -> IncompleteInput;

    /// Returns the bytes of complete frames and messages that it keeps, outside
    /// [`incomplete_input`](Self::incomplete_input) and transactions, until the node or an
    /// authentication backend answers. Called after every turn, so it must be cheap.
    fn held_input_bytes(&self) -> usize {
        0
    }

    /// Returns the bytes of what it has built from its handshake, such as the client properties,
    /// which can be many times the input. Called only until the connection is open.
    fn handshake_bytes(&self) -> usize {
        0
    }

    /// Tells the connection, before a [`tick`](Self::tick), whether the node has stopped reading
    /// it. The client's silence must not count against it meanwhile.
    fn set_input_paused(&mut self, paused: bool);

    /// Returns whether the transport should be closed once the output is written.
    fn is_closed(&self) -> bool;

    /// Returns the time at which [`tick`](Self::tick) must be called next.
    fn next_deadline(&self) -> Option<Timestamp>;

    /// Returns the connection state.
    fn state(&self) -> ConnectionState;

    /// Returns how the connection ended, or [`ConnectionEnd::Open`] if it has not.
    fn end(&self) -> ConnectionEnd;

    /// Returns the connection's counters, including those of its channels. Called on every turn, so
    /// it must be cheap.
    fn counters(&self) -> ConnectionCounters;

    /// Returns the connection as an AMQP 1.0 container, if it is one. Its channels then stand for
    /// sessions or links, and are not listed.
    fn container(&self) -> Option<&dyn Container> {
        None
    }

    /// Returns the publishers and consumers of a protocol that addresses only streams.
    fn stream_clients(&self) -> StreamClients {
        StreamClients::default()
    }

    /// Returns a snapshot of the connection for the management API.
    fn info(&self) -> ConnectionInfo;

    /// Like [`info`](Self::info), for a caller that has the client's properties or needs none. A
    /// protocol may return the given table instead of a copy of its own, provided that its own
    /// changes only in [`ConnectionState::Starting`].
    fn info_with(&self, _client_properties: Table) -> ConnectionInfo {
        self.info()
    }

    /// Returns a snapshot of each channel, ordered by number. Also adds the channels' pending
    /// counts to the shared exchange counters. A protocol without channels may report its
    /// activity as channel 0, which is not listed.
    fn channel_infos(&mut self) -> Vec<ChannelInfo>;

    /// Passes the subscriber of each channel to `visit`, for an operator who examines or releases
    /// deliveries. Then sends on the settlements that `visit` has made.
    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    );
}

/// An operator's view of an AMQP 1.0 connection; see [`Protocol::container`].
#[doc(hidden)]
pub trait Container {
    /// Returns the container id of the client's `open`; empty before that.
    fn id(&self) -> Arc<str>;

    /// Returns a snapshot of each session, ordered by channel.
    fn sessions(&self) -> Vec<SessionView>;
}
