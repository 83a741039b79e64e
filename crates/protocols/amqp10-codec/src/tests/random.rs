//! Properties that hold for generated values, messages, records and bytes.

use leveret_codec::{Table, Value as Field};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::testing::{check_input, check_message, samples};

/// Keys with a meaning for the conversion, and others.
const KEYS: &[&str] = &[
    "a",
    "b",
    "CC",
    "x-a",
    "x-b",
    "x-death",
    "x-opt-deaths",
    "x-basic-type",
    "x-message-id",
    "x-exchange",
    "x-delivery-count",
];
const TEXTS: &[&str] = &[
    "",
    "7",
    "amqp-1.0",
    "é\0",
    "/queues/a%2Fb",
    "/queues/%ff",
    "/queues/é",
    "urn:uuid:00000000-0000-0000-0000-0000000000AB",
];

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![select(TEXTS).prop_map(Vec::from), vec(any::<u8>(), 0..4), Just(vec![b'l'; 255])]
}

/// Generates encoded values.
fn value() -> impl Strategy<Value = Vec<u8>> {
    let fixed =
        [0x40u8, 0x41, 0x44, 0x50, 0x55, 0x61, 0x70, 0x72, 0x74, 0x80, 0x83, 0x84, 0x94, 0x98];
    let scalar = prop_oneof![
        (select(fixed.to_vec()), any::<[u8; 16]>()).prop_map(|(code, data)| {
            [&[code], &data[..types::code::fixed_width(code).unwrap()]].concat()
        }),
        select(TEXTS).prop_map(|text| encode(|out| out.string(text))),
        bytes().prop_map(|bytes| encode(|out| out.binary(&bytes))),
    ];
    scalar.prop_recursive(3, 8, 3, |inner| {
        (0..4, vec(inner, 0..4)).prop_map(|(kind, items)| {
            let fill = |out: &mut Writer<'_>| items.iter().for_each(|item| out.encoded(item));
            encode(|out| match kind {
                0 => out.array(fill),
                1 if items.len() % 2 == 0 => out.map(fill),
                2 => out.described(300, |out| out.list(fill)),
                _ => out.list(fill),
            })
        })
    })
}

fn entries(write_key: fn(&mut Writer<'_>, &str)) -> impl Strategy<Value = MapBuf> {
    vec((select(KEYS), value()), 0..3).prop_map(move |entries| {
        MapBuf::new(|map| {
            for (key, value) in entries {
                write_key(map, key);
                map.encoded(&value);
            }
        })
    })
}

fn field() -> impl Strategy<Value = Field> {
    let scalar = prop_oneof![
        Just(Field::Void),
        any::<i64>().prop_map(Field::LongUpper),
        any::<u64>().prop_map(Field::Timestamp),
        any::<(u8, u32)>().prop_map(|(scale, value)| Field::Decimal { scale, value }),
        bytes().prop_map(Field::LongString),
        bytes().prop_map(Field::ByteArray),
    ];
    scalar.prop_recursive(3, 8, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Field::Array),
            fields(inner).prop_map(Field::Table)
        ]
    })
}

fn fields(field: impl Strategy<Value = Field>) -> impl Strategy<Value = Table> {
    vec((select(KEYS).prop_map(String::from), field), 0..5).prop_map(Table)
}

proptest! {
    #[test]
    fn written_array_has_its_elements(items in vec(value(), 0..4)) {
        let bytes = encode(|out| out.array(|array| items.iter().for_each(|it| array.encoded(it))));
        check_input(&bytes);
        let decoded: Vec<_> = Value::decode(&bytes).unwrap().as_items().unwrap().collect();
        let expected: Vec<_> = items.iter().map(|item| Value::decode(item).unwrap()).collect();
        prop_assert_eq!(format!("{decoded:?}"), format!("{expected:?}"));
    }

    #[test]
    fn bare_message_is_kept_byte_for_byte(
        annotations in entries(|out, key| out.symbol(key)),
        application in entries(|out, key| out.string(key)),
        id in option::of(value()),
        [reply_to, group_id] in [option::of(select(TEXTS)), option::of(select(TEXTS))],
        data in vec(bytes(), 0..3),
        body in value(),
        has_footer: bool,
    ) {
        let message_id = id.as_ref().map(|id| Value::decode(id).unwrap()).into();
        let properties = Properties { message_id, reply_to, group_id, ..Properties::default() };
        let (annotations, application_properties) = (annotations.view(), application.view());
        let mut sent = Vec::new();
        Head { annotations, properties, application_properties, ..Head::default() }.encode(&mut sent);
        data.iter().for_each(|payload| put_data(&mut sent, payload));
        if data.is_empty() {
            put_value(&mut sent, |out| out.encoded(&body));
        }
        sent.extend(if has_footer { &b"\0\x53\x78\x40"[..] } else { b"" });
        let options = InboundOptions { allow_any_annotation: true, ..InboundOptions::default() };
        prop_assert!(Record::with(&sent, &options).is_ok());
        check_message(&Message::decode(&sent).unwrap());
    }

    #[test]
    fn any_0_9_1_message_converts_and_comes_back(
        headers in fields(field()),
        texts in vec(option::of(bytes()), 7),
        timestamp: Option<u64>,
        priority: Option<u8>,
        body in bytes(),
    ) {
        // A publish admits only an array of routing keys.
        let mut headers = headers;
        headers.remove("CC");
        let (headers, text) = (headers.to_bytes(), |at: usize| texts[at].as_deref());
        let basic = PropertiesWriter {
            content_type: text(0),
            headers: Some(&headers),
            priority,
            correlation_id: text(1),
            reply_to: text(2),
            expiration: text(3),
            timestamp,
            type_: text(4),
            user_id: text(5),
            app_id: text(6),
            ..PropertiesWriter::default()
        };
        let delivered = Record::published(&basic, &body).deliver();
        check_message(&Message::decode(&delivered).unwrap());
        let back = Record::of(&delivered);
        prop_assert_eq!((back.basic().priority(), &back.body), (priority, &body));
    }

    #[test]
    fn mutated_samples_keep_the_invariants(
        mut input in select(samples()),
        changes in vec(any::<(Index, u8)>(), 0..3),
    ) {
        for (at, byte) in changes {
            *at.get_mut(&mut input) = byte;
        }
        check_input(&input);
    }

    #[test]
    fn arbitrary_bytes_keep_the_invariants(input in vec(any::<u8>(), 0..64)) {
        check_input(&input);
    }
}
