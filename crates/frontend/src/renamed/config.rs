//! The released [`ConnectionConfig`], and its conversions to and from [`ConnectionSettings`].

use crate::config::{ConnectionSettings, Mechanism};

/// Settings shared by all connections of a listener.
#[derive(Clone, Debug)]
pub struct ConnectionConfig {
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

impl Default for ConnectionConfig {
    fn default() -> Self {
        ConnectionSettings::default().into()
    }
}

impl From<ConnectionSettings> for ConnectionConfig {
    fn from(settings: ConnectionSettings) -> Self {
        Self {
            product_version: settings.product_version,
            cluster_name: settings.cluster_name,
            platform: settings.platform,
            server_properties: settings.server_properties,
            mechanisms: settings.mechanisms,
            channel_max: settings.channel_max,
            frame_max: settings.frame_max,
            initial_frame_max: settings.initial_frame_max,
            heartbeat: settings.heartbeat,
            handshake_timeout_ms: settings.handshake_timeout_ms,
            send_timeout_ms: settings.send_timeout_ms,
            max_message_size: settings.max_message_size,
            consumer_max_per_channel: settings.consumer_max_per_channel,
            default_consumer_prefetch: settings.default_consumer_prefetch,
            consumer_timeout_ms: settings.consumer_timeout_ms,
        }
    }
}

impl From<ConnectionConfig> for ConnectionSettings {
    #[allow(
        clippy::needless_update,
        reason = "a new setting gets its default without an edit here"
    )]
    fn from(config: ConnectionConfig) -> Self {
        Self {
            product_version: config.product_version,
            cluster_name: config.cluster_name,
            platform: config.platform,
            server_properties: config.server_properties,
            mechanisms: config.mechanisms,
            channel_max: config.channel_max,
            frame_max: config.frame_max,
            initial_frame_max: config.initial_frame_max,
            heartbeat: config.heartbeat,
            handshake_timeout_ms: config.handshake_timeout_ms,
            send_timeout_ms: config.send_timeout_ms,
            max_message_size: config.max_message_size,
            consumer_max_per_channel: config.consumer_max_per_channel,
            default_consumer_prefetch: config.default_consumer_prefetch,
            consumer_timeout_ms: config.consumer_timeout_ms,
            ..Self::default()
        }
    }
}
