//! Generates `docs/generated/conformance.md` from the scenarios and their recordings. The
//! differential run enforces the page: every scenario that it does not list as an exception must
//! pass.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::catalogue::{self, METHODS};
use super::recordings::Recordings;
use super::scenario::{Library, Scenario, matches};
use super::subjects::{self, Family, Subject};

/// The methods that no scenario can cover, with reasons.
const UNPLAYED: [(&str, &str); 4] = [
    ("connection.blocked", "needs an alarm; `tests/tests/limits.rs` covers it"),
    ("connection.unblocked", "needs an alarm; `tests/tests/limits.rs` covers it"),
    ("connection.secure", "no multi-step SASL mechanism is offered"),
    ("connection.secure-ok", "no multi-step SASL mechanism is offered"),
];

const HEAD: &str = "# Conformance

leveret's AMQP 0-9-1 responses are compared frame by frame with recordings of RabbitMQ 4.3 and 3.10.
Where the two versions differ, leveret follows 4.3 unless this page lists an exception.
`cargo xtask differential --doc` generates the page from [the scenarios](../../tests/differential/README.md), \
and a test fails if it is out of date.
";

/// The differences that no scenario shows, because scenarios run against a single node.
const MIRRORED_QUEUES: &str = "
## Mirrored queues

Scenarios run against a single node, so they do not cover mirroring.
Mirrored queues differ from RabbitMQ 3.x as follows:

| Case | RabbitMQ 3.x | leveret |
|---|---|---|
| `ha-promote-on-failure` not set | `always` | `when-synced`: a mirror that lacks messages is not promoted. \
An operator policy can restore `always`. |
| `ha-sync-mode` not set | `manual` | `automatic`. The queue stays available during the sync. |
| Transient messages | lost on restart | stored like persistent ones once the queue has had mirrors |
";

/// A scenario's conformance status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Matches,
    Differs,
    KnownFailure,
}

/// A scenario with the data that the page needs.
struct Entry<'a> {
    scenario: &'a Scenario,
    state: State,
    subjects: BTreeSet<Subject>,
    versions_disagree: bool,
}

/// Returns the conformance page as Markdown.
#[must_use]
pub fn conformance(library: &Library) -> String {
    let entries = entries(library);
    let mut page = String::from(HEAD);
    summary(&mut page, &entries);
    intended_differences(&mut page, &entries);
    known_failures(&mut page, library, &entries);
    follows_old_version(&mut page, &entries);
    page.push_str(MIRRORED_QUEUES);
    methods(&mut page, &entries);
    extensions(&mut page, &entries);
    groups(&mut page, &entries);
    page
}

/// Returns the subjects that could have a scenario but have none.
#[must_use]
pub fn uncovered(library: &Library) -> Vec<String> {
    let entries = entries(library);
    let uncovered = subjects::all().into_iter().filter(|subject| {
        unplayed(subject).is_none() && !entries.iter().any(|entry| entry.subjects.contains(subject))
    });
    uncovered.map(|subject| format!("{subject:?}")).collect()
}

fn entries(library: &Library) -> Vec<Entry<'_>> {
    let entry = |scenario| {
        let recordings = Recordings::read(scenario);
        let state = match (&scenario.differs, library.not_yet(&scenario.name)) {
            (Some(_), _) => State::Differs,
            (None, Some(_)) => State::KnownFailure,
            (None, None) => State::Matches,
        };
        let subjects = subjects::of(scenario, &recordings.all_text());
        Entry { scenario, state, subjects, versions_disagree: recordings.disagree() }
    };
    library.scenarios.iter().map(entry).collect()
}

