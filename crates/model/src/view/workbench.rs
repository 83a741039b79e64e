//! The workbench: scans of a queue, and jobs that redrive, move or delete a selection of its
//! messages.

use crate::auth::User;
use crate::browse::{BrowsedMessage, Cursor, Era, MessageId, Selection};
use crate::ids::{QueueId, Seq};
use crate::queue::QueueCounts;
use crate::queue_meta::QueueMeta;
use std::fmt::Debug;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The receiver of a scan's messages. No lock is held while it runs.
pub type Visitor<'a> = &'a mut dyn FnMut(&BrowsedMessage<'_>) -> ControlFlow<()>;

/// A condition on messages.
pub trait MessageFilter: Debug + Send + Sync {
    /// Whether the message meets the condition.
    fn matches(&self, message: &BrowsedMessage<'_>) -> bool;
    /// Returns the JSON text from which the filter was built.
    fn text(&self) -> &str;
}

/// The messages that a scan visits.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// The queue.
    pub queue: QueueId,
    /// The place to start at; `None` is the head.
    pub from: Option<Cursor>,
    /// The number of messages to pass over first, without reading them.
    pub skip: u64,
    /// The [`QueueOutline::ends`] to stop at; `None` is the current ones.
    pub until: Option<Vec<Seq>>,
    /// Restricts the scan to these messages.
    pub only: Option<Arc<Selection>>,
}

/// The state of a queue at the start of a scan.
#[derive(Clone, Debug)]
pub struct QueueOutline {
    /// The era of its positions.
    pub era: Era,
    /// Its message counts.
    pub counts: QueueCounts,
    /// The position after the last message of each priority.
    pub ends: Vec<Seq>,
}

/// The result of a scan.
#[derive(Clone, Debug)]
pub struct Scanned {
    /// The queue at the start of the scan.
    pub outline: QueueOutline,
    /// The number of messages that the visitor accepted.
    pub n_visited: u64,
    /// The place to continue at, or `None` if the scan reached the end.
    pub next: Option<Cursor>,
}

/// The part of a job's request that a [`super::Redrive`] lacks.
#[derive(Clone, Debug, Default)]
pub struct JobScope {
    /// Whether the messages are deleted instead of moved.
    pub deletes: bool,
    /// Selects only the messages that match.
    pub filter: Option<Arc<dyn MessageFilter>>,
    /// Selects only these messages.
    pub ids: Option<Arc<[MessageId]>>,
    /// Selects only the messages that this completed dry run of the same request counted.
    pub counted: Option<u64>,
}

/// The part of a job's status that a [`super::RedriveView`] lacks.
#[derive(Clone, Debug, Default)]
pub struct JobDetails {
    /// The request.
    pub scope: JobScope,
    /// The number of messages deleted. A dry run counts those that it would delete.
    pub n_deleted: u64,
    /// The number of selected messages that were no longer ready.
    pub n_missing: u64,
    /// The ids of the messages in [`super::RedriveView::failures`].
    pub failed_ids: Vec<MessageId>,
}

/// A request to copy one message, possibly edited, to a queue.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The user whose permissions apply.
    pub user: Arc<User>,
    /// The queue that holds the message.
    pub source: Arc<QueueMeta>,
    /// The message.
    pub id: MessageId,
    /// The target queue; `None` is the queue of the message's first death.
    pub to: Option<Arc<str>>,
    /// The property flags and values that replace the message's own.
    pub properties: Option<Vec<u8>>,
    /// The body that replaces the message's own.
    pub body: Option<Vec<u8>>,
    /// Whether the original stays in its queue.
    pub keeps_original: bool,
}

/// The result of a [`Replay`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replayed {
    /// The queue that confirmed the copy.
    pub queue: Arc<str>,
    /// Whether the original was removed.
    pub is_removed: bool,
}

/// The reason why a workbench operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WorkbenchError {
    /// The queue no longer exists.
    #[error("the queue was deleted")]
    QueueGone,
    /// The message is no longer ready.
    #[error("the message has left the queue or is held by a consumer, or its id is outdated")]
    MessageGone,
    /// This node does not lead the queue, or not yet.
    #[error("the queue's leader has changed; try again")]
    NotLeader,
    /// The leader does not deliver at the moment.
    #[error("the queue is paused while the cluster recovers; try again")]
    Paused,
    /// The positions of a cursor or a count belong to another era.
    #[error("the queue was restarted, replicated or declared again; start again from its head")]
    Stale,
    /// [`JobScope::counted`] names no usable dry run, for this reason.
    #[error("{0}; run the dry run again")]
    NotCounted(&'static str),
    /// The disk or a target queue failed, for this reason.
    #[error("{0}")]
    Unavailable(String),
    /// The request is not allowed or not possible, for this reason.
    #[error("{0}")]
    Refused(String),
}
