//! Measures how long a broker's threads wait for a core. The scheduler favours a thread that mostly
//! sleeps, so the sleeping probe misses this delay. The broker's own load causes it too, so it is
//! only reported, and excuses no latency.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

/// The run queue waits of one process's threads.
#[derive(Debug)]
pub(super) struct RunQueue {
    tasks: PathBuf,
    /// Each thread's total wait at the last sample, in nanoseconds.
    totals: HashMap<PathBuf, u64>,
}

impl RunQueue {
    pub(super) fn new(pid: u32) -> Self {
        Self { tasks: format!("/proc/{pid}/task").into(), totals: HashMap::new() }
    }

    /// Returns the longest wait of one thread since the last call. It is zero on a kernel without
    /// scheduler statistics.
    pub(super) fn longest_wait(&mut self) -> Duration {
        let threads = std::fs::read_dir(&self.tasks).into_iter().flatten().flatten();
        let totals = threads.filter_map(|thread| {
            let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), text.split_whitespace().nth(1)?.parse().ok()?))
        });
        let before = std::mem::replace(&mut self.totals, totals.collect());
        let waits =
            self.totals.iter().filter_map(|(it, total)| total.checked_sub(*before.get(it)?));
        Duration::from_nanos(waits.max().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_wait_is_the_largest_growth_of_a_known_thread() {
        let tasks = std::env::temp_dir().join(format!("leveret-tasks-{}", std::process::id()));
        let mut run_queue = RunQueue { tasks: tasks.clone(), totals: HashMap::new() };
        let mut sample = |totals: &[u64]| {
            for (thread, total) in totals.iter().enumerate() {
                let dir = tasks.join(thread.to_string());
                std::fs::create_dir_all(&dir).unwrap();
                std::fs::write(dir.join("schedstat"), format!("1 {total} 1\n")).unwrap();
            }
            run_queue.longest_wait().as_nanos()
        };
        let waits = [sample(&[500, 10]), sample(&[505, 40, 900])];
        std::fs::remove_dir_all(&tasks).unwrap();
        assert_eq!(waits, [0, 30]);
    }
}
