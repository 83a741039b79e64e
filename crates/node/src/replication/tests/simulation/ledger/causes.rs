//! [`Causes`]: decides whether a queue's settings and its clients justify the death of a message.

use super::message::{Arrival, Message};
use super::{Death, QueueState};
use crate::replication::tests::simulation::plan::{
    Bounds, DELIVERY_LIMIT, Feature, Plan, VISIBILITY_MS,
};

/// The time in which a calm cluster applies a change on every node, in milliseconds.
const APPLIED_AFTER_MS: u64 = 300;

/// Bounds that a queue may have had.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) bounds: Bounds,
    pub(super) since: u64,
    /// The time at which a later change was committed.
    pub(super) replaced_at: Option<u64>,
}

/// A view of the ledger at one time.
#[derive(Clone, Copy)]
pub(super) struct Causes<'a> {
    pub(super) plan: &'a Plan,
    pub(super) queues: &'a [QueueState],
    pub(super) messages: &'a [Message],
    pub(super) disturbed_until: u64,
    pub(super) now: u64,
}

impl Causes<'_> {
    /// Returns whether a queue may have ended a message in this way at or before `self.now`.
    pub(super) fn may_die(self, (queue, number): (usize, usize), death: Death) -> bool {
        let (plan, message) = (&self.plan.queues[queue], &self.messages[number]);
        let fate = &message.fates[queue];
        let is_over =
            |ttl_ms: Option<u64>| ttl_ms.is_some_and(|ms| message.sent_at + ms <= self.now);
        match death {
            Death::Rejected => fate.is_rejected,
            // A dead letter does not keep its own TTL.
            Death::Expired => {
                fate.arrival != Arrival::DeadLettered && is_over(message.sent.ttl_ms)
                    || self.bounds_since(queue, message.sent_at).any(|it| is_over(it.ttl_ms))
            }
            Death::Overflowed => {
                let mut limits =
                    self.bounds_since(queue, message.sent_at).filter_map(|it| it.length_max);
                (!plan.has(Feature::Refuses) || plan.has(Feature::DeadLettersRefused))
                    && limits.any(|max| self.may_have_had_more(queue, max, message.sent_at))
            }
            Death::DeliveryLimit => {
                // A rejection counts too, if a new leader has delivered the message again.
                let n_failures = fate.n_requeues + fate.n_returns + u32::from(fate.is_rejected);
                let may_be_late = plan.has(Feature::TimesOut) && is_over(Some(VISIBILITY_MS));
                // A fault can fail a delivery that no client has seen, if one has asked for it.
                let first_read_at = self.queues[queue].first_read_at.unwrap_or(u64::MAX);
                let may_be_unseen = first_read_at.max(message.sent_at) <= self.disturbed_until;
                let may_have_failed = first_read_at <= self.now && (may_be_late || may_be_unseen);
                (plan.has(Feature::DeliveryLimit) || plan.has(Feature::RequeueLimit))
                    && (n_failures > DELIVERY_LIMIT || may_have_failed)
            }
        }
    }

    /// Returns whether a queue may have dead-lettered a message at or before `self.now`.
    pub(super) fn may_leave(self, (queue, number): (usize, usize)) -> bool {
        self.plan.queues[queue].dead_letter_route().is_some()
            && Death::ALL.into_iter().any(|death| self.may_die((queue, number), death))
    }

    /// Returns whether a message may have reached a queue at or before `self.now`.
    pub(super) fn may_arrive(self, (queue, number): (usize, usize)) -> bool {
        let message = &self.messages[number];
        match message.fates[queue].arrival {
            Arrival::Never => false,
            Arrival::Published | Arrival::Delayed => message.sent_at <= self.now,
            Arrival::DeadLettered => {
                self.may_arrive((queue - 1, number)) && self.may_leave((queue - 1, number))
            }
        }
    }

    /// Returns the bounds that a queue may have had at some time from `start` to `self.now`.
    fn bounds_since(self, queue: usize, start: u64) -> impl Iterator<Item = Bounds> {
        let has_ended = move |at: u64| self.disturbed_until < at && at + APPLIED_AFTER_MS < start;
        let periods = self.queues[queue].periods.iter();
        periods
            .filter(move |period| {
                period.since <= self.now && !period.replaced_at.is_some_and(has_ended)
            })
            .map(|period| period.bounds)
    }

    /// Returns the time of the delivery with which a message has certainly left its queue.
    pub(super) fn consumed_at(self, (queue, number): (usize, usize)) -> Option<u64> {
        let (state, fate) = (&self.queues[queue], &self.messages[number].fates[queue]);
        let since = fate.acked?.since;
        // An ack may follow the visibility timeout of its delivery.
        let is_final = !self.plan.queues[queue].has(Feature::TimesOut)
            && !fate.may_repeat
            && state.keeps_settlement(since, self.disturbed_until);
        is_final.then_some(since)
    }

    /// Returns whether a queue may have had more than `n` messages from `start` to `self.now`.
    fn may_have_had_more(self, queue: usize, n: u64, start: u64) -> bool {
        let mut n_rivals = 0;
        for (number, rival) in self.messages.iter().enumerate() {
            let has_left = self.consumed_at((queue, number)).is_some_and(|at| at < start);
            if rival.may_reach(queue) && rival.sent_at <= self.now && !has_left {
                n_rivals += 1;
                if n_rivals > n || rival.fates[queue].may_repeat {
                    return true;
                }
            }
        }
        false
    }
}
