//! A channel's message counters: in total, by exchange, by queue, and by exchange-to-queue route.
//!
//! This is on the hot path, so a run of messages is counted with one update.

use std::sync::Arc;

use leveret_model::exchange::ExchangeCounters;
use leveret_model::view::MessageStats;
use leveret_model::{ChannelKey, Delivery, QueueId};

use crate::broker::{Broker, Report};
use crate::client::ClientState;
use crate::info::{FlowsInfo, MessageCounters};
use crate::limits::{EXCHANGES_COUNTED, QUEUES_COUNTED};
use crate::room::Room;
use crate::small_map::SmallMap;

/// The estimates for the counters of an exchange, of a route from it to a queue, and of a queue's
/// deliveries. They include the copies in the node's snapshots of the channel.
const EXCHANGE_COUNTER_BYTES: usize = 512;
const ROUTE_COUNTER_BYTES: usize = 112;
const QUEUE_COUNTER_BYTES: usize = 320;

/// The calls of [`ChannelStats::evict_deleted_queues`] over which the cost of one scan is spread.
const CALLS_PER_SCAN: u16 = (QUEUES_COUNTED / 4) as u16;

/// The scans that may follow each other without that wait.
const SCAN_BURST: u16 = 4;

/// The index of an exchange among those that a channel has published to.
pub type ExchangeIndex = u8;

/// The message counters of one channel.
#[derive(Debug, Default)]
pub struct ChannelStats {
    /// The channel's totals.
    pub totals: MessageCounters,
    exchanges: Vec<ExchangeStats>,
    /// The current exchange, which is that of the last publish.
    last: ExchangeIndex,
    /// Boxed, because the map has room for eleven values from the first one on.
    queues: SmallMap<QueueId, Box<MessageStats>>,
    /// The routing version at the last scan for deleted queues.
    scanned_at: u64,
    /// The calls that must still pay for earlier scans.
    scan_debt: u16,
    /// Covers all counters but those of the first exchange itself.
    room: Room,
}

#[derive(Debug, Default)]
struct ExchangeStats {
    /// The exchange's counters, shared by all connections and updated by `flush`.
    counters: Arc<ExchangeCounters>,
    counted: MessageStats,
    flushed: MessageStats,
    /// Messages routed since the last flush, counted once per target queue.
    routed: u64,
    queues: SmallMap<QueueId, RoutedCount>,
}

/// The messages routed from one exchange to one queue.
#[derive(Clone, Copy, Debug, Default)]
struct RoutedCount {
    n: u64,
    /// The part of `n` that has been added to the exchange's shared counters.
    flushed: u64,
}

impl ChannelStats {
    /// Applies `add` to the totals of both the channel and its connection.
    #[inline]
    pub fn count(&mut self, client: &mut ClientState, add: impl Fn(&mut MessageCounters)) {
        add(&mut self.totals);
        add(&mut client.counters.messages);
    }

    /// Counts `n` acknowledged messages of a queue.
    #[inline]
    pub fn record_acks(&mut self, client: &mut ClientState, queue: QueueId, n: u64) {
        self.count(client, |counters| counters.ack += n);
        self.record_queue(queue, |stats| stats.ack += n);
    }

    /// Counts the result of a `Call::Get`; `None` means the queue was empty.
    pub fn record_get(
        &mut self,
        client: &mut ClientState,
        queue: QueueId,
        delivery: Option<&Delivery>,
        no_ack: bool,
    ) {
        let Some(delivery) = delivery else {
            self.count(client, |counters| counters.get_empty += 1);
            return self.record_queue(queue, |stats| stats.get_empty += 1);
        };
        let record = delivery.block.record(delivery.first);
        let redelivered = u64::from(delivery.redelivered || record.redelivered());
        self.count(client, |counters| {
            counters.redeliver += redelivered;
            counters.deliver_bytes += record.body_len() as u64;
            counters.get += u64::from(!no_ack);
            counters.get_no_ack += u64::from(no_ack);
        });
        self.record_queue(queue, |stats| {
            stats.redeliver += redelivered;
            stats.get += u64::from(!no_ack);
            stats.get_no_ack += u64::from(no_ack);
        });
    }

    /// Counts a message that reached no queue and was either returned or dropped.
    pub(crate) fn record_unroutable(&mut self, client: &mut ClientState, returned: bool) {
        self.count(client, |counters| counters.note_unroutable(returned));
        self.record_exchange_unroutable(returned);
    }

    /// Counts `n` publishes, and makes `exchange` the current exchange for counting their outcome.
    #[inline]
    pub(crate) fn record_published(&mut self, exchange: &Arc<ExchangeCounters>, n: u64) {
        if !self.exchange_counters().is_some_and(|last| Arc::ptr_eq(last, exchange)) {
            self.switch_exchange(exchange);
        }
        self.update_exchange(|last| last.counted.publish += n);
    }

