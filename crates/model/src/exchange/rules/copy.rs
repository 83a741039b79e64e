//! The copy of a message that a rule makes.

use crate::annotation::Reason;
use crate::record::NewRecord;
use crate::record::sections::{Sections, SectionsBuf};
use crate::time::Timestamp;

/// A changed copy of a routed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleCopy {
    /// The encoded properties.
    pub properties: Vec<u8>,
    /// The extension sections.
    pub sections: SectionsBuf,
    /// The expiry time.
    pub expiry: Expiry,
}

/// The expiry time of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// That of the original.
    Kept,
    /// None.
    Never,
    /// This time.
    At(Timestamp),
}

impl RuleCopy {
    /// Returns the copy of `original`, which is to be stored with [`Self::sections`].
    #[must_use]
    pub fn record<'a>(&'a self, original: &NewRecord<'a>) -> NewRecord<'a> {
        let expires_at = match self.expiry {
            Expiry::Kept => original.expires_at,
            Expiry::Never => None,
            Expiry::At(at) => Some(at),
        };
        NewRecord { properties: &self.properties, expires_at, ..*original }
    }

    /// Returns the dead letter of a message that cannot enter its queue.
    pub(super) fn dead(properties: &[u8], sections: Sections<'_>, reason: &Reason) -> Self {
        let properties = reason.write_into(properties);
        Self { properties, sections: sections.carried().into(), expiry: Expiry::Never }
    }
}
