//! Reads a broker's resident memory and its peak from `/proc`.

use std::fs;

/// The memory use of a process, relative to a baseline.
#[derive(Debug)]
pub struct Memory {
    pid: u32,
    base_kib: u64,
}

impl Memory {
    /// Takes the current resident size as the baseline and resets the peak.
    ///
    /// # Panics
    /// If the process does not exist.
    #[must_use]
    pub fn watch(pid: u32) -> Self {
        // Resets the peak. This fails for another user's process, whose peak then counts from its
        // start.
        let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
        Self { pid, base_kib: field(pid, "VmRSS:") }
    }

    /// Returns the id of the process.
    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the baseline in KiB.
    #[must_use]
    pub fn base_kib(&self) -> u64 {
        self.base_kib
    }

    /// Returns the anonymous resident memory in KiB. It excludes code, of which a test build has
    /// more than a release build.
    ///
    /// # Panics
    /// If the broker has exited.
    #[must_use]
    pub fn anonymous_kib(&self) -> u64 {
        field(self.pid, "RssAnon:")
    }

    /// Like [`Self::anonymous_kib`], and returns `None` if the broker has exited.
    #[must_use]
    pub fn try_anonymous_kib(&self) -> Option<u64> {
        parse_field(&fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?, "RssAnon:")
    }

    /// Returns the current resident size in KiB.
    #[must_use]
    pub fn now_kib(&self) -> u64 {
        field(self.pid, "VmRSS:")
    }

    /// Returns the peak growth above the baseline in KiB.
    #[must_use]
    pub fn peak_growth_kib(&self) -> u64 {
        field(self.pid, "VmHWM:").saturating_sub(self.base_kib)
    }

    /// Prints the peak growth and checks it against a limit.
    ///
    /// # Panics
    /// If the growth exceeds `limit_mib`.
    #[track_caller]
    pub fn check_peak(&self, what: &str, limit_mib: u64) {
        let kib = self.peak_growth_kib();
        eprintln!(
            "measured: {what}: memory rose by {:.1} MiB at most from {:.1} MiB (limit {limit_mib} MiB)",
            kib as f64 / 1024.0,
            self.base_kib as f64 / 1024.0
        );
        assert!(kib <= limit_mib * 1024, "{what}: memory rose by {kib} KiB, limit {limit_mib} MiB");
    }
}

fn field(pid: u32, name: &str) -> u64 {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("the broker's process {pid} is gone ({path}: {error})"));
    parse_field(&text, name).unwrap_or_else(|| panic!("{path} has no {name}"))
}

fn parse_field(status: &str, name: &str) -> Option<u64> {
    let rest = status.lines().find_map(|line| line.strip_prefix(name))?;
    rest.trim().strip_suffix(" kB")?.parse().ok()
}
