//! Connection settings, and the listener's information about the peer.

use leveret_codec::{Table, Value};
use leveret_model::auth::{Credentials, LoginProtocol, LoginRequest, User};
use leveret_model::version::PRODUCT_VERSION;
use std::sync::Arc;

/// RabbitMQ's extensions to AMQP 0-9-1. All are supported.
const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// The settings that a connection of any protocol gets when it opens, and keeps through a reload.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ConnectionSettings {
    /// The version in server-properties. Clients parse it to enable features.
    pub product_version: String,
    /// The cluster name in server-properties.
    pub cluster_name: String,
    /// The platform in server-properties.
    pub platform: String,
    /// Entries that extend or override server-properties.
    pub server_properties: Vec<(String, String)>,
    /// The SASL mechanisms offered, in order of preference.
    pub mechanisms: Vec<Mechanism>,
    /// The maximum number of channels per connection; 0 means unlimited.
    pub channel_max: u16,
    /// The maximum frame size in bytes, including the eight bytes of framing; 0 means unlimited.
    pub frame_max: u32,
    /// The maximum frame size in bytes before tuning, which bounds the credentials; `None` uses the
    /// protocol's default.
    pub initial_frame_max: Option<u32>,
    /// The heartbeat interval proposed to clients, in seconds; 0 proposes none.
    pub heartbeat: u16,
    /// The time allowed from connecting to connection.open, in milliseconds.
    pub handshake_timeout_ms: u64,
    /// The time in milliseconds after which a client that neither takes waiting output nor settles
    /// a delivery is disconnected; `None` disables the timeout.
    pub send_timeout_ms: Option<u64>,
    /// The maximum body size in bytes; at most
    /// [`BODY_BYTES_CEILING`](crate::limits::BODY_BYTES_CEILING).
    pub max_message_size: u64,
    /// The maximum number of consumers per channel; `None` means unlimited.
    pub consumer_max_per_channel: Option<u32>,
    /// The consumer prefetch on channels without basic.qos; 0 means unlimited.
    pub default_consumer_prefetch: u16,
    /// The time in milliseconds that a delivery may stay unacknowledged before its channel is
    /// closed; `None` disables the timeout. Applies to quorum queues. A queue of any type can set
    /// its own with `x-consumer-timeout`.
    pub consumer_timeout_ms: Option<u64>,
}

impl ConnectionSettings {
    /// Returns the server properties, from which clients decide which features to use.
    // rabbitmq: connection.start
    #[must_use]
    pub fn advertised_properties(&self) -> Table {
        let mut capabilities = Table::new();
        for name in CAPABILITIES {
            capabilities.insert(name, true);
        }
        let mut table = Table::new();
        table.insert("capabilities", Value::Table(capabilities));
        table.insert("cluster_name", self.cluster_name.as_str());
        table.insert("copyright", "Copyright (c) the leveret authors.");
        table.insert("information", "Licensed under the Apache License 2.0.");
        table.insert("platform", self.platform.as_str());
        table.insert("product", "RabbitMQ");
        table.insert("version", self.product_version.as_str());
        for (key, value) in &self.server_properties {
            table.insert(key.as_str(), value.as_str());
        }
        table
    }
}

impl Default for ConnectionSettings {
    fn default() -> Self {
        Self {
            product_version: PRODUCT_VERSION.to_owned(),
            cluster_name: "leveret".to_owned(),
            platform: format!("Rust, leveret {}", env!("CARGO_PKG_VERSION")),
            server_properties: Vec::new(),
            mechanisms: vec![Mechanism::Plain, Mechanism::AmqPlain],
            channel_max: 2047,
            frame_max: 131_072,
            initial_frame_max: None,
            heartbeat: 60,
            handshake_timeout_ms: 10_000,
            send_timeout_ms: Some(30_000),
            max_message_size: 128 * 1024 * 1024,
            consumer_max_per_channel: None,
            default_consumer_prefetch: 0,
            consumer_timeout_ms: Some(1_800_000),
        }
    }
}

/// A SASL authentication mechanism.
// rabbitmq: authentication
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// `\0user\0password`.
    Plain,
    /// A table with `LOGIN` and `PASSWORD`.
    AmqPlain,
    /// The name in the client's TLS certificate. Offered only to clients that present one.
    External,
}

impl Mechanism {
    /// Returns the mechanism's name on the wire.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::External => "EXTERNAL",
        }
    }

    /// Parses a mechanism's name on the wire.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Plain, Self::AmqPlain, Self::External].into_iter().find(|m| m.name() == name)
    }
}

/// The remote end of a connection.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The address and port, formatted for display.
    pub address: Arc<str>,
    /// Whether the peer is on this machine. Loopback users such as `guest` may connect only from
    /// there.
    pub loopback: bool,
    /// The name in the peer's verified TLS certificate, used by EXTERNAL.
    pub certificate_name: Option<Arc<str>>,
    /// The already authenticated user of a connection from within the process. It is accepted
    /// without a further check.
    pub known: Option<Arc<User>>,
}

impl Peer {
    /// Builds a password login request from this peer.
    #[must_use]
    pub fn log_in<'a>(&'a self, user: &'a str, password: &'a [u8]) -> LoginRequest<'a> {
        LoginRequest {
            protocol: LoginProtocol::Amqp,
            user,
            proof: Credentials::Password(password),
            address: self.address.rsplit_once(':').map_or(&*self.address, |(host, _)| host),
            loopback: self.loopback,
        }
    }
}
