//! `rabbitmq_global_*`: message counters since the node started, by protocol and queue type.

use super::collector::labels;
use super::compat::MESSAGE_SIZE_BOUNDS;
use super::definition::{Kind, Metric};
use super::scrape::Scrape;
use crate::state::Management;
use leveret_model::settings::{DeadLetterStrategy, QueueKind};
use leveret_model::view::{AMQP_0_9_1, Distribution, MessageStats, ProtocolTotals, Totals};
use leveret_model::{DeathCount, DeathReason};

const PUBLISHED: [Metric<MessageStats>; 6] = [
    Metric::counter(
        "global_messages_received_total",
        "Total number of messages received from publishers",
        |m| m.publish,
    ),
    // Counted when the confirm is sent, slightly after the message is received.
    Metric::counter(
        "global_messages_received_confirm_total",
        "Total number of messages received from publishers expecting confirmations",
        |m| m.confirm,
    ),
    Metric::counter(
        "global_messages_routed_total",
        "Total number of messages routed to queues or streams",
        |m| m.publish.saturating_sub(m.drop_unroutable + m.return_unroutable),
    ),
    Metric::counter(
        "global_messages_unroutable_dropped_total",
        "Total number of messages published as non-mandatory into an exchange and dropped as unroutable",
        |m| m.drop_unroutable,
    ),
    Metric::counter(
        "global_messages_unroutable_returned_total",
        "Total number of messages published as mandatory into an exchange and returned to the publisher as unroutable",
        |m| m.return_unroutable,
    ),
    Metric::counter(
        "global_messages_confirmed_total",
        "Total number of messages confirmed to publishers",
        |m| m.confirm,
    ),
];

const DELIVERED: [Metric<MessageStats>; 8] = [
    Metric::counter(
        "global_messages_delivered_total",
        "Total number of messages delivered to consumers",
        |m| m.deliver + m.deliver_no_ack + m.get + m.get_no_ack,
    ),
    Metric::counter(
        "global_messages_delivered_consume_manual_ack_total",
        "Total number of messages delivered to consumers using basic.consume with manual acknowledgment",
        |m| m.deliver,
    ),
    Metric::counter(
        "global_messages_delivered_consume_auto_ack_total",
        "Total number of messages delivered to consumers using basic.consume with automatic acknowledgment",
        |m| m.deliver_no_ack,
    ),
    Metric::counter(
        "global_messages_delivered_get_manual_ack_total",
        "Total number of messages delivered to consumers using basic.get with manual acknowledgment",
        |m| m.get,
    ),
    Metric::counter(
        "global_messages_delivered_get_auto_ack_total",
        "Total number of messages delivered to consumers using basic.get with automatic acknowledgment",
        |m| m.get_no_ack,
    ),
    Metric::counter(
        "global_messages_get_empty_total",
        "Total number of times basic.get operations fetched no message",
        |m| m.get_empty,
    ),
    Metric::counter(
        "global_messages_redelivered_total",
        "Total number of messages redelivered to consumers",
        |m| m.redeliver,
    ),
    Metric::counter(
        "global_messages_acknowledged_total",
        "Total number of messages acknowledged by consumers",
        |m| m.ack,
    ),
];

pub(super) fn collect(state: &Management, totals: &Totals, scrape: &mut Scrape<'_>) {
    let protocols = state.admin.protocol_totals();
    let of_protocol = |it: &ProtocolTotals| labels(&[("protocol", &protocol_label(it.name))]);
    let (all_labels, messages): (Vec<_>, Vec<_>) =
        protocols.iter().map(|it| (of_protocol(it), it.messages)).unzip();
    scrape.objects(&PUBLISHED, &messages, Some(&all_labels));
    delivered(&protocols, totals, scrape);
    dead_letters(&state.admin.deaths(), scrape);
    let publishers = protocols.iter().map(|it| (of_protocol(it), it.publishers));
    scrape.series(Kind::Gauge, "global_publishers", "Current number of publishers", publishers);
    let consumers = protocols.iter().map(|it| (of_protocol(it), it.consumers));
    scrape.series(Kind::Gauge, "global_consumers", "Current number of consumers", consumers);
    let sizes: Vec<_> = protocols.iter().map(message_sizes).collect();
    let series: Vec<_> = all_labels.into_iter().zip(&sizes).collect();
    scrape.histograms("message_size_bytes", "Size of messages received from publishers", &series);
    super::streams::errors(state, scrape);
}

