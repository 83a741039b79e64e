//! Reads and writes a scenario's recordings, and compares a transcript with them.

use std::fmt;
use std::fs;
use std::io;
use std::path::PathBuf;

use super::scenario::Scenario;

/// A recorded RabbitMQ version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// 3.10.
    Old,
    /// 4.3.
    New,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Old => "3.10",
            Self::New => "4.3",
        })
    }
}

/// The file suffix of a recording that is identical for both versions.
const BOTH: &str = ".rabbitmq.txt";

/// The file suffix of leveret's recording for an intended difference.
const LEVERET: &str = ".leveret.txt";

fn suffix(version: Version) -> &'static str {
    match version {
        Version::Old => ".rabbitmq-3.10.txt",
        Version::New => ".rabbitmq-4.3.txt",
    }
}

/// The recordings of one scenario.
#[derive(Debug, Default)]
pub(super) struct Recordings {
    old: Option<String>,
    new: Option<String>,
    leveret: Option<String>,
}

impl Recordings {
    /// Reads the recordings that exist.
    pub(super) fn read(scenario: &Scenario) -> Self {
        let text = |suffix: &str| fs::read_to_string(scenario.beside(suffix)).ok();
        let both = text(BOTH);
        Self {
            old: both.clone().or_else(|| text(suffix(Version::Old))),
            new: both.or_else(|| text(suffix(Version::New))),
            leveret: text(LEVERET),
        }
    }

    /// Returns whether the two versions' recordings differ.
    pub(super) fn disagree(&self) -> bool {
        self.old != self.new
    }

    /// Returns whether both versions are recorded.
    pub(super) fn are_complete(&self) -> bool {
        self.old.is_some() && self.new.is_some()
    }

    /// Returns all recordings concatenated.
    pub(super) fn all_text(&self) -> String {
        let parts =
            [&self.old, &self.new, &self.leveret].map(|text| text.clone().unwrap_or_default());
        parts.join("\n")
    }

    fn of(&mut self, version: Version) -> &mut Option<String> {
        match version {
            Version::Old => &mut self.old,
            Version::New => &mut self.new,
        }
    }

    /// Replaces one version's recording on disk.
    pub(super) fn write(scenario: &Scenario, version: Version, transcript: &str) -> io::Result<()> {
        let mut recordings = Self::read(scenario);
        *recordings.of(version) = Some(transcript.to_owned());
        let common = if recordings.old == recordings.new {
            recordings.new = None;
            recordings.old.take()
        } else {
            None
        };
        put(&scenario.beside(BOTH), common.as_ref())?;
        put(&scenario.beside(suffix(Version::Old)), recordings.old.as_ref())?;
        put(&scenario.beside(suffix(Version::New)), recordings.new.as_ref())
    }

    /// Writes leveret's recording, which only a scenario with a `differs` line has.
    pub(super) fn write_own(scenario: &Scenario, transcript: &str) -> io::Result<()> {
        let own = scenario.differs.is_some().then(|| transcript.to_owned());
        put(&scenario.beside(LEVERET), own.as_ref())
    }

    /// Checks a transcript and describes the mismatch, if any.
    pub(super) fn check(&self, scenario: &Scenario, transcript: &str) -> Option<String> {
        let is = |text: &Option<String>| text.as_deref() == Some(transcript);
        let (old, new) = (is(&self.old), is(&self.new));
        if self.old.is_none() && self.new.is_none() {
            return Some("the scenario has no recording".to_owned());
        }
        if scenario.differs.is_some() {
            return match (old || new, is(&self.leveret)) {
                (true, _) => Some("matches RabbitMQ: remove the `differs` line".to_owned()),
                (false, true) => None,
                (false, false) => {
                    Some(diff(self.leveret.as_deref().unwrap_or_default(), transcript))
                }
            };
        }
        match (old, new, &scenario.follows) {
            (true, true, None) | (false, true, None) | (true, false, Some(_)) => None,
            (true, false, None) => Some(
                "matches RabbitMQ 3.10 but not 4.3: add a line `follows 3.10: REASON`".to_owned(),
            ),
            (_, true, Some(_)) => {
                Some("matches RabbitMQ 4.3: remove the `follows 3.10` line".to_owned())
            }
            (false, false, _) => Some(self.nearest_diff(transcript)),
        }
    }

