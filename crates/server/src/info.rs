//! [`ServerInfo`]: the name, data directory and listeners of a running broker.

use std::net::SocketAddr;
use std::path::PathBuf;

/// Information about a running broker, for the banner and for tests.
#[derive(Clone, Debug)]
pub struct ServerInfo {
    /// The node name.
    pub node_name: String,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The name of the default user. Empty if internal users cannot log in.
    pub default_user: String,
    /// Whether the default user is configured as `guest` with the password `guest`.
    pub well_known_password: bool,
    /// Whether the default user may log in only from this machine.
    pub loopback_only: bool,
    /// The options that `leveret ctl` needs to find this broker, with a leading space. Empty for
    /// the default data directory.
    pub ctl_options: String,
    /// The path prefix of the management API.
    pub management_prefix: String,
    /// The URL path of the metrics.
    pub metrics_path: String,
    /// The listeners that [`Protocol`] has a variant for, and their bound addresses.
    pub listeners: Vec<(Protocol, SocketAddr)>,
}

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// AMQP 0-9-1.
    Amqp,
    /// AMQP 0-9-1 over TLS.
    Amqps,
    /// The management API.
    Http,
    /// The management API over TLS.
    Https,
    /// The Prometheus endpoint.
    Prometheus,
    /// The Prometheus endpoint over TLS.
    PrometheusTls,
}

impl Protocol {
    /// Returns the variant with this [name](Self::name). The enum is released, so a newer service
    /// has none.
    pub(crate) fn named(name: &str) -> Option<Self> {
        use Protocol::{Amqp, Amqps, Http, Https, Prometheus, PrometheusTls};
        [Amqp, Amqps, Http, Https, Prometheus, PrometheusTls]
            .into_iter()
            .find(|it| it.name() == name)
    }

    /// Returns whether the listener uses TLS.
    #[must_use]
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Amqps | Self::Https | Self::PrometheusTls)
    }

    /// Returns RabbitMQ's name for the protocol.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp => "amqp",
            Self::Amqps => "amqp/ssl",
            Self::Http => "http",
            Self::Https => "https",
            Self::Prometheus => "http/prometheus",
            Self::PrometheusTls => "https/prometheus",
        }
    }
}

impl ServerInfo {
    /// Returns the first address that serves a protocol.
    #[must_use]
    pub fn address(&self, protocol: Protocol) -> Option<SocketAddr> {
        let mut all = self.listeners.iter().filter(|(served, _)| *served == protocol);
        all.next().map(|(_, address)| *address)
    }
}
