//! Message flow metrics per exchange and queue pair, and per channel and exchange or queue.

use super::Selection;
use super::collector::{Labels, labels};
use super::definition::Metric;
use super::scrape::Scrape;
use crate::state::Management;
use leveret_model::ChannelKey;
use leveret_model::view::{ChannelFlows, MessageStats, RoutedTotals, Totals};

const QUEUE_EXCHANGE: [Metric<u64>; 1] = [Metric::counter(
    "queue_exchange_messages_published_total",
    "Total number of messages published into a queue through an exchange",
    |n| *n,
)];

const CHANNEL_QUEUE_EXCHANGE: [Metric<u64>; 1] = [Metric::counter(
    "queue_messages_published_total",
    "Total number of messages published into a queue through an exchange on a channel",
    |n| *n,
)];

const CHANNEL_EXCHANGE: [Metric<MessageStats>; 4] = [
    Metric::counter(
        "channel_messages_published_total",
        "Total number of messages published into an exchange on a channel",
        |m| m.publish,
    ),
    Metric::counter(
        "channel_messages_confirmed_total",
        "Total number of messages published into an exchange and confirmed on the channel",
        |m| m.confirm,
    ),
    Metric::counter(
        "channel_messages_unroutable_returned_total",
        "Total number of messages published as mandatory into an exchange and returned to the publisher as unroutable",
        |m| m.return_unroutable,
    ),
    Metric::counter(
        "channel_messages_unroutable_dropped_total",
        "Total number of messages published as non-mandatory into an exchange and dropped as unroutable",
        |m| m.drop_unroutable,
    ),
];

const CHANNEL_QUEUE: [Metric<MessageStats>; 7] = [
    Metric::counter(
        "channel_get_ack_total",
        "Total number of messages fetched with basic.get in manual acknowledgement mode",
        |m| m.get,
    ),
    Metric::counter(
        "channel_get_total",
        "Total number of messages fetched with basic.get in automatic acknowledgement mode",
        |m| m.get_no_ack,
    ),
    Metric::counter(
        "channel_messages_delivered_ack_total",
        "Total number of messages delivered to consumers in manual acknowledgement mode",
        |m| m.deliver,
    ),
    Metric::counter(
        "channel_messages_delivered_total",
        "Total number of messages delivered to consumers in automatic acknowledgement mode",
        |m| m.deliver_no_ack,
    ),
    Metric::counter(
        "channel_messages_redelivered_total",
        "Total number of messages redelivered to consumers",
        |m| m.redeliver,
    ),
    Metric::counter(
        "channel_messages_acked_total",
        "Total number of messages acknowledged by consumers",
        |m| m.ack,
    ),
    Metric::counter(
        "channel_get_empty_total",
        "Total number of times basic.get operations fetched no message",
        |m| m.get_empty,
    ),
];

/// Returns the value of the `channel` label. RabbitMQ uses an Erlang process ID.
pub(super) fn channel_name(channel: ChannelKey) -> String {
    format!("{}.{}", channel.connection, channel.number)
}

/// Adds the selected flow metrics.
pub(super) fn collect(
    state: &Management,
    selection: &Selection,
    totals: &Totals,
    scrape: &mut Scrape<'_>,
) {
    if !selection.is_per_object() {
        scrape.object(&QUEUE_EXCHANGE, &totals.routed);
        scrape.object(&CHANNEL_EXCHANGE, &totals.messages);
        scrape.object(&CHANNEL_QUEUE, &totals.messages);
        return scrape.object(&CHANNEL_QUEUE_EXCHANGE, &totals.routed);
    }
    if selection.has("queue_exchange_metrics") {
        let mut all = state.admin.routed();
        all.retain(|one| is_selected(selection, one));
        let all = all.iter().map(|RoutedTotals { vhost, exchange, queue, messages }| {
            (labels(&[("vhost", vhost), ("exchange", exchange), ("queue", queue)]), *messages)
        });
        add_labelled(&QUEUE_EXCHANGE, all, scrape);
    }
    channels(state, selection, scrape);
}

/// Adds the selected per-channel flow metrics.
fn channels(state: &Management, selection: &Selection, scrape: &mut Scrape<'_>) {
    const GROUPS: [&str; 3] =
        ["channel_exchange_metrics", "channel_queue_metrics", "channel_queue_exchange_metrics"];
    let [to_exchanges, from_queues, routed] = GROUPS.map(|group| selection.has(group));
    if ![to_exchanges, from_queues, routed].contains(&true) {
        return;
    }
    let mut channels = state.admin.channel_flows();
    channels.retain(|channel| selection.includes_vhost(&channel.vhost));
    for channel in &mut channels {
        channel.queues.retain(|(queue, _)| from_queues && selection.includes_queue(queue));
        channel.routed.retain(|one| routed && is_selected(selection, one));
    }
    let channels = channels.iter().map(|channel| (channel_name(channel.key), channel));
    let channels: Vec<(String, &ChannelFlows)> = channels.collect();
    if to_exchanges {
        let all = channels.iter().flat_map(|(name, channel)| {
            channel.exchanges.iter().map(move |(exchange, counted)| {
                let exchange = ("exchange", &**exchange);
                (labels(&[("channel", name), ("vhost", &channel.vhost), exchange]), *counted)
            })
        });
        add_labelled(&CHANNEL_EXCHANGE, all, scrape);
    }
    if from_queues {
        let all = channels.iter().flat_map(|(name, channel)| {
            channel.queues.iter().map(move |(queue, counted)| {
                let queue = ("queue", &**queue);
                (labels(&[("channel", name), ("vhost", &channel.vhost), queue]), *counted)
            })
        });
        add_labelled(&CHANNEL_QUEUE, all, scrape);
    }
    if routed {
        let all = channels.iter().flat_map(|(name, channel)| {
            channel.routed.iter().map(move |RoutedTotals { vhost, exchange, queue, messages }| {
                let queue = [("queue_vhost", &**vhost), ("queue", queue)];
                let exchange = [("exchange_vhost", &**vhost), ("exchange", exchange)];
                (labels(&[&[("channel", &**name)], &queue[..], &exchange].concat()), *messages)
            })
        });
        add_labelled(&CHANNEL_QUEUE_EXCHANGE, all, scrape);
    }
}

fn is_selected(selection: &Selection, routed: &RoutedTotals) -> bool {
    selection.includes_vhost(&routed.vhost) && selection.includes_queue(&routed.queue)
}

/// Adds `metrics` with one series per labelled item. The labels are built again for each metric,
/// because those of all items together can be large.
fn add_labelled<T>(
    metrics: &[Metric<T>],
    counted: impl Iterator<Item = (Labels, T)> + Clone,
    scrape: &mut Scrape<'_>,
) {
    for metric in metrics {
        let series = counted.clone().map(|(labels, item)| (labels, metric.value(&item)));
        scrape.family(metric.kind, metric.name, metric.help, series);
    }
}
