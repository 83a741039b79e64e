//! An in-memory test cluster: Raft commits immediately, and frames move only when a test says so.

use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;

use leveret_cluster::ids::{DataDirId, Incarnation, NodeId};
use leveret_cluster::metadata::{ClusterCommand, Metadata, MetadataChanges, NodeRole};
use leveret_cluster::wire::{Frame, PAYLOAD_BYTES_MAX};
use leveret_cluster::{
    ApplyResult as Applied, ClusterCallback, ClusterCommandError, MetaConsensus, MetadataEntry,
    ProposalCallback, ProposalResult, StateMachine,
};
use leveret_engine::auth::{HashAlgorithm, PasswordHash};
use leveret_engine::command::{ApplyTo, PolicySpec, QueueDeclare};
use leveret_engine::limits::TopologyLimits;
use leveret_engine::topology::{TopologyConfig, default_commands};
use leveret_engine::{Command, Outcome, ParameterValue, QueueId, Table, Timestamp, Topology};
use leveret_store::Slot;

use crate::node::{Node, NodeConfig};
use crate::state::Membership;

pub(super) use crate::testing::{Client, bodies};

pub(super) const NOW: Timestamp = Timestamp(1_000_000);

/// A fake Raft log that applies each proposal on all nodes immediately.
#[derive(Default)]
struct FakeRaft {
    machines: Mutex<Vec<(NodeId, Weak<dyn StateMachine>)>>,
}

struct FakeRaftNode {
    log: Arc<FakeRaft>,
    node: NodeId,
}

impl FakeRaftNode {
    fn apply(&self, entry: &MetadataEntry, now: Timestamp) -> Option<Applied> {
        let machines = self.log.machines.lock().unwrap().clone();
        let mut own = None;
        for (node, machine) in machines {
            let Some(machine) = machine.upgrade() else { continue };
            let applied = machine.apply(entry, self.node, now);
            if node == self.node {
                own = Some(applied);
            }
        }
        own
    }
}

impl MetaConsensus for FakeRaftNode {
    fn attach(&self, machine: Weak<dyn StateMachine>) {
        self.log.machines.lock().unwrap().push((self.node, machine));
    }

    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        _done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let machines = self.log.machines.lock().unwrap().clone();
        let own = machines.iter().find(|(node, _)| *node == self.node)?.1.upgrade()?;
        let settled = own.offer(&command, now).or_else(|| {
            match self.apply(&MetadataEntry::Topology(command), now)? {
                Applied::Topology(settled) => Some(settled),
                Applied::Cluster(_) => None,
            }
        })?;
        for next in settled.next {
            let _ = self.propose(next, now, Box::new(|_| {}));
        }
        Some(settled.outcome)
    }

    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback) {
        if let Some(Applied::Cluster(decided)) = self.apply(&MetadataEntry::Cluster(command), now) {
            done(decided.map_err(ClusterCommandError::from));
        }
    }
}

/// A cluster with the node ids 1 to n.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Arc<Node>>,
}

impl Cluster {
    pub(super) fn new(n: u64) -> Self {
        let mut metadata = Metadata::default();
        let mut changes = MetadataChanges::default();
        for n in 1..=n {
            let (name, addresses) = (format!("rabbit@{n}").into(), Vec::new());
            let add = ClusterCommand::AddNode { name, addresses, role: NodeRole::Data };
            metadata.apply(&add, &mut changes).unwrap();
            let (node, store) = (NodeId(n), DataDirId(n.into()));
            let register = ClusterCommand::Register { node, store, durable: 0 };
            metadata.apply(&register, &mut changes).unwrap();
        }
        let log = Arc::new(FakeRaft::default());
        let nodes = (1..=n).map(|n| {
            let raft = FakeRaftNode { log: Arc::clone(&log), node: NodeId(n) };
            let me = Membership { node: NodeId(n), incarnation: Incarnation(n) };
            Node::new(config(me, metadata.clone(), raft), NOW)
        });
        let cluster = Self { nodes: nodes.collect() };
        for a in 1..=n {
            cluster.lease(a, 0);
            for b in (1..=n).filter(|b| *b != a) {
                cluster.node(a).peer_up(NodeId(b), Incarnation(b), NOW);
            }
        }
        cluster
    }

    pub(super) fn node(&self, n: u64) -> &Arc<Node> {
        &self.nodes[n as usize - 1]
    }

    /// Grants node `n` a 60 s lease, `after_ms` after [`NOW`].
    pub(super) fn lease(&self, n: u64, after_ms: u64) {
        self.node(n).set_lease(NOW.plus(after_ms + 60_000), NOW.plus(after_ms));
    }

