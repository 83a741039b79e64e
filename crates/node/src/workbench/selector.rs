//! [`Selector`]: scans a job's queue, and decides which messages go where.

use super::job::{Job, JobPlan};
use crate::node::Node;
use leveret_engine::browse::{BrowsedMessage, MessageId, has_deduplication_key_in};
use leveret_engine::dead_letter::{Death, may_come_from};
use leveret_engine::queue::features::moves::MoveNumbers;
use leveret_engine::record::sections::{SectionKind, SectionsBuf};
use leveret_engine::view::{
    MessageState, Properties, Redrive, RedriveFailure, Scan, WorkbenchError,
};
use leveret_engine::{BrokerError, QueueMeta, Seq, Timestamp};
use leveret_frontend::encode_address;
use leveret_store::MessageStore;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The messages published before waiting for confirms; enough for one fsync to cover many.
const BATCH_COPIES: usize = 256;

/// The messages deleted under one lock of the queue.
const BATCH_DELETIONS: usize = 1024;

/// The bytes of copies at which a batch ends early.
const BATCH_BYTES: usize = 8 * 1024 * 1024;

/// The divisor of the memory budget that also bounds them.
const BATCH_SHARE: usize = 16;

/// The scanning time after which a batch ends, so that a cancel and other jobs get their turn.
const BATCH_MS: u64 = 100;

/// The selected messages of one stretch of the queue. A dry run's batches are empty.
#[derive(Default)]
pub struct Batch {
    pub deletions: Vec<Seq>,
    pub copies: Vec<MessageCopy>,
    bytes: usize,
    /// Whether the job has examined all its messages.
    pub is_last: bool,
}

/// A message as it is published to its target.
pub struct MessageCopy {
    pub id: MessageId,
    /// The 1-based position among the examined messages.
    position: u64,
    pub target: Arc<QueueMeta>,
    pub address: Vec<u8>,
    pub properties: Vec<u8>,
    pub body: Vec<u8>,
    pub sections: SectionsBuf,
}

/// The position of a job's scan.
pub struct Selector {
    node: Arc<Node>,
    job: Arc<Job>,
    scan: Scan,
    n_examined: u64,
    /// A copy's serial is its position among the examined messages.
    numbers: MoveNumbers,
}

/// The target queue that was looked up last. Neighbouring messages usually share it.
type LastTarget = Option<Arc<QueueMeta>>;

impl Batch {
    pub fn n_messages(&self) -> usize {
        self.deletions.len() + self.copies.len()
    }
}

impl MessageCopy {
    pub(super) fn failure(&self, reason: String) -> (MessageId, RedriveFailure) {
        (self.id, failure(self.position, &self.properties, Some(&*self.target.name), reason))
    }
}

impl Selector {
    pub fn new(node: Arc<Node>, job: Arc<Job>) -> Self {
        let numbers = MoveNumbers::new(job.view().started);
        Self { node, scan: job.plan().scan.clone(), job, n_examined: 0, numbers }
    }

    /// Scans until a batch is full. It reads `store`, and asks `clock` for the time as it goes. The
    /// caller has finished the previous batch.
    pub fn next_batch(
        &mut self,
        store: &dyn MessageStore,
        clock: impl Fn() -> Timestamp,
    ) -> Result<Batch, WorkbenchError> {
        let plan = self.job.plan();
        let now = clock();
        // A message whose copy was nacked stays, and the copy may still arrive.
        if self.job.view().failed == 0 {
            let finished_below = self.n_examined + 1;
            self.node.browser().note_moved_below(plan.source.id, finished_below, &mut self.numbers);
        }
        let size = if plan.scope.deletes { BATCH_DELETIONS } else { BATCH_COPIES };
        let size = plan.request.rate.map_or(size, |rate| size.min(rate.max(1) as usize));
        let bytes_max = BATCH_BYTES.min(self.node.memory().limits().total / BATCH_SHARE);
        let mut batch = Batch::default();
        let mut last_target = None;
        let mut position = self.n_examined;
        let scanned = self.node.browser().scan(&self.scan, store, &mut |message| {
            let is_late = || position > self.n_examined && clock().since(now) >= BATCH_MS;
            let is_full = batch.n_messages() >= size || batch.bytes >= bytes_max;
            if is_full || position == plan.n_examined_max || is_late() {
                return ControlFlow::Break(());
            }
            position += 1;
            let is_selected = is_selected(plan, message, now);
            self.job.note_examined(!is_selected);
            if is_selected {
                self.add(message, position, now, &mut last_target, &mut batch);
            }
            ControlFlow::Continue(())
        })?;
        batch.is_last = scanned.next.is_none() || position == plan.n_examined_max;
        (self.scan.from, self.n_examined) = (scanned.next, position);
        Ok(batch)
    }

