//! Tests of the internal client against the fake node.

mod link;

use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, ValueView, rewrite};
use leveret_model::auth::Grant;
use leveret_model::command::{
    PermissionSpec, TopicPermissionSpec, UserLimit, UserSpec, VhostLimit,
};
use leveret_model::{
    BODY_BY_REFERENCE, BindingSpec, Destination, ExchangeDeclare, QueueDeclare, QueueId,
    Settlement, User,
};

use super::*;
use crate::testing::FakeNode;
use crate::{MessageCounters, encode_address};

const NOW: Timestamp = Timestamp(1_700_000_000_000);
const ID: ConnectionId = ConnectionId(1);

/// A client of the user `u`, and a node with the queue `q`.
struct Fixture {
    node: FakeNode,
    client: LocalClient,
    out: Output,
}

fn table(fields: &[(&str, Value)]) -> Table {
    let mut table = Table::new();
    for (key, value) in fields {
        table.insert(*key, value.clone());
    }
    table
}

fn headers(fill: impl FnOnce(&mut TableWriter<'_>)) -> Vec<u8> {
    let (mut table, mut out) = (Vec::new(), Vec::new());
    fill(&mut TableWriter::new(&mut table));
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    rewrite(&[0, 0], &changes, &mut out).unwrap();
    out
}

const REPLY_TO: u16 = 0x0200;
const EXPIRATION: u16 = 0x0100;
const USER_ID: u16 = 0x0010;

/// Encodes one short-string property.
fn property(flag: u16, value: &str) -> Vec<u8> {
    [&flag.to_be_bytes()[..], &[value.len() as u8], value.as_bytes()].concat()
}

fn message(exchange: &str, key: &str) -> Publish {
    let (exchange, routing_key) = (exchange.into(), key.into());
    Publish { exchange, routing_key, mandatory: true, properties: vec![0, 0], body: "body".into() }
}

impl Fixture {
    fn unopened(config: ConnectionSettings, adjust: impl FnOnce(&mut User)) -> Self {
        let mut node = FakeNode::new(NOW);
        let spec = UserSpec { name: "u".into(), password: None, tags: Vec::new() };
        node.apply(&Command::PutUser(spec)).unwrap();
        let mut user = User::clone(node.topology().user("u").unwrap());
        adjust(&mut user);
        let peer = Peer { known: Some(Arc::new(user)), ..Peer::default() };
        let client = LocalClient::new(ID, Arc::new(config), peer, NOW);
        let mut fixture = Self { node, client, out: Output::new() };
        fixture.permit(".*", ".*");
        fixture.queue("q", &[]);
        fixture
    }

    fn new() -> Self {
        Self::unopened(ConnectionSettings::default(), |_| ()).opened()
    }

    fn opened(mut self) -> Self {
        assert_eq!(self.open("/"), "opened opened");
        self
    }

    fn open(&mut self, vhost: &str) -> String {
        self.client.submit(Request::Open { vhost: vhost.into() });
        self.send(Request::OpenChannel { confirm: true })
    }

    fn apply(&mut self, command: &Command) {
        self.node.apply(command).unwrap();
    }

    fn permit(&mut self, write: &str, read: &str) {
        let (user, vhost, configure) = ("u".into(), "/".into(), "".into());
        let spec =
            PermissionSpec { user, vhost, configure, write: write.into(), read: read.into() };
        self.apply(&Command::SetPermission(spec));
    }

    fn queue(&mut self, name: &str, arguments: &[(&str, Value)]) -> QueueId {
        self.apply(&Command::DeclareQueue(QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: !arguments.is_empty(),
            exclusive_owner: None,
            auto_delete: false,
            arguments: table(arguments),
            user: "guest".into(),
            id: None,
        }));
        self.node.topology().vhost("/").unwrap().queue(name).unwrap().id
    }

    /// Declares the exchange `x` and binds `q` to it with the key `k`.
    fn exchange(&mut self, kind: &str, internal: bool, arguments: &[(&str, Value)]) {
        self.apply(&Command::DeclareExchange(ExchangeDeclare {
            vhost: "/".into(),
            name: "x".into(),
            kind: kind.into(),
            durable: false,
            auto_delete: false,
            internal,
            arguments: table(arguments),
            user: "guest".into(),
        }));
        self.apply(&Command::Bind(BindingSpec {
            vhost: "/".into(),
            source: "x".into(),
            destination: Destination::Queue("q".into()),
            key: Arc::from(&b"k"[..]),
            arguments: Table::new(),
        }));
    }

    /// Runs the client and the node until both are idle.
    fn run(&mut self) {
        loop {
            self.node.flush();
            if let Some((_, event)) = self.node.take_event() {
                self.client.event(event, NOW, &mut self.node, &mut self.out);
            } else if self.client.has_work() {
                self.client.receive(&[], NOW, &mut self.node, &mut self.out);
            } else {
                break;
            }
            self.client.batch_end(&mut self.out);
        }
        assert_eq!(self.out.total(), 0, "the internal client encodes no frames");
    }

    /// Runs, then describes the responses, the confirms and the error.
    fn results(&mut self) -> String {
        self.run();
        let mut words = Vec::new();
        while let Some(response) = self.client.next_response() {
            words.push(match response {
                Response::Message(message) => format!("message{}", message.tag),
                other => format!("{other:?}").to_lowercase(),
            });
        }
        while let Some(confirm) = self.client.next_confirm() {
            words.push(match confirm {
                Confirmation::Ack { tag, .. } => format!("ack{tag}"),
                Confirmation::Nack { tag } => format!("nack{tag}"),
            });
        }
        words.extend(self.client.error().map(|error| format!("{} {}", error.code.0, error.text)));
        words.join(" ")
    }

    fn send(&mut self, request: Request) -> String {
        self.client.submit(request);
        self.results()
    }

    fn publish(&mut self, message: Publish) -> String {
        self.send(Request::Publish(message))
    }

    fn put(&mut self, queue: QueueId, properties: &[u8]) -> String {
        let put = Put { queue, address: &encode_address(b"old", b"key"), properties, body: b"put" };
        self.client.put(LocalClient::CHANNEL, &put, NOW, &mut self.node, &mut self.out);
        self.client.batch_end(&mut self.out);
        self.results()
    }

    fn get(&mut self, queue: &str, no_ack: bool) -> FetchedMessage {
        self.client.submit(Request::Get { queue: queue.into(), no_ack });
        self.run();
        match self.client.next_response() {
            Some(Response::Message(message)) => message,
            other => panic!("expected a message, got {other:?}"),
        }
    }

    fn event(&mut self, event: Event) -> String {
        self.node.post(ID, event);
        self.results()
    }

    /// Returns the ready and unacknowledged messages of a queue.
    fn counts(&self, queue: &str) -> (u64, u64) {
        let (_, ready, unacked) =
            self.node.contents().into_iter().find(|it| it.0 == queue).unwrap();
        (ready, unacked)
    }
}

