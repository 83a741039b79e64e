//! The names and paths of release 0.1.0 that have changed since. Do not use them in new code.
//!
//! Structs, type aliases, constants and methods get a deprecated alias. Enums, traits, tuple
//! structs and moved items are re-exported, because a type alias cannot be glob-imported or called.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use leveret_model::view::RaftView;
use leveret_model::{Change, OpIndex, Timestamp, Topology};

use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::liveness::Lease;
use crate::metadata::{
    ClusterCommand, ClusterReply, Metadata, MetadataChanges, MetadataError, QueueAssignment,
};
use crate::replication::stored::{LogWrite, ReplicaIdentity, ReplicaRecovery};
use crate::replication::{
    Effects, NextPart, NotLeader, OpLog, ProducerState, PublishSet, RecoveredReplica, Replica,
    SnapshotRead, WriteTicket,
};
use crate::transport::{CallError, CallHandler, Stream, StreamHandler, Transport};
use crate::wire::AuthProof;
use crate::{RaftConsensus, RaftStatus};

/// Re-exported from the crate root.
pub(crate) mod root {
    pub use crate::consensus::{
        ApplyResult as Answer, ClusterCommandError as NotDecided, MetadataEntry as Agreed,
    };

    /// Deprecated alias.
    #[deprecated(note = "renamed to `RaftState`")]
    pub type AgreedState = crate::consensus::RaftState;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ClusterResult`")]
    pub type Decided = crate::consensus::ClusterResult;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ClusterCallback`")]
    pub type DecidedDone = crate::consensus::ClusterCallback;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ProposalCallback`")]
    pub type Done = crate::consensus::ProposalCallback;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `JoinRequest`")]
    pub type Join = crate::consensus::JoinRequest;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `JoinResponse`")]
    pub type Joined = crate::consensus::JoinResponse;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `MemberConfig`")]
    pub type Member = crate::consensus::MemberConfig;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `OpenedRaft`")]
    pub type Opened = crate::consensus::OpenedRaft;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `RaftOptions`")]
    pub type Opening = crate::consensus::RaftOptions;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ProposalResult`")]
    pub type Proposed = crate::consensus::ProposalResult;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `TopologyOutcome`")]
    pub type Settled = crate::consensus::TopologyOutcome;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `RaftStatus`")]
    pub type Standing = crate::consensus::RaftStatus;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `StateSnapshot`")]
    pub type State = crate::consensus::StateSnapshot;
}

/// Re-exported from [`crate::transport`].
pub(crate) mod transport {
    pub use super::frames::{FrameHandler, FrameHandler as Frames};
    pub use crate::transport::{
        CallHandler as Calls, HandshakeError as GreetError, StreamHandler as Streams,
        TlsWrapper as Wrap, call_as_non_member as ask_stranger,
    };
}

/// The released interface of frame connections, which knows only [`Frame`](crate::wire::Frame).
pub(crate) mod frames {
    use std::sync::Arc;
    use std::task::Waker;

    use crate::ids::{Incarnation, NodeId};
    use crate::transport::{PeerFrameHandler, Transport};
    use crate::wire::{Frame, PAYLOAD_BYTES_MAX, PeerFrame, version_of};

    /// Supplies the outgoing frames and receives the incoming ones.
    pub trait FrameHandler: Send + Sync {
        /// Returns the frames to send, in order for each node. `waker` is woken when there are
        /// more.
        fn take(&self, waker: &Waker) -> Vec<(NodeId, Frame)>;

        /// Like [`FrameHandler::take`], but holds back the frames for nodes whose connections are
        /// full (backpressure). The transport calls it again when they have room. The default holds
        /// nothing back.
        fn take_for(
            &self,
            waker: &Waker,
            _has_room: &dyn Fn(NodeId) -> bool,
        ) -> Vec<(NodeId, Frame)> {
            self.take(waker)
        }

        /// Receives a frame. The frames of one node arrive in order.
        fn frame(&self, from: NodeId, frame: Frame);

        /// Reports that the inbound connection from a node has closed.
        fn silent(&self, node: NodeId);

        /// Reports that the outbound connection to a node is established.
        fn up(&self, node: NodeId, incarnation: Incarnation);

        /// Reports that the outbound connection to a node has closed. Frames sent since
        /// [`FrameHandler::up`] may be lost.
        fn down(&self, node: NodeId);
    }

    impl Transport {
        /// Starts to exchange frames, once this process has registered.
        pub fn start_frames(
            self: &Arc<Self>,
            incarnation: Incarnation,
            frames: Arc<dyn FrameHandler>,
        ) {
            self.start_peer_frames(incarnation, Arc::new(Adapter(frames)));
        }
    }

