//! basic.consume, basic.cancel and basic.get.

use std::sync::Arc;

use leveret_codec::amqp::{AMQPClass, basic};
use leveret_codec::{Table, short_string};
use leveret_engine::{
    ArgumentError, BrokerError, ConsumerId, ConsumerSpec, Delivery, HandOver, QueueId, QueueKind,
    QueueMeta, StreamRead, Topology, link, names,
};
use leveret_frontend::{Broker, Call};

use crate::channel::deliver::GetResult;
use crate::channel::reply_to::REPLY_QUEUE;
use crate::channel::visibility::visibility_timeout_ms;
use crate::channel::{Channel, PendingCall};
use crate::connection::shared::Context;
use crate::error::{ChannelError, ConnectionError, Fault};

/// The connection's record of a consumer.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    pub(crate) id: ConsumerId,
    /// The channel's number.
    pub(crate) channel: u16,
    pub(crate) tag: Arc<str>,
    pub(crate) queue: QueueId,
    pub(crate) queue_name: Arc<str>,
    pub(crate) no_ack: bool,
    pub(crate) exclusive: bool,
    pub(crate) prefetch: u16,
    pub(crate) arguments: Table,
    /// The acknowledgement timeout in milliseconds; 0 means none.
    ack_timeout_ms: u64,
    /// The queue's visibility timeout in milliseconds; 0 means none.
    pub(crate) visibility_ms: u64,
    /// Whether its deliveries carry a receipt.
    pub(crate) has_receipts: bool,
    /// Whether it is the link of a federated exchange, whose deliveries have their `BCC` header.
    pub(crate) gets_bcc: bool,
}

impl Consumer {
    /// Returns the acknowledgement timeout in milliseconds; 0 means none. A visibility timeout
    /// replaces it.
    #[inline]
    pub(crate) fn ack_timeout_ms(&self) -> u64 {
        if self.visibility_ms > 0 { 0 } else { self.ack_timeout_ms }
    }

    /// Reads the settings of its queue that a policy changes for a running consumer.
    pub(crate) fn refresh_settings(&mut self, topology: &Topology) {
        if let Some(queue) = topology.queue_by_id(self.queue)
            && !link::is_consumer(&self.arguments)
        {
            self.visibility_ms = visibility_timeout_ms(queue, self.no_ack);
        }
    }
}

impl Channel {
    // rabbitmq: basic.consume
    pub(crate) fn consume<B: Broker>(
        &mut self,
        method: &basic::Consume,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if method.queue.as_str() == REPLY_QUEUE {
            return self.consume_replies(method, context);
        }
        let tag = method.consumer_tag.as_str();
        let is_reply_tag = self.reply.as_ref().is_some_and(|reply| &*reply.tag == tag);
        if self.consumers.contains_key(tag) || is_reply_tag {
            return Err(ConnectionError::ConsumerTagReused(tag.to_owned()).into());
        }
        let name = self.queue_name(method.queue.as_str())?;
        let queue = context.access(&context.broker.topology()).readable_queue(&name)?;
        if let Some(max) = context.shared.config.consumer_max_per_channel
            && self.consumers.len() >= max as usize
        {
            return Err(ConnectionError::ConsumerMax(max).into());
        }
        let arguments = Table::from(method.arguments.clone());
        let read = StreamRead::from_arguments(&arguments, queue.kind, &queue.resource())?;
        self.check_queue_kind(&queue, method.no_ack)?;
        self.stats.evict_deleted_queues(context.broker);
        let has_receipts = self.enable_receipts(&arguments, &queue, context.broker)?;
        let consumer = Consumer { has_receipts, ..self.new_consumer(method, &queue, context) };
        let spec = self.consumer_spec(&consumer, read, &queue, context)?;
        let waiting = PendingCall::Consume { consumer: Box::new(consumer), nowait: method.nowait };
        self.call(Call::Consume { queue: queue.id, spec }, waiting, context)
    }

    /// Rejects the consumer options that quorum queues and streams do not support.
    fn check_queue_kind(&self, queue: &QueueMeta, no_ack: bool) -> Result<(), Fault> {
        if queue.kind == QueueKind::Classic {
            return Ok(());
        }
        if self.has_global_limit() {
            return Err(BrokerError::GlobalQos(queue.resource()).into());
        }
        if queue.kind == QueueKind::Stream {
            if self.prefetch == 0 {
                return Err(ChannelError::StreamPrefetch(queue.resource()).into());
            }
            if no_ack {
                let resource = queue.resource();
                let text = format!("automatic acknowledgement not supported by stream {resource}");
                return Err(BrokerError::NotImplemented(Arc::from(text)).into());
            }
        }
        Ok(())
    }

