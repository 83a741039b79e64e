//! [`CreditSubscriber`]: one consumer in credit mode, such as a receiving link of AMQP 1.0.
//!
//! The delivery count follows from the delivery tags, so a delivery costs nothing here.

use std::ops::Range;

use leveret_model::format::QueueFormat;
use leveret_model::queue::membership::MemberNotice;
use leveret_model::{
    AmendError, Amendment, Annotation, BrokerError, ChannelKey, ConsumerId, ConsumerNotice,
    Delivery, Flow, Probe, QueueId, QueueKind, Reason, Record, Report, SeqRange, Settlement,
};

use super::subscription::Pacing;
use super::{Input, Pending, SubscribeContext, Subscriber, Subscription, Tags};
use crate::broker::{Broker, Call};
use crate::error::ErrorReply;
use crate::publisher::reserved;

/// A consumer that receives only as many messages as its client grants. It needs a channel key of
/// its own.
#[derive(Debug)]
pub struct CreditSubscriber {
    /// Makes and settles its deliveries. It must get no other consumer.
    pub subscriber: Subscriber,
    id: ConsumerId,
    queue: QueueId,
    kind: QueueKind,
    /// The value that [`Self::delivery_count`] may reach.
    limit: u64,
    n_voided: u64,
    /// The number of the last flow that the node was sent.
    n_flows: u64,
    is_draining: bool,
    /// The number of the first flow that has asked for an echo which is not answered.
    echo_since: Option<u64>,
    is_active: Option<bool>,
}

/// The credit that a client grants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFlow {
    /// The value that [`CreditSubscriber::delivery_count`] may reach. No delivery exceeds the
    /// latest limit, even if an earlier one was higher.
    pub limit: u64,
    /// Asks for [`CreditEvent::Drained`]. A later flow without it ends the drain with an echo.
    pub drain: bool,
    /// Asks for [`CreditEvent::Echo`].
    pub echo: bool,
}

/// An event for the client. It follows the deliveries that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreditEvent {
    /// The delivery count has reached the limit, by deliveries or by voiding the credit.
    Drained {
        /// The number of ready messages.
        available: u64,
    },
    /// Answers an echo.
    Echo {
        /// The number of ready messages.
        available: u64,
    },
    /// It has become or ceased to be the single active consumer, or has started as either.
    Active(bool),
    /// The queue has settled a message without the headers and reason of its [`Modification`].
    ModificationRefused(AmendError),
}

/// The changes to a message that accompany its requeue or rejection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Modification<'a> {
    /// The reason for its dead letter.
    pub reason: Option<Reason>,
    /// The delay of this requeue.
    pub delay_ms: Option<u64>,
    /// The fields of a table, which are merged into its headers.
    pub headers: &'a [u8],
}

/// Why a delivery is not modified and settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ModifyError {
    /// No such delivery waits for its settlement.
    #[error("unknown delivery")]
    UnknownTag,
    /// The modification is invalid.
    #[error(transparent)]
    Refused(#[from] AmendError),
}

/// Returns the failed deliveries of a message, in its queue and before it was dead-lettered.
#[must_use]
pub fn failed_deliveries(delivery: &Delivery, record: &Record<'_>) -> u32 {
    delivery.returns.failed.saturating_add(record.failures().into())
}

