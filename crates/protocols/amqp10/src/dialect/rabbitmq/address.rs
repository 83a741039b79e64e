//! RabbitMQ's addresses, and the percent-encoding of their names.
//!
//! This is on the hot path of anonymous links, so a target is decoded into a reused buffer.
// rabbitmq: AMQP 1.0 addresses, versions 2 and 1

use std::fmt::Write as _;

use leveret_amqp10::condition::INVALID_FIELD;
use leveret_codec::SHORT_STRING_MAX;

use crate::fault::{Fault, Handled};

const QUEUES: &str = "/queues/";
const EXCHANGES: &str = "/exchanges/";

/// An address of version 1.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OldAddress {
    /// Without a key, a message's `subject` is the key.
    Exchange {
        name: String,
        key: Option<String>,
    },
    /// A queue that is declared if it is missing.
    Queue(String),
    ExistingQueue(String),
}

pub(super) fn is_version_2(address: &str) -> bool {
    address.starts_with(QUEUES) || address.starts_with(EXCHANGES)
}

pub(super) fn of_queue(name: &str) -> String {
    format!("{QUEUES}{}", encode(name.as_bytes()))
}

/// Returns the queue that a source of version 2 names.
pub(super) fn source_queue(address: &str) -> Handled<String> {
    let segment = address.strip_prefix(QUEUES).filter(|it| !it.is_empty() && !it.contains('/'));
    segment.and_then(decode).ok_or_else(|| invalid(address, "expected /queues/NAME"))
}

/// Replaces `out` with the exchange and the routing key of a target of version 2, each after its
/// length.
pub(super) fn write_target(address: &str, out: &mut Vec<u8>) -> Handled {
    let (exchange, key) = match (address.strip_prefix(QUEUES), address.strip_prefix(EXCHANGES)) {
        (Some(queue), _) if !queue.is_empty() => ("", queue),
        (_, Some(rest)) => match rest.split_once('/').unwrap_or((rest, "")) {
            ("" | "amq.default", _) => {
                return Err(invalid(address, "use /queues/NAME for the default exchange"));
            }
            names => names,
        },
        _ => return Err(invalid(address, "expected /queues/NAME or /exchanges/NAME/KEY")),
    };
    out.clear();
    for segment in [exchange, key] {
        let start = out.len();
        out.push(0);
        if segment.contains('/') || decode_into(segment, out).is_none() {
            return Err(invalid(address, "a name is percent-encoded UTF-8 of at most 255 bytes"));
        }
        out[start] = (out.len() - start - 1) as u8;
    }
    Ok(())
}

impl OldAddress {
    pub(super) fn parse(address: &str) -> Handled<Self> {
        let names: Vec<_> = address.split('/').map(|name| name.replace("%2F", "/")).collect();
        if names.iter().any(|name| name.len() > SHORT_STRING_MAX) {
            return Err(invalid(address, "a name has at most 255 bytes"));
        }
        let exchange = |name: &str, key: Option<&str>| Self::Exchange {
            name: name.to_owned(),
            key: key.map(str::to_owned),
        };
        Ok(match *names.iter().map(String::as_str).collect::<Vec<_>>() {
            ["", "exchange", name] => exchange(name, None),
            ["", "exchange", name, key] => exchange(name, Some(key)),
            ["", "topic", key] => exchange("amq.topic", Some(key)),
            ["", "queue"] => exchange("", None),
            ["", "queue", name] | [name] if !name.is_empty() => Self::Queue(name.to_owned()),
            ["", "amq", "queue", name] => Self::ExistingQueue(name.to_owned()),
            _ => return Err(invalid(address, "expected /queues/NAME or /exchanges/NAME/KEY")),
        })
    }
}

pub(super) fn invalid(address: &str, reason: &str) -> Box<Fault> {
    let shown = &address[..address.floor_char_boundary(100)];
    Fault::link(INVALID_FIELD, format!("invalid address '{shown}': {reason}"))
}

/// Percent-encodes all but the unreserved characters of RFC 3986.
pub(super) fn encode(name: &[u8]) -> String {
    name.iter().fold(String::new(), |mut text, byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(byte) {
            text.push(char::from(*byte));
        } else {
            _ = write!(text, "%{byte:02X}");
        }
        text
    })
}

/// Decodes a name. Returns `None` unless it is percent-encoded UTF-8 of at most 255 bytes.
pub(super) fn decode(segment: &str) -> Option<String> {
    let mut name = Vec::new();
    decode_into(segment, &mut name)?;
    String::from_utf8(name).ok()
}

fn decode_into(segment: &str, out: &mut Vec<u8>) -> Option<()> {
    let start = out.len();
    let mut parts = segment.as_bytes().split(|byte| *byte == b'%');
    out.extend_from_slice(parts.next()?);
    for part in parts {
        let ([high, low], rest) = part.split_first_chunk()?;
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        out.push((digit(high)? * 16 + digit(low)?) as u8);
        out.extend_from_slice(rest);
    }
    (out.len() - start <= SHORT_STRING_MAX && str::from_utf8(&out[start..]).is_ok()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_decoded_or_refused() {
        let target = |address: &str| {
            let mut out = Vec::new();
            write_target(address, &mut out).ok().map(|()| out)
        };
        assert_eq!(target("/queues/a%2Fb").unwrap(), b"\0\x03a/b");
        assert_eq!(target("/exchanges/x").unwrap(), b"\x01x\0");
        assert_eq!(target("/exchanges/x/%c3%a4").unwrap(), b"\x01x\x02\xc3\xa4");
        let long = format!("/queues/{}", "q".repeat(256));
        for address in
            ["q", "/queues/", "/queues/a/b", "/queues/%4", "/queues/%ff", "/exchanges/", &long]
        {
            assert_eq!(target(address), None, "{address}");
        }
        assert_eq!(source_queue(&of_queue("a/ä %")).unwrap(), "a/ä %");
    }
}
