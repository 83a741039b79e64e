//! Exchanges and bindings.

use crate::{ChannelFlow, ExchangeDefinition, MessageStats, Object, QueueFlow};
use serde::{Deserialize, Serialize};

/// An exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Exchange {
    #[serde(flatten)]
    pub definition: ExchangeDefinition,
    /// The user who declared it.
    pub user_who_performed_action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_stats: Option<MessageStats>,
    /// The open channels that publish to it. Only in a single exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incoming: Option<Vec<ChannelFlow>>,
    /// The queues that those messages reached. Only in a single exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outgoing: Option<Vec<QueueFlow>>,
}

/// Declares an exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ExchangeRequest {
    /// The default is `direct`.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The default is `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,
    /// The default is `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_delete: Option<bool>,
    /// The default is `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub internal: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Object>,
}

/// A binding.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Binding {
    pub source: String,
    /// Absent in the definitions of one vhost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    pub destination: String,
    /// `queue` or `exchange`.
    pub destination_type: String,
    pub routing_key: String,
    pub arguments: Object,
    /// Identifies the binding in a path. Absent in definitions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties_key: Option<String>,
}

/// Creates a binding.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BindingRequest {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routing_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Object>,
}
