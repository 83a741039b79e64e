//! The plainest durable log: append and fdatasync, no checksum, no index, nothing to read it back.
//! It says what the disk can do at best, so that the store's figures mean something.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::StoreError;

/// What is appended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Load {
    /// Bytes of one append.
    pub append_bytes: usize,
    /// Appends, each followed by a sync, at most.
    pub appends: u32,
    /// For how long there are more of them.
    pub time: Duration,
    /// From the beginning of one to that of the next, at least: a disk and processors that rest in between take longer.
    pub every: Duration,
}

/// What it took.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Outcome {
    /// From before the first append to after the last sync.
    pub took: Duration,
    /// Each append with its sync, shortest first.
    pub each: Vec<Duration>,
}

/// Appends to a new file at `path`, which is removed afterwards.
///
/// # Errors
/// `Misuse` when there is a file already; `DiskFull` and `Io` as the system says.
#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
pub fn run(path: &Path, load: Load) -> Result<Outcome, StoreError> {
    let doing = "appending to a raw log";
    if path.exists() {
        return Err(StoreError::Misuse("the raw log is a file that exists"));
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
        assert_eq!(std::fs::read(&path).expect("it is there"), b"keep");
        std::fs::remove_file(&path).expect("it is there");
    }
}
