//! Tracks which queues and bindings certainly exist, and checks the reason for each deletion.
//!
//! Clients on all nodes declare, bind and delete the same names concurrently. A route is certain
//! once its declare or bind is answered, unless something that can remove it overlapped that call.

use std::collections::BTreeSet;

use leveret_engine::QueueId;

use super::ledger::{Actor, Ledger, Target};
use super::plan::{Feature, Plan, UNUSED_MS};

/// The time that a declare may need to reach its queue, in milliseconds.
const ARRIVES_WITHIN_MS: u64 = 500;

pub(super) struct Routes {
    plan: Plan,
    queues: Vec<QueueRoutes>,
}

#[derive(Clone, Default)]
struct QueueRoutes {
    /// The queue that has this name, once a declare of it is answered.
    life: Option<Life>,
    /// The queues of this name that clients use although their declares were in doubt.
    uncertain: BTreeSet<QueueId>,
    /// The route through the default exchange.
    own: Route,
    /// The route through each exchange.
    bindings: Vec<Route>,
    /// The number of deletes that may still take effect.
    n_open_deletes: u32,
    /// Whether a client other than a link has ever asked for a consumer.
    was_consumed: bool,
    /// The running consumers, each with the time of its `basic.consume`.
    consumers: Vec<(Actor, u64)>,
    /// The last time at which a declare or a consumer has certainly used the queue.
    used_at: u64,
    /// Whether a later one has been sent in time, so that the queue must outlast its answer.
    is_being_renewed: bool,
}

/// One queue, from its declare to its deletion.
#[derive(Clone, Copy)]
struct Life {
    id: QueueId,
    /// Whether it may go without a client's delete: its node or its owner has failed or left.
    is_orphaned: bool,
}

#[derive(Clone, Copy, Default)]
struct Route {
    is_certain: bool,
    /// Counts the events that can remove the route.
    version: Version,
    /// The number of unbinds and exchange deletes that may still take effect.
    n_open_removals: u32,
}

pub(super) type Version = u32;

impl Route {
    fn doubt(&mut self) {
        self.is_certain = false;
        self.version += 1;
    }
}

impl Routes {
    pub(super) fn new(plan: &Plan) -> Self {
        let bindings = vec![Route::default(); plan.exchanges.len()];
        let queues = vec![QueueRoutes { bindings, ..QueueRoutes::default() }; plan.queues.len()];
        Self { plan: plan.clone(), queues }
    }

    /// Returns the id of the queue that has a name, if it is known.
    pub(super) fn id(&self, queue: usize) -> Option<QueueId> {
        self.queues[queue].life.map(|life| life.id)
    }

    pub(super) fn is_certain(&self, target: Target, queue: usize) -> bool {
        match target {
            Target::Queue(named) => named == queue && self.queues[queue].own.is_certain,
            Target::Exchange(x) => self.queues[queue].bindings[x].is_certain,
        }
    }

    /// Returns the version to pass to [`Self::declared`].
    pub(super) fn queue_version(&self, queue: usize) -> Version {
        self.queues[queue].own.version
    }

    /// Returns the version to pass to [`Self::bound`], unless the queue itself is in doubt.
    pub(super) fn binding_version(&self, exchange: usize, queue: usize) -> Option<Version> {
        let routes = &self.queues[queue];
        routes.own.is_certain.then_some(routes.bindings[exchange].version)
    }

    /// Records an answered declare of the existing queue `id`.
    pub(super) fn declared(&mut self, queue: usize, id: QueueId, at: Version, ledger: &mut Ledger) {
        if self.queues[queue].own.version != at {
            return;
        }
        if self.id(queue).is_some_and(|old| old != id) {
            self.deleted(queue, ledger);
        }
        let routes = &mut self.queues[queue];
        routes.life.get_or_insert(Life { id, is_orphaned: false });
        routes.own.is_certain = true;
    }

    /// Records an existing queue whose declare has not made it [known](Self::id).
    pub(super) fn declared_in_doubt(&mut self, queue: usize, id: QueueId) {
        self.queues[queue].uncertain.insert(id);
    }

    /// Returns the queues from [`Self::declared_in_doubt`] that have not gone yet.
    pub(super) fn uncertain_ids(&self, queue: usize) -> Vec<QueueId> {
        self.queues[queue].uncertain.iter().copied().collect()
    }

    pub(super) fn uncertain_deleted(&mut self, queue: usize, id: QueueId, ledger: &mut Ledger) {
        self.queues[queue].uncertain.remove(&id);
        ledger.uncertain_queue_deleted(queue);
    }