    impl PeerFrame {
        /// Converts the frame for a released function. One of a later level is encoded, and becomes
        /// opaque bytes.
        #[must_use]
        #[expect(clippy::expect_used, reason = "senders bound their frames")]
        pub fn into_released(self) -> Frame {
            if let Self::Basic(frame) = self {
                return frame;
            }
            let mut bytes = Vec::new();
            self.encode_as(self.min_version(), 0, &mut bytes)
                .expect("a frame within the size limit");
            Frame::Agreement(bytes.into())
        }

        /// Reverses [`Self::into_released`].
        #[must_use]
        pub fn from_released(frame: Frame) -> Self {
            let Frame::Agreement(bytes) = &frame else { return frame.into() };
            match Self::decode_as(version_of(bytes), bytes, PAYLOAD_BYTES_MAX) {
                Ok(Some((Self::Basic(_), ..)) | None) | Err(_) => frame.into(),
                Ok(Some((later, ..))) => later,
            }
        }
    }

    pub(crate) struct Adapter(pub(crate) Arc<dyn FrameHandler>);

    impl PeerFrameHandler for Adapter {
        fn take_for(
            &self,
            waker: &Waker,
            has_room: &dyn Fn(NodeId) -> bool,
        ) -> Vec<(NodeId, PeerFrame)> {
            let frames = self.0.take_for(waker, has_room).into_iter();
            frames.map(|(to, frame)| (to, PeerFrame::from_released(frame))).collect()
        }

        fn frame(&self, from: NodeId, frame: PeerFrame) {
            self.0.frame(from, frame.into_released());
        }

        fn silent(&self, node: NodeId) {
            self.0.silent(node);
        }

        fn up(&self, node: NodeId, incarnation: Incarnation) {
            self.0.up(node, incarnation);
        }

        fn down(&self, node: NodeId) {
            self.0.down(node);
        }
    }
}

/// Re-exported from [`crate::replication::stored`].
pub(crate) mod stored {
    pub use crate::replication::stored::{
        LogWrite as Kept, ReplicaDecodeError as Unreadable, SnapshotPayload as PartState,
        decode_writes as read_kept, encode_writes as write_kept,
    };

    /// Deprecated alias.
    #[deprecated(note = "renamed to `ReplicaRecovery`")]
    pub type FoundCopy = crate::replication::stored::ReplicaRecovery;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `CheckpointHead`")]
    pub type Head = crate::replication::stored::CheckpointHead;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ReplicaIdentity`")]
    pub type Life = crate::replication::stored::ReplicaIdentity;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `SnapshotChunk`")]
    pub type PartChunk = crate::replication::stored::SnapshotChunk;
}

/// Re-exported from [`crate::replication`].
pub(crate) mod replication {
    pub use crate::bugs::Bug;
    pub use crate::ids::{
        ConfigVersion as Cfg, DataDirId as StoreMark, Epoch, Incarnation, NodeId, Position,
        ReplicaId,
    };
    pub use crate::liveness::{
        Controller, FENCE_AFTER_MS, GONE_AFTER_MS, HEARTBEAT_MS, LEASE_MS, LEASE_OVER_MS, Lease,
        REPLACE_AFTER_MS,
    };
    pub use crate::metadata::{
        ClusterCommand, ClusterReply as Reply, HaMode, Handover, LeaderLocator as Locator,
        LeaderRef, Metadata, MetadataError as Refusal, MetadataEvent as Notice, NODES_MAX,
        NodeRole, NodeState, Placement, PromotionPolicy as Promote, REPLICAS_MAX, ReplicaRole,
        SyncMode, sync_batch_size,
    };
    pub use crate::replication::{
        FatalError as Fatal, NextPart as Follows, NotLeader as NotLeading,
        ReplicaEvent as Happened, ReplicaMessage as Message, WriteKind as WriteWhat,
        WriteTicket as Ticket,
    };

    /// Deprecated alias.
    #[deprecated(note = "renamed to `ProducerId`")]
    pub type SessionId = crate::ids::ProducerId;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `IsrChange`")]
    pub type Alteration = crate::metadata::IsrChange;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `MetadataChanges`")]
    pub type Changes = crate::metadata::MetadataChanges;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `TimedEvent`")]
    pub type Dated = crate::metadata::TimedEvent;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `NodeInfo`")]
    pub type NodeRecord = crate::metadata::NodeInfo;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `QueueAssignment`")]
    pub type QueueRecord = crate::metadata::QueueAssignment;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ReplicaAssignment`")]
    pub type ReplicaRecord = crate::metadata::ReplicaAssignment;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `Duplicates`")]
    pub type Admitted = crate::replication::Duplicates;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `SequenceGap`")]
    pub type Gap = crate::replication::SequenceGap;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `RetainedPositions`")]
    pub type Has = crate::replication::RetainedPositions;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `ProducerState`")]
    pub type Known = crate::replication::ProducerState;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `PublishSet`")]
    pub type Numbers = crate::replication::PublishSet;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `PublishRange`")]
    pub type Origin = crate::replication::PublishRange;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `SnapshotPart`")]
    pub type Part = crate::replication::SnapshotPart;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `SnapshotAck`")]
    pub type PartAck = crate::replication::SnapshotAck;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `RecoveredReplica`")]
    pub type Recovered = crate::replication::RecoveredReplica;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `StaleEpoch`")]
    pub type Stale = crate::replication::StaleEpoch;
    /// Deprecated alias.
    #[deprecated(note = "renamed to `SnapshotRead`")]
    pub type Supply = crate::replication::SnapshotRead;

