//! The requests and responses of an [`InternalClient`](super::InternalClient).

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use leveret_engine::{Delivery, Record, Settlement, with_returns};

/// An operation that an internal client performs. Requests are processed in order.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Request {
    /// Opens a vhost, subject to the connection limits and the user's vhost access. Must come
    /// first. Responds with [`Response::Opened`].
    Open {
        /// The vhost's name.
        vhost: Arc<str>,
    },
    /// Opens the client's only channel, subject to the channel limits. Responds with
    /// [`Response::Opened`].
    OpenChannel {
        /// Whether publisher confirms are on.
        confirm: bool,
    },
    /// Publishes to an exchange. Waits while a resource alarm is active. Responds only if the
    /// message is returned; the confirm arrives separately.
    Publish(Publish),
    /// Fetches one message. Responds with [`Response::Message`] or [`Response::Empty`].
    Get {
        /// The queue's name.
        queue: Arc<str>,
        /// Whether the message is acknowledged automatically.
        no_ack: bool,
    },
    /// Acknowledges, requeues or rejects one fetched message. Has no response.
    Settle {
        /// The [`FetchedMessage::tag`].
        tag: u64,
        /// The outcome for the message.
        how: Settlement,
    },
    /// Applies one outcome to all unacknowledged messages. Has no response.
    SettleAll(Settlement),
    /// Requeues the unacknowledged messages as failed deliveries and closes the connection.
    /// Responds with [`Response::Closed`] once the node has processed all earlier requests.
    Close,
}

/// A message for [`Request::Publish`].
#[derive(Clone, Debug)]
pub struct Publish {
    /// The exchange; empty for the default exchange. Shortened to 255 bytes.
    pub exchange: Arc<str>,
    /// The routing key. Shortened to 255 bytes.
    pub routing_key: Arc<str>,
    /// Whether a message that reaches no queue causes [`Response::Returned`].
    pub mandatory: bool,
    /// The property flags and values in AMQP 0-9-1 encoding.
    pub properties: Vec<u8>,
    /// The payload.
    pub body: Bytes,
}

/// The result of a [`Request`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Response {
    /// The vhost or the channel is open.
    Opened,
    /// A mandatory message reached no queue. Available no later than the message's confirm.
    Returned,
    /// The queue had a message.
    Message(FetchedMessage),
    /// The queue had no ready message.
    Empty,
    /// The connection is closed.
    Closed,
}

/// A message fetched by [`Request::Get`]. It shares the queue's storage; nothing is copied.
#[derive(Debug)]
pub struct FetchedMessage {
    /// The delivery tag, counted from 1.
    pub tag: u64,
    /// The number of ready messages left in the queue.
    pub remaining: u64,
    pub(super) delivery: Delivery,
}

impl FetchedMessage {
    /// Returns the stored message, with its exchange, routing key and body.
    #[must_use]
    pub fn record(&self) -> Record<'_> {
        self.delivery.block.record(self.delivery.first)
    }

    /// Returns the properties as a consumer sees them, including the delivery count headers.
    #[must_use]
    pub fn properties(&self) -> Cow<'_, [u8]> {
        with_returns(self.record().properties(), self.delivery.returns)
    }

    /// Returns whether the message was delivered before.
    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        self.delivery.redelivered || self.record().redelivered()
    }
}
