//! Users, their permissions and their logins.

use crate::{Limits, Words};
use serde::{Deserialize, Serialize};

/// A user of the internal backend.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct User {
    pub name: String,
    /// In base64; empty if the user has no password.
    pub password_hash: String,
    pub hashing_algorithm: String,
    /// Always a list.
    pub tags: Words,
    pub limits: Limits,
}

/// Creates or updates a user. Without `password` and `password_hash`, the user cannot log in with a
/// password.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UserRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// In base64. Excludes `password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
    /// The algorithm of `password_hash`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hashing_algorithm: Option<String>,
    pub tags: Words,
}

/// Deletes users. Those that do not exist are ignored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BulkDeleteRequest {
    pub users: Vec<String>,
}

/// The limits of a user who has any.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UserLimits {
    pub user: String,
    pub value: Limits,
}

/// A user's permissions in a virtual host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Permission {
    pub user: String,
    pub vhost: String,
    #[serde(flatten)]
    pub patterns: PermissionRequest,
}

/// Sets a user's permissions, as regular expressions for the names of queues and exchanges.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PermissionRequest {
    pub configure: String,
    pub write: String,
    pub read: String,
}

/// A user's permissions on a topic exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TopicPermission {
    pub user: String,
    pub vhost: String,
    #[serde(flatten)]
    pub patterns: TopicPermissionRequest,
}

/// Sets a user's permissions on a topic exchange, as regular expressions for routing keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TopicPermissionRequest {
    pub exchange: String,
    pub write: String,
    pub read: String,
}

/// The authenticated user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Identity {
    pub name: String,
    pub tags: Vec<String>,
    pub is_internal_user: bool,
}

/// The fields of the login form.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LoginForm {
    pub username: String,
    pub password: String,
}

/// The result of a login. The broker keeps no session.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Session {
    pub user: Identity,
    pub token: Token,
}

/// The credentials for the `Authorization` header.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Token {
    /// Always `basic`.
    #[serde(rename = "type")]
    pub kind: String,
    pub value: String,
}

/// A password to check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AuthenticateRequest {
    pub name: String,
    pub password: String,
}

/// The hash of a password.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HashedPassword {
    /// In base64.
    pub ok: String,
}

/// The authentication attempts of one protocol.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LoginAttempts {
    pub protocol: String,
    pub auth_attempts: u64,
    pub auth_attempts_failed: u64,
    pub auth_attempts_succeeded: u64,
}
