//! [`Node`]: builds the parts of a broker and delegates each entry point to its owner.

mod config;
mod delegate;
mod liveness;
mod resources;
mod timers;

use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, Metadata};
use leveret_cluster::wire::{Frame, PeerFrame};
use leveret_cluster::{
    ApplyResult, ClusterCallback, DurableState, EntryTimes, Interest, LogCommand, MetadataEntry,
    Offer, ProposalCallback, ProposalResult, SnapshotCommands, StateMachine, StateSnapshot,
    TopologyOutcome,
};
use leveret_engine::auth::{LoginCounts, LoginRequest, TokenValidator, User};
use leveret_engine::event::cluster::ClusterEvent;
use leveret_engine::view::{DeleteConditions, PeerAlarm};
use leveret_engine::{
    AuthError, BrokerError, Command, ConnectionId, QueueId, QueueMeta, Seq, Timestamp, Topology,
    TopologyCommand, TraceSampler,
};
use leveret_frontend::contract::Protocol;
use leveret_frontend::environment::Environment;
use leveret_frontend::memory::{MemoryBudget, MemoryLimits};
use leveret_frontend::{Counts, Peer};
use leveret_store::{Gcn, MessageStore, Slot, StoreError};

pub use self::config::NodeConfig;
use self::delegate::delegate;
pub use self::liveness::Liveness;
pub use self::resources::Resources;
use crate::alarms::Alarms;
use crate::auth::{Authenticator, BlockingRunner};
use crate::client::{ClientServices, ClientSession};
use crate::commit::{
    ChunkLoader, Delivered, GroupCommit, Recovered, RecoveryError, ReplicaError, SealedGroup,
};
use crate::dedup::{Deduplicator, KeyStore};
use crate::dispatch::Dispatcher;
use crate::events::{ClusterEventBatch, ClusterEvents, Events, PendingClusterEvent};
use crate::executor::QueueExecutor;
use crate::health::Health;
use crate::metadata::MetadataApplier;
use crate::proposals::{Deletions, MetadataProposer, PeerAcks};
use crate::proxy::{ConfirmRelay, LeaderProxy, OriginProxy, ProxyCoordinator, ProxyTable};
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::routing::{DeadLetterRouter, Router};
use crate::state::{
    ChunkLoad, DemandObserver, DemandWatch, Endpoints, Leads, Membership, NodeState, Peers,
    Removal, Sender, StateConfig, Turn,
};
use crate::stats::{Spans, Stats};
use crate::views::{NodeViews, PeekedPage, QueueAdmin, QueueBrowser, StreamAdmin};

/// One broker, without threads, sockets or a clock.
///
/// It is a facade: each method delegates to the part that owns the state in question.
pub struct Node {
    state: Arc<NodeState>,
    stats: Arc<Stats>,
    auth: Arc<Authenticator>,
    alarms: Arc<Alarms>,
    cluster_events: Arc<ClusterEvents>,
    health: Health,
    proposer: Arc<MetadataProposer>,
    deletions: Arc<Deletions>,
    acks: Arc<PeerAcks>,
    dedup: Arc<Deduplicator>,
    replicas: Arc<ReplicaManager>,
    leader: Arc<LeaderProxy>,
    origin: Arc<OriginProxy>,
    coordinator: Arc<ProxyCoordinator>,
    router: Arc<Router>,
    letters: Arc<DeadLetterRouter>,
    dispatcher: Arc<Dispatcher>,
    applier: Arc<MetadataApplier>,
    views: Arc<NodeViews>,
    admin: Arc<QueueAdmin>,
    commit: Arc<GroupCommit>,
    clients: Arc<ClientServices>,
    #[cfg(test)]
    internals: tests::Internals,
}

