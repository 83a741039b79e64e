//! The settings of a listener and of one connection.

use std::sync::Arc;

use leveret_codec::{Table, Value};
use leveret_frontend::ConnectionSettings;
use leveret_frontend::connection::LoginCredentials;

pub use leveret_settings::stream::Stream as Settings;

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
    /// The login of SASL `ANONYMOUS`, which is not offered without one.
    pub(crate) anonymous_login: Option<LoginCredentials>,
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
