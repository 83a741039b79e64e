//! What follows for clients of this node when a queue is led by another node than before, by none, or is gone, and when a
//! connection to another node comes or goes.

use std::sync::Arc;

use leveret_cluster::replication::wire::proxy::{Ask, Done, Tell};
use leveret_cluster::replication::{Changes, Epoch, Incarnation, NodeId, SessionId};
use leveret_engine::seq::RangeSet;
use leveret_engine::{QueueId, Timestamp};

use super::consumer::row;
use super::requests::{Question, Wanted};
use super::settling::{requeued, settle_earlier, settle_of};
use super::{Consumer, Far, home_of};
use crate::effects::Scope;
use crate::node::Node;
use crate::peers::Leads;

impl Node {
    /// Records of queues have changed, and the copies here do not know yet: of a queue that is led elsewhere from now on
    /// the consumers are led away.
    pub(crate) fn leaders_change(&self, changes: &Changes, now: Timestamp) {
        for queue in &changes.touched {
            if self.leads(*queue) {
                self.call_roll_if_elected(*queue, now);
                continue;
            }
            let mut scope = Scope::new(now);
            self.move_consumers(*queue, &mut scope);
            self.remote.serving.stand_down(*queue);
            for node in self.remote.forget_consumers(*queue) {
                self.remote.serving.turn_away(*queue, node);
            }
            if !self.has_only_copy(*queue) {
                self.remote.serving.forget_sessions(*queue);
            }
            self.finish(&mut scope);
        }
    }

    /// Whether everything of a queue is here, and only here: nobody else can lead it.
    fn has_only_copy(&self, queue: QueueId) -> bool {
        let Some(me) = self.membership() else { return true };
        self.queues.get(queue).is_some_and(|cell| !cell.copy.is_here())
            && self.with_metadata(|metadata| {
                let record = metadata.queue(queue);
                record.is_some_and(|it| it.replicas.len() == 1 && it.is_in_sync(me.node))
            })
    }

    /// Records of queues have changed, and the copies here know: whoever works with them goes on with their present
    /// leaders.
    pub(crate) fn leaders_changed(&self, changes: &Changes, now: Timestamp) {
        for queue in &changes.touched {
            self.follow_leader(*queue, now);
        }
    }

    /// The record of a queue has changed: if it is led in another reign than before, whoever works with it goes on with its
    /// present leader.
    fn follow_leader(&self, queue: QueueId, now: Timestamp) {
        let reign = Some(self.reign_of(queue));
        let far = self.remote.far(queue).filter(|far| {
            let state = far.state.lock();
            state.followed != reign || state.deaf
        });
        self.go_on_with(far.as_deref(), queue, now);
    }

    /// Whoever works with a queue goes on with its present leader.
    pub(crate) fn go_on(&self, queue: QueueId, now: Timestamp) {
        self.go_on_with(self.remote.far(queue).as_deref(), queue, now);
    }

    fn go_on_with(&self, far: Option<&Far>, queue: QueueId, now: Timestamp) {
        let mut scope = Scope::new(now);
        if let Some(far) = far {
            self.begin_again(far, &mut scope);
        }
        self.call_back(queue);
        self.finish(&mut scope);
    }

    /// Tells those who asked for a queue too early that this node leads it, if it does.
    pub(super) fn call_back(&self, queue: QueueId) {
        if self.leads(queue) {
            for node in self.remote.serving.call_back(queue) {
                self.tell_node(node, Tell::Leads { queue });
            }
        }
    }

    /// Who leads a queue, and in which epoch.
    pub(super) fn reign_of(&self, queue: QueueId) -> (Leads, Epoch) {
        let epoch = self.epoch_of(queue);
        (self.leader_of(queue), epoch)
    }

    /// The epoch of a queue as it is agreed on; 0 for one that is not durable.
    pub(super) fn epoch_of(&self, queue: QueueId) -> Epoch {
        self.peers.metadata().queue(queue).map(|record| record.epoch).unwrap_or_default()
    }

    /// Consumers of this node's clients whose queue is led elsewhere from now on.
    fn move_consumers(&self, queue: QueueId, scope: &mut Scope<'_>) {
        let Some(cell) = self.queues.get(queue) else { return };
        let _held = self.hold_consumers();
        let (name, active, specs, taken) = self.with_queue(&cell, scope, |queue, _| {
            let mut taken = self.remote.without_out(queue.id(), queue.taken());
            let left = cell.copy.lock().as_mut().map(|copy| copy.take_left());
            left.iter().flat_map(RangeSet::iter).for_each(|range| taken.insert(range));
            let active = queue.consumers().find(|view| view.active).map(|view| view.spec.id);
            (Arc::clone(queue.name()), active, queue.dismiss(), taken)
        });
        let own = specs.into_iter().filter(|spec| !self.is_foreign(spec.channel.connection.0));
        let moved: Vec<_> = own
            .filter_map(|spec| {
                let handle = self.connections.get(spec.channel.connection)?;
                handle.note_far(queue);
                let (named, was_active) = ((queue, Arc::clone(&name)), active == Some(spec.id));
                Some(Arc::new(Consumer::moved(named, spec, handle, was_active)))
            })
            .collect();
        if !moved.is_empty() || !taken.is_empty() {
            let far = self.remote.far_or_new(queue);
            let known = moved.into_iter().map(|consumer| (consumer.spec.id, consumer));
            let mut state = far.state.lock();
            state.leads = Some(Leads::Here);
            // Whoever comes meanwhile must not make it look as if they had followed.
            state.followed = Some((Leads::Here, Epoch::default()));
            state.consumers.extend(known);
            taken.iter().for_each(|range| state.earlier.insert(range));
        }
    }

