//! `leveret cluster`: creates a cluster, changes its membership and shows its status.

use crate::control_api::{CONFIGURATION, FORGET, INIT, JOIN, LEAVE, Named, STATUS, Seed, TRANSFER};
use crate::layout;
use crate::output::{print_json, print_text, printable};
use crate::target::{LocalHost, Target};
use anyhow::bail;
use clap::{Args, Subcommand};
use leveret_api::control::{ClusterStatus, Joined, Member, UnderReplicated, UnderReplicatedQueue};
use leveret_api::read;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;

/// Time allowed for the broker to restart after it creates, joins or leaves a cluster.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Create a cluster, add and remove nodes, and show their status.
///
/// Each command acts on the broker on this machine, through the control socket in its data
/// directory.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ClusterArgs {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    verb: Verb,
}

const HELP: &str = "\
Every node needs a cluster listener and the same cluster secret:
  leveret serve --cluster-listen 0.0.0.0:25672     with LEVERET_CLUSTER_SECRET set

Examples:
  leveret cluster init                             on the first node
  leveret cluster join first.example:25672         on every other node; it must have no durable queues
  leveret cluster status";

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create a cluster with this broker as its first node.
    ///
    /// The broker keeps its definitions and messages, and restarts.
    Init,
    /// Join this broker to an existing cluster.
    ///
    /// The broker must have no durable queues. It restarts as a member of the cluster.
    Join {
        /// Cluster address of any current member, as HOST:PORT.
        seed: String,
    },
    /// Remove this node from its cluster.
    ///
    /// The node transfers its leadership to other nodes, then restarts as an empty standalone
    /// broker in maintenance mode. It refuses clients until `leveret ctl revive`, or until it joins
    /// or creates a cluster.
    Leave,
    /// Remove a permanently failed node from the cluster.
    Forget {
        /// Name or number of the node, which must be down.
        node: String,
    },
    /// Show the nodes of the cluster and its feature level.
    ///
    /// The `voter` column is `leader` for the Raft leader and `yes` for other voters. `leaders`
    /// counts the queues that a node leads, and `replicas` counts its queue replicas. `version` is
    /// `unknown` for a node that does not answer, or that runs 0.2.0 or older.
    Status {
        /// Print the status as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Transfer Raft (metadata) leadership to another node.
    TransferLeader {
        /// Name or number of the new leader.
        node: String,
    },
    /// Set `cluster.feature_level_max` on this node until its next start or SIGHUP.
    ///
    /// The feature level of a cluster does not rise above the lowest limit of any node, and that of
    /// a standalone broker rises to its limit at once. After a rise, nodes cannot be rolled back.
    FeatureLevelMax {
        /// The highest feature level that this node allows.
        level: u8,
    },
}

/// Runs `leveret cluster`.
///
/// # Errors
/// Fails if the broker is unreachable, refuses the request or does not restart in time.
pub fn run(mut args: ClusterArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    args.target.set_local_host(host);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let text = runtime.block_on(args.verb.run(&args.target))?;
    match args.verb {
        Verb::Status { json: true } => print_json(&text),
        _ => print_text(&format!("{text}\n")),
    }
    Ok(ExitCode::SUCCESS)
}

/// Removes a permanently failed node. Returns the message to print.
pub(crate) async fn forget(target: &Target, node: String) -> anyhow::Result<String> {
    Verb::Forget { node }.run(target).await
}

