//! Implements [`Protocol`] for [`Connection`] by forwarding to the inherent methods.

use std::sync::Arc;

use leveret_frontend::subscriber::{SubscribeContext, Subscriber};
use leveret_frontend::{
    Broker, ChannelInfo, ConnectionConfig, ConnectionCounters, ConnectionEnd, ConnectionInfo,
    ConnectionState, Event, Notice, Output, Peer, Protocol, Put, Watchers,
};
use leveret_model::{ConnectionId, Delivery, Timestamp, Topology};

use crate::connection::Connection;
use crate::connection::shared::Context;

#[deny(clippy::missing_trait_methods)]
impl Protocol for Connection {
    const NAME: &'static str = "AMQP 0-9-1";

    fn new(id: ConnectionId, config: Arc<ConnectionConfig>, peer: Peer, now: Timestamp) -> Self {
        Self::new(id, config, peer, now)
    }

    #[inline]
    fn receive<B: Broker>(
        &mut self,
        input: &[u8],
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) -> usize {
        Self::receive(self, input, now, broker, out)
    }

    #[inline]
    fn event<B: Broker>(&mut self, event: Event, now: Timestamp, broker: &mut B, out: &mut Output) {
        Self::event(self, event, now, broker, out);
    }

    fn put<B: Broker>(
        &mut self,
        channel: u16,
        put: &Put<'_>,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
    ) {
        Self::put(self, channel, put, now, broker, out);
    }

    #[inline]
    fn tick<B: Broker>(&mut self, now: Timestamp, broker: &mut B, out: &mut Output) {
        Self::tick(self, now, broker, out);
    }

    #[inline]
    fn batch_end(&mut self, out: &mut Output) {
        Self::batch_end(self, out);
    }

    #[inline]
    fn set_delivery_time(&mut self, now: Timestamp) {
        self.shared.now = now;
    }

    #[inline]
    fn deliver(&mut self, delivery: &Delivery, out: &mut Output) -> bool {
        Self::deliver(self, delivery, out)
    }

    #[inline]
    fn tap<B: Broker>(&self, delivery: &Delivery, watchers: Watchers, broker: &mut B) {
        Self::tap(self, delivery, watchers, broker);
    }

    fn refresh_settings(&mut self, topology: &Topology) {
        self.shared.consumers.refresh_settings(topology);
    }

    #[inline]
    fn is_traced(&self, topology: &Topology) -> bool {
        Self::is_traced(self, topology)
    }

    fn closed<B: Broker>(&mut self, now: Timestamp, broker: &mut B) {
        Self::closed(self, now, broker);
    }

    #[inline]
    fn wants_read(&self) -> bool {
        Self::wants_read(self)
    }

    #[inline]
    fn has_deferred_input(&self) -> bool {
        !self.deferred.is_empty()
    }

    fn has_buffered_input(&self) -> bool {
        self.shared.buffered_bytes > 0
    }

    fn set_input_paused(&mut self, paused: bool) {
        self.core.set_input_paused(paused);
    }

    #[inline]
    fn is_closed(&self) -> bool {
        Self::is_closed(self)
    }

    #[inline]
    fn next_deadline(&self) -> Option<Timestamp> {
        Self::next_deadline(self)
    }

    #[inline]
    fn state(&self) -> ConnectionState {
        Self::state(self)
    }

    fn end(&self) -> ConnectionEnd {
        Self::end(self)
    }

    #[inline]
    fn counters(&self) -> ConnectionCounters {
        Self::counters(self)
    }

    fn container(&self) -> Option<&dyn leveret_frontend::Container> {
        None
    }

    fn info(&self) -> ConnectionInfo {
        Self::info(self)
    }

    fn channel_infos(&mut self) -> Vec<ChannelInfo> {
        Self::channel_infos(self)
    }

    fn notice<B: Broker>(&mut self, _: Notice, _: Timestamp, _: &mut B, _: &mut Output) {}

    fn visit_subscribers<B: Broker>(
        &mut self,
        now: Timestamp,
        broker: &mut B,
        out: &mut Output,
        mut visit: impl FnMut(&mut Subscriber, &mut SubscribeContext<'_, B>),
    ) {
        self.shared.now = now;
        let mut context = Context { shared: &mut self.shared, broker, out, now };
        for channel in self.channels.iter_mut() {
            let (subscriber, mut cx, _) = channel.subscriber(&mut context);
            visit(subscriber, &mut cx);
        }
        self.finish_turn(now, broker, out);
    }
}
