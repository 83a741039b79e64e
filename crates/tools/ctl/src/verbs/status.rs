//! `status`: rabbitmqctl's report, followed by leveret's own figures.

use super::memory::{self, Unit, format_bytes};
use super::table::Format;
use super::{Options, listeners, path_segment};
use crate::output::{print_json, print_text, printable};
use leveret_api::{MemoryBudgetStats, Node, NodeAlarm, Overview, StoreStats, read};
use serde_json::{Value, json};
use std::fmt::Display;

const LOG_FILE: &str = "<stdout>";

pub(super) async fn print(options: &Options, unit: &Unit) -> anyhow::Result<()> {
    let overview = options.target.get("/api/overview").await?;
    let name = read::<Overview>(&overview).node.unwrap_or_default();
    let node = options.target.get(&format!("/api/nodes/{}", path_segment(&name))).await?;
    let memory = memory::fetch(options, &name).await?;
    let n_vhosts = options.names("/api/vhosts").await?.len();
    if options.formatter == Format::Json {
        let mut status = Status::new(&overview, &node, memory, n_vhosts).to_json();
        // leveret adds the two responses as they are.
        (status["overview"], status["node"]) = (overview, node);
        print_json(&format!("{status:#}"));
        return Ok(());
    }
    options.print_info(&format!("Status of node {name} ..."));
    let status =
        Status::new(&printable(&overview), &printable(&node), printable(&memory), n_vhosts);
    print_text(&status.to_text(unit));
    Ok(())
}

/// The responses that the report is made of.
struct Status {
    overview: Overview,
    node: Node,
    memory: Value,
    n_vhosts: usize,
}

impl Status {
    fn new(overview: &Value, node: &Value, memory: Value, n_vhosts: usize) -> Self {
        Self { overview: read(overview), node: read(node), memory, n_vhosts }
    }

    // rabbitmq: rabbitmqctl status --formatter json
    fn to_json(&self) -> Value {
        let Self { overview, node, memory, n_vhosts } = self;
        let tags = &overview.node_tags;
        json!({
            "pid": node.os_pid.parse::<u32>().ok(),
            "os": "Linux",
            "uptime": node.uptime / 1000,
            "is_under_maintenance": node.being_drained,
            "rabbitmq_version": overview.rabbitmq_version,
            "product_name": "",
            "product_version": "",
            "erlang_version": node.erlang_full_version,
            "crypto_lib_version": node.crypto_lib_version,
            "processes": {"used": node.proc_used, "limit": node.proc_total},
            "run_queue": node.run_queue,
            "net_ticktime": node.net_ticktime,
            "enabled_plugin_file": "",
            "active_plugins": node.enabled_plugins,
            "data_directory": node.db_dir,
            "raft_data_directory": node.db_dir,
            "config_files": node.config_files,
            "log_files": [LOG_FILE],
            "alarms": Value::from_iter(alarms(node).iter().map(alarm_json)),
            "tags": if tags.is_empty() { Value::Array(Vec::new()) } else { tags.clone().into() },
            "memory": memory,
            "vm_memory_calculation_strategy": node.mem_calculation_strategy,
            "vm_memory_high_watermark_setting": {"absolute": node.mem_limit},
            "vm_memory_high_watermark_limit": node.mem_limit,
            "disk_free_limit": node.disk_free_limit,
            "disk_free": node.disk_free,
            "totals": {
                "connection_count": overview.object_totals.connections,
                "queue_count": overview.object_totals.queues,
                "virtual_host_count": n_vhosts,
            },
            "listeners": listeners::own(overview),
        })
    }

    fn to_text(&self, unit: &Unit) -> String {
        let Self { overview, node, .. } = self;
        let bullets =
            |items: &[String]| items.iter().map(|it| format!(" * {it}")).collect::<Vec<_>>();
        let plugins =
            [vec!["Enabled plugins:".to_owned(), String::new()], bullets(&node.enabled_plugins)];
        let directories =
            fields(&[("Node data directory", &node.db_dir), ("Raft data directory", &node.db_dir)]);
        let disk = fields(&[
            ("Low free disk space watermark", &unit.format(node.disk_free_limit)),
            ("Free disk space", &unit.format(node.disk_free)),
        ]);
        let totals =
            if node.leveret_cluster.is_none() { "Totals" } else { "Totals of the cluster" };
        let mut sections = vec![
            section("Runtime", self.runtime_lines()),
            section("Plugins", plugins.concat()),
            section("Data directory", directories),
            section("Config files", bullets(&node.config_files)),
            section("Log file(s)", bullets(&[LOG_FILE.to_owned()])),
            section("Alarms", alarms(node).iter().map(alarm_line)),
            section("Tags", overview.node_tags.iter().map(tag_line)),
            section("Memory", self.memory_lines(unit)),
            section("Free Disk Space", disk),
            section(totals, self.total_lines()),
            section("Resources", resource_lines(node)),
        ];
        if let Some(budget) = &node.leveret_memory_budget {
            sections.push(section("Memory budget", budget_lines(budget)));
        }
        sections
            .extend(node.leveret_store.iter().map(|it| section("Message store", store_lines(it))));
        sections.push(section(
            "Listeners",
            listeners::own(overview).iter().map(listeners::Listener::line),
        ));
        format!("{}\n", sections.concat().trim_end())
    }

