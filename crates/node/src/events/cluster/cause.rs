//! The reason for a cluster event, which follows from the metadata change that caused it.

use std::sync::Arc;

use leveret_cluster::metadata::{ClusterCommand, Metadata, MetadataEvent, NodeState};

const PLANNED_STOP: &str = "was drained and has stopped";

/// The metadata change behind a batch of events.
#[derive(Debug)]
pub(crate) enum Cause {
    /// A topology command, such as a new policy.
    Topology,
    /// A change of a node, with its name and a description such as `is down`.
    Node(Arc<str>, &'static str),
    /// A request about single queues, with its description.
    Request(&'static str),
    /// A queue leader's report about its followers.
    Followers,
}

impl Cause {
    /// Returns the cause for `command`. Call it before applying the command, which may remove its
    /// node from the metadata.
    pub(crate) fn of(command: &ClusterCommand, metadata: &Metadata) -> Self {
        use ClusterCommand as C;
        let (id, what) = match command {
            C::Register { node, .. } => (node, "has started"),
            C::Fence { node, .. } => match metadata.node(*node).map(|it| it.state) {
                Some(NodeState::Draining) => (node, PLANNED_STOP),
                _ => (node, "is down"),
            },
            C::Unfence { node, .. } => (node, "responds again"),
            C::Drain { node } => (node, "is being drained"),
            C::Revive { node } => (node, "has left maintenance mode"),
            C::Replace { node } => (node, "has been down for long"),
            C::Forget { node } => (node, "was removed from the cluster"),
            C::Damaged { node, .. } => (node, "has a corrupt replica"),
            C::Transfer { .. } => return Self::Request("a transfer was requested"),
            C::PromoteStale { .. } => return Self::Request("an operator forced the promotion"),
            _ => return Self::Followers,
        };
        let name = metadata.node(*id).map(|node| Arc::clone(&node.name));
        Self::Node(name.unwrap_or_else(|| id.to_string().into()), what)
    }

    /// Returns whether a node has stopped after it was drained.
    pub(super) fn is_planned_stop(&self) -> bool {
        matches!(self, Self::Node(_, PLANNED_STOP))
    }

    /// Returns the name of the node that changed, if any.
    pub(super) fn node(&self) -> Option<&Arc<str>> {
        if let Self::Node(name, _) = self { Some(name) } else { None }
    }

    /// Returns the reason for an event of a queue, as a clause that follows "because".
    pub(super) fn reason(&self, event: &MetadataEvent) -> String {
        match (self, event) {
            (Self::Topology, _) => "its policy has changed".into(),
            (Self::Node(name, what), _) => format!("node {name} {what}"),
            (Self::Request(what), _) => (*what).into(),
            (Self::Followers, MetadataEvent::InSync { .. }) => "the follower has caught up".into(),
            (Self::Followers, MetadataEvent::LostSync { .. }) => {
                "the follower lagged behind the leader or did not respond".into()
            }
            (Self::Followers, _) => "its policy places the leader there".into(),
        }
    }
}
