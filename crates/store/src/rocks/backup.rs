//! Online backup of the message store, and restore from a backup.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use rocksdb::WriteOptions;
use rocksdb::checkpoint::Checkpoint;

use super::columns::Column;
use super::db::{Db, IfMissing, store_error};
use super::marker::Marker;
use super::open::open_error;
use super::staging::StagingDir;
use super::{CheckReport, RocksOptions, RocksStore, directory, inspect, mark};
use crate::segments::{Kind, is_segment, number_of};
use crate::{Gcn, MessageStore, StoreError, StoreId};

const OPERATION: &str = "creating a backup";

/// The result of a backup.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BackupReport {
    /// The backup includes at least the group commits up to this one.
    pub at_least: Gcn,
    /// The total size of its files. Hard links use no extra space until the store deletes the
    /// originals.
    pub bytes: u64,
}

pub(super) fn backup(store: &RocksStore, target: &Path) -> Result<BackupReport, StoreError> {
    let staging = StagingDir::create(target)?;
    store.sync()?;
    let (_pins, last) = pin(store)?;
    let marked_gcn = store.durable();
    // Let the checkpoint flush the memtables: with a log size limit, this RocksDB version would
    // copy only the log.
    Checkpoint::new(&store.db.db)
        .and_then(|checkpoint| checkpoint.create_checkpoint(directory::database(staging.path())))
        .map_err(|error| store_error(OPERATION, &error))?;
    copy_segments(store, &directory::database(staging.path()), last)?;
    directory::set_identity(staging.path(), store.id)?;
    Marker::open(staging.path(), marked_gcn)?;
    staging.finish()?;
    let bytes =
        size_of(&directory::database(target)).map_err(|e| StoreError::from_io(OPERATION, &e))?;
    Ok(BackupReport { at_least: marked_gcn, bytes })
}

/// Closes the open segments and blocks recycling while the returned guards live; after that, hard
/// links block it. Also returns the number of the last closed commit log segment.
fn pin(store: &RocksStore) -> Result<([Arc<()>; 2], u64), StoreError> {
    let failed = |error: std::io::Error| StoreError::from_io(OPERATION, &error);
    let (log, (last, _)) = {
        let mut writer = store.writer.lock();
        store.sync_newest().map_err(|error| store.stop(error))?;
        writer.log.segments.end_last().map_err(failed)?;
        (writer.log.segments.pin(), writer.log.segments.last_number_and_size())
    };
    let mut data = store.data.lock();
    data.end_last().map_err(failed)?;
    Ok(([log, data.pin()], last))
}

/// Hard-links the segments, except commit log segments after `last`, which are still being written
/// and are copied. Those may be ahead of the database; recovery ignores records after a gap.
fn copy_segments(store: &RocksStore, to: &Path, last: u64) -> Result<(), StoreError> {
    let copied = || -> std::io::Result<()> {
        for entry in std::fs::read_dir(store.database())? {
            let path = entry?.path();
            if !is_segment(&path) {
                continue;
            }
            let Some(name) = path.file_name() else { continue };
            let is_written = path.extension().is_some_and(|of| of == Kind::Commits.extension())
                && number_of(&path).is_none_or(|number| number > last);
            if is_written || std::fs::hard_link(&path, to.join(name)).is_err() {
                match store.copy_segment(&path, &to.join(name)) {
                    // The segment was already free when the backup began.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                    copied => copied?,
                }
                File::open(to.join(name))?.sync_all()?;
            }
        }
        Ok(())
    };
    copied().map_err(|e| StoreError::from_io("copying segments", &e))?;
    directory::sync_directory(to)
}

/// Creates the store `target`, which must not exist, from a backup, gives it the id `id` and
/// verifies it. The backup is unchanged.
///
/// # Errors
/// `Misuse` if `target` exists; `Locked`, `OtherFormat` or `Damaged` for the backup; disk errors.
/// No partial store is left behind.
pub fn restore(backup: &Path, target: &Path, id: StoreId) -> Result<CheckReport, StoreError> {
    let staging = StagingDir::create(target)?;
    if !backup.exists() {
        return Err(StoreError::Misuse("the backup does not exist"));
    }
    let _lock = directory::lock_to_read(backup)?;
    if directory::identity(backup)?.is_none() {
        return Err(StoreError::Misuse("the directory holds no store backup"));
    }
    let marked_gcn = Marker::read(backup)?;
    directory::copy(&directory::database(backup), &directory::database(staging.path()))?;
    directory::set_identity(staging.path(), id)?;
    rename_store(staging.path(), id)?;
    Marker::open(staging.path(), marked_gcn.unwrap_or_default())?;
    staging.finish()?;
    inspect::check(target)
}

/// Changes the store id in the database in `directory`.
fn rename_store(directory: &Path, id: StoreId) -> Result<(), StoreError> {
    let options = RocksOptions::new(id);
    let database = directory::database(directory);
    let db = Db::open(&database, &options, IfMissing::Fail)
        .map_err(|error| open_error(directory, &error))?;
    let mut sync_write = WriteOptions::default();
    sync_write.set_sync(true);
    let column = db.handle(Column::Default);
    let put = db.db.put_cf_opt(column, mark::ID, id.0.to_be_bytes(), &sync_write);
    put.map_err(|error| store_error("restoring a backup", &error))
}

fn size_of(directory: &Path) -> std::io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(directory)? {
        bytes += entry?.metadata()?.len();
    }
    Ok(bytes)
}
