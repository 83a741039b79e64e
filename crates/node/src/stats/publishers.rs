//! The recent publishers of each exchange and queue, including those that have disconnected.
//!
//! Clients cost nothing per message here. A channel already counts its publishes, and the table
//! gets the growth of those counters about once a second, and when the channel closes.

mod meter;
mod sender;

use std::hash::BuildHasher as _;
use std::sync::Arc;

use foldhash::HashMap;
use foldhash::quality::RandomState;
use leveret_engine::view::traffic::Source;
use leveret_engine::{QueueId, Timestamp, Topology};
use leveret_frontend::FlowsInfo;
use parking_lot::Mutex;

use self::meter::{Meter, N_BUCKETS};
use crate::state::ConnectionDetails;

pub(crate) use self::sender::{MANAGEMENT_PEER, Sender};

/// The most rows of one vhost. When it is reached, the least active quarter is forgotten.
const VHOST_ROWS_MAX: usize = 10_000;

/// The most rows of the node, which the vhosts that have publishers share equally.
const NODE_ROWS_MAX: usize = 100_000;

/// The rows that a vhost gets however many vhosts there are.
const VHOST_ROWS_MIN: usize = 16;

/// How long a row outlives its last message, in milliseconds.
const ROW_AGE_MAX_MS: u64 = 3_600_000;

/// The buckets of [`Counted::current_rate`], which cover 10 to 15 seconds.
const CURRENT_BUCKETS: u64 = 3;

/// The messages of each publisher, per exchange and per route from an exchange to a queue.
#[derive(Default)]
pub(crate) struct PublisherTable {
    hasher: RandomState,
    vhosts: Mutex<HashMap<Box<str>, Rows>>,
}

/// The key is the hash of an [`Origin`], so that a lookup allocates nothing, and the queue. The row
/// without a queue counts all publishes to the exchange.
type Rows = HashMap<(u64, Option<QueueId>), Row>;

struct Row {
    origin: Arc<Origin>,
    meter: Meter,
    n_channels: u64,
}

/// A publisher and the exchange to which it publishes.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) source: Source,
    pub(crate) host: Arc<str>,
    /// `None` for messages that are put directly into a queue.
    pub(crate) exchange: Option<Arc<str>>,
}

/// Messages to add to a row.
#[derive(Clone, Copy)]
pub(crate) struct Growth {
    queue: Option<QueueId>,
    n: u64,
    /// Whether they are the first of their channel in this row.
    is_new_channel: bool,
}

/// The figures of a row.
#[derive(Debug)]
pub(crate) struct Counted {
    pub(crate) origin: Arc<Origin>,
    pub(crate) queue: Option<QueueId>,
    pub(crate) n_messages: u64,
    pub(crate) n_channels: u64,
    pub(crate) last_seen: Timestamp,
    /// Messages per second over the last minute.
    pub(crate) rate: f64,
    /// Messages per second over the last seconds.
    pub(crate) current_rate: f64,
}

impl Growth {
    /// One message that no channel has counted.
    pub(crate) fn one(queue: Option<QueueId>) -> Self {
        Self { queue, n: 1, is_new_channel: false }
    }

    /// The growth of a channel's counter, which restarts if its exchange is declared again.
    fn between(queue: Option<QueueId>, before: u64, n: u64) -> Self {
        Self { queue, n: n.checked_sub(before).unwrap_or(n), is_new_channel: before == 0 }
    }
}

impl PublisherTable {
    /// Adds what the channels of a connection have published between two snapshots.
    pub(crate) fn add_connection(
        &self,
        before: Option<&ConnectionDetails>,
        after: &ConnectionDetails,
        now: Timestamp,
    ) {
        for channel in after.channels.iter().filter(|it| it.counters.publish > 0) {
            let before = before.and_then(|details| details.channel(channel.key));
            if before.is_none_or(|it| it.counters.publish != channel.counters.publish) {
                let sender = Sender::of(&after.connection);
                self.add_channel(&sender, before.map(|it| &it.flows), &channel.flows, now);
            }
        }
    }

