//! Encodes the packets that a server sends. Hot path.

use bytes::BufMut;

use super::{AckKind, Version};
use crate::fault::Reason;

pub(crate) const PINGRESP: [u8; 2] = [0xD0, 0];
pub(crate) const PUBLISH: u8 = 0x30;
/// Flags of a PUBLISH.
pub(crate) const DUP: u8 = 0x08;
pub(crate) const RETAIN: u8 = 0x01;
pub(crate) const SUBACK: u8 = 0x90;
pub(crate) const UNSUBACK: u8 = 0xB0;

/// The largest remaining length of a packet.
pub(crate) const REMAINING_MAX: usize = 268_435_455;

#[inline]
pub(crate) fn put_varint(out: &mut impl BufMut, mut value: usize) {
    while value > 0x7F {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

#[inline]
pub(crate) fn varint_len(value: usize) -> usize {
    (value | 1).ilog2() as usize / 7 + 1
}

/// Appends a string or binary data of at most 65,535 bytes.
#[inline]
pub(crate) fn put_binary(out: &mut impl BufMut, bytes: &[u8]) {
    debug_assert!(u16::try_from(bytes.len()).is_ok());
    out.put_u16(bytes.len() as u16);
    out.put_slice(bytes);
}

/// Appends a PUBACK, PUBREC, PUBREL or PUBCOMP.
#[inline]
pub(crate) fn put_ack(
    out: &mut impl BufMut,
    version: Version,
    kind: AckKind,
    id: u16,
    why: Reason,
) {
    let [high, low] = id.to_be_bytes();
    if version == Version::V5 && why != Reason::SUCCESS {
        out.put_slice(&[kind as u8, 3, high, low, why.0]);
    } else {
        out.put_slice(&[kind as u8, 2, high, low]);
    }
}

/// Encodes a CONNACK that accepts the client.
pub(crate) fn connack(version: Version, is_session_present: bool, properties: &[u8]) -> Vec<u8> {
    let mut body = vec![u8::from(is_session_present && version != Version::V31), 0];
    if version == Version::V5 {
        put_varint(&mut body, properties.len());
        body.extend_from_slice(properties);
    }
    packet(0x20, &body)
}

/// Appends a CONNACK that refuses the client, if its version has one for this reason.
pub(crate) fn put_refusal(out: &mut impl BufMut, version: Version, reason: Reason) {
    if version == Version::V5 {
        let reason = match reason {
            // These codes exist only for a DISCONNECT.
            Reason::SHUTTING_DOWN
            | Reason::TAKEN_OVER
            | Reason::ADMINISTRATIVE_ACTION
            | Reason::MAXIMUM_CONNECT_TIME => Reason::UNAVAILABLE,
            _ => reason,
        };
        out.put_slice(&[0x20, 3, 0, reason.0, 0]);
    } else if let Some(code) = reason.return_code() {
        out.put_slice(&[0x20, 2, 0, code]);
    }
}

/// Appends a DISCONNECT, which servers send only in MQTT 5.
pub(crate) fn put_disconnect(out: &mut impl BufMut, version: Version, reason: Reason) {
    if version == Version::V5 {
        // That code exists only for a CONNACK.
        let reason = if reason == Reason::UNAVAILABLE { Reason::UNSPECIFIED } else { reason };
        out.put_slice(&[0xE0, 1, reason.0]);
    }
}

/// Encodes a SUBACK or an UNSUBACK.
pub(crate) fn subscription_ack(version: Version, kind: u8, id: u16, reasons: &[Reason]) -> Vec<u8> {
    let mut body = id.to_be_bytes().to_vec();
    if version == Version::V5 {
        body.push(0);
        body.extend(reasons.iter().map(|reason| reason.0));
    } else if kind == SUBACK {
        body.extend(reasons.iter().map(|reason| reason.0.min(Reason::UNSPECIFIED.0)));
    }
    packet(kind, &body)
}

pub(crate) fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    put_varint(&mut packet, body.len());
    packet.extend_from_slice(body);
    packet
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connack_has_no_code_of_a_disconnect() {
        for (reason, code) in [(Reason::TAKEN_OVER, 0x88), (Reason::NOT_AUTHORIZED, 0x87)] {
            let mut out = Vec::new();
            put_refusal(&mut out, Version::V5, reason);
            assert_eq!(out, [0x20, 3, 0, code, 0]);
        }
    }
}
