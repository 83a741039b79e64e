//! Verbs for cluster status and queue replicas, from rabbitmqctl and rabbitmq-queues.

use super::health::Check;
use super::request::{Request, delete_with_body, post, send_all};
use super::table::{Format, Table};
use super::{Options, listeners, path_segment};
use crate::failure::Failure;
use crate::output::{print_json, print_line, print_text, printable};
use crate::progress::{self, Progress};
use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::time::Duration;

/// Interval between polls while mirrors synchronise.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Verbs for the cluster and queue replicas.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum ReplicaVerb {
    /// Show the cluster's nodes, alarms and network partitions.
    ClusterStatus,
    /// Synchronise the mirrors of a mirrored queue.
    ///
    /// On a terminal the command shows progress until all mirrors are in sync, and Ctrl-C cancels
    /// the synchronisation.
    SyncQueue {
        /// Name of the mirrored queue.
        queue: String,
    },
    /// Cancel the synchronisation of a mirrored queue.
    ///
    /// Its mirrors become in sync once the messages that they lack have been consumed.
    CancelSyncQueue {
        /// Name of the mirrored queue.
        queue: String,
    },
    /// Say why a queue is slow or stuck, and what to do.
    ///
    /// Looks at consumers, length limits, alarms, disks, followers and the cluster's majority.
    ExplainQueue {
        /// Name of the queue.
        queue: String,
    },
    /// Show the replicas of a quorum queue with their log positions.
    QuorumStatus {
        /// Name of the quorum queue.
        queue: String,
    },
    /// Show the writer and replicas of a stream.
    StreamStatus {
        /// Name of the stream.
        queue: String,
    },
    /// Add a replica to a quorum queue or stream.
    #[command(visible_alias = "add_replica")]
    AddMember {
        /// Name of the quorum queue or stream.
        queue: String,
        /// Name of the node that gets the replica.
        node: String,
    },
    /// Remove a replica from a quorum queue or stream.
    #[command(visible_alias = "delete_replica")]
    DeleteMember {
        /// Name of the quorum queue or stream.
        queue: String,
        /// Name of the node that holds the replica.
        node: String,
    },
    /// Add a replica on one node to all matching quorum queues and streams.
    Grow {
        /// Name of the node that gets the replicas.
        node: String,
        /// Which of the matching queues get a replica.
        #[arg(value_enum)]
        strategy: Strategy,
        /// Regular expression that the virtual host's name must match.
        #[arg(long = "vhost-pattern", alias = "vhost_pattern", default_value = ".*")]
        vhost_pattern: String,
        /// Regular expression that the queue's name must match.
        #[arg(long = "queue-pattern", alias = "queue_pattern", default_value = ".*")]
        queue_pattern: String,
    },
    /// Remove all quorum queue replicas from a node.
    Shrink {
        /// Name of the node.
        node: String,
    },
    /// Spread the queue leaders evenly over the nodes.
    Rebalance {
        /// Ignored; accepted for compatibility with rabbitmq-queues. All queue types are
        /// rebalanced.
        #[arg(default_value = "all")]
        kind: String,
    },
    /// Transfer a queue's leadership to another replica.
    TransferQueueLeader {
        /// Name of the queue.
        queue: String,
        /// Name of the node whose replica becomes the leader.
        node: String,
    },
    /// Force an out-of-sync replica to lead; can lose messages.
    ///
    /// Use this only when no in-sync replica will come back. Messages that only those replicas held
    /// are lost.
    PromoteQueue {
        /// Name of the queue.
        queue: String,
        /// Name of the node whose replica becomes the leader.
        node: String,
    },
    /// Exit with 0 if this node can stop without a loss of quorum.
    ///
    /// Fails if a queue or the metadata Raft group depends on this node for its majority.
    CheckIfNodeIsQuorumCritical,
    /// Exit with 0 if mirrored queues led here can fail over.
    ///
    /// Fails if this node leads a mirrored queue that has no in-sync mirror.
    CheckIfNodeIsMirrorSyncCritical,
}

/// Selects the queues to which `grow` adds a replica.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Strategy {
    /// Every matching queue.
    All,
    /// Only queues with an even number of replicas.
    Even,
}

