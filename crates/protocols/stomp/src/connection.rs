//! One STOMP connection: its input, its timers, and its phases from CONNECT to the close.
//!
//! All input is consumed at once. Complete frames are executed in place; the rest is kept here, and
//! the socket is not read while that holds a frame that has to wait.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use leveret_codec::Table;
use leveret_frontend::assembly;
use leveret_frontend::connection::{ConnectionCore, Expiry, IdleTimer, Login, LoginProgress};
use leveret_frontend::contract::{Broker, Event, Protocol, Report};
use leveret_frontend::memory::{IncompleteInput, UNCOUNTED_BYTES_MAX};
use leveret_frontend::subscriber::{Consumers, Role, SubscribeContext, Subscriber};
use leveret_frontend::{
    Answer, ChannelInfo, ClientState, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionSettings, ConnectionState, ErrorReply, Output, Peer, Put, Watchers,
};
use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, Splitter, Version, padding_len};
use crate::handshake::{self, Heartbeats, Terms, negotiate_version};
use crate::limits::{CLOSE_WAIT_MS, DRAIN_MS_MAX, DRAIN_SILENCE_MS};
use crate::responses::Response;
use crate::session::{CHANNEL, Context, StompSession};
use crate::settings::{Settings, Transport};
use crate::writer::{FrameWriter, HEARTBEAT, put_error};

#[derive(Debug)]
enum Phase {
    AwaitingConnect,
    LoggingIn(Box<Login>),
    /// The vhost is open, and the channel is not yet.
    Opening,
    Running,
    /// No further frame is executed. The last response waits for confirms until the given time.
    Closing {
        until: Timestamp,
        has_failed: bool,
    },
    /// An ERROR is written. Input is discarded until the earlier of the two times.
    Draining {
        until: Timestamp,
        silent_at: Timestamp,
    },
    Closed,
}

/// The server side of a STOMP connection.
#[derive(Debug)]
pub struct Connection {
    client: ClientState,
    core: ConnectionCore,
    consumers: Consumers,
    config: Arc<ConnectionSettings>,
    terms: Terms,
    session: StompSession,
    phase: Phase,
    /// Input that is not executed yet.
    inbox: Vec<u8>,
    splitter: Splitter,
    /// Whether execution has stopped for another reason than an incomplete frame.
    is_stalled: bool,
    /// Its credentials are dropped at the login.
    transport: Transport,
    /// Whether the client has sent CONNECT, and so expects CONNECTED.
    has_sent_connect: bool,
    delivery_time: Timestamp,
}

impl Connection {
    /// Sets the listener's settings, before any input.
    pub fn configure(&mut self, settings: Arc<Settings>, transport: Transport) {
        self.terms.settings = settings;
        self.terms.is_web = !matches!(transport, Transport::Tcp);
        self.transport = transport;
    }

