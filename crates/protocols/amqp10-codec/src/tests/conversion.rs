//! Conversion between messages and records that nothing has changed.

use leveret_codec::{Table, Value as Field, ValueView};

use super::values::nest;
use super::*;
use crate::testing::every_type;

const URN: &[u8] = b"urn:uuid:00000000-0000-0000-0000-0000000000ab";
const UUID: Value<'_> = Value::Uuid(0xABu128.to_be_bytes());

fn annotated(annotations: &MapBuf) -> Vec<u8> {
    message(&Head { annotations: annotations.view(), ..Head::default() }, b"")
}

#[test]
fn message_that_converts_back_needs_no_section() {
    let (annotations, application) = (map(&[("x-a", "b".into())]), string_map(&[("n", 1.into())]));
    let header = Header { durable: true, ..Header::default() };
    let properties = Properties { message_id: UUID, group_id: Some("g"), ..Properties::default() };
    let bare = Head { properties, application_properties: application.view(), ..Head::default() };
    let mut value = Vec::new();
    put_value(&mut value, |out| out.string("v"));
    for bytes in [message(&bare, &[1; 256]), annotated(&annotations), value] {
        assert_eq!(Record::of(&bytes).section, None);
    }
    let plain = Record::of(&message(&Head { header, ..Head::default() }, b"b"));
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    assert_eq!(plain, Record::published(&persistent, b"b"));
    let expected = b"\0\x53\x70\xc0\x06\x05\x41\x40\x40\x42\x43\
        \0\x53\x72\xc1\x22\x04\xa3\x0ax-exchange\xa1\x01e\xa3\x0dx-routing-key\xa1\x01k\
        \0\x53\x75\xa0\x01b";
    assert_eq!(plain.deliver(), expected);
}

#[test]
fn section_has_the_documented_bytes() {
    let (head, footer) = (b"\0\x53\x73\xc0\x07\x04\x40\x40\x40\xa1\x01s", b"\0\x53\x78\x40");
    let sent = [&head[..], b"\0\x53\x75\xa0\x01a\0\x53\x75\xb0\0\0\0\x01b", footer].concat();
    let mut inbound = Inbound::default();
    let record = inbound.convert(&Message::decode(&sent).unwrap(), &InboundOptions::default());
    let record = record.unwrap();
    let checked = [
        &crc32c::crc32c(b"ab").to_le_bytes()[..],
        &[0, 0, 12, 0, 4, 0],
        head,
        footer,
        b"\0\x53\x75\xa0\x01\0\x53\x75\xb0\0\0\0\x01",
    ]
    .concat();
    let checksum = crc32c::crc32c(&[&[0, 0], &checked[..]].concat()).to_le_bytes();
    assert_eq!(record.encoded_section, [&[18, 1, 43, 0], &checksum, &checked[..]].concat());
    assert_eq!((record.body, record.subject), (&b"ab"[..], Some("s")));
    assert!(Record::of(&sent).deliver().ends_with(&sent));
}

#[test]
fn properties_reach_0_9_1_by_rabbitmqs_table() {
    let properties = Properties {
        message_id: UUID,
        user_id: Some(b"guest"),
        to: Some("t"),
        reply_to: Some("/queues/a%20b"),
        correlation_id: Value::ULong(7),
        content_type: Some("text/plain"),
        content_encoding: Some("gzip"),
        creation_time: Some(1_700_000_000_123),
        group_id: Some("g"),
        ..Properties::default()
    };
    let header =
        Header { durable: true, priority: Some(5), ttl: Some(60_000), ..Header::default() };
    let annotations = map(&[("x-basic-type", "type".into())]);
    let head = Head { header, properties, annotations: annotations.view(), ..Head::default() };
    let record = Record::of(&message(&head, b""));
    let expected = PropertiesWriter {
        content_type: Some(b"text/plain"),
        content_encoding: Some(b"gzip"),
        delivery_mode: Some(2),
        priority: Some(5),
        correlation_id: Some(b"7"),
        reply_to: Some(b"a b"),
        expiration: Some(b"60000"),
        message_id: Some(URN),
        timestamp: Some(1_700_000_000),
        type_: Some(b"type"),
        user_id: Some(b"guest"),
        app_id: Some(b"g"),
        ..PropertiesWriter::default()
    };
    assert_eq!(record.properties, expected.to_bytes().unwrap());

    let mut outbound = Outbound::default();
    let seen = outbound.head(&record.stored());
    assert_eq!((seen.header, seen.properties), (header, properties));
    let seen = outbound.head(&Stored { section: None, ..record.stored() });
    let (correlation_id, creation_time) = ("7".into(), Some(1_700_000_000_000));
    assert_eq!(
        seen.properties,
        Properties { to: None, correlation_id, creation_time, ..properties }
    );
    assert_eq!((seen.header, seen.annotations.get("x-basic-type")), (header, Some("type".into())));
}

