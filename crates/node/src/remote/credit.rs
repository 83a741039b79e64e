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
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest};
use leveret_engine::{ChannelCredit, ConsumerId, QueueId, SeqRange};

use super::ProxyConsumer;
use super::settling::requeued;
use crate::effects::Turn;
use crate::mailbox::{Ready, Source};
use crate::node::Node;

/// What one consumer has taken of its channel's credit, in messages.
pub(super) struct CreditShare {
    pub(super) credit: Arc<ChannelCredit>,
    consumer: ConsumerId,
    /// For what its client has.
    spent: u32,
    /// For what it is about to be handed.
    unspent: u32,
}

impl CreditShare {
    /// That of a consumer whose client has `spent` messages already.
    pub(super) fn new(credit: Arc<ChannelCredit>, consumer: ConsumerId, spent: u32) -> Self {
        credit.force_take(spent);
        Self { credit, consumer, spent, unspent: 0 }
    }

    /// Sees to credit for `n` messages; for how many there is some.
    pub(super) fn reserve(&mut self, n: u32) -> u32 {
        self.unspent += self.credit.try_take(self.consumer, n.saturating_sub(self.unspent));
        self.unspent.min(n)
    }

    /// How many of `n` messages the client is handed.
    pub(super) fn spend(&mut self, n: u32) -> u32 {
        let n = self.reserve(n);
        self.unspent -= n;
        self.spent += n;
        n
    }

    /// Gives back what was spent on `n` messages, or all if that is less.
    pub(super) fn give_back(&mut self, n: u32) {
        let n = n.min(self.spent);
        self.spent -= n;
        self.credit.give_back(n);
    }

    pub(super) fn give_unspent_back(&mut self) {
        self.credit.give_back(std::mem::take(&mut self.unspent));
    }
}

/// On the client's node.
impl Node {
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
        let Some(proxy) = self.remote.proxy(consumer.queue) else { return };
        // It must not overtake what is being put back, or the consumer would be left out for ever.
        let _state = proxy.state.lock();
        if let Some((leader, limit)) = consumer.attached_to().zip(consumer.channel_limit()) {
            self.send_request(
                leader,
                ProxyRequest::Credit { queue: proxy.id, consumer: consumer.spec.id, limit },
            );
        }
    }

    /// Tells leaders again what is held up, since somebody else may wait by now. To be called now and then.
    pub(crate) fn resend_held_up(&self) {
        for proxy in self.remote.all_proxies() {
            for consumer in proxy.state.lock().consumers.values().filter(|it| it.is_held_up()) {
                if let Some(leader) = consumer.attached_to() {
                    self.send_request(
                        leader,
                        ProxyRequest::HeldUp { queue: proxy.id, consumer: consumer.spec.id },
                    );
                }
            }
        }
    }

    /// The leader wants back what is held up for a consumer.
    pub(super) fn handle_recall(&self, leader: NodeId, queue: QueueId, consumer: ConsumerId) {
        let Some(proxy) = self.remote.proxy(queue) else { return };
        let state = proxy.state.lock();
        let held = state.consumers.get(&consumer).and_then(|known| known.recall(leader));
        if let Some((untaken, bytes)) = held {
            self.send_request(leader, ProxyRequest::PutBack { queue, consumer, untaken });
            self.send_request(leader, ProxyRequest::Room { queue, consumer, bytes });
        }
    }
}

/// On the leader's node.
impl Node {
    pub(super) fn handle_credit(&self, consumer: ConsumerId, limit: u32, turn: &mut Turn<'_>) {
        let Some(cell) = self.remote.consumers.queue_of(consumer) else { return };
        let now = turn.now;
        self.with_queue(&cell, turn, |queue, fx| {
            queue.remote_credit_changed(consumer, limit, now, fx)
        });
    }

    pub(super) fn handle_held_up(&self, from: NodeId, consumer: ConsumerId) {
        let Some(cell) = self.remote.consumers.queue_of(consumer) else { return };
        if cell.queue.lock().is_wanted_by_other_channel(consumer) {
            self.send_event(from, ProxyEvent::Recall { queue: cell.id, consumer });
        }
    }

    pub(super) fn handle_put_back(
        &self,
        from: NodeId,
        consumer: ConsumerId,
        untaken: &[SeqRange],
        turn: &mut Turn<'_>,
    ) {
        let Some(cell) = self.remote.consumers.queue_of(consumer) else { return };
        let now = turn.now;
        self.with_queue(&cell, turn, |queue, fx| {
            let sorted =
                self.remote.consumers.split_settles(from, cell.id, &requeued(consumer, untaken));
            let ranges: Vec<_> = sorted.present.iter().map(|done| done.range).collect();
            queue.return_undelivered(consumer, &ranges, now, fx);
        });
    }
}