    /// Adds what a channel has published between two snapshots.
    pub(crate) fn add_channel(
        &self,
        sender: &Sender<'_>,
        before: Option<&FlowsInfo>,
        after: &FlowsInfo,
        now: Timestamp,
    ) {
        for (exchange, stats) in &after.exchanges {
            let earlier = before.and_then(|it| it.exchanges.iter().find(|it| it.0 == *exchange));
            let published =
                Growth::between(None, earlier.map_or(0, |it| it.1.publish), stats.publish);
            if published.n == 0 {
                continue;
            }
            let earlier = before.map_or(&[][..], |it| routes_from(it, exchange));
            let routed = routes_from(after, exchange).iter().map(|(_, queue, n)| {
                let at = earlier.binary_search_by_key(queue, |it| it.1);
                Growth::between(Some(*queue), at.map_or(0, |at| earlier[at].2), *n)
            });
            self.add(sender, Some(exchange), std::iter::once(published).chain(routed), now);
        }
    }

    /// Adds messages that `sender` has published to `exchange`.
    pub(crate) fn add(
        &self,
        sender: &Sender<'_>,
        exchange: Option<&str>,
        growths: impl IntoIterator<Item = Growth>,
        now: Timestamp,
    ) {
        let hash = self.hasher.hash_one((sender.source, exchange));
        let mut vhosts = self.vhosts.lock();
        let rows_max = vhost_rows_max(vhosts.len());
        let rows = match vhosts.get_mut(sender.vhost) {
            Some(rows) => rows,
            None => vhosts.entry(sender.vhost.into()).or_default(),
        };
        let mut origin = None;
        for Growth { queue, n, is_new_channel } in growths.into_iter().filter(|it| it.n > 0) {
            let row = rows.entry((hash, queue)).or_insert_with(|| {
                let origin = origin.get_or_insert_with(|| {
                    let source = sender.source.into_owned();
                    let host = sender.host.into();
                    Arc::new(Origin { source, host, exchange: exchange.map(Arc::from) })
                });
                Row { origin: Arc::clone(origin), meter: Meter::new(now), n_channels: 0 }
            });
            row.meter.add(n, now);
            row.n_channels += u64::from(is_new_channel);
            trim(rows, rows_max, now);
        }
    }

    /// Returns the rows of a vhost whose exchange and queue are `wanted`.
    pub(crate) fn select(
        &self,
        vhost: &str,
        wanted: impl Fn(Option<&str>, Option<QueueId>) -> bool,
        now: Timestamp,
    ) -> Vec<Counted> {
        let vhosts = self.vhosts.lock();
        let rows = vhosts.get(vhost).into_iter().flatten();
        let rows = rows.filter(|((_, queue), row)| wanted(row.origin.exchange.as_deref(), *queue));
        let counted = rows.map(|((_, queue), row)| Counted {
            origin: Arc::clone(&row.origin),
            queue: *queue,
            n_messages: row.meter.total(),
            n_channels: row.n_channels,
            last_seen: row.meter.last(),
            rate: row.meter.rate(N_BUCKETS, now),
            current_rate: row.meter.rate(CURRENT_BUCKETS, now),
        });
        counted.collect()
    }

    /// Forgets old rows, those of deleted objects, and those beyond a vhost's share.
    pub(crate) fn sweep(&self, topology: &Topology, now: Timestamp) {
        let mut vhosts = self.vhosts.lock();
        let rows_max = vhost_rows_max(vhosts.len());
        vhosts.retain(|vhost, rows| {
            let Some(vhost) = topology.vhost(vhost) else { return false };
            rows.retain(|(_, queue), row| {
                now.since(row.meter.last()) < ROW_AGE_MAX_MS
                    && match (queue, &row.origin.exchange) {
                        (Some(queue), _) => topology.queue_by_id(*queue).is_some(),
                        (None, name) => {
                            name.as_ref().is_some_and(|it| vhost.exchange(it).is_some())
                        }
                    }
            });
            trim(rows, rows_max, now);
            rows.shrink_to(2 * rows.len());
            !rows.is_empty()
        });
    }

    /// Forgets a deleted vhost, so that a new one with its name learns nothing of it.
    pub(crate) fn forget_vhost(&self, vhost: &str) {
        self.vhosts.lock().remove(vhost);
    }
}

fn vhost_rows_max(n_vhosts: usize) -> usize {
    (NODE_ROWS_MAX / n_vhosts.max(1)).clamp(VHOST_ROWS_MIN, VHOST_ROWS_MAX)
}

/// Returns a channel's routes from one exchange, which are adjacent and ordered by queue.
fn routes_from<'a>(flows: &'a FlowsInfo, exchange: &str) -> &'a [(Arc<str>, QueueId, u64)] {
    let mut groups = flows.routed.chunk_by(|a, b| Arc::ptr_eq(&a.0, &b.0));
    groups.find(|group| *group[0].0 == *exchange).unwrap_or_default()
}

