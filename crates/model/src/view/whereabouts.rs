//! The whereabouts of messages: the recent drops of a node, and scans of all that a queue stores.

use crate::drops::{DropCause, DropSite};
use crate::time::Timestamp;
use std::sync::Arc;

/// The state of a stored message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// It waits for a consumer, or is in a stream.
    Ready,
    /// A client holds it. The consumer's tag is known if that consumer holds all such messages.
    Unacked(Option<Arc<str>>),
    /// It waits until this time, for a retry or in a delayed message exchange.
    Delayed(Timestamp),
    /// It is a dead letter that its targets have not confirmed.
    DeadLetter,
    /// A redrive is copying it to another queue.
    Moving,
}

/// A selection of recent drops.
#[derive(Clone, Debug, Default)]
pub struct DropQuery {
    /// The vhosts.
    pub vhosts: Vec<Arc<str>>,
    /// The queues and exchanges; all if it is empty.
    pub sites: Vec<DropSite>,
    /// The cause; any if it is `None`.
    pub cause: Option<DropCause>,
    /// Selects only the samples with this message id or correlation id, and their groups.
    pub id: Option<String>,
    /// The maximum number of groups.
    pub n_groups_max: usize,
    /// The maximum number of samples of each group.
    pub n_samples_max: usize,
}

/// The drops of one queue or exchange for one cause.
#[derive(Clone, Debug)]
pub struct DropGroup {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue or exchange, which may have been deleted since.
    pub site: DropSite,
    /// The cause.
    pub cause: DropCause,
    /// The number of messages since `first`; 0 if it is unknown.
    pub n_messages: u64,
    /// How many of them have a sample.
    pub n_kept: u64,
    /// The time of the first drop.
    pub first: Timestamp,
    /// The time of the latest drop.
    pub last: Timestamp,
    /// The selected samples, the latest first.
    pub samples: Vec<Arc<DropSample>>,
}

/// The description of one dropped message.
#[derive(Clone, Debug, Default)]
pub struct DropSample {
    /// The time of the drop.
    pub at: Timestamp,
    /// The exchange that it was published to.
    pub exchange: String,
    /// Its routing key.
    pub routing_key: String,
    /// The `message_id` property.
    pub message_id: Option<String>,
    /// The `correlation_id` property.
    pub correlation_id: Option<String>,
    /// The `user_id` property.
    pub user_id: Option<String>,
    /// The `app_id` property.
    pub app_id: Option<String>,
    /// The encoded headers of an unroutable message, unless they are large.
    pub headers: Option<Vec<u8>>,
    /// The size of its body.
    pub body_bytes: u64,
    /// The connection that published it, if it was dropped during the publish.
    pub publisher: Option<DropPublisher>,
}

/// The connection that published a dropped message.
#[derive(Clone, Debug, Default)]
pub struct DropPublisher {
    /// The client's address and the broker's, as the HTTP API names a connection.
    pub connection: String,
    /// The name that the client gave it.
    pub name: Option<String>,
    /// Its user.
    pub user: String,
}
