//! `leveret_*` metrics of message latency, dropped messages and the store, which RabbitMQ lacks.

use super::page::Page;
use super::{OLDEST, age_seconds};
use crate::State;
use leveret_engine::Stage;
use leveret_engine::drops::{DropCause, DropTotal};
use leveret_engine::view::{StoreView, Totals};

pub(super) fn put(state: &State, totals: &Totals, page: &mut Page) {
    // The per-object endpoint has already reported this family per queue, and skips it here.
    let age = age_seconds(totals.oldest_ready, state.propose.now());
    page.gauge(OLDEST, "Age of the oldest ready message", age);
    for (stage, name, help) in [
        (Stage::Queue, "leveret_queue_wait_seconds", "Time from enqueue to delivery (sampled)"),
        (
            Stage::Consumer,
            "leveret_consumer_ack_seconds",
            "Time from delivery to consumer acknowledgement (sampled)",
        ),
    ] {
        page.histogram(name, help, &state.registry.times(stage));
    }
    drops(&state.registry.drops(), page);
    if let Some(view) = state.node.store() {
        store(&view, page);
    }
}

fn drops(totals: &[DropTotal], page: &mut Page) {
    let counts: Vec<_> = totals.iter().map(|it| (it.cause.as_str(), it.n_messages)).collect();
    let help = "Messages that this node has permanently dropped";
    page.counters("leveret_messages_dropped_total", help, "reason", &counts);
    let unmeasured = totals
        .iter()
        .filter(|it| matches!(it.cause, DropCause::NodeLost | DropCause::StalePromotion));
    let counts: Vec<_> = unmeasured.map(|it| (it.cause.as_str(), it.n_unmeasured)).collect();
    let help = "Events in which a queue may have lost an unknown number of messages";
    page.counters("leveret_unmeasured_drops_total", help, "reason", &counts);
}

fn store(store: &StoreView, page: &mut Page) {
    let name = "leveret_store_sync_seconds";
    page.histogram(name, "Duration of the fsync of a group commit", &store.sync_seconds);
    let name = "leveret_store_group_bytes";
    page.histogram(name, "Size of a group commit in bytes", &store.group_bytes);
    for (name, help, n) in [
        ("leveret_store_groups_total", "Group commits written", store.groups),
        ("leveret_store_slow_writes_total", "Store writes that were stalled", store.slow_writes),
    ] {
        page.counter(name, help, n);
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
            "Size of RocksDB table and blob files, excluding its write-ahead log",
            store.disk_bytes,
        ),
        ("leveret_store_memory_bytes", "Size of RocksDB memtables", store.memory_bytes),
    ] {
        page.gauge(name, help, n);
    }
}
