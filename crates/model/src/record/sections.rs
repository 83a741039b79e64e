//! The extension sections of a record: data beside a message's AMQP 0-9-1 form, from feature
//! level 2 on.
//!
//! ```text
//! each section: kind u8 | version u8 | length u16, little-endian | content
//! ```
//!
//! Kinds ascend, and each occurs once. A record without sections has no bytes for them. They lie
//! outside the address, properties and body, so a client can neither set nor see them.

use crate::limits::SECTIONS_BYTES_MAX;
use crate::time::Timestamp;
use thiserror::Error;

/// The size of a section's kind, version and length.
const SECTION_HEAD: usize = 4;

/// The version of [`SectionKind::ARRIVAL`]: milliseconds since the epoch as a little-endian `u48`.
const ARRIVAL_VERSION: u8 = 1;

/// The meaning of a section's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SectionKind(pub u8);

impl SectionKind {
    /// The time at which the message arrived in its queue.
    pub const ARRIVAL: Self = Self(1);
    /// The [`SendId`](super::send_id::SendId) of the message's publish to this queue.
    pub const SEND_ID: Self = Self(2);
    /// The [`Sequence`](super::sequence::Sequence) of a message in a stream.
    pub const SEQUENCE: Self = Self(3);
    /// The filter value of a message in a stream, if that is not among its headers.
    pub const FILTER_VALUE: Self = Self(4);
    /// The bytes around the body with which a stream returns an entry as it was published.
    pub const ENTRY: Self = Self(5);
    /// The deaths and forwards with which the message has reached this queue.
    pub const HOPS: Self = Self(6);
    /// Marks the message of a commit for which its queue had room, and which it therefore accepts
    /// beyond its limits. It has no content, and needs feature level 4.
    pub const ADMITTED: Self = Self(7);
    /// Kinds from this one on belong to the message, and follow it into other queues. Lower kinds
    /// describe its stay in one queue.
    pub const FIRST_CARRIED: Self = Self(16);
    /// The parts of an MQTT message that its AMQP 0-9-1 form lacks.
    pub const MQTT: Self = Self(16);
    /// In a stream that compacts, the offset before which the stream is obsolete, as a
    /// little-endian `u64`; or nothing.
    pub const COMPACTION: Self = Self(17);
    /// Marks a record of [`MQTT_STORE`](crate::names::MQTT_STORE), each of which has that section.
    pub const MQTT_STORE: Self = Self::COMPACTION;
    /// The parts of an AMQP 1.0 message that its AMQP 0-9-1 form lacks.
    pub const AMQP_10: Self = Self(18);
    /// The [`Schedule`](crate::queue::lookup::Schedule) of a message.
    pub const SCHEDULE: Self = Self(19);
}

/// One section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Section<'a> {
    /// Its meaning. Unknown kinds from [`SectionKind::FIRST_CARRIED`] on are carried unchanged.
    pub kind: SectionKind,
    /// The version of the content's format. A reader ignores versions that it does not know.
    pub version: u8,
    /// The content.
    pub content: &'a [u8],
}

impl Section<'_> {
    /// Appends the encoded section.
    ///
    /// # Errors
    /// The content is too long.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), SectionError> {
        let len = u16::try_from(self.content.len()).map_err(|_| SectionError::TooLarge)?;
        let [low, high] = len.to_le_bytes();
        out.extend_from_slice(&[self.kind.0, self.version, low, high]);
        out.extend_from_slice(self.content);
        Ok(())
    }
}

/// Why sections cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SectionError {
    /// They are truncated, or their kinds do not ascend.
    #[error("the extension sections are malformed")]
    Malformed,
    /// They exceed [`SECTIONS_BYTES_MAX`].
    #[error("the extension sections exceed {SECTIONS_BYTES_MAX} bytes")]
    TooLarge,
}

/// The valid, encoded sections of one record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sections<'a>(&'a [u8]);

/// An owned [`Sections`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SectionsBuf(Vec<u8>);

impl<'a> Sections<'a> {
    /// No sections.
    pub const NONE: Self = Self(&[]);

