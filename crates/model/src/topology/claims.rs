//! The claims to durable queues, which refuse the removals that were decided before them.
//!
//! A removal can rest on state outside the topology, such as an MQTT session having no client, and
//! can take any time to reach Raft. Its sender therefore reads [`Topology::next_claim`] *before*
//! that state, and a client claims the queue *after* it has changed that state. If the sender has
//! missed the change, its removal is either applied before the claim, where the client sees it, or
//! refused.

use super::Topology;
use crate::command::{
    ClaimNumber, Command, Destination, Outcome, QueueClaim, TopologyCommand, Unclaimed,
};
use crate::error::BrokerError;
use crate::queue_meta::QueueMeta;
use std::sync::Arc;

impl Topology {
    /// Returns a number that is above all claims so far, and above no later one.
    #[doc(hidden)]
    #[must_use]
    pub fn next_claim(&self) -> ClaimNumber {
        ClaimNumber(self.ids.durable)
    }

    /// Applies a committed claim.
    pub(super) fn claim_queue(&mut self, claim: &QueueClaim) -> Outcome {
        if let Some(vhost) = self.vhosts.get_mut(&claim.vhost)
            && let Some(queue) = vhost.queue(&claim.name).filter(|it| it.durable).map(|it| it.id)
        {
            let number = claim.number.unwrap_or_else(|| ClaimNumber(self.ids.take(true).0));
            vhost.claims.insert(queue, number);
        }
        Outcome::Done
    }

    /// Checks the condition of a removal. One that finds nothing to remove passes.
    pub(super) fn check_unclaimed(
        &self,
        condition: Unclaimed,
        removal: &Command,
    ) -> Result<(), BrokerError> {
        let affected = match removal.inner() {
            Command::DeleteQueue { vhost, name, id } => {
                self.queue(vhost, name).filter(|queue| id.is_none_or(|id| id == queue.id))
            }
            Command::Unbind(spec) => match &spec.destination {
                Destination::Queue(name) => self.queue(&spec.vhost, name),
                Destination::Exchange(_) => None,
            },
            _ => None,
        };
        let Some(queue) = affected else { return Ok(()) };
        if queue.id != condition.queue {
            Err(BrokerError::NotFound(queue.resource()))
        } else if self.last_claim(queue).is_some_and(|claim| claim >= condition.since) {
            Err(BrokerError::InUse(queue.resource()))
        } else {
            Ok(())
        }
    }

    /// Returns the commands that restore the claims, once their queues exist.
    pub(super) fn snapshot_claims(&self) -> impl Iterator<Item = TopologyCommand> {
        self.vhosts.values().flat_map(|vhost| &vhost.claims).map(|(id, number)| {
            let Some(queue) = self.queue_by_id(*id) else {
                unreachable!("a claim ends with its queue")
            };
            let vhost = Arc::clone(&queue.vhost);
            let name = Arc::clone(&queue.name);
            QueueClaim { vhost, name, number: Some(*number) }.into()
        })
    }

    fn last_claim(&self, queue: &QueueMeta) -> Option<ClaimNumber> {
        let claim = self.vhost(&queue.vhost)?.claims.get(&queue.id).copied();
        claim.or_else(|| queue.durable.then_some(ClaimNumber(queue.id.0)))
    }
}
