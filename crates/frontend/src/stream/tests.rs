//! Tests of stream publishers and readers on a fake node.

use leveret_codec::{ReplyCode, Table};
use leveret_model::queue::membership::{GROUP_ARGUMENT, MEMBER_ARGUMENT, Membership};
use leveret_model::queue::tracking::Start;
use leveret_model::record::sections::Sections;
use leveret_model::{BrokerError, Command, ConnectionId, PeerAddress, QueueDeclare, Timestamp};

use super::*;
use crate::broker::Call;
use crate::subscriber::{Consumers, Role, SubscribeContext, Subscription};
use crate::testing::FakeNode;
use crate::{ChannelStats, ConnectionSettings, Peer, Subscriber};

/// A connection to a node with the stream `s` and the classic queue `q`.
struct Bench {
    node: FakeNode,
    client: ClientState,
    consumers: Consumers,
    stats: ChannelStats,
}

fn key(incarnation: u32) -> ChannelKey {
    ChannelKey { connection: ConnectionId(1), number: 0, incarnation }
}

impl Bench {
    fn new() -> Self {
        let mut node = FakeNode::new(Timestamp(1));
        for (name, kind) in [("s", "stream"), ("q", "classic")] {
            let declare = QueueDeclare {
                vhost: "/".into(),
                name: name.into(),
                server_named: false,
                durable: true,
                exclusive_owner: None,
                auto_delete: false,
                arguments: Table(vec![("x-queue-type".into(), kind.into())]),
                user: "guest".into(),
                id: None,
            };
            node.apply(&Command::DeclareQueue(declare)).unwrap();
        }
        let mut client = ClientState::new(ConnectionId(1), Peer::default());
        let user = node.topology().authenticate("guest", b"guest", PeerAddress { loopback: true });
        client.set_user(user.unwrap());
        client.vhost = "/".into();
        let consumers = Consumers::new(Arc::default(), Role::Application);
        Self { node, client, consumers, stats: ChannelStats::default() }
    }

    fn cx(&mut self) -> SubscribeContext<'_, FakeNode> {
        let Self { node, client, consumers, stats } = self;
        SubscribeContext { now: node.now, client, consumers, stats, broker: node }
    }

    fn next_event(&mut self) -> Option<Event> {
        self.node.flush();
        self.node.take_event().or_else(|| self.node.next_notice()).map(|(_, event)| event)
    }

    fn declare(&mut self, stream: &str, reference: &str) -> Result<StreamPublisher, ErrorReply> {
        let mut publisher = StreamPublisher::declare(
            key(1),
            stream,
            reference,
            Timestamp(0),
            &self.client,
            &mut self.node,
        )?;
        while let Some(event) = self.next_event() {
            assert_eq!(publisher.on_event(event, &mut self.client), Some(PublisherEvent::Declared));
        }
        Ok(publisher)
    }

    /// Publishes one message for each id, and returns the outcomes.
    fn publish(&mut self, publisher: &mut StreamPublisher, ids: &[u64]) -> Vec<EntryOutcome> {
        for &id in ids {
            let (properties, sections) = (&[0, 0], Sections::NONE);
            let message =
                StreamMessage { id, index: 0, count: 1, properties, sections, body: b"m" };
            publisher.publish(&message, &mut self.client, &mut self.stats, &mut self.node);
        }
        while let Some(event) = self.next_event() {
            publisher.on_event(event, &mut self.client);
        }
        let mut outcomes = Vec::new();
        publisher.flush_confirms(&mut self.client, &mut self.stats, |ids, outcome| {
            outcomes.extend(ids.map(|_| outcome));
        });
        outcomes
    }

    fn subscribe(&mut self, from: Start, group: Option<&str>) -> Result<StreamReader, ErrorReply> {
        let (filter, super_stream, properties) = (None, None, Table::new());
        let request =
            ReadRequest { stream: "s", tag: "t", from, filter, group, super_stream, properties };
        StreamReader::subscribe(key(2), request, &mut self.cx())
    }

    fn events(&mut self, reader: &mut StreamReader) -> Vec<ReaderEvent> {
        let mut events = Vec::new();
        while let Some(event) = self.next_event() {
            events.extend(reader.on_event(event, &mut self.cx()));
        }
        events
    }

    fn offsets(&mut self, reader: &mut StreamReader) -> Vec<u64> {
        let mut offsets = Vec::new();
        while let Some((_, _, deliveries)) = self.node.next_deliveries() {
            for delivery in deliveries {
                assert!(reader.accept(&delivery, &mut self.client, &mut self.stats));
                offsets.extend((delivery.first_seq.index()..).take(delivery.n as usize));
            }
        }
        offsets
    }
}

