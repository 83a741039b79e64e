//! The sender of a request: its origin, and its user once that is authenticated.

use leveret_model::auth::User;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// The origin of a request, which the server puts into the request extensions. A request without
/// one is treated as remote.
#[derive(Clone, Copy, Debug)]
pub enum Client {
    /// A network client, which authenticates with a user name and password.
    Network(SocketAddr),
    /// A client of the Unix socket in the data directory. Only the broker's OS account can open
    /// that socket, and it can already modify the directory, so it has full access.
    Trusted,
    /// An authenticated cluster peer, with its node number. The request headers name the user that
    /// it acts for.
    Node(u64),
}

impl Client {
    /// Returns the client's IP address, or an empty string for the Unix socket and for peers.
    #[must_use]
    pub fn address(&self) -> String {
        match self {
            Self::Network(address) => address.ip().to_canonical().to_string(),
            Self::Trusted | Self::Node(_) => String::new(),
        }
    }

    /// Returns whether the client counts as local.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Network(address) => address.ip().to_canonical().is_loopback(),
            Self::Trusted | Self::Node(_) => true,
        }
    }
}

impl std::fmt::Display for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Network(address) => address.fmt(f),
            Self::Node(number) => write!(f, "node {number}"),
            Self::Trusted => f.write_str("local control socket"),
        }
    }
}

/// A slot for the authenticated user, which may differ from the name that the request claims. The
/// audit middleware puts it into the request extensions, and `Caller` fills it.
#[derive(Clone, Default)]
pub(crate) struct AuthenticatedUser(Arc<OnceLock<Arc<User>>>);

impl AuthenticatedUser {
    #[cfg(test)]
    pub(crate) fn of(user: User) -> Self {
        Self(Arc::new(Arc::new(user).into()))
    }

    /// Fills the slot. Only the first call has an effect.
    pub(crate) fn set(&self, user: &Arc<User>) {
        self.0.get_or_init(|| Arc::clone(user));
    }

    pub(crate) fn user(&self) -> Option<&User> {
        self.0.get().map(|user| &**user)
    }
}
