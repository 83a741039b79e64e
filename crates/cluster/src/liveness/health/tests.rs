//! Tests of the controller's response to partial partitions and stalled disks, in virtual time.

use leveret_model::{ParameterValue, QueueId, Table};

use super::*;
use crate::liveness::{Controller, HEARTBEAT_MS, LEASE_MS};
use crate::metadata::tests::support::{Queues, TestMetadata};

/// Nodes that send heartbeats and reports to one controller.
struct Cluster {
    meta: TestMetadata,
    controller: Controller,
    now: Timestamp,
    /// The second node of each pair is missing from the reports of the first.
    missing: Vec<(u64, u64)>,
    stalled: Vec<u64>,
    /// The nodes that the Raft leader does not hear.
    silent: Vec<u64>,
    /// The nodes that send heartbeats but no reports.
    starting: Vec<u64>,
    leases: BTreeMap<NodeId, Timestamp>,
}

impl Cluster {
    fn new(n: u64) -> Self {
        let mut cluster = Self {
            meta: TestMetadata::of(n),
            controller: Controller::new(),
            now: Timestamp(0),
            missing: Vec::new(),
            stalled: Vec::new(),
            silent: Vec::new(),
            starting: Vec::new(),
            leases: BTreeMap::new(),
        };
        assert_eq!(cluster.run(10_000), [""; 0]);
        cluster
    }

    fn cut(&mut self, a: u64, others: &[u64]) {
        self.missing.extend(others.iter().flat_map(|&b| [(a, b), (b, a)]));
    }

    /// Advances time, and returns the fences, unfences and leader moves.
    fn run(&mut self, ms: u64) -> Vec<String> {
        let mut done = Vec::new();
        for _ in 0..ms / HEARTBEAT_MS {
            self.now = self.now.plus(HEARTBEAT_MS);
            self.send_heartbeats();
            for command in self.controller.tick(&self.meta.metadata, |_| false, self.now) {
                match command {
                    ClusterCommand::Fence { node, lease_over, .. } => {
                        assert!(lease_over && self.leases[&node] < self.now);
                        done.push(format!("fence {node}"));
                    }
                    ClusterCommand::Unfence { node, .. } => done.push(format!("unfence {node}")),
                    ClusterCommand::Transfer { to, .. } => done.push(format!("move to {to}")),
                    _ => {}
                }
                self.meta.execute(command).unwrap();
            }
        }
        done
    }

    fn send_heartbeats(&mut self) {
        let nodes = self.meta.metadata.incarnations();
        for &(node, incarnation) in nodes.iter().filter(|(id, _)| !self.silent.contains(&id.0)) {
            self.controller.heartbeat(node, incarnation, 0, self.now);
            if self.controller.grants_lease(node) {
                self.leases.insert(node, self.now.plus(LEASE_MS));
            }
            let is_reachable =
                |peer: &NodeId| *peer != node && !self.missing.contains(&(node.0, peer.0));
            let linked = nodes.iter().map(|(id, _)| *id).filter(is_reachable).collect();
            let report = HealthReport { linked, is_disk_stalled: self.stalled.contains(&node.0) };
            if !self.starting.contains(&node.0) {
                self.controller.report(node, incarnation, report, self.now);
            }
        }
    }

    fn partitions(&self) -> Vec<(u64, u64)> {
        self.controller.partitions().unwrap().pairs.iter().map(|(a, b)| (a.0, b.0)).collect()
    }
}

#[test]
fn a_cut_pauses_one_node_until_it_heals() {
    for (n, missing) in [(3, vec![(1, 2), (2, 1)]), (3, vec![(1, 2)]), (7, vec![(2, 1)])] {
        let mut cluster = Cluster::new(n);
        cluster.missing = missing;
        assert_eq!(cluster.run(8_500), ["fence 2"]);
        assert_eq!(cluster.run(600_000), [""; 0]);
        assert_eq!(cluster.partitions(), [(1, 2)]);
        cluster.missing.clear();
        assert_eq!(cluster.run(4_000), ["unfence 2"]);
        assert_eq!(cluster.partitions(), []);
    }
}

#[test]
fn excluded_node_is_fenced_only_while_its_fault_shows() {
    for (returns, expected) in [(false, vec![]), (true, vec!["fence 2"])] {
        let mut cluster = Cluster::new(3);
        cluster.cut(1, &[2]);
        assert_eq!(cluster.run(7_500), [""; 0]);
        assert!(!cluster.controller.grants_lease(NodeId(2)));
        cluster.missing.clear();
        assert_eq!(cluster.run(1_000), [""; 0]);
        if returns {
            cluster.cut(1, &[2]);
        }
        assert_eq!(cluster.run(1_500), expected);
        assert!(cluster.controller.grants_lease(NodeId(2)));
    }
}

#[test]
fn gap_in_the_reports_of_an_excluded_node_does_not_delay_its_fence() {
    let mut cluster = Cluster::new(3);
    cluster.cut(1, &[2]);
    assert_eq!(cluster.run(5_500), [""; 0]);
    cluster.starting = vec![2];
    assert_eq!(cluster.run(3_000), ["fence 2"]);
}

