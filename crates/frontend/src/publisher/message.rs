//! A published message, and the validation and rewriting of the properties that the broker
//! interprets. This is on the hot path.

use leveret_codec::{
    ArrayView, Change, DecodeError, Properties, PropertyChanges, SHORT_STRING_MAX, Summary,
    TableView, TableWriter, ValueView, rewrite,
};
use leveret_model::{Body, QueueId, Timestamp, names};

use crate::error::{ErrorReply, PublishError};
use crate::limits::BODY_BYTES_CEILING;

/// The prefix of a direct reply-to address. The token follows it.
pub const REPLY_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// The encoding of an empty property list.
pub(crate) const NO_PROPERTIES: &[u8] = &[0, 0];

/// The maximum per-message TTL: ten years, as in RabbitMQ.
const EXPIRATION_MS_MAX: u64 = leveret_model::limits::TTL_MS_MAX;

/// A complete published message in AMQP 0-9-1 encoding, borrowed from the protocol's buffers.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    /// The exchange and routing key, each prefixed with a length byte.
    pub address: &'a [u8],
    /// Whether the message is returned if it reaches no queue.
    pub mandatory: bool,
    /// The encoded property flags and values, as received.
    pub properties: &'a [u8],
    /// The payload. A body of [`leveret_model::BODY_BY_REFERENCE`] bytes or more must be
    /// [`Body::Shared`].
    pub body: Body<'a>,
}

impl<'a> Message<'a> {
    /// Returns the exchange and routing key.
    #[inline]
    pub(crate) fn names(&self) -> (&'a [u8], &'a [u8]) {
        split_address(self.address)
    }

    /// Returns the token if the message is addressed to a well-formed direct reply-to address.
    #[inline]
    pub(crate) fn reply_token(&self) -> Option<&'a str> {
        let (exchange, routing_key) = self.names();
        if !exchange.is_empty() {
            return None;
        }
        let token = str::from_utf8(routing_key).ok()?.strip_prefix(REPLY_PREFIX);
        token.filter(|token| names::is_reply_token(token))
    }
}

/// A small message that the broker can store without interpreting its properties; the input of
/// [`Publisher::publish_run`](crate::Publisher::publish_run).
#[derive(Clone, Copy, Debug)]
pub struct PlainMessage<'a> {
    pub(super) properties: &'a [u8],
    pub(super) persistent: bool,
    pub(super) priority: u8,
    /// The payload; shorter than [`leveret_model::BODY_BY_REFERENCE`].
    pub body: &'a [u8],
}

impl<'a> PlainMessage<'a> {
    /// Returns `None` if the properties are malformed or need processing.
    #[inline]
    #[must_use]
    pub fn new(properties: &'a [u8], body: &'a [u8]) -> Option<Self> {
        let summary = if properties == NO_PROPERTIES {
            Summary::default()
        } else {
            Properties::new(properties).summary().ok().filter(|it| !needs_processing(it))?
        };
        let persistent = summary.is_persistent();
        let priority = summary.priority();
        Some(Self { properties, persistent, priority, body })
    }
}

/// A message that the broker itself publishes directly to a queue; see
/// [`Protocol::put`](crate::Protocol::put).
#[derive(Clone, Copy, Debug)]
pub struct Put<'a> {
    /// The target queue. If it has been deleted, the message is confirmed and discarded.
    pub queue: QueueId,
    /// The exchange and routing key to store with the message, each prefixed with a length byte.
    pub address: &'a [u8],
    /// The encoded property flags and values.
    pub properties: &'a [u8],
    /// The payload.
    pub body: &'a [u8],
}

/// Returns whether any property that the broker interprets is present.
#[inline]
pub(crate) fn needs_processing(summary: &Summary<'_>) -> bool {
    let Summary { headers, reply_to, expiration, user_id, .. } = summary;
    headers.is_some() || reply_to.is_some() || expiration.is_some() || user_id.is_some()
}