/// Construction and timers.
impl Node {
    /// Builds the parts in their import order and creates the queues of the topology.
    #[rustfmt::skip]
    pub fn new(mut config: NodeConfig, now: Timestamp) -> Arc<Self> {
        config.topology.set_rule_reader(&leveret_amqp10_records::Amqp10Reader);
        let state = NodeState::new(StateConfig {
            name: config.name,
            topology: config.topology,
            peers: Peers::new(config.membership, config.metadata),
            connection: config.connection.into(),
            seed: config.seed,
            is_persistent: config.keeps_messages,
        });
        let stats = Stats::new(&state);
        let auth = Authenticator::new(&state, config.login_failures_max, config.connection_max);
        let alarms = Alarms::new(&state);
        let events = Events::new(&state);
        let cluster_events = ClusterEvents::new(&state, &stats, &events);
        let health = Health::new(&state);
        let proposer = MetadataProposer::new(&state, config.meta);
        let deletions = Deletions::new(&state, &proposer);
        let acks = PeerAcks::new(&state, &proposer);
        let dedup = Deduplicator::new(&state);
        let remote = RemoteClients::new(&state);
        let proxies = ProxyTable::new(&state);
        let confirms = ConfirmRelay::new(&state, &remote, &proxies);
        let executor = QueueExecutor::new(
            &state, &stats, &proposer, &deletions, &dedup, &remote, Arc::clone(&confirms) as _,
        );
        let replicas = ReplicaManager::new(&state, &proposer, &remote, &executor);
        let leader = LeaderProxy::new(
            &state, &acks, &remote, &executor, &replicas, &proxies, &confirms,
        );
        let origin = OriginProxy::new(
            &state, &events, &deletions, &remote, &executor, &proxies, &confirms, &leader,
        );
        let coordinator = ProxyCoordinator::new(
            &state, &deletions, &acks, &remote, &replicas, &proxies, &leader, &origin,
        );
        let router = Router::new(&state, &stats, &dedup, &origin);
        let letters = DeadLetterRouter::new(&state, &executor, &origin, &router);
        let dispatcher =
            Dispatcher::new(&state, &stats, &deletions, &dedup, &leader, &origin, &letters);
        let applier = MetadataApplier::new(
            &state, &stats, &events, &cluster_events, &proposer, &deletions, &acks, &dedup,
            &executor, &replicas, &leader, &coordinator, &router, &dispatcher,
        );
        let views = NodeViews::new(&state, &stats, &auth);
        let admin = QueueAdmin::new(&state, &stats, &executor, &dispatcher, now);
        let commit =
            GroupCommit::new(&state, &remote, &executor, &replicas, &leader, &origin, &dispatcher);
        let clients = ClientServices::new(
            &state, &stats, &auth, &alarms, &events, &proposer, &deletions, &acks, &dedup,
            &executor, &proxies, &leader, &origin, &coordinator, &router, &dispatcher, &applier,
        );
        events.set_sink(Arc::downgrade(&router) as _);
        state.set_dispatcher(Arc::downgrade(&dispatcher) as _);
        applier.changes().open_queues(now);
        applier.transient().open_transients(now);
        let node = Arc::new(Self {
            state, stats, auth, alarms, cluster_events, proposer, deletions, acks, dedup, replicas,
            leader, origin, coordinator, dispatcher, applier, views, admin, commit, clients, health,
            letters, router,
            #[cfg(test)] internals: tests::Internals { remote, executor, proxies },
        });
        node.applier.attach(Arc::downgrade(&node.applier) as _, now);
        node
    }

    /// Returns when [`Node::tick`] is due. `waker` is woken when that time moves earlier.
    pub fn next_deadline(&self, waker: &Waker) -> Option<Timestamp> {
        self.state.timers().next(waker)
    }

    /// Runs the timers that are due: message TTL, delayed messages, `x-expires` and periodic work.
    pub fn tick(&self, now: Timestamp) {
        self.state.for_each_blocking(&self.state.timers().due(now), |&timer| {
            let mut turn = Turn::new(now);
            timers::fire(self, timer, &mut turn);
            self.dispatcher.finish(&mut turn);
        });
    }
}

