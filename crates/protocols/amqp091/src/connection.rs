//! The AMQP connection state machine. It owns the channels and the phases from the protocol header
//! to the close, and never touches a socket or a clock.
//!
//! ```text
//! Header → Starting → Tuning → Opening → Admitting → Running → ClosingByClient
//!    │         │         │        │          │          │             │
//!    └─────────┴─────────┴────────┴── error ─┴──────────┴─→ AwaitingClose → Closed
//! ```

pub(crate) mod backend;
mod channels;
mod closing;
mod events;
mod frames;
mod methods;
pub(crate) mod shared;
mod timers;
mod token;

use std::sync::Arc;

use leveret_codec::{Splitter, Table};
use leveret_frontend::connection::{ConnectionCore, FrameSkipper, Login};
use leveret_frontend::contract::{Broker, Event, Protocol};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::objects::{ObjectCharge, properties_bytes};
use leveret_frontend::subscriber::{SubscribeContext, Subscriber};
use leveret_frontend::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionSettings,
    ConnectionState, Output, Peer, Put, Watchers,
};
use leveret_model::{ChannelKey, ConnectionId, Delivery, Timestamp, Topology};

use crate::channel::DeliveryEncoder;
use crate::limits::BUFFERED_BYTES_MAX;

use backend::BackendWait;
use channels::Channels;
use shared::{Context, Shared};

/// The lifecycle phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for the protocol header.
    Header,
    /// Waiting for connection.start-ok.
    Starting,
    /// Waiting for connection.tune-ok.
    Tuning,
    /// Waiting for connection.open.
    Opening,
    /// Waiting for the node to admit the connection under its limits.
    Admitting,
    Running,
    /// The client sent connection.close; the node is deleting its exclusive queues.
    ClosingByClient,
    /// No more methods are served. The socket is closed by `until` at the latest.
    AwaitingClose {
        until: Timestamp,
        expects: Expects,
    },
    /// The socket must be closed once the output is written.
    Closed,
}

/// The input that a closing connection still handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expects {
    /// None; the connection only waits for the socket to close.
    Nothing,
    /// connection.close-ok.
    CloseOk,
}

/// The server side of one AMQP 0-9-1 connection.
#[derive(Debug)]
pub struct Connection {
    pub(crate) shared: Shared,
    channels: Channels,
    pub(crate) phase: Phase,
    pub(crate) splitter: Splitter,
    pub(crate) core: ConnectionCore,
    /// `Some` while connection.start-ok or connection.open waits for the node or a backend.
    pub(crate) login: Option<Box<Login>>,
    pub(crate) client_properties: Table,
    pub(crate) properties_charge: ObjectCharge,
    /// The start of the handshake's timeout.
    pub(crate) handshake_since: Timestamp,
    /// The method of an open connection that waits for an authentication backend.
    backend_wait: Option<Box<BackendWait>>,
    incarnation: u32,
    /// The number of input bytes that the last `receive` did not consume.
    unconsumed: usize,
    skipper: FrameSkipper,
    /// The channels whose buffered frames wait until the client has read its responses.
    deferred: Vec<u16>,
}

impl Connection {
    /// Flushes the pending settlement, and notifies queues of freed shared credit.
    fn finish_turn<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        let Self { shared, channels, .. } = self;
        let mut context = Context { shared, broker, out, now };
        context.flush_settles();
        for channel in channels.iter_mut() {
            channel.announce_credit(&mut context);
        }
    }

    fn next_key(&mut self, number: u16) -> ChannelKey {
        self.incarnation += 1;
        ChannelKey { connection: self.shared.client.id, number, incarnation: self.incarnation }
    }
}

