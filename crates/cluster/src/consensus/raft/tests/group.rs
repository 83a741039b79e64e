//! Three-node Raft in virtual time: openraft on this crate's log and state machine. A seed
//! partitions the network, restarts nodes and triggers snapshots. Every acknowledged command must
//! end up on all nodes, in the same order.

mod slow;
mod timeouts;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leveret_model::{Command, Topology, TopologyConfig};
use leveret_store::{MemoryMeta, MetaKey, MetaSnapshot, MetaStore as _};
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, Membership, OptionalSend, Raft, RaftMetrics, Snapshot, SnapshotPolicy};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{NOW, TestStore, declare, first, open};
use crate::consensus::encoding::{self, Batch, StampedEntry, StoredLogId, StoredVote};
use crate::consensus::raft::append::{AppendResult, Appender, payload_bytes};
use crate::consensus::raft::catch_up::catch_up;
use crate::consensus::raft::handler::RequestHandler;
use crate::consensus::raft::heartbeat::HeartbeatTask;
use crate::consensus::raft::leader::LeaderClient;
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::RaftMachine;
use crate::consensus::raft::network::Network;
use crate::consensus::raft::proposals::commit_now;
use crate::consensus::raft::quorum::confirm_leadership;
use crate::consensus::raft::shared::Shared;
use crate::consensus::raft::types::{
    Config, RaftMembership, Vote, log_id, snapshot_header, stored_log_id,
};
use crate::consensus::{ApplyResult, MetadataEntry, RaftState};
use crate::ids::{DataDirId, Incarnation, NodeId};
use crate::legacy::raft::StoredChange;
use crate::metadata::{ClusterCommand, NodeRole};

const NODES: u64 = 3;

/// The number of proposals in one run.
const ROUNDS: u32 = 150;

/// The timeout of a proposal, in virtual time. There may be no leader to complete it.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How long a healed group may take to commit, in virtual time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The simulated network.
struct Router {
    rafts: Mutex<BTreeMap<u64, Raft<Config>>>,
    cut: Mutex<BTreeSet<(u64, u64)>>,
    random: Mutex<StdRng>,
    /// The connections to these nodes are slow.
    slow: Mutex<BTreeMap<u64, SlowPath>>,
}

/// The connection to one node.
#[derive(Clone, Copy, Default)]
struct SlowPath {
    latency_ms: u64,
    bytes_per_ms: usize,
    /// The bytes of entries that it has carried.
    carried: usize,
}

/// The connection from one node to another is cut.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the connection from {0} to {1} is cut")]
struct Cut(u64, u64);

impl Router {
    /// Simulates a one-way trip with a random delay.
    async fn pass(&self, from: u64, to: u64) -> Result<(), Unreachable> {
        let ms = self.random.lock().random_range(0..15);
        tokio::time::sleep(Duration::from_millis(ms)).await;
        if self.cut.lock().contains(&(from, to)) {
            return Err(Unreachable::new(&Cut(from, to)));
        }
        Ok(())
    }

    fn raft(&self, of: u64) -> Result<Raft<Config>, Unreachable> {
        self.rafts.lock().get(&of).cloned().ok_or_else(|| Unreachable::new(&Cut(of, of)))
    }
}

/// One node's access to the simulated network.
#[derive(Clone)]
struct SimNetwork {
    router: Arc<Router>,
    me: u64,
}

impl RaftNetworkFactory<Config> for SimNetwork {
    type Network = SimClient;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> SimClient {
        let path = SimPath { router: Arc::clone(&self.router), me: self.me, target };
        SimClient { path, appender: Appender::new(target) }
    }
}

/// The client from one node to another.
struct SimClient {
    path: SimPath,
    appender: Appender,
}

#[derive(Clone)]
struct SimPath {
    router: Arc<Router>,
    me: u64,
    target: u64,
}

impl SimPath {
    async fn append(self, rpc: AppendEntriesRequest<Config>) -> AppendResult {
        let bytes: usize = rpc.entries.iter().map(payload_bytes).sum();
        let ms = self.router.slow.lock().get_mut(&self.target).map_or(0, |path| {
            path.carried += bytes;
            path.latency_ms + (bytes / path.bytes_per_ms) as u64
        });
        tokio::time::sleep(Duration::from_millis(ms)).await;
        self.call(async move |raft| raft.append_entries(rpc).await).await
    }