// rabbitmq: rabbitmq-queues quorum_status
const QUORUM_COLUMNS: [&str; 10] = [
    "Node Name",
    "Raft State",
    "Membership",
    "Last Log Index",
    "Last Written",
    "Last Applied",
    "Commit Index",
    "Snapshot Index",
    "Term",
    "Machine Version",
];

impl ReplicaVerb {
    /// Returns whether the result depends on which node of the cluster handles the verb.
    pub(super) fn is_node_specific(&self) -> bool {
        matches!(self, Self::CheckIfNodeIsQuorumCritical | Self::CheckIfNodeIsMirrorSyncCritical)
    }

    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let (vhost, v) = (&options.vhost, path_segment(&options.vhost));
        let action = |queue: &str, action: &str| {
            let path = format!("/api/queues/{v}/{}/actions", path_segment(queue));
            post(path, json!({"action": action}))
        };
        let quorum = |queue: &str, what: &str| {
            format!("/api/queues/quorum/{v}/{}/replicas/{what}", path_segment(queue))
        };
        let lead = |queue: &str, how: &str, node: &str| {
            let path = format!("/api/leveret/queues/{v}/{}/{how}", path_segment(queue));
            post(path, json!({"node": node}))
        };
        let (message, request) = match self {
            Self::ClusterStatus => return cluster_status(options).await,
            Self::SyncQueue { queue } => {
                let message = format!("Synchronising queue '{queue}' in vhost '{vhost}' ...");
                send_all(options, &message, vec![action(queue, "sync")]).await?;
                if progress::is_interactive() && !options.quiet && !options.silent {
                    watch_sync(options, queue, action(queue, "cancel_sync")).await?;
                }
                return Ok(());
            }
            Self::CancelSyncQueue { queue } => (
                format!("Stopping synchronising queue '{queue}' in vhost '{vhost}' ..."),
                action(queue, "cancel_sync"),
            ),
            Self::ExplainQueue { queue } => return explain(options, queue).await,
            Self::QuorumStatus { queue } => return print_replicas(options, queue, "quorum").await,
            Self::StreamStatus { queue } => return print_replicas(options, queue, "stream").await,
            Self::AddMember { queue, node } => (
                format!("Adding a replica for queue {queue} on node {node}..."),
                post(quorum(queue, "add"), json!({"node": node})),
            ),
            Self::DeleteMember { queue, node } => (
                format!("Removing a replica of queue {queue} on node {node}..."),
                delete_with_body(quorum(queue, "delete"), json!({"node": node})),
            ),
            Self::Grow { node, strategy, vhost_pattern, queue_pattern } => {
                let strategy = match strategy {
                    Strategy::All => "all",
                    Strategy::Even => "even",
                };
                let body = json!({
                    "strategy": strategy, "vhost_pattern": vhost_pattern, "queue_pattern": queue_pattern,
                });
                let path = format!("/api/leveret/replicas/on/{}", path_segment(node));
                options.print_info(&format!("Growing quorum queues on {node}..."));
                return print_results(options, post(path, body)).await;
            }
            Self::Shrink { node } => {
                let path = format!("/api/leveret/replicas/on/{}", path_segment(node));
                options.print_info(&format!("Shrinking quorum queues on {node}..."));
                return print_results(options, delete_with_body(path, json!({}))).await;
            }
            Self::Rebalance { kind: _ } => (
                "Rebalancing leaders of queues ...".to_owned(),
                post("/api/rebalance/queues".to_owned(), json!({})),
            ),
            Self::TransferQueueLeader { queue, node } => (
                format!("Moving the leader of queue '{queue}' in vhost '{vhost}' to {node} ..."),
                lead(queue, "leader", node),
            ),
            Self::PromoteQueue { queue, node } => (
                format!(
                    "Promoting the replica of queue '{queue}' in vhost '{vhost}' on {node} ..."
                ),
                lead(queue, "promote", node),
            ),
            Self::CheckIfNodeIsQuorumCritical => {
                return Check::QuorumCritical.run(options).await;
            }
            Self::CheckIfNodeIsMirrorSyncCritical => {
                return Check::MirrorSyncCritical.run(options).await;
            }
        };
        send_all(options, &message, vec![request]).await
    }
}

