//! Raft, implemented with openraft on a dedicated thread. openraft's types do not leave this
//! module.
//!
//! A standalone broker is a Raft group of one, with the same storage format as a cluster.

mod append;
mod barrier;
mod catch_up;
mod commit_delay;
mod departure;
mod election;
mod former;
mod handler;
mod health;
mod heartbeat;
mod leader;
mod level;
mod local;
mod log;
mod lookout;
mod machine;
mod membership;
mod messages;
mod network;
mod probation;
mod proposals;
mod quorum;
mod registration;
mod salvaged;
mod shared;
mod standalone;
mod succession;
mod types;
mod watermarks;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::thread::{JoinHandle, ThreadId};

use leveret_model::view::RaftView;
use leveret_model::{BrokerError, Command, Timestamp, TopologyCommand, TopologyConfig};
use leveret_store::MetaStore;
use openraft::{BasicNode, Raft, SnapshotPolicy};
use parking_lot::Mutex;

use self::handler::RequestHandler;
use self::heartbeat::HeartbeatTask;
use self::leader::LeaderClient;
use self::level::Survey;
use self::log::LogStore;
use self::machine::RaftMachine;
use self::network::{Network, TRANSFER_TIMEOUT};
use self::proposals::Proposals;
use self::shared::Shared;
use super::{
    ApplyResult, ClusterCallback, Interest, LogCommand, MetaConsensus, ProposalCallback,
    ProposalResult, RaftState, StateMachine,
};
use crate::ids::{DataDirId, Incarnation, NodeId};
use crate::legacy::raft::StoredChange;
use crate::liveness::{HealthReport, Partitions};
use crate::metadata::{ClusterCommand, ClusterReply, FeatureLevel, NodeRole};
use crate::transport::Transport;

pub use former::stored_member_addresses;
pub use level::LevelBlocker;
pub use messages::{JoinRequest, JoinResponse};
pub use proposals::RaftStatus;
pub use registration::{JoinError, join};
pub use salvaged::trim_salvaged_log;

/// The id of a standalone node and of a cluster's first node. Later ids are assigned through the
/// log and never reused.
const FOUNDER: u64 = 1;

/// The Raft heartbeat interval and the election timeout range, in milliseconds. openraft's defaults
/// are too short for nodes that also wait for fsync. No publish waits for these timers.
const RAFT_HEARTBEAT_MS: u64 = 250;
const ELECTION_TIMEOUT_MS: (u64, u64) = (1_000, 1_250);

/// The most entries in one `AppendEntries` request; [`log::APPEND_BYTES_MAX`] limits its size. Only
/// one request per follower is in flight, so a distant follower gets this many per round trip.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// The timer interval of a standalone node: effectively never. It sends no heartbeats, and its
/// election is triggered explicitly.
const STANDALONE_TICK_MS: u64 = 3_600_000;

const PANICKED: &str = "the Raft thread panicked";

/// The number of entries that stay in the log although a snapshot covers them.
const ENTRIES_KEPT_AFTER_SNAPSHOT: u64 = 64;

/// The copies of a snapshot that a member can hold: one that it builds, and two of one that it
/// sends or installs.
const MEMBER_SNAPSHOT_COPIES: u64 = 3;

/// The memory that a queue takes during the installation of a snapshot, beyond those copies.
const INSTALLED_QUEUE_BYTES: u64 = 512;

