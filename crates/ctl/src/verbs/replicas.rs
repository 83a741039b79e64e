//! The verbs about the cluster and the copies of queues, of rabbitmqctl and rabbitmq-queues.

use super::request::{Request, carry_out, delete_with, post};
use super::table::{Format, Table};
use super::{Options, print, segment};
use crate::failure::Failure;
use crate::progress;
use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::time::Duration;

/// How often a queue is looked at whose mirrors are waited for.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The cluster, and where queues have their copies.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum Replicas {
    /// The nodes of the cluster, and how they are.
    ClusterStatus,
    /// Copy to a queue's mirrors what they lack. In a terminal it shows how far that is, and Ctrl-C stops it.
    SyncQueue { queue: String },
    /// Stop that: they are in sync when what they lack has been consumed.
    CancelSyncQueue { queue: String },
    /// Where the copies of a quorum queue are, and which one leads.
    QuorumStatus { queue: String },
    /// Where the copies of a stream are, and which one is written to.
    StreamStatus { queue: String },
    /// Give a node a copy of a quorum queue or a stream.
    #[command(visible_alias = "add_replica")]
    AddMember { queue: String, node: String },
    /// Take the copy of a quorum queue or a stream from a node.
    #[command(visible_alias = "delete_replica")]
    DeleteMember { queue: String, node: String },
    /// Give a node a copy of each quorum queue.
    Grow {
        node: String,
        #[arg(value_enum)]
        strategy: Strategy,
        /// Only in vhosts that fit this regular expression.
        #[arg(long, default_value = ".*")]
        vhost_pattern: String,
        /// Only queues that fit this one.
        #[arg(long, default_value = ".*")]
        queue_pattern: String,
    },
    /// Take the copies of quorum queues from a node.
    Shrink { node: String },
    /// Spread the leaders of queues over the nodes.
    Rebalance {
        /// Accepted as rabbitmq-queues has it: queues of every kind are moved.
        #[arg(default_value = "all")]
        kind: String,
    },
    /// Let the copy of a queue on another node lead.
    TransferQueueLeader { queue: String, node: String },
    /// Let a copy that is not in sync lead, when none that is in sync will come back: what only the lost ones had is
    /// given up.
    PromoteQueue { queue: String, node: String },
    /// Succeed if no queue and no vote is lost when the broker stops.
    CheckIfNodeIsQuorumCritical,
    /// Succeed if every mirrored queue that it leads has a mirror in sync.
    CheckIfNodeIsMirrorSyncCritical,
}

/// Which queues get one more copy.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Strategy {
    /// All.
    All,
    /// Those with an even number of copies.
    Even,
}

