//! Broker-wide resources: `/overview`, `/nodes`, the cluster name and the version.

use super::{ApiResult, App, Request, connection_names, no_content, reply, stats};
use crate::admin::Admin;
use crate::aggregate;
use crate::caller::Caller;
use crate::counters::Lengths;
use crate::json;
use crate::list::ListQuery;
use crate::memory::Memory;
use crate::samples::Subject;
use crate::sort;
use axum::response::IntoResponse as _;
use leveret_api::{
    Application, Capability, Extension, Listener, Membership, Name, Node, NodeParameters, Object,
    ObjectTotals, Overview, PLUGINS, PeerConnection, RetentionPolicies, StoreStats,
    UnreachableNode, WebContext, read, to_json,
};
use leveret_model::command::Command;
use leveret_model::counter::COUNTERS;
use leveret_model::exchange::ExchangeKind;
use leveret_model::topology::Vhost;
use leveret_model::view::{Alarm, MemberState, MemberView};
use serde_json::Value;

/// The Erlang version to report. Tools parse a number from the start of this field.
const ERLANG_VERSION: &str = "26.2.5";

/// The Erlang process limit to report. leveret has no such limit, but tools divide by it.
const PROCESSES_MAX: u64 = 1 << 20;

/// The version that stands in for the full Erlang version, by which tools recognise leveret.
const FULL_VERSION: &str = concat!("leveret ", env!("CARGO_PKG_VERSION"));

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

pub(super) async fn overview(mut request: Request) -> ApiResult {
    // The CLI asks for this node's part alone, so that its health checks wait for no peer.
    let parameters: Vec<(String, String)> = request.parse_query()?;
    request.head.local_only |= parameters.iter().any(|(name, _)| name == aggregate::LOCAL_ONLY);
    let Request { app, caller, head, query, .. } = &request;
    let (exchanges, queues) = app.read(|topology| {
        let visible =
            topology.vhosts().filter(|vhost| caller.can_list_vhost(topology, vhost.name()));
        let count = |vhost: &Vhost| (vhost.exchanges().count(), vhost.queues().count());
        visible.map(count).fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
    });
    let mut own = local_overview(app, query);
    if !caller.is_monitor() {
        own.object_totals.queues = queues as u64;
        restrict_to_caller(app, caller, query, &mut own);
    }
    stats::insert_disk(app, &mut own.message_stats, query);
    // The peers' parts are merged as JSON, because another release may have other counters.
    let mut overview = to_json(&own);
    let mut peers = app.gather(caller, &head.with_query(query.unshaped_query())).await;
    for mut part in peers.take_values() {
        for key in MERGED_FIELDS {
            // A field that the peer omits is `null`, which adds nothing.
            aggregate::merge(&mut overview[key], part[key].take());
        }
    }
    // Every node has the same exchanges, so they must not be summed.
    overview["object_totals"]["exchanges"] = exchanges.into();
    if !head.local_only && !app.admin.members().is_empty() {
        // Count from the topology, which includes queues without a leader.
        overview["object_totals"]["queues"] = queues.into();
    }
    Ok(peers.mark_missing(query.reply_one(&overview)?))
}

/// Returns this node's part of the overview, without the number of exchanges.
fn local_overview(app: &App, query: &ListQuery) -> Overview {
    let node = &*app.admin;
    let totals = app.admin.totals();
    let lengths = Lengths { ready: totals.ready, unacked: totals.unacked };
    Overview {
        management_version: node.product_version().to_owned(),
        rates_mode: "basic".to_owned(),
        sample_retention_policies: RetentionPolicies {
            global: vec![600, 3600, 28800, 86400],
            basic: vec![600, 3600],
            detailed: vec![600],
        },
        exchange_types: exchange_types(),
        product_version: node.product_version().to_owned(),
        product_name: "RabbitMQ".to_owned(),
        rabbitmq_version: node.product_version().to_owned(),
        cluster_name: node.cluster_name(),
        erlang_version: ERLANG_VERSION.to_owned(),
        erlang_full_version: FULL_VERSION.to_owned(),
        release_series_support_status: "supported".to_owned(),
        default_queue_type: node.default_queue_type().unwrap_or_default().name().to_owned(),
        is_op_policy_updating_enabled: true,
        message_stats: stats::of_messages(app, &Subject::Node, &totals.messages, query)
            .unwrap_or_default(),
        churn_rates: stats::of_churn(app, &totals, query),
        queue_totals: stats::of_lengths(app, &Subject::Node, lengths, query),
        object_totals: ObjectTotals {
            connections: totals.connections,
            channels: totals.channels,
            exchanges: 0,
            queues: totals.queues,
            consumers: Some(totals.consumers),
        },
        node: Some(node.node_name().to_owned()),
        listeners: Some(listeners(node)),
        contexts: Some(contexts(node)),
        ..Overview::default()
    }
}

