//! Brings queues, exchanges and connections in line with a changed topology.
//!
//! Each change has two steps: one under the topology's write lock, before any client can see the
//! change, and a [`FollowUp`] after the lock is released.

use std::sync::Arc;

use leveret_engine::command::Change;
use leveret_engine::event::Event;
use leveret_engine::{Effects, QueueId, QueueMeta, Timestamp, Topology};

use super::closing::QueueCloser;
use crate::dedup::Deduplicator;
use crate::dispatch::Dispatcher;
use crate::events::Events;
use crate::executor::QueueExecutor;
use crate::proxy::ProxyCoordinator;
use crate::routing::Router;
use crate::state::{NodeState, Peers, QueueCell, Replay, Timer, Turn};
use crate::stats::Stats;

/// Creates, reconfigures and closes the live objects that correspond to the topology.
pub(crate) struct ChangeHandler {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    events: Arc<Events>,
    dedup: Arc<Deduplicator>,
    executor: Arc<QueueExecutor>,
    coordinator: Arc<ProxyCoordinator>,
    router: Arc<Router>,
    dispatcher: Arc<Dispatcher>,
    closer: QueueCloser,
}

/// The work of a change that runs after the topology is unlocked.
pub(super) enum FollowUp {
    /// Closes a deleted queue. The last field is the user who deleted it; `None` if the broker did.
    Close(Arc<QueueCell>, Arc<QueueMeta>, Option<Arc<str>>),
    Reconfigure(QueueId),
    StartExpiry(QueueId),
    Disconnect {
        clients: Clients,
        text: String,
    },
    Replay(Replay),
    Publish(Event),
}

pub(super) enum Clients {
    Vhost(Arc<str>),
    User(Arc<str>),
}

