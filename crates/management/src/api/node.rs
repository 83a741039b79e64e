//! Broker-wide resources: `/overview`, `/nodes`, the cluster name and the version.

use super::{ApiResult, App, no_content, reply, stats};
use crate::aggregate::{self, ApiRequest};
use crate::body::RequestBody;
use crate::caller::Caller;
use crate::counters;
use crate::error::ApiError;
use crate::list::ListQuery;
use crate::samples::Subject;
use axum::extract::{Path, Query, State};
use leveret_engine::command::Command;
use leveret_engine::exchange::ExchangeKind;
use leveret_engine::topology::Vhost;
use leveret_engine::view::{Alarm, MemberState, MemberView, NodeView, Totals};
use serde::Deserialize;
use serde_json::{Value, json};

/// The Erlang version to report. Tools parse a number from the start of this field.
const ERLANG_VERSION: &str = "26.2.5";

/// The Erlang process limit to report. leveret has no such limit, but tools divide by it.
const PROCESSES_MAX: u32 = 1 << 20;

/// RabbitMQ's Erlang and file I/O counters. They are always 0, but dashboards expect the fields.
const ERLANG_COUNTERS: [&str; 21] = [
    "gc_num",
    "gc_bytes_reclaimed",
    "context_switches",
    "io_read_count",
    "io_read_bytes",
    "io_read_avg_time",
    "io_write_count",
    "io_write_bytes",
    "io_write_avg_time",
    "io_sync_count",
    "io_sync_avg_time",
    "io_seek_count",
    "io_seek_avg_time",
    "io_reopen_count",
    "mnesia_ram_tx_count",
    "mnesia_disk_tx_count",
    "msg_store_read_count",
    "msg_store_write_count",
    "queue_index_write_count",
    "queue_index_read_count",
    "queue_index_journal_write_count",
];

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

/// The plugins of shovels and federation. They are apart because the length of [`PLUGINS`] is part
/// of its released type.
const LINK_PLUGINS: [&str; 4] = [
    "rabbitmq_federation",
    "rabbitmq_federation_management",
    "rabbitmq_shovel",
    "rabbitmq_shovel_management",
];

/// The type of the exchange that a downstream broker declares for a federation link.
const FEDERATION_UPSTREAM: &str = "x-federation-upstream";

/// The overview fields that are merged across all nodes.
const MERGED_FIELDS: [&str; 6] =
    ["message_stats", "churn_rates", "queue_totals", "object_totals", "listeners", "contexts"];

/// The global parameter that holds the cluster name.
const CLUSTER_NAME: &str = "cluster_name";

