//! An open channel of a [`LocalClient`](super::LocalClient), which maps requests onto its
//! [`Publisher`], [`Subscriber`] and [`Declarer`].

use std::collections::VecDeque;

use leveret_codec::{ReplyCode, short_string};
use leveret_model::queue::lookup::Schedule;
use leveret_model::record::sections::Sections;
use leveret_model::{
    BODY_BY_REFERENCE, Body, BrokerError, ChannelKey, Confirm, ConsumerId, NewRecord, Timestamp,
};

use super::message::PackedMessage;
use super::request::{Publish, Request, Response};
use super::responses::{OVERHEAD_BYTES, Responses};
use crate::broker::{Answer, Broker, Call, Report};
use crate::client::ClientState;
use crate::declarer::{Declarer, Step};
use crate::error::{ChannelException, ErrorReply};
use crate::info::ChannelInfo;
use crate::objects::{SCHEDULED_BYTES, admit_stored};
use crate::publisher::message::{Message, PlainMessage, Put, encode_address};
use crate::publisher::{PublishContext, PublishHooks, Publisher};
use crate::stats::ChannelStats;
use crate::subscriber::{
    Consumers, Recipient, SubscribeContext, Subscriber, SubscriberInfo, Subscription, Tags,
};

/// The connection's state and the node, as the channel needs them.
pub(super) struct Context<'a, B> {
    pub(super) client: &'a mut ClientState,
    pub(super) consumers: &'a mut Consumers,
    pub(super) responses: &'a mut Responses,
    pub(super) broker: &'a mut B,
    pub(super) now: Timestamp,
}

/// The way in which a client publishes; see [`PublishHooks`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Publishing {
    pub(super) is_link: bool,
    pub(super) ignores_cc: bool,
}

/// The channel's unanswered call.
#[derive(Clone, Copy, Debug)]
enum PendingCall {
    Open,
    Get,
    Subscribe,
    Unsubscribe,
    Topology,
}

#[derive(Debug)]
pub(super) struct Channel {
    pub(super) key: ChannelKey,
    /// Whether the node counts the channel against its limits, or will once it answers.
    is_counted: bool,
    pending: Option<PendingCall>,
    /// Consumers that their queues have cancelled during the pending call.
    deferred_cancels: Vec<ConsumerId>,
    /// The AMQP name of the last request, for the log.
    method: &'static str,
    publishing: Publishing,
    publisher: Publisher,
    subscriber: Subscriber,
    declarer: Declarer,
    stats: ChannelStats,
}

/// Reports returned messages as responses.
struct Hooks<'a>(&'a mut Responses, Publishing);

impl PublishHooks for Hooks<'_> {
    fn return_message(&mut self, address: &[u8], record: &NewRecord<'_>) {
        self.0.push(if self.is_link() {
            Response::Unroutable { address: address.into(), body_bytes: record.body.len() }
        } else {
            Response::Returned
        });
    }

    fn is_link(&self) -> bool {
        self.1.is_link
    }

    /// Unlike a client with a socket, it cannot merely claim to be a link.
    fn is_trusted(&self) -> bool {
        self.1.is_link
    }

    fn ignores_cc(&self) -> bool {
        self.1.ignores_cc
    }
}

impl Channel {
    pub(super) fn new(key: ChannelKey, prefetch: u16, publishing: Publishing) -> Self {
        Self {
            key,
            is_counted: true,
            pending: None,
            deferred_cancels: Vec::new(),
            method: "none",
            publishing,
            publisher: Publisher::new(key),
            subscriber: Subscriber::new(key, prefetch),
            declarer: Declarer::default(),
            stats: ChannelStats::default(),
        }
    }

