//! Measures the size of the files in a directory tree, at a bounded cost.

use leveret_engine::Timestamp;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};

/// A measurement is reused for this long per file. Reading a file's size takes microseconds, so
/// measuring takes a small, constant share of the time however large the tree is.
const REUSE_MS_PER_FILE: u64 = 1;

/// The size of a directory tree.
pub(crate) struct DiskUsage {
    directory: PathBuf,
    /// The last size in bytes, and the time until which it is reused.
    last: Mutex<(u64, Timestamp)>,
}

impl DiskUsage {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, last: Mutex::new((0, Timestamp(0))) }
    }

    /// Returns the total length of the files.
    pub(crate) fn bytes(&self, now: Timestamp) -> u64 {
        let mut last = self.last.lock();
        if now >= last.1 {
            let (bytes, n_files) = measure(&self.directory);
            *last = (bytes, now.plus(n_files * REUSE_MS_PER_FILE));
        }
        last.0
    }
}

/// Returns the total length and the number of files. Skips those that are deleted meanwhile.
fn measure(directory: &Path) -> (u64, u64) {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { measure(&entry.path()) } else { (metadata.len(), 1) })
    });
    sizes.fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_files_are_summed_and_measured_again_after_a_time_per_file() {
        let root = std::env::temp_dir().join(format!("leveret-usage-{}", std::process::id()));
        std::fs::create_dir_all(root.join("db")).unwrap();
        std::fs::write(root.join("a"), [0; 10]).unwrap();
        std::fs::write(root.join("db/b"), [0; 200]).unwrap();
        let usage = DiskUsage::new(root.clone());
        assert_eq!(usage.bytes(Timestamp(0)), 210);
        std::fs::remove_dir_all(root).unwrap();
        assert_eq!(usage.bytes(Timestamp(2 * REUSE_MS_PER_FILE - 1)), 210);
        assert_eq!(usage.bytes(Timestamp(2 * REUSE_MS_PER_FILE)), 0);
    }
}
