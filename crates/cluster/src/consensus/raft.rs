//! Agreement by openraft, on a thread of its own. Nothing outside this folder sees openraft's types.
//!
//! A node that is alone is a group of one in the same format as a larger one.

mod barrier;
mod handler;
mod heartbeat;
mod leader;
mod level;
mod log;
mod machine;
mod messages;
mod network;
mod proposals;
mod registration;
mod shared;
mod standalone;
mod types;
mod watermarks;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::thread::{JoinHandle, ThreadId};

use leveret_engine::view::AgreementView;
use leveret_engine::{BrokerError, Command, Timestamp, TopologyConfig};
use leveret_store::MetaStore;
use openraft::{BasicNode, Raft, SnapshotPolicy};
use parking_lot::Mutex;

use self::handler::RequestHandler;
use self::heartbeat::HeartbeatTask;
use self::leader::LeaderClient;
use self::level::Survey;
use self::log::LogStore;
use self::machine::RaftMachine;
use self::network::{Network, SNAPSHOT_TIMEOUT};
use self::proposals::Proposals;
use self::shared::Shared;
use super::{
    ApplyResult, ClusterCallback, MetaConsensus, MetadataEntry, ProposalCallback, ProposalResult,
    RaftState, StateMachine,
};
use crate::ids::{DataDirId, Incarnation, NodeId};
use crate::metadata::{ClusterCommand, ClusterReply, FeatureLevel, NodeRole};
use crate::transport::Transport;

pub use level::LevelBlocker;
pub use messages::{JoinRequest, JoinResponse};
pub use proposals::RaftStatus;
pub use registration::{JoinError, join};

/// The number of a node that is alone, and of the one that founds a cluster. Numbers are given by the log, never twice.
const FOUNDER: u64 = 1;

/// How often who leads the agreement says so, and how long it is not heard before another one wants to lead, in
/// milliseconds. openraft's defaults are for machines that do not also wait for disks; no message waits for this.
const RAFT_HEARTBEAT_MS: u64 = 250;
const ELECTION_TIMEOUT_MS: (u64, u64) = (1_000, 2_000);

/// Entries that are sent to another node at a time, at most. An entry can have a megabyte, and all of them have to be there
/// within [`LEADS_EVERY_MS`].
const APPEND_ENTRIES_MAX: u64 = 16;

/// How often openraft looks at its clock. A node that is alone has nobody to send heartbeats to, and it
/// is told when to elect itself, so this is as good as never.
const STANDALONE_TICK_MS: u64 = 3_600_000;

const PANICKED: &str = "agreement has panicked";

/// Entries that stay in the log when a snapshot has them.
const ENTRIES_KEPT_AFTER_SNAPSHOT: u64 = 64;

/// Why what is kept cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// It cannot be read, or it is damaged.
    #[error("{0}")]
    Kept(String),
    /// What a new node begins with is refused.
    #[error("the default user and vhost cannot be created: {0}")]
    First(BrokerError),
    /// The cluster does not want this node.
    #[error("the cluster refuses this node: {0}")]
    Cluster(String),
    /// The system gives no thread.
    #[error("cannot start a thread: {0}")]
    Thread(String),
}

/// What was kept, opened.
pub struct OpenedRaft {
    /// What was agreed on so far.
    pub state: RaftState,
    /// The agreement that changes it from now on.
    pub consensus: Arc<RaftConsensus>,
    /// This start of the process, in a cluster.
    pub incarnation: Option<Incarnation>,
}

/// What to open.
pub struct RaftOptions {
    /// Where it is kept.
    pub store: Arc<dyn MetaStore>,
    /// The settings of the topology.
    pub config: TopologyConfig,
    /// What a node begins with on which nothing was ever agreed.
    pub first: Vec<Command>,
    /// Now.
    pub now: Timestamp,
    /// What this node is in its cluster; none if it is alone.
    pub member: Option<MemberConfig>,
    /// Told once if agreement ends by itself, with the reason. The node has to end then: nothing durable
    /// can be changed any more.
    pub failed: Box<dyn FnOnce(String) + Send>,
}