    fn new_consumer<B: Broker>(
        &self,
        method: &basic::Consume,
        queue: &QueueMeta,
        context: &mut Context<'_, B>,
    ) -> Consumer {
        let mut arguments = Table::from(method.arguments.clone());
        let is_link = context.shared.capabilities.is_link;
        arguments.remove(link::CONSUMER_ARGUMENT);
        if is_link {
            arguments.insert(link::CONSUMER_ARGUMENT, true);
        }
        let of_queue = queue.settings.consumer_timeout;
        let timeout = match queue.kind {
            _ if is_link => None,
            QueueKind::Quorum => {
                let own = arguments.get("x-consumer-timeout");
                let own = own.and_then(|value| u64::try_from(value.as_i64()?).ok());
                own.or(of_queue).or(context.shared.config.consumer_timeout_ms)
            }
            QueueKind::Classic | QueueKind::Stream => of_queue,
        };
        Consumer {
            id: context.broker.next_consumer_id(),
            channel: self.key.number,
            tag: self.new_tag(method.consumer_tag.as_str(), context),
            queue: queue.id,
            queue_name: queue.name.clone(),
            no_ack: method.no_ack,
            exclusive: method.exclusive,
            prefetch: self.prefetch,
            gets_bcc: link::reveals_bcc(queue, &arguments),
            arguments,
            ack_timeout_ms: timeout.unwrap_or(0),
            visibility_ms: 0,
            has_receipts: false,
        }
    }

    fn consumer_spec<B: Broker>(
        &self,
        consumer: &Consumer,
        read: StreamRead,
        queue: &QueueMeta,
        context: &Context<'_, B>,
    ) -> Result<ConsumerSpec, BrokerError> {
        Ok(ConsumerSpec {
            id: consumer.id,
            channel: self.key,
            tag: consumer.tag.clone(),
            no_ack: consumer.no_ack,
            exclusive: consumer.exclusive,
            prefetch: consumer.prefetch,
            priority: priority(&consumer.arguments, queue)?,
            channel_credit: self.credit.clone(),
            read,
            arguments: consumer.arguments.clone(),
            user: context.shared.client.user_name.clone(),
        })
    }

    /// Returns the client's consumer tag, or generates one if it is empty.
    pub(super) fn new_tag<B: Broker>(&self, tag: &str, context: &mut Context<'_, B>) -> Arc<str> {
        if tag.is_empty() {
            return Arc::from(names::consumer_tag(context.broker.random()));
        }
        Arc::from(tag)
    }

    /// Registers a consumer that its queue has accepted, and sends consume-ok.
    pub(super) fn on_consume_accepted<B: Broker>(
        &mut self,
        mut consumer: Consumer,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        consumer.refresh_settings(&context.broker.topology());
        self.consumers.insert(consumer.tag.clone(), consumer.id);
        self.consume_ok(&consumer.tag, nowait, context);
        context.shared.consumers.insert(consumer.id, consumer);
    }

    pub(super) fn consume_ok<B: Broker>(
        &self,
        tag: &Arc<str>,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        let ok = basic::ConsumeOk { consumer_tag: short_string(tag) };
        self.reply_unless(nowait, AMQPClass::Basic(basic::AMQPMethod::ConsumeOk(ok)), context);
    }

    // rabbitmq: basic.cancel
    pub(crate) fn cancel<B: Broker>(
        &mut self,
        method: &basic::Cancel,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let tag = method.consumer_tag.as_str();
        let Some(id) = self.consumers.remove(tag) else {
            self.cancel_replies(tag, context);
            self.cancel_ok(tag, method.nowait, context);
            return Ok(());
        };
        let Some(consumer) = context.shared.consumers.get(&id) else { return Ok(()) };
        let (queue, hand_over) = (consumer.queue, HandOver::AtOnce);
        let waiting = PendingCall::Cancel { consumer: id, nowait: method.nowait };
        self.call(Call::Cancel { queue, consumer: id, hand_over }, waiting, context)
    }

