//! The parameters with which a consumer starts and ends.

use crate::ids::{ChannelKey, ConsumerId};
use crate::queue::membership::MEMBER_ARGUMENT;
use crate::queue::{ChannelCredit, StreamRead};
use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The parameters of a `basic.consume`.
#[derive(Clone, Debug)]
pub struct ConsumerSpec {
    /// The consumer's id.
    pub id: ConsumerId,
    /// The consumer's channel.
    pub channel: ChannelKey,
    /// The consumer tag.
    pub tag: Arc<str>,
    /// Whether messages count as acknowledged on delivery.
    pub no_ack: bool,
    /// Whether the consumer requests exclusive access.
    pub exclusive: bool,
    /// The maximum number of unacknowledged messages; 0 means unlimited.
    pub prefetch: u16,
    /// `x-priority`: eligible consumers with the highest value are served first.
    pub priority: i32,
    /// The prefetch limit shared with the other consumers of the channel.
    pub channel_credit: Option<Arc<ChannelCredit>>,
    /// The start offset and filter, if the queue is a stream.
    pub read: StreamRead,
    /// The consume arguments, for display.
    pub arguments: Table,
    /// The name of the consuming user, for display.
    pub user: Arc<str>,
}

impl ConsumerSpec {
    /// Returns whether it is a member of a stream's group.
    #[doc(hidden)]
    #[must_use]
    pub fn is_group_member(&self) -> bool {
        self.arguments.contains_key(MEMBER_ARGUMENT)
    }
}

/// When the next single active consumer takes over from one that is cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandOver {
    /// Immediately. The cancelled consumer's unacknowledged messages stay with its channel.
    AtOnce,
    /// Once the cancelled consumer's messages are settled. Used when its channel has closed and is
    /// about to requeue them, so that the successor receives them in order.
    WhenSettled,
}
