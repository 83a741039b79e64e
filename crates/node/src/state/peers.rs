//! The cluster as this node sees it: membership, Raft metadata, queue leaders and links to peers.
//!
//! On a standalone node each query costs only a check that there is no membership.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use leveret_cluster::ids::{Epoch, Incarnation, NodeId};
use leveret_cluster::metadata::{
    ClusterCommand, ClusterReply, FeatureLevel, Metadata, MetadataChanges, MetadataError,
};
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest};
use leveret_cluster::wire::routing::{Body, Routing};
use leveret_engine::command::Change;
use leveret_engine::{QueueId, QueueMeta, Topology};
use parking_lot::{RwLock, RwLockReadGuard};

use super::ids::{is_created_by, node_of_id};
use super::links::Links;

/// That a node is in a cluster: its number, and the start of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The node.
    pub node: NodeId,
    /// Its start.
    pub incarnation: Incarnation,
}

/// Who leads a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leads {
    /// This node.
    Here,
    /// Another one.
    There(NodeId),
    /// Nobody, for now.
    Nobody,
}

/// What this node knows of the others.
pub(crate) struct Peers {
    membership: Option<Membership>,
    /// Nodes and copies as they were agreed on. Written with the topology locked, read without.
    metadata: RwLock<Metadata>,
    /// The feature level of `metadata`, readable without its lock.
    feature_level: AtomicU8,
    links: Links,
    /// The peers that this node's frames reach.
    outbound: RwLock<BTreeSet<NodeId>>,
    /// The peers whose frames arrive here.
    inbound: RwLock<BTreeSet<NodeId>>,
}

impl Peers {
    pub(crate) fn new(membership: Option<Membership>, metadata: Metadata) -> Self {
        // A standalone broker whose data directory came from a cluster has that cluster's level in its metadata.
        let level = membership.map_or(FeatureLevel::V0, |_| metadata.feature_level());
        let feature_level = AtomicU8::new(level.0);
        Self {
            membership,
            metadata: RwLock::new(metadata),
            feature_level,
            links: Links::default(),
            outbound: RwLock::default(),
            inbound: RwLock::default(),
        }
    }

    fn note_feature_level(&self, metadata: &Metadata) {
        if self.membership.is_some() {
            let level = metadata.feature_level();
            let before = self.feature_level.swap(level.0, Ordering::AcqRel);
            assert!(before <= level.0, "the feature level fell from {before} to {level}");
        }
    }

