//! The tests of a release that may fail against this build, each with its evidence.

use std::path::Path;

use anyhow::{Context, ensure};
use toml::{Table, Value};

use super::Level;
use super::failure::Failure;

/// The list, whose head describes its format.
pub(super) const FILE: &str = "crates/tools/xtask/compat.toml";

const KEYS: [&str; 4] = ["releases", "tests", "evidence", "also_held"];

/// The exceptions for one release.
pub(super) struct Exceptions(Vec<Exception>);

struct Exception {
    test: Failure,
    is_also_held: bool,
}

impl Exceptions {
    pub(super) fn read(root: &Path, version: &str) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(root.join(FILE)).context(FILE)?;
        Self::parse(&text, version).context(FILE)
    }

    /// Returns whether a test may fail at a level.
    pub(super) fn covers(&self, failure: &Failure, level: Level) -> bool {
        let mut listed = self.0.iter().filter(|exception| exception.test == *failure);
        listed.any(|exception| level == Level::Newest || exception.is_also_held)
    }

    pub(super) fn tests(&self) -> impl Iterator<Item = &Failure> {
        self.0.iter().map(|exception| &exception.test)
    }

    fn parse(text: &str, version: &str) -> anyhow::Result<Self> {
        let mut exceptions = Vec::new();
        for (name, entry) in text.parse::<Table>()? {
            exceptions.extend(parse_entry(&entry, version).with_context(|| format!("[{name}]"))?);
        }
        Ok(Self(exceptions))
    }
}

/// Checks an entry, and returns its tests if it names the release.
fn parse_entry(entry: &Value, version: &str) -> anyhow::Result<Vec<Exception>> {
    let entry = entry.as_table().context("this is not a table")?;
    for key in entry.keys() {
        ensure!(KEYS.contains(&key.as_str()), "`{key}` is not one of {}", KEYS.join(", "));
    }
    let evidence = entry.get("evidence").and_then(Value::as_str).unwrap_or_default();
    ensure!(!evidence.trim().is_empty(), "`evidence` must say why the old result was wrong");
    let also_held = entry.get("also_held").map_or(Some(false), Value::as_bool);
    let is_also_held = also_held.context("`also_held` must be true or false")?;
    let mut exceptions = Vec::new();
    for line in strings(entry, "tests")? {
        let (suite, test) =
            line.split_once(' ').with_context(|| format!("`{line}` is not SUITE TEST"))?;
        let test = Failure::new(suite, test);
        ensure!(!test.is_whole_suite(), "only single tests can be listed");
        exceptions.push(Exception { test, is_also_held });
    }
    let applies = strings(entry, "releases")?.contains(&version);
    Ok(if applies { exceptions } else { Vec::new() })
}

fn strings<'a>(entry: &'a Table, key: &str) -> anyhow::Result<Vec<&'a str>> {
    let values = entry.get(key).and_then(Value::as_array);
    let strings = values.and_then(|values| values.iter().map(Value::as_str).collect());
    strings.with_context(|| format!("`{key}` must be a list of strings"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upgrade::release;

    const ENTRY: &str = r#"
        [order]
        releases = ["0.4.0"]
        tests = ["web a page loads"]
        evidence = "RabbitMQ 4.3 answers otherwise."
    "#;

    #[test]
    fn an_entry_covers_its_test_and_release_and_the_hold_only_if_it_says_so() {
        let test = Failure::new("web", "a page loads");
        let covers = |text: &str, version, failure: &Failure, level| {
            Exceptions::parse(text, version).unwrap().covers(failure, level)
        };
        assert!(covers(ENTRY, "0.4.0", &test, Level::Newest));
        assert!(!covers(ENTRY, "0.4.0", &Failure::new("web", "a page"), Level::Newest));
        assert!(!covers(ENTRY, "0.3.0", &test, Level::Newest));
        assert!(!covers(ENTRY, "0.4.0", &test, Level::Held));
        assert!(covers(&format!("{ENTRY}also_held = true"), "0.4.0", &test, Level::Held));
    }

    #[test]
    fn an_entry_needs_evidence_and_single_tests() {
        for (from, to, error) in [
            ("RabbitMQ 4.3 answers otherwise.", " ", "[order]: `evidence` must say"),
            ("a page loads", "(the whole suite)", "[order]: only single tests"),
            ("releases", "release", "[order]: `release` is not one of"),
        ] {
            let found = Exceptions::parse(&ENTRY.replace(from, to), "0.3.0").err().unwrap();
            assert!(format!("{found:#}").starts_with(error), "{found:#}");
        }
    }

    #[test]
    fn the_list_is_valid() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap();
        let exceptions = Exceptions::read(root, release::LAST.version).unwrap();
        assert!(exceptions.tests().all(|listed| !listed.test.is_empty()));
    }
}
