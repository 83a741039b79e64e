//! The action of a rule: statements that evaluate to changes of a message's fields.

use crate::error::{Error, Fault};
use crate::evaluator::{Context, Evaluator, Message};
use crate::field::Field;
use crate::limits::MAX_RESULT_BYTES;
use crate::parser::{Parser, Statement};
use crate::tree::{Node, Syntax};
use crate::value::{OwnedValue, Value};

/// A parsed list of `SET` and `REMOVE` statements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    statements: Box<[Statement]>,
}

/// A change for the caller to apply. It replaces or removes every key that the name matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// An application property, or a system property that a sender may set.
    pub field: &'a Field<'static>,
    /// `None` removes an application property. An unknown result sets null, and the value is never
    /// [`Value::Other`]. The caller converts it to the type of a system property.
    pub value: Option<OwnedValue>,
}

impl Action {
    /// Parses an action, which may be empty. The names of `parameters` may omit the `@`.
    pub fn parse(text: &str, parameters: &[(&str, Value<'_>)]) -> Result<Self, Error> {
        Ok(Self { statements: Parser::new(text, Syntax::Rule, parameters)?.statements()?.into() })
    }

    /// Returns the action with a first statement that sets `field` to `value`.
    #[must_use]
    pub fn starting_with(self, field: Field<'static>, value: Value<'_>) -> Self {
        let first = (field, Some(Node::constant(value)));
        Self { statements: std::iter::once(first).chain(self.statements).collect() }
    }

    /// Returns the changes in the order to apply them, or the first fault. Each statement sees the
    /// changes of the earlier ones.
    pub fn evaluate(
        &self,
        message: &dyn Message,
        mut context: Context,
    ) -> Result<Vec<Change<'_>>, Fault> {
        let mut changes = Vec::with_capacity(self.statements.len());
        for (field, node) in &self.statements {
            let message = Changed { message, changes: &changes };
            let value = node.as_ref().map(|node| message.new_value(field, node, &mut context));
            changes.push(Change { field, value: value.transpose()? });
        }
        Ok(changes)
    }

    /// Returns the field of each statement.
    pub fn fields(&self) -> impl Iterator<Item = &Field<'static>> {
        self.statements.iter().map(|(field, _)| field)
    }

    /// Returns the memory that the action holds, without the allocator's overhead.
    pub fn size_bytes(&self) -> usize {
        let owned = self.statements.iter().map(|(field, node)| {
            field.heap_bytes() + node.as_ref().map_or(0, |it| it.size_bytes() - size_of::<Node>())
        });
        size_of::<Self>() + size_of_val(&*self.statements) + owned.sum::<usize>()
    }
}

/// A message after some of the statements.
struct Changed<'a> {
    message: &'a dyn Message,
    changes: &'a [Change<'a>],
}

impl Changed<'_> {
    fn new_value(
        &self,
        field: &Field<'_>,
        node: &Node,
        context: &mut Context,
    ) -> Result<OwnedValue, Fault> {
        let mut evaluator = Evaluator::new(self, Syntax::Rule, context);
        let operand = evaluator.operand(node);
        if let Some(fault) = evaluator.first_fault() {
            return Err(fault);
        }
        // An integer takes the numeric type of the value that it replaces, if it fits.
        let value = match (operand.value(), self.get(field)) {
            (Value::Other, _) => return Err(Fault::Types),
            (value, _) if value.heap_bytes() > MAX_RESULT_BYTES => return Err(Fault::TooLong),
            (Value::Int(n), Some(Value::Float(_))) => Value::Float(n as f64),
            (Value::Int(n), Some(Value::Uint(_))) if n >= 0 => Value::Uint(n.unsigned_abs()),
            (value, _) => value,
        };
        Ok(value.into())
    }
}

impl Message for Changed<'_> {
    fn get(&self, field: &Field<'_>) -> Option<Value<'_>> {
        match self.changes.iter().rfind(|change| change.field.is_same(field)) {
            Some(change) => change.value.as_ref().map(OwnedValue::as_value),
            None => self.message.get(field),
        }
    }
}
