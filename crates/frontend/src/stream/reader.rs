//! [`StreamReader`]: a consumer without acks that takes whole deliveries, alone or as a member of a
//! group whose client stores its own offsets.
//!
//! Its credit is either none or unlimited. A pass of deliveries is bounded in bytes, so a protocol
//! that stops reading at `Event::Delivered` holds at most one pass more than it wants.

use std::sync::Arc;

use leveret_codec::{ReplyCode, Table, Value};
use leveret_model::limits::GROUP_HANDOVER_MS;
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::queue::membership::{FailureRules, MemberNotice, Membership, Mode, Standing};
use leveret_model::queue::tracking::{
    Start, StreamAnswer, StreamCall, StreamError, is_valid_reference,
};
use leveret_model::{
    BrokerError, ChannelKey, ConsumerId, ConsumerNotice, ConsumerSpec, Delivery, Permission,
    QueueId, QueueMeta, StreamFilter, StreamOffset,
};

use crate::broker::{Answer, Broker, Call, Event};
use crate::client::ClientState;
use crate::error::ErrorReply;
use crate::stats::ChannelStats;
use crate::subscriber::{
    CreditSubscriber, LinkFlow, SubscribeContext, Subscriber, Subscription, member,
};

/// More messages than a reader will ever take.
const UNLIMITED_CREDIT: u64 = 1 << 60;

/// The ticket of the request that resolves the start.
const START_TICKET: u64 = 0;

/// The ticket of a member's answers. The leader's notices show their results.
const MEMBER_TICKET: u64 = 1;

/// A request for a [`StreamReader`].
#[derive(Clone, Debug)]
pub struct ReadRequest<'a> {
    /// The stream's name.
    pub stream: &'a str,
    /// The name by which operators see the reader.
    pub tag: &'a str,
    /// Its start, unless a member names another one when it is activated.
    pub from: Start,
    /// The filter; `None` matches all messages.
    pub filter: Option<StreamFilter>,
    /// The group of which only one member reads at a time.
    pub group: Option<&'a str>,
    /// The super stream over whose partitions the group spreads its members.
    pub super_stream: Option<&'a str>,
    /// Shown as the consumer's arguments, except those whose names start with `x-`.
    pub properties: Table,
}

/// A change of a reader's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReaderEvent {
    /// The stream has accepted it.
    Subscribed,
    /// The stream has not. The reader must be closed.
    Refused(ErrorReply),
    /// It is this member's turn. It answers with [`StreamReader::start`].
    Activated,
    /// Its turn ends. It answers with [`StreamReader::release`].
    Deactivated,
    /// The broker has ended it. The reader must be closed.
    Cancelled,
}

/// One subscription to a stream.
#[derive(Debug)]
pub struct StreamReader {
    key: ChannelKey,
    credit: CreditSubscriber,
    from: Start,
    /// The consumer, until its start is resolved.
    unsent: Option<Box<ConsumerSpec>>,
    /// `None` outside a group.
    turn: Option<MemberTurn>,
    is_reading: bool,
}

/// A member's part in a handover. The leader repeats a notice until it has the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberTurn {
    /// It waits, or has answered its deactivation.
    Inactive,
    Activating,
    Active(Start),
    Deactivating,
}

impl StreamReader {
    /// Validates a reader and starts it. [`ReaderEvent::Subscribed`] or [`ReaderEvent::Refused`]
    /// follows.
    ///
    /// # Errors
    /// As for [`find`](super::find) with the read permission, or the request is invalid.
    pub fn subscribe<B: Broker>(
        key: ChannelKey,
        request: ReadRequest<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<Self, ErrorReply> {
        let stream = super::find(request.stream, Permission::Read, cx.client, cx.broker)?;
        let membership = membership(&request, &stream, cx)?;
        let subscription = Subscription {
            queue: request.stream,
            tag: request.tag,
            no_ack: true,
            exclusive: false,
            arguments: arguments(request.properties, request.filter),
        };
        let (credit, call) = CreditSubscriber::subscribe(key, subscription, cx)?;
        let Call::Consume { queue, mut spec } = call else { unreachable!("{call:?}") };
        if let Some(membership) = &membership {
            membership.write(&mut spec.arguments);
        }
        super::ask(key, START_TICKET, queue, StreamCall::ResolveStart(request.from), cx.broker);
        Ok(Self {
            key,
            credit,
            from: request.from,
            unsent: Some(Box::new(spec)),
            turn: membership.map(|_| MemberTurn::Inactive),
            is_reading: false,
        })
    }

    /// Lets deliveries include the messages between nearby matches, because the client filters
    /// again. It must precede the first event.
    #[doc(hidden)]
    pub fn rely_on_post_filter(&mut self) {
        let Some(spec) = &mut self.unsent else { unreachable!("the reader has had no event") };
        spec.arguments.insert(StreamFilter::POST_FILTER_ARGUMENT, true);
    }

    /// Returns the consumer's id, which its deliveries have.
    #[inline]
    #[must_use]
    pub fn id(&self) -> ConsumerId {
        self.credit.id()
    }

    /// Returns its stream.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        self.credit.queue()
    }