/// Clients and authentication.
impl Node {
    /// Opens the session of a client that has just connected and speaks the protocol `P`.
    pub fn open_session<P: Protocol>(
        &self,
        peer: Peer,
        endpoints: Endpoints,
        now: Timestamp,
    ) -> ClientSession<P> {
        self.clients.open_session(peer, endpoints, now)
    }

    /// Opens a session within this process, without heartbeats, for an authenticated user.
    pub fn open_internal_session<P: Protocol>(
        &self,
        user: &Arc<User>,
        now: Timestamp,
    ) -> ClientSession<P> {
        self.clients.open_internal_session(user, now)
    }

    delegate! { state:
        /// Returns the state that all client connections share.
        #[doc(hidden)]
        pub fn environment() -> &Environment;
        /// Returns the memory budget of messages. It is unlimited until its limits are set.
        #[doc(hidden)]
        #[must_use]
        pub fn memory() -> &Arc<MemoryBudget>;
        /// Sets the limits of that budget, and those that follow from them.
        #[doc(hidden)]
        pub fn set_memory_limits(limits: MemoryLimits);
    }

    /// Restores the keys of deduplication exchanges from `store`, and stores new keys there.
    #[doc(hidden)]
    pub fn set_key_store(&self, store: Box<dyn KeyStore>, now: Timestamp) {
        self.dedup.set_key_store(store, now);
    }

    /// Returns the cluster name. An empty name in the connection configuration means the default.
    pub fn cluster_name(&self) -> String {
        crate::views::cluster_name(&self.state)
    }

    /// Returns the number of client connections.
    pub fn connection_count(&self) -> usize {
        self.state.connections().len()
    }

    /// Closes a connection with reply code 320 and `reason`. Returns whether it existed.
    pub fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.state.connections().close(id, reason)
    }

    /// Closes every connection with reply code 320 and `text`.
    pub fn close_all(&self, text: &str) {
        self.state.connections().close_all(text);
    }

    /// Like [`Node::close_all`], for a shutdown: idle clients get little time, and links stay.
    pub fn close_all_for_shutdown(&self, text: &str) {
        self.state.connections().shut_down(text);
    }

    /// Wakes every connection, after a correction of the wall clock has moved token expiries.
    pub fn wake_connections(&self) {
        self.state.connections().wake_all();
    }

    /// Authenticates a user without waiting. Refuses all if backends are set but no tokens are.
    ///
    /// # Errors
    /// The reason for the refusal, which must not be sent to the client.
    pub fn log_in(&self, login: &LoginRequest<'_>, now: Timestamp) -> Result<Arc<User>, AuthError> {
        self.auth.log_in(login, now)
    }

    /// Returns the entry point for logins through authentication backends.
    pub fn authenticator(&self) -> &Arc<Authenticator> {
        &self.auth
    }

    /// Sets the runner of slow password hashes and large cleanups. Only the first call counts.
    pub fn set_blocking_runner(&self, runner: BlockingRunner) {
        self.state.set_blocking_runner(runner);
        self.auth.set_blocking_runner(runner);
    }

    delegate! { auth:
        /// Sets the validator for passwords that are bearer tokens. Only the first call counts.
        pub fn set_tokens(tokens: Arc<dyn TokenValidator>);
        /// Sets the maximum number of failed logins per address and minute; `None` is unlimited.
        pub fn set_login_failures_max(max: Option<u32>);
        /// Returns the number of logins for each protocol.
        #[must_use]
        pub fn login_counts() -> Vec<LoginCounts>;
        /// Resets the login counters to zero.
        pub fn reset_login_counts();
    }
}

/// Topology and queue operations.
impl Node {
    /// Proposes a topology change. Returns the outcome if known at once, or calls `done` later.
    #[doc(hidden)]
    pub fn propose_command(
        &self,
        command: TopologyCommand,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.proposer.propose(command, now, done)
    }

