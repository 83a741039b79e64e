//! The `[mqtt]` section.

use super::InvalidKey;
use super::SanType;
use super::network::Network;
use super::values::{ByteSize, Secret};
use super::{network, values};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The largest packet that MQTT can express.
const PACKET_BYTES_MAX: u64 = 268_435_460;

/// MQTT's listeners over TCP, and the settings that also apply over WebSocket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Mqtt {
    /// Listen addresses without TLS, conventionally port 1883. If the key is unset and the plugin
    /// `rabbitmq_mqtt` is enabled, that port opens on all interfaces.
    #[serde(deserialize_with = "values::one_or_many")]
    pub listen: Vec<String>,
    /// Listen addresses with TLS, conventionally port 8883. They use the TLS settings of AMQP.
    #[serde(deserialize_with = "values::one_or_many")]
    pub tls_listen: Vec<String>,
    /// Whether every connection must start with a PROXY protocol header, before TLS.
    pub proxy_protocol: bool,
    /// Addresses or networks that may send that header; other connections are closed. An empty list
    /// trusts every address. Requires `mqtt.proxy_protocol`.
    #[serde(deserialize_with = "network::list")]
    #[schemars(with = "Vec<String>")]
    pub trusted_proxies: Vec<Network>,
    /// Maximum number of connections to these listeners; further ones are closed. 0 is unlimited.
    pub max_connections: u32,
    /// Vhost of the clients whose user name, certificate and port select none.
    pub vhost: Arc<str>,
    /// Topic exchange through which all MQTT messages pass.
    pub exchange: Arc<str>,
    /// Whether a client without credentials logs in as `mqtt.anonymous_user`.
    pub allow_anonymous: bool,
    /// User of the clients without credentials; `auth.loopback_users` applies. If it is empty, they
    /// are refused.
    pub anonymous_user: String,
    /// Password of that user.
    pub anonymous_pass: Secret,
    /// Whether a client without credentials logs in with the name in its certificate.
    pub ssl_cert_login: bool,
    /// Part of a client's certificate that its client id must equal: `none`, `distinguished_name`,
    /// `common_name` or `subject_alternative_name`. Clients without a certificate are not checked.
    pub ssl_cert_client_id_from: ClientIdFrom,
    /// Type of that subject alternative name: `dns`, `ip`, `email`, `uri` or `other_name`.
    pub ssl_cert_login_san_type: SanType,
    /// Its position among the certificate's names of that type, starting at 0.
    pub ssl_cert_login_san_index: usize,
    /// Whether each message gets its publisher's client id as the header `x-opt-mqtt-client-id`,
    /// which replaces a user property of that name.
    pub set_client_id_annotation: bool,
    /// Whether a colon in a user name is an ordinary character instead of the end of a vhost.
    pub ignore_colons_in_username: bool,
    /// Whether a publish or subscription without permission closes the connection.
    pub disconnect_on_unauthorized: bool,
    /// Time in milliseconds within which a new connection must send its CONNECT.
    pub login_timeout: u64,
    /// Maximum number of unacknowledged deliveries per client, unless its Receive Maximum is lower.
    pub prefetch: u16,
    /// Prefixes of the client ids that get one copy of a message for each matching subscription
    /// identifier, as Node-RED needs. Other clients get one copy with all identifiers.
    #[serde(deserialize_with = "values::one_or_many")]
    pub copy_per_subscription_prefixes: Vec<String>,
    /// Number of topic aliases that a client may define.
    pub topic_alias_maximum: u16,
    /// Maximum time in seconds for which a session outlasts its connection; 4294967295 is forever.
    pub max_session_expiry_interval_seconds: u32,
    /// Type of the queues for persistent sessions and shared subscriptions: `classic`, `quorum`, or
    /// `auto`, which is `quorum` in a cluster and `classic` on a standalone broker.
    pub durable_queue_type: DurableQueueType,
    /// Maximum size in bytes of a CONNECT packet.
    pub max_packet_size_unauthenticated: ByteSize,
    /// Maximum size in bytes of any later packet.
    pub max_packet_size_authenticated: ByteSize,
    /// Number of messages that may wait for a slow client with a clean session; beyond it, those
    /// with QoS 0 are dropped. 0 is unlimited.
    pub max_qos0_backlog: u64,
    /// Maximum number of sessions per vhost that are persistent or have shared subscriptions;
    /// further ones are refused. 0 is unlimited.
    pub max_sessions: u64,
    /// Memory in bytes of a vhost's sessions and wills, without their queues, at which further ones
    /// are refused. 0 is unlimited.
    pub max_session_bytes: ByteSize,
    /// Number of bindings in a vhost at which further subscriptions are refused. 0 is unlimited.
    pub max_subscriptions: u64,
    /// Maximum number of retained messages per vhost; further ones are refused. 0 is unlimited.
    pub max_retained_messages: u64,
    /// Maximum size in bytes of a vhost's retained messages, on each node. 0 is unlimited.
    pub max_retained_bytes: ByteSize,
}