    /// Returns whether a call is unanswered, so that further requests must wait.
    pub(super) fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    /// Handles a request of the channel. After an error it can be repeated.
    pub(super) fn process<B: Broker>(
        &mut self,
        request: &Request,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        self.method = request.method_name();
        let cx = &mut context.for_subscriber(&mut self.stats).0;
        match request {
            Request::OpenChannel { confirm } => {
                if *confirm {
                    self.publisher.enable_confirms();
                }
                let user = context.client.user_name.clone();
                self.call(Call::OpenChannel { user }, PendingCall::Open, context)?;
            }
            Request::EnableConfirms => {
                self.publisher.enable_confirms();
                context.responses.push(Response::Done(Default::default()));
            }
            Request::Publish(publish) => self.publish(publish, context)?,
            Request::Forward { message, mandatory } => {
                self.forward(message, *mandatory, context)?
            }
            Request::Get { queue, no_ack } => {
                let call = self.subscriber.fetch(queue, *no_ack, cx)?;
                self.call(call, PendingCall::Get, context)?;
            }
            Request::Settle { tag, how } => {
                self.subscriber.settle(Tags::One(*tag), *how, cx).map_err(|error| *error)?;
            }
            Request::SettleThrough { tag, how } => {
                self.subscriber.settle(Tags::Through(*tag), *how, cx).map_err(|error| *error)?;
            }
            Request::SettleAll(how) => {
                self.subscriber.settle(Tags::All, *how, cx).map_err(|error| *error)?;
            }
            Request::SetPrefetch(count) => self.subscriber.set_prefetch(*count),
            Request::Subscribe { queue, tag, no_ack, arguments } => {
                let queue = &self.declarer.queue_name(queue)?;
                let wanted = Subscription {
                    queue,
                    tag,
                    no_ack: *no_ack,
                    exclusive: false,
                    arguments: arguments.clone(),
                };
                let call = self.subscriber.subscribe(wanted, cx)?;
                self.call(call, PendingCall::Subscribe, context)?;
            }
            Request::Unsubscribe { tag } => match self.subscriber.unsubscribe(tag, cx.consumers) {
                Some(call) => self.call(call, PendingCall::Unsubscribe, context)?,
                None => context.responses.push(Response::Unsubscribed),
            },
            Request::Topology(request) => {
                match self.declarer.start((**request).clone(), cx.client, cx.broker)? {
                    Step::Done(reply) => context.responses.push(Response::Done(reply)),
                    Step::Call(call) => self.call(call, PendingCall::Topology, context)?,
                }
            }
            Request::Open { .. } | Request::CloseChannel | Request::Close => {
                unreachable!("the connection handles {request:?}");
            }
        }
        Ok(())
    }

    fn publish<B: Broker>(
        &mut self,
        publish: &Publish,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        let Publish { exchange, routing_key, mandatory, properties, body } = publish;
        let exchange = short_string(exchange);
        let routing_key = short_string(routing_key);
        let address = encode_address(exchange.as_str().as_bytes(), routing_key.as_str().as_bytes());
        let body =
            if body.len() >= BODY_BY_REFERENCE { Body::Shared(body) } else { Body::Inline(body) };
        let message = Message { address: &address, mandatory: *mandatory, properties, body };
        let mut context = context.for_publish(&mut self.stats, self.publishing);
        Ok(self.publisher.publish(&message, &mut context)?)
    }

    /// Publishes a message with its extension sections. A large body is copied, because its queue
    /// would otherwise retain a buffer that other messages share.
    fn forward<B: Broker>(
        &mut self,
        packed: &PackedMessage,
        mandatory: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        let owned;
        let body = if packed.body().len() >= BODY_BY_REFERENCE {
            owned = packed.owned_body();
            Body::Shared(&owned)
        } else {
            Body::Inline(packed.body())
        };
        let address = packed.address();
        let properties = packed.properties();
        let message = Message { address, mandatory, properties, body };
        let mut context = context.for_publish(&mut self.stats, self.publishing);
        if packed.sections().is_empty() {
            return Ok(self.publisher.publish(&message, &mut context)?);
        }
        let invalid = |error| ErrorReply::new(ReplyCode::FRAME_ERROR, &format!("{error}"));
        let sections = Sections::parse(packed.sections()).map_err(invalid)?.carried();
        if Schedule::in_sections(sections).is_some_and(|schedule| schedule.due > context.now) {
            admit_stored(SCHEDULED_BYTES, context.client, &*context.broker).map_err(|refusal| {
                ErrorReply::new(ReplyCode::RESOURCE_ERROR, &refusal.to_string())
            })?;
        }
        context.broker.set_sections(sections);
        let published = self.publisher.publish(&message, &mut context);
        context.broker.set_sections(Sections::NONE);
        Ok(published?)
    }

