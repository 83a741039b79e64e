//! The cluster as this node sees it: membership, Raft metadata, queue leaders and connections to
//! peers.
//!
//! On a standalone node each query costs only a check that there is no membership.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use leveret_cluster::ids::{Epoch, Incarnation, NodeId};
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::{
    ClusterCommand, ClusterReply, FeatureLevel, Metadata, MetadataChanges, MetadataError,
};
use leveret_cluster::replication::Backlog;
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest};
use leveret_cluster::wire::routing::{Body, Routing};
use leveret_cluster::wire::transfer::{Transfer, TransferBody};
use leveret_cluster::wire::{Fragment, Frame, PeerFrame, Reassembly};
use leveret_engine::command::Change;
use leveret_engine::{Command, QueueFormat, QueueId, QueueMeta, Timestamp, Topology};
use leveret_frontend::environment::{AppliedLevel, queue_format_at};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockUpgradableReadGuard};

use super::ids::{is_created_by, node_of_id};
use super::send_queues::SendQueues;

/// For how long a node has received no frame at all when it takes itself for the cut-off one, in
/// milliseconds. Every live peer sends one at each lease renewal. The end allows for a pause.
const ISOLATED_MS: std::ops::Range<u64> = 1_500..20_000;

/// The identity of a node's process within its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The node's id.
    pub node: NodeId,
    /// The incarnation that this process registered with.
    pub incarnation: Incarnation,
}

/// The location of a queue's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leads {
    /// This node is the leader.
    Here,
    /// Another node is the leader.
    There(NodeId),
    /// The queue currently has no leader.
    Nobody,
}

/// A queue's leader together with its epoch. [`Peers::route`] reads both at once from the Raft
/// metadata, which alone decides who leads. The epoch of a queue without an assignment is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Here(Epoch),
    There(NodeId, Epoch),
    /// The queue has had no leader since this epoch.
    Nowhere(Epoch),
}

impl Route {
    #[inline]
    pub(crate) fn leads(self) -> Leads {
        match self {
            Self::Here(_) => Leads::Here,
            Self::There(node, _) => Leads::There(node),
            Self::Nowhere(_) => Leads::Nobody,
        }
    }
}

/// How well a queue can be used from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Full,
    /// The leader is reachable, but lacks the majority that it needs to confirm and deliver.
    NoMajority,
    /// There is no leader, or no connection to it.
    Unreachable,
}

/// This node's view of the cluster.
pub(crate) struct Peers {
    membership: Option<Membership>,
    /// The cluster metadata from Raft. Writers hold the topology's lock; readers need not.
    metadata: RwLock<Metadata>,
    /// The feature level of `metadata`, readable without its lock.
    feature_level: AtomicU8,
    /// The copy that connections read. It rises last.
    client_level: Arc<AppliedLevel>,
    send_queues: SendQueues,
    /// The peers that this node's frames reach.
    outbound: RwLock<BTreeSet<NodeId>>,
    /// The peers whose frames arrive here.
    inbound: RwLock<BTreeSet<NodeId>>,
    /// The large frame that is arriving from each peer.
    fragments: Mutex<BTreeMap<NodeId, Reassembly>>,
    /// When the last frame from any peer arrived, in milliseconds.
    heard_at: AtomicU64,
    /// The recent delays in the work of each peer.
    backlogs: Mutex<BTreeMap<NodeId, Backlog>>,
}

impl Peers {
    pub(crate) fn new(membership: Option<Membership>, metadata: Metadata) -> Self {
        let feature_level = AtomicU8::new(metadata.feature_level().0);
        let send_queues = SendQueues::default();
        send_queues.set_feature_level(metadata.feature_level());
        let client_level = Arc::<AppliedLevel>::default();
        client_level.set(metadata.feature_level().0);
        Self {
            membership,
            metadata: RwLock::new(metadata),
            feature_level,
            client_level,
            send_queues,
            outbound: RwLock::default(),
            inbound: RwLock::default(),
            fragments: Mutex::default(),
            heard_at: AtomicU64::new(0),
            backlogs: Mutex::default(),
        }
    }

