//! Redrive: moves messages from one queue to others, typically dead letters back to their origin.
//!
//! Each message is fetched like any other, published directly to its target queue, and acknowledged
//! only after the target's confirm. Messages that do not match the filter or cannot be moved stay
//! unacknowledged, and return to their original position when the redrive ends.

use super::session::InternalSession;
use crate::clock::Clock;
use leveret_engine::dead_letter::first_death;
use leveret_engine::view::{
    AdminError, Properties, REDRIVE_FAILURES_KEPT, Redrive, RedriveFailure, RedriveState,
    RedriveView,
};
use leveret_engine::{BrokerError, Record, Settlement, Timestamp};
use leveret_frontend::internal::{FetchedMessage, Request};
use leveret_frontend::{Confirmation, encode_address};
use leveret_node::Node;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tracing::info;

/// The maximum number of concurrent redrives. Each has its own internal connection.
const RUNNING_MAX: usize = 8;

/// The number of redrives whose status is retained, including the running ones.
const HISTORY_MAX: usize = 50;

/// The messages published before waiting for confirms; enough for one fsync to cover many.
const BATCH_MESSAGES: u64 = 256;

/// The payload bytes at which a batch ends early.
const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// The maximum number of messages that one redrive examines. Those that are not moved stay
/// unacknowledged until the end, at a few bytes each.
const EXAMINED_MAX: u64 = 10_000_000;

/// The timeout for the confirms of one batch.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);

/// The bit position of the node number in a redrive id. It leaves room for a million redrives per
/// node, and keeps the id exact as a JavaScript number.
const NODE_SHIFT: u32 = 20;

/// This node's running and recent redrives.
pub(crate) struct Redrives {
    node: Arc<Node>,
    clock: Arc<Clock>,
    jobs: Mutex<Jobs>,
}

#[derive(Default)]
struct Jobs {
    next: u64,
    all: VecDeque<Arc<Job>>,
}

struct Job {
    id: u64,
    view: Mutex<RedriveView>,
    cancelled: AtomicBool,
}

impl Redrives {
    pub(crate) fn new(node: Arc<Node>, clock: Arc<Clock>) -> Self {
        // The node number keeps ids unique in the cluster.
        let next = node.membership().map_or(0, |me| me.node.0 << NODE_SHIFT);
        Self { node, clock, jobs: Mutex::new(Jobs { next, ..Jobs::default() }) }
    }

    /// Starts a redrive and returns its id, or `None` if too many are running. Must be called
    /// within a tokio runtime.
    pub(crate) fn begin(&self, request: Redrive) -> Option<u64> {
        let mut jobs = self.jobs.lock();
        if jobs.all.iter().filter(|job| job.is_running()).count() >= RUNNING_MAX {
            return None;
        }
        jobs.next += 1;
        let job = Arc::new(Job::new(jobs.next, request, self.clock.now()));
        if jobs.all.len() >= HISTORY_MAX
            && let Some(ended) = jobs.all.iter().position(|job| !job.is_running())
        {
            jobs.all.remove(ended);
        }
        jobs.all.push_back(Arc::clone(&job));
        let (node, clock, id) = (Arc::clone(&self.node), Arc::clone(&self.clock), job.id);
        tokio::spawn(async move {
            let outcome = Worker::run(&node, &clock, &job).await;
            job.end(outcome, clock.now());
        });
        Some(id)
    }

    pub(crate) fn views(&self) -> Vec<RedriveView> {
        self.jobs.lock().all.iter().map(|job| job.view.lock().clone()).collect()
    }

    pub(crate) fn cancel(&self, id: u64) -> bool {
        let jobs = self.jobs.lock();
        let job = jobs.all.iter().find(|job| job.id == id && job.is_running());
        job.inspect(|job| job.cancelled.store(true, Ordering::Relaxed)).is_some()
    }
}

impl Job {
    fn new(id: u64, request: Redrive, started: Timestamp) -> Self {
        let view = RedriveView::new(id, request, started);
        Self { id, view: Mutex::new(view), cancelled: AtomicBool::new(false) }
    }

