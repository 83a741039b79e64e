//! `/leveret/maintenance`: drains and revives the node that receives the request.

use super::{ApiResult, App, Request, no_content, reply};
use crate::sort;
use leveret_api::{DrainReport, RemainingLeader};
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::LeaderView;
use std::sync::Arc;

/// The most queues that are listed in a response. All are counted.
const LISTED_MAX: usize = 100;

/// Enters maintenance mode, and reports the connections and queue leaders that remain.
pub(super) async fn drain(request: Request) -> ApiResult {
    let app = &request.app;
    let drained = app.admin.drain().await?;
    let mut queues: Vec<Arc<QueueMeta>> = Vec::new();
    // A standalone broker has nowhere to move its queues.
    if !app.admin.members().is_empty() {
        queues = app.read(|all| all.vhosts().flat_map(|vhost| vhost.queues()).cloned().collect());
        queues.retain(|queue| app.admin.leader(queue.id) == LeaderView::Here);
        sort::by(&mut queues, |a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    }
    let listed = queues.iter().take(LISTED_MAX).map(|queue| RemainingLeader {
        vhost: queue.vhost.to_string(),
        name: queue.name.to_string(),
        reason: reason(app, queue).to_owned(),
    });
    reply(DrainReport {
        connections_left: drained.n_connections,
        leaders_left: queues.len() as u64,
        queues: listed.collect(),
    })
}

/// Returns the reason why a queue's leader has not moved.
fn reason(app: &App, queue: &QueueMeta) -> &'static str {
    let view = app.admin.replicas(queue.id).unwrap_or_default();
    let mut followers = view.copies.iter().filter(|it| Some(&it.node) != view.leader.as_ref());
    if view.copies.len() < 2 {
        "it has no other replica"
    } else if followers.any(|follower| follower.in_sync && follower.online) {
        "its in-sync followers are on drained nodes, or the transfer is not committed yet"
    } else {
        "no follower is in sync; it moves when one is"
    }
}

pub(super) async fn revive(request: Request) -> ApiResult {
    request.app.admin.revive().await?;
    no_content()
}
