//! One STOMP connection: its frames, and its phases from CONNECT to the close.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use leveret_codec::Table;
use leveret_frontend::assembly;
use leveret_frontend::connection::{Expiry, IdleTimer, Login, LoginProgress};
use leveret_frontend::contract::{Broker, Event, Report};
use leveret_frontend::memory::{IncompleteInput, UNCOUNTED_BYTES_MAX};
use leveret_frontend::shell::{Halt, Shell, ShellState, Turn, Wire};
use leveret_frontend::subscriber::{Input, SubscribeContext, Subscriber};
use leveret_frontend::{
    Answer, ChannelInfo, ClientState, ConnectionEnd, ConnectionInfo, ConnectionSettings,
    ConnectionState, ErrorReply, Output, Put,
};
use leveret_model::{Delivery, Timestamp};

use crate::Settings;
use crate::context::Context;
use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, Splitter, Version, padding_len};
use crate::handshake::{self, Heartbeats, Terms, Transport, negotiate_version};
use crate::limits::CLOSE_WAIT_MS;
use crate::responses::Response;
use crate::session::{CHANNEL, StompSession};
use crate::usage::TransactionUsage;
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
    Closed,
}

/// The server side of a STOMP connection.
pub type Connection = Shell<Stomp>;

/// The part of a [`Connection`] that knows the protocol.
#[derive(Debug)]
pub struct Stomp {
    config: Arc<ConnectionSettings>,
    terms: Terms,
    session: StompSession,
    phase: Phase,
    splitter: Splitter,
    /// Its credentials are dropped at the login.
    transport: Transport,
    /// Whether the client has sent CONNECT, and so expects CONNECTED.
    has_sent_connect: bool,
}

impl Stomp {
    /// Sets the listener's settings, before any input.
    pub fn configure(
        &mut self,
        settings: Arc<Settings>,
        usage: Arc<TransactionUsage>,
        transport: Transport,
    ) {
        self.terms.settings = settings;
        self.terms.transaction_usage = usage;
        self.terms.is_web = !matches!(transport, Transport::Tcp);
        self.transport = transport;
    }

