//! The `[stomp]` section.

use super::InvalidKey;
use super::network::Network;
use super::values::{ByteSize, Secret};
use super::{network, values};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The range of both frame sizes. The upper end fits the largest message with its headers.
const FRAME_BYTES: std::ops::RangeInclusive<u64> = 64..=513 * 1024 * 1024;

/// The `[stomp]` section.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Stomp {
    /// Listen addresses without TLS, conventionally port 61613. If the key is unset and the plugin
    /// `rabbitmq_stomp` or `rabbitmq_web_stomp` is enabled, that port opens on all interfaces.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses with TLS, conventionally port 61614. They use the TLS settings of AMQP.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// Whether every connection to these addresses must start with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Addresses or networks that may send that header; other connections are closed. An empty list
    /// trusts every address. Requires `stomp.proxy_protocol`.
    #[serde(deserialize_with = "network::list")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<Network>,
    /// Maximum number of connections to these addresses; further ones are closed. 0 is unlimited.
    pub max_connections: u32,
    /// Virtual host of a client whose `host` header is absent or is a host name.
    pub default_vhost: Arc<str>,
    /// User of a client that gives no login. `auth.loopback_users` applies to it. An empty name
    /// refuses such clients.
    pub default_user: String,
    /// Password of `stomp.default_user`.
    pub default_pass: Secret,
    /// Exchange of `/topic/` destinations.
    pub default_topic_exchange: String,
    /// Whether a client that gives no login is the user that its TLS certificate names.
    pub ssl_cert_login: bool,
    /// Whether a client may leave out CONNECT, and then counts as one that gives no login.
    pub implicit_connect: bool,
    /// Whether a NACK without the header `requeue` requeues its message.
    pub default_nack_requeue: bool,
    /// Whether CONNECTED leaves out the header `server`.
    pub hide_server_info: bool,
    /// Time in milliseconds for the CONNECT frame to arrive, after which the connection is closed.
    pub login_timeout: u64,
    /// Maximum size in bytes of a client's frame; a larger one gets an ERROR and closes the
    /// connection. `amqp.max_message_size` also applies.
    pub max_frame_size: ByteSize,
    /// Maximum size in bytes of a frame before the login.
    pub max_frame_size_unauthenticated: ByteSize,
    /// Maximum size in bytes of a vhost's open transactions on each node; the connection that
    /// exceeds it gets an ERROR and is closed. 0 is unlimited.
    pub max_transaction_bytes: ByteSize,
}

impl Default for Stomp {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            tls_listen: Vec::new(),
            proxy_protocol: false,
            trusted_proxies: Vec::new(),
            max_connections: 0,
            default_vhost: "/".into(),
            default_user: "guest".to_owned(),
            default_pass: Secret("guest".to_owned()),
            default_topic_exchange: "amq.topic".to_owned(),
            ssl_cert_login: false,
            implicit_connect: false,
            default_nack_requeue: true,
            hide_server_info: false,
            login_timeout: 10_000,
            max_frame_size: ByteSize(4 * 1024 * 1024),
            max_frame_size_unauthenticated: ByteSize(64 * 1024),
            max_transaction_bytes: ByteSize(256 * 1024 * 1024),
        }
    }
}

impl Stomp {
    /// Validates the section, unless STOMP listens neither here nor on a WebSocket.
    pub fn validate(&self, is_on_websocket: bool) -> Result<(), InvalidKey> {
        if self.listen.is_empty() && self.tls_listen.is_empty() && !is_on_websocket {
            return Ok(());
        }
        let unusable = |key, reason| Err(InvalidKey { key, reason });
        if !self.trusted_proxies.is_empty() && !self.proxy_protocol {
            return unusable("stomp.trusted_proxies", "requires stomp.proxy_protocol = true");
        }
        if !(1..=255).contains(&self.default_topic_exchange.len()) {
            return unusable("stomp.default_topic_exchange", "must be a name of 1 to 255 bytes");
        }
        if self.login_timeout == 0 {
            return unusable("stomp.login_timeout", "must be a number of milliseconds above 0");
        }
        for (key, size) in [
            ("stomp.max_frame_size", self.max_frame_size),
            ("stomp.max_frame_size_unauthenticated", self.max_frame_size_unauthenticated),
        ] {
            if !FRAME_BYTES.contains(&size.0) {
                return unusable(key, "must be 64 bytes to 513MiB");
            }
        }
        Ok(())
    }
}
