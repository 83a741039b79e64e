//! Requests and results for publishing, getting and inspecting messages through the management API.
//! The operations have AMQP's semantics.

use crate::auth::User;
use crate::ids::QueueId;
use crate::time::Timestamp;
use std::sync::Arc;

/// A request to publish a message.
#[derive(Clone, Debug)]
pub struct AdminPublish {
    /// The user whose permissions apply.
    pub user: Arc<User>,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The exchange, empty for the default one.
    pub exchange: Arc<str>,
    /// The routing key, at most 255 bytes.
    pub routing_key: Arc<str>,
    /// Property flags and values.
    pub properties: Vec<u8>,
    /// The payload.
    pub body: Vec<u8>,
}

/// The outcome of an [`AdminPublish`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminPublishOutcome {
    /// At least one queue accepted the message.
    Routed,
    /// No queue was reached.
    Unroutable,
    /// A full queue rejected the message.
    Rejected,
}

/// How the messages of an [`AdminGet`] are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminAckMode {
    /// Acknowledge them on delivery.
    Ack,
    /// Requeue them with `basic.nack`.
    Return,
    /// Requeue them with `basic.reject`.
    RejectAndReturn,
    /// Reject them, which dead-letters them if the queue has a dead-letter exchange.
    Reject,
}

/// A request to get messages from a queue.
#[derive(Clone, Debug)]
pub struct AdminGet {
    /// The user whose permissions apply.
    pub user: Arc<User>,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue.
    pub queue: Arc<str>,
    /// The maximum number of messages.
    pub count: u64,
    /// How the messages are settled.
    pub settle: AdminAckMode,
    /// The length at which each payload is truncated, in bytes.
    pub keep_bytes: usize,
}

/// A request to inspect messages without removing them.
#[derive(Clone, Copy, Debug)]
pub struct AdminPeek {
    /// The queue.
    pub queue: QueueId,
    /// The maximum number of messages.
    pub count: u32,
    /// The length at which each payload is truncated, in bytes.
    pub keep_bytes: usize,
}

/// A message returned by a get or peek.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminMessage {
    /// Whether the message was delivered before.
    pub redelivered: bool,
    /// The exchange to which the message was published.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// The number of ready messages that remain behind this one.
    pub message_count: u64,
    /// Property flags and values.
    pub properties: Vec<u8>,
    /// The payload, possibly truncated.
    pub body: Vec<u8>,
    /// The size of the whole payload, in bytes.
    pub body_bytes: u64,
}

/// A message that waits in a delayed message exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayedMessageView {
    /// The id with which the message can be cancelled.
    pub id: u64,
    /// The time at which the message is due.
    pub due: Timestamp,
    /// The message's details, or `None` while it is only on disk.
    pub message: Option<MessageSummary>,
}

/// A waiting message without its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageSummary {
    /// The routing key.
    pub routing_key: String,
    /// Property flags and values.
    pub properties: Vec<u8>,
    /// The size of the payload, in bytes.
    pub body_bytes: u64,
}

/// The AMQP reply code and text of a failed request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct AdminError {
    /// The reply code, such as 404.
    pub code: u16,
    /// RabbitMQ's text.
    pub text: String,
}
