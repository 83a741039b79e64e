//! Frames, their keys and response codes, and the types of their fields. Hot path.
//!
//! ```text
//! | size of the rest u32 | key u16 | version u16 | content |
//! ```
//!
//! Integers are big-endian. Text has a `u16` length, and binaries and lists a `u32`.

use bytes::{BufMut as _, BytesMut};
use leveret_frontend::Output;

use crate::limits::{LIST_ITEMS_MAX, MAP_ENTRIES_MAX};

/// The size of a frame's first field.
pub(crate) const SIZE_BYTES: usize = 4;

/// The keys of the commands.
#[expect(missing_docs, reason = "the names are those of the protocol")]
pub mod key {
    pub const DECLARE_PUBLISHER: u16 = 1;
    pub const PUBLISH: u16 = 2;
    pub const PUBLISH_CONFIRM: u16 = 3;
    pub const PUBLISH_ERROR: u16 = 4;
    pub const QUERY_SEQUENCE: u16 = 5;
    pub const DELETE_PUBLISHER: u16 = 6;
    pub const SUBSCRIBE: u16 = 7;
    pub const DELIVER: u16 = 8;
    pub const CREDIT: u16 = 9;
    pub const STORE_OFFSET: u16 = 10;
    pub const QUERY_OFFSET: u16 = 11;
    pub const UNSUBSCRIBE: u16 = 12;
    pub const CREATE: u16 = 13;
    pub const DELETE: u16 = 14;
    pub const METADATA: u16 = 15;
    pub const METADATA_UPDATE: u16 = 16;
    pub const PEER_PROPERTIES: u16 = 17;
    pub const SASL_HANDSHAKE: u16 = 18;
    pub const SASL_AUTHENTICATE: u16 = 19;
    pub const TUNE: u16 = 20;
    pub const OPEN: u16 = 21;
    pub const CLOSE: u16 = 22;
    pub const HEARTBEAT: u16 = 23;
    pub const ROUTE: u16 = 24;
    pub const PARTITIONS: u16 = 25;
    pub const CONSUMER_UPDATE: u16 = 26;
    pub const COMMAND_VERSIONS: u16 = 27;
    pub const STREAM_STATS: u16 = 28;
    pub const CREATE_SUPER_STREAM: u16 = 29;
    pub const DELETE_SUPER_STREAM: u16 = 30;
    pub const RESOLVE_OFFSET: u16 = 31;
    /// The bit that makes a request's key that of its response.
    pub const RESPONSE: u16 = 0x8000;
}

/// A response code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Ok = 1,
    NoStream = 2,
    SubscriptionExists = 3,
    NoSubscription = 4,
    StreamExists = 5,
    StreamUnavailable = 6,
    UnknownMechanism = 7,
    LoginFailed = 8,
    SaslError = 9,
    VhostRefused = 12,
    UnknownFrame = 13,
    FrameTooLarge = 14,
    InternalError = 15,
    AccessRefused = 16,
    PreconditionFailed = 17,
    NoPublisher = 18,
    NoOffset = 19,
    MechanismChanged = 20,
    UserChanged = 21,
}

/// The identity of a request, which its response repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId {
    pub(crate) key: u16,
    pub(crate) correlation: u32,
}

/// Returns the size of the frame that starts `input`, with its size field, once that has arrived.
#[inline]
pub(crate) fn announced_len(input: &[u8]) -> Option<usize> {
    Some(SIZE_BYTES + u32::from_be_bytes(*input.first_chunk()?) as usize)
}

/// Returns the key of the frame that starts `input`, once it has arrived.
#[inline]
pub(crate) fn announced_key(input: &[u8]) -> Option<u16> {
    Reader(input.get(SIZE_BYTES..)?).u16()
}

/// The entries of a map, in the order of the frame.
pub(crate) type Pairs<'a> = Vec<(&'a str, &'a str)>;

