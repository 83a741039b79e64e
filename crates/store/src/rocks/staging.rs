//! Creates a directory atomically, by building it under a temporary name and renaming it.

use std::path::{Path, PathBuf};

use super::directory;
use crate::StoreError;

/// A directory under construction. Dropping it before [`Self::finish`] removes it.
#[derive(Debug)]
pub struct StagingDir {
    staging: PathBuf,
    target: PathBuf,
}

impl StagingDir {
    /// Starts building `target`, which must not exist, and removes leftovers of an earlier attempt.
    ///
    /// # Errors
    /// `Misuse` if `target` exists or has no file name, and disk errors.
    pub fn create(target: &Path) -> Result<Self, StoreError> {
        if target.exists() {
            return Err(StoreError::Misuse("the target already exists"));
        }
        let Some(name) = target.file_name() else {
            return Err(StoreError::Misuse("the target has no file name"));
        };
        let mut name = name.to_owned();
        name.push(".partial");
        let staging = target.with_file_name(name);
        if staging.exists() {
            let gone = std::fs::remove_dir_all(&staging);
            gone.map_err(|e| StoreError::from_io("removing a partial directory", &e))?;
        }
        let staging = Self { staging, target: target.to_owned() };
        let made = std::fs::create_dir_all(&staging.staging);
        made.map_err(|e| StoreError::from_io("creating a directory", &e))?;
        Ok(staging)
    }

    /// Returns the temporary directory, which exists.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.staging
    }

    /// Copies and fsyncs the files of `directory`, which must have no subdirectories.
    ///
    /// # Errors
    /// Disk errors.
    pub fn copy_from(&self, directory: &Path) -> Result<(), StoreError> {
        directory::copy(directory, &self.staging)
    }

    /// Durably renames the directory to its target.
    ///
    /// # Errors
    /// Disk errors.
    pub fn finish(self) -> Result<(), StoreError> {
        directory::sync_directory(&self.staging)?;
        std::fs::rename(&self.staging, &self.target)
            .map_err(|e| StoreError::from_io("renaming the staging directory", &e))?;
        match self.target.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => directory::sync_directory(parent),
            _ => directory::sync_directory(Path::new(".")),
        }
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // After `finish` the path no longer exists. Otherwise the error that caused the drop
        // matters more than a failed cleanup.
        let _ = std::fs::remove_dir_all(&self.staging);
    }
}
