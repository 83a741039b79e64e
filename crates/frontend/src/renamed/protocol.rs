//! The released [`Protocol`] trait, and its adapter to [`contract::Protocol`].

use std::sync::Arc;

use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use super::broker::AsReleased;
use super::{Broker, Event};
use crate::memory::IncompleteInput;
use crate::subscriber::{SubscribeContext, Subscriber};
use crate::{
    ChannelInfo, ConnectionConfig, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionSettings, ConnectionState, Output, Peer, Put, Watchers, contract,
};

/// The server side of one client connection, as a state machine without IO.
///
/// The node drives it in turns. A turn is any number of calls to [`receive`](Self::receive),
/// [`event`](Self::event), [`put`](Self::put) and [`tick`](Self::tick), followed by one call to
/// [`batch_end`](Self::batch_end). The implementation reaches the node only through the [`Broker`]
/// argument. No method blocks, reads a clock or touches a socket.
///
/// The methods are generic over the broker, so the per-message path has no dynamic dispatch.
///
/// The defaults suit only a protocol without consumers and without buffered input.
pub trait Protocol: Sized {
    /// The protocol's name in the management API, such as `AMQP 0-9-1`. Its letters and digits, in
    /// lower case, are the `protocol` label of metrics.
    const NAME: &'static str;

    /// Creates the state machine for a client that has just connected.
    fn new(id: ConnectionId, config: Arc<ConnectionConfig>, peer: Peer, now: Timestamp) -> Self;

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
    fn set_delivery_time(&mut self, _now: Timestamp) {}

    /// Reads the consumers' queue settings again, before the first delivery after a policy may have
    /// changed.
    fn refresh_settings(&mut self, _topology: &Topology) {}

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
    fn has_deferred_input(&self) -> bool {
        false
    }

    /// Returns whether input that was already consumed waits behind a pending call. When the
    /// transport is lost, the call gets time to complete before [`closed`](Self::closed).
    fn has_buffered_input(&self) -> bool {
        false
    }

    /// Tells the connection, before a [`tick`](Self::tick), whether the node has stopped reading
    /// it. The client's silence must not count against it meanwhile.
    fn set_input_paused(&mut self, _paused: bool) {}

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

    /// Returns a snapshot of the connection for the management API.
    fn info(&self) -> ConnectionInfo;

    /// Returns a snapshot of each channel, ordered by number. Also adds the channels' pending
    /// counts to the shared exchange counters. A protocol without channels may report its
    /// activity as channel 0, which is not listed.
    fn channel_infos(&mut self) -> Vec<ChannelInfo>;

    #[doc(hidden)]
    fn incomplete_input(&self) -> IncompleteInput {
        IncompleteInput::default()
    }

    // The node calls the methods below, which take the product's types. Their defaults adapt those
    // for the methods above.

    #[doc(hidden)]
    fn current_new(
        id: ConnectionId,
        settings: Arc<ConnectionSettings>,
        peer: Peer,
        now: Timestamp,
    ) -> Self {
        Self::new(id, Arc::new(Arc::unwrap_or_clone(settings).into()), peer, now)
    }

    #[doc(hidden)]
    fn current_receive<B: contract::Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.receive(input, now, &mut AsReleased(broker), out)
    }

    #[doc(hidden)]
    fn current_event<B: contract::Broker>(
        &mut self,
        event: contract::Event,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        if let Some(event) = Event::from_current(event) {
            self.event(event, now, &mut AsReleased(broker), out);
        }
    }

    #[doc(hidden)]
    fn current_put<B: contract::Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.put(channel, put, now, &mut AsReleased(broker), out);
    }

    #[doc(hidden)]
    fn current_tick<B: contract::Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.tick(now, &mut AsReleased(broker), out);
    }

    #[doc(hidden)]
    fn current_tap<B: contract::Broker>(
        &self,
        delivery: &Delivery,
        watchers: Watchers,
        broker: &mut B,
    ) {
        self.tap(delivery, watchers, &mut AsReleased(broker));
    }

    #[doc(hidden)]
    fn current_closed<B: contract::Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.closed(now, &mut AsReleased(broker));
    }

    #[doc(hidden)]
    fn current_visit_subscribers<B: contract::Broker>(
        &mut self,
        _now: Timestamp,
        _broker: &mut B,
        _out: &mut Output,
        _visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
    }
}

/// The node can drive a released protocol.
impl<P: Protocol> contract::Protocol for P {
    const NAME: &'static str = <P as Protocol>::NAME;

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        P::current_new(id, config, peer, now)
    }

    crate::forward_protocol_methods!(|this| this);

    #[inline]
    fn receive<B: contract::Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.current_receive(input, now, broker, out)
    }

    #[inline]
    fn event<B: contract::Broker>(
        &mut self,
        event: contract::Event,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.current_event(event, now, broker, out);
    }

    #[inline]
    fn put<B: contract::Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.current_put(channel, put, now, broker, out);
    }

    #[inline]
    fn tick<B: contract::Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.current_tick(now, broker, out);
    }

    #[inline]
    fn tap<B: contract::Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.current_tap(delivery, watchers, broker);
    }

    #[inline]
    fn closed<B: contract::Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.current_closed(now, broker);
    }

    fn visit_subscribers<B: contract::Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.current_visit_subscribers(now, broker, out, visit);
    }
}
