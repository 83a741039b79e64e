//! Nodes, their memory and their maintenance.

use crate::{Capability, ChurnRates, ConnectionDetails, Details, Object, WebContext};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The RabbitMQ plugins whose features are built in, other than those of shovels and federation.
pub const PLUGINS: [&str; 7] = [
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    "rabbitmq_event_exchange",
    "rabbitmq_management",
    "rabbitmq_prometheus",
    "rabbitmq_random_exchange",
    "rabbitmq_recent_history_exchange",
];

/// A node that answers. The fields that describe only an Erlang runtime have constant values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Node {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub running: bool,
    /// Whether the node is in maintenance mode.
    pub being_drained: bool,
    pub os_pid: String,
    pub fd_total: u64,
    pub fd_used: u64,
    pub sockets_total: u64,
    pub sockets_used: u64,
    /// The memory watermark in bytes.
    pub mem_limit: u64,
    /// The resident set size in bytes.
    pub mem_used: u64,
    pub mem_alarm: bool,
    pub mem_calculation_strategy: String,
    /// Bytes.
    pub disk_free: u64,
    /// The free bytes below which the disk alarm is raised.
    pub disk_free_limit: u64,
    pub disk_free_alarm: bool,
    /// The alarms on other nodes that block this node's publishers.
    pub leveret_peer_alarms: Vec<NodeAlarm>,
    /// Event counters. The key `NAME` has the value of the metric `leveret_NAME_total`.
    pub leveret_counters: BTreeMap<String, u64>,
    /// Absent on a node of 0.3.0 or earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_memory_budget: Option<MemoryBudgetStats>,
    pub rates_mode: String,
    /// Milliseconds.
    pub uptime: u64,
    pub run_queue: u64,
    pub processors: u64,
    pub exchange_types: Vec<Capability>,
    pub auth_mechanisms: Vec<Capability>,
    /// The broker and its built-in plugins.
    pub applications: Vec<Application>,
    pub contexts: Vec<WebContext>,
    pub log_files: Vec<String>,
    pub config_files: Vec<String>,
    pub enabled_plugins: Vec<String>,
    /// The running nodes that this node cannot reach.
    pub partitions: Vec<String>,
    pub cluster_links: Vec<PeerConnection>,
    pub net_ticktime: u64,
    pub metrics_gc_queue_length: Object,
    /// The data directory.
    pub db_dir: String,
    pub ra_open_file_metrics: Object,
    pub rabbitmq_version: String,
    pub erlang_version: String,
    /// The word `leveret` and its version.
    pub erlang_full_version: String,
    pub crypto_lib_version: String,
    /// One for the broker, and one for each connection, channel and queue.
    pub proc_used: u64,
    pub proc_total: u64,
    /// The directories with [RabbitMQ's data](migrating.md#an-existing-volume) that
    /// the node found at its start. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_unread_data: Option<Vec<String>>,
    #[serde(flatten)]
    pub erlang: ErlangCounters,
    pub mem_used_details: Details,
    pub fd_used_details: Details,
    pub sockets_used_details: Details,
    pub disk_free_details: Details,
    pub proc_used_details: Details,
    #[serde(flatten)]
    pub churn: ChurnRates,
    /// Present on cluster members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_cluster: Option<Membership>,
    /// Only in `/api/nodes/{name}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_store: Option<StoreStats>,
    /// Only in `/api/nodes/{name}?memory=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryBreakdown>,
}

/// RabbitMQ's Erlang and file I/O counters. They are always 0, but dashboards expect the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ErlangCounters {
    pub gc_num: u64,
    pub gc_num_details: Details,
    pub gc_bytes_reclaimed: u64,
    pub gc_bytes_reclaimed_details: Details,
    pub context_switches: u64,
    pub context_switches_details: Details,
    pub io_read_count: u64,
    pub io_read_count_details: Details,
    pub io_read_bytes: u64,
    pub io_read_bytes_details: Details,
    pub io_read_avg_time: u64,
    pub io_read_avg_time_details: Details,
    pub io_write_count: u64,
    pub io_write_count_details: Details,
    pub io_write_bytes: u64,
    pub io_write_bytes_details: Details,
    pub io_write_avg_time: u64,
    pub io_write_avg_time_details: Details,
    pub io_sync_count: u64,
    pub io_sync_count_details: Details,
    pub io_sync_avg_time: u64,
    pub io_sync_avg_time_details: Details,
    pub io_seek_count: u64,
    pub io_seek_count_details: Details,
    pub io_seek_avg_time: u64,
    pub io_seek_avg_time_details: Details,
    pub io_reopen_count: u64,
    pub io_reopen_count_details: Details,
    pub mnesia_ram_tx_count: u64,
    pub mnesia_ram_tx_count_details: Details,
    pub mnesia_disk_tx_count: u64,
    pub mnesia_disk_tx_count_details: Details,
    pub msg_store_read_count: u64,
    pub msg_store_read_count_details: Details,
    pub msg_store_write_count: u64,
    pub msg_store_write_count_details: Details,
    pub queue_index_write_count: u64,
    pub queue_index_write_count_details: Details,
    pub queue_index_read_count: u64,
    pub queue_index_read_count_details: Details,
    pub queue_index_journal_write_count: u64,
    pub queue_index_journal_write_count_details: Details,
}

/// A cluster member that does not answer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UnreachableNode {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// Always `false`.
    pub running: bool,
    pub being_drained: bool,
    pub leveret_cluster: Membership,
}