    /// Like [`Node::propose_command`], but reports a transient change only once every node that
    /// serves clients has acknowledged it. `done` is called exactly once, possibly at once. A
    /// change that waits for Raft is withdrawn when `interest` ends.
    #[doc(hidden)]
    pub fn propose_and_ack(
        &self,
        command: TopologyCommand,
        interest: Option<Interest>,
        at: Timestamp,
        done: ProposalCallback,
    ) {
        self.acks.propose_acked(command, interest, at, done);
    }

    /// Proposes a change of the nodes or the queue assignments, and calls `done` with the outcome.
    pub fn propose_cluster_command(
        &self,
        command: ClusterCommand,
        now: Timestamp,
        done: ClusterCallback,
    ) {
        self.proposer.propose_cluster_command(command, now, done);
    }

    /// Returns the counts of a queue that this node leads. If they meet the conditions, the queue
    /// takes no more messages or consumers. The caller then proposes the deletion, and calls
    /// [`Node::abort_deletion`] if that fails.
    pub fn decide_delete_if(&self, meta: &QueueMeta, only: DeleteConditions) -> Counts {
        self.deletions.decide_delete_if(meta, only)
    }

    /// Checks that a queue's counts are complete enough for [`Node::decide_delete_if`].
    ///
    /// # Errors
    /// If this node is elected for the queue, but may still lack messages or consumers.
    pub fn check_taken_over(
        &self,
        meta: &QueueMeta,
        only: DeleteConditions,
    ) -> Result<(), BrokerError> {
        self.admin.check_taken_over(meta, Removal::Delete(only))
    }

    /// Returns a queue to service after its deletion has failed.
    pub fn abort_deletion(&self, queue: QueueId, now: Timestamp) {
        self.coordinator.abort_deletion(queue, now);
    }

    /// Looks up a queue by name.
    ///
    /// # Errors
    /// If the queue does not exist.
    pub fn find_queue(&self, vhost: &str, name: &str) -> Result<Arc<QueueMeta>, BrokerError> {
        self.admin.find_queue(vhost, name)
    }

    /// Removes the ready messages of a queue and returns their number.
    ///
    /// # Errors
    /// If the queue does not exist or is a stream.
    pub fn purge_queue(&self, vhost: &str, name: &str, now: Timestamp) -> Result<u64, BrokerError> {
        self.admin.purge_queue(vhost, name, now)
    }

    /// Removes a delayed message from its queue. Returns whether it was still waiting there.
    pub fn cancel_delayed(&self, queue: QueueId, id: u64, now: Timestamp) -> bool {
        self.admin.cancel_delayed(queue, id, now)
    }

    /// Returns the flag for changes that concern shovels and federation links.
    pub fn link_watch(&self) -> &crate::state::LinkWatch {
        self.state.link_watch()
    }

    /// Returns the entry point for scanning queues and for removing chosen messages.
    pub fn browser(&self) -> &QueueBrowser {
        self.admin.browser()
    }

    /// Runs `f` with the topology locked. `f` must be quick and must not call the node.
    #[doc(hidden)]
    pub fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        f(&self.state.topology().read());
    }

    /// Returns the operator's view of queues, clients and counters.
    #[doc(hidden)]
    pub fn views(&self) -> &NodeViews {
        &self.views
    }

    /// Returns the management API's access to streams and their clients.
    #[doc(hidden)]
    pub fn streams(&self) -> StreamAdmin<'_> {
        StreamAdmin::new(&self.state, &self.origin)
    }

    /// Reports to `observer` whether a federated queue should pull. Only its leader has demand.
    pub fn watch_demand(&self, queue: QueueId, observer: DemandObserver) -> DemandWatch {
        DemandWatch::new(&self.state, queue, observer)
    }

    /// Returns up to `n` ready messages of a queue that this node leads, starting at `from`.
    #[doc(hidden)]
    #[must_use]
    pub fn peek_page(
        &self,
        queue: QueueId,
        from: Option<Seq>,
        n: u32,
        now: Timestamp,
    ) -> PeekedPage {
        self.admin.peek(queue, from, n, now)
    }
}

