//! Describes the consequences of a change for the caller.

use super::request::ChangeRequest;
use crate::api::{App, replicas};
use crate::json;
use leveret_api::{
    AffectedConsumer, AffectedMessages, AffectedReplicas, ChangedSetting, QueueChangeReport,
};
use leveret_model::policy::effective_definition;
use leveret_model::topology::queue_changes::{ChangePreview, SettingChange};
use leveret_model::view::changes::{ChangeImpact, ConflictKind, ConsumerConflict};
use leveret_model::view::{MemberView, ReplicaView};
use leveret_model::{ParameterValue, QueueKind, QueueMeta, Value};
use std::sync::Arc;

/// The most consumers in a report.
const CONSUMERS_MAX: usize = 1000;

/// The default of `x-quorum-initial-group-size`.
const QUORUM_SIZE: usize = 3;

/// Returns the report of a queue that stays as it is.
pub(super) fn unchanged(queue: &QueueMeta, wanted: &ChangeRequest) -> QueueChangeReport {
    QueueChangeReport {
        name: queue.name.to_string(),
        vhost: queue.vhost.to_string(),
        dry_run: wanted.is_dry_run,
        kind: queue.kind.name().to_owned(),
        arguments: json::table(&queue.arguments),
        ..QueueChangeReport::default()
    }
}

/// Returns the report of a patch whose result the queue already has.
pub(super) fn without_effect(
    queue: &QueueMeta,
    wanted: &ChangeRequest,
    impact: &ChangeImpact,
) -> QueueChangeReport {
    QueueChangeReport {
        messages: AffectedMessages { total: impact.n_messages, ..AffectedMessages::default() },
        notes: notes_on_patch(queue, queue, wanted),
        ..unchanged(queue, wanted)
    }
}

pub(super) fn of_change(
    app: &App,
    before: &QueueMeta,
    wanted: &ChangeRequest,
    preview: ChangePreview,
    impact: &ChangeImpact,
) -> QueueChangeReport {
    let ChangePreview { after, dropped_arguments, settings, mut notes } = preview;
    notes.extend(notes_on_patch(before, &after, wanted));
    if let n @ 1.. = impact.n_removed_if_requeued {
        notes.push(format!(
            "The new TTL or limit removes {n} messages if the unacknowledged ones are requeued."
        ));
    }
    if impact.rejects_publishes {
        notes.push("The queue is full under the new limits, and rejects publishes.".to_owned());
    }
    if let n @ 1.. = impact.n_abandoned {
        notes.push(format!(
            "{n} messages are dropped because the queue expires or stops keeping its dead letters."
        ));
    }
    if let n @ 1.. = impact.n_stranded_letters {
        notes.push(format!("{n} dead letters wait until the queue has a dead-letter exchange."));
    }
    let replicas = if before.kind == after.kind { None } else { affected_replicas(app, &after) };
    if let Some(AffectedReplicas { after: n_all, copied: n @ 1.., .. }) = replicas {
        notes.push(format!(
            "The change does not wait for {n} of the {n_all} replicas to get the backlog; \
             `leveret cluster status` lists the queue until they have."
        ));
    }
    let setting = |SettingChange { name, before, after }| ChangedSetting {
        name: name.to_string(),
        before,
        after,
    };
    QueueChangeReport {
        changed: true,
        dropped_arguments,
        settings: settings.into_iter().map(setting).collect(),
        messages: affected_messages(app, &after, impact),
        consumers: impact.consumers.iter().take(CONSUMERS_MAX).map(affected_consumer).collect(),
        replicas,
        notes,
        ..unchanged(&after, wanted)
    }
}

/// Returns the reason for refusing a change that removes messages.
pub(super) fn removal(messages: &AffectedMessages, impact: &ChangeImpact) -> String {
    let (n, fate) = match messages.removed {
        0 => (impact.n_removed_if_requeued, "be removed after a requeue".to_owned()),
        n => (n, format!("be {} at once", messages.fate())),
    };
    format!(
        "{n} of its {} messages would {fate}; to accept that, repeat the change with --force, or \
         with force=true in the HTTP API",
        messages.total
    )
}