impl CreditSubscriber {
    /// Validates a consumer, and returns it with the call that starts it. It has no credit yet.
    ///
    /// # Errors
    /// As for [`Subscriber::subscribe`].
    pub fn subscribe<B: Broker>(
        key: ChannelKey,
        subscription: Subscription<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(Self, Call), ErrorReply> {
        let (consumer, spec) = subscription.validate(key, 0, Pacing::Credit, cx)?;
        cx.stats.prepare(cx.client, cx.broker);
        let id = consumer.id;
        let queue = consumer.queue;
        let kind = cx.broker.topology().queue_by_id(queue).map_or(QueueKind::Classic, |it| it.kind);
        let mut subscriber = Subscriber::new(key, 0);
        subscriber.await_answer(Pending::Subscribe(Box::new(consumer)));
        let new = Self {
            subscriber,
            id,
            queue,
            kind,
            limit: 0,
            n_voided: 0,
            n_flows: 0,
            is_draining: false,
            echo_since: None,
            is_active: None,
        };
        Ok((new, Call::Consume { queue, spec }))
    }

    /// Registers the consumer if its queue has accepted it, and passes on its credit.
    ///
    /// # Errors
    /// The queue has refused the consumer.
    pub fn on_subscribed<B: Broker>(
        &mut self,
        result: Result<(), BrokerError>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(), ErrorReply> {
        self.subscriber.on_subscribed(result, cx)?;
        self.send_flow(cx);
        Ok(())
    }

    /// Returns the consumer's id, which its deliveries have.
    #[must_use]
    pub fn id(&self) -> ConsumerId {
        self.id
    }

    /// Returns the consumer's queue.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        self.queue
    }

    /// Returns the number of deliveries, plus the credit that was voided.
    #[must_use]
    pub fn delivery_count(&self) -> u64 {
        self.subscriber.outstanding.last_tag().saturating_add(self.n_voided)
    }

    /// Returns the number of messages that the consumer may still receive.
    #[must_use]
    pub fn credit(&self) -> u64 {
        self.limit.saturating_sub(self.delivery_count())
    }

    /// Replaces the credit. The consumer need not have started.
    pub fn flow<B: Broker>(&mut self, flow: LinkFlow, cx: &mut SubscribeContext<'_, B>) {
        if flow.echo || self.is_draining && !flow.drain {
            self.echo_since.get_or_insert(self.n_flows + 1);
        }
        (self.limit, self.is_draining) = (flow.limit, flow.drain);
        self.send_flow(cx);
    }

    fn send_flow<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        if self.subscriber.by_tag.is_empty() {
            return;
        }
        let probe = match self.echo_since {
            _ if self.is_draining => Probe::Drain,
            Some(_) => Probe::Echo,
            None => Probe::None,
        };
        self.n_flows += 1;
        let flow = Flow { number: self.n_flows, credit: self.credit(), probe };
        cx.client.flush_settles(cx.broker);
        let call = Call::Flow { queue: self.queue, consumer: self.id, flow };
        cx.broker.call(self.subscriber.key, call);
    }

    /// Applies an `Event::Consumer`. Returns `None` if it is outdated.
    pub fn on_notice(&mut self, notice: ConsumerNotice) -> Option<CreditEvent> {
        match notice {
            ConsumerNotice::Report(report) => self.on_report(report),
            ConsumerNotice::Active(is_active) => self.on_active(is_active),
            ConsumerNotice::Member(MemberNotice::Started { .. }) => self.on_active(true),
            ConsumerNotice::Member(MemberNotice::Stopped) => self.on_active(false),
            ConsumerNotice::Member(MemberNotice::Activate | MemberNotice::Deactivate) => None,
            ConsumerNotice::AmendRefused(error) => Some(CreditEvent::ModificationRefused(error)),
        }
    }

    fn on_active(&mut self, is_active: bool) -> Option<CreditEvent> {
        let is_new = self.is_active.replace(is_active) != Some(is_active);
        is_new.then_some(CreditEvent::Active(is_active))
    }

    fn on_report(&mut self, report: Report) -> Option<CreditEvent> {
        let Report { number, available, is_drained } = report;
        // A later flow has granted the credit again that an earlier drain has voided.
        if is_drained && self.is_draining && number == self.n_flows {
            self.n_voided += self.credit();
            (self.is_draining, self.echo_since) = (false, None);
            return Some(CreditEvent::Drained { available });
        }
        self.echo_since.take_if(|since| *since <= number).map(|_| CreditEvent::Echo { available })
    }