/// What a node is in its cluster.
#[derive(Clone)]
pub struct MemberConfig {
    /// The way to the others; it says which node this is.
    pub transport: Arc<Transport>,
    /// Where the others reach this node.
    pub address: Arc<str>,
    /// What this node does.
    pub role: NodeRole,
    /// Where others are reached, as far as it is known without them.
    pub others: Vec<(NodeId, Arc<str>)>,
    /// The name of its message store.
    pub store: DataDirId,
    /// The last group commit that the store has on disk.
    pub durable: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// Agreement that is kept.
pub struct RaftConsensus {
    proposals: Arc<Proposals>,
    shared: Arc<Shared>,
    /// Until when this node may deliver from replicated queues, in ms.
    lease: Arc<AtomicU64>,
    machine: OnceLock<Weak<dyn StateMachine>>,
    /// The connections to the other members; none on a standalone broker.
    transport: Option<Weak<Transport>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    thread_id: ThreadId,
}

impl RaftConsensus {
    /// Reads what was kept and agrees on the first commands where nothing was. Blocks until all of it is
    /// done, for as long as the disk takes.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(opening: RaftOptions) -> Result<OpenedRaft, OpenError> {
        Self::open_with_level_max(opening, FeatureLevel::SUPPORTED)
    }

    /// Like [`RaftConsensus::open`], with the limit of [`RaftConsensus::set_feature_level_max`] in force from the start.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_with_level_max(
        opening: RaftOptions,
        max: FeatureLevel,
    ) -> Result<OpenedRaft, OpenError> {
        let RaftOptions { store, config, first, now, member, failed } = opening;
        let me = member.as_ref().map_or(FOUNDER, |member| member.transport.identity().node.0);
        let shared = Arc::new(Shared::new(config, me, store.starts()));
        shared.level.set_max(max);
        let transport = member.as_ref().map(|member| Arc::downgrade(&member.transport));
        let proposals = Arc::new(Proposals::default());
        let lease = Arc::default();
        let (opened, when_opened) = mpsc::sync_channel(1);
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
            when_opened.recv().unwrap_or_else(|_| Err(OpenError::Kept(PANICKED.into())))?;
        let Started { state, incarnation } = started;
        let thread_id = thread.thread().id();
        let machine = OnceLock::new();
        let thread = Mutex::new(Some(thread));
        let consensus =
            Arc::new(Self { proposals, shared, lease, machine, transport, thread, thread_id });
        Ok(OpenedRaft { state, consensus, incarnation })
    }

    /// Keeps the cluster feature level from rising above `max` while this node is a member. It never lowers the level.
    pub fn set_feature_level_max(&self, max: FeatureLevel) {
        self.shared.level.set_max(max);
    }

    /// The members that keep the feature level below [`FeatureLevel::SUPPORTED`]. Asks each of them, for up to a second.
    pub async fn feature_level_blockers(&self) -> Vec<(NodeId, LevelBlocker)> {
        let Some(transport) = self.transport.as_ref().and_then(Weak::upgrade) else {
            return Vec::new();
        };
        Survey::take(&self.shared, &transport).await.unwrap_or_default().blockers
    }

    /// Another node is to lead the agreement, if it is there.
    pub fn transfer_leader(&self, to: NodeId) {
        self.proposals.transfer_leader(to);
    }

    /// Until when this node may deliver from replicated queues (rule R14).
    pub fn lease_until(&self) -> Timestamp {
        Timestamp(self.lease.load(Ordering::Acquire))
    }

    /// Sets how long a node may be silent before it is fenced, while this node is the Raft leader. A time below
    /// [`FENCE_AFTER_MS`](crate::liveness::FENCE_AFTER_MS) counts as that.
    pub fn set_node_timeout(&self, timeout_ms: u64) {
        self.shared.node_timeout_ms.store(timeout_ms, Ordering::Relaxed);
    }

    /// How long a node may be silent before it is fenced, in milliseconds.
    pub fn node_timeout_ms(&self) -> u64 {
        let timeout_ms = self.shared.node_timeout_ms.load(Ordering::Relaxed);
        timeout_ms.max(crate::liveness::FENCE_AFTER_MS)
    }

    /// Who leads the agreement and who votes.
    pub fn status(&self) -> RaftStatus {
        self.proposals.status()
    }

    /// How far agreement is, for management.
    pub fn stats(&self) -> AgreementView {
        self.proposals.stats()
    }

    /// Ends: what has been written is answered, what waits is refused. Blocks until the store is let go.
    pub fn shutdown(&self) {
        self.proposals.close();
        self.shared.detach();
        let thread = self.thread.lock().take();
        // An answer may own the last reference to this value, and then this is that thread.
        if let Some(thread) = thread.filter(|_| std::thread::current().id() != self.thread_id) {
            // A panic in it has been told as a failure.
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
        // The first machine stays; a node attaches itself once.
        let _ = self.machine.set(machine);
    }

    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let Some(machine) = self.machine.get().and_then(Weak::upgrade) else {
            return Some(Err(BrokerError::ShuttingDown));
        };
        self.proposals.propose(&machine, command, now, done)
    }

    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback) {
        self.proposals.decide(command, now, done);
    }
}

