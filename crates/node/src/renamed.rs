//! Deprecated aliases for the names that release 0.1.0 had.

mod registry;

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::wire::{Frame, PeerFrame};
use leveret_cluster::{ClusterCallback, ProposalCallback, ProposalResult};
use leveret_engine::event::cluster::ClusterEvent;
use leveret_engine::record::sections::Sections;
use leveret_engine::{Command, QueueId, QueueMeta, Seq, Timestamp, TopologyCommand};
use leveret_frontend::contract::Protocol;
use leveret_frontend::{ConnectionConfig, Put};
use leveret_store::MessageStore;

use crate::{
    BlockingRunner, ChunkLoad, ClientSession, ClusterEventBatch, Node, Peeked, PendingClusterEvent,
    QuarantinedReplica, RecoveryError, ReplicaError, SealedGroup, admin_message,
};

#[cfg(feature = "amqp")]
#[expect(deprecated, reason = "the alias keeps its released path")]
pub use self::amqp::Session;
pub use crate::ReplicaError as CopiesError;

/// The entry points that are tied to AMQP 0-9-1.
#[cfg(feature = "amqp")]
mod amqp {
    use std::sync::Arc;

    use leveret_engine::{Timestamp, User};
    use leveret_frontend::Peer;
    use leveret_protocol::Connection;

    use crate::{ClientSession, Endpoints, Node};

    /// An AMQP 0-9-1 [`ClientSession`].
    #[deprecated(note = "use `ClientSession<leveret_protocol::Connection>`")]
    pub type Session = ClientSession<Connection>;

    impl Node {
        /// [`Node::open_session`] for AMQP 0-9-1.
        #[deprecated(note = "renamed to `open_session`")]
        pub fn connect(
            self: &Arc<Self>,
            peer: Peer,
            endpoints: Endpoints,
            now: Timestamp,
        ) -> ClientSession<Connection> {
            self.open_session(peer, endpoints, now)
        }

        /// [`Node::open_internal_session`] for AMQP 0-9-1.
        #[deprecated(note = "renamed to `open_internal_session`")]
        pub fn connect_inside(
            self: &Arc<Self>,
            user: &Arc<User>,
            now: Timestamp,
        ) -> ClientSession<Connection> {
            self.open_internal_session(user, now)
        }
    }
}

/// The old name of [`ChunkLoad`].
#[deprecated(note = "renamed to `ChunkLoad`")]
pub type Load = ChunkLoad;

/// The old name of [`QuarantinedReplica`].
#[deprecated(note = "renamed to `QuarantinedReplica`")]
pub type OldCopy<'a> = QuarantinedReplica<'a>;

/// The old name of [`SealedGroup`].
#[deprecated(note = "renamed to `SealedGroup`")]
pub type Sealed = SealedGroup;

/// The old name of [`BlockingRunner`].
#[deprecated(note = "renamed to `BlockingRunner`")]
pub type SlowWork = BlockingRunner;

/// The old name of [`ClusterEventBatch`].
#[deprecated(note = "renamed to `ClusterEventBatch`")]
pub type Taken = ClusterEventBatch;

/// The old name of [`PendingClusterEvent`].
#[deprecated(note = "renamed to `PendingClusterEvent`")]
pub type Untold = PendingClusterEvent;

impl Node {
    /// Sets the configuration of the connections that are opened from now on.
    pub fn set_connection_config(&self, config: ConnectionConfig) {
        self.environment().set_settings(config.into());
    }