thread_local! {
    /// Whether this thread applies entries for a Raft thread, which waits for it before it ends.
    static IS_APPLY_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Why [`RaftConsensus::open`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// A storage error: the Raft log or snapshot is unreadable or corrupt.
    #[error("{0}")]
    Kept(String),
    /// One of the bootstrap commands ([`RaftOptions::first`]) was rejected.
    #[error("the default user and vhost cannot be created: {0}")]
    First(BrokerError),
    /// The cluster rejected this node's registration.
    #[error("the cluster refuses this node: {0}")]
    Cluster(String),
    /// The Raft thread or its runtime could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(String),
}

/// The result of [`RaftConsensus::open`].
pub struct OpenedRaft {
    /// The state after replaying the log.
    pub state: RaftState,
    /// The handle for proposing further changes.
    pub consensus: Arc<RaftConsensus>,
    /// This process's incarnation; `None` on a standalone broker.
    pub incarnation: Option<Incarnation>,
}

/// The arguments of [`RaftConsensus::open`].
pub struct RaftOptions {
    /// The storage for the log, the vote and snapshots.
    pub store: Arc<dyn MetaStore>,
    /// The topology settings.
    pub config: TopologyConfig,
    /// The bootstrap commands, applied only if nothing has ever been committed.
    pub first: Vec<Command>,
    /// The current time.
    pub now: Timestamp,
    /// This node's cluster settings; `None` on a standalone broker.
    pub member: Option<MemberConfig>,
    /// Called once, with the reason, if Raft fails. The node must then stop, because no durable
    /// change is possible any more.
    pub failed: Box<dyn FnOnce(String) + Send>,
}

/// The settings of a cluster member.
#[derive(Clone)]
pub struct MemberConfig {
    /// The connections to peers. Its identity has this node's id.
    pub transport: Arc<Transport>,
    /// The address that this node advertises to peers.
    pub address: Arc<str>,
    /// Whether this is a data node or a witness.
    pub role: NodeRole,
    /// The peer addresses that are known before the cluster is contacted.
    pub others: Vec<(NodeId, Arc<str>)>,
    /// The id of this node's message store.
    pub store: DataDirId,
    /// Returns the number of the last group commit that the message store has fsynced.
    pub durable: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// The durable [`MetaConsensus`], backed by Raft.
pub struct RaftConsensus {
    proposals: Arc<Proposals>,
    shared: Arc<Shared>,
    /// The expiry of this node's lease, in milliseconds.
    lease: Arc<AtomicU64>,
    machine: OnceLock<Weak<dyn StateMachine>>,
    /// The connections to the other members; none on a standalone broker.
    transport: Option<Weak<Transport>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    thread_id: ThreadId,
}

impl RaftConsensus {
    /// Replays the log, commits the bootstrap commands on a new node, and registers a cluster
    /// member. Blocks until that is done, which for a member requires a majority.
    ///
    /// A new log starts at the highest allowed feature level. The level of a standalone broker's
    /// existing log stays until the caller commits [`ClusterCommand::RaiseFeatureLevel`].
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(opening: RaftOptions) -> Result<OpenedRaft, OpenError> {
        Self::open_with_level_max(opening, FeatureLevel::SUPPORTED)
    }

    /// Like [`RaftConsensus::open`], with the limit of [`RaftConsensus::set_feature_level_max`] in
    /// force from the start.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_with_level_max(
        opening: RaftOptions,
        max: FeatureLevel,
    ) -> Result<OpenedRaft, OpenError> {
        let RaftOptions { store, config, first, now, member, failed } = opening;
        let me = member.as_ref().map_or(FOUNDER, |member| member.transport.identity().node.0);
        let mut shared = Shared::new(config, me, store.starts());
        shared.clock = member.as_ref().map(|member| Arc::clone(&member.transport.identity().clock));
        let shared = Arc::new(shared);
        shared.level.set_max(max);
        let transport = member.as_ref().map(|member| Arc::downgrade(&member.transport));
        let proposals = Arc::new(Proposals::default());
        let lease = Arc::default();
        let (opened, open_result) = mpsc::sync_channel(1);
        let raft_thread = RaftThread {
            me,
            shared: Arc::clone(&shared),
            proposals: Arc::clone(&proposals),
            member,
            lease: Arc::clone(&lease),
        };
        let reporter = FailureReporter(Some(failed));
        let run =
            move || raft_thread.run(store, Bootstrap { commands: first, now }, &opened, reporter);
        let thread = std::thread::Builder::new()
            .name("leveret-meta".into())
            .spawn(run)
            .map_err(|error| OpenError::Thread(error.to_string()))?;
        let started =
            open_result.recv().unwrap_or_else(|_| Err(OpenError::Kept(PANICKED.into())))?;
        let Started { state, incarnation } = started;
        let thread_id = thread.thread().id();
        let machine = OnceLock::new();
        let thread = Mutex::new(Some(thread));
        let consensus =
            Arc::new(Self { proposals, shared, lease, machine, transport, thread, thread_id });
        Ok(OpenedRaft { state, consensus, incarnation })
    }

    /// Keeps the cluster feature level from rising above `max` while this node is a member. It
    /// never lowers the level.
    pub fn set_feature_level_max(&self, max: FeatureLevel) {
        self.shared.level.set_max(max);
    }

    /// Returns the limit of [`RaftConsensus::set_feature_level_max`].
    #[doc(hidden)]
    pub fn feature_level_max(&self) -> FeatureLevel {
        self.shared.level.report().max
    }

    /// Returns the members that keep the feature level below [`FeatureLevel::SUPPORTED`]. Queries
    /// each member, with a timeout of one second.
    pub async fn feature_level_blockers(&self) -> Vec<(NodeId, LevelBlocker)> {
        let Some(transport) = self.transport.as_ref().and_then(Weak::upgrade) else {
            return Vec::new();
        };
        Survey::take(&self.shared, &transport).await.unwrap_or_default().blockers
    }

    /// Waits until this node has been forgotten and the other members no longer need its vote.
    #[doc(hidden)]
    pub async fn released(&self) {
        match self.transport.as_ref().and_then(Weak::upgrade) {
            Some(transport) => departure::released(&transport).await,
            // The node is shutting down, and will not learn of it.
            None => std::future::pending().await,
        }
    }

    /// Waits until a node that is down can serve no client. Returns `false` if it is live.
    #[doc(hidden)]
    pub async fn await_lease_end(&self, node: NodeId) -> bool {
        barrier::await_lease_end(&self.shared, node).await
    }

    /// Starts to transfer Raft leadership to `to`. Nothing changes if that node is unreachable.
    pub fn transfer_leader(&self, to: NodeId) {
        self.proposals.transfer_leader(to);
    }

    /// Returns the expiry of this node's lease. Rule R14: a node without a lease delivers nothing.
    pub fn lease_until(&self) -> Timestamp {
        Timestamp(self.lease.load(Ordering::Acquire))
    }

    /// Returns the expiry of the latest lease in all of which this node may deliver.
    #[doc(hidden)]
    pub fn long_lease_until(&self) -> Timestamp {
        self.shared.long_lease.lock().until()
    }

    /// Unparks `watcher` after each renewal of the lease.
    #[doc(hidden)]
    pub fn watch_lease(&self, watcher: std::thread::Thread) {
        *self.shared.lease_watcher.lock() = Some(watcher);
    }

    /// Sets the report that accompanies this node's heartbeats. Returns the cluster's partial
    /// partitions if the Raft leader has sent them since the last call.
    pub fn report_health(&self, report: HealthReport) -> Option<Partitions> {
        self.shared.health.exchange(report)
    }

    /// Sets how long a node may be silent before it is fenced, while this node is the Raft leader.
    /// The minimum is [`FENCE_AFTER_MS`](crate::liveness::FENCE_AFTER_MS).
    pub fn set_node_timeout(&self, timeout_ms: u64) {
        self.shared.node_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// Returns how long a node may be silent before it is fenced, in milliseconds.
    pub fn node_timeout_ms(&self) -> u64 {
        let timeout_ms = self.shared.node_timeout_ms.load(Ordering::Relaxed);
        timeout_ms.max(crate::liveness::FENCE_AFTER_MS)
    }

    /// Estimates the memory that snapshots need for a moment, in bytes. `bytes_max` bounds the size
    /// of one, because the log also grows by changes that add nothing.
    #[doc(hidden)]
    pub fn snapshot_memory_bytes(&self, bytes_max: u64) -> u64 {
        let bytes = self.shared.next_snapshot_bytes().min(bytes_max);
        if self.transport.is_none() {
            return bytes;
        }
        let n_queues = self.shared.with_metadata(|all| all.n_queues()).unwrap_or(0);
        MEMBER_SNAPSHOT_COPIES * bytes + INSTALLED_QUEUE_BYTES * n_queues as u64
    }

    /// Returns the Raft leader and the voters.
    pub fn status(&self) -> RaftStatus {
        self.proposals.status()
    }

    /// Returns the Raft statistics for the management API.
    pub fn stats(&self) -> RaftView {
        self.proposals.stats()
    }

    /// Stops Raft. Written proposals get their result and queued ones fail. Blocks until the store
    /// is released.
    pub fn shutdown(&self) {
        self.proposals.close();
        self.shared.detach();
        let thread = self.thread.lock().take();
        // A proposal callback or an apply may drop the last reference, so this can run on one of
        // Raft's own threads.
        let is_own = std::thread::current().id() == self.thread_id || IS_APPLY_THREAD.get();
        if !is_own && let Some(thread) = thread {
            // A panic on that thread has already been reported as a failure.
            let _ = thread.join();
        }
    }
}

impl Drop for RaftConsensus {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl MetaConsensus for RaftConsensus {
    fn attach(&self, machine: Weak<dyn StateMachine>) {
        self.shared.attach(Weak::clone(&machine));
        // A node attaches once; later calls are ignored.
        let _ = self.machine.set(machine);
    }

    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_command(TopologyCommand::from_legacy(command), now, done)
    }

    fn propose_command(
        &self,
        command: TopologyCommand,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_while(command, None, now, done)
    }

    fn propose_while(
        &self,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let Some(machine) = self.machine.get().and_then(Weak::upgrade) else {
            return Some(Err(BrokerError::ShuttingDown));
        };
        self.proposals.propose(&machine, command, interest, now, done)
    }

    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback) {
        self.decide_command(LogCommand::Cluster(command), now, done);
    }

    fn decide_command(&self, command: LogCommand, now: Timestamp, done: ClusterCallback) {
        self.proposals.decide(command, now, done);
    }
}

/// The commands that initialise a new node.
struct Bootstrap {
    commands: Vec<Command>,
    now: Timestamp,
}

/// Reports a Raft failure at most once. It also reports when it is dropped during a panic.
struct FailureReporter(Option<Box<dyn FnOnce(String) + Send>>);

impl FailureReporter {
    fn report(&mut self, reason: String) {
        if let Some(failed) = self.0.take() {
            failed(reason);
        }
    }
}

impl Drop for FailureReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.report(PANICKED.to_owned());
        }
    }
}

