//! Checks the files in `tests/differential`: every scenario parses and is recorded, and the
//! conformance page is current. `cargo xtask differential` plays the scenarios.

use std::path::{Path, PathBuf};

use leveret_tests::differential::{Library, conformance, uncovered};

/// The maximum number of intended differences from RabbitMQ.
const DIFFERENCES_MAX: usize = 10;

/// The minimum number of scenarios.
const SCENARIOS_MIN: usize = 250;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn library() -> Library {
    let loaded = Library::load(&root().join("tests/differential"));
    loaded.unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn conformance_page_is_current() {
    let page =
        std::fs::read_to_string(root().join("docs/generated/conformance.md")).unwrap_or_default();
    let current = conformance(&library());
    let line = page.lines().zip(current.lines()).position(|(old, new)| old != new);
    assert!(
        page == current,
        "docs/generated/conformance.md is out of date (line {line:?}): run `cargo xtask differential --doc`"
    );
}

#[test]
fn every_method_and_argument_has_a_scenario() {
    let library = library();
    assert!(library.scenarios.len() >= SCENARIOS_MIN, "{}", library.scenarios.len());
    assert_eq!(uncovered(&library), Vec::<String>::new());
}

#[test]
fn intended_differences_are_few_and_outside_the_core_sections() {
    let library = library();
    let wanted = library.scenarios.iter().filter(|scenario| scenario.differs.is_some());
    let wanted: Vec<_> = wanted.collect();
    assert!(wanted.len() <= DIFFERENCES_MAX, "{} differences", wanted.len());
    for scenario in wanted {
        assert!(
            scenario.section().0 > 3,
            "{} is in a section that allows no differences",
            scenario.name
        );
    }
}

#[test]
fn every_scenario_was_recorded() {
    let missing: Vec<_> =
        library().scenarios.iter().filter(|s| !s.is_recorded()).map(|s| s.name.clone()).collect();
    assert_eq!(missing, Vec::<String>::new());
}
