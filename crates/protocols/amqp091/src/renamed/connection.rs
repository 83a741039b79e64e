//! The released [`Connection`], which has the methods of a protocol as inherent ones.

use std::sync::Arc;

use leveret_frontend::contract::{Broker, Event, Protocol as _};
use leveret_frontend::{
    ChannelInfo, ConnectionConfig, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionState, Output, Peer, Put, Watchers,
};
use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use crate::connection;

/// The server side of one AMQP 0-9-1 connection.
///
/// Drive it with [`receive`](Self::receive), [`event`](Self::event), [`deliver`](Self::deliver) and
/// [`tick`](Self::tick). After each turn, call [`batch_end`](Self::batch_end), write the output,
/// and pass in again any input that `receive` did not consume. The node does this through
/// [`leveret_frontend::Protocol`].
#[derive(Debug)]
pub struct Connection(connection::Connection);

leveret_frontend::released_protocol!(Connection, connection::Connection);

impl Connection {
    /// Creates the connection for a newly accepted socket.
    #[must_use]
    pub fn new(
        id: ConnectionId,
        config: Arc<ConnectionConfig>,
        peer: Peer,
        now: Timestamp,
    ) -> Self {
        leveret_frontend::Protocol::new(id, config, peer, now)
    }

    /// Processes input and returns the number of bytes consumed.
    ///
    /// Input remains if a frame is incomplete or the connection applies backpressure
    /// ([`wants_read`](Self::wants_read), [`Output::has_too_many_responses`]). Pass it in again,
    /// with more input appended or after the next turn.
    pub fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.0.receive(input, now, broker, out)
    }

    /// Encodes messages for one consumer. Returns `false` if the consumer is gone; the caller must
    /// then requeue the messages.
    #[must_use]
    pub fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        self.0.deliver(delivery, out)
    }

    /// Returns whether the firehose is enabled for the connection's vhost. The result is valid
    /// until [`Broker::routing_version`] changes.
    pub fn is_traced(&self, topology: &Topology) -> bool {
        self.0.is_traced(topology)
    }

    /// Reports delivered messages to the firehose and to distributed tracing.
    pub fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.0.tap(delivery, watchers, broker)
    }

    /// Ends a turn and sends the publisher confirms that are ready.
    pub fn batch_end(&mut self, out: &mut Output) {
        self.0.batch_end(out)
    }

    /// Returns whether the socket should be read. It should not while the connection is blocked by
    /// an alarm, has too many buffered frames or unconfirmed publishes, or waits for the answer to
    /// a call of its own or for an authentication backend.
    #[must_use]
    pub fn wants_read(&self) -> bool {
        self.0.wants_read()
    }

    /// Returns whether the socket should be closed once the output is written.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Handles the loss of the socket: cancels all consumers and requeues all unacknowledged
    /// messages. The node deletes the exclusive queues.
    pub fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.0.closed(now, broker)
    }

    /// Returns how the connection ended, or [`ConnectionEnd::Open`] if it has not.
    #[must_use]
    pub fn end(&self) -> ConnectionEnd {
        self.0.end()
    }

    /// Returns a snapshot of the connection for the management API.
    #[must_use]
    pub fn info(&self) -> ConnectionInfo {
        self.0.info()
    }

    /// Returns a copy of the counters, including those of the channels. Cheap enough to call on
    /// every turn.
    #[must_use]
    pub fn counters(&self) -> ConnectionCounters {
        self.0.counters()
    }

    /// Returns a snapshot of each channel, ordered by number. Also adds the channels' pending
    /// counts to the shared exchange counters.
    #[must_use]
    pub fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        self.0.channel_infos()
    }

    /// Returns the connection state, as RabbitMQ names it.
    #[must_use]
    pub fn state(&self) -> ConnectionState {
        self.0.state()
    }

    /// Handles an event from the node. Events for closed channels are dropped.
    pub fn event<B: Broker>(
        &mut self,
        event: impl Into<Event>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.0.event(event.into(), now, broker, out)
    }

    /// Publishes a message directly to a queue, bypassing exchanges and permission checks. Does
    /// nothing if channel `number` is not open. For messages that the broker itself moves.
    pub fn put<B: Broker>(
        &mut self,
        number: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.0.put(number, put, now, broker, out)
    }

    /// Runs the timers. Required once [`next_deadline`](Self::next_deadline) is reached, and
    /// harmless at any other time.
    pub fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.0.tick(now, broker, out)
    }

    /// Returns the time at which [`tick`](Self::tick) must be called next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.0.next_deadline()
    }
}
