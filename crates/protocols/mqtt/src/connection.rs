//! One MQTT client: its input, timers and events, which it passes to its `Conversation`.

mod aliases;
mod backlog;
mod binding;
mod call_batch;
mod claim_check;
pub(crate) mod completed;
mod consuming;
mod conversation;
mod deliveries;
mod framer;
mod imported;
mod in_flight;
mod login;
mod opening;
mod plan;
mod publishes;
mod retained;
mod saves;
mod send_ids;
mod session;
mod subscribe;
mod subscriptions;
mod turn;

use std::sync::{Arc, LazyLock};

use leveret_frontend::connection::{ConnectionCore, Expiry, IdleTimeouts, IdleTimer, Operations};
use leveret_frontend::contract::{Broker, Event, Protocol, Report};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::subscriber::SubscribeContext;
use leveret_frontend::{
    Answer, ChannelInfo, ClientState, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionSettings, ConnectionState, Output, Peer, Put, Subscriber, Watchers,
};
use leveret_model::{ConnectionId, Delivery, Table, Timestamp, Topology};

use self::conversation::{Conversation, Phase};
use self::framer::{Cut, Framer, WholePacket};
use self::session::WillFate;
pub(crate) use self::subscribe::subscription_of;
use self::turn::{Flow, Turn};
use crate::Settings;
use crate::codec::cursor::Cursor;
use crate::codec::encode::put_disconnect;
use crate::codec::{self, Version};
use crate::fault::{Fault, Reason};
use crate::hub::Hub;
use crate::topic::CLIENT_ID_BYTES_MAX;

/// The server side of an MQTT connection. It refuses its client unless it is
/// [configured](Self::configure).
pub struct Connection {
    client: ClientState,
    hub: Arc<Hub>,
    conversation: Conversation,
    framer: Framer,
    /// Whether the transport holds the start of a packet. An alarm lets it finish: if its client
    /// has stalled, its memory could otherwise keep the alarm on for good.
    is_in_small_packet: bool,
    core: ConnectionCore,
    operations: Operations,
    version: Version,
    is_bridge: bool,
    is_web: bool,
    /// The only client id that the client's certificate allows.
    certified_id: Option<Box<str>>,
    now: Timestamp,
}

impl Connection {
    /// Gives a connection over TCP the node's settings and stores.
    pub fn configure(&mut self, hub: Arc<Hub>) {
        self.hub = hub;
    }

    /// Like [`Self::configure`], for a connection over WebSocket.
    pub fn configure_web(&mut self, hub: Arc<Hub>) {
        (self.hub, self.is_web) = (hub, true);
    }

    /// Refuses any client id but the one in the client's certificate, and all if that is empty.
    pub fn require_client_id(&mut self, certified: String) {
        self.certified_id = Some(certified.into());
    }

