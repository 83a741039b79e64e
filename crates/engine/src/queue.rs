//! A queue: a log of blocks for each priority, and who gets what is in it. Hot path.
//!
//! Pure: time is an argument and everything that must happen elsewhere comes back in [`Effects`].
//! What the queue holds changes only by [`Op`]s that it emits itself (see [`storage::ops`]).
//!
//! ```text
//!  publish ─▶ ready ──assign──▶ assigned ──take──▶ unacked ──settle──▶ done
//!               ▲                  │ cancel           │ requeue
//!               └──────────────────┴──────────────────┘
//! ```
//!
//! # Waking consumers
//!
//! *Invariant:* a consumer that has something assigned is *awake*: its connection was told so by
//! [`Effects::wake`], or its last [`Queue::take`] answered `true`. It stays awake until a `take`
//! answers `false`, and then it has nothing assigned. So whoever calls `take` for every consumer
//! named in `wake`, and again as long as it answers `true`, never leaves a message behind.

mod backpressure;
pub mod delivery;
mod drops;
pub mod effects;
pub mod features;
pub mod latency;
mod publish;
mod replica;
pub mod stats;
pub mod storage;
#[cfg(test)]
mod tests;

use crate::drops::DropCause;
use crate::error::{BrokerError, ResourceName};
use crate::ids::{ConsumerId, QueueId, Seq, SeqRange};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use delivery::consumers::{Consumer, ConsumerSpec, Consumers, HandOver};
use delivery::credit::ChannelCredit;
use delivery::failover::ConsumerWait;
use effects::{ConfirmOutcome, DeleteCause, Effects};
use features::deduplication::DeduplicationWindow;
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
use storage::ops::{DropReason, Op, ReturnCounts};
use storage::paging::DiskState;

pub use crate::renamed::queue::*;
pub use delivery::settle::{Settle, Settlement};

/// A queue of messages.
#[derive(Debug)]
pub struct Queue {
    id: QueueId,
    vhost: Arc<str>,
    name: Arc<str>,
    settings: Arc<QueueSettings>,
    /// The priorities that were ever used, highest first.
    levels: Vec<Level>,
    ready: Amount,
    /// Assigned to or taken by those that have to acknowledge.
    unacked: Amount,
    /// Assigned to consumers that do not acknowledge.
    in_flight: Amount,
    /// How many messages of a quorum queue `basic.get` has and has not settled.
    unsettled_gets: u32,
    /// What came back to a quorum queue, in that order.
    #[expect(
        clippy::box_collection,
        reason = "most queues have none, and a node may have very many"
    )]
    requeue_order: Option<Box<VecDeque<SeqRange>>>,
    /// Whether a quorum queue that was too long still refuses what comes.
    is_rejecting: bool,
    stats: QueueStats,
    /// `None` until there is something.
    discarded: Option<Box<Discarded>>,
    latency: LatencySampler,
    /// How much was finished when [`Queue::needs_backpressure`] last saw it change, and when that was.
    progress: (u64, Timestamp),
    /// `None` while there is no consumer.
    consumers: Option<Box<Consumers>>,
    /// `None` while nobody keeps the ops.
    log: Option<Box<LogState>>,
    /// `None` until something has to do with a disk.
    disk: Option<Box<DiskState>>,
    /// `None` while nothing is held.
    parked: Option<Box<Parked>>,
    /// `None` unless duplicates are left out.
    dedup: Option<Box<DeduplicationWindow>>,
    /// `None` for everything but a stream.
    stream: Option<Box<Segments>>,
    /// When the queue was last in use, as `x-expires` counts it.
    last_used: Timestamp,
    /// What is published has this position of its priority or a later one.
    min_position: u64,
    replica: ReplicaState,
    /// Whether other nodes may have consumers that are not known here yet.
    consumer_wait: ConsumerWait,
    /// Whether the last known consumer has left while others may be missing.
    consumer_left: bool,
    /// Whether the queue is deleted. A publish that raced with the deletion is dropped.
    closed: bool,
}

/// A consumer of a queue, to be shown.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerView<'a> {
    /// What it asked for.
    pub spec: &'a ConsumerSpec,
    /// Whether it may be served: not waiting behind a single active consumer.
    pub active: bool,
    /// How many messages it has not acknowledged.
    pub unacked: u32,
}