/// Restricts the overview to the caller's vhosts and connections, for a user without the
/// `monitoring` tag.
// rabbitmq: seen with 3.10 and 4.3
fn restrict_to_caller(app: &App, caller: &Caller, query: &ListQuery, overview: &mut Overview) {
    let mut lengths = Value::Null;
    let mut messages = Value::Null;
    for vhost in super::vhosts::list_local(app, caller, query) {
        aggregate::merge(&mut lengths, to_json(&vhost.totals));
        aggregate::merge(&mut messages, to_json(&vhost.message_stats));
    }
    (overview.queue_totals, overview.message_stats) = (read(&lengths), read(&messages));
    let mut connections = app.admin.connections();
    connections.retain(|connection| caller.owns(&connection.user));
    let objects = &mut overview.object_totals;
    objects.connections = connections.len() as u64;
    objects.channels = connections.iter().map(|connection| u64::from(connection.channels)).sum();
    objects.consumers = None;
    (overview.node, overview.listeners, overview.contexts) = (None, None, None);
}

fn capability(name: &str, description: &str) -> Capability {
    Capability {
        name: name.to_owned(),
        description: description.to_owned(),
        internal_purpose: None,
        enabled: true,
    }
}

fn exchange_types() -> Vec<Capability> {
    let names = ExchangeKind::ALL.iter().map(|kind| kind.name());
    let ordinary = names.filter(|name| *name != FEDERATION_UPSTREAM).map(|name| {
        capability(name, &format!("AMQP {name} exchange, as per the AMQP specification"))
    });
    // rabbitmq: forms do not offer a type that has an `internal_purpose`
    let helper = Capability {
        internal_purpose: Some("federation".to_owned()),
        ..capability(FEDERATION_UPSTREAM, "Federation upstream helper exchange")
    };
    ordinary.chain([helper]).collect()
}

/// Returns the plugins that always run, and those of the protocols that have a listener.
fn plugins(node: &dyn Admin) -> Vec<&'static str> {
    let mut names: Vec<_> = PLUGINS.into_iter().chain(LINK_PLUGINS).collect();
    for listener in node.listeners() {
        names.extend_from_slice(match &*listener.protocol {
            "mqtt" | "mqtt/ssl" => &["rabbitmq_mqtt"],
            "stomp" | "stomp/ssl" => &["rabbitmq_stomp"],
            "stream" | "stream/ssl" => &["rabbitmq_stream", "rabbitmq_stream_management"],
            "http/web-amqp" | "https/web-amqp" => &["rabbitmq_web_amqp"],
            "http/web-mqtt" | "https/web-mqtt" => &["rabbitmq_mqtt", "rabbitmq_web_mqtt"],
            "http/web-stomp" | "https/web-stomp" => &["rabbitmq_stomp", "rabbitmq_web_stomp"],
            _ => &[],
        });
    }
    sort::by(&mut names, Ord::cmp);
    names.dedup();
    names
}

/// Returns the broker and its plugins as Erlang applications, where some tools look for a plugin.
fn applications(node: &dyn Admin) -> Vec<Application> {
    let application = |name: &str| Application {
        name: name.to_owned(),
        description: "leveret".to_owned(),
        version: node.product_version().to_owned(),
    };
    ["rabbit"].into_iter().chain(plugins(node)).map(application).collect()
}

fn listeners(node: &dyn Admin) -> Vec<Listener> {
    let all = node.listeners().into_iter().map(|listener| Listener {
        node: node.node_name().to_owned(),
        protocol: listener.protocol.to_string(),
        ip_address: listener.ip.to_string(),
        port: listener.port,
        socket_opts: Object::from_iter([("nodelay".to_owned(), true.into())]),
    });
    all.collect()
}

