//! The interface to authentication backends. The server implements it with IO; the core only polls
//! the futures that it returns, and never blocks on them.

use super::{Credentials, LoginRequest, User};
use crate::error::AuthError;
use crate::future::BoxFuture;
use std::sync::Arc;

/// The chain of backends that authenticates logins.
pub trait AuthBackends: Send + Sync {
    /// Authenticates a login. The future must complete within a bounded time. The caller enforces
    /// the limit on failed logins and `loopback_users`.
    fn log_in<'a>(
        &'a self,
        login: &'a LoginRequest<'a>,
        internal: &'a dyn InternalUsers,
    ) -> BoxFuture<'a, LoginResult>;

    /// Like [`Self::log_in`], for backends that also want to know the client.
    #[doc(hidden)]
    fn log_in_client<'a>(
        &'a self,
        login: &'a LoginRequest<'a>,
        _client: Option<&'a LoginClient>,
        internal: &'a dyn InternalUsers,
    ) -> BoxFuture<'a, LoginResult> {
        self.log_in(login, internal)
    }
}

/// What an MQTT client names together with its credentials.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct LoginClient {
    /// The client id.
    pub id: Arc<str>,
    /// The vhost.
    pub vhost: Arc<str>,
}

/// The users that the broker stores.
pub trait InternalUsers: Send + Sync {
    /// Looks up a user.
    fn find(&self, name: &str) -> Option<Arc<User>>;

    /// Returns whether `password` is the user's password.
    fn verify(&self, user: &User, password: &[u8]) -> bool;
}

/// The outcome of a login.
pub type LoginResult = Result<Arc<User>, LoginError>;

/// The reason why a login failed. It is logged but not disclosed to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The login was refused.
    #[error(transparent)]
    Refused(#[from] AuthError),
    /// No backend could check the credentials. This does not count as a failed guess.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// A backend gave no usable response in time. The backend logs the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an authentication backend is unavailable")]
pub struct Unavailable;

impl<'a> LoginRequest<'a> {
    /// Returns the password if it has the form of a JWT: three parts, of which the first is a JSON
    /// object in base64.
    #[must_use]
    pub fn token(&self) -> Option<&'a str> {
        let Credentials::Password(password) = self.proof else { return None };
        let text = str::from_utf8(password).ok()?;
        (text.starts_with("eyJ") && text.matches('.').count() == 2).then_some(text)
    }

    /// Returns the client's IP address, without the brackets of an IPv6 address.
    #[must_use]
    pub fn ip(&self) -> &'a str {
        self.address.trim_matches(['[', ']'])
    }
}
