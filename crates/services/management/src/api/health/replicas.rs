//! Health checks on queue replicas: whether this node can be stopped safely, and whether every
//! queue has a leader.

use super::{App, failed, failed_with, ok, ok_with};
use crate::api::queue_changes::FEATURE_LEVEL;
use crate::api::{ApiResult, Request};
use crate::filter::{FILTERING, Filter};
use leveret_api::{CriticalQueue, HealthCheck};
use leveret_model::QueueKind;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::{MemberView, ReplicaSetView};
use std::sync::Arc;

/// Maximum number of queues listed in one response.
const LISTED_MAX: usize = 1000;

/// Returns the durable and mirrored queues whose replicas match `keep`.
fn queues(app: &App, keep: impl Fn(&QueueMeta, &ReplicaSetView) -> bool) -> Vec<Arc<QueueMeta>> {
    let mut queues: Vec<_> = app.read(|topology| {
        let all = topology.vhosts().flat_map(|vhost| vhost.queues());
        all.filter(|queue| topology.is_committed(queue.id)).cloned().collect()
    });
    queues.retain(|queue| app.admin.replicas(queue.id).is_some_and(|copies| keep(queue, &copies)));
    queues
}

fn to_api(queue: &QueueMeta) -> CriticalQueue {
    CriticalQueue {
        name: queue.name.to_string(),
        readable_name: queue.resource().to_string(),
        virtual_host: queue.vhost.to_string(),
        kind: queue.kind.name().to_owned(),
    }
}

fn report(reason: &str, queues: &[Arc<QueueMeta>]) -> ApiResult {
    if queues.is_empty() {
        return ok();
    }
    let shown = queues.iter().take(LISTED_MAX).map(|queue| to_api(queue)).collect();
    failed_with(reason, HealthCheck { queues: Some(shown), ..HealthCheck::default() })
}

/// Returns this node and all cluster members, or `None` unless there are at least two.
fn membership(app: &App) -> Option<(MemberView, Vec<MemberView>)> {
    let members = app.admin.members();
    let own = members.iter().find(|member| member.here).cloned()?;
    (members.len() > 1).then_some((own, members))
}

fn single_node() -> ApiResult {
    ok_with(HealthCheck {
        reason: Some("single node cluster".to_owned()),
        ..HealthCheck::default()
    })
}

fn needs_majority(kind: QueueKind) -> bool {
    matches!(kind, QueueKind::Quorum | QueueKind::Stream)
}

/// Fails if stopping this node would cost the Raft group, a quorum queue or a stream its majority,
/// and while such a queue is being restored or the queue of an MQTT session is to become one.
pub(in crate::api) async fn quorum_critical(request: Request) -> ApiResult {
    check_with_current_metadata(&request.app, quorum_failure).await
}

/// Fails if this node leads a mirrored queue that has no online, in-sync mirror, and while a
/// mirrored queue is being restored.
pub(in crate::api) async fn mirror_sync_critical(request: Request) -> ApiResult {
    check_with_current_metadata(&request.app, mirror_failure).await
}

/// Passes only if `failure` finds nothing in metadata that is newer than the request. Otherwise a
/// node could approve the next step of a replacement before it has heard of the last.
async fn check_with_current_metadata(
    app: &App,
    failure: fn(&App, &MemberView, &[MemberView]) -> Option<ApiResult>,
) -> ApiResult {
    let check = || {
        let Some((own, members)) = membership(app) else { return Some(single_node()) };
        failure(app, &own, &members).or_else(|| returning_node(&members))
    };
    if let Some(response) = check() {
        return response;
    }
    if !app.admin.catch_up().await {
        return failed("the Raft leader has not confirmed that this node's metadata is current");
    }
    check().unwrap_or_else(ok)
}