fn contexts(node: &dyn Admin) -> Vec<WebContext> {
    node.listeners()
        .iter()
        .filter_map(|listener| {
            let description = match &*listener.protocol {
                "http" | "https" => "RabbitMQ Management",
                "http/prometheus" => "RabbitMQ Prometheus",
                _ => return None,
            };
            Some(WebContext {
                node: node.node_name().to_owned(),
                description: description.to_owned(),
                path: "/".to_owned(),
                ip: listener.ip.to_string(),
                port: listener.port.to_string(),
                ..WebContext::default()
            })
        })
        .collect()
}

pub(super) async fn list(request: Request) -> ApiResult {
    let Request { app, caller, head, query, .. } = request;
    let mut nodes = vec![to_json(&node(&app, &query))];
    let mut peers = app.gather(&caller, &head.with_query(query.unshaped_query())).await;
    for part in peers.take_values() {
        if let Value::Array(part) = part {
            nodes.extend(part.into_iter().map(with_current_names));
        }
    }
    if !head.local_only {
        let missing = app.admin.members().into_iter();
        let missing = missing.filter(|member| peers.missing.contains(&member.name));
        nodes.extend(missing.map(|member| to_json(&unreachable_node(&member))));
    }
    sort::by(&mut nodes, |a, b| a["name"].as_str().cmp(&b["name"].as_str()));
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
fn unreachable_node(member: &MemberView) -> UnreachableNode {
    UnreachableNode {
        name: member.name.to_string(),
        kind: "disc".to_owned(),
        running: false,
        being_drained: member.state == MemberState::Draining,
        leveret_cluster: membership(member),
    }
}

fn membership(member: &MemberView) -> Membership {
    Membership {
        number: member.number,
        address: member.address.to_string(),
        role: if member.witness { "witness" } else { "data" }.to_owned(),
        state: member.state.name().to_owned(),
        voter: member.votes,
        raft_leader: member.leads_agreement,
        queues_led: member.leads,
        replicas: member.copies,
        votes: member.votes,
        leads_agreement: member.leads_agreement,
        copies: member.copies,
    }
}

pub(super) async fn one(request: Request) -> ApiResult {
    let [name] = request.path();
    let memory: NodeParameters = request.parse_query()?;
    let Request { app, caller, head, query, .. } = &request;
    if let Some(member) = app.find_peer(&name) {
        let response = app.forward(&name, caller, head, Vec::new()).await;
        return response.or_else(|_| query.reply_one(&unreachable_node(&member)));
    }
    app.check_local_node(&name)?;
    let mut shown = node(app, query);
    shown.leveret_store = store_stats(&*app.admin);
    if memory.memory.as_deref() == Some("true") {
        shown.memory = Some(Memory::of(app).in_bytes());
    }
    query.reply_one(&shown)
}

/// Returns the message store statistics, for which RabbitMQ has no fields.
fn store_stats(node: &dyn Admin) -> Option<StoreStats> {
    let store = node.store_stats()?;
    let syncs = store.sync_seconds.count.max(1) as f64;
    Some(StoreStats {
        groups: store.groups,
        sync_micros_mean: (store.sync_seconds.sum * 1e6 / syncs).round() as u64,
        window_records: store.window_records,
        window_bytes: store.window_bytes,
        chunks: store.chunks,
        disk_bytes: store.disk_bytes,
        memory_bytes: store.memory_bytes,
        slow_writes: store.slow_writes,
    })
}

/// Returns the garbage collection backlog of RabbitMQ's statistics tables, which is always 0.
fn gc_queue_lengths() -> Object {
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
    zeros(&TABLES)
}

fn zeros(keys: &[&str]) -> Object {
    keys.iter().map(|key| ((*key).to_owned(), 0.into())).collect()
}

fn node(app: &App, query: &ListQuery) -> Node {
    let node = &*app.admin;
    let totals = &app.admin.totals();
    let resources = node.resources();
    let alarms = node.alarms();
    let counters = COUNTERS.iter().map(|row| (row.field.to_owned(), node.counter(row.counter)));
    let mut value = Node {
        name: node.node_name().to_owned(),
        kind: "disc".to_owned(),
        running: true,
        os_pid: resources.os_pid.to_string(),
        fd_total: resources.descriptors_total,
        fd_used: resources.descriptors_used,
        sockets_total: resources.sockets_total,
        sockets_used: totals.connections,
        mem_limit: resources.memory_limit,
        mem_used: resources.memory_used,
        mem_alarm: alarms.contains(&Alarm::Memory),
        mem_calculation_strategy: "rss".to_owned(),
        disk_free: resources.disk_free,
        disk_free_limit: resources.disk_limit,
        disk_free_alarm: alarms.contains(&Alarm::Disk),
        leveret_counters: counters.collect(),
        leveret_peer_alarms: super::health::peer_alarms(app),
        leveret_memory_budget: super::memory_budget::stats_with_names(app),
        rates_mode: "basic".to_owned(),
        uptime: node.uptime_ms(),
        processors: resources.processors,
        exchange_types: exchange_types(),
        auth_mechanisms: vec![
            capability("PLAIN", "SASL PLAIN authentication mechanism"),
            capability("AMQPLAIN", "QPid AMQPLAIN mechanism"),
        ],
        applications: applications(node),
        contexts: contexts(node),
        enabled_plugins: json::strings(plugins(node)),
        net_ticktime: 60,
        metrics_gc_queue_length: gc_queue_lengths(),
        db_dir: node.data_dir(),
        ra_open_file_metrics: zeros(&["ra_log_wal", "ra_log_segment_writer"]),
        rabbitmq_version: node.product_version().to_owned(),
        erlang_version: ERLANG_VERSION.to_owned(),
        erlang_full_version: FULL_VERSION.to_owned(),
        // One for the broker, plus one for each object that is an Erlang process in RabbitMQ.
        proc_used: 1 + totals.connections + totals.channels + totals.queues,
        proc_total: PROCESSES_MAX,
        leveret_unread_data: Some(json::strings(node.unread_data())).filter(|it| !it.is_empty()),
        churn: stats::of_churn(app, totals, query),
        ..Node::default()
    };
    insert_cluster(app, totals.queues, &mut value);
    value
}

/// Inserts this node's membership fields, network partitions and peer connections.
fn insert_cluster(app: &App, n_led: u64, value: &mut Node) {
    let members = app.admin.members();
    if let Some(own) = members.iter().find(|member| member.here) {
        // The cluster metadata lacks the non-durable queues without mirrors.
        let n_unlisted = n_led.saturating_sub(own.leads);
        let leads = own.leads + n_unlisted;
        let copies = own.copies + n_unlisted;
        value.leveret_cluster = Some(membership(&MemberView { leads, copies, ..own.clone() }));
        value.being_drained = own.state == MemberState::Draining;
    }
    value.being_drained |= app.admin.is_in_maintenance();
    let peers = members.iter().filter(|member| !member.here);
    // rabbitmq: partitions are the nodes that are running but unreachable
    let reported = app.admin.partitions();
    let partitioned = peers.clone().filter(|member| {
        member.is_running() && !member.connected || reported.contains(&member.name)
    });
    value.partitions = json::strings(partitioned.map(|member| &member.name));
    let connection = |member: &MemberView| {
        let (peer_addr, peer_port) = connection_names::host_and_port(&member.address);
        let timing = app.admin.link_timing(member.number);
        PeerConnection {
            name: member.name.to_string(),
            peer_addr,
            peer_port,
            leveret_round_trip_ms: timing.map(|it| it.round_trip.as_millis() as u64),
            leveret_lateness_ms: timing.map(|it| it.lateness.as_millis() as u64),
            ..PeerConnection::default()
        }
    };
    value.cluster_links = peers.filter(|member| member.connected).map(connection).collect();
}

pub(super) async fn cluster_name(request: Request) -> ApiResult {
    reply(Name { name: request.app.admin.cluster_name() })
}

pub(super) async fn put_cluster_name(request: Request) -> ApiResult {
    let Request { app, caller, body, .. } = request;
    let fields = body.fields().await?;
    let value = fields.required_text("name")?.into();
    app.propose(&caller, Command::PutGlobalParameter { name: CLUSTER_NAME.into(), value }).await?;
    no_content()
}

/// Returns the effective configuration as text. RabbitMQ returns Erlang terms here.
pub(super) async fn configuration(request: Request) -> ApiResult {
    Ok(request.app.admin.configuration().into_response())
}

pub(super) async fn version(request: Request) -> ApiResult {
    Ok(request.app.admin.product_version().to_owned().into_response())
}

pub(super) async fn extensions(_: Request) -> ApiResult {
    reply([Extension { javascript: "dispatcher.js".to_owned() }])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
