//! Replica placement in RabbitMQ's queue fields: `slave_nodes` and related fields for mirrored
//! queues (as in 3.x), and `leader`, `members` and `online` for quorum queues and streams.

use super::App;
use leveret_api::{Queue, ReplicaCounts};
use leveret_model::QueueKind;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::{LeaderView, ReplicaSetView, ReplicaView};
use std::sync::Arc;

/// Inserts the queue's leader and followers, and overrides `state` if the queue is unavailable.
pub(super) fn insert(app: &App, value: &mut Queue, queue: &QueueMeta) {
    match app.admin.leader(queue.id) {
        LeaderView::Here => {}
        LeaderView::There(node) => value.node = node.to_string(),
        LeaderView::Nobody => value.state = "down".to_owned(),
    }
    let Some(view) = app.admin.replicas(queue.id) else {
        return insert_single_replica(value, queue);
    };
    let leader = view.leader.clone();
    let first = view.copies.first().map(|replica| replica.node.clone());
    if let Some(node) = leader.clone().or(first) {
        value.node = node.to_string();
    }
    let names = |keep: fn(&ReplicaView) -> bool, with_leader: bool| {
        let all = view.copies.iter().filter(|replica| keep(replica));
        let all = all.filter(|replica| with_leader || Some(&replica.node) != leader.as_ref());
        Some(all.map(|replica| replica.node.to_string()).collect())
    };
    match queue.kind {
        QueueKind::Quorum | QueueKind::Stream => {
            value.leader = Some(leader.as_deref().map(str::to_owned));
            value.members = names(|_| true, true);
            value.online = names(|replica| replica.online, true);
            let ready =
                view.copies.iter().filter(|replica| replica.online && replica.in_sync).count();
            if leader.is_some() && ready < view.min_in_sync as usize {
                value.state = "minority".to_owned();
            }
        }
        QueueKind::Classic if is_mirrored(queue, view.copies.len()) => {
            value.slave_nodes = names(|replica| replica.online, false);
            value.synchronised_slave_nodes =
                names(|replica| replica.online && replica.in_sync, false);
            value.recoverable_slaves = names(|replica| replica.in_sync, false);
        }
        QueueKind::Classic => {}
    }
    if let Some(found) = app.admin.redundancy(queue.id).filter(|it| it.target > 1) {
        value.leveret_replicas = Some(ReplicaCounts {
            target: found.target as u64,
            in_sync: found.n_in_sync as u64,
            restoring: found.is_restoring,
        });
    }
    // No remaining replica has all messages, so an operator has to promote one.
    if view.lost {
        value.state = "crashed".to_owned();
    }
}

/// Returns the replicas of a queue. On a standalone broker, the only replica is local.
pub(super) fn of_queue(app: &App, queue: &QueueMeta) -> ReplicaSetView {
    app.admin.replicas(queue.id).unwrap_or_else(|| {
        let node: Arc<str> = app.admin.node_name().into();
        let only = ReplicaView { node: Arc::clone(&node), in_sync: true, online: true };
        ReplicaSetView { leader: Some(node), copies: vec![only], min_in_sync: 1, lost: false }
    })
}

/// Inserts the replica fields of a queue that exists on one node only.
fn insert_single_replica(value: &mut Queue, queue: &QueueMeta) {
    if matches!(queue.kind, QueueKind::Quorum | QueueKind::Stream) {
        value.leader = Some(Some(value.node.clone()));
        value.members = Some(vec![value.node.clone()]);
        value.online = value.members.clone();
    }
}

pub(super) fn is_mirrored(queue: &QueueMeta, copies: usize) -> bool {
    let policies = [&queue.policy, &queue.operator_policy].into_iter().flatten();
    let has_ha_mode =
        policies.flat_map(|policy| policy.definition.iter()).any(|(key, _)| &**key == "ha-mode");
    has_ha_mode || copies > 1
}