    /// The old name of [`Node::propose_cluster_command`].
    #[deprecated(note = "renamed to `propose_cluster_command`")]
    pub fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback) {
        self.propose_cluster_command(command, now, done);
    }

    /// The old name of [`Node::split_checkpoints`].
    #[deprecated(note = "renamed to `split_checkpoints`")]
    pub fn divide(&self, group: &mut SealedGroup) -> Option<SealedGroup> {
        self.split_checkpoints(group)
    }

    /// The old name of [`Node::expect_event_sender`].
    #[deprecated(note = "renamed to `expect_event_sender`")]
    pub fn expect_sender(&self) {
        self.expect_event_sender();
    }

    /// The old name of [`Node::checkpoints_synced`].
    #[deprecated(note = "renamed to `checkpoints_synced`")]
    pub fn filed(&self) {
        self.checkpoints_synced();
    }

    /// The old name of [`Node::reset_login_counts`].
    #[deprecated(note = "renamed to `reset_login_counts`")]
    pub fn forget_login_counts(&self) {
        self.reset_login_counts();
    }

    /// Takes the frames to send, in order per peer. `waker` is woken when there are more.
    pub fn take_frames(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        self.take_frames_for(waker, &|_| true)
    }

    /// Like [`Node::take_frames`], but leaves the frames of peers whose connection has no room,
    /// which applies backpressure to their senders. Call [`Node::resume_senders`] afterwards.
    pub fn take_frames_for(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Frame)> {
        // The caller's transport may not adapt the frames to an older peer.
        let version = self.feature_level().protocol_version();
        let mut frames = self.take_peer_frames(waker, has_room);
        for (_, frame) in &mut frames {
            frame.downgrade_to(version);
        }
        frames.into_iter().map(|(to, frame)| (to, frame.into_released())).collect()
    }

    /// Handles a frame from an authenticated peer, in the order of sending. Frames for Raft and for
    /// the transport do not come here.
    pub fn receive_frame(&self, from: NodeId, frame: Frame, now: Timestamp) {
        self.receive_peer_frame(from, PeerFrame::from_released(frame), now);
    }

    /// The old name of [`Node::receive_frame`].
    #[deprecated(note = "renamed to `receive_frame`")]
    pub fn frame(&self, from: NodeId, frame: Frame, now: Timestamp) {
        self.receive_frame(from, frame, now);
    }

    /// The old name of [`Node::is_synced_with_peers`].
    #[deprecated(note = "renamed to `is_synced_with_peers`")]
    pub fn has_met_others(&self) -> bool {
        self.is_synced_with_peers()
    }

    /// The old name of [`Node::is_event_pending`].
    #[deprecated(note = "renamed to `is_event_pending`")]
    pub fn is_untold(&self, event: &PendingClusterEvent) -> bool {
        self.is_event_pending(event)
    }

    /// The old name of [`Node::repair_replica`].
    #[deprecated(note = "renamed to `repair_replica`")]
    pub fn mend(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        self.repair_replica(load, now)
    }

    /// The old name of [`Node::cluster_event_counts`].
    #[deprecated(note = "renamed to `cluster_event_counts`")]
    pub fn notice_counts(&self) -> Vec<(ClusterEvent, u64)> {
        self.cluster_event_counts()
    }

    /// The old name of [`Node::mark_event_sent`].
    #[deprecated(note = "renamed to `mark_event_sent`")]
    pub fn notified(&self, event: &PendingClusterEvent) {
        self.mark_event_sent(event);
    }

    /// The old name of [`Node::serve_replicas`].
    #[deprecated(note = "renamed to `serve_replicas`")]
    pub fn serve_copies(
        &self,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), ReplicaError> {
        self.serve_replicas(store, now)
    }

    /// The old name of [`Node::set_blocking_runner`].
    #[deprecated(note = "renamed to `set_blocking_runner`")]
    pub fn set_slow_work(&self, runner: BlockingRunner) {
        self.set_blocking_runner(runner);
    }

    /// The old name of [`Node::take_cluster_events`].
    #[deprecated(note = "renamed to `take_cluster_events`")]
    pub fn take_notices(&self, waker: &Waker) -> ClusterEventBatch {
        self.take_cluster_events(waker)
    }
}

impl<P: Protocol> ClientSession<P> {
    /// Publishes a message directly to a queue, bypassing exchanges. It is for clients within the
    /// process.
    pub fn put(&mut self, channel: u16, put: &Put<'_>, now: Timestamp) {
        self.put_with(channel, put, Sections::NONE, now);
    }
}

impl SealedGroup {
    /// The old name of [`SealedGroup::quarantined_replicas`].
    #[deprecated(note = "renamed to `quarantined_replicas`")]
    pub fn old_copies<'a>(
        &self,
        store: &'a dyn MessageStore,
    ) -> Result<Vec<QuarantinedReplica<'a>>, RecoveryError> {
        self.quarantined_replicas(store)
    }
}

/// The entry points that take a released [`Command`].
impl Node {
    /// Proposes a topology change. Returns the outcome if known at once, or calls `done` later.
    pub fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_command(TopologyCommand::from_legacy(command), now, done)
    }

    /// Like [`Node::propose`], but reports a transient change only once every node that serves
    /// clients has acknowledged it. `done` is called exactly once, possibly before this returns.
    pub fn propose_acked(&self, command: Command, now: Timestamp, done: ProposalCallback) {
        self.propose_and_ack(TopologyCommand::from_legacy(command), None, now, done);
    }
}

/// The released ways to report a chunk read. They cannot tell a read error from corruption.
impl Node {
    /// Passes a chunk to its queue; `bytes` is `None` if it is corrupt or missing. Returns `false`
    /// if the queue has no other replica, and messages that it still had are lost.
    pub fn loaded(&self, load: ChunkLoad, bytes: Option<&Bytes>, now: Timestamp) -> bool {
        self.chunk_loader().loaded(&load, bytes, now)
    }

    /// Returns the queue that a chunk is read for, unless it has been deleted.
    pub fn queue_of_load(&self, load: &ChunkLoad) -> Option<Arc<QueueMeta>> {
        self.chunk_loader().queue_of(load)
    }

    /// Reports a chunk with a wrong checksum, so that its messages are fetched from other replicas.
    /// Returns the load if there are none: its messages are lost, which the caller reports to
    /// [`Node::loaded`].
    pub fn repair_replica(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        self.chunk_loader().repair_from_peers(load, now)
    }
}

/// The released peek, which copies the bodies.
impl Node {
    /// Returns ready messages of a queue that this node leads, starting at `from`, without taking
    /// them. `limits` is the maximum number of messages and of body bytes per message.
    #[must_use]
    pub fn peek(
        &self,
        queue: QueueId,
        from: Option<Seq>,
        limits: (u32, usize),
        now: Timestamp,
    ) -> Peeked {
        let (n, keep_bytes) = limits;
        let page = self.peek_page(queue, from, n, now);
        let messages = page.messages.iter().map(|it| admin_message(it, keep_bytes)).collect();
        Peeked { messages, ready: page.ready, next: page.next }
    }
}
