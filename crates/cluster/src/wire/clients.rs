//! The clients of a node that count towards the limits of users and vhosts, from feature level 3
//! on.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::Incarnation;

/// The sender's counts for some users and vhosts. Each replaces the sender's previous one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientReport {
    /// The sender's incarnation, with which its clients end.
    pub incarnation: Incarnation,
    /// Whether the counts that it does not list are 0. Otherwise they are unchanged.
    pub is_complete: bool,
    /// The counts.
    pub counts: Vec<(Account, ClientCount)>,
}

/// The object that a limit belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Account {
    /// A vhost.
    Vhost(Arc<str>),
    /// A user.
    User(Arc<str>),
}

/// The open connections and channels of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCount {
    /// The connections.
    pub n_connections: u64,
    /// The channels; always 0 for a vhost, which has no such limit.
    pub n_channels: u64,
}
