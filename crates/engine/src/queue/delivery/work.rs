//! [`WorkDelivery`]: the delivery of a classic or quorum queue, whose consumers compete for the
//! messages and remove them.
//!
//! This file has its settings and timers. A method without a comment is documented on its namesake
//! in [`Queue`].

mod annotations;
mod assign;
mod backlog;
pub(crate) mod claims;
mod consume;
mod failover;
pub(in crate::queue) mod groups;
mod hold;
pub(in crate::queue) mod limits;
mod lookup;
mod lookups;
mod numbered;
mod publish;
mod remove;
mod requeued;
mod returns;
mod sessions;
mod settle;

use crate::limits::DELAYED_RETRY_STEP_MESSAGES;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::delivery::consumers::Consumers;
use crate::queue::delivery::failover::ConsumerWait;
use crate::queue::delivery::resting;
use crate::queue::effects::{DeleteCause, Effects};
use crate::queue::features::expiry;
use crate::queue::features::last_use::LastUse;
use crate::queue::features::throttle::{LetterFlow, grant_of};
use crate::queue::log::Log;
use crate::queue::storage::loads;
use crate::queue::storage::ops::{DropReason, OpIndex};
use crate::queue::storage::paging::{HeadNeed, Needs};
use crate::settings::{EffectiveSettings, QueueSettings};
use crate::time::Timestamp;
use backlog::Backlog;
use groups::Groups;
use limits::ConsumerProgress;
use lookups::Lookups;

/// The consumers of a work queue, and the rules by which its messages reach them or leave.
#[derive(Debug)]
pub(in crate::queue) struct WorkDelivery {
    /// `None` while the queue has no consumers.
    pub(super) consumers: Option<Box<Consumers>>,
    pub(super) backlog: Backlog,
    lookups: Lookups,
    progress: ConsumerProgress,
    /// Quorum queues only: the number of unsettled messages fetched with `basic.get`.
    unsettled_gets: u32,
    /// Quorum queues only: whether publishes are still rejected after the length limit was
    /// exceeded.
    is_rejecting: bool,
    /// Whether messages beyond the length limit wait for the next step of dead-lettering.
    has_excess: bool,
    /// Whether the last known consumer of an auto-delete queue has left, and the deletion is held
    /// back.
    consumer_left: bool,
}

/// Settings.
impl WorkDelivery {
    pub(super) fn new(settings: &EffectiveSettings, now: Timestamp) -> Self {
        let groups = if settings.requires_session {
            Groups::of_sessions()
        } else {
            Groups::new(settings.message_group_header.clone())
        };
        Self {
            consumers: None,
            backlog: Backlog::new(groups),
            lookups: Lookups::new(settings),
            progress: ConsumerProgress::new(now),
            unsettled_gets: 0,
            is_rejecting: false,
            has_excess: false,
            consumer_left: false,
        }
    }

    /// Creates the rules for a stream, which neither assign messages nor run their TTLs.
    pub(super) fn for_stream(now: Timestamp) -> Self {
        let mut work = Self::new(&QueueSettings::default().into(), now);
        work.backlog.is_of_stream = true;
        work
    }

    /// Applies the settings that are not stored.
    pub(in crate::queue) fn configure(
        &mut self,
        log: &mut Log,
        settings: &EffectiveSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.lookups.configure(settings);
        if settings.requires_session && !self.requires_session() {
            assert!(self.consumers.is_none(), "a queue has sessions from its declaration on");
            self.backlog.groups = Groups::of_sessions();
        }
        let header = settings.message_group_header.as_ref();
        if self.backlog.groups.header() == header || self.requires_session() {
            return;
        }
        // Messages that were assigned together may belong to one group now.
        self.unassign_all(log);
        self.backlog.groups = Groups::new(header.cloned());
        self.backlog.requeue_order.clear();
        self.assign(log, now, fx);
    }

    /// Follows the stored settings that have replaced `before`, and enforces their limits.
    pub(in crate::queue) fn follow_settings(
        &mut self,
        log: &mut Log,
        before: &QueueSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.adapt_to_settings(log, before, now, fx);
        if log.replica.is_leader() {
            log.send_dead_letters(fx);
            self.enforce_limits(log, now, fx);
        }
    }

