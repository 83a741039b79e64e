//! [`CreditSubscriber`]: one consumer in credit mode, such as a receiving link of AMQP 1.0.
//!
//! The delivery count follows from the delivery tags, so a delivery costs nothing here.

use std::ops::Range;

use leveret_engine::{
    AmendError, Amendment, Annotation, BrokerError, ChannelKey, ConsumerId, ConsumerNotice,
    Delivery, Flow, Probe, QueueId, QueueKind, Reason, Record, Report, Settlement,
};

use super::subscription::Pacing;
use super::{Pending, SubscribeContext, Subscriber, Subscription, Tags};
use crate::broker::{Broker, Call};
use crate::error::ErrorReply;
use crate::extension::Request;

/// A consumer that receives only as many messages as its client grants. It needs a channel key of
/// its own.
#[derive(Debug)]
pub struct CreditSubscriber {
    /// Makes and settles its deliveries. It must get no other consumer.
    pub subscriber: Subscriber,
    id: ConsumerId,
    queue: QueueId,
    kind: QueueKind,
    /// The value that [`Self::delivery_count`] may reach.
    limit: u64,
    n_skipped: u64,
    n_voided: u64,
    /// The number of the last flow that the node was sent.
    n_flows: u64,
    is_draining: bool,
    /// The number of the first flow that has asked for an echo which is not answered.
    echo_since: Option<u64>,
    is_active: Option<bool>,
}

/// The credit that a client grants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFlow {
    /// The value that [`CreditSubscriber::delivery_count`] may reach. No delivery exceeds the
    /// latest limit, even if an earlier one was higher.
    pub limit: u64,
    /// Asks for [`CreditEvent::Drained`]. A later flow without it ends the drain with an echo.
    pub drain: bool,
    /// Asks for [`CreditEvent::Echo`].
    pub echo: bool,
}

/// An event for the client. It follows the deliveries that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreditEvent {
    /// The delivery count has reached the limit, by deliveries or by voiding the credit.
    Drained {
        /// The number of ready messages.
        available: u64,
    },
    /// Answers an echo.
    Echo {
        /// The number of ready messages.
        available: u64,
    },
    /// It has become or ceased to be the single active consumer, or has started as either.
    Active(bool),
    /// The queue has settled a message without the headers and reason of its [`Modification`].
    ModificationRefused(AmendError),
}

/// The changes to a message that accompany its requeue or rejection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Modification<'a> {
    /// The reason for its dead letter.
    pub reason: Option<Reason>,
    /// The delay of this requeue.
    pub delay_ms: Option<u64>,
    /// The fields of a table, which are merged into its headers.
    pub headers: &'a [u8],
}

/// Why a delivery is not modified and settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ModifyError {
    /// No such delivery waits for its settlement.
    #[error("unknown delivery")]
    UnknownTag,
    /// The modification is invalid.
    #[error(transparent)]
    Refused(#[from] AmendError),
}

/// Returns the failed deliveries of a message, in its queue and before it was dead-lettered.
#[must_use]
pub fn failed_deliveries(delivery: &Delivery, record: &Record<'_>) -> u32 {
    delivery.returns.failed.saturating_add(record.failures().into())
}

impl CreditSubscriber {
    /// Validates a consumer, and returns it with the call that starts it. It has no credit yet.
    ///
    /// # Errors
    /// As for [`Subscriber::subscribe`].
    pub fn subscribe<B: Broker>(
        key: ChannelKey,
        subscription: Subscription<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(Self, Call), ErrorReply> {
        let (consumer, spec) = subscription.validate(key, 0, Pacing::Credit, cx)?;
        cx.stats.evict_deleted_queues(cx.broker);
        let (id, queue) = (consumer.id, consumer.queue);
        let kind = cx.broker.topology().queue_by_id(queue).map_or(QueueKind::Classic, |it| it.kind);
        let mut subscriber = Subscriber::new(key, 0);
        subscriber.await_answer(Pending::Subscribe(Box::new(consumer)));
        let (limit, n_skipped, n_voided, n_flows) = Default::default();
        let (is_draining, echo_since, is_active) = Default::default();
        let new = Self {
            subscriber,
            id,
            queue,
            kind,
            limit,
            n_skipped,
            n_voided,
            n_flows,
            is_draining,
            echo_since,
            is_active,
        };
        Ok((new, Call::Consume { queue, spec }))
    }

    /// Registers the consumer if its queue has accepted it, and passes on its credit.
    ///
    /// # Errors
    /// The queue has refused the consumer.
    pub fn on_subscribed<B: Broker>(
        &mut self,
        result: Result<(), BrokerError>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(), ErrorReply> {
        self.subscriber.on_subscribed(result, cx)?;
        self.send_flow(cx);
        Ok(())
    }

    /// Returns the consumer's id, which its deliveries have.
    #[must_use]
    pub fn id(&self) -> ConsumerId {
        self.id
    }

    /// Returns the consumer's queue.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        self.queue
    }

    /// Returns the number of deliveries that were not skipped, plus the credit that was voided.
    #[must_use]
    pub fn delivery_count(&self) -> u64 {
        (self.subscriber.outstanding.last_tag() - self.n_skipped).saturating_add(self.n_voided)
    }

    /// Returns the number of messages that the consumer may still receive.
    #[must_use]
    pub fn credit(&self) -> u64 {
        self.limit.saturating_sub(self.delivery_count())
    }

    /// Replaces the credit. The consumer need not have started.
    pub fn flow<B: Broker>(&mut self, flow: LinkFlow, cx: &mut SubscribeContext<'_, B>) {
        if flow.echo || self.is_draining && !flow.drain {
            self.echo_since.get_or_insert(self.n_flows + 1);
        }
        (self.limit, self.is_draining) = (flow.limit, flow.drain);
        self.send_flow(cx);
    }

    /// Acknowledges deliveries that the protocol has filtered out, and gives their credit back.
    /// Call it once for each, in the turn of [`Notice::Delivered`](crate::Notice::Delivered).
    pub fn skip<B: Broker>(
        &mut self,
        tags: impl IntoIterator<Item = u64>,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        let before = self.n_skipped;
        for tag in tags {
            self.n_skipped += 1;
            if self.subscriber.is_unacked(tag) {
                let settled = self.subscriber.settle(Tags::One(tag), Settlement::Ack, cx);
                debug_assert!(settled.is_ok(), "{settled:?}");
            }
        }
        assert!(self.n_skipped <= self.subscriber.outstanding.last_tag(), "skipped twice");
        if self.n_skipped > before {
            self.send_flow(cx);
        }
    }

    fn send_flow<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        if self.subscriber.by_tag.is_empty() {
            return;
        }
        let probe = match self.echo_since {
            _ if self.is_draining => Probe::Drain,
            Some(_) => Probe::Echo,
            None => Probe::None,
        };
        self.n_flows += 1;
        let flow = Flow { number: self.n_flows, credit: self.credit(), probe };
        cx.client.flush_settles(cx.broker);
        let request = Request::Flow { queue: self.queue, consumer: self.id, flow };
        cx.broker.request(self.subscriber.key, request);
    }

