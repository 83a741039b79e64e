//! Queues and their replicas.

use crate::{
    ChannelFlow, ConnectionDetails, Consumer, Details, ExchangeFlow, MessageStats, NumberOrWord,
    Object, Pause,
};
use serde::{Deserialize, Serialize};

/// A queue. The counts are absent while it is down, and with `disable_stats`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Queue {
    pub name: String,
    pub vhost: String,
    /// `classic`, `quorum` or `stream`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The node of the queue's leader.
    pub node: String,
    /// `running`, `paused` by an operator, `down` without a leader, `minority` with too few in-sync
    /// replicas, or `crashed` if a replica must be promoted.
    pub state: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub exclusive: bool,
    pub arguments: Object,
    pub policy: Option<String>,
    pub operator_policy: Option<String>,
    pub effective_policy_definition: Object,
    pub internal: bool,
    pub internal_owner: bool,
    /// For quorum queues and streams, as are `members` and `online`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<Option<String>>,
    /// The nodes that have a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub online: Option<Vec<String>>,
    /// The online mirrors of a mirrored classic queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slave_nodes: Option<Vec<String>>,
    /// The online mirrors that are in sync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub synchronised_slave_nodes: Option<Vec<String>>,
    /// The mirrors that are in sync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recoverable_slaves: Option<Vec<String>>,
    /// For replicated queues in a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_replicas: Option<ReplicaCounts>,
    /// While its deliveries are paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_pause: Option<Pause>,
    /// The number of sets of [former arguments](queue-changes.md#former-arguments), if it has any.
    /// Only in a single queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_former_arguments: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reductions: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reductions_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_version: Option<u64>,
    /// A number, or `unlimited`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery_limit: Option<NumberOrWord>,
    /// All messages, including delayed retries and dead letters in transit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_ready: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_unacknowledged: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes_ready: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes_unacknowledged: Option<u64>,
    /// Dead letters that wait for their target's confirm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_dlx: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes_dlx: Option<u64>,
    /// Delayed retries, and scheduled and deferred messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_delayed: Option<u64>,
    /// The deferred messages among those, in a queue with `x-service-bus`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_deferred: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes_delayed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumers: Option<u64>,
    /// Bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclusive_consumer_tag: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub single_active_consumer_tag: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_ram: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_ready_ram: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_unacknowledged_ram: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes_ram: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_persistent: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_bytes_persistent: Option<u64>,
    /// The `timestamp` property of the first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub head_message_timestamp: Option<Option<u64>>,
    /// The share of time in which the queue could deliver a message at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_capacity: Option<f64>,
    /// An older name for `consumer_capacity`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_utilisation: Option<f64>,
    /// The time of the last change, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_ready_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_unacknowledged_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_stats: Option<MessageStats>,
    /// The owner of an exclusive queue. Only in a single queue, as are the fields below.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_pid_details: Option<ConnectionDetails>,
    /// The exchanges to which its messages were published. Only in a single queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incoming: Option<Vec<ExchangeFlow>>,
    /// The open channels that receive from it. Only in a single queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliveries: Option<Vec<ChannelFlow>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub garbage_collection: Option<Object>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_details: Option<Vec<Consumer>>,
}

/// The redundancy of a replicated queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReplicaCounts {
    /// The [target](cluster.md#replica-counts) number of replicas.
    pub target: u64,
    /// The replicas that are online and in sync.
    pub in_sync: u64,
    /// Whether the cluster is restoring one.
    pub restoring: bool,
}

/// Declares a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueRequest {
    /// The default is `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,
    /// The default is `false`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_delete: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Object>,
    /// The node on which to declare it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// Starts or cancels mirror synchronisation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ActionRequest {
    /// `sync` or `cancel_sync`.
    pub action: String,
}

/// Names the node of a replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeRequest {
    pub node: String,
}

/// Selects the queues that get a replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GrowRequest {
    /// `all`, the default, or `even` for queues with an even number of replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strategy: Option<String>,
    /// A regular expression. The default matches all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost_pattern: Option<String>,
    /// A regular expression. The default matches all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue_pattern: Option<String>,
}

/// The result of adding or removing the replica of one queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReplicaResult {
    pub vhost: String,
    pub name: String,
    /// `ok` or `error`.
    pub result: String,
    pub reason: Option<String>,
}

/// A replica of a quorum queue. The positions are empty strings if its node does not answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReplicaStatus {
    #[serde(rename = "Node Name")]
    pub node: String,
    /// `leader`, `follower`, `noproc` or `timeout`.
    #[serde(rename = "Raft State")]
    pub raft_state: String,
    /// `voter` if the replica is in sync, or else `promotable`.
    #[serde(rename = "Membership")]
    pub membership: String,
    #[serde(rename = "Last Log Index")]
    pub last_log_index: NumberOrWord,
    #[serde(rename = "Last Written")]
    pub last_written: NumberOrWord,
    #[serde(rename = "Last Applied")]
    pub last_applied: NumberOrWord,
    #[serde(rename = "Commit Index")]
    pub commit_index: NumberOrWord,
    #[serde(rename = "Snapshot Index")]
    pub snapshot_index: NumberOrWord,
    /// The queue's epoch.
    #[serde(rename = "Term")]
    pub term: NumberOrWord,
    /// The cluster's feature level.
    #[serde(rename = "Machine Version")]
    pub machine_version: NumberOrWord,
}

/// The reasons why a queue is slow or stuck.
// A tool reads the cause `C` as a string, because a newer broker has more causes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Explanation<C> {
    /// The queue's state, or `null` unless its leader has reported.
    pub summary: Option<String>,
    /// The most severe comes first.
    pub findings: Vec<Finding<C>>,
}

impl<C: Ord> Explanation<C> {
    /// Adds the explanation of another node. Nodes that agree use the same words.
    pub fn merge(&mut self, other: Self) {
        self.summary = self.summary.take().or(other.summary);
        self.findings.extend(other.findings);
        self.findings.sort();
        self.findings.dedup();
    }
}

/// A problem and its remedy, each in a sentence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Finding<C> {
    /// The [cause](../guide/troubleshooting.md#a-slow-or-stuck-queue), for programs.
    pub cause: C,
    #[serde(default)]
    pub problem: String,
    #[serde(default)]
    pub advice: String,
}

/// A kind of problem. The order is that of the report: a cause precedes its consequences, and a
/// stop precedes a slowdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    NoMajority,
    NoReplicaInSync,
    LeaderDown,
    LeaderUnreachable,
    NoQuorum,
    Alarm,
    LeaderChanging,
    Paused,
    DeadLetterExchangeMissing,
    DeadLettersLost,
    ConsumerStuck,
    RequeueLoop,
    ConsumerRequeuing,
    DeliveryOverdue,
    ConsumerReleased,
    QueueFull,
    SlowDisk,
    FollowerLagging,
    NoConsumer,
    ConsumerUnreachable,
    LookAheadFull,
    PrefetchFull,
    GroupsBusy,
    ConsumerNotReading,
    SingleActiveConsumer,
    DeadLettersWaiting,
    MessagesDelayed,
    FollowerSyncing,
    FollowerOutOfSync,
}

impl Cause {
    /// Returns a finding with this cause.
    pub fn finding(self, problem: impl Into<String>, advice: impl Into<String>) -> Finding<Self> {
        Finding { cause: self, problem: problem.into(), advice: advice.into() }
    }
}