/// What a node begins with.
struct Bootstrap {
    commands: Vec<Command>,
    now: Timestamp,
}

/// Tells of a failure, once; of a panic by itself.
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

/// What a node goes on with once it is open.
struct Started {
    state: RaftState,
    incarnation: Option<Incarnation>,
}

/// The thread that agrees.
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
        // One thread is enough: openraft waits for each write before it goes on.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.map_err(|error| OpenError::Thread(error.to_string()));
        let started = runtime.and_then(|runtime| {
            let started = runtime.block_on(self.start(store, first))?;
            Ok((runtime, started))
        });
        let (runtime, leader) = match started {
            Ok((runtime, (leader, started))) => {
                // The opener waits for this.
                let _ = opened.send(Ok(started));
                (runtime, leader)
            }
            Err(error) => {
                let _ = opened.send(Err(error));
                return;
            }
        };
        let ended = runtime.block_on(async {
            let ended = self.proposals.run(&leader, &self.shared).await;
            // What it could still say is in `ended`.
            let _ = leader.raft.shutdown().await;
            ended
        });
        self.proposals.refuse();
        if let Err(reason) = ended {
            reporter.report(reason);
        }
    }

    async fn start(
        &self,
        store: Arc<dyn MetaStore>,
        first: Bootstrap,
    ) -> Result<(LeaderClient, Started), OpenError> {
        let watermarks = Arc::clone(&self.shared.watermarks);
        if let Some(member) = &self.member {
            member.transport.set_last_log_index(watermarks.own_index());
        }
        let log = LogStore::open(Arc::clone(&store), watermarks).map_err(storage_error)?;
        let last = log.state().map_err(storage_error)?.last_log_id.map(|last| last.index);
        let machine = RaftMachine::open(Arc::clone(&self.shared), Arc::clone(&store))
            .map_err(storage_error)?;
        let config = if self.member.is_some() { cluster_config() } else { standalone_config() };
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
        if sole_voter {
            self.bootstrap(&leader, last, &first).await?;
        }
        let incarnation = match &self.member {
            Some(member) => Some(self.register(&leader, member, sole_voter, first.now).await?),
            None => None,
        };
        let state = self.shared.take_state();
        let state = state.ok_or_else(|| storage_error("the topology is taken already"))?;
        Ok((leader, Started { state, incarnation }))
    }

    /// Whether nobody else votes. A broker without a cluster whose log is that of a node, which has an address, is to stand
    /// alone first, whoever voted there.
    async fn is_sole_voter(&self, leader: &LeaderClient) -> Result<bool, OpenError> {
        if !leader.raft.is_initialized().await.map_err(storage_error)? {
            // Whoever joins is told by the others who they are.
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

    /// A node that has no others leads by itself, and begins with something.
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
        raft.wait(None).current_leader(self.me, "this node leads").await.map_err(storage_error)?;
        raft.wait(None)
            .applied_index_at_least(last, "the log is read")
            .await
            .map_err(storage_error)?;
        if self.shared.is_empty() {
            let commands = first.commands.iter().cloned().map(MetadataEntry::Topology).collect();
            let answers = proposals::commit_now(leader, &self.shared, commands, first.now);
            for answer in answers.await.map_err(OpenError::Kept)? {
                answer.into_topology().outcome.map_err(OpenError::First)?;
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
        heartbeat_interval: RAFT_HEARTBEAT_MS,
        election_timeout_min: ELECTION_TIMEOUT_MS.0,
        election_timeout_max: ELECTION_TIMEOUT_MS.1,
        max_payload_entries: APPEND_ENTRIES_MAX,
        install_snapshot_timeout: SNAPSHOT_TIMEOUT.as_millis() as u64,
        ..common_config()
    }
}

fn common_config() -> openraft::Config {
    openraft::Config {
        cluster_name: "leveret".into(),
        // `Shared::snapshot_is_due` says when.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: ENTRIES_KEPT_AFTER_SNAPSHOT,
        ..openraft::Config::default()
    }
}

#[cfg(test)]
mod tests;
