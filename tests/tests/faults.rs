//! Injects faults into a three-node cluster with a mirrored queue under load: network partitions,
//! full and lost disks, restarts and policy changes. Each fault must have a visible effect.
//! Afterwards no confirmed message is lost, every duplicate is marked `redelivered`, and all
//! replicas are in sync.
//!
//! `LEVERET_ROUNDS` sets how often each test runs its faults, and `LEVERET_SEED` their order.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use leveret_tests::mirrored::{
    Load, POLICY, declare, replica_status, wait_for_failover, wait_in_sync,
};
use leveret_tests::network::{MACHINES, Network};
use leveret_tests::node::{Node, cluster_on};
use leveret_tests::recovery::{rounds, seeds};
use leveret_tests::{Stopwatch, TIMEOUT, eventually};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rustix::process::Signal;
use serde_json::json;

/// Three nodes on three machines, and their clients.
struct Fixture {
    network: Network,
    nodes: Vec<Node>,
    load: Load,
}

/// The number of policy change cycles.
const CHANGES: usize = 10;

/// A second mirrored queue, for messages that overflow a full disk.
const LARGE: &str = "mirrored-large";

/// A fault's description, and the function that injects it and waits for its effect.
type Fault = (&'static str, fn(&mut Fixture));

#[test]
fn network_partitions_lose_no_messages() {
    run_faults(
        network_partitions_lose_no_messages,
        &[
            ("the leader is fully partitioned", |fixture| fixture.isolate(true, true)),
            ("the leader's inbound traffic is dropped", |fixture| fixture.isolate(true, false)),
            ("the leader's outbound traffic is dropped", |fixture| fixture.isolate(false, true)),
            ("the leader is partitioned from one mirror", Fixture::bridge),
        ],
    );
}

#[test]
fn node_and_disk_failures_lose_no_messages() {
    run_faults(
        node_and_disk_failures_lose_no_messages,
        &[
            ("the leader is killed", Fixture::kill),
            ("the leader hangs", Fixture::hang),
            ("the leader's disk is full", Fixture::fill_disk),
            ("a node has lost its disk", Fixture::lose_disk),
        ],
    );
}

#[test]
fn rolling_restarts_and_policy_changes_lose_no_messages() {
    run_faults(
        rolling_restarts_and_policy_changes_lose_no_messages,
        &[
            ("each node is stopped and started again", Fixture::restart_all),
            ("the policy changes", Fixture::change_policies),
        ],
    );
}

#[test]
fn both_nodes_report_a_cut_from_the_raft_leader() {
    let Some(network) = Network::of(both_nodes_report_a_cut_from_the_raft_leader) else { return };
    let nodes = cluster_on(&network);
    let number = nodes[0].leader(MACHINES);
    let leader = nodes.iter().position(|node| node.number == number).unwrap();
    let ends = [leader, (leader + 1) % MACHINES];
    let wait_for = |event: &str, status| {
        for node in ends.map(|end| &nodes[end]) {
            eventually(event, TIMEOUT, || {
                let found = node.http().request("GET", "/api/healthchecks/node", "").0;
                (found == status && node.broker().log().contains(event)).then_some(())
            });
        }
    };
    // Nodes report their connections from feature level 1.
    eventually("the feature level rises", TIMEOUT, || {
        nodes.iter().all(|node| node.status()["feature_level"] != 0).then_some(())
    });
    network.partition(network.machines[ends[0]], network.machines[ends[1]]);
    wait_for("node.partitioned", 503);
    network.heal();
    wait_for("node.reconnected", 200);
}

/// Runs each fault against a new cluster, once per round.
fn run_faults<T: Fn()>(test: T, faults: &[Fault]) {
    let Some(network) = Network::of(test) else { return };
    let nodes = cluster_on(&network);
    // A node with the only replica of a queue cannot be forgotten, even if its disk is lost.
    assert_eq!(nodes[0].http().request("DELETE", "/api/queues/%2f/before", "").0, 204);
    declare(&nodes);
    let load = Load::start_with_pika(&nodes);
    let mut fixture = Fixture { network, nodes, load };
    for seed in seeds(1, rounds(1)) {
        let mut faults = faults.to_vec();
        faults.shuffle(&mut StdRng::seed_from_u64(seed));
        for (what, inject) in faults {
            fixture.load.wait_for_progress();
            wait_in_sync(&fixture.nodes);
            let watch = Stopwatch::start();
            inject(&mut fixture);
            eprintln!("{what}: recovered after {:.1} s", watch.elapsed().as_secs_f32());
        }
    }
    wait_in_sync(&fixture.nodes);
    fixture.load.end(&fixture.nodes);
}

impl Fixture {
    fn others(of: usize) -> impl Iterator<Item = usize> {
        (0..MACHINES).filter(move |other| *other != of)
    }

    /// Drops the leader's inbound traffic, outbound traffic or both. The queue must fail over,
    /// clients must continue, and the isolated node must fail its health check.
    fn isolate(&mut self, inbound: bool, outbound: bool) {
        let leader = wait_in_sync(&self.nodes);
        let before = self.times_marked_down(leader);
        let machines = self.network.machines;
        for other in Self::others(leader) {
            if inbound {
                self.network.cut(machines[other], machines[leader]);
            }
            if outbound {
                self.network.cut(machines[leader], machines[other]);
            }
        }
        wait_for_failover(&self.nodes, leader);
        self.load.wait_for_progress();
        let check = "/api/health/checks/is-in-service";
        eventually("the isolated node fails its health check", TIMEOUT, || {
            (self.nodes[leader].http().request("GET", check, "").0 == 503).then_some(())
        });
        self.heal();
        // The isolated node must not get the others marked down when it returns.
        assert_eq!(self.times_marked_down(leader), before);
    }

    /// Counts how often any node other than `except` was marked down.
    fn times_marked_down(&self, except: usize) -> usize {
        let logs: Vec<_> = self.nodes.iter().map(|node| node.broker().log()).collect();
        let others =
            Self::others(except).map(|other| format!("node {} is down", self.nodes[other].name()));
        others.map(|text| logs.iter().map(|log| log.matches(&text).count()).sum::<usize>()).sum()
    }

    /// Partitions the leader from one mirror while both reach the third node. One of the two must
    /// leave the in-sync set.
    fn bridge(&mut self) {
        let leader = wait_in_sync(&self.nodes);
        let (between, partitioned) = ((leader + 1) % MACHINES, (leader + 2) % MACHINES);
        let machines = self.network.machines;
        self.network.partition(machines[leader], machines[partitioned]);
        eventually("one replica is out of sync", TIMEOUT, || {
            let (leader, n) = replica_status(&self.nodes, between);
            if n == 1 { leader } else { None }
        });
        self.load.wait_for_progress();
        self.heal();
    }

    fn heal(&self) {
        let lost = self.network.heal();
        assert!(lost > 0, "the partition dropped no packets");
        wait_in_sync(&self.nodes);
    }

    fn kill(&mut self) {
        let leader = wait_in_sync(&self.nodes);
        self.load.down(leader);
        self.nodes[leader].kill();
        self.wait_for_recovery(leader);
        self.start(leader);
    }

    fn hang(&mut self) {
        let leader = wait_in_sync(&self.nodes);
        self.nodes[leader].broker().signal(Signal::STOP);
        self.wait_for_recovery(leader);
        self.nodes[leader].broker().signal(Signal::CONT);
        wait_in_sync(&self.nodes);
    }

    /// Fills the leader's disk. The node exits on its first failed write, and restarts once there
    /// is space.
    fn fill_disk(&mut self) {
        let leader = wait_in_sync(&self.nodes);
        // Disable the disk alarm, which would block publishers before a write could fail.
        assert!(self.nodes[leader].ctl(&["set_disk_free_limit", "0"]).status.success());
        let disk = self.nodes[leader].disk();
        disk.fill();
        self.load.down(leader);
        // Files have preallocated space, so large messages are needed.
        let other = (leader + 1) % MACHINES;
        self.nodes[other].declare(LARGE);
        let message = json!({
            "properties": {"delivery_mode": 2}, "routing_key": LARGE, "payload": "x".repeat(8 << 20), "payload_encoding": "string",
        });
        let message = message.to_string();
        eventually("the node exits on a failed write", TIMEOUT, || {
            let path = "/api/exchanges/%2f/amq.default/publish";
            let _ = self.nodes[other].http().request("POST", path, &message);
            (!self.nodes[leader].is_alive()).then_some(())
        });
        let log = self.nodes[leader].wait_for_exit(74);
        assert!(log.contains("is full"), "{log}");
        self.wait_for_recovery(leader);
        disk.make_room();
        let deleted =
            self.nodes[other].http().request("DELETE", &format!("/api/queues/%2f/{LARGE}"), "");
        assert_eq!(deleted.0, 204, "{deleted:?}");
        self.start(leader);
    }

    /// Restarts a node with an empty data directory. It is refused until it is forgotten, then gets
    /// new replicas.
    fn lose_disk(&mut self) {
        let leader = wait_in_sync(&self.nodes);
        self.load.down(leader);
        self.nodes[leader].kill();
        std::fs::remove_dir_all(self.nodes[leader].data()).unwrap();
        self.wait_for_recovery(leader);
        self.nodes[leader].start().unwrap();
        let other = &self.nodes[(leader + 1) % MACHINES];
        let seed = other.address.to_string();
        let refused = self.nodes[leader].cluster_err(&["join", &seed]);
        assert!(refused.contains("leave or forget it first"), "{refused}");
        other.cluster_ok(&["forget", &self.nodes[leader].name()]);
        self.nodes[leader].cluster_ok(&["join", &seed]);
        self.load.up(leader, &self.nodes[leader]);
        wait_in_sync(&self.nodes);
        other.leader(MACHINES);
    }

    /// Performs a rolling restart. Each node transfers leadership before it exits.
    fn restart_all(&mut self) {
        for at in 0..MACHINES {
            let leader = wait_in_sync(&self.nodes);
            self.load.down(at);
            let watch = Stopwatch::start();
            self.nodes[at].broker().signal(Signal::TERM);
            let log = self.nodes[at].wait_for_exit(0);
            if at == leader {
                wait_for_failover(&self.nodes, leader);
                // A graceful stop does not wait for failure detection.
                assert!(watch.elapsed() < Duration::from_secs(20), "{log}");
            }
            self.load.wait_for_progress();
            self.start(at);
        }
    }

    /// Repeatedly adds and removes replicas by changing the policy.
    fn change_policies(&mut self) {
        (0..CHANGES).for_each(|_| self.change_policy());
        self.set_policy(POLICY);
        wait_in_sync(&self.nodes);
    }

    fn change_policy(&self) {
        let two = json!({"ha-mode": "exactly", "ha-params": 2, "ha-sync-mode": "automatic"});
        let manual = json!({"ha-mode": "all", "ha-sync-mode": "manual"});
        let one = json!({"max-length": 1_000_000});
        for (definition, mirrors) in [(two, 1), (manual, 2), (one, 0)] {
            let policy = json!({"pattern": "^mirrored", "definition": definition}).to_string();
            self.set_policy(&policy);
            eventually("the replica count matches the policy", TIMEOUT, || {
                let queue = self.nodes[0].http().get("/api/queues/%2f/mirrored");
                let there = queue["slave_nodes"].as_array().map_or(0, Vec::len);
                (there == mirrors).then_some(())
            });
            self.load.wait_for_progress();
        }
    }

    fn set_policy(&self, policy: &str) {
        let (status, answer) = self.nodes[0].http().request("PUT", "/api/policies/%2f/ha", policy);
        assert!([201, 204].contains(&status), "{answer}");
    }

    /// Waits for a failover and for further confirms.
    fn wait_for_recovery(&self, gone: usize) {
        wait_for_failover(&self.nodes, gone);
        self.load.wait_for_progress();
    }

    fn start(&mut self, at: usize) {
        self.nodes[at].start().unwrap();
        self.load.up(at, &self.nodes[at]);
        wait_in_sync(&self.nodes);
    }
}