impl Verb {
    async fn run(&self, target: &Target) -> anyhow::Result<String> {
        Ok(match self {
            Self::Init => {
                let created: Joined = read(&target.post(INIT, &json!({})).await?);
                await_restart(target, created.cluster.as_deref()).await?;
                format!(
                    "created cluster {}; on every other node, run: leveret cluster join THIS_NODE:PORT",
                    created.cluster.unwrap_or_default()
                )
            }
            Self::Join { seed } => {
                let joined: Joined = read(&target.post(JOIN, &Seed { seed: seed.clone() }).await?);
                await_restart(target, joined.cluster.as_deref()).await?;
                joined_line(joined)
            }
            Self::Leave => {
                target.post(LEAVE, &json!({})).await?;
                await_restart(target, None).await?;
                "left the cluster; this broker is now standalone and empty\n\
                 it refuses clients until `leveret cluster join HOST:PORT` or `leveret ctl revive`"
                    .into()
            }
            Self::Forget { node } => {
                target.post(FORGET, &Named { node: node.clone() }).await?;
                format!("removed node {node} from the cluster")
            }
            Self::TransferLeader { node } => {
                target.post(TRANSFER, &Named { node: node.clone() }).await?;
                format!("node {node} is the Raft leader")
            }
            Self::FeatureLevelMax { level } => {
                let status: ClusterStatus = target.read(STATUS).await?;
                if let Some(current) = status.feature_level.filter(|current| current > level) {
                    let subject = if status.cluster.is_none() { "broker" } else { "cluster" };
                    bail!(
                        "the {subject} is already at feature level {current}, which cannot be lowered"
                    );
                }
                target
                    .post(CONFIGURATION, &json!({"cluster": {"feature_level_max": level}}))
                    .await?;
                let mut lines = vec![format!(
                    "this node allows feature levels up to {level}, until its next start or SIGHUP"
                )];
                lines.extend(level_changes(&status, *level));
                lines.join("\n")
            }
            Self::Status { json } => {
                let status = target.get(STATUS).await?;
                if *json {
                    serde_json::to_string_pretty(&status)?
                } else {
                    format_status(&printable(&status))
                }
            }
        })
    }
}

