//! Metrics of the shovels and federation links that are placed on this node.

use super::Selection;
use super::collector::{Labels, labels};
use super::definition::{Kind, Metric};
use super::scrape::Scrape;
use crate::links::Phase;
use crate::state::Management;
use leveret_model::view::{LinkCounts, LinkKind, LinkView};
use std::collections::BTreeMap;

/// The group of these metrics on the detailed endpoint.
const GROUP: &str = "link_metrics";

const KINDS: [LinkKind; 4] = [
    LinkKind::DynamicShovel,
    LinkKind::StaticShovel,
    LinkKind::FederatedExchange,
    LinkKind::FederatedQueue,
];

const COUNTS: [Metric<LinkCounts>; 5] = [
    Metric::counter(
        "leveret_link_forwarded_messages_total",
        "Messages that shovels and federation links have forwarded",
        |counts| counts.forwarded,
    ),
    Metric::counter(
        "leveret_link_forwarded_bytes_total",
        "Body bytes that shovels and federation links have forwarded",
        |counts| counts.forwarded_bytes,
    ),
    Metric::gauge(
        "leveret_link_pending_messages",
        "Messages that shovels and federation links have received and not yet forwarded",
        |counts| counts.pending,
    ),
    Metric::counter(
        "leveret_link_refused_messages_total",
        "Messages that the destinations of shovels and federation links have nacked or returned",
        |counts| counts.refused,
    ),
    Metric::counter(
        "leveret_link_failures_total",
        "Attempts of shovels and federation links that ended with an error",
        |counts| counts.failures,
    ),
];

/// Adds the selected metrics of links.
pub(super) fn collect(state: &Management, selection: &Selection, scrape: &mut Scrape<'_>) {
    if !selection.has(GROUP) {
        return;
    }
    let mut links = state.admin.links();
    links.retain(|link| selection.includes_vhost(&link.id.vhost));
    let help = "Shovels and federation links on this node, by state";
    scrape.series(Kind::Gauge, "leveret_links", help, states(&links, selection));
    let totals = state.admin.link_totals();
    let counts = selection.counted(totals, &links, |link| link.counts);
    scrape.objects(&COUNTS, &counts, selection.labels(&links, link_labels).as_deref());
    if selection.groups.is_none() {
        rabbitmq_counts(&links, scrape);
    }
}

/// Returns a series per link, or else per kind and state.
fn states(links: &[LinkView], selection: &Selection) -> Vec<(Labels, u64)> {
    if selection.is_per_object() {
        let series = links.iter().map(|link| {
            let state = labels(&[("state", Phase::of(&link.state).name())]);
            ([link_labels(link), state].concat(), 1)
        });
        return series.collect();
    }
    let series = KINDS.into_iter().flat_map(|kind| {
        Phase::ALL.map(|phase| {
            let found =
                links.iter().filter(|it| it.id.kind == kind && Phase::of(&it.state) == phase);
            (labels(&[("kind", kind_name(kind)), ("state", phase.name())]), found.count() as u64)
        })
    });
    series.collect()
}

/// Adds the families of RabbitMQ's plugins. Unlike there, a status without links has a series.
// rabbitmq: rabbitmq_shovel_prometheus, rabbitmq_federation_prometheus
fn rabbitmq_counts(links: &[LinkView], scrape: &mut Scrape<'_>) {
    let mut add = |name, help, kinds: &[LinkKind], status: fn(Phase) -> &'static str| {
        let mut counts = BTreeMap::from(Phase::ALL.map(|phase| (status(phase), 0)));
        for link in links.iter().filter(|link| kinds.contains(&link.id.kind)) {
            *counts.entry(status(Phase::of(&link.state))).or_default() += 1;
        }
        let series = counts.into_iter().map(|(status, n)| (labels(&[("status", status)]), n));
        scrape.series(Kind::Gauge, name, help, series);
    };
    let [dynamic, configured, exchange, queue] = KINDS;
    add("shovel_dynamic", "Number of dynamic shovels", &[dynamic], Phase::shovel_state);
    add("shovel_static", "Number of static shovels", &[configured], Phase::shovel_state);
    let help = "Number of federation links";
    add("federation_links", help, &[exchange, queue], Phase::federation_status);
}

fn link_labels(LinkView { id, .. }: &LinkView) -> Labels {
    labels(&[
        ("kind", kind_name(id.kind)),
        ("vhost", &id.vhost),
        ("name", &id.name),
        ("upstream", &id.upstream),
        ("upstream_resource", &id.upstream_resource),
    ])
}

fn kind_name(kind: LinkKind) -> &'static str {
    match kind {
        LinkKind::DynamicShovel => "dynamic_shovel",
        LinkKind::StaticShovel => "static_shovel",
        LinkKind::FederatedExchange => "federated_exchange",
        LinkKind::FederatedQueue => "federated_queue",
    }
}
