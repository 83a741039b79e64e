//! [`Queue`], which holds the parts and passes work between them.
//!
//! This file has its construction, settings, timers and deletion. Each submodule has the methods of
//! one job. The fields are private to these files, so a part sees only the parts that it is given.

mod change;
mod consume;
mod credit;
mod discard;
mod failover;
mod inspect;
mod letters;
mod log;
mod lookup;
mod operator;
mod publish;
mod readers;
pub(super) mod repair;
mod sessions;
mod settle;
mod shortage;
mod storage;
mod streams;

use crate::drops::DropDetail;
use crate::exchange::deduplication::KeySource;
use crate::format::QueueFormat;
use crate::ids::{QueueId, SeqRange};
use crate::queue::backpressure::Progress;
use crate::queue::delivery::consumers::Consumers;
use crate::queue::delivery::failover::ConsumerWait;
use crate::queue::delivery::resting;
use crate::queue::delivery::work::claims::Claims;
use crate::queue::delivery::work::groups::Groups;
use crate::queue::delivery::work::groups::sessions::Sessions;
use crate::queue::delivery::work::limits::Backlog;
use crate::queue::delivery::work::lookups::Lookups;
use crate::queue::delivery::work::requeued::RequeueOrder;
use crate::queue::discards::Discards;
use crate::queue::effects::{DeleteCause, Effects};
use crate::queue::features::carryover::Carryover;
use crate::queue::features::deduplication::DeduplicationWindow;
use crate::queue::features::last_use::LastUse;
use crate::queue::features::parked::Parked;
use crate::queue::features::seen::Seen;
use crate::queue::features::stream::Stream;
use crate::queue::features::throttle::LetterFlow;
use crate::queue::features::{expiry, steps};
use crate::queue::identity::Identity;
use crate::queue::latency::LatencySampler;
use crate::queue::replica::Replica;
use crate::queue::stats::QueueStats;
use crate::queue::storage::disk::Disk;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::messages::transition::{Moved, Observers, Transition};
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::{DropReason, LogMode};
use crate::settings::{EffectiveSettings, Overflow, QueueSettings};
use crate::time::Timestamp;
use leveret_model::behaviour::{Behaviour, Behaviours};
use std::sync::Arc;

pub use publish::Attempt;

/// A classic queue, quorum queue or stream.
#[derive(Debug)]
pub struct Queue {
    identity: Identity,
    /// The stored settings. The parts keep the rest of [`EffectiveSettings`], so that a queue
    /// without those features has no memory for them.
    settings: Arc<QueueSettings>,
    replica: Replica,
    messages: Messages,
    log: OpLog,
    disk: Disk,
    /// `None` while the queue has no consumers.
    consumers: Option<Box<Consumers>>,
    claims: Claims,
    requeue_order: RequeueOrder,
    parked: Parked,
    lookups: Lookups,
    groups: Groups,
    carryover: Carryover,
    seen: Seen,
    /// `None` unless the queue is a stream.
    stream: Option<Box<Stream>>,
    stats: QueueStats,
    discards: Discards,
    latency: LatencySampler,
    progress: Progress,
    /// How many dropped messages are collected for [`Queue::take_dropped`].
    drop_detail: DropDetail,
    /// Whether a disk alarm holds back letters.
    letter_flow: LetterFlow,
    /// Quorum queues only: the number of unsettled messages fetched with `basic.get`.
    unsettled_gets: u32,
    /// Quorum queues only: whether publishes are still rejected after the length limit was
    /// exceeded.
    is_rejecting: bool,
    /// Whether messages beyond the length limit wait for the next step of dead-lettering.
    has_excess: bool,
    behaviours: Behaviours,
    /// Whether delivery waits until expired messages at the head are dead-lettered.
    head_waits: bool,
    /// The last use of the queue, as defined by `x-expires`.
    last_used: LastUse,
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

impl Queue {
    /// Creates an empty queue that is its own leader, has delivery enabled and emits no ops.
    #[doc(hidden)]
    #[must_use]
    pub fn create(
        id: QueueId,
        vhost: Arc<str>,
        name: Arc<str>,
        settings: impl Into<EffectiveSettings>,
        now: Timestamp,
    ) -> Self {
        let settings: EffectiveSettings = settings.into();
        let stream = settings.stream.as_ref().map(|_| Box::default());
        let dedup = settings
            .deduplication
            .as_ref()
            .map(|window| Box::new(DeduplicationWindow::new(**window, key_source(&settings))));
        let groups = match settings.requires_session {
            true => Groups::of_sessions(),
            false => {
                Groups::new(settings.message_group_header.clone().filter(|_| stream.is_none()))
            }
        };
        Self {
            identity: Identity { id, vhost, name },
            lookups: Lookups::new(&settings),
            settings: settings.stored,
            replica: Replica::STANDALONE,
            messages: Messages::default(),
            log: OpLog::default(),
            disk: Disk::default(),
            consumers: None,
            claims: Claims::default(),
            requeue_order: RequeueOrder::default(),
            parked: Parked::default(),
            groups,
            carryover: Carryover::default(),
            seen: Seen::new(dedup),
            stream,
            stats: QueueStats::default(),
            discards: Discards::default(),
            latency: LatencySampler::default(),
            progress: Progress::new(now),
            drop_detail: DropDetail::Counted,
            letter_flow: LetterFlow::Free,
            unsettled_gets: 0,
            is_rejecting: false,
            has_excess: false,
            behaviours: settings.behaviours,
            head_waits: false,
            last_used: LastUse::at(now),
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
        self.identity.id
    }

    /// Returns the name of the queue's vhost.
    #[must_use]
    pub fn vhost(&self) -> &Arc<str> {
        &self.identity.vhost
    }

    /// Returns the queue's name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.identity.name
    }