    /// Takes the plain messages to `address` from the front of `requests`, and publishes them with
    /// one route lookup. Call it directly after a message to that address.
    pub(super) fn forward_run<B: Broker>(
        &mut self,
        address: &[u8],
        body_max: u64,
        requests: &mut VecDeque<Request>,
        context: &mut Context<'_, B>,
    ) {
        let body_max = body_max.min(BODY_BY_REFERENCE as u64 - 1);
        let mut waiting = requests.iter();
        let mut n_bytes = 0;
        let next = || {
            let Request::Forward { message, .. } = waiting.next()? else { return None };
            let belongs = message.address() == address
                && message.sections().is_empty()
                && message.body().len() as u64 <= body_max;
            let plain =
                belongs.then(|| PlainMessage::new(message.properties(), message.body()))??;
            n_bytes += OVERHEAD_BYTES + message.n_bytes();
            Some(plain)
        };
        let client = &mut *context.client;
        let broker = &mut *context.broker;
        let n = self.publisher.publish_run(address, next, client, &mut self.stats, broker);
        client.counters.frames_received += n;
        client.counters.bytes_received += n_bytes as u64;
        requests.drain(..n as usize);
    }

    pub(super) fn put<B: Broker>(
        &mut self,
        put: &Put<'_>,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        Ok(self.publisher.put(put, &mut context.for_publish(&mut self.stats, self.publishing))?)
    }

    pub(super) fn deliver(
        &mut self,
        recipient: Recipient<'_, '_>,
        client: &mut ClientState,
        responses: &mut Responses,
    ) {
        self.subscriber.deliver(recipient, client, &mut self.stats, responses);
    }

    fn call<B: Broker>(
        &mut self,
        call: Call,
        pending: PendingCall,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        self.pending = Some(pending);
        match context.client.call(self.key, call, context.broker) {
            Some(answer) => self.on_answer(answer, context),
            None => Ok(()),
        }
    }

    pub(super) fn on_answer<B: Broker>(
        &mut self,
        answer: Answer,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        if self.subscriber.absorb(&answer) {
            return Ok(());
        }
        let (mut cx, responses) = context.for_subscriber(&mut self.stats);
        let response = match (self.pending.take(), answer) {
            (Some(PendingCall::Open), Answer::Opened(result)) => {
                self.is_counted = result.is_ok();
                result?;
                cx.client.counters.channels_opened += 1;
                Response::Opened
            }
            (Some(PendingCall::Get), Answer::Got(result)) => self
                .subscriber
                .on_fetched(result, &mut cx)?
                .map_or(Response::Empty, Response::Message),
            (Some(PendingCall::Subscribe), Answer::Consuming(result)) => {
                Response::Subscribed { tag: self.subscriber.on_subscribed(result, &mut cx)? }
            }
            (Some(PendingCall::Unsubscribe), Answer::Cancelled(last)) => {
                self.subscriber.on_unsubscribed(&last, &mut cx, responses);
                Response::Unsubscribed
            }
            (Some(PendingCall::Topology), answer) => {
                Response::Done(self.declarer.finish(answer, cx.client)?)
            }
            (pending, answer) => {
                let text = format!("unexpected answer {answer:?} to {pending:?}");
                return Err(BrokerError::Internal(text.into()).into());
            }
        };
        responses.push(response);
        for consumer in std::mem::take(&mut self.deferred_cancels) {
            self.on_cancelled(consumer, context);
        }
        Ok(())
    }

