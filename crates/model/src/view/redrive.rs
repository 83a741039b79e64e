//! Requests and progress reports for redrives, which move dead letters back to their original
//! queues or a whole queue elsewhere. This module has only the data types.

use crate::auth::User;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of failures that a redrive lists. Further failures are only counted.
pub const REDRIVE_FAILURES_KEPT: usize = 100;

/// A redrive request: the messages to move, and their destination.
#[derive(Clone, Debug)]
pub struct Redrive {
    /// The user whose permissions apply to reading the queue.
    pub user: Arc<User>,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The source queue.
    pub queue: Arc<str>,
    /// The destination queue. With `None`, each message goes to the queue from which it was first
    /// dead-lettered.
    pub to: Option<Arc<str>>,
    /// Selects only messages first dead-lettered from this queue.
    pub died_in: Option<Arc<str>>,
    /// Selects only messages first dead-lettered for this reason.
    pub reason: Option<Arc<str>>,
    /// Selects only messages dead-lettered before this time.
    pub before: Option<Timestamp>,
    /// The maximum number of messages per second. `None` is unlimited.
    pub rate: Option<u32>,
    /// The maximum number of messages. `None` is the number that are ready at the start.
    pub limit: Option<u64>,
    /// Whether messages are only counted, not moved.
    pub dry_run: bool,
}

/// The state of a redrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedriveState {
    /// In progress.
    Running,
    /// Completed.
    Done,
    /// Cancelled by a user. Messages already moved stay moved.
    Cancelled,
    /// Stopped by an error. Messages already moved stay moved.
    Failed(String),
}

/// A message that could not be moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedriveFailure {
    /// The message's 1-based position in the queue when it was examined.
    pub position: u64,
    /// The `message-id` property, if set.
    pub message_id: Option<String>,
    /// The destination queue, if known.
    pub queue: Option<Arc<str>>,
    /// The reason for the failure.
    pub reason: String,
}

/// The progress of a redrive.
#[derive(Clone, Debug)]
pub struct RedriveView {
    /// The redrive's id.
    pub id: u64,
    /// The request.
    pub wanted: Redrive,
    /// The state.
    pub state: RedriveState,
    /// The start time.
    pub started: Timestamp,
    /// The end time.
    pub ended: Option<Timestamp>,
    /// The number of messages to examine.
    pub total: u64,
    /// The number of messages examined.
    pub looked: u64,
    /// The number of messages skipped because they do not match the filters.
    pub passed: u64,
    /// The number of messages moved, per destination queue. A dry run counts those that it would
    /// move.
    pub moved: BTreeMap<Arc<str>, u64>,
    /// The number of messages that could not be moved.
    pub failed: u64,
    /// The first failures, up to [`REDRIVE_FAILURES_KEPT`].
    pub failures: Vec<RedriveFailure>,
}

impl RedriveView {
    /// Creates the progress of a redrive that has just started.
    #[must_use]
    pub fn new(id: u64, wanted: Redrive, started: Timestamp) -> Self {
        Self {
            id,
            wanted,
            state: RedriveState::Running,
            started,
            ended: None,
            total: 0,
            looked: 0,
            passed: 0,
            moved: BTreeMap::new(),
            failed: 0,
            failures: Vec::new(),
        }
    }
}

/// A message that is enqueued unchanged, bypassing exchanges.
#[derive(Clone, Debug)]
pub struct PutMessage {
    /// The exchange name to record for the message, at most 255 bytes.
    pub exchange: Vec<u8>,
    /// The routing key to record for the message, at most 255 bytes.
    pub routing_key: Vec<u8>,
    /// Property flags and values.
    pub properties: Vec<u8>,
    /// The payload.
    pub body: Vec<u8>,
}