    #[inline]
    fn split<'a, B>(
        &'a mut self,
        turn: &'a mut Turn<'_, B>,
    ) -> (&'a mut StompSession, Context<'a, B>, &'a mut Output) {
        let Self { config, terms, session, .. } = self;
        let Turn { shell: ShellState { client, consumers, .. }, broker, out, now } = turn;
        (session, Context { client, consumers, config, terms, broker, now: *now }, out)
    }

    /// Executes the frame that starts `rest` and removes it, or returns why it cannot.
    fn execute_next<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        assembled: Option<&Bytes>,
        turn: &mut Turn<'_, B>,
    ) -> Outcome<Option<Halt>> {
        *rest = &rest[padding_len(rest)..];
        let is_open = matches!(self.phase, Phase::Running);
        let settings = &self.terms.settings;
        let (version, bytes_max) = if is_open {
            (Some(self.terms.version), settings.max_frame_size.0 as usize)
        } else {
            (None, settings.max_frame_size_unauthenticated.0 as usize)
        };
        // A frame that began before an alarm is read on if it is small or under way. Its memory
        // could otherwise keep the alarm on for good.
        let is_under_way = IncompleteInput::one(rest.len(), 0).is_under_way();
        let size_max = if is_under_way { usize::MAX } else { UNCOUNTED_BYTES_MAX };
        let begins_send =
            is_open && rest.starts_with(b"SEND") && !self.splitter.is_in_body_within(size_max);
        if begins_send && !turn.shell.admit_publish() {
            return Ok(Some(Halt::Deferred));
        }
        let Some((frame, len)) = self.splitter.split(rest, version, bytes_max)? else {
            return Ok(Some(Halt::NeedsInput));
        };
        if !is_open && !matches!(frame.command, b"CONNECT" | b"STOMP") {
            if !settings.implicit_connect {
                return Err(Fault::fatal("Illegal command", "You must log in using CONNECT first"));
            }
            return self.log_in(None, turn).map(|()| None);
        }
        *rest = &rest[len..];
        turn.shell.client.counters.frames_received += 1;
        if !is_open {
            return self.connect(frame, turn).map(|()| None);
        }
        if frame.command == b"DISCONNECT" {
            turn.shell
                .core
                .set_end(ConnectionEnd::ByClient { code: 200, text: "DISCONNECT".to_owned() });
            self.phase = Phase::Closing { until: turn.now.plus(CLOSE_WAIT_MS), has_failed: false };
        }
        let (session, mut cx, _) = self.split(turn);
        session.handle(frame.within(assembled), &mut cx).map(|()| None)
    }

    fn connect<B: Broker>(&mut self, mut frame: Frame<'_>, turn: &mut Turn<'_, B>) -> Outcome {
        (self.terms.version, self.has_sent_connect) = (negotiate_version(frame)?, true);
        if self.terms.version == Version::V1_0 {
            frame = frame.in_version(Version::V1_0);
        }
        self.terms.heartbeats = Heartbeats::negotiate(frame)?;
        turn.shell.core.idle = IdleTimer::new(self.terms.heartbeats.timeouts(), turn.now);
        self.log_in(Some(frame), turn)
    }

    fn log_in<B: Broker>(&mut self, connect: Option<Frame<'_>>, turn: &mut Turn<'_, B>) -> Outcome {
        let Terms { settings, version, is_web, .. } = &self.terms;
        let transport = std::mem::replace(&mut self.transport, Transport::Tcp);
        let credentials =
            handshake::credentials(connect, transport, &turn.shell.client.peer, settings);
        if let Ok(credentials) = &credentials {
            turn.shell.core.mechanism = credentials.mechanism().name();
        }
        turn.broker.report(Report::Identified {
            protocol: if *is_web { version.web_name() } else { version.name() },
            info: &self.info(turn.shell),
        });
        let vhost = handshake::vhost(connect, settings, &turn.broker.topology())?;
        let login =
            Login::start(credentials?, Some(vhost), &turn.shell.client, turn.broker, turn.now);
        self.phase = Phase::LoggingIn(Box::new(login));
        self.on_own_answer(Answer::Noted, turn)
    }

    /// Handles an answer to the connection itself, which only the login waits for.
    fn on_own_answer<B: Broker>(&mut self, answer: Answer, turn: &mut Turn<'_, B>) -> Outcome {
        let Phase::LoggingIn(login) = &mut self.phase else { return Ok(()) };
        let progress = login.advance(Some(answer), &mut turn.shell.client, turn.broker, turn.now);
        let progress =
            progress.map_err(|failure| handshake::refusal(failure, &turn.shell.client.vhost))?;
        if progress == LoginProgress::Open {
            self.terms.session =
                format!("session-{}", URL_SAFE_NO_PAD.encode(turn.broker.random()));
            self.phase = Phase::Opening;
            let (session, mut cx, out) = self.split(turn);
            session.open(&mut cx, out)?;
            self.run_if_open(turn);
        }
        Ok(())
    }

    /// Sends CONNECTED once the channel is open.
    fn run_if_open<B>(&mut self, turn: &mut Turn<'_, B>) {
        if !matches!(self.phase, Phase::Opening) || !self.session.is_open() {
            return;
        }
        self.phase = Phase::Running;
        turn.shell.core.idle = IdleTimer::new(self.terms.heartbeats.timeouts(), turn.now);
        if !self.has_sent_connect {
            return;
        }
        // spec: CONNECTED has no escapes, like a frame of STOMP 1.0
        let mut frame = FrameWriter::new("CONNECTED", Version::V1_0, turn.out);
        if !self.terms.settings.hide_server_info {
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
    fn check<B: Broker>(&mut self, result: Outcome, turn: &mut Turn<'_, B>) {
        let Err(mut fault) = result else { return };
        if !matches!(self.phase, Phase::Running) {
            fault = fault.into_fatal();
        }
        if let Some(end) = fault.end.take() {
            turn.shell.core.set_end(end);
            self.phase = Phase::Closing { until: turn.now.plus(CLOSE_WAIT_MS), has_failed: true };
            let (session, mut cx, _) = self.split(turn);
            session.stop(&mut cx);
        }
        self.session.responses.push(Response::Error(fault));
    }

    /// Sends an ERROR and closes, without waiting for confirms.
    fn abort<B: Broker>(&mut self, mut fault: Box<Fault>, turn: &mut Turn<'_, B>) {
        if let Some(end) = fault.end.take() {
            turn.shell.core.set_end(end);
        }
        put_error(&self.session.responses.abandon(fault), self.terms.version, turn.out);
        self.close(turn);
        turn.shell.drain(turn.now);
    }
}

impl Wire for Stomp {
    const NAME: &'static str = "STOMP";
    const HEARTBEAT: &'static [u8] = HEARTBEAT;
    const SHARES_INBOX: bool = true;

    fn new(client: &ClientState, config: Arc<ConnectionSettings>, _now: Timestamp) -> Self {
        static DEFAULTS: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        Self {
            session: StompSession::new(client),
            config,
            terms: Terms {
                settings: Arc::clone(&DEFAULTS),
                transaction_usage: Arc::default(),
                is_web: false,
                version: Version::V1_0,
                heartbeats: Heartbeats::default(),
                session: String::new(),
            },
            phase: Phase::AwaitingConnect,
            splitter: Splitter::default(),
            transport: Transport::Tcp,
            has_sent_connect: false,
        }
    }

    #[inline]
    fn state(&self) -> ConnectionState {
        match self.phase {
            Phase::AwaitingConnect | Phase::LoggingIn(_) => ConnectionState::Starting,
            Phase::Opening => ConnectionState::Opening,
            Phase::Running => ConnectionState::Running,
            Phase::Closing { .. } => ConnectionState::Closing,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    #[inline]
    fn is_ready(&self, shell: &ShellState) -> bool {
        match self.phase {
            Phase::AwaitingConnect => true,
            Phase::Running => self.session.is_ready() && !shell.is_held_back(),
            Phase::Closing { .. } => self.session.is_busy() && self.session.is_ready(),
            Phase::LoggingIn(_) | Phase::Opening | Phase::Closed => false,
        }
    }

    fn assemble<'i>(&self, inbox: &mut Vec<u8>, input: &'i [u8], halt: Halt) -> &'i [u8] {
        // The input that ends a frame may also begin the next one.
        let announced_len = self.splitter.announced_len();
        assembly::append(inbox, input, announced_len.saturating_add(input.len()));
        // If a frame may be complete, a queue may keep this buffer.
        if inbox.len() >= announced_len && (halt != Halt::NeedsInput || input.contains(&0)) {
            inbox.shrink_to_fit();
        }
        &[]
    }

    #[inline]
    fn execute<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        assembled: Option<&Bytes>,
        turn: &mut Turn<'_, B>,
    ) -> Halt {
        while self.is_ready(turn.shell) && turn.has_room() {
            let result = if self.session.is_busy() {
                let (session, mut cx, out) = self.split(turn);
                session.advance(&mut cx, out).map(|()| None)
            } else {
                self.execute_next(rest, assembled, turn)
            };
            match result {
                Ok(None) => {}
                Ok(Some(halt)) => return halt,
                Err(fault) => self.check(Err(fault), turn),
            }
        }
        Halt::Deferred
    }

    /// Writes the responses that are due.
    #[inline]
    fn end_turn<B: Broker>(&mut self, turn: &mut Turn<'_, B>) {
        let confirmed = self.session.collect_confirms(&mut turn.shell.client);
        self.check(confirmed, turn);
        self.session.write_responses(&self.terms, turn.out);
        self.session.release_buffers();
        if let Phase::Closing { has_failed, .. } = self.phase
            && !self.session.is_busy()
            && self.session.responses.is_empty()
        {
            self.phase = Phase::Closed;
            if has_failed {
                turn.shell.drain(turn.now);
            }
        }
    }

    fn has_pending_work(&self, inbox: &[u8]) -> bool {
        let is_ending = matches!(self.phase, Phase::Closing { .. } | Phase::Closed);
        !is_ending && (!inbox.is_empty() || self.session.is_busy())
    }

    #[inline]
    fn incomplete_input(&self, inbox: &[u8], _halt: Halt) -> IncompleteInput {
        // The inbox of a halted connection may hold further frames.
        let largest = self.splitter.known_len();
        let missing = largest.saturating_sub(inbox.len());
        IncompleteInput { buffered: inbox.len(), missing, largest }
    }

    #[inline]
    fn held_input_bytes(&self) -> usize {
        self.session.held_send_bytes()
    }

    fn event<B: Broker>(&mut self, event: Event, turn: &mut Turn<'_, B>) {
        let mut result = Ok(());
        match event {
            _ if matches!(self.phase, Phase::Closed) => return,
            Event::Settled(confirm) => self.session.on_confirm(&confirm, &mut turn.shell.client),
            Event::Answer { channel, answer } if channel.number == CHANNEL => {
                let (session, mut cx, out) = self.split(turn);
                result = session.on_answer(answer, &mut cx, out);
                self.run_if_open(turn);
            }
            Event::Answer { answer, .. } => result = self.on_own_answer(answer, turn),
            Event::Found { ticket, result: found, .. } => {
                let (session, mut cx, _) = self.split(turn);
                result = session.on_found(ticket, &found, &mut cx);
            }
            Event::Cancelled { consumer, .. } => {
                result = self.session.on_cancelled(consumer, &mut turn.shell.consumers);
            }
            Event::Close { code, text } => self.abort(ErrorReply::new(code, &text).into(), turn),
            // The connection opens no direct reply-to address, and asks for no other event.
            _ => {}
        }
        self.check(result, turn);
    }

    fn put<B: Broker>(&mut self, channel: u16, put: &Put<'_>, turn: &mut Turn<'_, B>) {
        if channel == CHANNEL && matches!(self.phase, Phase::Running) {
            let (session, mut cx, _) = self.split(turn);
            let result = session.put(put, &mut cx);
            self.check(result, turn);
        }
    }

    #[inline]
    fn deliver(&mut self, delivery: &Delivery, turn: &mut Turn<'_, ()>) -> bool {
        let is_running = matches!(self.phase, Phase::Running);
        let (session, mut cx, out) = self.split(turn);
        is_running && session.deliver(delivery, &mut cx, out)
    }

    #[inline]
    fn deadline(&self, shell: &ShellState) -> Option<Timestamp> {
        match self.phase {
            Phase::AwaitingConnect => {
                Some(shell.core.connected_at().plus(self.terms.settings.login_timeout))
            }
            // A backend has its own timeout.
            Phase::LoggingIn(_) | Phase::Opening | Phase::Closed => None,
            Phase::Running => shell.consumers.next_deadline(),
            Phase::Closing { until, .. } => Some(until),
        }
    }

    fn check_deliveries<B: Broker>(&mut self, input: Input, turn: &mut Turn<'_, B>) {
        let (session, mut cx, _) = self.split(turn);
        let result = session.check_timeouts(input, &mut cx);
        self.check(result, turn);
    }

    fn clear_routes(&mut self) {
        self.session.clear_routes();
    }

    fn time_out<B: Broker>(&mut self, turn: &mut Turn<'_, B>) {
        if matches!(self.phase, Phase::Closing { .. }) {
            let detail = "The connection closes before its messages are confirmed";
            self.abort(Fault::fatal("Confirms timed out", detail), turn);
        } else {
            turn.shell.core.set_end(ConnectionEnd::HandshakeTimeout);
            self.phase = Phase::Closed;
        }
    }

    fn expire<B: Broker>(&mut self, expiry: Expiry, turn: &mut Turn<'_, B>) {
        match expiry {
            Expiry::Idle => self.phase = Phase::Closed,
            Expiry::Token => self.abort(ErrorReply::credential_expired().into(), turn),
        }
    }

    fn close<B: Broker>(&mut self, turn: &mut Turn<'_, B>) {
        self.phase = Phase::Closed;
        let (session, mut cx, _) = self.split(turn);
        session.close(&mut cx);
    }

    fn info(&self, shell: &ShellState) -> ConnectionInfo {
        let mut client_properties = Table::new();
        client_properties.insert("product", "STOMP client");
        if !self.terms.session.is_empty() {
            client_properties.insert("session_id", self.terms.session.as_str());
        }
        ConnectionInfo {
            channel_max: 1,
            frame_max: u32::try_from(self.terms.settings.max_frame_size.0).unwrap_or(u32::MAX),
            channels: usize::from(self.session.is_open()),
            ..shell.core.info(&shell.client, self.state(), client_properties)
        }
    }

    fn channel_info(&mut self, shell: &ShellState) -> Option<ChannelInfo> {
        self.session.is_open().then(|| self.session.info(&shell.consumers))
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        turn: &mut Turn<'_, B>,
        visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        let (session, mut cx, _) = self.split(turn);
        session.visit_subscriber(&mut cx, visit);
    }
}