    /// Modifies a delivered message, and requeues or rejects it. A delivery that has timed out is
    /// left as it is.
    ///
    /// # Errors
    /// The tag is unknown, or the modification is invalid. Nothing is settled then.
    pub fn settle_modified<B: Broker>(
        &mut self,
        tag: u64,
        how: Settlement,
        modification: Modification<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(), ModifyError> {
        if how != Settlement::Ack
            && modification != Modification::default()
            && let Some(delivered) = self.subscriber.outstanding.get(tag)
        {
            if self.kind == QueueKind::Stream {
                return Err(AmendError::Stream.into());
            }
            let key = self.subscriber.key;
            let Modification { reason, delay_ms, headers } = modification;
            let amendment = Amendment {
                annotation: Annotation { reason, delay_ms },
                headers: reserved::permitted_headers(headers, cx.client, cx.broker),
                author: Some((key, self.id)),
            };
            amendment.check()?;
            let queue = self.queue;
            let position = delivered.seq;
            cx.broker.call(key, Call::Amend { queue, position, amendment });
        }
        self.subscriber.settle(Tags::One(tag), how, cx).map_err(|_| ModifyError::UnknownTag)
    }

    /// Returns deliveries that the client never saw to their places in the queue. The consumer gets
    /// no further message before the next [`Self::flow`].
    pub fn put_back<B: Broker>(
        &mut self,
        tags: impl Iterator<Item = u64>,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        let mut ranges: Vec<SeqRange> = Vec::new();
        for tag in tags {
            let Some(next) = self.subscriber.outstanding.take_unseen(tag, cx.broker) else {
                continue;
            };
            match ranges.last_mut() {
                Some(last) if last.end() == next.first => last.n += next.n,
                _ => ranges.push(next),
            }
        }
        if !ranges.is_empty() {
            cx.client.flush_settles(cx.broker);
            let call = Call::PutBack { queue: self.queue, consumer: self.id, ranges };
            cx.broker.call(self.subscriber.key, call);
        }
    }

    /// Takes the place of [`Subscriber::check_timeouts`], and returns the tags that have exceeded
    /// their consumer timeout, in ascending order.
    ///
    /// The consumer is not cancelled. It gets nothing until its client settles a late delivery.
    /// One with locks instead rests for one timeout if the queue has others. A stream's reader goes
    /// on, unless another member of its group can take over.
    // rabbitmq: AMQP 1.0 consumer timeout, as in 4.3
    pub fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Vec<Range<u64>> {
        self.subscriber.check_visibility_timeouts(input, cx);
        let outstanding = &mut self.subscriber.outstanding;
        let late = outstanding.overdue(cx.consumers.deadline(), cx.now);
        let Some(first) = late.first() else { return Vec::new() };
        // A stream would not deliver again what a suspension takes back, except to a group.
        let is_stream = (cx.broker.topology().queue_by_id(self.queue))
            .is_some_and(|queue| queue.kind == QueueKind::Stream);
        let can_make_way =
            cx.consumers.memberships.as_ref().is_some_and(|all| all.contains(self.id))
                && cx.broker.environment().level.queue_format() >= QueueFormat::V4;
        if is_stream && !can_make_way || !outstanding.suspend(&late, cx) {
            cx.broker.rest(self.queue, self.id, first.value.timeout_ms.into());
        }
        outstanding.time_out(&late, cx, |_: QueueId, _: &super::Consumers| ());
        let mut tags =
            Vec::from_iter(late.iter().map(|run| run.first..run.first + u64::from(run.n)));
        tags.sort_unstable_by_key(|tags| tags.start);
        tags
    }

    /// Returns whether the consumer must get nothing until its client settles a delivery.
    #[doc(hidden)]
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.subscriber.outstanding.is_suspended(self.id)
    }

    /// Like [`Subscriber::close`], at the client's request. Only a classic queue counts the
    /// unsettled deliveries as failed.
    // rabbitmq: AMQP 1.0 detach, seen with 4.3
    pub fn detach<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        // The type may have changed since the attach.
        let kind = cx.broker.topology().queue_by_id(self.queue).map(|queue| queue.kind);
        let is_failure = kind.unwrap_or(self.kind) == QueueKind::Classic;
        let how = if is_failure { Settlement::RequeueFailed } else { Settlement::Requeue };
        self.subscriber.close_with(how, cx);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leveret_model::{Command, ConnectionId, PeerAddress, QueueDeclare, Table, Timestamp};