#[test]
fn publish_is_confirmed_returned_or_nacked() {
    let mut f = Fixture::new();
    f.queue("full", &[("x-max-length", 0_i64.into()), ("x-overflow", "reject-publish".into())]);
    assert_eq!(f.publish(message("", "q")), "ack1");
    assert_eq!(f.publish(message("", "missing")), "returned ack2");
    assert_eq!(f.publish(Publish { mandatory: false, ..message("", "missing") }), "ack3");
    assert_eq!(f.publish(message("", "full")), "nack4");
    assert_eq!(f.counts("q"), (1, 0));
    let counters = f.client.counters();
    let MessageCounters { publish, confirm, nack_published, .. } = counters.messages;
    assert_eq!((publish, confirm, nack_published, counters.routed), (4, 3, 1, 2));
    assert_eq!((counters.messages.return_unroutable, counters.messages.drop_unroutable), (1, 1));
    assert_eq!(f.client.channel_infos()[0].counters, counters.messages);
}

#[test]
fn invalid_properties_get_the_amqp_error() {
    let precondition = "406 PRECONDITION_FAILED - ";
    for (properties, prefix, text) in [
        (property(EXPIRATION, "soon"), precondition, "invalid expiration 'soon': no_integer"),
        (
            property(USER_ID, "other"),
            precondition,
            "user_id property set to 'other' but authenticated user was 'u'",
        ),
        (
            property(REPLY_TO, "amq.rabbitmq.reply-to"),
            precondition,
            "fast reply consumer does not exist",
        ),
        (
            headers(|table| table.string("CC", "q")),
            precondition,
            "invalid message: {unacceptable_type_in_header,\"CC\",longstr}",
        ),
        (vec![0x80, 0, 9], "501 FRAME_ERROR - ", "cannot decode <<>>"),
    ] {
        let mut f = Fixture::new();
        assert_eq!(f.publish(Publish { properties, ..message("", "q") }), [prefix, text].concat());
        assert_eq!(f.counts("q"), (0, 0));
    }
}

