//! Assembles a published message from its method, header and body frames.

use bytes::Bytes;
use leveret_codec::{BASIC_CLASS, ContentHeader, Frame, FrameKind, Publish, decode_content_header};
use leveret_frontend::assembly;
use leveret_frontend::check_body_size;
use leveret_frontend::memory::IncompleteInput;

use crate::error::{ConnectionError, Fault};

/// The next frame that the channel expects.
#[derive(Debug, Default)]
pub(crate) enum Content {
    /// A method.
    #[default]
    Method,
    /// The content header of this message.
    Header(PartialMessage),
    /// A body frame; the number is the count of missing bytes.
    Body(PartialMessage, u64),
}

impl Content {
    /// Expects `missing` further bytes of a message, and adds it to the connection's `incomplete`.
    pub(crate) fn body(
        partial: PartialMessage,
        missing: u64,
        incomplete: &mut IncompleteInput,
    ) -> Self {
        incomplete.buffered += partial.properties.len() + partial.body.len();
        incomplete.missing += missing as usize;
        incomplete.largest = incomplete.largest.max(partial.body.len() + missing as usize);
        Self::Body(partial, missing)
    }

    /// Takes the state, and removes its message from the connection's `incomplete`.
    pub(crate) fn take(&mut self, incomplete: &mut IncompleteInput) -> Self {
        if let Self::Body(partial, missing) = self {
            incomplete.buffered -= partial.properties.len() + partial.body.len();
            incomplete.missing -= *missing as usize;
            if incomplete.missing == 0 {
                incomplete.largest = 0;
            }
        }
        std::mem::take(self)
    }
}

/// The parts of a message received so far.
#[derive(Debug, Default)]
pub(crate) struct PartialMessage {
    /// The exchange and routing key, each prefixed with a length byte.
    pub(crate) address: Vec<u8>,
    pub(crate) mandatory: bool,
    pub(crate) immediate: bool,
    pub(crate) properties: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

impl PartialMessage {
    pub(crate) fn new(publish: &Publish<'_>) -> Self {
        Self {
            address: publish.address.to_vec(),
            mandatory: publish.mandatory,
            immediate: publish.immediate,
            ..Self::default()
        }
    }
}

/// Decodes and validates the content header that must follow basic.publish.
// spec: 4.2.6 content framing; rabbitmq: framing errors
pub(crate) fn expect_header<'a>(
    frame: &Frame<'a>,
    body_max: u64,
) -> Result<ContentHeader<'a>, Fault> {
    if frame.kind != FrameKind::HEADER {
        return Err(ConnectionError::ExpectedHeader.into());
    }
    let header = decode_content_header(frame.payload)
        .map_err(|error| ConnectionError::decode(error, frame.payload))?;
    if header.class_id != BASIC_CLASS {
        return Err(ConnectionError::HeaderOfClass(header.class_id).into());
    }
    if header.weight != 0 {
        return Err(ConnectionError::ExpectedHeader.into());
    }
    check_body_size(header.body_size, body_max)?;
    Ok(header)
}

impl PartialMessage {
    /// Stores the properties of the content header.
    pub(crate) fn add_header(&mut self, header: &ContentHeader<'_>) {
        self.properties = header.properties.to_vec();
    }

    /// Appends a body frame and returns the number of bytes still missing.
    pub(crate) fn add_body(&mut self, frame: &Frame<'_>, missing: u64) -> Result<u64, Fault> {
        if frame.kind != FrameKind::BODY {
            return Err(ConnectionError::ExpectedBody.into());
        }
        let Some(missing) = missing.checked_sub(frame.payload.len() as u64) else {
            return Err(ConnectionError::BodyTooLong.into());
        };
        let received = self.body.len() + frame.payload.len();
        let expected_len = received.saturating_add(usize::try_from(missing).unwrap_or(usize::MAX));
        assembly::append(&mut self.body, frame.payload, expected_len);
        Ok(missing)
    }

    /// Takes the complete body.
    pub(crate) fn take_body(&mut self) -> Bytes {
        std::mem::take(&mut self.body).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_buffer_follows_the_received_bytes_and_ends_at_the_announced_size() {
        let frame = Frame { kind: FrameKind::BODY, channel: 1, payload: &[7; 1000] };
        let (mut message, mut missing) = (PartialMessage::default(), 300_000);
        let mut capacities = Vec::new();
        while missing > 0 {
            missing = message.add_body(&frame, missing).ok().unwrap();
            capacities.push(message.body.capacity());
        }
        capacities.dedup();
        assert_eq!(capacities, [1000 * assembly::GROWTH, 17_000 * assembly::GROWTH, 300_000]);
    }
}