/// Prints the replicas of a queue. Fails unless its type is `kind`.
async fn print_replicas(options: &Options, name: &str, kind: &str) -> anyhow::Result<()> {
    let place = format!("{}/{}", path_segment(&options.vhost), path_segment(name));
    let queue = options.target.get(&format!("/api/queues/{place}")).await?;
    if queue["type"] != kind {
        let text = format!("'{name}' is not a {kind} queue: its type is {}", queue["type"]);
        return Err(Failure::usage(text).into());
    }
    let (noun, node) = (if kind == "stream" { kind } else { "queue" }, options.node_name().await?);
    options.print_info(&format!("Status of {noun} {name} on node {node} ..."));
    let table = if kind == "quorum" {
        let replicas = options.target.get(&format!("/api/queues/quorum/{place}/status")).await?;
        Table::from_json(&replicas, &QUORUM_COLUMNS)
    } else {
        stream_table(&queue)
    };
    // rabbitmq: quorum_status and stream_status default to pretty_table
    let formatter = match options.formatter {
        Format::Table => Format::PrettyTable,
        other => other,
    };
    Options { formatter, ..options.clone() }.print_table(&table);
    Ok(())
}

// rabbitmq: rabbitmq-streams stream_status
fn stream_table(queue: &Value) -> Table {
    let online = queue["online"].as_array().map(Vec::as_slice).unwrap_or_default();
    let row = |node: &Value| {
        let state = match node {
            node if *node == queue["leader"] => "writer",
            node if online.contains(node) => "replica",
            _ => "noproc",
        };
        vec![node.clone(), json!(state)]
    };
    Table {
        columns: ["node", "role"].map(str::to_owned).into(),
        rows: queue["members"].as_array().into_iter().flatten().map(row).collect(),
    }
}

async fn explain(options: &Options, name: &str) -> anyhow::Result<()> {
    let place = format!("{}/{}", path_segment(&options.vhost), path_segment(name));
    let found = options.target.get(&format!("/api/leveret/queues/{place}/explanation")).await?;
    if options.formatter == Format::Json {
        print_json(&format!("{found:#}"));
    } else {
        explanation_lines(&found, name).iter().for_each(|line| print_line(line));
    }
    Ok(())
}

fn explanation_lines(explanation: &Value, name: &str) -> Vec<String> {
    let summary = explanation["summary"].as_str().map(|text| format!("Queue '{name}': {text}"));
    let mut lines: Vec<String> = summary.into_iter().collect();
    let findings = explanation["findings"].as_array().map(Vec::as_slice).unwrap_or_default();
    for finding in findings {
        let [problem, advice] =
            ["problem", "advice"].map(|key| finding[key].as_str().unwrap_or(""));
        lines.extend([format!("- {problem}"), format!("  What to do: {advice}")]);
    }
    if findings.is_empty() {
        lines.push("Nothing holds this queue up.".to_owned());
    }
    lines
}

/// Waits until all mirrors are in sync. Ctrl-C sends `cancel`.
async fn watch_sync(options: &Options, queue: &str, cancel: Request) -> anyhow::Result<()> {
    let path = format!("/api/queues/{}/{}", path_segment(&options.vhost), path_segment(queue));
    let progress = Progress::bar("mirrors are in sync");
    loop {
        let queue = options.target.get(&path).await?;
        let count = |key: &str| queue[key].as_array().map_or(0, Vec::len);
        let (ready, all) = (count("synchronised_slave_nodes"), count("slave_nodes"));
        progress.set_count(ready as u64, all as u64);
        if ready >= all {
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            _ = tokio::signal::ctrl_c() => return cancel.send(options).await.map(drop),
        }
    }
}

/// Sends a request and prints the per-queue results in its response.
async fn print_results(options: &Options, request: Request) -> anyhow::Result<()> {
    let done = request.send(options).await?;
    let columns = ["vhost", "name", "result", "reason"];
    options.print_table(&Table::from_json(&done, &columns));
    Ok(())
}

