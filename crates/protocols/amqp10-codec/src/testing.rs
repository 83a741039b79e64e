//! Sample inputs, and the invariants that hold for any input. The checks panic on a violation.

#![expect(clippy::expect_used, reason = "a violated invariant is reported by a panic")]

use leveret_codec::{Properties as BasicProperties, Table};

use crate::{
    Additions, Attach, DeliveryState, Disposition, Error, Flow, Frame, Head, Header, Inbound,
    InboundOptions, MapBuf, Message, Modified, Open, Outbound, Outline, Performative, Properties,
    Sasl, SaslInit, Source, Stored, Symbols, Target, Transfer, Value, Writer, put_data, put_value,
    to_field_value,
};

/// Returns valid values, frames and messages, as seeds for mutation.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let (map, head) = (every_type(), Head::default());
    let map = map.view();
    let error = Error { info: map, ..Error::new("amqp:not-found", "no queue") };
    let modified = Modified { message_annotations: map, ..Modified::default() };
    let capabilities = Symbols::new(&["a", "b"]);
    let source = Source { address: Some("q"), filter: map, capabilities, ..Source::default() };
    let performatives: [Performative<'_>; 5] = [
        Open { hostname: Some("h"), properties: map, ..Open::default() }.into(),
        Attach {
            source: Some(source),
            target: Some(Target::default().into()),
            ..Attach::default()
        }
        .into(),
        Flow { handle: Some(300), link_credit: Some(9), drain: true, ..Flow::default() }.into(),
        Transfer { state: Some(DeliveryState::Rejected(Some(error))), ..Transfer::default() }
            .into(),
        Disposition { state: Some(DeliveryState::Modified(modified)), ..Disposition::default() }
            .into(),
    ];
    let properties = Properties {
        message_id: Value::Uuid([7; 16]),
        correlation_id: Value::Binary(b"\xFF"),
        reply_to: Some("/queues/a%20b"),
        content_type: Some("text/plain"),
        creation_time: Some(1_700_000_000_123),
        ..Properties::default()
    };
    let header = Header { durable: true, priority: Some(3), ttl: Some(500), ..Header::default() };
    let rich = Head { header, annotations: map, properties, application_properties: map, ..head };

    let mut all = vec![Vec::new(); 4 + performatives.len()];
    Writer::new(&mut all[0]).value(map);
    SaslInit { mechanism: "PLAIN", initial_response: Some(b"\0a\0b"), hostname: None }
        .put(&mut all[1]);
    rich.encode(&mut all[2]);
    [b"a", b"b"].iter().for_each(|payload| put_data(&mut all[2], *payload));
    all[2].extend_from_slice(b"\x00\x53\x78\xc1\x07\x02\xa3\x03x-f\x41");
    Head { properties, ..head }.encode(&mut all[3]);
    put_value(&mut all[3], |out| out.value(map));
    performatives.iter().zip(&mut all[4..]).for_each(|(it, out)| it.put(out, 1));
    all
}

/// Returns a map with a value of every type, under keys that start with `x-`.
#[must_use]
pub fn every_type() -> MapBuf {
    let scalars = [
        Value::Null,
        Value::Bool(true),
        Value::UByte(1),
        Value::UShort(2),
        Value::UInt(3),
        Value::ULong(u64::MAX),
        Value::Byte(-1),
        Value::Short(-2),
        Value::Int(-300),
        Value::Long(-4),
        Value::Float(0.5),
        Value::Double(-1.25),
        Value::Decimal32(0x3200_000Fu32.to_be_bytes()),
        Value::Decimal64(0xB200_0000_0000_0007u64.to_be_bytes()),
        Value::Decimal128((0x7Cu128 << 120).to_be_bytes()),
        Value::Char('é'),
        Value::Timestamp(1234),
        Value::Uuid(1u128.to_be_bytes()),
        Value::Binary(b"\x00\xFF"),
        Value::String("a\"\n"),
        Value::Symbol("s"),
    ];
    MapBuf::new(|map| {
        scalars.iter().for_each(|value| map.entry(&format!("x-{}", value.type_name()), *value));
        map.symbol("x-list");
        map.list(|list| [Value::Null, Value::Int(1)].into_iter().for_each(|it| list.value(it)));
        map.symbol("x-map");
        map.map(|inner| {
            [Value::Int(1), Value::Bool(false)].into_iter().for_each(|it| inner.value(it))
        });
        map.symbol("x-array");
        map.array(|array| [0, 300].into_iter().for_each(|it| array.uint(it)));
        map.symbol("x-described");
        map.described_by(Value::Symbol("d"), |out| out.string("v"));
    })
}