/// Waits until the broker has restarted as a node of `cluster`, or standalone for `None`.
pub(crate) async fn await_restart(target: &Target, cluster: Option<&str>) -> anyhow::Result<()> {
    let poll = async {
        loop {
            match target.read::<ClusterStatus>(STATUS).await {
                Ok(status) if status.cluster.as_deref() == cluster => return,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    if tokio::time::timeout(RESTART_TIMEOUT, poll).await.is_err() {
        bail!(
            "the broker did not restart within {} s; check its log and `leveret cluster status`",
            RESTART_TIMEOUT.as_secs()
        );
    }
    Ok(())
}

pub(crate) fn joined_line(Joined { cluster, node, .. }: Joined) -> String {
    format!("joined cluster {} as node {}", cluster.unwrap_or_default(), node.unwrap_or_default())
}

/// Formats the cluster status as a table. Reads the JSON keys that brokers of every release send.
fn format_status(status: &Value) -> String {
    let status: ClusterStatus = read(status);
    let own = build(status.version.as_deref(), status.commit.as_deref());
    let mut release = Vec::from_iter(own.map(|build| format!("this node runs leveret {build}")));
    release.extend(feature_level(&status));
    let Some(cluster) = &status.cluster else {
        let next = if status.ready == Some(true) {
            "create one with `leveret cluster init`, or join one with `leveret cluster join HOST:PORT`"
        } else {
            "to enable clustering, start it with `cluster.listen` and `cluster.secret`"
        };
        release.insert(0, format!("this broker belongs to no cluster; {next}"));
        return release.join("\n");
    };
    let mut lines =
        vec![format!("cluster {cluster}, this is node {}", status.node.unwrap_or_default())];
    if status.leader.flatten().is_none() {
        lines.push("no Raft leader: a majority of the voters is not connected".into());
    }
    lines.extend(release);
    lines.push(String::new());
    let headers =
        ["node", "name", "address", "role", "state", "voter", "leaders", "replicas", "version"];
    let mut rows = vec![headers.map(str::to_owned)];
    let nodes = status.nodes.unwrap_or_default();
    let n_data_nodes = nodes.iter().filter(|node| node.role == "data").count();
    let links = links(&nodes);
    for node in nodes {
        let voter = match (node.votes, node.leads_agreement) {
            (_, true) => "leader",
            (true, _) => "yes",
            _ => "no",
        };
        let is_unreached = node.state == "up" && node.connected == Some(false);
        let version = build(node.version.as_deref(), node.commit.as_deref());
        rows.push([
            node.node.to_string(),
            node.name,
            node.address.unwrap_or_default(),
            node.role,
            if is_unreached { "unreached".to_owned() } else { node.state },
            voter.to_owned(),
            node.leads.to_string(),
            node.copies.to_string(),
            version.unwrap_or_else(|| "unknown".into()),
        ]);
    }
    lines.extend(layout::columns(rows, 6));
    lines.extend(links);
    lines.extend(under_replicated(status.under_replicated.unwrap_or_default(), n_data_nodes));
    lines.join("\n")
}

/// Formats the version and commit of the broker or of a member, if the status has them.
fn build(version: Option<&str>, commit: Option<&str>) -> Option<String> {
    Some(format!("{} ({})", version?, commit?))
}

/// Formats the timing of this node's links, if any has been measured.
fn links(nodes: &[Member]) -> Vec<String> {
    let mut lines = Vec::new();
    for node in nodes {
        if let (Some(round_trip), Some(lateness)) = (node.round_trip_ms, node.lateness_ms) {
            let number = node.node;
            lines.push(format!(
                "link to node {number}: round trip {round_trip} ms, {lateness} ms late"
            ));
        }
    }
    if !lines.is_empty() {
        lines.insert(0, String::new());
    }
    lines
}

/// Formats the queues that have fewer in-sync replicas than their target, if there are any.
fn under_replicated(found: UnderReplicated, n_data_nodes: usize) -> Vec<String> {
    let UnderReplicated { count, queues } = found;
    if count == 0 {
        return Vec::new();
    }
    let mut lines = vec![String::new(), format!("under-replicated queues: {count}")];
    let mut n_unlisted = count;
    for UnderReplicatedQueue { vhost, name, in_sync, target, restoring, reason } in queues {
        let next = reason.as_deref().unwrap_or(match restoring {
            true => "being restored",
            false if target > n_data_nodes as u64 => {
                "add a node, or lower its target with `leveret ctl delete_member` and then `add_member`"
            }
            false => "start its nodes, add a node, or run `leveret ctl grow`",
        });
        lines.push(format!("  '{name}' in vhost '{vhost}': {in_sync} of {target} in sync; {next}"));
        n_unlisted = n_unlisted.saturating_sub(1);
    }
    lines.extend((n_unlisted > 0).then(|| format!("  and {n_unlisted} more")));
    lines
}

/// Formats the feature level and the nodes that block its increase. Returns no lines for a broker
/// whose release has no feature levels.
fn feature_level(status: &ClusterStatus) -> Vec<String> {
    let Some(level) = status.feature_level else { return Vec::new() };
    let supported = status.feature_level_supported;
    let mut lines = vec![format!("feature level {level} (this node supports level {supported})")];
    for blocker in &status.feature_level_blockers {
        let name = blocker.name.as_deref().unwrap_or("a removed node");
        let reason = &blocker.reason;
        lines.push(format!("  held back by {name}, which {reason}"));
    }
    lines.extend(level_changes(status, supported));
    if !status.skipped_conversions.is_empty() {
        lines.push("MQTT session queues that stay classic, and so unreplicated:".to_owned());
        lines.extend(status.skipped_conversions.iter().map(|line| format!("  {line}")));
    }
    lines
}

/// Formats what a rise up to `level` will change.
fn level_changes(status: &ClusterStatus, level: u8) -> impl Iterator<Item = String> {
    let changes = status.feature_level_changes.iter().filter(move |it| it.level <= level);
    changes.map(|it| format!("  from level {}, {}", it.level, it.change))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_marks_the_raft_leader_and_unreachable_nodes() {
        let node = |n: u64, leads: bool, connected: bool| {
            json!({
                "node": n, "name": format!("rabbit@{n}"), "address": "h:1", "role": "data", "state": "up",
                "votes": true, "leads_agreement": leads, "connected": connected, "leads": 3, "copies": 4,
            })
        };
        let nodes = [node(1, true, true), node(2, false, false)];
        let status = json!({"cluster": "0a", "node": 1, "leader": 1, "nodes": nodes});
        let text = format_status(&status);
        let line = |name| text.lines().find(|line| line.contains(name)).unwrap();
        assert!(line("rabbit@1").contains("leader"), "{text}");
        let headers = Vec::from_iter(line("address").split_whitespace());
        assert_eq!(headers[5..8], ["voter", "leaders", "replicas"]);
        assert!(line("rabbit@2").contains("unreached"), "{text}");
    }

    #[test]
    fn status_shows_the_links_that_are_measured() {
        let nodes = json!([{"node": 1}, {"node": 2, "round_trip_ms": 500, "lateness_ms": 20}]);
        let text = format_status(&json!({"cluster": "0a", "leader": 1, "nodes": nodes}));
        assert!(
            text.ends_with("unknown\n\nlink to node 2: round trip 500 ms, 20 ms late"),
            "{text}"
        );
    }

    #[test]
    fn long_node_names_keep_the_columns_aligned() {
        let names = ["a", "rabbit@broker-0.broker-nodes.messaging.svc.cluster.local"];
        let nodes = names.map(|name| json!({"name": name, "address": "h:1"}));
        let text = format_status(&json!({"cluster": "0a", "leader": 1, "nodes": nodes}));
        let offsets: Vec<_> = text.lines().filter_map(|line| line.find("h:1")).collect();
        assert!(text.contains(names[1]) && offsets[0] == offsets[1], "{text}");
    }

    #[test]
    fn status_shows_the_feature_level_and_the_nodes_that_hold_it_back() {
        let blockers = [json!({"node": 2, "name": "rabbit@2", "reason": "runs an older release"})];
        let text = format_status(&json!({
            "cluster": "0a", "node": 1, "leader": 1, "nodes": [],
            "feature_level": 0, "feature_level_supported": 1, "feature_level_blockers": blockers,
        }));
        assert!(text.contains("feature level 0 (this node supports level 1)"), "{text}");
        assert!(text.contains("held back by rabbit@2, which runs an older release"), "{text}");
    }

    #[test]
    fn status_shows_the_build_of_each_member_that_reported_one() {
        let nodes =
            [json!({"name": "new", "version": "0.3.0", "commit": "abc"}), json!({"name": "old"})];
        let text = format_status(&json!({"cluster": "0a", "leader": 1, "nodes": nodes}));
        let line = |name| text.lines().find(|line| line.contains(name)).unwrap();
        assert!(line("new").ends_with("0.3.0 (abc)") && line("old").ends_with("unknown"), "{text}");
    }

    #[test]
    fn status_names_the_under_replicated_queues() {
        let status = |count: u64, queues: Value| {
            let found = json!({"count": count, "queues": queues});
            format_status(&json!({"cluster": "0a", "leader": 1, "under_replicated": found}))
        };
        assert!(!status(0, json!([])).contains("under-replicated"));
        let queue =
            json!({"vhost": "/", "name": "q", "in_sync": 2, "target": 3, "restoring": true});
        let expected = "under-replicated queues: 3\n  \
            'q' in vhost '/': 2 of 3 in sync; being restored\n  and 2 more";
        let text = status(3, json!([queue]));
        assert!(text.ends_with(expected), "{text}");
        let queue = json!({"name": "q", "restoring": true, "reason": "too little disk space"});
        assert!(status(1, json!([queue])).ends_with("in sync; too little disk space"));
    }

    #[test]
    fn status_does_not_advise_growing_a_queue_beyond_the_data_nodes() {
        let advice = |roles: &[&str]| {
            let nodes = Vec::from_iter(roles.iter().map(|role| json!({"role": role})));
            let found = json!({"count": 1, "queues": [{"name": "q", "in_sync": 2, "target": 3}]});
            format_status(&json!({"cluster": "0a", "nodes": nodes, "under_replicated": found}))
        };
        assert!(advice(&["data"; 3]).ends_with("or run `leveret ctl grow`"));
        assert!(advice(&["data", "data", "witness"]).contains("lower its target"));
    }

    #[test]
    fn standalone_status_explains_how_to_enable_clustering() {
        let text = format_status(&json!({"cluster": null, "ready": false}));
        assert!(text.contains("cluster.listen"), "{text}");
    }
}
