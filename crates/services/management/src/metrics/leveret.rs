//! `leveret_*` metrics of message latency, drops, the store, certificates and maintenance mode.

use super::collector::{Labels, labels};
use super::definition::Kind;
use super::scrape::Scrape;
use super::{OLDEST_MESSAGE_AGE, age_seconds};
use crate::state::Management;
use leveret_model::Stage;
use leveret_model::counter::COUNTERS;
use leveret_model::drops::{DropCause, DropTotal};
use leveret_model::view::{CertificateView, StoreView, Totals};
use std::collections::BTreeMap;

pub(super) fn collect(state: &Management, totals: &Totals, scrape: &mut Scrape<'_>) {
    // The per-object endpoint has already reported this family per queue, and skips it here.
    let age = age_seconds(totals.oldest_ready, state.admin.now());
    scrape.gauge(OLDEST_MESSAGE_AGE, "Age of the oldest ready message", age);
    super::backlog::collect(state, totals, scrape);
    for (stage, name, help) in [
        (Stage::Queue, "leveret_queue_wait_seconds", "Time from enqueue to delivery (sampled)"),
        (
            Stage::Consumer,
            "leveret_consumer_ack_seconds",
            "Time from delivery to consumer acknowledgement (sampled)",
        ),
    ] {
        scrape.histogram(name, help, Labels::new(), &state.admin.stage_times(stage));
    }
    let help = "Time from a publish to its confirm (sampled)";
    let times = state.admin.confirm_times();
    scrape.histogram("leveret_confirm_seconds", help, Labels::new(), &times);
    let help = "Size of the changes that wait for the next group commit";
    scrape.gauge("leveret_journal_bytes", help, state.admin.backlogs().journal_bytes);
    let help = "1 if this node is in maintenance mode, otherwise 0";
    scrape.gauge("leveret_maintenance", help, u64::from(state.admin.is_in_maintenance()));
    drops(&state.admin.drops(), scrape);
    for row in COUNTERS {
        scrape.counter(row.metric, row.help, state.admin.counter(row.counter));
    }
    certificates(&state.admin.certificates(), scrape);
    if let Some(view) = state.admin.store_stats() {
        store(&view, scrape);
    }
}

fn certificates(all: &[CertificateView], scrape: &mut Scrape<'_>) {
    let mut earliest = BTreeMap::new();
    for CertificateView { file, not_after } in all {
        let seconds = not_after.0 / 1000;
        earliest.entry(file).and_modify(|it| *it = seconds.min(*it)).or_insert(seconds);
    }
    let series = earliest.into_iter().map(|(file, at)| (labels(&[("file", file)]), at));
    let help = "Unix time at which the first certificate of a file in use expires";
    scrape.series(Kind::Gauge, "leveret_certificate_expiry_timestamp_seconds", help, series);
}

fn drops(totals: &[DropTotal], scrape: &mut Scrape<'_>) {
    let counts: Vec<_> = totals.iter().map(|it| (it.cause.as_str(), it.n_messages)).collect();
    let help = "Messages that this node has permanently dropped";
    scrape.counters("leveret_messages_dropped_total", help, "reason", &counts);
    let unmeasured = totals
        .iter()
        .filter(|it| matches!(it.cause, DropCause::NodeLost | DropCause::StalePromotion));
    let counts: Vec<_> = unmeasured.map(|it| (it.cause.as_str(), it.n_unmeasured)).collect();
    let help = "Events in which a queue may have lost an unknown number of messages";
    scrape.counters("leveret_unmeasured_drops_total", help, "reason", &counts);
}

fn store(store: &StoreView, scrape: &mut Scrape<'_>) {
    let name = "leveret_store_sync_seconds";
    scrape.histogram(
        name,
        "Duration of the fsync of a group commit",
        Labels::new(),
        &store.sync_seconds,
    );
    let name = "leveret_store_group_bytes";
    scrape.histogram(name, "Size of a group commit in bytes", Labels::new(), &store.group_bytes);
    for (name, help, n) in [
        ("leveret_store_groups_total", "Group commits written", store.groups),
        (
            "leveret_store_slow_writes_total",
            "Store writes that took 100 ms or longer",
            store.slow_writes,
        ),
    ] {
        scrape.counter(name, help, n);
    }
    for (name, help, n) in [
        (
            "leveret_store_window_records",
            "Commit records that are still needed for recovery",
            store.window_records,
        ),
        ("leveret_store_window_bytes", "Size of the retained commit records", store.window_bytes),
        (
            "leveret_store_chunks",
            "Chunks of older messages flushed from the commit log",
            store.chunks,
        ),
        (
            "leveret_store_disk_bytes",
            "Size of all files of the message store, including its commit log",
            store.disk_bytes,
        ),
        ("leveret_store_memory_bytes", "Size of RocksDB memtables", store.memory_bytes),
    ] {
        scrape.gauge(name, help, n);
    }
}
