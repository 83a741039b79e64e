//! Metrics of queues, channels, exchanges and connections, per object or aggregated.
//!
//! Aggregated gauges are sums over the objects. Aggregated counters come from node-wide totals, so
//! they do not decrease when an object is deleted.

use super::flows::channel_name;
use super::page::{Figure, Kind, Page, labels};
use super::{OLDEST, Wanted, age_seconds};
use crate::State;
use crate::caller::read;
use crate::counters::queue_messages;
use leveret_engine::queue_meta::QueueMeta;
use leveret_engine::view::{ChannelView, ConnectionView, MessageStats, QueueFigures, Totals};
use leveret_engine::{QueueCounts, QueueResidence};
use std::sync::Arc;

/// A snapshot of one queue's statistics.
struct Queue {
    meta: Arc<QueueMeta>,
    figures: QueueFigures,
    residence: QueueResidence,
    capacity: f64,
}

impl Queue {
    /// Returns `n`, or 0 for a non-durable queue, which loses its messages on restart whatever
    /// their delivery mode.
    fn persistent(&self, n: u64) -> u64 {
        if self.meta.durable { n } else { 0 }
    }

    fn labels(&self) -> String {
        labels(&[("vhost", &self.meta.vhost), ("queue", &self.meta.name)])
    }
}

const QUEUE_COARSE: [Figure<QueueCounts>; 3] = [
    Figure::gauge("queue_messages_ready", "Messages ready to be delivered to consumers", |q| {
        q.ready
    }),
    Figure::gauge(
        "queue_messages_unacked",
        "Messages delivered to consumers but not yet acknowledged",
        |q| q.unacked,
    ),
    Figure::gauge(
        "queue_messages",
        "Sum of ready and unacknowledged messages - total queue depth",
        |q| q.ready + q.unacked,
    ),
];

const QUEUE_CONSUMERS: [Figure<QueueCounts>; 1] =
    [Figure::gauge("queue_consumers", "Consumers on a queue", |q| u64::from(q.consumers))];

const QUEUE: [Figure<Queue>; 12] = [
    Figure::fraction(Kind::Gauge, "queue_consumer_capacity", "Consumer capacity", |q| q.capacity),
    Figure::fraction(Kind::Gauge, "queue_consumer_utilisation", "Same as consumer capacity", |q| {
        q.capacity
    }),
    Figure::gauge(
        "queue_process_memory_bytes",
        "Memory in bytes used by the messages of the queue",
        |q| q.figures.memory,
    ),
    Figure::gauge(
        "queue_messages_ram",
        "Ready and unacknowledged messages stored in memory",
        |q| q.residence.resident,
    ),
    Figure::gauge(
        "queue_messages_ram_bytes",
        "Size of ready and unacknowledged messages stored in memory",
        |q| q.residence.resident_bytes,
    ),
    Figure::gauge("queue_messages_ready_ram", "Ready messages stored in memory", |q| {
        q.residence.ready_resident
    }),
    Figure::gauge("queue_messages_unacked_ram", "Unacknowledged messages stored in memory", |q| {
        q.residence.resident.saturating_sub(q.residence.ready_resident)
    }),
    Figure::gauge("queue_messages_persistent", "Persistent messages", |q| {
        q.persistent(q.residence.persistent)
    }),
    Figure::gauge("queue_messages_persistent_bytes", "Size in bytes of persistent messages", |q| {
        q.persistent(q.residence.persistent_bytes)
    }),
    Figure::gauge(
        "queue_messages_bytes",
        "Size in bytes of ready and unacknowledged messages",
        |q| q.figures.counts.ready_bytes + q.figures.counts.unacked_bytes,
    ),
    Figure::gauge("queue_messages_ready_bytes", "Size in bytes of ready messages", |q| {
        q.figures.counts.ready_bytes
    }),
    Figure::gauge(
        "queue_messages_unacked_bytes",
        "Size in bytes of all unacknowledged messages",
        |q| q.figures.counts.unacked_bytes,
    ),
];

const QUEUE_HEAD: [Figure<Queue>; 1] = [Figure::fraction(
    Kind::Gauge,
    "queue_head_message_timestamp",
    "Timestamp of the first message in the queue, if any",
    |q| q.residence.head_timestamp.map_or(f64::NAN, |at| at as f64),
)];

const QUEUE_DISK: [Figure<QueueResidence>; 2] = [
    Figure::counter(
        "queue_disk_reads_total",
        "Total number of times queue read messages from disk",
        |q| q.disk_reads,
    ),
    Figure::counter(
        "queue_disk_writes_total",
        "Total number of times queue wrote messages to disk",
        |q| q.disk_writes,
    ),
];

