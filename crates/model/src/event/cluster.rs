//! Cluster events for operators: node membership and liveness, queue failover and replica loss.

use super::Event;
use std::sync::Arc;

pub use crate::renamed::cluster::*;

/// A cluster event with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEventInfo {
    /// The kind of event.
    pub event: ClusterEvent,
    /// The node concerned.
    pub node: Arc<str>,
    /// The vhost and name of the queue concerned, if any.
    pub queue: Option<(Arc<str>, Arc<str>)>,
    /// A human-readable description.
    pub detail: String,
}

/// The kind of a cluster event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// A node has joined.
    NodeJoined,
    /// A node became reachable.
    NodeUp,
    /// A node became unreachable.
    NodeDown,
    /// A node came back without the data on its disk.
    NodeLostData,
    /// A node was permanently removed from the cluster.
    NodeForgotten,
    /// A follower was promoted because the leader is down.
    QueuePromoted,
    /// An out-of-sync follower was promoted. Messages may have been lost.
    QueuePromotedUnclean,
    /// Leadership moved to another replica on request.
    QueueMoved,
    /// A queue has a leader again.
    QueueUp,
    /// No replica can become leader, so the queue is unavailable.
    QueueDown,
    /// A follower is in sync.
    QueueInSync,
    /// A follower is no longer in sync.
    QueueLostSync,
    /// No remaining replica has all of the queue's messages.
    QueueLost,
}

impl ClusterEvent {
    /// All kinds of event.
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

    /// Returns the event's name, which is the routing key of its message.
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

    /// Returns whether the event needs an operator's attention.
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
    /// Builds the event for the event exchange.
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
