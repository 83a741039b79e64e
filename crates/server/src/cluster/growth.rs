//! Watches a cluster while its nodes arrive: warns about a cluster of two, gives early quorum
//! queues their replicas, and gives up a cluster of one that should never have been created.

use super::discovery;
use super::membership::{self, MemberRecord};
use super::rivals;
use super::routes::ClusterControl;
use super::settings::ClusterSettings;
use super::standing::Standing;
use leveret_cluster::admission::rivals::prevails;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, HaMode, Metadata, NodeRole};
use leveret_node::Node;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tracing::{error, info, warn};

/// How often the members are counted.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a cluster of one looks for another cluster among its seeds.
const RIVAL_INTERVAL: Duration = Duration::from_secs(2);

/// The size of a cluster whose configuration does not tell.
const USUAL_SIZE: usize = 3;

/// Runs on a broker with a peer listener until it is dropped.
pub(crate) async fn run(control: ClusterControl) {
    let Some(settings) = &control.settings else { return };
    let Some(record) = &control.record else { return rivals::watch(&control, settings).await };
    let give_way = async {
        match record.is_provisional {
            true => yield_to_existing_cluster(&control, settings, record).await,
            false => rivals::watch(&control, settings).await,
        }
    };
    tokio::join!(
        warn_about_two_nodes(&control, settings),
        replicate_early_queues(&control, settings, record),
        give_way,
    );
}

async fn warn_about_two_nodes(control: &ClusterControl, settings: &ClusterSettings) {
    // A larger cluster passes through this size while it forms.
    let is_passing = settings.sources.expected_size().is_some_and(|size| size > 2);
    let mut had_two = is_passing && settings.is_first_start;
    loop {
        let nodes: Vec<_> = control.node.with_metadata(|metadata| {
            metadata.nodes().map(|(id, node)| (id, node.name.clone())).collect()
        });
        let voters = control.consensus.status().voters;
        if let ([(first, a), (second, b)], false) = (&nodes[..], had_two || voters.is_empty()) {
            let survives = match (voters.contains(first), voters.contains(second)) {
                (true, false) => {
                    format!("it survives the loss of {b}, but stops while {a} is down")
                }
                (false, true) => {
                    format!("it survives the loss of {a}, but stops while {b} is down")
                }
                _ => "it stops while either of them is down".to_owned(),
            };
            warn!(
                "this cluster has two nodes: {survives}. A third node, which may be a witness \
                 (cluster.role), lets it survive the loss of any one"
            );
        }
        if !voters.is_empty() {
            had_two = nodes.len() == 2 || had_two && nodes.len() < 2;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// A quorum queue or stream gets its replicas when it is declared. One that is declared while the
/// configured nodes are still arriving, as from a definitions file, would stay on the first node.
async fn replicate_early_queues(
    control: &ClusterControl,
    settings: &ClusterSettings,
    record: &MemberRecord,
) {
    if !settings.sources.is_configured() || record.node() != NodeId(1) {
        return;
    }
    let count = || {
        let count =
            |metadata: &Metadata| metadata.nodes().filter(|(_, it)| it.store.is_some()).count();
        control.node.with_metadata(count)
    };
    let mut n_seen = if settings.is_first_start { 1 } else { count() };
    while n_seen < settings.sources.expected_size().unwrap_or(USUAL_SIZE) {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let n_nodes = count();
        if n_nodes <= n_seen {
            continue;
        }
        let mut additions = JoinSet::new();
        for command in control.node.with_metadata(missing_replicas) {
            let control = control.clone();
            additions.spawn(async move { control.decide(command).await.is_ok() });
        }
        let added = additions.join_all().await;
        if added.iter().all(|is_added| *is_added) {
            n_seen = n_nodes;
        }
        if !added.is_empty() {
            info!(replicas = added.len(), "replicating quorum queues that predate the new node");
        }
    }
}

/// Returns the commands that bring each quorum queue and stream to its initial number of replicas.
/// From feature level 2 on, the Raft leader does that.
fn missing_replicas(metadata: &Metadata) -> Vec<ClusterCommand> {
    if metadata.feature_level() >= FeatureLevel::V2 {
        return Vec::new();
    }
    let nodes = metadata.nodes().filter(|(_, it)| it.role == NodeRole::Data && it.store.is_some());
    let mut nodes: Vec<(u64, NodeId)> = nodes.map(|(id, node)| (node.n_replicas, id)).collect();
    let mut commands = Vec::new();
    for (queue, assignment) in metadata.queues() {
        let HaMode::AtFirst(size) = assignment.placement.mode else { continue };
        let size = (size as usize).min(leveret_cluster::metadata::REPLICAS_MAX);
        nodes.sort_unstable();
        let free = nodes.iter_mut().filter(|(_, node)| assignment.replica(*node).is_none());
        for (n_replicas, node) in free.take(size.saturating_sub(assignment.replicas.len())) {
            *n_replicas += 1;
            commands.push(ClusterCommand::AddReplica { queue, node: *node });
        }
    }
    commands
}

/// A first pod that has lost its volume cannot tell an ordered start from a new one, and creates a
/// cluster. When the real cluster appears, this node joins it. If it has accepted messages, it
/// is out of service until they are gone.
async fn yield_to_existing_cluster(
    control: &ClusterControl,
    settings: &ClusterSettings,
    record: &MemberRecord,
) {
    let is_alone = || control.node.with_metadata(|metadata| metadata.nodes().count() == 1);
    let own = settings.rank();
    let cluster = record.cluster().to_string();
    while is_alone() {
        let standings = discovery::standings(settings).await;
        if let Some(Standing { rank, .. }) =
            standings.iter().find(|it| prevails(it, &cluster, &own))
        {
            let other = &rank.name;
            let n_messages = super::count_messages(&control.node);
            if n_messages == 0 && is_alone() {
                warn!("{other} belongs to an existing cluster; restarting to join it");
                control.is_yielding.store(true, Ordering::Release);
                return control.restart.notify_one();
            }
            let reason = format!(
                "{other} belongs to another cluster, and this node has {n_messages} messages of its \
                 own, so it is out of service; it joins that cluster once they are consumed or moved \
                 with `leveret migrate`. To keep it apart, restart it without its seeds or \
                 cluster_formation"
            );
            control.displacement.begin(&control.node, reason);
        }
        tokio::time::sleep(RIVAL_INTERVAL).await;
    }
}

/// Gives up this node's cluster of one, after its clients are gone. They may have published, or a
/// node may have joined, since the decision; the node then restarts with its data.
pub(crate) fn finish_yielding(node: &Node, data_dir: &Path) {
    if super::count_messages(node) > 0 || node.with_metadata(|it| it.nodes().count() > 1) {
        warn!("messages or nodes have arrived meanwhile, so this node keeps its cluster");
    } else if let Err(error) = membership::schedule_reset(data_dir) {
        error!(%error, "cannot leave this node's own cluster");
    }
}
