//! The fields of a message from MQTT that its 0-9-1 properties have only as headers, or in a weaker
//! type: the Response Topic and the Correlation Data.
// rabbitmq: conversion of MQTT 5 to AMQP 1.0

use percent_encoding::{percent_decode, percent_encode};

use super::from_basic::{ESCAPED, headers};
use super::{Basic, CORRELATION_ID_HEADER};
use leveret_codec::ValueView;

/// The header for a Response Topic, as a routing key.
pub const REPLY_TO_TOPIC: &str = "x-reply-to-topic";

/// The header for the exchange of a Response Topic, unless that is [`DEFAULT_EXCHANGE`].
pub const REPLY_TO_EXCHANGE: &str = "x-reply-to-exchange";

/// The usual exchange of MQTT.
pub const DEFAULT_EXCHANGE: &str = "amq.topic";

/// The content type of a payload that is encoded AMQP 1.0 sections.
pub const ENCODED_CONTENT_TYPE: &[u8] = b"message/vnd.rabbitmq.amqp";

const EXCHANGE_PREFIX: &str = "/exchanges/";

/// Splits the address `/exchanges/EXCHANGE/KEY` into the decoded exchange and routing key.
#[must_use]
pub fn parse_exchange_address(address: &[u8]) -> Option<[Vec<u8>; 2]> {
    let path = address.strip_prefix(EXCHANGE_PREFIX.as_bytes())?;
    let mut parts = path.splitn(2, |byte| *byte == b'/');
    let exchange = parts.next()?;
    let key = parts.next().unwrap_or_default();
    Some([exchange, key].map(|part| percent_decode(part).collect()))
}

/// Replaces `address` with that of the Response Topic, and returns whether there is one.
pub(super) fn put_reply_address(basic: &Basic<'_>, address: &mut String) -> bool {
    let Some(key) = header(basic, REPLY_TO_TOPIC) else { return false };
    let exchange = header(basic, REPLY_TO_EXCHANGE).unwrap_or(DEFAULT_EXCHANGE.as_bytes());
    address.clear();
    address.push_str(EXCHANGE_PREFIX);
    address.extend(percent_encode(exchange, ESCAPED));
    address.push('/');
    address.extend(percent_encode(key, ESCAPED));
    true
}

pub(super) fn correlation_data<'a>(basic: &Basic<'a>) -> Option<&'a [u8]> {
    basic.correlation_id.or_else(|| header(basic, CORRELATION_ID_HEADER))
}

fn header<'a>(basic: &Basic<'a>, name: &str) -> Option<&'a [u8]> {
    match headers(basic).find(|field| field.key == name.as_bytes())?.value {
        ValueView::LongString(bytes) | ValueView::ByteArray(bytes) => Some(bytes),
        _ => None,
    }
}
