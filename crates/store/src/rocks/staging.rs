//! A folder that is put together under another name and gets its own when it is whole, so that what is found under
//! that name is never half of something.

use std::path::{Path, PathBuf};

use super::directory;
use crate::StoreError;

/// A folder in the making. Dropped before it is finished, it leaves nothing.
#[derive(Debug)]
pub struct StagingDir {
    staging: PathBuf,
    target: PathBuf,
}

impl StagingDir {
    /// Begins `target`, which must not exist; what an earlier try left of it goes.
    ///
    /// # Errors
    /// `Misuse` when `target` exists or has no name; the disk's.
    pub fn create(target: &Path) -> Result<Self, StoreError> {
        if target.exists() {
            return Err(StoreError::Misuse("the target exists"));
        }
        let Some(name) = target.file_name() else {
            return Err(StoreError::Misuse("the target has no name"));
        };
        let mut name = name.to_owned();
        name.push(".partial");
        let staging = target.with_file_name(name);
        if staging.exists() {
            let gone = std::fs::remove_dir_all(&staging);
            gone.map_err(|e| StoreError::from_io("removing an unfinished copy", &e))?;
        }
        let staging = Self { staging, target: target.to_owned() };
        let made = std::fs::create_dir_all(&staging.staging);
        made.map_err(|e| StoreError::from_io("making a folder", &e))?;
        Ok(staging)
    }

    /// Where it is put together; the folder is there.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.staging
    }

    /// Fills it with the files of another folder (folders in that are not copied), durably.
    ///
    /// # Errors
    /// The disk's.
    pub fn copy_from(&self, directory: &Path) -> Result<(), StoreError> {
        directory::copy(directory, &self.staging)
    }

    /// Gives it its name, durably.
    ///
    /// # Errors
    /// The disk's.
    pub fn finish(self) -> Result<(), StoreError> {
        directory::sync_directory(&self.staging)?;
        std::fs::rename(&self.staging, &self.target)
            .map_err(|e| StoreError::from_io("naming the copy", &e))?;
        match self.target.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => directory::sync_directory(parent),
            _ => directory::sync_directory(Path::new(".")),
        }
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // A finished one is not there any more; that an unfinished one could not be removed is less than the error
        // that left it.
        let _ = std::fs::remove_dir_all(&self.staging);
    }
}