    /// Returns the shorter of the diffs against the two versions.
    fn nearest_diff(&self, transcript: &str) -> String {
        let against = |text: &Option<String>| text.as_deref().map(|text| diff(text, transcript));
        if !self.disagree() {
            return against(&self.new).unwrap_or_default();
        }
        let diffs = [(Version::New, &self.new), (Version::Old, &self.old)].into_iter();
        let shortest = diffs
            .filter_map(|(version, text)| Some((version, against(text)?)))
            .min_by_key(|(_, diff)| diff.lines().count());
        shortest.map_or_else(String::new, |(version, diff)| format!("against {version}\n{diff}"))
    }
}

fn put(path: &PathBuf, text: Option<&String>) -> io::Result<()> {
    match text {
        Some(text) => fs::write(path, text),
        None => match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        },
    }
}

/// The number of context lines in a diff.
const CONTEXT: usize = 2;

/// Returns a line diff: `-` is recorded, `+` is new.
fn diff(recorded: &str, new: &str) -> String {
    let old: Vec<&str> = recorded.lines().collect();
    let new: Vec<&str> = new.lines().collect();
    let common = longest_common(&old, &new);
    let mut lines: Vec<(char, &str)> = Vec::new();
    let (mut i, mut j) = (0, 0);
    for (a, b) in common.into_iter().chain([(old.len(), new.len())]) {
        lines.extend(old.get(i..a).unwrap_or_default().iter().map(|line| ('-', *line)));
        lines.extend(new.get(j..b).unwrap_or_default().iter().map(|line| ('+', *line)));
        lines.extend(old.get(a).map(|line| (' ', *line)));
        (i, j) = (a + 1, b + 1);
    }
    let near = |at: usize| {
        let from = at.saturating_sub(CONTEXT);
        lines.iter().skip(from).take(at + CONTEXT + 1 - from).any(|(sign, _)| *sign != ' ')
    };
    let shown = lines.iter().enumerate().filter(|(at, _)| near(*at));
    shown.map(|(_, (sign, line))| format!("    {sign} {line}\n")).collect()
}

/// Returns the index pairs of a longest common subsequence.
fn longest_common(a: &[&str], b: &[&str]) -> Vec<(usize, usize)> {
    let width = b.len() + 1;
    let mut table = vec![0_u32; (a.len() + 1) * width];
    let at = |table: &[u32], i: usize, j: usize| table.get(i * width + j).copied().unwrap_or(0);
    for (i, left) in a.iter().enumerate().rev() {
        for (j, right) in b.iter().enumerate().rev() {
            let value = if left == right {
                at(&table, i + 1, j + 1) + 1
            } else {
                at(&table, i + 1, j).max(at(&table, i, j + 1))
            };
            if let Some(cell) = table.get_mut(i * width + j) {
                *cell = value;
            }
        }
    }
    let (mut i, mut j) = (0, 0);
    let mut pairs = Vec::new();
    while let (Some(left), Some(right)) = (a.get(i), b.get(j)) {
        if left == right {
            pairs.push((i, j));
            (i, j) = (i + 1, j + 1);
        } else if at(&table, i + 1, j) >= at(&table, i, j + 1) {
            i += 1;
        } else {
            j += 1;
        }
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_includes_context_lines() {
        let shown = diff("a\nb\nc\nd\ne\nf\n", "a\nb\nc\nx\ne\nf\n");
        assert_eq!(shown, "      b\n      c\n    - d\n    + x\n      e\n      f\n");
        assert_eq!(diff("a\n", "a\n"), "");
    }
}
