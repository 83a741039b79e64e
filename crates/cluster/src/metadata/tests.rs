//! Tests of placement, elections and rejected commands.

mod majority;
mod repair;
mod restoration;
pub(crate) mod support;
mod targets;

use self::support::{Queues, TestMetadata, name_of, store_of};
use crate::ids::{DataDirId, Epoch, Incarnation, NodeId, ReplicaId};
use crate::metadata::{
    ClusterCommand, ClusterReply, Handover, IsrChange, MetadataError, MetadataEvent, NodeRole,
    NodeState, QueueAssignment, SyncMode,
};
use leveret_model::{ParameterValue, QueueId, QueueMeta, Table, Value};
use std::sync::Arc;

fn integer(n: i64) -> ParameterValue {
    n.into()
}

fn names(nodes: &[u64]) -> ParameterValue {
    ParameterValue::List(nodes.iter().map(|node| (&*name_of(*node)).into()).collect())
}

/// Returns `n` nodes and one queue under a policy, declared on node 1.
fn with_queue(
    n: u64,
    definition: &[(&str, ParameterValue)],
) -> (TestMetadata, Queues, Arc<QueueMeta>) {
    let (mut meta, mut queues) = (TestMetadata::of(n), Queues::new(&[("max-length", integer(9))]));
    queues.set(definition);
    let queue = queues.declare("q", Table::new());
    meta.add(&queue, 1);
    (meta, queues, queue)
}

impl TestMetadata {
    fn assignment(&self, queue: &QueueMeta) -> &QueueAssignment {
        self.metadata.queue(queue.id).unwrap()
    }

    /// Formats the assignment. In `1* 2 (3)` node 1 leads, 2 is in sync and 3 is out of sync.
    fn shape(&self, queue: &QueueMeta) -> String {
        let assignment = self.assignment(queue);
        let format_replica = |replica: &crate::metadata::ReplicaAssignment| {
            let node = replica.node;
            match (assignment.is_led_by(node), replica.is_in_sync()) {
                (true, _) => format!("{node}*"),
                (false, true) => node.to_string(),
                (false, false) => format!("({node})"),
            }
        };
        assignment.replicas.iter().map(format_replica).collect::<Vec<_>>().join(" ")
    }

    fn leader(&self, queue: &QueueMeta) -> Option<(u64, Epoch)> {
        let assignment = self.assignment(queue);
        assignment.leader.map(|leader| (leader.node.0, assignment.epoch))
    }

    fn isr_change(&self, queue: &QueueMeta, node: u64, in_sync: bool) -> IsrChange {
        let assignment = self.assignment(queue);
        let leader = assignment.leader.unwrap();
        IsrChange {
            queue: queue.id,
            leader: leader.node,
            incarnation: leader.incarnation,
            epoch: assignment.epoch,
            cfg: assignment.cfg,
            node: NodeId(node),
            in_sync,
            node_incarnation: self.metadata.node(NodeId(node)).unwrap().incarnation,
            rid: assignment.replica(NodeId(node)).unwrap().rid,
        }
    }

    /// Applies the leader's request to add `node` to the ISR or to remove it.
    fn change_isr(&mut self, queue: &QueueMeta, node: u64, in_sync: bool) {
        let alteration = self.isr_change(queue, node, in_sync);
        assert_eq!(self.execute(ClusterCommand::Alter(alteration)), Ok(ClusterReply::Done));
    }
}

#[test]
fn policy_places_the_replicas_of_a_new_queue() {
    let check = |definition: &[(&str, ParameterValue)], shape: &str| {
        let (meta, _, queue) = with_queue(3, definition);
        assert_eq!(meta.shape(&queue), shape, "{definition:?}");
    };
    check(&[("max-length", integer(1))], "1*");
    check(&[("ha-mode", "all".into())], "1* 2 3");
    check(&[("ha-mode", "exactly".into()), ("ha-params", integer(2))], "1* 2");
    check(&[("ha-mode", "exactly".into()), ("ha-params", integer(9))], "1* 2 3");
    check(&[("ha-mode", "nodes".into()), ("ha-params", names(&[3, 2]))], "3* 2");
    check(&[("ha-mode", "nodes".into()), ("ha-params", names(&[3, 1]))], "1* 3");
    check(&[("ha-mode", "nodes".into()), ("ha-params", names(&[7]))], "1*");
}