const QUEUE_DELIVERY: [Figure<MessageStats>; 7] = [
    Figure::counter(
        "queue_get_ack_total",
        "Total number of messages fetched from a queue with basic.get in manual acknowledgement mode",
        |m| m.get,
    ),
    Figure::counter(
        "queue_get_total",
        "Total number of messages fetched from a queue with basic.get in automatic acknowledgement mode",
        |m| m.get_no_ack,
    ),
    Figure::counter(
        "queue_messages_delivered_ack_total",
        "Total number of messages delivered from a queue to consumers in manual acknowledgement mode",
        |m| m.deliver,
    ),
    Figure::counter(
        "queue_messages_delivered_total",
        "Total number of messages delivered from a queue to consumers in automatic acknowledgement mode",
        |m| m.deliver_no_ack,
    ),
    Figure::counter(
        "queue_messages_redelivered_total",
        "Total number of messages redelivered from a queue to consumers",
        |m| m.redeliver,
    ),
    Figure::counter(
        "queue_messages_acked_total",
        "Total number of messages acknowledged by consumers on a queue",
        |m| m.ack,
    ),
    Figure::counter(
        "queue_get_empty_total",
        "Total number of times basic.get operations fetched no message on a queue",
        |m| m.get_empty,
    ),
];

const CHANNEL: [Figure<ChannelView>; 7] = [
    Figure::gauge("channel_consumers", "Consumers on a channel", |c| u64::from(c.consumers)),
    Figure::gauge("channel_messages_unacked", "Delivered but not yet acknowledged messages", |c| {
        c.unacked
    }),
    Figure::gauge(
        "channel_messages_unconfirmed",
        "Published but not yet confirmed messages",
        |c| c.unconfirmed,
    ),
    Figure::gauge(
        "channel_messages_uncommitted",
        "Messages received in a transaction but not yet committed",
        |c| c.uncommitted,
    ),
    Figure::gauge(
        "channel_acks_uncommitted",
        "Message acknowledgements in a transaction not yet committed",
        |c| c.uncommitted_acks,
    ),
    Figure::gauge("consumer_prefetch", "Limit of unacknowledged messages for each consumer", |c| {
        u64::from(c.prefetch)
    }),
    Figure::gauge("channel_prefetch", "Deprecated and will be removed in a future version", |c| {
        u64::from(c.global_prefetch)
    }),
];