/// The type of the queues that outlast an MQTT connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DurableQueueType {
    Auto,
    Classic,
    Quorum,
}

/// The part of a client's certificate that names its client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientIdFrom {
    None,
    DistinguishedName,
    CommonName,
    #[serde(alias = "subject_alt_name")]
    SubjectAlternativeName,
}

impl Default for Mqtt {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            tls_listen: Vec::new(),
            proxy_protocol: false,
            trusted_proxies: Vec::new(),
            max_connections: 0,
            vhost: "/".into(),
            exchange: "amq.topic".into(),
            allow_anonymous: true,
            anonymous_user: "guest".to_owned(),
            anonymous_pass: Secret("guest".to_owned()),
            ssl_cert_login: false,
            ssl_cert_client_id_from: ClientIdFrom::None,
            ssl_cert_login_san_type: SanType::Dns,
            ssl_cert_login_san_index: 0,
            set_client_id_annotation: false,
            ignore_colons_in_username: false,
            disconnect_on_unauthorized: true,
            login_timeout: 10_000,
            prefetch: 128,
            copy_per_subscription_prefixes: vec!["nodered".to_owned()],
            topic_alias_maximum: 16,
            max_session_expiry_interval_seconds: 86_400,
            durable_queue_type: DurableQueueType::Auto,
            max_packet_size_unauthenticated: ByteSize(64 << 10),
            max_packet_size_authenticated: ByteSize(16 << 20),
            max_qos0_backlog: 100_000,
            max_sessions: 100_000,
            max_session_bytes: ByteSize(128 << 20),
            max_subscriptions: 1_000_000,
            max_retained_messages: 100_000,
            max_retained_bytes: ByteSize(128 << 20),
        }
    }
}

impl Mqtt {
    /// Validates the section, apart from the TLS settings that it shares with AMQP.
    pub fn validate(&self) -> Result<(), InvalidKey> {
        let is_size = |size: ByteSize| (1..=PACKET_BYTES_MAX).contains(&size.0);
        let sizes = "expected 1 to 268435460 bytes";
        let proxies = "requires mqtt.proxy_protocol = true";
        for (is_valid, key, reason) in [
            (
                (1..=255).contains(&self.exchange.len()),
                "mqtt.exchange",
                "expected an exchange name",
            ),
            (self.prefetch > 0, "mqtt.prefetch", "expected 1 to 65535"),
            (self.login_timeout > 0, "mqtt.login_timeout", "expected at least 1 ms"),
            (
                is_size(self.max_packet_size_unauthenticated),
                "mqtt.max_packet_size_unauthenticated",
                sizes,
            ),
            (
                is_size(self.max_packet_size_authenticated),
                "mqtt.max_packet_size_authenticated",
                sizes,
            ),
            (
                self.trusted_proxies.is_empty() || self.proxy_protocol,
                "mqtt.trusted_proxies",
                proxies,
            ),
        ] {
            if !is_valid {
                return Err(InvalidKey { key, reason });
            }
        }
        Ok(())
    }
}
