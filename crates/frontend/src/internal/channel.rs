//! The only channel of an [`InternalClient`](super::InternalClient): publishes, gets and
//! settlements.

use std::collections::VecDeque;

use leveret_codec::short_string;
use leveret_engine::{
    BODY_BY_REFERENCE, Body, BrokerError, ChannelKey, Confirm, Delivery, NewRecord, QueueId,
    Settlement, Timestamp,
};

use super::request::{FetchedMessage, Publish, Response};
use crate::access::Access;
use crate::broker::{Answer, Broker, Call};
use crate::client::ClientState;
use crate::confirms::Confirmation;
use crate::error::ErrorReply;
use crate::info::ChannelInfo;
use crate::protocol::Put;
use crate::publisher::message::{Message, encode_address};
use crate::publisher::{PublishContext, PublishHooks, Publisher};
use crate::stats::ChannelStats;
use crate::tag_runs::Run;
use crate::unacked::{Delivered, Unacked};

/// The connection's state and the node, as the channel needs them.
pub(super) struct Context<'a, B> {
    pub(super) client: &'a mut ClientState,
    pub(super) responses: &'a mut VecDeque<Response>,
    pub(super) broker: &'a mut B,
    pub(super) now: Timestamp,
}

/// The channel's unanswered call.
#[derive(Clone, Copy, Debug)]
enum PendingCall {
    Open,
    Get { queue: QueueId, no_ack: bool },
}

#[derive(Debug)]
pub(super) struct Channel {
    pub(super) key: ChannelKey,
    /// Whether the node counts the channel against its limits, or will once it answers.
    is_counted: bool,
    pending: Option<PendingCall>,
    publisher: Publisher,
    unacked: Unacked,
    next_delivery_tag: u64,
    stats: ChannelStats,
}

/// Reports returned messages as responses.
struct Hooks<'a>(&'a mut VecDeque<Response>);

impl PublishHooks for Hooks<'_> {
    fn return_message(&mut self, _address: &[u8], _record: &NewRecord<'_>) {
        self.0.push_back(Response::Returned);
    }
}

impl Channel {
    pub(super) fn new(key: ChannelKey, confirm: bool) -> Self {
        let mut publisher = Publisher::new(key);
        if confirm {
            publisher.enable_confirms();
        }
        Self {
            key,
            is_counted: true,
            pending: None,
            publisher,
            unacked: Unacked::default(),
            next_delivery_tag: 1,
            stats: ChannelStats::default(),
        }
    }

    /// Returns whether a call is unanswered, so that further requests must wait.
    pub(super) fn is_waiting(&self) -> bool {
        self.pending.is_some()
    }