#[test]
fn a_witness_holds_no_messages() {
    let mut meta = TestMetadata::of(2);
    meta.join(3, NodeRole::Witness);
    let queue = Queues::new(&[("ha-mode", "all".into())]).declare("q", Table::new());
    meta.add(&queue, 3);
    let mut nodes: Vec<_> = meta.assignment(&queue).in_sync().collect();
    nodes.sort();
    assert_eq!(nodes, [NodeId(1), NodeId(2)]);
    let refused = meta.execute(ClusterCommand::AddReplica { queue: queue.id, node: NodeId(3) });
    assert_eq!(refused, Err(MetadataError::IsWitness(NodeId(3))));
}

#[test]
fn quorum_queue_has_three_replicas_and_needs_a_majority() {
    let (mut meta, mut queues) = (TestMetadata::of(5), Queues::new(&[("max-length", integer(9))]));
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    let queue = queues.declare("q", arguments.clone());
    meta.add(&queue, 2);
    assert_eq!(meta.assignment(&queue).min_in_sync, 2);
    assert_eq!(meta.assignment(&queue).in_sync().count(), 3);
    arguments.insert("x-quorum-initial-group-size", Value::Int(5));
    let five = queues.declare("five", arguments);
    meta.add(&five, 2);
    assert_eq!(meta.assignment(&five).min_in_sync, 3);
    assert!(meta.assignment(&five).is_led_by(NodeId(2)));
}

#[test]
fn quorum_queue_places_a_replica_on_a_down_node_if_needed() {
    let (mut meta, mut queues) = (TestMetadata::of(3), Queues::new(&[("max-length", integer(9))]));
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    meta.fence(3);
    let queue = queues.declare("q", arguments);
    meta.add(&queue, 1);
    assert_eq!(meta.shape(&queue), "1* 2 (3)");
    meta.unfence(3);
    meta.change_isr(&queue, 3, true);
    meta.fence(1);
    assert_eq!(meta.shape(&queue), "(1) 2* 3");
    assert!(meta.assignment(&queue).has_quorum());
}

#[test]
fn stream_replica_count_follows_argument_and_policy() {
    let (mut meta, mut queues) = (TestMetadata::of(5), Queues::new(&[("max-length", integer(9))]));
    let mut replicas = |queues: &mut Queues, name: &str, size: Option<i32>| {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", "stream");
        if let Some(n) = size {
            arguments.insert("x-initial-cluster-size", Value::Int(n));
        }
        let stream = queues.declare(name, arguments);
        meta.add(&stream, 1);
        let assignment = meta.assignment(&stream);
        (assignment.in_sync().count(), assignment.min_in_sync)
    };
    assert_eq!(replicas(&mut queues, "three", None), (3, 2));
    assert_eq!(replicas(&mut queues, "one", Some(1)), (1, 1));
    queues.set(&[("initial-cluster-size", integer(5))]);
    assert_eq!(replicas(&mut queues, "five", Some(1)), (5, 3));
}

#[test]
fn balanced_locator_spreads_leaders() {
    let locator = ("queue-leader-locator", "balanced".into());
    let (mut meta, mut queues) = (TestMetadata::of(3), Queues::new(&[locator]));
    for n in 0..9 {
        let queue = queues.declare(&format!("q{n}"), Table::new());
        meta.add(&queue, 1);
    }
    let leads: Vec<_> = meta.metadata.nodes().map(|(_, node)| node.n_leaders).collect();
    assert_eq!(leads, [3, 3, 3]);
}

#[test]
fn failover_promotes_the_oldest_in_sync_replica() {
    let (mut meta, _, queue) = with_queue(3, &[("ha-mode", "all".into())]);
    assert_eq!(meta.leader(&queue), Some((1, Epoch(1))));
    meta.fence(1);
    assert_eq!(meta.shape(&queue), "(1) 2* 3");
    assert_eq!(meta.leader(&queue), Some((2, Epoch(2))));
    let (from, to) = (Some(NodeId(1)), Some(NodeId(2)));
    let changed = MetadataEvent::LeaderChanged { queue: queue.id, from, to };
    assert!(meta.changes.notices.contains(&changed), "{:?}", meta.changes);
    assert!(meta.changes.notices.contains(&MetadataEvent::NodeDown(NodeId(1))));
    meta.fence(3);
    assert_eq!(meta.shape(&queue), "(1) 2* (3)");
    // The last member stays in the ISR, because it has every confirmed message.
    meta.fence(2);
    assert_eq!(meta.shape(&queue), "(1) 2 (3)");
    assert_eq!(meta.leader(&queue), None);
    meta.unfence(1);
    assert_eq!(meta.leader(&queue), None);
    meta.unfence(2);
    assert_eq!(meta.leader(&queue), Some((2, Epoch(3))));
}