#[test]
fn raft_leader_without_a_majority_yields_to_a_voter_with_one() {
    let voters = [1, 2, 3, 4, 5].map(NodeId);
    let successor = |cuts: &[(u64, &[u64])], ms| {
        let mut cluster = Cluster::new(5);
        cuts.iter().for_each(|(node, others)| cluster.cut(*node, others));
        cluster.starting = cuts[0].1.to_vec();
        cluster.run(ms);
        cluster.controller.successor(NodeId(1), &voters)
    };
    assert_eq!(successor(&[(1, &[2, 3, 5])], 8_000), Some(NodeId(4)));
    assert_eq!(
        successor(&[(1, &[2, 3, 5])], 2_000),
        None,
        "the connections may only have been reset"
    );
    assert_eq!(successor(&[(1, &[2, 3])], 8_000), None, "the leader has a majority");
    assert_eq!(successor(&[(1, &[2, 3, 5]), (4, &[2, 3, 5])], 8_000), None, "a minority side");
}

#[test]
fn connection_resets_and_a_starting_node_are_no_faults() {
    let mut cluster = Cluster::new(3);
    for _ in 0..10 {
        cluster.cut(1, &[2]);
        assert_eq!(cluster.run(4_500), [""; 0]);
        cluster.missing.clear();
        assert_eq!(cluster.run(500), [""; 0]);
    }
    cluster.starting.push(3);
    cluster.cut(3, &[1, 2]);
    assert_eq!(cluster.run(60_000), [""; 0]);
    assert_eq!(cluster.partitions(), []);
}

#[test]
fn the_node_with_the_most_cuts_is_paused_even_if_they_begin_at_different_times() {
    let mut cluster = Cluster::new(5);
    cluster.cut(1, &[5]);
    cluster.run(1_000);
    cluster.cut(1, &[3, 4]);
    assert_eq!(cluster.run(60_000), ["fence 1"]);
}

#[test]
fn a_majority_always_stays_in_service() {
    let mut cluster = Cluster::new(5);
    (1..5).for_each(|node| cluster.cut(node, &Vec::from_iter(node + 1..=5)));
    assert_eq!(cluster.run(60_000), ["fence 4", "fence 5"]);
    assert_eq!(cluster.partitions().len(), 10);
}

#[test]
fn a_paused_node_returns_when_the_others_are_no_majority() {
    let mut cluster = Cluster::new(3);
    cluster.cut(1, &[2]);
    assert_eq!(cluster.run(10_000), ["fence 2"]);
    cluster.silent.push(3);
    cluster.cut(3, &[1, 2]);
    assert_eq!(cluster.run(60_000), ["fence 3", "unfence 2"]);
}

#[test]
fn a_node_that_is_cut_from_the_raft_leader_is_reported_and_stays_out_under_the_next_one() {
    let mut cluster = Cluster::new(3);
    cluster.cut(1, &[2]);
    cluster.silent.push(2);
    assert_eq!(cluster.run(20_000), ["fence 2"]);
    assert_eq!(cluster.partitions(), [(1, 2)]);
    (cluster.controller, cluster.silent) = (Controller::new(), Vec::new());
    assert_eq!(cluster.run(4_000), [""; 0]);
    assert_eq!(cluster.controller.partitions(), None);
    assert_eq!(cluster.run(20_000), [""; 0]);
    assert_eq!(cluster.partitions(), [(1, 2)]);
}

#[test]
fn a_raft_leader_that_is_elected_again_does_not_report_the_partitions_of_its_earlier_term() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.partitions(), []);
    cluster.cut(1, &[2]);
    cluster.now = cluster.now.plus(60_000);
    cluster.send_heartbeats();
    assert_eq!(cluster.controller.partitions(), None);
}

#[test]
fn a_node_that_falls_silent_again_is_not_unfenced_when_its_report_expires() {
    let mut cluster = Cluster::new(3);
    cluster.cut(1, &[2, 3]);
    cluster.silent.push(1);
    assert_eq!(cluster.run(5_000), ["fence 1"]);
    cluster.silent.clear();
    assert_eq!(cluster.run(3_000), [""; 0]);
    cluster.silent.push(1);
    assert_eq!(cluster.run(10_000), [""; 0]);
}

#[test]
fn each_further_exclusion_doubles_the_probation_up_to_its_limit() {
    let mut cluster = Cluster::new(3);
    let exclude = |cluster: &mut Cluster| {
        cluster.cut(1, &[2]);
        assert_eq!(cluster.run(10_000), ["fence 2"]);
        cluster.missing.clear();
        (1..100).find(|_| cluster.run(1_000) == ["unfence 2"]).unwrap()
    };
    let waits_s = [(); 7].map(|()| exclude(&mut cluster));
    assert_eq!(waits_s, [4, 6, 10, 18, 34, 66, 66]);
    cluster.run(FORGIVE_AFTER_MS);
    assert_eq!(exclude(&mut cluster), 4);
}

