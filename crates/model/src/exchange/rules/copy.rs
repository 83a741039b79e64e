//! The copy of a message that a rule makes.

use super::RuleInput;
use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::QueueId;
use crate::record::hops::Hops;
use crate::record::sections::SectionsBuf;
use crate::record::{NewRecord, Record};
use crate::time::Timestamp;

/// A changed copy of a routed message, for one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleCopy {
    /// The queue.
    pub queue: QueueId,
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

    /// Returns a block with the copy of a stored message.
    #[must_use]
    pub fn block(&self, original: &Record<'_>) -> Block {
        let mut block = Block::new();
        let sections = Hops::of(original.sections()).before(self.sections.view());
        block.push_with(&self.record(&original.to_new()), sections.view());
        if original.cc_spent() {
            block.mark_cc_spent(0);
        }
        block
    }

    /// Returns the dead letter of a message that cannot enter its queue.
    pub(crate) fn dead_letter(queue: QueueId, input: &RuleInput<'_>, reason: &Reason) -> Self {
        let properties = reason.write_into(input.properties);
        Self { queue, properties, sections: input.sections.carried().into(), expiry: Expiry::Never }
    }
}
