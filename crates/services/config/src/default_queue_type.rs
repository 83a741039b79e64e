//! The values of `default_queue_type`.

use leveret_model::QueueKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The type of queues declared without `x-queue-type`. RabbitMQ's module names are also accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DefaultQueueType {
    /// One replica, or as many as an `ha-mode` policy specifies.
    #[default]
    #[serde(alias = "rabbit_classic_queue")]
    Classic,
    /// A replicated queue. Every in-sync replica, at least a majority, must fsync before a confirm.
    #[serde(alias = "rabbit_quorum_queue")]
    Quorum,
    /// An append-only log; consuming does not remove messages.
    #[serde(alias = "rabbit_stream_queue")]
    Stream,
}

impl DefaultQueueType {
    /// Returns the default queue type for new vhosts, or `None` for the built-in default.
    #[must_use]
    pub fn vhost_default(self) -> Option<QueueKind> {
        match self {
            Self::Classic => None,
            Self::Quorum => Some(QueueKind::Quorum),
            Self::Stream => Some(QueueKind::Stream),
        }
    }
}
