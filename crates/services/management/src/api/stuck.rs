//! `/leveret/stuck-queues`: the queues that are paused, or whose consumers make no progress.

use super::holders::{self, HOLDERS_MAX, truncate};
use super::{ApiResult, App, Request, reply};
use crate::explain::holders::{add_findings, mark_stuck, matters};
use crate::explain::{Explanation, Finding, troubles};
use crate::list::LISTING;
use crate::sort;
use leveret_api::{Holder, StuckList, StuckParameters, StuckQueue, read, to_json};
use leveret_model::QueueMeta;
use leveret_model::command::Pause;
use leveret_model::view::holders::Survey;
use std::cmp::Reverse;
use std::sync::Arc;

/// The most findings in a response.
const FINDINGS_MAX: usize = 100;

pub(super) async fn list(request: Request) -> ApiResult {
    let StuckParameters { vhost: wanted } = request.parse_query()?;
    let Request { app, caller, head, .. } = request;
    let is_wanted = |vhost: &str| wanted.as_deref().is_none_or(|wanted| wanted == vhost);
    let own = holders::survey(&app, &caller, Survey::default());
    let (own, mut peers) = tokio::join!(own, app.gather(&caller, &head));
    let own = own.into_iter().map(|(holder, _)| holder);
    let holders = own.filter(|it| matters(it) && is_wanted(&it.queue.vhost)).collect();
    let queues = app.read(|topology| {
        let vhosts = topology.vhosts().filter(|vhost| is_wanted(vhost.name()));
        let vhosts = vhosts.filter(|vhost| caller.can_list_objects(topology, vhost.name()));
        let queues = vhosts.flat_map(|vhost| vhost.queues());
        Vec::from_iter(queues.map(|it| (Arc::clone(it), topology.pause_of(it).cloned())))
    });
    let queues = LISTING.finish(move || of_queues(&app, &queues)).await;
    let mut list = StuckList { queues, holders, omitted: 0 };
    for part in peers.take_values().map(|part| read::<StuckList>(&part)) {
        list.queues.extend(part.queues);
        list.holders.extend(part.holders);
        list.omitted = list.omitted.max(part.omitted);
    }
    sort::by_key(&mut list.holders, |holder| Reverse(holder.silent_ms));
    if head.local_only {
        list.holders.truncate(HOLDERS_MAX);
    } else {
        list.queues.extend(of_holders(std::mem::take(&mut list.holders)));
    }
    sort::by(&mut list.queues, Ord::cmp);
    list.queues.dedup();
    list.omitted = list.omitted.max(truncate(&mut list.queues, FINDINGS_MAX));
    Ok(peers.mark_missing(reply(list)?))
}

/// Returns the pauses, and the findings about the queues that this node leads.
fn of_queues(app: &App, queues: &[(Arc<QueueMeta>, Option<Pause>)]) -> Vec<StuckQueue> {
    let mut rows = Vec::new();
    for (queue, pause) in queues {
        let mut found = Vec::new();
        if let Some(pause) = &pause {
            found.push(troubles::paused(pause, &queue.settings));
        }
        if let Some(seen) = app.admin.queue_troubles(queue.id) {
            let figures = seen.released.as_ref().and_then(|_| app.admin.queue_metrics(queue.id));
            let n_ready = figures.map_or(0, |it| it.counts.ready);
            found.extend(troubles::of_consumers(&seen, n_ready, queue.settings.stream.is_some()));
        }
        rows.extend(found.into_iter().map(|finding| row(&queue.vhost, &queue.name, finding)));
    }
    rows
}

/// Returns the most severe finding about the holders of each queue.
fn of_holders(mut holders: Vec<Holder>) -> Vec<StuckQueue> {
    sort::by(&mut holders, |a, b| {
        (&a.queue.vhost, &a.queue.name).cmp(&(&b.queue.vhost, &b.queue.name))
    });
    let first_finding = |holders: &mut [Holder]| {
        mark_stuck(holders);
        let mut explanation = Explanation { summary: None, findings: Vec::new() };
        add_findings(&mut explanation, holders);
        let queue = &holders[0].queue;
        Some(row(&queue.vhost, &queue.name, explanation.findings.into_iter().next()?))
    };
    holders.chunk_by_mut(|a, b| a.queue == b.queue).filter_map(first_finding).collect()
}

fn row(vhost: &str, name: &str, Finding { cause, problem, .. }: Finding) -> StuckQueue {
    let cause = to_json(&cause).as_str().unwrap_or_default().to_owned();
    StuckQueue { vhost: vhost.to_owned(), name: name.to_owned(), cause, problem }
}
