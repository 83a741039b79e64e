//! The sections of a message.

use super::*;

const HEADER: &[u8] = b"\x00\x53\x70\x45";
const PROPERTIES: &[u8] = b"\x00\x53\x73\x45";
const DATA: &[u8] = b"\x00\x53\x75\xa0\x01d";
const SEQUENCE: &[u8] = b"\x00\x53\x76\x45";
const VALUE: &[u8] = b"\x00\x53\x77\x41";
const FOOTER: &[u8] = b"\x00\x53\x78\xc1\x07\x02\xa3\x03x-f\x41";

#[test]
fn head_round_trips_and_names_its_properties() {
    let entries = map(&[("x-a", 1.into())]);
    let head = Head {
        header: Header { durable: true, ttl: Some(5), ..Header::default() },
        delivery_annotations: entries.view(),
        annotations: entries.view(),
        properties: Properties { content_type: Some("t"), ..Properties::default() },
        application_properties: entries.view(),
    };
    let bytes = [&message(&head, b"body"), FOOTER].concat();
    let decoded = Message::decode(&bytes).unwrap();
    assert_eq!((decoded.head, decoded.body.only_data()), (head, Some(&b"body"[..])));
    assert_eq!(decoded.footer.get("x-f"), Some(Value::Bool(true)));
    let fields = ["content-type", "subject", "other"].map(|name| head.properties.get(name));
    assert_eq!(fields, [Some(Value::Symbol("t")), Some(Value::Null), None]);
}

#[test]
fn each_kind_of_body_gives_its_content() {
    let (data, sequence) = (DATA.repeat(2), SEQUENCE.repeat(2));
    let [data, sequence, value] =
        [&data, &sequence, VALUE].map(|it| Message::decode(it).unwrap().body);
    assert_eq!((data.data().collect::<Vec<_>>(), data.only_data()), (vec![&b"d"[..]; 2], None));
    assert_eq!((sequence.kind(), sequence.sections().count()), (BodyKind::Sequence, 2));
    assert_eq!((value.value(), data.value(), value.data().count()), (Some(true.into()), None, 0));
}

#[test]
fn misplaced_sections_are_refused() {
    let cases: [(&[&[u8]], DecodeError); 12] = [
        (&[], DecodeError::MissingBody),
        (&[HEADER, PROPERTIES], DecodeError::MissingBody),
        (&[FOOTER], DecodeError::MissingBody),
        (&[PROPERTIES, HEADER, DATA], DecodeError::SectionOrder),
        (&[HEADER, HEADER, DATA], DecodeError::SectionOrder),
        (&[DATA, PROPERTIES], DecodeError::SectionOrder),
        (&[DATA, FOOTER, DATA], DecodeError::SectionOrder),
        (&[DATA, SEQUENCE], DecodeError::MixedBody),
        (&[VALUE, VALUE], DecodeError::MixedBody),
        (&[b"\x00\x53\x79\x45"], DecodeError::UnexpectedDescriptor),
        (&[b"\x00\x53\x75\xa1\x00"], DecodeError::UnexpectedType),
        (&[b"\x00\x53\x74\x45", DATA], DecodeError::UnexpectedType),
    ];
    for (sections, error) in cases {
        assert_eq!(Message::decode(&sections.concat()).err(), Some(error), "{sections:x?}");
    }
}

#[test]
fn batch_gives_its_messages() {
    let mut batch = PROPERTIES.to_vec();
    [DATA, VALUE].iter().for_each(|message| put_data(&mut batch, message));
    assert!(split_batch(&batch).unwrap().eq([DATA, VALUE]));
    assert_eq!(split_batch(VALUE).err(), Some(DecodeError::UnexpectedType));
}