#[test]
fn restarted_leader_never_keeps_its_epoch() {
    let (mut meta, _, queue) = with_queue(2, &[("ha-mode", "all".into())]);
    let before = meta.assignment(&queue).leader.unwrap();
    meta.register(1, store_of(1)).unwrap();
    assert_eq!(meta.leader(&queue), Some((2, Epoch(2))));
    meta.fence(1);
    meta.register(2, store_of(2)).unwrap();
    assert_eq!(meta.leader(&queue), Some((2, Epoch(3))));
    assert!(meta.assignment(&queue).leader.unwrap().incarnation > before.incarnation);
    assert_eq!(meta.assignment(&queue).handover, Handover::Settled);
}

#[test]
fn node_with_a_new_or_rolled_back_disk_leaves_the_isr() {
    let (mut meta, _, queue) = with_queue(3, &[("ha-mode", "all".into())]);
    meta.register(2, DataDirId(99)).unwrap();
    assert_eq!(meta.shape(&queue), "1* (2) 3");
    assert!(meta.changes.notices.contains(&MetadataEvent::NodeLostData(NodeId(2))));
    let node = NodeId(3);
    let incarnation = meta.metadata.node(node).unwrap().incarnation;
    meta.execute(ClusterCommand::NoteDurable { node, incarnation, durable: 70 }).unwrap();
    meta.execute(ClusterCommand::Register { node, store: store_of(3), durable: 70 }).unwrap();
    assert_eq!(meta.shape(&queue), "1* (2) 3");
    // The same disk, rolled back.
    meta.execute(ClusterCommand::Register { node, store: store_of(3), durable: 69 }).unwrap();
    assert_eq!(meta.shape(&queue), "1* (2) (3)");
}

#[test]
fn queue_with_an_empty_isr_waits_for_an_operator() {
    let (mut meta, _, queue) = with_queue(2, &[("ha-mode", "all".into())]);
    meta.fence(2);
    meta.register(1, DataDirId(99)).unwrap();
    assert_eq!(meta.leader(&queue), None);
    assert!(meta.changes.notices.contains(&MetadataEvent::QueueLost(queue.id)));
    meta.unfence(2);
    assert_eq!(meta.leader(&queue), None);
    let old = meta.assignment(&queue).replica(NodeId(1)).unwrap().rid;
    let promote = ClusterCommand::PromoteStale { queue: queue.id, node: NodeId(2) };
    assert_eq!(meta.execute(promote.clone()), Ok(ClusterReply::Done));
    assert_eq!(meta.shape(&queue), "(1) 2*");
    let unclean = MetadataEvent::UncleanPromotion { queue: queue.id, to: NodeId(2) };
    assert!(meta.changes.notices.contains(&unclean));
    let assignment = meta.assignment(&queue);
    assert_eq!(assignment.lineage, 1);
    assert!(assignment.replica(NodeId(1)).unwrap().rid > old, "the old replica is quarantined");
    assert_eq!(meta.execute(promote), Err(MetadataError::HasLeader(queue.id)));
}

#[test]
fn unclean_promotion_requires_the_policy() {
    let all = ("ha-mode", "all".into());
    let always = ("ha-promote-on-failure", "always".into());
    let truth = ("ha-promote-on-failure", ParameterValue::Bool(true));
    for (definition, leader) in [
        (vec![all.clone()], None),
        (vec![all.clone(), always], Some(2)),
        (vec![all, truth], Some(2)),
    ] {
        let (mut meta, _, queue) = with_queue(2, &definition);
        meta.change_isr(&queue, 2, false);
        meta.fence(1);
        assert_eq!(meta.leader(&queue).map(|(node, _)| node), leader, "{definition:?}");
        assert_eq!(meta.assignment(&queue).lineage, u32::from(leader.is_some()));
    }
}