/// Returns the `protocol` label for a protocol's name.
// rabbitmq: amqp091, amqp10, mqtt311, mqtt50
fn protocol_label(name: &str) -> String {
    name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "").to_ascii_lowercase()
}

/// Converts the node's per-bucket message size counts to a cumulative distribution.
fn message_sizes(totals: &ProtocolTotals) -> Distribution {
    let mut cumulative = 0;
    let buckets = MESSAGE_SIZE_BOUNDS.iter().zip(&totals.published_sizes).map(|((bound, _), n)| {
        cumulative += n;
        (*bound, cumulative)
    });
    Distribution {
        buckets: buckets.collect(),
        count: totals.published_sizes.iter().sum(),
        sum: totals.published_bytes as f64,
    }
}

fn delivered(protocols: &[ProtocolTotals], totals: &Totals, scrape: &mut Scrape<'_>) {
    // rabbitmq: direct reply-to consumers count under this queue type
    let replies = MessageStats { deliver_no_ack: totals.replies, ..MessageStats::default() };
    let rows = protocols.iter().flat_map(|it| {
        let kinds = QueueKind::ALL.map(QueueKind::module).into_iter().zip(it.delivered);
        kinds.map(|(kind, stats)| (it.name, kind, stats))
    });
    let labelled = |(name, kind, stats)| {
        (labels(&[("protocol", &protocol_label(name)), ("queue_type", kind)]), stats)
    };
    let (labels, all): (Vec<_>, Vec<_>) =
        rows.chain([(AMQP_0_9_1, "rabbit_volatile_queue", replies)]).map(labelled).unzip();
    scrape.objects(&DELIVERED, &all, Some(&labels));
}

fn dead_letters(deaths: &[DeathCount], scrape: &mut Scrape<'_>) {
    for (reason, help) in [
        (
            Some(DeathReason::MaxLength),
            "Total number of messages dead-lettered due to overflow drop-head or reject-publish-dlx",
        ),
        (
            Some(DeathReason::Expired),
            "Total number of messages dead-lettered due to message TTL exceeded",
        ),
        (
            Some(DeathReason::Rejected),
            "Total number of messages dead-lettered due to basic.reject or basic.nack",
        ),
        (
            Some(DeathReason::DeliveryLimit),
            "Total number of messages dead-lettered due to delivery-limit exceeded",
        ),
        (None, "Total number of messages dead-lettered and confirmed by target queues"),
    ] {
        let word = reason.map_or("confirmed", DeathReason::as_str);
        let name = format!("global_messages_dead_lettered_{word}_total");
        let series = deaths.iter().filter(|deaths| deaths.reason == reason);
        let series = series.map(|deaths| (labels(&of_deaths(deaths)), deaths.n));
        scrape.series(Kind::Counter, &name, help, series);
    }
}

fn of_deaths(deaths: &DeathCount) -> [(&'static str, &'static str); 2] {
    let strategy = match deaths.strategy {
        None => "disabled",
        Some(DeadLetterStrategy::AtMostOnce) => "at_most_once",
        Some(DeadLetterStrategy::AtLeastOnce) => "at_least_once",
    };
    [("queue_type", deaths.kind.module()), ("dead_letter_strategy", strategy)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_labels_are_those_of_rabbitmq() {
        let names = ["AMQP 0-9-1", "AMQP 1.0", "MQTT 3.1.1", "STOMP"];
        assert_eq!(names.map(protocol_label), ["amqp091", "amqp10", "mqtt311", "stomp"]);
    }
}
