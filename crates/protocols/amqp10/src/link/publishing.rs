//! Publishes a link's messages, and reports their outcomes as ranges.
//!
//! This is on the hot path. Only a body that queues store by reference is allocated.

use bytes::Bytes;
use leveret_amqp10::condition::{INTERNAL_ERROR, INVALID_FIELD, NOT_FOUND, UNAUTHORIZED_ACCESS};
use leveret_amqp10::{
    Converted, DeliveryState, Disposition, Error, Inbound, InboundOptions, Message, Role,
};
use leveret_codec::SHORT_STRING_MAX;
use leveret_frontend::assembly;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::{
    ChannelStats, ClientState, ErrorReply, Output, PublishContext, PublishError, PublishHooks,
    PublishOutcome, Publisher, Run, RunValue, Staged, TagRuns,
};
use leveret_model::record::sections::Sections;
use leveret_model::{BODY_BY_REFERENCE, Body, ChannelKey, NewRecord, QueueId, Timestamp};

use super::run::TransferRun;
use crate::channel::Channel;
use crate::dialect::{Dialect, Route};
use crate::fault::{Fault, Handled};
use crate::shared::{Context, Receipt, Shared};
use crate::transactions::{Work, answer_staged};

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

struct Hooks<'a> {
    transaction: Option<&'a mut Work>,
    sections: Sections<'a>,
}

impl PublishHooks for Hooks<'_> {
    fn return_message(&mut self, _address: &[u8], _record: &NewRecord<'_>) {
        unreachable!("no message is mandatory");
    }

    #[inline]
    fn is_transactional(&self) -> bool {
        self.transaction.is_some()
    }

    fn stage(&mut self, record: &NewRecord<'_>, staged: Staged<'_>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.stage_message(record, self.sections, staged);
        }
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
        let converted = match plain {
            Some(converted) => converted,
            None => convert(payload, inbound)?,
        };
        let address = match self.route.address(&converted, terms.dialect, address) {
            Ok(address) => address,
            Err(fault) => return reject(receipt, fault, channel.number, cx.out),
        };
        let invalid = |error| Fault::link(INTERNAL_ERROR, format!("invalid section: {error:?}"));
        let sections = Sections::parse(converted.encoded_section).map_err(invalid)?;
        let (message, parts) = ((address, &converted, sections), (client, &mut channel.stats));
        let published = publish_converted(
            &mut self.publisher,
            message,
            assembled,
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
        let (Shared { client, terms, .. }, number) = (&mut *cx.shared, channel.number);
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
fn convert<'a>(payload: &'a [u8], inbound: &'a mut Inbound) -> Handled<Converted<'a>> {
    let converted = inbound.convert(&Message::decode(payload)?, &InboundOptions::default());
    converted.map_err(|it| Fault::link(it.condition(), it.to_string()))
}

/// Publishes a converted message to an address, with these extension sections, or stages it in a
/// transaction.
#[inline]
pub(crate) fn publish_converted<B: Broker>(
    publisher: &mut Publisher,
    (address, converted, sections): (&[u8], &Converted<'_>, Sections<'_>),
    assembled: Option<&Bytes>,
    (client, stats): (&mut ClientState, &mut ChannelStats),
    mut transaction: Option<&mut Work>,
    broker: &mut B,
    now: Timestamp,
) -> Result<(), Box<PublishError>> {
    let Converted { properties, body, .. } = *converted;
    let shared_body = (body.len() >= BODY_BY_REFERENCE).then(|| assembly::share(body, assembled));
    let body = shared_body.as_ref().map_or(Body::Inline(body), Body::Shared);
    let message = leveret_frontend::Message { address, mandatory: false, properties, body };
    if !sections.is_empty() {
        broker.set_sections(sections);
    }
    if let Some(transaction) = &mut transaction {
        transaction.prepare_message(client, broker);
    }
    let hooks = Hooks { transaction, sections };
    let context = &mut PublishContext { client, stats, broker, hooks, now };
    let published = publisher.publish(&message, context);
    if !sections.is_empty() {
        broker.set_sections(Sections::NONE);
    }
    published
}

/// Rejects one message. The client would not learn of that for a pre-settled one, so its link ends.
#[cold]
pub(crate) fn reject(
    receipt: Receipt,
    fault: Box<Fault>,
    channel: u16,
    out: &mut Output,
) -> Handled {
    if receipt.is_settled {
        return Err(fault);
    }
    let state = DeliveryState::Rejected(Some(fault.to_error()));
    put_outcome(receipt.delivery_id, 1, state, channel, out);
    Ok(())
}

/// Settles `n` of the client's deliveries.
pub(crate) fn put_outcome(
    first: u32,
    n: u32,
    state: DeliveryState<'_>,
    channel: u16,
    out: &mut Output,
) {
    let (last, state) = ((n > 1).then(|| first.wrapping_add(n - 1)), Some(state));
    Disposition { role: Role::Receiver, first, last, settled: true, state, batchable: false }
        .put(out.buf(), channel);
}
