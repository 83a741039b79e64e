//! The requests and responses of a [`LocalClient`](super::LocalClient).

use std::sync::Arc;

use bytes::Bytes;
use leveret_codec::{FRAME_OVERHEAD, ReplyCode, Table};
use leveret_model::Settlement;

use super::message::{DeliveredRun, PackedMessage};
use super::responses::OVERHEAD_BYTES;
use crate::config::ConnectionSettings;
use crate::declarer::{Binding, TopologyReply, TopologyRequest};
use crate::error::{ErrorReply, format_octets};
use crate::publisher::message::check_body_size;
use crate::subscriber::FetchedMessage;

/// The bytes of an AMQP content header before the properties.
const CONTENT_HEADER_FIXED: usize = 12;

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
    /// Opens the channel, subject to the channel limits. Responds with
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
    /// Closes the channel, which can then be opened again. Responds with
    /// [`Response::ChannelClosed`] once its consumers are cancelled.
    #[doc(hidden)]
    CloseChannel,
    /// Turns publisher confirms on. Responds with [`Response::Done`].
    #[doc(hidden)]
    EnableConfirms,
    /// Like [`Request::Publish`], for a link. A return is a [`Response::Unroutable`].
    #[doc(hidden)]
    Forward { message: PackedMessage, mandatory: bool },
    /// Sets the prefetch of later consumers. Has no response.
    #[doc(hidden)]
    SetPrefetch(u16),
    /// Starts a consumer without timeouts. Responds with [`Response::Subscribed`], which its
    /// deliveries follow.
    #[doc(hidden)]
    Subscribe { queue: Box<str>, tag: Box<str>, no_ack: bool, arguments: Table },
    /// Cancels a consumer. Responds with [`Response::Unsubscribed`] after its last delivery.
    #[doc(hidden)]
    Unsubscribe { tag: Box<str> },
    /// Like [`Request::Settle`], for all deliveries up to `tag`.
    #[doc(hidden)]
    SettleThrough { tag: u64, how: Settlement },
    /// Reads or changes the topology. Responds with [`Response::Done`].
    #[doc(hidden)]
    Topology(Box<TopologyRequest>),
}

impl Request {
    /// Returns whether a resource alarm makes the request wait.
    #[inline]
    pub(super) fn is_publish(&self) -> bool {
        matches!(self, Self::Publish(_) | Self::Forward { .. })
    }

    /// Returns the size that a link's request has in the statistics of its connection.
    #[inline]
    pub(super) fn n_bytes(&self) -> usize {
        match self {
            Self::Forward { message, .. } => OVERHEAD_BYTES + message.n_bytes(),
            _ => OVERHEAD_BYTES,
        }
    }

    /// Applies the size limits that an AMQP client is subject to. The properties must fit in one
    /// frame, or the message could not be delivered to AMQP consumers; a link checks that itself.
    pub(super) fn check_size(&self, config: &ConnectionSettings) -> Result<(), ErrorReply> {
        let body_bytes = match self {
            Self::Publish(publish) => {
                check_properties_size(&publish.properties, config.frame_max as usize)?;
                publish.body.len()
            }
            Self::Forward { message, .. } => message.body().len(),
            _ => return Ok(()),
        };
        Ok(check_body_size(body_bytes as u64, config.max_message_size)?)
    }

    /// Returns the name of the AMQP method with the same effect, which the log shows.
    pub(super) fn method_name(&self) -> &'static str {
        use leveret_model::Destination::Queue;
        match self {
            Self::Open { .. } | Self::Close | Self::CloseChannel => "none",
            Self::OpenChannel { .. } => "channel.open",
            Self::EnableConfirms => "confirm.select",
            Self::Publish(_) | Self::Forward { .. } => "basic.publish",
            Self::Get { .. } => "basic.get",
            Self::SetPrefetch(_) => "basic.qos",
            Self::Subscribe { .. } => "basic.consume",
            Self::Unsubscribe { .. } => "basic.cancel",
            Self::Settle { how, .. } | Self::SettleThrough { how, .. } | Self::SettleAll(how) => {
                if *how == Settlement::Ack {
                    "basic.ack"
                } else {
                    "basic.nack"
                }
            }
            Self::Topology(request) => {
                use TopologyRequest as T;
                match &**request {
                    T::DeclareQueue { .. } | T::CheckQueue { .. } => "queue.declare",
                    T::DeleteQueue { .. } => "queue.delete",
                    T::PurgeQueue { .. } => "queue.purge",
                    T::DeclareExchange { .. } | T::CheckExchange { .. } => "exchange.declare",
                    T::DeleteExchange { .. } => "exchange.delete",
                    T::Bind(Binding { destination: Queue(_), .. }) => "queue.bind",
                    T::Bind(_) => "exchange.bind",
                    T::Unbind { binding: Binding { destination: Queue(_), .. }, .. } => {
                        "queue.unbind"
                    }
                    T::Unbind { .. } => "exchange.unbind",
                }
            }
        }
    }
}

// rabbitmq: framing errors; a payload may exceed the stated maximum by the frame overhead
fn check_properties_size(properties: &[u8], frame_max: usize) -> Result<(), ErrorReply> {
    let size = CONTENT_HEADER_FIXED + properties.len();
    if frame_max == 0 || size <= frame_max {
        return Ok(());
    }
    let octets = format_octets(&[]);
    let max = frame_max.saturating_sub(FRAME_OVERHEAD);
    let explanation = format!("type 2, {octets}: {{frame_too_large,{size},{max}}}");
    Err(ErrorReply::new(ReplyCode::FRAME_ERROR, &explanation))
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
    /// The channel is closed.
    #[doc(hidden)]
    ChannelClosed,
    /// The request is complete.
    #[doc(hidden)]
    Done(TopologyReply),
    /// Like [`Response::Returned`], for a link.
    #[doc(hidden)]
    Unroutable { address: Box<[u8]>, body_bytes: usize },
    /// The consumer has started.
    #[doc(hidden)]
    Subscribed { tag: Arc<str> },
    /// Messages for a consumer.
    #[doc(hidden)]
    Delivered(DeliveredRun),
    /// The consumer has stopped.
    #[doc(hidden)]
    Unsubscribed,
    /// The broker has cancelled a consumer, because its queue is gone.
    #[doc(hidden)]
    Cancelled,
}
