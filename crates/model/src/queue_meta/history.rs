//! The traces that changes in place leave on a queue.

use crate::footprint;
use crate::time::Timestamp;
use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The past of a queue that an operator has changed. Other queues have none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QueueHistory {
    /// The earlier arguments that a declare may still have, oldest first.
    pub former: Vec<FormerArguments>,
    /// The treatment of the messages that predate a change.
    pub backlog: BacklogRules,
}

/// Arguments that a queue has had.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FormerArguments {
    /// All arguments, including `x-queue-type`.
    pub arguments: Table,
    /// The time of the change that replaced them. It identifies them within their queue.
    pub replaced_at: Timestamp,
    /// The user who replaced them.
    pub replaced_by: Arc<str>,
}

/// The facts from which a queue derives the expiry and the order of its older messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogRules {
    /// The time of the latest change. It increases with each one.
    pub changed_at: Timestamp,
    /// The time of the latest change of `x-message-ttl`.
    pub ttl_changed_at: Option<Timestamp>,
    /// For a quorum queue that was a classic queue, its highest priority then; 0 means none.
    pub classic_max_priority: Option<u8>,
}

impl QueueHistory {
    /// Returns the estimated memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.former.iter().map(|former| footprint::object(&former.arguments)).sum()
    }
}