#[test]
fn clean_shutdown_follows_ha_promote_on_shutdown() {
    let all = ("ha-mode", "all".into());
    let always = ("ha-promote-on-shutdown", "always".into());
    for (definition, leader) in [(vec![all.clone()], None), (vec![all, always], Some(2))] {
        let (mut meta, _, queue) = with_queue(2, &definition);
        meta.change_isr(&queue, 2, false);
        meta.execute(ClusterCommand::Drain { node: NodeId(1) }).unwrap();
        assert_eq!(meta.leader(&queue), Some((1, Epoch(1))));
        meta.fence(1);
        assert_eq!(meta.metadata.node(NodeId(1)).unwrap().state, NodeState::Stopped);
        assert_eq!(meta.leader(&queue).map(|(node, _)| node), leader, "{definition:?}");
    }
}

#[test]
fn revived_node_gets_new_queues_again() {
    let (mut meta, mut queues, _) = with_queue(2, &[("max-length", integer(1))]);
    let mut leader_of_new = |meta: &mut TestMetadata, name| {
        let queue = queues.declare(name, Table::new());
        meta.add(&queue, 1);
        meta.leader(&queue).map(|(node, _)| node)
    };
    meta.execute(ClusterCommand::Drain { node: NodeId(1) }).unwrap();
    assert_eq!(leader_of_new(&mut meta, "q2"), Some(2));
    meta.execute(ClusterCommand::Revive { node: NodeId(1) }).unwrap();
    assert_eq!(leader_of_new(&mut meta, "q3"), Some(1));
    // A late duplicate does not unfence the node.
    meta.fence(1);
    meta.execute(ClusterCommand::Revive { node: NodeId(1) }).unwrap();
    assert!(!meta.metadata.is_live(NodeId(1)));
}

#[test]
fn draining_node_hands_over_leadership() {
    let (mut meta, _, queue) = with_queue(3, &[("ha-mode", "all".into())]);
    meta.execute(ClusterCommand::Drain { node: NodeId(2) }).unwrap();
    meta.execute(ClusterCommand::Drain { node: NodeId(1) }).unwrap();
    assert_eq!(meta.shape(&queue), "1 2 3*");
    // All nodes are draining, so the leader does not matter.
    meta.execute(ClusterCommand::Drain { node: NodeId(3) }).unwrap();
    assert_eq!(meta.leader(&queue).map(|(_, epoch)| epoch), Some(Epoch(3)));
}

#[test]
fn outdated_isr_change_is_rejected() {
    let (mut meta, _, queue) = with_queue(3, &[("ha-mode", "all".into())]);
    meta.change_isr(&queue, 3, false);
    let add = meta.isr_change(&queue, 3, true);
    let outdated = [
        IsrChange { epoch: Epoch(9), ..add },
        IsrChange { cfg: crate::ids::ConfigVersion(1), ..add },
        IsrChange { leader: NodeId(2), ..add },
        IsrChange { incarnation: Incarnation(9), ..add },
    ];
    for change in outdated {
        assert_eq!(
            meta.execute(ClusterCommand::Alter(change)),
            Err(MetadataError::Outdated(queue.id))
        );
    }
    let stale = [
        IsrChange { rid: ReplicaId(99), ..add },
        IsrChange { node_incarnation: Incarnation(1), ..add },
    ];
    for change in stale {
        let change = IsrChange { cfg: meta.assignment(&queue).cfg, ..change };
        assert_eq!(meta.execute(ClusterCommand::Alter(change)), Ok(ClusterReply::Declined));
    }
    // Node 3 is out of sync, so fencing it does not change the assignment.
    meta.fence(3);
    let add = meta.isr_change(&queue, 3, true);
    assert_eq!(meta.execute(ClusterCommand::Alter(add)), Ok(ClusterReply::Declined));
    meta.unfence(3);
    // A duplicate of a declined request does not succeed later.
    let outdated = Err(MetadataError::Outdated(queue.id));
    assert_eq!(meta.execute(ClusterCommand::Alter(add)), outdated);
    meta.change_isr(&queue, 3, true);
    assert_eq!(meta.shape(&queue), "1* 2 3");
    let itself =
        IsrChange { cfg: meta.assignment(&queue).cfg, ..meta.isr_change(&queue, 1, false) };
    let refused = Err(MetadataError::LeadsQueue { queue: queue.id, node: NodeId(1) });
    assert_eq!(meta.execute(ClusterCommand::Alter(itself)), refused);
}

