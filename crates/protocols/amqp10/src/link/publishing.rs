//! Publishes a link's messages, and reports their outcomes as ranges.
//!
//! This is on the hot path. Only a body that queues store by reference is allocated.

use std::cell::OnceCell;

use bytes::Bytes;
use leveret_amqp10::condition::{INTERNAL_ERROR, INVALID_FIELD, NOT_FOUND, UNAUTHORIZED_ACCESS};
use leveret_amqp10::{Converted, DeliveryState, Error, Inbound, InboundOptions, Message};
use leveret_codec::SHORT_STRING_MAX;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::{
    ChannelStats, ErrorReply, PublishError, PublishOutcome, Publisher, Run, RunValue, TagRuns,
};
use leveret_model::record::sections::Sections;
use leveret_model::{BODY_BY_REFERENCE, ChannelKey, QueueId};

use super::run::TransferRun;
use crate::channel::Channel;
use crate::dialect::{Dialect, Route};
use crate::fault::{Fault, Handled};
use crate::publish::{convert_message, publish_converted};
use crate::receipt::{Receipt, TransactionId, put_outcome, reject};
use crate::shared::{Context, Shared};

#[derive(Debug)]
pub(crate) struct Publishing {
    key: ChannelKey,
    pub(crate) publisher: Publisher,
    route: Route,
    /// The queue whose deletion ends the link.
    watched: Option<QueueId>,
    tags: PublishTags,
}

/// The tags that the publisher has given to the link's messages.
#[derive(Debug, Default)]
struct PublishTags {
    last: u64,
    unsettled: TagRuns<DeliveryId>,
}

