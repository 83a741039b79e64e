//! An operator's change of the queue's type or arguments in place.

use super::Queue;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::work::limits::{Backlog, n_to_free};
use crate::queue::effects::Effects;
use crate::queue::features::last_use::LastUse;
use crate::queue::stats::Amount;
use crate::queue::storage::ops::Persistence;
use crate::settings::{DeadLetterStrategy, EffectiveSettings, Overflow, QueueKind, QueueSettings};
use crate::time::Timestamp;
use crate::view::MessageStats;
use leveret_model::behaviour::Behaviour;
use leveret_model::queue_meta::history::BacklogRules;
use leveret_model::view::changes::{
    ChangeImpact, ConflictKind, ConsumerConflict, drops_sooner, shortens_ttl,
};
use std::ops::Range;

/// An `x-expires` below this leaves nobody the time to use the queue, and was probably meant as
/// seconds.
const EXPIRES_AT_ONCE_BELOW_MS: u64 = 1000;

#[doc(hidden)]
impl Queue {
    /// Like [`Self::configure`], for a queue that has been changed in place, now or earlier.
    pub fn follow_change(
        &mut self,
        settings: EffectiveSettings,
        rules: BacklogRules,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.carryover.rules() != Some(rules) {
            self.carryover.follow(rules);
            // The time for which it was unused must not count against a new `x-expires`.
            self.last_used = LastUse::at(now);
        }
        self.configure(settings, now, fx);
    }

    /// Sets which of the later messages are persisted. [`Persistence::All`] also covers the present
    /// ones: returns `true` if those need a checkpoint of all ops to become durable.
    pub fn set_persistence(&mut self, persistence: Persistence) -> bool {
        self.log.set_persistence(persistence);
        if persistence != Persistence::All {
            return false;
        }
        self.log.make_persistent(&mut self.messages);
        self.log.take_unsaved()
    }

    /// Returns the delivery counters, divided by the type that the queue had at the time.
    #[must_use]
    pub fn deliveries_by_kind(&self) -> [(QueueKind, MessageStats); 2] {
        let [present, other] = self.carryover.deliveries(&self.stats);
        let kind = self.settings.kind();
        let other_kind =
            if kind == QueueKind::Classic { QueueKind::Quorum } else { QueueKind::Classic };
        [(kind, present), (other_kind, other)]
    }

    /// Returns the consequences of these settings for the messages and consumers. `ttl` is their
    /// message TTL if the stored messages would get it.
    #[must_use]
    pub fn impact_of(&self, new: &QueueSettings, ttl: Option<u64>, now: Timestamp) -> ChangeImpact {
        let backlog = Backlog { settings: new, is_rejecting: false, ..self.backlog() };
        let ttl = ttl.filter(|_| self.can_retime());
        let conflict = |spec: &ConsumerSpec| {
            let kind = self.conflict_of(spec, new)?;
            let (tag, user) = (spec.tag.clone(), spec.user.clone());
            Some(ConsumerConflict { tag, user, channel: spec.channel, kind })
        };
        let n_excess = self.n_excess_under(&backlog, Amount::default(), now);
        let n_excess_later = self.n_excess_under(&backlog, self.messages.unacked(), now);
        let n_expiring_later = ttl.map_or(0, |ttl| self.n_unacked_beyond(new, ttl, now));
        ChangeImpact {
            n_messages: self.n_messages(),
            n_expiring: ttl.map_or(0, |ttl| self.n_expiring_under(new, ttl, now)),
            n_removed_if_requeued: n_expiring_later.max(n_excess_later.saturating_sub(n_excess)),
            n_excess,
            n_abandoned: self.n_abandoned_under(new),
            rejects_publishes: new.overflow != Overflow::DropHead && backlog.is_full(),
            n_stranded_letters: if new.dead_letter.is_none() { self.parked.dead().n } else { 0 },
            consumers: self.consumers().filter_map(|view| conflict(view.spec)).collect(),
        }
    }
}

impl Queue {
    /// Brings the consumers and the stored messages in line with the settings that have replaced
    /// `before`.
    pub(super) fn adapt_to_settings(
        &mut self,
        before: &QueueSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.retime(None, 0..u64::MAX);
        let is_quorum = self.settings.quorum_consumers;
        if is_quorum != before.quorum_consumers {
            self.carryover.note_type_change(&self.stats);
            self.requeue_order.clear();
            self.is_rejecting = false;
        } else if self.settings.single_active_consumer == before.single_active_consumer {
            return;
        }
        self.unassign_all();
        let single_active = self.settings.single_active_consumer && !self.requires_session();
        if let Some(consumers) = &mut self.consumers {
            consumers.set_rules(single_active, is_quorum);
        }
        self.assign(now, fx);
    }