#[test]
fn policy_change_drops_replicas_only_after_the_new_ones_are_in_sync() {
    let (mut meta, mut queues, queue) = with_queue(3, &[("max-length", integer(1))]);
    let applied = queues.set(&[("ha-mode", "nodes".into()), ("ha-params", names(&[2, 3]))]);
    meta.follow(&applied, 1);
    assert_eq!(meta.shape(&queue), "1* (2) (3)");
    meta.change_isr(&queue, 3, true);
    // The leader is not listed. A listed replica takes over, and the old leader's replica stays
    // until all listed ones are in sync.
    assert_eq!(meta.shape(&queue), "1 (2) 3*");
    meta.change_isr(&queue, 2, true);
    assert_eq!(meta.shape(&queue), "2 3*");
    let applied = queues.set(&[("max-length", integer(1))]);
    meta.follow(&applied, 1);
    assert_eq!(meta.shape(&queue), "3*");
}

#[test]
fn shrinking_keeps_the_in_sync_replicas() {
    let (mut meta, mut queues, queue) = with_queue(3, &[("ha-mode", "all".into())]);
    meta.change_isr(&queue, 2, false);
    let applied = queues.set(&[("ha-mode", "exactly".into()), ("ha-params", integer(2))]);
    meta.follow(&applied, 1);
    assert_eq!(meta.shape(&queue), "1* 3");
}

#[test]
fn replica_on_a_replaced_node_moves_elsewhere() {
    let exactly = [("ha-mode", "exactly".into()), ("ha-params", integer(2))];
    let (mut meta, _, queue) = with_queue(3, &exactly);
    meta.fence(2);
    assert_eq!(meta.shape(&queue), "1* (2)");
    meta.execute(ClusterCommand::Replace { node: NodeId(2) }).unwrap();
    assert_eq!(meta.shape(&queue), "1* (2) (3)");
    meta.change_isr(&queue, 3, true);
    assert_eq!(meta.shape(&queue), "1* 3");
    meta.unfence(2);
    assert_eq!(meta.shape(&queue), "1* 3");
}

#[test]
fn new_node_gets_a_replica_under_ha_mode_all() {
    let (mut meta, _, queue) = with_queue(2, &[("ha-mode", "all".into())]);
    meta.join(3, NodeRole::Data);
    assert_eq!(meta.shape(&queue), "1* 2 (3)");
    let mode = SyncMode::Natural;
    meta.execute(ClusterCommand::SetSync { queue: queue.id, mode }).unwrap();
    let role = meta.assignment(&queue).replica(NodeId(3)).unwrap().role;
    assert_eq!(role, crate::replication::ReplicaRole::Learner(SyncMode::Natural));
}

#[test]
fn forget_rejects_a_live_node_or_the_last_in_sync_replica() {
    let (mut meta, _, queue) = with_queue(3, &[("ha-mode", "all".into())]);
    let forget = |node| ClusterCommand::Forget { node: NodeId(node) };
    assert_eq!(meta.execute(forget(3)), Err(MetadataError::NodeIsUp(NodeId(3))));
    meta.fence(3);
    assert_eq!(meta.execute(forget(3)), Ok(ClusterReply::Done));
    assert_eq!(meta.shape(&queue), "1* 2");
    assert_eq!(meta.execute(forget(3)), Err(MetadataError::NoSuchNode(NodeId(3))));
    meta.fence(2);
    meta.fence(1);
    let only = MetadataError::OnlyCopies { node: NodeId(1), n_queues: 1 };
    assert_eq!(meta.execute(forget(1)), Err(only));
    // Node ids are never reused.
    let (name, addresses, role) = (name_of(3), Vec::new(), NodeRole::Data);
    let again = meta.execute(ClusterCommand::AddNode { name, addresses, role });
    assert_eq!(again, Ok(ClusterReply::Added(NodeId(4))));
}

#[test]
fn duplicate_node_name_is_rejected() {
    let mut meta = TestMetadata::of(1);
    let (name, addresses, role) = (name_of(1), Vec::new(), NodeRole::Data);
    let refused = meta.execute(ClusterCommand::AddNode { name, addresses, role }).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "a node named 'rabbit@1' is in the cluster already; leave or forget it first"
    );
}