impl Queue {
    /// An empty queue that keeps no log and may deliver.
    #[must_use]
    pub fn new(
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
            requeue_order: None,
            is_rejecting: false,
            stats: QueueStats::default(),
            discarded: None,
            latency: LatencySampler::default(),
            progress: (0, now),
            consumers: None,
            log: None,
            disk: None,
            parked: None,
            dedup,
            stream,
            last_used: now,
            min_position: 0,
            replica: ReplicaState::STANDALONE,
            consumer_wait: ConsumerWait::None,
            consumer_left: false,
            closed: false,
        }
    }

    /// Which queue it is.
    #[must_use]
    pub fn id(&self) -> QueueId {
        self.id
    }

    /// The vhost it is in.
    #[must_use]
    pub fn vhost(&self) -> &Arc<str> {
        &self.vhost
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// What it is set to do.
    #[must_use]
    pub fn settings(&self) -> &QueueSettings {
        &self.settings
    }

    /// Changes what it is set to do. Limits hold at once; a TTL holds for what comes from now on.
    pub fn set_settings(
        &mut self,
        settings: impl Into<Arc<QueueSettings>>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let before = std::mem::replace(&mut self.settings, settings.into()).overflow;
        if !self.replica.is_leader {
            return;
        }
        self.send_dead_letters(fx);
        self.truncate(now, fx);
        self.enforce_changed_limits(before, fx);
        self.expire(now, fx);
    }

    /// Adds a consumer. It is served at once; the caller sends `consume-ok` before what it takes.
    ///
    /// # Errors
    ///
    /// [`BrokerError::ExclusiveUse`] if there is an exclusive consumer, or if this one wants to be
    /// exclusive and there are others or the queue has a single active consumer; never from a
    /// stream or a quorum queue.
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
        consumers.add(spec, reader);
        if n == 0 {
            self.wait_for_hidden();
        }
        self.assign(now, fx);
        Ok(())
    }

    /// Ends a consumer. What it did not take goes back in its place, as if it had never been assigned
    /// unless somebody has a later message; what it took stays with its channel, to be settled. Unknown ones are ignored.
    // rabbitmq: basic.cancel
    pub fn cancel(
        &mut self,
        consumer: ConsumerId,
        hand_over: HandOver,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(mut consumers) = self.consumers.take() else { return };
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
            self.note_consumer_left(fx);
        }
        self.assign(now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    /// Ends all consumers without telling them: the queue is led elsewhere from now on, where they consume on, a stream
    /// where they have come to. What they have is not given back here.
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

    /// What was taken and is not settled, but for what consumers have been assigned and did not take: that is made ready.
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

    /// Makes what some consumers have assigned ready again.
    fn unassign(&mut self, consumers: &mut Consumers, keys: &[u32]) {
        let mut all = Vec::new();
        for key in keys {
            let Some(consumer) = consumers.get_mut(*key) else { continue };
            let no_ack = consumer.spec.no_ack;
            all.extend(consumer.drain_assigned().into_iter().map(|assigned| (assigned, no_ack)));
        }
        // The last one first: none of them is in the way of those before.
        all.sort_unstable_by_key(|(assigned, _)| Reverse(assigned.first));
        for (assigned, no_ack) in all {
            let (range, level) = (positions(assigned), assigned.first.level());
            let Some(at) = self.level_index(level) else { continue };
            let amount = self.levels[at].amount(range.clone());
            self.levels[at].unassign(range);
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

    /// Tells the queue that a consumer may have credit again: the limit that it shares with its
    /// channel's other consumers has room. See [`ChannelCredit`].
    pub fn credit_changed(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(consumer)
        {
            consumers.add_to_ring(key);
            self.assign(now, fx);
        }
    }

    /// Lets a consumer that has no part in a limit of its channel share this one from now on. What it
    /// has not acknowledged counts, even beyond the limit.
    pub fn share_credit(&mut self, consumer: ConsumerId, credit: Arc<ChannelCredit>) {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(consumer)
            && let Some(consumer) = consumers.get_mut(key)
        {
            consumer.share(credit);
        }
    }

    /// Removes all that is ready and says how much that was. Unacknowledged messages stay.
    // rabbitmq: queue.purge
    pub fn purge(&mut self, fx: &mut Effects) -> u64 {
        if !self.replica.is_leader {
            return 0;
        }
        if self.settings.delays_for.is_some() {
            return self.cancel_all_delayed(fx);
        }
        let n = self.ready.n;
        let mut ranges = Vec::new();
        for level in &self.levels {
            for range in level.ready_ranges() {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
        }
        if n > 0 {
            self.report_drop(DropCause::Purged, n, fx);
            self.emit(Op::Purge(ranges.into_boxed_slice()), fx);
        }
        n
    }

    /// Ends the queue: its consumers are cancelled, publishers that still wait are told yes,
    /// nothing is dead-lettered. Says how many messages were ready.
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
        self.replica.delivery_enabled = false;
        self.closed = true;
        self.ready.n
    }

    /// Lets dead letters stay until their targets have them, whatever the strategy: targets may be on other nodes.
    pub fn always_park_dead_letters(&mut self) {
        self.replica.always_parks_dead_letters = true;
    }

    /// Restarts the time after which an unused queue goes: for a declare, which is no use of a quorum queue.
    // rabbitmq: seen with 4.3 and 3.10
    pub fn touch(&mut self, now: Timestamp) {
        if !self.settings.quorum_consumers {
            self.last_used = now;
        }
    }

    /// Allows or forbids that anything is handed to consumers or expires: a replica that does not
    /// lead, or is not sure that it does, must not.
    pub fn set_delivery_enabled(&mut self, enabled: bool, now: Timestamp, fx: &mut Effects) {
        self.replica.delivery_enabled = enabled && self.replica.is_leader;
        self.send_dead_letters(fx);
        self.release_due(now, fx);
        self.expire(now, fx);
        self.assign(now, fx);
    }

    /// How much the queue holds. What readers of a stream have not acknowledged is in it all the same.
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

    /// A quorum queue counts a cancelled consumer until it has settled everything, and what `basic.get` has and has not
    /// settled as a consumer each; where it serves one at a time, those that wait are not counted.
    // rabbitmq: seen with 4.3 and 3.10
    fn consumer_count(&self) -> u32 {
        let consumers = self.consumers.as_ref();
        if !self.settings.quorum_consumers {
            return consumers.map_or(0, |consumers| consumers.len());
        }
        if self.settings.single_active_consumer {
            return consumers.map_or(0, |consumers| {
                consumers.all().count() as u32 - consumers.len().saturating_sub(1)
            });
        }
        consumers.map_or(0, |consumers| consumers.all().count() as u32) + self.unsettled_gets
    }

    /// What happened in the queue.
    #[must_use]
    pub fn stats(&self) -> &QueueStats {
        &self.stats
    }

    /// What no consumer was done with.
    #[must_use]
    pub fn discarded(&self) -> Discarded {
        self.discarded.as_deref().copied().unwrap_or_default()
    }

    /// The consumers in the order they came.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerView<'_>> {
        let all = self.consumers.iter().flat_map(|consumers| consumers.iter());
        all.map(|(consumer, active)| consumer.view(active))
    }

    /// One of them.
    #[must_use]
    pub fn consumer(&self, id: ConsumerId) -> Option<ConsumerView<'_>> {
        let consumers = self.consumers.as_ref()?;
        let key = consumers.key(id)?;
        let consumer = consumers.get(key).filter(|consumer| !consumer.is_cancelled())?;
        Some(consumer.view(consumers.may_be_served(key)))
    }

    /// When the oldest ready message arrived, or a little earlier.
    #[must_use]
    pub fn oldest_ready(&self) -> Option<Timestamp> {
        let heads = self
            .levels
            .iter()
            .filter_map(|level| level.ready_head().and_then(|head| level.arrived_at(head.start)));
        heads.min()
    }

    /// Where the messages are. Looks at every block, and at every message of those that hold both kinds.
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

    /// Whether a message that came now would be handed to a consumer at once.
    #[must_use]
    pub fn has_ready_consumer(&self) -> bool {
        self.consumers.as_ref().is_some_and(|consumers| consumers.eligible().next().is_some())
    }

    /// Bytes of memory that the messages take, with the lists that hold them.
    #[must_use]
    pub fn memory(&self) -> usize {
        let seen = self.dedup.as_ref().map_or(0, |seen| seen.memory());
        self.levels.iter().map(Level::memory).sum::<usize>() + seen
    }

    /// All that the queue holds, ready or not, for a checkpoint: the ranges of each priority and
    /// the position that its next message gets.
    pub fn live_ranges(&self) -> impl Iterator<Item = (u8, Vec<SeqRange>, Seq)> {
        self.levels.iter().map(|level| {
            let mut ranges = Vec::new();
            for range in level.live_ranges().iter() {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
            (level.priority, ranges, Seq::new(level.priority, level.next()))
        })
    }

    /// How often each message came back, where it ever did; of a queue that counts deliveries.
    pub fn delivery_counts(&self) -> impl Iterator<Item = (Seq, ReturnCounts)> {
        self.levels.iter().flat_map(|level| {
            let marks = level.marks.iter().flat_map(|marks| marks.all_returns());
            marks.map(|(at, n)| (Seq::new(level.priority, at), n))
        })
    }

    fn level_index(&self, priority: u8) -> Option<usize> {
        self.levels.iter().position(|level| level.priority == priority)
    }

    /// The level of a priority, made if there was none.
    fn level_for(&mut self, priority: u8) -> &mut Level {
        let at = self.levels.partition_point(|level| level.priority > priority);
        if self.levels.get(at).is_none_or(|level| level.priority != priority) {
            // Most queues have one.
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

/// Positions of a level as ranges, as many as it takes for their lengths to fit.
fn push_seq_ranges(priority: u8, range: Range<u64>, ranges: &mut Vec<SeqRange>) {
    let mut at = range.start;
    while at < range.end {
        let n = u32::try_from(range.end - at).unwrap_or(u32::MAX);
        ranges.push(SeqRange { first: Seq::new(priority, at), n });
        at += u64::from(n);
    }
}

/// The range of a level as one [`SeqRange`]; only for what is known to be shorter than 2^32.
fn seq_range(priority: u8, range: &Range<u64>) -> SeqRange {
    SeqRange { first: Seq::new(priority, range.start), n: (range.end - range.start) as u32 }
}
