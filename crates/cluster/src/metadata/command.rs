//! The commands that change the cluster metadata, with their replies, errors and events.

use super::{FeatureLevel, NodeRole, QueueAssignment, ReplicaRole, SyncMode};
use crate::ids::{ConfigVersion, DataDirId, Epoch, Incarnation, NodeId, ReplicaId};
use leveret_model::{QueueId, Timestamp};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A change of the cluster metadata. Variants are encoded by position, so add new ones at the end.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ClusterCommand {
    /// Adds a member. It stays fenced until it registers.
    AddNode {
        /// The node's name.
        name: Arc<str>,
        /// The addresses that the node advertises to peers.
        addresses: Vec<Arc<str>>,
        /// Whether it is a data node or a witness.
        role: NodeRole,
    },
    /// Registers a new process of a node. The process acts only after this (rule R1), its queues
    /// move to a new epoch (R2), and it leaves every ISR if it has lost data (R3).
    Register {
        /// The node.
        node: NodeId,
        /// The id of its data directory.
        store: DataDirId,
        /// The last group commit that it recovered.
        durable: u64,
    },
    /// Records a node's last fsynced group commit, so that a disk rollback can be detected.
    NoteDurable {
        /// The node.
        node: NodeId,
        /// The node's incarnation.
        incarnation: Incarnation,
        /// The number of the group commit.
        durable: u64,
    },
    /// Fences a node: it leaves the ISRs and its queues fail over.
    Fence {
        /// The node.
        node: NodeId,
        /// The node's incarnation.
        incarnation: Incarnation,
        /// Whether the node has been silent for so long that its lease has certainly expired.
        lease_over: bool,
    },
    /// Unfences a node whose heartbeats have resumed.
    Unfence {
        /// The node.
        node: NodeId,
        /// The node's incarnation.
        incarnation: Incarnation,
    },
    /// Moves queue leadership off a node that enters maintenance mode or is about to shut down.
    Drain {
        /// The node.
        node: NodeId,
    },
    /// Marks a node as down for long, so that queues with a replica count place theirs elsewhere.
    Replace {
        /// The node.
        node: NodeId,
    },
    /// Removes a node permanently.
    Forget {
        /// The node.
        node: NodeId,
    },
    /// Changes a queue's ISR, at its leader's request.
    Alter(IsrChange),
    /// Transfers a queue's leadership to another in-sync replica.
    Transfer {
        /// The queue.
        queue: QueueId,
        /// The new leader.
        to: NodeId,
        /// The epoch that the requester expects.
        epoch: Epoch,
        /// Whether the current leader made the request after it stopped delivering.
        stopped: bool,
    },
    /// Sets how the queue's out-of-sync followers catch up.
    // rabbitmq: sync_queue, cancel_sync_queue
    SetSync {
        /// The queue.
        queue: QueueId,
        /// The sync mode.
        mode: SyncMode,
    },
    /// Adds a replica, at an operator's request or to restore the queue's target count. A replica
    /// beyond the target raises it.
    AddReplica {
        /// The queue.
        queue: QueueId,
        /// The replica's node.
        node: NodeId,
    },
    /// Removes a replica, at an operator's request. The remaining count becomes the target.
    DropReplica {
        /// The queue.
        queue: QueueId,
        /// The replica's node.
        node: NodeId,
    },
    /// Promotes an out-of-sync replica because no in-sync replica is available. Rule R13: this
    /// unclean promotion starts a new history.
    PromoteStale {
        /// The queue.
        queue: QueueId,
        /// The replica's node.
        node: NodeId,
    },
    /// Records a node's Raft log watermark. It does not change the metadata; it lets peers detect a
    /// node that returns with a shorter log.
    NoteLog {
        /// The node.
        node: NodeId,
        /// A committed index that the node has on disk.
        last: u64,
    },
    /// Reports a corrupt replica. It is rebuilt, and leadership moves to another in-sync replica if
    /// necessary.
    Damaged {
        /// The queue.
        queue: QueueId,
        /// The replica's node.
        node: NodeId,
        /// The replica id.
        rid: ReplicaId,
    },
    /// Raises the cluster feature level. 0.1.0 cannot decode this command or any variant after it.
    RaiseFeatureLevel {
        /// The new level.
        level: FeatureLevel,
        /// Every member, with the incarnation that reported support for the level.
        members: Vec<(NodeId, Incarnation)>,
    },
    /// Changes a member's name and address, from feature level 1 on.
    SetIdentity {
        /// The node.
        node: NodeId,
        /// Its name.
        name: Arc<str>,
        /// The address that it advertises to peers.
        address: Arc<str>,
    },
    /// Returns a draining node to service. Needs feature level 1.
    // rabbitmq: rabbitmq-upgrade revive
    Revive {
        /// The node.
        node: NodeId,
    },
}

