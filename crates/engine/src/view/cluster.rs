//! The cluster as a node shows it: its members, where queues have their copies, and a way to ask the other nodes what
//! they know. A node that is alone has no members and nobody to ask.

use super::BoxFuture;
use crate::error::BrokerError;
use crate::ids::QueueId;
use std::sync::Arc;

/// The cluster as this node knows it.
pub trait Cluster: Send + Sync {
    /// All nodes, this one included, by their numbers; none if this one is alone.
    fn members(&self) -> Vec<MemberView> {
        Vec::new()
    }

    /// Who leads a queue; this node if it is alone.
    fn leader(&self, _queue: QueueId) -> LeaderView {
        LeaderView::Here
    }

    /// Where a queue has its copies; `None` if it has them nowhere else: it is not durable, or this node is alone.
    fn copies(&self, _queue: QueueId) -> Option<ReplicaSetView> {
        None
    }

    /// The cluster feature level that this node has applied; 0 on a standalone broker.
    fn feature_level(&self) -> u8 {
        0
    }

    /// Why clients are better served by another node, if they are.
    fn trouble(&self) -> Option<String> {
        None
    }

    /// How often what operators are to know has happened, by the names of the events.
    fn notices(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Changes the copies of a queue; the answer comes when that is agreed on.
    fn change(&self, _change: ReplicaChange) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        let reason = "this broker is alone: a queue has its one copy here".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }

    /// Spreads the leaders of queues over the nodes, and says how many were moved.
    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>> {
        Box::pin(async { Ok(0) })
    }

    /// Asks another node, and waits for its answer for a bounded time.
    fn ask<'a>(
        &'a self,
        node: &'a str,
        _question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(async move { Err(PeerRequestError(format!("there is no node '{node}'"))) })
    }
}

/// A node that is alone.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standalone;

impl Cluster for Standalone {}

/// Who leads a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderView {
    /// This node.
    Here,
    /// Another one, by its name.
    There(Arc<str>),
    /// Nobody, for now. The queue cannot be used.
    Nobody,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// Its number.
    pub number: u64,
    /// Its name, `rabbit@host`.
    pub name: Arc<str>,
    /// Where other nodes reach it.
    pub address: Arc<str>,
    /// Whether it votes and holds no messages.
    pub witness: bool,
    /// How it is.
    pub state: MemberState,
    /// Whether it is this node.
    pub here: bool,
    /// Whether this node has a connection to it.
    pub connected: bool,
    /// Whether it votes on what is agreed on.
    pub votes: bool,
    /// Whether it leads the agreement.
    pub leads_agreement: bool,
    /// Queues that it leads.
    pub leads: u64,
    /// Copies of queues on it.
    pub copies: u64,
}

impl MemberView {
    /// Whether it takes part.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.state, MemberState::Up | MemberState::Draining)
    }
}

/// How a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It is heard of.
    Up,
    /// It is heard of, and about to stop.
    Draining,
    /// It was stopped as it should be.
    Stopped,
    /// It is not heard of.
    Down,
}

impl MemberState {
    /// Its word.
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

/// The copies of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSetView {
    /// The name of the node that leads; nobody, for now.
    pub leader: Option<Arc<str>>,
    /// All copies, the oldest first.
    pub copies: Vec<ReplicaView>,
    /// How many copies have to be in sync for anything to be confirmed.
    pub min_in_sync: u32,
    /// Whether no copy is left that has all messages.
    pub lost: bool,
}

/// One copy of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    /// The name of its node.
    pub node: Arc<str>,
    /// Whether it has everything that is confirmed.
    pub in_sync: bool,
    /// Whether its node is heard of.
    pub online: bool,
}

/// A change of the copies of a queue, by hand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Mirrors that are not in sync are copied what they lack.
    Sync(QueueId),
    /// They are not: they are in sync when what they lack has been consumed.
    CancelSync(QueueId),
    /// One more copy.
    Add {
        /// Which queue.
        queue: QueueId,
        /// The name of the node that gets it.
        node: Arc<str>,
    },
    /// One copy less.
    Drop {
        /// Which queue.
        queue: QueueId,
        /// The name of the node that has it.
        node: Arc<str>,
    },
    /// Another copy in sync is to lead.
    Lead {
        /// Which queue.
        queue: QueueId,
        /// The name of its node.
        node: Arc<str>,
    },
    /// A copy that is not in sync is to lead, since no other can: what only the others had is given up.
    Promote {
        /// Which queue.
        queue: QueueId,
        /// The name of its node.
        node: Arc<str>,
    },
}

/// Why the copies of a queue were not changed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ReplicaChangeError {
    /// It does not fit what is; in words for a person.
    #[error("{0}")]
    Refused(String),
    /// It could not be agreed on.
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

/// A request to the HTTP API of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerRequest {
    /// `GET`, `DELETE`, ...
    pub method: String,
    /// Path and query.
    pub path: String,
    /// Names and values of headers.
    pub headers: Vec<(&'static str, String)>,
    /// The body.
    pub body: Vec<u8>,
}

/// What the other node said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerResponse {
    /// The status.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
}

/// Why another node has not answered, in words for a person.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PeerRequestError(pub String);
