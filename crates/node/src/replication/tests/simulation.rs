//! The node simulator: whole nodes on one thread, in virtual time, determined by one seed.
//!
//! AMQP clients publish, consume, settle, declare, bind and delete while processes, disks and the
//! network fail. Then a majority is healed and must make progress; finally all nodes are healed and
//! must converge. A violation is a panic that names an invariant of `docs/internals/testing.md`.
//!
//! | Module | Job |
//! |---|---|
//! | `plan` | what a seed selects |
//! | `run`, `actions`, `faults`, `recovery` | the phases of a run |
//! | `user`, `requests`, `socket` | the clients |
//! | `ledger`, `routes` | checks of what clients observe |
//! | `watch`, `rest` | checks inside the nodes: after each event, and at rest |
//! | `receipts` | runs with receipts and visibility timeouts |
//! | `workbench` | runs with an operator who removes chosen messages |
//! | `operations` | runs with wrong clocks, and with a rise of the feature level |
//! | `mirroring` | runs with every `ha-*` setting |
//! | `changes` | runs with changes of queue types and arguments in place |
//! | `forwarding` | runs with queues that forward to topics |
//! | `disks` | runs with disks of different sizes |
//! | `runbook` | runs in which an operator replaces every node |
//! | `damage` | runs with corrupt and unreadable chunks |
//! | `streams` | runs of their own, with sequences, stored offsets and groups |
//! | `planted` | the bugs that the simulator must find |
//!
//! `LEVERET_SEED` sets the first seed, and `LEVERET_SEEDS` the number of seeds. A single seed that
//! fails prints its trace.

mod actions;
mod changes;
mod damage;
mod disks;
mod faults;
mod forwarding;
mod ledger;
mod mirroring;
mod operations;
mod plan;
mod planted;
mod receipts;
mod recovery;
mod requests;
mod rest;
mod routes;
mod run;
mod runbook;
mod scene;
mod socket;
mod streams;
mod user;
mod watch;
mod workbench;

use std::hash::Hasher;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use leveret_cluster::rare::Rare;
use leveret_engine::view::Registry;

use self::plan::Plan;
use self::run::Run;
use self::scene::Scene;

/// The number of seeds from which a run must reach every rare branch.
const LONG_RUN_SEEDS: u64 = 5_000;

/// States that even a long run may miss, each with a seed that reaches it.
const RARE_STATES: [(Rare, u64); 4] = [
    (Rare::ClaimsOfLostNodeReleased, 143),
    (Rare::ElectedBeforeFirstEntry, 1591),
    (Rare::DeposedWithRemoteDeliveries, 22),
    (Rare::ResponseToPreviousProcess, 2884),
];

/// Adds a line to the trace of a scene, if it has one.
macro_rules! trace {
    ($scene:expr, $($text:tt)*) => {
        if $scene.world.traces {
            let line = format!($($text)*);
            $scene.world.note(line);
        }
    };
}
use trace;

/// The result of one seed.
#[derive(Debug, Default, PartialEq)]
struct Report {
    violation: Option<String>,
    n_confirmed: usize,
    /// The dead letters with a reason, and the visibility timeouts of the last processes.
    n_reasons: u64,
    n_timeouts: u64,
    /// The dead letters that exceeded a delivery or requeue limit.
    n_over_limit: u64,
    /// The changes of queues that were proposed.
    n_changes: u64,
    /// The events and the final state, and a hash of all frames and commit records; if requested.
    trace: String,
    digest: u64,
}

