//! Publishes batches of Service Bus messages to one entity, and gives each batch one result.
//!
//! Every message is persistent. A batch with an invalid message is refused whole. One that a queue
//! refuses in part fails, and the accepted part stays.
//!
//! A batch whose copies exceed a turn is paused until the node has room for more.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use leveret_amqp10::condition::{NOT_ALLOWED, RESOURCE_LIMIT_EXCEEDED};
use leveret_amqp10::{Converted, Inbound, InboundOptions, Message, Role};
use leveret_codec::{Properties, ReplyCode};
use leveret_frontend::contract::Broker;
use leveret_frontend::objects::{SCHEDULED_BYTES, admit_stored};
use leveret_frontend::{
    ChannelStats, ClientState, ErrorReply, PublishOutcome, Publisher, encode_address,
};
use leveret_model::queue::lookup::Schedule;
use leveret_model::record::sections::{Sections, SectionsBuf};
use leveret_model::{ChannelKey, Timestamp};
use leveret_service_bus::read;

use crate::dialect::Dialect as _;
use crate::dialect::service_bus::condition::entity_not_found;
use crate::dialect::service_bus::{Place, PlaceKind, ServiceBus, access, arrival};
use crate::fault::{Fault, Handled};
use crate::publish::{convert_message, publish_converted};
use crate::receipt::TransactionId;
use crate::shared::{Context, Shared};

/// `T` identifies a batch to its sender.
#[derive(Debug)]
pub(crate) struct Outbox<T> {
    key: ChannelKey,
    pub(crate) publisher: Publisher,
    place: Place,
    address: Vec<u8>,
    last_tag: u64,
    /// By the publisher's tag of their last published message. Only the last can be paused.
    open: BTreeMap<u64, Batch<T>>,
}

#[derive(Debug)]
struct Batch<T> {
    owner: T,
    first_tag: u64,
    n_unanswered: u64,
    result: Handled,
    /// The messages that are not published yet, each after its length.
    rest: Bytes,
}

impl<T> Outbox<T> {
    pub(crate) fn new(key: ChannelKey, place: Place, broker: &mut impl Broker) -> Handled<Self> {
        let (exchange, routing_key) = place.target()?;
        let address = encode_address(exchange.as_bytes(), routing_key.as_bytes());
        let mut publisher = Publisher::new(key);
        publisher.enable_outcomes(broker);
        Ok(Self { key, publisher, place, address, last_tag: 0, open: BTreeMap::new() })
    }

    /// Publishes encoded messages, and returns the ids of those with a due time. After an error
    /// none is published; otherwise [`Self::flush`] reports the batch. If it is paused,
    /// [`Self::resume`] continues it, and returns the further ids.
    pub(crate) fn publish<'m, B: Broker>(
        &mut self,
        mut messages: impl Iterator<Item = &'m [u8]> + Clone,
        owner: T,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Handled<Vec<u64>> {
        // The first message is checked as it is published.
        let mut n_scheduled = 0;
        for payload in messages.clone().skip(1) {
            let payload = arrival::normalize(payload);
            let joined = OnceCell::new();
            let (_, scheduled) =
                prepare(&payload, &self.place, &mut cx.shared.inbound, &joined, cx.broker, cx.now)?;
            n_scheduled += usize::from(scheduled.is_some());
        }
        if n_scheduled > 0 {
            admit_scheduled(n_scheduled, &self.place, &cx.shared.client, &*cx.broker)?;
        }
        let first_tag = self.last_tag + 1;
        let mut ids = Vec::new();
        let mut result = Ok(());
        let mut rest = Bytes::new();
        while let Some(payload) = messages.next() {
            let is_first = self.last_tag < first_tag;
            // Only a topic makes copies.
            let may_pause = !is_first && self.place.kind == PlaceKind::Topic;
            if may_pause && cx.shared.client.budget.await_turn_if_spent(self.key, cx.broker) {
                rest = pack(std::iter::once(payload).chain(messages));
                cx.shared.paused_batches.insert(self.key.incarnation, rest.len());
                break;
            }
            match self.publish_one(payload, is_first, None, stats, cx) {
                Ok(id) => ids.extend(id),
                Err(fault) if self.last_tag < first_tag => return Err(fault),
                Err(fault) => {
                    result = Err(fault);
                    break;
                }
            }
        }
        if self.last_tag < first_tag {
            self.publisher.confirm_at_once();
            self.last_tag += 1;
        }
        let n_unanswered = self.last_tag + 1 - first_tag;
        self.open.insert(self.last_tag, Batch { owner, first_tag, n_unanswered, result, rest });
        Ok(ids)
    }

