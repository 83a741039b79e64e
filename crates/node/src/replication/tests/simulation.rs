//! The node simulator: whole nodes on one thread, in virtual time, determined by one seed.
//!
//! A client on each node publishes, consumes, gets, rejects, purges and reconnects while processes,
//! disks and the network fail. Then a majority is healed and must make progress; finally all nodes
//! are healed and must converge. A violation is a panic that names the invariant:
//!
//! | Invariant | Statement |
//! |---|---|
//! | D1 | No confirmed message is lost while an in-sync replica's disk survives. |
//! | D2 | A delivered message was published, byte for byte, and is enqueued once. |
//! | D3 | A durable ack is not undone. |
//! | D4 | Every redelivery has `redelivered` set. |
//! | D8 | A dead-lettered message is in at least one queue. |
//! | O1 | A publisher's messages are delivered in order. |
//! | O3 | Only one node delivers at a time. |
//! | O4 | Each publish is confirmed once, and each call gets one response. |
//! | L1 | Work resumes within seconds once a majority and an in-sync replica are alive. |
//! | L2 | Every queue can be drained. |
//!
//! `LEVERET_SEED` sets the first seed, and `LEVERET_SEEDS` the number of seeds.

mod faults;
mod ledger;
mod plan;
mod replicas;
mod user;

use std::hash::Hasher;
use std::panic::{AssertUnwindSafe, catch_unwind};

use leveret_cluster::bugs::Bug;
use leveret_engine::QueueId;
use rand::Rng;

use crate::testing::World;
use ledger::Ledger;
use plan::{Kind, MACHINES, Plan};
use replicas::Committed;
use user::User;

/// The maximum number of steps per run.
const STEPS: usize = 300;

/// The time allowed for work to resume after healing, in milliseconds. It covers unfencing a node
/// and the expiry of a lease.
const RECOVERY_MS: u64 = 15_000;

/// The state of one simulation run.
struct Run {
    plan: Plan,
    world: World,
    /// The queue that clients use, and its dead-letter queue.
    main: QueueId,
    dead: QueueId,
    users: [Option<User>; MACHINES],
    ledger: Ledger,
    committed: Committed,
}

/// The summary of a run that passed.
#[derive(Debug, PartialEq)]
struct Summary {
    history: Vec<String>,
    digest: u64,
    confirmed: usize,
    epochs: u64,
    snapshot_bytes: usize,
    set_aside: usize,
}

#[test]
fn every_invariant_holds_whatever_fails() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 200));
    let (mut failed, mut sums) = (Vec::new(), [0; 5]);
    for seed in first..first + n {
        match run(seed, None) {
            Ok(Summary { history, confirmed, epochs, snapshot_bytes, set_aside, .. }) => {
                let disks =
                    history.iter().filter(|it| it.contains("wipe") || it.contains("set back"));
                let counts = [confirmed, epochs as usize, disks.count(), snapshot_bytes, set_aside];
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count as u64);
            }
            Err((violation, trace)) if n == 1 => panic!("{trace}\n{violation}"),
            Err((violation, _)) => failed.push(format!("seed {seed}: {violation}")),
        }
    }
    assert!(failed.is_empty(), "run a single seed to see its trace:\n{}", failed.join("\n"));
    let [confirmed, epochs, disks, copied, set_aside] = sums;
    eprintln!(
        "{confirmed} confirmed, {epochs} epochs, {disks} disks lost, {copied} snapshot bytes, \
         {set_aside} quarantined"
    );
    // Guard against runs that exercise too little.
    assert!(n < 200 || confirmed > 50 * n && sums.iter().all(|sum| *sum > n / 4));
}

#[test]
fn same_seed_reproduces_the_run_byte_for_byte() {
    for seed in 0..10 {
        assert_eq!(run(seed, None), run(seed, None));
    }
    assert_ne!(run(0, None), run(1, None));
}

/// Three bugs are too rare for this simulator, and the model checker of `leveret-cluster` finds
/// them: `AddsWithoutCheck`, `JoinsWithoutEpochStart` and `ActsUnregistered`.
#[test]
fn planted_bugs_are_found_within_500_seeds() {
    let bugs = [
        Bug::ShrinksBeforeAgreed,
        Bug::IgnoresAdditions,
        Bug::AcksBeforeSynced,
        Bug::JoinsUnconditionally,
        Bug::AcceptsLowerEpochs,
        Bug::LeadsAfterRestart,
        Bug::TrustsNewDisk,
        Bug::ElectsAnybody,
        Bug::SkipsLogMatching,
        Bug::AppendsResentPublishes,
        Bug::JoinsIncomplete,
        Bug::ConfirmsAlone,
        Bug::DeliversWithoutLease,
        Bug::CheckpointsEarly,
    ];
    for bug in bugs {
        let found = (0..500).find_map(|seed| Some((seed, run(seed, Some(bug)).err()?.0)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        eprintln!("{bug:?}: seed {seed}: {violation}");
        assert!(run(seed, None).is_ok(), "the seed also fails without the bug");
    }
}

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|n| n.parse().ok()).unwrap_or(default)
}