    /// Returns the effective settings.
    #[must_use]
    pub fn settings(&self) -> &QueueSettings {
        &self.settings
    }

    /// Whether the queue is a stream.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Replaces the settings. Length limits and message groups apply at once, also to the messages
    /// that the queue already holds. A message TTL applies only to later publishes, unless the
    /// queue [follows a change](Self::follow_change) of it.
    #[doc(hidden)]
    pub fn configure(&mut self, settings: EffectiveSettings, now: Timestamp, fx: &mut Effects) {
        self.configure_parts(&settings, now, fx);
        self.replace_stored_settings(settings.stored, now, fx);
    }

    /// Passes their settings to deduplication and the groups.
    pub(crate) fn configure_parts(
        &mut self,
        settings: &EffectiveSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.lookups.configure(settings);
        if let Some(seen) = self.seen.window_mut() {
            seen.set_key_source(key_source(settings));
            seen.set_ttl(settings.deduplication.as_ref().and_then(|window| window.ttl));
        }
        self.behaviours = settings.behaviours;
        if settings.requires_session && !self.requires_session() {
            assert!(self.consumers.is_none(), "a queue has sessions from its declaration on");
            self.groups = Groups::of_sessions();
        }
        let header = settings.message_group_header.as_ref().filter(|_| !self.is_stream());
        if self.groups.header() == header || self.requires_session() {
            return;
        }
        // Messages that were assigned together may belong to one group now.
        self.unassign_all();
        self.groups = Groups::new(header.cloned());
        self.requeue_order.clear();
        self.assign(now, fx);
    }

    /// Replaces the stored settings, and enforces their limits.
    pub(crate) fn replace_stored_settings(
        &mut self,
        settings: Arc<QueueSettings>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let before = std::mem::replace(&mut self.settings, settings);
        self.adapt_to_settings(&before, now, fx);
        if !self.replica.is_leader() {
            return;
        }
        self.send_dead_letters(fx);
        self.truncate(now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    /// Runs the timers that are due: stream retention and handovers, parked messages, resting
    /// consumers, the next step of a length limit, message TTL, freed message groups, a held-back
    /// auto-delete and `x-expires`.
    pub fn tick(&mut self, now: Timestamp, fx: &mut Effects) {
        if !self.replica.is_leader() {
            return;
        }
        self.truncate(now, fx);
        self.tick_groups(now, fx);
        self.release_due(now, fx);
        self.prune_lookups();
        self.review_rests(now, fx);
        if self.has_excess {
            self.drop_excess(fx);
        }
        self.expire(now, fx);
        if self.head_waits {
            self.resume_head(now, fx);
        }
        if self.groups.take_changed() {
            self.assign(now, fx);
        }
        self.delete_if_abandoned(fx);
        if self.unused_until().is_some_and(|until| now >= until) {
            fx.delete = Some(DeleteCause::Expired);
        }
    }

    /// Returns the next time at which [`Self::tick`] has work, given the current state.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if !self.replica.is_leader() {
            return None;
        }
        if self.is_stream() {
            return self.stream_deadline();
        }
        let is_blocked = self.wants_letter_grant();
        if self.has_excess
            || self.groups.have_changed()
                && self.messages.ready().n > 0
                && (self.has_ready_consumer() || self.requires_session())
            || self.is_auto_delete_due()
            || self.head_waits && !is_blocked
            || self.behaviours.has(Behaviour::Forwards)
                && self.replica.is_serving()
                && expiry::head_level(&self.messages).is_some()
        {
            // Any time in the past makes the next step due.
            return Some(self.last_used.time());
        }
        let may_expire = self.replica.is_serving() && !is_blocked;
        let head =
            if may_expire { expiry::head_expiry(&self.messages, &self.settings) } else { None };
        let parked = self.parked.next_deadline(&self.settings, self.last_used.time());
        let parked = parked.filter(|_| self.replica.is_delivery_enabled());
        let rest = self.consumers.as_deref().and_then(resting::next_end);
        [head, self.unused_until(), parked, rest].into_iter().flatten().min()
    }

    /// Restarts the `x-expires` timer after a passive declare, which does not count as use of a
    /// quorum queue.
    // rabbitmq: seen with 4.3 and 3.10
    pub fn touch(&mut self, now: Timestamp) {
        if !self.settings.quorum_consumers {
            self.last_used = LastUse::at(now);
        }
    }

