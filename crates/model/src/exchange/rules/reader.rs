//! The interface through which rules read and change a message, whose wire formats the model does
//! not know.

use super::{RuleCopy, RuleInput};
use leveret_codec::{Properties, ValueView};
use leveret_expression::{Change, Fault, Field, Message, Value as Operand};
use std::fmt::Debug;
use std::panic::RefUnwindSafe;

/// Decodes a stored message for rules.
pub trait RuleReader: Debug + Sync + RefUnwindSafe {
    /// Calls `evaluate` once, with the fields of the message.
    fn read(&self, input: &RuleInput<'_>, evaluate: &mut dyn FnMut(&dyn RuleMessage));
}

/// A decoded message.
pub trait RuleMessage: Message {
    /// Returns a copy with the changes of an action.
    ///
    /// # Errors
    /// A value does not fit its field.
    fn copy_with(&self, changes: &[Change<'_>]) -> Result<RuleCopy, Fault>;
}

/// The reader of a topology that was given none. Filters see the stored properties and headers,
/// and actions fail.
#[derive(Debug)]
pub(crate) struct PropertyReader;

impl RuleReader for PropertyReader {
    fn read(&self, input: &RuleInput<'_>, evaluate: &mut dyn FnMut(&dyn RuleMessage)) {
        evaluate(&StoredFields(Properties::new(input.properties)));
    }
}

struct StoredFields<'a>(Properties<'a>);

impl RuleMessage for StoredFields<'_> {
    fn copy_with(&self, _changes: &[Change<'_>]) -> Result<RuleCopy, Fault> {
        Err(Fault::Types)
    }
}

impl Message for StoredFields<'_> {
    fn get(&self, field: &Field<'_>) -> Option<Operand<'_>> {
        let value = match field {
            Field::Application(name) => {
                let mut headers = self.0.headers()?.iter().map_while(Result::ok);
                headers.find(|(key, _)| name.matches(key))?.1
            }
            Field::MessageId => ValueView::LongString(self.0.message_id()?),
            Field::CorrelationId => ValueView::LongString(self.0.correlation_id()?),
            Field::ContentType => ValueView::LongString(self.0.content_type()?),
            Field::GroupId => ValueView::LongString(self.0.app_id()?),
            _ => return None,
        };
        Some(match value {
            ValueView::Void => Operand::Null,
            ValueView::Bool(truth) => Operand::Bool(truth),
            ValueView::Float(number) => Operand::Float(number.into()),
            ValueView::Double(number) => Operand::Float(number),
            ValueView::LongString(_) => value.as_str().map_or(Operand::Other, Operand::Text),
            _ => value.as_i64().map_or(Operand::Other, Operand::Int),
        })
    }
}
