//! What RabbitMQ has no figures for: `leveret_*`.

use super::page::Page;
use super::{OLDEST, age_seconds};
use crate::State;
use leveret_engine::Stage;
use leveret_engine::drops::{DropCause, DropTotal};
use leveret_engine::view::{StoreView, Totals};

pub(super) fn put(state: &State, totals: &Totals, page: &mut Page) {
    // Of each queue, where single ones are shown.
    let age = age_seconds(totals.oldest_ready, state.propose.now());
    page.gauge(OLDEST, "Age of the oldest ready message of all queues", age);
    for (stage, name, help) in [
        (Stage::Queue, "leveret_queue_wait_seconds", "How long messages waited in queues"),
        (
            Stage::Consumer,
            "leveret_consumer_ack_seconds",
            "How long consumers took to acknowledge messages",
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
    let help = "Messages that this node has dropped for good";
    page.counters("leveret_messages_dropped_total", help, "reason", &counts);
    let unmeasured = totals
        .iter()
        .filter(|it| matches!(it.cause, DropCause::NodeLost | DropCause::StalePromotion));
    let counts: Vec<_> = unmeasured.map(|it| (it.cause.as_str(), it.n_unmeasured)).collect();
    let help = "Times that a queue may have lost an unknown number of messages";
    page.counters("leveret_unmeasured_drops_total", help, "reason", &counts);
}

fn store(store: &StoreView, page: &mut Page) {
    let name = "leveret_store_sync_seconds";
    page.histogram(name, "How long the disk took to sync a group commit", &store.sync_seconds);
    let name = "leveret_store_group_bytes";
    page.histogram(name, "Bytes written by one group commit", &store.group_bytes);
    for (name, help, n) in [
        ("leveret_store_groups_total", "Group commits written", store.groups),
        ("leveret_store_slow_writes_total", "Writes that were held up", store.slow_writes),
    ] {
        page.counter(name, help, n);
    }
    for (name, help, n) in [
        (
            "leveret_store_window_records",
            "Group commits whose records are still needed",
            store.window_records,
        ),
        ("leveret_store_window_bytes", "Bytes of these records", store.window_bytes),
        ("leveret_store_chunks", "Chunks of messages that outlived their records", store.chunks),
        ("leveret_store_disk_bytes", "Bytes of tables and blobs on disk", store.disk_bytes),
        ("leveret_store_memory_bytes", "Bytes of the store's memory tables", store.memory_bytes),
    ] {
        page.gauge(name, help, n);
    }
}
