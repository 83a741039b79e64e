//! One connection: its frames, and its phases from the handshake to the close.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use leveret_codec::{ReplyCode, Table};
use leveret_frontend::connection::Expiry;
use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::{Broker, Event};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::objects::properties_bytes;
use leveret_frontend::shell::{Halt, Shell, ShellState, Turn, Wire};
use leveret_frontend::subscriber::{SubscribeContext, Subscriber};
use leveret_frontend::{
    ChannelInfo, ChannelStats, ClientState, ConnectionEnd, ConnectionInfo, ConnectionSettings,
    ConnectionState, assembly,
};
use leveret_model::view::streams::StreamClients;
use leveret_model::{Delivery, Timestamp};

use crate::command::{Command, ParseError, Request};
use crate::context::{Context, Ending, Progress};
use crate::frame::{Code, SIZE_BYTES, announced_key, announced_len, key};
use crate::handshake::Handshake;
use crate::limits::{FRAME_OVERHEAD_BYTES, INITIAL_FRAME_BYTES_MAX, REQUESTS_PER_TURN};
use crate::session::Session;
use crate::settings::{Address, Settings, Terms};

#[derive(Debug)]
enum Phase {
    Handshake(Box<Handshake>),
    Running(Box<Session>),
    Closed,
}

/// The server side of a connection of the stream protocol.
pub type Connection = Shell<Stream>;

/// The part of a [`Connection`] that knows the protocol.
#[derive(Debug)]
pub struct Stream {
    shared: Shared,
    terms: Terms,
    phase: Phase,
    /// Whether the next frame is a Publish that began before an alarm. It is read on, because its
    /// memory could otherwise keep the alarm on.
    is_admitted: bool,
    /// The requests of this turn.
    n_requests: u32,
}

/// The state that a [`Context`] has besides the shell's.
#[derive(Debug)]
struct Shared {
    stats: ChannelStats,
    logs_from: Timestamp,
}

impl Shared {
    #[inline]
    fn context<'a, B>(&'a mut self, turn: &'a mut Turn<'_, B>) -> Context<'a, B> {
        let Self { stats, logs_from } = self;
        let Turn { shell: ShellState { client, core, consumers, .. }, broker, out, now } = turn;
        Context { client, core, consumers, stats, logs_from, broker, out, now: *now }
    }
}

impl Stream {
    /// Sets the listener's settings and the address to advertise, before any input.
    pub fn configure(
        &mut self,
        settings: Arc<Settings>,
        address: Address,
        anonymous_login: Option<LoginCredentials>,
    ) {
        self.terms.settings = settings;
        self.terms.anonymous_login = anonymous_login;
        self.terms.address = address;
    }

    fn session(&self) -> Option<&Session> {
        if let Phase::Running(session) = &self.phase { Some(session) } else { None }
    }

    /// Executes the frame that starts `rest` and removes it, or returns why it cannot.
    fn execute_next<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        turn: &mut Turn<'_, B>,
    ) -> Result<Option<Halt>, Ending> {
        let Some(len) = announced_len(rest) else { return Ok(Some(Halt::NeedsInput)) };
        let size = (len - SIZE_BYTES) as u64;
        let max = self.frame_bytes_max();
        if size > max {
            let reason = format!("frame too large: {size} bytes, and the limit is {max}");
            return Err(self.shared.context(turn).close(Code::FrameTooLarge, &reason));
        }
        if !self.is_admitted
            && announced_key(rest) == Some(key::PUBLISH)
            && self.session().is_some()
        {
            if !turn.shell.admit_publish() {
                if let Phase::Running(session) = &mut self.phase {
                    session.publishers.intake.stop_waiting();
                }
                return Ok(Some(Halt::Deferred));
            }
            self.is_admitted = true;
        }
        let Some(frame) = rest.get(..len) else { return Ok(Some(Halt::NeedsInput)) };
        self.is_admitted = false;
        let mut cx = self.shared.context(turn);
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
                session.execute(command, &self.terms, cx.core.mechanism, &mut cx)?
            }
            (command, Phase::Handshake(handshake)) => {
                let progress = handshake.execute(command, &mut self.terms, &mut cx)?;
                if handshake.is_done() {
                    self.phase = Phase::Running(Box::new(Session::new(&self.terms)));
                }
                progress
            }
            (_, Phase::Closed) => unreachable!("it is not ready"),
        };
        Ok(match progress {
            Progress::Done => {
                *rest = &rest[len..];
                turn.shell.client.counters.frames_received += 1;
                None
            }
            Progress::Waiting => Some(Halt::NeedsEvent),
            Progress::Yielded => Some(Halt::Deferred),
        })
    }

    fn frame_bytes_max(&self) -> u64 {
        let Terms { config, settings, frame_bytes_max, .. } = &self.terms;
        match (&self.phase, *frame_bytes_max) {
            (Phase::Handshake(_), _) => match settings.initial_frame_max.0 {
                0 => config.initial_frame_max.unwrap_or(INITIAL_FRAME_BYTES_MAX).into(),
                bytes => bytes,
            },
            (_, 0) => config.max_message_size + FRAME_OVERHEAD_BYTES,
            (_, negotiated) => negotiated.into(),
        }
    }

    /// Ends the session without a Close frame, after which some clients would not reconnect.
    fn end<B: Broker>(&mut self, ending: Ending, turn: &mut Turn<'_, B>) {
        turn.shell.core.set_end(*ending.0);
        turn.shell.hang_up();
        self.close(turn);
    }
}

