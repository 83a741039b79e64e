//! Metrics of queues, channels, exchanges and connections, per object or aggregated.
//!
//! Aggregated gauges are sums over the objects. Aggregated counters come from node-wide totals, so
//! they do not decrease when an object is deleted.

use super::collector::{Labels, labels};
use super::definition::{Kind, Metric};
use super::flows::channel_name;
use super::scrape::Scrape;
use super::{OLDEST_MESSAGE_AGE, Selection, age_seconds};
use crate::counters::queue_messages;
use crate::state::Management;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::{ChannelView, ConnectionView, MessageStats, QueueMetrics, Totals};
use leveret_model::{QueueCounts, QueueResidence};
use std::sync::Arc;

/// A snapshot of one queue's statistics.
struct Queue {
    meta: Arc<QueueMeta>,
    metrics: QueueMetrics,
    residence: QueueResidence,
    capacity: f64,
    is_paused: bool,
}

impl Queue {
    /// Returns `n`, or 0 for a non-durable queue, which loses its messages on restart whatever
    /// their delivery mode.
    fn persistent(&self, n: u64) -> u64 {
        if self.meta.durable { n } else { 0 }
    }

    fn labels(&self) -> Labels {
        labels(&[("vhost", &self.meta.vhost), ("queue", &self.meta.name)])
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

const CHANNEL: [Metric<ChannelView>; 7] = [
    Metric::gauge("channel_consumers", "Consumers on a channel", |c| u64::from(c.consumers)),
    Metric::gauge("channel_messages_unacked", "Delivered but not yet acknowledged messages", |c| {
        c.unacked
    }),
    Metric::gauge(
        "channel_messages_unconfirmed",
        "Published but not yet confirmed messages",
        |c| c.unconfirmed,
    ),
    Metric::gauge(
        "channel_messages_uncommitted",
        "Messages received in a transaction but not yet committed",
        |c| c.uncommitted,
    ),
    Metric::gauge(
        "channel_acks_uncommitted",
        "Message acknowledgements in a transaction not yet committed",
        |c| c.uncommitted_acks,
    ),
    Metric::gauge("consumer_prefetch", "Limit of unacknowledged messages for each consumer", |c| {
        u64::from(c.prefetch)
    }),
    Metric::gauge("channel_prefetch", "Deprecated and will be removed in a future version", |c| {
        u64::from(c.global_prefetch)
    }),
];

const EXCHANGE: [Metric<MessageStats>; 4] = [
    Metric::counter(
        "exchange_messages_published_total",
        "Total number of messages published into an exchange",
        |m| m.publish,
    ),
    Metric::counter(
        "exchange_messages_confirmed_total",
        "Total number of messages published into an exchange and confirmed",
        |m| m.confirm,
    ),
    Metric::counter(
        "exchange_messages_unroutable_returned_total",
        "Total number of messages published as mandatory into an exchange and returned to the publisher as unroutable",
        |m| m.return_unroutable,
    ),
    Metric::counter(
        "exchange_messages_unroutable_dropped_total",
        "Total number of messages published as non-mandatory into an exchange and dropped as unroutable",
        |m| m.drop_unroutable,
    ),
];

/// The traffic counters of one connection, or of all.
#[derive(Clone, Copy)]
struct Traffic {
    received_bytes: u64,
    sent_bytes: u64,
    received_packets: u64,
    sent_packets: u64,
}

const CONNECTION_COARSE: [Metric<Traffic>; 2] = [
    Metric::counter(
        "connection_incoming_bytes_total",
        "Total number of bytes received on a connection",
        |c| c.received_bytes,
    ),
    Metric::counter(
        "connection_outgoing_bytes_total",
        "Total number of bytes sent on a connection",
        |c| c.sent_bytes,
    ),
];

const CONNECTION: [Metric<Traffic>; 2] = [
    Metric::counter(
        "connection_incoming_packets_total",
        "Total number of packets received on a connection",
        |c| c.received_packets,
    ),
    Metric::counter(
        "connection_outgoing_packets_total",
        "Total number of packets sent on a connection",
        |c| c.sent_packets,
    ),
];

const CONNECTION_CHANNELS: [Metric<ConnectionView>; 1] =
    [Metric::gauge("connection_channels", "Channels on a connection", |c| u64::from(c.channels))];

/// Adds the selected object metrics.
pub(super) fn collect(
    state: &Management,
    selection: &Selection,
    totals: &Totals,
    scrape: &mut Scrape<'_>,
) {
    queues(state, selection, totals, scrape);
    channels(state, selection, scrape);
    exchanges(state, selection, totals, scrape);
    connections(state, selection, totals, scrape);
}

fn queues(state: &Management, selection: &Selection, totals: &Totals, scrape: &mut Scrape<'_>) {
    const GROUPS: [&str; 4] =
        ["queue_coarse_metrics", "queue_consumer_count", "queue_metrics", "queue_delivery_metrics"];
    let [coarse, consumers, all, delivery] = GROUPS.map(|group| selection.has(group));
    if ![coarse, consumers, all, delivery].contains(&true) {
        return;
    }
    let queues = find_queues(state, selection, all);
    let labels = selection.labels(&queues, Queue::labels);
    let labels = labels.as_deref();
    let counts: Vec<_> = queues.iter().map(|queue| queue.metrics.counts).collect();
    if coarse {
        scrape.objects(&QUEUE_COARSE, &counts, labels);
    }
    if consumers || all {
        scrape.objects(&QUEUE_CONSUMERS, &counts, labels);
    }
    if all {
        scrape.objects(&QUEUE, &queues, labels);
        scrape.objects(&QUEUE_PAUSED, &queues, labels);
        disk_and_age(state, &queues, labels, scrape);
    }
    if delivery {
        let mut all = MessageStats::default();
        totals.delivered.iter().for_each(|kind| all.add(kind));
        let messages = selection.counted(all, &queues, |queue| queue_messages(&queue.metrics));
        scrape.objects(&QUEUE_DELIVERY, &messages, labels);
    }
    if labels.is_some() {
        let help = "A metric with a constant '1' value and labels that provide some queue details";
        scrape.series(Kind::Gauge, "queue_info", help, queues.iter().map(|queue| (info(queue), 1)));
    }
}

fn find_queues(state: &Management, selection: &Selection, all: bool) -> Vec<Queue> {
    let mut metas: Vec<(Arc<QueueMeta>, bool)> = state.read(|topology| {
        let vhosts = topology.vhosts().filter(|vhost| selection.includes_vhost(vhost.name()));
        let queues = vhosts.flat_map(|vhost| vhost.queues());
        let queues = queues.filter(|queue| !queue.is_state_stream());
        queues.map(|queue| (Arc::clone(queue), topology.pause_of(queue).is_some())).collect()
    });
    // Matching can be slow, so it runs without the topology lock.
    metas.retain(|(queue, _)| selection.includes_queue(&queue.name));
    let look = |(meta, is_paused): (Arc<QueueMeta>, bool)| {
        let metrics = state.admin.queue_metrics(meta.id)?;
        let (residence, capacity) = if all {
            let capacity = state.samples.capacity(meta.id, &metrics);
            (state.admin.queue_residence(meta.id)?, capacity)
        } else {
            Default::default()
        };
        Some(Queue { meta, metrics, residence, capacity, is_paused })
    };
    let mut queues = Vec::with_capacity(metas.len());
    queues.extend(metas.into_iter().filter_map(look));
    queues
}

/// Adds the queues' disk metrics and, per object, the age of their oldest message.
fn disk_and_age(
    state: &Management,
    queues: &[Queue],
    labels: Option<&[Labels]>,
    scrape: &mut Scrape<'_>,
) {
    let segments = queues.iter().map(|queue| queue.residence.segments);
    let help = "Total number of stream segment files";
    let Some(labels) = labels else {
        scrape.counter("stream_segments", help, segments.sum());
        let store = state.admin.store_stats().unwrap_or_default();
        let disk_reads = store.chunk_reads;
        let disk_writes = store.groups;
        return scrape.object(
            &QUEUE_DISK,
            &QueueResidence { disk_reads, disk_writes, ..Default::default() },
        );
    };
    let streams = segments.zip(labels).filter(|(segments, _)| *segments > 0);
    let streams = streams.map(|(segments, labels)| (labels.clone(), segments));
    scrape.series(Kind::Counter, "stream_segments", help, streams);
    scrape.objects(&QUEUE_HEAD, queues, Some(labels));
    let residences: Vec<_> = queues.iter().map(|queue| queue.residence).collect();
    scrape.objects(&QUEUE_DISK, &residences, Some(labels));
    let now = state.admin.now();
    let ages = queues.iter().map(|queue| age_seconds(queue.metrics.oldest_ready, now));
    let help = "Age of the oldest ready message in the queue";
    scrape.series(Kind::Gauge, OLDEST_MESSAGE_AGE, help, labels.iter().cloned().zip(ages));
}

fn info(queue: &Queue) -> Labels {
    labels(&[
        ("vhost", &queue.meta.vhost),
        ("queue", &queue.meta.name),
        ("queue_type", queue.meta.kind.module()),
        ("membership", "leader"),
    ])
}

fn channels(state: &Management, selection: &Selection, scrape: &mut Scrape<'_>) {
    if selection.has("channel_metrics") {
        let channels = state.admin.channels();
        let labels =
            selection.labels(&channels, |one| labels(&[("channel", &channel_name(one.key))]));
        scrape.objects(&CHANNEL, &channels, labels.as_deref());
    }
}

fn exchanges(state: &Management, selection: &Selection, totals: &Totals, scrape: &mut Scrape<'_>) {
    if !selection.has("exchange_metrics") {
        return;
    }
    let mut exchanges = state.admin.exchange_totals();
    exchanges.retain(|one| selection.includes_vhost(&one.vhost));
    let labels = selection
        .labels(&exchanges, |one| labels(&[("vhost", &one.vhost), ("exchange", &one.exchange)]));
    let messages = selection.counted(totals.messages, &exchanges, |one| MessageStats {
        publish: one.published,
        confirm: one.confirmed,
        return_unroutable: one.returned,
        drop_unroutable: one.dropped,
        ..MessageStats::default()
    });
    scrape.objects(&EXCHANGE, &messages, labels.as_deref());
}

fn connections(
    state: &Management,
    selection: &Selection,
    totals: &Totals,
    scrape: &mut Scrape<'_>,
) {
    let connections = state.admin.connections();
    let label =
        |c: &ConnectionView| labels(&[("connection", &format!("{} -> {}", c.peer, c.local))]);
    let labels = selection.labels(&connections, label);
    let all = Traffic {
        received_bytes: totals.received_bytes,
        sent_bytes: totals.sent_bytes,
        received_packets: totals.received_frames,
        sent_packets: totals.sent_packets,
    };
    let traffic = selection.counted(all, &connections, |connection| Traffic {
        received_bytes: connection.received_bytes,
        sent_bytes: connection.sent_bytes,
        received_packets: connection.received_frames,
        sent_packets: connection.sent_packets,
    });
    if selection.has("connection_coarse_metrics") {
        scrape.objects(&CONNECTION_COARSE, &traffic, labels.as_deref());
    }
    if selection.has("connection_metrics") {
        scrape.objects(&CONNECTION, &traffic, labels.as_deref());
        scrape.objects(&CONNECTION_CHANNELS, &connections, labels.as_deref());
    }
}