impl ChangeHandler {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(super) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        events: &Arc<Events>,
        dedup: &Arc<Deduplicator>,
        executor: &Arc<QueueExecutor>,
        coordinator: &Arc<ProxyCoordinator>,
        router: &Arc<Router>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            events: Arc::clone(events),
            dedup: Arc::clone(dedup),
            executor: Arc::clone(executor),
            coordinator: Arc::clone(coordinator),
            router: Arc::clone(router),
            dispatcher: Arc::clone(dispatcher),
            closer: QueueCloser::new(state, executor, dispatcher),
        })
    }

    pub(crate) fn closer(&self) -> &QueueCloser {
        &self.closer
    }

    /// Like `MetadataApplier::change`, for changes that another node reports on the event exchange.
    pub(super) fn change_quietly(
        &self,
        now: Timestamp,
        change: impl FnOnce(&mut Topology) -> Vec<Change>,
    ) {
        let follow_ups: Vec<_> = {
            let mut topology = self.state.topology().write();
            let changes = change(&mut topology);
            self.events.update(&topology);
            changes.into_iter().filter_map(|change| self.apply_change(change, None, now)).collect()
        };
        for follow_up in follow_ups {
            self.follow_up(follow_up, now);
        }
    }

    /// Creates the queues and exchanges of the initial topology, and arms the queues' timers.
    pub(crate) fn open_queues(&self, now: Timestamp) {
        let topology = self.state.topology().read();
        self.events.update(&topology);
        for exchange in topology.vhosts().flat_map(|vhost| vhost.exchanges()) {
            self.state.exchanges().add(exchange);
        }
        for queue in topology.vhosts().flat_map(|vhost| vhost.queues()) {
            let cell = self.state.queues().add(queue, now);
            if topology.withholds_deliveries(queue) {
                cell.queue.lock().pause_deliveries();
            }
            if let Some(history) = topology.history_of(queue) {
                let settings = queue.effective_settings(self.state.queues().rules());
                let fx = &mut Effects::default();
                cell.queue.lock().follow_change(settings, history.backlog, now, fx);
            }
            let deadline = cell.queue.lock().next_deadline();
            self.state.timers().arm(Timer::Queue(cell.id), &cell.armed, deadline);
        }
    }

    /// Applies the part of a change that must happen under the topology lock, before clients can
    /// see it. `by` is the user who made the change.
    pub(super) fn apply_change(
        &self,
        change: Change,
        by: Option<&Arc<str>>,
        now: Timestamp,
    ) -> Option<FollowUp> {
        self.state.link_watch().note_change(&change);
        match change {
            Change::QueueAdded(queue) => {
                self.state.queues().add(&queue, now);
                // It expires even if nothing ever uses it, as after a declare over HTTP.
                queue.settings.expires.is_some().then_some(FollowUp::StartExpiry(queue.id))
            }
            Change::QueueRemoved(queue) => {
                let cell = self.state.queues().remove(&queue)?;
                cell.journal.mark_deleted();
                Some(FollowUp::Close(cell, queue, by.cloned()))
            }
            Change::QueueChanged(queue) => {
                self.state.note_queue_change();
                Some(FollowUp::Reconfigure(queue.id))
            }
            Change::ExchangeAdded(exchange) => {
                self.dedup.exchange_added(&exchange);
                None
            }
            Change::ExchangeChanged(topic) if topic.has_rules() => {
                let cell = self.state.exchanges().find(&topic.vhost, &topic.name)?;
                cell.with_keys(|seen| seen.configure(&topic.arguments));
                None
            }
            Change::ExchangeRemoved(exchange) => {
                self.dedup.exchange_removed(&exchange, now);
                self.stats.exchanges().forget(&exchange.vhost, &exchange.name);
                None
            }
            Change::VhostRemoved(name) => {
                self.stats.exchanges().forget_vhost(&name);
                self.stats.publishers().forget_vhost(&name);
                self.stats.tails().forget_vhost(&name);
                let text = format!("vhost '{name}' is deleted");
                Some(FollowUp::Disconnect { clients: Clients::Vhost(name), text })
            }
            Change::UserRemoved(name) => {
                let text = format!("user '{name}' is deleted");
                Some(FollowUp::Disconnect { clients: Clients::User(name), text })
            }
            _ => None,
        }
    }

    pub(super) fn follow_up(&self, follow_up: FollowUp, now: Timestamp) {
        let mut turn = Turn::new(now);
        match follow_up {
            FollowUp::Close(cell, meta, by) => {
                self.state.timers().retire(Timer::Queue(cell.id), &cell.armed);
                // A queue with a log was mirrored, and did not depend on its first node.
                if self.peers.has_lost_home(&meta) && cell.queue.lock().log().last_op().is_none() {
                    self.stats.drops().record_lost_unmirrored_queue(&meta, now);
                }
                self.coordinator.queue_deleted(&cell, &mut turn);
                let mut consumers = Vec::new();
                self.closer.close(&cell, &meta, &mut turn, |queue| {
                    if self.events.is_listened() {
                        consumers.extend(queue.consumers().map(|view| view.spec.clone()));
                    }
                });
                self.state.notify_watchers(cell.id);
                self.stats.former_clients().forget(cell.id);
                for spec in &consumers {
                    self.events.consumer_lost_queue((&meta, spec), by.as_deref(), &mut turn);
                }
            }
            FollowUp::Reconfigure(id) => self.reconfigure(id, &mut turn),
            FollowUp::StartExpiry(id) => {
                let Some(cell) = self.state.queues().get(id) else { return };
                self.executor.with_queue(&cell, &mut turn, |queue, _| queue.restart_expiry(now));
            }
            FollowUp::Publish(event) => self.events.publish_event(event, &mut turn),
            FollowUp::Replay(replay) => self.router.replay(&replay, &mut turn),
            FollowUp::Disconnect { clients, text } => {
                if let Clients::Vhost(name) = &clients {
                    // Only now, because closing its queues has recorded more drops.
                    self.stats.drops().forget_vhost(name);
                }
                self.state.connections().close_where(&text, |details| match &clients {
                    Clients::Vhost(name) => details.connection.vhost == *name,
                    Clients::User(name) => details.connection.user == *name,
                });
            }
        }
        self.dispatcher.finish(&mut turn);
    }

    /// Gives a queue the settings, history and pause that the topology has for it now.
    fn reconfigure(&self, id: QueueId, turn: &mut Turn<'_>) {
        let topology = self.state.topology().read();
        let meta = topology.queue_by_id(id).cloned();
        let rules = meta.as_ref().and_then(|meta| Some(topology.history_of(meta)?.backlog));
        drop(topology);
        // It may have been deleted since.
        let Some((meta, cell)) = meta.zip(self.state.queues().get(id)) else { return };
        let settings = meta.effective_settings(self.state.queues().rules());
        let now = turn.now;
        let had_groups = self.executor.with_queue(&cell, turn, |queue, fx| {
            let had_groups = queue.has_groups();
            if queue.settings().kind() != meta.kind {
                self.executor.set_persistence(&cell, queue, meta.kind);
            }
            match rules {
                Some(rules) => queue.follow_change(settings, rules, now, fx),
                None => queue.configure(settings, now, fx),
            }
            had_groups
        });
        if self.follow_pause(&cell, &meta, turn) || had_groups {
            self.executor.retry_gets(&cell, turn);
        }
    }

    /// Pauses or resumes a queue as the topology says, and returns whether that was a change. The
    /// two are never locked together, so the comparison is repeated until they agree.
    fn follow_pause(&self, cell: &Arc<QueueCell>, meta: &QueueMeta, turn: &mut Turn<'_>) -> bool {
        let now = turn.now;
        let mut is_changed = false;
        loop {
            let topology = self.state.topology().read();
            let is_wanted = topology
                .withholds_deliveries(topology.queue_by_id(meta.id).map_or(meta, |now| now));
            drop(topology);
            if cell.queue.lock().log().are_deliveries_paused() == is_wanted {
                return is_changed;
            }
            is_changed = true;
            self.executor.with_queue(cell, turn, |queue, fx| {
                if is_wanted { queue.pause_deliveries() } else { queue.resume_deliveries(now, fx) }
            });
        }
    }
}
