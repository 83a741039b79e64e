//! The sections of a message in a stream: its place in its publisher's sequence, by which the
//! stream recognises a duplicate, and its filter value. Hot path.
//!
//! ```text
//! sequence: publisher | id | id minus the previous id, or 0 | 2 × index, plus 1 for the last
//!           | from feature level 4 on, the time of sending; each a varint
//! ```

use super::sections::{Section, SectionError, SectionKind, Sections};
use crate::time::Timestamp;
use crate::wire::{Reader, put_varint};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// The delay from which an entry is late, in milliseconds. Two connections may share a reference,
/// so one must not fail the other's entries that are merely on their way. In a cluster, a
/// query of the sequence waits this long, so each earlier entry is either counted or late.
pub const LATE_MS: u64 = 100;

/// Stands for a publisher's reference in one stream. A stream never uses a number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublisherNumber(pub u64);

/// The content of [`SectionKind::SEQUENCE`], from feature level 3 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequence {
    pub publisher: PublisherNumber,
    /// The id of the message's entry. An entry is a duplicate unless its id is the highest yet.
    pub id: u64,
    /// The lower id that the publisher sent before. The entry is refused unless the stream has
    /// reached that id, because a retry of the earlier entry would then look like a duplicate.
    pub previous: Option<u64>,
    /// The message's index in its entry, which may be a batch.
    pub index: u32,
    /// Whether the message completes its entry.
    pub is_last: bool,
    /// The earliest time at which the client may have sent the entry. `None` below feature level 4.
    pub sent_at: Option<Timestamp>,
}

impl Sequence {
    /// Returns whether the entry was sent before the time `at`, and is late.
    #[inline]
    #[must_use]
    pub fn is_late_for(self, at: Timestamp, now: Timestamp) -> bool {
        self.sent_at.is_some_and(|sent_at| sent_at < at && now.since(sent_at) >= LATE_MS)
    }

    /// Appends the section, which must precede the filter value and the carried ones.
    #[inline]
    pub fn write_section(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[SectionKind::SEQUENCE.0, VERSION, 0, 0]);
        let start = out.len();
        put_varint(out, self.publisher.0);
        put_varint(out, self.id);
        put_varint(out, self.previous.map_or(0, |previous| self.id.saturating_sub(previous)));
        put_varint(out, 2 * u64::from(self.index) + u64::from(self.is_last));
        if let Some(sent_at) = self.sent_at {
            put_varint(out, sent_at.0);
        }
        // Five varints fit the low byte of the length.
        out[start - 2] = (out.len() - start) as u8;
    }

    /// Returns the sequence among the sections of a message.
    #[inline]
    #[must_use]
    pub fn of(sections: Sections<'_>) -> Option<Self> {
        let section = sections.get(SectionKind::SEQUENCE).filter(|it| it.version == VERSION)?;
        let mut reader = Reader::new(section.content);
        let publisher = PublisherNumber(reader.varint().ok()?);
        let id = reader.varint().ok()?;
        let distance = reader.varint().ok()?;
        let place = reader.varint().ok()?;
        Some(Self {
            publisher,
            id,
            previous: if distance == 0 { None } else { id.checked_sub(distance) },
            index: u32::try_from(place / 2).ok()?,
            is_last: place % 2 == 1,
            sent_at: reader.varint().ok().map(Timestamp),
        })
    }
}

/// Links the entries that a publisher sends after one declare.
#[derive(Clone, Copy, Debug)]
pub struct Sequencer {
    publisher: PublisherNumber,
    last: Option<u64>,
    highest: Option<u64>,
}

impl Sequencer {
    #[must_use]
    pub fn new(publisher: PublisherNumber) -> Self {
        Self { publisher, last: None, highest: None }
    }

    /// Returns the sequence for the next entry, as that of a single message.
    #[inline]
    pub fn entry(&mut self, id: u64) -> Sequence {
        // A retry starts below the highest id, and its entries follow each other.
        let is_lower = |earlier: &u64| *earlier < id;
        let previous = self.highest.filter(is_lower).or_else(|| self.last.filter(is_lower));
        self.last = Some(id);
        self.highest = self.highest.max(self.last);
        Sequence { publisher: self.publisher, id, previous, index: 0, is_last: true, sent_at: None }
    }
}

/// Appends [`SectionKind::FILTER_VALUE`], which must precede the carried sections.
///
/// # Errors
/// The value is too long.
#[inline]
pub fn write_filter_value(value: &[u8], out: &mut Vec<u8>) -> Result<(), SectionError> {
    Section { kind: SectionKind::FILTER_VALUE, version: VERSION, content: value }.write(out)
}

/// Returns the filter value among the sections of a message.
#[inline]
#[must_use]
pub fn filter_value(sections: Sections<'_>) -> Option<&[u8]> {
    let section = sections.get(SectionKind::FILTER_VALUE)?;
    (section.version == VERSION).then_some(section.content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_round_trip_and_stay_in_their_queue() {
        for (id, previous) in [(0, None), (1, Some(0)), (u64::MAX, Some(3))] {
            let publisher = PublisherNumber(300);
            let sent_at = previous.map(Timestamp);
            let sequence =
                Sequence { publisher, id, previous, index: 70_000, is_last: id == 1, sent_at };
            let mut bytes = Vec::new();
            sequence.write_section(&mut bytes);
            write_filter_value(b"red", &mut bytes).unwrap();
            let sections = Sections::parse(&bytes).unwrap();
            assert_eq!(Sequence::of(sections), Some(sequence));
            assert_eq!(filter_value(sections), Some(&b"red"[..]));
            assert_eq!((sections.published(), sections.carried()), (sections, Sections::NONE));
        }
    }

    #[test]
    fn entry_follows_the_highest_lower_id_also_in_a_retry() {
        let mut sequencer = Sequencer::new(PublisherNumber(0));
        let previous = [1, 2, 5, 1, 2, 6].map(|id| sequencer.entry(id).previous);
        assert_eq!(previous, [None, Some(1), Some(2), None, Some(1), Some(5)]);
    }
}
