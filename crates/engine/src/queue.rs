//! The queue state machine: one log of blocks per priority, and the delivery state of each message.
//! Hot path.
//!
//! A queue does no IO. Time is an argument, and work for the caller is returned in [`Effects`]. The
//! set of stored messages changes only through ops that the queue emits (see [`storage::ops`]).
//!
//! ```text
//!  publish ─▶ ready ──assign──▶ assigned ──take──▶ unacked ──settle──▶ done
//!               ▲                  │ cancel           │ requeue
//!               └──────────────────┴──────────────────┘
//! ```
//!
//! [`Queue`] is one type under one lock. Its methods are grouped into [`delivery`], [`storage`] and
//! [`features`]; publishing is in `publish` and leader changes are in `replica`.
//!
//! # Waking consumers
//!
//! *Invariant:* a consumer with assigned messages is *awake*: either its connection was notified
//! through [`Effects::wake`], or its last [`Queue::take`] returned `true`. It stays awake until
//! `take` returns `false`, at which point nothing is assigned to it. A caller that calls `take` for
//! every consumer in `wake`, and repeats the call while it returns `true`, therefore never strands
//! a message.

mod backpressure;
pub mod delivery;
mod drops;
pub mod effects;
pub mod features;
mod flow;
pub mod latency;
mod publish;
mod replica;
pub mod stats;
pub mod storage;
#[cfg(test)]
mod tests;

use crate::drops::DropCause;
use crate::error::{BrokerError, ResourceName};
use crate::format::QueueFormat;
use crate::ids::{ConsumerId, QueueId, Seq, SeqRange};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use delivery::consumers::{Consumer, ConsumerSpec, Consumers, HandOver};
use delivery::credit::ChannelCredit;
use delivery::failover::ConsumerWait;
use effects::{ConfirmOutcome, DeleteCause, Effects};
use features::deduplication::DeduplicationWindow;
use features::groups::Groups;
use features::parked::Parked;
use features::stream::{Segments, StreamOffset};
use latency::LatencySampler;
use replica::ReplicaState;
use stats::{Amount, Discarded, QueueCounts, QueueResidence, QueueStats};
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use storage::level::Level;
use storage::log::LogState;
use storage::ops::{DropReason, QueueOp, ReturnCounts};
use storage::paging::DiskState;

pub use crate::renamed::queue::*;
pub use delivery::settle::{Settle, Settlement};
#[doc(hidden)]
pub use publish::Attempt;

/// A classic queue, quorum queue or stream.
#[derive(Debug)]
pub struct Queue {
    id: QueueId,
    vhost: Arc<str>,
    name: Arc<str>,
    settings: Arc<QueueSettings>,
    /// One level for each priority used so far, highest first.
    levels: Vec<Level>,
    ready: Amount,
    /// Messages assigned to or taken by clients that must acknowledge them.
    unacked: Amount,
    /// Messages assigned to no-ack consumers and not yet taken.
    in_flight: Amount,
    /// Quorum queues only: the number of unsettled messages fetched with `basic.get`.
    unsettled_gets: u32,
    /// Quorum queues only: requeued messages, in the order of their requeueing.
    #[expect(
        clippy::box_collection,
        reason = "usually absent, and a node may hold very many queues"
    )]
    requeue_order: Option<Box<VecDeque<SeqRange>>>,
    /// Quorum queues only: whether publishes are still rejected after the length limit was
    /// exceeded.
    is_rejecting: bool,
    /// Whether messages beyond the length limit wait for the next step of dead-lettering.
    has_excess: bool,
    stats: QueueStats,
    /// `None` until a message is discarded.
    discarded: Option<Box<Discarded>>,
    latency: LatencySampler,
    /// The count of finished messages when [`Queue::needs_backpressure`] last saw it change, and
    /// the time of that change.
    progress: (u64, Timestamp),
    /// `None` while the queue has no consumers.
    consumers: Option<Box<Consumers>>,
    /// `None` unless ops are stored or replicated.
    log: Option<Box<LogState>>,
    /// `None` until the queue first checkpoints, recovers or loads a chunk.
    disk: Option<Box<DiskState>>,
    /// `None` until a message is parked.
    parked: Option<Box<Parked>>,
    /// `None` unless deduplication is enabled.
    dedup: Option<Box<DeduplicationWindow>>,
    /// `None` unless the queue has message groups.
    groups: Option<Box<Groups>>,
    /// `None` unless the queue is a stream.
    stream: Option<Box<Segments>>,
    /// The last use of the queue, as defined by `x-expires`.
    last_used: Timestamp,
    /// The number of earlier leaders, whose positions no new message may get.
    n_earlier_leaders: u16,
    replica: ReplicaState,
    /// Whether other nodes may have consumers that are not known here yet.
    consumer_wait: ConsumerWait,
    /// `None` unless clients hold messages from before a leader change or an outage.
    claims: Option<Box<delivery::claims::Claims>>,
    /// Whether the last known consumer of an auto-delete queue has left, and the deletion is held
    /// back.
    consumer_left: bool,
    /// Whether the queue is deleted. A publish that raced with the deletion is dropped.
    closed: bool,
    /// The newest format that the queue may write.
    format: QueueFormat,
    /// Whether ops go to [`Effects::ops`], in their released type, instead of [`Queue::take_ops`].
    has_released_ops: bool,
}

