//! Runs the store tasks of replicas: rebuilds queues from the store, then sends snapshot parts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::replication::FatalError;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::{MessageStore, StoreError};

use super::scan::{RecoveryError, scan_store};
use crate::node::Node;
use crate::replication::refill;
use crate::state::{Turn, log_mode};

/// Why the node has to end.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] RecoveryError),
    /// Going on would lose what was confirmed.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

impl From<StoreError> for ReplicaError {
    fn from(error: StoreError) -> Self {
        Self::Store(error.into())
    }
}

impl Node {
    /// Does what copies need of the store. To be called by its owner between two groups, whenever [`Node::seal`] is; it
    /// costs nothing while there is nothing to do.
    ///
    /// # Errors
    /// [`ReplicaError`]; the process has to end.
    pub fn serve_replicas(
        &self,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), ReplicaError> {
        if !self.journal.take_task_request() {
            return Ok(());
        }
        if let Some(fatal) = *self.replicas.fatal.lock() {
            return Err(fatal.into());
        }
        self.rebuild_due(store, now)?;
        self.serve_parts(store, now)
    }

    fn rebuild_due(&self, store: &dyn MessageStore, now: Timestamp) -> Result<(), ReplicaError> {
        let next = self.replicas.next_group.load(Ordering::Acquire);
        let due: Vec<_> = {
            let mut again = self.replicas.rebuilds.lock();
            let due = again.extract_if(|_, (_, group)| *group < next);
            due.map(|(_, (cell, _))| cell).collect()
        };
        if !self.replicas.rebuilds.lock().is_empty() {
            self.journal.request_tasks();
        }
        if due.is_empty() {
            return Ok(());
        }
        let find = |slot, id| {
            let cell = due.iter().find(|cell| cell.id == id)?;
            (cell.journal.slot() == Some(slot)).then(|| Arc::clone(cell))
        };
        let scan = scan_store(store, &find, &mut |_, _, _| {})?;
        for found in scan.queues.into_values() {
            let cell = Arc::clone(&found.cell);
            let (recovery, driver) = found.finish(false)?;
            let Some((_, applied)) = driver else { continue };
            let mut turn = Turn::new(now);
            let leads = self.with_queue(&cell, &mut turn, |queue, fx| {
                let mut place = cell.replica.lock();
                // It may have changed once more.
                let again = self.replicas.rebuilds.lock().contains_key(&cell.id);
                let Some(driver) = place.as_mut().filter(|_| !again) else { return false };
                queue.reset(log_mode(cell.keep, OpIndex(1)), now, fx);
                refill(&cell, queue, recovery, applied, now, fx);
                driver.rebuilt(queue, applied, now, fx);
                if driver.has_unreadable_entry {
                    self.stop_for(FatalError::UnreadableEntry { queue: cell.id });
                }
                if driver.wants_snapshot() {
                    self.request_snapshot(&cell);
                }
                driver.update_delivery(queue, self.replicas.lease_until(), now, fx);
                queue.is_leader()
            });
            self.finish(&mut turn);
            if leads {
                // What came while it could not be taken in.
                self.resume_queue(cell.id, now);
            }
        }
        Ok(())
    }
}
