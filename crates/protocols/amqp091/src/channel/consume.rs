//! The methods of a consuming client, as requests to the channel's [`Subscriber`]: basic.qos,
//! consume, cancel, get, recover and the settlements, which are on the hot path.

use leveret_codec::amqp::{AMQPClass, basic};
use leveret_codec::{Table, put_method, short_string};
use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::{Input, SubscribeContext, Subscription, Tags, tag_in_use};
use leveret_frontend::{Output, Subscriber};
use leveret_model::{BrokerError, ConsumerId, Delivery, Settlement};

use crate::channel::deliver::{DeliveryEncoder, put_fetched};
use crate::channel::reply_to::REPLY_QUEUE;
use crate::channel::{Channel, PendingCall};
use crate::connection::shared::{Context, Shared};
use crate::error::{ConnectionError, Fault};

impl Channel {
    /// Handles basic.qos. `prefetch_size` is read from the payload; `amq-protocol` omits it.
    // rabbitmq: basic.qos
    pub(super) fn qos<B: Broker>(
        &mut self,
        method: &basic::Qos,
        payload: &[u8],
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let size = payload
            .get(4..8)
            .and_then(<[u8]>::first_chunk)
            .map_or(0, |size| u32::from_be_bytes(*size));
        if size != 0 {
            return Err(ConnectionError::PrefetchSize(size).into());
        }
        let (subscriber, mut cx, _) = self.subscriber(context);
        if method.global {
            subscriber.set_shared_prefetch(method.prefetch_count, &mut cx);
        } else {
            subscriber.set_prefetch(method.prefetch_count);
        }
        self.reply(AMQPClass::Basic(basic::AMQPMethod::QosOk(basic::QosOk {})), context);
        Ok(())
    }