#[test]
fn ids_and_keys_without_a_0_9_1_form_still_reach_1_0() {
    let long = "l".repeat(256);
    let properties = Properties {
        message_id: Value::Binary(b"\xFF"),
        correlation_id: (*long).into(),
        reply_to: Some("/exchanges/x"),
        content_type: Some(&long),
        ..Properties::default()
    };
    let application = string_map(&[(&long, 1.into()), ("CC", "a".into()), ("BCC", "b".into())]);
    let head = Head { properties, application_properties: application.view(), ..Head::default() };
    let (sent, record) = (message(&head, b""), Record::of(&message(&head, b"")));
    let headers = table(|headers| {
        headers.string("x-message-id", b"\xFF");
        headers.string("x-correlation-id", &long);
    });
    let (headers, reply_to) = (Some(&headers[..]), Some(&b"/exchanges/x"[..]));
    let expected = PropertiesWriter { headers, reply_to, ..PropertiesWriter::default() };
    assert_eq!(record.properties, expected.to_bytes().unwrap());
    assert!(record.deliver().ends_with(&sent));
}

#[test]
fn every_type_becomes_a_field_and_keeps_its_type_for_1_0() {
    let text = |text: &[u8]| Field::LongString(text.into());
    let expected = [
        Field::Void,
        Field::Bool(true),
        Field::UnsignedByte(1),
        Field::UnsignedShort(2),
        Field::UnsignedInt(3),
        Field::Long(-1),
        Field::Byte(-1),
        Field::Short(-2),
        Field::Int(-300),
        Field::Long(-4),
        Field::Float(0.5),
        Field::Double(-1.25),
        Field::Decimal { scale: 1, value: 15 },
        text(b"-7E2"),
        text(b"NaN"),
        text("é".as_bytes()),
        Field::Timestamp(1),
        text(b"urn:uuid:00000000-0000-0000-0000-000000000001"),
        text(b"\x00\xFF"),
        text(b"a\"\n"),
        text(b"s"),
        Field::Array(vec![Field::Void, Field::Int(1)]),
        Field::Table(Table(vec![("1".into(), Field::Bool(false))])),
        Field::Array(vec![Field::UnsignedInt(0), Field::UnsignedInt(300)]),
        text(b"v"),
    ];
    let (all, record) = (every_type(), Record::of(&annotated(&every_type())));
    let headers = Table::try_from(record.basic().headers().unwrap()).unwrap();
    assert_eq!(headers.iter().map(|(_, value)| value.clone()).collect::<Vec<_>>(), expected);
    assert_eq!(to_table(all.view()), headers);
    assert!(all.view().iter().map(|(_, value)| to_field_value(value)).eq(expected));
    assert!(
        Outbound::default().head(&record.stored()).annotations.iter().skip(2).eq(all.view().iter())
    );
}

#[test]
fn value_deeper_than_a_table_allows_is_cut_only_for_0_9_1() {
    let deep = MapBuf::new(|map| {
        map.symbol("x-deep");
        nest(map, DEPTH_MAX - 1);
    });
    let record = Record::of(&annotated(&deep));
    assert_eq!(record.basic().check(), Ok(()));
    let mut outbound = Outbound::default();
    assert_eq!(
        outbound.head(&record.stored()).annotations.get("x-deep"),
        deep.view().get("x-deep")
    );
}