    /// Brings the consumers and the stored messages in line with the settings that have replaced
    /// `before`.
    fn adapt_to_settings(
        &mut self,
        log: &mut Log,
        before: &QueueSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        log.retime(None, 0..u64::MAX);
        let is_quorum = log.settings.quorum_consumers;
        if is_quorum != before.quorum_consumers {
            log.carryover.note_type_change(&log.stats);
            self.backlog.requeue_order.clear();
            self.is_rejecting = false;
        } else if log.settings.single_active_consumer == before.single_active_consumer {
            return;
        }
        self.unassign_all(log);
        let single_active = log.settings.single_active_consumer && !self.requires_session();
        if let Some(consumers) = &mut self.consumers {
            consumers.set_rules(single_active, is_quorum);
        }
        self.assign(log, now, fx);
    }
}

/// Timers.
impl WorkDelivery {
    pub(in crate::queue) fn tick(
        &mut self,
        log: &mut Log,
        last_used: LastUse,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.release_due(log, now, fx);
        self.prune_lookups(log);
        self.review_rests(log, now, fx);
        if self.has_excess {
            self.drop_excess(log, fx);
        }
        self.backlog.expire(log, now, fx);
        if self.backlog.head_waits {
            self.resume_head(log, now, fx);
        }
        if self.backlog.groups.take_changed() {
            self.assign(log, now, fx);
        }
        self.delete_if_abandoned(log, fx);
        if self.unused_until(log, last_used).is_some_and(|until| now >= until) {
            fx.delete = Some(DeleteCause::Expired);
        }
    }

    #[inline]
    pub(in crate::queue) fn next_deadline(
        &self,
        log: &Log,
        last_used: LastUse,
    ) -> Option<Timestamp> {
        // Any time in the past makes the next step due.
        let past = last_used.time();
        let is_blocked = log.wants_letter_grant();
        if self.has_excess
            || self.may_serve_freed_group(log)
            || self.is_auto_delete_due(log)
            || self.backlog.head_waits && !is_blocked
            || may_forward(log)
        {
            return Some(past);
        }
        let may_expire = log.replica.is_serving() && !is_blocked;
        let head =
            if may_expire { expiry::head_expiry(&log.messages, &log.settings) } else { None };
        let parked = if log.replica.is_delivery_enabled() {
            log.parked.next_deadline(&log.settings, past)
        } else {
            None
        };
        let rest = self.consumers.as_deref().and_then(resting::next_end);
        [head, self.unused_until(log, last_used), parked, rest].into_iter().flatten().min()
    }

    fn may_serve_freed_group(&self, log: &Log) -> bool {
        self.backlog.groups.have_changed()
            && log.messages.ready().n > 0
            && (self.has_ready_consumer(log) || self.requires_session())
    }

    /// Handles due timers: delayed retries become ready at their original positions, due messages
    /// are handed out, and refused dead letters are sent again.
    fn release_due(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        if !log.replica.is_delivery_enabled() {
            return;
        }
        log.parked.tick(now);
        log.send_dead_letters(fx);
        let mut n_released = 0;
        while log.settings.delays_for.is_none()
            && n_released < DELAYED_RETRY_STEP_MESSAGES
            && self.backlog.release_next(log, now)
        {
            n_released += 1;
        }
        if n_released > 0 {
            self.enforce_limits(log, now, fx);
            self.assign(log, now, fx);
        }
    }

    pub(in crate::queue) fn grant_letters(
        &mut self,
        log: &mut Log,
        bytes: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let grant = grant_of(bytes);
        if log.letter_flow.is_throttled() {
            log.letter_flow = LetterFlow::Throttled;
            log.parked.set_grant(grant);
        }
        log.send_dead_letters(fx);
        self.enforce_limits(log, now, fx);
        if self.backlog.head_waits {
            self.resume_head(log, now, fx);
        }
        if log.wants_letter_grant() && log.parked.is_unused(grant) {
            log.letter_flow = LetterFlow::Denied;
            self.resume_head(log, now, fx);
        }
        self.delete_if_abandoned(log, fx);
    }
}

/// The deletion of an unused queue.
impl WorkDelivery {
    pub(in crate::queue) fn note_consumer_left(&mut self, log: &mut Log, fx: &mut Effects) {
        // The consumers of a paused queue may be stopped, and its messages wait for the next ones.
        self.consumer_left = log.settings.auto_delete && !log.replica.is_paused();
        self.delete_if_abandoned(log, fx);
    }

    pub(in crate::queue) fn cancel_auto_delete(&mut self) {
        self.consumer_left = false;
    }

    /// Requests the deletion of an auto-delete queue whose last consumer has left.
    pub(in crate::queue) fn delete_if_abandoned(&mut self, log: &mut Log, fx: &mut Effects) {
        if !self.is_auto_delete_due(log) {
            return;
        }
        self.consumer_left = false;
        if self.consumers.as_ref().is_none_or(|consumers| consumers.len() == 0) {
            fx.delete = Some(DeleteCause::Unused);
        }
    }

