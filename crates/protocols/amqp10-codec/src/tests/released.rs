//! Messages as 0.3.0 stored them: the released records are delivered as they were sent, and the
//! same messages are still stored with the released bytes.

use super::golden::Golden;
use super::*;

/// A message annotation with a UUID.
const ANNOTATIONS: &[u8] = b"\0\x53\x72\xc1\x17\x02\xa3\x03x-a\x980123456789abcdef";

/// Properties with a `ulong` id and a subject, and an application property with a `char`.
const BARE_HEAD: &[u8] = b"\0\x53\x73\xc0\x08\x04\x53\x07\x40\x40\xa1\x01s\
    \0\x53\x74\xc1\x09\x02\xa1\x01c\x73\0\x01\xf4\x07";

const FOOTER: &[u8] = b"\0\x53\x78\xc1\x07\x02\xa3\x03x-f\x41";

/// A body of each kind.
const BODIES: [(&str, &[u8]); 3] = [
    ("data", b"\0\x53\x75\xa0\x01a\0\x53\x75\xb0\0\0\0\x01b"),
    ("value", b"\0\x53\x77\xa3\x01v"),
    ("sequences", b"\0\x53\x76\xc0\x02\x01\x41\0\x53\x76\x45"),
];

#[test]
fn records_keep_their_released_bytes_and_their_messages() {
    let lines = |(name, body): (&str, &[u8])| {
        let record = Record::of(&[ANNOTATIONS, BARE_HEAD, body, FOOTER].concat());
        let section = record.section.unwrap();
        [("properties", record.properties), ("body", record.body), ("section", section)]
            .map(|(part, bytes)| (format!("{name}.{part}"), bytes))
    };
    let golden = Golden::check("0.3.0-records.hex", BODIES.map(lines).as_flattened());
    assert_eq!((SECTION_KIND, SECTION_VERSION), (18, 1));
    for (name, body) in BODIES {
        let part = |part| golden.bytes(&format!("{name}.{part}")).to_vec();
        let section = Some(part("section"));
        let delivered = Record { properties: part("properties"), body: part("body"), section };
        let delivered = delivered.deliver();
        assert!(delivered.ends_with(&[BARE_HEAD, body, FOOTER].concat()), "{name}");
        let annotation = &ANNOTATIONS[6..];
        assert!(delivered.windows(annotation.len()).any(|it| it == annotation), "{name}");
    }
}
