//! The stored offsets and publisher sequences of a stream. They take no offset, outlive retention,
//! and are forgotten only on request.
//!
//! A sequence advances with the op that publishes its records, so no replica and no recovery can
//! disagree with the log.
//!
//! ```text
//! a change: kind u8 | length and text of the reference | offset: optional; publisher: number;
//!   fence: time
//! all: number of offsets, each: reference, optional offset | the next publisher number
//!   | number of publishers, each: reference, number, optional id, messages of the unfinished
//!     entry, its id
//! fences: their number, each: publisher, time
//! optional: 0 for none, or 1 and a varint
//! ```

use crate::block::Block;
use crate::limits::{STREAM_OFFSETS_MAX, STREAM_PUBLISHERS_MAX};
use crate::queue::features::repeats::Screening;
use crate::queue::tracking::{PublisherSequence, Reference, StreamError};
use crate::record::sequence::{PublisherNumber, Sequence};
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};
use std::collections::BTreeMap;
use std::ops::Range;

/// The memory of a reference besides its text.
const ENTRY_BYTES: usize = 96;

const STORE_OFFSET: u8 = 1;
const DELETE_OFFSET: u8 = 2;
const ADD_PUBLISHER: u8 = 3;
const DELETE_PUBLISHER: u8 = 4;
/// From feature level 4 on.
const FENCE_PUBLISHER: u8 = 5;

/// A change to one reference of a stream.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrackingChange {
    pub(crate) reference: Reference,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    StoreOffset(StoredOffset),
    DeleteOffset,
    AddPublisher(PublisherNumber),
    DeletePublisher,
    /// The reference was declared again at this time.
    FencePublisher(Timestamp),
}

/// The offset of the last processed message; `None` if the next one has offset 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredOffset(pub(crate) Option<u64>);

impl StoredOffset {
    pub(in crate::queue) fn before(next: u64) -> Self {
        Self(next.checked_sub(1))
    }

    /// Returns the offset at which a reader resumes.
    pub(in crate::queue) fn next(self) -> u64 {
        self.0.map_or(0, |last| last.saturating_add(1))
    }
}

/// The references of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct References {
    offsets: BTreeMap<Reference, StoredOffset>,
    numbers: BTreeMap<Reference, PublisherNumber>,
    progress: BTreeMap<PublisherNumber, Progress>,
    /// The number for the next new publisher.
    next_number: u64,
    /// The length of all references.
    text_bytes: usize,
}

/// How much of a publisher's messages the stream has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    /// The id of the last complete entry.
    sequence: Option<u64>,
    /// The id of a batch of which only the first `n_partial` messages are stored.
    partial_id: u64,
    n_partial: u32,
    /// When the reference was last declared again. The new publisher continues from the sequence of
    /// that time, so an entry from before could take one of its ids.
    fenced_at: Option<Timestamp>,
}

impl Progress {
    /// Returns the objection to a message, or `None` if it is the next one.
    fn objection_to(&self, message: Sequence, now: Timestamp) -> Option<Screening> {
        let n_stored = if message.id == self.partial_id { self.n_partial } else { 0 };
        if Some(message.id) <= self.sequence || message.index < n_stored && !message.is_last {
            Some(Screening::Duplicate)
        } else if message.previous > self.sequence
            || message.index > n_stored
            || self.fenced_at.is_some_and(|at| message.is_late_for(at, now))
        {
            Some(Screening::Refuse(1))
        } else {
            None
        }
    }

    fn advance(&mut self, message: Sequence) {
        if message.is_last {
            *self =
                Self { sequence: Some(message.id), fenced_at: self.fenced_at, ..Self::default() };
        } else {
            self.partial_id = message.id;
            self.n_partial = message.index.saturating_add(1);
        }
    }
}

/// Offsets.
impl References {
    pub(in crate::queue) fn offset(&self, reference: &str) -> Option<StoredOffset> {
        self.offsets.get(reference).copied()
    }

