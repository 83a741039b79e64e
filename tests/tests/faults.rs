//! What three brokers on three machines do when the network between them is cut, a disk is full or lost, and people restart
//! them or change policies, with a mirrored queue under load on all of them. Every fault has to show its effect; afterwards
//! nothing that was confirmed is lost, nothing comes twice as new, and all copies are in sync again.
//!
//! `LEVERET_ROUNDS` is how often each test goes through its faults, `LEVERET_SEED` the order in which it does so.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::time::Duration;

use leveret_tests::mirrored::{Load, POLICY, declare, in_sync, led_by_another, seen};
use leveret_tests::network::{MACHINES, Network};
use leveret_tests::node::{Node, cluster_on};
use leveret_tests::proof::{rounds, seeds};
use leveret_tests::{PATIENCE, Stopwatch, eventually};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rustix::process::Signal;
use serde_json::json;

/// Three nodes on three machines, and their clients.
struct Scene {
    network: Network,
    nodes: Vec<Node>,
    load: Load,
}

/// How often policies change in a row.
const CHANGES: usize = 10;

/// A queue under the same policy for what a disk has no room for.
const LARGE: &str = "mirrored-large";

/// What happens, and the function that makes it happen and waits until it has shown.
type Fault = (&'static str, fn(&mut Scene));

#[test]
fn nothing_is_lost_when_the_network_is_cut() {
    suffers(
        nothing_is_lost_when_the_network_is_cut,
        &[
            ("the leader and the others do not hear each other", |scene| scene.isolate(true, true)),
            ("the leader does not hear the others", |scene| scene.isolate(true, false)),
            ("the others do not hear the leader", |scene| scene.isolate(false, true)),
            ("the leader and one mirror do not hear each other", Scene::bridge),
        ],
    );
}

#[test]
fn nothing_is_lost_when_a_node_dies_hangs_or_loses_its_disk() {
    suffers(
        nothing_is_lost_when_a_node_dies_hangs_or_loses_its_disk,
        &[
            ("the leader is killed", Scene::kill),
            ("the leader hangs", Scene::hang),
            ("the leader's disk is full", Scene::fill_disk),
            ("a node has lost its disk", Scene::lose_disk),
        ],
    );
}

#[test]
fn nothing_is_lost_when_people_restart_nodes_and_change_policies() {
    suffers(
        nothing_is_lost_when_people_restart_nodes_and_change_policies,
        &[
            ("each node is stopped and started again", Scene::restart_all),
            ("the policy changes", Scene::change_policies),
        ],
    );
}

/// Lets the cluster of a test suffer each fault, in rounds.
fn suffers<T: Fn()>(test: T, faults: &[Fault]) {
    let Some(network) = Network::of(test) else { return };
    let nodes = cluster_on(&network);
    // A node with the only copy of a queue is not forgotten, even if its disk is lost.
    assert_eq!(nodes[0].http().request("DELETE", "/api/queues/%2f/before", "").0, 204);
    declare(&nodes);
    let load = Load::in_two_languages(&nodes);
    let mut scene = Scene { network, nodes, load };
    for seed in seeds(1, rounds(1)) {
        let mut faults = faults.to_vec();
        faults.shuffle(&mut StdRng::seed_from_u64(seed));
        for (what, happens) in faults {
            scene.load.goes_on();
            in_sync(&scene.nodes);
            let watch = Stopwatch::start();
            happens(&mut scene);
            eprintln!("{what}: over after {:.1} s", watch.elapsed().as_secs_f32());
        }
    }
    in_sync(&scene.nodes);
    scene.load.end(&scene.nodes);
}

impl Scene {
    fn others(of: usize) -> impl Iterator<Item = usize> {
        (0..MACHINES).filter(move |other| *other != of)
    }

    /// Cuts what the leader hears, or what it says, or both. Another one leads, clients go on there, and the one that is cut
    /// off tells load balancers so.
    fn isolate(&mut self, deaf: bool, mute: bool) {
        let leader = in_sync(&self.nodes);
        let before = self.taken_for_dead(leader);
        let machines = self.network.machines;
        for other in Self::others(leader) {
            if deaf {
                self.network.cut(machines[other], machines[leader]);
            }
            if mute {
                self.network.cut(machines[leader], machines[other]);
            }
        }
        led_by_another(&self.nodes, leader);
        self.load.goes_on();
        let check = "/api/health/checks/is-in-service";
        eventually("who is cut off says so", PATIENCE, || {
            (self.nodes[leader].http().request("GET", check, "").0 == 503).then_some(())
        });
        self.heal();
        // It did not hear of the others, and has no say in what that means.
        assert_eq!(self.taken_for_dead(leader), before);
    }

    /// How often any node but `except` was taken for dead.
    fn taken_for_dead(&self, except: usize) -> usize {
        let logs: Vec<_> = self.nodes.iter().map(|node| node.broker().log()).collect();
        let others =
            Self::others(except).map(|other| format!("node {} is down", self.nodes[other].name()));
        others.map(|text| logs.iter().map(|log| log.matches(&text).count()).sum::<usize>()).sum()
    }

    /// The leader and one mirror do not hear each other, and both hear the third node: one of the two is no longer in sync.
    fn bridge(&mut self) {
        let leader = in_sync(&self.nodes);
        let (between, far) = ((leader + 1) % MACHINES, (leader + 2) % MACHINES);
        let machines = self.network.machines;
        self.network.part(machines[leader], machines[far]);
        eventually("one copy is out of sync", PATIENCE, || {
            let (leader, n) = seen(&self.nodes, between);
            leader.filter(|_| n == 1)
        });
        self.load.goes_on();
        self.heal();
    }

    fn heal(&self) {
        let lost = self.network.heal();
        assert!(lost > 0, "nothing was sent over what was cut");
        in_sync(&self.nodes);
    }

    fn kill(&mut self) {
        let leader = in_sync(&self.nodes);
        self.load.down(leader);
        self.nodes[leader].kill();
        self.go_on_without(leader);
        self.start(leader);
    }

    fn hang(&mut self) {
        let leader = in_sync(&self.nodes);
        self.nodes[leader].broker().signal(Signal::STOP);
        self.go_on_without(leader);
        self.nodes[leader].broker().signal(Signal::CONT);
        in_sync(&self.nodes);
    }

    /// The disk has no room left: the node ends with the first thing that it cannot keep, and goes on when there is room again.
    fn fill_disk(&mut self) {
        let leader = in_sync(&self.nodes);
        // An alarm that came first would hold back whatever could end it.
        assert!(self.nodes[leader].ctl(&["set_disk_free_limit", "0"]).status.success());
        let disk = self.nodes[leader].disk();
        disk.fill();
        self.load.down(leader);
        // Files have some room of their own.
        let other = (leader + 1) % MACHINES;
        self.nodes[other].declare(LARGE);
        let message = json!({
            "properties": {"delivery_mode": 2}, "routing_key": LARGE, "payload": "x".repeat(8 << 20), "payload_encoding": "string",
        });
        let message = message.to_string();
        eventually("there is something that it cannot keep", PATIENCE, || {
            let path = "/api/exchanges/%2f/amq.default/publish";
            let _ = self.nodes[other].http().request("POST", path, &message);
            (!self.nodes[leader].is_alive()).then_some(())
        });
        let log = self.nodes[leader].ends(74);
        assert!(log.contains("is full"), "{log}");
        self.go_on_without(leader);
        disk.make_room();
        let deleted =
            self.nodes[other].http().request("DELETE", &format!("/api/queues/%2f/{LARGE}"), "");
        assert_eq!(deleted.0, 204, "{deleted:?}");
        self.start(leader);
    }

    /// A node comes back with an empty data directory: it is refused until it is forgotten, and gets its copies anew.
    fn lose_disk(&mut self) {
        let leader = in_sync(&self.nodes);
        self.load.down(leader);
        self.nodes[leader].kill();
        std::fs::remove_dir_all(self.nodes[leader].data()).unwrap();
        self.go_on_without(leader);
        self.nodes[leader].start().unwrap();
        let other = &self.nodes[(leader + 1) % MACHINES];
        let seed = other.address.to_string();
        let refused = self.nodes[leader].refuses(&["join", &seed]);
        assert!(refused.contains("leave or forget it first"), "{refused}");
        other.does(&["forget", &self.nodes[leader].name()]);
        self.nodes[leader].does(&["join", &seed]);
        self.load.up(leader, &self.nodes[leader]);
        in_sync(&self.nodes);
        other.leader(MACHINES);
    }

    /// Each is stopped as by an upgrade: another one leads before it is gone.
    fn restart_all(&mut self) {
        for at in 0..MACHINES {
            let leader = in_sync(&self.nodes);
            self.load.down(at);
            let watch = Stopwatch::start();
            self.nodes[at].broker().signal(Signal::TERM);
            let log = self.nodes[at].ends(0);
            if at == leader {
                led_by_another(&self.nodes, leader);
                // It was asked to go, so nobody has waited until it is taken for dead.
                assert!(watch.elapsed() < Duration::from_secs(20), "{log}");
            }
            self.load.goes_on();
            self.start(at);
        }
    }

    /// Copies come and go with their policy, again and again.
    fn change_policies(&mut self) {
        (0..CHANGES).for_each(|_| self.change_policy());
        self.set_policy(POLICY);
        in_sync(&self.nodes);
    }

    fn change_policy(&self) {
        let two = json!({"ha-mode": "exactly", "ha-params": 2, "ha-sync-mode": "automatic"});
        let by_hand = json!({"ha-mode": "all", "ha-sync-mode": "manual"});
        let one = json!({"max-length": 1_000_000});
        for (definition, mirrors) in [(two, 1), (by_hand, 2), (one, 0)] {
            let policy = json!({"pattern": "^mirrored", "definition": definition}).to_string();
            self.set_policy(&policy);
            eventually("there are as many copies as the policy wants", PATIENCE, || {
                let queue = self.nodes[0].http().get("/api/queues/%2f/mirrored");
                let there = queue["slave_nodes"].as_array().map_or(0, Vec::len);
                (there == mirrors).then_some(())
            });
            self.load.goes_on();
        }
    }

    fn set_policy(&self, policy: &str) {
        let (status, answer) = self.nodes[0].http().request("PUT", "/api/policies/%2f/ha", policy);
        assert!([201, 204].contains(&status), "{answer}");
    }

    /// Another node leads, and clients go on.
    fn go_on_without(&self, gone: usize) {
        led_by_another(&self.nodes, gone);
        self.load.goes_on();
    }

    fn start(&mut self, at: usize) {
        self.nodes[at].start().unwrap();
        self.load.up(at, &self.nodes[at]);
        in_sync(&self.nodes);
    }
}
