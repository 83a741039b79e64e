//! Destinations, and their exchanges and routing keys.
// rabbitmq: STOMP plugin, destinations

use std::borrow::Cow;

use leveret_codec::SHORT_STRING_MAX;

use crate::fault::{Fault, Outcome};
use crate::frame::Frame;
use crate::writer::FrameWriter;

pub(crate) const TEMP_QUEUE: &str = "/temp-queue/";
pub(crate) const REPLY_QUEUE: &str = "/reply-queue/";

pub(crate) const PREFIXES: [&str; 6] =
    ["/exchange/", "/queue/", "/topic/", "/amq/queue/", REPLY_QUEUE, TEMP_QUEUE];

/// The target of a SEND or the source of a SUBSCRIBE. Each name has at most 255 bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Destination<'a> {
    /// A queue that is declared if it does not exist.
    Queue(Cow<'a, str>),
    ExistingQueue(Cow<'a, str>),
    /// A routing key of the topic exchange.
    Topic(Cow<'a, str>),
    /// An exchange and a routing key.
    Exchange(Cow<'a, str>, Cow<'a, str>),
}

/// Returns the header that [`Destination::parse`] takes.
pub(crate) fn header(frame: Frame<'_>) -> Outcome<Cow<'_, str>> {
    let missing =
        || Fault::refuse("Missing destination", "The frame must include a 'destination' header");
    frame.text("destination")?.ok_or_else(missing)
}

impl<'a> Destination<'a> {
    pub(crate) fn parse(text: &'a str) -> Outcome<Self> {
        let invalid = |reason: &str| {
            Fault::refuse("Invalid destination", format!("'{text}' is not valid: {reason}"))
        };
        let key = |part: &'a str| {
            if part.contains('/') {
                return Err(invalid("write %2F for a slash within a name"));
            }
            let key: Cow<'a, str> =
                if part.contains("%2F") { part.replace("%2F", "/").into() } else { part.into() };
            if key.len() > SHORT_STRING_MAX {
                Err(invalid("a name has at most 255 bytes"))
            } else {
                Ok(key)
            }
        };
        let name = |part: &'a str| {
            if part.is_empty() || part.contains(['\r', '\n']) {
                return Err(invalid("a name must not be empty or have a line break"));
            }
            key(part)
        };
        let split = PREFIXES.iter().find_map(|prefix| Some((*prefix, text.strip_prefix(prefix)?)));
        Ok(match split {
            Some(("/queue/", rest)) => Self::Queue(name(rest)?),
            Some(("/amq/queue/", rest)) => Self::ExistingQueue(name(rest)?),
            Some(("/topic/", rest)) => Self::Topic(name(rest)?),
            Some(("/exchange/", rest)) => {
                let (exchange, rest) = rest.split_once('/').unwrap_or((rest, ""));
                Self::Exchange(name(exchange)?, key(rest)?)
            }
            // The name is a `reply_to` property, as it was published.
            Some((REPLY_QUEUE, rest)) if rest.contains('/') && rest.len() <= SHORT_STRING_MAX => {
                Self::ExistingQueue(rest.into())
            }
            Some((REPLY_QUEUE, rest)) => Self::ExistingQueue(name(rest)?),
            Some(_) => {
                return Err(invalid("a temporary queue can only be the value of 'reply-to'"));
            }
            None if !text.contains('/') => Self::Queue(name(text)?),
            None => {
                let detail = format!(
                    "'{text}' is not a valid destination.\nValid destination types are: {}.",
                    PREFIXES.map(|prefix| prefix.trim_end_matches('/')).join(", ")
                );
                return Err(Fault::refuse("Unknown destination", detail));
            }
        })
    }

    /// Returns the exchange and the routing key.
    pub(crate) fn address(&'a self, topic_exchange: &'a str) -> [&'a str; 2] {
        match self {
            Self::Queue(name) | Self::ExistingQueue(name) => ["", name],
            Self::Topic(key) => [topic_exchange, key],
            Self::Exchange(exchange, key) => [exchange, key],
        }
    }
}

/// Appends the destination of a message that was published to `exchange` with `key`.
pub(crate) fn put(frame: &mut FrameWriter<'_>, [exchange, key]: [&[u8]; 2], topic_exchange: &str) {
    if exchange.is_empty() {
        frame.text("/queue/");
    } else if exchange == topic_exchange.as_bytes() {
        frame.text("/topic/");
    } else {
        put_name(frame.text("/exchange/"), exchange);
        frame.text(if key.is_empty() { "" } else { "/" });
    }
    put_name(frame, key);
}

fn put_name(frame: &mut FrameWriter<'_>, name: &[u8]) {
    let is_encoded = |byte: &u8| matches!(byte, b'/' | b'%' | ..0x20 | 0x80..);
    for part in name.split_inclusive(is_encoded) {
        match part.split_last() {
            Some((last, plain)) if is_encoded(last) => {
                frame.text(plain).display(format_args!("%{last:02X}"))
            }
            _ => frame.text(part),
        };
    }
}