    #[inline]
    fn split<'a, B>(
        &'a mut self,
        broker: &'a mut B,
        out: &'a mut Output,
    ) -> (&'a mut Conversation, Turn<'a, B>) {
        let Self { client, hub, conversation, core, operations, version, now, .. } = self;
        (
            conversation,
            Turn {
                client,
                core,
                operations,
                hub,
                broker,
                out,
                version: *version,
                now: *now,
                assembled: None,
            },
        )
    }

    /// Handles the packets at the start of `input`, and adds their bytes to `used`.
    #[inline]
    fn read<B: Broker>(
        &mut self,
        (framer, input, used): (&mut Framer, &[u8], &mut usize),
        broker: &mut B,
        out: &mut Output,
    ) -> Result<(), Fault> {
        while self.wants_read()
            && !out.has_too_many_responses()
            && self.client.budget.remaining() > 0
        {
            let is_new = self.conversation.phase() == Phase::New;
            let is_alarmed = !is_new && !self.core.alarm.is_clear();
            if is_alarmed && !self.is_in_small_packet && framer.begins_publish(&input[*used..]) {
                self.core.alarm.on_publish();
                break;
            }
            let settings = &self.hub.settings;
            let size_max = if is_new {
                settings.max_packet_size_unauthenticated
            } else {
                settings.max_packet_size_authenticated
            };
            let packet = match framer.cut(&input[*used..], size_max.0 as usize)? {
                Cut::Packet(packet) => packet,
                Cut::Incomplete(len) => {
                    *used += len;
                    self.is_in_small_packet = *used < input.len();
                    break;
                }
            };
            self.is_in_small_packet = false;
            let flow = match is_new {
                true => self.connect(&packet, broker, out).map(|()| Flow::Done)?,
                false => self.handle(&packet, broker, out)?,
            };
            if flow == Flow::Done {
                *used += packet.input.len();
                self.client.counters.frames_received += 1;
            } else {
                framer.put_back(packet);
            }
        }
        Ok(())
    }

    fn connect<B: Broker>(
        &mut self,
        whole: &WholePacket<'_>,
        broker: &mut B,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let mut body = Cursor(whole.body());
        let dialect = codec::decode_dialect(whole.first(), &mut body)?;
        self.version = dialect.version;
        self.is_bridge = dialect.is_bridge;
        whole.check_length(self.version)?;
        let connect = codec::decode_connect(self.version, body)?;
        // spec: 3.1.2.10, one and a half times the keep alive
        let timeouts = IdleTimeouts {
            heartbeat_s: connect.keep_alive_s,
            receive_ms: u32::from(connect.keep_alive_s) * 1500,
            ..IdleTimeouts::default()
        };
        self.core.idle = IdleTimer::new(timeouts, self.now);
        self.core.mechanism = login::mechanism(&connect, &self.split(broker, out).1);
        let client_id = Some(connect.client_id).filter(|id| id.len() <= CLIENT_ID_BYTES_MAX);
        self.client.client_id = client_id.map(Arc::from);
        broker.report(Report::Identified { protocol: self.name(), info: &self.info() });
        if let Some(id) = self.certified_id.take()
            && (id.is_empty() || *id != *connect.client_id)
        {
            let text = format!("the client id differs from the name in the certificate, {id:?}");
            return Err(Fault::new(Reason::INVALID_CLIENT_ID, text));
        }
        let (conversation, mut cx) = self.split(broker, out);
        conversation.connect(&connect, &mut cx)
    }

    #[inline]
    fn handle<B: Broker>(
        &mut self,
        whole: &WholePacket<'_>,
        broker: &mut B,
        out: &mut Output,
    ) -> Result<Flow, Fault> {
        whole.check_length(self.version)?;
        let mut packet = codec::decode(self.version, whole.first(), whole.body())?;
        if self.is_bridge {
            packet.imply_bridge_options();
        }
        let (conversation, mut cx) = self.split(broker, out);
        cx.assembled = whole.assembled.as_ref();
        conversation.handle(packet, &mut cx)
    }

    /// Ends every call: does the work that has become possible, or closes for an error.
    #[inline]
    fn finish<B: Broker>(
        &mut self,
        result: Result<Option<Answer>, Fault>,
        broker: &mut B,
        out: &mut Output,
    ) {
        let (conversation, mut cx) = self.split(broker, out);
        if let Err(fault) = result.and_then(|answer| conversation.advance(answer, &mut cx)) {
            conversation.fail(fault, &mut cx);
        }
        if matches!(self.conversation.phase(), Phase::Draining(..) | Phase::Closed) {
            // The connection may stay for seconds, but reads no more.
            self.framer = Framer::default();
        }
        self.client.flush_settles(broker);
        self.core.track_backpressure(self.wants_read(), out, self.now);
    }

    fn stop<B: Broker>(
        &mut self,
        end: ConnectionEnd,
        fate: WillFate,
        broker: &mut B,
        out: &mut Output,
    ) {
        let (conversation, mut cx) = self.split(broker, out);
        conversation.stop(end, fate, &mut cx);
    }

    /// Returns when a client that has sent no CONNECT is closed.
    fn login_deadline(&self) -> Timestamp {
        self.core.connected_at().plus(self.hub.settings.login_timeout)
    }

    fn tick_running<B: Broker>(&mut self, broker: &mut B, out: &mut Output) -> Result<(), Fault> {
        let now = self.now;
        let input = self.core.track_backpressure(self.wants_read(), out, now);
        match self.core.tick(&mut self.client, out, now) {
            Ok(due) if due.clear_routes => self.conversation.clear_routes(),
            Ok(_) => {}
            Err(Expiry::Idle) => {
                put_disconnect(out.buf(), self.version, Reason::KEEP_ALIVE_TIMEOUT);
                self.stop(self.core.end(), WillFate::Publish, broker, out);
                return Ok(());
            }
            Err(Expiry::Token) => {
                return Err(Fault::new(Reason::MAXIMUM_CONNECT_TIME, "credential expired"));
            }
        }
        let (conversation, mut cx) = self.split(broker, out);
        conversation.deliveries_mut().check_timeouts(input, &mut cx)
    }

    // rabbitmq: the protocol of a connection in the HTTP API
    fn name(&self) -> &'static str {
        let name = match self.version {
            Version::V31 => "Web MQTT 3-1",
            Version::V311 => "Web MQTT 3-1-1",
            Version::V5 => "Web MQTT 5-0",
        };
        if self.is_web { name } else { name.trim_start_matches("Web ") }
    }
}

