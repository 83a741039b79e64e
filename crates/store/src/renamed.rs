//! Deprecated aliases for the public items of release 0.1.0 that were renamed.

pub use crate::StoredItem as Place;
#[cfg(feature = "rocksdb")]
pub use on_disk::*;

use crate::{Batch, MemoryStore, MetaError, StoreStats, StoredItem};

/// Alias of [`StoreStats`].
#[deprecated(note = "renamed to `StoreStats`")]
pub type Figures = StoreStats;

impl Batch {
    /// Alias of [`Self::is_record_only`].
    #[deprecated(note = "renamed to `is_record_only`")]
    #[must_use]
    pub fn is_record(&self) -> bool {
        self.is_record_only()
    }
}

impl MemoryStore {
    /// Alias of [`Self::corrupt`].
    #[deprecated(note = "renamed to `corrupt`")]
    pub fn damage(&self, item: StoredItem) -> bool {
        self.corrupt(item)
    }
}

impl MetaError {
    /// Alias of [`Self::is_corruption`].
    #[deprecated(note = "renamed to `is_corruption`")]
    #[must_use]
    pub fn is_damage(&self) -> bool {
        self.is_corruption()
    }
}

#[cfg(any(test, feature = "testing"))]
impl crate::testing::Model {
    /// Alias of [`Self::assert_matches`].
    #[deprecated(note = "renamed to `assert_matches`")]
    pub fn assert_held_by(&self, store: &dyn crate::MessageStore) {
        self.assert_matches(store);
    }
}

#[cfg(feature = "rocksdb")]
mod on_disk {
    use std::path::Path;

    use crate::{
        CheckReport, Corruption, GcReport, OpenReport, RocksStore, StagingDir, StoreError,
        check_directory,
    };

    /// Alias of [`GcReport`].
    #[deprecated(note = "renamed to `GcReport`")]
    pub type Collected = GcReport;

    /// Alias of [`Corruption`].
    #[deprecated(note = "renamed to `Corruption`")]
    pub type Damage = Corruption;

    /// Alias of [`StagingDir`].
    #[deprecated(note = "renamed to `StagingDir`")]
    pub type Draft = StagingDir;

    /// Alias of [`OpenReport`].
    #[deprecated(note = "renamed to `OpenReport`")]
    pub type Opened = OpenReport;

    /// Alias of [`check_directory`].
    #[deprecated(note = "renamed to `check_directory`")]
    pub fn check_folder(directory: &Path) -> Result<CheckReport, StoreError> {
        check_directory(directory)
    }

    impl CheckReport {
        /// Alias of [`Self::is_intact`].
        #[deprecated(note = "renamed to `is_intact`")]
        #[must_use]
        pub fn is_whole(&self) -> bool {
            self.is_intact()
        }
    }

    impl RocksStore {
        /// Alias of [`Self::collect_garbage`].
        #[deprecated(note = "renamed to `collect_garbage`")]
        pub fn collect(&self, bytes: u64) -> Result<GcReport, StoreError> {
            self.collect_garbage(bytes)
        }

        /// Alias of [`Self::directory`].
        #[deprecated(note = "renamed to `directory`")]
        #[must_use]
        pub fn folder(&self) -> &Path {
            self.directory()
        }

        /// Alias of [`Self::open_report`].
        #[deprecated(note = "renamed to `open_report`")]
        #[must_use]
        pub fn opened(&self) -> &OpenReport {
            self.open_report()
        }
    }

    impl StagingDir {
        /// Alias of [`Self::create`].
        #[deprecated(note = "renamed to `create`")]
        pub fn of(target: &Path) -> Result<Self, StoreError> {
            Self::create(target)
        }
    }
}