#[test]
fn user_id_may_be_the_own_name_or_any_name_for_an_impersonator() {
    let with_user_id = |name| Publish { properties: property(USER_ID, name), ..message("", "q") };
    assert_eq!(Fixture::new().publish(with_user_id("u")), "ack1");
    let tag = |user: &mut User| user.tags.push("impersonator".into());
    let mut f = Fixture::unopened(ConnectionSettings::default(), tag).opened();
    assert_eq!(f.publish(with_user_id("other")), "ack1");
}

/// Returns properties with the header `other`, between two claims of the header `sender`.
fn with_claims() -> Vec<u8> {
    headers(|table| ["sender", "other", "sender"].iter().for_each(|name| table.string(name, "v")))
}

#[test]
fn reserved_header_is_removed_unless_an_impersonator_sets_it() {
    for (reserved, tag, n_headers) in
        [(None, "", 3), (Some("sender"), "administrator", 1), (Some("sender"), "impersonator", 3)]
    {
        let tag = |user: &mut User| user.tags.push(tag.into());
        let mut f = Fixture::unopened(ConnectionSettings::default(), tag).opened();
        f.node.environment.reserved_header = reserved.map(Into::into).unwrap_or_default();
        // The second message has a cached route.
        for confirm in ["ack1", "ack2"] {
            assert_eq!(
                f.publish(Publish { properties: with_claims(), ..message("", "q") }),
                confirm
            );
            let message = f.get("q", true);
            let headers = Properties::new(message.record().properties()).headers().unwrap();
            assert_eq!(
                (headers.fields().count(), headers.get("other").is_some()),
                (n_headers, true)
            );
        }
    }
}

#[test]
fn reserved_header_is_removed_from_a_direct_reply() {
    let mut f = Fixture::new();
    f.node.environment.reserved_header = "sender".into();
    let token = f.node.open_reply(ChannelKey::default());
    let address = format!("{}{token}", crate::REPLY_PREFIX);
    f.client
        .submit(Request::Publish(Publish { properties: with_claims(), ..message("", &address) }));
    f.client.receive(&[], NOW, &mut f.node, &mut f.out);
    let Some((_, Event::Reply { block, .. })) = f.node.take_event() else { panic!("no reply") };
    let headers = Properties::new(block.record(0).properties()).headers().unwrap();
    assert_eq!(headers.fields().count(), 1);
}

#[test]
fn exchange_must_exist_be_writable_and_not_be_internal() {
    assert_eq!(
        Fixture::new().publish(message("x", "k")),
        "404 NOT_FOUND - no exchange 'x' in vhost '/'"
    );
    let mut f = Fixture::new();
    f.exchange("direct", true, &[]);
    assert_eq!(
        f.publish(message("x", "k")),
        "403 ACCESS_REFUSED - cannot publish to internal exchange 'x' in vhost '/'"
    );
    let mut f = Fixture::new();
    assert_eq!(f.publish(message("", "q")), "ack1");
    f.permit("", ".*");
    assert_eq!(
        f.publish(message("", "q")),
        "403 ACCESS_REFUSED - write access to exchange 'amq.default' in vhost '/' refused for user 'u'"
    );
}