async fn cluster_status(options: &Options) -> anyhow::Result<()> {
    let nodes = options.target.get("/api/nodes").await?;
    let name = options.target.get("/api/cluster-name").await?;
    let overview = options.target.get("/api/overview").await?;
    let flags = options.target.get("/api/feature-flags").await.unwrap_or_default();
    let mut status = status_json(&nodes, &name);
    status["listeners"] = listeners::by_node(&overview);
    status["cluster_tags"] = overview["cluster_tags"].clone();
    status["feature_flags"] = flags;
    if options.formatter == Format::Json {
        print_json(&format!("{status:#}"));
        return Ok(());
    }
    options.print_info(&format!(
        "Cluster status of node {} ...",
        super::node::text(&overview["node"])
    ));
    print_text(&status_text(&printable(&nodes), &printable(&status)));
    Ok(())
}

fn names(nodes: &Value, keep: impl Fn(&Value) -> bool) -> Vec<&str> {
    let all = nodes.as_array().into_iter().flatten();
    all.filter(|node| keep(node)).filter_map(|node| node["name"].as_str()).collect()
}

fn alarms(node: &Value) -> Vec<&'static str> {
    let all = [("mem_alarm", "memory"), ("disk_free_alarm", "disk")].into_iter();
    all.filter(|(key, _)| node[*key] == true).map(|(_, alarm)| alarm).collect()
}

// rabbitmq: rabbitmqctl cluster_status --formatter json
fn status_json(nodes: &Value, name: &Value) -> Value {
    let running = names(nodes, |node| node["running"] == true);
    let of = |what: &dyn Fn(&Value) -> Value| -> Value {
        let all = nodes.as_array().into_iter().flatten();
        let fields = all.filter(|node| node["running"] == true && !what(node).is_null());
        fields
            .filter_map(|node| Some((node["name"].as_str()?.to_owned(), what(node))))
            .collect::<serde_json::Map<_, _>>()
            .into()
    };
    json!({
        "cluster_name": name["name"],
        "disk_nodes": names(nodes, |_| true),
        "ram_nodes": [],
        "running_nodes": running,
        "partitions": of(&|node| {
            let unreachable = &node["partitions"];
            if unreachable.as_array().is_some_and(|all| !all.is_empty()) { unreachable.clone() } else { Value::Null }
        }),
        "alarms": of(&|node| {
            let on = alarms(node);
            if on.is_empty() { Value::Null } else { json!(on) }
        }),
        "maintenance_status": of(&|node| {
            json!(if node["being_drained"] == true { "under maintenance" } else { "not under maintenance" })
        }),
        "versions": of(&|node| {
            json!({
                "rabbitmq_name": "RabbitMQ", "rabbitmq_version": node["rabbitmq_version"],
                "erlang_version": node["erlang_version"], "leveret": node["erlang_full_version"],
            })
        }),
        "cpu_cores": of(&|node| node["processors"].clone()),
        "nodes": nodes.as_array().into_iter().flatten().map(|node| {
            json!({"name": node["name"], "cluster": node["leveret_cluster"]})
        }).collect::<Vec<_>>(),
    })
}