    fn add(
        &self,
        message: &BrowsedMessage<'_>,
        position: u64,
        now: Timestamp,
        last_target: &mut LastTarget,
        batch: &mut Batch,
    ) {
        let JobPlan { request, scope, replay, source, .. } = self.job.plan();
        let seq = message.cursor.seq;
        let record = message.record;
        if self.is_in_transfer(seq) {
            let reason = "it waits to be forwarded; restore its target, or end the forwarding";
            let describe = || failure(position, record.properties(), None, reason.to_owned());
            return self.job.note_failure(|| (message.id(), describe()));
        } else if scope.deletes && request.dry_run {
            return self.job.note_counted(seq, None);
        } else if scope.deletes {
            return batch.deletions.push(seq);
        }
        let death = message.death();
        let properties = replay.as_ref().and_then(|it| it.properties.as_deref());
        let properties = properties.unwrap_or_else(|| record.properties());
        let name = request.to.as_deref().or_else(|| death.map(|death| death.queue));
        let target = name
            .ok_or_else(|| "not a dead letter: no x-death header".to_owned())
            .and_then(|name| self.find_target(name, last_target))
            .and_then(|target| self.check_movable(message, target))
            .and_then(|target| self.check_not_duplicate(target, properties, death, now));
        let target = match target {
            Ok(target) if request.dry_run => return self.job.note_counted(seq, Some(&target.name)),
            Ok(target) => target,
            Err(reason) => {
                let describe = || (message.id(), failure(position, properties, name, reason));
                return self.job.note_failure(describe);
            }
        };
        // A moved message keeps its exchange and routing key.
        let returns = |death: &Death<'_>| {
            request.to.is_none() || replay.is_some() && *target.name == *death.queue
        };
        let address = match death.filter(returns) {
            Some(death) => encode_address(death.exchange, death.routing_key),
            None => record.address().to_vec(),
        };
        let body = replay.as_ref().and_then(|it| it.body.as_deref());
        // Sections may describe the body. Only that of AMQP 1.0 detects edits, and follows them.
        let sections = if body.is_some() {
            let kept = SectionsBuf::new(record.sections().get(SectionKind::AMQP_10).as_slice());
            kept.unwrap_or_else(|error| unreachable!("a stored section is valid: {error}"))
        } else if replay.is_none()
            && let Some(id) =
                self.node.browser().move_id(source.id, message, self.numbers.of(position))
        {
            id.before(record.sections())
        } else {
            record.sections().carried().into()
        };
        let body = body.unwrap_or_else(|| record.body().bytes()).to_vec();
        batch.bytes += body.len() + properties.len() + sections.view().as_bytes().len();
        let id = message.id();
        let properties = properties.to_vec();
        batch.copies.push(MessageCopy {
            id,
            position,
            target,
            address,
            properties,
            body,
            sections,
        });
    }

    /// Whether a message waits to be forwarded. It may be on its way, so no job can take it.
    fn is_in_transfer(&self, position: Seq) -> bool {
        let source = &self.job.plan().source;
        let state = || self.node.browser().state_of(source.id, position);
        source.forward_target().is_some() && matches!(state(), Some(MessageState::DeadLetter))
    }

    fn find_target(&self, name: &str, last: &mut LastTarget) -> Result<Arc<QueueMeta>, String> {
        if let Some(target) = last.as_ref().filter(|target| *target.name == *name) {
            return Ok(Arc::clone(target));
        }
        let found = self.node.find_queue(&self.job.plan().request.vhost, name);
        let target = found.map_err(|error| error.explain())?;
        // Any publisher can forge the x-death header that names the target.
        if target.is_backing_queue() || target.is_state_stream() {
            return Err(BrokerError::ReservedName(target.resource()).explain());
        }
        Ok(Arc::clone(last.insert(target)))
    }

    /// Fails for a delayed retry, and if only an unconfirmed `x-death` names the target.
    fn check_movable(
        &self,
        message: &BrowsedMessage<'_>,
        target: Arc<QueueMeta>,
    ) -> Result<Arc<QueueMeta>, String> {
        if message.delayed_until.is_some() {
            return Err("it waits for a delayed retry, and can only be exported or deleted".into());
        }
        let mut is_confirmed = self.job.plan().request.to.is_some();
        if !is_confirmed {
            self.node.with_topology(&mut |topology| {
                let vhost = topology.vhost(&target.vhost);
                is_confirmed =
                    vhost.is_some_and(|it| may_come_from(&message.record, &target.name, it));
            });
        }
        if is_confirmed {
            return Ok(target);
        }
        Err(format!(
            "its x-death header names queue '{}', but no dead-letter route leads here from that \
             queue; if the header is genuine, name the target with --to",
            target.name
        ))
    }

    /// Fails if the target may still remember this very message. It would confirm the copy and drop
    /// it, and the message would be lost.
    fn check_not_duplicate(
        &self,
        target: Arc<QueueMeta>,
        properties: &[u8],
        death: Option<Death<'_>>,
        now: Timestamp,
    ) -> Result<Arc<QueueMeta>, String> {
        let Some(window) = target.settings.deduplication.as_deref() else { return Ok(target) };
        let remembers = |death: Death<'_>| match (window.ttl, death.at) {
            // The time of death is rounded down to seconds.
            (Some(ttl), Some(at)) => now < at.plus(ttl).plus(1000),
            (ttl, _) => ttl.is_some() || window.size.is_some(),
        };
        let has_seen = target.id == self.job.plan().source.id
            || death.filter(|death| *death.queue == *target.name).is_some_and(remembers);
        if has_seen && has_deduplication_key_in(&target, properties) {
            return Err(format!(
                "queue '{}' may drop it as a duplicate; replay it with another \
                 x-deduplication-header",
                target.name
            ));
        }
        Ok(target)
    }
}