/// A read-only view of a consumer, for management.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerView<'a> {
    /// The parameters of its `basic.consume`.
    pub spec: &'a ConsumerSpec,
    /// Whether it may receive messages, that is, it is not waiting behind a single active consumer.
    pub active: bool,
    /// The number of its unacknowledged messages.
    pub unacked: u32,
}

impl Queue {
    /// Creates an empty queue that is its own leader, has delivery enabled and emits no ops.
    #[doc(hidden)]
    #[must_use]
    pub fn create(
        id: QueueId,
        vhost: Arc<str>,
        name: Arc<str>,
        settings: impl Into<Arc<QueueSettings>>,
        now: Timestamp,
    ) -> Self {
        let settings = settings.into();
        let stream = settings.stream.as_ref().map(|_| Box::default());
        let dedup = settings
            .deduplication
            .as_ref()
            .map(|window| Box::new(DeduplicationWindow::new(**window)));
        Self {
            id,
            vhost,
            name,
            settings,
            levels: Vec::new(),
            ready: Amount::default(),
            unacked: Amount::default(),
            in_flight: Amount::default(),
            unsettled_gets: 0,
            claims: None,
            requeue_order: None,
            is_rejecting: false,
            has_excess: false,
            stats: QueueStats::default(),
            discarded: None,
            latency: LatencySampler::default(),
            progress: (0, now),
            consumers: None,
            log: None,
            disk: None,
            parked: None,
            dedup,
            groups: None,
            stream,
            last_used: now,
            n_earlier_leaders: 0,
            replica: ReplicaState::STANDALONE,
            consumer_wait: ConsumerWait::None,
            consumer_left: false,
            closed: false,
            format: QueueFormat::Legacy,
            has_released_ops: false,
        }
    }

    pub(crate) fn with_released_ops(self) -> Self {
        Self { has_released_ops: true, ..self }
    }

    /// Returns the queue's id.
    #[must_use]
    pub fn id(&self) -> QueueId {
        self.id
    }

    /// Returns the name of the queue's vhost.
    #[must_use]
    pub fn vhost(&self) -> &Arc<str> {
        &self.vhost
    }

    /// Returns the queue's name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the effective settings.
    #[must_use]
    pub fn settings(&self) -> &QueueSettings {
        &self.settings
    }

