//! Per-exchange counters of the messages that clients published through this node.

use std::sync::Arc;

use foldhash::HashMap;
use leveret_engine::QueueId;
use leveret_engine::exchange::ExchangeCounters;
use leveret_engine::topology::Topology;
use leveret_engine::view::traffic::{Object, Target};
use leveret_engine::view::{ExchangeTotals, RoutedTotals};
use parking_lot::Mutex;

/// The counters of each exchange, by vhost and name. A channel takes a reference to them when it
/// looks up the exchange.
#[derive(Default)]
pub(crate) struct ExchangeStats(Mutex<HashMap<Arc<str>, Exchanges>>);

type Exchanges = HashMap<Arc<str>, Arc<ExchangeCounters>>;

impl ExchangeStats {
    /// Returns the counters of an exchange, creating them on first use.
    pub(crate) fn counters(&self, vhost: &Arc<str>, exchange: &Arc<str>) -> Arc<ExchangeCounters> {
        let mut vhosts = self.0.lock();
        let exchanges = vhosts.entry(Arc::clone(vhost)).or_default();
        let new = || Arc::new(ExchangeCounters::new(Arc::clone(exchange)));
        Arc::clone(exchanges.entry(Arc::clone(exchange)).or_insert_with(new))
    }

    /// Drops the counters of a deleted exchange, so that a new one with its name starts at zero.
    pub(crate) fn forget(&self, vhost: &str, exchange: &str) {
        if let Some(exchanges) = self.0.lock().get_mut(vhost) {
            exchanges.remove(exchange);
        }
    }

    /// Drops the counters of a deleted vhost.
    pub(crate) fn forget_vhost(&self, vhost: &str) {
        self.0.lock().remove(vhost);
    }

    /// Returns the number of messages routed from each exchange to each existing queue.
    pub(crate) fn routed(&self, topology: &Topology) -> Vec<RoutedTotals> {
        let mut all = Vec::new();
        for (vhost, exchanges) in &*self.0.lock() {
            for (exchange, counters) in exchanges {
                let routed = counters.routed_by_queue().into_iter();
                let routed = routed.filter_map(|(queue, messages)| {
                    let queue = Arc::clone(&topology.queue_by_id(queue)?.name);
                    Some(RoutedTotals {
                        vhost: Arc::clone(vhost),
                        exchange: Arc::clone(exchange),
                        queue,
                        messages,
                    })
                });
                all.extend(routed);
            }
        }
        all
    }

    /// Returns the messages on each route into a queue or out of an exchange.
    pub(crate) fn routes(&self, target: &Target) -> Vec<(Arc<str>, QueueId, u64)> {
        let vhosts = self.0.lock();
        let Some(exchanges) = vhosts.get(&target.vhost) else { return Vec::new() };
        match &target.object {
            Object::Queue(queue) => exchanges
                .iter()
                .filter_map(|(name, it)| Some((Arc::clone(name), *queue, it.routed_to(*queue)?)))
                .collect(),
            Object::Exchange(name) => {
                let routed = exchanges.get(name).into_iter().flat_map(|it| it.routed_by_queue());
                routed.map(|(queue, n)| (Arc::clone(name), queue, n)).collect()
            }
        }
    }

    /// Drops the per-queue counters of deleted queues.
    pub(crate) fn forget_queues(&self, topology: &Topology) {
        for counters in self.0.lock().values().flat_map(HashMap::values) {
            counters.forget_queues(|queue| topology.queue_by_id(queue).is_some());
        }
    }

    /// Returns the totals of every exchange that has had a publish.
    pub(crate) fn totals(&self) -> Vec<ExchangeTotals> {
        let vhosts = self.0.lock();
        let all = vhosts.iter().flat_map(|(vhost, exchanges)| {
            exchanges.iter().map(|(exchange, counters)| ExchangeTotals {
                vhost: Arc::clone(vhost),
                exchange: Arc::clone(exchange),
                published: counters.published(),
                confirmed: counters.confirmed(),
                routed: counters.routed(),
                returned: counters.returned(),
                dropped: counters.dropped(),
            })
        });
        all.filter(|totals| totals.published > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redeclared_exchange_starts_at_zero() {
        let published = ExchangeStats::default();
        let (vhost, exchange) = ("/".into(), "x".into());
        published.counters(&vhost, &exchange);
        assert_eq!(published.totals(), [], "nothing was published");
        published.counters(&vhost, &exchange).add(2, 3);
        published.counters(&vhost, &exchange).add_unroutable(1, 0);
        let totals = ExchangeTotals {
            vhost: vhost.clone(),
            exchange: exchange.clone(),
            published: 2,
            confirmed: 0,
            routed: 3,
            returned: 1,
            dropped: 0,
        };
        assert_eq!(published.totals(), [totals]);
        published.forget("/", "x");
        assert_eq!(published.counters(&vhost, &exchange).published(), 0);
        published.counters(&vhost, &exchange).add(1, 0);
        published.forget_vhost("/");
        assert_eq!(published.totals(), []);
    }
}
