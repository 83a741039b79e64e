//! Reports a client's messages to the vhost's firehose and to distributed tracing. Publishes with a
//! cached route, and deliveries, reach this module only while one of the two is enabled.
// rabbitmq: rabbit_trace

use leveret_codec::Properties;
use leveret_model::{Block, Delivery, NewRecord, QueueId, Record, Topology};

use crate::broker::{Broker, Report, Tap, TapEvent, Watchers};
use crate::client::ClientState;

impl ClientState {
    /// Returns whether the firehose is enabled for the client's vhost.
    #[must_use]
    pub fn is_traced(&self, topology: &Topology) -> bool {
        topology.vhost(&self.vhost).is_some_and(|vhost| vhost.info().tracing)
    }

    /// Reports a message that was published on `channel` and routed to `targets`.
    pub(crate) fn tap_published<B: Broker>(
        &self,
        channel: u16,
        record: &NewRecord<'_>,
        targets: &[QueueId],
        watchers: Watchers,
        broker: &mut B,
    ) {
        let mut block = Block::with_capacity(record.stored_len(), 1);
        block.push(record);
        notify(watchers, &self.tap(channel, TapEvent::Published(targets), block.record(0)), broker);
    }

    /// Reports messages that were delivered from `queue` on `channel`.
    pub fn tap_delivered<B: Broker>(
        &self,
        channel: u16,
        queue: QueueId,
        delivery: &Delivery,
        watchers: Watchers,
        broker: &mut B,
    ) {
        for at in delivery.first..delivery.first + delivery.n {
            let record = delivery.block.record(at);
            let redelivered = delivery.redelivered || record.redelivered();
            let event = TapEvent::Delivered { queue, redelivered };
            notify(watchers, &self.tap(channel, event, record), broker);
        }
    }

    /// Like [`Self::tap_delivered`], but looks up the watchers itself. Use it for messages that
    /// arrive in an [`Answer`](crate::Answer), which the node does not report.
    pub fn tap_if_watched<B: Broker>(
        &self,
        channel: u16,
        queue: QueueId,
        delivery: &Delivery,
        broker: &mut B,
    ) {
        let firehose = self.is_traced(&broker.topology());
        let watchers = Watchers { firehose, traces: broker.followed() };
        if !watchers.is_none() {
            self.tap_delivered(channel, queue, delivery, watchers, broker);
        }
    }

    fn tap<'a>(&'a self, channel: u16, event: TapEvent<'a>, record: Record<'a>) -> Tap<'a> {
        let vhost = &*self.vhost;
        let user = &*self.user_name;
        let peer = &*self.peer.address;
        Tap { vhost, user, peer, channel, event, record }
    }
}

fn notify<B: Broker>(watchers: Watchers, tap: &Tap<'_>, broker: &mut B) {
    if watchers.firehose {
        broker.report(Report::Firehose(tap));
    }
    if watchers.traces.is_none() {
        return;
    }
    let headers = Properties::new(tap.record.properties()).headers();
    if let Some(context) = watchers.traces.context(headers) {
        broker.report(Report::Span(context, tap));
    }
}
