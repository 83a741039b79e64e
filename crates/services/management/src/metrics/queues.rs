//! Metrics of queues, per object or aggregated like those in [`objects`](super::objects).

use super::collector::{Labels, labels};
use super::columns::Columns;
use super::definition::{Kind, Metric};
use super::scrape::Scrape;
use super::{OLDEST_MESSAGE_AGE, Selection, age_seconds};
use crate::counters::queue_messages;
use crate::state::Management;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::{MessageStats, QueueMetrics, Totals};
use leveret_model::{QueueCounts, QueueResidence};
use std::sync::Arc;

/// A snapshot of one queue's statistics.
struct Queue {
    meta: Arc<QueueMeta>,
    metrics: QueueMetrics,
    residence: QueueResidence,
    capacity: f64,
    is_paused: bool,
    /// The age of its oldest ready message.
    age_seconds: u64,
}

impl Queue {
    /// Returns `n`, or 0 for a non-durable queue, which loses its messages on restart whatever
    /// their delivery mode.
    fn persistent(&self, n: u64) -> u64 {
        if self.meta.durable { n } else { 0 }
    }
}

const QUEUE_COARSE: [Metric<QueueCounts>; 3] = [
    Metric::gauge("queue_messages_ready", "Messages ready to be delivered to consumers", |q| {
        q.ready
    }),
    Metric::gauge(
        "queue_messages_unacked",
        "Messages delivered to consumers but not yet acknowledged",
        |q| q.unacked,
    ),
    Metric::gauge(
        "queue_messages",
        "Sum of ready and unacknowledged messages - total queue depth",
        |q| q.ready + q.unacked,
    ),
];

const QUEUE_CONSUMERS: [Metric<QueueCounts>; 1] =
    [Metric::gauge("queue_consumers", "Consumers on a queue", |q| u64::from(q.consumers))];

const QUEUE: [Metric<Queue>; 12] = [
    Metric::float(Kind::Gauge, "queue_consumer_capacity", "Consumer capacity", |q| q.capacity),
    Metric::float(Kind::Gauge, "queue_consumer_utilisation", "Same as consumer capacity", |q| {
        q.capacity
    }),
    Metric::gauge(
        "queue_process_memory_bytes",
        "Memory in bytes used by the messages of the queue",
        |q| q.metrics.memory,
    ),
    Metric::gauge(
        "queue_messages_ram",
        "Ready and unacknowledged messages stored in memory",
        |q| q.residence.resident,
    ),
    Metric::gauge(
        "queue_messages_ram_bytes",
        "Size of ready and unacknowledged messages stored in memory",
        |q| q.residence.resident_bytes,
    ),
    Metric::gauge("queue_messages_ready_ram", "Ready messages stored in memory", |q| {
        q.residence.ready_resident
    }),
    Metric::gauge("queue_messages_unacked_ram", "Unacknowledged messages stored in memory", |q| {
        q.residence.resident.saturating_sub(q.residence.ready_resident)
    }),
    Metric::gauge("queue_messages_persistent", "Persistent messages", |q| {
        q.persistent(q.residence.persistent)
    }),
    Metric::gauge("queue_messages_persistent_bytes", "Size in bytes of persistent messages", |q| {
        q.persistent(q.residence.persistent_bytes)
    }),
    Metric::gauge(
        "queue_messages_bytes",
        "Size in bytes of ready and unacknowledged messages",
        |q| q.metrics.counts.ready_bytes + q.metrics.counts.unacked_bytes,
    ),
    Metric::gauge("queue_messages_ready_bytes", "Size in bytes of ready messages", |q| {
        q.metrics.counts.ready_bytes
    }),
    Metric::gauge(
        "queue_messages_unacked_bytes",
        "Size in bytes of all unacknowledged messages",
        |q| q.metrics.counts.unacked_bytes,
    ),
];

const QUEUE_PAUSED: [Metric<Queue>; 1] = [Metric::gauge(
    "leveret_queue_paused",
    "Queues whose deliveries an operator has paused",
    |q| q.is_paused.into(),
)];

