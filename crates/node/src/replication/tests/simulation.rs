//! The simulation: whole nodes on one thread, in virtual time, determined by one seed.
//!
//! The seed draws which clients, queues, operations and faults take part. After the faults, a
//! majority must make progress; then all nodes are healed and must converge. A violation is a panic
//! that names an invariant of `docs/internals/testing.md`.
//!
//! | Modules | Job |
//! |---|---|
//! | `case`, `plan` | what a seed selects |
//! | `search`, `known`, `coverage` | running and shrinking cases, known faults, states to reach |
//! | `run`, `scene`, `recovery` | the phases of a run |
//! | `actions`, `user`, `requests`, `numbers`, `wire` | the clients |
//! | `devices` | the MQTT clients, with their checks |
//! | `changes`, `workbench`, `runbook`, `disks` | the operator |
//! | `faults`, `damage`, `forwarding` | the faults, and the queues that only pass messages on |
//! | `ledger`, `routes`, `streams` | checks of what clients observe |
//! | `progress`, `preview` | checks that need clients or an operation of their own |
//! | `watch`, `rest` | checks inside the nodes: after each event, and at rest |
//! | `planted` | the bugs that the simulation must find |
//!
//! `cargo xtask search` runs [`every_invariant_holds_whatever_fails`] with other seeds or a case.

mod actions;
mod case;
mod changes;
mod coverage;
mod damage;
mod devices;
mod disks;
mod faults;
mod forwarding;
mod known;
mod ledger;
mod numbers;
mod plan;
mod planted;
mod preview;
mod progress;
mod recovery;
mod requests;
mod rest;
mod routes;
mod run;
mod runbook;
mod scene;
mod search;
mod streams;
mod user;
mod watch;
mod wire;
mod workbench;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use self::case::Case;
use self::coverage::PINNED;
use self::known::KNOWN_FAULTS;
use self::plan::Plan;
use self::run::Run;
use self::scene::Scene;
use self::search::{Report, judge, shrink, signature, simulate};

/// The number of seeds that every test run has, from 0 on.
const FIXED_SEEDS: u64 = 800;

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

/// Runs the fixed seeds, or those of `LEVERET_SEED` and `LEVERET_SEEDS`. `LEVERET_CASE` selects one
/// case instead, `LEVERET_STATE` a state for which a case is wanted, and `LEVERET_OPTIONS` the
/// options of every seed.
#[test]
fn every_invariant_holds_whatever_fails() {
    if let Ok(case) = std::env::var("LEVERET_CASE") {
        let report = simulate(&case.parse().unwrap(), true);
        eprintln!("{}", report.trace);
        return assert_eq!(report.violation, None);
    }
    let seeds = crate::testing::seeds(FIXED_SEEDS);
    let wanted_state = std::env::var("LEVERET_STATE").ok();
    let options = std::env::var("LEVERET_OPTIONS").ok();
    let options = options.map(|list| list.split_terminator(',').map(str::to_owned).collect());
    let mut signatures = BTreeSet::new();
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    let mut n_confirmed = 0;
    for seed in seeds.clone() {
        let verdict = judge(Case { options: options.clone(), ..Case::of(seed) });
        if let Some(violation) = &verdict.report.violation {
            announce(&format!("seed {seed}: {violation}"));
            let wanted = signature(violation);
            if signatures.insert(wanted.clone()) {
                let is_same = |report: &Report| {
                    report.violation.as_deref().map(signature) == Some(wanted.clone())
                };
                announce(&format!("cargo xtask search --case {}", shrink(&verdict.case, is_same)));
            }
        } else if let Some(state) =
            wanted_state.as_ref().filter(|it| verdict.report.reached.contains(*it))
        {
            let is_same =
                |report: &Report| report.violation.is_none() && report.reached.contains(state);
            return announce(&format!("{state} is reached by {}", shrink(&verdict.case, is_same)));
        }
        n_confirmed += verdict.report.n_confirmed as u64;
        for name in
            verdict.report.reached.into_iter().chain(verdict.known.into_iter().map(Into::into))
        {
            *counts.entry(name).or_default() += 1;
        }
    }
    eprintln!("{n_confirmed} messages confirmed; seeds by state and known fault: {counts:#?}");
    assert!(signatures.is_empty(), "new faults: {signatures:#?}");
    if seeds == (0..FIXED_SEEDS) && options.is_none() {
        assert!(n_confirmed > 40 * FIXED_SEEDS, "the runs exercise too little");
        let mut missed = coverage::all_states();
        missed.retain(|state| !counts.contains_key(state));
        missed.retain(|state| PINNED.iter().all(|(pinned, _)| pinned != state));
        assert!(missed.is_empty(), "no seed reaches {missed:?}; see `coverage.rs`");
    }
}

#[test]
fn invariants_hold_in_rare_states() {
    for (state, case) in PINNED {
        let report = simulate(&case.parse().unwrap(), false);
        assert_eq!(report.violation, None, "{case}");
        assert!(
            report.reached.contains(*state),
            "{case} no longer reaches its state; run `cargo xtask search --state {state}`"
        );
    }
}

#[test]
fn each_known_fault_still_shows_in_its_case() {
    for known in KNOWN_FAULTS {
        let case = known.case.parse().unwrap();
        let report = simulate(&case, false);
        assert!(
            known.explains(&report, &Plan::of(&case).options),
            "{case} no longer shows its fault: {} Remove its entry, and give it a new case if \
             `cargo xtask search` then finds it. The violation is now {:?}.",
            known.fault,
            report.violation
        );
    }
}

#[test]
fn same_case_reproduces_the_run_byte_for_byte() {
    for seed in 0..20 {
        let drawn = Case::of(seed);
        let spelt_out = Case { options: Some(Plan::of(&drawn).options), ..Case::of(seed) };
        let [first, second] = [drawn, spelt_out].map(|case| simulate(&case, true));
        for (line, repeated) in first.trace.lines().zip(second.trace.lines()) {
            assert_eq!(line, repeated, "seed {seed}");
        }
        // The MQTT service has maps with random hashers, so only its events are compared.
        let has_devices = Plan::of(&Case::of(seed)).clients.has_devices;
        assert!(has_devices || first == second, "seed {seed} has other frames or records");
    }
    assert!(simulate(&Case::of(0), true) != simulate(&Case::of(1), true));
}

/// Prints a line that `cargo xtask search` passes on. The test harness would hold back `eprintln!`
/// until the test ends.
fn announce(line: &str) {
    writeln!(std::io::stderr(), "simulation: {line}").unwrap();
}
