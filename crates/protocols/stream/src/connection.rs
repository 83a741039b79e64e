//! One connection: its input, its timers, and its phases from the handshake to the close.
//!
//! All input is consumed at once. Complete frames are executed in place; the rest is kept here, and
//! the socket is not read while that holds a frame that has to wait.

use std::sync::{Arc, LazyLock};

use leveret_codec::{ReplyCode, Table};
use leveret_frontend::connection::{ConnectionCore, Expiry};
use leveret_frontend::contract::{Broker, Event, Protocol};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::subscriber::{Consumers, Role, SubscribeContext, Subscriber};
use leveret_frontend::{
    ChannelInfo, ChannelStats, ClientState, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionSettings, ConnectionState, Container, ErrorReply, Output, Peer, Put, Watchers,
    assembly,
};
use leveret_model::view::streams::{ErrorCounts, StreamClients};
use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use crate::command::{Command, ParseError, Request};
use crate::context::{Context, Ending, Progress};
use crate::frame::{Code, FrameWriter, SIZE_BYTES, announced_key, announced_len, key};
use crate::handshake::Handshake;
use crate::limits::{
    DRAIN_MS_MAX, DRAIN_SILENCE_MS, FRAME_OVERHEAD_BYTES, INITIAL_FRAME_BYTES_MAX,
    REQUESTS_PER_TURN,
};
use crate::session::Session;
use crate::settings::{Address, Settings, Terms};

#[derive(Debug)]
enum Phase {
    Handshake(Box<Handshake>),
    Running(Box<Session>),
    /// The last frame is written. Input is discarded until the earlier of the two times.
    Draining {
        until: Timestamp,
        silent_at: Timestamp,
    },
    Closed,
}

/// Why the frames in the inbox are not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Halt {
    /// There is no complete one.
    NeedsInput,
    /// The first waits for an event.
    NeedsEvent,
    /// The turn is over, or the connection is not ready.
    Deferred,
}

/// The server side of a connection of the stream protocol.
#[derive(Debug)]
pub struct Connection {
    shared: Shared,
    core: ConnectionCore,
    terms: Terms,
    phase: Phase,
    /// Input that is not executed yet.
    inbox: Vec<u8>,
    halt: Halt,
    /// Whether the next frame is a Publish that began before an alarm. It is read on, because its
    /// memory could otherwise keep the alarm on.
    is_admitted: bool,
    /// The requests of this turn.
    n_requests: u32,
}

/// The owner of a [`Context`]'s state.
#[derive(Debug)]
struct Shared {
    client: ClientState,
    consumers: Consumers,
    stats: ChannelStats,
    errors: Arc<ErrorCounts>,
    logs_from: Timestamp,
}

impl Shared {
    fn context<'a, B>(
        &'a mut self,
        now: Timestamp,
        broker: &'a mut B,
        out: &'a mut Output,
    ) -> Context<'a, B> {
        let Self { client, consumers, stats, errors, logs_from } = self;
        Context { client, consumers, stats, errors, logs_from, broker, out, now }
    }
}

impl Connection {
    /// Sets the listener's settings and the address to advertise, before any input.
    pub fn configure(&mut self, settings: Arc<Settings>, address: Address) {
        self.shared.errors = Arc::clone(&settings.errors);
        self.terms.settings = settings;
        self.terms.address = address;
    }

    fn session(&self) -> Option<&Session> {
        if let Phase::Running(session) = &self.phase { Some(session) } else { None }
    }

    /// Returns whether the next frame can be attempted, given room in the output.
    fn is_ready(&self) -> bool {
        match &self.phase {
            _ if self.halt == Halt::NeedsEvent => false,
            Phase::Handshake(_) => true,
            Phase::Running(session) => {
                !session.is_changing()
                    && !self.core.alarm.is_blocked()
                    && !self.shared.client.has_too_many_unconfirmed()
            }
            Phase::Draining { .. } | Phase::Closed => false,
        }
    }

