//! The cancellation of scheduled messages.
//!
//! A lookup may be repeated, so a removal cannot tell a message that it has removed itself from one
//! that never existed. A search therefore comes first.

use std::collections::BTreeSet;

use leveret_model::queue::lookup::{FIRST_ID, Lookup, LookupError};
use leveret_model::{Permission, QueueId, Timestamp};
use leveret_service_bus::read;

use super::operation::scheduling_queue;
use crate::dialect::PlanContext;
use crate::dialect::service_bus::condition::entity_not_found;
use crate::dialect::service_bus::{Place, PlaceKind};
use crate::fault::Handled;

/// The part of a cancellation that a request runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CancelRun {
    Whole,
    /// A transaction checks the request.
    Search,
}

#[derive(Debug)]
pub(super) struct Cancellation {
    /// The queues that may have the messages, each with the numbers that it may know.
    queues: Vec<(QueueId, Vec<u64>)>,
    /// The numbers that no queue has found yet.
    missing: BTreeSet<u64>,
    /// The earliest due time of those that were found.
    due: Timestamp,
    run: CancelRun,
}

impl Cancellation {
    pub(super) fn plan(
        place: &Place,
        numbers: Vec<u64>,
        run: CancelRun,
        env: &PlanContext<'_>,
    ) -> Handled<Self> {
        let (exchange, _) = place.target()?;
        env.access.check_exchange(Permission::Write, exchange)?;
        let not_found = || entity_not_found(&place.name);
        let missing = BTreeSet::from_iter(numbers.iter().copied());
        let ids = Vec::from_iter(missing.range(FIRST_ID..).copied());
        let mut queues = Vec::from_iter(scheduling_queue(place, env).map(|own| (own, numbers)));
        if place.kind == PlaceKind::Queue && queues.is_empty() {
            return Err(not_found());
        }
        // Only an id can name a message that waits in the subscriptions, as it does before the
        // topic has a schedule queue.
        if place.kind == PlaceKind::Topic && (queues.is_empty() || !ids.is_empty()) {
            let vhost = env.topology.vhost(env.access.vhost_name()).ok_or_else(not_found)?;
            let subscriptions = read::subscriptions(vhost, &place.name)?.into_iter();
            queues.extend(subscriptions.map(|(_, queue)| (queue.id, ids.clone())));
        }
        Ok(Self { queues, missing, due: Timestamp(u64::MAX), run })
    }

    /// Returns the lookups whose results go to [`Self::note_found`].
    pub(super) fn searches(&self) -> Vec<(QueueId, Lookup)> {
        let search =
            |(queue, numbers): &(_, Vec<_>)| (*queue, Lookup::FindScheduled(numbers.clone()));
        self.queues.iter().map(search).collect()
    }

    pub(super) fn note_found(&mut self, found: &[(u64, Timestamp)]) {
        for (number, due) in found {
            self.missing.remove(number);
            self.due = self.due.min(*due);
        }
    }

    /// Returns the lookups that remove the messages, or fails if the searches have missed one.
    pub(super) fn removals(self) -> Handled<impl Iterator<Item = (QueueId, Lookup)>> {
        if let Some(number) = self.missing.first() {
            return Err(LookupError::NotScheduled(*number).into());
        }
        let due = self.due;
        Ok(self
            .into_queues()
            .map(move |(queue, numbers)| (queue, Lookup::CancelBefore { numbers, due })))
    }

    /// Returns the removals for a cluster below feature level 4, whose queues cannot search.
    pub(super) fn blind_removals(self) -> impl Iterator<Item = (QueueId, Lookup)> {
        self.into_queues().map(|(queue, numbers)| (queue, Lookup::Cancel(numbers)))
    }

    fn into_queues(self) -> impl Iterator<Item = (QueueId, Vec<u64>)> {
        let removes = self.run != CancelRun::Search;
        self.queues.into_iter().filter(move |_| removes)
    }
}
