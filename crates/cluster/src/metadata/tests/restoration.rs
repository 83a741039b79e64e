//! Tests which mirrors are copied despite manual sync, and where replicas go that lack disk space.

use leveret_model::Timestamp;

use super::*;
use crate::liveness::Controller;
use crate::metadata::{FeatureLevel, ReplicaRole, RoomReport};

/// The levels at which a replacement is copied: by the controller, and by the metadata.
const LEVELS: [FeatureLevel; 2] = [FeatureLevel::V2, FeatureLevel::V3];

/// Metadata with one queue that node 1 leads, and the Raft leader's controller.
struct Fixture {
    meta: TestMetadata,
    queues: Queues,
    queue: Arc<QueueMeta>,
    controller: Controller,
}

fn manual(mode: &str, params: Option<ParameterValue>) -> Vec<(&'static str, ParameterValue)> {
    let mut policy = vec![("ha-mode", mode.into()), ("ha-sync-mode", "manual".into())];
    policy.extend(params.map(|params| ("ha-params", params)));
    policy
}

fn on_nodes(nodes: &[u64]) -> Vec<(&'static str, ParameterValue)> {
    let names = nodes.iter().map(|node| ParameterValue::String(name_of(*node)));
    manual("nodes", Some(ParameterValue::List(names.collect())))
}

impl Fixture {
    fn new(level: FeatureLevel, n_nodes: u64, policy: &[(&str, ParameterValue)]) -> Self {
        let mut meta = TestMetadata::of(n_nodes);
        meta.raise_to(level);
        let mut queues = Queues::new(policy);
        let queue = queues.declare("q", Table::new());
        meta.add(&queue, 1);
        Self { meta, queues, queue, controller: Controller::new() }
    }

    fn with_quorum_queue(n_nodes: u64) -> Self {
        let mut meta = TestMetadata::of(n_nodes);
        meta.raise_to(FeatureLevel::V3);
        let mut queues = Queues::default();
        let queue = meta.add_quorum_queue(&mut queues, "q");
        Self { meta, queues, queue, controller: Controller::new() }
    }

    fn execute(&mut self, command: ClusterCommand) {
        self.meta.execute(command).unwrap();
    }

    fn forget(&mut self, node: u64) {
        self.meta.fence(node);
        self.execute(ClusterCommand::Forget { node: NodeId(node) });
    }

    fn set_policy(&mut self, policy: &[(&str, ParameterValue)]) {
        let applied = self.queues.set(policy);
        self.meta.follow(&applied, 1);
    }

    fn report_room(&mut self, node: u64, needed_bytes: Option<u64>) {
        let node = NodeId(node);
        let rid = self.meta.assignment(&self.queue).replica(node).unwrap().rid;
        let is_partial = needed_bytes.is_some();
        let report = RoomReport { queue: self.queue.id, node, rid, needed_bytes, is_partial };
        self.meta.metadata.apply_room_report(&report, &mut self.meta.changes).unwrap();
    }

    fn is_restoring(&self) -> bool {
        self.meta.metadata.redundancy(self.queue.id).unwrap().is_restoring
    }

    /// Commits the controller's commands. Returns the replicas by node, each marked if it is being
    /// copied (`+`), has manual sync (`-`) or lacks disk space (`!`).
    fn replicas(&mut self) -> String {
        for command in self.controller.tick(&self.meta.metadata, |_| false, Timestamp(0)) {
            self.execute(command);
        }
        let mut all = Vec::new();
        for replica in &self.meta.assignment(&self.queue).replicas {
            let mark = match replica.role {
                _ if self.meta.metadata.needed_room(replica).is_some() => "!",
                ReplicaRole::Learner(SyncMode::Copy) => "+",
                ReplicaRole::Learner(SyncMode::Natural) => "-",
                ReplicaRole::InSync | ReplicaRole::Electable => "",
            };
            all.push(format!("{}{mark}", replica.node));
        }
        all.sort();
        all.join(" ")
    }

    /// Asserts that the queue is restoring before the controller acts, and until `node` is in sync.
    #[track_caller]
    fn assert_restores(&mut self, node: u64, expected: &str) {
        assert!(self.is_restoring());
        assert_eq!(self.replicas(), expected);
        assert!(self.is_restoring());
        self.meta.change_isr(&self.queue, node, true);
        assert!(!self.is_restoring());
    }
}

#[test]
fn mirror_that_was_in_sync_is_copied_despite_manual_sync() {
    for level in LEVELS {
        for store in [store_of(3), DataDirId(99)] {
            let mut fixture = Fixture::new(level, 3, &manual("all", None));
            fixture.meta.fence(3);
            assert!(!fixture.is_restoring());
            fixture.meta.register(3, store).unwrap();
            fixture.assert_restores(3, "1 2 3+");
        }
    }
}

#[test]
fn successor_of_a_forgotten_node_is_copied_in_either_order() {
    for level in LEVELS {
        let mut fixture = Fixture::new(level, 3, &manual("all", None));
        fixture.forget(3);
        assert!(!fixture.is_restoring(), "a cluster may shrink for good");
        fixture.meta.join(4, NodeRole::Data);
        fixture.assert_restores(4, "1 2 4+");

        let mut fixture = Fixture::new(level, 3, &manual("all", None));
        fixture.meta.join(4, NodeRole::Data);
        assert_eq!((fixture.replicas(), fixture.is_restoring()), ("1 2 3 4-".into(), false));
        fixture.forget(3);
        fixture.assert_restores(4, "1 2 4+");
    }
}

