//! Encodes the server's frames. No name or value can end its line or its frame.

use std::fmt::{Display, Write as _};

use bytes::{BufMut as _, Bytes};
use leveret_frontend::Output;
use memchr::{memmem, memrchr};

use crate::fault::Fault;
use crate::frame::{Version, parse_number};

/// The last header of each frame that has a body.
const CONTENT_LENGTH: &str = "content-length:";

/// The end of a frame.
// rabbitmq: a line feed follows every frame
const END: &[u8] = b"\0\n";

/// A heart-beat.
pub(crate) const HEARTBEAT: &[u8] = b"\n";

/// Returns the length of the frame or heart-beat that starts a connection's unwritten output.
/// `output` must hold the frame's headers; a large body may follow in a buffer of its own.
#[must_use]
pub fn frame_len(output: &[u8]) -> usize {
    if output.starts_with(HEARTBEAT) {
        return HEARTBEAT.len();
    }
    let head = &output[..memmem::find(output, b"\n\n").unwrap_or(output.len())];
    let last_line = &head[memrchr(b'\n', head).map_or(0, |at| at + 1)..];
    let body_len = last_line.strip_prefix(CONTENT_LENGTH.as_bytes()).and_then(parse_number);
    head.len() + 2 + body_len.unwrap_or(0_usize) + END.len()
}

/// A frame whose headers are being written.
#[must_use]
pub(crate) struct FrameWriter<'o> {
    out: &'o mut Output,
    version: Version,
}

impl<'o> FrameWriter<'o> {
    pub(crate) fn new(command: &str, version: Version, out: &'o mut Output) -> Self {
        out.buf().put_slice(command.as_bytes());
        Self { out, version }
    }

    /// Starts a header. [`Self::text`] and [`Self::display`] append to its value.
    pub(crate) fn name(&mut self, name: impl AsRef<[u8]>) -> &mut Self {
        self.out.buf().put_u8(b'\n');
        self.put_escaped(name.as_ref(), true);
        self.out.buf().put_u8(b':');
        self
    }

    pub(crate) fn text(&mut self, text: impl AsRef<[u8]>) -> &mut Self {
        self.put_escaped(text.as_ref(), self.version > Version::V1_0);
        self
    }

    /// Appends a value that needs no escape, such as a number.
    pub(crate) fn display(&mut self, value: impl Display) -> &mut Self {
        // The buffer grows as needed.
        _ = write!(self.out.buf(), "{value}");
        self
    }

    /// Ends a frame without a body.
    pub(crate) fn finish(self) {
        self.out.buf().put_slice(b"\n\n");
        self.out.buf().put_slice(END);
    }

    pub(crate) fn finish_with(mut self, body: &[u8]) {
        self.begin_body(body.len());
        self.out.buf().put_slice(body);
        self.out.buf().put_slice(END);
    }

    /// Like [`Self::finish_with`], without copying the body.
    pub(crate) fn finish_with_shared(mut self, body: &Bytes) {
        self.begin_body(body.len());
        self.out.push_shared(body.clone());
        self.out.buf().put_slice(END);
    }

    fn begin_body(&mut self, len: usize) {
        self.display(format_args!("\n{CONTENT_LENGTH}{len}\n\n"));
    }

    /// Escapes line breaks even for STOMP 1.0, which has no escapes. No version can express a NUL.
    fn put_escaped(&mut self, mut text: &[u8], escapes_all: bool) {
        let escape = |byte: u8| match byte {
            b'\n' => Some("\\n"),
            b'\r' => Some("\\r"),
            0 => Some("\u{fffd}"),
            b':' if escapes_all => Some("\\c"),
            b'\\' if escapes_all => Some("\\\\"),
            _ => None,
        };
        let buffer = self.out.buf();
        while let Some((at, code)) =
            text.iter().enumerate().find_map(|(at, byte)| Some((at, escape(*byte)?)))
        {
            buffer.put_slice(&text[..at]);
            buffer.put_slice(code.as_bytes());
            text = &text[at + 1..];
        }
        buffer.put_slice(text);
    }
}

pub(crate) fn put_receipt(id: &[u8], version: Version, out: &mut Output) {
    let mut frame = FrameWriter::new("RECEIPT", version, out);
    frame.name("receipt-id").text(id);
    frame.finish();
}

pub(crate) fn put_error(fault: &Fault, version: Version, out: &mut Output) {
    let mut frame = FrameWriter::new("ERROR", version, out);
    frame.name("message").text(&fault.message);
    frame.name("content-type").text("text/plain");
    frame.name("version").text("1.0,1.1,1.2");
    if let Some(receipt) = &fault.receipt {
        frame.name("receipt-id").text(receipt);
    }
    if let Some(subscription) = &fault.subscription {
        frame.name("subscription").text(subscription);
    }
    frame.finish_with(format!("{}\n", fault.detail).as_bytes());
}
