//! The properties of MQTT 5, read in place.

use super::cursor::Cursor;
use crate::fault::Fault;
use crate::topic;

pub(crate) const PAYLOAD_FORMAT: u8 = 0x01;
pub(crate) const MESSAGE_EXPIRY: u8 = 0x02;
pub(crate) const CONTENT_TYPE: u8 = 0x03;
pub(crate) const RESPONSE_TOPIC: u8 = 0x08;
pub(crate) const CORRELATION_DATA: u8 = 0x09;
pub(crate) const SUBSCRIPTION_ID: u8 = 0x0B;
pub(crate) const SESSION_EXPIRY: u8 = 0x11;
pub(crate) const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub(crate) const AUTHENTICATION_METHOD: u8 = 0x15;
pub(crate) const AUTHENTICATION_DATA: u8 = 0x16;
const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub(crate) const WILL_DELAY: u8 = 0x18;
const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
const SERVER_REFERENCE: u8 = 0x1C;
const REASON_STRING: u8 = 0x1F;
pub(crate) const RECEIVE_MAXIMUM: u8 = 0x21;
pub(crate) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub(crate) const TOPIC_ALIAS: u8 = 0x23;
pub(crate) const USER_PROPERTY: u8 = 0x26;
pub(crate) const MAXIMUM_PACKET_SIZE: u8 = 0x27;

/// A set of property ids, as bits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ids(u64);

impl Ids {
    /// The properties that reach subscribers unchanged.
    pub(crate) const FORWARDED: Self =
        Self::USER.and(&[PAYLOAD_FORMAT, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA]);
    pub(super) const USER: Self = Self(1 << USER_PROPERTY);
    pub(super) const PUBLISH: Self = Self::FORWARDED.and(&[MESSAGE_EXPIRY, TOPIC_ALIAS]);
    pub(super) const WILL: Self = Self::FORWARDED.and(&[MESSAGE_EXPIRY, WILL_DELAY]);
    pub(super) const ACK: Self = Self::USER.and(&[REASON_STRING]);
    pub(super) const SUBSCRIBE: Self = Self::USER.and(&[SUBSCRIPTION_ID]);
    pub(super) const DISCONNECT: Self = Self::ACK.and(&[SESSION_EXPIRY, SERVER_REFERENCE]);
    pub(super) const CONNECT: Self = Self::USER.and(&[
        SESSION_EXPIRY,
        AUTHENTICATION_METHOD,
        AUTHENTICATION_DATA,
        REQUEST_PROBLEM_INFORMATION,
        REQUEST_RESPONSE_INFORMATION,
        RECEIVE_MAXIMUM,
        TOPIC_ALIAS_MAXIMUM,
        MAXIMUM_PACKET_SIZE,
    ]);

    const fn and(self, ids: &[u8]) -> Self {
        match ids {
            [] => self,
            [id, rest @ ..] => Self(self.0 | 1 << *id).and(rest),
        }
    }

    pub(crate) fn contains(self, id: u8) -> bool {
        id < 64 && self.0 >> id & 1 != 0
    }
}

/// Encoded properties, without their length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Properties<'a>(pub(crate) &'a [u8]);

/// One property.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Property<'a> {
    pub(crate) id: u8,
    pub(crate) value: Value<'a>,
    /// The id and the value as they were sent.
    pub(crate) encoded: &'a [u8],
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    Number(u32),
    Bytes(&'a [u8]),
    Pair(&'a str, &'a str),
}

impl<'a> Properties<'a> {
    /// Reads and validates the properties of a packet.
    #[inline]
    pub(super) fn read(cursor: &mut Cursor<'a>, allowed: Ids) -> Result<Self, Fault> {
        let len = cursor.varint()?;
        let all = cursor.take(len as usize)?;
        let mut rest = Cursor(all);
        let mut seen = Ids(0);
        while !rest.is_empty() {
            let Property { id, .. } = next(&mut rest)?;
            if !allowed.contains(id) {
                return Err(Fault::malformed("a property is not allowed in this packet"));
            }
            if seen.contains(id) && id != USER_PROPERTY {
                return Err(Fault::protocol("a property is repeated"));
            }
            seen = seen.and(&[id]);
        }
        Ok(Self(all))
    }

    #[inline]
    pub(crate) fn iter(self) -> impl Iterator<Item = Property<'a>> {
        let mut rest = Cursor(self.0);
        std::iter::from_fn(move || if rest.is_empty() { None } else { next(&mut rest).ok() })
    }

    #[inline]
    pub(crate) fn number(self, id: u8) -> Option<u32> {
        self.iter().find_map(|it| match it.value {
            Value::Number(number) if it.id == id => Some(number),
            _ => None,
        })
    }

    pub(crate) fn contains(self, id: u8) -> bool {
        self.iter().any(|it| it.id == id)
    }
}

fn next<'a>(cursor: &mut Cursor<'a>) -> Result<Property<'a>, Fault> {
    let start = cursor.0;
    let id = cursor.u8()?;
    let value = match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => {
            match cursor.u8()? {
                flag @ (0 | 1) => Value::Number(flag.into()),
                _ => return Err(Fault::protocol("a property is neither 0 nor 1")),
            }
        }
        RECEIVE_MAXIMUM | TOPIC_ALIAS_MAXIMUM | TOPIC_ALIAS => Value::Number(cursor.u16()?.into()),
        MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | MAXIMUM_PACKET_SIZE => {
            Value::Number(u32::from_be_bytes(cursor.array()?))
        }
        SUBSCRIPTION_ID => Value::Number(cursor.varint()?),
        CONTENT_TYPE | AUTHENTICATION_METHOD | SERVER_REFERENCE | REASON_STRING => {
            Value::Bytes(cursor.text()?.as_bytes())
        }
        RESPONSE_TOPIC => Value::Bytes(topic::check_name(cursor.name()?)?.as_bytes()),
        CORRELATION_DATA | AUTHENTICATION_DATA => Value::Bytes(cursor.binary()?),
        USER_PROPERTY => Value::Pair(cursor.text()?, cursor.text()?),
        _ => return Err(Fault::malformed("unknown property")),
    };
    if let (RECEIVE_MAXIMUM | MAXIMUM_PACKET_SIZE | SUBSCRIPTION_ID, Value::Number(0)) = (id, value)
    {
        return Err(Fault::protocol("a property must not be 0"));
    }
    Ok(Property { id, value, encoded: &start[..start.len() - cursor.0.len()] })
}
