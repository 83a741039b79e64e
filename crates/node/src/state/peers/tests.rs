//! Tests of leader lookup, frame sending and the feature level.

use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::LocalConsensus;
use leveret_cluster::ids::DataDirId;
use leveret_cluster::metadata::{ClusterReply, Metadata, NodeRole};
use leveret_engine::command::{QueueDeclare, VhostSpec};
use leveret_engine::{Command, Outcome, Table, Timestamp, TopologyConfig};

use super::*;
use crate::node::{Node, NodeConfig};

const NOW: Timestamp = Timestamp(1_000);

/// Returns node 1 of a cluster with two registered nodes.
fn node() -> Arc<Node> {
    let mut metadata = Metadata::default();
    let mut changes = MetadataChanges::default();
    let mut apply = |command| metadata.apply(&command, &mut changes).unwrap();
    for n in 1..=2 {
        let (name, addresses) = (format!("rabbit@{n}").into(), Vec::new());
        apply(ClusterCommand::AddNode { name, addresses, role: NodeRole::Data });
        let (node, store) = (NodeId(n), DataDirId(n.into()));
        let registered = apply(ClusterCommand::Register { node, store, durable: 0 });
        assert_eq!(registered, ClusterReply::Registered(Incarnation(n)));
    }
    let config = NodeConfig {
        name: "rabbit@1".into(),
        connection: leveret_frontend::ConnectionConfig::default(),
        seed: [1; 32],
        connection_max: None,
        login_failures_max: None,
        topology: Topology::new(TopologyConfig::default()),
        metadata,
        membership: Some(Membership { node: NodeId(1), incarnation: Incarnation(1) }),
        meta: Arc::new(LocalConsensus::default()),
        keeps_messages: false,
    };
    let node = Node::new(config, NOW);
    let spec = VhostSpec { name: "/".into(), ..VhostSpec::default() };
    assert!(node.propose(Command::PutVhost(spec), NOW, Box::new(|_| {})).unwrap().is_ok());
    node
}

fn declare(node: &Node, durable: bool) -> QueueId {
    let declare = QueueDeclare {
        vhost: "/".into(),
        name: "q".into(),
        server_named: false,
        durable,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::new(),
        user: "guest".into(),
        id: None,
    };
    match node.propose(Command::DeclareQueue(declare), NOW, Box::new(|_| {})) {
        Some(Ok(Outcome::QueueDeclared { queue, .. })) => queue.id,
        other => panic!("{other:?}"),
    }
}

fn heartbeat_ack(number: u64) -> Frame {
    Frame::Heard { number }
}

#[test]
fn declaring_node_leads_new_queue_until_it_restarts() {
    let node = node();
    let queue = declare(&node, true);
    assert_eq!(node.leader_of(queue), Leads::Here);
    let register = ClusterCommand::Register { node: NodeId(1), store: DataDirId(1), durable: 0 };
    node.propose_cluster_command(register, NOW, Box::new(|result| assert!(result.is_ok())));
    // The leader is now a later incarnation of this node, not this process.
    assert_eq!(node.leader_of(queue), Leads::Nobody);
    let fence =
        ClusterCommand::Fence { node: NodeId(1), incarnation: Incarnation(3), lease_over: true };
    node.propose_cluster_command(fence, NOW, Box::new(|result| assert!(result.is_ok())));
    let elsewhere = declare_elsewhere(&node);
    assert_eq!(node.leader_of(elsewhere), Leads::There(NodeId(2)));
}

/// Redeclares the queue. Node 2 becomes its leader while node 1 is fenced.
fn declare_elsewhere(node: &Node) -> QueueId {
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
    assert!(node.propose(delete, NOW, Box::new(|_| {})).unwrap().is_ok());
    declare(node, true)
}

#[test]
fn declaring_node_leads_transient_queue() {
    let node = node();
    assert_eq!(node.leader_of(declare(&node, false)), Leads::Here);
}

#[test]
fn frames_for_nodes_that_are_not_connected_are_dropped() {
    let node = node();
    let waker = Waker::noop();
    node.state().peers().send_frame(NodeId(2), heartbeat_ack(1));
    assert!(node.take_frames(waker).is_empty());
    node.peer_up(NodeId(2), Incarnation(2), NOW);
    node.peer_up(NodeId(3), Incarnation(3), NOW);
    // Each new peer first gets one initial frame.
    assert_eq!(node.take_frames(waker).len(), 2);
    node.state().peers().send_frame(NodeId(2), heartbeat_ack(2));
    node.state().peers().send_frame(NodeId(3), heartbeat_ack(3));
    node.state().peers().send_frame(NodeId(2), heartbeat_ack(4));
    node.peer_down(NodeId(3), NOW);
    let frames = node.take_frames(waker);
    assert_eq!(frames, [(NodeId(2), heartbeat_ack(2)), (NodeId(2), heartbeat_ack(4))]);
}

#[test]
fn every_node_follows_the_feature_level_and_keeps_it_over_a_restart() {
    use crate::testing::World;
    for (mut world, from, to) in [
        (World::at_v0(2, 1), FeatureLevel::V0, FeatureLevel::V1),
        (World::at_v0(2, 1), FeatureLevel::V0, FeatureLevel::V2),
        (World::at_v1(2, 1), FeatureLevel::V1, FeatureLevel::V2),
    ] {
        assert_eq!(world.node(0).unwrap().feature_level(), from);
        world.raise_feature_level_to(to);
        world.run_for(50);
        world.crash(1, 0);
        world.start(1);
        for index in 0..2 {
            assert_eq!(world.node(index).unwrap().feature_level(), to);
        }
    }
}

#[test]
fn a_standalone_node_has_a_feature_level_that_enables_no_cluster_behaviour() {
    let broker = crate::testing::amqp::Standalone::at_level(FeatureLevel::V1);
    let (node, level) = (&broker.node, FeatureLevel::V2);
    assert_eq!(node.feature_level(), FeatureLevel::V1);
    let raise = ClusterCommand::RaiseFeatureLevel { level, members: Vec::new() };
    node.propose_cluster_command(raise, broker.now, Box::new(|decided| assert!(decided.is_ok())));
    assert_eq!(node.feature_level(), level);
    let peers = node.state().peers();
    assert!(!peers.is_cluster_at(FeatureLevel::V0) && !peers.uses_rosters());
    assert!(!peers.seems_isolated(Timestamp(ISOLATED_MS.start)));
}

#[test]
fn raft_reads_the_metadata_while_a_change_waits_for_another_reader() {
    let node = node();
    let (peers, (sender, has_read)) = (node.state().peers(), std::sync::mpsc::sync_channel(1));
    std::thread::scope(|scope| {
        let _long_reader = peers.metadata();
        scope.spawn(|| peers.update(false, |_| ()));
        while peers.metadata.try_read().is_some() {
            std::thread::yield_now();
        }
        scope.spawn(|| {
            leveret_cluster::StateMachine::with_metadata(&*node, &mut |_| _ = sender.send(()));
        });
        assert!(has_read.recv_timeout(std::time::Duration::from_secs(10)).is_ok());
    });
}
