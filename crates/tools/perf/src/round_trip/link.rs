//! Hot path. A connection with one channel that passes on incoming messages in parts, without
//! copying or allocating.

use std::io::Write;
use std::time::Instant;

use bytes::BytesMut;
use leveret_client::{
    ClientError, RESPONSE_TIMEOUT, ReadBuffer, close_error, connection_close, decode_method_frame,
    is_timeout,
};
use leveret_codec::amqp::{AMQPClass, basic, connection};
use leveret_codec::{
    ContentHeader, Frame, FrameKind, Method, Splitter, decode_content_header, decode_deliver,
    put_method,
};

use crate::consumer::consume;
use crate::error::PerfError;
use crate::options::RunPlan;
use crate::shared::GRACE_PERIOD;
use crate::stream::Stream;

pub(super) const CHANNEL: u16 = 1;

/// A part of a delivered or fetched message, or a notification from the broker.
#[derive(Debug)]
pub(super) enum Part<'a> {
    Header(ContentHeader<'a>),
    /// The payload of one body frame.
    Body(&'a [u8]),
    /// The message is complete.
    End {
        tag: u64,
    },
    /// `basic.get-empty`.
    Empty,
    /// `connection.blocked` or `connection.unblocked`.
    Blocked(bool),
}

pub(super) struct Link {
    stream: Stream,
    input: ReadBuffer,
    parser: Parser,
    /// Frames for the next [`Link::flush`].
    pub(super) output: BytesMut,
    pub(super) frame_max: u32,
}

impl Link {
    /// Connects and opens the channel.
    pub(super) fn open(plan: &RunPlan, name: &str, buffer: usize) -> Result<Self, PerfError> {
        let mut client = plan.endpoint.connect(name, 0, buffer)?;
        client.open_channel(CHANNEL)?;
        let frame_max = client.frame_max;
        let (stream, input) = client.into_parts();
        Ok(Self { stream, input, parser: Parser::default(), output: BytesMut::new(), frame_max })
    }

    /// Subscribes to the queues and waits until the first consumer is confirmed. The deliveries
    /// that follow are left for [`Link::receive`].
    pub(super) fn consume(
        &mut self,
        queues: &[String],
        prefetch: u16,
        no_ack: bool,
    ) -> Result<(), PerfError> {
        if prefetch > 0 {
            let qos = basic::Qos { prefetch_count: prefetch, global: false };
            put_method(&mut self.output, CHANNEL, &AMQPClass::Basic(basic::AMQPMethod::Qos(qos)));
        }
        for (i, queue) in queues.iter().enumerate() {
            put_method(&mut self.output, CHANNEL, &consume(queue, i, no_ack));
        }
        self.parser.queues = queues.to_vec();
        self.flush()?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        while !self.parser.consuming {
            if Instant::now() > deadline {
                let seconds = RESPONSE_TIMEOUT.as_secs();
                return Err(ClientError::Timeout { request: "basic.consume", seconds }.into());
            }
            if !self.next_frame(&mut |_, _| Ok(()))? {
                self.fill()?;
            }
        }
        Ok(())
    }

    /// Writes the buffered frames.
    pub(super) fn flush(&mut self) -> Result<(), PerfError> {
        let result = self.stream.write_all(&self.output).and_then(|()| self.stream.flush());
        self.output.clear();
        match result {
            Err(error) if is_timeout(&error) => {
                let seconds = RESPONSE_TIMEOUT.as_secs();
                Err(ClientError::Timeout { request: "a write", seconds }.into())
            }
            other => Ok(other?),
        }
    }

    /// Passes the buffered frames to `handle`, which may append to the output. If there are none,
    /// reads once first.
    pub(super) fn receive(
        &mut self,
        mut handle: impl FnMut(Part<'_>, &mut BytesMut) -> Result<(), PerfError>,
    ) -> Result<(), PerfError> {
        self.receive_frame(&mut handle)?;
        while self.next_frame(&mut handle)? {}
        Ok(())
    }

    /// Passes one buffered frame to `handle`. If there is none, reads once instead.
    pub(super) fn receive_frame(
        &mut self,
        mut handle: impl FnMut(Part<'_>, &mut BytesMut) -> Result<(), PerfError>,
    ) -> Result<(), PerfError> {
        if self.next_frame(&mut handle)? { Ok(()) } else { self.fill() }
    }

    /// Handles one frame. Returns `false` if none is complete.
    fn next_frame(
        &mut self,
        handle: &mut impl FnMut(Part<'_>, &mut BytesMut) -> Result<(), PerfError>,
    ) -> Result<bool, PerfError> {
        let taken = self.input.take_frame(Splitter::new(self.frame_max), |frame| {
            self.parser.frame(&frame, |part| handle(part, &mut self.output))
        })?;
        Ok(taken.is_some())
    }

    /// Reads once. A timeout is not an error.
    fn fill(&mut self) -> Result<(), PerfError> {
        match self.input.fill(&mut self.stream) {
            Ok(0) => Err(ClientError::Eof.into()),
            Err(error) if !is_timeout(&error) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Sends the buffered frames and closes the connection, discarding further messages.
    pub(super) fn close(mut self) -> Result<(), PerfError> {
        put_method(&mut self.output, 0, &connection_close());
        self.flush()?;
        let deadline = Instant::now() + GRACE_PERIOD;
        while !self.parser.closed {
            if Instant::now() > deadline {
                let seconds = GRACE_PERIOD.as_secs();
                return Err(ClientError::Timeout { request: "connection.close", seconds }.into());
            }
            self.receive(|_, _| Ok(()))?;
        }
        Ok(())
    }
}

/// Turns frames into [`Part`]s.
#[derive(Debug, Default)]
struct Parser {
    /// The delivery tag of the current message.
    tag: u64,
    /// Body bytes of the current message that are still expected.
    missing: u64,
    /// The consumed queues, for error messages.
    queues: Vec<String>,
    /// Whether `basic.consume-ok` was received.
    consuming: bool,
    /// Whether `connection.close-ok` was received.
    closed: bool,
}

impl Parser {
    fn frame(
        &mut self,
        frame: &Frame<'_>,
        mut handle: impl FnMut(Part<'_>) -> Result<(), PerfError>,
    ) -> Result<(), PerfError> {
        match frame.kind {
            FrameKind::METHOD => return self.method(frame)?.map_or(Ok(()), handle),
            FrameKind::HEADER => {
                let header = decode_content_header(frame.payload)?;
                self.missing = header.body_size;
                handle(Part::Header(header))?;
            }
            FrameKind::BODY => {
                let missing = self.missing.checked_sub(frame.payload.len() as u64);
                self.missing = missing.ok_or_else(|| {
                    ClientError::Protocol("body exceeds the size in its content header".into())
                })?;
                handle(Part::Body(frame.payload))?;
            }
            _ => return Ok(()),
        }
        if self.missing == 0 { handle(Part::End { tag: self.tag }) } else { Ok(()) }
    }

    // spec: 1.8 the basic class
    fn method(&mut self, frame: &Frame<'_>) -> Result<Option<Part<'static>>, PerfError> {
        match *frame.payload {
            // basic.deliver
            [0, 60, 0, 60, ..] => self.tag = decode_deliver(frame.payload)?.delivery_tag,
            // basic.get-ok
            [0, 60, 0, 71, a, b, c, d, e, f, g, h, ..] => {
                self.tag = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
            }
            // basic.get-empty
            [0, 60, 0, 72, ..] => return Ok(Some(Part::Empty)),
            _ => {
                if let Method::Other(class) = decode_method_frame(frame)? {
                    return self.cold_method(&class);
                }
            }
        }
        Ok(None)
    }

    fn cold_method(&mut self, class: &AMQPClass) -> Result<Option<Part<'static>>, PerfError> {
        use connection::AMQPMethod as Connection;
        match class {
            AMQPClass::Basic(basic::AMQPMethod::ConsumeOk(_)) => self.consuming = true,
            AMQPClass::Basic(basic::AMQPMethod::Cancel(_)) => {
                return Err(PerfError::Cancelled { queue: self.queues.join(" or ") });
            }
            AMQPClass::Connection(Connection::Blocked(_)) => return Ok(Some(Part::Blocked(true))),
            AMQPClass::Connection(Connection::Unblocked(_)) => {
                return Ok(Some(Part::Blocked(false)));
            }
            AMQPClass::Connection(Connection::CloseOk(_)) => self.closed = true,
            other => return close_error(other).map_or(Ok(None), |error| Err(error.into())),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use leveret_codec::{put_body, put_content_header, put_deliver, put_get_ok};

    use super::*;

    fn parse(mut bytes: &[u8]) -> Result<Vec<String>, PerfError> {
        let (mut parser, mut parts) = (Parser::default(), Vec::new());
        while let Some((frame, len)) = Splitter::new(0).split(bytes)? {
            parser.frame(&frame, |part| {
                parts.push(match part {
                    Part::Header(header) => format!("header {}", header.body_size),
                    Part::Body(body) => format!("body {}", body.len()),
                    other => format!("{other:?}"),
                });
                Ok(())
            })?;
            bytes = &bytes[len..];
        }
        Ok(parts)
    }

    #[test]
    fn a_message_ends_with_its_last_byte() {
        let mut bytes = BytesMut::new();
        put_deliver(&mut bytes, CHANNEL, b"c", 7, false, &[0, 0]);
        put_content_header(&mut bytes, CHANNEL, 5_000, &[0, 0]);
        put_body(&mut bytes, CHANNEL, 4_096, &[0; 5_000]);
        put_get_ok(&mut bytes, CHANNEL, 8, false, &[0, 0], 0);
        put_content_header(&mut bytes, CHANNEL, 0, &[0, 0]);
        let empty = AMQPClass::Basic(basic::AMQPMethod::GetEmpty(basic::GetEmpty {}));
        put_method(&mut bytes, CHANNEL, &empty);
        let parts = parse(&bytes).unwrap();
        assert_eq!(parts[..4], ["header 5000", "body 4088", "body 912", "End { tag: 7 }"]);
        assert_eq!(parts[4..], ["header 0", "End { tag: 8 }", "Empty"]);
    }

    #[test]
    fn an_oversized_body_is_an_error() {
        let mut bytes = BytesMut::new();
        put_content_header(&mut bytes, CHANNEL, 1, &[0, 0]);
        put_body(&mut bytes, CHANNEL, 4_096, &[0; 2]);
        assert!(parse(&bytes).unwrap_err().to_string().contains("body exceeds"));
    }
}