/// What a kind of queue is called, and its copies.
struct Kind {
    name: &'static str,
    /// The node's column, and that of what it does.
    columns: [&'static str; 2],
    leader: &'static str,
    follower: &'static str,
}

// rabbitmq: rabbitmq-queues quorum_status
const QUORUM: Kind = Kind {
    name: "quorum",
    columns: ["Node Name", "Raft State"],
    leader: "leader",
    follower: "follower",
};

// rabbitmq: rabbitmq-streams stream_status
const STREAM: Kind =
    Kind { name: "stream", columns: ["node", "role"], leader: "writer", follower: "replica" };

impl Replicas {
    /// Whether another node of the cluster would answer otherwise.
    pub(super) fn is_about_one_node(&self) -> bool {
        matches!(self, Self::CheckIfNodeIsQuorumCritical | Self::CheckIfNodeIsMirrorSyncCritical)
    }

    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let (vhost, v) = (&options.vhost, segment(&options.vhost));
        let action = |queue: &str, action: &str| {
            let path = format!("/api/queues/{v}/{}/actions", segment(queue));
            post(path, json!({"action": action}))
        };
        let quorum = |queue: &str, what: &str| {
            format!("/api/queues/quorum/{v}/{}/replicas/{what}", segment(queue))
        };
        let lead = |queue: &str, how: &str, node: &str| {
            let path = format!("/api/leveret/queues/{v}/{}/{how}", segment(queue));
            post(path, json!({"node": node}))
        };
        let (says, request) = match self {
            Self::ClusterStatus => return cluster_status(options).await,
            Self::SyncQueue { queue } => {
                let says = format!("Synchronising queue '{queue}' in vhost '{vhost}' ...");
                carry_out(options, &says, vec![action(queue, "sync")]).await?;
                if progress::is_watched() && !options.quiet && !options.silent {
                    watch_sync(options, queue, action(queue, "cancel_sync")).await?;
                }
                return Ok(());
            }
            Self::CancelSyncQueue { queue } => (
                format!("Stopping synchronising queue '{queue}' in vhost '{vhost}' ..."),
                action(queue, "cancel_sync"),
            ),
            Self::QuorumStatus { queue } => return copies_of(options, queue, &QUORUM).await,
            Self::StreamStatus { queue } => return copies_of(options, queue, &STREAM).await,
            Self::AddMember { queue, node } => (
                format!("Adding a replica for queue {queue} on node {node}..."),
                post(quorum(queue, "add"), json!({"node": node})),
            ),
            Self::DeleteMember { queue, node } => (
                format!("Removing a replica of queue {queue} on node {node}..."),
                delete_with(quorum(queue, "delete"), json!({"node": node})),
            ),
            Self::Grow { node, strategy, vhost_pattern, queue_pattern } => {
                let strategy = match strategy {
                    Strategy::All => "all",
                    Strategy::Even => "even",
                };
                let body = json!({
                    "strategy": strategy, "vhost_pattern": vhost_pattern, "queue_pattern": queue_pattern,
                });
                let path = format!("/api/leveret/replicas/on/{}", segment(node));
                options.say(&format!("Growing quorum queues on {node}..."));
                return each(options, post(path, body)).await;
            }
            Self::Shrink { node } => {
                let path = format!("/api/leveret/replicas/on/{}", segment(node));
                options.say(&format!("Shrinking quorum queues on {node}..."));
                return each(options, delete_with(path, json!({}))).await;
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
                format!("Promoting the copy of queue '{queue}' in vhost '{vhost}' on {node} ..."),
                lead(queue, "promote", node),
            ),
            Self::CheckIfNodeIsQuorumCritical => {
                return super::node::check(options, "node-is-quorum-critical").await;
            }
            Self::CheckIfNodeIsMirrorSyncCritical => {
                return super::node::check(options, "node-is-mirror-sync-critical").await;
            }
        };
        carry_out(options, &says, vec![request]).await
    }
}

/// Lists the copies of a queue of this kind.
async fn copies_of(options: &Options, name: &str, kind: &Kind) -> anyhow::Result<()> {
    let path = format!("/api/queues/{}/{}", segment(&options.vhost), segment(name));
    let queue = options.target.get(&path).await?;
    if queue["type"] != kind.name {
        let text = format!("'{name}' is no {} queue: its type is {}", kind.name, queue["type"]);
        return Err(Failure::usage(text).into());
    }
    options.say(&format!("Status of queue {name} ..."));
    // rabbitmq: these two are drawn unless something else is asked for
    let formatter = match options.formatter {
        Format::Table => Format::PrettyTable,
        other => other,
    };
    Options { formatter, ..options.clone() }.show(&copies(&queue, kind));
    Ok(())
}

fn copies(queue: &Value, kind: &Kind) -> Table {
    let online = queue["online"].as_array().map(Vec::as_slice).unwrap_or_default();
    let row = |node: &Value| {
        let state = match node {
            node if *node == queue["leader"] => kind.leader,
            node if online.contains(node) => kind.follower,
            _ => "noproc",
        };
        vec![node.clone(), json!(state)]
    };
    Table {
        columns: kind.columns.map(str::to_owned).into(),
        rows: queue["members"].as_array().into_iter().flatten().map(row).collect(),
    }
}

/// Waits until all mirrors are in sync, or somebody presses Ctrl-C.
async fn watch_sync(options: &Options, queue: &str, cancel: Request) -> anyhow::Result<()> {
    let path = format!("/api/queues/{}/{}", segment(&options.vhost), segment(queue));
    loop {
        let queue = options.target.get(&path).await?;
        let count = |key: &str| queue[key].as_array().map_or(0, Vec::len);
        let (ready, all) = (count("synchronised_slave_nodes"), count("slave_nodes"));
        progress::write_over(&format!("{ready} of {all} mirrors are in sync "));
        if ready >= all {
            progress::write_over("");
            return Ok(());
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            _ = tokio::signal::ctrl_c() => {
                progress::write_over("");
                return cancel.make(options).await.map(drop);
            }
        }
    }
}

/// Makes a request whose answer says what came of each queue.
async fn each(options: &Options, request: Request) -> anyhow::Result<()> {
    let done = request.make(options).await?;
    let columns = ["vhost", "name", "result", "reason"];
    options.show(&Table::of(&done, &columns));
    Ok(())
}

