//! What a channel tells those who watch messages: the firehose of a vhost whose tracing is on, and whoever follows traces.
//! Publishes that have a known route and deliveries do not come here unless somebody watches them.
// rabbitmq: rabbit_trace

use leveret_engine::{Block, Delivery, NewRecord, QueueId, Record, Topology};
use leveret_frontend::{Broker, Tap, TapEvent, Watchers};

use crate::channel::Channel;
use crate::connection::shared::Shared;

impl Channel {
    /// Tells of a message that was published and routed.
    pub(super) fn tap_published<B: Broker>(
        &self,
        record: &NewRecord<'_>,
        targets: &[QueueId],
        watchers: Watchers,
        (shared, broker): (&Shared, &mut B),
    ) {
        let mut block = Block::with_capacity(record.stored_len(), 1);
        block.push(record);
        let event = TapEvent::Published(targets);
        watchers.notify(&shared.tap(self.key.number, event, block.record(0)), broker);
    }

    /// Tells of messages that are delivered from a queue.
    pub(crate) fn tap_delivered<B: Broker>(
        &self,
        queue: QueueId,
        delivery: &Delivery,
        watchers: Watchers,
        (shared, broker): (&Shared, &mut B),
    ) {
        for at in delivery.first..delivery.first + delivery.n {
            let record = delivery.block.record(at);
            let redelivered = delivery.redelivered || record.redelivered();
            let event = TapEvent::Delivered { queue, redelivered };
            watchers.notify(&shared.tap(self.key.number, event, record), broker);
        }
    }
}

impl Shared {
    fn tap<'a>(&'a self, channel: u16, event: TapEvent<'a>, record: Record<'a>) -> Tap<'a> {
        let (vhost, user, peer) = (&*self.vhost, &*self.user_name, &*self.peer.address);
        Tap { vhost, user, peer, channel, event, record }
    }

    /// Whether messages of the connection's vhost are copied to its firehose.
    pub(crate) fn is_traced(&self, topology: &Topology) -> bool {
        topology.vhost(&self.vhost).is_some_and(|vhost| vhost.info().tracing)
    }
}
