//! The type system.

use super::*;
use crate::testing::every_type;

/// The examples of section 1.2 and 1.3 of the specification.
const HELLO: &[u8] = b"\xa1\x1eHello Glorious Messaging World";
const URL: &[u8] = b"\x00\xa1\x03URL\xa1\x1ehttp://example.org/hello-world";
const BOOK: &[u8] = b"\x00\xa3\x11example:book:list\xc0\x40\x03\xa1\x15AMQP for & by Dummies\
    \xe0\x25\x02\xa1\x0eRob J. Godfrey\x13Rafael H. Schloming\x40";

#[test]
fn examples_of_the_specification_decode_and_encode() {
    assert_eq!(Value::decode(HELLO), Ok(Value::String("Hello Glorious Messaging World")));
    let url = Value::decode(URL).unwrap().as_described().unwrap();
    assert_eq!(url.descriptor(), Value::String("URL"));
    assert_eq!(url.value(), Value::String("http://example.org/hello-world"));
    let book = encode(|out| {
        out.described_by(Value::Symbol("example:book:list"), |out| {
            out.list(|fields| {
                fields.string("AMQP for & by Dummies");
                fields.array(|authors| {
                    authors.string("Rob J. Godfrey");
                    authors.string("Rafael H. Schloming");
                });
                fields.null();
            });
        });
    });
    assert_eq!(book, BOOK);
    assert!(Value::decode(BOOK).unwrap().as_described().unwrap().is(9, "example:book:list"));
    for bytes in [HELLO, URL, BOOK] {
        assert_eq!(encode(|out| out.value(Value::decode(bytes).unwrap())), bytes);
    }
}

#[test]
fn wide_encodings_equal_the_shortest_ones_that_are_written() {
    let pairs: [(&[u8], &[u8]); 13] = [
        (b"\x56\x01", b"\x41"),
        (b"\x56\x00", b"\x42"),
        (b"\x70\0\0\0\0", b"\x43"),
        (b"\x70\0\0\0\xff", b"\x52\xff"),
        (b"\x53\0", b"\x44"),
        (b"\x80\0\0\0\0\0\0\0\x01", b"\x53\x01"),
        (b"\x71\xff\xff\xff\x80", b"\x54\x80"),
        (b"\x81\0\0\0\0\0\0\0\x7f", b"\x55\x7f"),
        (b"\xb0\0\0\0\x01a", b"\xa0\x01a"),
        (b"\xb3\0\0\0\x01a", b"\xa3\x01a"),
        (b"\xd0\0\0\0\x04\0\0\0\0", b"\x45"),
        (b"\xd1\0\0\0\x06\0\0\0\x02\x43\x41", b"\xc1\x03\x02\x43\x41"),
        (b"\xf0\0\0\0\x06\0\0\0\x01\x50\x07", b"\xe0\x03\x01\x50\x07"),
    ];
    for (wide, short) in pairs {
        let value = Value::decode(wide).unwrap();
        assert_eq!((Value::decode(short), &encode(|out| out.value(value))[..]), (Ok(value), short));
    }
}

#[test]
fn list_widens_when_its_size_exceeds_one_byte() {
    for (len, code) in [(252, 0xC0), (253, 0xD0), (256, 0xD0)] {
        let payload = vec![7; len];
        let bytes = encode(|out| out.list(|list| list.binary(&payload)));
        let items: Vec<_> = Value::decode(&bytes).unwrap().as_items().unwrap().collect();
        assert_eq!((bytes[0], items), (code, vec![Value::Binary(&payload)]));
    }
}