/// If there are more than `rows_max` rows, keeps the most active three quarters of that number. The
/// scan is thus spread over many insertions.
fn trim(rows: &mut Rows, rows_max: usize, now: Timestamp) {
    if rows.len() <= rows_max {
        return;
    }
    let activity = |row: &Row| (row.meter.recent(N_BUCKETS, now), row.meter.last());
    let mut ranked: Vec<_> = rows.iter().map(|(key, row)| (activity(row), *key)).collect();
    let n_forgotten = rows.len() - rows_max * 3 / 4;
    for (_, key) in ranked.select_nth_unstable(n_forgotten).0 {
        rows.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::view::MessageStats;

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    fn named<'a>(vhost: &'a str, name: &'a str) -> Sender<'a> {
        Sender::client(vhost, "anna", "10.0.0.1:40000", Some(name))
    }

    /// A channel's counters after `n` publishes to `x`, of which half reached queue 1.
    fn flows(n: u64) -> FlowsInfo {
        FlowsInfo {
            exchanges: vec![("x".into(), MessageStats { publish: n, ..MessageStats::default() })],
            routed: vec![("x".into(), QueueId(1), n / 2)],
            ..FlowsInfo::default()
        }
    }

    fn all(table: &PublisherTable, vhost: &str) -> Vec<Counted> {
        table.select(vhost, |_, _| true, NOW)
    }

    #[test]
    fn snapshots_and_channels_of_one_name_add_up_once() {
        let (table, cron) = (PublisherTable::default(), named("/", "cron"));
        table.add_channel(&cron, None, &flows(4), NOW);
        table.add_channel(&cron, Some(&flows(4)), &flows(10), NOW);
        table.add_channel(&cron, Some(&flows(10)), &flows(10), NOW);
        table.add_channel(&cron, None, &flows(2), NOW);
        let figures = |it: Counted| (it.queue, it.n_messages, it.n_channels);
        let mut rows: Vec<_> = all(&table, "/").into_iter().map(figures).collect();
        rows.sort_unstable();
        assert_eq!(rows, [(None, 12, 2), (Some(QueueId(1)), 6, 2)]);
    }

    #[test]
    fn full_vhost_keeps_its_busiest_publisher_and_other_vhosts() {
        let table = PublisherTable::default();
        table.add_channel(&named("/", "flood"), None, &flows(100), NOW);
        table.add_channel(&named("quiet", "cron"), None, &flows(2), NOW);
        for n in 0..2 * VHOST_ROWS_MAX {
            table.add(&named("/", &n.to_string()), Some("x"), [Growth::one(None)], NOW);
        }
        let rows = all(&table, "/");
        assert!((VHOST_ROWS_MAX * 3 / 4..=VHOST_ROWS_MAX).contains(&rows.len()));
        assert_eq!(rows.iter().filter(|it| &*it.origin.source.name == "flood").count(), 2);
        assert_eq!(all(&table, "quiet").len(), 2);
    }

    #[test]
    fn many_vhosts_share_the_rows_of_the_node() {
        let table = PublisherTable::default();
        for n in 0..1000 {
            table.add(&named(&n.to_string(), "cron"), Some("x"), [Growth::one(None)], NOW);
        }
        let routed = (0..1000).map(|n| Growth::one(Some(QueueId(n))));
        table.add(&named("0", "cron"), Some("x"), routed, NOW);
        assert!((75..=100).contains(&all(&table, "0").len()));
    }

    #[test]
    fn sweep_forgets_old_rows_and_deleted_objects() {
        let node = leveret_frontend::testing::FakeNode::new(NOW);
        let topology = leveret_frontend::contract::Broker::topology(&node);
        let table = PublisherTable::default();
        for (vhost, exchange) in [("/", "amq.topic"), ("/", "gone"), ("gone", "amq.topic")] {
            let growths = [None, Some(QueueId(9))].map(Growth::one);
            table.add(&named(vhost, "cron"), Some(exchange), growths, NOW);
        }
        table.sweep(&topology, NOW.plus(ROW_AGE_MAX_MS - 1));
        assert_eq!((all(&table, "/").len(), all(&table, "gone").len()), (1, 0));
        table.sweep(&topology, NOW.plus(ROW_AGE_MAX_MS));
        assert!(table.vhosts.lock().is_empty());
    }
}
