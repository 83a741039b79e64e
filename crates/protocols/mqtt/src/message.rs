//! The stored form of an MQTT message. Hot path.
//!
//! A record has the address and properties that RabbitMQ's conversion gives. An extension section
//! keeps what that conversion loses:
//!
//! ```text
//! flags u8 | version u64, if retained | publisher, if given | topic, if given | MQTT 5 properties
//! ```

pub(crate) mod inbound;
pub(crate) mod outbound;
pub(crate) mod will_ids;

use bytes::BufMut;
use leveret_model::record::sections::{SectionKind, Sections};
use leveret_model::record::send_id::SendId;

use crate::codec::cursor::Cursor;
use crate::codec::encode::put_binary;
use crate::codec::properties::{Ids, Properties, Value};
use crate::fault::{Fault, Reason};

const SECTION_VERSION: u8 = 1;

const QOS: u8 = 0x03;
const RETAINED: u8 = 0x04;
const COPY: u8 = 0x08;
const EXPIRES: u8 = 0x10;
const PUBLISHER: u8 = 0x20;
const TOPIC: u8 = 0x40;

/// The header for the publisher's client id, with `mqtt.set_client_id_annotation`.
pub const CLIENT_ID: &str = "x-opt-mqtt-client-id";
/// The header for Correlation Data that is not a short string.
const CORRELATION_ID: &str = "x-correlation-id";

/// The facts that the broker adds to a client's message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks<'a> {
    /// The version in the store, if the message is retained.
    pub(crate) version: Option<u64>,
    /// Whether it is a retained message that 0.3.0 has queued for a new subscription.
    pub(crate) is_copy: bool,
    /// The publisher's client id, if it has a subscription with No Local.
    pub(crate) publisher: Option<&'a [u8]>,
}

/// The content of a record's MQTT section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Section<'a> {
    qos: u8,
    /// Whether the message has an expiry interval.
    expires: bool,
    marks: Marks<'a>,
    /// The topic, unless the routing key determines it.
    topic: Option<&'a [u8]>,
    properties: Properties<'a>,
}

impl<'a> Section<'a> {
    /// Encodes the section into `out`, with the properties that reach subscribers. A user property
    /// with the `reserved` name is left out. The section of the `send_id` precedes it.
    #[inline]
    fn encode<'o>(
        &self,
        reserved: Option<&str>,
        send_id: Option<SendId>,
        out: &'o mut Vec<u8>,
    ) -> Result<Sections<'o>, Fault> {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let flags = self.qos
            | bit(self.marks.version.is_some(), RETAINED)
            | bit(self.marks.is_copy, COPY)
            | bit(self.expires, EXPIRES)
            | bit(self.marks.publisher.is_some(), PUBLISHER)
            | bit(self.topic.is_some(), TOPIC);
        out.clear();
        if let Some(id) = send_id {
            id.write_section(out);
        }
        let start = out.len();
        out.extend_from_slice(&[SectionKind::MQTT.0, SECTION_VERSION, 0, 0, flags]);
        if let Some(version) = self.marks.version {
            out.put_u64(version);
        }
        for text in [self.marks.publisher, self.topic].into_iter().flatten() {
            put_binary(out, text);
        }
        for property in self.properties.iter().filter(|it| Ids::FORWARDED.contains(it.id)) {
            if !matches!(property.value, Value::Pair(name, _) if Some(name) == reserved) {
                out.extend_from_slice(property.encoded);
            }
        }
        let too_large =
            || Fault::new(Reason::PACKET_TOO_LARGE, "the topic and properties exceed 64 KiB");
        let len = u16::try_from(out.len() - start - 4).map_err(|_| too_large())?;
        out[start + 2..start + 4].copy_from_slice(&len.to_le_bytes());
        Sections::parse(out).map_err(|_| too_large())
    }

    /// Returns `None` for a message from another protocol.
    #[inline]
    fn decode(sections: Sections<'a>) -> Option<Self> {
        let section = sections.get(SectionKind::MQTT).filter(|it| it.version == SECTION_VERSION)?;
        let mut rest = Cursor(section.content);
        let flags = rest.u8().ok()?;
        let has = |bit: u8| flags & bit != 0;
        let version =
            has(RETAINED).then(|| rest.array().map(u64::from_be_bytes)).transpose().ok()?;
        let publisher = has(PUBLISHER).then(|| rest.binary()).transpose().ok()?;
        let topic = has(TOPIC).then(|| rest.binary()).transpose().ok()?;
        let marks = Marks { version, is_copy: has(COPY), publisher };
        let qos = flags & QOS;
        let expires = has(EXPIRES);
        let properties = Properties(rest.0);
        Some(Self { qos, expires, marks, topic, properties })
    }
}

/// Returns a checksum that tells a repeated message from another one with the same packet id.
pub(crate) fn digest(topic: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(topic), payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::Golden;

    #[test]
    fn sections_keep_their_released_bytes() {
        let marks = Marks::default();
        let least =
            Section { qos: 0, expires: false, marks, topic: None, properties: Properties(&[]) };
        let whole = Section {
            qos: 2,
            expires: true,
            marks: Marks { version: Some(1 << 56), is_copy: false, publisher: Some(b"id") },
            topic: Some(b"a.b/c"),
            // A content type and a user property.
            properties: Properties(b"\x03\0\x01t\x26\0\x01k\0\x01v"),
        };
        let copy = Section { qos: 1, marks: Marks { is_copy: true, ..marks }, ..least };
        let samples = [("least", least), ("whole", whole), ("copy", copy)];
        let encoded = samples.map(|(name, section)| {
            (
                name.to_owned(),
                section.encode(None, None, &mut Vec::new()).unwrap().as_bytes().to_vec(),
            )
        });
        let golden = Golden::check("0.3.0-sections.hex", &encoded);
        for (name, section) in samples {
            assert_eq!(
                Section::decode(Sections::parse(golden.bytes(name)).unwrap()),
                Some(section)
            );
        }
    }
}