/// The result of a successful start of the Raft thread.
struct Started {
    state: RaftState,
    incarnation: Option<Incarnation>,
}

/// The state of the Raft thread.
struct RaftThread {
    me: u64,
    shared: Arc<Shared>,
    proposals: Arc<Proposals>,
    member: Option<MemberConfig>,
    lease: Arc<AtomicU64>,
}

impl RaftThread {
    fn run(
        &self,
        store: Arc<dyn MetaStore>,
        first: Bootstrap,
        opened: &mpsc::SyncSender<Result<Started, OpenError>>,
        mut reporter: FailureReporter,
    ) {
        // One thread is enough, because openraft waits for each write anyway.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .thread_name("leveret-apply")
            .on_thread_start(|| IS_APPLY_THREAD.set(true))
            .build();
        let runtime = runtime.map_err(|error| OpenError::Thread(error.to_string()));
        let started = runtime.and_then(|runtime| {
            let started = runtime.block_on(self.start(store, first))?;
            Ok((runtime, started))
        });
        let (runtime, leader) = match started {
            Ok((runtime, (leader, started))) => {
                // `open` is blocked on the receiver.
                let _ = opened.send(Ok(started));
                (runtime, leader)
            }
            Err(error) => {
                let _ = opened.send(Err(error));
                return;
            }
        };
        let result = runtime.block_on(async {
            let result = self.proposals.run(&leader, &self.shared).await;
            // Any error is already in `result`.
            let _ = leader.raft.shutdown().await;
            result
        });
        self.proposals.refuse();
        if let Err(reason) = result {
            reporter.report(reason);
        }
    }