fn is_selected(plan: &JobPlan, message: &BrowsedMessage<'_>, now: Timestamp) -> bool {
    // A copy would give an expired message a new life. A replay asks for exactly that.
    if message.is_expired(now) && !plan.scope.deletes && plan.replay.is_none() {
        return false;
    }
    // The scan of a counted job visits only messages that have matched.
    plan.scope.counted.is_some()
        || matches_death(&plan.request, message)
            && plan.scope.filter.as_ref().is_none_or(|filter| filter.matches(message))
}

fn matches_death(request: &Redrive, message: &BrowsedMessage<'_>) -> bool {
    let Redrive { died_in, reason, before, .. } = request;
    died_in.is_none() && reason.is_none() && before.is_none()
        || message.death().is_some_and(|death| {
            died_in.as_deref().is_none_or(|queue| queue == death.queue)
                && reason.as_deref().is_none_or(|reason| reason == death.reason)
                && before.is_none_or(|before| death.at.is_some_and(|at| at <= before))
        })
}

fn failure(
    position: u64,
    properties: &[u8],
    queue: Option<&str>,
    reason: String,
) -> RedriveFailure {
    let id = Properties::new(properties).message_id();
    let message_id = id.map(|id| String::from_utf8_lossy(id).into_owned());
    RedriveFailure { position, message_id, queue: queue.map(Arc::from), reason }
}
