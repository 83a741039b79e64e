//! The messages that the SDKs send, and the form in which they get them back.

use leveret_amqp10::{Header, Writer};

use super::*;

const DAY_MS: u64 = 86_400_000;
const SESSION_FILTER: &str = "com.microsoft:session-filter";

/// Returns a world whose client has sent a message to `q`, which has accepted it.
fn with_message(payload: &[u8]) -> World {
    let mut world = with_token();
    world.attach(&sender(TO_QUEUE, Some("q")));
    world.transfer(transfer(TO_QUEUE, 0), payload);
    assert_eq!(answers(&mut world), ["0..=0 accepted"]);
    world
}

/// Takes the received frames, and returns the only one with a message.
fn only_message(world: &mut World) -> Vec<u8> {
    let frames = world.take_frames().into_iter().map(|(_, frame)| frame);
    let mut messages: Vec<_> = frames.filter(|frame| message_in(frame).is_some()).collect();
    assert_eq!(messages.len(), 1);
    messages.remove(0)
}

fn receive(world: &mut World) -> Vec<u8> {
    world.attach(&receiver(FROM_QUEUE, "q"));
    world.put(credit(FROM_QUEUE, 1));
    only_message(world)
}

fn with_subject() -> Vec<u8> {
    let mut bytes = Vec::new();
    let properties = Properties { subject: Some("s"), ..Properties::default() };
    Head { properties, ..Head::default() }.encode(&mut bytes);
    bytes
}

#[test]
fn missing_body_arrives_as_null() {
    let (null_data, footer) = (b"\x00\x53\x75\x40", b"\x00\x53\x78\xc1\x01\x00");
    for tail in [&[][..], null_data, footer] {
        let frame = receive(&mut with_message(&[&with_subject(), tail].concat()));
        let message = message_in(&frame).unwrap();
        assert_eq!(message.head.properties.subject, Some("s"));
        assert_eq!(message.body.value(), Some(Value::Null));
    }
}

#[test]
fn delivery_annotations_may_follow_the_body() {
    let mut payload = message(&Head::default(), b"a");
    let annotations = MapBuf::new(|map| map.entry("x-opt-lock-token", Value::Uuid([1; 16])));
    Head { delivery_annotations: annotations.view(), ..Head::default() }.encode(&mut payload);
    let frame = receive(&mut with_message(&payload));
    assert_eq!(message_in(&frame).unwrap().body.only_data(), Some(&b"a"[..]));
}

#[test]
fn delivery_annotations_of_the_sender_join_those_of_the_broker() {
    let sent = MapBuf::new(|map| {
        map.entry("own", 3);
        map.entry("x-opt-lock-token", Value::Uuid([1; 16]));
    });
    let annotations = MapBuf::new(|map| map.entry("x-own", 2));
    let mut section = Vec::new();
    Head { delivery_annotations: sent.view(), ..Head::default() }.encode(&mut section);
    let annotated = message(&Head { annotations: annotations.view(), ..Head::default() }, b"a");
    for rest in [annotated, message(&Head::default(), b"a"), with_subject(), Vec::new()] {
        for payload in [[&section[..], &rest].concat(), [&rest[..], &section].concat()] {
            let frame = receive(&mut with_message(&payload));
            let head = message_in(&frame).unwrap().head;
            let names = Vec::from_iter(head.delivery_annotations.named().map(|(name, _)| name));
            assert_eq!(names, ["x-opt-lock-token", "own"]);
            assert_eq!(head.delivery_annotations.get("own"), Some(Value::Int(3)));
            assert_ne!(head.delivery_annotations.get(names[0]), Some(Value::Uuid([1; 16])));
            assert_eq!(head.annotations.get("x-opt-delivery-annotations"), None);
        }
    }
}

#[test]
fn footer_may_precede_the_body() {
    let footer = b"\x00\x53\x78\xc1\x05\x02\xa3\x01f\x41";
    let payload = [&with_subject()[..], footer, &message(&Head::default(), b"a")].concat();
    let frame = receive(&mut with_message(&payload));
    let received = message_in(&frame).unwrap();
    assert_eq!(received.body.only_data(), Some(&b"a"[..]));
    assert_eq!(received.footer.get("f"), Some(Value::Bool(true)));
}

