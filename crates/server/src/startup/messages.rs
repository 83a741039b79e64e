//! Opens the message store and recovers the queues from it, before any client can connect.

use super::StartError;
use super::delivered;
use crate::clock::Clock;
use crate::config::data_files::{MESSAGES, META};
use crate::monitor::resources;
use crate::random::random;
use crate::storage::Storage;
use crate::storage::budget::BufferSizes;
use crate::storage::data_dir::DataDir;
use crate::storage::disk_sizes::DiskSizes;
use leveret_node::{Node, Recovered};
use leveret_store::{
    Gcn, MessageStore as _, RocksOptions, RocksStore, StoreError, StoreId, failpoint,
};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// A recovery that takes longer than this is logged even if it found no messages.
const SLOW: Duration = Duration::from_secs(1);

/// Opens the message store.
///
/// # Errors
/// Fails if the store is unusable. The message says what to do.
pub(super) fn open(
    data_dir: &DataDir,
    budget: &BufferSizes,
) -> Result<Arc<RocksStore>, StartError> {
    let id = StoreId(u128::from_le_bytes(random()));
    let options = options(id, budget, disk_sizes(data_dir));
    let store = RocksStore::open(&data_dir.path().join(MESSAGES), &options)?;
    // The store's directory may be new, and `cluster.json` may just have been renamed.
    data_dir.sync()?;
    Ok(Arc::new(store))
}

/// Refuses to start a standalone broker that has metadata but no message store, which is created
/// first. A cluster node finds out from its peers which queues it has lost.
///
/// # Errors
/// Returns `Damaged` in that case.
pub(super) fn require_messages(data_dir: &DataDir) -> Result<(), StartError> {
    let messages = data_dir.path().join(MESSAGES);
    if has_files(&messages) || !has_files(&data_dir.path().join(META)) {
        return Ok(());
    }
    let what = messages.display().to_string();
    Err(StoreError::Damaged { what, detail: "it is missing or empty".to_owned() }.into())
}

/// Refuses to start a broker that has messages but no metadata. A standalone broker would lose its
/// queues, and a cluster node has forgotten its votes.
///
/// # Errors
/// Returns `NoQueues` in that case.
pub(super) fn require_metadata(data_dir: &DataDir, store: &RocksStore) -> Result<(), StartError> {
    if has_files(&data_dir.path().join(META)) || store.durable() == Gcn(0) {
        return Ok(());
    }
    Err(StartError::NoQueues(data_dir.path().to_owned()))
}

fn has_files(directory: &Path) -> bool {
    std::fs::read_dir(directory).is_ok_and(|mut files| files.next().is_some())
}

/// Recovers the node's queues from the store and starts the storage threads.
///
/// # Errors
/// Fails if the store cannot be read. The message says what to do.
pub(super) fn start(
    data_dir: &DataDir,
    store: &Arc<RocksStore>,
    node: &Arc<Node>,
    clock: &Arc<Clock>,
    budget: &BufferSizes,
) -> Result<Storage, StartError> {
    let started = clock.now();
    // Shrinking the window writes chunks, for which a small disk may have no space.
    let window = budget.window.min(disk_sizes(data_dir).window.max(store.figures().window_bytes));
    node.set_window(failpoint::setting("window").unwrap_or(window));
    node.set_write_backlog(budget.write_backlog as usize);
    let delivered = delivered::take(data_dir.path(), store.sync()?);
    let recovered = node.recover(&**store, delivered, started)?;
    log_recovery(&recovered, Duration::from_millis(clock.now().since(started)));
    Storage::start(node, Arc::clone(store), data_dir.path(), clock).map_err(StartError::Threads)
}

fn disk_sizes(data_dir: &DataDir) -> DiskSizes {
    DiskSizes::new(resources::disk_total(data_dir.path()))
}

/// Returns the store options. Tests shrink the buffers with a failpoint, to trigger in a second the
/// flushes that otherwise take hours.
fn options(id: StoreId, budget: &BufferSizes, disk: DiskSizes) -> RocksOptions {
    let memtable = budget.memtable.min(disk.memtable) as usize;
    let mut options = RocksOptions {
        log_buffer_bytes: memtable,
        data_buffer_bytes: memtable,
        segment_bytes: disk.segment,
        wal_bytes: disk.write_ahead_log,
        cache_bytes: budget.cache as usize,
        ..RocksOptions::new(id)
    };
    if let Some(bytes) = failpoint::setting("buffers") {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        (options.log_buffer_bytes, options.data_buffer_bytes) = (bytes, bytes);
        options.segment_bytes = bytes as u64;
        options.large_chunk_bytes = bytes / 32;
    }
    options
}

fn log_recovery(recovered: &Recovered, took: Duration) {
    let Recovered { queues, messages, records, forgotten, .. } = recovered;
    if *messages > 0 || took > SLOW {
        let took = format!("{} ms", took.as_millis());
        info!(queues, messages, records, took, "recovered messages");
    }
    if *forgotten > 0 {
        info!(queues = forgotten, "removed leftover data of deleted queues");
    }
}