fn summary(page: &mut String, entries: &[Entry<'_>]) {
    let count = |state| entries.iter().filter(|entry| entry.state == state).count();
    let matching = || entries.iter().filter(|entry| entry.state == State::Matches);
    let both = matching().filter(|entry| !entry.versions_disagree).count();
    let old = matching().filter(|e| e.versions_disagree && e.scenario.follows.is_some()).count();
    page.push_str("\n| Result | Scenarios |\n|---|---:|\n");
    for (result, n) in [
        ("Matches both versions", both),
        ("Matches only 4.3", count(State::Matches) - both - old),
        ("Matches only 3.10", old),
        ("Intended difference", count(State::Differs)),
        ("Known failure", count(State::KnownFailure)),
        ("Total", entries.len()),
    ] {
        let _ = writeln!(page, "| {result} | {n} |");
    }
}

/// Appends a section with a table of scenarios and reasons, unless `rows` is empty.
fn exceptions(page: &mut String, heading: &str, rows: impl Iterator<Item = (String, String)>) {
    let rows: String = rows.map(|(name, reason)| format!("| {name} | {reason} |\n")).collect();
    if !rows.is_empty() {
        let _ = write!(page, "\n## {heading}\n\n| Scenario | Reason |\n|---|---|\n{rows}");
    }
}

fn intended_differences(page: &mut String, entries: &[Entry<'_>]) {
    let rows = entries.iter().filter_map(|Entry { scenario, .. }| {
        let reason = scenario.differs.clone()?;
        let about: String = scenario.about.iter().map(|name| format!("`{name}`: ")).collect();
        Some((format!("`{}`", scenario.name), about + &reason))
    });
    exceptions(page, "Intended differences", rows);
}

fn known_failures(page: &mut String, library: &Library, entries: &[Entry<'_>]) {
    let rows = library.not_yet_patterns().map(|(pattern, reason)| {
        let count = entries.iter().filter(|entry| matches(pattern, &entry.scenario.name)).count();
        (format!("`{pattern}` ({count})"), reason.to_owned())
    });
    exceptions(page, "Known failures", rows);
}

fn follows_old_version(page: &mut String, entries: &[Entry<'_>]) {
    let rows = entries.iter().filter_map(|Entry { scenario, .. }| {
        Some((format!("`{}`", scenario.name), scenario.follows.clone()?))
    });
    exceptions(page, "Where leveret follows 3.10", rows);
}

fn methods(page: &mut String, entries: &[Entry<'_>]) {
    page.push_str(
        "\n## Methods\n\nThe number after a name is the number of scenarios that cover it.\n\
         A test fails if a method or one of its non-reserved arguments has no scenario, \
         except for the methods below the table.\n\n| Class | Methods |\n|---|---|\n",
    );
    for class in METHODS.chunk_by(|a, b| a.class == b.class) {
        let mut class_name = "";
        let mut cells = Vec::new();
        for method in class {
            let (prefix, name) = method.name.split_once('.').unwrap_or_default();
            class_name = prefix;
            cells.push(coverage(name, &Subject::Method(method.name), entries));
        }
        let _ = writeln!(page, "| {class_name} | {} |", cells.join(", "));
    }
    page.push('\n');
    for (method, reason) in UNPLAYED {
        let _ = writeln!(page, "- `{method}`: {reason}.");
    }
}

fn extensions(page: &mut String, entries: &[Entry<'_>]) {
    page.push_str("\n## Properties, arguments and policies\n\n| Kind | Names |\n|---|---|\n");
    let cells: Vec<_> = catalogue::properties()
        .map(|(name, _)| coverage(name, &Subject::Property(name), entries))
        .collect();
    let _ = writeln!(page, "| Message properties | {} |", cells.join(", "));
    for family in Family::ALL {
        let cell = |name: &&'static str| coverage(name, &Subject::Extension(family, name), entries);
        let cells: Vec<_> = family.names().iter().map(cell).collect();
        let _ = writeln!(page, "| {} | {} |", family.heading(), cells.join(", "));
    }
}

/// Returns the reason if no scenario can cover `subject`.
fn unplayed(subject: &Subject) -> Option<&'static str> {
    let (Subject::Method(method) | Subject::Argument(method, _)) = subject else { return None };
    UNPLAYED.iter().find(|(name, _)| name == method).map(|(_, reason)| *reason)
}

/// Formats a name with the number of scenarios that cover its subject.
fn coverage(name: &str, subject: &Subject, entries: &[Entry<'_>]) -> String {
    let count = entries.iter().filter(|entry| entry.subjects.contains(subject)).count();
    format!("`{name}` ({count})")
}

fn groups(page: &mut String, entries: &[Entry<'_>]) {
    let mut groups: BTreeMap<((u32, u32), &str), Vec<&Entry<'_>>> = BTreeMap::new();
    for entry in entries {
        groups.entry((entry.scenario.section(), entry.scenario.group())).or_default().push(entry);
    }
    page.push_str(
        "\n## Scenarios by topic\n\n| Topic | Scenarios | 4.3 and 3.10 differ |\n|---|---:|---:|\n",
    );
    for ((_, group), entries) in groups {
        let disagree = entries.iter().filter(|entry| entry.versions_disagree).count();
        let link = format!("[{group}](../../tests/differential/{group})");
        let _ = writeln!(page, "| {link} | {} | {disagree} |", entries.len());
    }
}
