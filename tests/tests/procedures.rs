//! Runs the manual's cluster procedures on three nodes under load. No confirmed message of a
//! mirrored queue, a quorum queue or a stream may be lost, and no healthy node may stop.
//!
//! `LEVERET_ROUNDS` sets the number of procedures, and `LEVERET_SEED` their order and nodes.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::path::Path;
use std::process::Command;

use leveret_tests::mirrored::{self, Load, QueueKind};
use leveret_tests::node::{Node, cluster};
use leveret_tests::recovery::{rounds, seeds};
use leveret_tests::{Folder, Stopwatch, TIMEOUT, eventually, tool};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::json;

const N_NODES: usize = 3;

const QUORUM: &str = "quorum";
const STREAM: &str = "stream";

/// A procedure's name, and the function that carries it out on one node.
type Procedure = (&'static str, fn(&mut Fixture, usize));

const PROCEDURES: [Procedure; 11] = [
    ("replace a disk", Fixture::replace_disk),
    ("forget and add", Fixture::forget_and_add),
    ("leave and rejoin", Fixture::leave_and_rejoin),
    ("shrink to one node and grow", Fixture::shrink_cluster),
    ("repair", Fixture::repair),
    ("drain and revive", Fixture::drain_and_revive),
    ("rolling restart", Fixture::restart_all),
    ("restore a disk snapshot", Fixture::restore_snapshot),
    ("restore a backup", Fixture::restore_backup),
    ("clone", Fixture::clone_machine),
    ("shrink and grow the queues", Fixture::shrink_queues),
];

#[test]
fn random_procedures_lose_no_messages() {
    run_procedures(rounds(4) as usize);
}

#[test]
fn every_procedure_of_the_manual_loses_no_messages() {
    run_procedures(PROCEDURES.len());
}

/// Runs `n` procedures on one cluster. None is repeated before all have run.
fn run_procedures(n: usize) {
    let Some(mut fixture) = Fixture::start() else { return };
    let seed = seeds(1, 1).next().unwrap();
    let (mut random, mut procedures) = (StdRng::seed_from_u64(seed), PROCEDURES);
    for turn in (0..PROCEDURES.len()).cycle().take(n) {
        if turn == 0 {
            procedures.shuffle(&mut random);
        }
        let (name, procedure) = procedures[turn];
        let (at, has_backlog) = (random.random_range(0..N_NODES), random.random_bool(0.5));
        eprintln!("seed {seed}: {name} on {}", fixture.nodes[at].name());
        let watch = Stopwatch::start();
        fixture.loads.iter().for_each(|load| load.hold_consumers(has_backlog));
        procedure(&mut fixture, at);
        fixture.wait_until_whole();
        fixture.wait_for_progress();
        eprintln!("  took {:.1} s", watch.elapsed().as_secs_f32());
    }
    fixture.end();
}

#[test]
fn all_disks_are_replaced_in_turn_without_loss() {
    let Some(mut fixture) = Fixture::start() else { return };
    // Every message must outlive the disks that it was confirmed on.
    fixture.loads.iter().for_each(|load| load.hold_consumers(true));
    for at in 0..N_NODES {
        fixture.wait_for_progress();
        fixture.replace_disk(at);
    }
    fixture.wait_until_whole();
    fixture.end();
}

/// Three nodes, and the clients of one queue of each kind.
struct Fixture {
    nodes: Vec<Node>,
    loads: Vec<Load>,
}

impl Fixture {
    fn start() -> Option<Self> {
        let nodes = cluster()?;
        // A node with the only replica of a queue cannot leave.
        assert_eq!(nodes[0].http().request("DELETE", "/api/queues/%2f/before", "").0, 204);
        mirrored::declare(&nodes);
        for kind in [QUORUM, STREAM] {
            let body = json!({"durable": true, "arguments": {"x-queue-type": kind}}).to_string();
            let answer = nodes[0].http().request("PUT", &format!("/api/queues/%2f/{kind}"), &body);
            assert_eq!(answer.0, 201, "{answer:?}");
        }
        let queues = [
            (mirrored::QUEUE, QueueKind::Queue),
            (QUORUM, QueueKind::Queue),
            (STREAM, QueueKind::Stream),
        ];
        let loads = queues.map(|(name, kind)| Load::start_light(&nodes, name, kind)).into();
        let fixture = Self { nodes, loads };
        fixture.wait_for_progress();
        Some(fixture)
    }

    fn end(mut self) {
        self.loads.into_iter().for_each(|load| load.end(&self.nodes));
        assert!(self.nodes.iter_mut().all(Node::is_alive));
    }

    fn replace_disk(&mut self, at: usize) {
        self.lose_disk(at);
        self.nodes[at].start().unwrap();
        // It has no seeds, so only the members can tell it that it is expected.
        eventually("the empty node is out of service", TIMEOUT, || {
            let http = self.nodes[at].http();
            let (status, reason) = http.request("GET", "/api/health/checks/is-in-service", "");
            (status == 503 && reason.to_string().contains("join_cluster")).then_some(())
        });
        ctl(&self.nodes[at], &["join_cluster", &format!("rabbit@{}", self.other(at).address)]);
        self.admit_clients(at);
        self.wait_until_dispensable((at + 1) % N_NODES);
    }

    fn forget_and_add(&mut self, at: usize) {
        self.lose_disk(at);
        let name = self.nodes[at].name();
        eventually("the node is forgotten", TIMEOUT, || {
            self.other(at).cluster(&["forget", &name]).status.success().then_some(())
        });
        self.nodes[at].start().unwrap();
        self.join(at, self.other(at));
    }

    fn leave_and_rejoin(&mut self, at: usize) {
        self.leave(at);
        self.wait_for_progress();
        self.join(at, self.other(at));
    }

    fn shrink_cluster(&mut self, survivor: usize) {
        let others = [1, 2].map(|n| (survivor + n) % N_NODES);
        others.iter().for_each(|at| self.leave(*at));
        self.wait_for_progress();
        others.iter().for_each(|at| self.join(*at, &self.nodes[survivor]));
    }

    /// Repairs a store whose commit log has damaged records.
    fn repair(&mut self, at: usize) {
        self.kill(at);
        let data = self.nodes[at].data();
        damage_commit_logs(&data.join("messages/db"));
        let repaired = tool("repair", &data, &[]);
        assert!(repaired.status.success(), "{repaired:?}");
        self.restart(at);
        self.wait_until_whole();
        // A replica with holes would lose messages once it leads.
        for queue in [mirrored::QUEUE, QUORUM, STREAM] {
            ctl(self.other(at), &["transfer_queue_leader", queue, &self.nodes[at].name()]);
        }
    }

    fn drain_and_revive(&mut self, at: usize) {
        self.wait_until_dispensable(at);
        self.loads.iter().for_each(|load| load.down(at));
        ctl(&self.nodes[at], &["drain"]);
        self.wait_for_progress();
        ctl(&self.nodes[at], &["revive"]);
        self.admit_clients(at);
        ctl(&self.nodes[at], &["rebalance"]);
    }

    fn restart_all(&mut self, first: usize) {
        for at in (first..first + N_NODES).map(|at| at % N_NODES) {
            self.wait_until_dispensable(at);
            self.loads.iter().for_each(|load| load.down(at));
            self.nodes[at].broker().signal(Signal::TERM);
            self.nodes[at].wait_for_exit(0);
            self.restart(at);
        }
    }

    /// Puts back a copy that lacks confirmed messages. The node catches up, or it is refused and
    /// then replaced.
    fn restore_snapshot(&mut self, at: usize) {
        let (copy, data) = (Folder::new("snapshot"), self.nodes[at].data());
        self.snapshot(at, &copy.data());
        self.wait_for_progress();
        self.kill(at);
        fs::remove_dir_all(&data).unwrap();
        fs::rename(copy.data(), &data).unwrap();
        self.nodes[at].begin();
        let is_refused = eventually("the node starts or is refused", TIMEOUT, || {
            let log = self.nodes[at].broker().log();
            let is_refused = log.contains("its data directory is an older copy (last index");
            (is_refused || log.contains(" is ready")).then_some(is_refused)
        });
        if is_refused { self.replace_disk(at) } else { self.admit_clients(at) }
    }

    fn restore_backup(&mut self, at: usize) {
        let (folder, mut restored) = (Folder::new("backup"), self.nodes[at].namesake());
        let backup = folder.data().to_str().unwrap().to_owned();
        assert!(tool("backup", &self.nodes[at].data(), &["--to", &backup]).status.success());
        assert!(tool("restore", &restored.data(), &["--from", &backup]).status.success());
        restored.start_expecting_failure("would serve as a second broker");
        restored.wait_for_exit(1);
    }

    fn clone_machine(&mut self, at: usize) {
        let mut clone = self.nodes[at].namesake();
        self.snapshot(at, &clone.data());
        clone.start_expecting_failure("another process runs as this cluster node");
        clone.wait_for_exit(1);
    }

    fn shrink_queues(&mut self, at: usize) {
        let (name, other) = (self.nodes[at].name(), self.other(at));
        ctl(other, &["shrink", &name]);
        ctl(other, &["delete_replica", STREAM, &name]);
        self.wait_for_progress();
        ctl(other, &["grow", &name, "all"]);
    }

    fn other(&self, than: usize) -> &Node {
        &self.nodes[(than + 1) % N_NODES]
    }

    fn kill(&mut self, at: usize) {
        self.loads.iter().for_each(|load| load.down(at));
        self.nodes[at].kill();
    }

    fn lose_disk(&mut self, at: usize) {
        self.kill(at);
        fs::remove_dir_all(self.nodes[at].data()).unwrap();
    }

    fn restart(&mut self, at: usize) {
        self.nodes[at].start().unwrap();
        self.admit_clients(at);
    }

    fn leave(&self, at: usize) {
        self.loads.iter().for_each(|load| load.down(at));
        self.nodes[at].cluster_ok(&["leave"]);
    }

    fn join(&self, at: usize, seed: &Node) {
        self.nodes[at].cluster_ok(&["join", &seed.address.to_string()]);
        self.admit_clients(at);
    }

    /// Copies a data directory as it is at one moment, like a snapshot of its disk.
    fn snapshot(&self, at: usize, to: &Path) {
        let node = &self.nodes[at];
        node.broker().signal(Signal::STOP);
        let copied = Command::new("cp").arg("-a").arg(node.data()).arg(to).status();
        node.broker().signal(Signal::CONT);
        assert!(copied.unwrap().success());
    }

    /// Sends clients to a node once it is a member. A standalone broker would confirm their
    /// messages as unroutable.
    fn admit_clients(&self, at: usize) {
        let node = &self.nodes[at];
        eventually("the node serves as a member", TIMEOUT, || {
            let status = node.cluster(&["status", "--json"]).stdout;
            let status: serde_json::Value = serde_json::from_slice(&status).ok()?;
            status["nodes"].is_array().then_some(())
        });
        self.loads.iter().for_each(|load| load.up(at, node));
    }

    /// Waits as the manual says before a node is taken away, and for nothing else.
    fn wait_until_dispensable(&self, at: usize) {
        ctl(&self.nodes[at], &["await_online_quorum_plus_one"]);
        ctl(&self.nodes[at], &["await_online_synchronized_mirror"]);
    }

    fn wait_until_whole(&self) {
        let is_whole = |node: &Node| {
            let status = node.status();
            let members = status["nodes"].as_array().unwrap();
            let is_full = |it: &serde_json::Value| {
                it["state"] == "up" && it["voter"] == true && it["replicas"] == 3
            };
            members.len() == N_NODES
                && members.iter().all(is_full)
                && status["under_replicated"]["count"] == 0
        };
        eventually("every node votes and has every queue in sync", TIMEOUT, || {
            self.nodes.iter().all(is_whole).then_some(())
        });
    }

    fn wait_for_progress(&self) {
        Load::wait_for_progress_of(&self.loads);
    }
}

#[track_caller]
fn ctl(node: &Node, arguments: &[&str]) {
    let done = node.ctl(arguments);
    assert!(done.status.success(), "{arguments:?} on {}: {done:?}", node.name());
}

/// Flips a bit in the first record of each segment of the commit log.
fn damage_commit_logs(database: &Path) {
    /// The first entry follows a header of one block, and its own header is shorter than this.
    const OFFSET: usize = 4096 + 20;
    let mut n_damaged = 0;
    for path in fs::read_dir(database).unwrap().map(|entry| entry.unwrap().path()) {
        if path.extension().is_some_and(|extension| extension == "commits") {
            let mut bytes = fs::read(&path).unwrap();
            if let Some(byte) = bytes.get_mut(OFFSET) {
                *byte ^= 1;
                fs::write(&path, bytes).unwrap();
                n_damaged += 1;
            }
        }
    }
    assert!(n_damaged > 0, "{} has no commit log", database.display());
}
