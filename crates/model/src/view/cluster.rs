//! A node's view of the cluster: members, replica placement, and requests to peers. A standalone
//! node has no members and no peers.

use super::payload::StreamedResponse;
use super::{BoxFuture, Drained};
use crate::error::BrokerError;
use crate::ids::QueueId;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// The cluster as seen from this node.
pub trait Cluster: Send + Sync {
    /// Returns all nodes including this one, sorted by number. Empty on a standalone node.
    fn members(&self) -> Vec<MemberView> {
        Vec::new()
    }

    /// Returns the leader of a queue. A standalone node leads all queues.
    fn leader(&self, _queue: QueueId) -> LeaderView {
        LeaderView::Here
    }

    /// Returns the replicas of a queue, or `None` if the queue is transient or the node is
    /// standalone.
    fn copies(&self, _queue: QueueId) -> Option<ReplicaSetView> {
        None
    }

    /// Compares the replicas of a queue with its target. `None` if [`Self::copies`] is.
    #[doc(hidden)]
    fn redundancy(&self, _queue: QueueId) -> Option<Redundancy> {
        None
    }

    /// Waits until this node has applied the metadata that was committed before the call. Resolves
    /// to `false` if the Raft leader does not confirm that in time.
    #[doc(hidden)]
    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    /// Returns whether this node has yet to receive the replicas that were due when it started.
    #[doc(hidden)]
    fn awaits_first_replicas(&self) -> bool {
        false
    }

    /// Returns the names of the running nodes that this node cannot reach.
    fn partitions(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    /// Returns the timing of the link to the peer with this number, if the link is up.
    #[doc(hidden)]
    fn link_timing(&self, _peer: u64) -> Option<LinkTiming> {
        None
    }

    /// Returns whether late lease renewals pause this node's deliveries most of the time.
    #[doc(hidden)]
    fn has_late_leases(&self) -> bool {
        false
    }

    /// Returns the feature level that this node has applied, in a cluster or standalone.
    fn feature_level(&self) -> u8 {
        0
    }

    /// Returns the reason why clients should use another node, if there is one.
    fn trouble(&self) -> Option<String> {
        None
    }

    /// Returns the number of nodes that the configuration expects to run.
    fn target_size(&self) -> usize {
        1
    }

    /// Returns the reason why this node is cut off from the majority of its cluster, if it is.
    fn isolation(&self) -> Option<String> {
        None
    }

    /// Returns how far this machine's wall clock is ahead of the cluster time, in milliseconds. A
    /// standalone node has no cluster time.
    #[doc(hidden)]
    fn clock_skew_ms(&self) -> i64 {
        0
    }

    /// Returns whether this node is in maintenance mode.
    fn is_in_maintenance(&self) -> bool {
        false
    }

    /// Puts this node into maintenance mode. Resolves when its clients are disconnected and every
    /// leader that can move has moved, or after a timeout.
    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        let reason = "this broker has no maintenance mode".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }

    /// Ends maintenance mode. Resolves when this node accepts clients again.
    fn revive(&self) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the number of cluster events, by event name.
    fn notices(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Changes the replicas of a queue. Resolves when the change is committed.
    fn change(&self, _change: ReplicaChange) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        let reason = "this broker is standalone: a queue has only one replica".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }

    /// Rebalances queue leaders across the nodes, and returns the number that moved.
    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>> {
        Box::pin(async { Ok(0) })
    }

    /// Sends a request to a peer and waits for the response, with a timeout.
    fn ask<'a>(
        &'a self,
        node: &'a str,
        _question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(async move { Err(PeerRequestError(format!("there is no node '{node}'"))) })
    }

    /// Like [`Self::ask`], which the default calls, but the body need not be held whole.
    #[doc(hidden)]
    fn ask_streamed<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<StreamedResponse, PeerRequestError>> {
        Box::pin(async move {
            let PeerResponse { status, body } = self.ask(node, question).await?;
            Ok(StreamedResponse { status, body: Box::new(Some(Bytes::from(body))) })
        })
    }
}

/// The [`Cluster`] of a standalone node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standalone;

impl Cluster for Standalone {}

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
