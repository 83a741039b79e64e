//! A node's view of the cluster: members, replica placement, and requests to peers. A standalone
//! node has no members and no peers.

use crate::error::BrokerError;
use crate::ids::QueueId;
use std::sync::Arc;
use std::time::Duration;

/// The leader of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderView {
    /// This node.
    Here,
    /// The named peer.
    There(Arc<str>),
    /// The queue has no leader and is unavailable.
    Nobody,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// The node id.
    pub number: u64,
    /// The node name, `rabbit@host`.
    pub name: Arc<str>,
    /// The address at which peers reach the node.
    pub address: Arc<str>,
    /// Whether the node is a witness, which votes but stores no messages.
    pub witness: bool,
    /// The node's liveness.
    pub state: MemberState,
    /// Whether this is the local node.
    pub here: bool,
    /// Whether the local node has a connection to this one.
    pub connected: bool,
    /// Whether the node is a Raft voter.
    pub votes: bool,
    /// Whether the node is the Raft leader.
    pub leads_agreement: bool,
    /// The number of queues that the node leads.
    pub leads: u64,
    /// The number of queue replicas on the node.
    pub copies: u64,
}

impl MemberView {
    /// Returns whether the node is up or draining.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.state, MemberState::Up | MemberState::Draining)
    }
}

/// How long queue traffic takes on the link to a peer.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkTiming {
    /// The shortest recent round trip.
    pub round_trip: Duration,
    /// How much longer it takes now, because of a backlog, packet loss or a busy peer.
    pub lateness: Duration,
}

/// The liveness of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// The node is reachable.
    Up,
    /// The node is reachable, and in maintenance mode or about to stop.
    Draining,
    /// The node was shut down cleanly.
    Stopped,
    /// The node is unreachable.
    Down,
}

impl MemberState {
    /// Returns the name of the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Draining => "draining",
            Self::Stopped => "stopped",
            Self::Down => "down",
        }
    }
}

/// The replicas of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSetView {
    /// The name of the leader's node, or `None` while there is no leader.
    pub leader: Option<Arc<str>>,
    /// All replicas, oldest first.
    pub copies: Vec<ReplicaView>,
    /// The number of in-sync replicas required to confirm a publish.
    pub min_in_sync: u32,
    /// Whether no remaining replica has all messages.
    pub lost: bool,
}

impl ReplicaSetView {
    /// Returns whether too few in-sync replicas would remain if `node` stopped with its own.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_for_majority(&self, node: &str) -> bool {
        let n_others = self.ready_nodes().filter(|other| *other != node).count();
        self.ready_nodes().any(|other| other == node) && n_others < self.min_in_sync as usize
    }

    /// Returns whether `node` leads the queue, and no other replica could take over.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_as_leader(&self, node: &str) -> bool {
        self.leader.as_deref() == Some(node) && self.ready_nodes().all(|other| other == node)
    }

    fn ready_nodes(&self) -> impl Iterator<Item = &str> {
        let ready = self.copies.iter().filter(|replica| replica.in_sync && replica.online);
        ready.map(|replica| &*replica.node)
    }
}

/// The replicas of a queue, compared with the number that it should have.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redundancy {
    /// The number of replicas that the queue should have.
    pub target: usize,
    /// The number of in-sync replicas on running nodes.
    pub n_in_sync: usize,
    /// Whether a replica is being copied or catches up, or waits for its turn, for disk space or
    /// for a leader. No other node should stop meanwhile.
    pub is_restoring: bool,
}

impl Redundancy {
    /// Returns whether the queue should be replicated, and has too few in-sync replicas.
    #[must_use]
    pub fn is_below_target(self) -> bool {
        self.target > 1 && self.n_in_sync < self.target
    }
}

/// One replica of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The name of the replica's node.
    pub node: Arc<str>,
    /// Whether the replica is in sync: it has every confirmed message.
    pub in_sync: bool,
    /// Whether the replica's node is reachable.
    pub online: bool,
}

/// An operator's change to the replicas of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Sends out-of-sync followers the messages that they lack.
    Sync(QueueId),
    /// Cancels the sync. The followers are then in sync once the messages that they lack have been
    /// consumed.
    CancelSync(QueueId),
    /// Adds a replica.
    Add {
        /// The queue.
        queue: QueueId,
        /// The node for the new replica.
        node: Arc<str>,
    },
    /// Removes a replica.
    Drop {
        /// The queue.
        queue: QueueId,
        /// The node that has the replica.
        node: Arc<str>,
    },
    /// Transfers leadership to another in-sync replica.
    Lead {
        /// The queue.
        queue: QueueId,
        /// The name of the replica's node.
        node: Arc<str>,
    },
    /// Promotes an out-of-sync replica when no other can lead. Messages that only the other
    /// replicas had are lost.
    Promote {
        /// The queue.
        queue: QueueId,
        /// The name of the replica's node.
        node: Arc<str>,
    },
}

/// The reason why a replica change failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ReplicaChangeError {
    /// The change is invalid in the current state. The text is for the operator.
    #[error("{0}")]
    Refused(String),
    /// The change could not be committed.
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

/// A request to the HTTP API of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerRequest {
    /// The HTTP method.
    pub method: String,
    /// Path and query.
    pub path: String,
    /// Names and values of headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Vec<u8>,
}

/// A peer's HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
}

/// The human-readable reason why a peer did not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PeerRequestError(pub String);