#[test]
fn array_elements_share_the_narrowest_common_encoding() {
    let (long, none, one) = ("a".repeat(300), MapBuf::default(), map(&[("a", Value::Null)]));
    let (large, empty) = (map(&[(&long, Value::Null)]), Value::List(List::default()));
    let url = Value::decode(URL).unwrap();
    let arrays: [(&[Value<'_>], u8); 10] = [
        (&[], 0x40),
        (&[true.into(), false.into()], 0x56),
        (&[0u32.into(), 1u32.into()], 0x70),
        (&[1u64.into(), 2u64.into()], 0x53),
        (&[(-1i64).into(), 1000i64.into()], 0x81),
        (&["a".into(), (*long).into()], 0xB1),
        (&[none.view().into(), one.view().into()], 0xC1),
        (&[one.view().into(), large.view().into()], 0xD1),
        (&[empty, empty], 0xD0),
        (&[url, url], 0x00),
    ];
    for (values, code) in arrays {
        let bytes = encode(|out| out.array(|array| values.iter().for_each(|it| array.value(*it))));
        let Ok(Value::Array(array)) = Value::decode(&bytes) else { panic!("{values:?}") };
        assert_eq!((&array.iter().collect::<Vec<_>>()[..], array.content[0]), (values, code));
    }
    let mixed = encode(|out| {
        out.array(|array| {
            array.null();
            array.int(1);
        });
    });
    assert_eq!(mixed, b"\xc0\x04\x02\x40\x54\x01");
}

#[test]
fn malformed_values_name_their_defect() {
    let cases: [(&[u8], DecodeError); 13] = [
        (b"", DecodeError::Truncated),
        (b"\xb0\xff\xff\xff\xff", DecodeError::Truncated),
        (b"\xd0\0\0\0\x04\xff\xff\xff\xff", DecodeError::Truncated),
        (b"\xf0\0\0\0\x05\xff\xff\xff\xff\x50", DecodeError::Truncated),
        (b"\x40\x40", DecodeError::TrailingBytes),
        (b"\xc0\x03\x01\x40\x40", DecodeError::TrailingBytes),
        (b"\x46", DecodeError::UnknownCode(0x46)),
        (b"\x00\x00\x40\x40\x40", DecodeError::UnknownCode(0)),
        (b"\xc0\x04\x01\xa1\x01\xff", DecodeError::InvalidUtf8),
        (b"\x73\0\0\xd8\0", DecodeError::InvalidChar),
        (b"\x56\x02", DecodeError::InvalidBoolean),
        (b"\xc1\x02\x01\x40", DecodeError::OddMap),
        (b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40", DecodeError::TooManyEmptyElements),
    ];
    for (bytes, error) in cases {
        assert_eq!(Value::decode(bytes), Err(error), "{bytes:x?}");
    }
    assert!(size_of::<DecodeError>() <= 16);
}

pub(super) fn nest(out: &mut Writer<'_>, depth: usize) {
    if depth == 0 { out.int(1) } else { out.list(|list| nest(list, depth - 1)) }
}

#[test]
fn nesting_beyond_the_limit_is_refused() {
    let described = |depth: usize| [b"\x00\x44".repeat(depth), vec![0x40]].concat();
    for make in [described, |depth| encode(|out| nest(out, depth))] {
        assert!(Value::decode(&make(DEPTH_MAX)).is_ok());
        assert_eq!(Value::decode(&make(DEPTH_MAX + 1)), Err(DecodeError::TooDeep));
    }
}

#[test]
fn zero_width_elements_are_limited_over_the_whole_value() {
    let two_arrays = |second: u8| [0xE0, 8, 2, 0xE0, 2, 200, 0x41, 2, second, 0x41];
    let left = (EMPTY_ELEMENTS_MAX - 200) as u8;
    assert!(Value::decode(&two_arrays(left)).is_ok());
    assert_eq!(Value::decode(&two_arrays(left + 1)), Err(DecodeError::TooManyEmptyElements));
}

#[test]
fn accessors_take_any_width_and_either_kind_of_text() {
    let all = every_type();
    let get = |key| all.view().get(key).unwrap();
    assert_eq!((get("x-ubyte").as_u64(), get("x-short").as_i64()), (Some(1), Some(-2)));
    assert_eq!((get("x-int").as_u64(), get("x-ulong").as_i64()), (None, None));
    assert_eq!((get("x-symbol").as_text(), get("x-binary").as_text()), (Some("s"), None));
    assert_eq!(string_map(&[("a", 1.into())]).view().get("a"), Some(Value::Int(1)));
    assert_eq!((all.view().len(), all.view().get("x-none")), (25, None));
}

#[test]
fn every_type_is_shown_as_json() {
    let expected = r#"{"x-null": null, "x-boolean": true, "x-ubyte": 1, "x-ushort": 2, "x-uint": 3,
        "x-ulong": 18446744073709551615, "x-byte": -1, "x-short": -2, "x-int": -300, "x-long": -4,
        "x-float": 0.5, "x-double": -1.25, "x-decimal32": "1.5", "x-decimal64": "-7E2",
        "x-decimal128": "NaN", "x-char": "é", "x-timestamp": 1234,
        "x-uuid": "00000000-0000-0000-0000-000000000001", "x-binary": "0x00ff",
        "x-string": "a\"\u000a", "x-symbol": "s", "x-list": [null, 1], "x-map": {"1": false},
        "x-array": [0, 300], "x-described": {"descriptor": "d", "value": "v"}}"#;
    assert_eq!(every_type().view().to_string(), expected.replace("\n       ", ""));
    assert_eq!(Value::Double(f64::INFINITY).to_string(), r#""inf""#);
    assert_eq!(Value::Decimal32(0x6CB8_967Fu32.to_be_bytes()).to_string(), r#""9999999""#);
    let described = Value::decode(b"\xe0\x07\x02\x00\x53\x09\x50\x01\x02").unwrap();
    assert_eq!(described.to_string(), r#"{"descriptor": 9, "value": [1, 2]}"#);
}