#[test]
fn any_header_reaches_1_0() {
    let headers = table(|headers| {
        headers.value("price", ValueView::Decimal { scale: 1, value: (-15i32).cast_unsigned() });
        headers.string("price", "repeated");
        headers.string(b"k\xE8y", "a\0");
        headers.string("long", "l".repeat(256));
        headers.value("time", ValueView::Timestamp(u64::MAX));
        headers.table("lost", |_| ());
        headers.table("x-t", |inner| inner.long("a", 1));
        headers.array("CC", |keys| keys.string("c"));
        headers.string("x-exchange", "forged");
    });
    let basic = PropertiesWriter {
        headers: Some(&headers),
        message_id: Some(b"\xFF"),
        content_type: Some(b"\xFE"),
        reply_to: Some(b"a/b~"),
        expiration: Some(b"315360000000"),
        type_: Some(b"amqp-1.0"),
        ..PropertiesWriter::default()
    };
    let bytes = Record::published(&basic, b"no sections").deliver();
    let Message { head, body, .. } = Message::decode(&bytes).unwrap();
    let expected = string_map(&[
        ("price", Value::Double(-1.5)),
        ("k\\xe8y", Value::Binary(b"a\0")),
        ("long", Value::Binary(&[b'l'; 256])),
        ("time", Value::Timestamp(i64::MAX)),
    ]);
    assert_eq!(head.application_properties, expected.view());
    let expected = r#"{"x-exchange": "e", "x-routing-key": "k", "x-basic-type": "amqp-1.0", "#;
    assert_eq!(
        head.annotations.to_string(),
        [expected, r#""x-t": {"a": 1}, "x-cc": ["c"]}"#].concat()
    );
    let Properties { message_id, content_type, reply_to, .. } = head.properties;
    assert_eq!((message_id, content_type), (Value::Binary(b"\xFF"), Some("\\xfe")));
    assert_eq!((reply_to, head.header.ttl), (Some("/queues/a%2Fb~"), Some(u32::MAX)));
    assert_eq!(body.only_data(), Some(&b"no sections"[..]));
}

#[test]
fn symbols_from_0_9_1_are_ascii() {
    let headers = table(|headers| {
        headers.string("x-é", "v");
        headers.table("x-t", |inner| inner.long("é", 1));
    });
    let text = Some("é".as_bytes());
    let basic = PropertiesWriter {
        headers: Some(&headers),
        content_type: text,
        content_encoding: text,
        ..PropertiesWriter::default()
    };
    let bytes = Record::published(&basic, b"").deliver();
    let head = Message::decode(&bytes).unwrap().head;
    assert_eq!(head.annotations.get(r"x-\xc3\xa9"), Some("v".into()));
    let inner = head.annotations.get("x-t").unwrap().as_map().unwrap();
    assert!(matches!(inner.iter().next(), Some((Value::String("é"), _))));
    let Properties { content_type, content_encoding, .. } = head.properties;
    assert_eq!([content_type, content_encoding], [Some(r"\xc3\xa9"); 2]);
}

#[test]
fn encoded_body_has_its_type_and_data_with_that_type_stays_data() {
    let sent = b"\0\x53\x76\x45\0\x53\x76\x45\0\x53\x78\x40";
    let record = Record::of(sent);
    assert_eq!((&record.body[..], record.basic().type_()), (&sent[..], Some(&b"amqp-1.0"[..])));
    assert_eq!(Message::decode(&record.deliver()).unwrap().body.kind(), BodyKind::Sequence);

    let annotations = map(&[("x-basic-type", "amqp-1.0".into())]);
    let data = message(&Head { annotations: annotations.view(), ..Head::default() }, sent);
    let delivered = Record::of(&data).deliver();
    assert_eq!(Message::decode(&delivered).unwrap().body.only_data(), Some(&sent[..]));
}

#[test]
fn cc_is_checked_and_becomes_a_header() {
    let with = |key: Value<'_>| {
        annotated(&MapBuf::new(|map| {
            map.symbol("x-cc");
            map.list(|keys| keys.value(key));
        }))
    };
    let (sent, options, mut inbound) =
        (with("a".into()), InboundOptions::default(), Inbound::default());
    let record = inbound.convert(&Message::decode(&sent).unwrap(), &options).unwrap();
    assert!(record.cc.iter().eq([Value::String("a")]));
    let expected = table(|headers| headers.array("CC", |keys| keys.string("a")));
    assert_eq!(Record::of(&sent).basic().headers().unwrap().as_bytes(), expected);
    let bare = annotated(&map(&[("x-cc", "a".into())]));
    for bad in [with(1.into()), with((*"l".repeat(256)).into()), bare] {
        assert_eq!(Record::with(&bad, &options), Err(InboundError::InvalidCc));
    }
}

