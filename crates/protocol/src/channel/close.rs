//! Closes a channel: cancels its consumers and requeues its deliveries, in RabbitMQ's order.

use leveret_codec::amqp::{AMQPClass, channel};
use leveret_codec::short_string;
use leveret_engine::{HandOver, Settlement};
use leveret_frontend::{Answer, Broker, Call, ChannelException};

use crate::channel::content::Content;
use crate::channel::method_names::method_name;
use crate::channel::{Channel, PendingCall, State};
use crate::connection::shared::Context;
use crate::error::ChannelError;
use crate::limits::CANCELS_PER_STEP;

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
        context.broker.channel_failed(&ChannelException {
            user: &context.shared.client.user_name,
            vhost: &context.shared.client.vhost,
            channel: self.key.number,
            method: method_name(self.method),
            reply: &reply,
        });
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
        if self.state == State::ClosedByClient && self.cancelling == 0 {
            self.reply(
                AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})),
                context,
            );
            self.state = State::Gone;
        }
    }

    /// Releases the channel's resources. Consumers are cancelled before deliveries are requeued, so
    /// that no requeued message is delivered to this channel again.
    pub(crate) fn release<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        // The node never counted a refused channel, but it will count one whose open is still
        // pending.
        let counted = self.state == State::Open || matches!(self.waiting, Some(PendingCall::Open));
        context.shared.buffered_bytes -= std::mem::take(&mut self.buffered_bytes);
        self.buffered = crate::channel::buffered_frames::BufferedFrames::default();
        self.content = Content::Method;
        self.close_replies(context);
        self.abandon_call(context);
        let consumers = self.consumers.len() as u32;
        self.cancel_consumers(context);
        if let Some(transaction) = &mut self.transaction {
            transaction.rollback(&mut self.unacked);
        }
        self.credit = None;
        let how = if context.broker.is_shutting_down() {
            Settlement::Requeue
        } else {
            Settlement::RequeueFailed
        };
        self.requeue_all(how, context);
        self.publisher.close(&mut context.shared.client);
        self.transaction = None;
        self.stats.flush();
        if counted {
            let user = context.shared.client.user_name.clone();
            context.call(self.key, Call::CloseChannel { user, consumers });
            context.shared.client.counters.channels_closed += 1;
        }
    }

    /// Cancels all consumers: in steps while the connection has many, however they are spread over
    /// its channels.
    fn cancel_consumers<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        let n_steps = self.consumers.len().div_ceil(CANCELS_PER_STEP);
        let mut ids = std::mem::take(&mut self.consumers).into_values();
        let mut cancel_some = |context: &mut Context<'_, B>| {
            for id in ids.by_ref().take(CANCELS_PER_STEP) {
                if let Some(consumer) = context.shared.consumers.remove(&id) {
                    let (queue, hand_over) = (consumer.queue, HandOver::WhenSettled);
                    self.cancel_call(Call::Cancel { queue, consumer: id, hand_over }, context);
                }
            }
        };
        for _ in 0..n_steps {
            if context.shared.consumers.len() <= CANCELS_PER_STEP {
                cancel_some(context);
                continue;
            }
            let (shared, out, now) = (&mut *context.shared, &mut *context.out, context.now);
            context.broker.run_step(&mut |broker| {
                cancel_some(&mut Context { shared: &mut *shared, broker, out: &mut *out, now });
            });
        }
    }

    /// Abandons the pending call, and undoes the effects that it will have.
    fn abandon_call<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        match self.waiting.take() {
            Some(PendingCall::Consume { consumer, .. }) => {
                // Cancel the new consumer, so that the messages assigned to it are requeued.
                let (queue, hand_over) = (consumer.queue, HandOver::WhenSettled);
                let call = Call::Cancel { queue, consumer: consumer.id, hand_over };
                self.cancel_call(call, context);
            }
            Some(PendingCall::Cancel { consumer, .. }) => {
                if let Some(consumer) = context.shared.consumers.remove(&consumer) {
                    // Cancel again without waiting for the consumer's remaining deliveries.
                    let (queue, hand_over) = (consumer.queue, HandOver::WhenSettled);
                    let call = Call::Cancel { queue, consumer: consumer.id, hand_over };
                    self.cancel_call(call, context);
                }
            }
            Some(PendingCall::Get { queue, no_ack: false, .. }) => {
                context.shared.client.abandon_get(self.key, queue);
            }
            _ => {}
        }
    }

    pub(super) fn cancel_call<B: Broker>(&mut self, call: Call, context: &mut Context<'_, B>) {
        if context.call(self.key, call).is_none() {
            self.cancelling += 1;
        }
    }

    /// Releases the channel when its connection ends. A closed channel has already been released.
    pub(crate) fn release_unless_closed<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        if matches!(self.state, State::Open | State::Opening) {
            self.release(context);
        }
    }

    /// Handles an answer that arrives after the channel closed.
    pub(crate) fn on_answer_after_close<B: Broker>(
        &mut self,
        answer: &Answer,
        context: &mut Context<'_, B>,
    ) {
        if matches!(answer, Answer::Cancelled(_)) {
            self.cancelling = self.cancelling.saturating_sub(1);
            self.finish_close(context);
        }
    }
}
