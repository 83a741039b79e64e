//! A queue leader's bookkeeping of the producers and consumers that reach it through a proxy.
//!
//! Replication and the group commit read these tables too, so they sit below the proxy.

mod consumers;
mod producers;

use std::sync::Arc;

use self::consumers::RemoteConsumers;
use self::producers::{ProducerPositions, ProducerTable};
use crate::state::NodeState;

pub(crate) use self::consumers::Released;
pub(crate) use self::producers::{Admitted, Gap};

/// The producers and consumers that reach the queues led here through a proxy.
pub(crate) struct RemoteClients {
    producers: Arc<ProducerTable>,
    consumers: Arc<RemoteConsumers>,
    positions: Arc<ProducerPositions>,
}

impl RemoteClients {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        let producers = Arc::<ProducerTable>::default();
        let consumers = Arc::<RemoteConsumers>::default();
        let positions = ProducerPositions::new(state, &producers);
        Arc::new(Self { producers, consumers, positions })
    }

    pub(crate) fn producers(&self) -> &ProducerTable {
        &self.producers
    }

    pub(crate) fn consumers(&self) -> &RemoteConsumers {
        &self.consumers
    }

    pub(crate) fn positions(&self) -> &ProducerPositions {
        &self.positions
    }
}