#[test]
fn dialect_may_force_durability_and_allow_any_annotation() {
    let (sent, strict) = (annotated(&map(&[("plain", 1.into())])), InboundOptions::default());
    assert_eq!(Record::with(&sent, &strict), Err(InboundError::ReservedAnnotation));
    let lax = InboundOptions { force_durable: true, allow_any_annotation: true, ..strict };
    let record = Record::with(&sent, &lax).unwrap();
    assert_eq!((record.basic().delivery_mode(), record.basic().headers()), (Some(2), None));
    assert_eq!(Outbound::default().head(&record.stored()).annotations.get("plain"), Some(1.into()));
    let plain = Record::with(&message(&Head::default(), b""), &lax).unwrap();
    assert_eq!(plain.basic().delivery_mode(), Some(2));
}

#[test]
fn messages_beyond_the_limits_are_refused() {
    let options = InboundOptions::default();
    let convert = |properties: Properties<'_>| {
        Record::with(&message(&Head { properties, ..Head::default() }, b""), &options)
    };
    let subject =
        |len| convert(Properties { subject: Some(&"s".repeat(len)), ..Properties::default() });
    let (max, overhead) = (SECTION_BYTES_MAX, 39);
    assert_eq!(subject(max - overhead).unwrap().section.unwrap().len(), max);
    assert_eq!(subject(max - overhead + 1), Err(InboundError::TooLarge { size: max + 1, max }));
    let user = convert(Properties { user_id: Some(&[b'u'; 256]), ..Properties::default() });
    assert_eq!(user, Err(InboundError::UserIdTooLong));

    // A long of two bytes takes nine in a table.
    let growing = MapBuf::new(|map| {
        map.symbol("x-a");
        map.list(|list| (0..PROPERTIES_BYTES_MAX / 9).for_each(|_| list.long(1)));
    });
    for result in [subject(PROPERTIES_BYTES_MAX), Record::with(&annotated(&growing), &options)] {
        assert!(matches!(result, Err(InboundError::TooLarge { max: PROPERTIES_BYTES_MAX, .. })));
    }
}

#[test]
fn additions_replace_fields_with_and_without_a_section() {
    let annotations = map(&[("x-a", 1.into()), ("x-b", 1.into())]);
    let application = string_map(&[("a", 1.into()), ("b", 1.into())]);
    let additions = Additions {
        delivery_count: 2,
        first_acquirer: true,
        omit_route: true,
        omit_deaths: false,
        omit_prefix: None,
        restore_delivery_annotations: false,
        delivery_annotations: &[("x-token", UUID)],
        annotations: &[("x-a", Value::Int(2))],
        application_properties: &[("a", Value::Int(2))],
        default_message_id: None,
        lifetime: None,
    };
    for subject in [None, Some("s")] {
        let head = Head {
            annotations: annotations.view(),
            properties: Properties { subject, ..Properties::default() },
            application_properties: application.view(),
            ..Head::default()
        };
        let (record, mut outbound) = (Record::of(&message(&head, b"body")), Outbound::default());
        let payload = outbound.convert(&record.stored(), &additions);
        assert!(std::ptr::eq(payload.body, &record.body[..]));
        let bytes = payload.parts().concat();
        let seen = Message::decode(&bytes).unwrap().head;
        assert_eq!((seen.header.delivery_count, seen.header.first_acquirer), (2, true));
        assert_eq!(seen.delivery_annotations.get("x-token"), Some(UUID));
        assert_eq!(seen.annotations.to_string(), r#"{"x-a": 2, "x-b": 1}"#);
        assert_eq!(seen.application_properties.to_string(), r#"{"a": 2, "b": 1}"#);
        assert_eq!((seen.properties.subject, payload.n_bytes()), (subject, bytes.len()));
    }
}

#[test]
fn table_is_written_in_either_style() {
    let long = "l".repeat(256);
    let table = Table(vec![("k".into(), long.clone().into())]);
    let written = |style| encode(|out| write_table(out, &table, style));
    let binary = map(&[("k", long.as_bytes().into())]);
    assert_eq!(Value::decode(&written(Style::Message)), Ok(binary.view().into()));
    let string = string_map(&[("k", (*long).into())]);
    assert_eq!(Value::decode(&written(Style::Arguments)), Ok(string.view().into()));
    assert_eq!(encode(|out| write_field_value(out, &Field::Long(1), Style::Message)), b"\x55\x01");
}