/// Storage. The store's writer calls these in a loop: seal, write, fsync.
impl Node {
    /// Fills the queues with their messages from `store`. Call it once, before any other use of the
    /// queues. Without `delivered`, every message counts as redelivered.
    ///
    /// # Errors
    /// If the store cannot be read or has an unknown format.
    pub fn recover(
        &self,
        store: &dyn MessageStore,
        delivered: Option<Delivered>,
        now: Timestamp,
    ) -> Result<Recovered, RecoveryError> {
        self.commit.recovery().recover(store, delivered, now)
    }

    /// Returns which messages have been delivered, for [`Node::recover`] at the next start. Call it
    /// once all clients are closed and everything is synced; it is `None` while a queue other than
    /// a stream has consumers.
    #[must_use]
    pub fn delivered_before(&self) -> Option<Delivered> {
        self.commit.recovery().delivered_before()
    }

    /// Closes the open group and returns its batch, with any checkpoints that are due. Returns
    /// `None` if there is nothing to write; `waker` is then woken when there is. `slot` allocates
    /// slots for queues that have nothing on disk yet.
    ///
    /// The caller saves [`SealedGroup::quarantined_replicas`], writes [`SealedGroup::batch`], calls
    /// [`Node::written`], fsyncs, and calls [`Node::synced`]. Groups must be written in order.
    ///
    /// # Errors
    /// The errors of `slot`.
    pub fn seal(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        self.commit.seal_copied(waker, slot)
    }

    /// Like [`Node::seal`], but large bodies are not copied into the record. The caller writes
    /// [`SealedGroup::take_splices`] with the batch.
    ///
    /// # Errors
    /// The errors of `slot`.
    pub fn seal_spliced(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        self.commit.seal_spliced(waker, slot)
    }

    /// Sets whether [`Node::seal`] leaves a small group open that has only acks which nothing waits
    /// for. If it returns true, the caller must end that in a few milliseconds or when it stops.
    #[doc(hidden)]
    pub fn defer_acks(&self, defers: bool) -> bool {
        self.state.journal().defer_acks(defers)
    }

    delegate! { commit:
        /// Like [`Node::seal_spliced`]; the caller also writes [`SealedGroup::take_chunk_tails`].
        #[doc(hidden)]
        pub fn seal_detached(
            waker: &Waker,
            slot: &mut dyn FnMut() -> Result<Slot, StoreError>
        ) -> Result<Option<SealedGroup>, StoreError>;
        /// Splits large checkpoints off a group, so that its confirms need not wait for them. Write
        /// the result like a group, after this one; later groups may be written meanwhile. They
        /// have no checkpoints until [`Node::checkpoints_synced`] is called.
        pub fn split_checkpoints(group: &mut SealedGroup) -> Option<SealedGroup>;
        /// Reports that the result of [`Node::split_checkpoints`] is written and synced.
        pub fn checkpoints_synced();
        /// Reports whether a written group is being synced. Meanwhile [`Node::seal`] closes no
        /// small group, since each costs an fsync. A caller with one writer need not call this.
        pub fn set_syncing(syncing: bool);
        /// Returns whether the open group is large enough to be written during the previous group's
        /// fsync. If not, `waker` is woken when it is.
        pub fn wants_second_writer(waker: &Waker) -> bool;
        /// Reports that a group's batch was written as group commit number `gcn`.
        pub fn written(sealed: &mut SealedGroup, gcn: Gcn);
        /// Reports that a group is synced, or had nothing to write. This releases its confirms.
        pub fn synced(sealed: SealedGroup, now: Timestamp);
    }

