//! `status`: rabbitmqctl's report, followed by leveret's own figures.

use super::memory::{self, Unit};
use super::node::{blocking_alarms, format_bytes, text};
use super::table::Format;
use super::{Options, listeners, names_of, path_segment};
use crate::output::{print_json, print_text, printable};
use serde_json::{Value, json};

pub(super) async fn print(options: &Options, unit: &Unit) -> anyhow::Result<()> {
    let overview = options.target.get("/api/overview").await?;
    let name = text(&overview["node"]);
    let node = options.target.get(&format!("/api/nodes/{}", path_segment(&name))).await?;
    let memory = memory::fetch(options, &name).await?;
    let n_vhosts = names_of(&options.target.get("/api/vhosts?columns=name").await?).len();
    let status = status_json(&overview, &node, &memory, n_vhosts);
    if options.formatter == Format::Json {
        print_json(&format!("{status:#}"));
        return Ok(());
    }
    options.print_info(&format!("Status of node {name} ..."));
    print_text(&status_text(&printable(&status), unit));
    Ok(())
}

// rabbitmq: rabbitmqctl status --formatter json; `overview` and `node` are leveret's
fn status_json(overview: &Value, node: &Value, memory: &Value, n_vhosts: usize) -> Value {
    let totals = &overview["object_totals"];
    let tags = overview["node_tags"].as_object().filter(|tags| !tags.is_empty());
    json!({
        "pid": text(&node["os_pid"]).parse::<u32>().ok(),
        "os": "Linux",
        "uptime": node["uptime"].as_u64().unwrap_or(0) / 1000,
        "is_under_maintenance": node["being_drained"] == true,
        "rabbitmq_version": overview["rabbitmq_version"],
        "product_name": "",
        "product_version": "",
        "erlang_version": node["erlang_full_version"],
        "crypto_lib_version": node["crypto_lib_version"],
        "processes": {"used": node["proc_used"], "limit": node["proc_total"]},
        "run_queue": node["run_queue"],
        "net_ticktime": node["net_ticktime"],
        "enabled_plugin_file": "",
        "active_plugins": node["enabled_plugins"],
        "data_directory": node["db_dir"],
        "raft_data_directory": node["db_dir"],
        "config_files": node["config_files"],
        "log_files": ["<stdout>"],
        "alarms": alarms(node),
        "tags": tags.map_or_else(|| json!([]), |tags| json!(tags)),
        "memory": memory,
        "vm_memory_calculation_strategy": node["mem_calculation_strategy"],
        "vm_memory_high_watermark_setting": {"absolute": node["mem_limit"]},
        "vm_memory_high_watermark_limit": node["mem_limit"],
        "disk_free_limit": node["disk_free_limit"],
        "disk_free": node["disk_free"],
        "totals": {
            "connection_count": totals["connections"],
            "queue_count": totals["queues"],
            "virtual_host_count": n_vhosts,
        },
        "listeners": listeners::own(overview),
        "overview": overview,
        "node": node,
    })
}

/// Returns the alarms that block a node's publishers, as rabbitmqctl's JSON has them.
pub(super) fn alarms(node: &Value) -> Vec<Value> {
    let alarm = |node: &Value, resource: &Value| json!({"node": node, "type": "resource_limit", "resource": resource});
    let own = [("mem_alarm", "memory"), ("disk_free_alarm", "disk")].into_iter();
    let own = own.filter(|(key, _)| node[*key] == true);
    let peers = node["leveret_peer_alarms"].as_array().into_iter().flatten();
    own.map(|(_, resource)| alarm(&node["name"], &json!(resource)))
        .chain(peers.map(|it| alarm(&it["node"], &it["resource"])))
        .collect()
}

/// Formats one of the results of [`alarms`].
pub(super) fn alarm_line(alarm: &Value) -> String {
    let resource = if alarm["resource"] == "memory" { "Memory" } else { "Free disk space" };
    format!("{resource} alarm on node {}", text(&alarm["node"]))
}

/// Formats a section of a report, with the empty line that ends it.
pub(super) fn section(title: &str, lines: &[String]) -> String {
    let body = if lines.is_empty() { "(none)".to_owned() } else { lines.join("\n") };
    format!("{title}\n\n{body}\n\n")
}

/// Formats `NAME: VALUE` lines.
fn fields(fields: &[(&str, &Value)]) -> Vec<String> {
    fields.iter().map(|(name, value)| format!("{name}: {}", text(value))).collect()
}

fn each(list: &Value, line: impl Fn(&Value) -> String) -> Vec<String> {
    list.as_array().into_iter().flatten().map(line).collect()
}