/// A node's part in its cluster. During a rolling upgrade, a node that runs an older version may
/// report only the aliases.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Membership {
    /// The node's number in the cluster.
    pub number: u64,
    /// The address at which peers connect to it.
    pub address: String,
    /// `data`, or `witness` for a node that votes but holds no messages.
    pub role: String,
    /// `up`, `draining`, `stopped` or `down`.
    pub state: String,
    /// Whether the node is a Raft voter.
    pub voter: bool,
    /// Whether the node is the Raft leader.
    pub raft_leader: bool,
    /// The number of queues that the node leads.
    pub queues_led: u64,
    /// The number of queue replicas on the node.
    pub replicas: u64,
    /// An alias of `voter`.
    pub votes: bool,
    /// An alias of `raft_leader`.
    pub leads_agreement: bool,
    /// An alias of `replicas`.
    pub copies: u64,
}

/// A resource alarm.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeAlarm {
    pub node: String,
    /// `memory` or `disk`.
    pub resource: String,
}

/// The broker or a plugin, as an Erlang application.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Application {
    pub name: String,
    pub description: String,
    pub version: String,
}

/// A connection to another node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PeerConnection {
    pub name: String,
    pub peer_addr: String,
    pub peer_port: u16,
    pub stats: PeerRates,
    /// The [round trip](cluster.md#slow-networks) of queue traffic, once it has been measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_round_trip_ms: Option<u64>,
    /// How much longer than the round trip it takes now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_lateness_ms: Option<u64>,
}

/// The rates of a peer connection, which are always 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PeerRates {
    pub send_bytes_details: Details,
    pub recv_bytes_details: Details,
}

/// The [memory budget](sizing.md#the-memory-budget) of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemoryBudgetStats {
    /// The sum of uploads, messages and output from which reservations wait.
    pub limit_bytes: u64,
    /// The largest message that the node's memory allows.
    pub largest_message_bytes: u64,
    /// Messages that are being received, large ones at their announced size, and input that waits
    /// for a request or an authentication backend.
    pub uploads_bytes: u64,
    /// Complete messages in memory: in queues, in replication logs, and on their way to the disk or
    /// to another node.
    pub messages_bytes: u64,
    /// Output that clients have not read, and small messages that other nodes have sent for them.
    pub output_bytes: u64,
    /// The objects that clients have created, such as channels, links and consumers.
    pub client_objects_bytes: u64,
    /// The separate limit of those objects.
    pub client_objects_limit_bytes: u64,
    /// The uploads and reads from disk that wait for memory.
    pub waiting_reservations: u64,
    /// The connections that are not read until there is memory.
    pub waiting_connections: u64,
    /// Up to 100 of them, first in line first.
    pub first_waiting: Vec<ConnectionDetails>,
    /// The connections that the budget has closed since the node started, by reason.
    pub closed_connections: BTreeMap<String, u64>,
}

impl MemoryBudgetStats {
    /// Returns the bytes that count against the limit.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.uploads_bytes + self.messages_bytes + self.output_bytes
    }
}

/// The message store. The fields match the
/// [`leveret_store_*` metrics](metrics.md#leverets-metrics).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StoreStats {
    pub groups: u64,
    /// The mean fsync time in microseconds since the node started.
    pub sync_micros_mean: u64,
    pub window_records: u64,
    pub window_bytes: u64,
    pub chunks: u64,
    pub disk_bytes: u64,
    pub memory_bytes: u64,
    pub slow_writes: u64,
}

/// A node's memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeMemory<M: Default> {
    pub memory: M,
}

/// Memory in RabbitMQ's categories, in bytes or in percent. Those that only Erlang has are 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemoryBreakdown {
    pub connection_readers: u64,
    pub connection_writers: u64,
    pub connection_channels: u64,
    pub connection_other: u64,
    /// The messages of classic queues.
    pub queue_procs: u64,
    /// The messages of streams.
    pub stream_queue_procs: u64,
    pub stream_queue_replica_reader_procs: u64,
    pub stream_queue_coordinator_procs: u64,
    /// The messages of quorum queues.
    pub quorum_queue_procs: u64,
    pub quorum_queue_dlx_procs: u64,
    pub plugins: u64,
    pub metadata_store: u64,
    pub other_proc: u64,
    pub metrics: u64,
    pub mgmt_db: u64,
    pub quorum_ets: u64,
    pub mnesia: u64,
    pub metadata_store_ets: u64,
    pub other_ets: u64,
    pub binary: u64,
    /// The message store.
    pub msg_index: u64,
    pub code: u64,
    pub atom: u64,
    /// Memory that no other category accounts for.
    pub other_system: u64,
    pub allocated_unused: u64,
    pub reserved_unallocated: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strategy: Option<String>,
    /// 100 for percentages. For bytes, `erlang`, `rss` and `allocated` are all the resident set
    /// size.
    pub total: MemoryTotal,
}

/// The memory of Erlang's tables, which is always 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct EtsMemory {
    pub ets_tables_memory: BTreeMap<String, u64>,
}

/// The clients and queue leaders that remain on a drained node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DrainReport {
    pub connections_left: u64,
    pub leaders_left: u64,
    /// Up to 100 of those leaders.
    pub queues: Vec<RemainingLeader>,
}

/// A queue whose leader has not moved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RemainingLeader {
    pub vhost: String,
    pub name: String,
    pub reason: String,
}

/// The total of a [`MemoryBreakdown`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(untagged)]
#[cfg_attr(test, schemars(inline))]
pub enum MemoryTotal {
    Percent(u64),
    Bytes { erlang: u64, rss: u64, allocated: u64 },
}

impl Default for MemoryTotal {
    fn default() -> Self {
        Self::Percent(100)
    }
}

impl Node {
    /// Returns the resources for which this node has an alarm of its own.
    pub fn alarms(&self) -> Vec<&'static str> {
        let all = [(self.mem_alarm, "memory"), (self.disk_free_alarm, "disk")];
        all.into_iter().filter_map(|(is_raised, resource)| is_raised.then_some(resource)).collect()
    }
}
