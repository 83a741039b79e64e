//! Plays or records many scenarios concurrently against one broker.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::play::play;
use super::recordings::{Recordings, Version};
use super::scenario::{Library, Scenario, matches};
use super::stage::Timeouts;
use crate::Target;

/// The number of scenarios played concurrently. They spend most of their time waiting.
const PLAY_CONCURRENCY: usize = 24;

/// The number of scenarios recorded concurrently. It is low because RabbitMQ shares the machine.
const RECORD_CONCURRENCY: usize = 6;

/// The number of attempts after which a scenario counts as nondeterministic.
const ATTEMPTS_MAX: usize = 4;

/// The timeouts for a scenario that is expected to pass.
const PLAYING: Timeouts =
    Timeouts { timeout: Duration::from_secs(30), quiet: Duration::from_millis(60) };

/// Shorter timeouts, for a scenario that is known to fail.
const TRYING: Timeouts = Timeouts { timeout: Duration::from_secs(3), ..PLAYING };

/// The timeouts for recording. The longer quiet period captures late events.
const RECORDING: Timeouts =
    Timeouts { timeout: Duration::from_secs(30), quiet: Duration::from_millis(400) };

/// The result of one scenario.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The scenario name.
    pub name: String,
    /// The failure description; `None` if the scenario passed.
    pub problem: Option<String>,
    /// The reason, if the scenario is a known failure.
    pub not_yet: Option<String>,
}

impl Outcome {
    /// Returns whether this outcome fails the run.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.problem.is_some() && self.not_yet.is_none()
    }
}

/// Plays the scenarios that match `patterns` (all, if it is empty) and compares them with their
/// recordings.
#[must_use]
pub fn play_all(library: &Library, target: Target, patterns: &[String]) -> Vec<Outcome> {
    for_each(chosen(library, patterns), PLAY_CONCURRENCY, |scenario, run| {
        let not_yet = library.not_yet(&scenario.name).map(ToOwned::to_owned);
        let timeouts = if not_yet.is_some() { TRYING } else { PLAYING };
        let transcript = play(scenario, target.amqp, target.management, run, timeouts);
        let problem = Recordings::read(scenario).check(scenario, &transcript);
        if problem.is_none() && library.is_named_not_yet(&scenario.name) {
            let problem = "passes, but is listed in not-yet.txt".to_owned();
            return Outcome { name: scenario.name.clone(), problem: Some(problem), not_yet: None };
        }
        Outcome { name: scenario.name.clone(), problem, not_yet }
    })
}

/// Plays each scenario until two consecutive transcripts are equal, and records that transcript. A
/// nondeterministic scenario is reported and not recorded.
#[must_use]
pub fn record_all(
    library: &Library,
    target: Target,
    version: Version,
    patterns: &[String],
) -> Vec<Outcome> {
    for_each(chosen(library, patterns), RECORD_CONCURRENCY, |scenario, run| {
        let mut last = String::new();
        let mut problem = None;
        for turn in 0..ATTEMPTS_MAX {
            let run = format!("{run}{turn}");
            let next = play(scenario, target.amqp, target.management, run, RECORDING);
            if next == last && !next.contains("!! ") {
                let written = Recordings::write(scenario, version, &next);
                problem = written.err().map(|error| error.to_string());
                break;
            }
            if turn > 0 {
                problem = Some(format!("nondeterministic responses:\n{last}\nand\n{next}"));
            }
            last = next;
        }
        Outcome { name: scenario.name.clone(), problem, not_yet: None }
    })
}

/// Records leveret's responses for the scenarios with an intended difference.
#[must_use]
pub fn record_own(library: &Library, target: Target) -> Vec<Outcome> {
    let wanted = library.scenarios.iter().filter(|scenario| scenario.differs.is_some()).collect();
    for_each(wanted, PLAY_CONCURRENCY, |scenario, run| {
        let transcript = play(scenario, target.amqp, target.management, run, PLAYING);
        let problem = Recordings::write_own(scenario, &transcript).err();
        let problem = problem.map(|error| error.to_string());
        Outcome { name: scenario.name.clone(), problem, not_yet: None }
    })
}

fn chosen<'a>(library: &'a Library, patterns: &[String]) -> Vec<&'a Scenario> {
    let wanted = |scenario: &&Scenario| {
        patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern, &scenario.name))
    };
    library.scenarios.iter().filter(wanted).collect()
}

/// Runs `work` for each scenario on `concurrency` threads. The outcomes are sorted by name.
fn for_each(
    scenarios: Vec<&Scenario>,
    concurrency: usize,
    work: impl Fn(&Scenario, String) -> Outcome + Sync,
) -> Vec<Outcome> {
    let next = AtomicUsize::new(0);
    let outcomes = Mutex::new(Vec::new());
    let (scenarios, next, outcomes, work) = (&scenarios, &next, &outcomes, &work);
    std::thread::scope(|scope| {
        for _ in 0..concurrency.min(scenarios.len()) {
            scope.spawn(move || {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(scenario) = scenarios.get(index) else { break };
                    let outcome = guarded(scenario, index, work);
                    if let Ok(mut outcomes) = outcomes.lock() {
                        outcomes.push(outcome);
                    }
                }
            });
        }
    });
    let mut outcomes =
        outcomes.lock().map(|mut found| std::mem::take(&mut *found)).unwrap_or_default();
    outcomes.sort_by(|a, b| a.name.cmp(&b.name));
    outcomes
}

/// Runs one scenario, turning a panic into a failure.
fn guarded(
    scenario: &Scenario,
    index: usize,
    work: &(impl Fn(&Scenario, String) -> Outcome + Sync),
) -> Outcome {
    // Names have the same length in every run, because some reply texts are truncated at 255 bytes.
    let run = format!("dx-{:06x}{:03x}", std::process::id() & 0xff_ffff, index & 0xfff);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(scenario, run)));
    result.unwrap_or_else(|panic| {
        let why = panic.downcast_ref::<String>().cloned();
        let problem = Some(format!("panicked: {}", why.unwrap_or_default()));
        Outcome { name: scenario.name.clone(), problem, not_yet: None }
    })
}