    fn is_running(&self) -> bool {
        self.view.lock().state == RedriveState::Running
    }

    fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    fn end(&self, outcome: Result<(), AdminError>, now: Timestamp) {
        let mut view = self.view.lock();
        view.ended = Some(now);
        view.state = match outcome {
            Err(error) => RedriveState::Failed(error.text),
            Ok(()) if self.is_cancelled() => RedriveState::Cancelled,
            Ok(()) => RedriveState::Done,
        };
        let (user, queue) = (&view.wanted.user.name, &view.wanted.queue);
        let moved: u64 = view.moved.values().sum();
        info!(%user, %queue, moved, failed = view.failed, state = ?view.state, "redrive ended");
    }
}

/// The decision about one message.
enum Action {
    /// The message does not match the filter.
    Skip,
    /// The message cannot be moved, for this reason.
    Fail(String),
    /// The message goes to `queue`, with this encoded exchange and routing key.
    Move { queue: Arc<str>, address: Vec<u8> },
}

/// A message that was published to its target and is not confirmed yet.
struct PendingMove {
    confirm_tag: u64,
    /// The tag of the delivery from the source queue.
    delivery_tag: u64,
    position: u64,
    message_id: Option<String>,
    queue: Arc<str>,
}

/// Executes one redrive.
struct Worker<'a> {
    node: &'a Arc<Node>,
    job: &'a Job,
    request: Redrive,
    session: InternalSession,
    /// The number of publishes so far, which is the confirm tag of the last one.
    published: u64,
}

impl<'a> Worker<'a> {
    async fn run(
        node: &'a Arc<Node>,
        clock: &'a Arc<Clock>,
        job: &'a Job,
    ) -> Result<(), AdminError> {
        let request = job.view.lock().wanted.clone();
        let session =
            InternalSession::open(node, clock, &request.user, &request.vhost, true).await?;
        let limit = request.limit.unwrap_or(u64::MAX).min(EXAMINED_MAX);
        let total = ready_count(node, &request).min(limit);
        job.view.lock().total = total;
        let rate = request.rate.map(|rate| u64::from(rate).max(1));
        let batch_size = rate.map_or(BATCH_MESSAGES, |rate| rate.min(BATCH_MESSAGES));
        let mut worker = Worker { node, job, request, session, published: 0 };
        let mut examined = 0;
        while examined < total && !job.is_cancelled() {
            let started = clock.now();
            let n = worker.run_batch(examined, batch_size.min(total - examined)).await?;
            if n == 0 {
                break;
            }
            examined += n;
            if let Some(rate) = rate {
                tokio::time::sleep_until(clock.instant(started.plus(n * 1000 / rate))).await;
            }
        }
        // Requeue explicitly: closing would count a failed delivery for each message.
        worker.session.submit(Request::SettleAll(Settlement::Requeue));
        worker.session.close().await;
        Ok(())
    }

    /// Examines up to `size` messages and moves those that match. Returns how many it examined.
    async fn run_batch(&mut self, examined: u64, size: u64) -> Result<u64, AdminError> {
        let mut moves = Vec::new();
        let (mut n, mut bytes) = (0, 0);
        while n < size
            && bytes < BATCH_BYTES
            && let Some(message) = self.session.get(&self.request.queue, false).await?
        {
            n += 1;
            bytes += message.record().body_len();
            self.job.view.lock().looked += 1;
            moves.extend(self.start_move(&message, examined + n));
        }
        tokio::time::timeout(CONFIRM_TIMEOUT, self.finish_moves(moves)).await.unwrap_or_else(
            |_| {
                let text = "the queues did not confirm within a minute".to_owned();
                Err(AdminError { code: 541, text })
            },
        )?;
        Ok(n)
    }