#[test]
fn oversized_message_is_rejected_and_its_link_goes_on() {
    let mut world = with_token();
    world.attach(&sender(TO_QUEUE, Some("q")));
    let part = vec![0; 100_000];
    let n_parts = ConnectionSettings::default().max_message_size as usize / part.len() + 3;
    for _ in 0..n_parts {
        world.transfer(Transfer { more: true, ..transfer(TO_QUEUE, 0) }, &part);
    }
    assert!(answers(&mut world).is_empty());
    world.transfer(transfer(TO_QUEUE, 0), &message(&Head::default(), b"end"));
    assert_eq!(answers(&mut world), ["0..=0 rejected amqp:link:message-size-exceeded"]);
    world.transfer(transfer(TO_QUEUE, 1), &message(&Head::default(), b"a"));
    assert_eq!(answers(&mut world), ["1..=1 accepted"]);
    assert_eq!(counts(&world), (1, 0));
}

/// Abandons a delivery of the only message with a new property `p`, and returns its next frame.
fn abandon_with(world: &mut World, delivery_id: u32, value: Value<'_>) -> Vec<u8> {
    let changes = MapBuf::new(|map| map.entry("p", value));
    let message_annotations = changes.view();
    let abandon = leveret_amqp10::Modified { message_annotations, ..Default::default() };
    world.take_frames();
    world.put(outcome(delivery_id, DeliveryState::Modified(abandon)));
    world.put(credit(FROM_QUEUE, delivery_id + 1));
    only_message(world)
}

#[test]
fn modified_property_keeps_its_type() {
    let (long, mut time_span) = ("a".repeat(5000), Vec::new());
    let descriptor = Value::Symbol("com.microsoft:timespan");
    Writer::new(&mut time_span).described_by(descriptor, |out| out.long(7));
    let exact = [
        Value::Uuid([7; 16]),
        Value::Timestamp(1_600_000_000_123),
        Value::Decimal128([1; 16]),
        Value::decode(&time_span).unwrap(),
        Value::ULong(u64::MAX),
        Value::Char('c'),
    ];
    let texts = [
        Value::String(&long),
        Value::Binary(long.as_bytes()),
        Value::Binary(b"short"),
        Value::String("other"),
        Value::Int(1),
    ];
    // Each value replaces the one before, whose hint may stay behind.
    for values in [&exact[..], &texts] {
        let mut world = with_locks(1);
        for (delivery_id, value) in (1..).zip(values) {
            let frame = abandon_with(&mut world, delivery_id, *value);
            let head = message_in(&frame).unwrap().head;
            assert_eq!(Vec::from_iter(head.application_properties.named()), [("p", *value)]);
            assert_eq!(head.annotations.get("x-opt-type-of-p"), None);
        }
    }
}

#[test]
fn property_without_room_for_its_hint_is_still_modified() {
    let longest = "a".repeat(leveret_model::limits::AMENDED_HEADER_BYTES_MAX - 7);
    let frame = abandon_with(&mut with_locks(1), 1, Value::String(&longest));
    let modified = message_in(&frame).unwrap().head.application_properties.get("p");
    assert_eq!(modified.and_then(Value::as_bytes), Some(longest.as_bytes()));
}

#[test]
fn other_misplaced_sections_are_still_refused() {
    let mut world = with_token();
    world.attach(&sender(TO_QUEUE, Some("q")));
    world.transfer(
        transfer(TO_QUEUE, 0),
        &[message(&Head::default(), b"a"), with_subject()].concat(),
    );
    assert_eq!(answers(&mut world), ["0..=0 rejected amqp:decode-error"]);
}

#[test]
fn copy_has_no_history_and_keeps_the_annotations_of_its_sender() {
    let annotations = MapBuf::new(|map| {
        map.entry("x-forward-count", 4_i64);
        map.entry("x-last-death-reason", "expired");
        map.entry("x-own", "kept");
        map.symbol("x-list");
        map.list(|list| list.int(1));
    });
    let payload = message(&Head { annotations: annotations.view(), ..Head::default() }, b"a");
    let frame = receive(&mut with_message(&payload));
    let head = message_in(&frame).unwrap().head;
    let names = head.annotations.named().map(|(name, _)| name);
    let mut own = Vec::from_iter(names.filter(|name| !name.starts_with("x-opt-")));
    own.sort_unstable();
    assert_eq!(own, ["x-list", "x-own"]);
    assert!(head.application_properties.is_empty());
}

