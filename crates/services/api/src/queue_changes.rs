//! Changes of a queue's type and arguments in place.

use crate::Object;
use serde::{Deserialize, Serialize};

/// The query parameters of a change. The body can have them too.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueChangeParameters {
    /// If `true`, report the consequences and change nothing.
    #[serde(default, alias = "dry-run")]
    pub dry_run: bool,
    /// If `true`, make a change that removes messages at once.
    #[serde(default)]
    pub force: bool,
}

/// Changes a queue [in place](queue-changes.md).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueChangeRequest {
    /// A JSON merge patch: `null` removes an argument, and those that are absent stay.
    /// `x-queue-type` is `classic`, `quorum` or `mirrored`.
    pub arguments: Object,
    /// Whether to report the consequences and change nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// Whether the change may remove messages at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force: Option<bool>,
}

/// The consequences of a change of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueChangeReport {
    pub name: String,
    pub vhost: String,
    pub dry_run: bool,
    /// Whether the queue gets other arguments than it had, or would get them.
    pub changed: bool,
    /// The reason why the change is refused.
    pub refusal: Option<String>,
    /// Whether `force` would overcome the refusal.
    pub needs_force: bool,
    /// The type afterwards, or the present one if the patch is invalid.
    #[serde(rename = "type")]
    pub kind: String,
    /// All arguments afterwards, or the present ones if the patch is invalid.
    pub arguments: Object,
    /// The arguments that are removed because the new type lacks them.
    pub dropped_arguments: Vec<String>,
    /// The effective settings that differ, also through policies and defaults.
    pub settings: Vec<ChangedSetting>,
    pub messages: AffectedMessages,
    /// The consumers that the new settings do not suit, at most 1,000.
    pub consumers: Vec<AffectedConsumer>,
    /// For a change of the type in a cluster.
    pub replicas: Option<AffectedReplicas>,
    /// Further consequences, as sentences.
    pub notes: Vec<String>,
}

/// An effective setting before and after a change. `null` means unset.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ChangedSetting {
    /// The name of its policy key, or a similar one.
    pub name: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// The consequences of a change for the messages in a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AffectedMessages {
    /// The messages in the queue, in any state.
    pub total: u64,
    /// The messages that are older than a new TTL, or will be when their delay ends.
    pub expiring: u64,
    /// The ready and delayed messages that exceed a length limit or a stream's retention.
    pub over_limit: u64,
    /// The messages that leave at once or when their delay ends, for either cause.
    pub removed: u64,
    /// Whether a dead-letter exchange routes all of those to a queue.
    pub dead_lettered: bool,
    /// The removed messages that were found to have a route to a dead-letter queue.
    pub routable: u64,
}

impl AffectedMessages {
    /// Returns what happens to the removed messages, as a participle.
    #[must_use]
    pub fn fate(&self) -> String {
        match self.routable {
            _ if self.dead_lettered => "dead-lettered".to_owned(),
            0 => "dropped".to_owned(),
            n => format!("dead-lettered ({n}) or dropped"),
        }
    }
}

/// A consumer that the new settings of its queue do not suit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AffectedConsumer {
    pub consumer_tag: String,
    pub user: String,
    /// `global_qos`, `exclusive_ignored`, or `exclusive_refused`, which refuses the change.
    pub conflict: String,
    /// The conflict, as a sentence.
    pub problem: String,
}

/// The replicas of a queue whose type changes. The counts include the leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AffectedReplicas {
    pub before: u64,
    pub after: u64,
    /// The replicas that are new or out of sync, and have yet to get the backlog.
    pub copied: u64,
    /// The replicas that are deleted.
    pub dropped: u64,
}

/// The error of a change that is malformed or refused.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueChangeError {
    /// `bad_request`.
    pub error: String,
    pub reason: String,
    /// The response that a dry run would get, unless the request is malformed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<QueueChangeReport>,
}

/// The earlier arguments that a changed queue still accepts in a declare.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerArgumentsList {
    /// The oldest come first.
    pub former: Vec<FormerArguments>,
}

/// Arguments that a queue has had.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerArguments {
    pub arguments: Object,
    /// The time of the change that replaced them, in Unix milliseconds.
    pub replaced_at: u64,
    /// The user who made that change.
    pub replaced_by: String,
    /// The clients that have declared them since, the most recent first.
    pub clients: Vec<FormerClient>,
}

/// The connections of one user, host and connection name that declare former arguments on a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FormerClient {
    pub user: String,
    /// `null` for another user's client, unless the caller has the `monitoring` tag.
    pub peer_host: Option<String>,
    /// The name that the client has given its connection. It is hidden like `peer_host`.
    pub user_provided_name: Option<String>,
    pub protocol: String,
    pub node: String,
    /// The number of declares.
    pub declares: u64,
    /// The time of the latest one, in Unix milliseconds.
    pub last_declared_at: u64,
}