    fn switch_exchange(&mut self, exchange: &Arc<ExchangeCounters>) {
        let mut tracked = self.exchanges.iter();
        let at = tracked.position(|stats| stats.counters.name() == exchange.name());
        // When the table is full, replace the entry after the current one.
        let at = at.unwrap_or_else(|| match self.exchanges.len() {
            0 => 0,
            n if n < EXCHANGES_COUNTED && self.room.take(EXCHANGE_COUNTER_BYTES) => n,
            n => (usize::from(self.last) + 1) % n,
        });
        self.last = at as ExchangeIndex;
        let new = || ExchangeStats { counters: Arc::clone(exchange), ..ExchangeStats::default() };
        match self.exchanges.get_mut(at) {
            None => {
                // Most channels publish to one exchange.
                self.exchanges.reserve_exact(1);
                self.exchanges.push(new());
            }
            Some(stats) if Arc::ptr_eq(&stats.counters, exchange) => {}
            // The entry is being replaced, or its exchange was deleted and declared again.
            Some(stats) => {
                stats.flush();
                self.room.give_back(stats.queues.len() * ROUTE_COUNTER_BYTES);
                *stats = new();
            }
        }
    }

    /// Returns the shared counters of the current exchange.
    #[inline]
    pub(crate) fn exchange_counters(&self) -> Option<&Arc<ExchangeCounters>> {
        self.exchanges.get(usize::from(self.last)).map(|last| &last.counters)
    }

    /// Updates the counters of the current exchange.
    #[inline]
    fn update_exchange(&mut self, add: impl FnOnce(&mut ExchangeStats)) {
        if let Some(last) = self.exchanges.get_mut(usize::from(self.last)) {
            add(last);
        }
    }

    /// Returns the index of the current exchange, for [`Self::record_confirmed`].
    #[inline]
    pub(crate) fn current_exchange(&self) -> ExchangeIndex {
        self.last
    }

    /// Counts `n` messages routed from the current exchange to each of `queues`.
    #[inline]
    pub(crate) fn record_routed(&mut self, queues: &[QueueId], n: u64) {
        let Some(last) = self.exchanges.get_mut(usize::from(self.last)) else { return };
        last.routed += n * queues.len() as u64;
        for queue in queues {
            let has_room = || self.room.take(ROUTE_COUNTER_BYTES);
            update(&mut last.queues, *queue, has_room, |count| count.n += n);
        }
    }

    /// Counts an unroutable message of the current exchange.
    fn record_exchange_unroutable(&mut self, returned: bool) {
        self.update_exchange(|last| {
            last.counted.return_unroutable += u64::from(returned);
            last.counted.drop_unroutable += u64::from(!returned);
        });
    }

    /// Counts `n` confirmed publishes to an exchange.
    #[inline]
    pub(crate) fn record_confirmed(&mut self, exchange: ExchangeIndex, n: u64) {
        if let Some(exchange) = self.exchanges.get_mut(usize::from(exchange)) {
            exchange.counted.confirm += n;
        }
    }

    /// Updates the delivery and acknowledgement counters of a queue.
    #[inline]
    pub fn record_queue(&mut self, queue: QueueId, count: impl FnOnce(&mut MessageStats)) {
        let has_room = || self.room.take(QUEUE_COUNTER_BYTES);
        update(&mut self.queues, queue, has_room, |stats| count(stats));
    }

    /// Prepares for the counters of further queues, which then count towards the client's bounds.
    /// The caller must hold no guard of the topology.
    #[doc(hidden)]
    #[inline]
    pub fn prepare<B: Broker>(&mut self, client: &ClientState, broker: &B) {
        self.evict_deleted_queues(broker);
        self.room.prepare(client, broker);
    }

    /// Drops the counters of deleted queues if a table is full. The tables are scanned only after a
    /// topology change, and so rarely that a call takes amortised constant time.
    pub fn evict_deleted_queues<B: Broker>(&mut self, broker: &B) {
        self.scan_debt = self.scan_debt.saturating_sub(1);
        let version = broker.routing_version();
        if version == self.scanned_at || self.scan_debt > (SCAN_BURST - 1) * CALLS_PER_SCAN {
            return;
        }
        let mut published = self.exchanges.iter().map(|exchange| exchange.queues.len());
        let has_places =
            self.queues.len() < QUEUES_COUNTED && published.all(|n| n < QUEUES_COUNTED);
        if has_places && !self.room.is_refused() {
            return;
        }
        self.scanned_at = version;
        self.scan_debt += CALLS_PER_SCAN;
        self.flush();
        let topology = broker.topology();
        let exists = |queue: &QueueId| topology.queue_by_id(*queue).is_some();
        let before = self.queue_bytes();
        self.queues.retain(exists);
        for exchange in &mut self.exchanges {
            exchange.queues.retain(exists);
        }
        self.room.give_back(before - self.queue_bytes());
    }