    /// Restarts the `x-expires` timer after an active declare. Clients rely on this to keep a delay
    /// queue alive until its last message has expired.
    ///
    /// Also cancels an auto-delete that is held back. Had the queue been deleted at once, the
    /// declare would have created a new one, which waits for its first consumer.
    pub fn renew(&mut self, now: Timestamp) {
        // A declare that has waited has the time of its arrival.
        self.last_used = LastUse::at(self.last_used.time().max(now));
        self.consumer_left &= self.replica.consumer_wait() != ConsumerWait::None;
    }

    /// Postpones an overdue expiry. The node may have been paused or without a lease, so that
    /// requests which renew the queue are waiting. Call it before [`Self::tick`].
    #[doc(hidden)]
    pub fn postpone_overdue_expiry(&mut self, now: Timestamp) {
        if let Some(expires) = self.settings.expires
            && self.unused_until().is_some()
        {
            self.last_used.postpone_if_overdue(expires, now);
        }
    }

    /// Records that a consumer was cancelled on a node that could not notify the leader.
    pub fn note_consumer_left(&mut self, fx: &mut Effects) {
        // The consumers of a paused queue may be stopped, and its messages wait for the next ones.
        self.consumer_left = self.settings.auto_delete && !self.replica.is_paused();
        self.delete_if_abandoned(fx);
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
            self.groups.sessions_mut().into_iter().for_each(Sessions::detach_all);
        }
        self.stream.iter_mut().for_each(|stream| stream.groups = Default::default());
        self.log.set_mode(LogMode::Memory, fx);
        self.disk.clear_waiting();
        self.replica.set_delivery_enabled(false);
        self.closed = true;
        self.messages.ready().n
    }

    /// Requests the deletion of an auto-delete queue whose last consumer has left.
    fn delete_if_abandoned(&mut self, fx: &mut Effects) {
        if !self.is_auto_delete_due() {
            return;
        }
        self.consumer_left = false;
        if self.consumers.as_ref().is_none_or(|consumers| consumers.len() == 0) {
            fx.delete = Some(DeleteCause::Unused);
        }
    }

    /// Whether a last consumer has left, and nothing holds back [`Self::delete_if_abandoned`].
    fn is_auto_delete_due(&self) -> bool {
        self.consumer_left
            && self.replica.consumer_wait() == ConsumerWait::None
            && !self.owes_dead_letters()
    }

    /// Returns the time at which the queue expires if it stays unused.
    // rabbitmq: ttl, queue ttl
    fn unused_until(&self) -> Option<Timestamp> {
        let expires = self.settings.expires.filter(|_| !self.replica.is_paused())?;
        let until = self.last_used.time().plus(expires);
        if !self.replica.knows_consumers()
            || self.counts().consumers > 0
            || self.owes_dead_letters()
        {
            return None;
        }
        // A message that is dead-lettered by its TTL no later than that goes first.
        let is_outlived = self.dead_letters(DropReason::Expired)
            && expiry::head_expiry(&self.messages, &self.settings).is_some_and(|at| at <= until);
        (!is_outlived).then_some(until)
    }

    /// Whether messages are being dead-lettered. The queue then neither expires nor is
    /// auto-deleted, because they could be lost with it.
    fn owes_dead_letters(&self) -> bool {
        let is_between_steps = || {
            self.has_excess
                || self.wants_letter_grant()
                || self.messages.iter().any(steps::is_head_loading)
        };
        self.parked.dead().n > 0 || self.settings.dead_letter.is_some() && is_between_steps()
    }

    /// Changes the state of messages, and notifies the parts that follow it.
    #[inline(always)]
    fn transition(&mut self, range: SeqRange, to: Transition) -> Moved {
        let (messages, observers) = self.observed_messages();
        messages.transition(range, to, observers)
    }

    #[inline(always)]
    fn observed_messages(&mut self) -> (&mut Messages, Observers<'_>) {
        let keeps_order = self.behaviours.has(Behaviour::KeepsOrder);
        let Self { messages, groups, parked, seen, requeue_order, latency, log, settings, .. } =
            self;
        let dedup = seen.window_mut();
        let observers =
            Observers { groups, parked, dedup, requeue_order, keeps_order, latency, log, settings };
        (messages, observers)
    }

    #[inline]
    fn backlog(&self) -> Backlog<'_> {
        // Hidden messages may turn out to wait for their groups, and only a drop corrects that.
        let may_claim = !self.has_groups() || self.settings.overflow == Overflow::DropHead;
        let is_served = may_claim && self.replica.may_deliver();
        Backlog {
            settings: &self.settings,
            ready: self.messages.ready(),
            parked: &self.parked,
            takers: self.consumers.as_deref().filter(|_| is_served),
            log: &self.log,
            is_rejecting: self.is_rejecting,
        }
    }
}

fn key_source(settings: &EffectiveSettings) -> KeySource {
    KeySource::new(settings.deduplicates_message_id)
}
