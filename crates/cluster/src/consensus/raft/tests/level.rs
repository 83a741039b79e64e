//! The feature level in clusters of real Raft nodes over loopback. An older release is a node that
//! offers only that release's protocol versions and allows only its level.

mod leases;

use std::io::ErrorKind;

use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::*;
use crate::consensus::encoding::{Batch, BatchId, StampedEntry, StoredVote};
use crate::consensus::raft::messages::{self, RaftRequest, RaftResponse};
use crate::metadata::MetadataChanges;
use crate::transport::{BoxFuture, CallHandler, Identity};
use crate::wire::{ClusterId, Frame, HandshakeRefusal, Hello, VERSION, VERSION_MAX};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq)]
enum Release {
    /// 0.1.0.
    Old,
    /// 0.2.0.
    Previous,
    /// This build, held at level 0.
    Held,
    New,
}

impl Release {
    /// Returns the newest protocol version and the highest level.
    fn limits(self) -> (u16, FeatureLevel) {
        match self {
            Self::Old => (VERSION, FeatureLevel::V0),
            Self::Previous => (4, FeatureLevel::V1),
            Self::Held => (VERSION_MAX, FeatureLevel::V0),
            Self::New => (VERSION_MAX, FeatureLevel(u8::MAX)),
        }
    }
}

/// The nodes are numbered from 1, as in the cluster. Node 3 is a witness.
struct Cluster {
    machines: Vec<Host>,
    runtime: Runtime,
}

struct Host {
    store: Arc<TestStore>,
    address: String,
    others: Vec<(NodeId, Arc<str>)>,
    process: Option<(Running, Arc<Transport>)>,
}

fn identity(cluster: u128, node: u64, name: &str) -> Identity {
    Identity {
        cluster: ClusterId(cluster),
        node: NodeId(node),
        name: name.into(),
        secret: b"a secret of ours"[..].into(),
        wrap: None,
        clock: Arc::new(|| NOW),
        draw: || [7; 32],
    }
}

fn role(node: u64) -> NodeRole {
    if node == 3 { NodeRole::Witness } else { NodeRole::Data }
}

impl Cluster {
    fn new(n: u64, release: Release) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let mut cluster = Self { machines: Vec::new(), runtime };
        (0..n).for_each(|_| cluster.add(release));
        cluster
    }

    fn add(&mut self, release: Release) {
        let node = self.machines.len() as u64 + 1;
        let listener = self.listen("127.0.0.1:0");
        let address = listener.local_addr().unwrap().to_string();
        let others = self.machines.first().map_or_else(Vec::new, |seed| {
            let non_member = identity(0, 0, &format!("n{node}"));
            let (name, address) = (Arc::clone(&non_member.name), address.as_str().into());
            let joined =
                join(&non_member, &seed.address, JoinRequest { name, address, role: role(node) });
            self.runtime.block_on(joined).unwrap().0.others
        });
        self.machines.push(Host { store: Arc::default(), address, others, process: None });
        self.start_on(node, release, listener);
    }

    /// The port of a process that has just stopped may still be in use for a moment.
    fn listen(&self, address: &str) -> TcpListener {
        self.wait("the port is free", async || match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => None,
            bound => Some(bound.unwrap()),
        })
    }

    fn restart(&mut self, node: u64, release: Release) {
        self.stop(node);
        let listener = self.listen(&self.host(node).address);
        self.start_on(node, release, listener);
    }

    fn stop(&mut self, node: u64) {
        if let Some((running, transport)) = self.machines[node as usize - 1].process.take() {
            transport.shutdown();
            running.consensus.shutdown();
        }
    }

    fn start_on(&mut self, node: u64, release: Release, listener: TcpListener) {
        let _in_runtime = self.runtime.enter();
        let (version, max) = release.limits();
        let transport = Transport::offering(identity(7, node, &format!("n{node}")), version);
        transport.listen(listener);
        let host = &mut self.machines[node as usize - 1];
        let member = MemberConfig {
            transport: Arc::clone(&transport),
            address: host.address.as_str().into(),
            role: role(node),
            others: host.others.clone(),
            store: DataDirId(node.into()),
            durable: Arc::new(|| 0),
        };
        let (sender, failed) = sync_channel(1);
        let opening = RaftOptions {
            store: Arc::clone(&host.store) as _,
            config: TopologyConfig::default(),
            first: first(),
            now: NOW,
            member: Some(member),
            failed: Box::new(move |reason| drop(sender.send(reason))),
        };
        let OpenedRaft { state, consensus, .. } =
            RaftConsensus::open_with_level_max(opening, max).unwrap();
        let node = Arc::new(Node { state: Mutex::new(state), panics: AtomicBool::new(false) });
        consensus.attach(Arc::downgrade(&node) as _);
        host.process = Some((Running { consensus, node, failed }, transport));
    }

    fn host(&self, node: u64) -> &Host {
        &self.machines[node as usize - 1]
    }

    fn running(&self, node: u64) -> &Running {
        &self.host(node).process.as_ref().unwrap().0
    }

    fn level(&self, node: u64) -> FeatureLevel {
        self.running(node).node.state.lock().metadata.feature_level()
    }

    fn wait<T>(&self, what: &str, poll: impl AsyncFn() -> Option<T>) -> T {
        let found = async {
            loop {
                match poll().await {
                    Some(found) => return found,
                    None => tokio::time::sleep(POLL_INTERVAL).await,
                }
            }
        };
        let found = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, found).await });
        found.unwrap_or_else(|_| panic!("never true: {what}"))
    }

    /// Waits until node 1 reports exactly one blocker, and checks that every log is still readable
    /// by 0.1.0.
    fn assert_blocked_by(&self, node: u64, blocker: LevelBlocker) {
        self.wait(&format!("node {node} {blocker}"), async || {
            let blockers = self.running(1).consensus.feature_level_blockers().await;
            (blockers == [(NodeId(node), blocker)]).then_some(())
        });
        for host in &self.machines {
            assert!(host.store.read(0, u64::MAX).unwrap().iter().all(|(_, entry)| entry[0] == 1));
        }
    }

    fn wait_for_level(&self, level: FeatureLevel) {
        for node in 1..=self.machines.len() as u64 {
            self.wait("the level rises", async || (self.level(node) == level).then_some(()));
        }
    }

    /// Returns a transport that calls node 1 and handles no calls.
    fn caller(&self, identity: Identity, version: u16) -> Arc<Transport> {
        let _in_runtime = self.runtime.enter();
        let transport = Transport::offering(identity, version);
        transport.set_call_handler(Arc::new(NoopHandler));
        transport.add_peer(NodeId(1), &self.host(1).address);
        transport
    }

    fn request(&self, caller: &Transport, request: &RaftRequest) -> RaftResponse {
        self.wait("node 1 answers", async || {
            let frame = messages::frame(request).unwrap();
            messages::read(&caller.call(NodeId(1), frame, TIMEOUT).await.ok()?).unwrap()
        })
    }
}

