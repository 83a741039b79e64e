//! Users, with their passwords, tags and limits.

use super::{Grant, PasswordHash};
use crate::error::AuthError;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A user account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The name.
    pub name: Arc<str>,
    /// The password hash. `None` disables password login.
    pub password: Option<PasswordHash>,
    /// The tags, which control access to the management API. Tags grant no AMQP permissions.
    pub tags: Vec<Arc<str>>,
    /// The maximum number of connections in the cluster.
    pub max_connections: Option<u64>,
    /// The maximum number of channels in the cluster.
    pub max_channels: Option<u64>,
    /// Whether this is the OS account that runs the broker. It has all permissions, because it
    /// could change the broker's files anyway. Never stored.
    #[serde(skip)]
    pub operator: bool,
    /// The permissions from a token or an external backend, which replace those stored under the
    /// user's name. Never stored.
    #[serde(skip)]
    pub grant: Option<Arc<Grant>>,
}

/// The user name recorded for the operator's actions.
// rabbitmq: the acting user of its command line tools
pub(crate) const OPERATOR: &str = "rmq-cli";

/// The origin of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// Whether the address is a loopback address.
    pub loopback: bool,
}

impl User {
    /// The name of every token that has no user claim.
    // rabbitmq: the name of a token that has none
    #[doc(hidden)]
    pub const NAMELESS: &str = "unknown";

    /// Returns whether the connections, jobs and records of the user `name` are this user's own.
    /// The tokens of unrelated applications share [`Self::NAMELESS`], so they own nothing.
    #[doc(hidden)]
    #[must_use]
    pub fn owns(&self, name: &str) -> bool {
        let is_token = self.grant.is_some() && self.decisions().is_none();
        *self.name == *name && !(is_token && name == Self::NAMELESS)
    }

    /// Returns the user that stands for the OS account running the broker.
    #[must_use]
    pub fn operator() -> Self {
        let tags = vec!["administrator".into()];
        let name = OPERATOR.into();
        Self {
            name,
            password: None,
            tags,
            max_connections: None,
            max_channels: None,
            operator: true,
            grant: None,
        }
    }

    /// Creates the user of a token login.
    #[must_use]
    pub fn from_token(name: Arc<str>, tags: Vec<Arc<str>>, grant: Grant) -> Self {
        let grant = Some(Arc::new(grant));
        Self {
            name,
            password: None,
            tags,
            max_connections: None,
            max_channels: None,
            operator: false,
            grant,
        }
    }

    /// Returns the expiry time of the user's token on the process clock.
    #[must_use]
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.grant.as_ref()?.deadline()
    }

    /// Returns whether the user has a tag.
    #[must_use]
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| &**own == tag)
    }

    /// Returns whether the user may publish with another user's `user-id`. The operator may.
    // rabbitmq: tag impersonator
    #[must_use]
    pub fn may_impersonate(&self) -> bool {
        self.operator || self.has_tag("impersonator")
    }

    pub(crate) fn check_password(&self, password: &[u8]) -> Result<(), AuthError> {
        match &self.password {
            Some(hash) if hash.verify(password) => Ok(()),
            _ => Err(AuthError::InvalidCredentials),
        }
    }
}
