//! The text of the broker's report on a change.

use leveret_api::{AffectedMessages, AffectedReplicas, ChangedSetting, QueueChangeReport};

/// Returns the refusal in a dry run, unless `--force` would overcome it.
pub(super) fn final_refusal(report: &QueueChangeReport) -> Option<&str> {
    if report.needs_force { None } else { report.refusal.as_deref() }
}

pub(super) fn headline(report: &QueueChangeReport) -> String {
    let outcome = match report {
        QueueChangeReport { needs_force: true, .. } => "would be changed, but only with --force",
        QueueChangeReport { refusal: Some(_), .. } => "cannot be changed",
        QueueChangeReport { changed: false, .. } => "already has this type and these arguments",
        QueueChangeReport { dry_run: true, .. } => "would be changed",
        _ => "has been changed",
    };
    format!("Queue {} {outcome}", report.name)
}

/// Returns one line for each consequence.
pub(super) fn details(report: &QueueChangeReport) -> Vec<String> {
    let mut lines = Vec::new();
    for ChangedSetting { name, before, after } in &report.settings {
        let [before, after] = [before, after].map(|value| match value.as_deref() {
            None => "none",
            Some("") => "''",
            Some(text) => text,
        });
        lines.push(format!("{name}: {before} -> {after}"));
    }
    if !report.dropped_arguments.is_empty() {
        let names = report.dropped_arguments.join(", ");
        lines.push(format!("Removed, because a {} queue lacks them: {names}", report.kind));
    }
    lines.extend(removal(&report.messages));
    if let Some(AffectedReplicas { before, after, copied, dropped }) = report.replicas {
        lines.push(format!("Replicas: {before} -> {after}, {copied} to copy, {dropped} to drop"));
    }
    lines.extend(report.consumers.iter().map(|consumer| consumer.problem.clone()));
    lines.extend(report.notes.iter().cloned());
    lines
}

fn removal(messages: &AffectedMessages) -> Option<String> {
    let AffectedMessages { total, expiring, over_limit, removed, .. } = *messages;
    let fate = messages.fate();
    (removed > 0).then(|| {
        format!(
            "Messages {fate} at once: {removed} of {total} ({expiring} expire, {over_limit} \
             exceed a limit)"
        )
    })
}
