//! The steps from the protocol header to the broker's `open`: SASL, the client's limits and the
//! vhost.
// spec: 2.2, 2.4.1 and 5.3

use std::sync::Arc;

use leveret_amqp10::condition::{INVALID_FIELD, NOT_ALLOWED, NOT_IMPLEMENTED};
use leveret_amqp10::{
    FRAME_BYTES_MIN, Frame, FrameKind, MapBuf, Open, ProtocolHeader, Sasl, SaslChallenge,
    SaslMechanisms, SaslOutcome, Symbols, to_table,
};
use leveret_frontend::connection::sasl::ANONYMOUS;
use leveret_frontend::connection::{Login, LoginCredentials, LoginFailure, LoginProgress, sasl};
use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::Role;
use leveret_frontend::{Answer, ConnectionEnd, ConnectionState, Mechanism, Output};

use crate::fault::{Fault, Handled};
use crate::key_login;
use crate::limits::{IDLE_TIMEOUT_MS_MIN, INITIAL_FRAME_MAX};
use crate::shared::{Context, Shared};

/// The name that some Service Bus SDKs use for `ANONYMOUS`.
const TOKEN_FOLLOWS: &str = "MSSBCBS";
const CAPABILITIES: &[&str] = &["LINK_PAIR_V1_0", "ANONYMOUS-RELAY"];
/// A Service Bus sender needs an address. Without the relay, Qpid JMS attaches one for each.
const SERVICE_BUS_CAPABILITIES: &[&str] = &["LINK_PAIR_V1_0"];

/// The step that a handshake waits for.
#[derive(Debug)]
pub(crate) enum Handshake {
    SaslHeader,
    SaslInit,
    /// The client has left out the initial response of its mechanism.
    SaslResponse,
    /// The client has named a user.
    Claimed(LoginCredentials),
    Authenticating(Login),
    AmqpHeader,
    Open,
    Opening(Login),
    Done,
}

/// The way in which a handshake fails.
pub(crate) enum Refusal {
    /// The socket closes once the output is written.
    Now(ConnectionEnd),
    /// The socket closes after a delay, without a frame.
    // rabbitmq: a refused vhost or connection limit
    Silently(ConnectionEnd),
    /// The broker has sent `open`, so that it can send the fault in a `close`.
    Explained(Box<Fault>),
}

impl Handshake {
    /// Returns whether input is needed, and not an answer of the node or a backend.
    pub(crate) fn wants_input(&self) -> bool {
        matches!(
            self,
            Self::SaslHeader | Self::SaslInit | Self::SaslResponse | Self::AmqpHeader | Self::Open
        )
    }

    pub(crate) fn state(&self) -> ConnectionState {
        match self {
            Self::AmqpHeader | Self::Open => ConnectionState::Tuning,
            Self::Opening(_) | Self::Done => ConnectionState::Opening,
            _ => ConnectionState::Starting,
        }
    }