    /// Asks the node to admit the channel.
    pub(super) fn open<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        let user = context.client.user_name.clone();
        self.call(Call::OpenChannel { user }, PendingCall::Open, context)
    }

    pub(super) fn publish<B: Broker>(
        &mut self,
        publish: &Publish,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        let Publish { exchange, routing_key, mandatory, properties, body } = publish;
        let (exchange, routing_key) = (short_string(exchange), short_string(routing_key));
        let address = encode_address(exchange.as_str().as_bytes(), routing_key.as_str().as_bytes());
        let body =
            if body.len() >= BODY_BY_REFERENCE { Body::Shared(body) } else { Body::Inline(body) };
        let message = Message { address: &address, mandatory: *mandatory, properties, body };
        let mut context = context.for_publish(&mut self.stats);
        Ok(self.publisher.publish(&message, &mut context)?)
    }

    pub(super) fn put<B: Broker>(
        &mut self,
        put: &Put<'_>,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        Ok(self.publisher.put(put, &mut context.for_publish(&mut self.stats))?)
    }

    pub(super) fn get<B: Broker>(
        &mut self,
        name: &str,
        no_ack: bool,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        let queue = Access::new(context.client, &context.broker.topology()).queue_for_get(name)?.id;
        self.stats.evict_deleted_queues(context.broker);
        self.call(Call::Get { queue, no_ack }, PendingCall::Get { queue, no_ack }, context)
    }

    pub(super) fn settle<B: Broker>(
        &mut self,
        tag: u64,
        how: Settlement,
        context: &mut Context<'_, B>,
    ) -> Result<(), ErrorReply> {
        let run = self.unacked.take(tag).ok_or_else(|| ErrorReply::unknown_delivery_tag(tag))?;
        settle_run(&run, how, &mut self.stats, context);
        Ok(())
    }

    pub(super) fn settle_all<B: Broker>(&mut self, how: Settlement, context: &mut Context<'_, B>) {
        self.unacked.take_all(|run| settle_run(&run, how, &mut self.stats, context));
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
        let response = match (self.pending.take(), answer) {
            (None, _) => return Ok(()),
            (Some(PendingCall::Open), Answer::Opened(result)) => {
                self.is_counted = result.is_ok();
                result?;
                context.client.counters.channels_opened += 1;
                Response::Opened
            }
            (Some(PendingCall::Get { queue, no_ack }), Answer::Got(result)) => {
                self.on_get_result(queue, no_ack, result?, context)
            }
            (Some(pending), answer) => {
                let text = format!("unexpected answer {answer:?} to {pending:?}");
                return Err(BrokerError::Internal(text.into()).into());
            }
        };
        context.responses.push_back(response);
        Ok(())
    }

    fn on_get_result<B: Broker>(
        &mut self,
        queue: QueueId,
        no_ack: bool,
        found: Option<(Delivery, u64)>,
        context: &mut Context<'_, B>,
    ) -> Response {
        let delivery = found.as_ref().map(|(delivery, _)| delivery);
        self.stats.record_get(context.client, queue, delivery, no_ack);
        let Some((delivery, remaining)) = found else { return Response::Empty };
        let tag = self.next_delivery_tag;
        self.next_delivery_tag += 1;
        if !no_ack {
            let seq = delivery.first_seq;
            let value = Delivered { queue, consumer: None, seq, deadline: 0, timeout_ms: 0 };
            self.unacked.push(Run { first: tag, n: 1, value });
        }
        context.client.tap_if_watched(self.key.number, queue, &delivery, context.broker);
        Response::Message(FetchedMessage { tag, remaining, delivery })
    }

    pub(super) fn on_confirm(&mut self, response: &Confirm, client: &mut ClientState) {
        self.publisher.on_confirm(response, client, &mut self.stats);
    }

    pub(super) fn flush_confirms(
        &mut self,
        client: &mut ClientState,
        confirms: &mut VecDeque<Confirmation>,
    ) {
        self.publisher.flush_confirms(client, &mut self.stats, |it| confirms.push_back(it));
    }

    /// Requeues the unacknowledged messages and tells the node that the channel is gone.
    pub(super) fn close<B: Broker>(mut self, context: &mut Context<'_, B>) {
        if let Some(PendingCall::Get { queue, no_ack: false }) = self.pending {
            context.client.abandon_get(self.key, queue);
        }
        self.settle_all(Settlement::RequeueFailed, context);
        self.publisher.close(context.client);
        self.stats.flush();
        if self.is_counted {
            let call = Call::CloseChannel { user: context.client.user_name.clone(), consumers: 0 };
            context.client.call(self.key, call, context.broker);
            context.client.counters.channels_closed += 1;
        }
    }

    pub(super) fn info(&mut self, prefetch: u16) -> ChannelInfo {
        self.stats.flush();
        ChannelInfo {
            key: self.key,
            consumers: Vec::new(),
            unacked: self.unacked.len(),
            unconfirmed: self.publisher.unconfirmed(),
            uncommitted: 0,
            uncommitted_acks: 0,
            prefetch,
            global_prefetch: 0,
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
    ) -> PublishContext<'p, B, Hooks<'p>> {
        let hooks = Hooks(self.responses);
        PublishContext { client: self.client, stats, broker: self.broker, hooks, now: self.now }
    }
}

fn settle_run<B: Broker>(
    run: &Run<Delivered>,
    how: Settlement,
    stats: &mut ChannelStats,
    context: &mut Context<'_, B>,
) {
    let queue = run.value.queue;
    if how == Settlement::Ack {
        stats.record_acks(context.client, queue, run.n.into());
    }
    context.client.settle(queue, None, run.range(), how, context.broker);
}
