//! Direct reply-to: a channel's one consumer on the pseudo-queue receives replies without a real
//! queue.
// rabbitmq: direct reply-to

use std::sync::Arc;

use leveret_codec::amqp::basic;
use leveret_engine::names;
use leveret_frontend::{Broker, REPLY_PREFIX};

use crate::channel::Channel;
use crate::connection::shared::Context;
use crate::error::{ChannelError, ConnectionError, Fault};

/// The name of the pseudo-queue.
pub(crate) const REPLY_QUEUE: &str = names::REPLY_TO;

/// A channel's direct reply-to consumer.
#[derive(Debug)]
pub(crate) struct ReplyConsumer {
    pub(crate) tag: Arc<str>,
    pub(crate) token: Arc<str>,
}

impl Channel {
    /// Handles basic.consume on the pseudo-queue.
    pub(crate) fn consume_replies<B: Broker>(
        &mut self,
        method: &basic::Consume,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        if !method.no_ack {
            return Err(ChannelError::ReplyConsumerAcks.into());
        }
        if self.reply.is_some() {
            return Err(ChannelError::ReplyConsumerSet.into());
        }
        let tag = self.new_tag(method.consumer_tag.as_str(), context);
        if self.consumers.contains_key(&tag) {
            return Err(ConnectionError::ConsumerTagReused(tag.to_string()).into());
        }
        let token = context.broker.open_reply(self.key);
        self.reply = Some(ReplyConsumer { tag: tag.clone(), token });
        self.consume_ok(&tag, method.nowait, context);
        Ok(())
    }

    /// Removes the reply consumer if it has this tag, and returns whether it did.
    pub(crate) fn cancel_replies<B: Broker>(
        &mut self,
        tag: &str,
        context: &mut Context<'_, B>,
    ) -> bool {
        if self.reply.as_ref().is_none_or(|reply| &*reply.tag != tag) {
            return false;
        }
        self.close_replies(context);
        true
    }

    pub(crate) fn close_replies<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        if self.reply.take().is_some() {
            context.broker.close_reply(self.key);
        }
    }
}

/// Checks a name for queue.declare. Returns `Some(true)` for the pseudo-queue or a live reply
/// address, `Some(false)` for a dead reply address, and `None` for an ordinary name.
pub(crate) fn probe<B: Broker>(name: &str, broker: &B) -> Option<bool> {
    if name == REPLY_QUEUE {
        return Some(true);
    }
    name.strip_prefix(REPLY_PREFIX).map(|token| broker.reply_alive(token))
}