    /// Returns the estimate for the counters of all queues and routes.
    fn queue_bytes(&self) -> usize {
        let n_routes: usize = self.exchanges.iter().map(|exchange| exchange.queues.len()).sum();
        self.queues.len() * QUEUE_COUNTER_BYTES + n_routes * ROUTE_COUNTER_BYTES
    }

    /// Adds the counts since the last flush to the exchanges' shared counters, and lets counters
    /// that did not fit try again.
    pub fn flush(&mut self) {
        self.room.end_refusal();
        self.exchanges.iter_mut().for_each(ExchangeStats::flush);
    }

    /// Flushes the counters of a closing channel, and hands those of its publishes to the node.
    #[doc(hidden)]
    pub fn close<B: Broker>(&mut self, channel: ChannelKey, client: &ClientState, broker: &mut B) {
        if !self.exchanges.is_empty() {
            self.flush();
            broker.report(Report::PublisherClosed {
                channel,
                vhost: &client.vhost,
                user: &client.user_name,
                peer: &client.peer.address,
                flows: &self.info(),
            });
            // The channel may be in further snapshots, which must not count them again.
            self.exchanges.clear();
        }
    }

    /// Returns a snapshot for the management API.
    #[must_use]
    pub fn info(&self) -> FlowsInfo {
        let exchanges = self.exchanges.iter();
        let exchanges = exchanges.map(|stats| (stats.counters.name().clone(), stats.counted));
        let routed = self.exchanges.iter().flat_map(|exchange| {
            let name = exchange.counters.name();
            exchange.queues.iter().map(|(queue, count)| (name.clone(), *queue, count.n))
        });
        let n_routed = self.exchanges.iter().map(|exchange| exchange.queues.len()).sum();
        let queues = self.queues.iter().map(|(queue, stats)| (*queue, **stats));
        FlowsInfo {
            exchanges: exchanges.collect(),
            queues: collect_exactly(self.queues.len(), queues),
            routed: collect_exactly(n_routed, routed),
        }
    }
}

impl ExchangeStats {
    fn flush(&mut self) {
        let Self { counters, counted, flushed, routed, queues } = self;
        if counted == flushed && *routed == 0 {
            return;
        }
        counters.add(counted.publish - flushed.publish, std::mem::take(routed));
        counters.add_confirmed(counted.confirm - flushed.confirm);
        counters.add_unroutable(
            counted.return_unroutable - flushed.return_unroutable,
            counted.drop_unroutable - flushed.drop_unroutable,
        );
        *flushed = *counted;
        let unflushed = queues.iter_mut().filter(|(_, count)| count.n > count.flushed);
        counters.add_by_queue(unflushed.map(|(queue, count)| {
            (*queue, count.n - std::mem::replace(&mut count.flushed, count.n))
        }));
    }
}

/// Collects `n` items without the spare capacity that `collect` gives a short list. Every channel
/// keeps such lists in its snapshot.
pub(crate) fn collect_exactly<T>(n: usize, items: impl Iterator<Item = T>) -> Vec<T> {
    let mut all = Vec::with_capacity(n);
    all.extend(items);
    all
}

