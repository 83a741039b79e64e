//! Splits the input into frames, which borrow from it. Only a header with an escape is copied.

use std::borrow::Cow;
use std::str::FromStr;

use bytes::Bytes;
use leveret_frontend::assembly;
use memchr::{memchr, memchr2};

use crate::fault::{Fault, Outcome};
use crate::limits::{HEAD_BYTES_MAX, HEADERS_MAX};

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    V1_0,
    V1_1,
    V1_2,
}

impl Version {
    pub(crate) const ALL: [Self; 3] = [Self::V1_0, Self::V1_1, Self::V1_2];

    /// Returns the name over WebSocket. The other forms are its suffixes.
    pub(crate) fn web_name(self) -> &'static str {
        match self {
            Self::V1_0 => "Web STOMP 1.0",
            Self::V1_1 => "Web STOMP 1.1",
            Self::V1_2 => "Web STOMP 1.2",
        }
    }

    pub(crate) fn name(self) -> &'static str {
        &self.web_name()["Web ".len()..]
    }

    pub(crate) fn number(self) -> &'static str {
        &self.name()["STOMP ".len()..]
    }
}

/// A complete frame whose header lines are well-formed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) command: &'a [u8],
    lines: &'a [u8],
    pub(crate) body: &'a [u8],
    /// `None` before the version is negotiated.
    version: Option<Version>,
    /// The buffer that has the body, if a message may keep that instead of a copy.
    buffer: Option<&'a Bytes>,
}

impl<'a> Frame<'a> {
    /// Names the buffer in which the frame was collected.
    pub(crate) fn within(self, buffer: Option<&'a Bytes>) -> Self {
        Self { buffer, ..self }
    }

    /// Returns the body for a queue or a transaction to keep.
    pub(crate) fn share_body(self) -> Bytes {
        assembly::share(self.body, self.buffer)
    }

    /// Returns the names and values of all headers, without their escapes.
    pub(crate) fn headers(self) -> impl Iterator<Item = (Cow<'a, [u8]>, Cow<'a, [u8]>)> {
        raw_headers(self.lines).map(move |(name, value)| (self.decode(name), self.value(value)))
    }

    /// Returns the value of the first header with this name, which needs no escape.
    pub(crate) fn get(self, name: &str) -> Option<Cow<'a, [u8]>> {
        let found = raw_headers(self.lines).find(|(other, _)| *other == name.as_bytes());
        found.map(|(_, value)| self.value(value))
    }

    pub(crate) fn text(self, name: &str) -> Outcome<Option<Cow<'a, str>>> {
        let decode = |value| match value {
            Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
        };
        let text = |value| decode(value).ok_or_else(|| Fault::invalid_header(name, "UTF-8"));
        self.get(name).map(text).transpose()
    }

    pub(crate) fn number<T: FromStr>(self, name: &str) -> Outcome<Option<T>> {
        let invalid = || Fault::invalid_header(name, "a whole number in its range");
        self.get(name).map(|value| parse_number(&value).ok_or_else(invalid)).transpose()
    }

    /// Returns a header that is `true` or `false`. Any other value counts as absent.
    pub(crate) fn flag(self, name: &str) -> Option<bool> {
        let value = self.get(name)?;
        let is = |word: &[u8]| value.trim_ascii().eq_ignore_ascii_case(word);
        (is(b"true") || is(b"false")).then(|| is(b"true"))
    }

    pub(crate) fn to_stored(self) -> StoredFrame {
        StoredFrame { lines: self.lines.into(), body: self.share_body(), version: self.version }
    }

    // rabbitmq: the examples of STOMP 1.0 have a space after the colon
    fn value(self, raw: &'a [u8]) -> Cow<'a, [u8]> {
        self.decode(if self.version == Some(Version::V1_0) { raw.trim_ascii_start() } else { raw })
    }

    /// Removes escapes, which STOMP 1.0 does not have. Clients differ on whether CONNECT has them,
    /// so an invalid one stays there; in other frames the splitter has refused it.
    fn decode(self, raw: &'a [u8]) -> Cow<'a, [u8]> {
        if self.version == Some(Version::V1_0) {
            raw.into()
        } else {
            unescape(raw).unwrap_or_else(|| raw.into())
        }
    }

    /// Reads the frame as one of this version.
    pub(crate) fn in_version(self, version: Version) -> Self {
        Self { version: Some(version), ..self }
    }
}

/// A copy of a SEND frame.
#[derive(Debug)]
pub(crate) struct StoredFrame {
    lines: Box<[u8]>,
    body: Bytes,
    version: Option<Version>,
}

impl StoredFrame {
    pub(crate) fn view(&self) -> Frame<'_> {
        let Self { lines, body, version } = self;
        Frame { command: b"SEND", lines, body, version: *version, buffer: Some(body) }
    }

    pub(crate) fn n_bytes(&self) -> usize {
        self.lines.len() + self.body.len()
    }

    pub(crate) fn header_bytes(&self) -> usize {
        self.lines.len()
    }
}

pub(crate) fn parse_number<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.trim().parse().ok()
}

/// Returns the length of the heart-beats and other padding that precede a frame.
pub(crate) fn padding_len(input: &[u8]) -> usize {
    input.iter().take_while(|byte| matches!(byte, b'\n' | b'\r' | 0)).count()
}

/// Finds the end of a frame. It keeps its progress, so that no byte is examined once per read.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    n_scanned: usize,
    head: Option<Head>,
}

