//! How far the broker has passed a message on by itself, which is what ends a loop.
//!
//! The headers of a message cannot tell that: a client may publish it again with them.
//!
//! ```text
//! section: deaths, a little-endian u16 | forwards u8
//! ```

use super::sections::{Section, SectionKind, Sections, SectionsBuf};

const VERSION: u8 = 1;

/// The content of [`SectionKind::HOPS`], from feature level 4 on. A message that a client has
/// published has no such section.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hops {
    /// The leading entries of `x-death` that date from after the last publish and rejection.
    pub(crate) n_deaths: u16,
    /// The forwards since the last publish, or since a consumer caused a death.
    pub(crate) n_forwards: u8,
}

impl Hops {
    /// Returns the sections of a message that the broker has only held, and now passes on.
    pub(crate) fn keep(sections: Sections<'_>) -> SectionsBuf {
        Self::of(sections).before(sections)
    }

    pub(crate) fn of(sections: Sections<'_>) -> Self {
        match sections.get(SectionKind::HOPS) {
            Some(Section { version: VERSION, content: &[low, high, n_forwards], .. }) => {
                Self { n_deaths: u16::from_le_bytes([low, high]), n_forwards }
            }
            _ => Self::default(),
        }
    }

    /// Returns these hops, followed by the sections that a message carries.
    pub(crate) fn before(self, sections: Sections<'_>) -> SectionsBuf {
        if self == Self::default() {
            return sections.carried().into();
        }
        let [low, high] = self.n_deaths.to_le_bytes();
        let content = &[low, high, self.n_forwards];
        sections.carried().after(Section { kind: SectionKind::HOPS, version: VERSION, content })
    }
}
