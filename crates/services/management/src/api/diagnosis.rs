//! Routes that show the inside of one queue, collected from all nodes: the log positions of its
//! replicas, and the reasons why it is slow or stuck.

use super::health::failed;
use super::queue_actions::CLASSIC;
use super::{ApiResult, App, Request, holders, lookup, replicas, reply};
use crate::explain::{self, Facts, Leader, LeaderFacts};
use leveret_api::{NumberOrWord, ReplicaStatus, read_list};
use leveret_model::QueueKind;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::{LeaderView, PeerAlarm, ReplicaLogView, ReplicaView};
use std::sync::Arc;

/// Returns the state of each replica of a quorum queue, as its own node reports it. The term is the
/// queue's epoch, and the machine version the cluster's feature level.
// rabbitmq: rabbit_mgmt_wm_quorum_queue_status
pub(super) async fn quorum_status(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    match queue.kind {
        QueueKind::Classic => return failed(CLASSIC),
        QueueKind::Stream => return failed("not_quorum_queue"),
        QueueKind::Quorum => {}
    }
    let mut peers = app.gather(caller, head).await;
    let reported: Vec<ReplicaStatus> = peers.take_values().flat_map(|it| read_list(&it)).collect();
    let view = replicas::of_queue(app, &queue);
    let to_api = |replica: &ReplicaView| {
        // Each node fills in the positions of its own replica only.
        let is_own = |row: &&ReplicaStatus| {
            row.node == *replica.node && matches!(row.term, NumberOrWord::Number(_))
        };
        if let Some(row) = reported.iter().find(is_own) {
            return row.clone();
        }
        let is_down = app.find_peer(&replica.node).is_some_and(|peer| !peer.is_running());
        let state = match &view.leader {
            _ if is_down || !replica.online => "noproc",
            _ if peers.missing.contains(&replica.node) => "timeout",
            Some(leader) if *leader == replica.node => "leader",
            _ => "follower",
        };
        let is_here = *replica.node == *app.admin.node_name();
        let log = is_here.then(|| app.admin.replica_log(queue.id, app.admin.now()));
        status_row(app, replica, state, log.flatten().as_ref())
    };
    Ok(peers.mark_missing(reply(view.copies.iter().map(to_api).collect::<Vec<_>>())?))
}

/// Builds a row. Without a log the positions are empty, as in RabbitMQ for an unreachable node.
fn status_row(
    app: &App,
    replica: &ReplicaView,
    state: &str,
    log: Option<&ReplicaLogView>,
) -> ReplicaStatus {
    let known = |read: &dyn Fn(&ReplicaLogView) -> u64| {
        log.map_or_else(NumberOrWord::default, |log| NumberOrWord::Number(read(log)))
    };
    ReplicaStatus {
        node: replica.node.to_string(),
        raft_state: state.to_owned(),
        membership: if replica.in_sync { "voter" } else { "promotable" }.to_owned(),
        last_log_index: known(&|log| log.last_index),
        last_written: known(&|log| log.written_index),
        last_applied: known(&|log| log.applied_index),
        commit_index: known(&|log| log.commit_index),
        snapshot_index: known(&|log| log.snapshot_index),
        // A standalone node has had one leader.
        term: known(&|log| log.epoch.max(1)),
        machine_version: known(&|_| app.admin.feature_level().into()),
    }
}

/// Returns the reasons why a queue is slow or stuck. RabbitMQ has no such route.
pub(super) async fn explanation(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    let holders = async {
        // The node that merges the parts asks for the holders itself.
        if head.local_only {
            None
        } else {
            Some(holders::of_queue(app, caller, head, &queue).await)
        }
    };
    let (mut peers, holders) = tokio::join!(app.gather(caller, head), holders);
    let mut explanation = explain::explain(&facts(app, &queue, &peers.missing));
    for part in peers.take_values().filter_map(|part| serde_json::from_value(part).ok()) {
        explanation.merge(part);
    }
    if let Some((holders, _)) = holders {
        explain::holders::add_findings(&mut explanation, &holders.consumers);
    }
    Ok(peers.mark_missing(reply(explanation)?))
}

/// Returns whether a queue names a dead-letter exchange that does not exist.
fn is_dead_letter_exchange_missing(app: &App, queue: &QueueMeta) -> bool {
    let Some(target) = &queue.settings.dead_letter else { return false };
    app.read(|topology| topology.exchange(&queue.vhost, &target.exchange).is_none())
}

/// Collects this node's knowledge. `missing` are the peers that have not reported.
fn facts(app: &App, queue: &QueueMeta, missing: &[Arc<str>]) -> Facts {
    let node: Arc<str> = app.admin.node_name().into();
    let own = app.admin.alarms().into_iter().map(|alarm| PeerAlarm { node: node.clone(), alarm });
    let backlogs = app.admin.backlogs();
    let mut members = app.admin.members();
    for member in members.iter_mut().filter(|member| !member.here) {
        member.connected &= backlogs.of_link(member.number).is_some();
    }
    let leader = match app.admin.leader(queue.id) {
        LeaderView::Here => app.admin.queue_flow(queue.id).map_or(Leader::Nobody, |flow| {
            let log = app.admin.replica_log(queue.id, app.admin.now()).unwrap_or_default();
            let troubles = app.admin.queue_troubles(queue.id);
            let troubles = troubles.unwrap_or_default();
            let is_throttling = backlogs.is_throttling;
            let n_deferred = app.admin.n_deferred(queue.id);
            Leader::Here(Box::new(LeaderFacts { flow, log, troubles, n_deferred, is_throttling }))
        }),
        LeaderView::There(name) if !members.iter().any(|it| it.name == name && it.connected) => {
            Leader::Unreachable(name)
        }
        LeaderView::There(name) if missing.contains(&name) => Leader::Silent(name),
        LeaderView::There(_) => Leader::Peer,
        LeaderView::Nobody => Leader::Nobody,
    };
    let link_to_leader = match app.admin.leader(queue.id) {
        LeaderView::There(name) => members
            .iter()
            .find(|it| it.name == name)
            .and_then(|it| app.admin.link_timing(it.number)),
        LeaderView::Here | LeaderView::Nobody => None,
    };
    Facts {
        pause: app.read(|topology| topology.pause_of(queue).cloned()),
        is_dead_letter_exchange_missing: is_dead_letter_exchange_missing(app, queue),
        now: app.admin.now(),
        isolation: app.admin.isolation(),
        has_late_leases: app.admin.has_late_leases(),
        link_to_leader,
        partitioned: app.admin.partitions(),
        alarms: own.chain(app.admin.peer_alarms()).collect(),
        settings: Arc::clone(&queue.settings),
        replicas: app.admin.replicas(queue.id),
        node,
        members,
        leader,
    }
}
