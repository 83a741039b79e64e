//! What operators are to know of the cluster: nodes that come and go, queues that change their leader or lose copies.

use super::Event;
use std::sync::Arc;

pub use crate::renamed::cluster::*;

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEventInfo {
    /// What.
    pub event: ClusterEvent,
    /// The node it is about.
    pub node: Arc<str>,
    /// The queue it is about, if any: vhost and name.
    pub queue: Option<(Arc<str>, Arc<str>)>,
    /// What happened, in words.
    pub detail: String,
}

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// A node has joined.
    NodeJoined,
    /// A node is heard of.
    NodeUp,
    /// A node is not heard of any more.
    NodeDown,
    /// A node has come back without what it had on its disk.
    NodeLostData,
    /// A node is gone for ever.
    NodeForgotten,
    /// A mirror leads, since the leader is gone.
    QueuePromoted,
    /// A mirror leads that was not in sync: messages may be lost.
    QueuePromotedUnclean,
    /// Another copy leads, as was asked for.
    QueueMoved,
    /// A queue has a leader again.
    QueueUp,
    /// No copy of a queue can lead: it cannot be used.
    QueueDown,
    /// A mirror is in sync.
    QueueInSync,
    /// A mirror is no longer in sync.
    QueueLostSync,
    /// No copy of a queue is left that has all messages.
    QueueLost,
}

impl ClusterEvent {
    /// All of them.
    pub const ALL: [Self; 13] = [
        Self::NodeJoined,
        Self::NodeUp,
        Self::NodeDown,
        Self::NodeLostData,
        Self::NodeForgotten,
        Self::QueuePromoted,
        Self::QueuePromotedUnclean,
        Self::QueueMoved,
        Self::QueueUp,
        Self::QueueDown,
        Self::QueueInSync,
        Self::QueueLostSync,
        Self::QueueLost,
    ];

    /// Its name, which is the routing key of its message.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NodeJoined => "node.joined",
            Self::NodeUp => "node.up",
            Self::NodeDown => "node.down",
            Self::NodeLostData => "node.lost_data",
            Self::NodeForgotten => "node.forgotten",
            Self::QueuePromoted => "queue.promoted",
            Self::QueuePromotedUnclean => "queue.promoted_unclean",
            Self::QueueMoved => "queue.moved",
            Self::QueueUp => "queue.up",
            Self::QueueDown => "queue.down",
            Self::QueueInSync => "queue.in_sync",
            Self::QueueLostSync => "queue.lost_sync",
            Self::QueueLost => "queue.lost",
        }
    }

    /// Whether somebody should look.
    #[must_use]
    pub fn is_warning(self) -> bool {
        matches!(
            self,
            Self::NodeDown
                | Self::NodeLostData
                | Self::QueuePromoted
                | Self::QueuePromotedUnclean
                | Self::QueueDown
                | Self::QueueLostSync
                | Self::QueueLost
        )
    }
}

impl ClusterEventInfo {
    /// The message that tells of it.
    #[must_use]
    pub fn event(&self) -> Event {
        Event::new(self.event.name(), |headers| {
            headers.string("node", self.node.as_bytes());
            if let Some((vhost, name)) = &self.queue {
                headers.string("vhost", vhost.as_bytes());
                headers.string("name", name.as_bytes());
            }
            headers.string("detail", self.detail.as_bytes());
        })
    }
}
