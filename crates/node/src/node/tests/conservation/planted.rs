//! The bugs that the conservation test must find.

use leveret_cluster::bugs::Regression;
use leveret_cluster::limits::Limits;

use super::plan::Settings;
use super::{CHANGES, simulate};

/// The number of seeds within which each bug must show.
const SEEDS_MAX: u64 = 1_000;

/// A bug that the run simulates, by treating the broker otherwise than it tells the ledger.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The broker takes a link for an ordinary consumer.
    CountsLinks,
    /// A message that the workbench releases is removed without a record.
    ReleaseRemoves,
    ExpiresEarly,
    DropsInsteadOfRefusing,
    IgnoresAtLeastOnce,
    IgnoresDeadLetterExchange,
}

impl Fault {
    /// Returns the settings that the broker follows instead of `asked`.
    pub(super) fn distort(self, asked: Settings) -> Settings {
        match self {
            Self::CountsLinks | Self::ReleaseRemoves => asked,
            Self::ExpiresEarly => Settings { ttl: asked.ttl.map(|ms| ms - ms / 10), ..asked },
            Self::DropsInsteadOfRefusing => Settings { overflow: "drop-head", ..asked },
            Self::IgnoresAtLeastOnce => Settings { is_at_least_once: false, ..asked },
            Self::IgnoresDeadLetterExchange => Settings { dead_letters: false, ..asked },
        }
    }
}

/// Asserts that a seed from `first` on breaks a rule with the bug, and holds without it.
fn assert_found(name: &str, first: u64, with_bug: impl Fn(u64) -> Option<String>) {
    let found = (first..first + SEEDS_MAX).find_map(|seed| Some((seed, with_bug(seed)?)));
    let (seed, violation) = found.unwrap_or_else(|| panic!("{name} goes unnoticed"));
    eprintln!("{name}: seed {seed}: {violation}");
    assert!(
        matches!(violation.get(..3), Some("C1:" | "C2:" | "C3:" | "C4:")),
        "{name}: {violation}"
    );
    assert_eq!(simulate(seed, None, false).err(), None);
}

#[test]
fn finds_settings_that_the_broker_does_not_follow() {
    for fault in [
        Fault::CountsLinks,
        Fault::ReleaseRemoves,
        Fault::ExpiresEarly,
        Fault::DropsInsteadOfRefusing,
        Fault::IgnoresAtLeastOnce,
        Fault::IgnoresDeadLetterExchange,
    ] {
        assert_found(&format!("{fault:?}"), 0, |seed| simulate(seed, Some(fault), false).err());
    }
}

#[test]
fn finds_changed_arguments_that_the_broker_does_not_follow() {
    for fault in [Fault::ExpiresEarly, Fault::IgnoresDeadLetterExchange] {
        let with_bug = |seed| simulate(seed, Some(fault), false).err();
        assert_found(&format!("{fault:?}"), CHANGES, with_bug);
    }
}

#[test]
fn finds_bugs_in_the_node() {
    for bug in [
        Regression::FullTargetDropsLetters,
        Regression::RemembersRefusedKey,
        Regression::DelayedMessageRepeats,
    ] {
        assert_found(&format!("{bug:?}"), 0, |seed| {
            Regression::plant(Some(bug));
            if bug == Regression::FullTargetDropsLetters {
                Limits::set(|limits| limits.own_backlog_bytes = 0);
            }
            let violation = simulate(seed, None, false).err();
            Regression::plant(None);
            Limits::set(|_| {});
            violation
        });
    }
}