    /// Applies the rules of earlier changes to messages that came from the store or another leader.
    pub(super) fn review_backlog(&mut self) {
        self.carryover.review_levels(&self.messages);
        self.retime(None, 0..u64::MAX);
    }

    /// Gives the messages that predate a change of the TTL the present one, in one priority or all.
    pub(super) fn retime(&mut self, priority: Option<u8>, positions: Range<u64>) {
        let Some(until) = self.carryover.retimes_until().filter(|_| self.can_retime()) else {
            return;
        };
        for level in self.messages.iter_mut() {
            if priority.is_none_or(|priority| priority == level.priority) {
                level.retime(positions.clone(), self.settings.message_ttl, until);
            }
        }
    }

    /// Whether a message's TTL counts from its arrival.
    fn can_retime(&self) -> bool {
        !self.is_stream() && !self.behaviours.has(Behaviour::SchedulesMessages)
    }

    /// Returns the number of messages that would expire before a consumer could get them.
    fn n_expiring_under(&self, new: &QueueSettings, ttl: u64, now: Timestamp) -> u64 {
        let born_by = now.0.checked_sub(ttl).map(Timestamp);
        let mut n = 0;
        for level in self.messages.iter() {
            n += born_by.map_or(0, |time| level.n_ready_since(time));
            if shortens_ttl(&self.settings, new) {
                n += level.n_delayed_beyond(ttl);
            }
        }
        n
    }

    /// Returns the number of unacknowledged messages that are older than a shortened TTL.
    fn n_unacked_beyond(&self, new: &QueueSettings, ttl: u64, now: Timestamp) -> u64 {
        match now.0.checked_sub(ttl) {
            Some(born_by) if shortens_ttl(&self.settings, new) => {
                self.messages.iter().map(|level| level.n_unacked_since(Timestamp(born_by))).sum()
            }
            _ => 0,
        }
    }

    /// Returns the number of messages that the limits of `backlog` would remove after a requeue.
    fn n_excess_under(&self, backlog: &Backlog<'_>, requeued: Amount, now: Timestamp) -> u64 {
        if let Some((stream, retention)) =
            self.stream.as_ref().zip(backlog.settings.stream.as_ref())
        {
            let (first, next) = self.offsets();
            return stream
                .segments
                .excess(retention, self.format, next, now)
                .map_or(0, |end| end.saturating_sub(first));
        }
        if backlog.settings.overflow != Overflow::DropHead {
            return 0;
        }
        let mut waiting = backlog.ready;
        if drops_sooner(&self.settings, backlog.settings) {
            waiting += requeued;
            waiting += self.parked.delayed();
            waiting.n -= self.parked.n_deferred();
        }
        let ceiling = Backlog { ready: waiting, ..*backlog }.ceiling();
        let Some(ceiling) = ceiling else { return 0 };
        let excess_bytes = waiting.bytes.saturating_sub(ceiling.bytes);
        // Those that are not ready count with their average size.
        let delayed = waiting - backlog.ready;
        let average = (delayed.bytes / delayed.n.max(1)).max(1);
        let n_delayed = excess_bytes.saturating_sub(backlog.ready.bytes).div_ceil(average);
        let n_for_bytes = n_to_free(&self.messages, excess_bytes) + n_delayed.min(delayed.n);
        waiting.n.saturating_sub(ceiling.n).max(n_for_bytes)
    }

    /// Returns the number of messages that these settings would drop without dead-lettering.
    fn n_abandoned_under(&self, new: &QueueSettings) -> u64 {
        let expires_at_once = new.expires.is_some_and(|ms| ms < EXPIRES_AT_ONCE_BELOW_MS);
        if expires_at_once && new.expires != self.settings.expires && self.consumers.is_none() {
            return self.n_messages();
        }
        let keeps =
            |own: &QueueSettings| own.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce;
        if keeps(&self.settings) && !keeps(new) { self.parked.dead().n } else { 0 }
    }

    fn conflict_of(&self, spec: &ConsumerSpec, new: &QueueSettings) -> Option<ConflictKind> {
        if new.kind() == QueueKind::Classic {
            let has_others = self.consumers.as_ref().is_some_and(|all| all.len() > 1);
            let is_refused = spec.exclusive && (has_others || new.single_active_consumer);
            return is_refused.then_some(ConflictKind::ExclusiveRefused);
        }
        if self.settings.kind() != QueueKind::Classic {
            return None;
        }
        if spec.channel_credit.as_ref().is_some_and(|credit| credit.limit() > 0) {
            return Some(ConflictKind::GlobalQos);
        }
        spec.exclusive.then_some(ConflictKind::ExclusiveIgnored)
    }
}
