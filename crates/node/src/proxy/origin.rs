//! The origin side of the proxy: forwards the operations of local clients to queue leaders, and
//! dispatches the leaders' events.

mod consumers;
mod credit;
mod failover;
mod locks;
mod lookups;
mod publishing;
mod replies;
mod requests;
mod settling;

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::calls::ProxyNotice;
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest};
use leveret_engine::queue::Attempt;
use leveret_engine::{ConfirmOutcome, PublishBatch, QueueId, Timestamp};
use leveret_frontend::subscriber::{LockId, LockRequest};

use self::consumers::ProxyConsumers;
use self::credit::CreditForwarder;
use self::failover::OriginFailover;
use self::locks::LockKeeper;
use self::lookups::Lookups;
use self::publishing::PublishForwarder;
use self::replies::ReplyForwarder;
use self::requests::{RequestTable, Requester};
use self::settling::SettleForwarder;
use super::confirms::ConfirmRelay;
use super::leader::LeaderProxy;
use super::table::ProxyTable;
use crate::events::Events;
use crate::executor::QueueExecutor;
use crate::proposals::Deletions;
use crate::remote::RemoteClients;
use crate::state::{
    ConnectionHandle, DeliveryGate, LockCall, LockCallId, NodeState, QueueCell, Turn,
    connection_of, decode_delivery,
};

pub(crate) use self::lookups::overwrites;
pub(crate) use self::requests::{PendingRequest, RequestKind};

/// Acts for local clients on queues that are replicated or led by another node.
pub(crate) struct OriginProxy {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    confirms: Arc<ConfirmRelay>,
    publishes: Arc<PublishForwarder>,
    consumers: Arc<ProxyConsumers>,
    credit: Arc<CreditForwarder>,
    gate: Arc<DeliveryGate>,
    settles: Arc<SettleForwarder>,
    requests: Arc<Requester>,
    replies: Arc<ReplyForwarder>,
    failover: Arc<OriginFailover>,
    locks: Arc<LockKeeper>,
    lookups: Lookups,
}

