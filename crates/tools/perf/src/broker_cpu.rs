//! Reads the CPU time and the context switches of processes from `/proc`.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use serde::Serialize;

/// Clock ticks per second of the CPU times in `/proc`; the same on every Linux.
const CPU_TICKS: f64 = 100.0;

/// The cost of one unit of the throughput to the broker. The fields are keys of `--json`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct BrokerCpu {
    pub(super) user_us: f64,
    pub(super) system_us: f64,
    pub(super) context_switches: f64,
    /// The average number of busy cores.
    pub(super) cores: f64,
}

/// The counters of the broker's processes at one instant.
#[derive(Debug, Default)]
pub(super) struct Usage {
    user_seconds: f64,
    system_seconds: f64,
    /// Context switches by thread id. Linux keeps no total for a process.
    switches: BTreeMap<u32, u64>,
}

impl Usage {
    /// Reads the counters. Fails if one of the processes does not exist.
    pub(super) fn read(pids: &[u32]) -> io::Result<Self> {
        let mut usage = Self::default();
        for pid in pids {
            let dir = Path::new("/proc").join(pid.to_string());
            let (user, system) = cpu_seconds(&dir).map_err(|error| {
                io::Error::other(format!("cannot read the CPU time of process {pid}: {error}"))
            })?;
            usage.user_seconds += user;
            usage.system_seconds += system;
            for task in fs::read_dir(dir.join("task"))?.flatten() {
                // The thread may have ended since the directory was listed.
                if let Ok(id) = task.file_name().to_string_lossy().parse()
                    && let Ok(status) = fs::read_to_string(task.path().join("status"))
                {
                    usage.switches.insert(id, parse_switches(&status));
                }
            }
        }
        Ok(usage)
    }

    /// Divides the usage since `start` by `messages`. The context switches of threads that have
    /// ended are missing.
    pub(super) fn per_message(&self, start: &Self, messages: u64, seconds: f64) -> BrokerCpu {
        let user = self.user_seconds - start.user_seconds;
        let system = self.system_seconds - start.system_seconds;
        let before = |id| start.switches.get(id).copied().unwrap_or(0);
        let switches: u64 = self.switches.iter().map(|(id, n)| n.saturating_sub(before(id))).sum();
        let messages = messages as f64;
        BrokerCpu {
            user_us: user * 1e6 / messages,
            system_us: system * 1e6 / messages,
            context_switches: switches as f64 / messages,
            cores: (user + system) / seconds,
        }
    }
}

/// Returns the user and the system time of the process that `dir` describes.
pub(super) fn cpu_seconds(dir: &Path) -> io::Result<(f64, f64)> {
    let stat = fs::read(dir.join("stat"))?;
    parse_times(&String::from_utf8_lossy(&stat)).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn parse_times(stat: &str) -> Option<(f64, f64)> {
    // The second field is the program name in parentheses, which may contain any character.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ').skip(11);
    let user: f64 = fields.next()?.parse().ok()?;
    let system: f64 = fields.next()?.parse().ok()?;
    Some((user / CPU_TICKS, system / CPU_TICKS))
}

/// Sums the voluntary and the involuntary context switches.
fn parse_switches(status: &str) -> u64 {
    let counts = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    counts.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_files_of_a_process() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 10 0 0 0 250 50 9 9 20 0 3";
        assert_eq!(parse_times(stat), Some((2.5, 0.5)));
        assert_eq!(parse_times("7 (a) S 1"), None);
        let status = "Name:\ta\nvoluntary_ctxt_switches:\t40\nnonvoluntary_ctxt_switches:\t2\n";
        assert_eq!(parse_switches(status), 42);
    }

    #[test]
    fn counts_only_the_measured_period_while_threads_come_and_go() {
        let usage = |user_seconds, system_seconds, switches: [(u32, u64); 2]| Usage {
            user_seconds,
            system_seconds,
            switches: switches.into(),
        };
        let start = usage(10.0, 20.0, [(1, 100), (2, 9_000)]);
        let end = usage(11.0, 22.0, [(1, 400), (3, 200)]);
        let expected =
            BrokerCpu { user_us: 1_000.0, system_us: 2_000.0, context_switches: 0.5, cores: 1.5 };
        assert_eq!(end.per_message(&start, 1_000, 2.0), expected);
    }
}
