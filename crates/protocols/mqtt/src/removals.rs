//! The calls that remove the queues and bindings of sessions, and those that keep a late removal
//! from harming the next connection.
//!
//! The store decides a removal, but Raft applies it, and a node can stall in between. From feature
//! level 4 on, the two are therefore ordered by a *claim* to the queue:
//!
//! - A connection claims each queue that it takes over or joins, once the store says that it has.
//! - A removal starts with [`Removals::begin`], then reads the store to its end, and is refused by
//!   any claim since its start.

use std::sync::Arc;

use leveret_frontend::contract::{Broker, Call};
use leveret_model::command::{ClaimNumber, QueueClaim, Unclaimed};
use leveret_model::{BindingSpec, Command, QueueId, QueueMeta};

/// Returns the call that claims a queue, if the feature level has claims.
pub(crate) fn claim(vhost: &Arc<str>, queue: Arc<str>, broker: &impl Broker) -> Option<Call> {
    let claim = QueueClaim { vhost: Arc::clone(vhost), name: queue, number: None };
    let is_supported = broker.environment().level.supports_queue_claims();
    is_supported.then(|| Call::Propose(Box::new(claim.into())))
}

/// Makes the calls for the removals that rest on one reading of the store.
#[derive(Clone, Copy)]
pub(crate) struct Removals {
    /// `None` below feature level 4.
    since: Option<ClaimNumber>,
}

impl Removals {
    /// Call this before the store is made current.
    pub(crate) fn begin(broker: &impl Broker) -> Self {
        let is_supported = broker.environment().level.supports_queue_claims();
        Self { since: is_supported.then(|| broker.topology().next_claim()) }
    }

    pub(crate) fn unbind(self, queue: QueueId, spec: BindingSpec) -> Call {
        self.guard(queue, Command::Unbind(spec))
    }

    pub(crate) fn delete(self, queue: &QueueMeta) -> Call {
        self.guard(queue.id, queue.delete_command())
    }

    pub(crate) fn delete_if_unused(self, queue: Arc<QueueMeta>) -> Call {
        match self.since {
            Some(since) if queue.durable => Call::DeleteUnclaimed { queue, since },
            _ => Call::DeleteQueue { queue, if_unused: true, if_empty: false },
        }
    }

    fn guard(self, queue: QueueId, command: Command) -> Call {
        match self.since {
            Some(since) => Call::Propose(Box::new(Unclaimed { queue, since }.guard(command))),
            None => Call::Command(command),
        }
    }
}