/// Names the parts of a patch that do less than they seem to.
fn notes_on_patch(before: &QueueMeta, after: &QueueMeta, wanted: &ChangeRequest) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, value) in &wanted.patch.0 {
        if value.is_some() && !name.starts_with("x-") {
            notes.push(format!("The argument '{name}' has no effect; known ones begin with 'x-'."));
        } else if value.is_none() && !before.arguments.contains_key(name) {
            notes.push(format!("The queue has no argument '{name}' to remove."));
        }
    }
    let asks_for_classic = wanted.text("x-queue-type") == Some(QueueKind::Classic.name());
    if asks_for_classic && replicas::is_mirrored(after, 1) {
        notes.push("The queue is mirrored while a policy with an ha-mode applies.".to_owned());
    }
    notes
}

fn affected_messages(app: &App, after: &QueueMeta, impact: &ChangeImpact) -> AffectedMessages {
    let has_exchange = after.settings.dead_letter.as_ref().is_some_and(|target| {
        app.read(|topology| topology.exchange(&after.vhost, &target.exchange).is_some())
    });
    let drops_expired = after.arguments.get("x-dead-letter-expired") == Some(&Value::Bool(false));
    AffectedMessages {
        total: impact.n_messages,
        expiring: impact.n_expiring,
        over_limit: impact.n_excess,
        removed: impact.n_removed(),
        dead_lettered: has_exchange
            && impact.n_abandoned == 0
            && !(drops_expired && impact.n_expiring > 0),
        routable: 0,
    }
}

fn affected_consumer(conflict: &ConsumerConflict) -> AffectedConsumer {
    let name = match conflict.kind {
        ConflictKind::GlobalQos => "global_qos",
        ConflictKind::ExclusiveIgnored => "exclusive_ignored",
        ConflictKind::ExclusiveRefused => "exclusive_refused",
    };
    let ConsumerConflict { tag, user, .. } = conflict;
    AffectedConsumer {
        consumer_tag: tag.to_string(),
        user: user.to_string(),
        conflict: name.to_owned(),
        problem: format!("Consumer '{tag}' of user '{user}' {}.", conflict.kind.describe()),
    }
}

/// Compares a queue's replicas with those that its new type asks for.
fn affected_replicas(app: &App, after: &QueueMeta) -> Option<AffectedReplicas> {
    let present = app.admin.replicas(after.id)?.copies;
    let mut nodes = app.admin.members();
    nodes.retain(|member| !member.witness);
    if nodes.is_empty() {
        return None;
    }
    let Target { n_replicas, candidates } = Target::of(after, nodes, present.len());
    let is_candidate = |replica: &&ReplicaView| candidates.contains(&replica.node);
    let kept = present.iter().filter(is_candidate);
    let n_kept = kept.clone().count().min(n_replicas);
    let n_in_sync = kept.filter(|replica| replica.in_sync).count().min(n_replicas);
    Some(AffectedReplicas {
        before: present.len() as u64,
        after: n_replicas as u64,
        copied: (n_replicas - n_in_sync) as u64,
        dropped: (present.len() - n_kept) as u64,
    })
}

/// The number of a queue's replicas, and the nodes that may have one.
struct Target {
    n_replicas: usize,
    candidates: Vec<Arc<str>>,
}

impl Target {
    fn of(queue: &QueueMeta, nodes: Vec<MemberView>, n_present: usize) -> Self {
        let policy =
            effective_definition(queue.policy.as_deref(), queue.operator_policy.as_deref());
        let key = |name| policy.iter().find(|(key, _)| &**key == name).map(|(_, value)| value);
        let count = |number: Option<i64>| usize::try_from(number?).ok();
        let mut candidates: Vec<_> = nodes.into_iter().map(|member| member.name).collect();
        let n_wanted = match key("ha-mode").and_then(ParameterValue::as_str) {
            _ if queue.kind == QueueKind::Quorum => {
                let size = queue.arguments.get("x-quorum-initial-group-size");
                count(size.and_then(Value::as_i64)).unwrap_or(QUORUM_SIZE).max(n_present)
            }
            Some("all") => candidates.len(),
            Some("exactly") => {
                count(key("ha-params").and_then(ParameterValue::as_i64)).unwrap_or(1)
            }
            Some("nodes") => {
                let names = key("ha-params").and_then(ParameterValue::as_list).unwrap_or_default();
                let is_named = |node: &Arc<str>| names.iter().any(|own| own.as_str() == Some(node));
                let n_named = candidates.iter().filter(|node| is_named(node)).count();
                // If none of the named nodes exists, the queue stays on its leader.
                candidates.retain(|node| n_named == 0 || is_named(node));
                n_named
            }
            _ => 1,
        };
        Self { n_replicas: n_wanted.min(candidates.len()).max(1), candidates }
    }
}
