//! Manual replica management.
//!
//! - `/queues/V/Q/actions` starts and cancels mirror synchronisation, as in RabbitMQ 3.x.
//! - `/queues/quorum/...` adds and removes the replicas of quorum queues.
//! - `/leveret/...` transfers leadership and promotes replicas.

use super::{ApiResult, App, Request, lookup, no_content, reply};
use crate::body::{Fields, RequestBody};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::filter::{FILTERING, Filter};
use leveret_api::ReplicaResult;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::ReplicaChange;
use leveret_model::{QueueId, QueueKind};
use std::sync::Arc;

pub(super) async fn act(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    app.read(|topology| caller.check_target_vhost(topology, &vhost))?;
    let queue = lookup::queue(&app, &caller, &vhost, &name)
        .map_err(|error| error.or_missing("queue_not_found"))?;
    let fields = body.fields().await?;
    let change = match fields.required_text("action")? {
        "sync" => ReplicaChange::Sync(queue.id),
        "cancel_sync" => ReplicaChange::CancelSync(queue.id),
        other => return Err(ApiError::bad_value("unknown", other)),
    };
    // Without replicas there is nothing to do, which is not an error in RabbitMQ 3.x either.
    if app.admin.replicas(queue.id).is_some() {
        app.admin.change_replicas(change).await?;
    }
    no_content()
}

/// Applies an administrator's replica change to the queue in the path, for the node named in the
/// body.
async fn change(
    app: &App,
    (vhost, name): (&str, &str),
    caller: &Caller,
    fields: &Fields,
    change: impl FnOnce(QueueId, Arc<str>) -> ReplicaChange,
) -> ApiResult {
    let queue = lookup::queue(app, caller, vhost, name)?;
    app.admin.change_replicas(change(queue.id, fields.required_text("node")?.into())).await?;
    no_content()
}

/// RabbitMQ's error text for a membership operation on a classic queue.
pub(super) const CLASSIC: &str = "classic_queue_not_supported";

/// Returns the quorum queue or stream in the path. Classic queues are rejected: their policy places
/// the replicas and would undo a manual change.
fn find_replicated(
    app: &App,
    caller: &Caller,
    (vhost, name): (&str, &str),
) -> Result<Arc<QueueMeta>, ApiError> {
    let queue = lookup::queue(app, caller, vhost, name)?;
    // rabbitmq: quorum queues, add_member
    match queue.kind {
        QueueKind::Classic => Err(ApiError::unavailable(CLASSIC)),
        QueueKind::Quorum | QueueKind::Stream => Ok(queue),
    }
}

/// Returns the cluster member named by the body's `node` field.
fn member<'a>(app: &App, fields: &'a Fields) -> Result<&'a str, ApiError> {
    let node = fields.required_text("node")?;
    if app.has_node(node) {
        return Ok(node);
    }
    Err(ApiError::bad_request("Node is not a cluster member"))
}

/// Returns whether `node` has a replica of the queue.
fn has_replica(app: &App, queue: &QueueMeta, node: &str) -> bool {
    super::replicas::of_queue(app, queue).copies.iter().any(|replica| *replica.node == *node)
}

pub(super) async fn add_replica(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    let queue = find_replicated(&app, &caller, (&vhost, &name))?;
    let fields = body.fields().await?;
    if has_replica(&app, &queue, member(&app, &fields)?) {
        return no_content();
    }
    let with = |queue, node| ReplicaChange::Add { queue, node };
    change(&app, (&vhost, &name), &caller, &fields, with).await
}

pub(super) async fn delete_replica(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, body, .. } = request;
    find_replicated(&app, &caller, (&vhost, &name))?;
    let fields = body.fields().await?;
    member(&app, &fields)?;
    let with = |queue, node| ReplicaChange::Drop { queue, node };
    change(&app, (&vhost, &name), &caller, &fields, with).await
}

/// Transfers leadership to an in-sync replica. RabbitMQ has no such route.
pub(super) async fn transfer_leadership(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let fields = request.body.fields().await?;
    let with = |queue, node| ReplicaChange::Lead { queue, node };
    change(&request.app, (&vhost, &name), &request.caller, &fields, with).await
}

/// Promotes a replica that is not in sync to leader. RabbitMQ has no such route.
pub(super) async fn promote(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let fields = request.body.fields().await?;
    let with = |queue, node| ReplicaChange::Promote { queue, node };
    change(&request.app, (&vhost, &name), &request.caller, &fields, with).await
}