    /// Returns the stored offsets, sorted by reference.
    pub(in crate::queue) fn offsets(&self) -> impl Iterator<Item = (&Reference, StoredOffset)> {
        self.offsets.iter().map(|(reference, offset)| (reference, *offset))
    }

    /// Checks that there is room for an offset.
    pub(in crate::queue) fn admit_offset(&self, reference: &str) -> Result<(), StreamError> {
        let fits = self.offsets.len() < STREAM_OFFSETS_MAX || self.offsets.contains_key(reference);
        if fits { Ok(()) } else { Err(StreamError::TooManyOffsets) }
    }
}

/// Sequences.
impl References {
    /// Whether a publisher was ever declared, so that records may have a sequence.
    #[inline]
    pub(in crate::queue) fn has_had_publishers(&self) -> bool {
        self.next_number > 0
    }

    pub(in crate::queue) fn number(&self, reference: &str) -> Option<PublisherNumber> {
        self.numbers.get(reference).copied()
    }

    /// Returns whether a declare at the time `at` follows another one of its reference. A fence in
    /// the future comes from a clock that was set back, and is replaced too.
    pub(in crate::queue) fn is_later_declare(
        &self,
        reference: &str,
        at: Timestamp,
        now: Timestamp,
    ) -> bool {
        let Some(number) = self.number(reference) else { return false };
        self.progress[&number].fenced_at.is_none_or(|last| last < at || last > now.max(at))
    }

    /// Returns the number for a new publisher.
    pub(in crate::queue) fn admit_publisher(&self) -> Result<PublisherNumber, StreamError> {
        let fits = self.numbers.len() < STREAM_PUBLISHERS_MAX;
        if fits {
            Ok(PublisherNumber(self.next_number))
        } else {
            Err(StreamError::TooManyPublishers)
        }
    }

    /// Returns the id of a publisher's last complete entry.
    pub(in crate::queue) fn sequence(&self, reference: &str) -> Option<u64> {
        self.progress.get(&self.number(reference)?)?.sequence
    }

    /// Returns the sequences, sorted by reference.
    pub(in crate::queue) fn sequences(&self) -> impl Iterator<Item = PublisherSequence> {
        self.numbers.keys().map(|reference| PublisherSequence {
            reference: reference.clone(),
            sequence: self.sequence(reference),
        })
    }

    /// Decides about the leading `records`. A record is refused if one before it
    /// is missing, or if its publisher is deleted or has a successor that it comes too late for.
    pub(in crate::queue) fn judge(
        &self,
        block: &Block,
        records: Range<u32>,
        now: Timestamp,
    ) -> Screening {
        let Range { start: from, end } = records;
        let mut in_run = BTreeMap::new();
        for at in from..end {
            let Some(message) = Sequence::of(block.record(at).sections()) else { continue };
            let stored = || self.progress.get(&message.publisher).copied();
            let objection = match in_run.entry(message.publisher).or_insert_with(stored) {
                None => Some(Screening::Refuse(1)),
                Some(progress) => {
                    let objection = progress.objection_to(message, now);
                    progress.advance(message);
                    objection
                }
            };
            if let Some(objection) = objection {
                return if at == from { objection } else { Screening::Admit(at - from) };
            }
        }
        Screening::Admit(end - from)
    }

    /// Applies the op that has published `block`.
    #[inline]
    pub(in crate::queue) fn note_published(&mut self, block: &Block) {
        if self.progress.is_empty() {
            return;
        }
        for message in (0..block.len()).filter_map(|at| Sequence::of(block.record(at).sections())) {
            // A replica that was promoted without its history may not know the publisher.
            if let Some(progress) = self.progress.get_mut(&message.publisher) {
                progress.advance(message);
            }
        }
    }
}

