//! The simulator: whole nodes in one thread, in virtual time and from one seed. A client on each of them publishes, consumes,
//! gets, rejects, purges and reconnects while processes, disks and the network fail; then a majority is healed and has to go on, then
//! all of them have to come to rest. Whatever goes wrong is a panic that names the invariant.
//!
//! `LEVERET_SEED` is the first seed, and `LEVERET_SEEDS` how many there are.

mod copies;
mod faults;
mod ledger;
mod plan;
mod user;

use std::hash::Hasher;
use std::panic::{AssertUnwindSafe, catch_unwind};

use leveret_cluster::bugs::Bug;
use leveret_engine::QueueId;
use rand::Rng;

use crate::testing::World;
use copies::Committed;
use ledger::Ledger;
use plan::{Kind, MACHINES, Plan};
use user::User;

/// How often something happens in one run.
const STEPS: usize = 300;

/// How long work may stand still once it could go on, in milliseconds: until a node is taken back, and a lease is over.
const GOES_ON_MS: u64 = 15_000;

/// One run.
struct Run {
    plan: Plan,
    world: World,
    /// The queue that clients work with, and that of its dead letters.
    main: QueueId,
    dead: QueueId,
    users: [Option<User>; MACHINES],
    ledger: Ledger,
    committed: Committed,
}

/// What a run has done.
#[derive(Debug, PartialEq)]
struct Ended {
    history: Vec<String>,
    digest: u64,
    confirmed: usize,
    epochs: u64,
    copied_bytes: usize,
    set_aside: usize,
}

#[test]
fn every_invariant_holds_whatever_fails() {
    let (first, n) = (number("LEVERET_SEED", 0), number("LEVERET_SEEDS", 200));
    let (mut failed, mut sums) = (Vec::new(), [0; 5]);
    for seed in first..first + n {
        match run(seed, None) {
            Ok(Ended { history, confirmed, epochs, copied_bytes, set_aside, .. }) => {
                let disks =
                    history.iter().filter(|it| it.contains("wipe") || it.contains("set back"));
                let figures = [confirmed, epochs as usize, disks.count(), copied_bytes, set_aside];
                sums.iter_mut().zip(figures).for_each(|(sum, figure)| *sum += figure as u64);
            }
            Err((violation, story)) if n == 1 => panic!("{story}\n{violation}"),
            Err((violation, _)) => failed.push(format!("seed {seed}: {violation}")),
        }
    }
    assert!(failed.is_empty(), "one seed alone tells its story:\n{}", failed.join("\n"));
    let [confirmed, epochs, disks, copied, set_aside] = sums;
    eprintln!(
        "{confirmed} confirmed, {epochs} epochs, {disks} disks lost, {copied} bytes copied, {set_aside} set aside"
    );
    // Runs in which nothing happens prove nothing.
    assert!(n < 200 || confirmed > 50 * n && sums.iter().all(|sum| *sum > n / 4));
}

#[test]
fn the_same_seed_is_the_same_run_byte_for_byte() {
    for seed in 0..10 {
        assert_eq!(run(seed, None), run(seed, None));
    }
    assert_ne!(run(0, None), run(1, None));
}

/// The rare ones, M4, M5 and M14, are found by the model of the crate `cluster`.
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
        assert!(run(seed, None).is_ok(), "it is not the bug that was found");
    }
}

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).ok().and_then(|n| n.parse().ok()).unwrap_or(otherwise)
}

/// What a seed has done, or what went wrong and how it came to that.
fn run(seed: u64, bug: Option<Bug>) -> Result<Ended, (String, String)> {
    Bug::plant(bug);
    let mut run = Run::new(seed);
    let played = catch_unwind(AssertUnwindSafe(|| run.play()));
    let Run { plan, world, main, ledger, .. } = run;
    if let Err(panic) = played {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        let story = format!("{plan:?}\n{}\n{}", world.history.join("\n"), world.copies());
        return Err((text.lines().next().unwrap_or_default().to_owned(), story));
    }
    Ok(Ended {
        digest: world.digest.finish(),
        confirmed: ledger.n_confirmed(),
        epochs: world.metadata().queue(main).map_or(0, |record| record.epoch.0),
        copied_bytes: world.copied,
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
        let until = self.world.now + self.plan.lasts_ms();
        for _ in 0..STEPS {
            if self.world.now < until {
                self.step();
            }
        }
        self.go_on_with_a_majority();
        self.come_to_rest();
        if self.plan.kind == Kind::Stream {
            self.read_again();
        } else {
            self.empty_queues();
            self.check_nothing_comes_back();
        }
        self.ledger.check_nothing_is_lost(&self.world.set_aside);
    }

    fn step(&mut self) {
        let some = self.world.random.random_range(0..MACHINES);
        if self.world.random.random_ratio(1, self.plan.steps_per_fault) {
            self.fail(some);
        } else {
            self.act(some);
        }
        let longest = match self.world.random.random_range(0..100) {
            0..50 => 5,
            50..95 => 60,
            _ => 5_000,
        };
        let pause = self.world.random.random_range(0..longest);
        self.pass(pause);
    }

    /// Lets time pass, in which clients read what comes.
    fn pass(&mut self, ms: u64) {
        let until = self.world.now + ms;
        while self.world.now < until {
            self.world.run_for((until - self.world.now).min(50));
            self.check_copies();
            (0..MACHINES).for_each(|at| self.listen(at));
        }
    }

    fn wait_until(&mut self, violation: &str, ms: u64, mut holds: impl FnMut(&mut Self) -> bool) {
        let until = self.world.now + ms;
        while !holds(self) {
            assert!(self.world.now < until, "{violation}");
            self.pass(20);
        }
    }

    /// L1: one machine stays down that the queue can do without, and the others are healed.
    fn go_on_with_a_majority(&mut self) {
        let down = self.world.random.random_range(0..MACHINES);
        let up = (0..MACHINES).filter(|at| *at != down);
        self.crash(down);
        self.heal(up.clone());
        self.pass(faults::LASTS_MS);
        if self.world.in_sync(self.main) == [down] {
            return;
        }
        self.wait_until("L1: a majority confirms nothing", GOES_ON_MS, |run| {
            run.world.in_sync(run.main) == [down] || up.clone().all(|at| run.is_answered(at))
        });
    }

    /// L1: with all healed everything is answered, and the copies are alike.
    fn come_to_rest(&mut self) {
        self.heal(0..MACHINES);
        self.wait_until("L1: publishes are not answered", GOES_ON_MS, |run| {
            (0..MACHINES).all(|at| run.is_answered(at))
        });
        self.sync_all();
        self.check_copies_are_alike();
        self.ledger.came_to_rest();
    }

    /// After a power cut a new client reads a stream from its start.
    fn read_again(&mut self) {
        self.power_cut();
        self.ledger.forget_settled();
        let until = self.world.now + GOES_ON_MS;
        while self.world.now < until {
            self.work_off(0, self.main);
            self.pass(20);
        }
    }

    /// L2.
    fn empty_queues(&mut self) {
        for queue in [self.main, self.dead] {
            self.wait_until("L2: a queue does not become empty", 120_000, |run| {
                (0..MACHINES).for_each(|at| run.work_off(at, queue));
                run.n_messages(queue) == Some(0)
            });
        }
    }

    /// D3: not after a power cut either, whoever leads.
    fn check_nothing_comes_back(&mut self) {
        self.pass(1_000);
        self.power_cut();
        self.sync_all();
        self.check_copies_are_alike();
        assert_eq!(self.n_messages(self.main), Some(0), "D3: what was acknowledged is back");
    }
}
