//! The `[web_amqp]`, `[web_mqtt]` and `[web_stomp]` sections: client protocols over WebSocket.

use super::tls_section::ListenerTls;
use leveret_settings::network::Network;
use leveret_settings::values::ByteSize;
use leveret_settings::{network, values};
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
    /// Value of the header `Strict-Transport-Security` of the upgrade's response. Empty sends none.
    /// In `rabbitmq.conf`: this section's `hsts.policy`.
    pub hsts_policy: String,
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
            hsts_policy: String::new(),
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
