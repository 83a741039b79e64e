//! `cluster_status`: rabbitmqctl's sections, followed by leveret's.

use super::status::{section, tag_line};
use super::{Options, listeners};
use crate::output::{print_json, print_text, printable};
use leveret_api::{FeatureFlag, Name, Node, Overview, read, read_list};
use serde_json::{Value, json};

pub(super) async fn print(options: &Options) -> anyhow::Result<()> {
    let nodes = options.target.get("/api/nodes").await?;
    let name = options.target.get("/api/cluster-name").await?;
    let overview = options.target.get("/api/overview").await?;
    let flags = options.target.get("/api/feature-flags").await.unwrap_or_default();
    let responses = [name, nodes, overview, flags];
    if options.is_json() {
        print_json(&format!("{:#}", Status::new(&responses).to_json()));
        return Ok(());
    }
    let responses = responses.each_ref().map(printable);
    let status = Status::new(&responses);
    let node = status.overview.node.as_deref().unwrap_or_default();
    options.print_info(&format!("Cluster status of node {node} ..."));
    print_text(&status.to_text());
    Ok(())
}

/// The responses that the report is made of.
struct Status {
    name: String,
    nodes: Vec<Node>,
    overview: Overview,
    /// The JSON output repeats these two with the fields that the broker's release has.
    raw_nodes: Value,
    raw_flags: Value,
}

impl Status {
    fn new([name, nodes, overview, flags]: &[Value; 4]) -> Self {
        Self {
            name: read::<Name>(name).name,
            nodes: read_list(nodes),
            overview: read(overview),
            raw_nodes: nodes.clone(),
            raw_flags: flags.clone(),
        }
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.running)
    }

    // rabbitmq: rabbitmqctl cluster_status --formatter json
    fn to_json(&self) -> Value {
        let by_node = |value: fn(&Node) -> Option<Value>| -> Value {
            self.running().filter_map(|node| Some((node.name.clone(), value(node)?))).collect()
        };
        let versions = |node: &Node| {
            Some(json!({
                "rabbitmq_name": "RabbitMQ", "rabbitmq_version": node.rabbitmq_version,
                "erlang_version": node.erlang_version, "leveret": node.erlang_full_version,
            }))
        };
        let members = self.nodes.iter().zip(self.raw_nodes.as_array().into_iter().flatten());
        let members = members
            .map(|(node, raw)| json!({"name": node.name, "cluster": raw["leveret_cluster"]}));
        json!({
            "cluster_name": self.name,
            "disk_nodes": Vec::from_iter(self.nodes.iter().map(|node| &node.name)),
            "ram_nodes": [],
            "running_nodes": Vec::from_iter(self.running().map(|node| &node.name)),
            "partitions": by_node(|node| unless_empty(node.partitions.clone())),
            "alarms": by_node(|node| unless_empty(node.alarms())),
            "maintenance_status": by_node(|node| Some(maintenance_status(node).into())),
            "versions": by_node(versions),
            "cpu_cores": by_node(|node| Some(node.processors.into())),
            "nodes": Value::from_iter(members),
            "listeners": listeners::by_node(&self.overview),
            "cluster_tags": self.overview.cluster_tags,
            "feature_flags": self.raw_flags,
        })
    }

    fn to_text(&self) -> String {
        let all = || self.nodes.iter();
        let name = |node: &Node| node.name.clone();
        let n_cores: u64 = all().map(|node| node.processors).sum();
        let basics = [
            format!("Cluster name: {}", self.name),
            format!("Total CPU cores available cluster-wide: {n_cores}"),
        ];
        let version = |node: &Node| {
            format!(
                "{}: RabbitMQ {} on {}",
                node.name, node.rabbitmq_version, node.erlang_full_version
            )
        };
        let cores =
            |node: &Node| format!("Node: {}, available CPU cores: {}", node.name, node.processors);
        let maintenance =
            |node: &Node| format!("Node: {}, status: {}", node.name, maintenance_status(node));
        let alarms = all().filter(|node| !node.alarms().is_empty());
        let alarms = alarms.map(|node| format!("{}: {}", node.name, node.alarms().join(", ")));
        let partitions = all().filter(|node| !node.partitions.is_empty());
        let partitions = partitions
            .map(|node| format!("{} cannot reach {}", node.name, node.partitions.join(", ")));
        let listeners = listeners::by_node(&self.overview).into_values().flatten();
        let listeners =
            listeners.map(|it| format!("Node: {}, interface: {}", it.api.node, it.address()));
        let flags = read_list::<FeatureFlag>(&self.raw_flags).into_iter();
        let flags = flags.map(|flag| format!("Flag: {}, state: {}", flag.name, flag.state));
        [
            section("Basics", basics),
            section("Cluster Tags", self.overview.cluster_tags.iter().map(tag_line)),
            section("Disk Nodes", all().map(name)),
            section("Running Nodes", self.running().map(name)),
            section("Versions", self.running().map(version)),
            section("CPU Cores", self.running().map(cores)),
            section("Maintenance status", self.running().map(maintenance)),
            section("Alarms", alarms),
            section("Network Partitions", partitions),
            section("Listeners", listeners),
            section("Feature flags", flags),
            section("Nodes", all().map(member_line)),
            section("Under Maintenance", all().filter(|node| node.being_drained).map(name)),
        ]
        .concat()
    }
}

fn unless_empty(items: Vec<impl Into<Value>>) -> Option<Value> {
    (!items.is_empty()).then(|| items.into())
}

fn maintenance_status(node: &Node) -> &'static str {
    if node.being_drained { "under maintenance" } else { "not under maintenance" }
}

/// Describes a node's part in the cluster, from the fields that brokers of every release send.
fn member_line(node: &Node) -> String {
    let Some(own) = &node.leveret_cluster else { return format!("{}  standalone", node.name) };
    let voter = match (own.votes, own.leads_agreement) {
        (_, true) => "Raft leader",
        (true, _) => "voter",
        _ => "non-voter",
    };
    let state = if !node.running && own.state == "up" { "unreachable" } else { &own.state };
    format!(
        "{}  {state}, {}, {voter}, leads {} queues, has {} replicas",
        node.name, own.role, own.queues_led, own.copies
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_status_shows_roles_alarms_and_partitions() {
        let nodes = json!([
            {"name": "rabbit@a", "running": true, "mem_alarm": true, "partitions": ["rabbit@b"],
             "leveret_cluster": {"state": "up", "role": "data", "votes": true, "leads_agreement": true,
                                 "queues_led": 2, "copies": 5}},
            {"name": "rabbit@c", "running": false,
             "leveret_cluster": {"state": "down", "role": "witness", "votes": true,
                                 "leads_agreement": false, "queues_led": 0, "copies": 0}},
        ]);
        let status = Status::new(&[json!({"name": "hares"}), nodes, Value::Null, Value::Null]);
        let text = status.to_text();
        for line in [
            "Cluster name: hares",
            "rabbit@a  up, data, Raft leader, leads 2 queues, has 5 replicas",
            "rabbit@c  down, witness, voter, leads 0 queues, has 0 replicas",
            "rabbit@a: memory",
            "rabbit@a cannot reach rabbit@b",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
        let shown = status.to_json();
        assert_eq!(shown["running_nodes"], json!(["rabbit@a"]));
        assert_eq!(shown["disk_nodes"], json!(["rabbit@a", "rabbit@c"]));
        assert_eq!(shown["alarms"], json!({"rabbit@a": ["memory"]}));
    }
}
