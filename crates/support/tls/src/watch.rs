//! Notices that certificate, key and CA files have been replaced. rustls reads no files.

use parking_lot::Mutex;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tracing::{info, warn};

/// How long files must be unchanged before they are read. A bundle that is half written can be
/// valid.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How often invalid files are tried again without a change, in case the cause lay elsewhere.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The value that some files held when they were last valid. Each use checks for a change.
#[derive(Debug)]
pub struct Renewing<T> {
    paths: Vec<PathBuf>,
    state: Mutex<(FileWatch, Arc<T>)>,
}

impl<T> Renewing<T> {
    /// Loads the first value from the files at `paths`.
    ///
    /// # Errors
    /// Fails if `load` does.
    pub fn new<E>(paths: Vec<PathBuf>, load: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        let watch = FileWatch::new(&paths);
        Ok(Self { state: Mutex::new((watch, Arc::new(load()?))), paths })
    }

    /// Returns the value. If the files have changed, `load` first gets the previous value and makes
    /// the next; if it fails, the previous one stays.
    pub fn current<E: Display>(&self, load: impl FnOnce(&T) -> Result<T, E>) -> Arc<T> {
        let (watch, value) = &mut *self.state.lock();
        if let Some(renewed) = watch.reload(&self.paths, || load(value)) {
            *value = Arc::new(renewed);
        }
        Arc::clone(value)
    }
}

/// The versions of a set of files that are in use together.
#[derive(Clone, Debug)]
pub struct FileWatch {
    seen: Vec<Option<Version>>,
    /// The time and cause of the last attempt, if it failed.
    failure: Option<(SystemTime, String)>,
}

/// The attributes that change with the content of a file, or with the target of a symbolic link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    inode: u64,
    pub(crate) bytes: u64,
    changed: SystemTime,
}

impl Version {
    pub(crate) fn of(path: &Path) -> std::io::Result<Self> {
        let found = std::fs::metadata(path)?;
        let seconds = Duration::from_secs(found.ctime().unsigned_abs());
        let since_epoch = seconds + Duration::from_nanos(found.ctime_nsec().unsigned_abs());
        let changed = SystemTime::UNIX_EPOCH + since_epoch;
        Ok(Self { inode: found.ino(), bytes: found.len(), changed })
    }
}

fn versions(paths: &[PathBuf]) -> Vec<Option<Version>> {
    paths.iter().map(|path| Version::of(path).ok()).collect()
}

impl FileWatch {
    /// Starts to watch. Call this before the files are first read, so that no change is missed.
    #[must_use]
    pub fn new(paths: &[PathBuf]) -> Self {
        Self { seen: versions(paths), failure: None }
    }

    /// Returns the result of `load` if the files have changed and are valid, and logs the outcome.
    #[expect(clippy::disallowed_methods, reason = "file times are those of the system's clock")]
    pub fn reload<T, E: Display>(
        &mut self,
        paths: &[PathBuf],
        load: impl FnOnce() -> Result<T, E>,
    ) -> Option<T> {
        self.reload_at(paths, SystemTime::now(), load)
    }

    fn reload_at<T, E: Display>(
        &mut self,
        paths: &[PathBuf],
        now: SystemTime,
        load: impl FnOnce() -> Result<T, E>,
    ) -> Option<T> {
        // A time in the future comes from another machine's clock, or from before a correction.
        let is_within = |at, period| now.duration_since(at).is_ok_and(|age| age < period);
        let found = versions(paths);
        let is_retry = self.failure.as_ref().is_some_and(|it| !is_within(it.0, RETRY_INTERVAL));
        let is_settled = !found.iter().flatten().any(|it| is_within(it.changed, SETTLE_TIME));
        if !is_settled || (found == self.seen && !is_retry) {
            return None;
        }
        let loaded = load();
        if versions(paths) != found {
            return None;
        }
        self.seen = found;
        let before = self.failure.take().map(|(_, reason)| reason);
        match loaded {
            Ok(loaded) => {
                info!(files = ?paths, "changed certificate or key files were read again");
                Some(loaded)
            }
            Err(error) => {
                let reason = error.to_string();
                if before.as_ref() != Some(&reason) {
                    warn!("{reason}; the previous certificates and keys stay in use");
                }
                self.failure = Some((now, reason));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    struct Watched {
        directory: PathBuf,
        watch: FileWatch,
    }

    impl Watched {
        /// Watches `current/file`, where `current` is a symbolic link, as in a mounted Secret.
        fn new(name: &str) -> Self {
            let name = format!("leveret-watch-{}-{name}", std::process::id());
            let mut this =
                Self { directory: std::env::temp_dir().join(name), watch: FileWatch::new(&[]) };
            this.mount("1");
            this.watch = FileWatch::new(&[this.path()]);
            this
        }

        fn path(&self) -> PathBuf {
            self.directory.join("current/file")
        }

        fn mount(&self, text: &str) {
            fs::create_dir_all(self.directory.join(text)).unwrap();
            fs::write(self.directory.join(text).join("file"), text).unwrap();
            std::os::unix::fs::symlink(text, self.directory.join("next")).unwrap();
            fs::rename(self.directory.join("next"), self.directory.join("current")).unwrap();
        }

        fn after<T>(&mut self, age: Duration, load: impl Fn(String) -> Option<T>) -> Option<T> {
            let path = self.path();
            let now = Version::of(&path).unwrap().changed + age;
            let read = || load(fs::read_to_string(&path).unwrap()).ok_or("invalid");
            self.watch.reload_at(std::slice::from_ref(&path), now, read)
        }

        fn number_after(&mut self, age: Duration) -> Option<u32> {
            self.after(age, |text| text.parse().ok())
        }
    }

    impl Drop for Watched {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.directory).unwrap();
        }
    }

    #[test]
    fn swapped_link_is_read_once_when_it_has_settled() {
        let mut files = Watched::new("swap");
        assert_eq!(files.number_after(SETTLE_TIME), None);
        files.mount("2");
        assert_eq!(files.number_after(SETTLE_TIME / 2), None);
        assert_eq!(files.number_after(SETTLE_TIME), Some(2));
        assert_eq!(files.number_after(RETRY_INTERVAL * 2), None);
    }

    #[test]
    fn invalid_file_is_tried_again_after_a_pause_or_a_change() {
        let mut files = Watched::new("invalid");
        files.mount("x");
        assert_eq!(files.number_after(SETTLE_TIME), None);
        assert_eq!(files.after(RETRY_INTERVAL, Some), None);
        assert_eq!(files.after(RETRY_INTERVAL + SETTLE_TIME, Some).unwrap(), "x");
        files.mount("y");
        assert_eq!(files.number_after(SETTLE_TIME), None);
        fs::write(files.path(), "33").unwrap();
        assert_eq!(files.number_after(SETTLE_TIME), Some(33));
    }

    #[test]
    fn file_that_changes_while_it_is_read_is_read_again() {
        let mut files = Watched::new("race");
        files.mount("2");
        let path = files.path();
        assert_eq!(files.after(SETTLE_TIME, |_| fs::write(&path, "23").ok()), None);
        assert_eq!(files.number_after(SETTLE_TIME), Some(23));
    }
}
