//! A temporary directory that survives broker restarts and is removed when the test ends.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::{Broker, Options};

/// A test's temporary directory. Brokers keep their data in its `data` subdirectory.
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// Creates an empty directory. `name` helps to identify it when debugging.
    ///
    /// # Panics
    /// If the directory cannot be created.
    #[must_use]
    pub fn new(name: &str) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("leveret-{name}-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&path);
        if let Err(error) = std::fs::create_dir_all(&path) {
            panic!("{}: {error}", path.display());
        }
        Self(path)
    }

    /// Returns the directory's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the data directory, which the first broker creates.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.0.join("data")
    }

    /// Starts a broker on the data directory. Returns `None` if the tests use an external broker.
    ///
    /// # Panics
    /// If the broker fails to start.
    #[must_use]
    pub fn broker(&self, options: Options) -> Option<Broker> {
        // The listeners open a moment before the control socket admits commands.
        Broker::own(&Options { data_dir: Some(self.data()), ..options })
            .inspect(Broker::wait_for_banner)
    }

    /// Like [`Folder::broker`], with default options.
    ///
    /// # Panics
    /// If the broker fails to start.
    #[must_use]
    pub fn open(&self) -> Option<Broker> {
        self.broker(Options::default())
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