    /// Applies a [`Notice::Consumer`](crate::Notice::Consumer). Returns `None` if it is outdated.
    pub fn on_notice(&mut self, notice: ConsumerNotice) -> Option<CreditEvent> {
        match notice {
            ConsumerNotice::Report(report) => self.on_report(report),
            ConsumerNotice::Active(is_active) => {
                let is_new = self.is_active.replace(is_active) != Some(is_active);
                is_new.then_some(CreditEvent::Active(is_active))
            }
            ConsumerNotice::AmendRefused(error) => Some(CreditEvent::ModificationRefused(error)),
        }
    }

    fn on_report(&mut self, report: Report) -> Option<CreditEvent> {
        let Report { number, available, is_drained } = report;
        // A later flow has granted the credit again that an earlier drain has voided.
        if is_drained && self.is_draining && number == self.n_flows {
            self.n_voided += self.credit();
            (self.is_draining, self.echo_since) = (false, None);
            return Some(CreditEvent::Drained { available });
        }
        self.echo_since.take_if(|since| *since <= number).map(|_| CreditEvent::Echo { available })
    }

    /// Modifies a delivered message, and requeues or rejects it. A delivery that has timed out is
    /// left as it is.
    ///
    /// # Errors
    /// The tag is unknown, or the modification is invalid. Nothing is settled then.
    pub fn settle_modified<B: Broker>(
        &mut self,
        tag: u64,
        how: Settlement,
        modification: Modification<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(), ModifyError> {
        if how != Settlement::Ack
            && modification != Modification::default()
            && let Some(delivered) = self.subscriber.outstanding.get(tag)
        {
            if self.kind == QueueKind::Stream {
                return Err(AmendError::Stream.into());
            }
            let (key, Modification { reason, delay_ms, headers }) =
                (self.subscriber.key, modification);
            let amendment = Amendment {
                annotation: Annotation { reason, delay_ms },
                headers: headers.to_vec(),
                author: Some((key, self.id)),
            };
            amendment.check()?;
            let (queue, position) = (self.queue, delivered.seq);
            cx.broker.request(key, Request::Amend { queue, position, amendment });
        }
        self.subscriber.settle(Tags::One(tag), how, cx).map_err(|_| ModifyError::UnknownTag)
    }

    /// Requeues the deliveries that have exceeded their consumer timeout, and passes their tags to
    /// `released`. The consumer stays, and rests for one timeout if the queue has others. Call it
    /// in place of [`Subscriber::check_ack_timeouts`].
    pub fn release_timed_out<B: Broker>(
        &mut self,
        cx: &mut SubscribeContext<'_, B>,
        mut released: impl FnMut(Range<u64>),
    ) {
        let outstanding = &mut self.subscriber.outstanding;
        let late = outstanding.overdue(cx.consumers.timers(), cx.now);
        let Some(first) = late.first() else { return };
        cx.broker.rest(self.queue, self.id, first.value.timeout_ms.into());
        outstanding.time_out(&late, cx, |_: QueueId, _: &super::Consumers| ());
        late.iter().for_each(|run| released(run.first..run.first + u64::from(run.n)));
    }

    /// Like [`Subscriber::close`], at the client's request. Only a classic queue counts the
    /// unsettled deliveries as failed.
    // rabbitmq: AMQP 1.0 detach, seen with 4.3
    pub fn detach<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        let is_failure = self.kind == QueueKind::Classic;
        let how = if is_failure { Settlement::RequeueFailed } else { Settlement::Requeue };
        self.subscriber.close_with(how, cx);
    }
}
