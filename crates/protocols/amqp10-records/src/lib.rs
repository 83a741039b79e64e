//! Stored messages in their AMQP 1.0 form. The model knows no AMQP 1.0 and the codec no records, so
//! the code that needs both is here. This crate is internal, and does no IO.
//!
//! | Job | Start at |
//! |---|---|
//! | convert a record | [`stored_form`] |
//! | evaluate the rules of a topic | [`Amqp10Reader`] |
//! | deliver over a protocol whose headers are text | [`exact_texts`] |
//! | validate an exported message | [`saved`] |

#![doc(hidden)]
#![forbid(unsafe_code)]

mod rules;
pub mod saved;

use leveret_amqp10::{Outbound, SECTION_VERSION, Stored, Value};
use leveret_codec::{Properties, ValueView};
use leveret_model::record::sections::{SectionKind, Sections};
use std::collections::BTreeMap;

pub use rules::Amqp10Reader;

/// Returns a message's parts as the AMQP 1.0 conversion takes them, without its route. Hot path.
#[inline]
#[must_use]
pub fn stored_form<'a>(properties: &'a [u8], body: &'a [u8], sections: Sections<'a>) -> Stored<'a> {
    let section = sections.get(SectionKind::AMQP_10);
    let section = section.filter(|section| section.version == SECTION_VERSION);
    let section = section.map(|section| section.content);
    let is_from_mqtt = sections.get(SectionKind::MQTT).is_some();
    Stored { properties, body, section, is_from_mqtt, ..Stored::default() }
}

/// Returns the application properties that a message's headers have with another value, as text by
/// name. Those are the `ulong`s from 2^63 on, which a field table can hold only as negative
/// numbers. It allocates only for a message from AMQP 1.0 that has a negative 64-bit header.
#[must_use]
pub fn exact_texts(properties: &[u8], sections: Sections<'_>) -> BTreeMap<Vec<u8>, String> {
    let stored = stored_form(properties, &[], sections);
    let has_negative_header = || {
        let headers = Properties::new(properties).headers().unwrap_or_default();
        let mut values = headers.iter().map_while(Result::ok).map(|(_, value)| value);
        values.any(|value| matches!(value, ValueView::Long(..0)))
    };
    let mut texts = BTreeMap::new();
    if stored.section.is_some() && has_negative_header() {
        for (name, value) in Outbound::default().head(&stored).application_properties.named() {
            if let Value::ULong(number) = value
                && i64::try_from(number).is_err()
            {
                texts.insert(name.into(), number.to_string());
            }
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_amqp10::{Head, Inbound, InboundOptions, MapBuf, Message, put_data};

    #[test]
    fn large_unsigned_number_keeps_its_value_as_text() {
        let sent = MapBuf::new(|map| {
            map.string_entry("large", Value::ULong(u64::MAX));
            map.string_entry("small", Value::ULong(5));
            map.string_entry("negative", Value::Long(-1));
        });
        let mut bytes = Vec::new();
        Head { application_properties: sent.view(), ..Head::default() }.encode(&mut bytes);
        put_data(&mut bytes, b"body");
        let message = Message::decode(&bytes).unwrap();
        let mut inbound = Inbound::default();
        let record = inbound.convert(&message, &InboundOptions::default()).unwrap();
        let sections = Sections::parse(record.encoded_section).unwrap();
        let wanted = BTreeMap::from([(b"large".to_vec(), u64::MAX.to_string())]);
        assert_eq!(exact_texts(record.properties, sections), wanted);
        assert!(exact_texts(record.properties, Sections::NONE).is_empty());
    }
}
