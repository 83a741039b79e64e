//! Routes the messages that a change would remove, to see whether they would reach a queue.

use crate::admin::Feature;
use crate::api::App;
use crate::api::workbench::SCANNING;
use crate::error::ApiError;
use leveret_api::QueueChangeReport;
use leveret_model::dead_letter::LetterFate;
use leveret_model::format::QueueFormat;
use leveret_model::settings::DeadLetterStrategy;
use leveret_model::view::Scan;
use leveret_model::view::changes::ChangeImpact;
use leveret_model::{DeathReason, QueueMeta};
use std::ops::ControlFlow;

/// The longest search, in milliseconds. The report then says how many messages it has covered.
const SEARCH_MS_MAX: u64 = 1000;

#[derive(Default)]
struct Routes {
    n_checked: u64,
    n_unroutable: u64,
    n_uncertain: u64,
    is_partial: bool,
}

/// Corrects a report that promises dead letters.
pub(super) async fn check(
    app: &App,
    after: QueueMeta,
    impact: &ChangeImpact,
    report: &mut QueueChangeReport,
) {
    if report.messages.removed == 0 || !report.messages.dead_lettered {
        return;
    }
    let fate = match after.settings.dead_letter_strategy {
        DeadLetterStrategy::AtLeastOnce => "wait in this one until they have a route",
        DeadLetterStrategy::AtMostOnce => "be dropped",
    };
    let app = app.clone();
    let impact = impact.clone();
    // A queue that cannot be read may still need the change.
    let routes = SCANNING.run(move || route(&app, &after, &impact)).await;
    let Routes { n_checked, n_unroutable, n_uncertain, is_partial } =
        routes.unwrap_or_else(|_| Routes { is_partial: true, ..Routes::default() });
    report.messages.routable = n_checked - n_unroutable;
    if n_unroutable > 0 {
        report.messages.dead_lettered = false;
        report.notes.push(format!(
            "{n_unroutable} of {n_checked} dead letters would reach no queue, and {fate}; check \
             their routing keys and the bindings."
        ));
    }
    if n_uncertain > 0 {
        report.notes.push(format!(
            "{n_uncertain} of {n_checked} dead letters go only to queues that can refuse them or \
             drop others, for a length limit or as duplicates."
        ));
    }
    if is_partial {
        report.notes.push(format!("The routes of only {n_checked} dead letters were checked."));
    }
}

fn route(app: &App, after: &QueueMeta, impact: &ChangeImpact) -> Result<Routes, ApiError> {
    let now = app.admin.now();
    let format = if app.admin.feature_level() >= 4 { QueueFormat::V4 } else { QueueFormat::V3 };
    let ttl = if impact.n_expiring > 0 { after.settings.message_ttl } else { None };
    let mut routes = Routes::default();
    let scan = Scan { queue: after.id, ..Scan::default() };
    app.admin_for(Feature::Workbench)?.scan(&scan, &mut |message| {
        let ready_at = message.delayed_until.unwrap_or(now);
        let expires = ttl.is_some_and(|ttl| message.arrived.start().plus(ttl) <= ready_at);
        if expires || routes.n_checked < impact.n_excess {
            let reason = if expires { DeathReason::Expired } else { DeathReason::MaxLength };
            let fate =
                app.read(|it| LetterFate::of(it, after, &message.record, reason, format, now));
            routes.n_checked += 1;
            routes.n_unroutable += u64::from(fate == LetterFate::Unroutable);
            routes.n_uncertain += u64::from(fate == LetterFate::Uncertain);
        }
        let is_complete = routes.n_checked >= impact.n_removed();
        routes.is_partial = !is_complete && app.admin.now().since(now) >= SEARCH_MS_MAX;
        if is_complete || routes.is_partial {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    Ok(routes)
}