    /// Gives the paused batch its next turn, and returns the ids of its messages with a due time.
    pub(crate) fn resume<B: Broker>(
        &mut self,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Vec<u64> {
        let Some((earlier_tag, mut batch)) = self.open.pop_last() else {
            unreachable!("a paused batch stays open");
        };
        cx.shared.client.budget.begin_turn();
        let mut ids = Vec::new();
        while !batch.rest.is_empty()
            && !cx.shared.client.budget.await_turn_if_spent(self.key, cx.broker)
        {
            let len = batch.rest.get_u32() as usize;
            match self.publish_one(&batch.rest.split_to(len), false, None, stats, cx) {
                Ok(id) => ids.extend(id),
                Err(fault) => {
                    batch.result = Err(fault);
                    batch.rest.clear();
                    // Only an outcome ends a batch, and all the others may have arrived.
                    self.publisher.confirm_at_once();
                    self.last_tag += 1;
                }
            }
        }
        if batch.rest.is_empty() {
            // An empty slice may still hold the buffer.
            batch.rest = Bytes::new();
            cx.shared.paused_batches.remove(&self.key.incarnation);
            // Their permissions may have expired meanwhile.
            self.publisher.clear_routes();
        }
        batch.n_unanswered += self.last_tag - earlier_tag;
        self.open.insert(self.last_tag, batch);
        ids
    }

    /// Adds encoded messages to a transaction, and returns the ids of those with a due time. After
    /// an error the caller must make the transaction fail, because it may have a part of them.
    pub(crate) fn stage<'m, B: Broker>(
        &mut self,
        messages: impl Iterator<Item = &'m [u8]>,
        transaction: TransactionId,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Handled<Vec<u64>> {
        let mut ids = Vec::new();
        for payload in messages {
            // No batch is admitted whole, so each message counts as a first.
            ids.extend(self.publish_one(payload, true, Some(transaction), stats, cx)?);
            cx.shared.transactions.find(transaction)?.check()?;
        }
        Ok(ids)
    }

    fn publish_one<B: Broker>(
        &mut self,
        payload: &[u8],
        is_first: bool,
        transaction: Option<TransactionId>,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) -> Handled<Option<u64>> {
        let Shared { client, inbound, transactions, .. } = &mut *cx.shared;
        let work = transaction.map(|id| transactions.enter(id, cx.now)).transpose()?;
        let payload = arrival::normalize(payload);
        let joined = OnceCell::new();
        let (converted, scheduled) =
            prepare(&payload, &self.place, inbound, &joined, cx.broker, cx.now)?;
        if is_first && scheduled.is_some() {
            admit_scheduled(1, &self.place, client, &*cx.broker)?;
        }
        let sections = match &scheduled {
            Some((_, sections)) => sections.view(),
            None => sections_of(&converted)?,
        };
        let message = (&self.address[..], &converted, sections);
        let parts = (client, stats);
        let owner = joined.get();
        publish_converted(&mut self.publisher, message, owner, parts, work, cx.broker, cx.now)
            .map_err(|error| match ErrorReply::from(error) {
                reply if reply.code == ReplyCode::NOT_FOUND => entity_not_found(&self.place.name),
                reply if reply.code == ReplyCode::PRECONDITION_FAILED => {
                    let topology = cx.broker.topology();
                    let vhost = &cx.shared.client.vhost;
                    let status = access::check_place(&self.place, Role::Sender, &topology, vhost);
                    status.err().unwrap_or_else(|| reply.into())
                }
                reply => reply.into(),
            })?;
        self.last_tag += u64::from(transaction.is_none());
        Ok(scheduled.as_ref().map(|(id, _)| *id))
    }

    /// Reports the batches whose queues have all responded.
    pub(crate) fn flush(
        &mut self,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        mut report: impl FnMut(T, Handled),
    ) {
        let Self { publisher, place, open, .. } = self;
        publisher.flush_outcomes(client, stats, |mut tags, outcome| {
            while !tags.is_empty() {
                let Some((&last, batch)) = open.range_mut(tags.start..).next() else {
                    unreachable!("each tag belongs to a batch");
                };
                assert!(batch.first_tag <= tags.start, "a batch has ended before its outcome");
                let end = tags.end.min(last + 1);
                batch.n_unanswered -= end - std::mem::replace(&mut tags.start, end);
                if batch.result.is_ok() {
                    batch.result = result_of(outcome, place);
                }
                if batch.n_unanswered == 0
                    && batch.rest.is_empty()
                    && let Some(Batch { owner, result, .. }) = open.remove(&last)
                {
                    report(owner, result);
                }
            }
        });
    }
}

/// Copies messages into one buffer, each after its length.
fn pack<'m>(messages: impl Iterator<Item = &'m [u8]>) -> Bytes {
    let mut packed = Vec::new();
    for payload in messages {
        packed.extend_from_slice(&(payload.len() as u32).to_be_bytes());
        packed.extend_from_slice(payload);
    }
    packed.into_boxed_slice().into()
}