impl OriginProxy {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(crate) fn new(
        state: &Arc<NodeState>,
        events: &Arc<Events>,
        deletions: &Arc<Deletions>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        confirms: &Arc<ConfirmRelay>,
        leader: &Arc<LeaderProxy>,
    ) -> Arc<Self> {
        let open_requests = Arc::<RequestTable>::default();
        let publishes = PublishForwarder::new(state, proxies, leader);
        let consumers = ProxyConsumers::new(state, events, remote, executor, proxies, leader);
        let credit = CreditForwarder::new(state, proxies);
        let settles = SettleForwarder::new(state, executor, proxies);
        let requests = Requester::new(
            state,
            events,
            deletions,
            executor,
            proxies,
            leader,
            &open_requests,
            &publishes,
            &consumers,
        );
        let replies = ReplyForwarder::new(state);
        let locks = LockKeeper::new(state, proxies, &settles);
        let failover = OriginFailover::new(
            state,
            executor,
            proxies,
            leader,
            &open_requests,
            &publishes,
            &consumers,
            &settles,
            &requests,
        );
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            confirms: Arc::clone(confirms),
            lookups: Lookups::new(state, leader, &locks, &publishes),
            locks,
            publishes,
            consumers,
            credit,
            gate: DeliveryGate::new(state.peers(), state.memory()),
            settles,
            requests,
            replies,
            failover,
        })
    }

    pub(crate) fn publishes(&self) -> &PublishForwarder {
        &self.publishes
    }

    pub(crate) fn consumers(&self) -> &ProxyConsumers {
        &self.consumers
    }

    pub(crate) fn credit(&self) -> &CreditForwarder {
        &self.credit
    }

    pub(crate) fn settles(&self) -> &SettleForwarder {
        &self.settles
    }

    pub(crate) fn requests(&self) -> &Requester {
        &self.requests
    }

    pub(crate) fn locks(&self) -> &LockKeeper {
        &self.locks
    }

    pub(crate) fn lookups(&self) -> &Lookups {
        &self.lookups
    }

    pub(crate) fn replies(&self) -> &ReplyForwarder {
        &self.replies
    }

    pub(crate) fn failover(&self) -> &OriginFailover {
        &self.failover
    }

    /// Handles an event from a queue's leader.
    pub(crate) fn handle_event(&self, from: NodeId, event: ProxyEvent, now: Timestamp) {
        let mut turn = Turn::new(now);
        match event {
            ProxyEvent::Settled { queue, session: producer, first, n, taken } => {
                let outcome =
                    if taken { ConfirmOutcome::Accepted } else { ConfirmOutcome::Rejected };
                self.confirms.receive_confirm(queue, producer, (first, n), outcome, &mut turn);
            }
            ProxyEvent::Missing { queue, session: producer } => {
                if self.proxies.has_producer(queue, producer) {
                    self.publishes.resend_publishes(queue, connection_of(producer), &mut turn);
                } else if !self.state.is_deleted(queue) {
                    let end = ProxyRequest::EndSession { queue, session: producer };
                    self.state.peers().send_request(from, end);
                }
            }
            ProxyEvent::Leads { queue } => {
                if let Some(proxy) = self.proxies.get(queue) {
                    self.failover.resync(&proxy, &mut turn);
                }
            }
            ProxyEvent::Deliver { queue, consumer, messages } => {
                match decode_delivery(consumer, &messages, |packed| self.gate.unpack(from, packed))
                {
                    Some(delivery) => {
                        let charge = self.gate.charge_rest(from, &delivery.block);
                        self.consumers.receive_delivery(from, queue, delivery, charge)
                    }
                    None => {
                        tracing::error!(node = %from, "dropping corrupt proxied delivery")
                    }
                }
            }
            ProxyEvent::Cancelled { queue, consumer } => {
                self.consumers.cancelled_by_leader(from, queue, consumer, &mut turn)
            }
            ProxyEvent::Recall { queue, consumer } => {
                self.credit.handle_recall(from, queue, consumer)
            }
            ProxyEvent::RollCall { queue, epoch } => {
                self.consumers.answer_roll_call(from, queue, epoch)
            }
            ProxyEvent::Reply { token, block } => self.replies.receive_reply(from, &token, &block),
            ProxyEvent::Answer { request, queue, told: response } => {
                self.requests.receive_response(from, (request, queue), response, &mut turn);
            }
        }
        self.state.finish(&mut turn);
    }

    /// Like [`Self::handle_event`], for a notice.
    pub(super) fn handle_notice(&self, from: NodeId, notice: ProxyNotice, turn: &mut Turn<'_>) {
        match notice {
            ProxyNotice::Consumer { queue, channel, consumer, notice } => {
                self.consumers.receive_notice((from, queue), (channel, consumer), notice);
            }
            ProxyNotice::Session { queue, consumer, notice } => {
                // A consumer that has left or moved meanwhile needs no answer from this leader.
                if let Some(consumer) = self.proxies.consumer(queue, consumer) {
                    consumer.receive_session_notice(from, notice);
                }
            }
            ProxyNotice::Unstored { queue, producer, first, n } => {
                self.confirms.receive_unstored(queue, producer, (first, n), turn);
            }
            ProxyNotice::AskAgain { request, queue } => {
                self.requests.send_open(queue, vec![request], turn);
            }
            ProxyNotice::Looked { id, epoch, progress } => {
                self.lookups.receive(id, epoch, progress, turn.now);
            }
            ProxyNotice::Lock {
                id: (incarnation, step),
                queue,
                connection,
                number,
                settlement,
            } => {
                let lock = LockId { connection, number };
                let settlement = settlement.map(locks::from_wire);
                let call = LockCall {
                    id: LockCallId { node: from, incarnation, step },
                    request: LockRequest { queue, lock, settlement },
                };
                self.lookups.serve_lock_call(&call, turn);
            }
            ProxyNotice::ReplyChecked { channel, is_alive } => {
                self.replies.end_check(from, channel, is_alive);
            }
        }
    }

    /// Publishes to a queue, directly or through its proxy. `publisher` is `None` for messages that
    /// the node publishes itself, such as dead letters. A client's attempts are all of one kind.
    pub(crate) fn publish(
        &self,
        cell: &Arc<QueueCell>,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        attempt: Attempt,
        turn: &mut Turn<'_>,
    ) {
        if self.publishes.uses_proxy(cell, publisher) {
            return self.forward(cell.id, publisher, incoming, attempt, turn);
        }
        let now = turn.now;
        self.executor
            .with_queue(cell, turn, |queue, fx| queue.publish_as(incoming, attempt, now, fx));
    }

    /// Publishes through the queue's proxy. If the queue was deleted meanwhile, confirms at once.
    pub(crate) fn publish_proxied(
        &self,
        queue: QueueId,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        turn: &mut Turn<'_>,
    ) {
        let attempt = publisher.map_or(Attempt::Final, |it| it.attempt());
        self.forward(queue, publisher, incoming, attempt, turn);
    }

    fn forward(
        &self,
        queue: QueueId,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        attempt: Attempt,
        turn: &mut Turn<'_>,
    ) {
        if let Some(proxy) = self.publishes.forward(queue, publisher, incoming, attempt, turn) {
            self.requests.end_if_deleted(&proxy, turn);
        }
    }
}
