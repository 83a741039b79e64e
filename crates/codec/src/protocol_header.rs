//! Recognises the eight-byte protocol header that opens a connection.

/// The reply to an unsupported protocol header, sent before closing the connection.
// spec: 4.2.2 protocol header; rabbitmq: protocol header
pub const REFUSAL: [u8; 8] = *b"AMQP\x00\x00\x09\x01";

/// The supported headers: AMQP 0-9-1, and the form that 0-9 clients send.
const ACCEPTED: [[u8; 8]; 2] = [REFUSAL, *b"AMQP\x01\x01\x00\x09"];

/// The classification of a client's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolHeader {
    /// AMQP 0-9-1 (or 0-9): the handshake follows.
    Supported,
    /// Any other input: reply with [`REFUSAL`] and close.
    Unsupported,
}

impl ProtocolHeader {
    /// The length of a supported header in bytes.
    pub const LEN: usize = 8;

    /// Classifies `input`. Returns `None` while it is an incomplete prefix of a supported header.
    #[must_use]
    pub fn recognise(input: &[u8]) -> Option<Self> {
        let given = input.get(..Self::LEN).unwrap_or(input);
        if !ACCEPTED.iter().any(|header| header.starts_with(given)) {
            return Some(Self::Unsupported);
        }
        (given.len() == Self::LEN).then_some(Self::Supported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_recognised_byte_by_byte() {
        for header in ACCEPTED {
            for len in 0..8 {
                assert_eq!(ProtocolHeader::recognise(&header[..len]), None);
            }
            let with_more = [&header[..], b"\x01"].concat();
            assert_eq!(ProtocolHeader::recognise(&with_more), Some(ProtocolHeader::Supported));
        }
    }

    #[test]
    fn other_input_is_rejected_at_first_wrong_byte() {
        for input in
            [&b"G"[..], b"AMQP\x03", b"AMQP\x00\x00\x09\x02", b"AMQP\x01\x01\x08", b"\x16\x03"]
        {
            assert_eq!(ProtocolHeader::recognise(input), Some(ProtocolHeader::Unsupported));
        }
    }
}
