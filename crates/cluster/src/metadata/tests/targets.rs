//! Tests that quorum queues regain their target replica count, and report it until they have.

use super::*;
use crate::limits::Limits;
use crate::liveness::Controller;
use crate::metadata::{FeatureLevel, Placement};
use leveret_model::Timestamp;

/// Metadata with one quorum queue, and the Raft leader's controller.
struct Fixture {
    meta: TestMetadata,
    queues: Queues,
    queue: Arc<QueueMeta>,
    controller: Controller,
}

impl Fixture {
    fn new(mut meta: TestMetadata) -> Self {
        let mut queues = Queues::default();
        let queue = meta.add_quorum_queue(&mut queues, "q");
        Self { meta, queues, queue, controller: Controller::new() }
    }

    /// Returns the controller's commands. No time passes, so it fences nobody.
    fn propose(&mut self) -> Vec<ClusterCommand> {
        self.controller.tick(&self.meta.metadata, |_| false, Timestamp(0))
    }

    /// Commits the controller's commands, and returns the shape of the queue.
    fn restore(&mut self) -> String {
        self.propose().into_iter().for_each(|command| self.execute(command));
        self.meta.shape(&self.queue)
    }

    fn execute(&mut self, command: ClusterCommand) {
        self.meta.execute(command).unwrap();
    }

    fn forget(&mut self, node: u64) {
        self.meta.fence(node);
        self.execute(ClusterCommand::Forget { node: NodeId(node) });
    }

    /// Fences a node, which then stays down for long.
    fn replace(&mut self, node: u64) {
        self.meta.fence(node);
        self.execute(ClusterCommand::Replace { node: NodeId(node) });
    }

    fn add_member(&mut self, node: u64) {
        self.execute(ClusterCommand::AddReplica { queue: self.queue.id, node: NodeId(node) });
        self.catch_up(node);
    }

    fn delete_member(&mut self, node: u64) {
        self.execute(ClusterCommand::DropReplica { queue: self.queue.id, node: NodeId(node) });
    }

    fn catch_up(&mut self, node: u64) {
        self.meta.change_isr(&self.queue, node, true);
    }

    fn report(&self) -> String {
        let found = self.meta.metadata.redundancy(self.queue.id).unwrap();
        let restoring = if found.is_restoring { ", restoring" } else { "" };
        format!("{} of {}{restoring}", found.n_in_sync, found.target)
    }
}

#[test]
fn replica_of_a_forgotten_node_is_reported_until_it_is_restored() {
    let mut it = Fixture::new(TestMetadata::at_v2(3));
    assert_eq!((it.restore(), it.report()), ("1* 2 3".into(), "3 of 3".into()));
    it.forget(3);
    it.meta.join(4, NodeRole::Witness);
    assert_eq!((it.restore(), it.report()), ("1* 2".into(), "2 of 3".into()));
    it.meta.join(5, NodeRole::Data);
    assert_eq!(it.report(), "2 of 3, restoring");
    assert_eq!((it.restore(), it.report()), ("1* 2 (5)".into(), "2 of 3, restoring".into()));
    it.catch_up(5);
    assert_eq!((it.restore(), it.report()), ("1* 2 5".into(), "3 of 3".into()));
}

#[test]
fn queue_of_a_small_cluster_is_not_reported_and_grows_with_it() {
    let mut it = Fixture::new(TestMetadata::at_v2(2));
    assert_eq!(it.report(), "2 of 2");
    (3..=4).for_each(|node| it.meta.join(node, NodeRole::Data));
    assert_eq!(it.restore(), "1* 2 (3)");
    assert_eq!(it.restore(), "1* 2 (3)");
}

#[test]
fn operator_lowers_and_raises_the_target() {
    let mut it = Fixture::new(TestMetadata::at_v2(5));
    it.delete_member(3);
    assert_eq!((it.restore(), it.report()), ("1* 2".into(), "2 of 2".into()));
    (3..=4).for_each(|node| it.add_member(node));
    it.forget(2);
    assert_eq!((it.restore(), it.report()), ("1* 3 4 (5)".into(), "3 of 4, restoring".into()));
}

#[test]
fn target_that_two_changes_of_type_raise_between_two_rounds_is_restored() {
    let mut it = Fixture::new(TestMetadata::at_v2(3));
    it.delete_member(3);
    assert_eq!(it.restore(), "1* 2");
    let quorum = it.meta.assignment(&it.queue).placement.clone();
    for placement in [Placement::default(), quorum] {
        it.meta.metadata.change_type(it.queue.id, placement, &mut it.meta.changes);
    }
    assert_eq!(it.restore(), "1* 2 (3)");
}