/// The result of a successful [`ClusterCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterReply {
    /// The command was applied.
    Done,
    /// The node was added with this id.
    Added(NodeId),
    /// The process was registered with this incarnation.
    Registered(Incarnation),
    /// The follower was not added to the ISR, because it has restarted, been fenced or been rebuilt
    /// since it caught up. The leader can stop waiting for it.
    Declined,
}

/// Why a [`ClusterCommand`] was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// A member already has this name.
    #[error("a node named '{0}' is in the cluster already; leave or forget it first")]
    NameTaken(Arc<str>),
    /// The cluster has reached [`NODES_MAX`](super::NODES_MAX).
    #[error("a cluster has at most {0} nodes")]
    TooManyNodes(usize),
    /// The node is not a member.
    #[error("node {0} is not a cluster member; if it was forgotten, it must join again")]
    NoSuchNode(NodeId),
    /// The command refers to an earlier incarnation of the node.
    #[error("node {0} has restarted in the meantime")]
    OldIncarnation(NodeId),
    /// A live node cannot be forgotten.
    #[error("node {0} is up")]
    NodeIsUp(NodeId),
    /// The node has the only in-sync replica of some queues.
    #[error("node {node} has the only in-sync replica of {n_queues} queues")]
    OnlyCopies {
        /// The node.
        node: NodeId,
        /// The number of such queues.
        n_queues: usize,
    },
    /// The queue has no assignment.
    #[error("queue {0} is not replicated")]
    NoSuchQueue(QueueId),
    /// The assignment has changed since the command was proposed. Rule R11: an ISR change applies
    /// only to the version that its leader saw.
    #[error("the leader or replicas of queue {0} have changed in the meantime")]
    Outdated(QueueId),
    /// The node has no replica of the queue.
    #[error("node {node} has no replica of queue {queue}")]
    NoCopy {
        /// The queue.
        queue: QueueId,
        /// The node.
        node: NodeId,
    },
    /// The leader's replica cannot be removed.
    #[error("node {node} leads queue {queue}; move the leader first")]
    LeadsQueue {
        /// The queue.
        queue: QueueId,
        /// The node.
        node: NodeId,
    },
    /// The node is down, has no replica, or has one that is out of sync.
    #[error("node {node} has no replica of queue {queue} that can become the leader")]
    CannotLead {
        /// The queue.
        queue: QueueId,
        /// The node.
        node: NodeId,
    },
    /// An unclean promotion is unnecessary, because the queue has a leader or a live in-sync
    /// replica.
    #[error(
        "queue {0} has a leader or a live in-sync replica; an out-of-sync replica cannot be promoted"
    )]
    HasLeader(QueueId),
    /// The node already has a replica of the queue.
    #[error("node {node} already has a replica of queue {queue}")]
    HasCopy {
        /// The queue.
        queue: QueueId,
        /// The node.
        node: NodeId,
    },
    /// A witness cannot hold replicas.
    #[error("node {0} is a witness: it holds no messages")]
    IsWitness(NodeId),
    /// The queue has reached [`REPLICAS_MAX`](super::REPLICAS_MAX).
    #[error("a queue has at most {0} replicas")]
    TooManyReplicas(usize),
}