    /// Consumes one header or frame, and returns its size, or 0 if it is incomplete. Unless more
    /// input is wanted afterwards, [`Self::advance`] must follow.
    pub(crate) fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        cx: &mut Context<'_, B>,
    ) -> Result<usize, Refusal> {
        if matches!(self, Self::SaslHeader | Self::AmqpHeader) {
            let Some(header) = input.first_chunk() else { return Ok(0) };
            return self.on_header(*header, cx.shared, cx.out).map(|()| header.len());
        }
        let frame_max = match self {
            Self::Open => cx.shared.frame_max(),
            _ => cx.shared.config.initial_frame_max.unwrap_or(INITIAL_FRAME_MAX),
        };
        let Some((frame, len)) = Frame::split(input, frame_max).map_err(invalid)? else {
            return Ok(0);
        };
        cx.shared.client.counters.frames_received += 1;
        match (&self, frame.kind) {
            (Self::Open, FrameKind::Amqp) if frame.body.is_empty() => {}
            (Self::Open, FrameKind::Amqp) => {
                let (open, _) = Open::decode(frame.body).map_err(invalid)?;
                let vhost = on_open(&open, cx).map_err(|fault| {
                    put_open(cx.shared, cx.out);
                    Refusal::Explained(fault)
                })?;
                *self = if cx.shared.terms.is_login_late {
                    cx.shared.terms.late_vhost = Some(vhost);
                    put_open(cx.shared, cx.out);
                    Self::Done
                } else {
                    Self::Opening(Login::open(vhost))
                };
            }
            (Self::SaslInit | Self::SaslResponse, FrameKind::Sasl) => {
                self.on_sasl(Sasl::decode(frame.body).map_err(invalid)?, cx)?;
            }
            _ => return Err(invalid("a frame has the wrong type")),
        }
        Ok(len)
    }

    fn on_header(
        &mut self,
        header: [u8; 8],
        shared: &mut Shared,
        out: &mut Output,
    ) -> Result<(), Refusal> {
        // The JavaScript SDK of Service Bus skips SASL if it has a token instead of a key.
        if matches!(self, Self::SaslHeader)
            && shared.settings.service_bus.is_some()
            && header == ProtocolHeader::Amqp.bytes()
        {
            shared.terms.is_login_late = true;
            *self = Self::AmqpHeader;
        }
        let is_first = matches!(self, Self::SaslHeader);
        let expected = if is_first { ProtocolHeader::Sasl } else { ProtocolHeader::Amqp }.bytes();
        out.buf().extend_from_slice(&expected);
        if header != expected {
            return Err(match ProtocolHeader::decode(&header) {
                Some(_) if is_first => invalid("AMQP 1.0 requires SASL"),
                _ => Refusal::Now(ConnectionEnd::WrongProtocol),
            });
        }
        if is_first {
            SaslMechanisms { mechanisms: Symbols::new(&mechanisms(shared)) }.put(out.buf());
        }
        *self = if is_first { Self::SaslInit } else { Self::Open };
        Ok(())
    }

    fn on_sasl<B: Broker>(
        &mut self,
        sasl: Sasl<'_>,
        cx: &mut Context<'_, B>,
    ) -> Result<(), Refusal> {
        let shared = &mut *cx.shared;
        let out = &mut *cx.out;
        let response = match (&self, sasl) {
            (Self::SaslInit, Sasl::Init(init)) => {
                let offered = mechanisms(shared).into_iter().find(|it| *it == init.mechanism);
                let unknown = || refuse_login("", "the SASL mechanism is not offered", out);
                shared.core.mechanism = offered.ok_or_else(unknown)?;
                init.initial_response
            }
            (Self::SaslResponse, Sasl::Response(it)) => Some(it.response),
            _ => return Err(invalid("a SASL frame is out of order")),
        };
        let login = match (Mechanism::parse(shared.core.mechanism), response) {
            (None, _) if shared.settings.service_bus.is_some() => {
                shared.terms.is_login_late = true;
                SaslOutcome { code: SaslOutcome::OK, additional_data: None }.put(out.buf());
                *self = Self::AmqpHeader;
                return Ok(());
            }
            (None, _) => shared.settings.anonymous_login.clone(),
            (Some(Mechanism::Plain | Mechanism::AmqPlain), None) => {
                SaslChallenge::default().put(out.buf());
                *self = Self::SaslResponse;
                return Ok(());
            }
            (Some(mechanism), response) => {
                sasl::parse(mechanism, response.unwrap_or_default(), &shared.client.peer)
            }
        };
        let malformed = || refuse_login("", "the SASL response is invalid", out);
        let mut login = login.ok_or_else(malformed)?;
        if Mechanism::parse(shared.core.mechanism) == Some(Mechanism::Plain) {
            login = key_login::screen(&login, response.unwrap_or_default(), cx)
                .map_err(|reason| refuse_login(login.user(), &reason, cx.out))?;
        }
        *self = Self::Claimed(login);
        Ok(())
    }

    /// Runs the steps that need no input, as far as the node and the backends have answered.
    pub(crate) fn advance<B: Broker>(
        &mut self,
        answer: Option<Answer>,
        cx: &mut Context<'_, B>,
    ) -> Result<(), Refusal> {
        let client = &mut cx.shared.client;
        if let Self::Claimed(credentials) = self {
            let login = Login::start(credentials.clone(), None, client, cx.broker, cx.now);
            *self = Self::Authenticating(login);
        }
        let (Self::Authenticating(login) | Self::Opening(login)) = self else { return Ok(()) };
        match login.advance(answer, client, cx.broker, cx.now) {
            Ok(LoginProgress::Pending) => {}
            Ok(LoginProgress::Authenticated) => {
                SaslOutcome { code: SaslOutcome::OK, additional_data: None }.put(cx.out.buf());
                *self = Self::AmqpHeader;
            }
            Ok(LoginProgress::Open) => {
                put_open(cx.shared, cx.out);
                let terms = &mut cx.shared.terms;
                terms
                    .properties_charge
                    .grow_for_properties(&terms.client_properties, &cx.shared.client, &*cx.broker)
                    .map_err(|refusal| Refusal::Explained(refusal.into()))?;
                *self = Self::Done;
            }
            Err(LoginFailure::Credentials { user, reason }) => {
                return Err(refuse_login(&user, &reason, cx.out));
            }
            Err(failure) => return Err(Refusal::Silently(failure.to_end())),
        }
        Ok(())
    }
}