/// Checks a body size against the configured `max` and against [`BODY_BYTES_CEILING`].
///
/// # Errors
/// The body is too large.
#[inline]
pub fn check_body_size(size: u64, max: u64) -> Result<(), Box<PublishError>> {
    if size > BODY_BYTES_CEILING {
        return Err(PublishError::BodyOverCeiling(size).into());
    }
    if size > max {
        return Err(PublishError::MessageTooLarge { size, max }.into());
    }
    Ok(())
}

/// Encodes an exchange and a routing key as a message address. Each is cut to 255 bytes.
#[must_use]
pub fn encode_address(exchange: &[u8], routing_key: &[u8]) -> Vec<u8> {
    let mut address = Vec::with_capacity(exchange.len() + routing_key.len() + 2);
    for name in [exchange, routing_key] {
        let name = name.get(..SHORT_STRING_MAX).unwrap_or(name);
        address.push(name.len() as u8);
        address.extend_from_slice(name);
    }
    address
}

/// Splits an address into exchange and routing key. Both are empty if the address is malformed.
#[inline]
pub(crate) fn split_address(address: &[u8]) -> (&[u8], &[u8]) {
    let Some((len, rest)) = address.split_first() else { return (&[], &[]) };
    let Some((exchange, rest)) = rest.split_at_checked(usize::from(*len)) else {
        return (&[], &[]);
    };
    (exchange, rest.get(1..).unwrap_or_default())
}

/// Decodes and validates the properties of a publish.
#[inline]
pub(crate) fn summary<'a>(properties: &'a [u8]) -> Result<Summary<'a>, Box<PublishError>> {
    Properties::new(properties).summary().map_err(|error| malformed(error, properties))
}

#[cold]
pub(super) fn malformed(error: DecodeError, properties: &[u8]) -> Box<PublishError> {
    PublishError::MalformedProperties(ErrorReply::undecodable(error, properties)).into()
}

/// Returns the per-message TTL in milliseconds, if the `expiration` property is present and valid.
#[must_use]
pub fn message_ttl(properties: &[u8]) -> Option<u64> {
    parse_expiration(Properties::new(properties).expiration()?).ok()
}

/// Returns the expiry time that follows from the `expiration` property.
// rabbitmq: basic.publish, expiration
#[inline]
pub(crate) fn expires_at(
    summary: &Summary<'_>,
    now: Timestamp,
) -> Result<Option<Timestamp>, Box<PublishError>> {
    let Some(text) = summary.expiration else { return Ok(None) };
    let ms = parse_expiration(text).map_err(|reason| PublishError::Expiration {
        text: String::from_utf8_lossy(text).into_owned(),
        reason,
    })?;
    Ok(Some(now.plus(ms)))
}

/// Parses an expiration like Erlang's `string:to_integer`. The error is the Erlang term that
/// RabbitMQ reports.
fn parse_expiration(text: &[u8]) -> Result<u64, String> {
    let (sign, digits) = match text {
        [b'-', rest @ ..] => ("-", rest),
        [b'+', rest @ ..] => ("", rest),
        _ => ("", text),
    };
    let count = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (digits, rest) = digits.split_at(count);
    if count == 0 {
        return Err("no_integer".to_owned());
    }
    if !rest.is_empty() {
        return Err(format!("{{leftover_string,\"{}\"}}", String::from_utf8_lossy(rest)));
    }
    let digits = String::from_utf8_lossy(digits);
    let shown = digits.trim_start_matches('0');
    if sign == "-" && !shown.is_empty() {
        return Err(format!("{{value_negative,-{shown}}}"));
    }
    match shown.parse().or_else(|error| if shown.is_empty() { Ok(0) } else { Err(error) }) {
        Ok(ms) if ms <= EXPIRATION_MS_MAX => Ok(ms),
        _ => Err(format!("{{value_too_large,{shown}}}")),
    }
}

/// Returns whether the headers contain `CC` or `BCC`. Scans the keys of the table.
#[inline]
pub(crate) fn has_cc_or_bcc(headers: Option<TableView<'_>>) -> bool {
    headers.is_some_and(|table| table.has_key(|key| matches!(key, b"CC" | b"BCC")))
}

