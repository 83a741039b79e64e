//! Decodes and validates the packets that a client sends. They borrow the input. Hot path.

pub(crate) mod cursor;
pub(crate) mod encode;
pub(crate) mod properties;

use serde::{Deserialize, Serialize};

use self::cursor::Cursor;
use self::properties::{Ids, Properties};
use crate::fault::{Fault, Reason};
use crate::limits::SESSION_SUBSCRIPTIONS_MAX;
use crate::topic;

/// The packet type of CONNECT, which is the upper half of a packet's first byte.
pub(crate) const CONNECT: u8 = 1;

/// The bit that Mosquitto's bridges set in the protocol level.
const BRIDGE: u8 = 0x80;

/// The protocol that a CONNECT announces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    pub(crate) version: Version,
    /// Whether the client is a bridge that cannot state the options of its subscriptions.
    pub(crate) is_bridge: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    V31,
    V311,
    V5,
}

/// A packet other than CONNECT.
#[derive(Debug)]
pub(crate) enum Packet<'a> {
    Publish(Publish<'a>),
    Ack { kind: AckKind, id: u16, reason: Reason },
    Subscribe { id: u16, filters: Vec<(&'a str, Options)> },
    Unsubscribe { id: u16, filters: Vec<&'a str> },
    Ping,
    Disconnect { reason: Reason, session_expiry_s: Option<u32> },
}

impl Packet<'_> {
    /// Gives the subscriptions of a bridge the options that keep its own messages from coming back
    /// and the retain flag from being lost.
    pub(crate) fn imply_bridge_options(&mut self) {
        let Self::Subscribe { filters, .. } = self else { return };
        for (filter, options) in filters {
            options.no_local = topic::shared_filter(filter).is_none();
            options.retain_as_published = true;
        }
    }
}

/// The packets of the QoS flows, by their first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckKind {
    Ack = 0x40,
    Received = 0x50,
    Release = 0x62,
    Complete = 0x70,
}

/// An application message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Message<'a> {
    /// Empty in a PUBLISH that uses a topic alias.
    pub(crate) topic: &'a str,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) properties: Properties<'a>,
    pub(crate) payload: &'a [u8],
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Publish<'a> {
    /// 0 for QoS 0.
    pub(crate) id: u16,
    pub(crate) is_dup: bool,
    pub(crate) message: Message<'a>,
}

#[derive(Debug)]
pub(crate) struct Connect<'a> {
    pub(crate) is_clean_start: bool,
    pub(crate) keep_alive_s: u16,
    pub(crate) properties: Properties<'a>,
    pub(crate) client_id: &'a str,
    pub(crate) will: Option<Message<'a>>,
    pub(crate) user: Option<&'a str>,
    pub(crate) password: Option<&'a [u8]>,
}

/// The options of a subscription. They are part of the stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Options {
    pub(crate) qos: u8,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    /// 0 sends the retained messages, 1 only for a new subscription, and 2 never.
    pub(crate) retain_handling: u8,
    /// The subscription identifier; 0 means none.
    pub(crate) id: u32,
}

/// The lengths of a packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) header_len: usize,
    pub(crate) len: usize,
}

/// Reads the fixed header at the start of `input`. Returns `None` if it is incomplete.
#[inline]
pub(crate) fn frame(input: &[u8]) -> Result<Option<Frame>, Fault> {
    if input.first().is_some_and(|first| first >> 4 == 0) {
        return Err(Fault::malformed("packet type 0 is reserved"));
    }
    let length = cursor::padded_varint(input.get(1..).unwrap_or_default())?;
    Ok(length.map(|(value, n)| Frame { header_len: 1 + n, len: 1 + n + value as usize }))
}

/// Decodes the protocol name and level of a CONNECT, and leaves `body` behind them.
pub(crate) fn decode_dialect(first: u8, body: &mut Cursor<'_>) -> Result<Dialect, Fault> {
    let name = body.binary()?;
    let level = body.u8()?;
    let version = version_of(first, name, level & !BRIDGE)?;
    Ok(Dialect { version, is_bridge: level & BRIDGE != 0 && version != Version::V5 })
}