    /// Validates encoded sections.
    ///
    /// # Errors
    /// They are malformed, or those that are carried are too large.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, SectionError> {
        let mut rest = bytes;
        let mut before = None;
        while !rest.is_empty() {
            let next = split_first(rest).filter(|(section, _)| Some(section.kind) > before);
            let (section, after) = next.ok_or(SectionError::Malformed)?;
            (rest, before) = (after, Some(section.kind));
        }
        let fits = Self(bytes).carried().0.len() <= SECTIONS_BYTES_MAX;
        if fits { Ok(Self(bytes)) } else { Err(SectionError::TooLarge) }
    }

    /// Wraps the bytes of a block, which validated them when it was filled.
    #[inline]
    pub(super) fn trusted(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the encoded form.
    #[must_use]
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Whether there are no sections.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the section of this kind.
    #[must_use]
    #[inline]
    pub fn get(self, kind: SectionKind) -> Option<Section<'a>> {
        split_first(self.starting_at(kind).0).map(|(it, _)| it).filter(|it| it.kind == kind)
    }

    /// Returns the sections that follow the message into another queue.
    #[must_use]
    #[inline]
    pub fn carried(self) -> Self {
        self.starting_at(SectionKind::FIRST_CARRIED)
    }

    /// Returns the sections that a publisher may give: all but the arrival time.
    #[must_use]
    #[inline]
    pub fn published(self) -> Self {
        self.starting_at(SectionKind::SEND_ID)
    }

    #[inline]
    pub(crate) fn has_send_id(self) -> bool {
        self.get(SectionKind::SEND_ID).is_some()
    }

    /// Returns whether there is a [`SectionKind::ADMITTED`].
    #[must_use]
    pub fn is_admitted(self) -> bool {
        self.get(SectionKind::ADMITTED).is_some()
    }

    /// Returns a [`SectionKind::ADMITTED`], followed by the sections that the message carries.
    #[must_use]
    pub fn admitted(self) -> SectionsBuf {
        self.carried().after(Section { kind: SectionKind::ADMITTED, version: 1, content: &[] })
    }

    /// Returns these sections with `added` instead of any other of its kind.
    pub(crate) fn with(self, added: Section<'a>) -> Result<SectionsBuf, SectionError> {
        self.replacing(added.kind, Some(added))
    }

    /// Returns these sections after a short one, whose kind is below theirs and is not carried.
    pub(crate) fn after(self, first: Section<'_>) -> SectionsBuf {
        debug_assert!(first.kind < SectionKind::FIRST_CARRIED);
        debug_assert_eq!(self.starting_at(SectionKind(first.kind.0 + 1)), self, "kinds ascend");
        let mut bytes = Vec::with_capacity(SECTION_HEAD + first.content.len() + self.0.len());
        first.write(&mut bytes).unwrap_or_else(|_| unreachable!("the section is short"));
        bytes.extend_from_slice(self.0);
        SectionsBuf(bytes)
    }

    /// Returns the sections with `new` in place of the one of this kind.
    pub(crate) fn replacing(
        self,
        kind: SectionKind,
        new: Option<Section<'a>>,
    ) -> Result<SectionsBuf, SectionError> {
        let all = std::iter::successors(split_first(self.0), |(_, rest)| split_first(rest));
        let mut all = Vec::from_iter(all.map(|(it, _)| it).filter(|it| it.kind != kind).chain(new));
        all.sort_by_key(|section| section.kind);
        SectionsBuf::new(&all)
    }

    #[inline]
    fn starting_at(mut self, kind: SectionKind) -> Self {
        while let Some((_, rest)) = split_first(self.0).filter(|(first, _)| first.kind < kind) {
            self.0 = rest;
        }
        self
    }

    /// Returns the time in [`SectionKind::ARRIVAL`].
    #[doc(hidden)]
    #[inline]
    pub fn arrival(self) -> Option<Timestamp> {
        let section = self.get(SectionKind::ARRIVAL).filter(|it| it.version == ARRIVAL_VERSION)?;
        super::expiry_from_bytes(section.content)
    }
}