/// The offsets within a frame whose headers are complete.
#[derive(Clone, Copy, Debug)]
struct Head {
    lines_start: usize,
    lines_end: usize,
    body_start: usize,
    content_length: Option<usize>,
}

impl Splitter {
    /// Returns the frame that starts `input` and its length, or `None` if it is incomplete. The
    /// next call must then pass the same bytes, with more appended.
    pub(crate) fn split<'a>(
        &mut self,
        input: &'a [u8],
        version: Option<Version>,
        bytes_max: usize,
    ) -> Outcome<Option<(Frame<'a>, usize)>> {
        let too_large = |what: &str, max: usize| {
            Fault::fatal("Frame too large", format!("The maximum size of {what} is {max} bytes"))
        };
        if self.head.is_none() {
            let max = HEAD_BYTES_MAX.min(bytes_max);
            self.head = self.find_head(&input[..input.len().min(max)], version)?;
            if self.head.is_none() && input.len() >= max {
                return Err(too_large("a frame's headers", max));
            }
        }
        let Some(head) = self.head else { return Ok(None) };
        let end = match head.content_length {
            Some(len) => head.body_start.saturating_add(len),
            None => {
                let from = self.n_scanned.max(head.body_start);
                self.n_scanned = memchr(0, &input[from..]).map_or(input.len(), |at| from + at);
                self.n_scanned
            }
        };
        match input.get(end) {
            _ if end >= bytes_max => return Err(too_large("a frame", bytes_max)),
            None => return Ok(None),
            Some(0) => *self = Self::default(),
            Some(_) => return Err(malformed("The body is longer than its content-length")),
        }
        let command = input[..head.lines_start].trim_ascii_end();
        let lines = &input[head.lines_start..head.lines_end];
        let body = &input[head.body_start..end];
        Ok(Some((Frame { command, lines, body, version, buffer: None }, end + 1)))
    }

    /// Returns the size that the incomplete frame has announced, or 0.
    pub(crate) fn announced_len(&self) -> usize {
        let len = self.head.and_then(|head| head.content_length?.checked_add(head.body_start + 1));
        len.unwrap_or(0)
    }

    /// Returns the size that the incomplete frame is known to have at least.
    pub(crate) fn known_len(&self) -> usize {
        self.announced_len().max(self.n_scanned)
    }

    /// Returns whether the incomplete frame has its headers, and is not known to exceed `bytes`.
    pub(crate) fn is_in_body_within(&self, bytes: usize) -> bool {
        self.head.is_some() && self.known_len() <= bytes
    }

    fn find_head(&mut self, input: &[u8], version: Option<Version>) -> Outcome<Option<Head>> {
        if input.first().is_some_and(|first| !first.is_ascii_alphabetic()) {
            return Err(malformed("A frame must start with a command"));
        }
        while let Some(at) = memchr2(b'\n', 0, &input[self.n_scanned..]) {
            self.n_scanned += at;
            let blank_len = match input[self.n_scanned..] {
                [0, ..] => return Err(malformed("The frame ends within its headers")),
                [_] | [_, b'\r'] => return Ok(None),
                [_, b'\n', ..] => 1,
                [_, b'\r', b'\n', ..] => 2,
                _ => {
                    self.n_scanned += 1;
                    continue;
                }
            };
            let lines_end = self.n_scanned + 1;
            let lines_start = memchr(b'\n', input).map_or(lines_end, |at| at + 1);
            let content_length = check_lines(&input[lines_start..lines_end], version)?;
            let body_start = lines_end + blank_len;
            return Ok(Some(Head { lines_start, lines_end, body_start, content_length }));
        }
        self.n_scanned = input.len();
        Ok(None)
    }
}

/// Validates the header lines, and returns the `content-length`.
fn check_lines(lines: &[u8], version: Option<Version>) -> Outcome<Option<usize>> {
    for (at, line) in each_line(lines).enumerate() {
        if at == HEADERS_MAX {
            let detail = format!("A frame may have at most {HEADERS_MAX} headers");
            return Err(Fault::fatal("Frame too large", detail));
        }
        if memchr(b':', line).is_none() {
            return Err(malformed("A header has no colon"));
        }
        if version >= Some(Version::V1_1) && unescape(line).is_none() {
            return Err(malformed("A header has an undefined escape sequence"));
        }
    }
    let length = raw_headers(lines).find(|(name, _)| *name == b"content-length");
    let invalid = || malformed("'content-length' must be a number of bytes");
    length.map(|(_, value)| parse_number(value).ok_or_else(invalid)).transpose()
}

fn malformed(detail: &str) -> Box<Fault> {
    Fault::fatal("Malformed frame", detail)
}

fn each_line(mut lines: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let line = &lines[..memchr(b'\n', lines)?];
        lines = &lines[line.len() + 1..];
        Some(line.strip_suffix(b"\r").unwrap_or(line))
    })
}

fn raw_headers(lines: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    each_line(lines).filter_map(|line| memchr(b':', line).map(|at| (&line[..at], &line[at + 1..])))
}

/// Returns `None` for an undefined escape sequence.
fn unescape(raw: &[u8]) -> Option<Cow<'_, [u8]>> {
    if memchr(b'\\', raw).is_none() {
        return Some(raw.into());
    }
    let mut plain = Vec::with_capacity(raw.len());
    let mut bytes = raw.iter();
    while let Some(byte) = bytes.next() {
        plain.push(match byte {
            b'\\' => match bytes.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b'c' => b':',
                b'\\' => b'\\',
                _ => return None,
            },
            byte => *byte,
        });
    }
    Some(plain.into())
}
