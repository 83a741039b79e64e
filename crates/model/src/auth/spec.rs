//! Permissions as a user writes them, before their patterns are compiled.

use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A user's permission patterns in a vhost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionSpec {
    /// The user.
    pub user: Arc<str>,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The names that the user may declare and delete.
    pub configure: Arc<str>,
    /// The names that the user may publish to and bind to.
    pub write: Arc<str>,
    /// The names that the user may consume from and bind from.
    pub read: Arc<str>,
}

/// The topic patterns of a user for one exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPermissionSpec {
    /// The user.
    pub user: Arc<str>,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The exchange.
    pub exchange: Arc<str>,
    /// The routing keys with which the user may publish.
    pub write: Arc<str>,
    /// The binding keys with which the user may bind.
    pub read: Arc<str>,
}