    /// A queue has another leader, the same one in another reign, or the connection to it is new: publishes that are not
    /// settled, consumers and questions go to it, in this order.
    pub(super) fn begin_again(&self, far: &Far, scope: &mut Scope<'_>) {
        if self.is_deleted(far.id) {
            // Its leader may not know yet, and is to find its consumers when it does.
            return self.end_if_deleted(far, scope);
        }
        let _held = self.hold_consumers();
        let (leads, epoch) = self.reign_of(far.id);
        let mut cancelled = Vec::new();
        let (consumers, late, ended) = {
            let mut state = far.state.lock();
            let state = &mut *state;
            let before = state.leads.replace(leads);
            (state.followed, state.deaf) = (Some((leads, epoch)), false);
            let mut publishers: Vec<_> = state.publishers.iter_mut().collect();
            publishers.sort_by_key(|(connection, _)| **connection);
            for (connection, publisher) in publishers {
                publisher.begin_again();
                if publisher.has_more() && !state.waiting.contains(connection) {
                    state.waiting.push_back(*connection);
                }
            }
            if leads == Leads::Here {
                let out = state.consumers.values().flat_map(|consumer| consumer.give_up());
                out.for_each(|range| state.earlier.insert(row(range)));
            }
            let moved = before.is_some_and(|before| before != leads);
            let leader = if let Leads::There(node) = leads { Some(node) } else { None };
            for consumer in state.consumers.values() {
                // The old leader is not told: it would take that for a cancel.
                // The next leader waits for all that clients have.
                state.late.extend(requeued(consumer.spec.id, &consumer.turn_from(leader)));
            }
            let mut consumers: Vec<_> = state.consumers.values().cloned().collect();
            consumers.sort_by_key(|consumer| consumer.spec.id);
            consumers.retain(|consumer| !consumer.is_gone());
            // One that its client does not know of yet is answered as any question.
            let leaves = |consumer: &Arc<Consumer>| {
                consumer.is_told()
                    && (leads == Leads::Nobody || (moved && consumer.leaves_on_failover()))
            };
            for consumer in consumers.extract_if(.., |consumer| leaves(consumer)) {
                state.drop_consumer(consumer.spec.id);
                consumer.leave();
                cancelled.push(consumer);
            }
            if leads == Leads::Here {
                // A new consumer stays until its request is answered, which may be deferred.
                state.consumers.retain(|_, consumer| !consumer.is_told());
            }
            let late = if leads == Leads::Nobody { Vec::new() } else { state.take_late() };
            (consumers, late, std::mem::take(&mut state.ended))
        };
        self.settle_late(far.id, leads, late, scope);
        self.hand_over(far, scope);
        self.end_sessions_late(far.id, ended, scope);
        // Not those that are asked only now.
        let open = self.remote.requests.of_queue(far.id);
        self.attach(far.id, leads, consumers, scope);
        self.ask_leader(far.id, open, scope);
        self.report_consumers(far, (leads, epoch), scope);
        for consumer in cancelled {
            self.tell_cancelled(&consumer, scope);
        }
    }

    /// Tells the leader of a queue that all consumers of this node have been announced.
    fn report_consumers(&self, far: &Far, (leads, epoch): (Leads, Epoch), scope: &mut Scope<'_>) {
        if let Leads::There(leader) = leads {
            if self.uses_rosters() && self.remote.is_linked(leader) {
                self.send_roster(far, leader, epoch);
            }
            return;
        }
        let consumer_left = std::mem::take(&mut far.state.lock().consumer_left);
        if consumer_left
            && leads == Leads::Here
            && let Some(cell) = self.queues.get(far.id)
        {
            self.with_queue(&cell, scope, |queue, fx| queue.note_consumer_left(fx));
        }
    }

    fn settle_late(&self, queue: QueueId, leads: Leads, late: Vec<Done>, scope: &mut Scope<'_>) {
        if late.is_empty() {
            return;
        }
        match (leads, self.queues.get(queue)) {
            (Leads::There(leader), _) if self.remote.is_linked(leader) => {
                self.ask(leader, Ask::Settle { queue, settles: late });
            }
            (Leads::Here, Some(cell)) => {
                self.with_queue(&cell, scope, |queue, fx| {
                    if !queue.leads() {
                        return self.settle_when_led(cell.id, late);
                    }
                    let late: Vec<_> = late.iter().map(settle_of).collect();
                    settle_earlier(queue, &cell, &late, fx);
                });
                self.look_after(&cell, scope);
            }
            _ => {
                if let Some(far) = self.remote.far(queue) {
                    far.state.lock().keep(late);
                }
            }
        }
    }

