//! The [`Subscriber`] of a client that has subscribed, and the subscription of each consumer.

use std::sync::{Arc, LazyLock};

use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::subscriber::{Consumers, Role, SubscribeContext};
use leveret_frontend::{ChannelStats, ConnectionSettings, Subscriber};
use leveret_model::{BrokerError, ChannelKey, ConsumerId, Delivery, QueueId, QueueMeta, Timestamp};
use smallvec::SmallVec;

use super::turn::Turn;
use crate::fault::{Fault, Reason};
use crate::store::entry::Share;

// rabbitmq: the tag of an MQTT client's consumers
static TAG: LazyLock<Arc<str>> = LazyLock::new(|| "mqtt".into());

pub(super) struct Consuming {
    pub(super) subscriber: Subscriber,
    pub(super) consumers: Consumers,
    /// Dropped while the client is idle. Only its number of acks is read, which the connection has.
    pub(super) stats: Option<Box<ChannelStats>>,
    /// When the client last settled its oldest delivery.
    pub(super) progress_at: Timestamp,
}

#[derive(Default)]
pub(super) struct Sources(SmallVec<[Source; 1]>);

impl Sources {
    #[inline]
    pub(super) fn get(&self, consumer: ConsumerId) -> Option<&Source> {
        self.0.iter().find(|source| source.consumer == consumer)
    }

    /// Returns the consumer of a shared filter, or of the session's queue.
    pub(super) fn of_filter(&self, filter: Option<&str>) -> Option<&Source> {
        self.0.iter().find(|source| source.share.as_ref().map(|it| &*it.filter) == filter)
    }
}

/// A consumer, from its request until the answer to its cancellation.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) queue: QueueId,
    consumer: ConsumerId,
    /// `None` for the session's queue.
    pub(super) share: Option<Arc<Share>>,
    /// Whether its messages leave the queue when they are delivered, which limits them to QoS 0.
    pub(super) no_ack: bool,
}

/// Messages of one consumer with consecutive delivery tags.
pub(super) struct TaggedRun {
    pub(super) source: Source,
    pub(super) delivery: Delivery,
    /// Meaningless if the source needs no settlement.
    pub(super) first_tag: u64,
}

impl TaggedRun {
    pub(super) fn skip(&mut self, n: u32) {
        self.delivery.skip(n);
        self.first_tag += u64::from(n);
    }
}

impl Consuming {
    pub(super) fn new(key: ChannelKey, prefetch: u16, config: Arc<ConnectionSettings>) -> Self {
        Self {
            subscriber: Subscriber::new(key, prefetch),
            consumers: Consumers::new(config, Role::Application),
            stats: None,
            progress_at: Timestamp(0),
        }
    }

    #[inline]
    pub(super) fn split<'a, B>(
        &'a mut self,
        cx: &'a mut Turn<'_, B>,
    ) -> (&'a mut Subscriber, SubscribeContext<'a, B>) {
        let stats = self.stats.get_or_insert_with(|| {
            let mut stats = Box::<ChannelStats>::default();
            stats.totals.ack = cx.client.counters.messages.ack;
            stats
        });
        let client = &mut *cx.client;
        let consumers = &mut self.consumers;
        let context = SubscribeContext { client, consumers, stats, broker: cx.broker, now: cx.now };
        (&mut self.subscriber, context)
    }

    /// Returns the call that starts a consumer.
    pub(super) fn subscribe<B: Broker>(
        &mut self,
        queue: &QueueMeta,
        share: Option<Arc<Share>>,
        no_ack: bool,
        sources: &mut Sources,
        cx: &mut Turn<'_, B>,
    ) -> Result<Call, Fault> {
        let (subscriber, mut cx) = self.split(cx);
        let started = subscriber.subscribe_windowed(queue, &TAG, no_ack, &mut cx);
        let (consumer, call) =
            started.map_err(|error| Fault::new(Reason::UNSPECIFIED, error.text))?;
        sources.0.push(Source { queue: queue.id, consumer, share, no_ack });
        Ok(call)
    }

    pub(super) fn on_subscribed<B: Broker>(
        &mut self,
        result: Result<(), BrokerError>,
        cx: &mut Turn<'_, B>,
    ) -> Result<(), Fault> {
        let (subscriber, mut cx) = self.split(cx);
        // The error of the queue has the more precise reason code.
        _ = subscriber.on_subscribed(result.clone(), &mut cx);
        self.stats = None;
        Ok(result?)
    }

    /// Removes the consumer of `filter`, and returns the `last` deliveries, of any consumer.
    pub(super) fn on_unsubscribed<B: Broker>(
        &mut self,
        filter: Option<&str>,
        last: Vec<Delivery>,
        sources: &mut Sources,
        cx: &mut Turn<'_, B>,
    ) -> Vec<TaggedRun> {
        let mut runs = Vec::new();
        for delivery in last {
            let Some((source, first_tag)) = self.accept(&delivery, sources, cx.now) else {
                continue;
            };
            cx.client.tap_if_watched(0, source.queue, &delivery, cx.broker);
            runs.push(TaggedRun { source, delivery, first_tag });
        }
        self.subscriber.finish_unsubscribe(&mut self.consumers);
        let cancelled = sources.of_filter(filter).map(|source| source.consumer);
        sources.0.retain(|source| Some(source.consumer) != cancelled);
        runs
    }

    /// Records a delivery, and returns its source and first tag unless its consumer is gone.
    #[inline]
    pub(super) fn accept(
        &mut self,
        delivery: &Delivery,
        sources: &Sources,
        now: Timestamp,
    ) -> Option<(Source, u64)> {
        let source = sources.get(delivery.consumer)?.clone();
        Some((source, self.subscriber.accept(delivery, &mut self.consumers, now)?))
    }
}