/// Reads `input` as a value, a frame, a message and a record.
///
/// # Panics
/// An invariant is violated.
pub fn check_input(input: &[u8]) {
    if let Ok((value, _)) = Value::split(input) {
        check_value(value);
    }
    if let Ok(Some((frame, _))) = Frame::split(input, u32::MAX) {
        check_frame_body(frame.body);
    }
    check_frame_body(input);
    check_shortcuts(input);
    if let Ok(message) = Message::decode(input) {
        check_message(&message);
    }
    for section in [None, Some(input)] {
        let (properties, body, exchange, routing_key) = (input, input, input, input);
        for is_from_mqtt in [false, true] {
            check_record(&Stored {
                properties,
                body,
                section,
                exchange,
                routing_key,
                is_from_mqtt,
            });
        }
    }
}

/// A shortcut that takes an input gives the result of the general code.
fn check_shortcuts(input: &[u8]) {
    if let Some(decoded) = Transfer::decode_plain(input) {
        assert_eq!(Transfer::decode(input), Ok(decoded));
    }
    let message = Message::decode(input);
    if let (Some(outline), Ok(message)) = (Outline::decode(input), message) {
        assert_eq!(outline.header, message.head.header);
        assert_eq!(Some(outline.data), message.body.only_data());
    }
    for force_durable in [false, true] {
        let options = InboundOptions { force_durable, ..InboundOptions::default() };
        if let Some(converted) = Inbound::convert_plain(input, &options) {
            let message = message.expect("a plain message is valid");
            assert_eq!(Inbound::default().convert_any(&message, &options), Ok(converted));
        }
    }
}

/// A value survives encoding, and can be shown and converted. The text is compared because a NaN
/// differs from itself.
fn check_value(value: Value<'_>) {
    let mut bytes = Vec::new();
    Writer::new(&mut bytes).value(value);
    let again = Value::decode(&bytes).expect("an encoded value is valid");
    assert_eq!(format!("{again:?}"), format!("{value:?}"));
    assert!(!value.to_string().contains(char::is_control));
    let table = Table(vec![(String::new(), to_field_value(value))]);
    assert_eq!(table.check(), Ok(()));
}

fn check_frame_body(body: &[u8]) {
    let mut bytes = Vec::new();
    if let Ok((performative, _)) = Performative::decode(body) {
        performative.put(&mut bytes, 0);
        let (again, _) = Performative::decode(&bytes[8..]).expect("an encoded frame is valid");
        let mut twice = Vec::new();
        again.put(&mut twice, 0);
        assert_eq!(twice, bytes);
    } else if let Ok(sasl) = Sasl::decode(body) {
        sasl.put(&mut bytes);
        assert_eq!(Sasl::decode(&bytes[8..]), Ok(sasl));
    }
}

/// A message keeps its bare message and footer, also after the broker has changed a property.
///
/// # Panics
/// It does not.
pub fn check_message(message: &Message<'_>) {
    let options = InboundOptions { allow_any_annotation: true, ..InboundOptions::default() };
    let mut inbound = Inbound::default();
    let Ok(record) = inbound.convert(message, &options) else { return };
    assert_eq!(BasicProperties::new(record.properties).check(), Ok(()));
    let bare = |it: &Message<'_>| {
        [it.encoded.properties, it.encoded.application_properties, it.tail].concat()
    };
    // An unused flag bit changes the checksum and nothing else.
    let mut touched = record.properties.to_vec();
    touched[1] ^= 1;
    let [first, second] = [record.properties, &touched].map(|properties| {
        let (body, section) = (record.body, record.section);
        check_record(&Stored { properties, body, section, ..Stored::default() })
    });
    assert_eq!(first, second);
    let delivered = Message::decode(&first).expect("checked as a record");
    assert_eq!(bare(&delivered), bare(message));
}

/// Any record converts to a valid message, which is returned.
///
/// # Panics
/// It does not.
pub fn check_record(stored: &Stored<'_>) -> Vec<u8> {
    let mut outbound = Outbound::default();
    let bytes = outbound.convert(stored, &Additions::default()).parts().concat();
    let message = Message::decode(&bytes).expect("a converted record is a valid message");
    assert_eq!(format!("{:?}", outbound.head(stored)), format!("{:?}", message.head));
    bytes
}