pub(super) async fn overview(
    State(app): State<App>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    let totals = app.registry.totals();
    let (exchanges, queues) = app.read(|topology| {
        let visible =
            topology.vhosts().filter(|vhost| caller.can_list_vhost(topology, vhost.name()));
        let count = |vhost: &Vhost| (vhost.exchanges().count(), vhost.queues().count());
        visible.map(count).fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
    });
    let mut overview = json!({
        "management_version": app.node.product_version(),
        "rates_mode": "basic",
        "sample_retention_policies": {"global": [600, 3600, 28800, 86400], "basic": [600, 3600], "detailed": [600]},
        "exchange_types": exchange_types(),
        "product_version": app.node.product_version(),
        "product_name": "RabbitMQ",
        "rabbitmq_version": app.node.product_version(),
        "cluster_name": app.node.cluster_name(),
        "cluster_tags": {},
        "node_tags": {},
        "crypto_lib_version": "",
        "require_definition_json_extension": false,
        "erlang_version": ERLANG_VERSION,
        "erlang_full_version": format!("leveret {}", env!("CARGO_PKG_VERSION")),
        "release_series_support_status": "supported",
        "disable_stats": false,
        "default_queue_type": app.node.default_queue_type().unwrap_or_default().name(),
        "is_op_policy_updating_enabled": true,
        "enable_queue_totals": false,
        "message_stats": stats::of_messages(&app, &Subject::Node, &totals.messages, &query),
        "churn_rates": churn(&app, &totals, &query),
        "queue_totals": {
            "messages": totals.ready + totals.unacked,
            "messages_ready": totals.ready,
            "messages_unacknowledged": totals.unacked,
        },
        "object_totals": {
            "connections": totals.connections,
            "channels": totals.channels,
            "exchanges": exchanges,
            "queues": totals.queues,
            "consumers": totals.consumers,
        },
        "statistics_db_event_queue": 0,
    });
    stats::insert_length_details(&app, &mut overview["queue_totals"], &Subject::Node, &query);
    if !caller.is_monitor() {
        overview["object_totals"]["queues"] = json!(queues);
        restrict_to_caller(&app, &caller, &query, &mut overview);
    }
    for (name, n) in counters::DISK.iter().zip(counters::disk(&*app.node)) {
        overview["message_stats"][*name] = json!(n);
    }
    stats::insert_disk_details(&app, &mut overview["message_stats"], &query);
    if caller.is_monitor() {
        overview["node"] = json!(app.node.name());
        overview["listeners"] = listeners(&*app.node);
        overview["contexts"] = contexts(&*app.node);
    }
    let mut peers = app.gather(&caller, &request.with_query(query.unshaped_query())).await;
    for mut part in peers.take_values() {
        for key in MERGED_FIELDS {
            // A field that the peer omits is `null`, which adds nothing.
            aggregate::merge(&mut overview[key], part[key].take());
        }
    }
    // Every node has the same exchanges, so they must not be summed.
    overview["object_totals"]["exchanges"] = json!(exchanges);
    if !request.local_only && !app.cluster.members().is_empty() {
        // Count from the topology, which includes queues without a leader.
        overview["object_totals"]["queues"] = json!(queues);
    }
    Ok(peers.mark_missing(query.reply_one(&overview)?))
}

/// Restricts the overview to the caller's vhosts and connections, for a user without the
/// `monitoring` tag.
// rabbitmq: seen with 3.10 and 4.3
fn restrict_to_caller(app: &App, caller: &Caller, query: &ListQuery, overview: &mut Value) {
    let mut lengths: Value = counters::LENGTHS.iter().map(|name| (*name, 0)).collect();
    let mut messages = json!({});
    for mut vhost in super::vhosts::list_local(app, caller, query) {
        for name in counters::LENGTHS {
            for key in [name.to_owned(), format!("{name}_details")] {
                let more = vhost[key.as_str()].take();
                aggregate::merge(&mut lengths, json!({ (key): more }));
            }
        }
        if let Some(more) = vhost.get_mut("message_stats") {
            aggregate::merge(&mut messages, more.take());
        }
    }
    overview["queue_totals"] = lengths;
    overview["message_stats"] = messages;
    let mut connections = app.registry.connections();
    connections.retain(|connection| connection.user == *caller.name());
    let channels: u32 = connections.iter().map(|connection| connection.channels).sum();
    if let Some(objects) = overview["object_totals"].as_object_mut() {
        objects.insert("connections".to_owned(), json!(connections.len()));
        objects.insert("channels".to_owned(), json!(channels));
        objects.shift_remove("consumers");
    }
}

fn churn(app: &App, totals: &Totals, query: &ListQuery) -> Value {
    let values = counters::churn(totals);
    let fields = counters::CHURN.iter().zip(values);
    let mut churn = fields.map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    stats::insert_churn_details(app, &mut churn, query);
    churn
}

fn exchange_types() -> Vec<Value> {
    let names = ExchangeKind::ALL.iter().map(|kind| kind.name());
    let ordinary = names.filter(|name| *name != FEDERATION_UPSTREAM).map(|name| {
        let description = format!("AMQP {name} exchange, as per the AMQP specification");
        json!({"name": name, "description": description, "enabled": true})
    });
    // rabbitmq: forms do not offer a type that has an `internal_purpose`
    let helper = json!({
        "name": FEDERATION_UPSTREAM,
        "description": "Federation upstream helper exchange",
        "internal_purpose": "federation",
        "enabled": true,
    });
    ordinary.chain([helper]).collect()
}

