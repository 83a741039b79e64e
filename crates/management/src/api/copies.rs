//! Replica placement in RabbitMQ's queue fields: `slave_nodes` and related fields for mirrored
//! queues (as in 3.x), and `leader`, `members` and `online` for quorum queues and streams.

use super::App;
use leveret_engine::QueueKind;
use leveret_engine::queue_meta::QueueMeta;
use leveret_engine::view::{CopiesView, CopyView, LeaderView};
use serde_json::{Value, json};
use std::sync::Arc;

/// Inserts the queue's leader and followers, and overrides `state` if the queue is unavailable.
pub(super) fn put(app: &App, value: &mut Value, queue: &QueueMeta) {
    match app.cluster.leader(queue.id) {
        LeaderView::Here => {}
        LeaderView::There(node) => value["node"] = json!(&*node),
        LeaderView::Nobody => value["state"] = json!("down"),
    }
    let Some(view) = app.cluster.copies(queue.id) else { return put_only(value, queue) };
    let leader = view.leader.clone();
    let first = view.copies.first().map(|copy| copy.node.clone());
    if let Some(node) = leader.clone().or(first) {
        value["node"] = json!(&*node);
    }
    let names = |keep: fn(&CopyView) -> bool, with_leader: bool| -> Value {
        let all = view.copies.iter().filter(|copy| keep(copy));
        let all = all.filter(|copy| with_leader || Some(&copy.node) != leader.as_ref());
        all.map(|copy| json!(&*copy.node)).collect()
    };
    match queue.kind {
        QueueKind::Quorum | QueueKind::Stream => {
            value["leader"] = json!(leader.as_deref());
            value["members"] = names(|_| true, true);
            value["online"] = names(|copy| copy.online, true);
            let ready = view.copies.iter().filter(|copy| copy.online && copy.in_sync).count();
            if leader.is_some() && ready < view.min_in_sync as usize {
                value["state"] = json!("minority");
            }
        }
        QueueKind::Classic if is_mirrored(queue, view.copies.len()) => {
            value["slave_nodes"] = names(|copy| copy.online, false);
            value["synchronised_slave_nodes"] = names(|copy| copy.online && copy.in_sync, false);
            value["recoverable_slaves"] = names(|copy| copy.in_sync, false);
        }
        QueueKind::Classic => {}
    }
    // No remaining replica has all messages, so an operator has to promote one.
    if view.lost {
        value["state"] = json!("crashed");
    }
}

/// Returns the replicas of a queue. On a standalone broker, the only replica is local.
pub(super) fn of(app: &App, queue: &QueueMeta) -> CopiesView {
    app.cluster.copies(queue.id).unwrap_or_else(|| {
        let node: Arc<str> = app.node.name().into();
        let only = CopyView { node: Arc::clone(&node), in_sync: true, online: true };
        CopiesView { leader: Some(node), copies: vec![only], min_in_sync: 1, lost: false }
    })
}

/// Inserts the replica fields of a queue that exists on one node only.
fn put_only(value: &mut Value, queue: &QueueMeta) {
    if matches!(queue.kind, QueueKind::Quorum | QueueKind::Stream) {
        value["leader"] = value["node"].clone();
        value["members"] = json!([value["node"]]);
        value["online"] = value["members"].clone();
    }
}

pub(super) fn is_mirrored(queue: &QueueMeta, copies: usize) -> bool {
    let policies = [&queue.policy, &queue.operator_policy].into_iter().flatten();
    let asks =
        policies.flat_map(|policy| policy.definition.iter()).any(|(key, _)| &**key == "ha-mode");
    asks || copies > 1
}