const QUEUE_HEAD: [Metric<Queue>; 1] = [Metric::float(
    Kind::Gauge,
    "queue_head_message_timestamp",
    "Timestamp of the first message in the queue, if any",
    |q| q.residence.head_timestamp.map_or(f64::NAN, |at| at as f64),
)];

const QUEUE_AGE: [Metric<Queue>; 1] =
    [Metric::gauge(OLDEST_MESSAGE_AGE, "Age of the oldest ready message in the queue", |q| {
        q.age_seconds
    })];

const QUEUE_DISK: [Metric<QueueResidence>; 2] = [
    Metric::counter(
        "queue_disk_reads_total",
        "Total number of times queue read messages from disk",
        |q| q.disk_reads,
    ),
    Metric::counter(
        "queue_disk_writes_total",
        "Total number of times queue wrote messages to disk",
        |q| q.disk_writes,
    ),
];

const QUEUE_DELIVERY: [Metric<MessageStats>; 7] = [
    Metric::counter(
        "queue_get_ack_total",
        "Total number of messages fetched from a queue with basic.get in manual acknowledgement mode",
        |m| m.get,
    ),
    Metric::counter(
        "queue_get_total",
        "Total number of messages fetched from a queue with basic.get in automatic acknowledgement mode",
        |m| m.get_no_ack,
    ),
    Metric::counter(
        "queue_messages_delivered_ack_total",
        "Total number of messages delivered from a queue to consumers in manual acknowledgement mode",
        |m| m.deliver,
    ),
    Metric::counter(
        "queue_messages_delivered_total",
        "Total number of messages delivered from a queue to consumers in automatic acknowledgement mode",
        |m| m.deliver_no_ack,
    ),
    Metric::counter(
        "queue_messages_redelivered_total",
        "Total number of messages redelivered from a queue to consumers",
        |m| m.redeliver,
    ),
    Metric::counter(
        "queue_messages_acked_total",
        "Total number of messages acknowledged by consumers on a queue",
        |m| m.ack,
    ),
    Metric::counter(
        "queue_get_empty_total",
        "Total number of times basic.get operations fetched no message on a queue",
        |m| m.get_empty,
    ),
];

/// Adds the selected queue metrics.
pub(super) fn collect(
    state: &Management,
    selection: &Selection,
    totals: &Totals,
    scrape: &mut Scrape<'_>,
) {
    const GROUPS: [&str; 4] =
        ["queue_coarse_metrics", "queue_consumer_count", "queue_metrics", "queue_delivery_metrics"];
    let [coarse, consumers, all, delivery] = GROUPS.map(|group| selection.has(group));
    if ![coarse, consumers, all, delivery].contains(&true) {
        return;
    }
    let mut values = QueueValues::new();
    for (meta, is_paused) in find_queues(state, selection) {
        if let Some(queue) = look_at(state, meta, is_paused, all) {
            values.push(queue, selection.is_per_object());
        }
    }
    let metas = &values.metas;
    let of_number = |at: usize| queue_labels(&metas[at]);
    let labels = selection.is_per_object().then_some::<&dyn Fn(usize) -> Labels>(&of_number);
    if coarse {
        values.coarse.add_to(scrape, labels);
    }
    if consumers || all {
        values.consumers.add_to(scrape, labels);
    }
    if all {
        values.details.add_to(scrape, labels);
        values.paused.add_to(scrape, labels);
        let help = "Total number of stream segment files";
        if labels.is_some() {
            let streams = values.segments.iter().map(|(at, n)| (of_number(*at), *n));
            scrape.series(Kind::Counter, "stream_segments", help, streams);
            values.head.add_to(scrape, labels);
            values.disk.add_to(scrape, labels);
            values.age.add_to(scrape, labels);
        } else {
            scrape.counter("stream_segments", help, values.segments.iter().map(|(_, n)| n).sum());
            scrape.object(&QUEUE_DISK, &disk_totals(state));
        }
    }
    if delivery && labels.is_some() {
        values.delivery.add_to(scrape, labels);
    } else if delivery {
        let mut all = MessageStats::default();
        totals.delivered.iter().for_each(|kind| all.add(kind));
        scrape.object(&QUEUE_DELIVERY, &all);
    }
    if labels.is_some() {
        let help = "A metric with a constant '1' value and labels that provide some queue details";
        scrape.series(Kind::Gauge, "queue_info", help, metas.iter().map(|meta| (info(meta), 1)));
    }
}

