//! Builds `message_stats`, and the `*_details` objects that hold the rate and samples of a counter
//! or queue length, in RabbitMQ's format.

use super::App;
use crate::counters::{
    BYTES, CHURN, CHURN_AT, DELIVERED, DISK, DISK_AT, EXCHANGE, LENGTHS, LENGTHS_AT, PUBLISHED,
    VHOST_BYTES_AT, messages, passed,
};
use crate::list::ListQuery;
use crate::samples::{History, Range, Subject};
use crate::timestamp::rfc3339;
use leveret_engine::view::{ExchangeTotals, MessageStats};
use serde_json::{Map, Value, json};

/// Returns the message counters of a node, vhost, queue or channel, with their rates.
// rabbitmq: a group of counters is absent until one of them is non-zero
pub(super) fn of_messages(
    app: &App,
    subject: &Subject,
    stats: &MessageStats,
    query: &ListQuery,
) -> Map<String, Value> {
    let values = messages(stats);
    let mut shown = Map::new();
    app.samples.with(subject, |history| {
        let (published, delivered) = values.split_at(PUBLISHED.len());
        // Queues report only `publish`; confirms and returns are counted per channel and exchange.
        let names = if matches!(subject, Subject::Queue(_)) { 1 } else { PUBLISHED.len() };
        let range = query.ranges.messages;
        insert_group(
            &mut shown,
            PUBLISHED.get(..names).unwrap_or(&PUBLISHED),
            published,
            (history, 0, range),
        );
        insert_group(&mut shown, &DELIVERED, delivered, (history, PUBLISHED.len(), range));
    });
    shown
}

/// Returns the counters of an exchange, with their rates.
pub(super) fn of_exchange(
    app: &App,
    totals: &ExchangeTotals,
    query: &ListQuery,
) -> Map<String, Value> {
    let subject = Subject::Exchange(totals.vhost.clone(), totals.exchange.clone());
    let mut shown = Map::new();
    app.samples.with(&subject, |history| {
        let range = query.ranges.messages;
        insert_group(&mut shown, &EXCHANGE, &passed(totals), (history, 0, range));
    });
    shown
}

fn insert_group(
    shown: &mut Map<String, Value>,
    names: &[&str],
    values: &[u64],
    (history, at, range): (&History<'_>, usize, Option<Range>),
) {
    if values.iter().all(|value| *value == 0) {
        return;
    }
    for (n, (name, value)) in names.iter().zip(values).enumerate() {
        shown.insert((*name).to_owned(), json!(value));
        shown.insert(format!("{name}_details"), history.details(at + n, range));
    }
}

/// Inserts `message_stats` into `object`, unless it is empty.
pub(super) fn insert(object: &mut Value, stats: Map<String, Value>) {
    if let (Some(object), false) = (object.as_object_mut(), stats.is_empty()) {
        object.insert("message_stats".to_owned(), Value::Object(stats));
    }
}

/// Inserts `messages_details` and the details of the other queue lengths.
pub(super) fn insert_length_details(
    app: &App,
    object: &mut Value,
    subject: &Subject,
    query: &ListQuery,
) {
    insert_details(app, object, subject, (&LENGTHS, LENGTHS_AT), query.ranges.lengths);
}

/// Inserts the details of the churn counters.
pub(super) fn insert_churn_details(app: &App, object: &mut Value, query: &ListQuery) {
    insert_details(app, object, &Subject::Node, (&CHURN, CHURN_AT), query.ranges.messages);
}

/// Inserts the time of the object's last change, or the current time if it has not been sampled
/// yet.
// rabbitmq: idle_since
pub(super) fn insert_idle_since(app: &App, object: &mut Value, subject: &Subject) {
    let since = app.samples.idle_since(subject).unwrap_or_else(|| app.propose.now());
    object["idle_since"] = json!(rfc3339(since));
}

/// Inserts the details of a vhost's byte counters.
pub(super) fn insert_vhost_byte_details(
    app: &App,
    object: &mut Value,
    subject: &Subject,
    query: &ListQuery,
) {
    insert_details(app, object, subject, (&BYTES, VHOST_BYTES_AT), query.ranges.data);
}

/// Inserts the details of a connection's byte counters.
pub(super) fn insert_byte_details(
    app: &App,
    object: &mut Value,
    subject: &Subject,
    query: &ListQuery,
) {
    insert_details(app, object, subject, (&BYTES, 0), query.ranges.data);
    // Reductions exist only in Erlang; the out-of-range index yields 0.
    insert_details(app, object, subject, (&["reductions"], usize::MAX), query.ranges.data);
}

/// Inserts the details of the disk read and write counters.
pub(super) fn insert_disk_details(app: &App, object: &mut Value, query: &ListQuery) {
    insert_details(app, object, &Subject::Node, (&DISK, DISK_AT), query.ranges.messages);
}

fn insert_details(
    app: &App,
    object: &mut Value,
    subject: &Subject,
    (names, at): (&[&str], usize),
    range: Option<Range>,
) {
    app.samples.with(subject, |history| {
        for (n, name) in names.iter().enumerate() {
            object[format!("{name}_details")] = history.details(at.saturating_add(n), range);
        }
    });
}