#[test]
fn topic_permission_covers_the_routing_key_and_cc() {
    let cc = headers(|table| table.array("CC", |keys| keys.string("z")));
    for refused in [message("x", "z"), Publish { properties: cc, ..message("x", "k") }] {
        let mut f = Fixture::new();
        f.exchange("topic", false, &[]);
        let (user, vhost, exchange) = ("u".into(), "/".into(), "x".into());
        let spec =
            TopicPermissionSpec { user, vhost, exchange, write: "^k".into(), read: "".into() };
        f.apply(&Command::SetTopicPermission(spec));
        assert_eq!(f.publish(message("x", "k")), "ack1");
        assert!(f.publish(refused).starts_with("403 ACCESS_REFUSED - write access to topic 'z'"));
    }
}

#[test]
fn cc_and_bcc_add_queues_and_bcc_is_removed() {
    let mut f = Fixture::new();
    f.queue("cc", &[]);
    f.queue("bcc", &[]);
    let properties = headers(|table| {
        table.array("CC", |keys| keys.string("cc"));
        table.array("BCC", |keys| keys.string("bcc"));
    });
    assert_eq!(f.publish(Publish { properties, ..message("", "q") }), "ack1");
    for queue in ["q", "cc", "bcc"] {
        let message = f.get(queue, true);
        let properties = message.properties();
        let headers = Properties::new(&properties).headers().unwrap();
        assert!(headers.get("CC").is_some() && headers.get("BCC").is_none());
        assert_eq!(message.record().routing_key(), b"q");
    }
}

#[test]
fn size_limits_apply_to_body_and_properties() {
    let size = BODY_BY_REFERENCE;
    let limited = || {
        let (max_message_size, frame_max) = (size as u64, 4096);
        let config = ConnectionSettings { max_message_size, frame_max, ..Default::default() };
        Fixture::unopened(config, |_| ()).opened()
    };
    let sized = |n| Publish { body: vec![7; n].into(), ..message("", "q") };
    let mut f = limited();
    assert_eq!(f.publish(sized(size)), "ack1");
    assert_eq!(f.get("q", true).record().body().bytes(), vec![7; size]);
    let text = format!("message size {} is larger than configured max size {size}", size + 1);
    assert_eq!(f.publish(sized(size + 1)), format!("406 PRECONDITION_FAILED - {text}"));

    let padded = |n| headers(|table| table.string("h", vec![b'x'; n]));
    let mut f = limited();
    assert_eq!(f.publish(Publish { properties: padded(4071), ..message("", "q") }), "ack1");
    assert_eq!(
        f.publish(Publish { properties: padded(4072), ..message("", "q") }),
        "501 FRAME_ERROR - type 2, all octets = <<>>: {frame_too_large,4097,4088}"
    );
}

#[test]
fn alarm_blocks_a_publish_but_not_a_put_or_a_get() {
    let mut f = Fixture::new();
    f.event(Event::Alarm(Some("low on memory".into())));
    let queue = f.queue("q", &[]);
    assert_eq!(f.put(queue, &[0, 0]), "ack1");
    f.get("q", true);
    assert_eq!(f.client.state(), ConnectionState::Blocking);
    assert_eq!(f.publish(message("", "q")), "");
    assert_eq!((f.client.state(), f.counts("q")), (ConnectionState::Blocked, (0, 0)));
    assert_eq!(f.event(Event::Alarm(None)), "ack2");
    assert_eq!((f.client.state(), f.counts("q")), (ConnectionState::Running, (1, 0)));
}

