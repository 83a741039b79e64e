//! Tests the definitions, declarations and headers of shovels.

mod sources;

use leveret_codec::{Properties, PropertiesWriter, Table, Value};
use tokio::task::JoinHandle;

use super::tap::temporary_queue;
use super::*;
use crate::amqp::Binding;
use crate::testing::{Harness, NOW_MILLIS, Peer, Script, Seen};

type Fields<'a> = &'a [(&'a str, ParameterValue)];
type Attempt = JoinHandle<Result<Ending, LinkError>>;

fn object(fields: Fields<'_>) -> ParameterValue {
    ParameterValue::Object(fields.iter().map(|(key, it)| ((*key).into(), it.clone())).collect())
}

/// Returns a definition with `fields`, and local URIs unless they are given.
fn value(fields: Fields<'_>) -> ParameterValue {
    let uris = [("src-uri", "amqp://me:secret@/a".into()), ("dest-uri", "amqp:///b".into())];
    object(&[fields, &uris].concat())
}

fn between_queues(fields: Fields<'_>) -> Result<Shovel, LinkError> {
    Shovel::new(&value(
        &[fields, &[("src-queue", "in".into()), ("dest-queue", "out".into())]].concat(),
    ))
}

async fn start(harness: &mut Harness, shovel: Shovel) -> (Attempt, Peer, Peer) {
    let attempt = harness.spawn(shovel);
    (attempt, harness.accept().await, harness.accept().await)
}

fn harness() -> Harness {
    Harness::new(LinkKind::DynamicShovel)
}

fn check(name: &str) -> Seen {
    Seen::Request(Request::CheckQueue { name: name.into() })
}

fn refuse_checks(request: &Request) -> Option<u16> {
    matches!(request, Request::CheckQueue { .. } | Request::CheckExchange { .. }).then_some(404)
}

fn table(fields: &[(&str, Value)]) -> Table {
    Table(fields.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect())
}

fn headers(properties: &[u8]) -> Table {
    Properties::new(properties).headers().unwrap().try_into().unwrap()
}

#[test]
fn odd_numbers_have_sane_results() {
    use ParameterValue::Float;
    let parse = |key, value| between_queues(&[(key, value)]).unwrap().definition;
    for (given, prefetch) in [(-1.0, 1000), (0.0, 0), (0.5, 1), (1e30, 65_535)] {
        assert_eq!(parse("prefetch-count", Float(given)).prefetch, prefetch);
    }
    for (given, millis) in [
        (-1.0, Some(5000)),
        (0.0, None),
        (1e-9, Some(100)),
        (1.5, Some(1500)),
        (1e300, Some(86_400_000)),
    ] {
        let delay = parse("reconnect-delay", Float(given)).reconnect_delay;
        assert_eq!(delay, millis.map(Duration::from_millis));
    }
    assert_eq!(parse("delete-after", Float(2.9)).delete_after, DeleteAfter::Count(2));
    assert_eq!(parse("src-delete-after", Float(1e30)).delete_after, DeleteAfter::Count(u64::MAX));
    let both = between_queues(&[("prefetch-count", 1.into()), ("src-prefetch-count", 2.into())]);
    assert_eq!(both.unwrap().definition.prefetch, 2);
}

#[test]
fn definition_that_cannot_run_names_its_key() {
    let properties = |key, value| ("publish-properties", object(&[(key, value)]));
    for (field, expected) in [
        (("dest-protocol", "amqp10".into()), "dest-address is missing"),
        (("src-uri", "amqp://me:secret".into()), "src-uri: invalid URI: the port"),
        (("src-uri", ParameterValue::List(Vec::new())), "src-uri: expected 1 to 64 URIs"),
        (("dest-queue", "".into()), "dest-queue is empty"),
        (("src-queue", (&*"q".repeat(256)).into()), "src-queue: 'qqq"),
        (("src-delete-after", (-1).into()), "src-delete-after: expected never"),
        (properties("priority", 256.into()), "publish-properties: priority: expected a whole"),
        (properties("colour", 1.into()), "publish-properties: colour: not a message property"),
    ] {
        let error = between_queues(&[field]).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn amqp_1_definition_that_cannot_run_names_its_key() {
    let shovel = |key, value| {
        let ends = [
            ("src-protocol", "amqp10"),
            ("src-uri", "amqp://me:secret@a"),
            ("src-address", "/queues/in"),
            ("dest-protocol", "amqp10"),
            ("dest-uri", "amqp://b"),
            ("dest-address", "/queues/out"),
        ];
        let others = ends.into_iter().filter(|end| end.0 != key).map(|(k, v)| (k, v.into()));
        Shovel::new(&object(&others.chain([(key, value)]).collect::<Vec<_>>()))
    };
    for (key, value, expected) in [
        ("src-uri", "amqp://".into(), "amqp10 requires a host"),
        ("dest-uri", "amqp://b?sasl=plain".into(), "requires a user name"),
        ("src-address", "".into(), "is missing"),
        ("src-delete-after", "queue-length".into(), "has no queue-length"),
        ("dest-properties", object(&[("colour", 1.into())]), "not a message property"),
        ("dest-properties", object(&[("subject", 1.into())]), "subject: expected a string"),
        ("dest-application-properties", object(&[("a", object(&[]))]), "a: expected a string"),
        ("dest-message-annotations", object(&[("a", 1.into())]), "must start with x-"),
    ] {
        let error = shovel(key, value).unwrap_err().to_string();
        assert!(error.starts_with(key) && error.contains(expected), "{error}");
    }
    let valid = shovel("src-delete-after", 1.into()).unwrap();
    assert!(valid.fields().contains(&("src_address", "/queues/in".into())));
    assert!(!format!("{valid:?}").contains("secret"));
}

#[test]
fn status_fields_are_those_of_rabbitmq() {
    let shovel = between_queues(&[("dest-protocol", "local".into())]).unwrap();
    let expected = [
        ("src_uri", "amqp:///a"),
        ("src_protocol", "amqp091"),
        ("dest_protocol", "local"),
        ("dest_uri", "amqp:///b"),
        ("src_queue", "in"),
        ("dest_queue", "out"),
    ];
    assert_eq!(shovel.fields(), expected.map(|(field, value)| (field, value.into())));
    assert!(!format!("{shovel:?}").contains("secret"));
}

#[tokio::test(start_paused = true)]
async fn missing_queues_are_declared_with_their_arguments() {
    let shovel = between_queues(&[
        ("dest-queue-args", object(&[("x-queue-type", "quorum".into())])),
        ("src-consumer-args", object(&[("x-priority", 5.into())])),
        ("src-consumer-name", "mover".into()),
    ]);
    let mut harness = harness();
    let (_attempt, mut source, mut destination) = start(&mut harness, shovel.unwrap()).await;
    destination.refuse(refuse_checks);
    let arguments = table(&[("x-priority", Value::Long(5))]);
    let consume =
        Seen::Consume { queue: "in".into(), tag: "mover".into(), no_ack: false, arguments };
    assert_eq!(source.until_consume().await, [check("in"), Seen::Qos(1000), consume]);
    let declare = Request::durable_queue("out", &table(&[("x-queue-type", "quorum".into())]));
    assert_eq!(destination.quiet().await, [check("out"), Seen::Request(declare)]);
    source.deliver("x", "k", b"\x10\x03\x02", b"body");
    let published = destination.published().await;
    assert_eq!((&*published.exchange, &*published.routing_key), ("", "out"));
    assert_eq!((published.mandatory, &*published.properties), (true, &b"\x10\x03\x02"[..]));
}

#[tokio::test(start_paused = true)]
async fn missing_predeclared_queue_or_exchange_fails_before_consuming() {
    let to_exchange = value(&[("src-queue", "in".into()), ("dest-exchange", "x".into())]);
    for (shovel, side) in [
        (between_queues(&[("src-predeclared", true.into())]), "source amqp:///a"),
        (between_queues(&[("dest-predeclared", true.into())]), "destination amqp:///b"),
        (Shovel::new(&to_exchange), "destination amqp:///b"),
    ] {
        let mut harness = harness();
        let (attempt, mut source, destination) = start(&mut harness, shovel.unwrap()).await;
        source.refuse(refuse_checks);
        destination.refuse(refuse_checks);
        let error = attempt.await.unwrap().unwrap_err();
        assert!(error.to_string().starts_with(side) && error.reply_code() == Some(404), "{error}");
        assert!(!source.quiet().await.iter().any(|event| matches!(event, Seen::Consume { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn exchange_source_gets_properties_and_headers_as_in_rabbitmq() {
    let shovel = Shovel::new(&value(&[
        ("src-exchange", "from".into()),
        ("src-exchange-key", "#".into()),
        ("dest-exchange", "to".into()),
        ("dest-publish-properties", object(&[("delivery_mode", 2.into()), ("type", "t".into())])),
        ("add-forward-headers", true.into()),
        ("dest-add-timestamp-header", true.into()),
    ]));
    let mut harness = harness();
    let (_attempt, mut source, mut destination) = start(&mut harness, shovel.unwrap()).await;
    let binding = Binding {
        source: "from".into(),
        destination: "amq.gen-1".into(),
        routing_key: "#".into(),
        arguments: Table::new(),
    };
    let declared = [temporary_queue(), Request::BindQueue(binding)].map(Seen::Request);
    assert_eq!(source.until_consume().await[..2], declared);
    let hop = Value::Table(table(&[
        ("shovelled-by", "here".into()),
        ("shovel-type", "dynamic".into()),
        ("shovel-name", "link".into()),
        ("shovel-vhost", "/".into()),
        ("src-uri", "amqp:///a".into()),
        ("dest-uri", "amqp:///b".into()),
        ("src-exchange", "from".into()),
        ("src-exchange-key", "#".into()),
        ("dest-exchange", "to".into()),
    ]));
    let old = table(&[("z", 1.into()), ("x-shovelled", "odd".into())]).to_bytes();
    let sent = PropertiesWriter { headers: Some(&old), priority: Some(3), ..Default::default() };
    source.deliver("from", "k", &sent.to_bytes().unwrap(), b"");
    let first = destination.published().await;
    assert_eq!((&*first.exchange, &*first.routing_key, first.mandatory), ("to", "k", true));
    let got = Properties::new(&first.properties);
    assert_eq!(
        (got.delivery_mode(), got.priority(), got.type_()),
        (Some(2), Some(3), Some(&b"t"[..]))
    );
    let expected = |hops: Vec<Value>| {
        table(&[
            (
                "x-invalid-headers",
                table(&[("x-shovelled", Value::Array(vec!["odd".into()]))]).into(),
            ),
            ("x-shovelled", hops.into()),
            ("x-shovelled-timestamp", Value::Long(NOW_MILLIS as i64 / 1000)),
            ("z", 1.into()),
        ])
    };
    assert_eq!(headers(&first.properties), expected(vec![hop.clone()]));
    source.deliver("from", "k", &first.properties, b"");
    assert_eq!(headers(&destination.published().await.properties), expected(vec![hop; 2]));
}

#[tokio::test(start_paused = true)]
async fn queue_length_is_counted_once_and_survives_a_reconnect() {
    let fields = [("src-delete-after", "queue-length".into()), ("reconnect-delay", 0.into())];
    let shovel = || between_queues(&fields).unwrap();
    let mut harness = harness();
    let (attempt, mut source, mut destination) = start(&mut harness, shovel()).await;
    source.set_n_messages(3);
    assert_eq!(source.until_consume().await[1], Seen::Qos(3));
    source.deliver("", "in", &[0, 0], b"");
    source.deliver("", "in", &[0, 0], b"");
    destination.published().await;
    destination.confirm(1, false);
    destination.quiet().await;
    drop(destination);
    assert!(attempt.await.unwrap().is_err());
    assert_eq!(harness.cx.status.counts().remaining, Some(2));

    let (attempt, mut source, mut destination) = start(&mut harness, shovel()).await;
    source.set_n_messages(50);
    assert_eq!(source.until_consume().await[1], Seen::Qos(2));
    for sequence in [1, 2] {
        source.deliver("", "in", &[0, 0], b"");
        destination.published().await;
        destination.confirm(sequence, false);
    }
    assert_eq!(attempt.await.unwrap(), Ok(Ending::Completed));
}

#[tokio::test(start_paused = true)]
async fn resumed_move_waits_for_the_messages_of_its_lost_consumer() {
    let at_age = |millis| {
        let shovel = between_queues(&[("src-delete-after", "queue-length".into())]).unwrap();
        shovel.defined_at(Some(Timestamp(NOW_MILLIS - millis)))
    };
    let second = Duration::from_secs(1);
    let mut harness = harness();
    let (attempt, mut source, _destination) = start(&mut harness, at_age(60_000)).await;
    source.change(|script| script.n_consumers = 1);
    sleep(LOST_CONSUMER_WAIT - second).await;
    assert!(!attempt.is_finished());
    source.change(|script| (script.n_consumers, script.n_messages) = (0, 4));
    assert!(source.until_consume().await.contains(&Seen::Qos(4)));

    // The consumers of an application do not delay a new shovel, and an old one only for a while.
    for (age, wait) in [(0, second), (60_000, LOST_CONSUMER_WAIT + second)] {
        let mut harness = self::harness();
        let (attempt, source, _destination) = start(&mut harness, at_age(age)).await;
        source.change(|script| script.n_consumers = 1);
        sleep(wait).await;
        assert!(attempt.is_finished());
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_to_move_completes_without_consuming() {
    for delete_after in [0.into(), "queue-length".into()] {
        let shovel = between_queues(&[("src-delete-after", delete_after)]).unwrap();
        let mut harness = harness();
        let (attempt, mut source, _destination) = start(&mut harness, shovel).await;
        assert_eq!(attempt.await.unwrap(), Ok(Ending::Completed));
        assert_eq!(source.quiet().await, [check("in"), Seen::Closed]);
    }
}

#[tokio::test(start_paused = true)]
async fn static_shovel_consumes_its_server_named_queue() {
    let value = value(&[("src-queue", "".into()), ("dest-add-forward-headers", true.into())]);
    assert!(Shovel::with_declarations(&value, Vec::new(), Vec::new()).is_err());
    let binding = Binding { source: "x".into(), ..Binding::default() };
    let declarations = vec![temporary_queue(), Request::BindQueue(binding.clone())];
    let shovel = Shovel::with_declarations(&value, declarations, Vec::new()).unwrap();
    let mut harness = Harness::new(LinkKind::StaticShovel);
    let (_attempt, mut source, mut destination) = start(&mut harness, shovel).await;
    let events = source.until_consume().await;
    let bound = Request::BindQueue(Binding { destination: "amq.gen-1".into(), ..binding });
    assert_eq!(events[1], Seen::Request(bound));
    assert!(matches!(events.last(), Some(Seen::Consume { queue, .. }) if queue == "amq.gen-1"));
    source.deliver("x", "k", &[0, 0], b"");
    let published = destination.published().await;
    assert_eq!((&*published.exchange, &*published.routing_key), ("x", "k"));
    let hop = table(&[
        ("shovelled-by", "here".into()),
        ("shovel-type", "static".into()),
        ("shovel-name", "link".into()),
        ("src-uri", "amqp:///a".into()),
        ("dest-uri", "amqp:///b".into()),
    ]);
    let hops = Value::Array(vec![hop.into()]);
    assert_eq!(headers(&published.properties), table(&[("x-shovelled", hops)]));
}

#[tokio::test(start_paused = true)]
async fn stop_interrupts_connecting() {
    let mut harness = harness();
    let attempt = harness.spawn(between_queues(&[]).unwrap());
    let _silent = harness.accept_stream().await;
    harness.stop.send_replace(true);
    assert_eq!(attempt.await.unwrap(), Ok(Ending::Stopped));
}