/// Formats the result of [`status_json`] in rabbitmqctl's sections, followed by leveret's.
fn status_text(nodes: &Value, status: &Value) -> String {
    let mut out = String::new();
    let mut section = |title: &str, lines: Vec<String>| {
        let lines = if lines.is_empty() { vec!["(none)".to_owned()] } else { lines };
        let _ = writeln!(out, "{title}\n\n{}\n", lines.join("\n"));
    };
    let all = || nodes.as_array().into_iter().flatten();
    let name = status["cluster_name"].as_str().unwrap_or_default();
    let n_cores: u64 = all().filter_map(|node| node["processors"].as_u64()).sum();
    let cores = format!("Total CPU cores available cluster-wide: {n_cores}");
    section("Basics", vec![format!("Cluster name: {name}"), cores]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let described = |node: &Value| {
        let own = &node["leveret_cluster"];
        if own.is_null() {
            return format!("{}  standalone", text(&node["name"]));
        }
        let votes = match (own["votes"] == true, own["leads_agreement"] == true) {
            (_, true) => "Raft leader",
            (true, _) => "voter",
            _ => "non-voter",
        };
        let is_unreachable = node["running"] != true && own["state"] == "up";
        format!(
            "{}  {}, {}, {votes}, leads {} queues, has {} replicas",
            text(&node["name"]),
            if is_unreachable { "unreachable".to_owned() } else { text(&own["state"]) },
            text(&own["role"]),
            own["queues_led"],
            own["copies"],
        )
    };
    let fields = |key: &str| status[key].as_object().into_iter().flatten();
    let each = |key: &str, line: &dyn Fn(&String, &Value) -> String| {
        fields(key).map(|(name, value)| line(name, value)).collect::<Vec<_>>()
    };
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    section("Cluster Tags", each("cluster_tags", &|tag, value| format!("{tag}: {}", text(value))));
    section("Disk Nodes", items(&status["disk_nodes"]).iter().map(text).collect());
    section("Running Nodes", items(&status["running_nodes"]).iter().map(text).collect());
    section(
        "Versions",
        each("versions", &|node, it| {
            format!(
                "{node}: RabbitMQ {} on {}",
                text(&it["rabbitmq_version"]),
                text(&it["leveret"])
            )
        }),
    );
    section(
        "CPU Cores",
        each("cpu_cores", &|node, n| format!("Node: {node}, available CPU cores: {n}")),
    );
    section(
        "Maintenance status",
        each("maintenance_status", &|node, it| format!("Node: {node}, status: {}", text(it))),
    );
    let alarm = |node: &Value| {
        let on = alarms(node);
        (!on.is_empty()).then(|| format!("{}: {}", text(&node["name"]), on.join(", ")))
    };
    section("Alarms", all().filter_map(alarm).collect());
    let unreachable = |node: &Value| {
        let unreachable: Vec<_> =
            node["partitions"].as_array().into_iter().flatten().map(text).collect();
        (!unreachable.is_empty())
            .then(|| format!("{} cannot reach {}", text(&node["name"]), unreachable.join(", ")))
    };
    section("Network Partitions", all().filter_map(unreachable).collect());
    let listener =
        |it: Value| format!("Node: {}, interface: {}", text(&it["node"]), listeners::address(&it));
    section(
        "Listeners",
        fields("listeners").flat_map(|(_, all)| items(all)).map(listener).collect(),
    );
    let flag = |it: &Value| format!("Flag: {}, state: {}", text(&it["name"]), text(&it["state"]));
    section("Feature flags", items(&status["feature_flags"]).iter().map(flag).collect());
    section("Nodes", all().map(described).collect());
    let drained = names(nodes, |node| node["being_drained"] == true);
    section("Under Maintenance", drained.into_iter().map(str::to_owned).collect());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grow_takes_its_patterns_with_hyphens_or_underscores() {
        let command = ReplicaVerb::augment_subcommands(clap::Command::new("ctl"));
        for flag in ["--queue-pattern", "--vhost-pattern", "--queue_pattern", "--vhost_pattern"] {
            let parsed =
                command.clone().try_get_matches_from(["ctl", "grow", "n", "all", flag, "^a"]);
            assert!(parsed.is_ok(), "{flag}");
        }
    }

    #[test]
    fn stream_replicas_are_writer_replica_or_noproc() {
        let queue = json!({"leader": "b", "members": ["a", "b", "c"], "online": ["a", "b"]});
        let table = stream_table(&queue).render(Format::Table, false);
        assert_eq!(table, "a\treplica\nb\twriter\nc\tnoproc\n");
    }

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
        let name = json!({"name": "hares"});
        let text = status_text(&nodes, &status_json(&nodes, &name));
        for line in [
            "Cluster name: hares",
            "rabbit@a  up, data, Raft leader, leads 2 queues, has 5 replicas",
            "rabbit@c  down, witness, voter, leads 0 queues, has 0 replicas",
            "rabbit@a: memory",
            "rabbit@a cannot reach rabbit@b",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
        let shown = status_json(&nodes, &name);
        assert_eq!(shown["running_nodes"], json!(["rabbit@a"]));
        assert_eq!(shown["disk_nodes"], json!(["rabbit@a", "rabbit@c"]));
        assert_eq!(shown["alarms"], json!({"rabbit@a": ["memory"]}));
    }
}