    /// Executes the inbox, followed by `input`, as far as possible and keeps the rest.
    fn process<B: Broker>(
        &mut self,
        mut input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.shared.client.budget.begin_turn();
        self.n_requests = 0;
        let mut inbox = std::mem::take(&mut self.inbox);
        if !inbox.is_empty() {
            // Only the frame that has begun is copied, and the others are executed in place.
            let len = announced_len(&inbox).filter(|len| *len > inbox.len());
            let n_copied = len.map_or(input.len(), |len| input.len().min(len - inbox.len()));
            assembly::append(&mut inbox, &input[..n_copied], len.unwrap_or(0));
            input = &input[n_copied..];
            let n_used = self.execute(&inbox, now, broker, out);
            if n_used > 0 {
                // A small rest must not keep a large buffer.
                inbox = inbox[n_used..].to_vec();
            }
        }
        if inbox.is_empty() {
            input = &input[self.execute(input, now, broker, out)..];
        }
        if let Phase::Running(session) = &mut self.phase {
            session.publishers.intake.end_turn();
        }
        if matches!(self.phase, Phase::Handshake(_) | Phase::Running(_)) {
            inbox.extend_from_slice(input);
            self.inbox = inbox;
        }
    }

    /// Returns the number of bytes that were executed.
    fn execute<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        if self.halt == Halt::NeedsEvent {
            return 0;
        }
        let mut rest = input;
        self.halt = loop {
            if rest.is_empty() {
                break Halt::NeedsInput;
            }
            let has_budget =
                self.shared.client.budget.remaining() > 0 && self.n_requests < REQUESTS_PER_TURN;
            if !self.is_ready() || !has_budget || out.has_too_many_responses() {
                break Halt::Deferred;
            }
            match self.execute_next(&mut rest, now, broker, out) {
                Ok(None) => {}
                Ok(Some(halt)) => break halt,
                Err(ending) => {
                    self.close(ending, now, broker, out);
                    break Halt::NeedsInput;
                }
            }
        };
        input.len() - rest.len()
    }

    /// Executes the frame that starts `rest` and removes it, or returns why it cannot.
    fn execute_next<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> Result<Option<Halt>, Ending> {
        let Some(len) = announced_len(rest) else { return Ok(Some(Halt::NeedsInput)) };
        let (size, max) = ((len - SIZE_BYTES) as u64, self.frame_bytes_max());
        if size > max {
            let reason = format!("frame too large: {size} bytes, and the limit is {max}");
            return Err(self.shared.context(now, broker, out).close(Code::FrameTooLarge, &reason));
        }
        if !self.is_admitted
            && announced_key(rest) == Some(key::PUBLISH)
            && self.session().is_some()
        {
            if self.core.alarm.on_publish().is_some() {
                if let Phase::Running(session) = &mut self.phase {
                    session.publishers.intake.stop_waiting();
                }
                return Ok(Some(Halt::Deferred));
            }
            self.is_admitted = true;
        }
        let Some(frame) = rest.get(..len) else { return Ok(Some(Halt::NeedsInput)) };
        self.is_admitted = false;
        let mut cx = self.shared.context(now, broker, out);
        let command = Command::parse(frame).map_err(|error| match error {
            ParseError::Malformed { key } => Ending::malformed(key),
            ParseError::Unknown { key, version } => {
                let reason = format!("unknown frame with key {key} and version {version}");
                cx.close(Code::UnknownFrame, &reason)
            }
        })?;
        self.n_requests += u32::from(matches!(command, Command::Request(..)));
        let progress = match (command, &mut self.phase) {
            (Command::Heartbeat, _) => Progress::Done,
            (Command::Request(id, Request::Close { code, reason }), _) => {
                cx.respond(id, Code::Ok);
                return Err(Ending::new(ConnectionEnd::ByClient { code, text: reason.to_owned() }));
            }
            (command, Phase::Running(session)) => {
                session.execute(command, &self.terms, self.core.mechanism, &mut cx)?
            }
            (command, Phase::Handshake(handshake)) => {
                let progress =
                    handshake.execute(command, &mut self.terms, &mut self.core, &mut cx)?;
                if handshake.is_done() {
                    self.phase = Phase::Running(Box::new(Session::new(&self.terms)));
                }
                progress
            }
            (_, Phase::Draining { .. } | Phase::Closed) => unreachable!("it is not ready"),
        };
        Ok(match progress {
            Progress::Done => {
                *rest = &rest[len..];
                self.shared.client.counters.frames_received += 1;
                None
            }
            Progress::Waiting => Some(Halt::NeedsEvent),
            Progress::Yielded => Some(Halt::Deferred),
        })
    }

    fn frame_bytes_max(&self) -> u64 {
        let Terms { config, settings, frame_bytes_max, .. } = &self.terms;
        match (&self.phase, *frame_bytes_max) {
            (Phase::Handshake(_), _) => {
                let configured = settings.initial_frame_bytes_max.or(config.initial_frame_max);
                configured.unwrap_or(INITIAL_FRAME_BYTES_MAX).into()
            }
            (_, 0) => config.max_message_size + FRAME_OVERHEAD_BYTES,
            (_, negotiated) => negotiated.into(),
        }
    }

    /// Ends the session, and discards input until the client has had time to read the last frame.
    fn close<B: Broker>(
        &mut self,
        ending: Ending,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let is_by_client = matches!(*ending.0, ConnectionEnd::ByClient { .. });
        self.close_at_once(ending, now, broker, out);
        if !is_by_client {
            let (until, silent_at) = (now.plus(DRAIN_MS_MAX), now.plus(DRAIN_SILENCE_MS));
            self.phase = Phase::Draining { until, silent_at };
        }
    }

    /// Ends the session without a Close frame, after which some clients would not reconnect.
    fn close_at_once<B: Broker>(
        &mut self,
        ending: Ending,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        self.core.set_end(*ending.0);
        self.inbox = Vec::new();
        if let Phase::Running(session) = std::mem::replace(&mut self.phase, Phase::Closed) {
            session.close(&mut self.shared.context(now, broker, out));
        }
    }

    fn tick_running(&mut self, now: Timestamp, out: &mut Output) -> Result<(), Ending> {
        self.core.track_backpressure(self.wants_read(), out, now);
        let due =
            self.core.tick(&mut self.shared.client, out, now).map_err(|expiry| match expiry {
                Expiry::Idle => Ending::new(self.core.end()),
                Expiry::Token => {
                    Ending::silently(ReplyCode::CONNECTION_FORCED, "credential expired")
                }
            })?;
        if due.clear_routes
            && let Phase::Running(session) = &mut self.phase
        {
            session.publishers.forget_permissions();
        }
        if due.heartbeat {
            FrameWriter::new(key::HEARTBEAT, out);
            self.core.idle.discount_heartbeat(out.total());
        }
        Ok(())
    }

    fn finish_turn<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &Output) {
        self.shared.client.flush_settles(broker);
        self.core.track_backpressure(self.wants_read(), out, now);
    }
}

