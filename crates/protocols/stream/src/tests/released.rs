//! Entries as 0.4.0 stored them: the released records are delivered as they were published, and the
//! same entries are still stored with the released bytes.

use leveret_model::record::sections::Sections;
use leveret_model::record::sequence::filter_value;
use leveret_model::{Block, Body, NewRecord};

use super::data;
use super::golden::Golden;
use super::publishing::FOREIGN_USER;
use crate::entry::{EntryReader, EntryWriter};

const FILTER_VALUE: &[u8] = b"red";

/// A message for each form of the entry section.
const MESSAGES: [(&str, &[u8]); 6] = [
    ("plain", b"\0\x53\x75\xa0\x01a"),
    ("opaque", b"{}"),
    // Properties with a subject, the body, and a footer.
    ("around-data", b"\0\x53\x73\xc0\x07\x04@@@\xa1\x01s\0\x53\x75\xa0\x01a\0\x53\x78\xc1\x01\0"),
    ("value", b"\0\x53\x77\xa3\x01v"),
    ("joined", b"\0\x53\x75\xa0\x01a\0\x53\x75\xa0\x01b"),
    ("foreign-user", FOREIGN_USER),
];

fn lines((name, message): (&str, &[u8])) -> [(String, Vec<u8>); 3] {
    let mut stored = None;
    EntryWriter::default().write(message, FILTER_VALUE, |parts| {
        let sections = parts.sections.as_bytes();
        let parts =
            [("properties", parts.properties), ("sections", sections), ("body", parts.body)];
        stored = Some(parts.map(|(part, bytes)| (format!("{name}.{part}"), bytes.to_vec())));
        !parts[0].1.ends_with(b"nobody")
    });
    stored.unwrap()
}

#[test]
fn records_keep_their_released_bytes_and_their_messages() {
    let golden = Golden::check("0.4.0-records.hex", MESSAGES.map(lines).as_flattened());
    for (name, message) in MESSAGES {
        let part = |part| golden.bytes(&format!("{name}.{part}"));
        let record = NewRecord {
            address: b"\0\x01s",
            properties: part("properties"),
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(part("body")),
        };
        let mut block = Block::new();
        block.push_with(&record, Sections::parse(part("sections")).unwrap());
        let record = block.record(0);
        let delivered = if EntryReader::is_plain(&record) {
            data(part("body"))
        } else {
            EntryReader::default().read(&record).parts().concat()
        };
        assert_eq!(delivered, message, "{name}");
        assert_eq!(filter_value(record.sections()), Some(FILTER_VALUE), "{name}");
    }
}