/// Returns the quorum queues and streams whose vhost and name match the patterns.
async fn matching_queues(
    app: &App,
    vhosts: &str,
    queues: &str,
) -> Result<Vec<Arc<QueueMeta>>, ApiError> {
    let app = Arc::clone(app);
    let vhosts = vhosts.to_owned();
    let queues = queues.to_owned();
    let filter = |text: String| {
        let malformed = ApiError::bad_request(format!("{text} is not a valid regular expression"));
        Filter::lenient(text)?.ok_or(malformed)
    };
    let select = move || {
        let vhosts = filter(vhosts)?;
        let queues = filter(queues)?;
        let mut all: Vec<Arc<QueueMeta>> = app.read(|topology| {
            let all = topology.vhosts().flat_map(|vhost| vhost.queues());
            all.filter(|queue| queue.kind != QueueKind::Classic).cloned().collect()
        });
        all.retain(|queue| vhosts.matches(&queue.vhost) && queues.matches(&queue.name));
        vhosts.check_budget().and_then(|()| queues.check_budget()).map(|()| all)
    };
    FILTERING.run(select).await
}

/// Adds a replica on `node` to all matching quorum queues and streams, or to those with an even
/// number of replicas. Returns the result for each queue.
async fn grow_on(app: &App, node: &str, body: RequestBody) -> Result<Vec<ReplicaResult>, ApiError> {
    check_member(app, node)?;
    let fields = body.fields().await?;
    let only_even = match fields.text("strategy")?.unwrap_or("all") {
        "all" => false,
        "even" => true,
        other => return Err(ApiError::bad_value("unknown", other)),
    };
    let all = matching_queues(
        app,
        fields.text("vhost_pattern")?.unwrap_or(".*"),
        fields.text("queue_pattern")?.unwrap_or(".*"),
    )
    .await?;
    let lacks = |queue: &Arc<QueueMeta>| {
        let is_even = || super::replicas::of_queue(app, queue).copies.len().is_multiple_of(2);
        !has_replica(app, queue, node) && (!only_even || is_even())
    };
    let chosen = all.into_iter().filter(lacks);
    let changes =
        chosen.map(|queue| (ReplicaChange::Add { queue: queue.id, node: node.into() }, queue));
    Ok(apply_each(app, changes.collect()).await)
}

/// Removes all quorum queue replicas from `node`. Returns the result for each queue.
async fn shrink_on(app: &App, node: &str) -> Result<Vec<ReplicaResult>, ApiError> {
    check_member(app, node)?;
    let all = matching_queues(app, ".*", ".*").await?;
    let quorum = all.into_iter().filter(|queue| queue.kind == QueueKind::Quorum);
    let chosen = quorum.filter(|queue| has_replica(app, queue, node));
    let changes =
        chosen.map(|queue| (ReplicaChange::Drop { queue: queue.id, node: node.into() }, queue));
    Ok(apply_each(app, changes.collect()).await)
}

/// Checks that `node` is a cluster member.
fn check_member(app: &App, node: &str) -> Result<(), ApiError> {
    if app.has_node(node) { Ok(()) } else { Err(ApiError::not_found()) }
}

/// Adds replicas on a node. As in RabbitMQ, the response has no per-queue results.
pub(super) async fn grow(request: Request) -> ApiResult {
    let [node] = request.path();
    grow_on(&request.app, &node, request.body).await?;
    no_content()
}

/// Removes replicas from a node. As in RabbitMQ, the response has no per-queue results.
pub(super) async fn shrink(request: Request) -> ApiResult {
    let [node] = request.path();
    shrink_on(&request.app, &node).await?;
    no_content()
}

/// Like [`grow`], but returns the per-queue results, which `leveret ctl` prints.
pub(super) async fn grow_with_results(request: Request) -> ApiResult {
    let [node] = request.path();
    reply(grow_on(&request.app, &node, request.body).await?)
}

/// Like [`shrink`], but returns the per-queue results, which `leveret ctl` prints.
pub(super) async fn shrink_with_results(request: Request) -> ApiResult {
    let [node] = request.path();
    reply(shrink_on(&request.app, &node).await?)
}

/// Applies the changes one at a time and returns the result of each.
async fn apply_each(
    app: &App,
    changes: Vec<(ReplicaChange, Arc<QueueMeta>)>,
) -> Vec<ReplicaResult> {
    let mut done = Vec::new();
    for (change, queue) in changes {
        let (result, reason) = match app.admin.change_replicas(change).await {
            Ok(()) => ("ok", None),
            Err(error) => ("error", Some(error.to_string())),
        };
        done.push(ReplicaResult {
            vhost: queue.vhost.to_string(),
            name: queue.name.to_string(),
            result: result.to_owned(),
            reason,
        });
    }
    done
}
