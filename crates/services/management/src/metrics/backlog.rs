//! The queues in which messages wait for too long. Streams, delays, parked dead letters and offline
//! MQTT sessions keep their messages on purpose, and are left out.

use super::age_seconds;
use super::collector::labels;
use super::definition::Kind;
use super::scrape::Scrape;
use crate::state::Management;
use crate::{mqtt, sort};
use leveret_model::exchange::ExchangeKind;
use leveret_model::topology::Vhost;
use leveret_model::view::{QueueMetrics, Totals};
use leveret_model::{Destination, QueueKind, QueueMeta};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The age in seconds from which a queue is reported.
const AGE_MIN: u64 = 60;

/// The most queues that are reported per vhost. Those with the oldest messages come first, and
/// those of MQTT sessions last, because a fleet would take every place.
const QUEUES_MAX: usize = 10;

pub(super) fn collect(state: &Management, totals: &Totals, scrape: &mut Scrape<'_>) {
    let vhosts: Vec<Vec<Arc<QueueMeta>>> = match totals.ready {
        0 => Vec::new(),
        _ => state.read(|topology| {
            topology.vhosts().map(|vhost| vhost.queues().cloned().collect()).collect()
        }),
    };
    let series = vhosts.iter().flat_map(|queues| oldest(state, queues));
    let named = |vhost: &str, queue: &str| labels(&[("vhost", vhost), ("queue", queue)]);
    let mut series: Vec<_> = series.map(|(it, age)| (named(&it.vhost, &it.name), age)).collect();
    // The metric exists without a backlog too, so that its absence means a failed scrape.
    if series.is_empty() {
        series.push((named("", ""), 0));
    }
    let help = "Age of the oldest ready message of each queue with a backlog";
    scrape.series(Kind::Gauge, "leveret_queue_backlog_age_seconds", help, series);
}

/// Returns the queues of one vhost that have a backlog, each with its age in seconds.
fn oldest<'a>(state: &Management, queues: &'a [Arc<QueueMeta>]) -> Vec<(&'a QueueMeta, u64)> {
    let now = state.admin.now();
    let mut targets = None;
    let mut found = Vec::new();
    for queue in queues.iter().filter(|it| it.kind != QueueKind::Stream && !it.is_backing_queue()) {
        let Some(metrics) = state.admin.queue_metrics(queue.id) else { continue };
        let age = age_seconds(metrics.oldest_ready, now);
        if age < AGE_MIN || mqtt::owns(queue) && metrics.counts.consumers == 0 {
            continue;
        }
        if !has_had_consumer(&metrics) {
            let targets = targets.get_or_insert_with(|| {
                state.read(|it| it.vhost(&queue.vhost).map(dead_letter_targets))
            });
            if is_delay(queue) || targets.as_ref().is_some_and(|it| is_parking(queue, it)) {
                continue;
            }
        }
        found.push((&**queue, age));
    }
    sort::by_key(&mut found, |(queue, age)| (mqtt::owns(queue), Reverse(*age)));
    found.truncate(QUEUES_MAX);
    found
}

fn has_had_consumer(QueueMetrics { counts, stats, .. }: &QueueMetrics) -> bool {
    counts.consumers > 0 || stats.delivered > 0 || stats.delivered_no_ack > 0
}

/// Returns whether a queue dead-letters its messages after a fixed time.
fn is_delay(queue: &QueueMeta) -> bool {
    queue.settings.message_ttl.is_some() && queue.settings.dead_letter.is_some()
}

/// Returns whether a queue receives dead letters, and does not pass them on to another exchange as
/// the work queue of a retry loop does.
fn is_parking(queue: &QueueMeta, targets: &HashMap<Arc<str>, Arc<str>>) -> bool {
    let own = queue.settings.dead_letter.as_ref();
    targets.get(&queue.name).is_some_and(|from| own.is_none_or(|own| own.exchange == *from))
}

/// Returns the names of the queues that receive dead letters, each with an exchange that they come
/// through.
fn dead_letter_targets(vhost: &Vhost) -> HashMap<Arc<str>, Arc<str>> {
    let mut routes = HashMap::<&Arc<str>, HashSet<Option<&[u8]>>>::new();
    let mut targets = HashMap::new();
    for route in vhost.queues().filter_map(|queue| queue.settings.dead_letter.as_ref()) {
        match &route.routing_key {
            Some(key) if route.exchange.is_empty() => {
                targets.insert(Arc::clone(key), Arc::clone(&route.exchange));
            }
            key => {
                routes
                    .entry(&route.exchange)
                    .or_default()
                    .insert(key.as_deref().map(str::as_bytes));
            }
        }
    }
    for (exchange, keys) in routes {
        let is_direct = vhost.exchange(exchange).is_some_and(|it| it.kind == ExchangeKind::Direct);
        for binding in vhost.bindings_from(exchange) {
            let is_match =
                !is_direct || keys.iter().any(|it| it.is_none_or(|it| *it == *binding.key));
            if let (true, Destination::Queue(name)) = (is_match, binding.destination) {
                targets.insert(name, Arc::clone(exchange));
            }
        }
    }
    targets
}
