//! Runs the workbench's scans, replays and jobs, whose rules are in `leveret_node::workbench`.
//!
//! A job scans for its next batch on a blocking thread, and `worker` acts on the batch.

mod worker;

use crate::clock::Clock;
use leveret_engine::view::{
    JobDetails, JobScope, Redrive, RedriveView, Replay, Replayed, Scan, Scanned, Visitor,
    WorkbenchError,
};
use leveret_node::Node;
use leveret_node::workbench::Jobs;
use leveret_store::MessageStore;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

/// This node's running and recent jobs.
pub(crate) struct NodeWorkbench {
    broker: Arc<Broker>,
    jobs: Jobs,
    replays: ReplaySlots,
}

/// The parts of the broker that jobs use.
struct Broker {
    node: Arc<Node>,
    clock: Arc<Clock>,
    /// Weak, so that a running job does not keep the store of a stopped broker open.
    store: Weak<dyn MessageStore>,
    /// All jobs together scan on one thread.
    scanning: Semaphore,
}

impl NodeWorkbench {
    pub(crate) fn new(
        node: Arc<Node>,
        clock: Arc<Clock>,
        store: Weak<dyn MessageStore>,
        frame_max: u32,
    ) -> Self {
        Self {
            jobs: Jobs::new(Arc::clone(&node), frame_max),
            broker: Arc::new(Broker { node, clock, store, scanning: Semaphore::new(1) }),
            replays: ReplaySlots::default(),
        }
    }

    pub(crate) fn views(&self) -> Vec<RedriveView> {
        self.jobs.views()
    }

    pub(crate) fn cancel(&self, id: u64) -> bool {
        self.jobs.find(id).filter(|job| job.is_running()).inspect(|job| job.cancel()).is_some()
    }

    pub(crate) async fn replay(&self, replay: Replay) -> Result<Replayed, WorkbenchError> {
        self.jobs.check_replay(&replay)?;
        let slot = self.replays.of(&replay.source.vhost).acquire_owned().await;
        let job = self.jobs.plan_replay(replay, self.broker.clock.now())?;
        // The task outlives a dropped request, so that a confirmed copy's original is removed.
        let run = worker::run(Arc::clone(&self.broker), Arc::clone(&job));
        let task = tokio::spawn(async move {
            let _slot = slot;
            run.await
        });
        task.await.map_err(|error| WorkbenchError::Unavailable(error.to_string()))??;
        job.replayed()
    }

    pub(crate) fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        self.broker.node.browser().scan(scan, &*self.broker.store()?, visit)
    }

    pub(crate) fn start(&self, request: Redrive, scope: JobScope) -> Result<u64, WorkbenchError> {
        let job = self.jobs.start(request, scope, self.broker.clock.now())?;
        let id = job.id();
        tokio::spawn(worker::run(Arc::clone(&self.broker), job));
        Ok(id)
    }

    pub(crate) fn details(&self, id: u64) -> Option<JobDetails> {
        self.jobs.find(id).map(|job| job.details())
    }

    pub(crate) fn scan_stored(
        &self,
        scan: &Scan,
        visit: Visitor<'_>,
    ) -> Result<Scanned, WorkbenchError> {
        self.broker.node.browser().scan_stored(scan, &*self.broker.store()?, visit)
    }
}

impl Broker {
    fn store(&self) -> Result<Arc<dyn MessageStore>, WorkbenchError> {
        let stopped = || WorkbenchError::Unavailable("the broker is shutting down".to_owned());
        self.store.upgrade().ok_or_else(stopped)
    }
}

/// The maximum number of concurrent replays in one vhost. Further ones wait.
const REPLAYS_MAX: usize = 8;

/// The slots of each vhost that has a replay.
#[derive(Default)]
struct ReplaySlots(Mutex<HashMap<Arc<str>, Arc<Semaphore>>>);

impl ReplaySlots {
    fn of(&self, vhost: &Arc<str>) -> Arc<Semaphore> {
        let mut by_vhost = self.0.lock();
        by_vhost.retain(|_, slots| Arc::strong_count(slots) > 1);
        let new = || Arc::new(Semaphore::new(REPLAYS_MAX));
        Arc::clone(by_vhost.entry(Arc::clone(vhost)).or_insert_with(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_vhost_has_its_own_replay_slots() {
        let slots = ReplaySlots::default();
        let take = |vhost: &str| slots.of(&vhost.into()).try_acquire_owned().ok();
        let held = Vec::from_iter(std::iter::from_fn(|| take("a")).take(99));
        assert_eq!((held.len(), take("b").is_some()), (REPLAYS_MAX, true));
    }
}
