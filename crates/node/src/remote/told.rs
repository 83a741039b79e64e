//! What the leader of a queue tells this node.

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{ConfirmOutcome, ConnectionId, ConsumerId, QueueId, Timestamp};

use super::consumer::delivery;
use crate::effects::Turn;
use crate::node::Node;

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
                match delivery(consumer, &messages) {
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

    /// Publishes of a connection were lost on the way.
    fn resend_publishes(&self, queue: QueueId, connection: ConnectionId, turn: &mut Turn<'_>) {
        let Some(proxy) = self.remote.proxy(queue) else { return };
        {
            let mut state = proxy.state.lock();
            let state = &mut *state;
            if let Some(publisher) = state.producers.get_mut(&connection) {
                publisher.rewind();
                if publisher.has_more() && !state.waiting.contains(&connection) {
                    state.waiting.push_back(connection);
                }
            }
        }
        self.send_waiting(&proxy, turn);
    }

    fn cancelled_by_leader(
        &self,
        from: NodeId,
        queue: QueueId,
        id: ConsumerId,
        turn: &mut Turn<'_>,
    ) {
        let Some(consumer) = self.proxy_consumer(queue, id) else { return };
        if consumer.attached_to() != Some(from) || consumer.is_cancelled() {
            return;
        }
        if let Some(proxy) = self.remote.proxy(queue) {
            proxy.state.lock().drop_consumer(id);
        }
        consumer.cancel();
        self.notify_cancelled(&consumer, turn);
    }
}
