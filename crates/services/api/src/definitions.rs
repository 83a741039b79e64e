//! The document that exports and imports the topology.

use crate::{
    Binding, GlobalParameter, Limits, Object, Parameter, Permission, Policy, TopicPermission, User,
    VhostMetadata,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The definitions of a cluster or of one virtual host.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Definitions {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rabbit_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rabbitmq_version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub product_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub product_version: Option<String>,
    /// `cluster` or `single_virtual_host`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rabbitmq_definition_format: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original_cluster_name: Option<String>,
    /// Only for a cluster, as are the next four lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<User>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhosts: Option<Vec<VhostDefinition>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permissions: Option<Vec<Permission>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_permissions: Option<Vec<TopicPermission>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub global_parameters: Option<Vec<GlobalParameter>>,
    /// Only for one vhost, as are the next four fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original_vhost_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<VhostMetadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<Limits>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parameters: Option<Vec<Parameter>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policies: Option<Vec<Policy>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<QueueDefinition>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchanges: Option<Vec<ExchangeDefinition>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bindings: Option<Vec<Binding>>,
}

/// The fields that create a virtual host. Older importers read the description and tags outside
/// `metadata`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct VhostDefinition {
    pub description: String,
    pub tags: Vec<String>,
    pub metadata: VhostMetadata,
    pub limits: Limits,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// The fields that declare a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueDefinition {
    pub name: String,
    /// Absent in the definitions of one vhost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    pub durable: bool,
    pub auto_delete: bool,
    pub arguments: Object,
    #[serde(rename = "type")]
    pub kind: String,
    /// The earlier sets of arguments that a changed queue still accepts, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leveret_former_arguments: Vec<Object>,
}

/// The fields that declare an exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ExchangeDefinition {
    pub name: String,
    /// Absent in the definitions of one vhost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    #[serde(rename = "type")]
    pub kind: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: Object,
}

/// An entry of a definitions document that is not imported.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DefinitionNote {
    /// Whether the entry fails the whole import. Otherwise only the entry is skipped.
    pub is_fatal: bool,
    /// The entry's list, such as `queues`.
    pub section: &'static str,
    /// The entry's name, if it has one.
    pub name: Option<String>,
    /// The line on which the entry starts, from 1.
    pub line: usize,
    /// The reason.
    pub reason: String,
}

impl DefinitionNote {
    /// Creates the note of an entry that is skipped.
    #[doc(hidden)]
    #[must_use]
    pub fn skipped(
        section: &'static str,
        name: Option<String>,
        line: usize,
        reason: String,
    ) -> Self {
        Self { is_fatal: false, section, name, line, reason }
    }
}

impl fmt::Display for DefinitionNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { section, line, reason, .. } = self;
        match &self.name {
            Some(name) => write!(f, "line {line}: '{name}' in {section}: {reason}"),
            None => write!(f, "line {line}: entry in {section}: {reason}"),
        }
    }
}
