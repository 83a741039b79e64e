//! Message flow metrics per exchange and queue pair, and per channel and exchange or queue.

use super::Wanted;
use super::page::{Figure, Page, labels};
use crate::State;
use leveret_engine::ChannelKey;
use leveret_engine::view::{ChannelFlows, MessageStats, RoutedTotals, Totals};

const QUEUE_EXCHANGE: [Figure<u64>; 1] = [Figure::counter(
    "queue_exchange_messages_published_total",
    "Total number of messages published into a queue through an exchange",
    |n| *n,
)];

const CHANNEL_QUEUE_EXCHANGE: [Figure<u64>; 1] = [Figure::counter(
    "queue_messages_published_total",
    "Total number of messages published into a queue through an exchange on a channel",
    |n| *n,
)];

const CHANNEL_EXCHANGE: [Figure<MessageStats>; 4] = [
    Figure::counter(
        "channel_messages_published_total",
        "Total number of messages published into an exchange on a channel",
        |m| m.publish,
    ),
    Figure::counter(
        "channel_messages_confirmed_total",
        "Total number of messages published into an exchange and confirmed on the channel",
        |m| m.confirm,
    ),
    Figure::counter(
        "channel_messages_unroutable_returned_total",
        "Total number of messages published as mandatory into an exchange and returned to the publisher as unroutable",
        |m| m.return_unroutable,
    ),
    Figure::counter(
        "channel_messages_unroutable_dropped_total",
        "Total number of messages published as non-mandatory into an exchange and dropped as unroutable",
        |m| m.drop_unroutable,
    ),
];

const CHANNEL_QUEUE: [Figure<MessageStats>; 7] = [
    Figure::counter(
        "channel_get_ack_total",
        "Total number of messages fetched with basic.get in manual acknowledgement mode",
        |m| m.get,
    ),
    Figure::counter(
        "channel_get_total",
        "Total number of messages fetched with basic.get in automatic acknowledgement mode",
        |m| m.get_no_ack,
    ),
    Figure::counter(
        "channel_messages_delivered_ack_total",
        "Total number of messages delivered to consumers in manual acknowledgement mode",
        |m| m.deliver,
    ),
    Figure::counter(
        "channel_messages_delivered_total",
        "Total number of messages delivered to consumers in automatic acknowledgement mode",
        |m| m.deliver_no_ack,
    ),
    Figure::counter(
        "channel_messages_redelivered_total",
        "Total number of messages redelivered to consumers",
        |m| m.redeliver,
    ),
    Figure::counter(
        "channel_messages_acked_total",
        "Total number of messages acknowledged by consumers",
        |m| m.ack,
    ),
    Figure::counter(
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
pub(super) fn put(state: &State, wanted: &Wanted, totals: &Totals, page: &mut Page) {
    if !wanted.tells_each() {
        page.of(&QUEUE_EXCHANGE, &totals.routed);
        page.of(&CHANNEL_EXCHANGE, &totals.messages);
        page.of(&CHANNEL_QUEUE, &totals.messages);
        return page.of(&CHANNEL_QUEUE_EXCHANGE, &totals.routed);
    }
    if wanted.has("queue_exchange_metrics") {
        let all = state.registry.routed().into_iter().filter(|one| sees(wanted, one));
        let all = all.map(|RoutedTotals { vhost, exchange, queue, messages }| {
            (labels(&[("vhost", &vhost), ("exchange", &exchange), ("queue", &queue)]), messages)
        });
        put_each(&QUEUE_EXCHANGE, all, page);
    }
    channels(state, wanted, page);
}

/// Adds the selected per-channel flow metrics.
fn channels(state: &State, wanted: &Wanted, page: &mut Page) {
    const FAMILIES: [&str; 3] =
        ["channel_exchange_metrics", "channel_queue_metrics", "channel_queue_exchange_metrics"];
    let [to_exchanges, from_queues, routed] = FAMILIES.map(|family| wanted.has(family));
    if ![to_exchanges, from_queues, routed].contains(&true) {
        return;
    }
    let channels = state.registry.flows();
    let channels = channels.iter().filter(|channel| wanted.sees_vhost(&channel.vhost));
    let channels = channels.map(|channel| (channel_name(channel.key), channel));
    let channels: Vec<(String, &ChannelFlows)> = channels.collect();
    if to_exchanges {
        let all = channels.iter().flat_map(|(name, channel)| {
            channel.exchanges.iter().map(move |(exchange, counted)| {
                let exchange = ("exchange", &**exchange);
                (labels(&[("channel", name), ("vhost", &channel.vhost), exchange]), *counted)
            })
        });
        put_each(&CHANNEL_EXCHANGE, all, page);
    }
    if from_queues {
        let all = channels.iter().flat_map(|(name, channel)| {
            let queues = channel.queues.iter().filter(|(queue, _)| wanted.sees_queue(queue));
            queues.map(move |(queue, counted)| {
                let queue = ("queue", &**queue);
                (labels(&[("channel", name), ("vhost", &channel.vhost), queue]), *counted)
            })
        });
        put_each(&CHANNEL_QUEUE, all, page);
    }
    if routed {
        let all = channels.iter().flat_map(|(name, channel)| {
            let routed = channel.routed.iter().filter(|one| sees(wanted, one));
            routed.map(move |RoutedTotals { vhost, exchange, queue, messages }| {
                let queue = [("queue_vhost", &**vhost), ("queue", queue)];
                let exchange = [("exchange_vhost", &**vhost), ("exchange", exchange)];
                (labels(&[&[("channel", &**name)], &queue[..], &exchange].concat()), *messages)
            })
        });
        put_each(&CHANNEL_QUEUE_EXCHANGE, all, page);
    }
}

fn sees(wanted: &Wanted, routed: &RoutedTotals) -> bool {
    wanted.sees_vhost(&routed.vhost) && wanted.sees_queue(&routed.queue)
}

/// Adds `figures` with one series per labelled item.
fn put_each<T>(figures: &[Figure<T>], counted: impl Iterator<Item = (String, T)>, page: &mut Page) {
    let (labels, counted): (Vec<String>, Vec<T>) = counted.unzip();
    page.put(figures, &counted, Some(&labels));
}
