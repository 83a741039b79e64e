//! Ends the producers that a queue's leader still tracks although their connection has closed.
//!
//! The end of a producer is not acknowledged, so a peer connection reset or a leader change can
//! lose it, and a leader that is elected later misses the restart of the producer's node. Its state
//! would then stay in the log and in every checkpoint.

use std::sync::Arc;

use leveret_cluster::ids::ProducerId;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{QueueId, Timestamp};
use parking_lot::Mutex;

use super::publishes::PublishReceiver;
use crate::proxy::table::ProxyTable;
use crate::remote::RemoteClients;
use crate::state::{NodeState, QueueCell, Turn, node_of_id};

/// Periodically checks the producers of the queues led here against their origin nodes.
pub(crate) struct ProducerSweep {
    state: Arc<NodeState>,
    remote: Arc<RemoteClients>,
    proxies: Arc<ProxyTable>,
    publishes: Arc<PublishReceiver>,
    swept_at: Mutex<Option<Timestamp>>,
}

impl ProducerSweep {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        proxies: &Arc<ProxyTable>,
        publishes: &Arc<PublishReceiver>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            remote: Arc::clone(remote),
            proxies: Arc::clone(proxies),
            publishes: Arc::clone(publishes),
            swept_at: Mutex::default(),
        }
    }

    /// Sweeps if the last sweep is [`Limits::producer_sweep_ms`] old. The metadata must be current.
    pub(crate) fn run_if_due(&self, now: Timestamp) {
        {
            let mut swept_at = self.swept_at.lock();
            if now.since(*swept_at.get_or_insert(now)) < Limits::get().producer_sweep_ms {
                return;
            }
            *swept_at = Some(now);
        }
        self.state.for_each_blocking(&self.state.queues().all(), |cell| {
            if self.state.peers().leads(cell.id) {
                let mut turn = Turn::new(now);
                self.producers_of(cell)
                    .into_iter()
                    .for_each(|it| self.check(cell.id, it, &mut turn));
                self.state.finish(&mut turn);
            }
        });
    }

    /// Returns the producers in a queue's log and in the table that have no pending publish.
    fn producers_of(&self, cell: &QueueCell) -> Vec<ProducerId> {
        let logged = cell.replica.lock().as_ref().map(|driver| driver.led_producers(|_| true));
        self.remote.producers().idle_producers(cell.id, logged.unwrap_or_default())
    }

    fn check(&self, queue: QueueId, producer: ProducerId, turn: &mut Turn<'_>) {
        let peers = self.state.peers();
        let origin = node_of_id(producer.channel);
        let has_restarted = peers.with_metadata(|metadata| match metadata.node(origin) {
            Some(node) => node.incarnation > producer.incarnation,
            None => metadata.is_forgotten(origin),
        });
        if !has_restarted && peers.is_foreign(producer.channel) {
            if peers.feature_level() >= FeatureLevel::V4 {
                peers.send_frame(origin, ProxyCall::CheckProducer { queue, producer });
            } else {
                // The origin ends a producer that it does not know, and resends for the others.
                peers.send_event(origin, ProxyEvent::Missing { queue, session: producer });
            }
        } else if has_restarted || !self.proxies.has_producer(queue, producer) {
            Rare::ProducerSwept.reached();
            self.publishes.end_producer(queue, producer, turn);
        }
    }
}
