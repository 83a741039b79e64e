//! Clients that address a stream itself: they publish without an exchange, read without acks, and
//! ask its leader about offsets and sequences. All of it needs feature level 3.
//!
//! Each [`StreamPublisher`] and [`StreamReader`] has a channel key of its own, and must be given
//! the events of that [channel](channel_of).

mod entries;
mod publisher;
mod reader;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use leveret_model::{BrokerError, ChannelKey, Permission, QueueKind, QueueMeta, ResourceName};

use crate::access::Access;
use crate::broker::{Broker, Event, check_level};
use crate::client::ClientState;
use crate::error::ErrorReply;

pub use crate::broker::ask;
pub use publisher::{EntryOutcome, PublisherEvent, StreamMessage, StreamPublisher};
pub use reader::{ReadRequest, ReaderEvent, StreamReader};

/// Returns a stream on which the user has a permission.
///
/// # Errors
/// In this order: access is refused, no stream has the name, or the feature level is too low.
pub fn find(
    name: &str,
    permission: Permission,
    client: &ClientState,
    broker: &impl Broker,
) -> Result<Arc<QueueMeta>, ErrorReply> {
    let topology = broker.topology();
    let access = Access::new(client, &topology);
    access.check_queue(permission, name)?;
    let missing = || BrokerError::NotFound(ResourceName::queue(&client.vhost, name));
    let stream = access.find_queue(name).filter(|queue| queue.kind == QueueKind::Stream);
    let stream = Arc::clone(stream.ok_or_else(missing)?);
    check_level(broker)?;
    Ok(stream)
}

/// Returns the channel that an event concerns, unless it concerns the whole connection.
#[must_use]
pub fn channel_of(event: &Event) -> Option<ChannelKey> {
    match event {
        Event::Settled(confirm) | Event::Unstored { confirm, .. } => Some(confirm.channel),
        Event::Answer { channel, .. }
        | Event::Cancelled { channel, .. }
        | Event::Reply { channel, .. }
        | Event::Consumer { channel, .. }
        | Event::Session { channel, .. }
        | Event::QueueDeleted { channel, .. }
        | Event::Found { channel, .. }
        | Event::ReplyChecked { channel, .. } => Some(*channel),
        Event::Alarm(_) | Event::Close { .. } | Event::Delivered => None,
    }
}