#[test]
fn replica_on_a_node_that_stays_down_is_dropped_once_its_replacement_is_in_sync() {
    let mut it = Fixture::new(TestMetadata::at_v2(4));
    it.meta.fence(3);
    assert_eq!((it.restore(), it.report()), ("1* 2 (3)".into(), "2 of 3".into()));
    it.replace(3);
    assert_eq!(it.restore(), "1* 2 (3) (4)");
    it.catch_up(4);
    assert_eq!((it.restore(), it.report()), ("1* 2 4".into(), "3 of 3".into()));
    assert_eq!(it.meta.assignment(&it.queue).min_in_sync, 2);
}

#[test]
fn replacement_is_cancelled_if_the_node_returns_first() {
    let mut it = Fixture::new(TestMetadata::at_v2(4));
    it.replace(3);
    assert_eq!(it.restore(), "1* 2 (3) (4)");
    it.meta.register(3, store_of(3)).unwrap();
    assert_eq!(it.restore(), "1* 2 (3)");
}

#[test]
fn queue_without_a_majority_regains_one_on_free_nodes() {
    let mut it = Fixture::new(TestMetadata::at_v2(5));
    (2..=3).for_each(|node| it.replace(node));
    it.restore();
    assert_eq!(it.restore(), "1* (2) (3) (4) (5)");
    (4..=5).for_each(|node| it.catch_up(node));
    assert_eq!(it.restore(), "1* 4 5");
    assert!(it.meta.assignment(&it.queue).has_quorum());
}

#[test]
fn queue_that_shrank_below_level_2_is_reported_and_waits_for_an_operator() {
    let mut it = Fixture::new(TestMetadata::at_v1(4));
    it.forget(3);
    assert_eq!((it.restore(), it.report()), ("1* 2".into(), "2 of 3".into()));
    it.meta.raise_to(FeatureLevel::V2);
    assert_eq!((it.restore(), it.report()), ("1* 2".into(), "2 of 3".into()));
    it.add_member(4);
    assert_eq!(it.report(), "3 of 3");
    it.forget(2);
    it.meta.join(5, NodeRole::Data);
    assert_eq!(it.restore(), "1* 4 (5)");
}

#[test]
fn queue_of_a_standalone_broker_gets_its_replicas_when_nodes_join() {
    let mut it = Fixture::new(TestMetadata::of(1));
    it.meta.raise_to(FeatureLevel::V2);
    (2..=3).for_each(|node| it.meta.join(node, NodeRole::Data));
    it.restore();
    assert_eq!(it.restore(), "1* (2) (3)");
}

#[test]
fn addition_that_is_not_applied_yet_is_repeated_for_the_same_node() {
    let mut it = Fixture::new(TestMetadata::at_v2(4));
    it.meta.add_quorum_queue(&mut it.queues, "other");
    it.forget(3);
    let first = it.propose();
    assert_eq!(first, [ClusterCommand::AddReplica { queue: it.queue.id, node: NodeId(4) }]);
    it.meta.join(5, NodeRole::Data);
    assert_eq!(it.propose(), first);
}

#[test]
fn node_copies_a_limited_number_of_replicas_at_a_time() {
    let (mut it, copies_max) =
        (Fixture::new(TestMetadata::at_v2(3)), Limits::get().copies_per_node);
    for n in 0..copies_max + 1 {
        it.meta.add_quorum_queue(&mut it.queues, &format!("q{n}"));
    }
    it.forget(3);
    it.meta.join(4, NodeRole::Data);
    let n_replicas = |it: &mut Fixture| {
        it.restore();
        it.meta.metadata.node(NodeId(4)).unwrap().n_replicas as usize
    };
    assert_eq!([n_replicas(&mut it), n_replicas(&mut it)], [copies_max; 2]);
    it.catch_up(4);
    assert_eq!(n_replicas(&mut it), copies_max + 1);
}

#[test]
fn target_of_a_mirrored_queue_follows_its_policy() {
    let exactly = |n| [("ha-mode", "exactly".into()), ("ha-params", integer(n))];
    for (definition, target) in [(exactly(2), 2), (exactly(9), 3)] {
        let (mut meta, _, queue) = with_queue(3, &definition);
        meta.fence(2);
        let found = meta.metadata.redundancy(queue.id).unwrap();
        assert_eq!((found.target, found.is_below_target()), (target, true));
    }
}