    fn split<'a, B>(
        &'a mut self,
        broker: &'a mut B,
        now: Timestamp,
    ) -> (&'a mut StompSession, Context<'a, B>) {
        let Self { client, consumers, config, terms, session, .. } = self;
        (session, Context { client, consumers, config, terms, broker, now, assembled: None })
    }

    /// Returns whether the next operation or frame can be executed, given room in the output.
    fn is_ready(&self) -> bool {
        match self.phase {
            Phase::AwaitingConnect => true,
            Phase::Running => {
                self.session.is_ready()
                    && !self.core.alarm.is_blocked()
                    && !self.client.has_too_many_unconfirmed()
            }
            Phase::Closing { .. } => self.session.is_busy() && self.session.is_ready(),
            Phase::LoggingIn(_) | Phase::Opening | Phase::Draining { .. } | Phase::Closed => false,
        }
    }

    /// Executes the inbox, followed by `input`, as far as possible and keeps the rest.
    fn process<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        let mut inbox = std::mem::take(&mut self.inbox);
        if inbox.is_empty() {
            inbox.extend_from_slice(&input[self.execute(input, None, now, broker, out)..]);
        } else {
            // The input that ends a frame may also begin the next one.
            let announced_len = self.splitter.announced_len();
            assembly::append(&mut inbox, input, announced_len.saturating_add(input.len()));
            // If a frame may be complete, a queue may keep this buffer.
            if inbox.len() >= announced_len && (self.is_stalled || input.contains(&0)) {
                inbox.shrink_to_fit();
            }
            let assembled = Bytes::from(inbox);
            inbox = match self.execute(&assembled, Some(&assembled), now, broker, out) {
                0 => assembled.into(),
                // A small rest must not keep a large buffer.
                n_used => assembled[n_used..].to_vec(),
            };
        }
        // An idle connection keeps no buffer.
        if !inbox.is_empty() && !self.is_ending() {
            self.inbox = inbox;
        }
    }

    /// Returns the number of bytes that were executed. `assembled` owns an `input` in the inbox.
    fn execute<B: Broker>(
        &mut self,
        input: &[u8],
        assembled: Option<&Bytes>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.client.budget.begin_turn();
        let mut rest = input;
        self.is_stalled = true;
        while self.is_stalled
            && self.is_ready()
            && self.client.budget.remaining() > 0
            && !out.has_too_many_responses()
        {
            let result = if self.session.is_busy() {
                let (session, mut cx) = self.split(broker, now);
                session.advance(&mut cx, out)
            } else {
                self.execute_next(&mut rest, assembled, now, broker, out)
            };
            self.check(result, now, broker);
        }
        input.len() - rest.len()
    }

    /// Executes the frame that starts `rest`, and removes it unless it has to wait.
    fn execute_next<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        assembled: Option<&Bytes>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> Outcome {
        *rest = &rest[padding_len(rest)..];
        let (is_open, settings) = (matches!(self.phase, Phase::Running), &self.terms.settings);
        let (version, bytes_max) = if is_open {
            (Some(self.terms.version), settings.frame_bytes_max)
        } else {
            (None, settings.initial_frame_bytes_max)
        };
        // A small frame that began before an alarm is read on. If its client has stalled, its
        // memory could otherwise keep the alarm on for good.
        let begins_send = is_open
            && rest.starts_with(b"SEND")
            && !self.splitter.is_in_body_within(UNCOUNTED_BYTES_MAX)
            && !IncompleteInput::one(rest.len(), 0).is_under_way();
        if begins_send && self.core.alarm.on_publish().is_some() {
            return Ok(());
        }
        let Some((frame, len)) = self.splitter.split(rest, version, bytes_max)? else {
            self.is_stalled = false;
            return Ok(());
        };
        if !is_open && !matches!(frame.command, b"CONNECT" | b"STOMP") {
            if !settings.connects_implicitly {
                return Err(Fault::fatal("Illegal command", "You must log in using CONNECT first"));
            }
            return self.log_in(None, now, broker, out);
        }
        *rest = &rest[len..];
        self.client.counters.frames_received += 1;
        if !is_open {
            return self.connect(frame, now, broker, out);
        }
        if frame.command == b"DISCONNECT" {
            self.core.set_end(ConnectionEnd::ByClient { code: 200, text: "DISCONNECT".to_owned() });
            self.phase = Phase::Closing { until: now.plus(CLOSE_WAIT_MS), has_failed: false };
        }
        let (session, mut cx) = self.split(broker, now);
        cx.assembled = assembled;
        session.handle(frame, &mut cx)
    }

    fn connect<B: Broker>(
        &mut self,
        mut frame: Frame<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> Outcome {
        (self.terms.version, self.has_sent_connect) = (negotiate_version(frame)?, true);
        if self.terms.version == Version::V1_0 {
            frame = frame.in_version(Version::V1_0);
        }
        self.terms.heartbeats = Heartbeats::negotiate(frame)?;
        self.core.idle = IdleTimer::new(self.terms.heartbeats.timeouts(), now);
        self.log_in(Some(frame), now, broker, out)
    }

    fn log_in<B: Broker>(
        &mut self,
        connect: Option<Frame<'_>>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> Outcome {
        let Terms { settings, version, is_web, .. } = &self.terms;
        let transport = std::mem::replace(&mut self.transport, Transport::Tcp);
        let credentials = handshake::credentials(connect, transport, &self.client.peer, settings);
        if let Ok(credentials) = &credentials {
            self.core.mechanism = credentials.mechanism().name();
        }
        broker.report(Report::Identified {
            protocol: if *is_web { version.web_name() } else { version.name() },
            info: &self.info(),
        });
        let vhost = handshake::vhost(connect, settings, &broker.topology())?;
        let login = Login::start(credentials?, Some(vhost), &self.client, broker, now);
        self.phase = Phase::LoggingIn(Box::new(login));
        self.on_own_answer(Answer::Noted, now, broker, out)
    }

    /// Handles an answer to the connection itself, which only the login waits for.
    fn on_own_answer<B: Broker>(
        &mut self,
        answer: Answer,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> Outcome {
        let Phase::LoggingIn(login) = &mut self.phase else { return Ok(()) };
        let progress = login.advance(Some(answer), &mut self.client, broker, now);
        let progress =
            progress.map_err(|failure| handshake::refusal(failure, &self.client.vhost))?;
        if progress == LoginProgress::Open {
            self.terms.session = format!("session-{}", URL_SAFE_NO_PAD.encode(broker.random()));
            self.phase = Phase::Opening;
            let (session, mut cx) = self.split(broker, now);
            session.open(&mut cx, out)?;
            self.run_if_open(now, out);
        }
        Ok(())
    }

    /// Sends CONNECTED once the channel is open.
    fn run_if_open(&mut self, now: Timestamp, out: &mut Output) {
        if !matches!(self.phase, Phase::Opening) || !self.session.is_open() {
            return;
        }
        self.phase = Phase::Running;
        self.core.idle = IdleTimer::new(self.terms.heartbeats.timeouts(), now);
        if !self.has_sent_connect {
            return;
        }
        // spec: CONNECTED has no escapes, like a frame of STOMP 1.0
        let mut frame = FrameWriter::new("CONNECTED", Version::V1_0, out);
        if !self.terms.settings.hides_server {
            frame.name("server").text("RabbitMQ/").text(&self.config.product_version);
        }
        let Heartbeats { send_s, receive_s } = self.terms.heartbeats;
        let [send_ms, receive_ms] = [send_s, receive_s].map(|seconds| u32::from(seconds) * 1000);
        frame.name("session").text(&self.terms.session);
        frame.name("heart-beat").display(format_args!("{send_ms},{receive_ms}"));
        frame.name("version").text(self.terms.version.number());
        frame.finish();
    }

    /// Queues the ERROR for a fault behind the earlier responses, and starts closing if it is
    /// fatal.
    fn check<B: Broker>(&mut self, result: Outcome, now: Timestamp, broker: &mut B) {
        let Err(mut fault) = result else { return };
        if !matches!(self.phase, Phase::Running) {
            fault = fault.into_fatal();
        }
        if let Some(end) = fault.end.take() {
            self.core.set_end(end);
            self.phase = Phase::Closing { until: now.plus(CLOSE_WAIT_MS), has_failed: true };
            let (session, mut cx) = self.split(broker, now);
            session.stop(&mut cx);
        }
        self.session.responses.push(Response::Error(fault));
    }

    /// Sends an ERROR and closes, without waiting for confirms.
    fn abort<B: Broker>(
        &mut self,
        mut fault: Box<Fault>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        if let Some(end) = fault.end.take() {
            self.core.set_end(end);
        }
        put_error(&self.session.responses.abandon(fault), self.terms.version, out);
        self.start_draining(now);
        let (session, mut cx) = self.split(broker, now);
        session.close(&mut cx);
    }

    fn start_draining(&mut self, now: Timestamp) {
        let (until, silent_at) = (now.plus(DRAIN_MS_MAX), now.plus(DRAIN_SILENCE_MS));
        self.phase = Phase::Draining { until, silent_at };
        self.inbox = Vec::new();
    }

    /// Passes the settlements to the node, and then writes the responses that are due.
    fn finish_turn<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        let confirmed = self.session.collect_confirms(&mut self.client);
        self.check(confirmed, now, broker);
        self.client.flush_settles(broker);
        self.session.write_responses(&self.terms, out);
        if let Phase::Closing { has_failed, .. } = self.phase
            && !self.session.is_busy()
            && self.session.responses.is_empty()
        {
            if has_failed { self.start_draining(now) } else { self.phase = Phase::Closed }
        }
        self.core.track_backpressure(self.wants_read(), out, now);
    }

    fn tick_running<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        let input = self.core.track_backpressure(self.wants_read(), out, now);
        let due = match self.core.tick(&mut self.client, out, now) {
            Ok(due) => due,
            Err(Expiry::Idle) => return self.phase = Phase::Closed,
            Err(Expiry::Token) => {
                return self.abort(ErrorReply::credential_expired().into(), now, broker, out);
            }
        };
        if due.heartbeat {
            out.buf().extend_from_slice(HEARTBEAT);
            self.core.idle.discount_heartbeat(out.total());
        }
        if due.clear_routes {
            self.session.clear_routes();
        }
        let (session, mut cx) = self.split(broker, now);
        let result = session.check_timeouts(input, &mut cx);
        self.check(result, now, broker);
    }

    fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Closing { .. } | Phase::Draining { .. } | Phase::Closed)
    }
}

