//! Tests through the crate's public items, and their shared helpers.

mod conversion;
mod edits;
mod frames;
#[path = "../../../engine/src/queue/tests/golden.rs"]
mod golden;
mod messages;
mod mqtt;
mod random;
mod released;
mod shortcuts;
mod values;

use leveret_codec::{PropertiesWriter, TableWriter};

use crate::testing::check_record;
use crate::*;

fn encode(fill: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    fill(&mut Writer::new(&mut bytes));
    bytes
}

fn map(entries: &[(&str, Value<'_>)]) -> MapBuf {
    MapBuf::new(|map| entries.iter().for_each(|(key, value)| map.entry(key, *value)))
}

fn string_map(entries: &[(&str, Value<'_>)]) -> MapBuf {
    MapBuf::new(|map| entries.iter().for_each(|(key, value)| map.string_entry(key, *value)))
}

/// Encodes a message with one data section.
fn message(head: &Head<'_>, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    head.encode(&mut bytes);
    put_data(&mut bytes, body);
    bytes
}

fn table(fill: impl FnOnce(&mut TableWriter<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    fill(&mut TableWriter::new(&mut bytes));
    bytes
}

#[derive(Clone, Debug, PartialEq)]
struct Record {
    properties: Vec<u8>,
    body: Vec<u8>,
    section: Option<Vec<u8>>,
}

impl Record {
    fn of(message: &[u8]) -> Self {
        Self::with(message, &InboundOptions::default()).unwrap()
    }

    fn with(message: &[u8], options: &InboundOptions) -> Result<Self, InboundError> {
        let mut inbound = Inbound::default();
        let Converted { properties, body, section, .. } =
            inbound.convert(&Message::decode(message).unwrap(), options)?;
        Ok(Self {
            properties: properties.into(),
            body: body.into(),
            section: section.map(Vec::from),
        })
    }

    fn published(properties: &PropertiesWriter<'_>, body: &[u8]) -> Self {
        Self { properties: properties.to_bytes().unwrap(), body: body.into(), section: None }
    }

    fn basic(&self) -> leveret_codec::Properties<'_> {
        leveret_codec::Properties::new(&self.properties)
    }

    fn stored(&self) -> Stored<'_> {
        let (properties, body, section) = (&self.properties, &self.body, self.section.as_deref());
        Stored { properties, body, section, exchange: b"e", routing_key: b"k", is_from_mqtt: false }
    }

    fn deliver(&self) -> Vec<u8> {
        check_record(&self.stored())
    }
}