impl SectionsBuf {
    /// Encodes sections for a new message.
    ///
    /// # Errors
    /// Their kinds do not ascend, or they are too large.
    pub fn new(sections: &[Section<'_>]) -> Result<Self, SectionError> {
        let mut bytes = Vec::new();
        sections.iter().try_for_each(|section| section.write(&mut bytes))?;
        Sections::parse(&bytes)?;
        Ok(Self(bytes))
    }

    /// Replaces the sections, and keeps the allocation.
    #[inline]
    pub fn set(&mut self, sections: Sections<'_>) {
        self.0.clear();
        self.0.extend_from_slice(sections.0);
    }

    /// Borrows the sections.
    #[inline]
    #[must_use]
    pub fn view(&self) -> Sections<'_> {
        Sections(&self.0)
    }
}

impl From<Sections<'_>> for SectionsBuf {
    fn from(sections: Sections<'_>) -> Self {
        Self(sections.0.to_vec())
    }
}

/// Encodes the arrival section, which precedes all others.
#[doc(hidden)]
#[inline]
pub fn arrival_section(at: Timestamp) -> [u8; SECTION_HEAD + 6] {
    let [b0, b1, b2, b3, b4, b5] = super::expiry_to_bytes(Some(at));
    [SectionKind::ARRIVAL.0, ARRIVAL_VERSION, 6, 0, b0, b1, b2, b3, b4, b5]
}

#[inline]
fn split_first(bytes: &[u8]) -> Option<(Section<'_>, &[u8])> {
    let (&[kind, version, low, high], rest) = bytes.split_first_chunk::<SECTION_HEAD>()?;
    let (content, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
    // No kind is 0, so that zeroed bytes are never taken for a section.
    (kind > 0).then_some((Section { kind: SectionKind(kind), version, content }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn section(kind: u8, content: &[u8]) -> Section<'_> {
        Section { kind: SectionKind(kind), version: 3, content }
    }

    #[test]
    fn only_the_kinds_of_the_message_are_carried() {
        let own = SectionsBuf::new(&[section(16, b"mqtt"), section(200, b"")]).unwrap();
        let all = [&arrival_section(Timestamp(77))[..], own.view().as_bytes()].concat();
        let all = Sections::parse(&all).unwrap();
        assert_eq!((all.arrival(), all.carried()), (Some(Timestamp(77)), own.view()));
        assert_eq!(all.get(SectionKind(16)), Some(section(16, b"mqtt")));
        assert_eq!((all.get(SectionKind(17)), own.view().arrival()), (None, None));
    }

    #[test]
    fn arrival_of_an_unknown_version_is_ignored() {
        let later = SectionsBuf::new(&[section(SectionKind::ARRIVAL.0, &[1; 6])]).unwrap();
        assert_eq!(later.view().arrival(), None);
    }

    #[test]
    fn repeated_descending_and_truncated_sections_are_refused() {
        for kinds in [[16, 16], [17, 16], [0, 16]] {
            let sections = kinds.map(|kind| section(kind, b"x"));
            assert_eq!(SectionsBuf::new(&sections), Err(SectionError::Malformed));
        }
        let whole = SectionsBuf::new(&[section(16, b"abc")]).unwrap();
        for len in 1..whole.0.len() {
            assert_eq!(Sections::parse(&whole.0[..len]), Err(SectionError::Malformed));
        }
    }

    #[test]
    fn sections_beyond_the_limit_are_refused() {
        let content = vec![0; SECTIONS_BYTES_MAX];
        let of = |len: usize| SectionsBuf::new(&[section(16, &content[..len])]).map(drop);
        assert_eq!(of(SECTIONS_BYTES_MAX - SECTION_HEAD), Ok(()));
        assert_eq!(of(SECTIONS_BYTES_MAX - SECTION_HEAD + 1), Err(SectionError::TooLarge));
        assert_eq!(of(SECTIONS_BYTES_MAX), Err(SectionError::TooLarge));
    }

    proptest! {
        #[test]
        fn carried_part_of_valid_bytes_is_valid(bytes in prop::collection::vec(0u8..20, 0..16)) {
            if let Ok(sections) = Sections::parse(&bytes) {
                prop_assert!(Sections::parse(sections.carried().as_bytes()).is_ok());
            }
        }
    }
}
