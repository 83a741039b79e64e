//! Parts of entries. Each part has its own checksum, so it can be read without the rest of its
//! entry.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::{Content, Kind, Segments, Span, layout};
use crate::frame::{PartAddress, SpanAddress};

/// The location of one range of a record, or of two concatenated ranges. It retains the segment.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    span: Span,
    crc: u32,
    second: Option<Box<Self>>,
}

impl Span {
    /// Returns the part of this entry that starts at content offset `at` and consists of `bytes`.
    pub(crate) fn part(&self, at: u32, bytes: &[u8]) -> Part {
        self.part_with(at.into(), bytes.len(), layout::part_checksum(self.segment.number, [bytes]))
    }

    /// Returns a part of this entry, whose whole content is given, or `None` if it is out of range.
    pub(crate) fn part_of(&self, content: Content<'_>, range: Range<usize>) -> Option<Part> {
        (range.start <= range.end && range.end <= self.bytes as usize).then(|| {
            let crc = layout::part_checksum(self.segment.number, content.pieces_of(range.clone()));
            self.part_with(range.start as u64, range.len(), crc)
        })
    }

    fn part_with(&self, at: u64, len: usize, crc: u32) -> Part {
        let at = self.at + layout::ENTRY_HEADER as u64 + at;
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        Part { span: Self { segment: Arc::clone(&self.segment), at, bytes }, crc, second: None }
    }
}

impl Part {
    /// Returns whether this part is exactly the given range of `entry`.
    pub(crate) fn is_at(&self, entry: &Span, at: u32, len: u32) -> bool {
        let begin = entry.at + layout::ENTRY_HEADER as u64 + u64::from(at);
        self.second.is_none() && (self.span.at, self.span.bytes) == (begin, len)
    }
}

impl Segments {
    /// Resolves an address to a part that retains its segment. An invalid address fails on read.
    pub(crate) fn part(&self, address: PartAddress) -> Part {
        Part::of(address, |span| self.span(span))
    }
}

impl Part {
    /// Resolves an address to a part that does not retain its segment.
    pub(crate) fn from_address(directory: &Path, address: PartAddress) -> Self {
        Self::of(address, |span| Span::from_address(directory, Kind::Commits, span))
    }

    fn of(address: PartAddress, find: impl Fn(SpanAddress) -> Span) -> Self {
        let part = |(span, crc)| Self { span: find(span), crc, second: None };
        let second = address.second.map(|second| Box::new(part(second)));
        Self { second, ..part((address.span, address.crc)) }
    }

    /// Concatenates this part with another one of the same record.
    pub(crate) fn then(self, second: Self) -> Self {
        Self { second: Some(Box::new(second)), ..self }
    }

    /// Reads the part. Returns its bytes or a description of its corruption.
    ///
    /// # Errors
    /// Disk errors.
    pub(crate) fn read(&self) -> io::Result<Result<Bytes, String>> {
        let first = self.read_first()?;
        let second = match &self.second {
            Some(second) => second.read_first()?,
            None => Ok(Vec::new()),
        };
        Ok(first.and_then(|mut bytes| {
            bytes.extend_from_slice(&second?);
            Ok(bytes.into())
        }))
    }

    fn read_first(&self) -> io::Result<Result<Vec<u8>, String>> {
        let Span { segment, at, bytes } = &self.span;
        let read = segment.read(*at, *bytes as usize)?;
        Ok(read.and_then(|bytes| {
            let is_right = layout::part_checksum(segment.number, [&bytes[..]]) == self.crc;
            is_right.then_some(bytes).ok_or_else(|| "checksum mismatch".into())
        }))
    }

    pub(crate) fn address(&self) -> PartAddress {
        let second = self.second.as_ref().map(|second| (second.span.address(), second.crc));
        PartAddress { span: self.span.address(), crc: self.crc, second }
    }

    /// Returns the span of the bytes, or of the second and larger range if there are two. The span
    /// is not an entry.
    pub(crate) fn span(&self) -> &Span {
        self.second.as_ref().map_or(&self.span, |second| &second.span)
    }
}