    /// Simulates a round trip. If the response is lost, the request has still taken effect.
    async fn call<T, E, F>(&self, work: impl FnOnce(Raft<Config>) -> F) -> Result<T, Unreachable>
    where
        E: std::error::Error + 'static,
        F: Future<Output = Result<T, E>>,
    {
        self.router.pass(self.me, self.target).await?;
        let raft = self.router.raft(self.target)?;
        let done = work(raft).await.map_err(|error| Unreachable::new(&error))?;
        self.router.pass(self.target, self.me).await?;
        Ok(done)
    }
}

impl RaftNetwork<Config> for SimClient {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Config>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        let Self { path, appender } = self;
        Ok(appender.append(rpc, |rpc| path.clone().append(rpc)).await?)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, BasicNode, RaftError<u64>>> {
        Ok(self.path.call(async move |raft| raft.vote(rpc).await).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<Config>,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<Config, Fatal<u64>>> {
        Ok(self
            .path
            .call(async move |raft| raft.install_full_snapshot(vote, snapshot).await)
            .await?)
    }
}

/// Three nodes whose stores survive restarts.
struct Group {
    router: Arc<Router>,
    stores: BTreeMap<u64, Arc<MemoryMeta>>,
    shared: BTreeMap<u64, Arc<Shared>>,
    /// The number of starts of all nodes together.
    starts: u64,
    random: StdRng,
}

fn config() -> openraft::Config {
    openraft::Config {
        cluster_name: "leveret".into(),
        heartbeat_interval: 100,
        election_timeout_min: 400,
        election_timeout_max: 800,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 2,
        ..openraft::Config::default()
    }
}

impl Group {
    async fn new(seed: u64) -> Self {
        let router = Router {
            rafts: Mutex::default(),
            cut: Mutex::default(),
            slow: Mutex::default(),
            random: Mutex::new(StdRng::seed_from_u64(seed)),
        };
        let mut group = Self {
            router: Arc::new(router),
            stores: (1..=NODES).map(|node| (node, Arc::default())).collect(),
            shared: BTreeMap::new(),
            starts: 1,
            random: StdRng::seed_from_u64(seed),
        };
        for node in 1..=NODES {
            group.start(node).await;
        }
        let members: BTreeMap<_, _> =
            (1..=NODES).map(|node| (node, BasicNode::default())).collect();
        group.raft(1).initialize(members).await.unwrap();
        group
    }

    fn raft(&self, node: u64) -> Raft<Config> {
        self.router.raft(node).unwrap()
    }

    fn handler(&self, me: u64) -> RequestHandler {
        RequestHandler {
            raft: self.raft(me),
            network: Network(None),
            shared: Arc::clone(&self.shared[&me]),
            proposals: Arc::default(),
            controller: Arc::default(),
            me,
            clock: Arc::new(|| NOW),
            arrived: Arc::default(),
        }
    }

    async fn start(&mut self, node: u64) {
        let store = Arc::clone(&self.stores[&node]);
        let shared = Arc::new(Shared::new(TopologyConfig::default(), node, self.starts));
        self.starts += 1;
        let log = LogStore::open(Arc::clone(&store) as _, &shared).unwrap();
        let machine = RaftMachine::open(Arc::clone(&shared), store).unwrap();
        let network = SimNetwork { router: Arc::clone(&self.router), me: node };
        let config = Arc::new(config().validate().unwrap());
        let raft = Raft::new(node, config, network, log, machine).await.unwrap();
        self.router.rafts.lock().insert(node, raft);
        self.shared.insert(node, shared);
    }

    /// Proposes on the current leader. Returns whether the proposal was acknowledged.
    async fn propose(&self, commands: &[Command]) -> bool {
        for node in 1..=NODES {
            let raft = self.raft(node);
            if raft.current_leader().await != Some(node) {
                continue;
            }
            let changes = commands.iter().cloned().map(StoredChange::Topology).collect();
            let leader = LeaderClient { raft, network: Network(None), me: node };
            let committed = commit_now(&leader, &self.shared[&node], changes, NOW);
            if let Ok(Ok(results)) = tokio::time::timeout(TIMEOUT, committed).await {
                let refused = |result: &ApplyResult| matches!(result, ApplyResult::Topology(of) if of.outcome.is_err());
                assert!(!results.iter().any(refused), "{results:?}");
                return true;
            }
        }
        false
    }

    /// Injects a random fault, or heals the network.
    async fn disturb(&mut self) {
        let node = self.random.random_range(1..=NODES);
        let other = node % NODES + 1;
        match self.random.random_range(0..10) {
            0 => drop(self.router.cut.lock().insert((node, other))),
            1 => self.router.cut.lock().extend([(node, other), (other, node)]),
            2 => {
                let network = (1..=NODES).flat_map(|third| [(node, third), (third, node)]);
                self.router.cut.lock().extend(network);
            }
            3..6 => self.router.cut.lock().clear(),
            6 | 7 => {
                self.raft(node).shutdown().await.unwrap();
                self.start(node).await;
            }
            8 => self.raft(node).trigger().snapshot().await.unwrap(),
            _ => {
                let ms = self.random.random_range(0..2_000);
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
        }
    }

    /// Heals the network, and returns each node's topology once it has caught up.
    async fn settle(&mut self) -> Vec<Topology> {
        self.router.cut.lock().clear();
        let deadline = tokio::time::timeout(RECOVERY_TIMEOUT, async {
            while !self.propose(&[declare("last")]).await {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        deadline.await.expect("a healed group commits");
        let applied =
            |raft: &Raft<Config>| raft.metrics().borrow().last_applied.map(|log| log.index);
        let last = (1..=NODES).map(|node| applied(&self.raft(node))).max().unwrap();
        for node in 1..=NODES {
            let raft = self.raft(node);
            raft.wait(Some(RECOVERY_TIMEOUT))
                .applied_index_at_least(last, "caught up")
                .await
                .unwrap();
        }
        (1..=NODES).map(|node| self.shared[&node].take_state().unwrap().topology).collect()
    }
}

fn in_virtual_time<T>(run: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, run)
}

/// Runs one seed, and returns the number of acknowledged proposals.
async fn run(seed: u64) -> usize {
    let mut group = Group::new(seed).await;
    while !group.propose(&first()).await {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut acknowledged = Vec::new();
    for n in 0..ROUNDS {
        if group.random.random_bool(0.3) {
            group.disturb().await;
        }
        let name = format!("q{n}");
        if group.propose(&[declare(&name)]).await {
            acknowledged.push(name);
        }
    }
    let topologies = group.settle().await;
    for topology in &topologies {
        for name in &acknowledged {
            assert!(topology.queue("/", name).is_some(), "seed {seed}: {name} is lost");
        }
        let commands = topology.snapshot_commands();
        assert_eq!(commands, topologies[0].snapshot_commands(), "seed {seed}");
    }
    acknowledged.len()
}

#[test]
fn acknowledged_commands_reach_all_nodes_despite_faults() {
    const SEEDS: u64 = 12;
    let acknowledged: usize = (0..SEEDS).map(|seed| in_virtual_time(run(seed))).sum();
    let proposed = usize::try_from(SEEDS).unwrap() * ROUNDS as usize;
    assert!(acknowledged > proposed / 3, "{acknowledged} of {proposed} acknowledged");
}

#[test]
fn follower_with_a_rolled_back_log_does_not_stop_the_leader() {
    in_virtual_time(async {
        let mut group = Group::new(1).await;
        while !group.propose(&first()).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let leader = group.raft(1).current_leader().await.unwrap();
        let old = leader % NODES + 1;
        let last_index = |group: &Group| {
            group.raft(old).metrics().borrow().last_applied.map_or(0, |log| log.index)
        };
        let stored = Arc::new((*group.stores[&old]).clone());
        let before = last_index(&group);
        for n in 0..5 {
            assert!(group.propose(&[declare(&format!("q{n}"))]).await);
        }
        group
            .raft(old)
            .wait(Some(RECOVERY_TIMEOUT))
            .applied_index_at_least(Some(before + 5), "caught up")
            .await
            .unwrap();
        group.raft(old).shutdown().await.unwrap();
        group.stores.insert(old, stored);
        group.start(old).await;
        for n in 5..10 {
            assert!(group.propose(&[declare(&format!("q{n}"))]).await, "{n}");
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        assert!(group.raft(leader).metrics().borrow().running_state.is_ok());
    });
}

#[test]
fn member_state_converts_to_standalone() {
    let run = async {
        let mut group = Group::new(1).await;
        while !group.propose(&first()).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        for n in 0..5 {
            assert!(group.propose(&[declare(&format!("q{n}"))]).await);
        }
        let leader = group.raft(1).current_leader().await.unwrap();
        let client = LeaderClient { raft: group.raft(leader), network: Network(None), me: leader };
        let note = StoredChange::Cluster(ClusterCommand::NoteLog { node: NodeId(3), last: 5 });
        commit_now(&client, &group.shared[&leader], vec![note], NOW).await.unwrap();
        let last = group.raft(leader).metrics().borrow().last_log_index;
        for node in 1..=NODES {
            let wait = group.raft(node).wait(Some(RECOVERY_TIMEOUT));
            wait.applied_index_at_least(last, "caught up").await.unwrap();
        }
        group.raft(2).shutdown().await.unwrap();
        group.stores.remove(&2).unwrap()
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let store = builder.enable_time().start_paused(true).build().unwrap().block_on(run);
    let test_store = Arc::new(TestStore { memory: (*store).clone(), ..TestStore::default() });
    // The second start finds the state already converted.
    for start in 0..2 {
        let running = open(&test_store);
        let n = running
            .node
            .with(|topology| topology.vhosts().map(|vhost| vhost.queues().count()).sum::<usize>());
        assert_eq!(n, 5 + start);
        // A different node may later join as node 3, with an empty log.
        assert_eq!(running.consensus.shared.watermarks.get(3), 0);
        running.execute(declare(&format!("standalone-{start}")));
    }
}

/// Returns the store of a cluster member with this Raft membership.
fn store_with_membership(members: Membership<u64, BasicNode>) -> MemoryMeta {
    let mut state = RaftState::new(TopologyConfig::default());
    for command in first() {
        state.apply(&MetadataEntry::Topology(command), NodeId(1), NOW);
    }
    for (id, node) in members.nodes() {
        let (name, addresses) = (format!("n{id}").into(), vec![node.addr.as_str().into()]);
        let add = ClusterCommand::AddNode { name, addresses, role: NodeRole::Data };
        state.apply(&MetadataEntry::Cluster(add), NodeId(1), NOW);
    }
    let end = log_id(StoredLogId { term: 1, node: 1, index: 9 });
    let header = snapshot_header(Some(end), &RaftMembership::new(Some(end), members)).unwrap();
    let data = encoding::snapshot(&state.durable_state(), &[], &Vec::new()).unwrap();
    let (mark, stored_vote) =
        (stored_log_id(&end), StoredVote { term: 2, node: 1, committed: false });
    let store = MemoryMeta::default();
    store.put_snapshot(&MetaSnapshot { header, data }).unwrap();
    store.purge(end.index, &encoding::value(&mark).unwrap()).unwrap();
    store.put(MetaKey::Vote, &encoding::value(&stored_vote).unwrap()).unwrap();
    store
}

/// Returns a membership of nodes 1 to `n` with these voter sets.
fn members(n: u64, voters: Vec<BTreeSet<u64>>) -> Membership<u64, BasicNode> {
    let node = |id: u64| (id, BasicNode { addr: format!("n{id}:1") });
    Membership::new(voters, (1..=n).map(node).collect::<BTreeMap<_, _>>())
}

#[test]
fn sole_voter_of_two_members_converts_to_standalone() {
    let memory = store_with_membership(members(2, vec![[1].into()]));
    let test_store = Arc::new(TestStore { memory, ..TestStore::default() });
    for _ in 0..2 {
        let running = open(&test_store);
        assert_eq!(running.node.state.lock().metadata.nodes().count(), 0);
        assert!(running.node.with(|topology| topology.vhost("/").is_some()));
    }
}

#[test]
fn next_leader_completes_an_interrupted_membership_change() {
    in_virtual_time(async {
        let mut group = Group::new(1).await;
        for node in 1..=NODES {
            group.raft(node).shutdown().await.unwrap();
            // Node 1 was the only voter, and crashed while adding the others.
            let stored = store_with_membership(members(NODES, vec![[1].into(), [1, 2, 3].into()]));
            group.stores.insert(node, Arc::new(stored));
        }
        for node in 1..=NODES {
            group.start(node).await;
        }
        let wait = group.raft(1).wait(Some(RECOVERY_TIMEOUT));
        let led = wait.metrics(|metrics| metrics.current_leader.is_some(), "a leader").await;
        let me = led.unwrap().current_leader.unwrap();
        let alive = HeartbeatTask {
            handler: group.handler(me),
            network: Network(None),
            incarnation: Incarnation(1),
            durable: Arc::new(|| 0),
            lease: Arc::default(),
            until: Arc::default(),
            changing: Arc::default(),
        };
        tokio::spawn(alive.run());
        let ended = |metrics: &RaftMetrics<u64, BasicNode>| {
            metrics.membership_config.membership().get_joint_config().len() == 1
        };
        for node in 1..=NODES {
            let wait = group.raft(node).wait(Some(RECOVERY_TIMEOUT));
            wait.metrics(ended, "joint consensus has ended").await.unwrap();
        }
    });
}

#[test]
fn node_fenced_early_counts_as_serving_until_its_lease_expires() {
    in_virtual_time(async {
        let shared = Shared::new(TopologyConfig::default(), 2, 1);
        let (node, incarnation, store) = (NodeId(1), Incarnation(1), DataDirId(1));
        let (name, addresses) = ("n1".into(), Vec::new());
        let commands = [
            ClusterCommand::AddNode { name, addresses, role: NodeRole::Data },
            ClusterCommand::Register { node, store, durable: 0 },
            ClusterCommand::Fence { node, incarnation, lease_over: false },
        ];
        let changes = commands.into_iter().map(StoredChange::Cluster);
        let mut stamps = changes.map(|change| StampedEntry { at: NOW, change });
        let batch_id = shared.unnumbered_batch_id();
        let batch = Batch::collect(batch_id, &mut stamps, usize::MAX, usize::MAX).unwrap();
        shared.apply(1, &batch).unwrap();
        let lease = Duration::from_secs(2);
        assert!(shared.may_serve(node, lease));
        tokio::time::sleep(lease).await;
        assert!(!shared.may_serve(node, lease));
    });
}

#[test]
fn watermarks_survive_a_snapshot_and_restart() {
    let run = async {
        let mut group = Group::new(1).await;
        while !group.propose(&first()).await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let old = Arc::new((*group.stores[&3]).clone());
        let leader = group.raft(1).current_leader().await.unwrap();
        let last_index = group.raft(leader).metrics().borrow().last_log_index.unwrap();
        let note = ClusterCommand::NoteLog { node: NodeId(3), last: last_index + 1 };
        for change in [StoredChange::Topology(declare("q")), StoredChange::Cluster(note)] {
            let raft = group.raft(leader);
            let client = LeaderClient { raft, network: Network(None), me: leader };
            commit_now(&client, &group.shared[&leader], vec![change], NOW).await.unwrap();
        }
        for node in [1, 2] {
            let wait = group.raft(node).wait(Some(RECOVERY_TIMEOUT));
            wait.applied_index_at_least(Some(last_index + 2), "caught up").await.unwrap();
            group.raft(node).trigger().snapshot().await.unwrap();
            let wait = group.raft(node).wait(Some(RECOVERY_TIMEOUT));
            wait.metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.unwrap();
            group.raft(node).shutdown().await.unwrap();
            group.start(node).await;
            assert_eq!(group.shared[&node].watermarks.get(3), last_index + 1);
        }
        group.raft(3).shutdown().await.unwrap();
        group.stores.insert(3, old);
        group.start(3).await;
        assert!(group.shared[&3].watermarks.own_index().load(Ordering::Acquire) < last_index + 1);
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(run);
}