    use super::super::{Consumer, Consumers, DeliverySink, Outgoing, Role};
    use super::*;
    use crate::contract::Event;
    use crate::testing::FakeNode;
    use crate::{
        Answer, ChannelStats, ClientState, Message, Peer, PublishContext, PublishHooks,
        PublishOutcome, Publisher, RefusalReason,
    };

    const KEY: ChannelKey = ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 1 };

    struct Discard;

    impl<'b> DeliverySink<'b> for Discard {
        fn begin_run(&mut self, _: &Consumer, _: &'b Delivery, _: u64) {}

        fn send(&mut self, _: &Consumer, _: Outgoing<'b, '_>) {}
    }

    impl PublishHooks for Discard {
        fn return_message(&mut self, _: &[u8], _: &leveret_model::NewRecord<'_>) {}
    }

    /// A connection to a node with the queue `q`, which holds at most three messages.
    struct Bench {
        node: FakeNode,
        client: ClientState,
        consumers: Consumers,
        stats: ChannelStats,
    }

    impl Bench {
        fn new() -> Self {
            let (mut node, mut arguments) = (FakeNode::new(Timestamp(0)), Table::default());
            arguments.insert("x-max-length", 3);
            arguments.insert("x-overflow", "reject-publish");
            let declare = QueueDeclare {
                vhost: "/".into(),
                name: "q".into(),
                server_named: false,
                durable: true,
                exclusive_owner: None,
                auto_delete: false,
                arguments,
                user: "guest".into(),
                id: None,
            };
            node.apply(&Command::DeclareQueue(declare)).unwrap();
            let mut client = ClientState::new(KEY.connection, Peer::default());
            let user =
                node.topology().authenticate("guest", b"guest", PeerAddress { loopback: true });
            client.set_user(user.unwrap());
            client.vhost = "/".into();
            let consumers = Consumers::new(Arc::default(), Role::Application);
            Self { node, client, consumers, stats: ChannelStats::default() }
        }

        fn cx(&mut self) -> SubscribeContext<'_, FakeNode> {
            let Self { node, client, consumers, stats } = self;
            SubscribeContext { now: node.now, client, consumers, stats, broker: node }
        }

        /// Publishes one message for each routing key, and returns the outcomes.
        fn publish(&mut self, keys: &str) -> Vec<(Range<u64>, PublishOutcome)> {
            let (Self { node, client, stats, .. }, mut publisher) = (self, Publisher::new(KEY));
            publisher.enable_outcomes(node);
            for key in keys.bytes() {
                let (address, body) = (&[0, 1, key], leveret_model::Body::Inline(b""));
                let message = Message { address, mandatory: false, properties: &[0, 0], body };
                let (hooks, now) = (Discard, node.now);
                let mut context = PublishContext { client, stats, broker: &mut *node, hooks, now };
                publisher.publish(&message, &mut context).unwrap();
            }
            node.flush();
            while let Some((_, Event::Settled(confirm))) = node.take_event() {
                publisher.on_confirm(&confirm, client, stats);
            }
            while let Some((_, Event::Unstored { confirm, why })) = node.next_notice() {
                publisher.on_unstored(&confirm, why, client, stats, node);
            }
            let mut all = Vec::new();
            publisher.flush_outcomes(client, stats, |tags, it| all.push((tags, it.clone())));
            all
        }

        fn subscribe(&mut self) -> CreditSubscriber {
            let mut arguments = Table::default();
            arguments.insert("x-consumer-timeout", 1000);
            let wanted =
                Subscription { queue: "q", tag: "t", no_ack: false, exclusive: false, arguments };
            let (mut link, call) =
                CreditSubscriber::subscribe(KEY, wanted, &mut self.cx()).unwrap();
            let Some(Answer::Consuming(result)) = self.node.call(KEY, call) else { panic!() };
            link.on_subscribed(result, &mut self.cx()).unwrap();
            link
        }

        fn deliver(&mut self, link: &mut CreditSubscriber) {
            while let Some((_, _, deliveries)) = self.node.next_deliveries() {
                for delivery in &deliveries {
                    let to = self.consumers.recipient(delivery, self.node.now).unwrap();
                    link.subscriber.deliver(to, &mut self.client, &mut self.stats, &mut Discard);
                }
            }
        }

        fn events(&mut self, link: &mut CreditSubscriber) -> Vec<CreditEvent> {
            let event = |(_, notice)| match notice {
                Event::Consumer { notice, .. } => link.on_notice(notice),
                _ => None,
            };
            std::iter::from_fn(|| self.node.next_notice()).filter_map(event).collect()
        }
    }

    #[test]
    fn outcomes_tell_unroutable_and_refused_messages_from_stored_ones() {
        use PublishOutcome::{Accepted, Rejected, Released};
        let full = Rejected { queue: Some("q".into()), reason: RefusalReason::MaxLength };
        let expected = [(1..3, Accepted), (3..5, Released), (5..6, Accepted), (6..7, full)];
        assert_eq!(Bench::new().publish("qqxxqq"), expected);
    }

    #[test]
    fn further_credit_outdates_a_drain_which_then_goes_on() {
        let mut bench = Bench::new();
        bench.publish("qqq");
        let mut link = bench.subscribe();
        link.flow(LinkFlow { limit: 1, drain: true, echo: false }, &mut bench.cx());
        bench.deliver(&mut link);
        link.flow(LinkFlow { limit: 2, drain: true, echo: false }, &mut bench.cx());
        assert_eq!((bench.events(&mut link), link.credit()), (vec![], 1));
        bench.deliver(&mut link);
        assert_eq!(bench.events(&mut link), [CreditEvent::Drained { available: 1 }]);
        link.flow(LinkFlow { limit: 9, drain: true, echo: true }, &mut bench.cx());
        bench.deliver(&mut link);
        assert_eq!(bench.events(&mut link), [CreditEvent::Drained { available: 0 }]);
        assert_eq!((link.delivery_count(), bench.node.contents()), (9, vec![("q".into(), 0, 3)]));
    }

    #[test]
    fn modification_cannot_set_the_reserved_header() {
        let mut bench = Bench::new();
        bench.node.environment.reserved_header = "sender".into();
        bench.publish("q");
        let mut link = bench.subscribe();
        link.flow(LinkFlow { limit: 2, ..LinkFlow::default() }, &mut bench.cx());
        bench.deliver(&mut link);
        let mut headers = Vec::new();
        let mut writer = leveret_codec::TableWriter::new(&mut headers);
        ["sender", "other"].iter().for_each(|name| writer.string(name, "v"));
        let change = Modification { headers: &headers, ..Modification::default() };
        link.settle_modified(1, Settlement::Requeue, change, &mut bench.cx()).unwrap();
        bench.client.flush_settles(&mut bench.node);
        bench.node.flush();
        let again = bench.node.next_deliveries().unwrap().2.remove(0);
        let properties = again.block.record(again.first).properties();
        let headers = leveret_codec::Properties::new(properties).headers().unwrap();
        assert!(headers.get("other").is_some() && headers.get("sender").is_none());
    }

    #[test]
    fn timeout_releases_the_deliveries_and_keeps_the_consumer() {
        let mut bench = Bench::new();
        bench.publish("qq");
        let mut link = bench.subscribe();
        link.flow(LinkFlow { limit: 2, ..LinkFlow::default() }, &mut bench.cx());
        bench.deliver(&mut link);
        bench.node.now = Timestamp(1000);
        let released = link.check_timeouts(Input::Processed, &mut bench.cx());
        assert_eq!(Vec::from_iter(released.into_iter().flatten()), [1, 2]);
        link.subscriber.settle(Tags::One(1), Settlement::Ack, &mut bench.cx()).unwrap();
        link.flow(LinkFlow { limit: 4, ..LinkFlow::default() }, &mut bench.cx());
        bench.deliver(&mut link);
        assert_eq!(link.delivery_count(), 4);
    }
}
