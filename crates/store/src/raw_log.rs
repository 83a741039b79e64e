//! A minimal durable log: append and fdatasync, without checksums, index or reads. It measures the
//! disk's best case as a baseline for the store's benchmarks.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::StoreError;

/// The workload of a run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Load {
    /// Bytes per append.
    pub append_bytes: usize,
    /// The maximum number of appends, each followed by an fdatasync.
    pub appends: u32,
    /// The time after which no further append starts.
    pub time: Duration,
    /// The minimum interval between the starts of two appends. Idle disks and CPUs respond more
    /// slowly.
    pub every: Duration,
}

/// The timings of a run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Outcome {
    /// The total duration.
    pub took: Duration,
    /// The duration of each append with its sync, shortest first.
    pub each: Vec<Duration>,
}

/// Runs the workload on a new file at `path` and removes the file.
///
/// # Errors
/// `Misuse` if the file exists; `DiskFull` and `Io` from the operating system.
#[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
pub fn run(path: &Path, load: Load) -> Result<Outcome, StoreError> {
    let doing = "appending to a raw log";
    if path.exists() {
        return Err(StoreError::Misuse("the raw log file already exists"));
    }
    let mut file = File::create(path).map_err(|e| StoreError::from_io(doing, &e))?;
    let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(load.append_bytes).collect();
    let mut each = Vec::with_capacity(load.appends as usize);
    let start = Instant::now();
    let mut appended = Ok(());
    for _ in 0..load.appends {
        let before = Instant::now();
        if before - start >= load.time {
            break;
        }
        appended = file.write_all(&bytes).and_then(|()| file.sync_data());
        if appended.is_err() {
            break;
        }
        each.push(before.elapsed());
        std::thread::sleep(load.every.saturating_sub(before.elapsed()));
    }
    let took = start.elapsed();
    let removed = std::fs::remove_file(path);
    appended.and(removed).map_err(|e| StoreError::from_io(doing, &e))?;
    each.sort_unstable();
    Ok(Outcome { took, each })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_every_append_and_removes_file() {
        let path = std::env::temp_dir().join(format!("leveret-raw-log-{}", std::process::id()));
        let every = Duration::from_millis(1);
        let load = Load { append_bytes: 100, appends: 7, time: Duration::MAX, every };
        let outcome = run(&path, load).expect("a temporary file");
        assert_eq!(outcome.each.len(), 7);
        assert!(outcome.took >= 7 * every);
        assert!(outcome.took >= outcome.each.iter().sum());
        assert!(!path.exists());
    }

    #[test]
    fn existing_file_is_not_overwritten() {
        let path = std::env::temp_dir().join(format!("leveret-raw-kept-{}", std::process::id()));
        std::fs::write(&path, "keep").expect("a temporary file");
        let (time, every) = (Duration::MAX, Duration::ZERO);
        let outcome = run(&path, Load { append_bytes: 1, appends: 1, time, every });
        assert!(matches!(outcome, Err(StoreError::Misuse(_))));
        assert_eq!(std::fs::read(&path).expect("file exists"), b"keep");
        std::fs::remove_file(&path).expect("file exists");
    }
}