#[test]
fn rebalance_evens_out_leaders() {
    let (mut meta, mut queues) = (TestMetadata::of(3), Queues::new(&[("ha-mode", "all".into())]));
    for n in 0..12 {
        let queue = queues.declare(&format!("q{n}"), Table::new());
        meta.add(&queue, 1);
    }
    let moves = meta.metadata.rebalance(usize::MAX);
    assert_eq!(moves.len(), 8);
    assert_eq!(meta.metadata.rebalance(3).len(), 3);
    for command in moves {
        assert_eq!(meta.execute(command), Ok(ClusterReply::Done));
    }
    let leads: Vec<_> = meta.metadata.nodes().map(|(_, node)| node.n_leaders).collect();
    assert_eq!(leads, [4, 4, 4]);
    assert!(meta.metadata.rebalance(usize::MAX).is_empty());
}

#[test]
fn operator_adds_and_drops_quorum_queue_members() {
    let (mut meta, mut queues) = (TestMetadata::of(4), Queues::new(&[("max-length", integer(9))]));
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    let declared = queues.declare("q", arguments);
    meta.add(&declared, 1);
    let queue = declared.id;
    assert_eq!(meta.shape(&declared), "1* 2 3");
    meta.execute(ClusterCommand::AddReplica { queue, node: NodeId(4) }).unwrap();
    // A new learner does not enlarge the majority.
    assert_eq!(
        (meta.shape(&declared), meta.assignment(&declared).min_in_sync),
        ("1* 2 3 (4)".into(), 2)
    );
    meta.change_isr(&declared, 4, true);
    assert_eq!(meta.assignment(&declared).min_in_sync, 3);
    meta.execute(ClusterCommand::DropReplica { queue, node: NodeId(2) }).unwrap();
    assert_eq!(
        (meta.shape(&declared), meta.assignment(&declared).min_in_sync),
        ("1* 3 4".into(), 2)
    );
    let leads = Err(MetadataError::LeadsQueue { queue, node: NodeId(1) });
    assert_eq!(meta.execute(ClusterCommand::DropReplica { queue, node: NodeId(1) }), leads);
    let unknown_queue = ClusterCommand::AddReplica { queue: QueueId(99), node: NodeId(1) };
    assert_eq!(meta.execute(unknown_queue), Err(MetadataError::NoSuchQueue(QueueId(99))));
}

#[test]
fn node_counts_match_the_assignments() {
    let (mut meta, mut queues, _) = with_queue(3, &[("ha-mode", "all".into())]);
    for n in 0..5 {
        let queue = queues.declare(&format!("q{n}"), Table::new());
        meta.add(&queue, 1 + n % 3);
    }
    meta.fence(1);
    let applied = queues.set(&[("ha-mode", "exactly".into()), ("ha-params", integer(2))]);
    meta.follow(&applied, 1);
    meta.unfence(1);
    meta.register(2, DataDirId(5)).unwrap();
    for (id, node) in meta.metadata.nodes() {
        let assignments = || meta.metadata.queues().map(|(_, assignment)| assignment);
        let replicas =
            assignments().filter(|assignment| assignment.replica(id).is_some()).count() as u64;
        let leads = assignments().filter(|assignment| assignment.is_led_by(id)).count() as u64;
        assert_eq!((node.n_replicas, node.n_leaders), (replicas, leads), "{id}");
    }
}

#[test]
fn metadata_round_trips_through_postcard() {
    let (mut meta, ..) = with_queue(3, &[("ha-mode", "all".into())]);
    meta.fence(2);
    let bytes = postcard::to_vec(&meta.metadata).unwrap();
    let read: crate::metadata::Metadata = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(read, meta.metadata);
}

#[test]
fn standalone_node_has_no_assignments() {
    let mut meta = TestMetadata::default();
    let queue = Queues::new(&[("ha-mode", "all".into())]).declare("q", Table::new());
    meta.metadata.apply_topology_changes(
        &[leveret_model::command::Change::QueueAdded(queue.clone())],
        NodeId(0),
        &mut meta.changes,
    );
    assert!(meta.metadata.queue(queue.id).is_none());
    // The existing queues get assignments when the node founds a cluster.
    meta.join(1, NodeRole::Data);
    meta.add(&queue, 1);
    assert_eq!(meta.shape(&queue), "1*");
}
