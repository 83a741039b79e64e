//! Converts between headers and AMQP 0-9-1 properties. A message with few headers and no
//! escapes costs no allocation in either direction.
// rabbitmq: STOMP plugin, message properties

use std::borrow::Cow;

use leveret_amqp10::mqtt::parse_exchange_address;
use leveret_amqp10_records::exact_texts;
use leveret_codec::{Properties, PropertiesWriter, SHORT_STRING_MAX, TableWriter, ValueView};
use leveret_model::record::sections::Sections;
use smallvec::SmallVec;

use crate::destination::{PREFIXES, REPLY_QUEUE};
use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, parse_number};
use crate::writer::FrameWriter;

/// The headers that are properties.
const PROPERTIES: [&str; 12] = [
    "content-type",
    "content-encoding",
    "correlation-id",
    "expiration",
    "amqp-message-id",
    "type",
    "user-id",
    "app-id",
    "reply-to",
    "persistent",
    "priority",
    "timestamp",
];

/// The headers of a MESSAGE that only the broker sets. A publisher's header must not pass for one.
const RESERVED: [&str; 7] = [
    "ack",
    "content-length",
    "destination",
    "message-id",
    "redelivered",
    "subscription",
    "user-id",
];

/// The number of other headers up to which a SEND needs no allocation.
const INLINE_NAMES: usize = 16;

/// Buffers for the properties of a SEND.
#[derive(Debug, Default)]
pub(crate) struct PropertiesEncoder {
    table: Vec<u8>,
    properties: Vec<u8>,
}

impl PropertiesEncoder {
    /// Returns the properties of a SEND. `reply_queue` replaces its `reply-to`.
    pub(crate) fn encode(&mut self, frame: Frame<'_>, reply_queue: Option<&str>) -> Outcome<&[u8]> {
        let values = self.sort_headers(frame)?;
        let [
            content_type,
            content_encoding,
            correlation_id,
            expiration,
            message_id,
            type_,
            user_id,
            app_id,
            reply_to,
            persistent,
            priority,
            timestamp,
        ] = values.each_ref().map(Option::as_deref);
        let is_persistent = persistent.is_some_and(|it| it.eq_ignore_ascii_case(b"true"));
        let writer = PropertiesWriter {
            content_type,
            content_encoding,
            headers: Some(&*self.table).filter(|table| !table.is_empty()),
            delivery_mode: is_persistent.then_some(2),
            priority: number("priority", priority, "0 to 255")?,
            correlation_id,
            reply_to: reply_queue.map(str::as_bytes).or(reply_to),
            expiration,
            message_id,
            timestamp: number("timestamp", timestamp, "a whole number of seconds")?,
            type_,
            user_id,
            app_id,
            cluster_id: None,
        };
        self.properties.clear();
        let written = writer.write(&mut self.properties);
        written.map_err(|error| Fault::refuse("Invalid header", error.to_string()))?;
        Ok(&self.properties)
    }

    /// Frees the buffers that large headers have grown.
    pub(crate) fn release(&mut self) {
        leveret_frontend::reuse::release(&mut self.table);
        leveret_frontend::reuse::release(&mut self.properties);
    }

    /// Returns the values of the [`PROPERTIES`], and writes the other headers to the table. Of
    /// repeated headers the first counts.
    fn sort_headers<'f>(&mut self, frame: Frame<'f>) -> Outcome<[Option<Cow<'f, [u8]>>; 12]> {
        let mut values = [const { None }; PROPERTIES.len()];
        // The names in the table, sorted.
        let mut names = SmallVec::<[Cow<'f, [u8]>; INLINE_NAMES]>::new();
        self.table.clear();
        for (name, value) in frame.headers() {
            if let Some(at) = PROPERTIES.iter().position(|known| known.as_bytes() == &*name) {
                if value.len() > SHORT_STRING_MAX {
                    return Err(Fault::invalid_header(PROPERTIES[at], "at most 255 bytes long"));
                }
                values[at].get_or_insert(value);
            } else if &*name == b"message-id" {
                return Err(Fault::refuse(
                    "Invalid header",
                    "'message-id' is not allowed on 'SEND'.",
                ));
            } else if name.len() > SHORT_STRING_MAX {
                return Err(Fault::refuse(
                    "Invalid header",
                    "A header's name has at most 255 bytes",
                ));
            } else if &*name != b"destination"
                && let Err(at) = names.binary_search(&name)
            {
                TableWriter::new(&mut self.table).string(&name, value);
                names.insert(at, name);
            }
        }
        Ok(values)
    }
}

fn number<T: std::str::FromStr>(
    name: &str,
    text: Option<&[u8]>,
    expected: &str,
) -> Outcome<Option<T>> {
    text.map(|text| parse_number(text).ok_or_else(|| Fault::invalid_header(name, expected)))
        .transpose()
}

/// Appends the headers that a message's properties give.
pub(crate) fn put_properties(frame: &mut FrameWriter<'_>, encoded: &[u8], sections: Sections<'_>) {
    let properties = Properties::new(encoded);
    let texts = [
        properties.content_type(),
        properties.content_encoding(),
        properties.correlation_id(),
        properties.expiration(),
        properties.message_id(),
        properties.type_(),
        properties.user_id(),
        properties.app_id(),
    ];
    for (name, text) in PROPERTIES.iter().zip(texts) {
        if let Some(text) = text {
            frame.name(name).text(text);
        }
    }
    if let Some(address) = properties.reply_to() {
        put_reply_to(frame, address);
    }
    match properties.delivery_mode() {
        Some(2) => _ = frame.name("persistent").display(true),
        Some(mode) => _ = frame.name("persistent").display(mode),
        None => {}
    }
    if let Some(priority) = properties.priority() {
        frame.name("priority").display(priority);
    }
    if let Some(seconds) = properties.timestamp() {
        frame.name("timestamp").display(seconds);
    }
    let exact = exact_texts(encoded, sections);
    for (name, value) in properties.headers().unwrap_or_default().iter().map_while(Result::ok) {
        let value = exact.get(name).map_or(value, |text| ValueView::LongString(text.as_bytes()));
        put_header(frame, name, value);
    }
}

/// Appends a reply address as a destination to which the receiver can send.
fn put_reply_to(frame: &mut FrameWriter<'_>, address: &[u8]) {
    frame.name("reply-to");
    if let Some(names) = parse_exchange_address(address) {
        frame.text("/exchange");
        for name in names {
            frame.text("/").text(String::from_utf8_lossy(&name).replace('/', "%2F"));
        }
    } else {
        let is_destination = PREFIXES.iter().any(|prefix| address.starts_with(prefix.as_bytes()));
        frame.text(if is_destination { "" } else { REPLY_QUEUE }).text(address);
    }
}

/// Appends a header that is a string or an integer, and leaves out any other.
fn put_header(frame: &mut FrameWriter<'_>, name: &[u8], value: ValueView<'_>) {
    // Some clients trim names, or ignore their case.
    let trimmed = name.trim_ascii();
    if trimmed.is_empty() || RESERVED.iter().any(|it| trimmed.eq_ignore_ascii_case(it.as_bytes())) {
        return;
    }
    if let ValueView::LongString(text) = value {
        frame.name(name).text(text);
    } else if let Some(number) = value.as_i64() {
        frame.name(name).display(number);
    }
}
