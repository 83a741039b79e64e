//! Direct reply-to: a channel's one consumer on the pseudo-queue receives replies without a real
//! queue.
// rabbitmq: direct reply-to

use std::sync::Arc;

use leveret_codec::amqp::basic;
use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::{tag_in_use, tag_or_generated};
use leveret_model::names;

use crate::channel::Channel;
use crate::connection::shared::Context;
use crate::error::{ChannelError, Fault};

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
        let tag = tag_or_generated(method.consumer_tag.as_str(), context.broker);
        if self.subscriber.has_consumer(&tag) {
            return Err(tag_in_use(&tag).into());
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
