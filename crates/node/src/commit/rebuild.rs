//! Runs the store tasks of replicas: rebuilds queues from the store, then sends the messages that
//! peers need for repairs and snapshots.

use std::sync::Arc;

use leveret_cluster::replication::FatalError;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::{MessageStore, StoreError};

use super::scan::{RecoveryError, scan_store};
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::proxy::OriginProxy;
use crate::replication::{ReplicaManager, refill};
use crate::state::{NodeState, Scope, Turn};

/// Rebuilds a replica's queue from the store after a truncation or a snapshot.
pub(crate) struct ReplicaRebuilder {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    origin: Arc<OriginProxy>,
    dispatcher: Arc<Dispatcher>,
}

/// A replication failure after which the process must exit.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] RecoveryError),
    /// Continuing would lose confirmed messages.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

impl From<StoreError> for ReplicaError {
    fn from(error: StoreError) -> Self {
        Self::Store(error.into())
    }
}

impl ReplicaRebuilder {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        origin: &Arc<OriginProxy>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            replicas: Arc::clone(replicas),
            origin: Arc::clone(origin),
            dispatcher: Arc::clone(dispatcher),
        })
    }

    /// Runs the pending store tasks. The store's writer calls it between groups, as often as
    /// `GroupCommit::seal`. Without tasks it costs one atomic operation.
    ///
    /// # Errors
    /// The process must exit after any [`ReplicaError`].
    pub(crate) fn serve_replicas(
        &self,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), ReplicaError> {
        if !self.state.journal().take_task_request() {
            return Ok(());
        }
        if let Some(fatal) = self.executor.store_tasks().fatal_error() {
            return Err(fatal.into());
        }
        self.rebuild_due(store, now)?;
        self.replicas.repair().serve_requests(store, now);
        self.replicas.snapshots().serve_parts(store, now);
        Ok(())
    }

    fn rebuild_due(&self, store: &dyn MessageStore, now: Timestamp) -> Result<(), ReplicaError> {
        let due = self.executor.store_tasks().take_due_rebuilds(now);
        if due.is_empty() {
            return Ok(());
        }
        let find = |slot, id| {
            let (cell, _) = due.get(&id)?;
            (cell.journal.slot() == Some(slot)).then(|| Arc::clone(cell))
        };
        let format = self.state.peers().queue_format();
        let scan = scan_store(store, format, self.state.memory(), &find, &mut |_, _, _| {})?;
        for found in scan.queues.into_values() {
            let cell = Arc::clone(&found.cell);
            let (recovery, driver) = found.finish(false)?;
            let (Some((_, applied)), Some((_, generation))) = (driver, due.get(&cell.id)) else {
                continue;
            };
            let mut turn = Turn::new(now);
            let leads = self.executor.with_queue(&cell, &mut turn, |queue, fx| {
                let mut guard = cell.replica.lock();
                // Another rebuild may have been requested during the scan, or the replica may have
                // been discarded since the request.
                let is_current = cell.journal.is_current(*generation, Scope::Queue);
                let Some(driver) = guard.as_mut().filter(|it| is_current && it.is_rebuilding())
                else {
                    return false;
                };
                queue.reset(cell.log_mode(queue.settings().kind(), OpIndex(1)), now, fx);
                refill(&cell, queue, recovery, applied, now, fx);
                driver.rebuilt(queue, applied, now, fx);
                if driver.has_unreadable_entry() {
                    self.executor
                        .store_tasks()
                        .stop_for(FatalError::UnreadableEntry { queue: cell.id });
                }
                if driver.wants_snapshot() {
                    self.executor.store_tasks().request_snapshot(&cell);
                }
                driver.update_delivery(queue, self.state.lease(), now, fx);
                queue.is_leader()
            });
            self.dispatcher.finish(&mut turn);
            if leads {
                // Resume the requests that the queue could not serve during the rebuild.
                self.origin.failover().resume_queue(cell.id, now);
            }
        }
        Ok(())
    }
}
