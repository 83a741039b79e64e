//! The `[amqp10]` section.

use super::InvalidKey;
use super::values::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name in `amqp.auth_mechanisms` of the login without credentials, which AMQP 0-9-1 lacks.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// The `[amqp10]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Amqp10 {
    /// User of a client that logs in with SASL `ANONYMOUS`, also on the stream protocol.
    /// `auth.loopback_users` applies to it. An empty name refuses such clients, and so does an
    /// `amqp.auth_mechanisms` without `ANONYMOUS`.
    pub anonymous_user: String,
    /// Password of `amqp10.anonymous_user`.
    pub anonymous_pass: Secret,
    /// Maximum number of sessions of a connection; a further one closes the connection.
    /// `amqp.channel_max` also applies.
    pub session_max_per_connection: u16,
    /// Maximum number of links of a session; a further one closes the connection.
    pub link_max_per_session: u32,
    /// Whether clients may use the addresses of RabbitMQ 3.x, such as `/topic/KEY` or a bare queue
    /// name, some of which declare queues.
    pub permit_address_v1: bool,
}

impl Default for Amqp10 {
    fn default() -> Self {
        Self {
            anonymous_user: "guest".to_owned(),
            anonymous_pass: Secret("guest".to_owned()),
            session_max_per_connection: 1024,
            link_max_per_session: 256,
            permit_address_v1: false,
        }
    }
}

impl Amqp10 {
    pub fn validate(&self) -> Result<(), InvalidKey> {
        let key = if self.session_max_per_connection == 0 {
            "amqp10.session_max_per_connection"
        } else if self.link_max_per_session == 0 {
            "amqp10.link_max_per_session"
        } else {
            return Ok(());
        };
        Err(InvalidKey { key, reason: "must be at least 1" })
    }
}