fn plugins() -> Vec<&'static str> {
    let mut names: Vec<_> = PLUGINS.into_iter().chain(LINK_PLUGINS).collect();
    names.sort_unstable();
    names
}

/// Returns the broker and its plugins as Erlang applications, where some tools look for a plugin.
fn applications(node: &dyn NodeView) -> Value {
    let version = node.product_version();
    let application = |name| json!({"name": name, "description": "leveret", "version": version});
    ["rabbit"].into_iter().chain(plugins()).map(application).collect()
}

fn listeners(node: &dyn NodeView) -> Value {
    node.listeners()
        .iter()
        .map(|listener| {
            json!({
                "node": node.name(),
                "protocol": &*listener.protocol,
                "ip_address": &*listener.ip,
                "port": listener.port,
                "socket_opts": {"nodelay": true},
            })
        })
        .collect()
}

fn contexts(node: &dyn NodeView) -> Value {
    node.listeners()
        .iter()
        .filter_map(|listener| {
            let description = match &*listener.protocol {
                "http" | "https" => "RabbitMQ Management",
                "http/prometheus" => "RabbitMQ Prometheus",
                _ => return None,
            };
            Some(json!({
                "node": node.name(),
                "description": description,
                "path": "/",
                "ip": &*listener.ip,
                "port": listener.port.to_string(),
                "cowboy_opts": "",
                "ssl_opts": [],
            }))
        })
        .collect()
}

pub(super) async fn list(
    State(app): State<App>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
) -> ApiResult {
    caller.require_monitoring()?;
    let mut nodes = vec![node(&app, &query)];
    let mut peers = app.gather(&caller, &request.with_query(query.unshaped_query())).await;
    for part in peers.take_values() {
        if let Value::Array(part) = part {
            nodes.extend(part.into_iter().map(with_current_names));
        }
    }
    if !request.local_only {
        let missing = app.cluster.members().into_iter();
        let missing = missing.filter(|member| peers.missing.contains(&member.name));
        nodes.extend(missing.map(|member| unreachable_node(&member)));
    }
    nodes.sort_by_cached_key(|node| node["name"].as_str().map(str::to_owned));
    query.reply_with(peers, |_| nodes.into_iter().collect()).await
}

/// Adds the current field names to the entry of a peer that runs 0.1.0 and sends only the aliases.
fn with_current_names(mut node: Value) -> Value {
    if let Some(fields) = node.get_mut("leveret_cluster").and_then(Value::as_object_mut) {
        for (name, alias) in
            [("voter", "votes"), ("raft_leader", "leads_agreement"), ("replicas", "copies")]
        {
            if let Some(value) = fields.get(alias).cloned() {
                fields.entry(name).or_insert(value);
            }
        }
    }
    node
}

/// Returns an unreachable node: RabbitMQ's fields for a stopped node, plus its membership state.
fn unreachable_node(member: &MemberView) -> Value {
    let mut value = json!({"name": &*member.name, "type": "disc", "running": false});
    insert_membership(&mut value, member);
    value
}

/// Inserts a node's cluster membership fields.
fn insert_membership(value: &mut Value, member: &MemberView) {
    value["being_drained"] = json!(member.state == MemberState::Draining);
    value["leveret_cluster"] = json!({
        "number": member.number,
        "address": &*member.address,
        "role": if member.witness { "witness" } else { "data" },
        "state": member.state.name(),
        "voter": member.votes,
        "raft_leader": member.leads_agreement,
        "queues_led": member.leads,
        "replicas": member.copies,
        // Aliases of `voter`, `raft_leader` and `replicas`, for existing clients.
        "votes": member.votes,
        "leads_agreement": member.leads_agreement,
        "copies": member.copies,
    });
}

