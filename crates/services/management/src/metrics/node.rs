//! Node metrics: churn, resource use, disk I/O, authentication attempts and Raft.

use super::Selection;
use super::collector::labels;
use super::definition::{Kind, Metric};
use super::scrape::Scrape;
use crate::state::Management;
use leveret_model::view::ProtocolLogins;
use leveret_model::view::{Alarm, RaftView, Resources, StoreView, Totals};

const CHURN: [Metric<Totals>; 7] = [
    Metric::counter("connections_opened_total", "Total number of connections opened", |t| {
        t.connections_opened
    }),
    Metric::counter(
        "connections_closed_total",
        "Total number of connections closed or terminated",
        |t| t.connections_closed,
    ),
    Metric::counter("channels_opened_total", "Total number of channels opened", |t| {
        t.channels_opened
    }),
    Metric::counter("channels_closed_total", "Total number of channels closed", |t| {
        t.channels_closed
    }),
    Metric::counter("queues_declared_total", "Total number of queues declared", |t| {
        t.queues_declared
    }),
    Metric::counter("queues_created_total", "Total number of queues created", |t| t.queues_created),
    Metric::counter("queues_deleted_total", "Total number of queues deleted", |t| t.queues_deleted),
];

const USED: [Metric<Resources>; 3] = [
    Metric::gauge("process_open_fds", "Open file descriptors", |r| r.descriptors_used),
    Metric::gauge("process_resident_memory_bytes", "Memory used in bytes", |r| r.memory_used),
    Metric::gauge("disk_space_available_bytes", "Disk space available in bytes", |r| r.disk_free),
];

const LIMITS: [Metric<Resources>; 3] = [
    Metric::gauge("process_max_fds", "Open file descriptors limit", |r| r.descriptors_total),
    Metric::gauge("resident_memory_limit_bytes", "Memory high watermark in bytes", |r| {
        r.memory_limit
    }),
    Metric::gauge(
        "disk_space_available_limit_bytes",
        "Free disk space low watermark in bytes",
        |r| r.disk_limit,
    ),
];

/// A write operation is a group commit, and a read operation is a chunk read.
const DISK: [Metric<StoreView>; 8] = [
    Metric::counter("io_read_ops_total", "Total number of I/O read operations", |s| s.chunk_reads),
    Metric::counter("io_read_bytes_total", "Total number of I/O bytes read", |s| {
        s.chunk_read_bytes
    }),
    Metric::counter("io_write_ops_total", "Total number of I/O write operations", |s| s.groups),
    Metric::float(
        Kind::Counter,
        "io_write_bytes_total",
        "Total number of I/O bytes written",
        |s| s.group_bytes.sum,
    ),
    Metric::counter("io_sync_ops_total", "Total number of I/O sync operations", |s| {
        s.sync_seconds.count
    }),
    Metric::float(Kind::Counter, "io_sync_time_seconds_total", "Total I/O sync time", |s| {
        s.sync_seconds.sum
    }),
    Metric::counter("msg_store_read_total", "Total number of Message Store read operations", |s| {
        s.chunk_reads
    }),
    Metric::counter(
        "msg_store_write_total",
        "Total number of Message Store write operations",
        |s| s.groups,
    ),
];

const LOGINS: [Metric<ProtocolLogins>; 3] = [
    Metric::counter("auth_attempts_total", "Total number of authentication attempts", |l| {
        l.succeeded + l.failed
    }),
    Metric::counter(
        "auth_attempts_succeeded_total",
        "Total number of successful authentication attempts",
        |l| l.succeeded,
    ),
    Metric::counter(
        "auth_attempts_failed_total",
        "Total number of failed authentication attempts",
        |l| l.failed,
    ),
];

/// The labels of RabbitMQ's metadata store, used for the metadata Raft group, leveret's only one.
const GROUP: [(&str, &str); 2] = [("module", "rabbit_khepri"), ("ra_system", "coordination")];

const RAFT: [Metric<RaftView>; 7] = [
    Metric::counter("raft_term", "The current term.", |a| a.term),
    Metric::gauge(
        "raft_last_applied",
        "The last applied index. Can go backwards if a ra server is restarted.",
        |a| a.last_applied,
    ),
    Metric::counter("raft_commit_index", "The current commit index.", |a| a.last_applied),
    Metric::counter("raft_last_index", "The last index of the log.", |a| a.last_written),
    Metric::counter(
        "raft_last_written_index",
        "The last fully written and fsynced index of the log.",
        |a| a.last_written,
    ),
    Metric::counter("raft_snapshot_index", "The current snapshot index.", |a| a.snapshot),
    Metric::float(
        Kind::Gauge,
        "raft_commit_latency_seconds",
        "Approximate time taken from an entry being written to the log until it is committed.",
        |a| a.commit_latency_seconds,
    ),
];

