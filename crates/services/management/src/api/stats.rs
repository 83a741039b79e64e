//! Builds `message_stats`, and the `*_details` objects that hold the rate and samples of a counter
//! or queue length, in RabbitMQ's format.

use super::App;
use crate::counters::{self, CHURN_AT, DISK_AT, LENGTHS_AT, Lengths, N_PUBLISH_COUNTERS};
use crate::history::Scope;
use crate::list::ListQuery;
use crate::samples::{Range, Subject};
use crate::timestamp::rfc3339;
use leveret_api::{self as api, ChurnRates, Details, QueueTotals};
use leveret_model::view::traffic::FlowView;
use leveret_model::view::{ExchangeTotals, MessageStats, Totals};

/// Returns the message counters of a node, vhost, queue or channel, with their rates, unless all
/// are 0.
// rabbitmq: a group of counters is absent until one of them is non-zero
pub(super) fn of_messages(
    app: &App,
    subject: &Subject,
    stats: &MessageStats,
    query: &ListQuery,
) -> Option<api::MessageStats> {
    let values = counters::messages(stats);
    if !has_counted(&values) {
        return None;
    }
    let mut shown = app.samples.with(subject, |history| {
        with_details(&values, |at| history.details(at, query.ranges.messages))
    });
    // Confirms and returns are counted per channel and exchange.
    if matches!(subject, Subject::Queue(_)) {
        (shown.confirm, shown.confirm_details) = (None, None);
        (shown.return_unroutable, shown.return_unroutable_details) = (None, None);
        (shown.drop_unroutable, shown.drop_unroutable_details) = (None, None);
    }
    Some(shown)
}

/// Returns a channel's counters for one exchange or queue, with their rates.
pub(super) fn of_flow(flow: &FlowView) -> api::MessageStats {
    let values = counters::messages(&flow.stats);
    let earlier = counters::messages(&flow.earlier);
    with_details(&values, |at| {
        let rate = values[at].saturating_sub(earlier[at]) as f64 * 1000.0 / flow.window_ms as f64;
        Details { rate, ..Details::default() }
    })
}

/// Returns the groups of `values` that have counted, each value with the `details` of its offset.
fn with_details(values: &[u64], details: impl Fn(usize) -> Details) -> api::MessageStats {
    let (published, delivered) = values.split_at(N_PUBLISH_COUNTERS);
    let counter = |at: usize| (Some(values[at]), Some(details(at)));
    let mut shown = api::MessageStats::default();
    if has_counted(published) {
        (shown.publish, shown.publish_details) = counter(0);
        (shown.confirm, shown.confirm_details) = counter(1);
        (shown.return_unroutable, shown.return_unroutable_details) = counter(2);
        (shown.drop_unroutable, shown.drop_unroutable_details) = counter(3);
    }
    if has_counted(delivered) {
        (shown.get, shown.get_details) = counter(4);
        (shown.get_no_ack, shown.get_no_ack_details) = counter(5);
        (shown.deliver, shown.deliver_details) = counter(6);
        (shown.deliver_no_ack, shown.deliver_no_ack_details) = counter(7);
        (shown.redeliver, shown.redeliver_details) = counter(8);
        (shown.ack, shown.ack_details) = counter(9);
        (shown.deliver_get, shown.deliver_get_details) = counter(10);
        (shown.get_empty, shown.get_empty_details) = counter(11);
    }
    shown
}

/// Returns the counters of an exchange, with their rates, unless both are 0.
pub(super) fn of_exchange(
    app: &App,
    totals: &ExchangeTotals,
    query: &ListQuery,
) -> Option<api::MessageStats> {
    let [published, routed] =
        Some(counters::passed(totals)).filter(|values| has_counted(values))?;
    let subject = Subject::Exchange(totals.vhost.clone(), totals.exchange.clone());
    let [publish_in_details, publish_out_details] =
        details(app, &subject, 0, query.ranges.messages).map(Some);
    let publish_in = Some(published);
    let publish_out = Some(routed);
    Some(api::MessageStats {
        publish_in,
        publish_in_details,
        publish_out,
        publish_out_details,
        ..api::MessageStats::default()
    })
}

fn has_counted(values: &[u64]) -> bool {
    values.iter().any(|value| *value != 0)
}

/// Adds the disk read and write counters of this node.
pub(super) fn insert_disk(app: &App, shown: &mut api::MessageStats, query: &ListQuery) {
    [shown.disk_writes, shown.disk_reads] =
        counters::disk(&app.admin.store_stats().unwrap_or_default()).map(Some);
    [shown.disk_writes_details, shown.disk_reads_details] =
        details(app, &Subject::Node, DISK_AT, query.ranges.messages).map(Some);
}

/// Returns the queue lengths of a node or vhost, with their rates.
pub(super) fn of_lengths(
    app: &App,
    subject: &Subject,
    lengths: Lengths,
    query: &ListQuery,
) -> QueueTotals {
    let scope = match subject {
        Subject::Vhost(name) => Scope::Vhosts(std::slice::from_ref(name)),
        _ => Scope::Totals,
    };
    let [messages, messages_ready, messages_unacknowledged] = lengths.values();
    let [messages_details, messages_ready_details, messages_unacknowledged_details] =
        length_details(app, subject, scope, query);
    QueueTotals {
        messages,
        messages_ready,
        messages_unacknowledged,
        messages_details,
        messages_ready_details,
        messages_unacknowledged_details,
    }
}

/// Returns the details of all, of the ready and of the unacknowledged messages. Samples from before
/// this node's start are the peaks that the history has for `scope`.
pub(super) fn length_details(
    app: &App,
    subject: &Subject,
    scope: Scope<'_>,
    query: &ListQuery,
) -> [Option<Details>; 3] {
    let mut all = details(app, subject, LENGTHS_AT, query.ranges.lengths);
    if query.ranges.lengths.is_some() {
        // Each node reports its own part of a total, but a queue may have had another leader.
        let node = (!matches!(scope, Scope::Queue(..))).then(|| app.admin.node_name());
        app.samples.recall_lengths(&mut all, node, scope);
    }
    all.map(Some)
}

/// Returns the churn counters of this node, with their rates.
pub(super) fn of_churn(app: &App, totals: &Totals, query: &ListQuery) -> ChurnRates {
    let values = counters::churn(totals);
    let mut shown = ChurnRates::default();
    app.samples.with(&Subject::Node, |history| {
        let counter =
            |at: usize| (values[at], history.details(CHURN_AT + at, query.ranges.messages));
        (shown.connection_created, shown.connection_created_details) = counter(0);
        (shown.connection_closed, shown.connection_closed_details) = counter(1);
        (shown.channel_created, shown.channel_created_details) = counter(2);
        (shown.channel_closed, shown.channel_closed_details) = counter(3);
        (shown.queue_declared, shown.queue_declared_details) = counter(4);
        (shown.queue_created, shown.queue_created_details) = counter(5);
        (shown.queue_deleted, shown.queue_deleted_details) = counter(6);
    });
    shown
}

/// Returns the time of the object's last change, or the current time if it has not been sampled
/// yet.
pub(super) fn idle_since(app: &App, subject: &Subject) -> String {
    rfc3339(app.samples.idle_since(subject).unwrap_or_else(|| app.admin.now()))
}

/// Returns the details of the `N` values from offset `at` of an object's samples. Values beyond
/// the end of a sample are 0.
pub(super) fn details<const N: usize>(
    app: &App,
    subject: &Subject,
    at: usize,
    range: Option<Range>,
) -> [Details; N] {
    app.samples.with(subject, |history| std::array::from_fn(|n| history.details(at + n, range)))
}