    /// Sends the cancelled consumer's remaining deliveries, along with earlier ones for other
    /// consumers, and then cancel-ok.
    pub(super) fn on_cancel_completed<B: Broker>(
        &mut self,
        id: ConsumerId,
        last: &[Delivery],
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        let frame_max = context.shared.frame_max;
        for delivery in last {
            let Some(consumer) = context.shared.consumers.get(&delivery.consumer) else { continue };
            let queue = consumer.queue;
            let deadline = context.shared.ack_timer.start(consumer.ack_timeout_ms(), context.now);
            let counted = self.deliver(consumer, delivery, deadline, frame_max, context.out);
            let timer = &mut context.shared.visibility_timer;
            self.start_visibility_timeout(delivery.n, consumer.visibility_ms, timer, context.now);
            context.shared.client.counters.messages.add(&counted);
            context.shared.client.tap_if_watched(self.key.number, queue, delivery, context.broker);
        }
        if let Some(consumer) = context.shared.consumers.remove(&id) {
            self.cancel_ok(&consumer.tag, nowait, context);
        }
    }

    pub(super) fn cancel_ok<B: Broker>(
        &self,
        tag: &str,
        nowait: bool,
        context: &mut Context<'_, B>,
    ) {
        let ok = basic::CancelOk { consumer_tag: short_string(tag) };
        self.reply_unless(nowait, AMQPClass::Basic(basic::AMQPMethod::CancelOk(ok)), context);
    }

    /// Removes a consumer whose queue is gone. Sends basic.cancel if the client has the
    /// `consumer_cancel_notify` capability.
    // rabbitmq: consumer cancel notification
    pub(crate) fn on_consumer_cancelled<B: Broker>(
        &mut self,
        id: ConsumerId,
        context: &mut Context<'_, B>,
    ) {
        if self.is_waiting() {
            // rabbitmq: a channel handles no other event while it waits for an answer
            self.deferred_cancels.push(id);
            return;
        }
        let Some(consumer) = context.shared.consumers.remove(&id) else { return };
        self.consumers.remove(&consumer.tag);
        if context.shared.capabilities.consumer_cancel_notify {
            let cancel = basic::Cancel { consumer_tag: short_string(&consumer.tag), nowait: true };
            self.reply(AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)), context);
        }
    }

    /// Handles the cancellations that were deferred during a pending call.
    pub(super) fn send_deferred_cancels<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        for id in std::mem::take(&mut self.deferred_cancels) {
            self.on_consumer_cancelled(id, context);
        }
    }

    // rabbitmq: basic.get
    pub(crate) fn get<B: Broker>(
        &mut self,
        method: &basic::Get,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let name = self.queue_name(method.queue.as_str())?;
        let queue = context.access(&context.broker.topology()).queue_for_get(&name)?;
        self.stats.evict_deleted_queues(context.broker);
        let visibility_ms = visibility_timeout_ms(&queue, method.no_ack);
        let (queue, no_ack) = (queue.id, method.no_ack);
        let waiting = PendingCall::Get { queue, no_ack, visibility_ms };
        self.call(Call::Get { queue, no_ack }, waiting, context)
    }

    /// Sends basic.get-ok or basic.get-empty.
    pub(super) fn on_get_result<B: Broker>(
        &mut self,
        queue: QueueId,
        no_ack: bool,
        visibility_ms: u64,
        found: Option<&(Delivery, u64)>,
        context: &mut Context<'_, B>,
    ) {
        let delivery = found.map(|(delivery, _)| delivery);
        self.stats.record_get(&mut context.shared.client, queue, delivery, no_ack);
        let Some((delivery, remaining)) = found else {
            let empty = basic::AMQPMethod::GetEmpty(basic::GetEmpty {});
            self.reply(AMQPClass::Basic(empty), context);
            return;
        };
        self.put_get_result(
            &GetResult { queue, delivery, remaining: *remaining, no_ack },
            context.shared,
            context.out,
        );
        let timer = &mut context.shared.visibility_timer;
        self.start_visibility_timeout(1, visibility_ms, timer, context.now);
        context.shared.client.tap_if_watched(self.key.number, queue, delivery, context.broker);
    }
}

/// Returns the consumer's `x-priority` argument, or 0.
fn priority(arguments: &Table, queue: &QueueMeta) -> Result<i32, BrokerError> {
    let Some(value) = arguments.get("x-priority") else { return Ok(0) };
    if let Some(number) = value.as_i64() {
        return Ok(number.clamp(i32::MIN.into(), i32::MAX.into()) as i32);
    }
    let kind = value.kind().name();
    Err(BrokerError::InvalidArgument(Box::new(ArgumentError::Invalid {
        argument: Arc::from("x-priority"),
        resource: queue.resource(),
        reason: Arc::from(format!("\"expected integer, got {kind}\"")),
    })))
}