pub(super) async fn one(
    State(app): State<App>,
    Path(name): Path<String>,
    request: ApiRequest,
    caller: Caller,
    query: ListQuery,
    Query(memory): Query<WithMemory>,
) -> ApiResult {
    caller.require_monitoring()?;
    if let Some(member) = app.find_peer(&name) {
        let response = app.forward(&name, &caller, &request, Vec::new()).await;
        return response.or_else(|_| query.reply_one(&unreachable_node(&member)));
    }
    app.check_local_node(&name)?;
    let mut shown = node(&app, &query);
    insert_store(&mut shown, &*app.node);
    if memory.memory.as_deref() == Some("true") {
        shown["memory"] = super::status::memory_of(&app);
    }
    query.reply_one(&shown)
}

/// The `memory` query parameter, which requests the memory breakdown.
#[derive(Deserialize)]
pub(super) struct WithMemory {
    memory: Option<String>,
}

/// Inserts the message store statistics, for which RabbitMQ has no fields.
fn insert_store(value: &mut Value, node: &dyn NodeView) {
    let Some(store) = node.store() else { return };
    let syncs = store.sync_seconds.count.max(1) as f64;
    value["leveret_store"] = json!({
        "groups": store.groups,
        "sync_micros_mean": (store.sync_seconds.sum * 1e6 / syncs).round() as u64,
        "window_records": store.window_records,
        "window_bytes": store.window_bytes,
        "chunks": store.chunks,
        "disk_bytes": store.disk_bytes,
        "memory_bytes": store.memory_bytes,
        "slow_writes": store.slow_writes,
    });
}

/// Returns the garbage collection backlog of RabbitMQ's statistics tables, which is always 0.
fn gc_queue_lengths() -> Value {
    const TABLES: [&str; 8] = [
        "connection_closed",
        "channel_closed",
        "consumer_deleted",
        "exchange_deleted",
        "queue_deleted",
        "vhost_deleted",
        "node_node_deleted",
        "channel_consumer_deleted",
    ];
    TABLES.iter().map(|table| ((*table).to_owned(), json!(0))).collect()
}

fn node(app: &App, query: &ListQuery) -> Value {
    let node = &*app.node;
    let totals = &app.registry.totals();
    let resources = node.resources();
    let alarms = node.alarms();
    let mut value = json!({
        "name": node.name(),
        "type": "disc",
        "running": true,
        "being_drained": false,
        "os_pid": resources.os_pid.to_string(),
        "fd_total": resources.descriptors_total,
        "fd_used": resources.descriptors_used,
        "sockets_total": resources.sockets_total,
        "sockets_used": totals.connections,
        "mem_limit": resources.memory_limit,
        "mem_used": resources.memory_used,
        "mem_alarm": alarms.contains(&Alarm::Memory),
        "mem_calculation_strategy": "rss",
        "disk_free": resources.disk_free,
        "disk_free_limit": resources.disk_limit,
        "disk_free_alarm": alarms.contains(&Alarm::Disk),
        "leveret_peer_alarms": super::health::peer_alarms(app),
        "rates_mode": "basic",
        "uptime": node.uptime_ms(),
        "run_queue": 0,
        "processors": resources.processors,
        "exchange_types": exchange_types(),
        "auth_mechanisms": [
            {"name": "PLAIN", "description": "SASL PLAIN authentication mechanism", "enabled": true},
            {"name": "AMQPLAIN", "description": "QPid AMQPLAIN mechanism", "enabled": true},
        ],
        "applications": applications(node),
        "contexts": contexts(node),
        "log_files": [],
        "config_files": [],
        "enabled_plugins": plugins(),
        "partitions": [],
        "cluster_links": [],
        "net_ticktime": 60,
        "metrics_gc_queue_length": gc_queue_lengths(),
        "db_dir": node.data_dir(),
        "ra_open_file_metrics": {"ra_log_wal": 0, "ra_log_segment_writer": 0},
        "rabbitmq_version": node.product_version(),
        "erlang_version": ERLANG_VERSION,
        "erlang_full_version": format!("leveret {}", env!("CARGO_PKG_VERSION")),
        "crypto_lib_version": "",
        // One for the broker, plus one for each object that is an Erlang process in RabbitMQ.
        "proc_used": 1 + totals.connections + totals.channels + totals.queues,
        "proc_total": PROCESSES_MAX,
    });
    let unread = node.unread_data();
    if !unread.is_empty() {
        value["leveret_unread_data"] = json!(unread);
    }
    for name in ERLANG_COUNTERS {
        value[name] = json!(0);
        value[format!("{name}_details")] = json!({"rate": 0.0});
    }
    for name in ["mem_used", "fd_used", "sockets_used", "disk_free", "proc_used"] {
        value[format!("{name}_details")] = json!({"rate": 0.0});
    }
    if let (Some(value), Value::Object(churn)) = (value.as_object_mut(), churn(app, totals, query))
    {
        value.extend(churn);
    }
    insert_cluster(app, totals.queues, &mut value);
    value
}

