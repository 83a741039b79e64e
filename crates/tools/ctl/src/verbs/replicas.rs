//! Verbs for cluster status and queue replicas, from rabbitmqctl and rabbitmq-queues.

use super::health::Check;
use super::request::{Request, delete_with_body, post, send_all};
use super::table::{Format, Table};
use super::{Options, cluster_status, path_segment};
use crate::failure::Failure;
use crate::output::{print_json, print_line};
use crate::progress::{self, Progress};
use clap::{Subcommand, ValueEnum};
use leveret_api::{ActionRequest, Explanation, Finding, GrowRequest, NodeRequest, Queue, read};
use serde_json::json;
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
    ExplainQueue(ExplainQueueArgs),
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
    TransferQueueLeader(TransferQueueLeaderArgs),
    PromoteQueue(PromoteQueueArgs),
    /// Exit with 0 if this node can stop without a loss of quorum.
    ///
    /// Fails if a queue or the metadata Raft group depends on this node for its majority.
    CheckIfNodeIsQuorumCritical,
    /// Exit with 0 if mirrored queues led here can fail over.
    ///
    /// Fails if this node leads a mirrored queue that has no in-sync mirror.
    CheckIfNodeIsMirrorSyncCritical,
}

/// Say why a queue is slow or stuck, and what to do.
///
/// Looks at consumers, length limits, alarms, disks, followers and the cluster's majority.
#[derive(Debug, clap::Args)]
pub(super) struct ExplainQueueArgs {
    /// Name of the queue.
    queue: String,
}

/// Transfer a queue's leadership to another replica.
#[derive(Debug, clap::Args)]
pub(super) struct TransferQueueLeaderArgs {
    /// Name of the queue.
    queue: String,
    /// Name of the node whose replica becomes the leader.
    node: String,
}

/// Force an out-of-sync replica to lead; can lose messages.
///
/// Use this only when no in-sync replica will come back. Messages that only those replicas held
/// are lost.
#[derive(Debug, clap::Args)]
pub(super) struct PromoteQueueArgs {
    /// Name of the queue.
    queue: String,
    /// Name of the node whose replica becomes the leader.
    node: String,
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
        let vhost = &options.vhost;
        let v = path_segment(&options.vhost);
        let action = |queue: &str, action: &str| {
            let path = format!("/api/queues/{v}/{}/actions", path_segment(queue));
            post(path, &ActionRequest { action: action.to_owned() })
        };
        let quorum = |queue: &str, what: &str| {
            format!("/api/queues/quorum/{v}/{}/replicas/{what}", path_segment(queue))
        };
        let lead = |queue: &str, how: &str, node: &str| {
            let path = format!("/api/leveret/queues/{v}/{}/{how}", path_segment(queue));
            post(path, &NodeRequest { node: node.to_owned() })
        };
        let (message, request) = match self {
            Self::ClusterStatus => return cluster_status::print(options).await,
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
            Self::ExplainQueue(ExplainQueueArgs { queue }) => return explain(options, queue).await,
            Self::QuorumStatus { queue } => return print_replicas(options, queue, "quorum").await,
            Self::StreamStatus { queue } => return print_replicas(options, queue, "stream").await,
            Self::AddMember { queue, node } => (
                format!("Adding a replica for queue {queue} on node {node}..."),
                post(quorum(queue, "add"), &NodeRequest { node: node.to_owned() }),
            ),
            Self::DeleteMember { queue, node } => (
                format!("Removing a replica of queue {queue} on node {node}..."),
                delete_with_body(quorum(queue, "delete"), &NodeRequest { node: node.to_owned() }),
            ),
            Self::Grow { node, strategy, vhost_pattern, queue_pattern } => {
                let strategy = match strategy {
                    Strategy::All => "all",
                    Strategy::Even => "even",
                };
                let body = GrowRequest {
                    strategy: Some(strategy.to_owned()),
                    vhost_pattern: Some(vhost_pattern.clone()),
                    queue_pattern: Some(queue_pattern.clone()),
                };
                let path = format!("/api/leveret/replicas/on/{}", path_segment(node));
                options.print_info(&format!("Growing quorum queues on {node}..."));
                return print_results(options, post(path, &body)).await;
            }
            Self::Shrink { node } => {
                let path = format!("/api/leveret/replicas/on/{}", path_segment(node));
                options.print_info(&format!("Shrinking quorum queues on {node}..."));
                return print_results(options, delete_with_body(path, &json!({}))).await;
            }
            Self::Rebalance { kind: _ } => (
                "Rebalancing leaders of queues ...".to_owned(),
                post("/api/rebalance/queues".to_owned(), &json!({})),
            ),
            Self::TransferQueueLeader(TransferQueueLeaderArgs { queue, node }) => (
                format!("Moving the leader of queue '{queue}' in vhost '{vhost}' to {node} ..."),
                lead(queue, "leader", node),
            ),
            Self::PromoteQueue(PromoteQueueArgs { queue, node }) => (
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
    let queue: Queue = options.target.read(&format!("/api/queues/{place}")).await?;
    if queue.kind != kind {
        let text = format!("'{name}' is not a {kind} queue: its type is {:?}", queue.kind);
        return Err(Failure::usage(text).into());
    }
    let noun = if kind == "stream" { kind } else { "queue" };
    let node = options.node_name().await?;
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
fn stream_table(queue: &Queue) -> Table {
    let row = |node: &String| {
        let state = match node {
            node if queue.leader.iter().flatten().any(|leader| leader == node) => "writer",
            node if queue.online.iter().flatten().any(|online| online == node) => "replica",
            _ => "noproc",
        };
        vec![node.as_str().into(), state.into()]
    };
    Table {
        columns: ["node", "role"].map(str::to_owned).into(),
        rows: queue.members.iter().flatten().map(row).collect(),
    }
}

async fn explain(options: &Options, name: &str) -> anyhow::Result<()> {
    let place = format!("{}/{}", path_segment(&options.vhost), path_segment(name));
    let found = options.target.get(&format!("/api/leveret/queues/{place}/explanation")).await?;
    if options.formatter == Format::Json {
        print_json(&format!("{found:#}"));
    } else {
        explanation_lines(read(&found), name).iter().for_each(|line| print_line(line));
    }
    Ok(())
}

fn explanation_lines(
    Explanation { summary, findings }: Explanation<String>,
    name: &str,
) -> Vec<String> {
    let mut lines = Vec::from_iter(summary.map(|text| format!("Queue '{name}': {text}")));
    for Finding { problem, advice, .. } in &findings {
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
        let queue: Queue = options.target.read(&path).await?;
        let count = |nodes: Option<Vec<String>>| nodes.unwrap_or_default().len();
        let ready = count(queue.synchronised_slave_nodes);
        let all = count(queue.slave_nodes);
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
        let table = stream_table(&read(&queue)).render(Format::Table, false);
        assert_eq!(table, "a\treplica\nb\twriter\nc\tnoproc\n");
    }
}
