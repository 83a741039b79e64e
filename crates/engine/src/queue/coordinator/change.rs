//! An operator's change of the queue's type or arguments in place.

use super::Queue;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::work::limits::{LengthLimits, n_to_free};
use crate::queue::effects::Effects;
use crate::queue::log::Log;
use crate::queue::stats::Amount;
use crate::settings::{DeadLetterStrategy, EffectiveSettings, Overflow, QueueKind, QueueSettings};
use crate::time::Timestamp;
use leveret_model::queue_meta::history::BacklogRules;
use leveret_model::view::changes::{
    ChangeImpact, ConflictKind, ConsumerConflict, drops_sooner, shortens_ttl,
};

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
        let is_new = self.log.carryover.rules() != Some(rules);
        if is_new {
            self.log.carryover.follow(rules);
        }
        self.configure(settings, now, fx);
        if is_new {
            // The time for which it was unused must not count against a new `x-expires`.
            self.restart_expiry(now);
        }
    }

    /// Returns the consequences of these settings for the messages and consumers. `ttl` is their
    /// message TTL if the stored messages would get it.
    #[must_use]
    pub fn impact_of(&self, new: &QueueSettings, ttl: Option<u64>, now: Timestamp) -> ChangeImpact {
        let limits = LengthLimits {
            settings: new,
            is_rejecting: false,
            ..self.delivery.length_limits(&self.log)
        };
        let ttl = if self.log.can_retime() { ttl } else { None };
        let conflict = |spec: &ConsumerSpec| {
            let kind = self.conflict_of(spec, new)?;
            let tag = spec.tag.clone();
            let user = spec.user.clone();
            Some(ConsumerConflict { tag, user, channel: spec.channel, kind })
        };
        let n_excess = n_excess_under(&self.log, &limits, Amount::default(), now);
        let n_excess_later = n_excess_under(&self.log, &limits, self.log.messages.unacked(), now);
        let n_expiring_later = ttl.map_or(0, |ttl| n_unacked_beyond(&self.log, new, ttl, now));
        ChangeImpact {
            n_messages: self.n_messages(),
            n_expiring: ttl.map_or(0, |ttl| n_expiring_under(&self.log, new, ttl, now)),
            n_removed_if_requeued: n_expiring_later.max(n_excess_later.saturating_sub(n_excess)),
            n_excess,
            n_abandoned: self.n_abandoned_under(new),
            rejects_publishes: new.overflow != Overflow::DropHead && limits.is_full(),
            n_stranded_letters: if new.dead_letter.is_none() {
                self.log.parked.dead().n
            } else {
                0
            },
            consumers: self.consumers().filter_map(|view| conflict(view.spec)).collect(),
        }
    }

    /// Returns the number of messages that these settings would drop without dead-lettering.
    fn n_abandoned_under(&self, new: &QueueSettings) -> u64 {
        let expires_at_once = new.expires.is_some_and(|ms| ms < EXPIRES_AT_ONCE_BELOW_MS);
        if expires_at_once
            && new.expires != self.log.settings.expires
            && self.delivery.consumers().is_none()
        {
            return self.n_messages();
        }
        let keeps =
            |own: &QueueSettings| own.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce;
        if keeps(&self.log.settings) && !keeps(new) { self.log.parked.dead().n } else { 0 }
    }

    fn conflict_of(&self, spec: &ConsumerSpec, new: &QueueSettings) -> Option<ConflictKind> {
        if new.kind() == QueueKind::Classic {
            let has_others = self.delivery.consumers().is_some_and(|all| all.len() > 1);
            let is_refused = spec.exclusive && (has_others || new.single_active_consumer);
            return is_refused.then_some(ConflictKind::ExclusiveRefused);
        }
        if self.log.settings.kind() != QueueKind::Classic {
            return None;
        }
        if spec.channel_credit.as_ref().is_some_and(|credit| credit.limit() > 0) {
            return Some(ConflictKind::GlobalQos);
        }
        spec.exclusive.then_some(ConflictKind::ExclusiveIgnored)
    }
}

/// Returns the number of messages that would expire before a consumer could get them.
fn n_expiring_under(log: &Log, new: &QueueSettings, ttl: u64, now: Timestamp) -> u64 {
    let born_by = now.0.checked_sub(ttl).map(Timestamp);
    let mut n = 0;
    for level in log.messages.iter() {
        n += born_by.map_or(0, |time| level.n_ready_since(time));
        if shortens_ttl(&log.settings, new) {
            n += level.n_delayed_beyond(ttl);
        }
    }
    n
}

/// Returns the number of unacknowledged messages that are older than a shortened TTL.
fn n_unacked_beyond(log: &Log, new: &QueueSettings, ttl: u64, now: Timestamp) -> u64 {
    match now.0.checked_sub(ttl) {
        Some(born_by) if shortens_ttl(&log.settings, new) => {
            log.messages.iter().map(|level| level.n_unacked_since(Timestamp(born_by))).sum()
        }
        _ => 0,
    }
}

/// Returns the number of messages that the limits of `backlog` would remove after a requeue.
fn n_excess_under(log: &Log, limits: &LengthLimits<'_>, requeued: Amount, now: Timestamp) -> u64 {
    if let Some((stream, retention)) = log.tables.stream().zip(limits.settings.stream.as_ref()) {
        let (first, next) = log.offsets();
        return stream
            .segments
            .excess(retention, log.format, next, now)
            .map_or(0, |end| end.saturating_sub(first));
    }
    if limits.settings.overflow != Overflow::DropHead {
        return 0;
    }
    let mut waiting = limits.ready;
    if drops_sooner(&log.settings, limits.settings) {
        waiting += requeued;
        waiting += log.parked.delayed();
        waiting.n -= log.parked.n_deferred();
    }
    let ceiling = LengthLimits { ready: waiting, ..*limits }.ceiling();
    let Some(ceiling) = ceiling else { return 0 };
    let excess_bytes = waiting.bytes.saturating_sub(ceiling.bytes);
    // Those that are not ready count with their average size.
    let delayed = waiting - limits.ready;
    let average = (delayed.bytes / delayed.n.max(1)).max(1);
    let n_delayed = excess_bytes.saturating_sub(limits.ready.bytes).div_ceil(average);
    let n_for_bytes = n_to_free(&log.messages, excess_bytes) + n_delayed.min(delayed.n);
    waiting.n.saturating_sub(ceiling.n).max(n_for_bytes)
}