    /// Reports a consumer whose queue is gone, after the answer to any pending call.
    pub(super) fn on_cancelled<B>(&mut self, consumer: ConsumerId, context: &mut Context<'_, B>) {
        if self.is_waiting() {
            self.deferred_cancels.push(consumer);
        } else if self.subscriber.on_cancelled(consumer, context.consumers).is_some() {
            context.responses.push(Response::Cancelled);
        }
    }

    pub(super) fn on_confirm(&mut self, response: &Confirm, client: &mut ClientState) {
        self.publisher.on_confirm(response, client, &mut self.stats);
    }

    pub(super) fn flush_confirms(&mut self, client: &mut ClientState, responses: &mut Responses) {
        self.publisher.flush_confirms(client, &mut self.stats, |it| responses.push_confirm(it));
    }

    /// Discards the cached routes, which depend on the user's permissions.
    pub(super) fn clear_routes(&mut self) {
        self.publisher.clear_routes();
    }

    /// Logs the error that closes the channel.
    pub(super) fn log<B: Broker>(&self, reply: &ErrorReply, client: &ClientState, broker: &mut B) {
        let user = &*client.user_name;
        let vhost = &*client.vhost;
        let channel = self.key.number;
        broker.report(Report::ChannelFailed(&ChannelException {
            user,
            vhost,
            channel,
            method: self.method,
            reply,
        }));
    }

    /// Requeues the unacknowledged messages and tells the node that the channel is gone. Its
    /// subscriber may still wait for cancellations.
    pub(super) fn close<B: Broker>(
        mut self,
        context: &mut Context<'_, B>,
    ) -> (ChannelKey, Subscriber) {
        self.flush_confirms(context.client, context.responses);
        let consumers = self.subscriber.close(&mut context.for_subscriber(&mut self.stats).0);
        self.publisher.close(context.client);
        self.stats.close(self.key, context.client, context.broker);
        if self.is_counted {
            let call = Call::CloseChannel { user: context.client.user_name.clone(), consumers };
            context.client.call(self.key, call, context.broker);
            context.client.counters.channels_closed += 1;
        }
        (self.key, self.subscriber)
    }

    pub(super) fn subscriber(&mut self) -> (&mut Subscriber, &mut ChannelStats) {
        (&mut self.subscriber, &mut self.stats)
    }

    pub(super) fn info(&mut self, consumers: &Consumers) -> ChannelInfo {
        let SubscriberInfo { consumers, unacked, uncommitted_acks, prefetch, global_prefetch } =
            self.subscriber.info(consumers);
        self.stats.flush();
        ChannelInfo {
            key: self.key,
            consumers,
            unacked,
            unconfirmed: self.publisher.unconfirmed(),
            uncommitted: 0,
            uncommitted_acks,
            prefetch,
            global_prefetch,
            confirm: self.publisher.is_confirming(),
            transactional: false,
            waiting: self.is_waiting(),
            counters: self.stats.totals,
            flows: self.stats.info(),
        }
    }
}

impl<B> Context<'_, B> {
    fn for_publish<'p>(
        &'p mut self,
        stats: &'p mut ChannelStats,
        publishing: Publishing,
    ) -> PublishContext<'p, B, Hooks<'p>> {
        let hooks = Hooks(self.responses, publishing);
        PublishContext { client: self.client, stats, broker: self.broker, hooks, now: self.now }
    }

    fn for_subscriber<'s>(
        &'s mut self,
        stats: &'s mut ChannelStats,
    ) -> (SubscribeContext<'s, B>, &'s mut Responses) {
        let Self { client, consumers, responses, broker, now } = self;
        (SubscribeContext { client, consumers, stats, broker, now: *now }, responses)
    }
}