    /// Publishes a message to its target queue. Returns `None` if the message is skipped, fails, or
    /// is only counted in a dry run.
    fn start_move(&mut self, message: &FetchedMessage, position: u64) -> Option<PendingMove> {
        let (record, properties) = (message.record(), message.properties());
        let id = Properties::new(&properties).message_id();
        let message_id = id.map(|id| String::from_utf8_lossy(id).into_owned());
        let (queue, address) = match choose_action(&self.request, &record) {
            Action::Skip => {
                self.job.view.lock().passed += 1;
                return None;
            }
            Action::Fail(reason) => {
                self.record_failure(RedriveFailure { position, message_id, queue: None, reason });
                return None;
            }
            Action::Move { queue, address } => (queue, address),
        };
        // Any publisher can forge the x-death header that names the target.
        let found =
            self.node.find_queue(&self.request.vhost, &queue).and_then(|target| {
                match target.is_backing_queue() {
                    true => Err(BrokerError::ReservedName(target.resource())),
                    false => Ok(target),
                }
            });
        let target = match found {
            Ok(target) => target,
            Err(error) => {
                let (queue, reason) = (Some(queue), error.explain());
                self.record_failure(RedriveFailure { position, message_id, queue, reason });
                return None;
            }
        };
        if self.request.dry_run {
            self.record_move(queue);
            return None;
        }
        self.session.put(target.id, &address, &properties, record.body().bytes());
        self.published += 1;
        let (confirm_tag, delivery_tag) = (self.published, message.tag);
        Some(PendingMove { confirm_tag, delivery_tag, position, message_id, queue })
    }

    /// Waits for the confirms of a batch, and acknowledges each message that its target accepted.
    async fn finish_moves(&mut self, mut moves: Vec<PendingMove>) -> Result<(), AdminError> {
        while !moves.is_empty() {
            let confirm = self.session.next_confirm().await?;
            for pending in moves.extract_if(.., |pending| confirm.covers(pending.confirm_tag)) {
                self.finish_move(pending, confirm);
            }
        }
        Ok(())
    }

    fn finish_move(&mut self, pending: PendingMove, confirm: Confirmation) {
        let PendingMove { delivery_tag, position, message_id, queue, .. } = pending;
        if let Confirmation::Ack { .. } = confirm {
            self.session.submit(Request::Settle { tag: delivery_tag, how: Settlement::Ack });
            return self.record_move(queue);
        }
        let reason = format!("queue '{queue}' is full and rejects publishes");
        self.record_failure(RedriveFailure { position, message_id, queue: Some(queue), reason });
    }

    fn record_move(&self, queue: Arc<str>) {
        *self.job.view.lock().moved.entry(queue).or_default() += 1;
    }

    fn record_failure(&self, failure: RedriveFailure) {
        let mut view = self.job.view.lock();
        view.failed += 1;
        if view.failures.len() < REDRIVE_FAILURES_KEPT {
            view.failures.push(failure);
        }
    }
}

/// Returns the number of ready messages in the source queue, or 0 if it does not exist.
fn ready_count(node: &Arc<Node>, request: &Redrive) -> u64 {
    use leveret_engine::view::Registry as _;
    let found = node.find_queue(&request.vhost, &request.queue);
    found.ok().and_then(|queue| node.queue_figures(queue.id)).map_or(0, |it| it.counts.ready)
}

fn choose_action(request: &Redrive, record: &Record<'_>) -> Action {
    let death = first_death(record.properties());
    let filtered =
        request.died_in.is_some() || request.reason.is_some() || request.before.is_some();
    let matches = death.is_some_and(|death| {
        request.died_in.as_deref().is_none_or(|queue| queue == death.queue)
            && request.reason.as_deref().is_none_or(|reason| reason == death.reason)
            && request.before.is_none_or(|before| death.at.is_some_and(|at| at <= before))
    });
    if filtered && !matches {
        return Action::Skip;
    }
    match (&request.to, death) {
        // With an explicit target, the message keeps its exchange and routing key.
        (Some(to), _) => Action::Move { queue: Arc::clone(to), address: record.address().to_vec() },
        (None, Some(death)) => Action::Move {
            queue: death.queue.into(),
            address: encode_address(death.exchange, death.routing_key),
        },
        (None, None) => Action::Fail("not a dead letter: no x-death header".to_owned()),
    }
}
