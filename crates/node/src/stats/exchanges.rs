//! What clients have published to each exchange by way of this node.

use std::sync::Arc;

use foldhash::HashMap;
use leveret_engine::exchange::ExchangeCounters;
use leveret_engine::topology::Topology;
use leveret_engine::view::{ExchangeTotals, RoutedTotals};
use parking_lot::Mutex;

/// The counters of the exchanges that something was published to: taken by channels when they look an exchange up.
#[derive(Default)]
pub(crate) struct ExchangeStats(Mutex<HashMap<Arc<str>, Exchanges>>);

type Exchanges = HashMap<Arc<str>, Arc<ExchangeCounters>>;

impl ExchangeStats {
    /// The counters of an exchange, which begin with the first publish.
    pub(crate) fn counters(&self, vhost: &Arc<str>, exchange: &Arc<str>) -> Arc<ExchangeCounters> {
        let mut vhosts = self.0.lock();
        let exchanges = vhosts.entry(Arc::clone(vhost)).or_default();
        let new = || Arc::new(ExchangeCounters::new(Arc::clone(exchange)));
        Arc::clone(exchanges.entry(Arc::clone(exchange)).or_insert_with(new))
    }

    /// An exchange is gone: the next one of its name begins anew.
    pub(crate) fn forget(&self, vhost: &str, exchange: &str) {
        if let Some(exchanges) = self.0.lock().get_mut(vhost) {
            exchanges.remove(exchange);
        }
    }

    /// A vhost is gone.
    pub(crate) fn forget_vhost(&self, vhost: &str) {
        self.0.lock().remove(vhost);
    }

    /// What went through them into queues that are there.
    pub(crate) fn routed(&self, topology: &Topology) -> Vec<RoutedTotals> {
        let mut all = Vec::new();
        for (vhost, exchanges) in &*self.0.lock() {
            for (exchange, counters) in exchanges {
                let known = counters.routed_by_queue().into_iter();
                let known = known.filter_map(|(queue, messages)| {
                    let queue = Arc::clone(&topology.queue_by_id(queue)?.name);
                    let (vhost, exchange) = (Arc::clone(vhost), Arc::clone(exchange));
                    Some(RoutedTotals { vhost, exchange, queue, messages })
                });
                all.extend(known);
            }
        }
        all
    }

    /// Forgets queues that are gone.
    pub(crate) fn forget_queues(&self, topology: &Topology) {
        for counters in self.0.lock().values().flat_map(HashMap::values) {
            counters.forget_queues(|queue| topology.queue_by_id(queue).is_some());
        }
    }

    /// All of them.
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
    fn an_exchange_that_is_declared_again_begins_anew() {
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