/// Changes and the stored form.
impl References {
    /// Whether a checkpoint needs no part for them.
    pub(crate) fn is_empty(&self) -> bool {
        self.offsets.is_empty() && !self.has_had_publishers()
    }

    /// Returns the approximate memory use in bytes, which is also their cost in a checkpoint.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.text_bytes + (self.offsets.len() + self.numbers.len()) * ENTRY_BYTES
    }

    pub(in crate::queue) fn apply(&mut self, TrackingChange { reference, action }: TrackingChange) {
        let len = reference.len();
        match action {
            Action::StoreOffset(offset) => {
                if self.offsets.insert(reference, offset).is_none() {
                    self.text_bytes += len;
                }
            }
            Action::DeleteOffset => {
                if self.offsets.remove(&reference).is_some() {
                    self.text_bytes -= len;
                }
            }
            Action::AddPublisher(number) => {
                self.next_number = self.next_number.max(number.0.saturating_add(1));
                self.add_publisher(reference, number, Progress::default());
            }
            Action::FencePublisher(at) => {
                // A replica that was promoted without its history may not know the publisher.
                if let Some(number) = self.number(&reference) {
                    self.progress.entry(number).or_default().fenced_at = Some(at);
                }
            }
            Action::DeletePublisher => {
                if let Some(number) = self.numbers.remove(&reference) {
                    self.progress.remove(&number);
                    self.text_bytes -= len;
                }
            }
        }
    }

    fn add_publisher(&mut self, reference: Reference, number: PublisherNumber, stored: Progress) {
        self.text_bytes += reference.len();
        self.numbers.insert(reference, number);
        self.progress.insert(number, stored);
    }

    pub(in crate::queue) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.offsets.len() as u64);
        for (reference, offset) in &self.offsets {
            write_reference(reference, out);
            write_optional(offset.0, out);
        }
        put_varint(out, self.next_number);
        put_varint(out, self.numbers.len() as u64);
        for (reference, number) in &self.numbers {
            let progress = self.progress.get(number).copied().unwrap_or_default();
            write_reference(reference, out);
            put_varint(out, number.0);
            write_optional(progress.sequence, out);
            put_varint(out, progress.n_partial.into());
            put_varint(out, progress.partial_id);
        }
    }

    pub(in crate::queue) fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let mut all = Self::default();
        for _ in 0..reader.count(2)? {
            let reference = read_reference(reader)?;
            let action = Action::StoreOffset(StoredOffset(read_optional(reader)?));
            all.apply(TrackingChange { reference, action });
        }
        all.next_number = reader.varint()?;
        for _ in 0..reader.count(5)? {
            let reference = read_reference(reader)?;
            let number = PublisherNumber(reader.varint()?);
            let progress = Progress {
                sequence: read_optional(reader)?,
                n_partial: reader.varint_u32()?,
                partial_id: reader.varint()?,
                fenced_at: None,
            };
            all.add_publisher(reference, number, progress);
        }
        Ok(all)
    }

    pub(in crate::queue) fn fences(&self) -> impl Iterator<Item = (PublisherNumber, Timestamp)> {
        self.progress.iter().filter_map(|(number, it)| Some((*number, it.fenced_at?)))
    }

    pub(in crate::queue) fn write_fences(&self, out: &mut Vec<u8>) {
        put_varint(out, self.fences().count() as u64);
        for (number, at) in self.fences() {
            put_varint(out, number.0);
            put_varint(out, at.0);
        }
    }

    pub(in crate::queue) fn read_fences(&mut self, reader: &mut Reader<'_>) -> Result<(), Corrupt> {
        for _ in 0..reader.count(2)? {
            let Some(progress) = self.progress.get_mut(&PublisherNumber(reader.varint()?)) else {
                return Err(reader.corrupt("fence of an unknown publisher"));
            };
            progress.fenced_at = Some(Timestamp(reader.varint()?));
        }
        Ok(())
    }
}