/// Inserts this node's membership fields, network partitions and links to peers.
fn insert_cluster(app: &App, n_led: u64, value: &mut Value) {
    let members = app.cluster.members();
    if let Some(own) = members.iter().find(|member| member.here) {
        // The cluster metadata lacks the non-durable queues without mirrors.
        let n_unlisted = n_led.saturating_sub(own.leads);
        let (leads, copies) = (own.leads + n_unlisted, own.copies + n_unlisted);
        insert_membership(value, &MemberView { leads, copies, ..own.clone() });
    }
    if app.cluster.is_in_maintenance() {
        value["being_drained"] = json!(true);
    }
    let peers = members.iter().filter(|member| !member.here);
    // rabbitmq: partitions are the nodes that are running but unreachable
    let reported = app.cluster.partitions();
    let partitioned = peers.clone().filter(|member| {
        member.is_running() && !member.connected || reported.contains(&member.name)
    });
    value["partitions"] = partitioned.map(|member| json!(&*member.name)).collect();
    let linked = peers.filter(|member| member.connected);
    value["cluster_links"] = linked
        .map(|member| {
            let (host, port) = member.address.rsplit_once(':').unwrap_or((&member.address, "0"));
            json!({
                "name": &*member.name,
                "peer_addr": host.trim_matches(['[', ']']),
                "peer_port": port.parse::<u16>().unwrap_or(0),
                "stats": {"send_bytes_details": {"rate": 0.0}, "recv_bytes_details": {"rate": 0.0}},
            })
        })
        .collect();
}

pub(super) async fn cluster_name(State(app): State<App>, _caller: Caller) -> ApiResult {
    reply(json!({"name": app.node.cluster_name()}))
}

pub(super) async fn put_cluster_name(
    State(app): State<App>,
    caller: Caller,
    body: RequestBody,
) -> ApiResult {
    caller.require_administrator()?;
    let fields = body.fields().await?;
    let value = fields.required_text("name")?.into();
    app.propose(&caller, Command::PutGlobalParameter { name: CLUSTER_NAME.into(), value }).await?;
    no_content()
}

/// Returns the effective configuration as text. RabbitMQ returns Erlang terms here.
pub(super) async fn configuration(
    State(app): State<App>,
    caller: Caller,
) -> Result<String, ApiError> {
    caller.require_administrator()?;
    Ok(app.node.configuration())
}

pub(super) async fn version(State(app): State<App>) -> String {
    app.node.product_version().to_owned()
}

pub(super) async fn extensions(_caller: Caller) -> ApiResult {
    reply(json!([{"javascript": "dispatcher.js"}]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_of_an_older_peer_gets_the_current_names() {
        let old =
            json!({"leveret_cluster": {"votes": true, "leads_agreement": false, "copies": 3}});
        let fields = &with_current_names(old)["leveret_cluster"];
        let current = ["voter", "raft_leader", "replicas"].map(|name| fields[name].clone());
        assert_eq!(current, [json!(true), json!(false), json!(3)]);
        assert_eq!(with_current_names(json!({"name": "a"})), json!({"name": "a"}));
    }
}