const EXCHANGE: [Figure<MessageStats>; 4] = [
    Figure::counter(
        "exchange_messages_published_total",
        "Total number of messages published into an exchange",
        |m| m.publish,
    ),
    Figure::counter(
        "exchange_messages_confirmed_total",
        "Total number of messages published into an exchange and confirmed",
        |m| m.confirm,
    ),
    Figure::counter(
        "exchange_messages_unroutable_returned_total",
        "Total number of messages published as mandatory into an exchange and returned to the publisher as unroutable",
        |m| m.return_unroutable,
    ),
    Figure::counter(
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

const CONNECTION_COARSE: [Figure<Traffic>; 2] = [
    Figure::counter(
        "connection_incoming_bytes_total",
        "Total number of bytes received on a connection",
        |c| c.received_bytes,
    ),
    Figure::counter(
        "connection_outgoing_bytes_total",
        "Total number of bytes sent on a connection",
        |c| c.sent_bytes,
    ),
];

const CONNECTION: [Figure<Traffic>; 2] = [
    Figure::counter(
        "connection_incoming_packets_total",
        "Total number of packets received on a connection",
        |c| c.received_packets,
    ),
    Figure::counter(
        "connection_outgoing_packets_total",
        "Total number of packets sent on a connection",
        |c| c.sent_packets,
    ),
];

const CONNECTION_CHANNELS: [Figure<ConnectionView>; 1] =
    [Figure::gauge("connection_channels", "Channels on a connection", |c| u64::from(c.channels))];

/// Adds the selected object metrics.
pub(super) fn put(state: &State, wanted: &Wanted, totals: &Totals, page: &mut Page) {
    queues(state, wanted, totals, page);
    channels(state, wanted, page);
    exchanges(state, wanted, totals, page);
    connections(state, wanted, totals, page);
}

fn queues(state: &State, wanted: &Wanted, totals: &Totals, page: &mut Page) {
    const FAMILIES: [&str; 4] =
        ["queue_coarse_metrics", "queue_consumer_count", "queue_metrics", "queue_delivery_metrics"];
    let [coarse, consumers, all, delivery] = FAMILIES.map(|family| wanted.has(family));
    if ![coarse, consumers, all, delivery].contains(&true) {
        return;
    }
    let queues = find_queues(state, wanted, all);
    let labels = wanted.labels(&queues, Queue::labels);
    let labels = labels.as_deref();
    let counts: Vec<_> = queues.iter().map(|queue| queue.figures.counts).collect();
    if coarse {
        page.put(&QUEUE_COARSE, &counts, labels);
    }
    if consumers || all {
        page.put(&QUEUE_CONSUMERS, &counts, labels);
    }
    if all {
        page.put(&QUEUE, &queues, labels);
        where_they_are(state, &queues, labels, page);
    }
    if delivery {
        let mut all = MessageStats::default();
        totals.delivered.iter().for_each(|kind| all.add(kind));
        let messages = wanted.counted(all, &queues, |queue| queue_messages(&queue.figures));
        page.put(&QUEUE_DELIVERY, &messages, labels);
    }
    if labels.is_some() {
        let help = "A metric with a constant '1' value and labels that provide some queue details";
        page.lines(Kind::Gauge, "queue_info", help, queues.iter().map(|queue| (info(queue), 1)));
    }
}

fn find_queues(state: &State, wanted: &Wanted, all: bool) -> Vec<Queue> {
    let metas: Vec<Arc<QueueMeta>> = read(&*state.registry, |topology| {
        let vhosts = topology.vhosts().filter(|vhost| wanted.sees_vhost(vhost.name()));
        let queues = vhosts.flat_map(|vhost| vhost.queues());
        queues.filter(|queue| wanted.sees_queue(&queue.name)).cloned().collect()
    });
    let look = |meta: Arc<QueueMeta>| {
        let figures = state.registry.queue_figures(meta.id)?;
        let (residence, capacity) = if all {
            let capacity = state.samples.capacity(meta.id, &figures);
            (state.registry.queue_residence(meta.id)?, capacity)
        } else {
            Default::default()
        };
        Some(Queue { meta, figures, residence, capacity })
    };
    let mut queues = Vec::with_capacity(metas.len());
    queues.extend(metas.into_iter().filter_map(look));
    queues
}

/// Adds the queues' disk metrics and, per object, the age of their oldest message.
fn where_they_are(state: &State, queues: &[Queue], labels: Option<&[String]>, page: &mut Page) {
    let segments = queues.iter().map(|queue| queue.residence.segments);
    let help = "Total number of stream segment files";
    let Some(labels) = labels else {
        page.counter("stream_segments", help, segments.sum());
        let store = state.node.store().unwrap_or_default();
        let (disk_reads, disk_writes) = (store.chunk_reads, store.groups);
        return page
            .of(&QUEUE_DISK, &QueueResidence { disk_reads, disk_writes, ..Default::default() });
    };
    let streams = segments.zip(labels).filter(|(segments, _)| *segments > 0);
    let streams = streams.map(|(segments, labels)| (labels.clone(), segments));
    page.lines(Kind::Counter, "stream_segments", help, streams);
    page.put(&QUEUE_HEAD, queues, Some(labels));
    let residences: Vec<_> = queues.iter().map(|queue| queue.residence).collect();
    page.put(&QUEUE_DISK, &residences, Some(labels));
    let now = state.propose.now();
    let ages = queues.iter().map(|queue| age_seconds(queue.figures.oldest_ready, now));
    let help = "Age of the oldest ready message in the queue";
    page.lines(Kind::Gauge, OLDEST, help, labels.iter().cloned().zip(ages));
}

fn info(queue: &Queue) -> String {
    labels(&[
        ("vhost", &queue.meta.vhost),
        ("queue", &queue.meta.name),
        ("queue_type", queue.meta.kind.module()),
        ("membership", "leader"),
    ])
}

fn channels(state: &State, wanted: &Wanted, page: &mut Page) {
    if wanted.has("channel_metrics") {
        let channels = state.registry.channels();
        let labels = wanted.labels(&channels, |one| labels(&[("channel", &channel_name(one.key))]));
        page.put(&CHANNEL, &channels, labels.as_deref());
    }
}

fn exchanges(state: &State, wanted: &Wanted, totals: &Totals, page: &mut Page) {
    if !wanted.has("exchange_metrics") {
        return;
    }
    let mut exchanges = state.registry.exchange_totals();
    exchanges.retain(|one| wanted.sees_vhost(&one.vhost));
    let labels = wanted
        .labels(&exchanges, |one| labels(&[("vhost", &one.vhost), ("exchange", &one.exchange)]));
    let messages = wanted.counted(totals.messages, &exchanges, |one| MessageStats {
        publish: one.published,
        confirm: one.confirmed,
        return_unroutable: one.returned,
        drop_unroutable: one.dropped,
        ..MessageStats::default()
    });
    page.put(&EXCHANGE, &messages, labels.as_deref());
}

fn connections(state: &State, wanted: &Wanted, totals: &Totals, page: &mut Page) {
    let connections = state.registry.connections();
    let label =
        |c: &ConnectionView| labels(&[("connection", &format!("{} -> {}", c.peer, c.local))]);
    let labels = wanted.labels(&connections, label);
    let all = Traffic {
        received_bytes: totals.received_bytes,
        sent_bytes: totals.sent_bytes,
        received_packets: totals.received_frames,
        sent_packets: totals.sent_packets,
    };
    let traffic = wanted.counted(all, &connections, |connection| Traffic {
        received_bytes: connection.received_bytes,
        sent_bytes: connection.sent_bytes,
        received_packets: connection.received_frames,
        sent_packets: connection.sent_packets,
    });
    if wanted.has("connection_coarse_metrics") {
        page.put(&CONNECTION_COARSE, &traffic, labels.as_deref());
    }
    if wanted.has("connection_metrics") {
        page.put(&CONNECTION, &traffic, labels.as_deref());
        page.put(&CONNECTION_CHANNELS, &connections, labels.as_deref());
    }
}