    fn note_feature_level(&self, metadata: &Metadata) {
        let level = metadata.feature_level();
        let before = self.feature_level.swap(level.0, Ordering::AcqRel);
        assert!(before <= level.0, "the feature level fell from {before} to {level}");
        self.send_queues.set_feature_level(level);
        self.client_level.set(level.0);
    }

    pub(super) fn client_level(&self) -> Arc<AppliedLevel> {
        Arc::clone(&self.client_level)
    }

    /// Locks the cluster metadata for reading.
    pub(crate) fn metadata(&self) -> RwLockReadGuard<'_, Metadata> {
        self.metadata.read()
    }

    /// Like [`Self::metadata`], but does not queue behind a change that waits for another reader.
    /// Heartbeats depend on it, and that reader may be visiting every queue.
    pub(crate) fn metadata_for_heartbeats(&self) -> RwLockReadGuard<'_, Metadata> {
        self.metadata.read_recursive()
    }

    /// Changes the metadata. A change of many assignments works on a copy, so that readers such as
    /// the heartbeat task do not wait for it. The copy is cheap: it shares the assignments.
    fn update<R>(&self, is_large: bool, change: impl FnOnce(&mut Metadata) -> R) -> R {
        let current = self.metadata.upgradable_read();
        let (metadata, result, _replaced) = if is_large {
            let mut next = Metadata::clone(&current);
            let result = change(&mut next);
            let mut metadata = RwLockUpgradableReadGuard::upgrade(current);
            let replaced = std::mem::replace(&mut *metadata, next);
            (metadata, result, Some(replaced))
        } else {
            let mut metadata = RwLockUpgradableReadGuard::upgrade(current);
            let result = change(&mut metadata);
            (metadata, result, None)
        };
        self.note_feature_level(&metadata);
        // Unlock before the replaced assignments are freed.
        drop(metadata);
        result
    }

    /// Updates the cluster metadata after a topology command. The caller holds the topology's lock.
    pub(crate) fn follow(
        &self,
        (command, changed): (Option<&Command>, &[Change]),
        topology: &Topology,
        from: NodeId,
    ) -> MetadataChanges {
        let mut changes = MetadataChanges::default();
        self.update(changed.len() > Limits::get().queues_per_step, |metadata| {
            metadata.apply_topology_changes(changed, from, &mut changes);
            if let Some(command) = command {
                metadata.place_mirrored(command, topology, from, &mut changes);
            }
        });
        changes
    }

    /// Replaces the cluster metadata, and reports every old and new assignment as changed.
    pub(crate) fn replace(&self, by: &Metadata) -> MetadataChanges {
        let mut touched = Vec::new();
        self.update(true, |metadata| {
            touched.extend(metadata.queues().chain(by.queues()).map(|(queue, _)| queue));
            metadata.clone_from(by);
        });
        touched.sort_unstable();
        touched.dedup();
        MetadataChanges { touched, ..MetadataChanges::default() }
    }

    /// Applies a cluster command. The caller holds the topology's lock.
    pub(crate) fn decide(
        &self,
        command: &ClusterCommand,
        topology: &Topology,
    ) -> (Result<ClusterReply, MetadataError>, MetadataChanges) {
        use ClusterCommand as C;
        let mut changes = MetadataChanges::default();
        let is_large = !matches!(
            command,
            C::Alter(_)
                | C::Transfer { .. }
                | C::SetSync { .. }
                | C::AddReplica { .. }
                | C::DropReplica { .. }
                | C::PromoteStale { .. }
                | C::Damaged { .. }
                | C::NoteLog { .. }
                | C::NoteDurable { .. }
        );
        let reply =
            self.update(is_large, |it| it.apply_with_topology(command, topology, &mut changes));
        (reply, changes)
    }

    /// Applies a report on the disk space for a replica.
    pub(crate) fn apply_room_report(
        &self,
        report: &leveret_cluster::metadata::RoomReport,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        self.update(false, |metadata| metadata.apply_room_report(report, changes))
    }

    /// Returns the feature level that this node has applied, without locking. A standalone broker
    /// has one too.
    ///
    /// The level can rise while the node runs, and other nodes may learn of it earlier or later. It
    /// therefore limits what a node writes and sends, never what it accepts.
    #[inline]
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level.load(Ordering::Acquire))
    }

    /// Returns whether this node is a member of a cluster at `level` or above.
    #[inline]
    pub(crate) fn is_cluster_at(&self, level: FeatureLevel) -> bool {
        self.membership.is_some() && self.feature_level() >= level
    }

    /// Runs `read` on the cluster metadata.
    pub(crate) fn with_metadata<R>(&self, read: impl FnOnce(&Metadata) -> R) -> R {
        read(&self.metadata())
    }

    /// Returns the peers with an open outgoing connection.
    pub(crate) fn connected_nodes(&self) -> Vec<NodeId> {
        self.send_queues.connected()
    }

    /// Sends a frame if the peer is connected. Delivery is not guaranteed.
    pub(crate) fn send_frame(&self, to: NodeId, frame: impl Into<PeerFrame>) {
        self.send_queues.send(to, frame.into());
    }

    /// Returns the location of a queue's leader. Takes no lock on a standalone node.
    #[inline]
    pub(crate) fn leader_of(&self, queue: QueueId) -> Leads {
        self.route(queue).leads()
    }

    /// Returns a queue's leader and epoch. Takes no lock on a standalone node.
    #[inline]
    pub(crate) fn route(&self, queue: QueueId) -> Route {
        let none = Epoch::default();
        let Some(me) = self.membership else { return Route::Here(none) };
        let found = self.metadata().queue(queue).map(|it| (it.leader, it.epoch));
        if found.is_none() && queue.is_transient() {
            return match self.home_of_transient(queue) {
                Leads::Here => Route::Here(none),
                Leads::There(node) => Route::There(node, none),
                Leads::Nobody => Route::Nowhere(none),
            };
        }
        match found.unwrap_or((None, none)) {
            (Some(leader), epoch) if leader.node != me.node => Route::There(leader.node, epoch),
            (Some(leader), epoch) if leader.incarnation == me.incarnation => Route::Here(epoch),
            (_, epoch) => Route::Nowhere(epoch),
        }
    }

    /// Returns false for a quorum queue or stream that has too few live in-sync replicas to confirm
    /// or deliver. Takes no lock on a standalone node.
    #[inline]
    pub(crate) fn has_majority(&self, queue: QueueId) -> bool {
        self.membership.is_none()
            || self.with_metadata(|metadata| {
                metadata.queue(queue).filter(|it| it.min_in_sync > 1).is_none_or(|it| {
                    let live = it.in_sync().filter(|node| metadata.is_live(*node));
                    live.count() >= it.min_in_sync as usize
                })
            })
    }

    /// Returns how well a queue can be used from this node.
    pub(crate) fn service(&self, queue: QueueId) -> Service {
        match self.leader_of(queue) {
            Leads::Nobody => Service::Unreachable,
            Leads::There(node) if !self.is_reachable(node) => Service::Unreachable,
            _ if !self.has_majority(queue) => Service::NoMajority,
            _ => Service::Full,
        }
    }

    /// Returns whether a connection or consumer id belongs to another node.
    pub(crate) fn is_foreign(&self, id: u64) -> bool {
        let home = node_of_id(id);
        home.0 != 0 && self.membership().is_none_or(|me| me.node != home)
    }

    /// Returns the name of the node with the queue's first replica.
    pub(crate) fn home_node(&self, queue: QueueId) -> Arc<str> {
        let metadata = self.metadata();
        let first = metadata.queue(queue).and_then(|assignment| assignment.replicas.first());
        let home = first.and_then(|replica| metadata.node(replica.node));
        home.map_or_else(|| Arc::from("unknown"), |node| Arc::clone(&node.name))
    }

    /// Returns the names of the nodes with a replica of a queue, the leader's first.
    pub(crate) fn nodes_of(&self, queue: QueueId) -> Vec<Arc<str>> {
        let leader = match self.leader_of(queue) {
            Leads::Here => self.membership().map(|me| me.node),
            Leads::There(node) => Some(node),
            Leads::Nobody => None,
        };
        let metadata = self.metadata();
        let replicas = metadata.queue(queue).into_iter().flat_map(|it| &it.replicas);
        let others = replicas.map(|replica| replica.node).filter(|node| Some(*node) != leader);
        let nodes = leader.into_iter().chain(others).filter_map(|node| metadata.node(node));
        nodes.map(|node| Arc::clone(&node.name)).collect()
    }

    /// Returns whether this node leads a queue.
    #[inline]
    pub(crate) fn leads(&self, queue: QueueId) -> bool {
        self.membership().is_none() || self.leader_of(queue) == Leads::Here
    }

    /// Returns this node's id, which is 0 on a standalone broker.
    pub(crate) fn me(&self) -> NodeId {
        self.membership.map(|me| me.node).unwrap_or_default()
    }

    pub(crate) fn send_request(&self, leader: NodeId, message: ProxyRequest) {
        self.send_frame(leader, Frame::Ask(self.epoch_of(queue_of(&message)), message));
    }

    pub(crate) fn send_event(&self, node: NodeId, event: ProxyEvent) {
        self.send_frame(node, Frame::Tell(event));
    }

    /// Returns whether all nodes understand [`ProxyRequest::Resume`], [`ProxyRequest::Roster`] and
    /// [`ProxyEvent::RollCall`].
    pub(crate) fn uses_rosters(&self) -> bool {
        self.is_cluster_at(FeatureLevel::V1)
    }

    /// Returns whether all nodes understand [`ProxyRequest::Annotate`], [`ProxyRequest::Rest`] and
    /// stored reasons. That includes a standalone node.
    pub(crate) fn uses_annotations(&self) -> bool {
        self.membership.is_none() || self.feature_level() >= FeatureLevel::V1
    }

    /// Returns the newest format that queues may write and send.
    #[inline]
    pub(crate) fn queue_format(&self) -> QueueFormat {
        queue_format_at(self.feature_level().0)
    }

    /// Returns whether a message that moves to another queue gets a send id. On a standalone
    /// broker, a later message may get the position of a transient one.
    pub(crate) fn identifies_move(&self, is_persistent: bool) -> bool {
        self.feature_level() >= FeatureLevel::V4 && (is_persistent || self.membership.is_some())
    }

    /// Returns the epoch in which this node leads a queue, or 0.
    pub(crate) fn own_epoch(&self, queue: QueueId) -> Epoch {
        match self.route(queue) {
            Route::Here(epoch) => epoch,
            Route::There(..) | Route::Nowhere(_) => Epoch::default(),
        }
    }

    /// Returns a queue's epoch in the cluster metadata; 0 for a transient queue.
    pub(crate) fn epoch_of(&self, queue: QueueId) -> Epoch {
        self.metadata().queue(queue).map(|assignment| assignment.epoch).unwrap_or_default()
    }

    pub(crate) fn send_routing(&self, to: NodeId, body: Body) {
        let Some(me) = self.membership() else { return };
        let body = body.for_level(self.feature_level());
        let message = Routing { from: me.node, incarnation: me.incarnation, to, body };
        self.send_or_relay(to, Frame::Routing(message).into());
    }

    /// Sends a message that needs feature level 2.
    pub(crate) fn send_transfer(&self, to: NodeId, body: TransferBody) {
        let Some(me) = self.membership() else { return };
        let message = Transfer { from: me.node, incarnation: me.incarnation, to, body };
        self.send_or_relay(to, message.into());
    }

    /// Sends a frame to a node, or through all other peers if it has no connection.
    fn send_or_relay(&self, to: NodeId, frame: PeerFrame) {
        if self.reaches(to) {
            return self.send_frame(to, frame);
        }
        for via in self.connected_nodes() {
            self.send_frame(via, frame.clone());
        }
    }

    /// Returns the node that hosts a transient queue.
    pub(crate) fn home_of_transient(&self, queue: QueueId) -> Leads {
        let Some(me) = self.membership() else { return Leads::Here };
        if is_created_by(queue, me.incarnation) {
            return Leads::Here;
        }
        let metadata = self.metadata();
        let home = metadata.nodes().find(|(_, node)| is_created_by(queue, node.incarnation));
        home.map_or(Leads::Nobody, |(node, _)| Leads::There(node))
    }

    /// Returns whether a queue is transient and its node is fenced, restarted or forgotten.
    pub(crate) fn has_lost_home(&self, queue: &QueueMeta) -> bool {
        queue.id.is_transient()
            && match self.home_of_transient(queue.id) {
                Leads::Here => false,
                Leads::There(node) => !self.metadata().is_live(node),
                Leads::Nobody => true,
            }
    }

    /// Returns whether this node's frames reach `node`.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.outbound.read().contains(&node)
    }

    /// Returns whether frames flow in both directions, as requests require. Each node dials the
    /// other independently, so a peer connection can be one-way for a while.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.reaches(node) && self.inbound.read().contains(&node)
    }

    /// Returns this node's identity in its cluster, or `None` on a standalone node.
    pub(crate) fn membership(&self) -> Option<Membership> {
        self.membership
    }

    /// Adds a fragment from a peer, and returns the frame that it completes.
    pub(crate) fn reassemble(&self, from: NodeId, fragment: &Fragment) -> Option<Frame> {
        // Each fragment has passed its checksum, so a failure is a bug in the peer.
        self.fragments.lock().entry(from).or_default().add(fragment).unwrap_or_else(|error| {
            tracing::error!(node = %from, %error, "the fragments from a peer do not make a frame");
            None
        })
    }

    /// Returns the outgoing frame queues.
    pub(crate) fn send_queues(&self) -> &SendQueues {
        &self.send_queues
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
        self.fragments.lock().remove(&node);
    }

    /// Records that a frame has arrived.
    pub(crate) fn note_heard(&self, now: Timestamp) {
        self.heard_at.store(now.0, Ordering::Relaxed);
    }

    /// Records the delays that have been `seen` in the work of a peer.
    pub(crate) fn note_backlog(&self, node: NodeId, seen: &Backlog) {
        if *seen != Backlog::default() {
            self.backlogs.lock().entry(node).or_default().merge(seen);
        }
    }

    /// Returns the recent delays in the work of a peer.
    pub(crate) fn backlog_of(&self, node: NodeId) -> Backlog {
        self.backlogs.lock().get(&node).copied().unwrap_or_default()
    }

    /// Returns whether all peers have fallen silent recently, so that this node is likely to be
    /// paused or fenced.
    pub(crate) fn seems_isolated(&self, now: Timestamp) -> bool {
        let silent_ms = now.since(Timestamp(self.heard_at.load(Ordering::Relaxed)));
        self.is_cluster_at(FeatureLevel::V1) && ISOLATED_MS.contains(&silent_ms)
    }

    /// Returns the peers for which [`Self::reaches`] holds.
    pub(crate) fn reached_nodes(&self) -> Vec<NodeId> {
        self.outbound.read().iter().copied().collect()
    }

    /// Returns the peers for which [`Self::is_reachable`] holds.
    pub(crate) fn reachable_nodes(&self) -> Vec<NodeId> {
        let inbound = self.inbound.read();
        inbound.intersection(&self.outbound.read()).copied().collect()
    }
}

/// Returns the queue that a request is for.
pub(crate) fn queue_of(message: &ProxyRequest) -> QueueId {
    match message {
        ProxyRequest::Publish { queue, .. }
        | ProxyRequest::EndSession { queue, .. }
        | ProxyRequest::Settle { queue, .. }
        | ProxyRequest::Consume { queue, .. }
        | ProxyRequest::Resume { queue, .. }
        | ProxyRequest::DeleteIf { queue, .. }
        | ProxyRequest::PassiveCounts { queue, .. }
        | ProxyRequest::Annotate { queue, .. }
        | ProxyRequest::Rest { queue, .. }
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