/// The Raft metrics under the names they had before RabbitMQ 4.2.
const RAFT_LEGACY: [Metric<RaftView>; 6] = [
    Metric::counter("raft_term_total", "Current Raft term number", |a| a.term),
    Metric::gauge("raft_log_snapshot_index", "Raft log snapshot index", |a| a.snapshot),
    Metric::gauge("raft_log_last_applied_index", "Raft log last applied index", |a| a.last_applied),
    Metric::gauge("raft_log_commit_index", "Raft log commit index", |a| a.last_applied),
    Metric::gauge("raft_log_last_written_index", "Raft log last written index", |a| a.last_written),
    Metric::float(
        Kind::Gauge,
        "raft_entry_commit_latency_seconds",
        "Time taken for a log entry to be committed",
        |a| a.commit_latency_seconds,
    ),
];

/// Adds the selected node metric groups.
pub(super) fn collect(
    state: &Management,
    selection: &Selection,
    totals: &Totals,
    scrape: &mut Scrape<'_>,
) {
    if selection.has("connection_churn_metrics") {
        scrape.object(&CHURN, totals);
    }
    let resources = state.admin.resources();
    if selection.has("node_coarse_metrics") {
        scrape.object(&USED, &resources);
    }
    if selection.has("node_metrics") {
        scrape.object(&LIMITS, &resources);
        let uptime = state.admin.uptime_ms() as f64 / 1000.0;
        scrape.value(Kind::Gauge, "erlang_uptime_seconds", "Node uptime", uptime);
    }
    if selection.has("node_persister_metrics") {
        scrape.object(&DISK, &state.admin.store_stats().unwrap_or_default());
    }
    if selection.has("auth_attempt_metrics") {
        let logins = state.admin.protocol_logins();
        let label = |one: &ProtocolLogins| labels(&[("protocol", &one.label)]);
        let labels: Vec<_> = logins.iter().map(label).collect();
        scrape.objects(&LOGINS, &logins, Some(&labels));
    }
    if selection.has("ra_metrics")
        && let Some(raft) = state.admin.raft()
    {
        scrape.objects(&RAFT, &[raft], Some(&[labels(&GROUP)]));
        scrape.object(&RAFT_LEGACY, &raft);
    }
}

/// Adds the metrics that belong to no group: object counts, sockets and alarms.
pub(super) fn process(state: &Management, totals: &Totals, scrape: &mut Scrape<'_>) {
    let sockets = state.admin.resources().sockets_total;
    for (name, help, n) in [
        ("connections", "Connections currently open", totals.connections),
        ("channels", "Channels currently open", totals.channels),
        ("consumers", "Consumers currently connected", totals.consumers),
        ("queues", "Queues available", totals.queues),
        ("process_open_tcp_sockets", "Open TCP sockets", totals.connections),
        ("process_max_tcp_sockets", "Open TCP sockets limit", sockets),
    ] {
        scrape.gauge(name, help, n);
    }
    let alarms = state.admin.alarms();
    for (name, help, alarm) in [
        (
            "alarms_free_disk_space_watermark",
            "is 1 if free disk space watermark alarm is in effect",
            Alarm::Disk,
        ),
        (
            "alarms_memory_used_watermark",
            "is 1 if VM memory watermark alarm is in effect",
            Alarm::Memory,
        ),
    ] {
        scrape.value(Kind::Untyped, name, help, f64::from(alarms.contains(&alarm)));
    }
}

pub(super) fn identity(state: &Management, endpoint: &str, scrape: &mut Scrape<'_>) {
    let node = &*state.admin;
    let build = labels(&[
        ("rabbitmq_version", node.product_version()),
        ("prometheus_plugin_version", node.product_version()),
        ("prometheus_client_version", env!("CARGO_PKG_VERSION")),
        ("erlang_version", "26.2.5"),
        ("product_name", "leveret"),
        ("product_version", env!("CARGO_PKG_VERSION")),
        ("product_commit", node.commit().unwrap_or("unknown")),
    ]);
    let help = "RabbitMQ & Erlang/OTP version info";
    scrape.series(Kind::Untyped, "rabbitmq_build_info", help, [(build, 1)]);
    // Every panel of RabbitMQ's dashboards joins on this series.
    let cluster = node.cluster_name();
    let identity = labels(&[
        ("rabbitmq_node", node.node_name()),
        ("rabbitmq_cluster", &cluster),
        ("rabbitmq_cluster_permanent_id", &node.cluster_id()),
        ("rabbitmq_endpoint", endpoint),
    ]);
    let help = "RabbitMQ node & cluster identity info";
    scrape.series(Kind::Untyped, "rabbitmq_identity_info", help, [(identity, 1)]);
}
