//! The steps from a CONNECT frame to an open vhost: the version, the login, the connection limits
//! and the permission.

use std::sync::Arc;

use leveret_codec::ReplyCode;
use leveret_frontend::{
    Access, Answer, Broker, Call, ClientState, ConnectionEnd, Deferred, ErrorReply, Mechanism, Peer,
};
use leveret_model::auth::{Credentials, LoginRequest, LoginResult};
use leveret_model::{BrokerError, Timestamp};

use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, Version};
use crate::settings::{Login, Settings};

/// The terms on which a connection runs.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) settings: Arc<Settings>,
    pub(crate) is_web: bool,
    pub(crate) version: Version,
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

/// The user that a client claims to be, and its vhost.
pub(crate) struct Claim {
    user: String,
    /// `None` for a certificate.
    password: Option<Vec<u8>>,
    host: Option<Arc<str>>,
}

impl Claim {
    /// Chooses among the frame's login, that of the upgrade request, the certificate and the
    /// default. `connect` is `None` for a client that has left it out.
    pub(crate) fn new(
        connect: Option<Frame<'_>>,
        http_login: Option<Login>,
        peer: &Peer,
        settings: &Settings,
    ) -> Outcome<Self> {
        let text = |name| connect.map_or(Ok(None), |frame| frame.text(name));
        let (login, host) = (text("login")?, text("host")?.map(Arc::from));
        let passcode = connect.and_then(|frame| frame.get("passcode")).map(Vec::from);
        let certificate =
            peer.certificate_name.as_ref().filter(|_| settings.logs_in_by_certificate);
        let default = settings.default_login.as_ref();
        let (user, password) = match (login, http_login, certificate) {
            (None, Some(Login { user, password }), _) => (user, Some(password)),
            (None, None, Some(name)) => (name.to_string(), None),
            (login, ..) => {
                let Some(user) = login.as_deref().or_else(|| Some(&default?.user)) else {
                    return Err(login_refused("", "no login, and stomp.default_user is unset"));
                };
                let own = || default.filter(|it| it.user == user).map(|it| it.password.clone());
                (user.to_owned(), Some(passcode.or_else(own).unwrap_or_default()))
            }
        };
        Ok(Self { user, password, host })
    }

    pub(crate) fn mechanism(&self) -> Mechanism {
        if self.password.is_some() { Mechanism::Plain } else { Mechanism::External }
    }
}

/// A login in progress.
#[derive(Debug)]
pub(crate) struct Handshake {
    user: String,
    vhost: Arc<str>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Authenticating(Deferred<LoginResult>),
    /// The node checks the connection limits.
    Admitting,
    /// An external backend decides on the vhost.
    Authorizing(Deferred<()>),
}

impl Handshake {
    /// Starts the login. [`Self::advance`] must follow, with [`Answer::Noted`].
    pub(crate) fn start<B: Broker>(
        Claim { user, password, host }: Claim,
        settings: &Settings,
        client: &ClientState,
        broker: &B,
        now: Timestamp,
    ) -> Self {
        let proof = password.as_deref().map_or(Credentials::Certificate, Credentials::Password);
        let request = LoginRequest { proof, ..client.peer.log_in(&user, &[]) };
        let result = Deferred::new(broker.authenticate(&request, now), broker.waker(client.key()));
        // spec: clients send the broker's host name unless they are given a vhost
        let is_vhost =
            |host: &Arc<str>| !is_host_name(host) || broker.topology().vhost(host).is_some();
        let vhost = host.filter(is_vhost).unwrap_or_else(|| Arc::clone(&settings.default_vhost));
        Self { user, vhost, stage: Stage::Authenticating(result) }
    }

    /// Continues with an answer to the connection. Returns whether the vhost is open.
    pub(crate) fn advance<B: Broker>(
        &mut self,
        answer: Answer,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) -> Outcome<bool> {
        match (&mut self.stage, answer) {
            (Stage::Authenticating(login), _) => {
                let Some(result) = login.poll() else { return Ok(false) };
                client.set_user(
                    result.map_err(|error| login_refused(&self.user, &error.to_string()))?,
                );
                if broker.topology().vhost(&self.vhost).is_none() {
                    return Err(self.denied(BrokerError::VhostNotFound(self.vhost.clone())));
                }
                (client.vhost, self.stage) = (self.vhost.clone(), Stage::Admitting);
                let call = Call::Open { vhost: self.vhost.clone(), user: client.user_name.clone() };
                let answer = broker.call(client.key(), call);
                return answer.map_or(Ok(false), |it| self.advance(it, client, broker, now));
            }
            (Stage::Admitting, Answer::Opened(result)) => result.map_err(|error| {
                let reply = ErrorReply::from(error);
                bad_connect(format!("Connection refused: {reply}"), reply)
            })?,
            (Stage::Admitting, _) => return Ok(false),
            (Stage::Authorizing(inquiry), _) => {
                if inquiry.poll().is_none() {
                    return Ok(false);
                }
            }
        }
        let permitted = Access::new(client, &broker.topology()).check_vhost();
        if let Err(error) = permitted {
            let inquiry = client.inquire(client.key(), broker).ok_or_else(|| self.denied(error))?;
            self.stage = Stage::Authorizing(inquiry);
            return self.advance(Answer::Noted, client, broker, now);
        }
        client.end_inquiry(now);
        Ok(true)
    }

    fn denied(&self, error: BrokerError) -> Box<Fault> {
        bad_connect(format!("Virtual host '{}' access denied", self.vhost), error.into())
    }
}

/// Returns whether a text could be a host name or an IP address, with or without a port.
fn is_host_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
}

fn bad_connect(detail: String, logged: ErrorReply) -> Box<Fault> {
    let mut fault = Box::<Fault>::from(logged);
    (fault.message, fault.detail) = ("Bad CONNECT".to_owned(), detail);
    fault
}

fn login_refused(user: &str, reason: &str) -> Box<Fault> {
    let refused = ErrorReply::new(ReplyCode::ACCESS_REFUSED, "");
    let mut fault = bad_connect(format!("Access refused for user '{user}'"), refused);
    fault.end =
        Some(ConnectionEnd::LoginRefused { user: user.to_owned(), reason: reason.to_owned() });
    fault
}