#[test]
fn delayed_message_is_returned_and_arrives_later() {
    let mut f = Fixture::new();
    f.exchange("x-delayed-message", false, &[("x-delayed-type", "direct".into())]);
    let properties = headers(|table| table.long("x-delay", 1000));
    assert_eq!(f.publish(Publish { properties, ..message("x", "k") }), "returned ack1");
    assert_eq!(f.counts("q"), (0, 0));
    f.node.now = NOW.plus(1000);
    f.node.tick();
    assert_eq!(f.counts("q"), (1, 0));
}

#[test]
fn deduplication_exchange_returns_the_duplicate() {
    let mut f = Fixture::new();
    f.exchange("x-message-deduplication", false, &[("x-cache-size", 10_i64.into())]);
    let properties = headers(|table| table.string("x-deduplication-header", "a"));
    let message = Publish { properties, ..message("x", "k") };
    assert_eq!(f.publish(message.clone()), "ack1");
    assert_eq!(f.publish(message), "returned ack2");
    assert_eq!(f.counts("q"), (1, 0));
}

#[test]
fn firehose_sees_publishes_and_gets() {
    let mut f = Fixture::new();
    f.publish(message("", "q"));
    assert_eq!(f.node.n_tapped, 0);
    f.apply(&Command::SetTracing { vhost: "/".into(), on: true });
    f.publish(message("", "q"));
    f.get("q", true);
    assert_eq!(f.node.n_tapped, 2);
}

#[test]
fn put_keeps_the_address_and_needs_no_permission() {
    let mut f = Fixture::new();
    f.permit("", ".*");
    let queue = f.queue("q", &[]);
    assert_eq!(f.put(queue, &property(USER_ID, "other")), "ack1");
    let message = f.get("q", true);
    let record = message.record();
    assert_eq!((record.exchange(), record.routing_key()), (&b"old"[..], &b"key"[..]));
    assert!(f.put(queue, &property(EXPIRATION, "-1")).starts_with("406 "));
}

#[test]
fn fetched_messages_are_acked_or_requeued() {
    let mut f = Fixture::new();
    (0..3).for_each(|_| _ = f.publish(message("", "q")));
    let first = f.get("q", false);
    assert_eq!((first.tag, first.remaining, first.is_redelivered()), (1, 2, false));
    f.get("q", false);
    f.get("q", false);
    assert_eq!(f.send(Request::Get { queue: "q".into(), no_ack: false }), "empty");
    f.send(Request::Settle { tag: 2, how: Settlement::Ack });
    assert_eq!(f.counts("q"), (0, 2));
    f.send(Request::SettleAll(Settlement::Requeue));
    assert_eq!(f.counts("q"), (2, 0));
    assert!(f.get("q", false).is_redelivered());
    let MessageCounters { get, get_empty, ack, redeliver, .. } = f.client.counters().messages;
    assert_eq!((get, get_empty, ack, redeliver), (4, 1, 1, 1));
    assert_eq!(
        f.send(Request::Settle { tag: 2, how: Settlement::Ack }),
        "406 PRECONDITION_FAILED - unknown delivery tag 2"
    );
    assert_eq!(f.counts("q"), (2, 0), "an error requeues the unacknowledged message");
}

#[test]
fn quorum_queue_message_shows_its_delivery_count() {
    let mut f = Fixture::new();
    f.queue("quorum", &[("x-queue-type", "quorum".into())]);
    f.publish(message("", "quorum"));
    f.get("quorum", false);
    f.send(Request::SettleAll(Settlement::RequeueFailed));
    let message = f.get("quorum", false);
    let properties = message.properties();
    let count = Properties::new(&properties).headers().unwrap().get("x-delivery-count");
    assert_eq!(count.and_then(ValueView::as_i64), Some(1));
}

