//! The file in which a member keeps its [`TimeRecord`], so that the cluster time neither jumps
//! forwards nor back after a stop of all nodes.

use crate::clock::Clock;
use crate::config::data_files::{CLUSTER_TIME, META};
use crate::storage::data_dir::write_atomically;
use leveret_cluster::admission::time::{AGREEMENT_MS, TimeRecord};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use tracing::warn;

/// The longest time between two records, in milliseconds. It bounds how far the cluster time can
/// fall back on a machine whose clock is unset.
const RECORD_INTERVAL_MS: u64 = 60_000;

/// A member's time file.
pub(crate) struct TimeFile {
    path: PathBuf,
    /// The record that this process has written last.
    written: Option<TimeRecord>,
}

impl TimeFile {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(CLUSTER_TIME), written: None }
    }

    /// Sets a new clock to the time that this member proposes, which the others can outvote.
    pub(super) fn resume(&self, clock: &Clock) {
        let stored = self.read().unwrap_or_else(|error| {
            warn!(file = %self.path.display(), %error, "ignoring the time record");
            None
        });
        if let Some(record) = stored.or_else(|| self.estimate()) {
            let wall_ms = clock.now().0;
            clock.step(record.resume_ms(wall_ms).cast_signed() - wall_ms.cast_signed());
        }
    }

    /// Returns a record for the time at which the metadata store last changed its files. It keeps
    /// a clock that was never set from taking the cluster back by decades.
    fn estimate(&self) -> Option<TimeRecord> {
        let modified = std::fs::metadata(self.path.with_file_name(META)).ok()?.modified().ok()?;
        let wall_ms = u64::try_from(modified.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        Some(TimeRecord { cluster_ms: wall_ms, wall_ms })
    }

    /// Writes a record if the last one is old, or one of the clocks has been set since.
    pub(super) async fn update(&mut self, clock: &Clock) {
        let cluster_ms = clock.now().0;
        let wall_ms = cluster_ms.saturating_add_signed(clock.wall_offset().ms());
        let is_current = self.written.is_some_and(|written| {
            let age_ms = cluster_ms.saturating_sub(written.cluster_ms);
            age_ms < RECORD_INTERVAL_MS && wall_ms.abs_diff(written.wall_ms + age_ms) < AGREEMENT_MS
        });
        if is_current {
            return;
        }
        let record = TimeRecord { cluster_ms, wall_ms };
        self.written = Some(record);
        let path = self.path.clone();
        let write = move || write_atomically(&path, &encode(record));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            warn!(file = %self.path.display(), %error, "cannot write the time record");
        }
    }

    fn read(&self) -> std::io::Result<Option<TimeRecord>> {
        match std::fs::read_to_string(&self.path) {
            Ok(text) => decode(&text).map(Some).ok_or_else(|| ErrorKind::InvalidData.into()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the line `1 CLUSTER_MS WALL_MS CHECKSUM`, which starts with the format's version.
fn encode(TimeRecord { cluster_ms, wall_ms }: TimeRecord) -> Vec<u8> {
    let fields = format!("1 {cluster_ms} {wall_ms}");
    format!("{fields} {:08x}\n", crc32c::crc32c(fields.as_bytes())).into_bytes()
}

fn decode(text: &str) -> Option<TimeRecord> {
    let mut numbers = text.split(' ').skip(1).map(|field| field.parse().ok());
    let record = TimeRecord { cluster_ms: numbers.next()??, wall_ms: numbers.next()?? };
    (encode(record) == text.as_bytes()).then_some(record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_config::testing::Tree;

    #[test]
    fn record_keeps_its_released_name_and_bytes() {
        let released = include_str!("../../fixtures/0.4.0-cluster-time.txt");
        let record = TimeRecord { cluster_ms: 1_700_000_000_123, wall_ms: 1_700_003_600_456 };
        assert_eq!(encode(record), released.as_bytes());
        let tree = Tree::with(&[("cluster-time", released)]);
        assert_eq!(TimeFile::new(&tree.0).read().unwrap(), Some(record));
    }

    #[tokio::test]
    async fn next_process_keeps_the_lag_unless_the_file_is_damaged_or_deleted() {
        let tree = Tree::with(&[("other", "")]);
        let resumed_lag_s = || {
            let clock = Clock::start();
            TimeFile::new(&tree.0).resume(&clock);
            (clock.wall_offset().ms() + 30_000) / 60_000 * 60
        };
        assert_eq!(resumed_lag_s(), 0);
        let clock = Clock::start();
        clock.step(-3_600_000);
        TimeFile::new(&tree.0).update(&clock).await;
        assert_eq!(resumed_lag_s(), 3_600);
        let path = tree.0.join(CLUSTER_TIME);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[5] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(resumed_lag_s(), 0);
    }
}