    /// The former path of [`crate::wire`].
    pub mod wire {
        pub use crate::wire::*;
        pub use crate::wire::{
            AuthProof as Proof, HandshakeRefusal as Refused, OpaqueBytes as Run,
        };

        /// Deprecated alias.
        #[deprecated(note = "renamed to `HANDSHAKE_BYTES_MAX`")]
        pub const GREETING_BYTES_MAX: usize = HANDSHAKE_BYTES_MAX;

        /// The former path of [`crate::wire::proxy`].
        pub mod proxy {
            pub use crate::wire::proxy::*;
            pub use crate::wire::proxy::{
                ProxyEvent as Tell, ProxyRequest as Ask, ProxyResponse as Told, SettleAction as How,
            };

            /// Deprecated alias.
            #[deprecated(note = "renamed to `SettledRange`")]
            pub type Done = SettledRange;
            /// Deprecated alias.
            #[deprecated(note = "renamed to `DeliveryBatch`")]
            pub type Messages = DeliveryBatch;
            /// Deprecated alias.
            #[deprecated(note = "renamed to `RemoteConsumerSpec`")]
            pub type Subscriber = RemoteConsumerSpec;
            /// Deprecated alias.
            #[deprecated(note = "renamed to `TransientUpdate`")]
            pub type Transient = TransientUpdate;
        }
    }
}