#[test]
fn get_needs_a_readable_queue_that_is_not_a_stream() {
    for (read, queue, error) in [
        ("", "q", "403 ACCESS_REFUSED - read access to queue 'q'"),
        (".*", "missing", "404 NOT_FOUND - no queue 'missing' in vhost '/'"),
        (".*", "stream", "540 NOT_IMPLEMENTED - basic.get not supported by stream queues"),
    ] {
        let mut f = Fixture::new();
        f.queue("stream", &[("x-queue-type", "stream".into())]);
        f.permit(".*", read);
        let result = f.send(Request::Get { queue: queue.into(), no_ack: true });
        assert!(result.starts_with(error), "{result}");
    }
}

#[test]
fn open_checks_the_vhost_and_the_limits() {
    let unopened = || Fixture::unopened(ConnectionSettings::default(), |_| ());
    assert_eq!(unopened().open("missing"), "530 NOT_ALLOWED - vhost missing not found");
    let (vhost, user, value) = (Arc::<str>::from("/"), Arc::<str>::from("u"), Some(0));
    for (command, expected) in [
        (Command::DeleteUser { name: user.clone() }, "530 "),
        (Command::SetVhostLimit { vhost, limit: VhostLimit::Connections, value }, "530 "),
        (Command::SetUserLimit { user, limit: UserLimit::Channels, value }, "opened 530 "),
    ] {
        let mut f = unopened();
        f.apply(&command);
        let result = f.open("/");
        assert!(result.starts_with(expected), "{result}");
        assert!(f.client.is_closed() && matches!(f.client.end(), ConnectionEnd::ByServer { .. }));
        assert_eq!(f.client.counters().channels_closed, 0);
    }
    assert!(unopened().publish(message("", "q")).starts_with("503 "));
}

#[test]
fn requests_wait_for_a_deferred_answer() {
    let mut f = Fixture::unopened(ConnectionSettings::default(), |_| ());
    f.node.defer = true;
    assert_eq!(f.open("/"), "");
    f.client.submit(Request::Publish(message("", "q")));
    f.client.submit(Request::Get { queue: "q".into(), no_ack: false });
    f.client.submit(Request::Close);
    for expected in ["opened", "opened ack1", "message1", "", "closed"] {
        f.node.answer_calls(1);
        assert_eq!(f.results(), expected);
    }
    assert_eq!(f.counts("q"), (1, 0));
    assert!(matches!(f.client.end(), ConnectionEnd::ByClient { code: 200, .. }));
}

#[test]
fn message_that_arrives_after_a_disconnect_is_requeued() {
    let mut f = Fixture::new();
    f.publish(message("", "q"));
    f.node.defer = true;
    f.send(Request::Get { queue: "q".into(), no_ack: false });
    f.client.closed(NOW, &mut f.node);
    f.node.answer_calls(usize::MAX);
    assert_eq!((f.results(), f.counts("q")), (String::new(), (1, 0)));
    assert_eq!(f.client.end(), ConnectionEnd::SocketLost);
}

#[test]
fn forced_close_requeues_and_discards_later_requests() {
    let mut f = Fixture::new();
    f.publish(message("", "q"));
    f.get("q", false);
    let error = "320 CONNECTION_FORCED - shutdown";
    assert_eq!(f.event(Event::forced_close("shutdown")), error);
    assert_eq!(f.publish(message("", "q")), error);
    assert_eq!((f.client.is_closed(), f.counts("q")), (true, (1, 0)));
}

#[test]
fn expired_token_closes_the_connection() {
    let expiry = NOW.plus(1000);
    let grant = Arc::new(Grant::from_scopes(["read:*/*"], Some(expiry)).0);
    let mut f =
        Fixture::unopened(ConnectionSettings::default(), |user| user.grant = Some(grant)).opened();
    assert_eq!(f.client.next_deadline(), Some(expiry));
    f.client.tick(NOW, &mut f.node, &mut f.out);
    assert_eq!(f.results(), "");
    f.client.tick(expiry, &mut f.node, &mut f.out);
    assert_eq!(f.results(), "320 CONNECTION_FORCED - credential expired");
}
