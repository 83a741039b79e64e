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
                    && limits.any(|max| self.may_have_had_more(queue, max))
            }
            Death::DeliveryLimit => {
                // A rejection counts too, if a new leader has delivered the message again.
                let n_failures = fate.n_requeues + fate.n_returns + u32::from(fate.is_rejected);
                let may_be_late = plan.has(Feature::TimesOut) && is_over(Some(VISIBILITY_MS));
                let may_have_failed = may_be_late || message.sent_at <= self.disturbed_until;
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

    fn may_have_had_more(self, queue: usize, n: u64) -> bool {
        let mut n_rivals = 0;
        self.messages.iter().filter(|it| it.may_reach(queue) && it.sent_at <= self.now).any(
            |rival| {
                n_rivals += 1;
                n_rivals > n || rival.fates[queue].may_repeat
            },
        )
    }
}