impl Protocol for Connection {
    const NAME: &'static str = crate::NAME;

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        static DEFAULTS: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        Self {
            shared: Shared {
                client: ClientState::new(id, peer),
                consumers: Consumers::new(Arc::clone(&config), Role::Application),
                stats: ChannelStats::default(),
                errors: Arc::clone(&DEFAULTS.errors),
                logs_from: now,
            },
            core: ConnectionCore::new(now),
            terms: Terms {
                config,
                settings: Arc::clone(&DEFAULTS),
                address: Address::default(),
                client_properties: Table::new(),
                frame_bytes_max: 0,
            },
            phase: Phase::Handshake(Box::new(Handshake::new(now))),
            inbox: Vec::new(),
            halt: Halt::NeedsInput,
            is_admitted: false,
            n_requests: 0,
        }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.shared.client.counters.bytes_received += input.len() as u64;
        self.core.note_input(now);
        if let Phase::Draining { silent_at, .. } = &mut self.phase {
            *silent_at = now.plus(DRAIN_SILENCE_MS);
        }
        self.process(input, now, broker, out);
        self.finish_turn(now, broker, out);
        input.len()
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        if self.halt == Halt::NeedsEvent {
            self.halt = Halt::Deferred;
        }
        match (event, &mut self.phase) {
            (Event::Alarm(reason), _) => _ = self.core.on_alarm(reason),
            (Event::Close { code, text }, _) => {
                let ErrorReply { code, text } = ErrorReply::new(code, &text);
                self.close_at_once(
                    Ending::new(ConnectionEnd::ByServer { code, text }),
                    now,
                    broker,
                    out,
                );
            }
            (event, Phase::Running(session)) => {
                session.on_event(event, &mut self.shared.context(now, broker, out));
            }
            (Event::Answer { answer, .. }, Phase::Handshake(handshake)) => {
                handshake.on_answer(answer)
            }
            _ => {}
        }
        self.finish_turn(now, broker, out);
    }

    /// The connection has no channel.
    fn put<B: Broker>(&mut self, _: u16, _: &Put<'_>, _: Timestamp, _: &mut B, _: &mut Output) {}

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        if self.has_deferred_input() {
            self.process(&[], now, broker, out);
        }
        let result = match self.phase {
            Phase::Running(_) => self.tick_running(now, out),
            _ if self.next_deadline().is_none_or(|at| now < at) => Ok(()),
            _ => Err(Ending::new(ConnectionEnd::HandshakeTimeout)),
        };
        if let Err(ending) = result {
            self.close_at_once(ending, now, broker, out);
        }
        self.finish_turn(now, broker, out);
    }

    /// Each event has already written its confirms.
    fn batch_end(&mut self, _out: &mut Output) {}

    /// No delivery has a timeout.
    fn set_delivery_time(&mut self, _now: Timestamp) {}

    fn refresh_settings(&mut self, topology: &Topology) {
        self.shared.consumers.refresh_settings(topology);
    }

    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        let Phase::Running(session) = &mut self.phase else { return false };
        let Shared { client, stats, .. } = &mut self.shared;
        session.subscriptions.deliver(delivery, client, stats, out)
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.shared.consumers.tap(&self.shared.client, delivery, watchers, broker);
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.shared.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.core.note_closed(&self.shared.client);
        self.close_at_once(Ending::new(self.core.end()), now, broker, &mut Output::new());
        self.shared.client.flush_settles(broker);
    }

    fn wants_read(&self) -> bool {
        matches!(self.phase, Phase::Draining { .. })
            || self.halt == Halt::NeedsInput && self.is_ready()
    }

    fn has_deferred_input(&self) -> bool {
        self.halt == Halt::Deferred && self.is_ready()
    }

    fn has_buffered_input(&self) -> bool {
        self.halt != Halt::NeedsInput && self.session().is_some() && !self.core.alarm.is_blocked()
    }

    fn incomplete_input(&self) -> IncompleteInput {
        // A second reservation could wait for ever for the overdraft that the first one holds.
        if self.session().is_some_and(|session| session.publishers.intake.waits_for_memory()) {
            return IncompleteInput::default();
        }
        let announced = announced_len(&self.inbox).filter(|_| self.halt == Halt::NeedsInput);
        IncompleteInput::one(self.inbox.len(), announced.unwrap_or(0))
    }

    fn set_input_paused(&mut self, paused: bool) {
        // The node's answer includes the connection's own pauses, which may end before the next
        // one.
        self.core.set_input_paused(paused && self.wants_read());
    }

    fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        match &self.phase {
            Phase::Handshake(handshake) => handshake.deadline(&self.terms.config),
            Phase::Running(_) => self.core.next_deadline(&self.shared.client),
            Phase::Draining { until, silent_at } => Some(*until.min(silent_at)),
            Phase::Closed => None,
        }
    }

    fn state(&self) -> ConnectionState {
        match &self.phase {
            Phase::Handshake(handshake) => handshake.state(),
            Phase::Running(_) => self.core.alarm.connection_state(),
            Phase::Draining { .. } => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    fn end(&self) -> ConnectionEnd {
        self.core.end()
    }

    fn counters(&self) -> ConnectionCounters {
        self.shared.client.counters()
    }

    fn container(&self) -> Option<&dyn Container> {
        None
    }

    fn stream_clients(&self) -> StreamClients {
        self.session().map_or_else(StreamClients::default, |session| StreamClients {
            publishers: session.publishers.views(),
            consumers: session.subscriptions.views(),
        })
    }

    fn info(&self) -> ConnectionInfo {
        let properties = self.terms.client_properties.clone();
        ConnectionInfo {
            frame_max: self.terms.frame_bytes_max,
            ..self.core.info(&self.shared.client, self.state(), properties)
        }
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        let Phase::Running(session) = &self.phase else { return Vec::new() };
        let Shared { client, consumers, stats, .. } = &mut self.shared;
        stats.flush();
        vec![ChannelInfo {
            key: client.key(),
            consumers: session.subscriptions.infos(consumers),
            unacked: 0,
            unconfirmed: session.publishers.n_unconfirmed(),
            uncommitted: 0,
            uncommitted_acks: 0,
            prefetch: 0,
            global_prefetch: 0,
            confirm: true,
            transactional: false,
            waiting: session.is_changing(),
            counters: stats.totals,
            flows: stats.info(),
        }]
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        if let Phase::Running(session) = &mut self.phase {
            let mut cx = self.shared.context(now, broker, out);
            for reader in session.subscriptions.readers() {
                visit(reader.subscriber_mut(), &mut cx.for_reader());
            }
        }
        self.finish_turn(now, broker, out);
    }
}
