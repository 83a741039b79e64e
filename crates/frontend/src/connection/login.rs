//! [`Login`]: the steps from a client's credentials to an open vhost.
//!
//! The node's authenticator applies the lockout and `loopback_users`, and counts the attempt.

use std::fmt;
use std::sync::Arc;

use leveret_model::auth::{Credentials, LoginClient, LoginError, LoginRequest, LoginResult};
use leveret_model::{BrokerError, ChannelKey, Timestamp, User};

use super::Operations;
use crate::access::Access;
use crate::broker::{Answer, Broker, Call};
use crate::client::ClientState;
use crate::config::Mechanism;
use crate::deferred::Deferred;
use crate::error::ErrorReply;
use crate::info::ConnectionEnd;

/// The user that a client claims to be, with its proof. `Debug` omits the password.
#[derive(Clone, PartialEq, Eq)]
pub struct LoginCredentials {
    user: String,
    /// `None` if the user is verified already.
    password: Option<Vec<u8>>,
}

impl LoginCredentials {
    /// Creates credentials with a password or a token.
    #[must_use]
    pub fn new(user: &str, password: &[u8]) -> Self {
        Self { user: user.to_owned(), password: Some(password.to_vec()) }
    }

    /// Names a user whom a certificate or a signature has proven. No password is checked.
    #[must_use]
    pub fn verified(user: &str) -> Self {
        Self { user: user.to_owned(), password: None }
    }

    /// Returns the user's name.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the mechanism to report for a protocol without SASL.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        if self.password.is_some() { Mechanism::Plain } else { Mechanism::External }
    }
}

impl fmt::Debug for LoginCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginCredentials").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A login in progress. Call [`Self::advance`] once it is created, and then with each answer to
/// [`ClientState::key`]. The connection is not read meanwhile.
#[derive(Debug)]
pub struct Login {
    stage: Stage,
    /// `None` if the client names its vhost later.
    vhost: Option<Arc<str>>,
    checks_access_first: bool,
}

#[derive(Debug)]
enum Stage {
    Authenticating {
        user: String,
        result: Deferred<LoginResult>,
    },
    Authenticated,
    /// The node checks the connection limits.
    Admitting,
    /// The user's access to the vhost is checked, perhaps by an external backend.
    Authorizing(Operations),
    Open,
}

/// The state of a [`Login`] that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginProgress {
    /// It waits for an answer.
    Pending,
    /// The client has a user, and has named no vhost yet; see [`Login::open`].
    Authenticated,
    /// The client has a user and a vhost.
    Open,
}

/// The reason why a [`Login`] has failed. The connection must close.
#[derive(Debug)]
pub enum LoginFailure {
    /// The client is not authenticated.
    Credentials {
        /// The name that the client has given.
        user: String,
        /// The reason for the log. It must not be sent to the client.
        reason: String,
    },
    /// The vhost does not exist, or the user has no access to it.
    Vhost(BrokerError),
    /// The node does not admit the connection, usually because of a limit.
    Admission(BrokerError),
}

impl LoginFailure {
    /// Returns the failure in the terms of the log.
    #[must_use]
    pub fn to_end(&self) -> ConnectionEnd {
        match self {
            Self::Credentials { user, reason } => {
                ConnectionEnd::LoginRefused { user: user.clone(), reason: reason.clone() }
            }
            Self::Vhost(error) | Self::Admission(error) => {
                let ErrorReply { code, text } = error.clone().into();
                ConnectionEnd::ByServer { code, text }
            }
        }
    }
}

impl Login {
    /// Authenticates a client, and then opens its vhost if it has named one. The backends are told
    /// the client's id, if it has one.
    pub fn start<B: Broker>(
        credentials: LoginCredentials,
        vhost: Option<Arc<str>>,
        client: &ClientState,
        broker: &B,
        now: Timestamp,
    ) -> Self {
        let LoginCredentials { user, password } = credentials;
        let proof = password.as_deref().map_or(Credentials::Certificate, Credentials::Password);
        let request = LoginRequest { proof, ..client.peer.log_in(&user, &[]) };
        let result = match (&client.peer.known, client.client_id.clone().zip(vhost.clone())) {
            // A connection from within the process is authenticated already.
            (Some(known), _) if password.is_none() => {
                Box::pin(std::future::ready(Ok(Arc::clone(known))))
            }
            (_, id_and_vhost) => {
                let identified = id_and_vhost.map(|(id, vhost)| LoginClient { id, vhost });
                broker.authenticate(&request, identified, now)
            }
        };
        let result = Deferred::new(result, broker.waker(client.key()));
        Self { stage: Stage::Authenticating { user, result }, vhost, checks_access_first: false }
    }

    /// Opens a vhost for a client that is authenticated.
    #[must_use]
    pub fn open(vhost: Arc<str>) -> Self {
        Self { stage: Stage::Authenticated, vhost: Some(vhost), checks_access_first: false }
    }