    /// Replaces the settings. Length limits apply at once; a message TTL applies only to later
    /// publishes.
    pub fn set_settings(
        &mut self,
        settings: impl Into<Arc<QueueSettings>>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.settings = settings.into();
        if !self.replica.is_leader {
            return;
        }
        self.send_dead_letters(fx);
        self.truncate(now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    /// Adds a consumer and assigns messages to it at once. The caller must send `consume-ok` before
    /// the first delivery.
    ///
    /// # Errors
    ///
    /// [`BrokerError::ExclusiveUse`] if the queue has an exclusive consumer, or if this consumer is
    /// exclusive and the queue has other consumers or uses single active consumer. Streams and
    /// quorum queues never return this error.
    // rabbitmq: basic.consume, exclusive
    pub fn consume(
        &mut self,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        let consumers = self.consumers.as_ref();
        let n = consumers.map_or(0, |consumers| consumers.len());
        let taken = consumers.is_some_and(|consumers| consumers.is_exclusive());
        let refused = spec.exclusive && (n > 0 || self.settings.single_active_consumer);
        if (taken || refused) && !self.is_stream() && !self.settings.quorum_consumers {
            return Err(BrokerError::ExclusiveUse(ResourceName::queue(
                &self.vhost,
                self.name.clone(),
            )));
        }
        let reader = self.reader(spec.read.from, now);
        let single_active = self.settings.single_active_consumer;
        let consumers = self.consumers.get_or_insert_with(|| {
            Box::new(Consumers::new(single_active, self.settings.quorum_consumers))
        });
        let id = spec.id;
        consumers.add(spec, reader);
        if n == 0 {
            self.wait_for_hidden();
        }
        self.serve_after_change_of(id, now, fx);
        Ok(())
    }

    /// Cancels a consumer. Unknown consumers are ignored.
    ///
    /// Assigned messages that it has not taken return to their positions, and are marked as
    /// redelivered only if a later message was already handed out. Messages that it has taken stay
    /// with its channel until they are settled.
    // rabbitmq: basic.cancel
    pub fn cancel(
        &mut self,
        consumer: ConsumerId,
        hand_over: HandOver,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(mut consumers) = self.consumers.take() else { return };
        let is_link = consumers.is_link(consumer);
        let left = consumers.key(consumer).filter(|key| consumers.leave(*key, hand_over));
        if let Some(key) = left {
            self.unassign(&mut consumers, &[key]);
            consumers.forget_if_done(key);
        }
        let n_left = consumers.len();
        self.restore_consumers(consumers);
        if left.is_none() {
            return;
        }
        if n_left == 0 {
            self.last_used = now;
            if !is_link {
                self.note_consumer_left(fx);
            }
        }
        self.review_rests(now, fx);
        self.serve_after_change_of(consumer, now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    /// Assigns messages after a consumer has joined or left. In a stream that concerns no other
    /// consumer, so they are not visited.
    fn serve_after_change_of(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        if self.is_stream() { self.wake_one_reader(consumer, fx) } else { self.assign(now, fx) }
    }

    /// Removes all consumers without notifying them, and returns their specs so that they can
    /// resume on the new queue leader. A stream consumer's spec starts at its current offset.
    /// Unacknowledged messages are not requeued here.
    pub fn detach_consumers(&mut self) -> Vec<ConsumerSpec> {
        (self.consumer_wait, self.consumer_left) = (ConsumerWait::None, false);
        self.unassign_all();
        let is_stream = self.is_stream();
        let Some(consumers) = self.consumers.take() else { return Vec::new() };
        let resume_spec = |consumer: &Consumer| {
            let mut spec = consumer.spec.clone();
            if is_stream {
                spec.read.from = StreamOffset::At(consumer.reader.next());
            }
            spec
        };
        let specs = consumers.iter().map(|(consumer, _)| resume_spec(consumer)).collect();
        consumers.give_all_credit_back();
        specs
    }

    /// Returns the ranges that are delivered and unacknowledged. First makes assigned but untaken
    /// messages ready again.
    pub fn unacked_ranges(&mut self) -> Vec<SeqRange> {
        self.unassign_all();
        let mut ranges = Vec::new();
        for level in self.levels.iter().filter(|_| self.stream.is_none()) {
            for range in level.unacked_ranges() {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
        }
        ranges
    }

    /// Makes the messages assigned to these consumers ready again.
    fn unassign(&mut self, consumers: &mut Consumers, keys: &[u32]) {
        let mut all = Vec::new();
        for key in keys {
            let Some(consumer) = consumers.get_mut(*key) else { continue };
            let no_ack = consumer.spec.no_ack;
            all.extend(consumer.drain_assigned().into_iter().map(|assigned| (assigned, no_ack)));
        }
        // Go from last to first, so that no range counts as overtaken by a later one.
        all.sort_unstable_by_key(|(assigned, _)| Reverse(assigned.first));
        for (assigned, no_ack) in all {
            let (range, level) = (positions(assigned), assigned.first.level());
            let Some(at) = self.level_index(level) else { continue };
            let amount = self.levels[at].amount(range.clone());
            self.levels[at].unassign(range);
            self.release_in_groups(assigned.into());
            self.ready += amount;
            if no_ack {
                self.in_flight -= amount;
            } else {
                self.unacked -= amount;
            }
        }
    }

    fn restore_consumers(&mut self, consumers: Box<Consumers>) {
        self.consumers = (!consumers.is_vacant()).then_some(consumers);
    }

    /// Notifies the queue that the prefetch limit a consumer shares with its channel may have room
    /// again. See [`ChannelCredit`].
    pub fn credit_changed(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(consumer)
        {
            consumers.add_to_ring(key);
            self.assign(now, fx);
        }
    }

    /// Subjects a consumer to its channel's shared prefetch limit, unless it already is. Its
    /// unacknowledged messages count against the limit even if they exceed it.
    pub fn share_credit(&mut self, consumer: ConsumerId, credit: Arc<ChannelCredit>) {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(consumer)
            && let Some(consumer) = consumers.get_mut(key)
        {
            consumer.share(credit);
        }
    }

    /// Removes all ready messages and delayed retries, and returns their number. Unacknowledged
    /// messages stay.
    // rabbitmq: queue.purge; delayed retries seen with 4.3
    pub fn purge(&mut self, fx: &mut Effects) -> u64 {
        if !self.replica.is_leader {
            return 0;
        }
        if self.settings.delays_for.is_some() {
            return self.cancel_all_delayed(fx);
        }
        let n = self.ready.n + self.n_delayed_retries();
        let mut ranges = Vec::new();
        for level in &self.levels {
            let delayed = level.marks.iter().flat_map(|marks| marks.delayed());
            let mut all =
                Vec::from_iter(level.ready_ranges().chain(delayed.map(|(at, _)| at..at + 1)));
            all.sort_unstable_by_key(|range| range.start);
            for run in all.chunk_by(|one, next| one.end == next.start) {
                let range = run[0].start..run[run.len() - 1].end;
                push_seq_ranges(level.priority, range, &mut ranges);
            }
        }
        if n > 0 {
            self.report_drop(DropCause::Purged, n, fx);
            self.emit(QueueOp::Purge(ranges.into_boxed_slice()), fx);
        }
        n + self.purge_blocked_letters(fx)
    }

    /// Closes a deleted queue and returns the number of ready messages. Consumers are cancelled,
    /// pending publishes are confirmed, and nothing is dead-lettered.
    // rabbitmq: queue.delete
    pub fn close(&mut self, _now: Timestamp, fx: &mut Effects) -> u64 {
        if let Some(consumers) = self.consumers.take() {
            for (consumer, _) in consumers.iter() {
                let channel = consumer.spec.channel;
                fx.cancelled.push((channel.connection, channel, consumer.spec.id));
            }
            consumers.give_all_credit_back();
        }
        if let Some(log) = self.log.take() {
            log.settle_all(fx);
        }
        if let Some(disk) = &mut self.disk {
            disk.waiting.clear();
        }
        self.replica.delivery_enabled = false;
        self.closed = true;
        self.ready.n
    }

    /// Parks dead letters until their targets confirm them, whatever the dead-letter strategy.
    /// Needed when targets may be on other nodes.
    pub fn always_park_dead_letters(&mut self) {
        self.replica.always_parks_dead_letters = true;
    }

    /// Restarts the `x-expires` timer after a passive declare, which does not count as use of a
    /// quorum queue.
    // rabbitmq: seen with 4.3 and 3.10
    pub fn touch(&mut self, now: Timestamp) {
        if !self.settings.quorum_consumers {
            self.last_used = now;
        }
    }

    /// Restarts the `x-expires` timer after an active declare. Clients rely on this to keep a delay
    /// queue alive until its last message has expired.
    ///
    /// Also cancels an auto-delete that is held back. Had the queue been deleted at once, the
    /// declare would have created a new one, which waits for its first consumer.
    pub fn renew(&mut self, now: Timestamp) {
        self.last_used = now;
        self.consumer_left &= self.consumer_wait != ConsumerWait::None;
    }

    /// Enables or disables delivery and expiry. Both must be disabled on a follower, and on a
    /// leader that is not sure that it still leads.
    pub fn set_delivery_enabled(&mut self, enabled: bool, now: Timestamp, fx: &mut Effects) {
        self.replica.delivery_enabled = enabled && self.replica.is_leader;
        self.send_dead_letters(fx);
        self.release_due(now, fx);
        self.expire(now, fx);
        self.assign(now, fx);
        if self.replica.delivery_enabled && std::mem::take(&mut self.replica.is_taking_over) {
            self.drop_excess(fx);
        }
    }

    /// Returns the current message and consumer counts. In a stream, messages that readers have not
    /// acknowledged count as ready.
    #[must_use]
    pub fn counts(&self) -> QueueCounts {
        QueueCounts {
            ready: self.ready.n,
            ready_bytes: self.ready.bytes,
            unacked: self.unacked.n,
            unacked_bytes: self.unacked.bytes,
            in_flight: self.in_flight.n,
            dead: self.parked.as_ref().map_or(0, |parked| parked.dead.n),
            dead_bytes: self.parked.as_ref().map_or(0, |parked| parked.dead.bytes),
            delayed: self.parked.as_ref().map_or(0, |parked| parked.delayed.n),
            delayed_bytes: self.parked.as_ref().map_or(0, |parked| parked.delayed.bytes),
            consumers: self.consumer_count(),
        }
    }

    /// Returns the consumer count that clients see. A quorum queue also counts each cancelled
    /// consumer with unsettled messages, and each unsettled `basic.get`. With single active
    /// consumer it does not count the waiting consumers.
    // rabbitmq: seen with 4.3 and 3.10
    fn consumer_count(&self) -> u32 {
        let consumers = self.consumers.as_ref();
        if !self.settings.quorum_consumers {
            return consumers.map_or(0, |consumers| consumers.len());
        }
        if self.settings.single_active_consumer {
            return consumers.map_or(0, |consumers| {
                consumers.n_with_cancelled() - consumers.len().saturating_sub(1)
            });
        }
        consumers.map_or(0, |consumers| consumers.n_with_cancelled()) + self.unsettled_gets
    }

    /// Returns the cumulative message counters.
    #[must_use]
    pub fn stats(&self) -> &QueueStats {
        &self.stats
    }

    /// Returns the counters of messages that were dropped, purged or refused.
    #[must_use]
    pub fn discarded(&self) -> Discarded {
        self.discarded.as_deref().copied().unwrap_or_default()
    }

    /// Returns the consumers, oldest first.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerView<'_>> {
        let all = self.consumers.iter().flat_map(|consumers| consumers.iter());
        all.map(|(consumer, active)| consumer.view(active))
    }

    /// Returns one consumer, unless it is unknown or cancelled.
    #[must_use]
    pub fn consumer(&self, id: ConsumerId) -> Option<ConsumerView<'_>> {
        let consumers = self.consumers.as_ref()?;
        let key = consumers.key(id)?;
        let consumer = consumers.get(key).filter(|consumer| !consumer.is_cancelled())?;
        Some(consumer.view(consumers.may_be_served(key)))
    }

    /// Returns the arrival time of the oldest ready message, or a slightly earlier time.
    #[must_use]
    pub fn oldest_ready(&self) -> Option<Timestamp> {
        let heads = self
            .levels
            .iter()
            .filter_map(|level| level.ready_head().and_then(|head| level.arrived_at(head.start)));
        heads.min()
    }

    /// Returns how many messages are in memory and how many are persistent. Visits every block, and
    /// every message of a block that mixes persistent and transient messages.
    #[must_use]
    pub fn residence(&self) -> QueueResidence {
        let mut sum = QueueResidence::default();
        self.levels.iter().for_each(|level| level.add_residence(&mut sum));
        let first = self.levels.iter().find(|level| level.ready_head().is_some());
        sum.head_timestamp = first.and_then(Level::head_timestamp);
        sum.segments = self.stream.as_ref().map_or(0, |segments| segments.count());
        sum.disk_reads = self.disk.as_ref().map_or(0, |disk| disk.reads);
        sum.disk_writes = self.log.as_ref().map_or(0, |log| log.writes);
        sum
    }

    /// Whether a consumer could receive a new message immediately.
    #[must_use]
    pub fn has_ready_consumer(&self) -> bool {
        self.consumers.as_ref().is_some_and(|consumers| consumers.eligible().next().is_some())
    }

    /// Returns the bytes of memory used by the messages and their index structures.
    #[must_use]
    pub fn memory(&self) -> usize {
        let seen = self.dedup.as_ref().map_or(0, |seen| seen.memory());
        let read_ahead = self.parked.as_ref().map_or(0, |parked| parked.memory());
        let levels: usize = self.levels.iter().map(Level::memory).sum();
        levels + seen + read_ahead + self.group_memory() + self.reason_bytes()
    }

    /// Returns, for each priority, the ranges of all stored messages (ready or not) and the
    /// position of the next message.
    pub fn live_ranges(&self) -> impl Iterator<Item = (u8, Vec<SeqRange>, Seq)> {
        self.levels.iter().map(|level| {
            let mut ranges = Vec::new();
            for range in level.live_ranges().iter() {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
            (level.priority, ranges, Seq::new(level.priority, level.next()))
        })
    }

    /// Returns the return counts of all messages that were returned at least once. Empty unless the
    /// queue counts deliveries.
    pub fn delivery_counts(&self) -> impl Iterator<Item = (Seq, ReturnCounts)> {
        self.levels.iter().flat_map(|level| {
            let marks = level.marks.iter().flat_map(|marks| marks.all_returns());
            marks.map(|(at, n)| (Seq::new(level.priority, at), n))
        })
    }

    fn level_index(&self, priority: u8) -> Option<usize> {
        self.levels.iter().position(|level| level.priority == priority)
    }

    /// Returns the level for a priority, creating it if needed.
    fn level_for(&mut self, priority: u8) -> &mut Level {
        let at = self.levels.partition_point(|level| level.priority > priority);
        if self.levels.get(at).is_none_or(|level| level.priority != priority) {
            // Most queues have a single level, so do not over-allocate.
            self.levels.reserve_exact(1);
            self.levels.insert(at, Level::new(priority));
        }
        &mut self.levels[at]
    }
}

fn positions(range: impl Into<SeqRange>) -> Range<u64> {
    let range = range.into();
    range.first.index()..range.first.index() + u64::from(range.n)
}

/// Appends positions of a level as [`SeqRange`]s, split so that each length fits a `u32`.
fn push_seq_ranges(priority: u8, range: Range<u64>, ranges: &mut Vec<SeqRange>) {
    let mut at = range.start;
    while at < range.end {
        let n = u32::try_from(range.end - at).unwrap_or(u32::MAX);
        ranges.push(SeqRange { first: Seq::new(priority, at), n });
        at += u64::from(n);
    }
}

/// Converts positions of a level to one [`SeqRange`]. The range must be shorter than 2^32.
fn seq_range(priority: u8, range: &Range<u64>) -> SeqRange {
    SeqRange { first: Seq::new(priority, range.start), n: (range.end - range.start) as u32 }
}