impl Protocol for Connection {
    const NAME: &'static str = "AMQP 0-9-1";

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        let shared = Shared::new(id, config, peer, now);
        Self {
            splitter: Splitter::new(shared.frame_max),
            shared,
            channels: Channels::default(),
            phase: Phase::Header,
            core: ConnectionCore::new(now),
            login: None,
            client_properties: Table::new(),
            properties_charge: ObjectCharge::default(),
            handshake_since: now,
            backend_wait: None,
            incarnation: 0,
            unconsumed: 0,
            skipper: FrameSkipper::default(),
            deferred: Vec::new(),
        }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.shared.now = now;
        if input.len() > self.unconsumed {
            self.core.note_input(now);
        }
        let mut used = 0;
        if self.phase == Phase::Header && !input.is_empty() {
            used = self.protocol_header(input, out);
        }
        if self.phase != Phase::Header {
            used += self.frames(input.get(used..).unwrap_or_default(), now, broker, out);
        }
        // The unconsumed bytes of the last call are passed in again and were already counted.
        self.shared.client.counters.bytes_received +=
            input.len().saturating_sub(self.unconsumed) as u64;
        self.unconsumed = input.len() - used.min(input.len());
        self.finish_turn(now, broker, out);
        used
    }

    #[inline]
    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.on_event(event, now, broker, out);
    }

    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.put_on(channel, put, now, broker, out);
    }

    #[inline]
    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.run_timers(now, broker, out);
    }

    #[inline]
    fn next_deadline(&self) -> Option<Timestamp> {
        self.next_timer()
    }

    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        let Self { shared, channels, .. } = self;
        let Some(recipient) = shared.consumers.recipient(delivery, shared.now) else {
            return false;
        };
        let Some(channel) = channels.get_mut(recipient.channel()) else { return false };
        let mut encoder = DeliveryEncoder::new(shared.frame_max, out);
        channel.deliver(recipient, &mut shared.client, &mut encoder);
        true
    }

    #[inline]
    fn set_delivery_time(&mut self, now: Timestamp) {
        self.shared.now = now;
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        self.shared.consumers.refresh_settings(topology);
    }

    #[inline]
    fn has_deferred_input(&self) -> bool {
        !self.deferred.is_empty()
    }

    fn has_buffered_input(&self) -> bool {
        self.shared.buffered_bytes > 0 || self.channels.is_any_committing()
    }

    fn incomplete_input(&self) -> IncompleteInput {
        self.shared.incomplete
    }

    fn held_input_bytes(&self) -> usize {
        self.shared.buffered_bytes
    }

    fn handshake_bytes(&self) -> usize {
        properties_bytes(&self.client_properties)
    }

    fn set_input_paused(&mut self, paused: bool) {
        self.core.set_input_paused(paused);
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.shared.now = now;
        let mut context = Context { shared: &mut self.shared, broker, out, now };
        for channel in self.channels.iter_mut() {
            let (subscriber, mut cx, _) = channel.subscriber(&mut context);
            visit(subscriber, &mut cx);
        }
        self.finish_turn(now, broker, out);
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.shared.client.is_traced(topology)
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.shared.consumers.tap(&self.shared.client, delivery, watchers, broker);
    }

    fn batch_end(&mut self, out: &mut Output) {
        while let Some(number) = self.shared.dirty.pop() {
            if let Some(channel) = self.channels.get_mut(number) {
                channel.flush_confirms(&mut self.shared, out);
            }
        }
    }

    /// Returns whether the socket should be read. It should not while the connection is blocked by
    /// an alarm, has too many buffered frames or unconfirmed publishes, or waits for the answer to
    /// a call of its own or for an authentication backend.
    fn wants_read(&self) -> bool {
        match self.phase {
            Phase::Admitting | Phase::ClosingByClient | Phase::Closed => false,
            Phase::Running => {
                !self.core.alarm.is_blocked()
                    && self.backend_wait.is_none()
                    && self.shared.buffered_bytes < BUFFERED_BYTES_MAX
                    && !self.shared.client.has_too_many_unconfirmed()
            }
            Phase::Starting => self.login.is_none(),
            _ => true,
        }
    }

    fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        if self.phase == Phase::Header {
            self.core.set_end(ConnectionEnd::HealthCheck);
        }
        self.core.note_closed(&self.shared.client);
        self.release_channels(now, broker, &mut Output::new());
        self.phase = Phase::Closed;
    }

    fn end(&self) -> ConnectionEnd {
        self.core.end()
    }

    fn info(&self) -> ConnectionInfo {
        self.info_with(self.client_properties.clone())
    }

    fn info_with(&self, client_properties: Table) -> ConnectionInfo {
        let shared = &self.shared;
        ConnectionInfo {
            channel_max: shared.channel_max,
            frame_max: shared.frame_max,
            channels: self.channels.len(),
            user_provided_name: ConnectionCore::user_provided_name(&self.client_properties),
            client_properties,
            ..self.core.info(&shared.client, self.state(), Table::new())
        }
    }

    fn counters(&self) -> ConnectionCounters {
        self.shared.client.counters()
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        let Self { shared, channels, .. } = self;
        let mut infos = Vec::with_capacity(channels.len());
        let numbers = channels.numbers().into_iter();
        let info = |number| Some(channels.get_mut(number)?.info(&shared.consumers));
        infos.extend(numbers.filter_map(info));
        infos
    }

    fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::Header | Phase::Starting => ConnectionState::Starting,
            Phase::Tuning => ConnectionState::Tuning,
            Phase::Opening | Phase::Admitting => ConnectionState::Opening,
            Phase::Running => self.core.alarm.connection_state(),
            Phase::ClosingByClient | Phase::AwaitingClose { .. } => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }
}
