//! The storage format for a run of a block's records. Records are copied verbatim and in bulk;
//! omitted positions are stored only as gap lengths.
//!
//! ```text
//! positions | parts | (gap, records) of each part | bytes of all records
//!   | the records | the shared bodies
//! ```
//!
//! Every field except the records and bodies is a varint.

use super::{Block, IndexEntry};
use crate::record::{Body, HEAD, Record};
use crate::wire::{Corrupt, Reader, put_varint};
use std::ops::Range;

/// The maximum number of holes in a stored run. It bounds the memory needed to decode one.
const HOLES_MAX: u64 = 1 << 20;

impl Block {
    /// Encodes these records for transfer to another node.
    #[must_use]
    pub fn pack(&self, records: Range<u32>) -> Vec<u8> {
        let mut out = Vec::new();
        self.write_run(records.clone(), &[records], &mut out);
        out
    }

    /// Decodes the output of [`Self::pack`].
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the bytes are not exactly one non-empty block without holes.
    pub fn unpack(bytes: &[u8]) -> Result<Self, Corrupt> {
        Self::unpack_from(Reader::new(bytes))
    }

    /// Like [`Self::unpack`], but large bodies are slices of `bytes` instead of copies.
    #[doc(hidden)]
    pub fn unpack_sharing(bytes: &bytes::Bytes) -> Result<Self, Corrupt> {
        Self::unpack_from(Reader::sharing(bytes))
    }

    fn unpack_from(mut reader: Reader<'_>) -> Result<Self, Corrupt> {
        let block = Self::read_run(&mut reader)?;
        if block.is_empty() || block.holes() > 0 {
            return Err(reader.corrupt("block is empty or has holes"));
        }
        if reader.is_at_end() {
            return Ok(block);
        }
        Err(reader.corrupt("trailing bytes after block"))
    }

    /// Replaces each shared body by the result of `wrap`, which must have the same contents.
    #[doc(hidden)]
    pub fn wrap_bodies(&mut self, mut wrap: impl FnMut(bytes::Bytes) -> bytes::Bytes) {
        for body in &mut self.bodies {
            *body = wrap(std::mem::take(body));
        }
    }

    /// Encodes the `kept` records of `span`. The ranges must be ascending and must not touch.
    #[doc(hidden)]
    pub fn write_run(&self, span: Range<u32>, kept: &[Range<u32>], out: &mut Vec<u8>) {
        self.write_records(span, kept, out);
        for body in self.kept_bodies(kept) {
            out.extend_from_slice(body);
        }
    }

    /// Returns the shared bodies of the `kept` records, in their order.
    #[doc(hidden)]
    pub fn kept_bodies(&self, kept: &[Range<u32>]) -> impl Iterator<Item = &bytes::Bytes> {
        let searched: &[Range<u32>] = if self.bodies.is_empty() { &[] } else { kept };
        searched.iter().cloned().flatten().filter_map(move |at| match self.record(at).body() {
            Body::Shared(body) => Some(body),
            Body::Inline(_) => None,
        })
    }

    /// Like [`Self::write_run`], but without the trailing shared bodies.
    #[doc(hidden)]
    pub fn write_records(&self, span: Range<u32>, kept: &[Range<u32>], out: &mut Vec<u8>) {
        put_varint(out, u64::from(span.end - span.start));
        put_varint(out, kept.len() as u64);
        let mut at = span.start;
        let mut bytes = 0;
        for part in kept {
            put_varint(out, u64::from(part.start - at));
            put_varint(out, u64::from(part.end - part.start));
            at = part.end;
            bytes += self.start_of(part.end) - self.start_of(part.start);
        }
        put_varint(out, bytes as u64);
        out.reserve(bytes);
        for part in kept {
            out.extend_from_slice(&self.bytes[self.start_of(part.start)..self.start_of(part.end)]);
        }
    }

    /// Decodes the output of [`Self::write_run`]. Omitted positions become holes.
    #[doc(hidden)]
    pub fn read_run(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        Self::read_records(reader, None)
    }

    /// Decodes a run whose shared bodies are read from `bodies`, or else follow the records.
    #[doc(hidden)]
    pub fn read_records(
        reader: &mut Reader<'_>,
        mut bodies: Option<&mut Reader<'_>>,
    ) -> Result<Self, Corrupt> {
        let n = reader.varint()?;
        let n_parts = reader.count(2)?;
        let mut parts = Vec::with_capacity(n_parts);
        let mut end = 0u64;
        let mut kept = 0u64;
        for at in 0..n_parts {
            let gap = reader.varint()?;
            let len = reader.varint()?;
            if len == 0 || (gap == 0 && at > 0) {
                return Err(reader.corrupt("empty or adjacent part"));
            }
            end = end.saturating_add(gap).saturating_add(len);
            kept = kept.saturating_add(len);
            parts.push((gap, len));
        }
        let bytes = reader.count(1)?;
        let room = (bytes / HEAD) as u64;
        let Some(holes) = n.checked_sub(kept).filter(|holes| {
            end <= n && *holes <= HOLES_MAX && kept <= room && n <= u64::from(u32::MAX)
        }) else {
            return Err(reader.corrupt("parts do not fit the run"));
        };
        let total = bytes as u64 + holes * HEAD as u64;
        if total > u64::from(u32::MAX) {
            return Err(reader.corrupt("run too long"));
        }
        let mut block = Self::with_capacity(total as usize, n as usize);
        let mut records = reader.take(bytes)?;
        for (gap, len) in parts {
            block.push_holes(gap);
            records = match &mut bodies {
                Some(bodies) => block.read_part(records, len, bodies)?,
                None => block.read_part(records, len, reader)?,
            };
        }
        if !records.is_empty() {
            return Err(reader.corrupt("more records than declared"));
        }
        block.push_holes(n - end);
        Ok(block)
    }

    fn push_holes(&mut self, n: u64) {
        (0..n).for_each(|_| self.push_hole());
    }

    /// Appends `n` stored records, reading their shared bodies from `bodies`. Returns the rest of
    /// `records`.
    fn read_part<'a>(
        &mut self,
        records: &'a [u8],
        n: u64,
        bodies: &mut Reader<'_>,
    ) -> Result<&'a [u8], Corrupt> {
        let base = self.bytes.len();
        let mut at = 0;
        let mut shared = Vec::new();
        for _ in 0..n {
            let (record, len) = Record::stored(records.get(at..).unwrap_or_default())
                .ok_or_else(|| bodies.corrupt("truncated record"))?;
            at += len;
            self.note_priority(record.priority());
            self.expiring += u32::from(record.expires_at().is_some());
            self.persistent += u32::from(record.persistent());
            self.may_have_send_ids |= record.has_send_id();
            if record.is_shared() {
                // Bodies are numbered in the order of their records.
                shared.push((base + at - 4, self.bodies.len() as u32));
                self.bodies.push(bodies.take_bytes(record.body_len())?);
            }
            let before = self.index.last().map_or(0, |last| last.bodies);
            let sum =
                u32::try_from(record.counted_len()).ok().and_then(|len| before.checked_add(len));
            let sum = sum.ok_or_else(|| bodies.corrupt("bodies too long"))?;
            self.index.push(IndexEntry { end: (base + at) as u32, bodies: sum });
        }
        self.bytes.extend_from_slice(&records[..at]);
        for (place, number) in shared {
            self.bytes[place..place + 4].copy_from_slice(&number.to_le_bytes());
        }
        Ok(&records[at..])
    }
}
