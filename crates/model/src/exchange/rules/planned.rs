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
    change: Option<(Change, &'static dyn RuleReader)>,
    /// Why the copy is a dead letter.
    reason: Option<Reason>,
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

    fn repeat(&self, reader: &dyn RuleReader, input: &RuleInput<'_>) -> RuleCopy {
        let mut result = Err(Fault::Types);
        reader.read(input, &mut |message| result = act(&self.action, message, self.context));
        result.unwrap_or_else(|fault| unreachable!("routing has tried the action: {fault}"))
    }
}

impl PlannedCopy {
    pub(crate) fn changed(queue: QueueId, change: Change, reader: &'static dyn RuleReader) -> Self {
        Self { queue, change: Some((change, reader)), reason: None }
    }

    pub(crate) fn dead_letter(queue: QueueId, reason: Reason) -> Self {
        Self { queue, change: None, reason: Some(reason) }
    }

    /// Makes the copy a dead letter for another queue.
    pub(crate) fn divert(&mut self, queue: QueueId, reason: Reason) {
        self.queue = queue;
        self.reason = Some(reason);
    }

    /// Whether an action's result has no session id.
    pub(crate) fn lacks_session(&self) -> bool {
        self.change.as_ref().is_some_and(|(change, _)| !change.has_session)
    }

    /// Returns about how many bytes it has beyond the properties and sections of its original.
    #[must_use]
    pub fn growth(&self, properties: &[u8], sections: Sections<'_>) -> usize {
        let len = self.change.as_ref().map_or(0, |(change, _)| change.len);
        let reason =
            self.reason.as_ref().map_or(0, |it| it.summary().len() + it.description().len());
        len.saturating_sub(properties.len() + sections.as_bytes().len()) + reason
    }

    /// Makes the copy.
    ///
    /// # Panics
    /// The action fails, because this is not the message that was routed.
    #[must_use]
    pub fn make(&self, original: &NewRecord<'_>, sections: Sections<'_>) -> RuleCopy {
        let now = self.change.as_ref().map_or(0, |(change, _)| change.context.now_ms);
        let input = RuleInput::new(original, sections, Timestamp(now.cast_unsigned()));
        let changed = self.change.as_ref().map(|(change, reader)| change.repeat(*reader, &input));
        match (changed, &self.reason) {
            (Some(copy), None) => copy,
            (Some(copy), Some(why)) => RuleCopy::dead(&copy.properties, copy.sections.view(), why),
            (None, Some(why)) => RuleCopy::dead(original.properties, sections, why),
            (None, None) => unreachable!("a copy differs from its original"),
        }
    }

    /// Returns a block with the copy of a stored message.
    #[must_use]
    pub fn block(&self, original: &Record<'_>) -> Block {
        let record = original.to_new();
        let copy = self.make(&record, original.sections());
        let sections = Hops::of(original.sections()).before(copy.sections.view());
        let mut block = Block::new();
        block.push_with(&copy.record(&record), sections.view());
        if original.cc_spent() {
            block.mark_cc_spent(0);
        }
        block
    }
}

fn act(action: &Action, message: &dyn RuleMessage, context: Context) -> Result<RuleCopy, Fault> {
    message.copy_with(&action.evaluate(message, context)?)
}
