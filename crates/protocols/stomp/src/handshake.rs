//! Reads a CONNECT frame: the version, the heart-beats, the credentials and the vhost.

use std::sync::Arc;

use leveret_frontend::connection::{IdleTimeouts, LoginCredentials, LoginFailure};
use leveret_frontend::limits::PAUSED_HEARTBEAT_MS;
use leveret_frontend::{ErrorReply, Peer};
use leveret_model::{BrokerError, Topology};

use crate::Settings;
use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, Version, parse_number};
use crate::limits::MISSED_HEARTBEATS_MAX;
use crate::usage::TransactionUsage;

/// The way in which a client is connected.
#[derive(Clone, Debug)]
pub enum Transport {
    /// TCP, with or without TLS.
    Tcp,
    /// WebSocket, with or without TLS.
    WebSocket,
    /// WebSocket, with the credentials of its upgrade request, if any. CONNECT's are ignored.
    WebSocketWithHttpAuth(Option<LoginCredentials>),
}

/// The terms on which a connection runs.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) settings: Arc<Settings>,
    /// The bytes in the open transactions of all connections.
    pub(crate) transaction_usage: Arc<TransactionUsage>,
    pub(crate) is_web: bool,
    pub(crate) version: Version,
    pub(crate) heartbeats: Heartbeats,
    /// The session's id, which is part of each message id.
    pub(crate) session: String,
}

/// Returns the highest version that a CONNECT frame accepts.
pub(crate) fn negotiate_version(connect: Frame<'_>) -> Outcome<Version> {
    let Some(list) = connect.text("accept-version")? else { return Ok(Version::V1_0) };
    let is_offered = |version: &Version| list.split(',').any(|it| it.trim() == version.number());
    let mismatch = || Fault::fatal("Version mismatch", "Supported versions are 1.0,1.1,1.2");
    Version::ALL.into_iter().rfind(is_offered).ok_or_else(mismatch)
}

/// The negotiated intervals in seconds, of which 0 means none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Heartbeats {
    pub(crate) send_s: u16,
    pub(crate) receive_s: u16,
}

impl Heartbeats {
    // rabbitmq: the client's intervals apply, in whole seconds
    pub(crate) fn negotiate(connect: Frame<'_>) -> Outcome<Self> {
        let interval = |text: &str| match parse_number::<u64>(text.as_bytes())? {
            0 => Some(0),
            ms => Some(u16::try_from(ms / 1000).unwrap_or(u16::MAX).max(1)),
        };
        let text = connect.text("heart-beat")?;
        let pair = text.as_deref().unwrap_or("0,0").split_once(',');
        let Some((receive_s, send_s)) = pair.and_then(|(a, b)| interval(a).zip(interval(b))) else {
            return Err(Fault::invalid_header("heart-beat", "two numbers, such as 10000,10000"));
        };
        Ok(Self { send_s, receive_s })
    }

    pub(crate) fn timeouts(self) -> IdleTimeouts {
        IdleTimeouts {
            heartbeat_s: self.receive_s,
            receive_ms: u32::from(self.receive_s) * 1000 * MISSED_HEARTBEATS_MAX,
            send_ms: u32::from(self.send_s) * 1000 / 2,
            paused_send_ms: PAUSED_HEARTBEAT_MS,
        }
    }
}

/// Chooses among the login of the upgrade request or else the frame, the certificate and the
/// default. `connect` is `None` for a client that has left it out.
pub(crate) fn credentials(
    connect: Option<Frame<'_>>,
    transport: Transport,
    peer: &Peer,
    settings: &Settings,
) -> Outcome<LoginCredentials> {
    let connect = match transport {
        Transport::WebSocketWithHttpAuth(Some(credentials)) => return Ok(credentials),
        // rabbitmq: the frame cannot stand in for a missing header either
        Transport::WebSocketWithHttpAuth(None) => None,
        Transport::Tcp | Transport::WebSocket => connect,
    };
    let login = connect.map_or(Ok(None), |frame| frame.text("login"))?;
    let certificate = if settings.ssl_cert_login { peer.certificate_name.as_ref() } else { None };
    if let (None, Some(name)) = (&login, certificate) {
        return Ok(LoginCredentials::verified(name));
    }
    let has_default = !settings.default_user.is_empty();
    if login.is_none() && !has_default {
        let reason = "no login, and stomp.default_user is unset".to_owned();
        return Err(refusal(LoginFailure::Credentials { user: String::new(), reason }, ""));
    }
    let user = login.as_deref().unwrap_or(&settings.default_user);
    Ok(match connect.and_then(|frame| frame.get("passcode")) {
        None if has_default && user == settings.default_user => {
            LoginCredentials::new(user, settings.default_pass.0.as_bytes())
        }
        passcode => LoginCredentials::new(user, &passcode.unwrap_or_default()),
    })
}

// spec: clients send the broker's host name unless they are given a vhost
pub(crate) fn vhost(
    connect: Option<Frame<'_>>,
    settings: &Settings,
    topology: &Topology,
) -> Outcome<Arc<str>> {
    let host = connect.map_or(Ok(None), |frame| frame.text("host"))?;
    let named = host.filter(|host| !is_host_name(host) || topology.vhost(host).is_some());
    Ok(named.map_or_else(|| Arc::clone(&settings.default_vhost), Arc::from))
}

/// Returns whether a text could be a host name or an IP address, with or without a port.
fn is_host_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
}

/// Returns the ERROR for a failed login. `vhost` is the client's, if it has got so far.
pub(crate) fn refusal(failure: LoginFailure, vhost: &str) -> Box<Fault> {
    let detail = match &failure {
        LoginFailure::Credentials { user, .. } => format!("Access refused for user '{user}'"),
        LoginFailure::Vhost(BrokerError::VhostNotFound(name)) => {
            format!("Virtual host '{name}' access denied")
        }
        LoginFailure::Vhost(_) => format!("Virtual host '{vhost}' access denied"),
        LoginFailure::Admission(error) => {
            format!("Connection refused: {}", ErrorReply::from(error.clone()))
        }
    };
    let mut fault = Fault::refuse("Bad CONNECT", detail);
    fault.end = Some(failure.to_end());
    fault
}