async fn cluster_status(options: &Options) -> anyhow::Result<()> {
    let nodes = options.target.get("/api/nodes").await?;
    let name = options.target.get("/api/cluster-name").await?;
    if options.formatter == Format::Json {
        print(&format!("{:#}\n", status_json(&nodes, &name)));
        return Ok(());
    }
    options.say("Cluster status of node ...");
    print(&status_text(&nodes, &name));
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
            let cut = &node["partitions"];
            if cut.as_array().is_some_and(|all| !all.is_empty()) { cut.clone() } else { Value::Null }
        }),
        "alarms": of(&|node| {
            let on = alarms(node);
            if on.is_empty() { Value::Null } else { json!(on) }
        }),
        "versions": of(&|node| {
            json!({"rabbitmq_version": node["rabbitmq_version"], "leveret": node["erlang_full_version"]})
        }),
        "nodes": nodes.as_array().into_iter().flatten().map(|node| {
            json!({"name": node["name"], "cluster": node["leveret_cluster"]})
        }).collect::<Vec<_>>(),
    })
}

fn status_text(nodes: &Value, name: &Value) -> String {
    let mut out = String::new();
    let mut section = |title: &str, lines: Vec<String>| {
        let lines = if lines.is_empty() { vec!["(none)".to_owned()] } else { lines };
        let _infallible = writeln!(out, "{title}\n\n{}\n", lines.join("\n"));
    };
    let all = || nodes.as_array().into_iter().flatten();
    let name = name["name"].as_str().unwrap_or_default();
    section("Basics", vec![format!("Cluster name: {name}")]);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let described = |node: &Value| {
        let own = &node["leveret_cluster"];
        if own.is_null() {
            return format!("{}  alone", text(&node["name"]));
        }
        let votes = match (own["votes"] == true, own["leads_agreement"] == true) {
            (_, true) => "leads the agreement",
            (true, _) => "votes",
            _ => "does not vote",
        };
        format!(
            "{}  {}, {}, {votes}, leads {} queues, has {} copies",
            text(&node["name"]),
            text(&own["state"]),
            text(&own["role"]),
            own["queues_led"],
            own["copies"],
        )
    };
    section("Nodes", all().map(described).collect());
    let running = names(nodes, |node| node["running"] == true);
    section("Running Nodes", running.into_iter().map(str::to_owned).collect());
    let alarm = |node: &Value| {
        let on = alarms(node);
        (!on.is_empty()).then(|| format!("{}: {}", text(&node["name"]), on.join(", ")))
    };
    section("Alarms", all().filter_map(alarm).collect());
    let cut = |node: &Value| {
        let cut: Vec<_> = node["partitions"].as_array().into_iter().flatten().map(text).collect();
        (!cut.is_empty())
            .then(|| format!("{} does not reach {}", text(&node["name"]), cut.join(", ")))
    };
    section("Network Partitions", all().filter_map(cut).collect());
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copies_of_a_queue_lead_follow_or_are_not_there() {
        let queue = json!({"leader": "b", "members": ["a", "b", "c"], "online": ["a", "b"]});
        let table = copies(&queue, &QUORUM).show(Format::Table, false);
        assert_eq!(table, "a\tfollower\nb\tleader\nc\tnoproc\n");
    }

    #[test]
    fn the_status_of_a_cluster_says_who_runs_who_leads_and_what_is_wrong() {
        let nodes = json!([
            {"name": "rabbit@a", "running": true, "mem_alarm": true, "partitions": ["rabbit@b"],
             "leveret_cluster": {"state": "up", "role": "data", "votes": true, "leads_agreement": true,
                                 "queues_led": 2, "copies": 5}},
            {"name": "rabbit@c", "running": false,
             "leveret_cluster": {"state": "down", "role": "witness", "votes": true,
                                 "leads_agreement": false, "queues_led": 0, "copies": 0}},
        ]);
        let name = json!({"name": "hares"});
        let text = status_text(&nodes, &name);
        for line in [
            "Cluster name: hares",
            "rabbit@a  up, data, leads the agreement, leads 2 queues, has 5 copies",
            "rabbit@c  down, witness, votes, leads 0 queues, has 0 copies",
            "rabbit@a: memory",
            "rabbit@a does not reach rabbit@b",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
        let shown = status_json(&nodes, &name);
        assert_eq!(shown["running_nodes"], json!(["rabbit@a"]));
        assert_eq!(shown["disk_nodes"], json!(["rabbit@a", "rabbit@c"]));
        assert_eq!(shown["alarms"], json!({"rabbit@a": ["memory"]}));
    }
}