    /// Checks access to the vhost before the connection limits. The default is RabbitMQ's order for
    /// AMQP, which decides the error of a client that fails both.
    #[must_use]
    pub fn checking_access_first(self) -> Self {
        Self { checks_access_first: true, ..self }
    }

    /// Returns whether it waits for a backend, which has its own timeout, and not for the node.
    #[must_use]
    pub fn waits_for_backend(&self) -> bool {
        matches!(self.stage, Stage::Authenticating { .. } | Stage::Authorizing(_))
    }

    /// Returns the name that the client has given, while it is unverified or after it is refused.
    #[must_use]
    pub fn claimed_user(&self) -> Option<&str> {
        if let Stage::Authenticating { user, .. } = &self.stage { Some(user) } else { None }
    }

    /// Goes as far as the node and the backends have answered, and sets the user and the vhost of
    /// `client` on the way.
    ///
    /// # Errors
    /// The login has failed, and must not be advanced again.
    pub fn advance<B: Broker>(
        &mut self,
        mut answer: Option<Answer>,
        client: &mut ClientState,
        broker: &mut B,
        now: Timestamp,
    ) -> Result<LoginProgress, LoginFailure> {
        loop {
            let next = match &mut self.stage {
                Stage::Authenticating { user, result } => {
                    let Some(result) = result.poll() else { return Ok(LoginProgress::Pending) };
                    client.set_user(result.map_err(|error| LoginFailure::Credentials {
                        user: user.clone(),
                        reason: error.to_string(),
                    })?);
                    Stage::Authenticated
                }
                Stage::Authenticated => {
                    let Some(vhost) = self.vhost.clone() else {
                        return Ok(LoginProgress::Authenticated);
                    };
                    if broker.topology().vhost(&vhost).is_none() {
                        return Err(LoginFailure::Vhost(BrokerError::VhostNotFound(vhost)));
                    }
                    client.vhost = vhost;
                    if self.checks_access_first { Stage::authorizing() } else { Stage::Admitting }
                }
                Stage::Admitting => {
                    let Some(Answer::Opened(result)) = answer.take() else {
                        return Ok(LoginProgress::Pending);
                    };
                    result.map_err(LoginFailure::Admission)?;
                    if self.checks_access_first { Stage::Open } else { Stage::authorizing() }
                }
                Stage::Authorizing(operations) => {
                    if !operations.poll() {
                        return Ok(LoginProgress::Pending);
                    }
                    let checked = Access::new(client, &broker.topology()).check_vhost();
                    if operations.must_repeat(&checked, client.key(), client, broker, now) {
                        continue;
                    }
                    checked.map_err(LoginFailure::Vhost)?;
                    // The backend may have decided during the authentication.
                    client.end_inquiry(now);
                    if self.checks_access_first { Stage::Admitting } else { Stage::Open }
                }
                Stage::Open => return Ok(LoginProgress::Open),
            };
            if matches!(next, Stage::Admitting) {
                let call =
                    Call::Open { vhost: client.vhost.clone(), user: client.user_name.clone() };
                answer = broker.call(client.key(), call);
            }
            self.stage = next;
        }
    }
}

impl Stage {
    fn authorizing() -> Self {
        Self::Authorizing(Operations::default())
    }
}

/// The replacement of the token with which a client has logged in.
#[derive(Debug)]
pub struct TokenRenewal(Deferred<LoginResult>);

impl TokenRenewal {
    /// Starts verifying a token; `channel` is woken for [`Self::poll`]. Returns `None` for a user
    /// without a token, whose request succeeds without effect.
    // rabbitmq: a password is not replaced
    pub fn start<B: Broker>(
        token: &[u8],
        channel: ChannelKey,
        client: &ClientState,
        broker: &B,
        now: Timestamp,
    ) -> Option<Self> {
        client.user.as_deref().filter(|user| has_token(user))?;
        let result = broker.authenticate(&client.peer.log_in(&client.user_name, token), None, now);
        Some(Self(Deferred::new(result, broker.waker(channel))))
    }

    /// Returns the result once it is known. After a success, each publisher must clear its routes.
    /// The error is `None` for a valid token of another user, or without access to the vhost.
    pub fn poll<B: Broker>(
        &mut self,
        client: &mut ClientState,
        broker: &B,
    ) -> Option<Result<(), Option<LoginError>>> {
        let user = match self.0.poll()? {
            Ok(user) => user,
            Err(error) => return Some(Err(Some(error))),
        };
        let is_valid = has_token(&user)
            && user.name == client.user_name
            && broker.topology().check_vhost(&user, &client.vhost).is_ok();
        if !is_valid {
            return Some(Err(None));
        }
        client.user = Some(user);
        Some(Ok(()))
    }
}

fn has_token(user: &User) -> bool {
    user.grant.is_some() && user.decisions().is_none()
}