    /// Returns whether memory is short while the disk is behind, so that peers are read slowly.
    #[doc(hidden)]
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.state.memory().is_exhausted() && self.state.journal().is_congested()
    }

    /// Rebuilds replicas and reads snapshot parts. The store's writer calls it between two groups,
    /// as often as [`Node::seal`]; it costs nothing while there is no such work.
    ///
    /// # Errors
    /// [`ReplicaError`]; the process must stop.
    pub fn serve_replicas(
        &self,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), ReplicaError> {
        self.commit.rebuilder().serve_replicas(store, now)
    }

    /// Returns the next chunk to read. If there is none, `waker` is woken when there is.
    pub fn next_load(&self, waker: &Waker) -> Option<ChunkLoad> {
        self.commit.loader().next_load(waker)
    }

    /// Returns the receiver of the chunks that are read, and of those that are damaged.
    #[doc(hidden)]
    pub fn chunk_loader(&self) -> &ChunkLoader {
        self.commit.loader()
    }

    /// Begins a pass that checks the stored chunks of this node's replicas.
    #[doc(hidden)]
    pub fn scrub(&self) -> crate::replication::Scrub {
        self.replicas.scrub()
    }

    /// Sets how many bytes of commit records are retained; the default is 64 MiB. A smaller window
    /// shortens recovery after a crash and writes more messages twice.
    pub fn set_window(&self, bytes: u64) {
        self.commit.checkpoints().set_window(bytes);
    }

    /// Sets how many bytes may wait for a group commit before publishers are throttled; the default
    /// is 8 MiB. One group pages out at most twice as much.
    pub fn set_write_backlog(&self, bytes: usize) {
        self.state.journal().set_backlog_max(bytes);
    }

    /// Checks the memory of the queues; call it about ten times a second. Above `limit` bytes the
    /// next group pages messages out, and publishers are throttled while that does not keep up.
    pub fn limit_memory(&self, limit: usize) {
        self.commit.queue_memory().check(limit);
    }

    /// Looks for disk space that settled messages hold; call it every few seconds. Chunks and
    /// commit records that are mostly garbage in two calls are left to [`Node::reclaim_disk`].
    pub fn survey_disk(&self) {
        self.commit.checkpoints().survey_disk();
    }

    /// Starts a bounded step of the work that [`Node::survey_disk`] found. While it returns true,
    /// call it again about ten times a second.
    pub fn reclaim_disk(&self) -> bool {
        self.commit.checkpoints().reclaim_disk()
    }
}

/// The cluster.
impl Node {
    /// Returns this node's identity in its cluster; `None` on a standalone node.
    pub fn membership(&self) -> Option<Membership> {
        self.state.peers().membership()
    }

    /// Returns the feature level that this node has applied, also when standalone. Nodes learn of
    /// a rise at different times, so it limits what a node writes and sends, not what it accepts.
    #[inline]
    pub fn feature_level(&self) -> FeatureLevel {
        self.state.peers().feature_level()
    }

    /// Calls `read` with the committed nodes and queue assignments.
    pub fn with_metadata<R>(&self, read: impl FnOnce(&Metadata) -> R) -> R {
        self.state.peers().with_metadata(read)
    }

    /// Returns the leader of a queue.
    #[inline]
    pub fn leader_of(&self, queue: QueueId) -> Leads {
        self.state.peers().leader_of(queue)
    }

    /// Returns whether this node has exchanged the transient topology since its start or fencing.
    #[inline]
    pub fn is_synced_with_peers(&self) -> bool {
        self.state.is_synced_with_peers()
    }

    /// Returns the state of this node's peer connections and disk.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Extends the lease after an answered heartbeat. Until `until`, this node may serve clients
    /// and deliver from replicated queues. Also runs the cluster's periodic work.
    pub fn set_lease(&self, until: Timestamp, now: Timestamp) {
        self.liveness().extend_lease(until, Timestamp(0), now);
        self.liveness().run_lease_work(now);
    }

