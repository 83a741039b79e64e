//! Moves publishes, consumers and requests to a queue's new leader, or resends them after a
//! reconnect.

mod timeouts;

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_engine::{QueueId, QueueKind, Timestamp};

use super::consumers::ProxyConsumers;
use super::publishing::PublishForwarder;
use super::requests::{PendingRequest, RequestKind, RequestTable, Requester};
use super::settling::SettleForwarder;
use crate::executor::QueueExecutor;
use crate::proxy::leader::LeaderProxy;
use crate::proxy::settlements::requeued;
use crate::proxy::table::{Followed, ProxyTable, QueueProxy};
use crate::state::{Leads, NodeState, Peers, ProxyConsumer, Route, Turn, row};

/// Resynchronizes each proxy with its queue's leader, and gives up when no leader is reachable.
pub(crate) struct OriginFailover {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
    open_requests: Arc<RequestTable>,
    publishes: Arc<PublishForwarder>,
    consumers: Arc<ProxyConsumers>,
    settles: Arc<SettleForwarder>,
    requests: Arc<Requester>,
}

impl OriginFailover {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
        open_requests: &Arc<RequestTable>,
        publishes: &Arc<PublishForwarder>,
        consumers: &Arc<ProxyConsumers>,
        settles: &Arc<SettleForwarder>,
        requests: &Arc<Requester>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
            open_requests: Arc::clone(open_requests),
            publishes: Arc::clone(publishes),
            consumers: Arc::clone(consumers),
            settles: Arc::clone(settles),
            requests: Arc::clone(requests),
        })
    }

    /// Handles a changed assignment: resynchronizes the queue's proxy unless it follows the current
    /// route. Otherwise sends the publishes that waited for a majority.
    pub(crate) fn follow_leader(&self, queue: QueueId, now: Timestamp) {
        let mut turn = Turn::new(now);
        if let Some(proxy) = self.proxies.get(queue) {
            let followed = proxy.state.lock().followed;
            match followed == Followed::Synced(self.peers.route(queue)) {
                true => self.publishes.send_waiting(&proxy, &mut turn),
                false => self.resync(&proxy, &mut turn),
            }
        }
        self.leader.waiting().notify(queue);
        self.state.finish(&mut turn);
    }

    /// Resynchronizes a queue's proxy unconditionally, and notifies the origins that wait for the
    /// queue.
    pub(crate) fn resume_queue(&self, queue: QueueId, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.resume_in_turn(queue, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Like [`Self::resume_queue`], as part of the caller's turn.
    pub(crate) fn resume_in_turn(&self, queue: QueueId, turn: &mut Turn<'_>) {
        if let Some(proxy) = self.proxies.get(queue) {
            self.resync(&proxy, turn);
        }
        self.leader.waiting().notify(queue);
    }

    /// Resynchronizes a proxy after a change of leader or epoch, or a reconnect. Sends buffered
    /// settlements, unconfirmed publishes, consumers, open requests and the roster, in this order.
    pub(crate) fn resync(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        if self.state.is_deleted(proxy.id) {
            // Do not resynchronize: the leader may not have applied the deletion yet, and must
            // still find its consumers when it does.
            return self.requests.end_if_deleted(proxy, turn);
        }
        let _guard = self.proxies.lock_consumers();
        let route = self.peers.route(proxy.id);
        let leads = route.leads();
        let mut cancelled = Vec::new();
        let (consumers, late, ended) = {
            let mut state = proxy.state.lock();
            let state = &mut *state;
            let before = std::mem::replace(&mut state.followed, Followed::Synced(route)).leader();
            let mut connections: Vec<_> = state.producers.keys().copied().collect();
            connections.sort();
            for connection in connections {
                state.rewind(connection);
            }
            if leads == Leads::Here {
                let out = state.consumers.values().flat_map(|consumer| consumer.release_unacked());
                out.for_each(|range| state.earlier.insert(row(range)));
            }
            let moved = before.is_some_and(|before| before != leads);
            let leader = if let Leads::There(node) = leads { Some(node) } else { None };
            for consumer in state.consumers.values() {
                if moved && Regression::MoveCancelsConsumers.is_planted() {
                    self.consumers.cancel_at_old_leader(consumer);
                }
                // Requeue untaken deliveries at the new leader, which waits for all outstanding
                // ones. The old leader is not notified, because it would treat that as a cancel.
                state.late.extend(requeued(consumer.spec.id, &consumer.detach_unless(leader)));
            }
            let mut consumers: Vec<_> = state.consumers.values().cloned().collect();
            consumers.sort_by_key(|consumer| consumer.spec.id);
            consumers.retain(|consumer| consumer.must_resume(&self.peers));
            // A consumer that awaits `basic.consume-ok` is handled as an open request instead.
            let must_cancel = |consumer: &Arc<ProxyConsumer>| {
                consumer.is_announced()
                    && !consumer.is_cancelled()
                    && (leads == Leads::Nobody || (moved && consumer.cancels_on_failover()))
            };
            for consumer in consumers.extract_if(.., |consumer| must_cancel(consumer)) {
                state.drop_consumer(consumer.spec.id);
                consumer.cancel();
                cancelled.push(consumer);
            }
            if leads == Leads::Here {
                // A new consumer stays until its request is answered, which may be deferred.
                // A member of a group stays until the local queue has taken it.
                state.consumers.retain(|_, consumer| {
                    !consumer.is_announced()
                        || consumer.is_member() && consumer.must_resume(&self.peers)
                });
            }
            let late = if leads == Leads::Nobody {
                Vec::new()
            } else {
                self.settles.take_unsure(proxy.id, state, turn.now)
            };
            (consumers, late, std::mem::take(&mut state.ended))
        };
        self.settles.flush_buffered_settles(proxy.id, leads, late, turn);
        if leads == Leads::Here {
            self.consumers.claim_locally(proxy, turn);
        }
        self.publishes.send_waiting(proxy, turn);
        self.publishes.flush_ended_producers(proxy.id, ended, turn);
        // List these first, so that the requests that `attach` opens are not sent twice.
        let open = self.open_requests.of_queue(proxy.id);
        self.attach(proxy.id, leads, consumers, turn);
        self.requests.send_open(proxy.id, open, turn);
        self.report_consumers(proxy, route, turn);
        for consumer in cancelled {
            self.consumers.notify_cancelled(&consumer, turn);
        }
    }

    /// Subscribes the readers of streams again whose deliveries wait for their client's credit.
    /// That discards those deliveries, which the leader sends once more when the credit comes.
    pub(crate) fn rewind_paused_readers(&self, now: Timestamp) {
        // Otherwise a delivery that is in flight could follow the discarded ones.
        if !self.peers.uses_rosters() {
            return;
        }
        let mut turn = Turn::new(now);
        let has_paused = |proxy: &&Arc<QueueProxy>| {
            proxy.state.lock().consumers.values().any(|consumer| consumer.is_paused_reader())
        };
        for proxy in self.proxies.all().iter().filter(has_paused) {
            let _guard = self.proxies.lock_consumers();
            let route = self.peers.route(proxy.id);
            let state = proxy.state.lock();
            let mut paused = Vec::from_iter(
                state.consumers.values().filter(|it| it.is_paused_reader()).cloned(),
            );
            let is_synced = state.followed == Followed::Synced(route);
            drop(state);
            if is_synced && matches!(route, Route::There(..)) && !paused.is_empty() {
                paused.sort_by_key(|consumer| consumer.spec.id);
                self.attach(proxy.id, route.leads(), paused, &mut turn);
            }
        }
        self.state.finish(&mut turn);
    }

    /// Reports the local consumers to the leader: a roster for a remote leader, or a missed cancel
    /// for the local queue.
    fn report_consumers(&self, proxy: &QueueProxy, route: Route, turn: &mut Turn<'_>) {
        if let Route::There(leader, epoch) = route {
            if self.peers.uses_rosters() && self.peers.is_reachable(leader) {
                self.consumers.send_roster(proxy, leader, epoch);
            }
            return;
        }
        let is_stream =
            self.state.queue_meta(proxy.id).is_some_and(|it| it.kind == QueueKind::Stream);
        if is_stream
            && route.leads() == Leads::Here
            && let Some(cell) = self.state.queues().get(proxy.id)
        {
            // Its groups may have waited for a member that has left instead of moving here.
            self.leader.roll_call().after_resume(&cell, turn);
        }
        let consumer_left = std::mem::take(&mut proxy.state.lock().consumer_left);
        if consumer_left
            && route.leads() == Leads::Here
            && let Some(cell) = self.state.queues().get(proxy.id)
        {
            self.executor.with_queue(&cell, turn, |queue, fx| queue.note_consumer_left(fx));
        }
    }

    /// Subscribes consumers at the queue's current leader.
    fn attach(
        &self,
        queue: QueueId,
        leader: Leads,
        consumers: Vec<Arc<ProxyConsumer>>,
        turn: &mut Turn<'_>,
    ) {
        let requested = self.open_requests.consumers(queue);
        for consumer in consumers {
            consumer.attach(None);
            if requested.contains(&consumer.spec.id) {
                // Its open request is about to be resent. A paused reader has none.
                continue;
            }
            match leader {
                Leads::There(_) => {
                    let channel = consumer.spec.channel;
                    let handle = Arc::clone(&consumer.handle);
                    let kind = RequestKind::Consume { consumer, channel };
                    self.requests.send(PendingRequest { queue, handle, kind }, turn.now);
                }
                Leads::Here => {
                    let now = turn.now;
                    let is_accepted = self.state.queues().get(queue).is_some_and(|cell| {
                        let result = self.executor.with_queue(&cell, turn, |queue, fx| {
                            self.consumers.consume_locally((&cell, queue), &consumer, now, fx)
                        });
                        self.leader.roll_call().after_resume(&cell, turn);
                        result.is_ok()
                    });
                    if (!is_accepted || self.state.is_deleted(queue)) && !consumer.is_cancelled() {
                        self.consumers.notify_cancelled(&consumer, turn);
                    }
                }
                Leads::Nobody => {}
            }
        }
    }
}
