//! The events that a node posts to the webhook itself, because they cannot pass through Raft.

use leveret_engine::Timestamp;
use std::sync::Arc;

/// A change in this node's contact with the majority, or with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MajorityChange {
    Lost,
    Restored,
    Partitioned,
    Reconnected,
}

impl MajorityChange {
    /// Returns the name of the event.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lost => "cluster.majority_lost",
            Self::Restored => "cluster.majority_restored",
            Self::Partitioned => "node.partitioned",
            Self::Reconnected => "node.reconnected",
        }
    }
}

/// A [`MajorityChange`] with its details.
#[derive(Clone, Debug)]
pub(crate) struct MajorityEvent {
    pub(crate) change: MajorityChange,
    /// This node's name.
    pub(crate) node: Arc<str>,
    pub(crate) at: Timestamp,
    pub(crate) detail: String,
}
