//! The origin side of the proxy: acts for local clients towards the leaders of their queues.

mod consumers;
mod credit;
mod failover;
mod publishing;
mod replies;
mod requests;
mod settling;
mod timeouts;

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{ConfirmOutcome, ConnectionId, PublishBatch, Timestamp};

use crate::node::Node;
use crate::state::{ConnectionHandle, QueueCell, Turn, decode_delivery};

pub(crate) use self::requests::{PendingRequest, RequestKind, RequestTable};

impl Node {
    /// Takes what a node tells as the leader of a queue.
    pub(crate) fn handle_event(&self, from: NodeId, tell: ProxyEvent, now: Timestamp) {
        let mut turn = Turn::new(now);
        match tell {
            ProxyEvent::Settled { queue, session, first, n, taken } => {
                let outcome =
                    if taken { ConfirmOutcome::Accepted } else { ConfirmOutcome::Rejected };
                self.receive_confirm(queue, session, (first, n), outcome, &mut turn);
            }
            ProxyEvent::Missing { queue, session } => {
                self.resend_publishes(queue, ConnectionId(session.channel), &mut turn);
            }
            ProxyEvent::Leads { queue } => {
                if let Some(proxy) = self.remote.proxy(queue) {
                    self.resync(&proxy, &mut turn);
                }
            }
            ProxyEvent::Deliver { queue, consumer, messages } => {
                match decode_delivery(consumer, &messages) {
                    Some(delivery) => self.receive_delivery(from, queue, consumer, delivery),
                    None => tracing::error!(node = %from, "a delivery with damaged messages"),
                }
            }
            ProxyEvent::Cancelled { queue, consumer } => {
                self.cancelled_by_leader(from, queue, consumer, &mut turn)
            }
            ProxyEvent::Recall { queue, consumer } => self.handle_recall(from, queue, consumer),
            ProxyEvent::RollCall { queue, epoch } => self.answer_roll_call(from, queue, epoch),
            ProxyEvent::Reply { token, block } => self.receive_reply(from, &token, &block),
            ProxyEvent::Answer { request, queue, told } => {
                self.receive_response(from, (request, queue), told, &mut turn);
            }
        }
        self.finish(&mut turn);
    }

    /// Publishes to a queue, wherever it is led; `publisher` is none for what no client sent.
    pub(crate) fn publish(
        &self,
        cell: &Arc<QueueCell>,
        publisher: Option<&Arc<ConnectionHandle>>,
        incoming: PublishBatch,
        turn: &mut Turn<'_>,
    ) {
        if self.uses_proxy(cell, publisher) {
            return self.publish_proxied(cell.id, publisher, incoming, turn);
        }
        let now = turn.now;
        self.with_queue(cell, turn, |queue, fx| queue.publish(incoming, now, fx));
    }
}