    /// Makes consumers known to the leader of their queue.
    fn attach(
        &self,
        queue: QueueId,
        leads: Leads,
        consumers: Vec<Arc<Consumer>>,
        scope: &mut Scope<'_>,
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
                    let wanted = Wanted::Consuming { consumer, channel };
                    self.question(Question { queue, handle, wanted }, scope.now);
                }
                Leads::Here => {
                    let now = scope.now;
                    let is_taken = self.queues.get(queue).is_some_and(|cell| {
                        let taken = self.with_queue(&cell, scope, |queue, fx| {
                            self.consume_here((&cell, queue), &consumer, now, fx)
                        });
                        self.look_after_resume(&cell, scope);
                        taken.is_ok()
                    });
                    if !is_taken || self.is_deleted(queue) {
                        self.tell_cancelled(&consumer, scope);
                    }
                }
                Leads::Nobody => {}
            }
        }
    }

    /// A queue was deleted.
    pub(crate) fn far_queue_gone(&self, queue: QueueId, scope: &mut Scope<'_>) {
        if self.membership().is_none() {
            return;
        }
        self.remote.serving.forget_queue(queue);
        self.remote.forget_consumers(queue);
        if let Some(far) = self.remote.far(queue) {
            self.end_if_deleted(&far, scope);
        }
    }

    /// Answers, confirms and cancels whatever waits for a queue, if that is deleted. Also for whoever has added to what waits:
    /// the queue may have gone since it was looked up.
    pub(super) fn end_if_deleted(&self, far: &Far, scope: &mut Scope<'_>) {
        if !self.is_deleted(far.id) {
            return;
        }
        self.answer_gone(far.id, scope);
        self.remote.far.write().remove(&far.id);
        let mut told = Vec::new();
        let consumers = {
            let mut state = far.state.lock();
            state.publishers.values_mut().for_each(|it| it.settle_all(far.id, &mut told));
            state.publishers.values().for_each(|it| self.remote.numbers.retire(far.id, it));
            std::mem::take(&mut state.consumers)
        };
        self.tell_publishers(told, scope);
        consumers.values().for_each(|consumer| self.cancel_with_queue(consumer, scope));
    }

    /// A node is connected, as this start of it.
    pub(crate) fn link_up(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        let mut scope = Scope::new(now);
        self.drop_previous_process(node, incarnation, &mut scope);
        let was = self.remote.linked.write().insert(node, incarnation);
        if was.is_some() {
            self.suspend_node(node, &mut scope);
        }
        self.know_anew(node);
        self.share_all(node, incarnation, now);
        let earlier = |session: SessionId| {
            home_of(session.channel) == node && session.incarnation < incarnation
        };
        self.remote.serving.end_sessions(earlier);
        self.end_logged_sessions(earlier, &mut scope);
        self.begin_again_with(node, &mut scope);
        self.finish(&mut scope);
    }

    /// A node does not come back: its sessions will not publish any more.
    pub(crate) fn forget_sessions_of(&self, node: NodeId, now: Timestamp) {
        let mut scope = Scope::new(now);
        let its = |session: SessionId| home_of(session.channel) == node;
        self.remote.serving.end_sessions(its);
        self.end_logged_sessions(its, &mut scope);
        self.finish(&mut scope);
    }

    /// A node has connected with this one: what it has told before may be lost, and it may have given back what clients here
    /// had of its queues.
    pub(super) fn link_back(&self, node: NodeId, now: Timestamp) {
        self.remote.heard.write().insert(node);
        self.answer_held();
        let mut scope = Scope::new(now);
        self.begin_again_with(node, &mut scope);
        self.finish(&mut scope);
    }

    /// Nothing comes from a node any more. It may have cancelled and settled what is not known here: its consumers are
    /// suspended until it resumes them.
    pub(crate) fn link_silent(&self, node: NodeId, now: Timestamp) {
        self.remote.heard.write().remove(&node);
        self.forget_known(node);
        let mut scope = Scope::new(now);
        self.suspend_node(node, &mut scope);
        self.finish(&mut scope);
    }

    /// Whoever works with queues that a node leads goes on, if it can be asked.
    fn begin_again_with(&self, node: NodeId, scope: &mut Scope<'_>) {
        if !self.remote.is_linked(node) {
            return;
        }
        for far in self.remote.all_far() {
            if self.leader_of(far.id) == Leads::There(node) {
                self.begin_again(&far, scope);
            }
        }
        self.review_roll_calls(scope.now);
    }

    /// The connection to a node has ended.
    pub(crate) fn link_down(&self, node: NodeId, now: Timestamp) {
        self.remote.linked.write().remove(&node);
        self.answer_held();
        let mut scope = Scope::new(now);
        self.suspend_node(node, &mut scope);
        for far in self.remote.all_far() {
            let mut state = far.state.lock();
            state.consumers.values().for_each(|consumer| {
                if consumer.attached_to() == Some(node) {
                    consumer.attach(None);
                }
            });
            if state.is_idle() {
                state.waiting.clear();
            }
        }
        self.finish(&mut scope);
    }
}
