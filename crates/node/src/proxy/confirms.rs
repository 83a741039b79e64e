//! Carries publisher confirms from a queue's leader to the publisher, on this node or another.

use std::sync::Arc;

use leveret_cluster::ids::ProducerId;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::drops::DropCause;
use leveret_engine::{Confirm, ConfirmOutcome, QueueId};

use super::table::ProxyTable;
use crate::executor::ProducerConfirms;
use crate::remote::RemoteClients;
use crate::state::{NodeState, Peers, ProxyWork, Turn, connection_of, node_of_id};

/// Passes a queue's confirms to the origin node of their producer, and there to the publisher.
pub(crate) struct ConfirmRelay {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    proxies: Arc<ProxyTable>,
}

impl ConfirmRelay {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        proxies: &Arc<ProxyTable>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            proxies: Arc::clone(proxies),
        })
    }

    /// Forwards the confirms that a queue led here has issued for a producer's publishes.
    fn queue_confirmed(
        &self,
        queue: QueueId,
        producer: ProducerId,
        confirm: &Confirm,
        turn: &mut Turn<'_>,
    ) {
        let Confirm { first_tag, n, outcome, .. } = *confirm;
        let key = (queue, producer);
        let fresh = self.remote.producers().confirm(key, (first_tag, n), outcome);
        if !self.peers.leads(queue) {
            // This node has stepped down. The next leader confirms the resent publishes.
            return;
        }
        for numbers in fresh {
            self.send_confirm(key, numbers, outcome, turn);
        }
    }

    /// Sends a confirm or nack to the producer's origin node, which may be this one.
    pub(super) fn send_confirm(
        &self,
        (queue, producer): (QueueId, ProducerId),
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
        turn: &mut Turn<'_>,
    ) {
        let origin = node_of_id(producer.channel);
        if self.peers.membership().is_some_and(|me| me.node == origin) {
            return self.receive_confirm(queue, producer, (first, n), outcome, turn);
        }
        let taken = outcome == ConfirmOutcome::Accepted;
        self.peers
            .send_event(origin, ProxyEvent::Settled { queue, session: producer, first, n, taken });
    }

    /// Applies the leader's confirm on the origin node, and passes it to the publisher.
    pub(super) fn receive_confirm(
        &self,
        queue: QueueId,
        producer: ProducerId,
        (first, n): (u64, u32),
        outcome: ConfirmOutcome,
        turn: &mut Turn<'_>,
    ) {
        let Some(proxy) = self.proxies.get(queue) else { return };
        let mut confirms = Vec::new();
        let (ended, n_dropped, refused) = {
            let mut state = proxy.state.lock();
            let connection = connection_of(producer);
            let publisher = state.producers.get_mut(&connection);
            let Some(publisher) = publisher.filter(|existing| existing.id == producer) else {
                return;
            };
            publisher.confirm(first, n, outcome, &mut confirms);
            let (ended, n_dropped) = (publisher.is_over(), publisher.take_dropped());
            let refused = (n_dropped > 0).then(|| publisher.take_refused());
            if ended {
                state.producers.remove(&connection);
            }
            (ended, n_dropped, refused)
        };
        let is_dead_lettered = || {
            self.state.queue_meta(queue).is_some_and(|meta| meta.settings.dead_letters_refused())
        };
        if let Some(refused) = refused.filter(|_| !is_dead_lettered()) {
            self.state.sample_refused(queue, refused, turn);
            self.state.record_drop_in(queue, DropCause::Refused, n_dropped, turn);
        }
        self.state.confirm_publishers(confirms, turn);
        if ended {
            turn.defer(ProxyWork::EndProducer(queue, producer));
        }
    }
}

impl ProducerConfirms for ConfirmRelay {
    fn confirm(
        &self,
        queue: QueueId,
        producer: ProducerId,
        confirm: &Confirm,
        turn: &mut Turn<'_>,
    ) {
        self.queue_confirmed(queue, producer, confirm, turn);
    }
}