impl Wire for Stream {
    const NAME: &'static str = crate::NAME;
    /// The size, the key and the version.
    const HEARTBEAT: &'static [u8] = &[0, 0, 0, 4, 0, key::HEARTBEAT as u8, 0, 1];
    const SHARES_INBOX: bool = false;

    fn new(_client: &ClientState, config: Arc<ConnectionSettings>, now: Timestamp) -> Self {
        static DEFAULTS: LazyLock<Arc<Settings>> = LazyLock::new(Arc::default);
        Self {
            shared: Shared { stats: ChannelStats::default(), logs_from: now },
            terms: Terms {
                config,
                settings: Arc::clone(&DEFAULTS),
                anonymous_login: None,
                address: Address::default(),
                client_properties: Table::new(),
                frame_bytes_max: 0,
            },
            phase: Phase::Handshake(Box::new(Handshake::new(now))),
            is_admitted: false,
            n_requests: 0,
        }
    }

    #[inline]
    fn state(&self) -> ConnectionState {
        match &self.phase {
            Phase::Handshake(handshake) => handshake.state(),
            Phase::Running(_) => ConnectionState::Running,
            Phase::Closed => ConnectionState::Closed,
        }
    }

    #[inline]
    fn is_ready(&self, shell: &ShellState) -> bool {
        match &self.phase {
            Phase::Handshake(_) => true,
            Phase::Running(session) => !session.is_changing() && !shell.is_held_back(),
            Phase::Closed => false,
        }
    }

