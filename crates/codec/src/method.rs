//! Decodes methods. Per-message methods are decoded in place; amq-protocol parses the others after
//! `guard` has validated them.
//!
//! Hot path.

mod guard;

use amq_protocol::protocol::{AMQPClass, parse_class};
use nom::Parser;
use nom::bytes::complete::{tag, take};
use nom::number::complete::{be_u8, be_u16};
use nom::sequence::preceded;

#[cfg(feature = "testing")]
pub(crate) use guard::{check as check_fields, has_irregular_keys};

use std::collections::HashSet;

use crate::cursor::Cursor;
use crate::parser::{long_bytes, short_bytes};
use crate::{DecodeError, Table, TableView};

/// A decoded method. Per-message methods borrow from their frame; the others are owned.
#[derive(Clone, Debug, PartialEq)]
pub enum Method<'a> {
    /// basic.publish.
    Publish(Publish<'a>),
    /// basic.ack.
    Ack {
        /// The delivery tag, or the publish sequence number in a publisher confirm.
        delivery_tag: u64,
        /// Whether all earlier tags are acknowledged too.
        multiple: bool,
    },
    /// basic.nack.
    Nack {
        /// The delivery tag.
        delivery_tag: u64,
        /// Whether all earlier tags are rejected too.
        multiple: bool,
        /// Whether to requeue the messages.
        requeue: bool,
    },
    /// basic.reject.
    Reject {
        /// The delivery tag.
        delivery_tag: u64,
        /// Whether to requeue the message.
        requeue: bool,
    },
    /// Every other method.
    Other(AMQPClass),
}

/// Returns the class and method ids of a payload, for error replies, or `None` if it is too short.
#[must_use]
pub fn method_id(payload: &[u8]) -> Option<(u16, u16)> {
    let &[c0, c1, m0, m1, ..] = payload else { return None };
    Some((u16::from_be_bytes([c0, c1]), u16::from_be_bytes([m0, m1])))
}

/// Returns the prefetch_size of a basic.qos, which amq-protocol discards, or `None` for other
/// methods.
// spec: basic.qos
#[must_use]
pub fn qos_prefetch_size(payload: &[u8]) -> Option<u32> {
    match *payload {
        [0, 60, 0, 10, s0, s1, s2, s3, ..] => Some(u32::from_be_bytes([s0, s1, s2, s3])),
        _ => None,
    }
}

/// Returns the arguments of a queue.declare in wire order, which amq-protocol loses, or an empty
/// table for other methods. For a duplicate key the first value wins.
#[must_use]
pub fn declare_arguments(payload: &[u8]) -> Table {
    let before = (tag(&[0, 50, 0, 10][..]), be_u16, short_bytes, be_u8);
    let arguments = preceded(before, long_bytes).parse(payload).ok();
    let table = arguments.and_then(|(_, bytes)| Table::try_from(TableView::new(bytes)).ok());
    let mut table = table.unwrap_or_default();
    let mut keys = HashSet::new();
    table.0.retain(|(key, _)| keys.insert(key.clone()));
    table
}

/// Returns the arguments of a bind or unbind method, or an empty table for other methods. They are
/// sorted by key, and for a duplicate key the first value wins. Nested tables keep their wire
/// order, which amq-protocol loses and the headers exchange compares.
#[must_use]
pub fn binding_arguments(payload: &[u8]) -> Table {
    let (rest, n_flag_bytes): (_, usize) = match payload {
        [0, 50, 0, 20, rest @ ..] | [0, 40, 0, 30 | 40, rest @ ..] => (rest, 1),
        [0, 50, 0, 50, rest @ ..] => (rest, 0),
        _ => return Table::default(),
    };
    let before = (be_u16, short_bytes, short_bytes, short_bytes, take(n_flag_bytes));
    let arguments = preceded(before, long_bytes).parse(rest).ok();
    let table = arguments.and_then(|(_, bytes)| Table::try_from(TableView::new(bytes)).ok());
    let mut table = table.unwrap_or_default();
    table.0.sort_by(|(a, _), (b, _)| a.cmp(b));
    table.0.dedup_by(|(a, _), (b, _)| a == b);
    table
}

