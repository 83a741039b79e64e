//! The copies of a routed message, before they are made.
//!
//! A topic can ask for thousands of copies, each with all the message's properties. Routing only
//! notes how to make them, so that its caller can refuse the message or store it in steps.

use super::{RuleCopy, RuleInput, RuleMessage, RuleReader};
use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::QueueId;
use crate::record::hops::Hops;
use crate::record::sections::Sections;
use crate::record::{NewRecord, Record};
use crate::session;
use crate::time::Timestamp;
use leveret_expression::{Action, Context, Fault};
use std::sync::Arc;

/// A changed copy that a queue is to get.
#[derive(Clone, Debug)]
pub struct PlannedCopy {
    /// The queue.
    pub queue: QueueId,
    difference: Difference,
}

/// How a copy differs from its original.
#[derive(Clone, Debug)]
enum Difference {
    /// An action changes it. With a reason, the result is a dead letter.
    Changed { change: Change, reader: &'static dyn RuleReader, reason: Option<Reason> },
    /// It is a dead letter.
    Dead(Reason),
}

/// An action that has succeeded on a message. It gives the same result each time.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    action: Arc<Action>,
    context: Context,
    /// The bytes of the properties and sections of its result.
    len: usize,
    has_session: bool,
}

impl Change {
    pub(super) fn try_on(
        message: &dyn RuleMessage,
        action: &Arc<Action>,
        context: Context,
    ) -> Result<Self, Fault> {
        let copy = act(action, message, context)?;
        Ok(Self {
            action: Arc::clone(action),
            context,
            len: copy.properties.len() + copy.sections.view().as_bytes().len(),
            has_session: session::id_of(&copy.properties).is_some(),
        })
    }

    fn repeat(
        &self,
        reader: &dyn RuleReader,
        original: &NewRecord<'_>,
        sections: Sections<'_>,
    ) -> RuleCopy {
        let routed_at = Timestamp(self.context.now_ms.cast_unsigned());
        let input = RuleInput::new(original, sections, routed_at);
        let mut result = Err(Fault::Types);
        reader.read(&input, &mut |message| result = act(&self.action, message, self.context));
        result.unwrap_or_else(|fault| unreachable!("routing has tried the action: {fault}"))
    }
}

impl PlannedCopy {
    pub(crate) fn changed(queue: QueueId, change: Change, reader: &'static dyn RuleReader) -> Self {
        Self { queue, difference: Difference::Changed { change, reader, reason: None } }
    }

    pub(crate) fn dead_letter(queue: QueueId, reason: Reason) -> Self {
        Self { queue, difference: Difference::Dead(reason) }
    }

    /// Makes the copy a dead letter for another queue.
    pub(crate) fn divert(&mut self, queue: QueueId, why: Reason) {
        self.queue = queue;
        match &mut self.difference {
            Difference::Changed { reason, .. } => *reason = Some(why),
            Difference::Dead(reason) => *reason = why,
        }
    }

    /// Whether an action's result has no session id.
    pub(crate) fn lacks_session(&self) -> bool {
        matches!(&self.difference, Difference::Changed { change, .. } if !change.has_session)
    }

    /// Returns about how many bytes it has beyond the properties and sections of its original.
    #[must_use]
    pub fn growth(&self, properties: &[u8], sections: Sections<'_>) -> usize {
        let text_len = |reason: &Reason| reason.summary().len() + reason.description().len();
        match &self.difference {
            Difference::Changed { change, reason, .. } => {
                let original_len = properties.len() + sections.as_bytes().len();
                change.len.saturating_sub(original_len) + reason.as_ref().map_or(0, text_len)
            }
            Difference::Dead(reason) => text_len(reason),
        }
    }

    /// Makes the copy. It is admitted if its original is.
    ///
    /// # Panics
    /// The action fails, because this is not the message that was routed.
    #[must_use]
    pub fn make(&self, original: &NewRecord<'_>, sections: Sections<'_>) -> RuleCopy {
        let mut copy = match &self.difference {
            Difference::Changed { change, reader, reason } => {
                let copy = change.repeat(*reader, original, sections);
                match reason {
                    Some(why) => RuleCopy::dead(&copy.properties, copy.sections.view(), why),
                    None => copy,
                }
            }
            Difference::Dead(why) => RuleCopy::dead(original.properties, sections, why),
        };
        if sections.is_admitted() {
            copy.sections = copy.sections.view().admitted();
        }
        copy
    }

    /// Returns a block with the copy of a stored message.
    #[must_use]
    pub fn block(&self, original: &Record<'_>) -> Block {
        let record = original.to_new();
        let mut copy = self.make(&record, original.sections());
        // Only a client's message is admitted, and that has made no hop.
        if !original.sections().is_admitted() {
            copy.sections = Hops::of(original.sections()).before(copy.sections.view());
        }
        let mut block = Block::new();
        block.push_with(&copy.record(&record), copy.sections.view());
        if original.cc_spent() {
            block.mark_cc_spent(0);
        }
        block
    }
}

fn act(action: &Action, message: &dyn RuleMessage, context: Context) -> Result<RuleCopy, Fault> {
    message.copy_with(&action.evaluate(message, context)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Body;

    #[test]
    fn copy_is_admitted_if_its_original_is() {
        let record = NewRecord {
            address: b"\0\0",
            properties: &[0, 0],
            persistent: false,
            priority: 0,
            expires_at: None,
            body: Body::Inline(b"body"),
        };
        let copy = PlannedCopy::dead_letter(QueueId(1), Reason::new(b"why", b""));
        for sections in [Sections::NONE, Sections::NONE.admitted().view()] {
            let mut original = Block::new();
            original.push_with(&record, sections);
            let made = copy.block(&original.record(0));
            assert_eq!(made.record(0).sections().is_admitted(), sections.is_admitted());
        }
    }
}
