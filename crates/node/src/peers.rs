//! The other nodes, as this one knows them: what is to be sent to them, what they have sent, and who leads a queue.
//!
//! A node that is alone has no membership; nothing in here costs it more than a look at that.

use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Waker;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::{
    ClusterCommand, ClusterReply, FeatureLevel, Metadata, MetadataChanges, MetadataError,
};
use leveret_cluster::wire::Frame;
use leveret_engine::command::Change;
use leveret_engine::{QueueId, Timestamp, Topology};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::effects::Turn;
use crate::links::{Links, Sender};
use crate::node::Node;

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
    pub(crate) links: Links,
}

impl Peers {
    pub(crate) fn new(membership: Option<Membership>, metadata: Metadata) -> Self {
        // A standalone broker whose data directory came from a cluster has that cluster's level in its metadata.
        let level = membership.map_or(FeatureLevel::V0, |_| metadata.feature_level());
        let feature_level = AtomicU8::new(level.0);
        Self { membership, metadata: RwLock::new(metadata), feature_level, links: Links::default() }
    }

    fn note_feature_level(&self, metadata: &Metadata) {
        if self.membership.is_some() {
            let level = metadata.feature_level();
            let before = self.feature_level.swap(level.0, Ordering::AcqRel);
            assert!(before <= level.0, "the feature level fell from {before} to {level}");
        }
    }

    /// Who this node is in its cluster; none if it is alone.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.membership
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
}

impl Node {
    /// Who this node is in its cluster; none if it is alone.
    pub fn membership(&self) -> Option<Membership> {
        self.peers.membership()
    }

    /// The cluster feature level that this node has applied; always `V0` on a standalone broker. It takes no lock.
    ///
    /// The level can rise while the node runs, and other nodes may learn of it earlier or later. It therefore limits what a
    /// node writes and sends, never what it accepts.
    #[inline]
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.peers.feature_level.load(Ordering::Acquire))
    }

    /// Shows nodes and copies as they were agreed on.
    pub fn with_metadata<R>(&self, look: impl FnOnce(&Metadata) -> R) -> R {
        look(&self.peers.metadata())
    }

    /// What is to be sent to other nodes, in order per node; `waker` is woken when there is more.
    pub fn take_frames(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        self.take_frames_for(waker, &|_| true)
    }

    /// Like [`Node::take_frames`], but frames for a node whose connection has no room stay here,
    /// which makes their senders wait. [`Node::resume_senders`] is to be called afterwards.
    pub fn take_frames_for(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Frame)> {
        self.peers.links.take(waker, has_room)
    }

    /// Lets the senders go on that were waiting for room on a link, until it is full again.
    pub fn resume_senders(&self, now: Timestamp) {
        while let Some(sender) = self.peers.links.next_sender() {
            let mut turn = Turn::new(now);
            match sender {
                Sender::Publishes(queue) => self.resume_publishes(queue, &mut turn),
                Sender::Deliveries(consumer) => self.serve_consumer(consumer, &mut turn),
            }
            self.finish(&mut turn);
        }
    }

    /// A frame from a node that has proved who it is, in the order in which it was sent. Frames that are not for a node but
    /// for its agreement and its transport do not come here.
    pub fn receive_frame(&self, from: NodeId, frame: Frame, now: Timestamp) {
        match frame {
            Frame::Copies(messages) => self.receive_messages(from, messages, now),
            Frame::Alter(alteration) => {
                // The leader of the queue sees in the record whether it was done.
                self.propose_cluster_command(
                    ClusterCommand::Alter(alteration),
                    now,
                    Box::new(|_| {}),
                );
            }
            Frame::Ask(epoch, ask) => self.handle_request(from, epoch, ask, now),
            Frame::Tell(tell) => self.handle_event(from, tell, now),
            Frame::Transient(told) => self.receive_legacy_commands(from, told, now),
            Frame::Routing(message) => self.routing_received(from, message, now),
            Frame::Notified(told) => self.receive_sent_events(&told),
            Frame::Alarm(reason) => self.receive_alarm(from, reason, now),
            Frame::Dedup(message) => self.dedup_message(from, message, now),
            Frame::Knows { upto } => self.receive_legacy_ack(from, upto),
            _ => {}
        }
    }

    /// A node is connected: frames reach it from now on.
    pub fn peer_up(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        self.peers.links.open(node);
        self.peer_reconnected(node, now);
        self.link_up(node, incarnation, now);
        self.send_sent_events(node);
        self.send_alarm_to(node, incarnation, now);
        self.dedup_peer_up(node, now);
    }

    /// The connection to a node has ended; frames that were sent may be lost.
    pub fn peer_down(&self, node: NodeId, now: Timestamp) {
        self.peers.links.close(node);
        self.link_down(node, now);
        self.dedup_peer_down(node, now);
    }

    /// The connection of a node to this one has ended.
    pub fn peer_silent(&self, node: NodeId, now: Timestamp) {
        self.receive_alarm(node, None, now);
        self.link_silent(node, now);
    }

    /// The nodes that frames reach now.
    pub(crate) fn connected_nodes(&self) -> Vec<NodeId> {
        self.peers.links.connected()
    }

    /// Sends a frame, if the node is connected. It may be lost all the same.
    pub(crate) fn send_frame(&self, to: NodeId, frame: Frame) {
        self.peers.links.send(to, frame);
    }

    /// Who leads a queue. Costs nothing on a node that is alone.
    #[inline]
    pub fn leader_of(&self, queue: QueueId) -> Leads {
        let Some(me) = self.peers.membership else { return Leads::Here };
        if queue.is_transient() {
            return self.home_of_transient(queue);
        }
        let metadata = self.peers.metadata();
        match metadata.queue(queue).and_then(|record| record.leader) {
            Some(leader) if leader.node != me.node => Leads::There(leader.node),
            Some(leader) if leader.incarnation == me.incarnation => Leads::Here,
            _ => Leads::Nobody,
        }
    }

    /// Records of queues have changed: whoever has a copy learns its record, whoever works with one led elsewhere finds
    /// its leader.
    pub(crate) fn apply_assignments(&self, changes: &MetadataChanges, now: Timestamp) {
        if self.peers.membership.is_none() || changes.touched.is_empty() {
            return;
        }
        self.before_leader_change(changes, now);
        self.follow_changes(changes, now);
        self.after_leader_change(changes, now);
    }
}

#[cfg(test)]
mod tests;