/// The unread part of a frame. Each method takes one field, or returns `None` if it is malformed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    /// Takes a binary. Null counts as empty.
    #[inline]
    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        match self.u32()? {
            u32::MAX => Some(&[]),
            len => self.take(len as usize),
        }
    }

    /// Takes text without validating it. Null counts as empty.
    #[inline]
    pub(crate) fn raw_text(&mut self) -> Option<&'a [u8]> {
        match self.u16()? {
            u16::MAX => Some(&[]),
            len => self.take(len.into()),
        }
    }

    pub(crate) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.raw_text()?).ok()
    }

    pub(crate) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let n_items = self.u32().filter(|n| *n as usize <= LIST_ITEMS_MAX)?;
        (0..n_items).map(|_| item(self)).collect()
    }

    /// Takes a map. One that ends its frame may be missing.
    pub(crate) fn map(&mut self) -> Option<Pairs<'a>> {
        if self.0.is_empty() {
            return Some(Pairs::new());
        }
        let pairs = self.list(|fields| Some((fields.text()?, fields.text()?)))?;
        (pairs.len() <= MAP_ENTRIES_MAX).then_some(pairs)
    }
}

/// Appends one frame to the output, and sets its size when it is dropped.
pub(crate) struct FrameWriter<'a> {
    buffer: &'a mut BytesMut,
    start: usize,
}

impl<'a> FrameWriter<'a> {
    /// Starts a frame of version 1.
    #[inline]
    pub(crate) fn new(key: u16, out: &'a mut Output) -> Self {
        let buffer = out.buf();
        let start = buffer.len();
        let mut frame = Self { buffer, start };
        frame.u32(0).u16(key).u16(1);
        frame
    }

    /// Starts the response to a request.
    pub(crate) fn response(id: RequestId, code: Code, out: &'a mut Output) -> Self {
        let mut frame = Self::new(id.key | key::RESPONSE, out);
        frame.u32(id.correlation).code(code);
        frame
    }

    #[inline]
    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.buffer.put_u8(value);
        self
    }

    #[inline]
    pub(crate) fn u16(&mut self, value: u16) -> &mut Self {
        self.buffer.put_u16(value);
        self
    }

    #[inline]
    pub(crate) fn u32(&mut self, value: u32) -> &mut Self {
        self.buffer.put_u32(value);
        self
    }

    #[inline]
    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.buffer.extend_from_slice(&value.to_be_bytes());
        self
    }

    #[inline]
    pub(crate) fn code(&mut self, code: Code) -> &mut Self {
        self.u16(code as u16)
    }

    /// Appends text, cut to the longest that is not null.
    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        let text = &text[..text.floor_char_boundary(usize::from(u16::MAX - 1))];
        self.u16(text.len() as u16);
        self.buffer.extend_from_slice(text.as_bytes());
        self
    }

    /// Appends a list, each of whose items `put` writes.
    #[inline]
    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut put: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let at = self.buffer.len();
        let mut n_items = 0_u32;
        self.u32(0);
        for item in items {
            put(self, item);
            n_items += 1;
        }
        self.buffer[at..at + 4].copy_from_slice(&n_items.to_be_bytes());
        self
    }

    pub(crate) fn map<'t>(
        &mut self,
        pairs: impl IntoIterator<Item = (&'t str, &'t str)>,
    ) -> &mut Self {
        self.list(pairs, |frame, (key, value)| frame.text(key).text(value))
    }
}

impl Drop for FrameWriter<'_> {
    #[inline]
    fn drop(&mut self) {
        let size = (self.buffer.len() - self.start - SIZE_BYTES) as u32;
        self.buffer[self.start..self.start + SIZE_BYTES].copy_from_slice(&size.to_be_bytes());
    }
}

/// The type of a start that is an offset.
pub(crate) const START_AT_OFFSET: u16 = 4;

/// Appends a response whose fields, if it has any, are zero or empty. Some clients read them
/// whatever the code.
pub(crate) fn put_empty_response(id: RequestId, code: Code, out: &mut Output) {
    let mut frame = FrameWriter::response(id, code, out);
    match id.key {
        key::QUERY_SEQUENCE | key::QUERY_OFFSET => frame.u64(0),
        key::ROUTE | key::PARTITIONS | key::STREAM_STATS => frame.u32(0),
        key::RESOLVE_OFFSET => frame.u16(START_AT_OFFSET).u64(0),
        _ => &mut frame,
    };
}