    #[doc(hidden)]
    pub fn liveness(&self) -> Liveness<'_> {
        Liveness { node: self }
    }

    #[doc(hidden)]
    pub fn resources(&self) -> Resources<'_> {
        Resources { state: &self.state, origin: &self.origin, router: &self.router }
    }

    /// Takes the frames to send, in order per peer, and leaves those of peers without room as
    /// backpressure. `waker` is woken when there are more. Call [`Node::resume_senders`] next.
    #[doc(hidden)]
    pub fn take_peer_frames(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, PeerFrame)> {
        self.state.peers().send_queues().take(waker, has_room)
    }

    /// Resumes the senders that wait for room on a peer connection, until it is full again.
    pub fn resume_senders(&self, now: Timestamp) {
        self.origin.publishes().resume_with_credit(now);
        while let Some(sender) = self.state.peers().send_queues().next_sender() {
            let turn = &mut Turn::new(now);
            match sender {
                Sender::Publishes(queue) => self.origin.publishes().resume_publishes(queue, turn),
                Sender::Deliveries(id) => self.leader.deliveries().serve_consumer(id, turn),
                Sender::Transients => self.applier.transient().serve_fetches(),
                Sender::Repairs(peer) => self.replicas.repair().resume_responses(peer),
            }
            self.dispatcher.finish(turn);
        }
        self.origin.requests().resume_after_publishes(now);
    }

    /// Handles an authenticated peer's frames in order, except those for Raft and the transport.
    #[doc(hidden)]
    pub fn receive_peer_frame(&self, from: NodeId, frame: PeerFrame, now: Timestamp) {
        self.state.peers().note_heard(now);
        let transient = self.applier.transient();
        let frame = match frame {
            PeerFrame::Basic(frame) => frame,
            PeerFrame::Fragment(fragment) => match self.state.peers().reassemble(from, &fragment) {
                Some(frame) => frame,
                None => return,
            },
            PeerFrame::Clients(report) => return self.auth.admission().receive(from, *report),
            PeerFrame::Proxy(message) => return self.coordinator.receive(from, *message, now),
            PeerFrame::Sizing(message) => return self.replicas.room().receive(from, message, now),
            PeerFrame::Repair(message) => {
                return self.replicas.repair().receive(from, *message, now);
            }
            PeerFrame::Transfer(message) => return transient.receive_transfer(from, *message, now),
            PeerFrame::ReadLag { .. } | PeerFrame::Padding(_) => return,
        };
        match frame {
            Frame::Copies(messages) => self.replicas.receive_messages(from, messages, now),
            Frame::Alter(change) => self.proposer.propose_isr_change(change, now),
            Frame::Ask(epoch, request) => self.leader.handle_request(from, epoch, request, now),
            Frame::Tell(event) => self.origin.handle_event(from, event, now),
            Frame::Transient(update) => transient.receive_legacy_commands(from, update, now),
            Frame::Routing(message) => transient.receive_routing(from, message, now),
            Frame::Notified(events) => self.cluster_events.receive_sent_events(&events),
            Frame::Alarm(reason) => self.alarms.receive_alarm(from, reason, now),
            Frame::Dedup(message) => self.dedup.sharing().receive(from, message, now),
            Frame::Knows { upto } => self.acks.receive_legacy_ack(from, upto),
            _ => {}
        }
    }

    /// Reports that the connection to a peer is up, so frames reach it from now on.
    pub fn peer_up(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        self.state.peers().send_queues().open(node);
        // The link counts as partitioned until the topology has crossed it, so that goes first.
        let sync_topology = || self.applier.transient().send_all_to(node, incarnation, now);
        self.coordinator.outbound_connected(node, incarnation, now, sync_topology);
        self.cluster_events.send_sent_events(node);
        self.alarms.send_alarm_to(node, incarnation, now);
        self.auth.admission().send_report_to(node);
        self.dedup.sharing().peer_up(node, now);
        self.replicas.peer_reconnected(node, now);
    }

    /// Reports that the connection to a peer has ended. Frames that were sent may be lost.
    pub fn peer_down(&self, node: NodeId, now: Timestamp) {
        self.state.peers().send_queues().close(node);
        self.coordinator.outbound_disconnected(node, now);
        self.dedup.sharing().peer_down(node, now);
    }

    /// Reports that the connection from a peer to this node has ended.
    pub fn peer_silent(&self, node: NodeId, now: Timestamp) {
        self.alarms.receive_alarm(node, None, now);
        self.coordinator.inbound_disconnected(node, now);
    }
}