/// Decodes the whole payload of a method frame.
///
/// As in RabbitMQ, short strings must be UTF-8, except in basic.publish and in table keys (see
/// [`key_bytes`](crate::key_bytes)). For a duplicate table key the first value wins.
///
/// # Errors
/// Any [`DecodeError`] except the framing errors.
#[inline]
pub fn decode_method(payload: &[u8]) -> Result<Method<'_>, DecodeError> {
    match payload {
        [0, 60, 0, 40, arguments @ ..] => decode_publish(arguments).map(Method::Publish),
        &[0, 60, 0, 80, t0, t1, t2, t3, t4, t5, t6, t7, bits] => Ok(Method::Ack {
            delivery_tag: u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]),
            multiple: bits & 1 != 0,
        }),
        &[0, 60, 0, 120, t0, t1, t2, t3, t4, t5, t6, t7, bits] => Ok(Method::Nack {
            delivery_tag: u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]),
            multiple: bits & 1 != 0,
            requeue: bits & 2 != 0,
        }),
        &[0, 60, 0, 90, t0, t1, t2, t3, t4, t5, t6, t7, bits] => Ok(Method::Reject {
            delivery_tag: u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]),
            requeue: bits & 1 != 0,
        }),
        _ => decode_other(payload),
    }
}

/// Decodes a method with amq-protocol. The guard validates every field first, so that parser
/// neither recurses too deeply nor fails.
#[cold]
#[inline(never)]
fn decode_other(payload: &[u8]) -> Result<Method<'_>, DecodeError> {
    let irregular_keys = guard::check(payload)?;
    let rebuilt;
    let bytes = if irregular_keys {
        rebuilt = guard::normalise_keys(payload)?;
        rebuilt.as_slice()
    } else {
        payload
    };
    match parse_class(bytes) {
        Ok((_, class)) => Ok(Method::Other(class)),
        Err(_) => {
            let (class, method) = method_id(payload).unwrap_or_default();
            Err(DecodeError::UnknownMethod { class, method })
        }
    }
}

/// basic.publish, borrowed from its frame. The names are bytes, because RabbitMQ does not check
/// them for UTF-8.
// spec: basic.publish
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The exchange; empty is the default exchange.
    pub exchange: &'a [u8],
    /// The routing key.
    pub routing_key: &'a [u8],
    /// The encoded exchange and routing key, each with its length byte. basic.deliver, basic.get-ok
    /// and basic.return repeat these bytes.
    pub address: &'a [u8],
    /// Whether to return the message if no queue matches.
    pub mandatory: bool,
    /// Whether to return the message if no consumer can take it at once. RabbitMQ rejects this
    /// flag.
    pub immediate: bool,
}

/// basic.deliver, borrowed from its frame; read by clients.
// spec: basic.deliver
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deliver<'a> {
    /// The consumer tag.
    pub consumer_tag: &'a [u8],
    /// The delivery tag, counted per channel from 1.
    pub delivery_tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The encoded exchange and routing key, each with its length byte.
    pub address: &'a [u8],
}

/// Decodes the arguments of basic.publish: ticket, exchange, routing key and flags.
#[inline]
fn decode_publish(arguments: &[u8]) -> Result<Publish<'_>, DecodeError> {
    let [_, _, rest @ ..] = arguments else { return Err(DecodeError::Truncated) };
    let (address, exchange, routing_key, tail) = address(rest)?;
    let bits = match *tail {
        [bits] => bits,
        [] => return Err(DecodeError::Truncated),
        _ => return Err(DecodeError::TrailingBytes),
    };
    let mandatory = bits & 1 != 0;
    let immediate = bits & 2 != 0;
    Ok(Publish { exchange, routing_key, address, mandatory, immediate })
}

/// The encoded address, its exchange, its routing key and the remaining input.
type Address<'a> = (&'a [u8], &'a [u8], &'a [u8], &'a [u8]);

/// Reads two consecutive short strings.
#[inline]
fn address(bytes: &[u8]) -> Result<Address<'_>, DecodeError> {
    let mut cursor = Cursor(bytes);
    let exchange = cursor.short()?;
    let routing_key = cursor.short()?;
    let len = bytes.len() - cursor.0.len();
    Ok((bytes.get(..len).unwrap_or_default(), exchange, routing_key, cursor.0))
}

/// Decodes the payload of a basic.deliver method frame.
///
/// # Errors
/// [`DecodeError::UnknownMethod`] for any other method, [`DecodeError::Truncated`] and
/// [`DecodeError::TrailingBytes`].
#[inline]
pub fn decode_deliver(payload: &[u8]) -> Result<Deliver<'_>, DecodeError> {
    let [0, 60, 0, 60, arguments @ ..] = payload else {
        let (class, method) = method_id(payload).ok_or(DecodeError::Truncated)?;
        return Err(DecodeError::UnknownMethod { class, method });
    };
    let mut cursor = Cursor(arguments);
    let consumer_tag = cursor.short()?;
    let delivery_tag = cursor.u64()?;
    let redelivered = cursor.u8()? & 1 != 0;
    let (address, _, _, tail) = address(cursor.0)?;
    Cursor(tail).finish()?;
    Ok(Deliver { consumer_tag, delivery_tag, redelivered, address })
}

#[cfg(test)]
mod tests;
