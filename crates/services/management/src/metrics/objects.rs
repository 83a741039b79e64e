//! Metrics of channels, exchanges and connections, per object or aggregated.
//!
//! Aggregated gauges are sums over the objects. Aggregated counters come from node-wide totals, so
//! they do not decrease when an object is deleted.

use super::Selection;
use super::collector::labels;
use super::definition::Metric;
use super::flows::channel_name;
use super::scrape::Scrape;
use crate::state::Management;
use leveret_model::view::{ChannelView, ConnectionView, MessageStats, Totals};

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
    channels(state, selection, scrape);
    exchanges(state, selection, totals, scrape);
    connections(state, selection, totals, scrape);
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
