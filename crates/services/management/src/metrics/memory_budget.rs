//! `leveret_*` metrics of the memory budget and of the objects that clients create.

use super::collector::labels;
use super::definition::{Kind, Metric};
use super::scrape::Scrape;
use crate::state::Management;
use leveret_api::MemoryBudgetStats;

const GAUGES: [Metric<MemoryBudgetStats>; 6] = [
    Metric::gauge(
        "leveret_memory_budget_limit_bytes",
        "Use of the memory budget from which large messages wait",
        |stats| stats.limit_bytes,
    ),
    Metric::gauge(
        "leveret_memory_budget_largest_message_bytes",
        "Largest message that the node's memory allows",
        |stats| stats.largest_message_bytes,
    ),
    Metric::gauge(
        "leveret_memory_budget_waiting_reservations",
        "Uploads and reads from disk that wait for the memory budget",
        |stats| stats.waiting_reservations,
    ),
    Metric::gauge(
        "leveret_memory_budget_waiting_connections",
        "Connections that are not read until the memory budget has room",
        |stats| stats.waiting_connections,
    ),
    Metric::gauge(
        "leveret_client_objects_bytes",
        "Memory of the channels, links, consumers and other objects of clients",
        |stats| stats.client_objects_bytes,
    ),
    Metric::gauge(
        "leveret_client_objects_limit_bytes",
        "Limit on the memory of the objects of clients",
        |stats| stats.client_objects_limit_bytes,
    ),
];

pub(super) fn collect(state: &Management, scrape: &mut Scrape<'_>) {
    let Some(stats) = state.admin.memory_budget() else { return };
    scrape.object(&GAUGES, &stats);
    let uses = [
        ("uploads", stats.uploads_bytes),
        ("messages", stats.messages_bytes),
        ("output", stats.output_bytes),
    ];
    let series = uses.map(|(kind, bytes)| (labels(&[("kind", kind)]), bytes));
    let help = "Use of the memory budget by `uploads`, `messages` and `output`";
    scrape.series(Kind::Gauge, "leveret_memory_budget_used_bytes", help, series);
    let closed: Vec<_> =
        stats.closed_connections.iter().map(|(reason, n)| (reason.as_str(), *n)).collect();
    let help = "Connections that the memory budget has closed";
    scrape.counters("leveret_memory_budget_closed_connections_total", help, "reason", &closed);
}