    /// Notifies the queues if shared credit may have become available.
    #[inline]
    pub(crate) fn announce_credit<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        if self.subscriber.has_credit_to_announce() {
            let (subscriber, mut cx, _) = self.subscriber(context);
            subscriber.announce_credit(&mut cx);
        }
    }

    // rabbitmq: basic.consume
    pub(super) fn consume<B: Broker>(
        &mut self,
        method: &basic::Consume,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if method.queue.as_str() == REPLY_QUEUE {
            return self.consume_replies(method, context);
        }
        let tag = method.consumer_tag.as_str();
        let is_reply_tag = self.reply.as_ref().is_some_and(|reply| &*reply.tag == tag);
        if self.subscriber.has_consumer(tag) || is_reply_tag {
            return Err(tag_in_use(tag).into());
        }
        let subscription = Subscription {
            queue: &self.declarer.queue_name(method.queue.as_str())?,
            tag,
            no_ack: method.no_ack,
            exclusive: method.exclusive,
            arguments: Table::from(&method.arguments),
        };
        let (subscriber, mut cx, _) = self.subscriber(context);
        let call = subscriber.subscribe(subscription, &mut cx)?;
        self.call(call, PendingCall::Consume { nowait: method.nowait }, context)
    }

    pub(super) fn on_consume_result<B: Broker>(
        &mut self,
        result: Result<(), BrokerError>,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let (subscriber, mut cx, _) = self.subscriber(context);
        let tag = subscriber.on_subscribed(result, &mut cx)?;
        self.consume_ok(&tag, nowait, context);
        Ok(())
    }

    pub(super) fn consume_ok<B>(&self, tag: &str, nowait: bool, context: &mut Context<'_, B>) {
        let ok = basic::ConsumeOk { consumer_tag: short_string(tag) };
        self.reply_unless(nowait, AMQPClass::Basic(basic::AMQPMethod::ConsumeOk(ok)), context);
    }

    // rabbitmq: basic.cancel
    pub(super) fn cancel<B: Broker>(
        &mut self,
        method: &basic::Cancel,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let tag = method.consumer_tag.as_str();
        let nowait = method.nowait;
        let Some(call) = self.subscriber.unsubscribe(tag, &context.shared.consumers) else {
            self.cancel_replies(tag, context);
            self.cancel_ok(tag, nowait, context);
            return Ok(());
        };
        self.call(call, PendingCall::Cancel { nowait }, context)
    }

    /// Sends the last deliveries, and then cancel-ok.
    pub(super) fn on_cancel_completed<B: Broker>(
        &mut self,
        last: &[Delivery],
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        let frame_max = context.shared.frame_max;
        let (subscriber, mut cx, out) = self.subscriber(context);
        let mut encoder = DeliveryEncoder::new(frame_max, out);
        if let Some(tag) = subscriber.on_unsubscribed(last, &mut cx, &mut encoder) {
            self.cancel_ok(&tag, nowait, context);
        }
    }

    fn cancel_ok<B>(&self, tag: &str, nowait: bool, context: &mut Context<'_, B>) {
        let ok = basic::CancelOk { consumer_tag: short_string(tag) };
        self.reply_unless(nowait, AMQPClass::Basic(basic::AMQPMethod::CancelOk(ok)), context);
    }

    /// Removes a consumer whose queue is gone. Sends basic.cancel if the client has the
    /// `consumer_cancel_notify` capability.
    // rabbitmq: consumer cancel notification
    pub(crate) fn on_consumer_cancelled<B>(
        &mut self,
        id: ConsumerId,
        context: &mut Context<'_, B>,
    ) {
        if self.is_waiting() {
            // rabbitmq: a channel handles no other event while it waits for an answer
            self.deferred_cancels.push(id);
            return;
        }
        let consumers = &mut context.shared.consumers;
        if let Some(tag) = self.subscriber.on_cancelled(id, consumers)
            && consumers.hears_cancels()
        {
            put_cancel(self.key.number, &tag, context.out);
        }
    }

    /// Handles the cancellations that were deferred during a pending call.
    pub(super) fn send_deferred_cancels<B>(&mut self, context: &mut Context<'_, B>) {
        for id in std::mem::take(&mut self.deferred_cancels) {
            self.on_consumer_cancelled(id, context);
        }
    }

    // rabbitmq: basic.get
    pub(super) fn get<B: Broker>(
        &mut self,
        method: &basic::Get,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let queue = self.declarer.queue_name(method.queue.as_str())?;
        let (subscriber, mut cx, _) = self.subscriber(context);
        let call = subscriber.fetch(&queue, method.no_ack, &mut cx)?;
        self.call(call, PendingCall::Get, context)
    }

    /// Sends basic.get-ok or basic.get-empty.
    pub(super) fn on_get_result<B: Broker>(
        &mut self,
        result: Result<Option<(Delivery, u64)>, BrokerError>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let (subscriber, mut cx, _) = self.subscriber(context);
        if let Some(message) = subscriber.on_fetched(result, &mut cx)? {
            put_fetched(self.key.number, context.shared.frame_max, &message, context.out);
        } else {
            self.reply(AMQPClass::Basic(basic::AMQPMethod::GetEmpty(basic::GetEmpty {})), context);
        }
        Ok(())
    }

    /// Handles basic.ack, basic.nack and basic.reject. With `multiple`, tag 0 means all.
    // rabbitmq: ack, nack, reject
    #[inline]
    pub(super) fn settle<B: Broker>(
        &mut self,
        tag: u64,
        multiple: bool,
        how: Settlement,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let tags = match (multiple, tag) {
            (false, _) => Tags::One(tag),
            (true, 0) => Tags::All,
            (true, _) => Tags::Through(tag),
        };
        let (subscriber, mut cx, _) = self.subscriber(context);
        Ok(subscriber.settle(tags, how, &mut cx)?)
    }

    /// Handles basic.recover and basic.recover-async.
    // rabbitmq: recover
    pub(super) fn recover<B: Broker>(
        &mut self,
        requeue: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if !requeue {
            return Err(ConnectionError::RecoverWithoutRequeue.into());
        }
        let (subscriber, mut cx, _) = self.subscriber(context);
        subscriber.recover(&mut cx);
        Ok(())
    }

    /// Requeues the deliveries that are held too long, and sends basic.cancel for the consumers
    /// that a consumer timeout cancels.
    pub(crate) fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let input = if self.buffered_bytes > 0 { Input::HeldBack } else { input };
        let number = self.key.number;
        let (subscriber, mut cx, out) = self.subscriber(context);
        Ok(subscriber.check_timeouts(input, &mut cx, |tag| put_cancel(number, tag, out))?)
    }

    /// Borrows the subscriber together with its context and the output.
    #[inline]
    pub(crate) fn subscriber<'a, B>(
        &'a mut self,
        context: &'a mut Context<'_, B>,
    ) -> (&'a mut Subscriber, SubscribeContext<'a, B>, &'a mut Output) {
        let Shared { client, consumers, .. } = &mut *context.shared;
        let stats = &mut self.stats;
        let broker = &mut *context.broker;
        let now = context.now;
        let cx = SubscribeContext { client, consumers, stats, broker, now };
        (&mut self.subscriber, cx, &mut *context.out)
    }
}

fn put_cancel(channel: u16, tag: &str, out: &mut Output) {
    let cancel = basic::Cancel { consumer_tag: short_string(tag), nowait: true };
    put_method(out.buf(), channel, &AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)));
}