fn version_of(first: u8, name: &[u8], level: u8) -> Result<Version, Fault> {
    match (name, level) {
        (b"MQIsdp", 3) => Ok(Version::V31),
        (b"MQTT", _) if first & 0x0F != 0 => Err(Fault::malformed("invalid packet flags")),
        (b"MQTT", 4) => Ok(Version::V311),
        (b"MQTT", 5) => Ok(Version::V5),
        (b"MQTT" | b"MQIsdp", _) => {
            Err(Fault::new(Reason::UNSUPPORTED_VERSION, "unsupported protocol level"))
        }
        _ => Err(Fault::malformed("unknown protocol name")),
    }
}

/// Decodes the rest of a CONNECT.
pub(crate) fn decode_connect(version: Version, mut body: Cursor<'_>) -> Result<Connect<'_>, Fault> {
    let flags = body.u8()?;
    let has = |bit: u8| flags & bit != 0;
    let will_qos = flags >> 3 & 3;
    let has_will = has(0x04);
    let has_password = has(0x40);
    let has_user = has(0x80);
    let has_meaningless_bits = has(0x01) || !has_will && has(0x38);
    if has_meaningless_bits && version == Version::V5
        || has_will && will_qos == 3
        || has_password && !has_user && version != Version::V5
    {
        return Err(Fault::malformed("invalid connect flags"));
    }
    let keep_alive_s = body.u16()?;
    let properties = read_properties(version, &mut body, Ids::CONNECT)?;
    let client_id = body.name()?;
    let mut will = None;
    if has_will {
        let properties = read_properties(version, &mut body, Ids::WILL)?;
        let topic = topic::check_name(body.name()?)?;
        let payload = body.binary()?;
        will = Some(Message { topic, qos: will_qos, retain: has(0x20), properties, payload });
    }
    let user = has_user.then(|| body.name()).transpose()?;
    let password = has_password.then(|| body.binary()).transpose()?;
    let is_clean_start = has(0x02);
    end(body, Connect { is_clean_start, keep_alive_s, properties, client_id, will, user, password })
}

/// Decodes a packet that follows the CONNECT.
#[inline]
pub(crate) fn decode(version: Version, first: u8, body: &[u8]) -> Result<Packet<'_>, Fault> {
    let body = Cursor(body);
    let first = first & !ignored_flags(version, first);
    match first {
        0x30..0x40 => decode_publish(version, first, body).map(Packet::Publish),
        0x40 => decode_ack(version, AckKind::Ack, body),
        0x50 => decode_ack(version, AckKind::Received, body),
        0x62 => decode_ack(version, AckKind::Release, body),
        0x70 => decode_ack(version, AckKind::Complete, body),
        0x82 => decode_subscribe(version, body),
        0xA2 => decode_unsubscribe(version, body),
        0xC0 => end(body, Packet::Ping),
        0xE0 => decode_disconnect(version, body),
        _ => Err(Fault::protocol("unexpected packet type or flags")),
    }
}

/// Returns the flags of a packet that are not checked.
// rabbitmq: devices before MQTT 5 get away with flags that have no meaning
#[inline]
fn ignored_flags(version: Version, first: u8) -> u8 {
    match (version, first & 0xF0) {
        (Version::V5, _) => 0,
        (_, 0x30) if first & 0x06 == 0 => encode::DUP,
        (_, 0x30) => 0,
        // PUBACK, PINGREQ and DISCONNECT.
        (_, 0x40 | 0xC0 | 0xE0) => 0x0F,
        // SUBSCRIBE and UNSUBSCRIBE.
        (_, 0x80 | 0xA0) => encode::DUP | encode::RETAIN,
        // MQTT 3.1 sets DUP on every repeated packet.
        (Version::V31, _) => encode::DUP,
        (Version::V311, _) => 0,
    }
}

/// Reads the packet id of an exchange that keeps no state under it.
// rabbitmq: accepts 0, to which the counters of some devices wrap
#[inline]
fn read_echoed_id(version: Version, body: &mut Cursor<'_>) -> Result<u16, Fault> {
    if version == Version::V5 { body.packet_id() } else { body.u16() }
}

