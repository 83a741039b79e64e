//! Finds the root cause of a write failure. If a RocksDB background thread fails first, the next
//! write reports only "previous error"; RocksDB's info log has the operating system's message.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use super::directory::database;
use crate::StoreError;

/// The text with which RocksDB refers to an earlier failure.
const REPEATED: &str = "previous error";

/// The prefix of disk errors in the info log.
const CAUSE: &str = "IO error: ";

/// The number of bytes to search at the end of the info log.
const LOG_TAIL_BYTES: u64 = 64 * 1024;

/// Adds the root cause to `error` if RocksDB omitted it and its info log has it.
pub(super) fn with_root_cause(error: StoreError, directory: &Path) -> StoreError {
    let extend = |detail: String| match detail.contains(REPEATED).then(|| logged_cause(directory)) {
        Some(Some(cause)) => format!("{detail} Root cause: {cause}"),
        _ => detail,
    };
    match error {
        StoreError::Io { doing, detail } => StoreError::Io { doing, detail: extend(detail) },
        other => other,
    }
}

/// Returns the newest disk error in the info log, or `None` if there is none or the log is
/// unreadable.
fn logged_cause(directory: &Path) -> Option<String> {
    let mut file = File::open(database(directory).join("LOG")).ok()?;
    let from = file.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(from)).ok()?;
    let mut log = Vec::new();
    file.read_to_end(&mut log).ok()?;
    newest(&String::from_utf8_lossy(&log))
}

fn newest(log: &str) -> Option<String> {
    let causes = log.lines().rev().filter(|line| !line.contains(REPEATED));
    causes.filter_map(|line| line.find(CAUSE).and_then(|at| line.get(at..))).next().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_cause_is_newest_original_error() {
        let log = "2026 [db/x] fine\n\
             2026 [ERROR] Background IO error IO error: While fdatasync: 000008.log: Input/output error, reason 2\n\
             2026 [ERROR] IO error: Writer has previous error.\n";
        let cause = newest(log).expect("a cause is found");
        assert!(cause.starts_with("IO error: While fdatasync: 000008.log: Input/output error"));
        assert_eq!(newest("nothing of the kind"), None);
    }

    #[test]
    fn error_is_unchanged_without_info_log() {
        let error =
            StoreError::Io { doing: "syncing", detail: "Writer has previous error.".into() };
        assert_eq!(with_root_cause(error.clone(), Path::new("/nowhere")), error);
    }
}
