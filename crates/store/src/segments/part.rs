//! Parts of entries. Each part has its own checksum, so it can be read without the rest of its
//! entry.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::{Content, Kind, Segments, Span, layout};
use crate::frame::{PartAddress, SpanAddress};
use crate::{Gcn, RecordPart};

/// The bytes of an entry that [`Span::scan`] holds at a time.
const SCAN_STEP_BYTES: usize = 256 << 10;

/// The parts that [`Span::scan`] has found in an intact entry.
pub(crate) struct ScannedParts {
    /// The entry's group commit.
    pub(crate) gcn: Gcn,
    span: Span,
    /// The checksums, by offset and length.
    checksums: BTreeMap<(u32, u32), u32>,
}

impl ScannedParts {
    /// Returns the part for a range, unless that is out of bounds.
    pub(crate) fn get(&self, range: RecordPart) -> Option<Part> {
        let crc = self.checksums.get(&(range.at, range.len))?;
        Some(self.span.part_with(range.at.into(), range.len as usize, *crc))
    }
}

/// The location of one range of a record, or of two concatenated ranges. It retains the segment.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    span: Span,
    crc: u32,
    second: Option<Box<Self>>,
}

impl Span {
    /// Verifies this entry and computes the checksums of its `ranges`, in constant memory. Returns
    /// them or a description of its corruption.
    ///
    /// # Errors
    /// Disk errors.
    pub(crate) fn scan(&self, ranges: &[RecordPart]) -> io::Result<Result<ScannedParts, String>> {
        let number = self.segment.number;
        let len = self.bytes as usize;
        let mut head = [0; layout::ENTRY_HEADER];
        if let Err(defect) = self.segment.read_into(self.at, &mut head)? {
            return Ok(Err(defect));
        }
        let mut verifier = layout::Verifier::new(number, head);
        let inside = ranges.iter().filter(|range| range.at as usize + range.len as usize <= len);
        let empty = layout::part_checksum(number, []);
        let mut checksums: BTreeMap<_, _> =
            inside.map(|range| ((range.at, range.len), empty)).collect();
        let mut buffer = vec![0; len.min(SCAN_STEP_BYTES)];
        for start in (0..len).step_by(SCAN_STEP_BYTES) {
            let piece = &mut buffer[..(len - start).min(SCAN_STEP_BYTES)];
            let at = self.at + (layout::ENTRY_HEADER + start) as u64;
            if let Err(defect) = self.segment.read_into(at, piece)? {
                return Ok(Err(defect));
            }
            verifier.add(piece);
            let offset = |at: u32| (at as usize).saturating_sub(start).min(piece.len());
            for ((at, len), crc) in &mut checksums {
                *crc = crc32c::crc32c_append(*crc, &piece[offset(*at)..offset(at + len)]);
            }
        }
        let gcn = verifier.finish().ok_or_else(|| "checksum mismatch".to_owned());
        Ok(gcn.map(|gcn| ScannedParts { gcn, span: self.clone(), checksums }))
    }

    /// Returns the part of this entry that starts at content offset `at` and consists of `bytes`.
    #[cfg(test)]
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
        let ranges = || std::iter::once(self).chain(self.second.as_deref());
        let mut bytes = vec![0; ranges().map(|range| range.span.bytes as usize).sum()];
        let mut rest = &mut bytes[..];
        for Self { span, crc, .. } in ranges() {
            let (own, after) = rest.split_at_mut(span.bytes as usize);
            if let Err(defect) = span.segment.read_into(span.at, own)? {
                return Ok(Err(defect));
            }
            if layout::part_checksum(span.segment.number, [&*own]) != *crc {
                return Ok(Err("checksum mismatch".into()));
            }
            rest = after;
        }
        Ok(Ok(bytes.into()))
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