/// Updates the counters of a queue, unless the queue is new and the table is full or has no room.
#[inline]
fn update<T: Default>(
    queues: &mut SmallMap<QueueId, T>,
    queue: QueueId,
    has_room: impl FnOnce() -> bool,
    count: impl FnOnce(&mut T),
) {
    if let Some(known) = queues.get_mut(&queue) {
        count(known);
    } else if queues.len() < QUEUES_COUNTED && has_room() {
        count(queues.insert(queue, T::default()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exchange(name: &str) -> Arc<ExchangeCounters> {
        Arc::new(ExchangeCounters::new(name.into()))
    }

    #[test]
    fn publishes_are_counted_by_exchange_and_queue_and_flushed_once() {
        let [a, b] = [exchange("a"), exchange("b")];
        let mut flows = ChannelStats::default();
        flows.record_published(&a, 3);
        flows.record_routed(&[QueueId(1), QueueId(2)], 3);
        let to_a = flows.current_exchange();
        flows.record_published(&b, 1);
        flows.record_exchange_unroutable(true);
        flows.record_published(&a, 1);
        flows.record_routed(&[QueueId(1)], 1);
        flows.record_confirmed(to_a, 4);
        flows.flush();
        flows.flush();
        assert_eq!((a.published(), a.routed(), a.confirmed()), (4, 7, 4));
        assert_eq!(a.routed_by_queue(), [(QueueId(1), 4), (QueueId(2), 3)]);
        assert_eq!((b.published(), b.routed(), b.returned(), b.dropped()), (1, 0, 1, 0));
        let info = flows.info();
        let counted = |at: usize| {
            let (name, stats) = &info.exchanges[at];
            (&**name, stats.publish, stats.confirm, stats.return_unroutable)
        };
        assert_eq!([counted(0), counted(1)], [("a", 4, 4, 0), ("b", 1, 0, 1)]);
    }

    #[test]
    fn full_table_is_scanned_only_after_a_change_and_at_a_bounded_rate() {
        let mut node = crate::testing::FakeNode::new(leveret_model::Timestamp(1));
        let mut flows = ChannelStats::default();
        // None of the queues exists, so a scan empties the table.
        let mut scans = |node: &crate::testing::FakeNode| {
            for queue in flows.queues.len()..QUEUES_COUNTED {
                flows.record_queue(QueueId(queue as u64), |_| ());
            }
            flows.evict_deleted_queues(node);
            flows.queues.is_empty()
        };
        assert_eq!([scans(&node), scans(&node)], [true, false]);
        let change = leveret_model::Command::SetTracing { vhost: "/".into(), on: false };
        let n_scans = (0..10 * CALLS_PER_SCAN).filter(|_| {
            node.apply(&change).unwrap();
            scans(&node)
        });
        assert_eq!(n_scans.count(), usize::from(10 + SCAN_BURST - 1));
    }

    #[test]
    fn counters_beyond_the_bound_are_left_out_until_others_are_gone() {
        let node = crate::testing::FakeNode::new(leveret_model::Timestamp(1));
        node.objects.set_memory(1 << 20);
        let client = ClientState::new(leveret_model::ConnectionId(1), crate::Peer::default());
        let queues = Vec::from_iter((0..QUEUES_COUNTED as u64).map(QueueId));
        let fill = |flows: &mut ChannelStats, exchange: &Arc<ExchangeCounters>| {
            flows.prepare(&client, &node);
            flows.record_published(exchange, 1);
            flows.record_routed(&queues, 1);
            flows.info().routed.len()
        };
        let [a, b] = [exchange("a"), exchange("b")];
        let [mut first, mut second] = [(); 2].map(|()| ChannelStats::default());
        let n_tracked = fill(&mut first, &a);
        assert!((100..QUEUES_COUNTED).contains(&n_tracked), "{n_tracked}");
        assert!((1..20).contains(&fill(&mut second, &a)), "a few are free");
        second.record_queue(QueueId(1), |stats| stats.ack += 1);
        assert!(second.info().queues.is_empty());

        first.record_published(&b, 1);
        assert_eq!((first.info().exchanges.len(), node.objects.optional_bytes()), (1, 0));
        assert_eq!((a.published(), a.routed()), (1, QUEUES_COUNTED as u64));
        second.flush();
        second.record_queue(QueueId(1), |stats| stats.ack += 1);
        assert_eq!(second.info().queues.len(), 1);
    }

    #[test]
    fn redeclared_exchange_starts_from_zero() {
        let mut flows = ChannelStats::default();
        for _ in 0..2 {
            flows.record_published(&exchange("a"), 5);
        }
        let exchanges = flows.info().exchanges;
        assert_eq!((exchanges.len(), exchanges[0].1.publish), (1, 5));
    }

    #[test]
    fn exchange_totals_stay_exact_beyond_the_tracking_limits() {
        let mut flows = ChannelStats::default();
        let exchanges = (0..=EXCHANGES_COUNTED).map(|n| exchange(&n.to_string()));
        let exchanges: Vec<_> = exchanges.collect();
        let queues: Vec<_> = (0..=QUEUES_COUNTED as u64).map(QueueId).collect();
        for exchange in exchanges.iter().chain(&exchanges) {
            flows.record_published(exchange, 1);
            flows.record_routed(&queues, 1);
        }
        queues.iter().for_each(|queue| flows.record_queue(*queue, |stats| stats.ack += 1));
        flows.flush();
        let routed = 2 * queues.len() as u64;
        assert!(exchanges.iter().all(|stats| (stats.published(), stats.routed()) == (2, routed)));
        let info = flows.info();
        assert_eq!((info.exchanges.len(), info.queues.len()), (EXCHANGES_COUNTED, QUEUES_COUNTED));
    }
}