    /// Nodes and copies as they were agreed on.
    pub(crate) fn metadata(&self) -> RwLockReadGuard<'_, Metadata> {
        self.metadata.read()
    }

    /// Follows what a command of the topology changed, with the topology locked.
    pub(crate) fn follow(&self, changed: &[Change], from: NodeId) -> MetadataChanges {
        let mut changes = MetadataChanges::default();
        self.metadata.write().apply_topology_changes(changed, from, &mut changes);
        changes
    }

    /// Puts other nodes and copies in the place of these: all records count as changed.
    pub(crate) fn replace(&self, by: &Metadata) -> MetadataChanges {
        let mut metadata = self.metadata.write();
        let both = metadata.queues().chain(by.queues()).map(|(queue, _)| queue);
        let mut touched: Vec<_> = both.collect();
        touched.sort_unstable();
        touched.dedup();
        metadata.clone_from(by);
        self.note_feature_level(by);
        MetadataChanges { touched, ..MetadataChanges::default() }
    }

    /// Applies a change of nodes and copies, with the topology locked.
    pub(crate) fn decide(
        &self,
        command: &ClusterCommand,
        topology: &Topology,
    ) -> (Result<ClusterReply, MetadataError>, MetadataChanges) {
        let mut changes = MetadataChanges::default();
        let mut metadata = self.metadata.write();
        let reply = metadata.apply_with_topology(command, topology, &mut changes);
        self.note_feature_level(&metadata);
        (reply, changes)
    }

    /// The cluster feature level that this node has applied; always `V0` on a standalone broker. It takes no lock.
    ///
    /// The level can rise while the node runs, and other nodes may learn of it earlier or later. It therefore limits what a
    /// node writes and sends, never what it accepts.
    #[inline]
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level.load(Ordering::Acquire))
    }

    /// Shows nodes and copies as they were agreed on.
    pub(crate) fn with_metadata<R>(&self, look: impl FnOnce(&Metadata) -> R) -> R {
        look(&self.metadata())
    }

    /// The nodes that frames reach now.
    pub(crate) fn connected_nodes(&self) -> Vec<NodeId> {
        self.links.connected()
    }

    /// Sends a frame, if the node is connected. It may be lost all the same.
    pub(crate) fn send_frame(&self, to: NodeId, frame: Frame) {
        self.links.send(to, frame);
    }

    /// Who leads a queue. Costs nothing on a node that is alone.
    #[inline]
    pub(crate) fn leader_of(&self, queue: QueueId) -> Leads {
        let Some(me) = self.membership else { return Leads::Here };
        if queue.is_transient() {
            return self.home_of_transient(queue);
        }
        let metadata = self.metadata();
        match metadata.queue(queue).and_then(|record| record.leader) {
            Some(leader) if leader.node != me.node => Leads::There(leader.node),
            Some(leader) if leader.incarnation == me.incarnation => Leads::Here,
            _ => Leads::Nobody,
        }
    }

    /// Whether an id is one of another node.
    pub(crate) fn is_foreign(&self, id: u64) -> bool {
        let home = node_of_id(id);
        home.0 != 0 && self.membership().is_none_or(|me| me.node != home)
    }

    /// The name of the node that a queue is on, in the first place.
    pub(crate) fn home_node(&self, queue: QueueId) -> Arc<str> {
        let metadata = self.metadata();
        let first = metadata.queue(queue).and_then(|record| record.replicas.first());
        let home = first.and_then(|replica| metadata.node(replica.node));
        home.map_or_else(|| Arc::from("nobody"), |node| Arc::clone(&node.name))
    }

    /// Whether this node leads a queue.
    #[inline]
    pub(crate) fn leads(&self, queue: QueueId) -> bool {
        self.membership().is_none() || self.leader_of(queue) == Leads::Here
    }

    pub(crate) fn send_request(&self, leader: NodeId, message: ProxyRequest) {
        self.send_frame(leader, Frame::Ask(self.epoch_of(queue_of(&message)), message));
    }

    pub(crate) fn send_event(&self, node: NodeId, event: ProxyEvent) {
        self.send_frame(node, Frame::Tell(event));
    }

    /// Whether all nodes understand [`ProxyRequest::Resume`], [`ProxyRequest::Roster`] and [`ProxyEvent::RollCall`].
    pub(crate) fn uses_rosters(&self) -> bool {
        self.feature_level() >= FeatureLevel::V1
    }

    /// Who leads a queue, and in which epoch.
    pub(crate) fn leader_and_epoch(&self, queue: QueueId) -> (Leads, Epoch) {
        let epoch = self.epoch_of(queue);
        (self.leader_of(queue), epoch)
    }

    /// The epoch of a queue as it is agreed on; 0 for one that is not durable.
    pub(crate) fn epoch_of(&self, queue: QueueId) -> Epoch {
        self.metadata().queue(queue).map(|record| record.epoch).unwrap_or_default()
    }

    pub(crate) fn send_routing(&self, to: NodeId, body: Body) {
        let Some(me) = self.membership() else { return };
        let frame =
            Frame::Routing(Routing { from: me.node, incarnation: me.incarnation, to, body });
        if self.reaches(to) {
            return self.send_frame(to, frame);
        }
        for via in self.connected_nodes() {
            self.send_frame(via, frame.clone());
        }
    }

    /// The node that has a queue that is not durable.
    pub(crate) fn home_of_transient(&self, queue: QueueId) -> Leads {
        let Some(me) = self.membership() else { return Leads::Here };
        if is_created_by(queue, me.incarnation) {
            return Leads::Here;
        }
        let metadata = self.metadata();
        let home = metadata.nodes().find(|(_, node)| is_created_by(queue, node.incarnation));
        home.map_or(Leads::Nobody, |(node, _)| Leads::There(node))
    }

    /// Whether a queue is a non-durable one whose node is fenced, has restarted or is forgotten.
    pub(crate) fn has_lost_home(&self, queue: &QueueMeta) -> bool {
        !queue.durable
            && match self.home_of_transient(queue.id) {
                Leads::Here => false,
                Leads::There(node) => !self.metadata().is_live(node),
                Leads::Nobody => true,
            }
    }

    /// Whether this node's frames reach another one.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.outbound.read().contains(&node)
    }

    /// Whether a node can be asked: frames go there, and answers come back. Each node connects to the other when it comes to
    /// it, so for a while they go one way only.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.reaches(node) && self.inbound.read().contains(&node)
    }

    /// Who this node is in its cluster; none if it is alone.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.membership
    }

    /// Returns the outgoing frame queues.
    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    /// Records that frames reach `node`, and returns whether they did already.
    pub(crate) fn note_outbound(&self, node: NodeId) -> bool {
        !self.outbound.write().insert(node)
    }

    /// Records that frames no longer reach `node`.
    pub(crate) fn forget_outbound(&self, node: NodeId) {
        self.outbound.write().remove(&node);
    }

    /// Records that frames arrive from `node`.
    pub(crate) fn note_inbound(&self, node: NodeId) {
        self.inbound.write().insert(node);
    }

    /// Records that frames no longer arrive from `node`.
    pub(crate) fn forget_inbound(&self, node: NodeId) {
        self.inbound.write().remove(&node);
    }

    /// Returns the peers for which [`Self::reaches`] holds.
    pub(crate) fn reached_nodes(&self) -> Vec<NodeId> {
        self.outbound.read().iter().copied().collect()
    }

    /// Returns the peers for which [`Self::is_linked`] holds.
    pub(crate) fn linked_nodes(&self) -> Vec<NodeId> {
        let inbound = self.inbound.read();
        inbound.intersection(&self.outbound.read()).copied().collect()
    }
}

/// The queue of which something is asked.
pub(crate) fn queue_of(message: &ProxyRequest) -> QueueId {
    match message {
        ProxyRequest::Publish { queue, .. }
        | ProxyRequest::EndSession { queue, .. }
        | ProxyRequest::Settle { queue, .. }
        | ProxyRequest::Consume { queue, .. }
        | ProxyRequest::Resume { queue, .. }
        | ProxyRequest::DeleteIf { queue, .. }
        | ProxyRequest::Roster { queue, .. }
        | ProxyRequest::Cancel { queue, .. }
        | ProxyRequest::Finish { queue, .. }
        | ProxyRequest::Room { queue, .. }
        | ProxyRequest::Credit { queue, .. }
        | ProxyRequest::HeldUp { queue, .. }
        | ProxyRequest::PutBack { queue, .. }
        | ProxyRequest::Get { queue, .. }
        | ProxyRequest::Purge { queue, .. }
        | ProxyRequest::Apply { queue, .. }
        | ProxyRequest::Counts { queue, .. }
        | ProxyRequest::StoodDown { queue, .. } => *queue,
    }
}
