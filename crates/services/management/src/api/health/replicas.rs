//! Health checks on queue replicas: whether this node can be stopped safely, and whether every
//! queue has a leader.

use super::{App, failed_with, ok, ok_with};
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
    queues.retain(|queue| app.cluster.copies(queue.id).is_some_and(|copies| keep(queue, &copies)));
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
    let members = app.cluster.members();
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

/// Fails with the `critical` queues, or else with the queues of these kinds that are getting a new
/// replica. A rolling replacement of nodes must not go on before they have it.
fn report_or_restoring(
    app: &App,
    (reason, critical): (&str, &[Arc<QueueMeta>]),
    is_checked: fn(QueueKind) -> bool,
) -> ApiResult {
    if !critical.is_empty() {
        return report(reason, critical);
    }
    let restoring = queues(app, |queue, _| {
        is_checked(queue.kind) && app.cluster.redundancy(queue.id).is_some_and(|it| it.is_restoring)
    });
    report("There are queues whose replicas are being restored", &restoring)
}

/// Fails if stopping this node would cost the Raft group, a quorum queue or a stream its majority,
/// and while such a queue is being restored.
pub(in crate::api) async fn quorum_critical(request: Request) -> ApiResult {
    let Some((own, members)) = membership(&request.app) else { return single_node() };
    let voters = members.iter().filter(|member| member.votes);
    let left =
        voters.clone().filter(|voter| voter.is_running() && voter.connected && !voter.here).count();
    if own.votes && left <= voters.count() / 2 {
        let reason = "the cluster would lose its Raft majority if the target node is shut down";
        return failed_with(
            reason,
            HealthCheck { queues: Some(Vec::new()), ..HealthCheck::default() },
        );
    }
    let critical = queues(&request.app, |queue, view| {
        let mut ready = view.copies.iter().filter(|replica| replica.in_sync && replica.online);
        let here = ready.clone().any(|replica| replica.node == own.name);
        let left = ready.by_ref().filter(|replica| replica.node != own.name).count();
        needs_majority(queue.kind) && here && left < view.min_in_sync as usize
    });
    let reason =
        "There are quorum queues that would lose their quorum if the target node is shut down";
    report_or_restoring(&request.app, (reason, &critical), needs_majority)
}

/// Fails if this node leads a mirrored queue that has no online, in-sync mirror, and while a
/// mirrored queue is being restored.
pub(in crate::api) async fn mirror_sync_critical(request: Request) -> ApiResult {
    let Some((own, _)) = membership(&request.app) else { return single_node() };
    let critical = queues(&request.app, |queue, view| {
        let other = |replica: &leveret_model::view::ReplicaView| {
            replica.in_sync && replica.online && replica.node != own.name
        };
        !needs_majority(queue.kind)
            && crate::api::replicas::is_mirrored(queue, view.copies.len())
            && view.leader.as_ref() == Some(&own.name)
            && !view.copies.iter().any(other)
    });
    let reason = "There are classic mirrored queues without online synchronised mirrors";
    report_or_restoring(&request.app, (reason, &critical), |kind| !needs_majority(kind))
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