/// Converts a message. For one with a due time it also returns an id and the sections to store.
fn prepare<'a>(
    payload: &'a [u8],
    place: &Place,
    inbound: &'a mut Inbound,
    joined: &'a OnceCell<Bytes>,
    broker: &mut impl Broker,
    now: Timestamp,
) -> Handled<(Converted<'a>, Option<(u64, SectionsBuf)>)> {
    let message = Message::decode(payload)?;
    let options = InboundOptions {
        force_durable: true,
        allow_any_annotation: true,
        ttl_ms: arrival::long_ttl_ms(&message.head),
        marks_empty_group: place.may_have_sessions,
        ..InboundOptions::default()
    };
    let converted = convert_message(&message, &options, inbound, joined)?;
    // Further routing keys would reach queues that the token does not cover.
    if !converted.cc.is_empty() {
        return Err(Fault::link(NOT_ALLOWED, "The annotation x-cc is not supported."));
    }
    let due = match due_of(&message) {
        Some(due) if place.can_schedule => due,
        Some(due) if due > now => return Err(cannot_schedule(place)),
        _ => return Ok((converted, None)),
    };
    let seed = match Properties::new(converted.properties).message_id() {
        Some(id) if place.detects_duplicates && !id.is_empty() => Schedule::seed_of(id, due),
        _ => broker.random(),
    };
    let schedule = Schedule::new(due, now, seed)?;
    let sections = schedule.added_to(sections_of(&converted)?).map_err(too_large)?;
    Ok((converted, Some((schedule.id, sections))))
}

/// Counts `n` scheduled messages. A topic without a schedule queue copies each to every
/// subscription.
#[cold]
fn admit_scheduled<B: Broker>(
    n: usize,
    place: &Place,
    client: &ClientState,
    broker: &B,
) -> Handled {
    let n_queues = if place.kind == PlaceKind::Topic {
        let topology = broker.topology();
        let vhost = topology.vhost(&client.vhost);
        let vhost = vhost.filter(|vhost| vhost.schedule_queue(&place.name).is_none());
        let subscriptions = vhost.and_then(|vhost| read::subscriptions(vhost, &place.name).ok());
        subscriptions.map_or(1, |all| all.len())
    } else {
        1
    };
    Ok(admit_stored(n * n_queues * SCHEDULED_BYTES, client, broker)?)
}

pub(crate) fn due_of(message: &Message<'_>) -> Option<Timestamp> {
    let ms = message.head.annotations.get("x-opt-scheduled-enqueue-time")?.as_timestamp()?;
    Some(Timestamp(u64::try_from(ms).unwrap_or(0)))
}

pub(crate) fn cannot_schedule(place: &Place) -> Box<Fault> {
    let text = format!("'{}' is not a Service Bus entity, so it cannot schedule.", place.name);
    Fault::link(NOT_ALLOWED, text)
}

fn sections_of<'a>(converted: &Converted<'a>) -> Handled<Sections<'a>> {
    Sections::parse(converted.encoded_section).map_err(too_large)
}

fn too_large(error: impl std::fmt::Display) -> Box<Fault> {
    Fault::link(RESOURCE_LIMIT_EXCEEDED, format!("The properties are too large: {error}."))
}

fn result_of(outcome: &PublishOutcome, place: &Place) -> Handled {
    match outcome {
        PublishOutcome::Accepted => Ok(()),
        // No subscription wants the message.
        PublishOutcome::Released if place.kind == PlaceKind::Topic => Ok(()),
        PublishOutcome::Released => Err(entity_not_found(&place.name)),
        PublishOutcome::Rejected { queue, reason } => {
            Err(ServiceBus.refusal(queue.as_deref(), *reason).0)
        }
    }
}
