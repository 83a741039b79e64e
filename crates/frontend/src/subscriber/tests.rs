//! Tests of locks against the fake node.

use leveret_codec::{Table, Value};
use leveret_model::queue::lookup::{DEFER_MS, Found, Lookup, State};
use leveret_model::{Body, Command, ConnectionId, NewRecord, QueueDeclare};

use super::*;
use crate::contract::{Call, Event};
use crate::testing::FakeNode;
use crate::{ConnectionSettings, Peer};

const LOCK_MS: u64 = 5000;
const KEY: ChannelKey = ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 1 };

struct Discard;

impl<'b> DeliverySink<'b> for Discard {
    fn begin_run(&mut self, _: &Consumer, _: &'b Delivery, _: u64) {}

    fn send(&mut self, _: &Consumer, _: Outgoing<'b, '_>) {}
}

struct Connection {
    node: FakeNode,
    client: ClientState,
    consumers: Consumers,
    stats: ChannelStats,
}

impl Connection {
    /// Returns a connection whose link holds the locks 1 to 3, and has no credit left.
    fn with_locks() -> (Self, CreditSubscriber) {
        let mut node = FakeNode::new(Timestamp(1_000_000));
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", Value::from("quorum"));
        arguments.insert("x-service-bus", Value::from(true));
        arguments.insert("x-visibility-timeout", Value::Long(LOCK_MS.cast_signed()));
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
        client.set_user(Arc::clone(node.topology().user("guest").unwrap()));
        client.vhost = "/".into();
        let consumers = Consumers::new(Arc::new(ConnectionSettings::default()), Role::Application);
        let mut new = Self { node, client, consumers, stats: ChannelStats::default() };
        let link = new.subscribe();
        (new, link)
    }

    fn subscribe(&mut self) -> CreditSubscriber {
        let (cx, arguments) = (&mut self.cx(), Table::new());
        let subscription =
            Subscription { queue: "q", tag: "t", no_ack: false, exclusive: false, arguments };
        let (mut link, call) = CreditSubscriber::subscribe(KEY, subscription, cx).unwrap();
        let Some(Answer::Consuming(result)) = cx.broker.call(KEY, call) else {
            panic!("no answer")
        };
        link.on_subscribed(result, cx).unwrap();
        link.subscriber.use_locks(0);
        let record = NewRecord {
            address: b"\0\x01q",
            properties: &[0, 0],
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(b""),
        };
        (0..3).for_each(|_| cx.broker.publish(link.queue(), &record, None));
        link.flow(LinkFlow { limit: 3, ..LinkFlow::default() }, cx);
        for delivery in &cx.broker.next_deliveries().unwrap().2 {
            let recipient = cx.consumers.recipient(delivery, cx.now).unwrap();
            link.subscriber.deliver(recipient, cx.client, cx.stats, &mut Discard);
        }
        link
    }

    fn cx(&mut self) -> SubscribeContext<'_, FakeNode> {
        let Self { node, client, consumers, stats } = self;
        SubscribeContext { client, consumers, stats, now: node.now, broker: node }
    }

    fn pass(&mut self, ms: u64, link: &mut CreditSubscriber) {
        self.node.now = self.node.now.plus(ms);
        link.subscriber.check_visibility_timeouts(Input::Processed, &mut self.cx());
    }

    /// Returns the sequence number, state and failures of each message.
    fn peek(&mut self, queue: QueueId) -> Vec<(u64, State, u32)> {
        self.client.flush_settles(&mut self.node);
        let lookup = Lookup::Peek { from: 1, n: 9, session: None };
        self.node.call(KEY, Call::Lookup { queue, ticket: 0, lookup });
        let last = std::iter::from_fn(|| self.node.next_notice()).last();
        let Some((_, Event::Found { result: Ok(Found::Messages(all)), .. })) = last else {
            panic!("{last:?}")
        };
        all.iter().map(|it| (it.number, it.state, it.n_failures)).collect()
    }
}

#[test]
fn locks_outlive_their_consumer_and_only_a_renewal_moves_them() {
    let (mut it, mut link) = Connection::with_locks();
    assert_eq!(link.subscriber.lock_ms(&it.consumers), Some(LOCK_MS));
    link.subscriber.stop_consuming(&mut it.cx());
    it.pass(LOCK_MS - 1, &mut link);
    link.subscriber.settle(Tags::One(1), Settlement::Ack, &mut it.cx()).unwrap();
    let renewed = link.subscriber.renew_lock(2, &mut it.cx());
    assert_eq!(renewed, Some(it.node.now.plus(LOCK_MS)));
    it.pass(LOCK_MS - 1, &mut link);
    let are_locked = [1, 2, 3].map(|tag| link.subscriber.is_locked(tag, it.node.now));
    assert_eq!((are_locked, link.subscriber.n_locks()), ([false, true, false], 1));
    assert_eq!(link.subscriber.renew_lock(3, &mut it.cx()), None);
    assert_eq!(it.peek(link.queue()), [(2, State::Active, 0), (3, State::Active, 1)]);
}

#[test]
fn only_a_lost_connection_fails_its_locks_and_a_deferred_message_has_none() {
    for is_lost in [false, true] {
        let (mut it, mut link) = Connection::with_locks();
        let defer = Modification { delay_ms: Some(DEFER_MS), ..Modification::default() };
        link.settle_modified(1, Settlement::Requeue, defer, &mut it.cx()).unwrap();
        link.subscriber.stop_consuming(&mut it.cx());
        if is_lost {
            link.subscriber.close(&mut it.cx());
        } else {
            link.subscriber.close_in_order(&mut it.cx());
        }
        let returned = |number| (number, State::Active, u32::from(is_lost));
        assert_eq!(it.peek(link.queue()), [(1, State::Deferred, 0), returned(2), returned(3)]);
        assert_eq!(it.node.contents(), [("q".to_owned(), 2, 0)]);
    }
}

#[test]
fn subscriber_without_deliveries_is_small() {
    let bytes = size_of::<Subscriber>() + size_of::<Consumers>();
    assert!(bytes <= 320, "a subscriber and its consumers have {bytes} bytes");
}