#[test]
fn dead_letter_of_a_first_delivery_has_counts_only_in_its_annotations() {
    let mut world = with_message(&message(&Head::default(), b"a"));
    receive(&mut world);
    world.put(outcome(1, DeliveryState::Rejected(None)));
    world.attach(&receiver(10, "q/$DeadLetterQueue"));
    world.put(credit(10, 1));
    let frame = only_message(&mut world);
    let head = message_in(&frame).unwrap().head;
    assert_eq!(head.header.delivery_count, 0);
    for name in ["x-acquired-count", "x-delivery-count"] {
        assert_eq!(head.annotations.get(name), Some(Value::Long(1)), "{name}");
    }
}

#[test]
fn time_to_live_may_exceed_the_header() {
    let long_ms = 90 * DAY_MS;
    for (header_ms, lifetime_ms, expected_ms) in [
        (u32::MAX, long_ms, long_ms),
        (long_ms as u32, long_ms, long_ms),
        (5000, long_ms, 5000),
        (u32::MAX, 9000 * DAY_MS, leveret_model::limits::TTL_MS_MAX),
    ] {
        let header = Header { ttl: Some(header_ms), ..Header::default() };
        let properties = Properties {
            creation_time: Some(7),
            absolute_expiry_time: Some(7 + lifetime_ms.cast_signed()),
            ..Properties::default()
        };
        let mut world =
            with_message(&message(&Head { header, properties, ..Head::default() }, b""));
        world.node.now = world.node.now.plus(expected_ms - 2);
        world.pass(1);
        assert_eq!(counts(&world), (1, 0));
        world.pass(2000);
        assert_eq!(counts(&world), (0, 0));
    }
}

#[test]
fn deferred_message_counts_its_delivery() {
    let mut world = with_locks(1);
    let deferral = leveret_amqp10::Modified { undeliverable_here: true, ..Default::default() };
    world.put(outcome(1, DeliveryState::Modified(deferral)));
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    let page = MapBuf::new(|map| {
        map.string_entry("from-sequence-number", 1_i64);
        map.string_entry("message-count", 1);
    });
    manage(&mut world, "peek-message", &page);
    let frame = only_message(&mut world);
    let body = message_in(&frame).unwrap().body.value().and_then(Value::as_map).unwrap();
    let entry = body.get("messages").and_then(Value::as_items).unwrap().next().unwrap();
    let peeked = entry.as_map().unwrap().get("message").and_then(Value::as_bytes).unwrap();
    assert_eq!(Message::decode(peeked).unwrap().head.header.delivery_count, 1);
}

/// Sends a message of a session, accepts a session with the filter's value that `ask` writes, and
/// returns the granted filter.
fn accept_session(id: &str, ask: impl FnOnce(&mut Writer<'_>)) -> MapBuf {
    let mut world = with_token();
    let description = Description { requires_session: true, ..Description::default() };
    create(&mut world, |planner| planner.create_queue("s", &description).unwrap());
    world.attach(&sender(TO_QUEUE, Some("s")));
    let properties = Properties { group_id: Some(id), ..Properties::default() };
    world.transfer(transfer(TO_QUEUE, 0), &message(&Head { properties, ..Head::default() }, b""));
    assert_eq!(answers(&mut world), ["0..=0 accepted"]);
    let filter = MapBuf::new(|map| {
        map.symbol(SESSION_FILTER);
        ask(map);
    });
    let source = Some(Source { address: Some("s"), filter: filter.view(), ..Source::default() });
    world.put(Attach { source, ..receiver(FROM_QUEUE, "") });
    let frames = world.take_frames();
    let granted = Attach::decode(&frames[0].1).unwrap().0.source.unwrap().filter;
    world.put(credit(FROM_QUEUE, 1));
    let frame = only_message(&mut world);
    assert_eq!(message_in(&frame).unwrap().head.properties.group_id, Some(id));
    granted.into()
}

#[test]
fn session_filter_is_answered_as_it_was_described() {
    const CODE: u64 = 0x13_7000_000c;
    for wanted in [Value::String("a"), Value::Null] {
        let granted = accept_session("a", |out| out.described(CODE, |out| out.value(wanted)));
        let described = granted.view().get(SESSION_FILTER).and_then(Value::as_described).unwrap();
        assert_eq!((described.descriptor(), described.value()), (CODE.into(), "a".into()));
        let granted = accept_session("a", |out| out.value(wanted));
        assert_eq!(granted.view().get(SESSION_FILTER), Some("a".into()));
    }
}

#[test]
fn session_id_may_be_empty() {
    for wanted in [Value::String(""), Value::Null] {
        let granted = accept_session("", |out| out.value(wanted));
        assert_eq!(granted.view().get(SESSION_FILTER), Some("".into()));
    }
}