/// The effects of applied commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataChanges {
    /// The queues whose assignments changed. Local replicas must be given the new assignment.
    pub touched: Vec<QueueId>,
    /// The events to report to operators.
    pub notices: Vec<MetadataEvent>,
}

/// A cluster event that is reported to operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MetadataEvent {
    /// A node has joined.
    NodeAdded(NodeId),
    /// A node has registered or been unfenced.
    NodeUp(NodeId),
    /// A node has been fenced or has stopped.
    NodeDown(NodeId),
    /// A node has registered with an empty or rolled-back disk.
    NodeLostData(NodeId),
    /// A node has been removed permanently.
    NodeForgotten(NodeId),
    /// A queue's leader has changed.
    LeaderChanged {
        /// The queue.
        queue: QueueId,
        /// The previous leader, if any.
        from: Option<NodeId>,
        /// The new leader; `None` if no replica can lead.
        to: Option<NodeId>,
    },
    /// An out-of-sync replica became the leader (rule R13, unclean promotion). Messages may be
    /// lost.
    UncleanPromotion {
        /// The queue.
        queue: QueueId,
        /// The new leader.
        to: NodeId,
    },
    /// A replica has joined the ISR.
    InSync {
        /// The queue.
        queue: QueueId,
        /// The replica's node.
        node: NodeId,
    },
    /// A replica has left the ISR.
    LostSync {
        /// The queue.
        queue: QueueId,
        /// The replica's node.
        node: NodeId,
    },
    /// A queue's ISR is empty: no replica is known to have all its messages.
    QueueLost(QueueId),
}

/// An event with the timestamp of the command that caused it. The pair is the same on all nodes, so
/// it identifies the event between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TimedEvent {
    /// The command's timestamp.
    pub at: Timestamp,
    /// The event.
    pub notice: MetadataEvent,
}

impl MetadataChanges {
    /// Records that a queue's assignment has changed.
    pub(super) fn touch(&mut self, queue: QueueId) {
        if self.touched.last() != Some(&queue) {
            self.touched.push(queue);
        }
    }

    /// Records the events that follow from the difference between two assignments.
    pub(super) fn record_events(
        &mut self,
        queue: QueueId,
        before: &QueueAssignment,
        after: &QueueAssignment,
    ) {
        self.touch(queue);
        let leader_of = |assignment: &QueueAssignment| assignment.leader.map(|leader| leader.node);
        let from = leader_of(before);
        let to = leader_of(after);
        if after.lineage > before.lineage
            && let Some(to) = to
        {
            self.notices.push(MetadataEvent::UncleanPromotion { queue, to });
        } else if from != to {
            self.notices.push(MetadataEvent::LeaderChanged { queue, from, to });
        }
        for replica in &after.replicas {
            let node = replica.node;
            match (before.is_in_sync(node), replica.role) {
                (false, ReplicaRole::InSync) => {
                    self.notices.push(MetadataEvent::InSync { queue, node })
                }
                (true, ReplicaRole::Learner(_) | ReplicaRole::Electable) => {
                    self.notices.push(MetadataEvent::LostSync { queue, node });
                }
                _ => {}
            }
        }
        if after.is_lost() && !before.is_lost() {
            self.notices.push(MetadataEvent::QueueLost(queue));
        }
    }
}

/// A queue leader's request to add a follower to the in-sync replica set (ISR), or to remove one.
///
/// Rule R11: it applies only if the leader, epoch and config version are still those that the
/// leader saw. An addition also requires the same follower incarnation and replica id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IsrChange {
    /// The queue.
    pub queue: QueueId,
    /// The requesting leader.
    pub leader: NodeId,
    /// The leader's incarnation.
    pub incarnation: Incarnation,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The config version of the assignment that the leader saw.
    pub cfg: ConfigVersion,
    /// The follower's node.
    pub node: NodeId,
    /// `true` adds the follower to the ISR, and `false` removes it.
    pub in_sync: bool,
    /// The incarnation of the follower that caught up; unused for a removal.
    pub node_incarnation: Incarnation,
    /// The follower's replica id; unused for a removal.
    pub rid: ReplicaId,
}