impl Protocol for Connection {
    const NAME: &'static str = "STOMP";

    fn new(id: ConnectionId, config: Arc<ConnectionSettings>, peer: Peer, now: Timestamp) -> Self {
        static DEFAULTS: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        let (client, settings) = (ClientState::new(id, peer), Arc::clone(&DEFAULTS));
        Self {
            session: StompSession::new(&client),
            client,
            core: ConnectionCore::new(now),
            consumers: Consumers::new(Arc::clone(&config), Role::Application),
            config,
            terms: Terms {
                settings,
                is_web: false,
                version: Version::V1_0,
                heartbeats: Heartbeats::default(),
                session: String::new(),
            },
            phase: Phase::AwaitingConnect,
            inbox: Vec::new(),
            splitter: Splitter::default(),
            is_stalled: false,
            transport: Transport::Tcp,
            has_sent_connect: false,
            delivery_time: now,
        }
    }

    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        self.client.counters.bytes_received += input.len() as u64;
        self.core.note_input(now);
        if let Phase::Draining { silent_at, .. } = &mut self.phase {
            *silent_at = now.plus(DRAIN_SILENCE_MS);
        }
        self.process(input, now, broker, out);
        self.finish_turn(now, broker, out);
        input.len()
    }

    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        let mut result = Ok(());
        match event {
            _ if matches!(self.phase, Phase::Draining { .. } | Phase::Closed) => return,
            Event::Settled(confirm) => self.session.on_confirm(&confirm, &mut self.client),
            Event::Answer { channel, answer } if channel.number == CHANNEL => {
                let (session, mut cx) = self.split(broker, now);
                result = session.on_answer(answer, &mut cx, out);
                self.run_if_open(now, out);
            }
            Event::Answer { answer, .. } => result = self.on_own_answer(answer, now, broker, out),
            Event::Found { ticket, result: found, .. } => {
                let (session, mut cx) = self.split(broker, now);
                result = session.on_found(ticket, &found, &mut cx);
            }
            Event::Cancelled { consumer, .. } => {
                result = self.session.on_cancelled(consumer, &mut self.consumers);
            }
            Event::Alarm(reason) => _ = self.core.on_alarm(reason),
            Event::Close { code, text } => {
                self.abort(ErrorReply::new(code, &text).into(), now, broker, out)
            }
            // The connection opens no direct reply-to address, and asks for no other event.
            _ => {}
        }
        self.check(result, now, broker);
        self.finish_turn(now, broker, out);
    }

    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        if channel == CHANNEL && matches!(self.phase, Phase::Running) {
            let (session, mut cx) = self.split(broker, now);
            let result = session.put(put, &mut cx);
            self.check(result, now, broker);
            self.finish_turn(now, broker, out);
        }
    }

    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        if self.has_deferred_input() {
            self.process(&[], now, broker, out);
        }
        match self.phase {
            Phase::Running => self.tick_running(now, broker, out),
            _ if self.next_deadline().is_none_or(|at| now < at) => {}
            Phase::Closing { .. } => {
                let detail = "The connection closes before its messages are confirmed";
                self.abort(Fault::fatal("Confirms timed out", detail), now, broker, out);
            }
            _ => {
                self.core.set_end(ConnectionEnd::HandshakeTimeout);
                self.phase = Phase::Closed;
            }
        }
        self.finish_turn(now, broker, out);
    }

    /// Each method has already written its responses.
    fn batch_end(&mut self, _out: &mut Output) {}

    fn set_delivery_time(&mut self, now: Timestamp) {
        self.delivery_time = now;
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        self.consumers.refresh_settings(topology);
    }

    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        let (mut no_broker, now) = ((), self.delivery_time);
        let is_running = matches!(self.phase, Phase::Running);
        let (session, mut cx) = self.split(&mut no_broker, now);
        is_running && session.deliver(delivery, &mut cx, out)
    }

    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        self.consumers.tap(&self.client, delivery, watchers, broker);
    }

    fn is_traced(&self, topology: &Topology) -> bool {
        self.client.is_traced(topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        self.core.note_closed(&self.client);
        self.phase = Phase::Closed;
        let (session, mut cx) = self.split(broker, now);
        session.close(&mut cx);
        self.client.flush_settles(broker);
    }

    fn wants_read(&self) -> bool {
        matches!(self.phase, Phase::Draining { .. }) || !self.is_stalled && self.is_ready()
    }

    fn has_deferred_input(&self) -> bool {
        self.is_stalled && self.is_ready()
    }

    fn has_buffered_input(&self) -> bool {
        let has_frames = !self.inbox.is_empty() || self.session.is_busy();
        self.is_stalled && has_frames && !self.is_ending() && !self.core.alarm.is_blocked()
    }

    fn incomplete_input(&self) -> IncompleteInput {
        IncompleteInput::one(self.inbox.len(), self.splitter.announced_len())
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
        match self.phase {
            Phase::AwaitingConnect => {
                Some(self.core.connected_at().plus(self.terms.settings.login_timeout_ms))
            }
            // A backend has its own timeout.
            Phase::LoggingIn(_) | Phase::Opening | Phase::Closed => None,
            Phase::Running => {
                let timers =
                    [self.core.next_deadline(&self.client), self.consumers.next_deadline()];
                timers.into_iter().flatten().min()
            }
            Phase::Closing { until, .. } => Some(until),
            Phase::Draining { until, silent_at } => Some(until.min(silent_at)),
        }
    }

    fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::AwaitingConnect | Phase::LoggingIn(_) => ConnectionState::Starting,
            Phase::Opening => ConnectionState::Opening,
            Phase::Running => self.core.alarm.connection_state(),
            Phase::Closing { .. } | Phase::Draining { .. } => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    fn end(&self) -> ConnectionEnd {
        self.core.end()
    }

    fn counters(&self) -> ConnectionCounters {
        self.client.counters()
    }

    fn container(&self) -> Option<&dyn leveret_frontend::Container> {
        None
    }

    fn info(&self) -> ConnectionInfo {
        let mut client_properties = Table::new();
        client_properties.insert("product", "STOMP client");
        if !self.terms.session.is_empty() {
            client_properties.insert("session_id", self.terms.session.as_str());
        }
        ConnectionInfo {
            channel_max: 1,
            frame_max: u32::try_from(self.terms.settings.frame_bytes_max).unwrap_or(u32::MAX),
            channels: usize::from(self.session.is_open()),
            ..self.core.info(&self.client, self.state(), client_properties)
        }
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        let (session, mut cx) = self.split(broker, now);
        session.visit_subscriber(&mut cx, visit);
        self.finish_turn(now, broker, out);
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        self.session.is_open().then(|| self.session.info(&self.consumers)).into_iter().collect()
    }
}