#[test]
fn the_node_timeout_delays_the_pause_but_not_the_report() {
    let mut cluster = Cluster::new(3);
    cluster.controller.set_node_timeout(34_000);
    cluster.cut(1, &[2]);
    assert_eq!(cluster.run(38_000), [""; 0]);
    assert_eq!(cluster.partitions(), [(1, 2)]);
    assert_eq!(cluster.run(500), ["fence 2"]);
}

#[test]
fn the_node_of_an_unreplicated_queue_stays() {
    let mut cluster = Cluster::new(3);
    let mut queues = Queues::new(&[("max-length", ParameterValue::Integer(1))]);
    cluster.meta.add(&queues.declare("single", Table::default()), 2);
    queues.set(&[("ha-mode", ParameterValue::String("all".into()))]);
    for name in ["a", "b"] {
        cluster.meta.add(&queues.declare(name, Table::default()), 1);
    }
    cluster.cut(1, &[2]);
    assert_eq!(cluster.run(10_000), ["fence 1"]);
}

#[test]
fn no_pause_promotes_an_out_of_sync_replica() {
    let mut cluster = Cluster::new(3);
    let text = |text: &str| ParameterValue::String(text.into());
    let mut queues = Queues::new(&[("max-length", ParameterValue::Integer(1))]);
    cluster.meta.add(&queues.declare("a", Table::default()), 1);
    cluster.meta.add(&queues.declare("b", Table::default()), 2);
    let mirrored =
        queues.set(&[("ha-mode", text("all")), ("ha-promote-on-failure", text("always"))]);
    cluster.meta.follow(&mirrored, 1);
    cluster.cut(1, &[2]);
    assert_eq!(cluster.run(60_000), [""; 0]);
}

#[test]
fn no_sound_node_is_paused_in_place_of_one_that_cannot_be() {
    let mut cluster = Cluster::new(3);
    let text = |text: &str| ParameterValue::String(text.into());
    let mut queues = Queues::new(&[("max-length", ParameterValue::Integer(1))]);
    cluster.meta.add(&queues.declare("a", Table::default()), 1);
    let mirrored =
        queues.set(&[("ha-mode", text("all")), ("ha-promote-on-failure", text("always"))]);
    cluster.meta.follow(&mirrored, 1);
    cluster.cut(1, &[2, 3]);
    assert_eq!(cluster.run(60_000), [""; 0]);
}

#[test]
fn a_node_with_a_stalled_disk_is_paused_unless_most_disks_are() {
    let mut cluster = Cluster::new(3);
    cluster.stalled.push(1);
    assert_eq!(cluster.run(8_500), ["fence 1"]);
    cluster.stalled.extend([2, 3]);
    assert_eq!(cluster.run(30_000), [""; 0]);
    assert_eq!(cluster.partitions(), []);
    cluster.stalled.clear();
    assert_eq!(cluster.run(4_000), ["unfence 1"]);
}

/// Returns five nodes of which 4 and 5 are down, with `n` queues on all nodes that node 1 leads.
fn smallest_majority(n: usize) -> (Cluster, Vec<QueueId>) {
    let mut cluster = Cluster::new(5);
    let mut queues = Queues::new(&[("ha-mode", ParameterValue::String("all".into()))]);
    let add = |n| {
        let queue = queues.declare(&format!("q{n}"), Table::default());
        cluster.meta.add(&queue, 1);
        queue.id
    };
    let ids = (0..n).map(add).collect();
    cluster.silent = vec![4, 5];
    cluster.cut(4, &[1, 2, 3, 5]);
    cluster.cut(5, &[1, 2, 3]);
    assert_eq!(cluster.run(10_000), ["fence 4", "fence 5"]);
    (cluster, ids)
}

#[test]
fn a_leader_moves_once_to_the_node_that_reaches_both_sides_if_no_node_can_be_paused() {
    let (mut cluster, queues) = smallest_majority(1);
    cluster.cut(1, &[2]);
    assert_eq!(cluster.run(5_000), [""; 0]);
    assert_eq!(cluster.run(60_000), ["move to 3"]);
    assert!(cluster.meta.metadata.queue(queues[0]).unwrap().is_led_by(NodeId(3)));
}

#[test]
fn no_leader_moves_to_a_node_that_is_no_better() {
    let spoilers: [fn(&mut Cluster); 3] = [
        |cluster| cluster.cut(3, &[1, 2]),
        |cluster| cluster.stalled.push(3),
        |cluster| _ = cluster.meta.execute(ClusterCommand::Drain { node: NodeId(3) }).unwrap(),
    ];
    for spoil in spoilers {
        let (mut cluster, _) = smallest_majority(1);
        cluster.cut(1, &[2]);
        spoil(&mut cluster);
        assert_eq!(cluster.run(60_000), [""; 0]);
    }
}

#[test]
fn leaders_beyond_the_limit_move_with_the_next_heartbeat() {
    let (mut cluster, _) = smallest_majority(moves::MOVES_MAX + 1);
    cluster.cut(1, &[2]);
    cluster.run(5_000);
    let n_moves = [(); 3].map(|()| cluster.run(HEARTBEAT_MS).len());
    assert_eq!(n_moves, [moves::MOVES_MAX, 1, 0]);
}