fn status_text(status: &Value, unit: &Unit) -> String {
    let bullets = |key: &str| each(&status[key], |item| format!(" * {}", text(item)));
    let size = |key: &str| json!(unit.format(&status[key]));
    let plugins = [vec!["Enabled plugins:".to_owned(), String::new()], bullets("active_plugins")];
    let directories = [
        ("Node data directory", &status["data_directory"]),
        ("Raft data directory", &status["raft_data_directory"]),
    ];
    let tags = status["tags"].as_object().into_iter().flatten();
    let tags: Vec<_> = tags.map(|(name, value)| (&**name, value)).collect();
    let disk = [
        ("Low free disk space watermark", &size("disk_free_limit")),
        ("Free disk space", &size("disk_free")),
    ];
    let node = &status["node"];
    let totals = if node["leveret_cluster"].is_null() { "Totals" } else { "Totals of the cluster" };
    let mut sections = vec![
        section("Runtime", &runtime_lines(status)),
        section("Plugins", &plugins.concat()),
        section("Data directory", &fields(&directories)),
        section("Config files", &bullets("config_files")),
        section("Log file(s)", &bullets("log_files")),
        section("Alarms", &each(&status["alarms"], alarm_line)),
        section("Tags", &fields(&tags)),
        section("Memory", &memory_lines(status, unit)),
        section("Free Disk Space", &fields(&disk)),
        section(totals, &total_lines(status)),
        section("Resources", &resource_lines(node)),
    ];
    if node["leveret_store"].is_object() {
        sections.push(section("Message store", &store_lines(&node["leveret_store"])));
    }
    sections.push(section("Listeners", &each(&status["listeners"], listeners::line)));
    format!("{}\n", sections.concat().trim_end())
}

/// Puppet takes the first number after "RabbitMQ" for the version.
fn runtime_lines(status: &Value) -> Vec<String> {
    fields(&[
        ("OS PID", &status["pid"]),
        ("OS", &status["os"]),
        ("Uptime (seconds)", &status["uptime"]),
        ("Is under maintenance?", &status["is_under_maintenance"]),
        ("RabbitMQ version", &status["rabbitmq_version"]),
        ("Node name", &status["overview"]["node"]),
        ("Version", &json!(concat!("leveret ", env!("CARGO_PKG_VERSION")))),
        ("RabbitMQ version for clients", &status["rabbitmq_version"]),
        ("Cluster name", &status["overview"]["cluster_name"]),
    ])
}

fn memory_lines(status: &Value, unit: &Unit) -> Vec<String> {
    let limit = unit.format(&status["vm_memory_high_watermark_limit"]);
    let mut lines = fields(&[
        ("Total memory used", &json!(unit.format(&status["node"]["mem_used"]))),
        ("Calculation strategy", &status["vm_memory_calculation_strategy"]),
        ("Memory high watermark setting", &json!(format!("{limit}, computed to: {limit}"))),
    ]);
    lines.push(String::new());
    lines.extend(memory::lines(&status["memory"], unit, " %"));
    lines
}

fn total_lines(status: &Value) -> Vec<String> {
    let objects = &status["overview"]["object_totals"];
    let queued = &status["overview"]["queue_totals"];
    fields(&[
        ("Connection count", &objects["connections"]),
        ("Queue count", &objects["queues"]),
        ("Virtual host count", &status["totals"]["virtual_host_count"]),
        ("Channel count", &objects["channels"]),
        ("Consumer count", &objects["consumers"]),
        ("Messages ready", &queued["messages_ready"]),
        ("Messages unacknowledged", &queued["messages_unacknowledged"]),
    ])
}

fn resource_lines(node: &Value) -> Vec<String> {
    let alarms = blocking_alarms(node);
    let size = |key: &str| format_bytes(&node[key]);
    vec![
        format!("Alarms: {}", if alarms.is_empty() { "(none)".into() } else { alarms.join(", ") }),
        format!("Memory used: {} of {}", size("mem_used"), size("mem_limit")),
        format!("Disk free: {}, alarm below {}", size("disk_free"), size("disk_free_limit")),
        format!("File descriptors: {} of {}", node["fd_used"], node["fd_total"]),
    ]
}

fn store_lines(store: &Value) -> Vec<String> {
    let size = |key: &str| format_bytes(&store[key]);
    vec![
        format!("Group commits: {}", store["groups"]),
        format!("Mean sync: {} µs", store["sync_micros_mean"]),
        format!("In the log: {} in {} records", size("window_bytes"), store["window_records"]),
        format!("Chunks: {}", store["chunks"]),
        format!("On disk: {}", size("disk_bytes")),
        format!("Memory of the database: {} in write buffers", size("memory_bytes")),
        format!("Slow writes: {}", store["slow_writes"]),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(overview: &Value, node: &Value) -> String {
        status_text(&status_json(overview, node, &json!({}), 1), &Unit::default())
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