/// Runs one seed. Returns its summary, or the violation and a trace of the run.
fn run(seed: u64, bug: Option<Bug>) -> Result<Summary, (String, String)> {
    Bug::plant(bug);
    let mut run = Run::new(seed);
    let played = catch_unwind(AssertUnwindSafe(|| run.play()));
    let Run { plan, world, main, ledger, .. } = run;
    if let Err(panic) = played {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        let trace = format!("{plan:?}\n{}\n{}", world.history.join("\n"), world.copies());
        return Err((text.lines().next().unwrap_or_default().to_owned(), trace));
    }
    Ok(Summary {
        digest: world.digest.finish(),
        confirmed: ledger.n_confirmed(),
        epochs: world.metadata().queue(main).map_or(0, |record| record.epoch.0),
        snapshot_bytes: world.copied,
        set_aside: world.set_aside.len(),
        history: world.history,
    })
}

impl Run {
    fn new(seed: u64) -> Self {
        let plan = Plan::of(seed);
        let (world, main, dead) = plan.world(seed);
        let (ledger, (users, committed)) = (Ledger::new(plan), Default::default());
        Self { plan, world, main, dead, users, ledger, committed }
    }

    fn play(&mut self) {
        let until = self.world.now + self.plan.fault_phase_ms();
        for _ in 0..STEPS {
            if self.world.now < until {
                self.step();
            }
        }
        self.check_majority_makes_progress();
        self.heal_and_converge();
        if self.plan.kind == Kind::Stream {
            self.read_again();
        } else {
            self.empty_queues();
            self.check_acks_are_durable();
        }
        self.ledger.check_nothing_is_lost(&self.world.set_aside);
    }

    fn step(&mut self) {
        let at = self.world.random.random_range(0..MACHINES);
        if self.world.random.random_ratio(1, self.plan.steps_per_fault) {
            self.fail(at);
        } else {
            self.act(at);
        }
        let longest = match self.world.random.random_range(0..100) {
            0..50 => 5,
            50..95 => 60,
            _ => 5_000,
        };
        let pause = self.world.random.random_range(0..longest);
        self.pass(pause);
    }

    /// Advances time while checking the replicas and letting clients read their mail.
    fn pass(&mut self, ms: u64) {
        let until = self.world.now + ms;
        while self.world.now < until {
            self.world.run_for((until - self.world.now).min(50));
            self.check_replicas();
            (0..MACHINES).for_each(|at| self.poll_client(at));
        }
    }

    fn wait_until(&mut self, violation: &str, ms: u64, mut holds: impl FnMut(&mut Self) -> bool) {
        let until = self.world.now + ms;
        while !holds(self) {
            assert!(self.world.now < until, "{violation}");
            self.pass(20);
        }
    }

    /// Checks liveness (L1) with one machine down and the others healed. Skipped if that machine
    /// has the only in-sync replica.
    fn check_majority_makes_progress(&mut self) {
        let down = self.world.random.random_range(0..MACHINES);
        let up = (0..MACHINES).filter(|at| *at != down);
        self.crash(down);
        self.heal(up.clone());
        self.pass(faults::FAULT_MS_MAX);
        if self.world.in_sync(self.main) == [down] {
            return;
        }
        self.wait_until("L1: a majority confirms nothing", RECOVERY_MS, |run| {
            run.world.in_sync(run.main) == [down] || up.clone().all(|at| run.has_confirm(at))
        });
    }

    /// Heals all machines, and checks that every publish is confirmed (L1) and the replicas are
    /// equal.
    fn heal_and_converge(&mut self) {
        self.heal(0..MACHINES);
        self.wait_until("L1: publishes are not confirmed", RECOVERY_MS, |run| {
            (0..MACHINES).all(|at| run.has_confirm(at))
        });
        self.sync_all();
        self.check_replicas_are_equal();
        self.ledger.mark_converged();
    }

    /// Reads a stream from its start with a new client, after a power cut.
    fn read_again(&mut self) {
        self.power_cut();
        self.ledger.forget_settled();
        let until = self.world.now + RECOVERY_MS;
        while self.world.now < until {
            self.consume_and_ack(0, self.main);
            self.pass(20);
        }
    }

    /// Checks that both queues can be drained (L2).
    fn empty_queues(&mut self) {
        for queue in [self.main, self.dead] {
            self.wait_until("L2: a queue does not become empty", 120_000, |run| {
                (0..MACHINES).for_each(|at| run.consume_and_ack(at, queue));
                run.n_messages(queue) == Some(0)
            });
        }
    }

    /// Checks that acked messages stay removed after a power cut, on every replica (D3).
    fn check_acks_are_durable(&mut self) {
        self.pass(1_000);
        self.power_cut();
        self.sync_all();
        self.check_replicas_are_equal();
        assert_eq!(self.n_messages(self.main), Some(0), "D3: an acked message has returned");
    }
}