    /// Records a declare that only a pause of another node can hold up.
    pub(super) fn renewal_started(&mut self, queue: usize, now: u64) {
        let routes = &mut self.queues[queue];
        routes.is_being_renewed |= now + ARRIVES_WITHIN_MS <= routes.used_at + UNUSED_MS;
    }

    /// Records that a declare will have no further effect.
    pub(super) fn renewal_ended(&mut self, queue: usize) {
        self.queues[queue].is_being_renewed = false;
    }

    /// Records that the present queue was used at `time` or later.
    pub(super) fn renewed(&mut self, queue: usize, time: u64) {
        let routes = &mut self.queues[queue];
        routes.used_at = routes.used_at.max(time);
    }

    pub(super) fn bound(&mut self, exchange: usize, queue: usize, at: Option<Version>) {
        let route = &mut self.queues[queue].bindings[exchange];
        route.is_certain |= Some(route.version) == at && route.n_open_removals == 0;
    }

    /// Records an unbind, or with `queue` as `None` the delete of an exchange.
    pub(super) fn removal_started(&mut self, x: usize, queue: Option<usize>, ledger: &mut Ledger) {
        for queue in queue.map_or(0..self.queues.len(), |queue| queue..queue + 1) {
            self.queues[queue].bindings[x].n_open_removals += 1;
            self.doubt_binding(x, queue, ledger);
        }
    }

    pub(super) fn removal_ended(&mut self, exchange: usize, queue: Option<usize>) {
        for queue in queue.map_or(0..self.queues.len(), |queue| queue..queue + 1) {
            let route = &mut self.queues[queue].bindings[exchange];
            route.n_open_removals -= 1;
            route.doubt();
        }
    }

    pub(super) fn doubt_binding(&mut self, exchange: usize, queue: usize, ledger: &mut Ledger) {
        self.queues[queue].bindings[exchange].doubt();
        ledger.route_in_doubt(queue, Some(Target::Exchange(exchange)));
    }

    /// Records that nodes may stop routing to a queue although it exists.
    pub(super) fn doubt_queue(&mut self, queue: usize, ledger: &mut Ledger) {
        let routes = &mut self.queues[queue];
        routes.own.doubt();
        routes.bindings.iter_mut().for_each(Route::doubt);
        ledger.route_in_doubt(queue, None);
    }

    pub(super) fn orphan(&mut self, queue: usize) {
        if let Some(life) = &mut self.queues[queue].life {
            life.is_orphaned = true;
        }
    }

    pub(super) fn delete_started(&mut self, queue: usize) {
        self.queues[queue].n_open_deletes += 1;
    }

    pub(super) fn delete_ended(&mut self, queue: usize) {
        self.queues[queue].n_open_deletes -= 1;
    }

    pub(super) fn consumer_requested(&mut self, queue: usize, is_link: bool) {
        self.queues[queue].was_consumed |= !is_link;
    }

    pub(super) fn consumer_started(&mut self, queue: usize, consumer: Actor, asked_at: u64) {
        self.queues[queue].consumers.push((consumer, asked_at));
    }

    /// Records the end of a consumer. Returns whether it was running on a queue that still exists.
    pub(super) fn consumer_ended(&mut self, queue: usize, consumer: Actor) -> bool {
        let consumers = &mut self.queues[queue].consumers;
        consumers.extract_if(.., |(other, _)| *other == consumer).count() > 0
    }

    /// Records that a queue is gone, and checks that there is a reason for it.
    pub(super) fn deleted(&mut self, queue: usize, ledger: &mut Ledger) {
        let (routes, plan) = (&mut self.queues[queue], &self.plan.queues[queue]);
        let Some(life) = routes.life.take() else { return };
        let is_used = routes.consumers.drain(..).any(|(_, since)| ledger.is_calm_since(since));
        let used_at = std::mem::take(&mut routes.used_at);
        let is_being_renewed = std::mem::take(&mut routes.is_being_renewed);
        let may_expire = !is_used && !is_being_renewed && used_at + UNUSED_MS <= ledger.now;
        assert!(
            routes.n_open_deletes > 0
                || plan.has(Feature::ExpiresUnused) && may_expire
                || life.is_orphaned
                || plan.has(Feature::AutoDelete) && routes.was_consumed && !is_used,
            "T1: the {} queue {} is deleted without a reason",
            if plan.is_durable() { "durable" } else { "non-durable" },
            plan.name
        );
        self.doubt_queue(queue, ledger);
        ledger.queue_deleted(queue);
    }
}
