//! The lag of the groups in the streams that this node leads, and the stream protocol's errors.

use super::Selection;
use super::collector::labels;
use super::definition::Metric;
use super::scrape::Scrape;
use crate::state::Management;
use crate::{sort, stream_groups};
use leveret_api::StreamGroup;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most groups per vhost on the aggregated endpoint. Those outside their stream are kept, and
/// then those furthest behind.
const GROUPS_MAX: usize = 100;

const GROUP: [Metric<StreamGroup>; 5] = [
    Metric::gauge(
        "leveret_stream_lag_messages",
        "Messages of a stream after a group's stored offset",
        |group| group.lag.unwrap_or(0),
    ),
    Metric::gauge(
        "leveret_stream_lag_seconds",
        "Age of the oldest message after a group's stored offset",
        |group| group.lag_ms.unwrap_or(0) / 1000,
    ),
    Metric::gauge(
        "leveret_stream_group_consumers",
        "Members of a group of a stream, including those that wait",
        |group| group.consumers,
    ),
    Metric::gauge(
        "leveret_stream_group_missed_messages",
        "Messages after a group's stored offset that the stream no longer has",
        |group| group.missed,
    ),
    Metric::gauge(
        "leveret_stream_group_ahead_messages",
        "Distance by which a group's stored offset is beyond the end of the stream",
        |group| group.ahead,
    ),
];

/// The errors of the stream protocol, by RabbitMQ's name and their response code.
const ERRORS: [(&str, u16); 17] = [
    ("access_refused", 16),
    ("authentication_failure", 8),
    ("frame_too_large", 14),
    ("internal_error", 15),
    ("precondition_failed", 17),
    ("publisher_does_not_exist", 18),
    ("sasl_authentication_failure_loopback", 11),
    ("sasl_challenge", 10),
    ("sasl_error", 9),
    ("sasl_mechanism_not_supported", 7),
    ("stream_already_exists", 5),
    ("stream_does_not_exist", 2),
    ("stream_not_available", 6),
    ("subscription_id_already_exists", 3),
    ("subscription_id_does_not_exist", 4),
    ("unknown_frame", 13),
    ("vhost_access_failure", 12),
];

pub(super) fn collect(state: &Management, selection: &Selection, scrape: &mut Scrape<'_>) {
    if !selection.has("stream_consumer_metrics") {
        return;
    }
    let mut streams = stream_groups::streams(state, |_, vhost| selection.includes_vhost(vhost));
    streams.retain(|stream| selection.includes_queue(&stream.name));
    if selection.is_per_object() {
        // All groups together can be large, so each metric reads them again.
        let groups = || streams.iter().flat_map(|it| stream_groups::of_led_stream(state, it));
        return add_groups(groups, selection, scrape);
    }
    let mut by_vhost = BTreeMap::<_, Vec<StreamGroup>>::new();
    for stream in &streams {
        let groups = by_vhost.entry(&stream.vhost).or_default();
        groups.extend(stream_groups::of_led_stream(state, stream));
        if groups.len() > GROUPS_MAX {
            sort::by_key(groups, |it| Reverse((it.missed > 0 || it.ahead > 0, it.lag_ms, it.lag)));
            groups.truncate(GROUPS_MAX);
        }
    }
    add_groups(|| by_vhost.values().flatten().cloned(), selection, scrape);
}

fn add_groups<I: Iterator<Item = StreamGroup>>(
    groups: impl Fn() -> I,
    selection: &Selection,
    scrape: &mut Scrape<'_>,
) {
    for metric in &GROUP {
        let mut groups = groups().peekable();
        // The metrics exist without a group too, so that their absence means a failed scrape.
        let needs_placeholder = groups.peek().is_none() && selection.groups.is_none();
        let series = groups.chain(needs_placeholder.then(StreamGroup::default)).map(|it| {
            let names = [("vhost", &*it.vhost), ("queue", &*it.stream), ("group", &*it.name)];
            (labels(&names), metric.value(&it))
        });
        scrape.family(metric.kind, metric.name, metric.help, series);
    }
}

/// Adds the counters that RabbitMQ's stream dashboard queries.
pub(super) fn errors(state: &Management, scrape: &mut Scrape<'_>) {
    for (error, code) in ERRORS {
        let help = "Total number of errors of the stream protocol";
        let count = state.admin.n_stream_errors(code);
        scrape.counter(&format!("global_stream_error_{error}_total"), help, count);
    }
}