#[test]
fn publisher_needs_a_stream_the_write_permission_and_level_3() {
    let mut bench = Bench::new();
    let code = |bench: &mut Bench, name| bench.declare(name, "").err().map(|error| error.code);
    assert_eq!(code(&mut bench, "q"), Some(ReplyCode::NOT_FOUND));
    bench.node.environment.level.set(2);
    assert_eq!(code(&mut bench, "s"), Some(ReplyCode::PRECONDITION_FAILED));
    bench.node.permit(".*", "", ".*");
    assert_eq!(code(&mut bench, "s"), Some(ReplyCode::ACCESS_REFUSED));
}

#[test]
fn duplicates_are_confirmed_and_a_deleted_stream_confirms_nothing() {
    let mut bench = Bench::new();
    let mut publisher = bench.declare("s", "p").unwrap();
    assert_eq!(bench.publish(&mut publisher, &[1, 2, 2, 1, 5]), [EntryOutcome::Stored; 5]);
    assert_eq!(bench.node.contents()[0], ("s".into(), 3, 0));
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "s".into(), id: None };
    bench.node.apply(&delete).unwrap();
    assert_eq!(bench.publish(&mut publisher, &[6]), [EntryOutcome::StreamDeleted]);
    assert_eq!(bench.client.unconfirmed, 0);
}

#[test]
fn foreign_user_id_fails_the_check() {
    let Bench { client, node, .. } = Bench::new();
    let check =
        |properties: &[u8]| StreamPublisher::permitted(properties, &client, &node).is_some();
    assert!(check(b"\x00\x10\x05guest") && !check(b"\x00\x10\x05other") && !check(b"\x00\x10"));
}

#[test]
fn reserved_header_is_removed_and_the_other_properties_stay() {
    let Bench { client, mut node, .. } = Bench::new();
    node.environment.reserved_header = "id".into();
    let sent = b"\x20\x80\0\0\0\x09\x02idS\0\0\0\x01x\x02m1";
    let permitted = StreamPublisher::permitted(sent, &client, &node).unwrap();
    assert_eq!(*permitted, *b"\x20\x80\0\0\0\0\x02m1");
}

#[test]
fn reader_beyond_the_end_starts_with_the_next_message_once_it_reads() {
    let mut bench = Bench::new();
    let mut publisher = bench.declare("s", "").unwrap();
    bench.publish(&mut publisher, &[0, 0]);
    let mut reader = bench.subscribe(Start::Offset(99), None).unwrap();
    assert_eq!(bench.events(&mut reader), [ReaderEvent::Subscribed]);
    bench.publish(&mut publisher, &[0, 0]);
    assert!(bench.offsets(&mut reader).is_empty());
    reader.set_reading(true, &mut bench.cx());
    assert_eq!(bench.offsets(&mut reader), [2, 3]);
}

#[test]
fn member_reads_from_the_start_in_its_answer() {
    let mut bench = Bench::new();
    let mut publisher = bench.declare("s", "").unwrap();
    bench.publish(&mut publisher, &[0, 0, 0]);
    assert!(bench.subscribe(Start::First, Some("")).is_err());
    let mut reader = bench.subscribe(Start::First, Some("g")).unwrap();
    reader.set_reading(true, &mut bench.cx());
    assert_eq!(bench.events(&mut reader), [ReaderEvent::Subscribed, ReaderEvent::Activated]);
    assert!(bench.offsets(&mut reader).is_empty());
    reader.start(Some(Start::Offset(1)), &mut bench.cx());
    assert_eq!(bench.offsets(&mut reader), [1, 2]);
}

