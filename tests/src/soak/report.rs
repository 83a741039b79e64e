//! Prints progress and violations as they happen, and the verdict at the end.
#![expect(clippy::print_stdout, reason = "a development tool prints its results")]

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::Stopwatch;

/// The number of violations printed per source; later ones are only counted.
const MAX_PRINTED: u64 = 10;

/// The number of characters printed per violation.
const MAX_CHARS: usize = 1_000;

/// The output of a run.
#[derive(Debug)]
pub(super) struct Report {
    clock: Stopwatch,
    violations: Mutex<Violations>,
}

#[derive(Debug, Default)]
struct Violations {
    /// The count and the first text, by source.
    by_source: BTreeMap<String, (u64, String)>,
    closed: bool,
}

impl Report {
    pub(super) fn new() -> Self {
        Self { clock: Stopwatch::start(), violations: Mutex::default() }
    }

    /// Prints a line with the time since the start.
    pub(super) fn note(&self, text: &str) {
        println!("[{:>5} s] {text}", self.clock.elapsed().as_secs());
    }

    /// Records a violation, which fails the run.
    pub(super) fn violation(&self, source: &str, text: &str) {
        let text: String = text.chars().take(MAX_CHARS).collect();
        let mut violations = self.lock();
        if violations.closed {
            return;
        }
        let entry = violations.by_source.entry(source.to_owned());
        let (count, _) = entry.or_insert_with(|| (0, text.clone()));
        *count += 1;
        let printed = *count <= MAX_PRINTED;
        drop(violations);
        if printed {
            self.note(&format!("VIOLATION {source}: {text}"));
        }
    }

    /// Ignores later violations, since stopping the brokers breaks the remaining connections.
    pub(super) fn close(&self) {
        self.lock().closed = true;
    }

    pub(super) fn has_violations(&self) -> bool {
        !self.lock().by_source.is_empty()
    }

    /// Prints the verdict and returns whether the run passed.
    pub(super) fn conclude(&self, arguments: &str) -> bool {
        let by_source = self.lock().by_source.clone();
        for (source, (count, first)) in &by_source {
            println!("FAILED {source} ({count}): {first}");
        }
        let verdict = if by_source.is_empty() { "passed" } else { "failed" };
        println!("{verdict}: cargo xtask soak {arguments}");
        by_source.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Violations> {
        self.violations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