impl RaftConsensus {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `status`")]
    #[inline]
    pub fn standing(&self) -> RaftStatus {
        self.status()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `stats`")]
    #[inline]
    pub fn figures(&self) -> RaftView {
        self.stats()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `transfer_leader`")]
    #[inline]
    pub fn transfer(&self, to: NodeId) {
        self.transfer_leader(to);
    }
}

impl Transport {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `set_last_log_index`")]
    #[inline]
    pub fn has_log_upto(&self, last: Arc<AtomicU64>) {
        self.set_last_log_index(last);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `set_call_handler`")]
    #[inline]
    pub fn answer_with(&self, handler: Arc<dyn CallHandler>) {
        self.set_call_handler(handler);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `set_stream_handler`")]
    #[inline]
    pub fn serve_with(&self, handler: Arc<dyn StreamHandler>) {
        self.set_stream_handler(handler);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `open_stream`")]
    #[inline]
    pub async fn open(&self, node: NodeId) -> Result<Stream, CallError> {
        self.open_stream(node).await
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `start_frames`")]
    #[inline]
    pub fn exchange(
        self: &Arc<Self>,
        incarnation: Incarnation,
        handler: Arc<dyn frames::FrameHandler>,
    ) {
        self.start_frames(incarnation, handler);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `add_peer`")]
    #[inline]
    pub fn reach(self: &Arc<Self>, node: NodeId, address: &str) {
        self.add_peer(node, address);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `remove_peers`")]
    #[inline]
    pub fn forget(&self, is_gone: impl Fn(NodeId) -> bool) {
        self.remove_peers(is_gone);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `shutdown`")]
    #[inline]
    pub fn end(&self) {
        self.shutdown();
    }
}

impl Metadata {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `apply_topology_changes`")]
    #[inline]
    pub fn follow(&mut self, of: &[Change], from: NodeId, changes: &mut MetadataChanges) {
        self.apply_topology_changes(of, from, changes);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `apply_with_topology`")]
    #[inline]
    pub fn decide(
        &mut self,
        command: &ClusterCommand,
        topology: &Topology,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        self.apply_with_topology(command, topology, changes)
    }
}

impl Lease {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `heartbeat_sent`")]
    #[inline]
    pub fn sent(&mut self, now: Timestamp) -> u64 {
        self.heartbeat_sent(now)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `heartbeat_acked`")]
    #[inline]
    pub fn answered(&mut self, number: u64) {
        self.heartbeat_acked(number);
    }
}

impl AuthProof {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `matches`")]
    #[inline]
    pub fn is(&self, expected: &Self) -> bool {
        self.matches(expected)
    }
}

impl OpLog {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `compact`")]
    #[inline]
    pub fn retire(&mut self, upto: OpIndex) {
        self.compact(upto);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `mark_durable`")]
    #[inline]
    pub fn written(&mut self, upto: WriteTicket) {
        self.mark_durable(upto);
    }
}

impl PublishSet {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `leading_run`")]
    #[inline]
    pub fn stretch(&self, range: Range<u64>) -> (u64, bool) {
        self.leading_run(range)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `flatten`")]
    #[inline]
    pub fn written(&self, producer: ProducerId) -> impl Iterator<Item = (ProducerId, u64)> {
        self.flatten(producer)
    }
}

impl ReplicaRecovery {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `starting_at`")]
    #[inline]
    pub fn beginning(identity: ReplicaIdentity, base: Position) -> Self {
        Self::starting_at(identity, base)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `replay`")]
    #[inline]
    pub fn take(&mut self, write: LogWrite) {
        self.replay(write);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `identity`")]
    #[inline]
    pub fn life(&self) -> ReplicaIdentity {
        self.identity()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `finish`")]
    #[inline]
    pub fn recovered(self) -> RecoveredReplica {
        self.finish()
    }
}

impl Replica {
    /// Deprecated alias.
    #[deprecated(note = "renamed to `with_tickets_after`")]
    #[inline]
    pub fn writing_after(self, ticket: WriteTicket) -> Self {
        self.with_tickets_after(ticket)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `leader_epoch`")]
    #[inline]
    pub fn leads(&self) -> Option<Epoch> {
        self.leader_epoch()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `deliver_from`")]
    #[inline]
    pub fn settled_at(&self) -> Timestamp {
        self.deliver_from()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `replica_id`")]
    #[inline]
    pub fn rid(&self) -> ReplicaId {
        self.replica_id()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `producer_positions`")]
    #[inline]
    pub fn sessions(&self) -> Vec<(ProducerId, u64)> {
        self.producer_positions()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `producer_state`")]
    #[inline]
    pub fn known_of(&self, producer: ProducerId) -> ProducerState {
        self.producer_state(producer)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `open_producers`")]
    #[inline]
    pub fn open_sessions(&self) -> impl Iterator<Item = ProducerId> + '_ {
        self.open_producers()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `end_producer`")]
    #[inline]
    pub fn end_session(
        &mut self,
        producer: ProducerId,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<OpIndex, NotLeader> {
        self.end_producer(producer, now, fx)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `apply_assignment`")]
    #[inline]
    pub fn learn(
        &mut self,
        assignment: &Arc<QueueAssignment>,
        registered: Incarnation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.apply_assignment(assignment, registered, now, fx);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `on_durable`")]
    #[inline]
    pub fn written(&mut self, upto: WriteTicket, now: Timestamp, fx: &mut Effects) {
        self.on_durable(upto, now, fx);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `compact`")]
    #[inline]
    pub fn retire(&mut self, upto: OpIndex, bytes_max: usize) -> OpIndex {
        self.compact(upto, bytes_max)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `is_epoch_visible`")]
    #[inline]
    pub fn is_followed(&self) -> bool {
        self.is_epoch_visible()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `is_sending_snapshot`")]
    #[inline]
    pub fn is_copying(&self) -> bool {
        self.is_sending_snapshot()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `is_receiving_snapshot`")]
    #[inline]
    pub fn is_receiving(&self) -> bool {
        self.is_receiving_snapshot()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `snapshot_bytes_in_flight`")]
    #[inline]
    pub fn copying_bytes(&self, node: NodeId) -> usize {
        self.snapshot_bytes_in_flight(node)
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `send_snapshot_part`")]
    #[inline]
    pub fn supply(
        &mut self,
        read: &SnapshotRead,
        state: Arc<[u8]>,
        next: NextPart,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.send_snapshot_part(read, state, next, now, fx);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `on_reconnect`")]
    #[inline]
    pub fn reconnected(&mut self, node: NodeId, now: Timestamp, fx: &mut Effects) {
        self.on_reconnect(node, now, fx);
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `assignment`")]
    #[inline]
    pub fn record(&self) -> Option<&Arc<QueueAssignment>> {
        self.assignment()
    }

    /// Deprecated alias.
    #[deprecated(note = "renamed to `config_version`")]
    #[inline]
    pub fn cfg(&self) -> Option<ConfigVersion> {
        self.config_version()
    }
}