    /// Puppet takes the first number after "RabbitMQ" for the version.
    fn runtime_lines(&self) -> Vec<String> {
        let Self { overview, node, .. } = self;
        fields(&[
            ("OS PID", &node.os_pid),
            ("OS", &"Linux"),
            ("Uptime (seconds)", &(node.uptime / 1000)),
            ("Is under maintenance?", &node.being_drained),
            ("RabbitMQ version", &overview.rabbitmq_version),
            ("Node name", &overview.node.as_deref().unwrap_or_default()),
            ("Version", &concat!("leveret ", env!("CARGO_PKG_VERSION"))),
            ("RabbitMQ version for clients", &overview.rabbitmq_version),
            ("Cluster name", &overview.cluster_name),
        ])
    }

    fn memory_lines(&self, unit: &Unit) -> Vec<String> {
        let limit = unit.format(self.node.mem_limit);
        let mut lines = fields(&[
            ("Total memory used", &unit.format(self.node.mem_used)),
            ("Calculation strategy", &self.node.mem_calculation_strategy),
            ("Memory high watermark setting", &format!("{limit}, computed to: {limit}")),
        ]);
        lines.push(String::new());
        lines.extend(memory::lines(&self.memory, unit, " %"));
        lines
    }

    fn total_lines(&self) -> Vec<String> {
        let objects = &self.overview.object_totals;
        let queued = &self.overview.queue_totals;
        fields(&[
            ("Connection count", &objects.connections),
            ("Queue count", &objects.queues),
            ("Virtual host count", &self.n_vhosts),
            ("Channel count", &objects.channels),
            ("Consumer count", &objects.consumers.unwrap_or_default()),
            ("Messages ready", &queued.messages_ready),
            ("Messages unacknowledged", &queued.messages_unacknowledged),
        ])
    }
}

/// Returns the alarms that block a node's publishers: its own, then those of its peers.
pub(super) fn alarms(node: &Node) -> Vec<NodeAlarm> {
    let own = |resource: &str| NodeAlarm { node: node.name.clone(), resource: resource.to_owned() };
    node.alarms().into_iter().map(own).chain(node.leveret_peer_alarms.clone()).collect()
}

/// Returns an alarm as rabbitmqctl's JSON has it.
pub(super) fn alarm_json(alarm: &NodeAlarm) -> Value {
    json!({"node": alarm.node, "type": "resource_limit", "resource": alarm.resource})
}

pub(super) fn alarm_line(alarm: &NodeAlarm) -> String {
    let resource = if alarm.resource == "memory" { "Memory" } else { "Free disk space" };
    format!("{resource} alarm on node {}", alarm.node)
}