/// Fails if a node runs but has not registered, so that the state of its replicas is unknown.
fn returning_node(members: &[MemberView]) -> Option<ApiResult> {
    let is_returning = |member: &&MemberView| member.connected && !member.is_running();
    let member = members.iter().filter(|member| !member.witness).find(is_returning)?;
    Some(failed(&format!("node {} is running, but not back in service yet", member.name)))
}

fn quorum_failure(app: &App, own: &MemberView, members: &[MemberView]) -> Option<ApiResult> {
    let voters = members.iter().filter(|member| member.votes);
    let left =
        voters.clone().filter(|voter| voter.is_running() && voter.connected && !voter.here).count();
    if own.votes && left <= voters.count() / 2 {
        let reason = "the cluster would lose its Raft majority if the target node is shut down";
        let no_queues = HealthCheck { queues: Some(Vec::new()), ..HealthCheck::default() };
        return Some(failed_with(reason, no_queues));
    }
    // This comes first, so that a queue that is converted meanwhile is seen by the next check.
    if let Some(failure) = unconverted_sessions(app) {
        return Some(failure);
    }
    let critical =
        queues(app, |queue, view| needs_majority(queue.kind) && view.needs_for_majority(&own.name));
    let reason =
        "There are quorum queues that would lose their quorum if the target node is shut down";
    failure_for(reason, &critical).or_else(|| restoring(app, needs_majority))
}

/// Fails with the queues of MQTT sessions that the broker has yet to make quorum queues.
fn unconverted_sessions(app: &App) -> Option<ApiResult> {
    if app.admin.feature_level() < FEATURE_LEVEL {
        return None;
    }
    let waiting: Vec<_> = app.read(|topology| {
        let all = topology.vhosts().flat_map(|vhost| vhost.queues());
        let waiting = all.filter(|queue| app.admin.mqtt_awaits_conversion(queue, topology));
        waiting.take(LISTED_MAX).cloned().collect()
    });
    failure_for("There are MQTT sessions whose queues are not replicated yet", &waiting)
}

fn mirror_failure(app: &App, own: &MemberView, _: &[MemberView]) -> Option<ApiResult> {
    let critical = queues(app, |queue, view| {
        !needs_majority(queue.kind)
            && crate::api::replicas::is_mirrored(queue, view.copies.len())
            && view.needs_as_leader(&own.name)
    });
    let reason = "There are classic mirrored queues without online synchronised mirrors";
    failure_for(reason, &critical).or_else(|| restoring(app, |kind| !needs_majority(kind)))
}

/// Fails with the queues of these kinds that are being restored. A rolling replacement of nodes
/// must not go on before that has ended.
fn restoring(app: &App, is_checked: fn(QueueKind) -> bool) -> Option<ApiResult> {
    let restoring = queues(app, |queue, _| {
        let redundancy = app.admin.redundancy(queue.id);
        is_checked(queue.kind) && redundancy.is_some_and(|found| found.is_restoring)
    });
    failure_for("There are queues whose replicas are being restored", &restoring)
}

fn failure_for(reason: &str, queues: &[Arc<QueueMeta>]) -> Option<ApiResult> {
    (!queues.is_empty()).then(|| report(reason, queues))
}

/// Fails if a quorum queue or stream has no leader. The path may filter by vhost and name pattern.
pub(in crate::api) async fn leaderless(request: Request) -> ApiResult {
    let check = move || {
        // rabbitmq: an unknown vhost has no queues, and an invalid pattern matches none
        let filter = match request.param("pattern") {
            Some(pattern) => Filter::lenient(pattern.to_owned())?,
            None => Some(Filter::default()),
        };
        let Some(filter) = filter else { return ok() };
        let found = queues(&request.app, |queue, view| {
            needs_majority(queue.kind)
                && view.leader.is_none()
                && request.param("vhost").is_none_or(|vhost| *vhost == *queue.vhost)
                && filter.matches(&queue.name)
        });
        filter.check_budget()?;
        report("Detected quorum queues without an elected leader", &found)
    };
    FILTERING.run(check).await
}
