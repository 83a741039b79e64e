//! Tests that the replicas of a repaired store are discarded, unless they are the best copy left.

use super::*;
use crate::legacy::repaired_store::{Preparation, prepare};
use crate::metadata::FeatureLevel;
use crate::metadata::suspects::Suspects;

const REPAIRED: DataDirId = DataDirId(99);

/// Adds a quorum queue, and stops these nodes in order.
fn stopped(mut meta: TestMetadata, nodes: &[u64]) -> (TestMetadata, Arc<QueueMeta>) {
    let queue = meta.add_quorum_queue(&mut Queues::default(), "q");
    nodes.iter().for_each(|node| meta.fence(*node));
    (meta, queue)
}

fn id_on_3(meta: &TestMetadata, queue: &QueueMeta) -> ReplicaId {
    meta.assignment(queue).replica(NodeId(3)).unwrap().rid
}

#[test]
fn repaired_replica_does_not_join_the_isr_before_it_is_discarded() {
    let (mut meta, queue) = stopped(TestMetadata::at_v2(3), &[3]);
    meta.raise_to(FeatureLevel::V3);
    meta.execute(ClusterCommand::Register { node: NodeId(3), store: REPAIRED, durable: 1 })
        .unwrap();
    let addition = ClusterCommand::Alter(meta.isr_change(&queue, 3, true));
    assert_eq!(meta.execute(addition), Ok(ClusterReply::Declined));
}

#[test]
fn repaired_replica_is_discarded_and_a_restarted_one_is_not() {
    let (mut meta, queue) = stopped(TestMetadata::at_v2(3), &[3]);
    let before = id_on_3(&meta, &queue);
    meta.register(3, store_of(3)).unwrap();
    assert_eq!(id_on_3(&meta, &queue), before);
    meta.register(3, REPAIRED).unwrap();
    assert_ne!(id_on_3(&meta, &queue), before);
    assert_eq!(meta.shape(&queue), "1* 2 (3)");
}

#[test]
fn repaired_replica_is_kept_until_a_complete_one_leads() {
    let (mut meta, queue) = stopped(TestMetadata::at_v2(3), &[3, 2, 1]);
    let before = id_on_3(&meta, &queue);
    // The second start has the same store as the first.
    (0..2).for_each(|_| _ = meta.register(3, REPAIRED).unwrap());
    assert_eq!((id_on_3(&meta, &queue), meta.leader(&queue)), (before, None));
    meta.register(1, store_of(1)).unwrap();
    assert_ne!(id_on_3(&meta, &queue), before);
    assert_eq!(meta.metadata.suspects, Suspects::default());
}

#[test]
fn repaired_replica_that_an_operator_promotes_keeps_its_data() {
    let (mut meta, queue) = stopped(TestMetadata::at_v2(3), &[3, 2, 1]);
    let before = id_on_3(&meta, &queue);
    meta.register(3, REPAIRED).unwrap();
    meta.execute(ClusterCommand::PromoteStale { queue: queue.id, node: NodeId(3) }).unwrap();
    assert_eq!((id_on_3(&meta, &queue), meta.shape(&queue)), (before, "(1) (2) 3*".into()));
    assert_eq!(meta.metadata.suspects, Suspects::default());
}

#[test]
fn below_level_2_a_repaired_node_reports_its_replicas_before_it_registers() {
    let (mut meta, queue) = stopped(TestMetadata::at_v1(3), &[3, 2, 1]);
    let (node, rid) = (NodeId(3), id_on_3(&meta, &queue));
    for intact_or_empty in [(store_of(3), 7), (REPAIRED, 0)] {
        assert_eq!(prepare(&meta.metadata, node, intact_or_empty), Preparation::Discard(vec![]));
    }
    assert_eq!(prepare(&meta.metadata, node, (REPAIRED, 7)), Preparation::Await(NodeId(1)));
    meta.register(1, store_of(1)).unwrap();
    let report = ClusterCommand::Damaged { queue: queue.id, node, rid };
    assert_eq!(prepare(&meta.metadata, node, (REPAIRED, 7)), Preparation::Discard(vec![report]));
    meta.register(3, REPAIRED).unwrap();
    assert_eq!(id_on_3(&meta, &queue), rid, "the rule of level 1 has changed");
}
