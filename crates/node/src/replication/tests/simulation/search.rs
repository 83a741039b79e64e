//! Runs cases, tells new faults from known ones, and shrinks a case to what its outcome needs.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use leveret_cluster::rare::Rare;

use super::case::{Case, STEPS};
use super::coverage::all_states;
use super::known::KNOWN_FAULTS;
use super::plan::Plan;
use super::run::Run;
use super::scene::Scene;

/// The result of one run.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Report {
    pub(super) violation: Option<String>,
    pub(super) n_confirmed: usize,
    /// The names of the milestones and rare branches that it has reached.
    pub(super) reached: BTreeSet<String>,
    /// The plan, the events and the final state, and a hash of all frames and commit records; if
    /// requested.
    pub(super) trace: String,
    digest: u64,
}

/// The result of a case after the known faults are taken out of it.
struct CaseResult {
    /// The case of the last run.
    case: Case,
    report: Report,
    /// The known faults that have ended the earlier runs.
    known: Vec<&'static str>,
}

/// The results of many cases.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) n_confirmed: u64,
    /// By state and by known fault.
    pub(super) n_seeds: BTreeMap<String, u64>,
    /// The signatures of the other violations.
    pub(super) new_faults: BTreeSet<String>,
}

/// Runs cases. It announces each new violation, and shrinks the first case of each kind.
pub(super) fn find_faults(cases: impl Iterator<Item = Case>) -> Tally {
    let mut tally = Tally::default();
    for CaseResult { case, report, known } in cases.map(judge) {
        if let Some(violation) = &report.violation {
            announce(&format!("seed {}: {violation}", case.seed));
            let wanted = signature(violation);
            let is_same =
                |it: &Report| it.violation.as_deref().is_some_and(|it| signature(it) == wanted);
            if tally.new_faults.insert(wanted.clone()) {
                announce(&format!("cargo xtask search --case {}", shrink(&case, is_same)));
            }
        }
        tally.n_confirmed += report.n_confirmed as u64;
        for name in report.reached.into_iter().chain(known.into_iter().map(Into::into)) {
            *tally.n_seeds.entry(name).or_default() += 1;
        }
    }
    tally
}

/// Announces the first case that passes and reaches a state, after shrinking it.
pub(super) fn find_state(state: &str, cases: impl Iterator<Item = Case>) {
    let all = all_states();
    assert!(all.iter().any(|it| it == state), "`{state}` is none of the states {all:?}");
    let reaches = |report: &Report| report.violation.is_none() && report.reached.contains(state);
    if let Some(result) = cases.map(judge).find(|result| reaches(&result.report)) {
        announce(&format!("{state} is reached by {}", shrink(&result.case, reaches)));
    }
}

/// Prints a line that `cargo xtask search` passes on. The test harness would hold back `eprintln!`
/// until the test ends.
fn announce(line: &str) {
    writeln!(std::io::stderr(), "simulation: {line}").unwrap();
}

pub(super) fn simulate(case: &Case, traces: bool) -> Report {
    let plan = Plan::of(case);
    simulate_with(case, plan.clone(), &plan, traces)
}

/// Runs the steps of a case with another plan. See [`Scene::new`] for `believed`.
pub(super) fn simulate_with(case: &Case, plan: Plan, believed: &Plan, traces: bool) -> Report {
    let counts_before = Vec::from_iter(Rare::ALL.iter().map(|branch| branch.count()));
    let mut run = None;
    let played = catch_unwind(AssertUnwindSafe(|| {
        run.insert(Run::new(Scene::new(plan, believed, case.seed, traces))).play(case);
    }));
    let violation = played.err().map(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        text.lines().next().unwrap_or_default().to_owned()
    });
    let mut report = Report { violation, ..Report::default() };
    for (branch, before) in Rare::ALL.iter().zip(counts_before) {
        if branch.count() > before {
            report.reached.insert(format!("{branch:?}"));
        }
    }
    if let Some(Run { scene, .. }) = run {
        report.n_confirmed = scene.ledger.n_confirmed();
        report.reached.extend(scene.reached);
        if traces {
            let events = scene.world.history.join("\n");
            report.trace = format!("{:?}\n{events}\n{}", scene.plan, scene.world.copies());
            report.digest = scene.world.digest.finish();
        }
    }
    report
}

/// Runs a case until it passes, or fails in a way that no known fault explains.
fn judge(mut case: Case) -> CaseResult {
    let mut known = Vec::new();
    loop {
        let report = simulate(&case, false);
        let mut options = Plan::of(&case).options;
        let Some(fault) = KNOWN_FAULTS.iter().find(|it| it.explains(&report, &options)) else {
            return CaseResult { case, report, known };
        };
        known.push(fault.fault);
        options.retain(|option| !fault.needs.contains(&option.as_str()));
        case.options = Some(options);
    }
}

/// Returns a violation without its numbers, which differ between the runs that show one fault.
fn signature(violation: &str) -> String {
    let (invariant, text) = violation.split_at(violation.find(' ').unwrap_or(0));
    format!("{invariant}{}", text.replace(|c: char| c.is_ascii_digit(), ""))
}

/// Removes options and steps from a case for as long as its report still `holds`.
fn shrink(case: &Case, holds: impl Fn(&Report) -> bool) -> Case {
    let with = |options: &BTreeSet<String>, steps: &BTreeSet<usize>| Case {
        seed: case.seed,
        options: Some(options.clone()),
        steps: Some(steps.clone()),
    };
    let mut options = Plan::of(case).options;
    let mut steps = BTreeSet::from_iter((0..STEPS).filter(|step| case.has_step(*step)));
    loop {
        let size = options.len() + steps.len();
        steps = minimize(steps, |fewer| holds(&simulate(&with(&options, fewer), false)));
        options = minimize(options, |fewer| holds(&simulate(&with(fewer, &steps), false)));
        if options.len() + steps.len() == size {
            return with(&options, &steps);
        }
    }
}

/// Removes runs of items while the rest `suffices`: first halves, and at last single items.
fn minimize<T: Clone + Ord>(
    mut items: BTreeSet<T>,
    suffices: impl Fn(&BTreeSet<T>) -> bool,
) -> BTreeSet<T> {
    let mut run_len = items.len();
    while run_len > 0 {
        for run in Vec::from_iter(items.clone()).rchunks(run_len) {
            let mut fewer = items.clone();
            fewer.retain(|item| !run.contains(item));
            if suffices(&fewer) {
                items = fewer;
            }
        }
        run_len = run_len.min(items.len()) / 2;
    }
    items
}

#[test]
fn minimize_keeps_only_the_items_that_are_needed() {
    let needed = BTreeSet::from([3, 4, 90]);
    assert_eq!(minimize((0..100).collect(), |rest| rest.is_superset(&needed)), needed);
    assert_eq!(minimize((0..100).collect(), |_| true), BTreeSet::<u32>::new());
}
