//! Manages local consumers of queues that another node leads.
//!
//! Deliveries from the leader wait in the consumer's inbox until its connection takes them. On a
//! leader change, consumers move between the local queue and its proxy.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::{ProxyRequest, Roster, SettleAction, SettledRange};
use leveret_engine::seq::RangeSet;
use leveret_engine::{
    BrokerError, Budget, ChannelKey, ConsumerId, ConsumerNotice, Delivery, Effects, HandOver,
    Queue, QueueId, Resumed, SeqRange, Timestamp,
};
use leveret_frontend::contract::Event;

use crate::events::Events;
use crate::executor::QueueExecutor;
use crate::proxy::leader::LeaderProxy;
use crate::proxy::settlements::requeued;
use crate::proxy::table::{Followed, ProxyTable, QueueProxy};
use crate::remote::RemoteClients;
use crate::state::{
    Leads, NodeState, Peers, ProxyConsumer, QueueCell, Ready, Route, Source, Taking, Turn,
    UnreadCharge, ranges_of, row,
};

/// Serves the local consumers of queues that another node leads.
pub(crate) struct ProxyConsumers {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    events: Arc<Events>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
}

impl ProxyConsumers {
    pub(super) fn new(
        state: &Arc<NodeState>,
        events: &Arc<Events>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            events: Arc::clone(events),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
        })
    }

    /// Cancels a consumer whose queue was deleted. A consumer that awaits `basic.consume-ok` is
    /// cancelled after that response instead.
    pub(super) fn cancel_with_queue(&self, consumer: &ProxyConsumer, turn: &mut Turn<'_>) {
        consumer.release_unacked();
        if consumer.is_announced() && !consumer.is_cancelled() {
            consumer.cancel();
            self.notify_cancelled(consumer, turn);
        }
    }

    /// Reports a broker-initiated cancel to the client and the event exchange. The caller must not
    /// hold a queue or proxy lock.
    pub(super) fn notify_cancelled(&self, consumer: &ProxyConsumer, turn: &mut Turn<'_>) {
        let ProxyConsumer { queue_name, spec, handle, .. } = consumer;
        handle.mailbox.post(Event::Cancelled { channel: spec.channel, consumer: spec.id });
        self.events.publish_client_event(handle, turn, |client| {
            client.cancelled_by_broker(queue_name, spec)
        });
    }

    /// Takes one batch from a consumer's inbox, and sends the leader the resulting no-ack
    /// acknowledgement and flow control updates. Returns whether more of the batch remains.
    pub(crate) fn take_deliveries(
        &self,
        consumer: &ProxyConsumer,
        budget: Budget,
        taking: Taking,
        out: &mut Vec<Delivery>,
    ) -> bool {
        let taken = consumer.take(budget, taking, out);
        let queue = consumer.queue;
        let id = consumer.spec.id;
        if let Some(leader) = taken.leader {
            if let Some(range) = taken.ack {
                if let Some(proxy) = self.proxies.get(queue) {
                    proxy.state.lock().note_acked([range]);
                }
                let settled = SettledRange { consumer: Some(id), range, how: SettleAction::Ack };
                self.peers
                    .send_request(leader, ProxyRequest::Settle { queue, settles: vec![settled] });
            }
            // The lookup lists the proxy for the review that repeats the report.
            if taken.is_held_up && self.proxies.get(queue).is_some() {
                self.peers.send_request(leader, ProxyRequest::HeldUp { queue, consumer: id });
            }
            if let Some(bytes) = taken.room {
                self.peers.send_request(leader, ProxyRequest::Room { queue, consumer: id, bytes });
            }
        }
        taken.more
    }

    /// Returns the window that [`Taking::ForDisk`] has withheld to the consumer's leader.
    pub(crate) fn return_window(&self, consumer: &ProxyConsumer) {
        if let Some((leader, bytes)) = consumer.take_window() {
            let room =
                ProxyRequest::Room { queue: consumer.queue, consumer: consumer.spec.id, bytes };
            self.peers.send_request(leader, room);
        }
    }

    /// Returns whether the consumer's leader is reachable, so that a cancel can fetch its final
    /// deliveries.
    pub(crate) fn is_served(&self, consumer: &ProxyConsumer) -> bool {
        consumer.attached_to().is_some_and(|leader| self.peers.is_reachable(leader))
    }

    /// Cancels a consumer and returns the deliveries to send before `basic.cancel-ok`: the contents
    /// of its inbox, or none if its channel is closing or this node has no lease.
    pub(crate) fn end_consumer(
        &self,
        consumer: &ProxyConsumer,
        hand_over: HandOver,
        turn: &mut Turn<'_>,
    ) -> Vec<Delivery> {
        if consumer.is_announced() && !consumer.is_cancelled() {
            self.events.consumer_cancelled(
                &consumer.handle,
                (consumer.queue, &consumer.spec),
                hand_over,
                turn,
            );
        }
        let mut last = Vec::new();
        if hand_over == HandOver::AtOnce && self.state.has_lease(turn.now) {
            let all = Budget { records: u32::MAX, bytes: u32::MAX };
            let mut before = None;
            while before != Some(last.len()) {
                before = Some(last.len());
                self.take_deliveries(consumer, all, Taking::ForClient, &mut last);
            }
        }
        self.cancel_consumer(consumer, hand_over);
        last
    }

    /// Cancels a consumer at its leader, which requeues the deliveries that the client has not
    /// taken.
    pub(super) fn cancel_consumer(&self, consumer: &ProxyConsumer, hand_over: HandOver) {
        let queue = consumer.queue;
        let id = consumer.spec.id;
        let leader = consumer.attached_to();
        let (untaken, is_done) = consumer.cancel();
        if let Some(proxy) = self.proxies.get(queue) {
            let mut state = proxy.state.lock();
            let is_link = leveret_engine::link::is_consumer(&consumer.spec.arguments);
            state.consumer_left |= leader.is_none() && consumer.is_announced() && !is_link;
            if is_done {
                state.consumers.remove(&id);
            }
        }
        if let Some(leader) = leader {
            self.peers.send_request(
                leader,
                ProxyRequest::Cancel { queue, consumer: id, untaken, hand_over },
            );
        }
    }

    /// Cancels a consumer at the leader that it is leaving, as release 0.1.0 does.
    pub(super) fn cancel_at_old_leader(&self, consumer: &ProxyConsumer) {
        let queue = consumer.queue;
        let hand_over = HandOver::AtOnce;
        let cancel = ProxyRequest::Cancel {
            queue,
            consumer: consumer.spec.id,
            untaken: Vec::new(),
            hand_over,
        };
        if let Some(leader) = consumer.attached_to() {
            self.peers.send_request(leader, cancel);
        }
    }

    /// Puts a delivery from the leader into its consumer's inbox.
    pub(super) fn receive_delivery(
        &self,
        from: NodeId,
        queue: QueueId,
        delivery: Delivery,
        charge: UnreadCharge,
    ) {
        let id = delivery.consumer;
        let range = SeqRange { first: delivery.first_seq, n: delivery.n };
        let Some(consumer) =
            self.proxies.consumer(queue, id).filter(|existing| !existing.is_cancelled())
        else {
            if self.peers.leader_of(queue) != Leads::There(from) {
                // The consumer may have moved to the new leader, and a cancel could make the
                // old one delete the queue. It drops its consumers when it learns of the change.
                return;
            }
            // The consumer was cancelled while this delivery was in flight, or before its leader
            // learned of its election.
            let untaken = vec![range];
            let hand_over = HandOver::AtOnce;
            return self.peers.send_request(
                from,
                ProxyRequest::Cancel { queue, consumer: id, untaken, hand_over },
            );
        };
        let arrived = consumer.arrived(from, delivery, charge);
        if arrived.is_new {
            let source = Source::Proxy(Arc::clone(&consumer));
            consumer.handle.mailbox.ready(Ready { source, consumer: id });
        }
        if let Some(range) = arrived.back {
            let settled = SettledRange { consumer: Some(id), range, how: SettleAction::Requeue };
            self.peers.send_request(from, ProxyRequest::Settle { queue, settles: vec![settled] });
            consumer.resend_flow(&self.peers);
        }
        if let Some(bytes) = arrived.room {
            self.peers.send_request(from, ProxyRequest::Room { queue, consumer: id, bytes });
        }
    }

    /// Passes a leader's notice to a consumer in credit mode or in a group.
    pub(super) fn receive_notice(
        &self,
        (from, queue): (NodeId, QueueId),
        (channel, consumer): (ChannelKey, ConsumerId),
        notice: ConsumerNotice,
    ) {
        if matches!(notice, ConsumerNotice::AmendRefused(_)) {
            // It concerns a settlement, which any leader may have applied.
            self.state.connections().notify(channel, Event::Consumer { channel, consumer, notice });
        } else if let Some(consumer) = self.proxies.consumer(queue, consumer) {
            consumer.receive_notice(from, notice, &self.peers);
        }
    }

    /// Adds a consumer of a local client to a queue that this node now leads. The caller holds the
    /// queue's lock and calls `RollCallDriver::after_resume` afterwards.
    pub(super) fn consume_locally(
        &self,
        (cell, queue): (&QueueCell, &mut Queue),
        consumer: &ProxyConsumer,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        if consumer.is_member() {
            // It has stayed in the proxy until now, so that it has missed no settlement.
            if let Some(proxy) = self.proxies.get(cell.id) {
                proxy.state.lock().consumers.remove(&consumer.spec.id);
            }
        }
        let spec = consumer.local_spec();
        let proxy = match self.proxies.get(cell.id) {
            Some(proxy) if consumer.is_announced() => proxy,
            _ => {
                cell.check_not_deleting(queue)?;
                return queue.consume(spec, now, fx);
            }
        };
        let mut state = proxy.state.lock();
        let was_active = consumer.was_active();
        // The client may have settled some of its messages since the leader changed.
        let held = match consumer.is_member() {
            // Other consumers of a stream may hold and settle the same offsets.
            true => consumer.held(),
            // A local no-ack consumer holds nothing, so this node keeps its claim on them.
            false if spec.no_ack => Vec::new(),
            false => state.still_held(&consumer.held()),
        };
        let resumed = Resumed { held: &held, lost: &[], was_active };
        let adopted = queue.resume(spec, resumed, now, fx)?;
        for range in &adopted {
            // The queue sees their settlement as that of its own deliveries.
            state.earlier.remove(row(*range));
            queue.unclaim(self.peers.me().0, *range);
        }
        drop(state);
        if let Some(flow) = consumer.flow() {
            queue.set_flow(consumer.spec.id, flow, None, now, fx);
        }
        if consumer.is_cancelled() {
            queue.cancel(consumer.spec.id, HandOver::AtOnce, now, fx);
        }
        self.leader.roll_call().note_resumed(cell.id, was_active);
        Ok(())
    }

    /// Claims the messages that local clients hold from earlier epochs in a queue that this node
    /// leads.
    pub(super) fn claim_locally(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        let (Some(cell), now) = (self.state.queues().get(proxy.id), turn.now) else { return };
        self.executor.with_queue(&cell, turn, |queue, fx| {
            let held = ranges_of(&proxy.state.lock().earlier);
            self.leader.roll_call().claim((&cell, queue), (self.peers.me(), None), &held, now, fx);
        });
        self.executor.poll_replica(&cell, turn);
    }

    /// Passes the deliveries of this node's previous epoch to the proxy, if it leads again.
    pub(crate) fn keep_own_deliveries(&self, queue: QueueId) {
        let Some(cell) = self.state.queues().get(queue) else { return };
        let _queue = cell.queue.lock();
        let left = cell.replica.lock().as_mut().map(|driver| driver.take_local_unacked());
        if let Some(left) = left.filter(|left| !left.is_empty()) {
            let proxy = self.proxies.get_or_create(queue);
            let mut state = proxy.state.lock();
            state.followed.detach();
            state.inherit(left);
        }
    }

    /// Ends a leader change: the proxy has inherited all that it will.
    pub(crate) fn forget_early_settlements(&self, queue: QueueId) {
        if let Some(proxy) = self.proxies.get(queue) {
            proxy.state.lock().settled_early = RangeSet::new();
        }
    }

    /// Sends a queue's roster to its leader. It must follow the requests that resume the consumers.
    pub(super) fn send_roster(&self, proxy: &QueueProxy, leader: NodeId, epoch: Epoch) {
        // Send under the lock, so that no consumer starts or ends in between.
        let mut state = proxy.state.lock();
        let message = ProxyRequest::Roster { queue: proxy.id, roster: state.roster() };
        self.peers.send_frame(leader, Frame::Ask(epoch, message));
    }

    /// Reports that no client here uses a non-durable queue that was dropped because its node is
    /// fenced. The queue lives on there. That node calls the roll when it returns, but this one may
    /// have been so far behind in the Raft log that it has answered with its consumers.
    pub(super) fn leave_fenced_home<'a>(
        &self,
        queue: QueueId,
        consumers: impl Iterator<Item = &'a Arc<ProxyConsumer>>,
        fetched: &RangeSet,
    ) {
        let Route::There(home, epoch) = self.peers.route(queue) else { return };
        let is_fenced = queue.is_transient() && !self.peers.metadata().is_live(home);
        if !is_fenced || !self.peers.uses_rosters() {
            return;
        }
        // A roster releases only the messages of the consumers that it ends.
        let how = SettleAction::Requeue;
        let mut settles = Vec::new();
        for range in ranges_of(fetched) {
            settles.push(SettledRange { consumer: None, range, how });
        }
        for consumer in consumers.filter(|consumer| consumer.is_cancelled()) {
            settles.extend(requeued(consumer.spec.id, &consumer.held()));
        }
        if !settles.is_empty() {
            self.peers.send_request(home, ProxyRequest::Settle { queue, settles });
        }
        let message = ProxyRequest::Roster { queue, roster: Roster::default() };
        self.peers.send_frame(home, Frame::Ask(epoch, message));
    }

    /// Answers a roll call. If consumers have yet to move to that leader, the resync sends the
    /// roster instead.
    pub(super) fn answer_roll_call(&self, from: NodeId, queue: QueueId, epoch: Epoch) {
        let _guard = self.proxies.lock_consumers();
        let cell = self.state.queues().get(queue);
        if cell.is_none() && !queue.is_transient() {
            // One of the two nodes is behind in the Raft log. If the queue is deleted, an empty
            // roster would make the leader redeliver messages that local clients still hold.
            return;
        }
        let has_consumers = |queue: &Queue| {
            queue.consumers().next().is_some() || !queue.leaving_members().is_empty()
        };
        if cell.is_some_and(|cell| has_consumers(&cell.queue.lock())) {
            return;
        }
        let Some(proxy) = self.proxies.get(queue) else {
            let message = ProxyRequest::Roster { queue, roster: Roster::default() };
            return self.peers.send_frame(from, Frame::Ask(epoch, message));
        };
        // Until the proxy has resynchronized with this leader, it may buffer acks that must precede
        // the roster.
        let followed = proxy.state.lock().followed;
        if [Followed::Synced(Route::There(from, epoch)), Followed::Unused].contains(&followed) {
            self.send_roster(&proxy, from, epoch);
        }
    }

    /// Moves the local consumers and their unacked messages from a queue to its proxy, because this
    /// node no longer leads the queue.
    pub(crate) fn move_consumers(&self, queue: QueueId, turn: &mut Turn<'_>) {
        let Some(cell) = self.state.queues().get(queue) else { return };
        let _guard = self.proxies.lock_consumers();
        let mut flows = BTreeMap::new();
        let mut members = Vec::new();
        let mut leaving = Vec::new();
        let (name, active, specs, taken) = self.executor.with_queue(&cell, turn, |queue, _| {
            let unacked = queue.unreserved_ranges();
            let n_unacked: u64 = unacked.iter().map(|range| u64::from(range.n)).sum();
            let mut taken = self.remote.consumers().locally_unacked(queue.id(), unacked);
            if taken.len() < n_unacked {
                Rare::DeposedWithRemoteDeliveries.reached();
            }
            let left = cell.replica.lock().as_mut().map(|driver| driver.take_local_unacked());
            left.iter().flat_map(RangeSet::iter).for_each(|range| taken.insert(range));
            let active = queue.established_active_consumer();
            flows.extend(queue.flows());
            members = queue.held_by_members();
            let mut specs = queue.leaving_members();
            leaving.extend(specs.iter().map(|spec| spec.id));
            specs.extend(queue.detach_consumers());
            queue.reserve_outstanding();
            (Arc::clone(queue.name()), active, specs, taken)
        });
        let local =
            specs.into_iter().filter(|spec| !self.peers.is_foreign(spec.channel.connection.0));
        let moved: Vec<_> = local
            .filter_map(|spec| {
                let handle = self.state.connections().get(spec.channel.connection)?;
                handle.note_proxied(queue);
                let named = (queue, Arc::clone(&name));
                let was_active = active == Some(spec.id);
                let flow = flows.get(&spec.id).copied();
                let consumer = ProxyConsumer::from_local(named, spec, handle, was_active, flow);
                if leaving.contains(&consumer.spec.id) {
                    consumer.cancel();
                }
                Some(Arc::new(consumer))
            })
            .collect();
        if !moved.is_empty() || !taken.is_empty() {
            let proxy = self.proxies.get_or_create(queue);
            let existing = moved.into_iter().map(|consumer| (consumer.spec.id, consumer));
            let mut state = proxy.state.lock();
            state.followed = Followed::Detached(Leads::Here);
            state.consumers.extend(existing);
            members.iter().for_each(|(id, held)| state.inherit_member(*id, held));
            state.inherit(taken);
        }
    }

    pub(super) fn cancelled_by_leader(
        &self,
        from: NodeId,
        queue: QueueId,
        id: ConsumerId,
        turn: &mut Turn<'_>,
    ) {
        let Some(consumer) = self.proxies.consumer(queue, id) else { return };
        if consumer.attached_to() != Some(from) || consumer.is_cancelled() {
            return;
        }
        if let Some(proxy) = self.proxies.get(queue) {
            proxy.state.lock().drop_consumer(id);
        }
        // The event may have crossed a request that resumes the consumer.
        let untaken = consumer.cancel().0;
        let hand_over = HandOver::AtOnce;
        self.peers
            .send_request(from, ProxyRequest::Cancel { queue, consumer: id, untaken, hand_over });
        self.notify_cancelled(&consumer, turn);
    }
}