impl Protocol for Connection {
    const NAME: &'static str = "MQTT";

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        static UNCONFIGURED: LazyLock<Arc<Hub>> =
            LazyLock::new(|| Hub::new(Settings::default(), 0));
        Self {
            client: ClientState::new(id, peer),
            hub: Arc::clone(&UNCONFIGURED),
            conversation: Conversation::new(config),
            framer: Framer::default(),
            is_in_small_packet: false,
            core: ConnectionCore::new(now),
            operations: Operations::default(),
            version: Version::V311,
            is_bridge: false,
            is_web: false,
            certified_id: None,
            now,
        }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.now = now;
        self.core.note_input(now);
        let is_start =
            self.conversation.phase() == Phase::New && self.client.counters.bytes_received == 0;
        if is_start && input.first().is_some_and(|first| first >> 4 != codec::CONNECT) {
            self.stop(ConnectionEnd::WrongProtocol, WillFate::Discard, broker, out);
        }
        self.client.budget.begin_turn();
        let mut framer = std::mem::take(&mut self.framer);
        let mut used = 0;
        let result = self.read((&mut framer, input, &mut used), broker, out);
        self.framer = framer;
        self.client.counters.bytes_received += used as u64;
        self.finish(result.map(|()| None), broker, out);
        used
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.now = now;
        let result = match event {
            Event::Answer { answer: Answer::Noted, .. } => {
                self.operations.poll();
                self.conversation.check_claim(&self.client).map(|()| None)
            }
            Event::Answer { answer, .. } => Ok(Some(answer)),
            Event::Settled(confirm) => {
                self.conversation.on_confirm(&confirm, &mut self.client);
                Ok(None)
            }
            Event::Found { result, .. } => {
                self.conversation.deliveries_mut().on_removal_checked(&result);
                Ok(None)
            }
            Event::Cancelled { consumer, .. }
                if self.conversation.deliveries().sources.get(consumer).is_some() =>
            {
                let text = "a queue of the session was deleted or is unavailable";
                self.conversation
                    .check_claim(&self.client)
                    .and_then(|()| Err(Fault::new(Reason::UNSPECIFIED, text)))
            }
            Event::Alarm(reason) => {
                self.core.on_alarm(reason);
                Ok(None)
            }
            Event::Close { text, .. } if broker.is_shutting_down() => {
                Err(Fault::new(Reason::SHUTTING_DOWN, text))
            }
            Event::Close { text, .. } => Err(Fault::new(Reason::ADMINISTRATIVE_ACTION, text)),
            _ => return,
        };
        self.finish(result, broker, out);
    }

    /// An MQTT connection has no channel to publish on.
    fn put<B: Broker>(&mut self, _: u16, _: &Put<'_>, _: Timestamp, _: &mut B, _: &mut Output) {}

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        self.now = now;
        let mut result = Ok(());
        match self.conversation.phase() {
            Phase::New if now >= self.login_deadline() => {
                self.stop(ConnectionEnd::HandshakeTimeout, WillFate::Publish, broker, out);
            }
            Phase::Running => result = self.tick_running(broker, out),
            _ => {}
        }
        self.finish(result.map(|()| None), broker, out);
    }

    fn batch_end(&mut self, _: &mut Output) {}

    #[inline]
    fn set_delivery_time(&mut self, now: Timestamp) {
        self.now = now;
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        if let Some(consuming) = &mut self.conversation.deliveries_mut().consuming {
            consuming.consumers.refresh_settings(topology);
        }
    }

    #[inline]
    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        let exchange = &*self.hub.settings.exchange;
        let counters = &mut self.client.counters.messages;
        let found = self.conversation.recipient(exchange, self.version, counters, out, self.now);
        found.is_some_and(|(deliveries, mut to)| deliveries.deliver(delivery, &mut to))
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        if let Some(consuming) = &self.conversation.deliveries().consuming {
            consuming.consumers.tap(&self.client, delivery, watchers, broker);
        }
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.now = now;
        let mut unsent = Output::new();
        let (conversation, mut cx) = self.split(broker, &mut unsent);
        conversation.abort(&mut cx);
    }

    #[inline]
    fn wants_read(&self) -> bool {
        self.conversation.wants_packet()
            && !self.operations.is_waiting()
            && !self.core.alarm.is_blocked()
    }

    #[inline]
    fn has_deferred_input(&self) -> bool {
        self.conversation.phase() == Phase::Running && self.conversation.has_work()
    }

    fn has_buffered_input(&self) -> bool {
        self.conversation.must_drain() || self.conversation.is_publish_waiting()
    }

    fn incomplete_input(&self) -> IncompleteInput {
        self.framer.incomplete()
    }

    fn set_input_paused(&mut self, paused: bool) {
        // The node's answer includes the connection's own pauses, which may end before the next.
        self.core.set_input_paused(paused && self.wants_read());
    }

    #[inline]
    fn is_closed(&self) -> bool {
        self.conversation.phase() == Phase::Closed
    }

    #[inline]
    fn next_deadline(&self) -> Option<Timestamp> {
        let own = match self.conversation.phase() {
            Phase::New => Some(self.login_deadline()),
            Phase::Running => self.core.next_deadline(&self.client),
            _ => None,
        };
        own.into_iter().chain(self.conversation.deadline(self.now)).min()
    }

    #[inline]
    fn state(&self) -> ConnectionState {
        match self.conversation.phase() {
            Phase::New => ConnectionState::Starting,
            Phase::Opening => ConnectionState::Opening,
            Phase::Running => self.core.alarm.connection_state(),
            Phase::Draining(..) => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    fn end(&self) -> ConnectionEnd {
        self.core.end()
    }

    #[inline]
    fn counters(&self) -> ConnectionCounters {
        self.client.counters()
    }

    fn info(&self) -> ConnectionInfo {
        let client_id = self.client.client_id.as_deref().filter(|id| !id.is_empty());
        let property = |id: &str| ("client_id".to_owned(), id.into());
        let properties = Table(client_id.map(|id| vec![property(id)]).unwrap_or_default());
        ConnectionInfo {
            user_provided_name: client_id.map(str::to_owned),
            ..self.core.info(&self.client, self.state(), properties)
        }
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.now = now;
        let (conversation, mut cx) = self.split(broker, out);
        conversation.deliveries_mut().visit(&mut cx, visit);
        self.client.flush_settles(broker);
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        self.conversation.info(&self.client).map(|info| vec![info]).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::consuming::Consuming;
    use super::*;

    /// An idle subscriber costs about 9 KiB in all, of which these are the parts of this crate.
    /// The allocator would round a `Consuming` of over 320 bytes up to 384.
    #[test]
    fn idle_connection_does_not_grow() {
        let (unsubscribed, consuming) = (size_of::<Connection>(), size_of::<Consuming>());
        assert!(unsubscribed <= 1256, "a connection has {unsubscribed} bytes");
        assert!(consuming <= 336, "subscribing adds {consuming} bytes");
    }
}