struct NoopHandler;

impl CallHandler for NoopHandler {
    fn refuses(&self, _: &Hello) -> Option<HandshakeRefusal> {
        None
    }

    fn call(&self, _: NodeId, _: Frame) -> BoxFuture<Option<Frame>> {
        Box::pin(async { None })
    }
}

#[test]
fn a_new_cluster_is_at_the_highest_level_before_any_node_has_started() {
    let mut cluster = Cluster::new(1, Release::New);
    assert_eq!(cluster.level(1), FeatureLevel::SUPPORTED);
    cluster.add(Release::New);
    assert_eq!(cluster.level(2), FeatureLevel::SUPPORTED);
}

#[test]
fn the_level_rises_only_when_every_member_is_up_upgraded_and_not_held() {
    let mut cluster = Cluster::new(3, Release::Old);
    cluster.restart(1, Release::New);
    cluster.restart(2, Release::New);
    cluster.assert_blocked_by(3, LevelBlocker::OlderRelease);
    // Node 2 has reported its support, and is rolled back.
    cluster.restart(2, Release::Old);
    cluster.restart(3, Release::New);
    cluster.assert_blocked_by(2, LevelBlocker::OlderRelease);
    cluster.restart(2, Release::Held);
    cluster.assert_blocked_by(2, LevelBlocker::Held(FeatureLevel::V0));
    // A held cluster of new nodes admits an old one again.
    cluster.restart(3, Release::Old);
    cluster.running(2).consensus.set_feature_level_max(FeatureLevel::SUPPORTED);
    cluster.assert_blocked_by(3, LevelBlocker::OlderRelease);
    cluster.stop(3);
    cluster.assert_blocked_by(3, LevelBlocker::Unreachable);
    cluster.restart(3, Release::New);
    cluster.wait_for_level(FeatureLevel::SUPPORTED);
}

#[test]
fn the_level_rises_to_the_highest_one_that_all_members_allow() {
    let mut cluster = Cluster::new(3, Release::Held);
    cluster.restart(3, Release::Previous);
    let allow = |cluster: &Cluster, max| {
        (1..=2).for_each(|node| cluster.running(node).consensus.set_feature_level_max(max));
    };
    allow(&cluster, FeatureLevel::SUPPORTED);
    cluster.wait_for_level(FeatureLevel::V1);
    allow(&cluster, FeatureLevel::V1);
    cluster.restart(3, Release::New);
    let held = [1, 2].map(|node| (NodeId(node), LevelBlocker::Held(FeatureLevel::V1)));
    cluster.wait("only the holds remain", async || {
        (cluster.running(1).consensus.feature_level_blockers().await == held).then_some(())
    });
    assert_eq!(cluster.level(1), FeatureLevel::V1);
    allow(&cluster, FeatureLevel::SUPPORTED);
    cluster.wait_for_level(FeatureLevel::SUPPORTED);
}

