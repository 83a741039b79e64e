//! The stored costs per message, and their comparison with measured ones.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;

use super::profile::Counts;

/// A count may exceed its baseline by this share, because batches and timers vary between runs.
const TOLERANCE: f64 = 0.05;

/// The same for system calls, whose number depends on how the clients' packets are batched.
const SYSTEM_CALL_TOLERANCE: f64 = 0.15;

const SYSTEM_CALLS: &str = "system calls";

/// A count may also exceed it by this much, which matters for those near zero.
const SLACK: f64 = 0.1;

/// The costs per message, by load.
#[derive(Default)]
pub(super) struct Baseline(BTreeMap<String, BTreeMap<String, f64>>);

impl Baseline {
    pub(super) fn read(file: &Path) -> anyhow::Result<Self> {
        let failed = || format!("cannot read {}", file.display());
        Ok(Self(
            serde_json::from_slice(&fs::read(file).with_context(failed)?).with_context(failed)?,
        ))
    }

    pub(super) fn write(&self, file: &Path) -> anyhow::Result<()> {
        fs::write(file, serde_json::to_string_pretty(&self.0)? + "\n")
            .with_context(|| format!("cannot write {}", file.display()))
    }

    pub(super) fn insert(&mut self, load: &str, cost: Counts) {
        self.0.insert(load.into(), columns(cost).map(|(name, n)| (name.into(), n)).into());
    }

    /// Returns the table row of a measured cost, with the stored one in brackets.
    pub(super) fn row(&self, load: &str, cost: Counts) -> String {
        let cells = columns(cost).map(|(column, n)| match self.get(load, column) {
            Some(stored) => format!("{n} ({stored})"),
            None => n.to_string(),
        });
        format!("| {load} | {} |", cells.join(" | "))
    }

    /// Names the counts of `measured` that are too high or have no baseline.
    pub(super) fn exceeded_by(&self, measured: &Self) -> Vec<String> {
        let mut worse = Vec::new();
        for (load, cost) in &measured.0 {
            for (column, n) in cost {
                let share = if column == SYSTEM_CALLS { SYSTEM_CALL_TOLERANCE } else { TOLERANCE };
                let limit = self.get(load, column).map(|it| it * (1.0 + share) + SLACK);
                if limit.is_none_or(|limit| *n > limit) {
                    worse.push(format!("{column} of {load}"));
                }
            }
        }
        worse
    }

    fn get(&self, load: &str, column: &str) -> Option<f64> {
        self.0.get(load)?.get(column).copied()
    }
}

fn columns(cost: Counts) -> [(&'static str, f64); 3] {
    let hundredths = |n: f64| (n * 100.0).round() / 100.0;
    [
        ("instructions", cost.instructions.round()),
        ("allocations", hundredths(cost.allocations)),
        (SYSTEM_CALLS, hundredths(cost.system_calls)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn baseline(load: &str, instructions: f64, allocations: f64) -> Baseline {
        let mut baseline = Baseline::default();
        baseline.insert(load, Counts { instructions, allocations, system_calls: 4.0 });
        baseline
    }

    #[test]
    fn only_counts_beyond_the_tolerance_fail() {
        let stored = baseline("rpc", 1000.0, 0.0);
        assert!(stored.exceeded_by(&baseline("rpc", 1049.0, 0.09)).is_empty());
        assert_eq!(stored.exceeded_by(&baseline("rpc", 1060.0, 0.0)), ["instructions of rpc"]);
        assert_eq!(stored.exceeded_by(&baseline("rpc", 500.0, 1.0)), ["allocations of rpc"]);
        assert_eq!(stored.exceeded_by(&baseline("new", 1.0, 0.0)).len(), 3);
    }
}