#[test]
fn mirror_that_replaces_one_on_a_node_that_stays_down_or_moves_is_copied() {
    for level in LEVELS {
        let mut fixture = Fixture::new(level, 3, &manual("exactly", Some(integer(2))));
        fixture.meta.fence(2);
        fixture.execute(ClusterCommand::Replace { node: NodeId(2) });
        assert!(fixture.is_restoring() && fixture.replicas().ends_with("3+"));

        let mut fixture = Fixture::new(level, 3, &on_nodes(&[1, 2]));
        fixture.set_policy(&on_nodes(&[1, 3]));
        fixture.assert_restores(3, "1 2 3+");
    }
}

#[test]
fn mirror_that_a_policy_or_a_further_node_adds_keeps_manual_sync() {
    let mut fixture = Fixture::new(FeatureLevel::V3, 3, &manual("exactly", Some(integer(2))));
    fixture.forget(2);
    fixture.assert_restores(3, "1 3+");
    fixture.meta.join(4, NodeRole::Data);
    fixture.set_policy(&manual("all", None));
    fixture.meta.join(5, NodeRole::Data);
    assert_eq!((fixture.replicas(), fixture.is_restoring()), ("1 3 4- 5-".into(), false));
}

#[test]
fn queue_that_is_declared_during_a_replacement_is_copied_to_the_new_node() {
    let mut fixture = Fixture::new(FeatureLevel::V3, 3, &manual("all", None));
    fixture.forget(3);
    fixture.queue = fixture.queues.declare("late", Table::new());
    fixture.meta.add(&fixture.queue, 1);
    fixture.meta.join(4, NodeRole::Data);
    fixture.assert_restores(4, "1 2 4+");
}

#[test]
fn loss_at_level_2_is_remembered_after_the_rise_and_in_a_snapshot() {
    let mut fixture = Fixture::new(FeatureLevel::V2, 3, &manual("all", None));
    fixture.forget(3);
    fixture.meta.raise_to(FeatureLevel::V3);
    let section = postcard::to_vec(&fixture.meta.metadata.restoration_section());
    let section = postcard::from_bytes(&section.unwrap()).unwrap();
    fixture.meta.metadata = fixture.meta.metadata.clone().with_restoration_section(section);
    fixture.meta.join(4, NodeRole::Data);
    fixture.assert_restores(4, "1 2 4+");
}

#[test]
fn cancelled_restoration_stays_cancelled_and_holds_the_waits() {
    for level in LEVELS {
        let mut fixture = Fixture::new(level, 3, &manual("all", None));
        fixture.meta.register(3, DataDirId(99)).unwrap();
        fixture.replicas();
        assert_eq!(fixture.replicas(), "1 2 3+");
        let queue = fixture.queue.id;
        fixture.execute(ClusterCommand::SetSync { queue, mode: SyncMode::Natural });
        fixture.assert_restores(3, "1 2 3-");
    }
}

#[test]
fn quorum_queue_is_restoring_while_a_wiped_member_is_copied_or_it_has_no_leader() {
    let mut fixture = Fixture::with_quorum_queue(3);
    fixture.meta.register(3, DataDirId(99)).unwrap();
    assert_eq!(fixture.meta.metadata.restorations_from(NodeId(2)).count(), 1);
    fixture.assert_restores(3, "1 2 3+");
    [3, 2, 1].into_iter().for_each(|node| fixture.meta.fence(node));
    fixture.meta.register(3, store_of(3)).unwrap();
    assert!(fixture.meta.leader(&fixture.queue).is_none() && fixture.is_restoring());
}

#[test]
fn replica_without_disk_space_goes_to_the_next_node() {
    let exactly_3 = Fixture::new(FeatureLevel::V3, 5, &manual("exactly", Some(integer(3))));
    for mut fixture in [Fixture::with_quorum_queue(5), exactly_3] {
        fixture.forget(3);
        assert_eq!(fixture.replicas(), "1 2 4+");
        assert!(fixture.meta.metadata.is_filling(NodeId(4)));
        fixture.report_room(4, Some(9));
        assert!(!fixture.meta.metadata.is_filling(NodeId(4)));
        assert_eq!(fixture.replicas(), "1 2 4! 5+");
        fixture.report_room(5, Some(9));
        assert_eq!((fixture.replicas(), fixture.is_restoring()), ("1 2 4! 5!".into(), true));
        fixture.report_room(5, None);
        fixture.assert_restores(5, "1 2 4! 5+");
        assert_eq!(fixture.replicas(), "1 2 5");
        assert!(!fixture.meta.metadata.is_short_of_room(NodeId(4)));
    }
}

#[test]
fn new_queue_avoids_a_node_that_is_short_of_disk_space() {
    let mut fixture = Fixture::with_quorum_queue(4);
    fixture.meta.register(2, DataDirId(99)).unwrap();
    fixture.report_room(2, Some(9));
    fixture.queue = fixture.meta.add_quorum_queue(&mut fixture.queues, "next");
    assert_eq!(fixture.replicas(), "1 3 4");
}
