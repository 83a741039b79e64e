//! The cluster's versions, totals and listeners, its features and its health checks.

use crate::{ChurnRates, MessageStats, NodeAlarm, Object, QueueTotals};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The versions, totals, message rates and listeners of the cluster. A user without the
/// `monitoring` tag gets the totals of their own vhosts and connections.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Overview {
    pub management_version: String,
    pub rates_mode: String,
    pub sample_retention_policies: RetentionPolicies,
    pub exchange_types: Vec<Capability>,
    pub product_version: String,
    pub product_name: String,
    /// The RabbitMQ version that the broker reports to clients.
    pub rabbitmq_version: String,
    pub cluster_name: String,
    pub cluster_tags: Object,
    pub node_tags: Object,
    pub crypto_lib_version: String,
    pub require_definition_json_extension: bool,
    /// A constant, because tools parse a number from it.
    pub erlang_version: String,
    /// The word `leveret` and its version.
    pub erlang_full_version: String,
    pub release_series_support_status: String,
    pub disable_stats: bool,
    pub default_queue_type: String,
    pub is_op_policy_updating_enabled: bool,
    pub enable_queue_totals: bool,
    pub message_stats: MessageStats,
    pub churn_rates: ChurnRates,
    pub queue_totals: QueueTotals,
    pub object_totals: ObjectTotals,
    pub statistics_db_event_queue: u64,
    /// The node that answered. It needs the `monitoring` tag, as do the next two fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listeners: Option<Vec<Listener>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contexts: Option<Vec<WebContext>>,
}

/// The periods in seconds that RabbitMQ's web UI offers for charts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RetentionPolicies {
    pub global: Vec<u64>,
    pub basic: Vec<u64>,
    pub detailed: Vec<u64>,
}

/// An exchange type or an authentication mechanism.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Capability {
    pub name: String,
    pub description: String,
    /// Present for an exchange type that users do not declare.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub internal_purpose: Option<String>,
    pub enabled: bool,
}

/// The number of objects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ObjectTotals {
    pub connections: u64,
    pub channels: u64,
    pub exchanges: u64,
    pub queues: u64,
    /// Needs the `monitoring` tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumers: Option<u64>,
}

/// An address on which a node accepts connections.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Listener {
    pub node: String,
    /// RabbitMQ's name, such as `amqp`, `amqp/ssl` or `http`.
    pub protocol: String,
    pub ip_address: String,
    pub port: u16,
    pub socket_opts: Object,
}

/// An HTTP listener.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct WebContext {
    pub node: String,
    pub description: String,
    pub path: String,
    pub ip: String,
    pub port: String,
    pub cowboy_opts: String,
    pub ssl_opts: Vec<Value>,
}

/// An extension of RabbitMQ's web UI.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Extension {
    pub javascript: String,
}

/// A feature flag of RabbitMQ. All are enabled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FeatureFlag {
    pub name: String,
    pub desc: String,
    pub doc_url: String,
    pub state: String,
    pub stability: String,
    pub require_level: String,
    pub experiment_level: String,
    pub callbacks: Vec<String>,
    pub provided_by: String,
}

/// A feature that RabbitMQ deprecates. All are permitted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DeprecatedFeature {
    pub name: String,
    pub state: String,
    pub desc: String,
    pub deprecation_phase: String,
    pub doc_url: String,
    pub provided_by: String,
}

/// The result of a health check. Each check has only the fields that concern it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HealthCheck {
    /// `ok` or `failed`.
    pub status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alarms: Option<Vec<NodeAlarm>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired: Option<Vec<ExpiringCertificate>>,
    /// The port that has a listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The port, or the list of protocols, that has no listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<Value>,
    /// The ports of all listeners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ports: Option<Vec<u16>>,
    /// The protocols of all listeners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocols: Option<Vec<String>>,
    /// Up to 1,000 of the queues that fail the check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<CriticalQueue>>,
}

/// A listener's certificate that expires within the period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ExpiringCertificate {
    pub node: String,
    pub file: String,
    /// RFC 3339.
    pub certfile_expires_on: String,
}

/// A queue that fails a health check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CriticalQueue {
    pub name: String,
    pub readable_name: String,
    pub virtual_host: String,
    #[serde(rename = "type")]
    pub kind: String,
}