    async fn start(
        &self,
        store: Arc<dyn MetaStore>,
        first: Bootstrap,
    ) -> Result<(LeaderClient, Started), OpenError> {
        if let Some(member) = &self.member {
            member.transport.set_last_log_index(self.shared.watermarks.own_index());
        }
        let log = LogStore::open(Arc::clone(&store), &self.shared).map_err(storage_error)?;
        let last = log.state().map_err(storage_error)?.last_log_id.map(|last| last.index);
        let machine = RaftMachine::open(Arc::clone(&self.shared), Arc::clone(&store))
            .map_err(storage_error)?;
        let (config, log, machine) = match self.member {
            Some(_) => (cluster_config(), log.without_lead_of(self.me), machine.in_background()),
            None => (standalone_config(), log, machine),
        };
        let config = Arc::new(config.validate().map_err(storage_error)?);
        let network = Network(self.member.as_ref().map(|member| Arc::clone(&member.transport)));
        let raft = Raft::new(self.me, config, network.clone(), log, machine)
            .await
            .map_err(storage_error)?;
        let leader = LeaderClient { raft: raft.clone(), network, me: self.me };
        let sole_voter = self.is_sole_voter(&leader).await?;
        if !sole_voter && self.member.is_none() {
            leader.raft.shutdown().await.map_err(storage_error)?;
            standalone::convert_to_standalone(&*store, self.shared.config())?;
            self.shared.watermarks.forget_nodes();
            return Box::pin(self.start(store, first)).await;
        }
        let connected = match &self.member {
            Some(member) => Some((member, self.connect(&leader, member, sole_voter).await?)),
            None => None,
        };
        if sole_voter {
            self.bootstrap(&leader, last, &first).await?;
        }
        let incarnation = match connected {
            Some((member, handler)) => {
                Some(self.register(&leader, member, handler, sole_voter).await?)
            }
            None => None,
        };
        let _state = self.shared.lock_state().await;
        let state = self.shared.take_state();
        let state = state.ok_or_else(|| storage_error("the replayed state was already taken"))?;
        Ok((leader, Started { state, incarnation }))
    }

