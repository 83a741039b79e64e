//! The workbench: scans, replays, and jobs that redrive, move or delete selected messages.
//!
//! A job runs on the leader of its queue. `selector` scans for the next batch on a blocking thread,
//! and `worker` acts on it. Other messages are only read, so they keep their order and their flags.

mod job;
mod selector;
mod slots;
mod worker;

use self::job::{Job, Plan};
use self::slots::{ReplaySlots, Slot};
use crate::clock::Clock;
use leveret_engine::browse::{Cursor, START, Selection};
use leveret_engine::view::{
    BoxFuture, JobDetails, JobScope, Redrive, RedriveView, Replay, Replayed, Scan, Scanned,
    Visitor, Workbench, WorkbenchError,
};
use leveret_node::Node;
use leveret_store::MessageStore;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

/// The maximum number of messages that one job examines.
const EXAMINED_MAX: u64 = 10_000_000;

/// The bit position of the node number in a job's id. It leaves room for a million jobs per node,
/// and keeps the id exact as a JavaScript number.
const NODE_SHIFT: u32 = 20;

/// The bytes of an AMQP content header before the properties.
const CONTENT_HEADER_BYTES: usize = 12;

/// Implements [`Workbench`] on a [`Node`], and holds this node's running and recent jobs.
pub(crate) struct NodeWorkbench {
    broker: Arc<Broker>,
    jobs: Mutex<Jobs>,
    replays: ReplaySlots,
    frame_max: usize,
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

struct Jobs {
    last_id: u64,
    all: VecDeque<Arc<Job>>,
}

impl NodeWorkbench {
    pub(crate) fn new(
        node: Arc<Node>,
        clock: Arc<Clock>,
        store: Weak<dyn MessageStore>,
        frame_max: u32,
    ) -> Self {
        // The node number keeps ids unique in the cluster.
        let last_id = node.membership().map_or(0, |me| me.node.0 << NODE_SHIFT);
        Self {
            broker: Arc::new(Broker { node, clock, store, scanning: Semaphore::new(1) }),
            jobs: Mutex::new(Jobs { last_id, all: VecDeque::new() }),
            replays: ReplaySlots::default(),
            frame_max: frame_max as usize,
        }
    }

    pub(crate) fn views(&self) -> Vec<RedriveView> {
        self.jobs.lock().all.iter().map(|job| job.view()).collect()
    }

    pub(crate) fn cancel(&self, id: u64) -> bool {
        self.find(id).filter(|job| job.is_running()).inspect(|job| job.cancel()).is_some()
    }

    fn find(&self, id: u64) -> Option<Arc<Job>> {
        self.jobs.lock().all.iter().find(|job| job.id() == id).cloned()
    }

    /// Fixes the messages that a job may touch. Those that arrive later are never among them.
    fn plan(&self, request: Redrive, scope: JobScope) -> Result<Plan, WorkbenchError> {
        let node = &self.broker.node;
        let source = node.find_queue(&request.vhost, &request.queue);
        let source = source.map_err(|_| WorkbenchError::QueueGone)?;
        let outline = node.browser().outline(source.id)?;
        let only = match scope.counted {
            Some(id) => {
                let gone = WorkbenchError::NotCounted("the queue's leader has no such dry run");
                Some(self.find(id).ok_or(gone)?.counted_for(&request, &scope, outline.era)?)
            }
            None => scope.ids.as_deref().map(|ids| Arc::new(Selection::of_ids(ids))),
        };
        let n_examined_max = examined_max(request.limit);
        let n_retries = if source.is_backing_queue() { 0 } else { outline.counts.delayed };
        let total = only.as_ref().map_or(outline.counts.ready + n_retries, |only| only.len());
        let from = Some(Cursor { era: outline.era, seq: START });
        Ok(Plan {
            scan: Scan { queue: source.id, from, skip: 0, until: Some(outline.ends), only },
            era: outline.era,
            total: total.min(n_examined_max),
            n_examined_max,
            replay: None,
            source,
            request,
            scope,
        })
    }

    async fn run_replay(&self, replay: Replay) -> Result<Replayed, WorkbenchError> {
        let header_bytes = CONTENT_HEADER_BYTES + replay.properties.as_ref().map_or(0, Vec::len);
        if self.frame_max != 0 && header_bytes > self.frame_max {
            let text = format!("the properties exceed amqp.frame_max ({} bytes)", self.frame_max);
            return Err(WorkbenchError::Refused(text));
        }
        let slot = self.replays.of(&replay.source.vhost).acquire_owned().await;
        let request = Redrive {
            user: Arc::clone(&replay.user),
            vhost: Arc::clone(&replay.source.vhost),
            queue: Arc::clone(&replay.source.name),
            to: replay.to.clone(),
            died_in: None,
            reason: None,
            before: None,
            rate: None,
            limit: None,
            dry_run: false,
        };
        let scope = JobScope { ids: Some([replay.id].into()), ..JobScope::default() };
        let plan = Plan { replay: Some(replay), ..self.plan(request, scope)? };
        let job = Arc::new(Job::new(0, plan, self.broker.clock.now()));
        // The task outlives a dropped request, so that a confirmed copy's original is removed.
        let run = worker::run(Arc::clone(&self.broker), Arc::clone(&job));
        let task = tokio::spawn(async move {
            let _slot = slot;
            run.await
        });
        task.await.map_err(|error| WorkbenchError::Unavailable(error.to_string()))??;
        job.replayed()
    }
}

impl Workbench for NodeWorkbench {
    fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        self.broker.scan(scan, visit)
    }

    fn start(&self, request: Redrive, scope: JobScope) -> Result<u64, WorkbenchError> {
        let plan = self.plan(request, scope)?;
        let mut jobs = self.jobs.lock();
        let taken = Vec::from_iter(jobs.all.iter().map(|job| slot_of(job)));
        if !slots::has_room(&taken, &plan.request.vhost, &plan.request.user) {
            let text = "too many redrives are running; wait for one to finish or cancel one";
            return Err(WorkbenchError::Refused(text.to_owned()));
        }
        if let Some(ended) = slots::to_forget(&taken) {
            jobs.all.remove(ended);
        }
        jobs.last_id += 1;
        let job = Arc::new(Job::new(jobs.last_id, plan, self.broker.clock.now()));
        jobs.all.push_back(Arc::clone(&job));
        tokio::spawn(worker::run(Arc::clone(&self.broker), job));
        Ok(jobs.last_id)
    }

    fn details(&self, id: u64) -> Option<JobDetails> {
        self.find(id).map(|job| job.details())
    }

    fn replay(&self, replay: Replay) -> BoxFuture<'_, Result<Replayed, WorkbenchError>> {
        Box::pin(self.run_replay(replay))
    }
}

impl Broker {
    fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        let stopped = || WorkbenchError::Unavailable("the broker is shutting down".to_owned());
        self.node.browser().scan(scan, &*self.store.upgrade().ok_or_else(stopped)?, visit)
    }
}

fn slot_of(job: &Job) -> Slot<'_> {
    let Redrive { vhost, user, .. } = &job.plan().request;
    Slot { vhost, user: &user.name, is_running: job.is_running() }
}

/// Returns the number of examined messages at which a job with this `limit` ends.
fn examined_max(limit: Option<u64>) -> u64 {
    limit.unwrap_or(u64::MAX).min(EXAMINED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_raises_the_limit_on_examined_messages() {
        let limits = [None, Some(EXAMINED_MAX + 1), Some(3)];
        assert_eq!(limits.map(examined_max), [10_000_000, 10_000_000, 3]);
    }
}