impl TrackingChange {
    /// Returns the size of the reference in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.reference.len()
    }

    pub(in crate::queue) fn write(&self, out: &mut Vec<u8>) {
        out.push(match self.action {
            Action::StoreOffset(_) => STORE_OFFSET,
            Action::DeleteOffset => DELETE_OFFSET,
            Action::AddPublisher(_) => ADD_PUBLISHER,
            Action::DeletePublisher => DELETE_PUBLISHER,
            Action::FencePublisher(_) => FENCE_PUBLISHER,
        });
        write_reference(&self.reference, out);
        match self.action {
            Action::StoreOffset(offset) => write_optional(offset.0, out),
            Action::AddPublisher(number) => put_varint(out, number.0),
            Action::FencePublisher(at) => put_varint(out, at.0),
            Action::DeleteOffset | Action::DeletePublisher => {}
        }
    }

    pub(in crate::queue) fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let kind = reader.byte()?;
        let reference = read_reference(reader)?;
        let action = match kind {
            STORE_OFFSET => Action::StoreOffset(StoredOffset(read_optional(reader)?)),
            DELETE_OFFSET => Action::DeleteOffset,
            ADD_PUBLISHER => Action::AddPublisher(PublisherNumber(reader.varint()?)),
            DELETE_PUBLISHER => Action::DeletePublisher,
            FENCE_PUBLISHER => Action::FencePublisher(Timestamp(reader.varint()?)),
            _ => return Err(reader.corrupt("unknown kind of tracking change")),
        };
        Ok(Self { reference, action })
    }
}

fn write_reference(reference: &str, out: &mut Vec<u8>) {
    put_varint(out, reference.len() as u64);
    out.extend_from_slice(reference.as_bytes());
}

fn read_reference(reader: &mut Reader<'_>) -> Result<Reference, Corrupt> {
    let len = reader.count(1)?;
    let text = std::str::from_utf8(reader.take(len)?);
    Ok(text.map_err(|_| reader.corrupt("reference is not UTF-8"))?.into())
}

fn write_optional(number: Option<u64>, out: &mut Vec<u8>) {
    out.push(number.is_some().into());
    if let Some(number) = number {
        put_varint(out, number);
    }
}

fn read_optional(reader: &mut Reader<'_>) -> Result<Option<u64>, Corrupt> {
    match reader.byte()? {
        0 => Ok(None),
        1 => reader.varint().map(Some),
        _ => Err(reader.corrupt("invalid mark of an optional number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_and_their_result_round_trip_and_a_truncated_encoding_is_corrupt() {
        let (mut all, mut ops) = (References::default(), Vec::new());
        for (reference, action) in [
            ("a", Action::StoreOffset(StoredOffset(Some(300)))),
            ("b", Action::StoreOffset(StoredOffset(None))),
            ("c", Action::DeleteOffset),
            ("p", Action::AddPublisher(PublisherNumber(0))),
            ("q", Action::AddPublisher(PublisherNumber(1))),
            ("q", Action::DeletePublisher),
        ] {
            let change = TrackingChange { reference: reference.into(), action };
            let start = ops.len();
            change.write(&mut ops);
            assert_eq!(TrackingChange::read(&mut Reader::new(&ops[start..])).unwrap(), change);
            all.apply(change);
        }
        assert_eq!(
            ops,
            b"\x01\x01a\x01\xac\x02\x01\x01b\0\x02\x01c\x03\x01p\0\x03\x01q\x01\x04\x01q"
        );

        let mut bytes = Vec::new();
        all.write(&mut bytes);
        assert_eq!(bytes, b"\x02\x01a\x01\xac\x02\x01b\0\x02\x01\x01p\0\0\0\0");
        assert_eq!(References::read(&mut Reader::new(&bytes)).unwrap(), all);
        for len in 0..bytes.len() {
            assert!(References::read(&mut Reader::new(&bytes[..len])).is_err());
        }
    }
}
