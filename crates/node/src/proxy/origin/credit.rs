//! The limit that the consumers of a channel share (`basic.qos` with `global`), where other nodes lead their queues.
//!
//! The client's node keeps the limit. Each queue keeps one of the same size, so that it sends no more than the channel could
//! take of it alone. What comes while other queues have used the limit up waits here, and has the next turn; but not while
//! another consumer has nothing to do:
//!
//! ```text
//!  the client's node  ── HeldUp ──▶  the leader: does somebody else wait?
//!                     ◀─ Recall ───
//!                     ── PutBack ─▶  it goes to him
//!                     ── Credit ──▶  after the next ack: the consumer is served again
//! ```

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::{ChannelCredit, ConsumerId, QueueId};

use crate::proxy::table::ProxyTable;
use crate::state::{NodeState, Peers, ProxyConsumer, Ready, Source, Turn};

/// Keeps queue leaders informed of the prefetch limit that a channel's consumers share.
pub(crate) struct CreditForwarder {
    peers: Arc<Peers>,
    proxies: Arc<ProxyTable>,
}

impl CreditForwarder {
    pub(super) fn new(state: &Arc<NodeState>, proxies: &Arc<ProxyTable>) -> Arc<Self> {
        Arc::new(Self { peers: Arc::clone(state.peers()), proxies: Arc::clone(proxies) })
    }

    /// A consumer shares the credit of its channel from now on.
    pub(crate) fn share_credit(&self, consumer: &ProxyConsumer, credit: Arc<ChannelCredit>) {
        consumer.share(credit);
        self.send_credit(consumer);
    }

    /// The limit that a consumer shares with others of its channel may have room.
    pub(crate) fn credit_changed(&self, consumer: &Arc<ProxyConsumer>, turn: &mut Turn<'_>) {
        for _ in 0..consumer.take_held_up() {
            let source = Source::Proxy(Arc::clone(consumer));
            turn.ready(&consumer.handle, Ready { source, consumer: consumer.spec.id });
        }
        self.send_credit(consumer);
    }

    fn send_credit(&self, consumer: &ProxyConsumer) {
        let Some(proxy) = self.proxies.get(consumer.queue) else { return };
        // It must not overtake what is being put back, or the consumer would be left out for ever.
        let _state = proxy.state.lock();
        if let Some((leader, limit)) = consumer.attached_to().zip(consumer.channel_limit()) {
            self.peers.send_request(
                leader,
                ProxyRequest::Credit { queue: proxy.id, consumer: consumer.spec.id, limit },
            );
        }
    }

    /// Tells leaders again what is held up, since somebody else may wait by now. To be called now and then.
    pub(crate) fn resend_held_up(&self) {
        for proxy in self.proxies.all() {
            for consumer in proxy.state.lock().consumers.values().filter(|it| it.is_held_up()) {
                if let Some(leader) = consumer.attached_to() {
                    self.peers.send_request(
                        leader,
                        ProxyRequest::HeldUp { queue: proxy.id, consumer: consumer.spec.id },
                    );
                }
            }
        }
    }

    /// The leader wants back what is held up for a consumer.
    pub(super) fn handle_recall(&self, leader: NodeId, queue: QueueId, consumer: ConsumerId) {
        let Some(proxy) = self.proxies.get(queue) else { return };
        let state = proxy.state.lock();
        let held = state.consumers.get(&consumer).and_then(|existing| existing.recall(leader));
        if let Some((untaken, bytes)) = held {
            self.peers.send_request(leader, ProxyRequest::PutBack { queue, consumer, untaken });
            self.peers.send_request(leader, ProxyRequest::Room { queue, consumer, bytes });
        }
    }
}