fn mechanisms(shared: &Shared) -> Vec<&'static str> {
    let usable = sasl::offered(&shared.config, &shared.client.peer);
    let usable = usable.filter(|it| shared.settings.offers_external || *it != Mechanism::External);
    let anonymous: &[&str] = match (&shared.settings.service_bus, &shared.settings.anonymous_login)
    {
        (Some(_), _) => &[ANONYMOUS, TOKEN_FOLLOWS],
        (None, Some(_)) => &[ANONYMOUS],
        (None, None) => &[],
    };
    usable.map(Mechanism::name).chain(anonymous.iter().copied()).collect()
}

/// Records the client's terms, and returns its vhost.
fn on_open<B: Broker>(open: &Open<'_>, cx: &mut Context<'_, B>) -> Handled<Arc<str>> {
    if !cx.broker.environment().level.supports_sections() {
        let text = "AMQP 1.0 needs feature level 2: upgrade all nodes, and raise the level with \
                    `leveret cluster feature-level-max 255`";
        return Err(Fault::connection(NOT_IMPLEMENTED, text));
    }
    if open.max_frame_size < FRAME_BYTES_MIN {
        let text = format!("max-frame-size must be at least {FRAME_BYTES_MIN}");
        return Err(Fault::connection(INVALID_FIELD, text));
    }
    let idle_ms = open.idle_time_out.unwrap_or(0);
    if (1..IDLE_TIMEOUT_MS_MIN).contains(&idle_ms) {
        let text = format!("idle-time-out must be 0 or at least {IDLE_TIMEOUT_MS_MIN} ms");
        return Err(Fault::connection(NOT_ALLOWED, text));
    }
    let frame_max = open.max_frame_size.min(cx.shared.frame_max());
    let Shared { terms, settings, consumers, bus, .. } = &mut *cx.shared;
    (terms.frame_max, terms.idle_ms) = (frame_max, idle_ms);
    open.container_id.clone_into(&mut terms.container_id);
    terms.client_properties = to_table(open.properties);
    if leveret_model::link::is_client(&terms.client_properties) {
        consumers.set_role(Role::Link);
    }
    if let Some((_, vhost)) = bus.as_ref().and_then(|bus| bus.tokens.owner()) {
        return Ok(Arc::clone(vhost));
    }
    let named = open.hostname.and_then(|name| name.strip_prefix("vhost:"));
    Ok(named.map_or_else(|| Arc::clone(&settings.default_vhost), Arc::from))
}

fn put_open(shared: &Shared, out: &mut Output) {
    let Shared { config, settings, .. } = shared;
    let properties = MapBuf::new(|map| {
        map.entry("node", &*settings.node_name);
        for (key, value) in config.advertised_properties().iter().filter(|(key, _)| *key != "node")
        {
            if let Some(text) = value.as_str() {
                map.entry(key, text);
            }
        }
    });
    let capabilities = if shared.bus.is_some() { SERVICE_BUS_CAPABILITIES } else { CAPABILITIES };
    let open = Open {
        container_id: &config.cluster_name,
        max_frame_size: shared.frame_max(),
        channel_max: shared.sessions_max() - 1,
        // spec: half of the real timeout
        idle_time_out: Some(u32::from(config.heartbeat) * 500).filter(|ms| *ms > 0),
        offered_capabilities: Symbols::new(capabilities),
        properties: properties.view(),
        ..Open::default()
    };
    open.put(out.buf(), 0);
}

fn invalid(reason: impl std::fmt::Display) -> Refusal {
    Refusal::Now(ConnectionEnd::Handshake(reason.to_string()))
}

fn refuse_login(user: &str, reason: &str, out: &mut Output) -> Refusal {
    SaslOutcome { code: SaslOutcome::AUTH, additional_data: None }.put(out.buf());
    Refusal::Now(ConnectionEnd::LoginRefused { user: user.to_owned(), reason: reason.to_owned() })
}
