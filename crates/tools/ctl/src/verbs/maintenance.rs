//! Verbs for taking a node out of service, from rabbitmq-upgrade.

use super::Options;
use super::listeners::node_name;
use super::table::Format;
use crate::output::{print_json, print_line};
use clap::Subcommand;
use leveret_api::{DrainReport, Node, RemainingLeader, read, read_list};
use leveret_client::http::Method;
use serde_json::{Value, json};
use std::time::Duration;

const MAINTENANCE: &str = "/api/leveret/maintenance";

/// Interval between health checks, each of which visits every queue.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Verbs for maintenance of a node.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum MaintenanceVerb {
    /// Put the node into maintenance mode.
    ///
    /// Closes its client connections, refuses new ones, and moves its queue leaders to in-sync
    /// replicas. Waits for that, and lists the queues that cannot move. `revive` or a restart ends
    /// the mode.
    Drain,
    /// End the node's maintenance mode.
    ///
    /// Queue leaders stay where they are; `rebalance` spreads them again.
    Revive,
    /// Wait until this node can stop without a loss of quorum.
    ///
    /// Waits up to --timeout seconds until neither a queue nor the metadata Raft group depends on
    /// this node for its majority. Fails at once on the Raft voter of a two-node cluster.
    AwaitOnlineQuorumPlusOne,
    /// Wait until mirrored queues led here can fail over.
    ///
    /// Waits up to --timeout seconds until each of them has an in-sync mirror.
    AwaitOnlineSynchronizedMirror,
    /// Spread the queue leaders evenly after the last node is upgraded.
    PostUpgrade,
}

impl MaintenanceVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        match self {
            Self::Drain => drain(options).await?,
            Self::Revive => {
                let node = node_name(&options.target).await?;
                options.print_info(&format!("Taking node {node} out of maintenance mode ..."));
                options.target.call(Method::DELETE, MAINTENANCE, None).await?;
            }
            Self::PostUpgrade => {
                options.print_info("Executing post upgrade tasks...");
                options.print_info("Rebalancing queue leaders...");
                options
                    .target
                    .call(Method::POST, "/api/rebalance/queues", Some(&json!({})))
                    .await?;
            }
            Self::AwaitOnlineQuorumPlusOne => {
                refuse_if_always_critical(options).await?;
                await_check(options, "node-is-quorum-critical").await;
            }
            Self::AwaitOnlineSynchronizedMirror => {
                await_check(options, "node-is-mirror-sync-critical").await;
            }
        }
        Ok(())
    }
}

async fn drain(options: &Options) -> anyhow::Result<()> {
    let node = node_name(&options.target).await?;
    options.print_info(&format!("Putting node {node} into maintenance mode ..."));
    let mut report = options.target.call(Method::PUT, MAINTENANCE, None).await?;
    if options.formatter == Format::Json {
        (report["node"], report["result"]) = (json!(node), json!("ok"));
        print_json(&format!("{report:#}"));
        return Ok(());
    }
    leftovers(&report).iter().for_each(|line| print_line(line));
    options.print_info(&format!("Node {node} is in maintenance mode"));
    Ok(())
}

/// Returns a line for each thing that a drain has left on the node.
fn leftovers(report: &Value) -> Vec<String> {
    let DrainReport { connections_left, leaders_left, queues } = read(report);
    let stays = |RemainingLeader { vhost, name, reason }| {
        format!("Queue '{name}' in vhost '{vhost}' is still led by this node: {reason}")
    };
    let mut lines: Vec<_> = queues.into_iter().map(stays).collect();
    let n_unlisted = leaders_left.saturating_sub(lines.len() as u64);
    if n_unlisted > 0 {
        lines.push(format!("Further queues that are still led by this node: {n_unlisted}"));
    }
    if let n @ 1.. = connections_left {
        lines.push(format!("Client connections that are still closing: {n}"));
    }
    lines
}

/// Fails if no wait can give the other nodes a Raft majority. A node that does not answer yet is
/// left to the wait.
async fn refuse_if_always_critical(options: &Options) -> anyhow::Result<()> {
    if let Ok(node) = node_name(&options.target).await
        && let Ok(nodes) = options.target.get("/api/nodes").await
        && is_voter_of_two(&nodes, &node)
    {
        anyhow::bail!(
            "a cluster of two nodes has no Raft majority without its voter {node}; \
             add a third node or a witness"
        );
    }
    Ok(())
}

fn is_voter_of_two(nodes: &Value, name: &str) -> bool {
    let is_voter =
        |node: &Node| node.name == name && node.leveret_cluster.iter().any(|it| it.votes);
    let nodes = read_list::<Node>(nodes);
    nodes.len() == 2 && nodes.iter().any(is_voter)
}

/// Waits until a health check passes, and prints each new reason why it does not.
async fn await_check(options: &Options, check: &str) {
    let path = format!("/api/health/checks/{check}");
    let mut printed = String::new();
    while let Err(error) = options.target.get(&path).await {
        let reason = format!("Waiting: {error}");
        if reason != printed {
            options.print_info(&reason);
            printed = reason;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_voter_of_two_nodes_cannot_wait_for_a_majority() {
        let node = |name, votes| json!({"name": name, "leveret_cluster": {"votes": votes}});
        let nodes = [node("a", true), node("b", false), node("c", false)];
        let is_refused = |(n, name)| is_voter_of_two(&json!(nodes[..n]), name);
        let refused = [(1, "a"), (2, "a"), (2, "b"), (3, "a")].map(is_refused);
        assert_eq!(refused, [false, true, false, false]);
    }

    #[test]
    fn leftovers_of_a_drain_are_listed_or_counted() {
        let clean = json!({"connections_left": 0, "leaders_left": 0, "queues": []});
        assert_eq!(leftovers(&clean), [""; 0]);
        let queues = json!([{"vhost": "/", "name": "q", "reason": "it has no other replica"}]);
        let lines = leftovers(&json!({"connections_left": 2, "leaders_left": 4, "queues": queues}));
        let expected = [
            "Queue 'q' in vhost '/' is still led by this node: it has no other replica",
            "Further queues that are still led by this node: 3",
            "Client connections that are still closing: 2",
        ];
        assert_eq!(lines, expected);
    }
}