    /// Whether a last consumer has left, and nothing holds back [`Self::delete_if_abandoned`].
    fn is_auto_delete_due(&self, log: &Log) -> bool {
        self.consumer_left
            && log.replica.consumer_wait() == ConsumerWait::None
            && !self.owes_dead_letters(log)
    }

    /// Returns the time at which the queue expires if it stays unused.
    // rabbitmq: ttl, queue ttl
    pub(in crate::queue) fn unused_until(
        &self,
        log: &Log,
        last_used: LastUse,
    ) -> Option<Timestamp> {
        let expires = log.settings.expires?;
        let until = last_used.time().plus(expires);
        if log.replica.is_paused()
            || !log.replica.knows_consumers()
            || self.consumer_count(self.consumers.as_deref(), log) > 0
            || self.owes_dead_letters(log)
        {
            return None;
        }
        // A message that is dead-lettered by its TTL no later than that goes first.
        let is_outlived = log.dead_letters(DropReason::Expired)
            && expiry::head_expiry(&log.messages, &log.settings).is_some_and(|at| at <= until);
        (!is_outlived).then_some(until)
    }

    /// Whether messages are being dead-lettered. The queue then neither expires nor is
    /// auto-deleted, because they could be lost with it.
    pub(in crate::queue) fn owes_dead_letters(&self, log: &Log) -> bool {
        let is_between_steps = || {
            self.has_excess
                || log.wants_letter_grant()
                || log.messages.iter().any(loads::is_head_loading)
        };
        log.parked.dead().n > 0 || log.settings.dead_letter.is_some() && is_between_steps()
    }
}

/// The progress of the log.
impl WorkDelivery {
    /// Forgets the ops of the previous log.
    pub(in crate::queue) fn restart(&mut self) {
        self.backlog.groups.restart();
    }

    #[inline]
    pub(in crate::queue) fn awaits_durability(&self, log: &Log) -> bool {
        self.backlog.has_groups() || self.lookups.awaits_durability(&log.ops)
    }

    /// Serves the messages that have become visible.
    #[inline]
    pub(in crate::queue) fn serve_visible(
        &mut self,
        log: &mut Log,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) {
        self.assign(log, expired_by, fx);
        // Messages that were expected to go to a consumer but did not now count against the limits.
        self.drop_excess(log, fx);
        log.send_dead_letters(fx);
    }

    #[inline]
    pub(in crate::queue) fn mark_durable(
        &mut self,
        log: &mut Log,
        upto: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.backlog.groups.mark_durable(upto) {
            self.assign(log, now, fx);
        }
    }

    /// Starts on the messages of a recovered log.
    pub(in crate::queue) fn recover(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.inherit_session_states(now);
        log.send_dead_letters(fx);
        self.enforce_limits(log, now, fx);
        self.assign(log, now, fx);
    }

    /// Continues the work that stops at a paged-out block.
    pub(in crate::queue) fn resume_after_load(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.park_undelayed(log, now, fx);
        self.backlog.discard_waiting(log, fx);
        log.send_dead_letters(fx);
        self.enforce_limits(log, now, fx);
        self.assign(log, now, fx);
    }

    /// Returns what paging should keep. A quorum queue has a head in each priority, because
    /// messages expire there. Message groups add the end of their look-ahead.
    pub(super) fn needs(&self, log: &Log) -> Needs {
        let n_heads = if log.settings.quorum_consumers { log.messages.len() } else { 1 };
        let levels = log.messages.iter().enumerate();
        let heads = levels.filter_map(|(at, level)| Some((at, level.ready_head()?.start)));
        let consumers = self.consumers.as_deref();
        // A large block at another head could keep the awaited one from getting its memory.
        let is_loading = self.backlog.is_loading(log);
        let is_short = log.disk.is_short_of_memory();
        let head_need = match consumers {
            Some(_) if !is_short && is_loading => HeadNeed::Later,
            Some(all) if !is_short => all.head_need(),
            Some(all) if all.any_eligible() && !is_loading => HeadNeed::Now,
            _ => HeadNeed::None,
        };
        Needs {
            heads: heads
                .take(n_heads)
                .chain(self.backlog.groups.scan_position(&log.messages))
                .collect(),
            head_need,
            assigned: consumers.map(Consumers::assigned_ranges).unwrap_or_default(),
            evicts_oldest_first: false,
        }
    }
}

/// Whether the queue forwards its messages, and has one to forward now.
fn may_forward(log: &Log) -> bool {
    log.forwards() && log.replica.is_serving() && expiry::head_level(&log.messages).is_some()
}
