//! Online backup and offline restore.
//!
//! A backup is a directory with the two stores, `messages` and `meta`. Messages are copied first. A
//! queue declared between the two copies is restored empty, and the messages of a queue deleted
//! between them are removed at startup. In the opposite order, messages could be restored without
//! their queue.

use crate::config::data_files::{MESSAGES, META};
use crate::storage::data_dir::{DataDir, write_atomically};
use crate::storage::private;
use anyhow::Context as _;
use leveret_store::{
    CheckReport, MetaError, RocksMeta, RocksStore, StagingDir, StoreError, StoreId, restore,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The files that keep the links of a restored data directory stopped: those of parameters, and
/// the static shovels.
pub(crate) const PARAMETERS_FILE: &str = "restored-links";
pub(crate) const STATICS_FILE: &str = "static-shovels-stopped";

/// The stores of a running broker.
#[derive(Clone)]
pub(crate) struct BackupSources {
    pub(crate) messages: Arc<RocksStore>,
    pub(crate) meta: Arc<RocksMeta>,
}

/// A failed backup. No partial backup is left behind.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{} exists; a backup needs a new directory", .0.display())]
    Exists(PathBuf),
    #[error("{} is not an absolute path", .0.display())]
    Relative(PathBuf),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Meta(#[from] MetaError),
}

impl BackupSources {
    /// Creates a backup at `target` and returns the size of its messages in bytes. Immutable files
    /// are hard-linked if the file system allows it.
    ///
    /// # Errors
    /// Fails if `target` exists or is relative, or on an IO error.
    pub(crate) fn backup(&self, target: &Path) -> Result<u64, BackupError> {
        if !target.is_absolute() {
            return Err(BackupError::Relative(target.to_owned()));
        }
        if target.exists() {
            return Err(BackupError::Exists(target.to_owned()));
        }
        let draft = StagingDir::create(target)?;
        private::restrict(draft.path());
        let report = self.messages.backup(&draft.path().join(MESSAGES))?;
        self.meta.backup(&draft.path().join(META))?;
        draft.finish()?;
        Ok(report.bytes)
    }
}

/// Creates the data directory `target` from a backup and verifies its contents.
///
/// # Errors
/// Fails if `from` is not a backup, if `target` is in use or already holds data, or on an IO error.
/// No restored store is left in `target` then.
pub(crate) fn restore_to(from: &Path, target: &Path, id: StoreId) -> anyhow::Result<CheckReport> {
    if !from.join(MESSAGES).is_dir() || !from.join(META).is_dir() {
        anyhow::bail!("{} is not a backup created by `leveret backup`", from.display());
    }
    let dir = DataDir::lock(target)?;
    let messages = dir.path().join(MESSAGES);
    let meta = dir.path().join(META);
    if let Some(existing) = [&messages, &meta].into_iter().find(|part| part.exists()) {
        anyhow::bail!(
            "{} already exists; restore into a new directory, then start the broker with it",
            existing.display()
        );
    }
    mark_restored(dir.path()).context("cannot mark the directory as restored")?;
    let restored = restore(&from.join(MESSAGES), &messages, id)
        .context("cannot restore the messages")
        .and_then(|report| {
            // Restore the metadata last: a broker refuses to start with messages but no metadata.
            let copied = || -> anyhow::Result<()> {
                let draft = StagingDir::create(&meta)?;
                draft.copy_from(&from.join(META))?;
                RocksMeta::check(draft.path())?;
                Ok(draft.finish()?)
            };
            copied().context("cannot restore the metadata")?;
            // The copies have the modes of the backup's files.
            private::restrict(dir.path());
            Ok(report)
        });
    restored.inspect_err(|_| {
        // The restore error matters more than a failed cleanup.
        let _ = fs::remove_dir_all(&messages);
    })
}

fn mark_restored(data_dir: &Path) -> std::io::Result<()> {
    let text = b"This data directory was restored from a backup, so its links are stopped.\n";
    write_atomically(&data_dir.join(PARAMETERS_FILE), text)?;
    write_atomically(&data_dir.join(STATICS_FILE), text)
}
