//! What follows for clients of this node when a queue is led by another node than before, by none, or is gone, and when a
//! connection to another node comes or goes.

use std::sync::Arc;

use leveret_cluster::ids::{Epoch, Incarnation, NodeId, ProducerId};
use leveret_cluster::metadata::MetadataChanges;
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest, SettledRange};
use leveret_engine::seq::RangeSet;
use leveret_engine::{QueueId, Timestamp};

use super::consumer::row;
use super::requests::{PendingRequest, RequestKind};
use super::settling::{requeued, settle_earlier, settle_of};
use super::{ProxyConsumer, QueueProxy, node_of_id};
use crate::effects::Turn;
use crate::node::Node;
use crate::peers::Leads;

impl Node {
    /// Records of queues have changed, and the copies here do not know yet: of a queue that is led elsewhere from now on
    /// the consumers are led away.
    pub(crate) fn before_leader_change(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            if self.leads(*queue) {
                self.call_roll_if_elected(*queue, now);
                continue;
            }
            let mut turn = Turn::new(now);
            self.move_consumers(*queue, &mut turn);
            self.remote.producers.stand_down(*queue);
            for node in self.remote.forget_consumers(*queue) {
                self.remote.producers.turn_away(*queue, node);
            }
            if !self.has_only_replica(*queue) {
                self.remote.producers.forget_producers(*queue);
            }
            self.finish(&mut turn);
        }
    }

    /// Whether everything of a queue is here, and only here: nobody else can lead it.
    fn has_only_replica(&self, queue: QueueId) -> bool {
        let Some(me) = self.membership() else { return true };
        self.queues.get(queue).is_some_and(|cell| !cell.replica.is_present())
            && self.with_metadata(|metadata| {
                let record = metadata.queue(queue);
                record.is_some_and(|it| it.replicas.len() == 1 && it.is_in_sync(me.node))
            })
    }

    /// Records of queues have changed, and the copies here know: whoever works with them goes on with their present
    /// leaders.
    pub(crate) fn after_leader_change(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            self.follow_leader(*queue, now);
        }
    }

    /// The record of a queue has changed: if it is led in another reign than before, whoever works with it goes on with its
    /// present leader.
    fn follow_leader(&self, queue: QueueId, now: Timestamp) {
        let reign = Some(self.leader_and_epoch(queue));
        let proxy = self.remote.proxy(queue).filter(|proxy| {
            let state = proxy.state.lock();
            state.followed != reign || state.awaits_leader
        });
        self.resume_with(proxy.as_deref(), queue, now);
    }

    /// Whoever works with a queue goes on with its present leader.
    pub(crate) fn resume_queue(&self, queue: QueueId, now: Timestamp) {
        self.resume_with(self.remote.proxy(queue).as_deref(), queue, now);
    }

    fn resume_with(&self, proxy: Option<&QueueProxy>, queue: QueueId, now: Timestamp) {
        let mut turn = Turn::new(now);
        if let Some(proxy) = proxy {
            self.resync(proxy, &mut turn);
        }
        self.notify_waiting(queue);
        self.finish(&mut turn);
    }

    /// Tells those who asked for a queue too early that this node leads it, if it does.
    pub(super) fn notify_waiting(&self, queue: QueueId) {
        if self.leads(queue) {
            for node in self.remote.producers.call_back(queue) {
                self.send_event(node, ProxyEvent::Leads { queue });
            }
        }
    }

    /// Who leads a queue, and in which epoch.
    pub(super) fn leader_and_epoch(&self, queue: QueueId) -> (Leads, Epoch) {
        let epoch = self.epoch_of(queue);
        (self.leader_of(queue), epoch)
    }

    /// The epoch of a queue as it is agreed on; 0 for one that is not durable.
    pub(super) fn epoch_of(&self, queue: QueueId) -> Epoch {
        self.peers.metadata().queue(queue).map(|record| record.epoch).unwrap_or_default()
    }

    /// Consumers of this node's clients whose queue is led elsewhere from now on.
    fn move_consumers(&self, queue: QueueId, turn: &mut Turn<'_>) {
        let Some(cell) = self.queues.get(queue) else { return };
        let _held = self.lock_consumers();
        let (name, active, specs, taken) = self.with_queue(&cell, turn, |queue, _| {
            let mut taken = self.remote.locally_unacked(queue.id(), queue.unacked_ranges());
            let left = cell.replica.lock().as_mut().map(|copy| copy.take_local_unacked());
            left.iter().flat_map(RangeSet::iter).for_each(|range| taken.insert(range));
            let active = queue.consumers().find(|view| view.active).map(|view| view.spec.id);
            (Arc::clone(queue.name()), active, queue.detach_consumers(), taken)
        });
        let own = specs.into_iter().filter(|spec| !self.is_foreign(spec.channel.connection.0));
        let moved: Vec<_> = own
            .filter_map(|spec| {
                let handle = self.connections.get(spec.channel.connection)?;
                handle.note_proxied(queue);
                let (named, was_active) = ((queue, Arc::clone(&name)), active == Some(spec.id));
                Some(Arc::new(ProxyConsumer::from_local(named, spec, handle, was_active)))
            })
            .collect();
        if !moved.is_empty() || !taken.is_empty() {
            let proxy = self.remote.proxy_or_new(queue);
            let known = moved.into_iter().map(|consumer| (consumer.spec.id, consumer));
            let mut state = proxy.state.lock();
            state.leader = Some(Leads::Here);
            // Whoever comes meanwhile must not make it look as if they had followed.
            state.followed = Some((Leads::Here, Epoch::default()));
            state.consumers.extend(known);
            taken.iter().for_each(|range| state.earlier.insert(range));
        }
    }

    /// A queue has another leader, the same one in another reign, or the connection to it is new: publishes that are not
    /// settled, consumers and questions go to it, in this order.
    pub(super) fn resync(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        if self.is_deleted(proxy.id) {
            // Its leader may not know yet, and is to find its consumers when it does.
            return self.end_if_deleted(proxy, turn);
        }
        let _held = self.lock_consumers();
        let (leads, epoch) = self.leader_and_epoch(proxy.id);
        let mut cancelled = Vec::new();
        let (consumers, late, ended) = {
            let mut state = proxy.state.lock();
            let state = &mut *state;
            let before = state.leader.replace(leads);
            (state.followed, state.awaits_leader) = (Some((leads, epoch)), false);
            let mut publishers: Vec<_> = state.producers.iter_mut().collect();
            publishers.sort_by_key(|(connection, _)| **connection);
            for (connection, publisher) in publishers {
                publisher.rewind();
                if publisher.has_more() && !state.waiting.contains(connection) {
                    state.waiting.push_back(*connection);
                }
            }
            if leads == Leads::Here {
                let out = state.consumers.values().flat_map(|consumer| consumer.release_unacked());
                out.for_each(|range| state.earlier.insert(row(range)));
            }
            let moved = before.is_some_and(|before| before != leads);
            let leader = if let Leads::There(node) = leads { Some(node) } else { None };
            for consumer in state.consumers.values() {
                // The old leader is not told: it would take that for a cancel.
                // The next leader waits for all that clients have.
                state.late.extend(requeued(consumer.spec.id, &consumer.detach_unless(leader)));
            }
            let mut consumers: Vec<_> = state.consumers.values().cloned().collect();
            consumers.sort_by_key(|consumer| consumer.spec.id);
            consumers.retain(|consumer| !consumer.is_cancelled());
            // One that its client does not know of yet is answered as any question.
            let leaves = |consumer: &Arc<ProxyConsumer>| {
                consumer.is_announced()
                    && (leads == Leads::Nobody || (moved && consumer.leaves_on_failover()))
            };
            for consumer in consumers.extract_if(.., |consumer| leaves(consumer)) {
                state.drop_consumer(consumer.spec.id);
                consumer.cancel();
                cancelled.push(consumer);
            }
            if leads == Leads::Here {
                // A new consumer stays until its request is answered, which may be deferred.
                state.consumers.retain(|_, consumer| !consumer.is_announced());
            }
            let late = if leads == Leads::Nobody { Vec::new() } else { state.take_late() };
            (consumers, late, std::mem::take(&mut state.ended))
        };
        self.settle_late(proxy.id, leads, late, turn);
        self.send_waiting(proxy, turn);
        self.end_producers_late(proxy.id, ended, turn);
        // Not those that are asked only now.
        let open = self.remote.requests.of_queue(proxy.id);
        self.attach(proxy.id, leads, consumers, turn);
        self.send_open(proxy.id, open, turn);
        self.report_consumers(proxy, (leads, epoch), turn);
        for consumer in cancelled {
            self.notify_cancelled(&consumer, turn);
        }
    }

    /// Tells the leader of a queue that all consumers of this node have been announced.
    fn report_consumers(
        &self,
        proxy: &QueueProxy,
        (leads, epoch): (Leads, Epoch),
        turn: &mut Turn<'_>,
    ) {
        if let Leads::There(leader) = leads {
            if self.uses_rosters() && self.remote.is_linked(leader) {
                self.send_roster(proxy, leader, epoch);
            }
            return;
        }
        let consumer_left = std::mem::take(&mut proxy.state.lock().consumer_left);
        if consumer_left
            && leads == Leads::Here
            && let Some(cell) = self.queues.get(proxy.id)
        {
            self.with_queue(&cell, turn, |queue, fx| queue.note_consumer_left(fx));
        }
    }

    fn settle_late(
        &self,
        queue: QueueId,
        leads: Leads,
        late: Vec<SettledRange>,
        turn: &mut Turn<'_>,
    ) {
        if late.is_empty() {
            return;
        }
        match (leads, self.queues.get(queue)) {
            (Leads::There(leader), _) if self.remote.is_linked(leader) => {
                self.send_request(leader, ProxyRequest::Settle { queue, settles: late });
            }
            (Leads::Here, Some(cell)) => {
                self.with_queue(&cell, turn, |queue, fx| {
                    if !queue.is_leader() {
                        return self.settle_when_led(cell.id, late);
                    }
                    let late: Vec<_> = late.iter().map(settle_of).collect();
                    settle_earlier(queue, &cell, &late, fx);
                });
                self.poll_replica(&cell, turn);
            }
            _ => {
                if let Some(proxy) = self.remote.proxy(queue) {
                    proxy.state.lock().buffer_settles(late);
                }
            }
        }
    }

    /// Makes consumers known to the leader of their queue.
    fn attach(
        &self,
        queue: QueueId,
        leads: Leads,
        consumers: Vec<Arc<ProxyConsumer>>,
        turn: &mut Turn<'_>,
    ) {
        let asked = self.remote.requests.consumers(queue);
        for consumer in consumers {
            consumer.attach(None);
            if asked.contains(&consumer.spec.id) {
                // It is about to be asked again.
                continue;
            }
            match leads {
                Leads::There(_) => {
                    let (channel, handle) = (consumer.spec.channel, Arc::clone(&consumer.handle));
                    let kind = RequestKind::Consume { consumer, channel };
                    self.request(PendingRequest { queue, handle, kind }, turn.now);
                }
                Leads::Here => {
                    let now = turn.now;
                    let is_taken = self.queues.get(queue).is_some_and(|cell| {
                        let taken = self.with_queue(&cell, turn, |queue, fx| {
                            self.consume_locally((&cell, queue), &consumer, now, fx)
                        });
                        self.after_resume(&cell, turn);
                        taken.is_ok()
                    });
                    if !is_taken || self.is_deleted(queue) {
                        self.notify_cancelled(&consumer, turn);
                    }
                }
                Leads::Nobody => {}
            }
        }
    }

    /// A queue was deleted.
    pub(crate) fn queue_deleted(&self, queue: QueueId, turn: &mut Turn<'_>) {
        if self.membership().is_none() {
            return;
        }
        self.remote.producers.forget_queue(queue);
        self.remote.forget_consumers(queue);
        if let Some(proxy) = self.remote.proxy(queue) {
            self.end_if_deleted(&proxy, turn);
        }
    }

    /// Answers, confirms and cancels whatever waits for a queue, if that is deleted. Also for whoever has added to what waits:
    /// the queue may have gone since it was looked up.
    pub(super) fn end_if_deleted(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        if !self.is_deleted(proxy.id) {
            return;
        }
        self.answer_all_deleted(proxy.id, turn);
        self.remote.proxies.write().remove(&proxy.id);
        let mut told = Vec::new();
        let consumers = {
            let mut state = proxy.state.lock();
            state.producers.values_mut().for_each(|it| it.confirm_all(proxy.id, &mut told));
            state.producers.values().for_each(|it| self.remote.numbers.retire(proxy.id, it));
            std::mem::take(&mut state.consumers)
        };
        self.confirm_publishers(told, turn);
        consumers.values().for_each(|consumer| self.cancel_with_queue(consumer, turn));
    }

    /// A node is connected, as this start of it.
    pub(crate) fn link_up(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.drop_previous_process(node, incarnation, &mut turn);
        let was = self.remote.linked.write().insert(node, incarnation);
        if was.is_some() {
            self.suspend_node(node, &mut turn);
        }
        self.reset_peer(node);
        self.send_all_to(node, incarnation, now);
        let earlier = |session: ProducerId| {
            node_of_id(session.channel) == node && session.incarnation < incarnation
        };
        self.remote.producers.end_producers(earlier);
        self.end_logged_producers(earlier, &mut turn);
        self.resync_with(node, &mut turn);
        self.finish(&mut turn);
    }

    /// A node does not come back: its sessions will not publish any more.
    pub(crate) fn forget_producers_of(&self, node: NodeId, now: Timestamp) {
        let mut turn = Turn::new(now);
        let its = |session: ProducerId| node_of_id(session.channel) == node;
        self.remote.producers.end_producers(its);
        self.end_logged_producers(its, &mut turn);
        self.finish(&mut turn);
    }

    /// A node has connected with this one: what it has told before may be lost, and it may have given back what clients here
    /// had of its queues.
    pub(super) fn link_heard(&self, node: NodeId, now: Timestamp) {
        self.remote.heard.write().insert(node);
        self.release_waiters();
        let mut turn = Turn::new(now);
        self.resync_with(node, &mut turn);
        self.finish(&mut turn);
    }

    /// Nothing comes from a node any more. It may have cancelled and settled what is not known here: its consumers are
    /// suspended until it resumes them.
    pub(crate) fn link_silent(&self, node: NodeId, now: Timestamp) {
        self.remote.heard.write().remove(&node);
        self.forget_peer(node);
        let mut turn = Turn::new(now);
        self.suspend_node(node, &mut turn);
        self.finish(&mut turn);
    }

    /// Whoever works with queues that a node leads goes on, if it can be asked.
    fn resync_with(&self, node: NodeId, turn: &mut Turn<'_>) {
        if !self.remote.is_linked(node) {
            return;
        }
        for proxy in self.remote.all_proxies() {
            if self.leader_of(proxy.id) == Leads::There(node) {
                self.resync(&proxy, turn);
            }
        }
        self.review_roll_calls(turn.now);
    }

    /// The connection to a node has ended.
    pub(crate) fn link_down(&self, node: NodeId, now: Timestamp) {
        self.remote.linked.write().remove(&node);
        self.release_waiters();
        let mut turn = Turn::new(now);
        self.suspend_node(node, &mut turn);
        for proxy in self.remote.all_proxies() {
            let mut state = proxy.state.lock();
            state.consumers.values().for_each(|consumer| {
                if consumer.attached_to() == Some(node) {
                    consumer.attach(None);
                }
            });
            if state.is_idle() {
                state.waiting.clear();
            }
        }
        self.finish(&mut turn);
    }
}