#[test]
fn group_argument_needs_a_stream_and_level_3_and_a_client_cannot_claim_a_turn() {
    let mut bench = Bench::new();
    let is_member = |bench: &mut Bench, queue, argument: &str| {
        let arguments = Table(vec![(argument.into(), "g".into())]);
        let wanted = Subscription { queue, tag: "t", no_ack: false, exclusive: false, arguments };
        let call = Subscriber::new(key(1), 1).subscribe(wanted, &mut bench.cx()).ok()?;
        let Call::Consume { spec, .. } = call else { panic!("{call:?}") };
        Some(spec.arguments.contains_key(MEMBER_ARGUMENT))
    };
    assert_eq!(is_member(&mut bench, "s", GROUP_ARGUMENT), Some(true));
    assert_eq!(is_member(&mut bench, "s", MEMBER_ARGUMENT), Some(false));
    assert_eq!(is_member(&mut bench, "q", GROUP_ARGUMENT), None);
    bench.node.environment.level.set(2);
    assert_eq!(is_member(&mut bench, "s", GROUP_ARGUMENT), None);
}

#[test]
fn handover_may_take_the_consumer_timeout_and_at_least_a_minute() {
    for (consumer_timeout_ms, handover_ms) in [(Some(90_000), 90_000), (Some(1), 60_000), (None, 0)]
    {
        let mut bench = Bench::new();
        let settings = ConnectionSettings { consumer_timeout_ms, ..ConnectionSettings::default() };
        bench.consumers = Consumers::new(Arc::new(settings), Role::Application);
        let arguments = Table(vec![(GROUP_ARGUMENT.into(), "g".into())]);
        let wanted =
            Subscription { queue: "s", tag: "t", no_ack: false, exclusive: false, arguments };
        let call = Subscriber::new(key(1), 1).subscribe(wanted, &mut bench.cx()).unwrap();
        let Call::Consume { spec, .. } = call else { panic!("{call:?}") };
        assert_eq!(Membership::of(&spec.arguments).unwrap().handover_ms, handover_ms);
    }
}

#[test]
fn refused_or_abandoned_subscription_leaves_no_membership() {
    for is_refused in [false, true] {
        let mut bench = Bench::new();
        let is_known = |bench: &Bench| format!("{:?}", bench.consumers).contains("billing");
        let arguments = Table(vec![(GROUP_ARGUMENT.into(), "billing".into())]);
        let wanted =
            Subscription { queue: "s", tag: "t", no_ack: false, exclusive: false, arguments };
        let mut subscriber = Subscriber::new(key(1), 1);
        assert!(subscriber.subscribe(wanted, &mut bench.cx()).is_ok() && is_known(&bench));
        if is_refused {
            let refusal = Err(BrokerError::Validation("no room".into()));
            assert!(subscriber.on_subscribed(refusal, &mut bench.cx()).is_err());
        } else {
            subscriber.close(&mut bench.cx());
        }
        assert!(!is_known(&bench));
    }
}

#[test]
fn dead_letter_exchange_of_a_member_needs_valid_arguments_and_the_write_permission() {
    let mut bench = Bench::new();
    bench.node.permit(".*", "", ".*");
    for (argument, code) in [
        ("x-delivery-limit", ReplyCode::PRECONDITION_FAILED),
        ("x-dead-letter-routing-key", ReplyCode::PRECONDITION_FAILED),
        ("x-dead-letter-exchange", ReplyCode::ACCESS_REFUSED),
    ] {
        let mut arguments = Table::new();
        arguments.insert(GROUP_ARGUMENT, "g");
        arguments.insert(argument, "dead");
        let wanted =
            Subscription { queue: "s", tag: "t", no_ack: false, exclusive: false, arguments };
        let refusal = Subscriber::new(key(1), 1).subscribe(wanted, &mut bench.cx()).unwrap_err();
        assert_eq!(refusal.code, code, "{argument}");
    }
}