/// Alarms, cluster events and traces.
impl Node {
    /// Sets or clears this node's alarm, such as `low on memory`. It blocks all nodes' publishers.
    pub fn set_alarm(&self, reason: Option<Arc<str>>) {
        self.alarms.set_alarm(reason);
    }

    /// Reports the free disk space, and the `room` above its limit for copying replicas, in bytes.
    #[doc(hidden)]
    pub fn set_disk_free(&self, bytes: Option<u64>, room: Option<u64>) {
        self.state.letter_throttle().ledger().disk_free = bytes;
        self.replicas.room().set_room(room);
    }

    /// Returns whether a copy of a replica lacks disk space below feature level 3.
    #[doc(hidden)]
    pub fn has_unreported_shortage(&self) -> bool {
        self.replicas.room().has_unreported_shortage()
    }

    /// Returns whether this node itself has a resource alarm.
    #[must_use]
    pub fn has_alarm(&self) -> bool {
        self.alarms.has_alarm()
    }

    /// Returns the alarms of peers that block this node's publishers.
    #[must_use]
    pub fn peer_alarms(&self) -> Vec<PeerAlarm> {
        self.alarms.peer_alarms()
    }

    delegate! { cluster_events:
        /// Makes cluster events stay pending until [`Node::take_cluster_events`] has them sent.
        pub fn expect_event_sender();
        /// Takes the cluster events that this node must send. `waker` is woken when there are more.
        pub fn take_cluster_events(waker: &Waker) -> ClusterEventBatch;
        /// Returns whether a taken event must still be sent; another node may have sent it.
        pub fn is_event_pending(event: &PendingClusterEvent) -> bool;
        /// Reports that an event was sent.
        pub fn mark_event_sent(event: &PendingClusterEvent);
        /// Returns how often each cluster event has occurred since this process started.
        pub fn cluster_event_counts() -> Vec<(ClusterEvent, u64)>;
    }

    /// Starts to record spans for the sampled traces. Only the first call has an effect.
    pub fn follow_traces(&self, sampler: TraceSampler) {
        self.stats.spans().follow_traces(sampler);
    }

    /// Takes the spans that were recorded since the last call.
    pub fn take_spans(&self) -> Spans {
        self.stats.spans().take_spans()
    }

    /// Logs the dropped messages that the rate limit has held back. Call it before exiting.
    pub fn flush_drop_log(&self) {
        self.stats.drops().flush_all();
    }
}

impl StateMachine for Node {
    delegate! { applier:
        fn offer_command(command: &TopologyCommand, now: Timestamp) -> Offer;
        fn apply_command(command: &LogCommand, from: NodeId, times: EntryTimes) -> ApplyResult;
        fn durable_state() -> DurableState;
        fn durable_metadata() -> Metadata;
        fn visit_snapshot(visit: &mut dyn FnMut(TopologyCommand));
        fn install_state(state: &DurableState, now: Timestamp) -> Result<(), String>;
        fn install_commands(metadata: &Metadata, commands: SnapshotCommands<'_>, now: Timestamp)
            -> Result<(), String>;
        fn entry_applied(index: u64, now: Timestamp);
        fn with_metadata(read: &mut dyn FnMut(&Metadata));
        fn offer(command: &Command, now: Timestamp) -> Option<TopologyOutcome>;
        fn apply(entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult;
        fn snapshot() -> StateSnapshot;
        fn restore(state: &StateSnapshot, now: Timestamp);
        fn try_restore(state: &StateSnapshot, now: Timestamp) -> Result<(), String>;
    }
}

#[cfg(test)]
mod tests;
