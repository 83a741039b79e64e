//! The operations of a protocol that sends through a window of its own, as MQTT does.
//!
//! Such a protocol cannot send every delivery at once, leaves some out, and names the others by ids
//! of its own. It has at most one consumer per queue, which it knows by the queue's name. Its
//! client cannot requeue, so no [`Settlement::Requeue`] counts as a failed delivery.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_codec::Table;
use leveret_model::{Annotation, ConsumerId, Delivery, QueueMeta, Settlement, Timestamp};

use super::subscription::Pacing;
use super::{Consumers, Pending, SubscribeContext, Subscriber, Subscription};
use crate::broker::{Broker, Call};
use crate::error::ErrorReply;

/// The facts of a delivery that only the protocol knows.
#[derive(Clone, Copy, Debug, Default)]
pub struct WindowSlot {
    /// The id that operators see in place of the delivery tag.
    pub id: u16,
    /// Whether it must not be delivered again while its client is connected. It then has no
    /// visibility timeout, and its consumer cannot be released.
    pub is_pinned: bool,
}

/// The deliveries in a window, by tag.
pub type WindowSlots = BTreeMap<u64, WindowSlot>;

impl Subscriber {
    /// Like [`Self::subscribe`], for a queue whose permissions the caller has checked. All
    /// consumers may have the same `tag`.
    ///
    /// # Errors
    /// The queue admits no such consumer.
    pub fn subscribe_windowed<B: Broker>(
        &mut self,
        queue: &QueueMeta,
        tag: &Arc<str>,
        no_ack: bool,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(ConsumerId, Call), ErrorReply> {
        let arguments = Table::new();
        let wanted = Subscription { queue: &queue.name, tag, no_ack, exclusive: false, arguments };
        let prefetch = if no_ack { 0 } else { self.prefetch.per_consumer() };
        let (mut consumer, mut spec) =
            wanted.validate_for(queue, self.key, Pacing::Window(prefetch), cx)?;
        // Idle clients share one allocation.
        consumer.tag = Arc::clone(tag);
        spec.tag = Arc::clone(tag);
        self.await_answer(Pending::Subscribe(Box::new(consumer)));
        Ok((spec.id, Call::Consume { queue: queue.id, spec }))
    }

    /// Like [`Self::deliver`], but leaves the sending and its counters to the caller. Returns the
    /// first tag, which is 0 if the run needs no settlement, or `None` if the consumer is gone.
    #[inline]
    pub fn accept(
        &mut self,
        delivery: &Delivery,
        consumers: &mut Consumers,
        now: Timestamp,
    ) -> Option<u64> {
        let recipient = consumers.recipient(delivery, now)?;
        if recipient.consumer.no_ack {
            return Some(0);
        }
        let outstanding = &mut *self.outstanding;
        let first_tag = outstanding.take_tags(delivery.n);
        outstanding.record(recipient);
        Some(first_tag)
    }

    /// Ends [`Self::unsubscribe`], after the last deliveries are accepted. Returns the consumer's
    /// tag, unless its queue has cancelled it meanwhile.
    pub fn finish_unsubscribe(&mut self, consumers: &mut Consumers) -> Option<Arc<str>> {
        let Some(Pending::Unsubscribe(id)) = self.pending.take() else {
            unreachable!("no cancellation is pending");
        };
        consumers.remove(id).map(|consumer| consumer.tag)
    }

    /// Settles `n` deliveries for which no answer will come. That is no progress of the client, and
    /// not counted as its ack.
    #[inline]
    pub fn settle_unanswered<B: Broker>(
        &mut self,
        first_tag: u64,
        n: u32,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        self.outstanding.settle_unanswered(first_tag, n, how, cx);
    }

    /// Annotates a delivery, whose settlement must follow in the same turn.
    pub fn annotate_tag(&self, tag: u64, annotation: Annotation, broker: &mut impl Broker) {
        if let Some(delivered) = self.outstanding.get(tag)
            && broker.supports_annotations()
        {
            broker.annotate(delivered.queue, delivered.seq, annotation);
        }
    }

    /// Returns whether no earlier delivery is unsettled.
    #[inline]
    #[must_use]
    pub fn is_oldest(&self, tag: u64) -> bool {
        self.outstanding.oldest_tag() == Some(tag)
    }

    /// Tells of the deliveries in the window; the others have the id 0. Call it directly before
    /// [`Self::check_timeouts`], [`Self::holders`] and [`Self::release`].
    pub fn describe_window(&mut self, slots: WindowSlots) {
        // A subscriber without deliveries stays small.
        if self.outstanding.last_tag() > 0 {
            self.outstanding.describe_window(slots);
        }
    }

    /// Lets the consumer timeouts that are due count from `since` instead.
    pub fn restart_consumer_timeouts<B>(
        &mut self,
        since: Timestamp,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        self.outstanding.restart_overdue(since, cx.consumers.deadline(), cx.now);
    }

    /// Serves the consumers that acknowledge no further, until [`Self::resume`].
    pub fn suspend<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        let running = self.by_tag.values().filter_map(|id| cx.consumers.get(*id));
        for consumer in running.filter(|consumer| !consumer.no_ack) {
            let source = (consumer.queue, Some(consumer.id));
            self.outstanding.released().record(source, 0..=0, cx.consumers, cx.broker);
        }
    }

    /// Serves the consumers again that were suspended or released.
    #[inline]
    pub fn resume(&mut self, broker: &mut impl Broker) {
        self.outstanding.resume(broker);
    }
}
