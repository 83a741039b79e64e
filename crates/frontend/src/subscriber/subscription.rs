//! A request for a consumer, and its validation in RabbitMQ's order.

use std::sync::Arc;

use leveret_codec::{ReplyCode, Table};
use leveret_model::format::QueueFormat;
use leveret_model::queue::membership::MEMBER_ARGUMENT;
use leveret_model::{
    ArgumentError, BrokerError, CREDIT_ARGUMENT, ChannelKey, ConsumerSpec, QueueKind, QueueMeta,
    StreamRead, footprint, link, names,
};

use super::consumers::{Consumer, Consumers, Role};
use super::prefetch::Prefetch;
use super::{SubscribeContext, member, precondition_failed, receipts, session};
use crate::access::Access;
use crate::broker::Broker;
use crate::error::ErrorReply;
use crate::objects::{CONSUMER_BYTES, ObjectCharge};

/// A request for a consumer.
#[derive(Clone, Debug)]
pub struct Subscription<'a> {
    /// The queue's name.
    pub queue: &'a str,
    /// The name by which the client will know the consumer. An empty one is generated.
    pub tag: &'a str,
    /// Whether deliveries are acknowledged automatically.
    pub no_ack: bool,
    /// Whether the queue may have no other consumer.
    pub exclusive: bool,
    /// The arguments under their AMQP 0-9-1 names, such as `x-priority` and `x-stream-offset`.
    pub arguments: Table,
}

/// The limit on a consumer's deliveries.
#[derive(Clone, Copy)]
pub(super) enum Pacing<'a> {
    /// The prefetch of its channel.
    Prefetch(&'a Prefetch),
    /// The credit that its client grants.
    Credit,
    /// The prefetch of a protocol with a window.
    Window(u16),
}

/// Returns the error for a consumer tag that its channel already has.
#[must_use]
pub fn tag_in_use(tag: &str) -> ErrorReply {
    ErrorReply::new(ReplyCode::NOT_ALLOWED, &format!("attempt to reuse consumer tag '{tag}'"))
}

/// Returns the client's consumer tag, or generates one if it is empty.
pub fn tag_or_generated<B: Broker>(tag: &str, broker: &mut B) -> Arc<str> {
    if tag.is_empty() { names::consumer_tag(broker.random()).into() } else { tag.into() }
}