    /// Returns its subscriber, for the management API.
    #[must_use]
    pub fn subscriber(&self) -> &Subscriber {
        &self.credit.subscriber
    }

    /// Like [`Self::subscriber`].
    pub fn subscriber_mut(&mut self) -> &mut Subscriber {
        &mut self.credit.subscriber
    }

    /// Applies an event of its channel.
    pub fn on_event<B: Broker>(
        &mut self,
        event: Event,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Option<ReaderEvent> {
        match event {
            Event::Found { ticket: START_TICKET, result, .. } => self.on_start(result, cx),
            Event::Answer { answer: Answer::Consuming(result), .. } => {
                Some(self.on_subscribed(result, cx))
            }
            Event::Consumer { notice: ConsumerNotice::Member(notice), .. } => {
                self.on_member_notice(notice, cx.broker)
            }
            Event::Cancelled { consumer, .. } => {
                self.credit.subscriber.on_cancelled(consumer, cx.consumers);
                Some(ReaderEvent::Cancelled)
            }
            _ => None,
        }
    }

    fn on_start<B: Broker>(
        &mut self,
        result: Result<Found, LookupError>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Option<ReaderEvent> {
        let Some(mut spec) = self.unsent.take() else { unreachable!("a start is resolved once") };
        match result {
            Ok(Found::Stream(StreamAnswer::Position(offset))) => {
                spec.read.from = StreamOffset::At(offset);
            }
            Ok(other) => unreachable!("{other:?} is no position"),
            Err(error) => return Some(ReaderEvent::Refused(refusal(error))),
        }
        let call = Call::Consume { queue: self.queue(), spec: *spec };
        match cx.client.call(self.key, call, cx.broker)? {
            Answer::Consuming(result) => Some(self.on_subscribed(result, cx)),
            other => unreachable!("{other:?} answers no subscription"),
        }
    }

    fn on_subscribed<B: Broker>(
        &mut self,
        result: Result<(), BrokerError>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> ReaderEvent {
        let result = self.credit.on_subscribed(result, cx);
        result.map_or_else(ReaderEvent::Refused, |()| ReaderEvent::Subscribed)
    }

    fn on_member_notice(
        &mut self,
        notice: MemberNotice,
        broker: &mut impl Broker,
    ) -> Option<ReaderEvent> {
        use MemberTurn::{Activating, Active, Deactivating, Inactive};
        let member = self.id();
        let before = self.turn?;
        let (after, event) = match (notice, before) {
            (MemberNotice::Activate, Inactive | Deactivating) => {
                (Activating, Some(ReaderEvent::Activated))
            }
            (MemberNotice::Activate, Active(start)) => {
                self.answer(StreamCall::StartReading { member, start }, broker);
                (before, None)
            }
            (MemberNotice::Deactivate, Activating | Active(_)) => {
                (Deactivating, Some(ReaderEvent::Deactivated))
            }
            (MemberNotice::Deactivate, Inactive) => {
                self.answer(StreamCall::Release { member }, broker);
                (before, None)
            }
            (MemberNotice::Stopped, Activating | Active(_)) => {
                (Inactive, Some(ReaderEvent::Deactivated))
            }
            // A member that is stopped for being late still owes its answer.
            _ => (before, None),
        };
        self.turn = Some(after);
        event
    }

    fn answer(&self, call: StreamCall, broker: &mut impl Broker) {
        super::ask(self.key, MEMBER_TICKET, self.queue(), call, broker);
    }

    /// Answers [`ReaderEvent::Activated`], unless that is outdated. `None` is the start of the
    /// subscription.
    pub fn start<B: Broker>(&mut self, from: Option<Start>, cx: &mut SubscribeContext<'_, B>) {
        if self.turn == Some(MemberTurn::Activating) {
            let start = from.unwrap_or(self.from);
            self.turn = Some(MemberTurn::Active(start));
            self.answer(StreamCall::StartReading { member: self.id(), start }, cx.broker);
        }
    }

    /// Answers [`ReaderEvent::Deactivated`], unless that is outdated.
    pub fn release<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        if self.turn == Some(MemberTurn::Deactivating) {
            self.turn = Some(MemberTurn::Inactive);
            self.answer(StreamCall::Release { member: self.id() }, cx.broker);
        }
    }

    /// Starts or stops the deliveries. They are stopped at first.
    pub fn set_reading<B: Broker>(&mut self, is_reading: bool, cx: &mut SubscribeContext<'_, B>) {
        if std::mem::replace(&mut self.is_reading, is_reading) != is_reading {
            let limit = if is_reading { UNLIMITED_CREDIT } else { 0 };
            self.credit.flow(LinkFlow { limit, ..LinkFlow::default() }, cx);
        }
    }

    /// Counts a delivery. Returns `false` if it must be dropped, because the member is not active.
    #[inline]
    pub fn accept(
        &mut self,
        delivery: &Delivery,
        client: &mut ClientState,
        stats: &mut ChannelStats,
    ) -> bool {
        if !matches!(self.turn, None | Some(MemberTurn::Active(_))) {
            return false;
        }
        let n = u64::from(delivery.n);
        let bytes = delivery.block.body_bytes(delivery.first..delivery.first + delivery.n);
        stats.count(client, |counters| {
            counters.deliver_no_ack += n;
            counters.deliver_bytes += bytes;
        });
        stats.record_queue(self.queue(), |stats| stats.deliver_no_ack += n);
        true
    }

    /// Ends the reader. It must get no further event.
    pub fn close<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        self.credit.subscriber.close_in_order(cx);
    }
}

fn membership<B: Broker>(
    request: &ReadRequest<'_>,
    stream: &QueueMeta,
    cx: &mut SubscribeContext<'_, B>,
) -> Result<Option<Membership>, BrokerError> {
    let Some(group) = request.group else { return Ok(None) };
    if !is_valid_reference(group) {
        return Err(BrokerError::Validation(StreamError::InvalidReference.to_string().into()));
    }
    let order_in = |name| {
        let text = || format!("{} is no partition of '{name}'", stream.resource());
        member::partition_order(stream, Some(name), cx.broker)
            .ok_or_else(|| BrokerError::Validation(text().into()))
    };
    let partition = request.super_stream.map(order_in).transpose()?;
    Ok(Some(Membership {
        group: Arc::from(group),
        partition,
        // rabbitmq: its clients and their tests expect the order modulo the number of members
        spread: None,
        handover_ms: GROUP_HANDOVER_MS,
        rank: member::rank(partition, cx),
        mode: Mode::Client,
        standing: Standing::Waiting,
        failures: FailureRules::default(),
    }))
}

/// Returns the consumer arguments, from which any leader reads the filter.
fn arguments(mut properties: Table, filter: Option<StreamFilter>) -> Table {
    properties.0.retain(|(name, _)| !name.starts_with("x-"));
    if let Some(StreamFilter { values, unfiltered }) = filter {
        let values = values.into_iter().map(Value::LongString).collect();
        properties.insert("x-stream-filter", Value::Array(values));
        properties.insert("x-stream-match-unfiltered", unfiltered);
    }
    properties
}

fn refusal(error: LookupError) -> ErrorReply {
    let code = match error {
        LookupError::QueueDeleted => ReplyCode::NOT_FOUND,
        _ => ReplyCode::PRECONDITION_FAILED,
    };
    ErrorReply::new(code, &error.to_string())
}