#[test]
fn an_older_release_cannot_join_once_the_level_has_risen() {
    let cluster = Cluster::new(1, Release::New);
    for release in [Release::Old, Release::Previous] {
        let old = cluster.caller(identity(0, 0, "old"), release.limits().0);
        let join = JoinRequest { name: "old".into(), address: "".into(), role: NodeRole::Data };
        let response = cluster.request(&old, &RaftRequest::Join(join));
        let level = format!("feature level {}", FeatureLevel::SUPPORTED);
        let is_clear = |text: &str| text.contains(&level) && text.contains("upgrade");
        assert!(matches!(&response, RaftResponse::Refused(text) if is_clear(text)), "{response:?}");
    }
    assert_eq!(cluster.running(1).node.state.lock().metadata.nodes().count(), 1);
}

#[test]
fn an_older_release_that_connected_before_the_rise_cannot_register_after_it() {
    let cluster = Cluster::new(1, Release::Held);
    let old = cluster.caller(identity(7, 2, "n2"), VERSION);
    assert!(matches!(cluster.request(&old, &RaftRequest::AwaitApplied(0)), RaftResponse::Done));
    cluster.running(1).consensus.set_feature_level_max(FeatureLevel::V1);
    cluster.wait("the level rises", async || (cluster.level(1) == FeatureLevel::V1).then_some(()));
    let register = ClusterCommand::Register { node: NodeId(2), store: DataDirId(2), durable: 0 };
    let mut changes =
        [StampedEntry { at: NOW, change: StoredChange::Cluster(register) }].into_iter();
    let batch = Batch::collect(BatchId::default(), &mut changes, 1, usize::MAX).unwrap();
    let response = cluster.request(&old, &RaftRequest::Propose(batch.bytes().into()));
    let is_clear = |text: &str| text.contains("feature level 1");
    assert!(matches!(&response, RaftResponse::Refused(text) if is_clear(text)), "{response:?}");
}

#[test]
fn an_entry_that_cannot_be_decoded_stops_a_running_node() {
    let cluster = Cluster::new(1, Release::New);
    let leader = cluster.caller(identity(7, 2, "n2"), VERSION_MAX);
    let stored_vote = StoredVote { term: 9, node: 2, committed: true };
    let entries = vec![[200, 0, 0].into()];
    let append = RaftRequest::Append { stored_vote, prev: None, entries, commit: None };
    assert!(matches!(cluster.request(&leader, &append), RaftResponse::Refused(_)));
    let reason = cluster.running(1).failed.recv_timeout(TIMEOUT).unwrap();
    assert!(reason.contains("version 200 of the format is not known"), "{reason}");
}

#[test]
fn a_raise_is_refused_after_a_member_has_joined_or_restarted() {
    let add = |name: &str| ClusterCommand::AddNode {
        name: name.into(),
        addresses: Vec::new(),
        role: NodeRole::Data,
    };
    let restart = ClusterCommand::Register { node: NodeId(1), store: DataDirId(1), durable: 0 };
    for (between, node) in [(add("b"), 2), (restart, 1)] {
        let (mut metadata, mut changes) = (Metadata::default(), MetadataChanges::default());
        metadata.apply(&add("a"), &mut changes).unwrap();
        let (level, members) = (FeatureLevel::V1, metadata.incarnations());
        metadata.apply(&between, &mut changes).unwrap();
        let raise = ClusterCommand::RaiseFeatureLevel { level, members };
        assert_eq!(
            metadata.apply(&raise, &mut changes),
            Err(MetadataError::OldIncarnation(NodeId(node)))
        );
        assert_eq!(metadata.feature_level(), FeatureLevel::V0);
    }
}

#[test]
fn a_directory_that_leaves_its_cluster_keeps_the_level_in_its_snapshot() {
    let mut cluster = Cluster::new(1, Release::New);
    cluster.stop(1);
    let store = &cluster.host(1).store;
    for _ in 0..2 {
        let level = open(store).node.state.lock().metadata.feature_level();
        assert_eq!(level, FeatureLevel::SUPPORTED);
    }
    assert_eq!(store.snapshot().unwrap().unwrap().data[1], FeatureLevel::SUPPORTED.0);
}

#[test]
fn a_standalone_log_starts_at_the_allowed_level_and_opening_it_never_raises_that() {
    for level in (0..=FeatureLevel::SUPPORTED.0).map(FeatureLevel) {
        let store = Arc::new(TestStore::default());
        for max in [level, FeatureLevel(u8::MAX), FeatureLevel::V0] {
            let opening = RaftOptions {
                store: Arc::clone(&store) as _,
                config: TopologyConfig::default(),
                first: first(),
                now: NOW,
                member: None,
                failed: Box::new(drop),
            };
            let OpenedRaft { state, .. } =
                RaftConsensus::open_with_level_max(opening, max).unwrap();
            assert_eq!(state.metadata.feature_level(), level);
            assert!(state.topology.user("guest").is_some());
        }
        let log = store.read(0, u64::MAX).unwrap();
        let is_readable_by_0_1_0 = log.iter().all(|(_, entry)| entry[0] == 1);
        assert_eq!(is_readable_by_0_1_0, level == FeatureLevel::V0);
    }
}