impl Subscription<'_> {
    /// Returns the records of the consumer for its connection and for its queue. The channel
    /// already has `n_consumers`.
    pub(super) fn validate<B: Broker>(
        self,
        channel: ChannelKey,
        n_consumers: usize,
        pacing: Pacing<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(Consumer, ConsumerSpec), ErrorReply> {
        let queue = Access::new(cx.client, &cx.broker.topology()).readable_queue(self.queue)?;
        queue.check_receives()?;
        cx.consumers.check_count(|| n_consumers)?;
        // The connection, the queue and the statistics each have a copy of the arguments.
        let bytes =
            CONSUMER_BYTES + self.tag.len() + 3 * footprint::table(&self.arguments) as usize;
        let (mut consumer, spec) = self.validate_for(&queue, channel, pacing, cx)?;
        let charge = ObjectCharge::new(bytes, cx.client, cx.broker)
            .inspect_err(|_| cx.consumers.end_membership(spec.id))?;
        consumer.charge = Some(Arc::new(charge));
        Ok((consumer, spec))
    }

    /// Like [`Self::validate`], without the checks of permissions and limits.
    pub(super) fn validate_for<B: Broker>(
        self,
        queue: &QueueMeta,
        channel: ChannelKey,
        pacing: Pacing<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(Consumer, ConsumerSpec), ErrorReply> {
        let Self { tag, no_ack, exclusive, mut arguments, .. } = self;
        let read = StreamRead::from_arguments(&arguments, queue.kind, &queue.resource())?;
        let (prefetch, channel_credit) = match pacing {
            Pacing::Prefetch(prefetch) => {
                check_queue_kind(queue, no_ack, prefetch)?;
                (prefetch.per_consumer(), prefetch.shared().cloned())
            }
            Pacing::Credit => (0, None),
            Pacing::Window(prefetch) => (prefetch, None),
        };
        let has_credit = matches!(pacing, Pacing::Credit);
        session::check_claim(queue, &arguments, has_credit)?;
        let has_receipts = receipts::are_requested(&arguments, queue, cx.broker)?;
        arguments.remove(link::CONSUMER_ARGUMENT);
        if cx.consumers.role() == Role::Link {
            arguments.insert(link::CONSUMER_ARGUMENT, true);
        }
        arguments.remove(CREDIT_ARGUMENT);
        arguments.remove(MEMBER_ARGUMENT);
        let mut spec = ConsumerSpec {
            id: cx.broker.next_consumer_id(),
            channel,
            tag: tag_or_generated(tag, cx.broker),
            no_ack,
            exclusive,
            prefetch,
            priority: priority(&arguments, queue)?,
            channel_credit,
            read,
            arguments: arguments.clone(),
            user: cx.client.user_name.clone(),
        };
        if has_credit {
            spec.arguments.insert(CREDIT_ARGUMENT, true);
        }
        member::join(&mut spec, queue, cx)?;
        let is_timed = is_timed(queue, pacing, cx);
        let timeout_ms =
            if is_timed { timeout_ms(&arguments, queue, pacing, cx.consumers) } else { None };
        let consumer = Consumer {
            id: spec.id,
            channel: channel.number,
            tag: spec.tag.clone(),
            queue: queue.id,
            queue_name: queue.name.clone(),
            no_ack,
            exclusive,
            prefetch: spec.prefetch,
            is_timed,
            consumer_timeout_ms: timeout_ms.unwrap_or(0),
            visibility_ms: 0,
            has_receipts,
            has_credit,
            has_window: matches!(pacing, Pacing::Window(_)),
            hides_returns: false,
            charge: None,
            gets_bcc: link::reveals_bcc(queue, &arguments),
            arguments,
        };
        Ok((consumer, spec))
    }
}

/// Rejects the consumer options that quorum queues and streams do not support.
fn check_queue_kind(
    queue: &QueueMeta,
    no_ack: bool,
    prefetch: &Prefetch,
) -> Result<(), ErrorReply> {
    if queue.kind != QueueKind::Classic && prefetch.shared_limit() > 0 {
        return Err(BrokerError::GlobalQos(queue.resource()).into());
    }
    if queue.kind != QueueKind::Stream {
        return Ok(());
    }
    let resource = queue.resource();
    if prefetch.per_consumer() == 0 {
        let text = format!("consumer prefetch count is not set for stream {resource}");
        return Err(precondition_failed(&text));
    }
    if no_ack {
        let text = format!("automatic acknowledgement not supported by stream {resource}");
        return Err(BrokerError::NotImplemented(Arc::from(text)).into());
    }
    Ok(())
}

/// Returns whether consumer and visibility timeouts apply. A session's lock stands for them, and
/// the releases below feature level 3 have none for a window.
fn is_timed<B: Broker>(
    queue: &QueueMeta,
    pacing: Pacing<'_>,
    cx: &SubscribeContext<'_, B>,
) -> bool {
    let is_held = matches!(pacing, Pacing::Window(_))
        && cx.broker.environment().level.queue_format() < QueueFormat::V3;
    cx.consumers.role() == Role::Application && !queue.requires_session() && !is_held
}

/// Returns the consumer timeout in milliseconds, if there is one.
fn timeout_ms(
    arguments: &Table,
    queue: &QueueMeta,
    pacing: Pacing<'_>,
    consumers: &Consumers,
) -> Option<u64> {
    let own = || u64::try_from(arguments.get("x-consumer-timeout")?.as_i64()?).ok();
    let of_queue = queue.settings.consumer_timeout;
    match queue.kind {
        QueueKind::Quorum => own().or(of_queue).or_else(|| consumers.config().consumer_timeout_ms),
        QueueKind::Classic if matches!(pacing, Pacing::Credit) => own().or(of_queue),
        QueueKind::Classic | QueueKind::Stream => of_queue,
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