#[test]
fn every_invariant_holds_whatever_fails() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 200));
    let (mut n_failed, mut n_confirmed) = (0, 0);
    let mut missed = Rare::ALL.to_vec();
    for seed in first..first + n {
        let report = simulate(seed, n == 1);
        for branch in missed.extract_if(.., |branch| branch.count() > 0) {
            eprintln!("seed {seed} is the first to reach {branch:?}");
        }
        n_confirmed += report.n_confirmed as u64;
        if let Some(violation) = report.violation {
            n_failed += 1;
            // The test harness would hold back `eprintln!` until the run ends.
            writeln!(std::io::stderr(), "{}seed {seed}: {violation}", report.trace).unwrap();
        }
    }
    let counts = Vec::from_iter(Rare::ALL.iter().map(|branch| (branch, branch.count())));
    eprintln!("{n_confirmed} messages confirmed; rare branches: {counts:?}");
    assert_eq!(n_failed, 0, "run a single seed to see its trace");
    assert!(n < 200 || n_confirmed > 40 * n, "the runs exercise too little");
    missed.retain(|branch| RARE_STATES.iter().all(|(state, _)| state != branch));
    assert!(n < LONG_RUN_SEEDS || missed.is_empty(), "no seed reaches {missed:?}");
}

#[test]
fn invariants_hold_in_rare_states() {
    for (state, seed) in RARE_STATES {
        let n_before = state.count();
        assert_eq!(simulate(seed, false).violation, None, "seed {seed}");
        assert!(
            state.count() > n_before,
            "seed {seed} no longer reaches {state:?}; `every_invariant_holds` prints one that does"
        );
    }
}

#[test]
fn invariants_hold_with_message_groups() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 150));
    let mut n_failed = 0;
    for seed in first..first + n {
        let report = simulate_with(seed, n == 1, Plan::add_groups);
        if let Some(violation) = report.violation {
            n_failed += 1;
            writeln!(std::io::stderr(), "{}seed {seed}: {violation}", report.trace).unwrap();
        }
    }
    assert_eq!(n_failed, 0, "run a single seed to see its trace");
}

#[test]
fn invariants_hold_with_a_requeue_limit() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 100));
    let (mut failures, mut n_over_limit) = (String::new(), 0);
    for seed in first..first + n {
        let report = simulate_with(seed, n == 1, Plan::add_requeue_limits);
        n_over_limit += report.n_over_limit;
        if let Some(violation) = report.violation {
            failures += &format!("{}seed {seed}: {violation}\n", report.trace);
        }
    }
    assert!(failures.is_empty(), "run a single seed to see its trace\n{failures}");
    eprintln!("{n_over_limit} messages exceed the limit");
    assert!(n < 100 || n_over_limit > n / 4, "the runs exercise too little");
}

#[test]
fn same_seed_reproduces_the_run_byte_for_byte() {
    for seed in 0..10 {
        assert_eq!(simulate(seed, true), simulate(seed, true));
    }
    assert_ne!(simulate(0, true), simulate(1, true));
}

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|n| n.parse().ok()).unwrap_or(default)
}

fn simulate(seed: u64, traces: bool) -> Report {
    simulate_with(seed, traces, |_| {})
}

/// Runs a seed after `adjust` has changed its plan, to switch on a feature that no seed selects.
fn simulate_with(seed: u64, traces: bool, adjust: impl FnOnce(&mut Plan)) -> Report {
    let (mut run, mut plan) = (None, Plan::of(seed));
    adjust(&mut plan);
    let played = catch_unwind(AssertUnwindSafe(|| {
        run.insert(Run::new(Scene::new(plan, seed, traces))).play()
    }));
    let violation = played.err().map(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        text.lines().next().unwrap_or_default().to_owned()
    });
    let mut report = Report { violation, ..Report::default() };
    if let Some(Run { scene: Scene { plan, world, ledger, .. }, n_changes, .. }) = run {
        report.n_changes = n_changes;
        report.n_confirmed = ledger.n_confirmed();
        (report.n_reasons, report.n_over_limit) = (ledger.n_reasons, ledger.n_over_limit);
        let nodes = (0..world.len()).filter_map(|at| world.node(at));
        report.n_timeouts = nodes.map(|node| node.visibility_timeouts()).sum();
        if traces {
            report.trace = format!("{plan:?}\n{}\n{}", world.history.join("\n"), world.copies());
            report.digest = world.digest.finish();
        }
    }
    report
}