/// Formats a tag of a node or of the cluster.
pub(super) fn tag_line((name, value): (&String, &Value)) -> String {
    format!("{name}: {}", value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

/// Formats a section of a report, with the empty line that ends it.
pub(super) fn section(title: &str, lines: impl IntoIterator<Item = String>) -> String {
    let lines = Vec::from_iter(lines);
    let body = if lines.is_empty() { "(none)".to_owned() } else { lines.join("\n") };
    format!("{title}\n\n{body}\n\n")
}

/// Formats `NAME: VALUE` lines.
fn fields(fields: &[(&str, &dyn Display)]) -> Vec<String> {
    fields.iter().map(|(name, value)| format!("{name}: {value}")).collect()
}

fn resource_lines(node: &Node) -> Vec<String> {
    let alarms = blocking_alarms(node);
    vec![
        format!("Alarms: {}", if alarms.is_empty() { "(none)".into() } else { alarms.join(", ") }),
        format!("Memory used: {} of {}", format_bytes(node.mem_used), format_bytes(node.mem_limit)),
        format!(
            "Disk free: {}, alarm below {}",
            format_bytes(node.disk_free),
            format_bytes(node.disk_free_limit)
        ),
        format!("File descriptors: {} of {}", node.fd_used, node.fd_total),
    ]
}

fn budget_lines(budget: &MemoryBudgetStats) -> Vec<String> {
    let part_of = |used, limit| format!("{} of {}", format_bytes(used), format_bytes(limit));
    let objects = part_of(budget.client_objects_bytes, budget.client_objects_limit_bytes);
    let mut lines = fields(&[
        ("Budget used", &part_of(budget.used_bytes(), budget.limit_bytes)),
        ("Uploads", &format_bytes(budget.uploads_bytes)),
        ("Large messages", &format_bytes(budget.messages_bytes)),
        ("Unread output", &format_bytes(budget.output_bytes)),
        ("Largest message", &format_bytes(budget.largest_message_bytes)),
        ("Client objects", &objects),
        ("Waiting reservations", &budget.waiting_reservations),
        ("Waiting connections", &budget.waiting_connections),
    ]);
    for connection in &budget.first_waiting {
        lines.push(match &connection.user_provided_name {
            Some(given) => format!(" * {} ({given})", connection.name),
            None => format!(" * {}", connection.name),
        });
    }
    let closed = budget.closed_connections.iter().filter(|(_, n)| **n > 0);
    lines.extend(closed.map(|(reason, n)| format!("Connections closed for {reason}: {n}")));
    lines
}

fn store_lines(store: &StoreStats) -> Vec<String> {
    vec![
        format!("Group commits: {}", store.groups),
        format!("Mean sync: {} µs", store.sync_micros_mean),
        format!(
            "In the log: {} in {} records",
            format_bytes(store.window_bytes),
            store.window_records
        ),
        format!("Chunks: {}", store.chunks),
        format!("On disk: {}", format_bytes(store.disk_bytes)),
        format!("Memory of the database: {} in write buffers", format_bytes(store.memory_bytes)),
        format!("Slow writes: {}", store.slow_writes),
    ]
}

/// Returns the alarms that block a node's publishers: its own, then those of its peers.
pub(crate) fn blocking_alarms(node: &Node) -> Vec<String> {
    let peers = node.leveret_peer_alarms.iter().map(|it| format!("{} on {}", it.resource, it.node));
    node.alarms().into_iter().map(str::to_owned).chain(peers).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(overview: &Value, node: &Value) -> String {
        Status::new(overview, node, json!({}), 1).to_text(&Unit::default())
    }

    #[test]
    fn status_shows_alarms_totals_and_listeners() {
        let overview = json!({
            "node": "rabbit@a", "cluster_name": "c", "rabbitmq_version": "4.1.0",
            "object_totals": {"queues": 3}, "queue_totals": {"messages_ready": 7},
            "listeners": [{"node": "rabbit@a", "ip_address": "::", "port": 5672, "protocol": "amqp"}],
        });
        let node = json!({
            "name": "rabbit@a", "being_drained": true,
            "uptime": 61_500, "os_pid": "12", "mem_used": 1_500_000, "mem_limit": 2_000_000_000u64,
            "mem_alarm": false, "disk_free_alarm": true, "disk_free": 10, "disk_free_limit": 50_000_000,
            "leveret_store": {"groups": 5, "chunks": 2},
        });
        let text = text_of(&overview, &node);
        for line in [
            "Uptime (seconds): 61",
            "Is under maintenance?: true",
            "RabbitMQ version: 4.1.0",
            "Node name: rabbit@a",
            "Free disk space alarm on node rabbit@a",
            "Total memory used: 0.0015 gb",
            "Alarms: disk",
            "Memory used: 1.5 MB of 2.0 GB",
            "Disk free: 10 bytes, alarm below 50.0 MB",
            "Queue count: 3",
            "Messages ready: 7",
            "Group commits: 5",
            "Interface: [::], port: 5672, protocol: amqp, purpose: AMQP 0-9-1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn status_shows_the_memory_budget_if_the_node_reports_one() {
        let node = json!({"leveret_memory_budget": {
            "limit_bytes": 9_000_000, "uploads_bytes": 1_000_000, "messages_bytes": 2_000_000,
            "waiting_connections": 2,
            "first_waiting": [{"name": "a -> b", "user_provided_name": "shop"}, {"name": "c -> b"}],
            "closed_connections": {"upload_stalled": 3, "unread_output": 0},
        }});
        let text = text_of(&json!({}), &node);
        for part in [
            "Budget used: 3.0 MB of 9.0 MB\nUploads: 1.0 MB\nLarge messages: 2.0 MB\n",
            "Waiting connections: 2\n * a -> b (shop)\n * c -> b\n",
            "c -> b\nConnections closed for upload_stalled: 3\n\n",
        ] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        assert!(!text_of(&json!({}), &json!({})).contains("Memory budget"));
    }

    #[test]
    fn status_of_a_cluster_node_separates_its_own_figures_from_those_of_its_peers() {
        let listener = |node, port| json!({"node": node, "port": port});
        let overview = json!({"node": "a", "listeners": [listener("a", 1), listener("b", 2)]});
        let alarms = [json!({"node": "b", "resource": "disk"})];
        let node = json!({"leveret_cluster": {}, "leveret_peer_alarms": alarms});
        let text = text_of(&overview, &node);
        for part in ["Alarms: disk on b\n", "Totals of the cluster\n", "port: 1,"] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }
        assert!(!text.contains("port: 2,"), "{text}");
    }
}
