//! The claims to a queue, and the condition that lets them refuse a late removal.

use super::{Command, TopologyCommand};
use crate::ids::QueueId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The position of a claim among all claims. The creation of a durable queue is its first claim, so
/// these numbers and the ids of such queues come from one sequence.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClaimNumber(pub u64);

/// A client's announcement that it relies on a durable queue and its bindings. It has no effect if
/// there is no such queue.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueClaim {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub name: Arc<str>,
    /// `None` takes the next number. A snapshot has the number.
    pub number: Option<ClaimNumber>,
}

impl From<QueueClaim> for TopologyCommand {
    fn from(claim: QueueClaim) -> Self {
        Self::ClaimQueue(Box::new(claim))
    }
}

/// The condition that nobody has claimed or replaced a queue since a removal was decided.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unclaimed {
    /// The queue.
    pub queue: QueueId,
    /// [`Topology::next_claim`](crate::Topology::next_claim) before the decision.
    pub since: ClaimNumber,
}

impl Unclaimed {
    /// Puts the queue's deletion, or an unbind from it, under this condition.
    #[must_use]
    pub fn guard(self, command: Command) -> TopologyCommand {
        TopologyCommand::IfUnclaimed { condition: self, command }
    }
}