#[inline]
fn decode_publish(version: Version, first: u8, mut body: Cursor<'_>) -> Result<Publish<'_>, Fault> {
    let qos = first >> 1 & 3;
    let is_dup = first & 0x08 != 0;
    let retain = first & 1 != 0;
    if qos == 3 || qos == 0 && is_dup {
        return Err(Fault::malformed("invalid publish flags"));
    }
    let topic = body.name()?;
    let id = match qos {
        0 => 0,
        1 => read_echoed_id(version, &mut body)?,
        _ => body.packet_id()?,
    };
    let properties = read_properties(version, &mut body, Ids::PUBLISH)?;
    if !topic.is_empty() || !properties.contains(properties::TOPIC_ALIAS) {
        topic::check_name(topic)?;
    }
    Ok(Publish { id, is_dup, message: Message { topic, qos, retain, properties, payload: body.0 } })
}

#[inline]
fn decode_ack(version: Version, kind: AckKind, mut body: Cursor<'_>) -> Result<Packet<'_>, Fault> {
    let id =
        if kind == AckKind::Ack { read_echoed_id(version, &mut body)? } else { body.packet_id()? };
    let (reason, _) = read_reason(version, &mut body, Ids::ACK)?;
    match (kind, reason.0) {
        (_, 0)
        | (AckKind::Release | AckKind::Complete, 0x92)
        | (
            AckKind::Ack | AckKind::Received,
            0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99,
        ) => end(body, Packet::Ack { kind, id, reason }),
        _ => Err(Fault::protocol("invalid reason code")),
    }
}

fn decode_subscribe(version: Version, mut body: Cursor<'_>) -> Result<Packet<'_>, Fault> {
    let id = read_echoed_id(version, &mut body)?;
    let properties = read_properties(version, &mut body, Ids::SUBSCRIBE)?;
    let subscription_id = properties.number(properties::SUBSCRIPTION_ID).unwrap_or(0);
    let filters = read_list(body, |body| {
        let filter = topic::check_filter(body.name()?)?;
        let bits = body.u8()?;
        // Before MQTT 5 the other bits are reserved.
        let bits = if version == Version::V5 { bits } else { bits & 3 };
        let options = Options {
            qos: bits & 3,
            no_local: bits & 0x04 != 0,
            retain_as_published: bits & 0x08 != 0,
            retain_handling: bits >> 4,
            id: subscription_id,
        };
        if options.qos == 3 || options.retain_handling > 2 {
            return Err(Fault::malformed("invalid subscription options"));
        }
        if options.no_local && topic::shared_filter(filter).is_some() {
            return Err(Fault::protocol("a shared subscription cannot have No Local"));
        }
        Ok((filter, options))
    })?;
    Ok(Packet::Subscribe { id, filters })
}

fn decode_unsubscribe(version: Version, mut body: Cursor<'_>) -> Result<Packet<'_>, Fault> {
    let id = read_echoed_id(version, &mut body)?;
    read_properties(version, &mut body, Ids::USER)?;
    let filters = read_list(body, |body| topic::check_filter(body.name()?))?;
    Ok(Packet::Unsubscribe { id, filters })
}

fn decode_disconnect(version: Version, mut body: Cursor<'_>) -> Result<Packet<'_>, Fault> {
    let (reason, properties) = read_reason(version, &mut body, Ids::DISCONNECT)?;
    let session_expiry_s = properties.number(properties::SESSION_EXPIRY);
    end(body, Packet::Disconnect { reason, session_expiry_s })
}

/// Reads one or more filters, up to the end of the packet.
fn read_list<'a, T>(
    mut body: Cursor<'a>,
    mut read: impl FnMut(&mut Cursor<'a>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    let mut all = vec![read(&mut body)?];
    while !body.is_empty() {
        if all.len() == SESSION_SUBSCRIPTIONS_MAX {
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, "too many filters in one packet"));
        }
        all.push(read(&mut body)?);
    }
    Ok(all)
}

#[inline]
fn read_properties<'a>(
    version: Version,
    body: &mut Cursor<'a>,
    allowed: Ids,
) -> Result<Properties<'a>, Fault> {
    if version == Version::V5 { Properties::read(body, allowed) } else { Ok(Properties::default()) }
}

/// Reads the optional reason code and properties at the end of a packet.
#[inline]
fn read_reason<'a>(
    version: Version,
    body: &mut Cursor<'a>,
    allowed: Ids,
) -> Result<(Reason, Properties<'a>), Fault> {
    if version != Version::V5 || body.is_empty() {
        return Ok((Reason::SUCCESS, Properties::default()));
    }
    let reason = Reason(body.u8()?);
    let properties = (!body.is_empty()).then(|| Properties::read(body, allowed)).transpose()?;
    Ok((reason, properties.unwrap_or_default()))
}

#[inline]
fn end<T>(body: Cursor<'_>, packet: T) -> Result<T, Fault> {
    if body.is_empty() { Ok(packet) } else { Err(Fault::malformed("bytes after the last field")) }
}
