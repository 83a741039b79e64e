//! Tests that a quorum queue has a complete leader whenever a majority of its members is up.

use super::support::{Queues, TestMetadata, store_of};
use crate::bugs::Regression;
use crate::ids::{DataDirId, NodeId};
use crate::metadata::{ClusterCommand, ClusterReply, MetadataChanges, MetadataError, SyncMode};
use leveret_model::{QueueMeta, Table};
use std::collections::HashSet;
use std::sync::Arc;

/// Declares a quorum queue on all nodes, of which there are at most five.
fn with_quorum_queue(mut meta: TestMetadata) -> (TestMetadata, Arc<QueueMeta>) {
    let mut arguments = Table::new();
    arguments.insert("x-queue-type", "quorum");
    arguments.insert("x-quorum-initial-group-size", 5);
    let queue = Queues::new(&[("max-length", 9.into())]).declare("q", arguments);
    meta.add(&queue, 1);
    (meta, queue)
}

/// Returns the states that one event of a node can lead to.
fn successors(meta: &TestMetadata, queue: &QueueMeta, node: u64) -> Vec<TestMetadata> {
    let after = |event: &dyn Fn(&mut TestMetadata)| {
        let (metadata, changes) = (meta.metadata.clone(), MetadataChanges::default());
        let mut next = TestMetadata { metadata, changes };
        event(&mut next);
        next
    };
    let restarted = after(&|meta| _ = meta.register(node, store_of(node)).unwrap());
    if !meta.metadata.is_live(NodeId(node)) {
        return vec![restarted, after(&|meta| meta.unfence(node))];
    }
    let stopped = after(&|meta| {
        meta.execute(ClusterCommand::Drain { node: NodeId(node) }).unwrap();
        meta.fence(node);
    });
    let mut all = vec![restarted, stopped, after(&|meta| meta.fence(node))];
    let assignment = meta.assignment(queue);
    if assignment.leader.is_some_and(|leader| leader.node != NodeId(node)) {
        let change = meta.isr_change(queue, node, !assignment.is_in_sync(NodeId(node)));
        all.push(after(&|meta| _ = meta.execute(ClusterCommand::Alter(change)).unwrap()));
    }
    all
}

/// Explores every order in which members are killed, stop, return, lag and catch up. The queue
/// commits whenever it can. Returns the number of states, or the first violation.
fn explore(meta: TestMetadata) -> Result<usize, String> {
    let (meta, queue) = with_quorum_queue(meta);
    let nodes: Vec<_> = meta.metadata.nodes().map(|(id, _)| id).collect();
    let (mut seen, mut open) = (HashSet::new(), vec![(meta, nodes.clone())]);
    while let Some((meta, mut have_all)) = open.pop() {
        let assignment = meta.assignment(&queue);
        let leader = assignment.leader.map(|leader| leader.node);
        let live: Vec<_> = nodes.iter().filter(|node| meta.metadata.is_live(**node)).collect();
        if leader.is_none() && live.len() > nodes.len() / 2 {
            return Err(format!("no leader although {live:?} are up: {assignment:?}"));
        }
        if leader.is_some_and(|leader| !have_all.contains(&leader)) {
            return Err(format!("the leader lacks a message: {assignment:?}"));
        }
        // A follower has caught up before it joins.
        have_all.retain(|node| !assignment.has_quorum() && !assignment.is_in_sync(*node));
        have_all.extend(assignment.in_sync());
        have_all.sort_unstable();
        let roles: Vec<_> = assignment.replicas.iter().map(|replica| replica.role).collect();
        if seen.insert((roles, leader, live, have_all.clone())) {
            let next = nodes.iter().flat_map(|node| successors(&meta, &queue, node.0));
            open.extend(next.map(|next| (next, have_all.clone())));
        }
    }
    Ok(seen.len())
}

#[test]
fn any_majority_elects_a_complete_leader_in_any_order() {
    for n in 3..=5 {
        let n_states = explore(TestMetadata::at_v1(n)).unwrap();
        assert!(n_states > 50, "{n} members: {n_states} states");
    }
}

#[test]
fn level_0_keeps_its_rule_and_can_leave_a_majority_without_a_leader() {
    assert!(explore(TestMetadata::of(3)).unwrap_err().starts_with("no leader"));
}

#[test]
fn replica_that_stays_electable_beside_a_majority_would_lose_messages() {
    Regression::plant(Some(Regression::KeepsElectable));
    assert!(explore(TestMetadata::at_v1(3)).unwrap_err().starts_with("the leader lacks"));
}

/// Returns a queue of three members that have stopped in the order 3, 2, 1.
fn all_down() -> (TestMetadata, Arc<QueueMeta>) {
    let (mut meta, queue) = with_quorum_queue(TestMetadata::at_v1(3));
    [3, 2, 1].into_iter().for_each(|node| meta.fence(node));
    assert!(meta.assignment(&queue).electable().eq([NodeId(2)]));
    (meta, queue)
}

#[test]
fn electable_replica_with_a_new_disk_is_not_elected() {
    let (mut meta, queue) = all_down();
    meta.register(2, DataDirId(99)).unwrap();
    meta.register(3, store_of(3)).unwrap();
    assert_eq!(meta.shape(&queue), "1 (2) (3)");
}

#[test]
fn electable_replica_outlives_the_disk_of_the_last_leader() {
    let (mut meta, queue) = all_down();
    meta.register(1, DataDirId(99)).unwrap();
    assert!(!meta.assignment(&queue).is_lost());
    let node = NodeId(2);
    for command in
        [ClusterCommand::Forget { node }, ClusterCommand::DropReplica { queue: queue.id, node }]
    {
        assert_eq!(meta.execute(command), Err(MetadataError::OnlyCopies { node, n_queues: 1 }));
    }
    meta.execute(ClusterCommand::SetSync { queue: queue.id, mode: SyncMode::Copy }).unwrap();
    meta.register(2, store_of(2)).unwrap();
    assert_eq!(meta.shape(&queue), "(1) 2* (3)");
}

#[test]
fn electable_replicas_are_released_only_while_a_majority_is_up() {
    let (mut meta, queue) = all_down();
    meta.register(1, store_of(1)).unwrap();
    let release = |meta: &mut TestMetadata| {
        meta.execute(ClusterCommand::Alter(meta.isr_change(&queue, 2, false)))
    };
    assert_eq!(release(&mut meta), Ok(ClusterReply::Declined));
    meta.register(3, store_of(3)).unwrap();
    assert_eq!(release(&mut meta), Ok(ClusterReply::Done));
    assert_eq!(meta.assignment(&queue).electable().count(), 0);
}