    /// Returns whether this node is the only voter. Returns `false` for a standalone broker whose
    /// membership has addresses: that log belonged to a cluster member and must be converted first,
    /// whatever its voters were.
    async fn is_sole_voter(&self, leader: &LeaderClient) -> Result<bool, OpenError> {
        if self.member.as_ref().is_some_and(|member| member.transport.has_lost_log()) {
            // The part of the log that has arrived so far may have an earlier membership.
            return Ok(false);
        }
        if !leader.raft.is_initialized().await.map_err(storage_error)? {
            // A joining node receives the membership from its peers.
            return Ok(self.member.as_ref().is_none_or(|member| member.others.is_empty()));
        }
        let metrics = leader.raft.metrics();
        let members = metrics.borrow().membership_config.membership().clone();
        if let Some(member) = &self.member {
            for (id, node) in members.nodes() {
                member.transport.add_peer(NodeId(*id), &node.addr);
            }
        } else if members.nodes().any(|(_, node)| !node.addr.is_empty()) {
            return Ok(false);
        }
        Ok(members.voter_ids().eq([self.me]))
    }

    /// Elects this sole voter, replays the log, and commits the feature level and the bootstrap
    /// commands if the state is empty.
    async fn bootstrap(
        &self,
        leader: &LeaderClient,
        last: Option<u64>,
        first: &Bootstrap,
    ) -> Result<(), OpenError> {
        let raft = &leader.raft;
        if !raft.is_initialized().await.map_err(storage_error)? {
            let me = BTreeMap::from([(self.me, BasicNode::default())]);
            raft.initialize(me).await.map_err(storage_error)?;
        } else if raft.current_leader().await != Some(self.me) {
            raft.trigger().elect().await.map_err(storage_error)?;
        }
        raft.wait(None)
            .current_leader(self.me, "this node is the leader")
            .await
            .map_err(storage_error)?;
        raft.wait(None)
            .applied_index_at_least(last, "the log is replayed")
            .await
            .map_err(storage_error)?;
        if self.shared.is_empty() {
            // One entry, because a log with only the level would no longer count as empty.
            let raise = self.shared.level.first_entry();
            let level = raise.as_ref().and_then(StoredChange::raises_to).unwrap_or_default();
            let commands = first.commands.iter().cloned().map(TopologyCommand::from_legacy);
            let stored = commands.map(|it| StoredChange::new(LogCommand::Topology(it), level));
            let changes = raise.map(Ok).into_iter().chain(stored).collect::<Result<_, _>>();
            let changes = changes.map_err(OpenError::First)?;
            let results = proposals::commit_now(leader, &self.shared, changes, first.now);
            for result in results.await.map_err(storage_error)? {
                match result {
                    ApplyResult::Topology(it) => it.outcome.map(drop).map_err(OpenError::First)?,
                    ApplyResult::Cluster(it) => it.map(drop).map_err(storage_error)?,
                }
            }
        }
        Ok(())
    }
}

fn storage_error(error: impl ToString) -> OpenError {
    OpenError::Kept(error.to_string())
}

fn standalone_config() -> openraft::Config {
    openraft::Config {
        enable_tick: false,
        enable_heartbeat: false,
        heartbeat_interval: STANDALONE_TICK_MS,
        election_timeout_min: 2 * STANDALONE_TICK_MS,
        election_timeout_max: 3 * STANDALONE_TICK_MS,
        ..common_config()
    }
}

fn cluster_config() -> openraft::Config {
    openraft::Config {
        // See the `election` module.
        enable_elect: false,
        heartbeat_interval: RAFT_HEARTBEAT_MS,
        election_timeout_min: ELECTION_TIMEOUT_MS.0,
        election_timeout_max: ELECTION_TIMEOUT_MS.1,
        max_payload_entries: APPEND_ENTRIES_MAX,
        install_snapshot_timeout: TRANSFER_TIMEOUT.as_millis() as u64,
        ..common_config()
    }
}

fn common_config() -> openraft::Config {
    openraft::Config {
        cluster_name: "leveret".into(),
        // `Shared::snapshot_is_due` triggers snapshots instead.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: ENTRIES_KEPT_AFTER_SNAPSHOT,
        ..openraft::Config::default()
    }
}

#[cfg(test)]
mod tests;
