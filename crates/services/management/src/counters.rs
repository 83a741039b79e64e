//! The layout of counters in a sample.
//!
//! A sample is an array of values, and the `*_AT` constants are offsets into it.

use leveret_model::QueueCounts;
use leveret_model::view::{
    ChannelView, ConnectionView, ExchangeTotals, MessageStats, QueueMetrics, StoreView, Totals,
    VhostTotals,
};

/// The number of publish counters, with which the result of [`messages`] begins.
pub(crate) const N_PUBLISH_COUNTERS: usize = 4;

/// Offset of the queue lengths in a sample of a node, vhost or queue.
pub(crate) const LENGTHS_AT: usize = 12;

/// Offsets of the counters whose rates the history keeps, in the order of its figures.
pub(crate) const RATES_AT: [usize; 8] = [0, 10, 9, 8, 1, 2, 3, 11];

/// Offset of the byte counters in a vhost's sample.
pub(crate) const VHOST_BYTES_AT: usize = LENGTHS_AT + N_LENGTHS;

/// Offset of the churn counters in a node's sample.
pub(crate) const CHURN_AT: usize = LENGTHS_AT + N_LENGTHS;

/// Offset of the disk counters in a node's sample.
pub(crate) const DISK_AT: usize = CHURN_AT + N_CHURN_COUNTERS;

const N_LENGTHS: usize = 3;
const N_CHURN_COUNTERS: usize = 7;

/// Returns the group commits written and the chunks read.
pub(crate) fn disk(store: &StoreView) -> [u64; 2] {
    [store.groups, store.chunk_reads]
}

/// Returns the publish counters, followed by the delivery counters.
pub(crate) fn messages(stats: &MessageStats) -> [u64; LENGTHS_AT] {
    [
        stats.publish,
        stats.confirm,
        stats.return_unroutable,
        stats.drop_unroutable,
        stats.get,
        stats.get_no_ack,
        stats.deliver,
        stats.deliver_no_ack,
        stats.redeliver,
        stats.ack,
        stats.deliver + stats.deliver_no_ack + stats.get + stats.get_no_ack,
        stats.get_empty,
    ]
}

/// Converts a queue's counters to message statistics. Counters that queues lack are 0.
pub(crate) fn queue_messages(metrics: &QueueMetrics) -> MessageStats {
    let mut stats = MessageStats { publish: metrics.stats.published, ..MessageStats::default() };
    stats.add_delivered(&metrics.stats);
    stats
}

/// The total number of messages in a set of queues.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lengths {
    pub(crate) ready: u64,
    pub(crate) unacked: u64,
}

impl Lengths {
    /// Adds the counts of one queue.
    pub(crate) fn add(&mut self, counts: &QueueCounts) {
        self.ready += counts.ready;
        self.unacked += counts.unacked;
    }

    /// Returns the number of all, of the ready and of the unacknowledged messages.
    pub(crate) fn values(self) -> [u64; N_LENGTHS] {
        [self.ready + self.unacked, self.ready, self.unacked]
    }
}

/// Returns the connection, channel and queue churn counters.
pub(crate) fn churn(totals: &Totals) -> [u64; N_CHURN_COUNTERS] {
    [
        totals.connections_opened,
        totals.connections_closed,
        totals.channels_opened,
        totals.channels_closed,
        totals.queues_declared,
        totals.queues_created,
        totals.queues_deleted,
    ]
}

pub(crate) fn of_node(totals: &Totals, store: &StoreView) -> Box<[u64]> {
    let lengths = Lengths { ready: totals.ready, unacked: totals.unacked }.values();
    [&messages(&totals.messages)[..], &lengths, &churn(totals), &disk(store)].concat().into()
}

pub(crate) fn of_queue(metrics: &QueueMetrics) -> Box<[u64]> {
    let mut lengths = Lengths::default();
    lengths.add(&metrics.counts);
    [&messages(&queue_messages(metrics))[..], &lengths.values()].concat().into()
}

pub(crate) fn of_vhost(totals: &VhostTotals, lengths: Lengths) -> Box<[u64]> {
    let bytes = [totals.received_bytes, totals.sent_bytes];
    [&messages(&totals.messages)[..], &lengths.values(), &bytes].concat().into()
}

pub(crate) fn of_channel(channel: &ChannelView) -> Box<[u64]> {
    messages(&channel.stats).into()
}

/// Returns the messages that entered and left an exchange.
pub(crate) fn passed(totals: &ExchangeTotals) -> [u64; 2] {
    [totals.published, totals.routed]
}

pub(crate) fn of_connection(connection: &ConnectionView) -> Box<[u64]> {
    [connection.received_bytes, connection.sent_bytes].into()
}
