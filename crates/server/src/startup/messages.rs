//! The message store of the data directory: opened and read before the first client can come in, closed when what came
//! is on disk.

use super::delivered;
use super::start::StartError;
use crate::clock::Clock;
use crate::storage::Storage;
use crate::storage::data_dir::DataDir;
use leveret_node::{Node, Recovered};
use leveret_store::{MessageStore as _, RocksOptions, RocksStore, StoreId, failpoint};
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// The directory of it in the data directory.
pub(crate) const FOLDER: &str = "messages";

/// A recovery that takes longer is worth a line in the log although nothing came of it.
const SLOW: Duration = Duration::from_secs(1);

/// Opens the store.
///
/// # Errors
/// When it cannot be used; the text names what to do.
pub(super) fn open(data_dir: &DataDir) -> Result<Arc<RocksStore>, StartError> {
    let id = StoreId(u128::from_le_bytes(super::start::random()));
    let store = RocksStore::open(&data_dir.path().join(FOLDER), &options(id))?;
    // The store's folder may be new, and `cluster.json` may just have been renamed.
    data_dir.sync()?;
    Ok(Arc::new(store))
}

/// Refuses messages whose queues nothing here knows: they would be removed like those of deleted queues. In a cluster the other
/// nodes know the queues.
///
/// # Errors
/// `NoQueues`, and when the store cannot be read.
pub(super) fn have_queues(data_dir: &DataDir, store: &RocksStore) -> Result<(), StartError> {
    let meta = std::fs::read_dir(data_dir.path().join(super::META));
    if meta.is_ok_and(|mut files| files.next().is_some()) {
        return Ok(());
    }
    let mut any = false;
    store.checkpoints(&mut |_, _| any = true)?;
    if any { Err(StartError::NoQueues(data_dir.path().to_owned())) } else { Ok(()) }
}

/// Fills the queues of `node` with what is in the store, and keeps what comes from now on.
///
/// # Errors
/// When it cannot be read; the text names what to do.
pub(super) fn start(
    data_dir: &DataDir,
    store: &Arc<RocksStore>,
    node: &Arc<Node>,
    clock: &Arc<Clock>,
) -> Result<Storage, StartError> {
    let begun = clock.now();
    if let Some(bytes) = failpoint::setting("window") {
        node.set_window(bytes);
    }
    let delivered = delivered::take(data_dir.path(), store.sync()?);
    let recovered = node.recover(&**store, delivered, begun)?;
    tell(&recovered, Duration::from_millis(clock.now().since(begun)));
    Storage::start(node, Arc::clone(store), data_dir.path(), clock).map_err(StartError::Threads)
}

/// The defaults; tests have small buffers, so that what takes hours otherwise happens in a second.
fn options(id: StoreId) -> RocksOptions {
    let mut options = RocksOptions::new(id);
    if let Some(bytes) = failpoint::setting("buffers") {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        (options.log_buffer_bytes, options.data_buffer_bytes) = (bytes, bytes);
        options.segment_bytes = bytes as u64;
        options.large_chunk_bytes = bytes / 32;
    }
    options
}

fn tell(recovered: &Recovered, took: Duration) {
    let Recovered { queues, messages, records, forgotten, .. } = recovered;
    if *messages > 0 || took > SLOW {
        let took = format!("{} ms", took.as_millis());
        info!(queues, messages, records, took, "messages are back");
    }
    if *forgotten > 0 {
        info!(queues = forgotten, "what was left of deleted queues is removed");
    }
}
