//! Closes a channel: cancels its consumers and requeues its deliveries, in RabbitMQ's order.

use leveret_codec::amqp::{AMQPClass, channel};
use leveret_codec::short_string;
use leveret_frontend::ChannelException;
use leveret_frontend::contract::{Broker, Call, Report};

use crate::channel::method_names::method_name;
use crate::channel::{Channel, PendingCall, State};
use crate::connection::shared::Context;
use crate::error::ChannelError;

impl Channel {
    /// Handles channel.close. close-ok is sent once all consumers are cancelled.
    // rabbitmq: channel.close
    pub(crate) fn close_by_client<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        self.flush_confirms_before_close(context);
        self.release(context);
        self.state = State::ClosedByClient;
        self.finish_close(context);
    }

    /// Closes the channel because of an error. Further frames are dropped until close-ok.
    // rabbitmq: error classes
    pub(crate) fn close_by_server<B: Broker>(
        &mut self,
        error: &ChannelError,
        context: &mut Context<'_, B>,
    ) {
        self.flush_confirms_before_close(context);
        let reply = error.reply();
        context.broker.report(Report::ChannelFailed(&ChannelException {
            user: &context.shared.client.user_name,
            vhost: &context.shared.client.vhost,
            channel: self.key.number,
            method: method_name(self.method),
            reply: &reply,
        }));
        let (class_id, method_id) = self.method;
        let close = channel::Close {
            reply_code: reply.code.0,
            reply_text: short_string(&reply.text),
            class_id,
            method_id,
        };
        self.reply(AMQPClass::Channel(channel::AMQPMethod::Close(close)), context);
        self.release(context);
        self.state = State::ClosedByServer;
    }

    /// Sends close-ok if no consumer is still being cancelled.
    pub(super) fn finish_close<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        if self.state == State::ClosedByClient && !self.subscriber.is_cancelling() {
            self.reply(
                AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})),
                context,
            );
            self.state = State::Gone;
        }
    }

    /// Releases the channel's resources, and abandons its pending call.
    pub(crate) fn release<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        // The node never counted a refused channel, but it will count one whose open is still
        // pending.
        let counted = self.state == State::Open || matches!(self.waiting, Some(PendingCall::Open));
        context.shared.buffered_bytes -= std::mem::take(&mut self.buffered_bytes);
        self.buffered = crate::channel::buffered_frames::BufferedFrames::default();
        self.content.take(&mut context.shared.incomplete);
        self.close_replies(context);
        self.waiting = None;
        let has_failed_commit = self.transaction.as_ref().is_some_and(|it| it.has_failed());
        let (subscriber, mut cx, _) = self.subscriber(context);
        let consumers = if has_failed_commit {
            subscriber.close_after_failed_commit(&mut cx)
        } else {
            subscriber.close(&mut cx)
        };
        self.publisher.close(&mut context.shared.client);
        self.transaction = None;
        self.stats.close(self.key, &context.shared.client, context.broker);
        if counted {
            let user = context.shared.client.user_name.clone();
            context.call(self.key, Call::CloseChannel { user, consumers });
            context.shared.client.counters.channels_closed += 1;
        }
    }

    /// Releases the channel when its connection ends. A closed channel has already been released.
    pub(crate) fn release_unless_closed<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        if matches!(self.state, State::Open | State::Opening) {
            self.release(context);
        }
    }
}
