//! The settings of a listener and of one connection.

use std::sync::Arc;

use leveret_codec::{Table, Value};
use leveret_frontend::ConnectionSettings;
use leveret_frontend::connection::LoginCredentials;
use leveret_model::topology::super_streams::PARTITIONS_MAX;

/// The settings that all connections of the stream protocol share.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The largest frame that a client may choose; 0 is unlimited.
    pub frame_bytes_max: u32,
    /// The largest frame before a vhost is open; `None` follows AMQP's setting.
    pub initial_frame_bytes_max: Option<u32>,
    /// The heartbeat interval that is proposed.
    pub heartbeat_s: u16,
    /// The most partitions of a new super stream.
    pub partitions_max: usize,
    /// The largest sub-entry batch after decompression.
    pub batch_bytes_max: u32,
    /// The `platform` properties of the clients that filter again; `*` stands for all clients.
    pub post_filter_platforms: Vec<String>,
    /// The login of SASL `ANONYMOUS`, which is not offered without one.
    pub anonymous_login: Option<LoginCredentials>,
}

/// The defaults of the configuration, but without an anonymous login or post-filters.
impl Default for Settings {
    fn default() -> Self {
        Self {
            frame_bytes_max: 1024 * 1024,
            initial_frame_bytes_max: None,
            heartbeat_s: 60,
            partitions_max: PARTITIONS_MAX,
            batch_bytes_max: 64 * 1024 * 1024,
            post_filter_platforms: Vec::new(),
            anonymous_login: None,
        }
    }
}

/// The address to which a client opens its further connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// A host name or an IP address.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The terms on which a connection runs.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) config: Arc<ConnectionSettings>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) address: Address,
    pub(crate) client_properties: Table,
    /// The negotiated size of a client's frame; 0 is unlimited.
    pub(crate) frame_bytes_max: u32,
}

impl Terms {
    /// Returns whether the client discards the messages that do not match its filter.
    pub(crate) fn has_post_filter(&self) -> bool {
        let platform = self.client_properties.get("platform").and_then(Value::as_str);
        self.settings.post_filter_platforms.iter().any(|listed| {
            listed == "*" || platform.is_some_and(|own| own.eq_ignore_ascii_case(listed))
        })
    }
}
