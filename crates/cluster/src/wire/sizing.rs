//! The size of a copy, which an out-of-sync follower asks of its leader before it stores much.

use leveret_model::{OpIndex, QueueId};
use serde::{Deserialize, Serialize};

use crate::replication::RetainedPositions;

/// A message about the size of a copy. It may be lost, and the follower then asks again.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sizing {
    /// A follower asks how much it lacks.
    Query {
        /// The queue.
        queue: QueueId,
        /// The last index of the follower's log; `None` if only a snapshot can complete it.
        end: Option<OpIndex>,
        /// The messages that a snapshot need not contain.
        has: RetainedPositions,
    },
    /// The leader's estimate.
    Answer {
        /// The queue.
        queue: QueueId,
        /// The size of the entries or messages that the follower lacks.
        bytes: u64,
    },
}