/// Returns the `CC` and `BCC` arrays; a missing header gives an empty array.
// rabbitmq: sender-selected distribution
pub(crate) fn cc_and_bcc<'a>(
    headers: Option<TableView<'a>>,
) -> Result<[ArrayView<'a>; 2], Box<PublishError>> {
    let array = |name: &'static str| match headers.and_then(|table| table.get(name)) {
        None => Ok(ArrayView::default()),
        Some(ValueView::Array(array)) => Ok(array),
        Some(other) => {
            Err(Box::new(PublishError::SenderSelectedHeader { name, kind: other.kind().name() }))
        }
    };
    Ok([array("CC")?, array("BCC")?])
}

/// Iterates over the strings of an array, skipping elements of other types.
// rabbitmq: CC and BCC elements
pub(crate) fn strings<'a>(array: ArrayView<'a>) -> impl Iterator<Item = &'a [u8]> {
    array.iter().map_while(Result::ok).filter_map(ValueView::as_bytes)
}

/// Returns whether `reply-to` names the direct reply-to pseudo-queue.
#[inline]
pub(crate) fn wants_direct_reply(summary: &Summary<'_>) -> bool {
    summary.reply_to == Some(names::REPLY_TO.as_bytes())
}

/// Appends the `BCC` keys to an address, using `out` as the buffer. Queues store these keys but
/// never deliver them.
pub(crate) fn address_with_bcc<'a>(
    address: &'a [u8],
    bcc: ArrayView<'_>,
    out: &'a mut Vec<u8>,
) -> &'a [u8] {
    if bcc.is_empty() {
        return address;
    }
    out.clear();
    out.extend_from_slice(address);
    for key in strings(bcc).filter(|key| key.len() <= SHORT_STRING_MAX) {
        out.push(key.len() as u8);
        out.extend_from_slice(key);
    }
    out
}

/// Writes the properties to store into `out`: without `BCC`, and with `reply_to` if given.
/// `headers` is a temporary buffer.
pub(crate) fn rewrite_properties(
    properties: &[u8],
    summary: &Summary<'_>,
    reply_to: Option<&str>,
    headers: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Result<(), Box<PublishError>> {
    headers.clear();
    out.clear();
    let mut changes = PropertyChanges::default();
    if let Some(table) = summary.headers
        && table.get("BCC").is_some()
    {
        let mut writer = TableWriter::new(headers);
        for field in table.fields().map_while(Result::ok).filter(|field| field.key != b"BCC") {
            writer.copy(&field);
        }
        changes.headers = Change::Set(headers);
    }
    if let Some(address) = reply_to {
        changes.reply_to = Change::Set(address.as_bytes());
    }
    rewrite(properties, &changes, out).map_err(|error| malformed(error, properties))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiration_is_parsed_like_an_erlang_integer() {
        for (text, result) in [
            ("0", Ok(0)),
            ("007", Ok(7)),
            ("+5", Ok(5)),
            ("-0", Ok(0)),
            ("315360000000", Ok(315_360_000_000)),
            ("315360000001", Err("{value_too_large,315360000001}")),
            ("99999999999999999999", Err("{value_too_large,99999999999999999999}")),
            ("-1", Err("{value_negative,-1}")),
            ("", Err("no_integer")),
            ("abc", Err("no_integer")),
            ("-", Err("no_integer")),
            ("10s", Err("{leftover_string,\"s\"}")),
            ("1.5", Err("{leftover_string,\".5\"}")),
        ] {
            assert_eq!(parse_expiration(text.as_bytes()), result.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn addresses_are_split_at_their_lengths() {
        assert_eq!(split_address(b"\x01x\x02rk"), (&b"x"[..], &b"rk"[..]));
        assert_eq!(split_address(b"\x00\x00"), (&b""[..], &b""[..]));
        assert_eq!(split_address(b"\x09x"), (&b""[..], &b""[..]));
    }
}