    /// Copies only the frame that has begun.
    fn assemble<'i>(&self, inbox: &mut Vec<u8>, input: &'i [u8], _halt: Halt) -> &'i [u8] {
        let len = announced_len(inbox).filter(|len| *len > inbox.len());
        let n_copied = len.map_or(input.len(), |len| input.len().min(len - inbox.len()));
        assembly::append(inbox, &input[..n_copied], len.unwrap_or(0));
        &input[n_copied..]
    }

    #[inline]
    fn execute<B: Broker>(
        &mut self,
        rest: &mut &[u8],
        _assembled: Option<&Bytes>,
        turn: &mut Turn<'_, B>,
    ) -> Halt {
        while !rest.is_empty() {
            if !self.is_ready(turn.shell)
                || !turn.has_room()
                || self.n_requests >= REQUESTS_PER_TURN
            {
                return Halt::Deferred;
            }
            match self.execute_next(rest, turn) {
                Ok(None) => {}
                Ok(Some(halt)) => return halt,
                Err(ending) => {
                    let is_by_client = matches!(*ending.0, ConnectionEnd::ByClient { .. });
                    self.end(ending, turn);
                    if !is_by_client {
                        turn.shell.drain(turn.now);
                    }
                    break;
                }
            }
        }
        Halt::NeedsInput
    }

    #[inline]
    fn end_input(&mut self) {
        self.n_requests = 0;
        if let Phase::Running(session) = &mut self.phase {
            session.publishers.intake.end_turn();
        }
    }

    fn has_pending_work(&self, _inbox: &[u8]) -> bool {
        self.session().is_some()
    }

    fn handshake_bytes(&self) -> usize {
        properties_bytes(&self.terms.client_properties)
    }

    fn incomplete_input(&self, inbox: &[u8], halt: Halt) -> IncompleteInput {
        // A second reservation could wait for ever for the overdraft that the first one holds.
        if self.session().is_some_and(|session| session.publishers.intake.waits_for_memory()) {
            return IncompleteInput::default();
        }
        let announced = announced_len(inbox).unwrap_or(0);
        if halt == Halt::NeedsInput {
            return IncompleteInput::one(inbox.len(), announced);
        }
        // Further frames may follow the first, whose size may not have been checked yet.
        IncompleteInput { buffered: inbox.len(), missing: 0, largest: announced.min(inbox.len()) }
    }

    fn event<B: Broker>(&mut self, event: Event, turn: &mut Turn<'_, B>) {
        match (event, &mut self.phase) {
            (Event::Close { code, text }, _) => self.end(Ending::silently(code, &text), turn),
            (event, Phase::Running(session)) => {
                session.on_event(event, &mut self.shared.context(turn));
            }
            (Event::Answer { answer, .. }, Phase::Handshake(handshake)) => {
                handshake.on_answer(answer);
            }
            _ => {}
        }
    }

    #[inline]
    fn deliver(&mut self, delivery: &Delivery, turn: &mut Turn<'_, ()>) -> bool {
        let Phase::Running(session) = &mut self.phase else { return false };
        let stats = &mut self.shared.stats;
        session.subscriptions.deliver(delivery, &mut turn.shell.client, stats, turn.out)
    }

    #[inline]
    fn deadline(&self, _shell: &ShellState) -> Option<Timestamp> {
        let Phase::Handshake(handshake) = &self.phase else { return None };
        handshake.deadline(&self.terms.config)
    }

    fn clear_routes(&mut self) {
        if let Phase::Running(session) = &mut self.phase {
            session.publishers.forget_permissions();
        }
    }

    fn time_out<B: Broker>(&mut self, turn: &mut Turn<'_, B>) {
        self.end(Ending::new(ConnectionEnd::HandshakeTimeout), turn);
    }

    fn expire<B: Broker>(&mut self, expiry: Expiry, turn: &mut Turn<'_, B>) {
        let ending = match expiry {
            Expiry::Idle => Ending::new(turn.shell.core.end()),
            Expiry::Token => Ending::silently(ReplyCode::CONNECTION_FORCED, "credential expired"),
        };
        self.end(ending, turn);
    }

    fn close<B: Broker>(&mut self, turn: &mut Turn<'_, B>) {
        if let Phase::Running(session) = std::mem::replace(&mut self.phase, Phase::Closed) {
            session.close(&mut self.shared.context(turn));
        }
    }

    fn info(&self, shell: &ShellState) -> ConnectionInfo {
        let properties = self.terms.client_properties.clone();
        ConnectionInfo {
            frame_max: self.terms.frame_bytes_max,
            ..shell.core.info(&shell.client, self.state(), properties)
        }
    }

    fn channel_info(&mut self, shell: &ShellState) -> Option<ChannelInfo> {
        let Phase::Running(session) = &self.phase else { return None };
        let stats = &mut self.shared.stats;
        stats.flush();
        Some(ChannelInfo {
            key: shell.client.key(),
            consumers: session.subscriptions.infos(&shell.consumers),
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
        })
    }

    fn stream_clients(&self) -> StreamClients {
        self.session().map_or_else(StreamClients::default, |session| StreamClients {
            publishers: session.publishers.views(),
            consumers: session.subscriptions.views(),
        })
    }

    fn visit_subscribers<B: Broker>(
        &mut self,
        turn: &mut Turn<'_, B>,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        if let Phase::Running(session) = &mut self.phase {
            let mut cx = self.shared.context(turn);
            for reader in session.subscriptions.readers() {
                visit(reader.subscriber_mut(), &mut cx.for_reader());
            }
        }
    }
}