/// What a scrape keeps of its queues until it has written their metrics.
struct QueueValues {
    metas: Vec<Arc<QueueMeta>>,
    coarse: Columns<QueueCounts>,
    consumers: Columns<QueueCounts>,
    details: Columns<Queue>,
    paused: Columns<Queue>,
    /// The numbers of the streams in `metas`, each with its segments.
    segments: Vec<(usize, u64)>,
    head: Columns<Queue>,
    disk: Columns<QueueResidence>,
    age: Columns<Queue>,
    delivery: Columns<MessageStats>,
}

impl QueueValues {
    fn new() -> Self {
        Self {
            metas: Vec::new(),
            coarse: Columns::new(&QUEUE_COARSE),
            consumers: Columns::new(&QUEUE_CONSUMERS),
            details: Columns::new(&QUEUE),
            paused: Columns::new(&QUEUE_PAUSED),
            segments: Vec::new(),
            head: Columns::new(&QUEUE_HEAD),
            disk: Columns::new(&QUEUE_DISK),
            age: Columns::new(&QUEUE_AGE),
            delivery: Columns::new(&QUEUE_DELIVERY),
        }
    }

    fn push(&mut self, queue: Queue, is_per_object: bool) {
        self.coarse.push(&queue.metrics.counts);
        self.consumers.push(&queue.metrics.counts);
        self.details.push(&queue);
        self.paused.push(&queue);
        if queue.residence.segments > 0 {
            self.segments.push((self.metas.len(), queue.residence.segments));
        }
        if is_per_object {
            self.head.push(&queue);
            self.disk.push(&queue.residence);
            self.age.push(&queue);
            self.delivery.push(&queue_messages(&queue.metrics));
        }
        self.metas.push(queue.meta);
    }
}

/// Returns the selected queues, each with whether it is paused.
fn find_queues(state: &Management, selection: &Selection) -> Vec<(Arc<QueueMeta>, bool)> {
    let mut metas: Vec<(Arc<QueueMeta>, bool)> = state.read(|topology| {
        let vhosts = topology.vhosts().filter(|vhost| selection.includes_vhost(vhost.name()));
        let queues = vhosts.flat_map(|vhost| vhost.queues());
        let queues = queues.filter(|queue| !queue.is_state_stream());
        queues.map(|queue| (Arc::clone(queue), topology.pause_of(queue).is_some())).collect()
    });
    // Matching can be slow, so it runs without the topology lock.
    metas.retain(|(queue, _)| selection.includes_queue(&queue.name));
    metas
}

/// Returns the statistics of a queue that is on this node, with its residence if `all` are wanted.
fn look_at(state: &Management, meta: Arc<QueueMeta>, is_paused: bool, all: bool) -> Option<Queue> {
    let metrics = state.admin.queue_metrics(meta.id)?;
    let (residence, capacity) = if all {
        let capacity = state.samples.capacity(meta.id, &metrics);
        (state.admin.queue_residence(meta.id)?, capacity)
    } else {
        Default::default()
    };
    let age_seconds = age_seconds(metrics.oldest_ready, state.admin.now());
    Some(Queue { meta, metrics, residence, capacity, is_paused, age_seconds })
}

/// Returns the node's reads and writes, for the aggregated endpoint.
fn disk_totals(state: &Management) -> QueueResidence {
    let store = state.admin.store_stats().unwrap_or_default();
    QueueResidence {
        disk_reads: store.chunk_reads,
        disk_writes: store.groups,
        ..Default::default()
    }
}

fn queue_labels(meta: &QueueMeta) -> Labels {
    labels(&[("vhost", &meta.vhost), ("queue", &meta.name)])
}

fn info(meta: &QueueMeta) -> Labels {
    labels(&[
        ("vhost", &meta.vhost),
        ("queue", &meta.name),
        ("queue_type", meta.kind.module()),
        ("membership", "leader"),
    ])
}
