//! Shared test fixtures: queues under a policy, and metadata with registered nodes.

use crate::ids::{DataDirId, NodeId};
use crate::metadata::{
    ClusterCommand, ClusterReply, FeatureLevel, Metadata, MetadataChanges, MetadataError, NodeRole,
};
use leveret_model::command::{ApplyTo, PolicySpec, VhostSpec};
use leveret_model::{
    Applied, Command, Outcome, ParameterValue, QueueDeclare, QueueMeta, Table, Timestamp, Topology,
    TopologyConfig,
};
use std::sync::Arc;

pub(crate) const NOW: Timestamp = Timestamp(0);

/// A topology in which one policy applies to every queue.
pub(crate) struct Queues(Topology);

impl Default for Queues {
    /// Returns a topology whose policy places no replicas.
    fn default() -> Self {
        Self::new(&[("max-length", 9_i64.into())])
    }
}

impl Queues {
    pub(crate) fn new(definition: &[(&str, ParameterValue)]) -> Self {
        let mut queues = Self(Topology::new(TopologyConfig::default()));
        queues.execute(&Command::PutVhost(VhostSpec { name: "/".into(), ..VhostSpec::default() }));
        queues.set(definition);
        queues
    }

    pub(crate) fn execute(&mut self, command: &Command) -> Applied {
        self.0.apply(command, NOW).unwrap()
    }

    /// Replaces the policy. An empty definition deletes it.
    pub(crate) fn set(&mut self, definition: &[(&str, ParameterValue)]) -> Applied {
        if definition.is_empty() {
            return self.execute(&Command::DeletePolicy { vhost: "/".into(), name: "p".into() });
        }
        self.execute(&Command::PutPolicy(PolicySpec {
            vhost: "/".into(),
            name: "p".into(),
            pattern: ".*".into(),
            apply_to: ApplyTo::Queues,
            priority: 0,
            definition: definition.iter().map(|(k, v)| ((*k).into(), v.clone())).collect(),
        }))
    }

    pub(crate) fn declare(&mut self, name: &str, arguments: Table) -> Arc<QueueMeta> {
        let declare = QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments,
            user: "guest".into(),
            id: None,
        };
        match self.execute(&Command::DeclareQueue(declare)).outcome {
            Outcome::QueueDeclared { queue, .. } => queue,
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn name_of(node: u64) -> Arc<str> {
    format!("rabbit@{node}").into()
}

pub(crate) fn store_of(node: u64) -> DataDirId {
    DataDirId(u128::from(node) << 8)
}

/// Metadata, with the effects of the last command.
#[derive(Default)]
pub(crate) struct TestMetadata {
    pub(crate) metadata: Metadata,
    pub(crate) changes: MetadataChanges,
}

impl TestMetadata {
    /// Creates metadata with the registered data nodes 1 to `n`.
    pub(crate) fn of(n: u64) -> Self {
        let mut meta = Self::default();
        for node in 1..=n {
            meta.join(node, NodeRole::Data);
        }
        meta
    }

    /// Like [`Self::of`], at feature level 1.
    pub(crate) fn at_v1(n: u64) -> Self {
        let mut meta = Self::of(n);
        meta.raise_to(FeatureLevel::V1);
        meta
    }

    /// Like [`Self::of`], at feature level 2.
    pub(crate) fn at_v2(n: u64) -> Self {
        let mut meta = Self::of(n);
        meta.raise_to(FeatureLevel::V2);
        meta
    }

    pub(crate) fn raise_to(&mut self, level: FeatureLevel) {
        let members = self.metadata.incarnations();
        self.execute(ClusterCommand::RaiseFeatureLevel { level, members }).unwrap();
    }

    /// Declares a quorum queue of the default size on node 1.
    pub(crate) fn add_quorum_queue(&mut self, queues: &mut Queues, name: &str) -> Arc<QueueMeta> {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", "quorum");
        let queue = queues.declare(name, arguments);
        self.add(&queue, 1);
        queue
    }

    pub(crate) fn join(&mut self, node: u64, role: NodeRole) {
        let (name, addresses) = (name_of(node), vec![format!("host{node}:25672").into()]);
        let added = self.execute(ClusterCommand::AddNode { name, addresses, role });
        assert_eq!(added, Ok(ClusterReply::Added(NodeId(node))));
        self.register(node, store_of(node)).unwrap();
    }

    pub(crate) fn register(
        &mut self,
        node: u64,
        store: DataDirId,
    ) -> Result<ClusterReply, MetadataError> {
        self.execute(ClusterCommand::Register { node: NodeId(node), store, durable: 0 })
    }

    pub(crate) fn execute(
        &mut self,
        command: ClusterCommand,
    ) -> Result<ClusterReply, MetadataError> {
        self.changes = MetadataChanges::default();
        self.metadata.apply(&command, &mut self.changes)
    }

    pub(crate) fn fence(&mut self, node: u64) {
        self.fence_when(node, true);
    }

    /// Fences a node whose lease may still be valid, as when its host refuses connections.
    pub(crate) fn fence_early(&mut self, node: u64) {
        self.fence_when(node, false);
    }

    fn fence_when(&mut self, node: u64, lease_over: bool) {
        let (node, incarnation) = self.incarnation_of(node);
        self.execute(ClusterCommand::Fence { node, incarnation, lease_over }).unwrap();
    }

    pub(crate) fn unfence(&mut self, node: u64) {
        let (node, incarnation) = self.incarnation_of(node);
        self.execute(ClusterCommand::Unfence { node, incarnation }).unwrap();
    }

    fn incarnation_of(&self, node: u64) -> (NodeId, crate::ids::Incarnation) {
        (NodeId(node), self.metadata.node(NodeId(node)).unwrap().incarnation)
    }

    pub(crate) fn follow(&mut self, applied: &Applied, from: u64) {
        self.changes = MetadataChanges::default();
        self.metadata.apply_topology_changes(&applied.changes, NodeId(from), &mut self.changes);
    }

    pub(crate) fn add(&mut self, queue: &QueueMeta, from: u64) {
        self.changes = MetadataChanges::default();
        self.metadata.queue_added(queue, NodeId(from), &mut self.changes);
    }
}
