//! The `[web_amqp]`, `[web_mqtt]` and `[web_stomp]` sections: client protocols over WebSocket.

use super::additions::Additions;
use super::tls::{KeyNames, TlsSettings, key_names};
use super::{ByteSize, Config, ConfigError, ListenerTls, Network, network, values};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The listeners of one protocol over WebSocket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WebListener {
    /// Listen addresses without TLS, conventionally port 15674 for STOMP, 15675 for MQTT and 15678
    /// for AMQP 1.0. If the key is unset and the section's plugin is enabled, that port opens on
    /// all interfaces.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses with TLS, conventionally port 15673 for STOMP, 15676 for MQTT and 15677 for
    /// AMQP 1.0.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// TLS settings of this section's `tls_listen`.
    pub tls: ListenerTls,
    /// URL path of the WebSocket; any other gets status 404.
    pub ws_path: String,
    /// Origins of the web pages that may connect, such as `https://app.example.com`; others get
    /// status 403. An empty list allows all. Clients that are not browsers send no origin, and
    /// pass.
    #[serde(deserialize_with = "values::one_or_many")]
    pub allow_origins: Vec<String>,
    /// Whether every connection must start with a PROXY protocol header, before TLS.
    pub proxy_protocol: bool,
    /// Addresses or networks that may send that header; other connections are closed. An empty list
    /// trusts every address. Requires this section's `proxy_protocol`.
    #[serde(deserialize_with = "network::list")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<Network>,
    /// Maximum number of connections to these listeners; further ones are closed. 0 is unlimited.
    pub max_connections: u32,
    /// Maximum size in bytes of a client's WebSocket frame; a larger one closes the connection.
    /// With 0, only the limits of the protocol apply.
    pub max_frame_size: ByteSize,
}

impl Default for WebListener {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            tls_listen: Vec::new(),
            tls: ListenerTls::default(),
            ws_path: "/ws".to_owned(),
            allow_origins: Vec::new(),
            proxy_protocol: false,
            trusted_proxies: Vec::new(),
            max_connections: 0,
            max_frame_size: ByteSize(0),
        }
    }
}

impl WebListener {
    /// Returns whether the section has an address.
    pub(super) fn is_open(&self) -> bool {
        !self.listen.is_empty() || !self.tls_listen.is_empty()
    }
}

/// The `[web_stomp]` section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WebStomp {
    #[serde(flatten)]
    pub listener: WebListener,
    /// Type of the messages that carry frames to clients: `text` or `binary`. A frame that is not
    /// UTF-8 is always sent as `binary`.
    pub ws_frame: MessageType,
    /// Whether the basic authentication of the upgrade request is the login, in place of that of
    /// the CONNECT frame.
    pub use_http_auth: bool,
}

/// The type of a WebSocket message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MessageType {
    #[default]
    Text,
    Binary,
}

/// A protocol that is served over WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebService {
    Stomp,
    Mqtt,
    Amqp,
}

impl WebService {
    pub const ALL: [Self; 3] = [Self::Stomp, Self::Mqtt, Self::Amqp];

    pub fn section(self, additions: &Additions) -> &WebListener {
        match self {
            Self::Stomp => &additions.web_stomp.listener,
            Self::Mqtt => &additions.web_mqtt,
            Self::Amqp => &additions.web_amqp,
        }
    }

    pub fn names(self) -> &'static KeyNames {
        match self {
            Self::Stomp => key_names!("web_stomp", "web_stomp.ssl"),
            Self::Mqtt => key_names!("web_mqtt", "web_mqtt.ssl"),
            Self::Amqp => key_names!("web_amqp", "web_amqp.ssl"),
        }
    }
}

/// Returns the TLS settings of the services that have a TLS listener.
pub fn tls_settings<'a>(
    config: &'a Config,
    additions: &'a Additions,
) -> impl Iterator<Item = TlsSettings<'a>> {
    WebService::ALL.into_iter().filter_map(|service| {
        let WebListener { tls: own, tls_listen, .. } = service.section(additions);
        let settings = TlsSettings { own, shared: &config.tls, names: service.names() };
        (!tls_listen.is_empty()).then_some(settings)
    })
}

/// Validates the sections that have an address.
pub(super) fn validate(config: &Config, additions: &Additions) -> Result<(), ConfigError> {
    let unusable =
        |key, reason: &str| Err(ConfigError::Unusable { key, reason: reason.to_owned() });
    for (service, path_key, proxies_key) in [
        (WebService::Stomp, "web_stomp.ws_path", "web_stomp.trusted_proxies"),
        (WebService::Mqtt, "web_mqtt.ws_path", "web_mqtt.trusted_proxies"),
        (WebService::Amqp, "web_amqp.ws_path", "web_amqp.trusted_proxies"),
    ] {
        let section = service.section(additions);
        if !section.is_open() {
            continue;
        }
        if !section.ws_path.starts_with('/') || section.ws_path.contains(['?', '#', ' ']) {
            return unusable(path_key, "expected a path such as /ws");
        }
        if !section.trusted_proxies.is_empty() && !section.proxy_protocol {
            return unusable(proxies_key, "requires this section's proxy_protocol = true");
        }
    }
    tls_settings(config, additions).try_for_each(TlsSettings::validate)
}