    /// Delivers frames, through their wire encoding, until none are left.
    pub(super) fn flow(&self) {
        while self.flow_once() {}
    }

    fn flow_once(&self) -> bool {
        let mut any = false;
        for (at, node) in self.nodes.iter().enumerate() {
            // An epoch's first entry must be fsynced. The data is discarded, since nothing reads
            // it.
            while let Some(sealed) = node.seal(Waker::noop(), &mut || Ok(Slot(0))).unwrap() {
                node.synced(sealed, NOW);
            }
            for (to, frame) in node.take_frames(Waker::noop()) {
                let mut bytes = Vec::new();
                frame.encode(0, &mut bytes).unwrap();
                let read = Frame::decode(&bytes, PAYLOAD_BYTES_MAX).unwrap();
                let (frame, ..) = read.expect("a whole frame");
                self.node(to.0).receive_frame(NodeId(at as u64 + 1), frame, NOW);
                any = true;
            }
            node.resume_senders(NOW);
        }
        any
    }

    /// Returns a new client of node `n`.
    pub(super) fn client(&self, n: u64) -> Client {
        Client::new(self.node(n), NOW)
    }

    /// Delivers the frames that node `n` has ready.
    pub(super) fn flow_from(&self, n: u64) {
        for (to, frame) in self.node(n).take_frames(Waker::noop()) {
            self.node(to.0).receive_frame(NodeId(n), frame, NOW);
        }
    }

    /// Disconnects two nodes, and drops the frames in flight between them.
    pub(super) fn cut(&self, a: u64, b: u64) {
        for (of, to) in [(a, b), (b, a)] {
            self.node(of).peer_down(NodeId(to), NOW);
            self.node(of).peer_silent(NodeId(to), NOW);
        }
    }

    pub(super) fn heal_between(&self, a: u64, b: u64) {
        self.node(a).peer_up(NodeId(b), Incarnation(b), NOW);
        self.node(b).peer_up(NodeId(a), Incarnation(a), NOW);
    }

    /// Disconnects node `n` from all others and fences it.
    pub(super) fn lose(&self, n: u64) {
        for other in (1..=self.nodes.len() as u64).filter(|other| *other != n) {
            self.cut(n, other);
        }
        let (node, incarnation) = (NodeId(n), Incarnation(n));
        self.decide(ClusterCommand::Fence { node, incarnation, lease_over: true });
    }

    pub(super) fn decide(&self, command: ClusterCommand) {
        self.node(1).propose_cluster_command(
            command,
            NOW,
            Box::new(|decided| assert!(decided.is_ok())),
        );
    }

    /// Sets a policy that mirrors every queue on all nodes.
    pub(super) fn mirror_all(&self) {
        let policy = PolicySpec {
            vhost: "/".into(),
            name: "ha".into(),
            pattern: ".*".into(),
            apply_to: ApplyTo::Queues,
            priority: 0,
            definition: vec![("ha-mode".into(), ParameterValue::String("all".into()))],
        };
        self.propose(1, Command::PutPolicy(policy));
    }

    pub(super) fn propose(&self, n: u64, command: Command) -> Outcome {
        let proposed = self.node(n).propose(command, NOW, Box::new(|_| {}));
        proposed.expect("the fake Raft log commits immediately").unwrap()
    }

    /// Declares a durable queue on node `n`, which becomes its leader.
    pub(super) fn declare(&self, n: u64, name: &str) -> QueueId {
        match self.propose(n, Command::DeclareQueue(durable(name))) {
            Outcome::QueueDeclared { queue, .. } => queue.id,
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn durable(name: &str) -> QueueDeclare {
    QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::default(),
        user: "guest".into(),
        id: None,
    }
}

fn config(me: Membership, metadata: Metadata, raft: FakeRaftNode) -> NodeConfig {
    let limits = TopologyLimits::default();
    let config = TopologyConfig { limits, loopback_users: Vec::new(), boot: 1 };
    let mut topology = Topology::new(config);
    let password = PasswordHash::new(HashAlgorithm::default(), b"guest", [0; 4]);
    for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
        topology.apply(&command, NOW).unwrap();
    }
    NodeConfig {
        name: format!("rabbit@{}", me.node).into(),
        connection: leveret_frontend::ConnectionConfig::default(),
        seed: [me.node.0 as u8; 32],
        connection_max: None,
        login_failures_max: None,
        topology,
        metadata,
        membership: Some(me),
        meta: Arc::new(raft),
        keeps_messages: false,
    }
}