impl PublishTags {
    #[inline]
    fn add(&mut self, receipt: Receipt) {
        self.last += 1;
        if !receipt.is_settled {
            let value = DeliveryId(receipt.delivery_id);
            self.unsettled.push(Run { first: self.last, n: 1, value });
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DeliveryId(u32);

impl RunValue for DeliveryId {
    #[inline]
    fn advanced(self, n: u32) -> Self {
        Self(self.0.wrapping_add(n))
    }

    #[inline]
    fn continued_by(self, n: u32, next: Self) -> bool {
        self.advanced(n) == next
    }
}

impl Publishing {
    pub(super) fn new(
        key: ChannelKey,
        route: Route,
        watched: Option<QueueId>,
        broker: &mut impl Broker,
    ) -> Self {
        let mut publisher = Publisher::new(key);
        // The outcomes of pre-settled messages are not sent, but they restore the credit.
        publisher.enable_outcomes(broker);
        if let Some(queue) = watched {
            broker.call(key, Call::WatchQueue(queue));
        }
        Self { key, publisher, route, watched, tags: PublishTags::default() }
    }

    #[inline]
    pub(super) fn publish<B: Broker>(
        &mut self,
        receipt: Receipt,
        payload: &[u8],
        assembled: Option<&Bytes>,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        let Shared { client, terms, inbound, address, transactions, .. } = &mut *cx.shared;
        let work = match receipt.transaction.map(|id| transactions.enter(id, cx.now)).transpose() {
            Ok(work) => work,
            Err(fault) => return reject(receipt, fault, channel.number, cx.out),
        };
        let plain = Inbound::convert_plain(payload, &InboundOptions::default());
        let may_begin_run = plain.is_some() && payload.len() < BODY_BY_REFERENCE;
        let joined = OnceCell::new();
        let converted = match plain {
            Some(converted) => converted,
            None => convert(payload, inbound, &joined)?,
        };
        let address = match self.route.address(&converted, terms.dialect, address) {
            Ok(address) => address,
            Err(fault) => return reject(receipt, fault, channel.number, cx.out),
        };
        let invalid = |error| Fault::link(INTERNAL_ERROR, format!("invalid section: {error:?}"));
        let sections = Sections::parse(converted.encoded_section).map_err(invalid)?;
        let message = (address, &converted, sections);
        let parts = (client, &mut channel.stats);
        let published = publish_converted(
            &mut self.publisher,
            message,
            joined.get().or(assembled),
            parts,
            work,
            cx.broker,
            cx.now,
        );
        if let Err(error) = published {
            return self.on_refusal(error, receipt, payload, channel.number, cx);
        }
        if let Some(id) = receipt.transaction {
            return answer_staged(id, receipt, channel.number, cx);
        }
        self.tags.add(receipt);
        cx.shared.run_link = may_begin_run.then_some(self.key);
        Ok(())
    }

    /// Publishes the messages that follow a published one, and returns how many it has taken.
    #[inline]
    pub(super) fn publish_run<B: Broker>(
        &mut self,
        run: &mut TransferRun<'_>,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> u32 {
        let Route::Fixed(address) = &self.route else { return 0 };
        let next = || {
            let (receipt, message) = run.take()?;
            self.tags.add(receipt);
            Some(message)
        };
        self.publisher.publish_run(address, next, &mut cx.shared.client, stats, cx.broker) as u32
    }

    /// Asks the user's backend if a permission is undecided, and otherwise reports the error.
    #[cold]
    fn on_refusal<B: Broker>(
        &self,
        error: Box<PublishError>,
        receipt: Receipt,
        payload: &[u8],
        channel: u16,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        if cx.hold_if_undecided(self.key, receipt, payload) {
            return Ok(());
        }
        let is_user_id = matches!(*error, PublishError::UserId { .. });
        let mut fault = Box::<Fault>::from(ErrorReply::from(error));
        if is_user_id {
            fault.condition = UNAUTHORIZED_ACCESS;
        } else if fault.condition == NOT_FOUND && matches!(self.route, Route::Anonymous) {
            return reject(receipt, fault, channel, cx.out);
        } else if fault.condition == NOT_FOUND && !receipt.is_settled {
            put_outcome(receipt.delivery_id, 1, DeliveryState::Released, channel, cx.out);
        }
        Err(fault)
    }

    pub(super) fn flush<B>(&mut self, channel: &mut Channel, cx: &mut Context<'_, B>) {
        if !self.publisher.has_confirms_to_send() {
            return;
        }
        let Shared { client, terms, .. } = &mut *cx.shared;
        let number = channel.number;
        self.publisher.flush_outcomes(client, &mut channel.stats, |tags, outcome| {
            let refusal;
            let state = match outcome {
                PublishOutcome::Accepted => DeliveryState::Accepted,
                PublishOutcome::Released => DeliveryState::Released,
                PublishOutcome::Rejected { queue, reason } => {
                    refusal = terms.dialect.refusal(queue.as_deref(), *reason);
                    let info = refusal.1.view();
                    DeliveryState::Rejected(Some(Error { info, ..refusal.0.to_error() }))
                }
            };
            self.tags.unsettled.take_range(tags.start, (tags.end - tags.start) as u32, |run| {
                put_outcome(run.value.0, run.n, state, number, cx.out);
            });
        });
    }

    /// Sends the outcomes that are known, and abandons the others.
    pub(super) fn release<B: Broker>(mut self, channel: &mut Channel, cx: &mut Context<'_, B>) {
        self.flush(channel, cx);
        self.publisher.close(&mut cx.shared.client);
        if let Some(queue) = self.watched {
            cx.broker.call(self.key, Call::UnwatchQueue(queue));
        }
    }
}

impl Route {
    /// Returns a message's exchange and routing key, each after its length.
    #[inline]
    fn address<'a>(
        &'a self,
        message: &Converted<'_>,
        dialect: &dyn Dialect,
        buffer: &'a mut Vec<u8>,
    ) -> Handled<&'a [u8]> {
        match self {
            Self::Fixed(address) => return Ok(address),
            Self::Anonymous => dialect.route(message, buffer)?,
            Self::BySubject(exchange) => {
                let key = message.subject.unwrap_or_default();
                if key.len() > SHORT_STRING_MAX {
                    return Err(Fault::link(INVALID_FIELD, "a routing key has at most 255 bytes"));
                }
                buffer.clear();
                for name in [exchange, key] {
                    buffer.push(name.len() as u8);
                    buffer.extend_from_slice(name.as_bytes());
                }
            }
        }
        Ok(buffer)
    }
}

/// A decoded message is large, so it stays out of the caller's stack frame.
#[inline(never)]
fn convert<'a>(
    payload: &'a [u8],
    inbound: &'a mut Inbound,
    joined: &'a OnceCell<Bytes>,
) -> Handled<Converted<'a>> {
    convert_message(&Message::decode(payload)?, &InboundOptions::default(), inbound, joined)
}

/// Answers a message that was just staged. A pre-settled one that has failed fails the commit.
fn answer_staged<B>(
    id: TransactionId,
    receipt: Receipt,
    channel: u16,
    cx: &mut Context<'_, B>,
) -> Handled {
    match cx.shared.transactions.find(id)?.finish_transfer() {
        Ok(outcome) => id.put_outcome(receipt, outcome, channel, cx.out),
        Err(_) if receipt.is_settled => {}
        Err(fault) => return reject(receipt, fault, channel, cx.out),
    }
    Ok(())
}
