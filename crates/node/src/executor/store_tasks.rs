//! Work that replicas need from the store's writer between two group commits.

use std::sync::Arc;

use leveret_cluster::replication::FatalError;

use crate::node::Node;
use crate::state::QueueCell;

impl Node {
    /// Makes the store's writer end the process.
    pub(crate) fn stop_for(&self, fatal: FatalError) {
        self.replicas.fatal.lock().get_or_insert(fatal);
        self.journal.request_tasks();
    }

    /// A checkpoint of a queue with all that it holds is wanted, for a copy that is sent or one that comes.
    pub(crate) fn request_snapshot(&self, cell: &Arc<QueueCell>) {
        self.replicas.snapshots.lock().insert(cell.id, Arc::clone(cell));
        self.journal.request_checkpoints();
    }
}
