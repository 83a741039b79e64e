//! Evaluates a tree for one message, in three-valued logic.
//!
//! In a stream filter, null is unknown. In a rule, as in Azure, only an absent application property
//! is unknown: null is a value that compares as in C#, and an unset system property is null.

use std::borrow::Cow;

use crate::error::Fault;
use crate::field::{Field, Name};
use crate::like::Pattern;
use crate::limits::MAX_RESULT_BYTES;
use crate::operators::{Arithmetic, Comparison};
use crate::tree::{Node, Reference, Syntax};
use crate::value::Value;

// spec: the header's priority
const DEFAULT_PRIORITY: Value<'static> = Value::Uint(4);

/// The message under evaluation.
pub trait Message {
    /// Returns a field's value, or `None` if the message lacks it. Compare the keys of application
    /// properties with [`Name::matches`]. It is called once for each use of a field.
    fn get(&self, field: &Field<'_>) -> Option<Value<'_>>;
}

/// The time and the randomness of one evaluation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Context {
    /// Milliseconds since the Unix epoch: the value of `UTC()`, which only stream filters have.
    pub now_ms: i64,
    /// Fresh random bits: the source of every `newid()`, which only rules have.
    pub random: u128,
}

/// The result of a node.
pub(crate) enum Operand<'a> {
    Unknown,
    Borrowed(Value<'a>),
    Joined(String),
}

impl Operand<'_> {
    pub(crate) fn value(&self) -> Value<'_> {
        match self {
            Self::Unknown => Value::Null,
            Self::Borrowed(value) => *value,
            Self::Joined(text) => Value::Text(text),
        }
    }

    fn is_text(&self) -> bool {
        self.value().text().is_some()
    }
}

pub(crate) struct Evaluator<'a> {
    message: &'a dyn Message,
    syntax: Syntax,
    context: &'a mut Context,
    first_fault: Option<Fault>,
}

impl<'a> Evaluator<'a> {
    pub(crate) fn new(message: &'a dyn Message, syntax: Syntax, context: &'a mut Context) -> Self {
        Self { message, syntax, context, first_fault: None }
    }

    pub(crate) fn first_fault(&self) -> Option<Fault> {
        self.first_fault
    }

    /// Returns the node's value. A fault is recorded, and makes the value unknown.
    pub(crate) fn operand(&mut self, node: &'a Node) -> Operand<'a> {
        let result = match node {
            Node::Constant(value) => Ok(Operand::Borrowed(value.as_value())),
            Node::Read(reference) => {
                self.read(reference).map(|value| value.map_or(Operand::Unknown, Operand::Borrowed))
            }
            Node::Now => Ok(Operand::Borrowed(Value::Timestamp(self.context.now_ms))),
            Node::NewId => Ok(Operand::Borrowed(self.new_id())),
            Node::Calculate(first, steps) => self.calculate(first, steps),
            _ => Ok(self.truth(node).map(Value::Bool).map_or(Operand::Unknown, Operand::Borrowed)),
        };
        self.record(result).unwrap_or(Operand::Unknown)
    }

    /// Returns the node's truth, or `None` if that is unknown.
    pub(crate) fn truth(&mut self, node: &'a Node) -> Option<bool> {
        let result = match node {
            Node::All(nodes) => return self.find(nodes, false),
            Node::Any(nodes) => return self.find(nodes, true),
            Node::Not(inner) => Ok(!self.truth(inner)?),
            Node::IsNull(inner) => Ok(self.operand(inner).value() == Value::Null),
            Node::Exists(reference) => self.read(reference).map(|value| value.is_some()),
            Node::Compare(left, comparison, right) => {
                comparison.apply(self.known(left)?.value(), self.known(right)?.value(), self.syntax)
            }
            Node::In(subject, list) => {
                let subject = self.known(subject)?;
                Ok(list.iter().any(|item| {
                    let Some(item) = self.known(item) else { return false };
                    Comparison::Equal.apply(subject.value(), item.value(), self.syntax) == Ok(true)
                }))
            }
            Node::Like(subject, pattern) => like(&self.known(subject)?, pattern, self.syntax),
            Node::ComputedLike { subject, pattern, escape } => {
                let subject = self.known(subject)?;
                like(&subject, &self.pattern(pattern, escape.as_deref())?, self.syntax)
            }
            Node::StartsWith(field, text) => {
                Ok(self.message.get(field)?.bytes()?.starts_with(text.as_bytes()))
            }
            Node::EndsWith(field, text) => {
                Ok(self.message.get(field)?.bytes()?.ends_with(text.as_bytes()))
            }
            Node::Constant(_) | Node::Read(_) | Node::Now | Node::NewId | Node::Calculate(..) => {
                match self.not_null(node)?.value() {
                    Value::Bool(truth) => Ok(truth),
                    _ => Err(Fault::Types),
                }
            }
        };
        self.record(result)
    }

    /// Evaluates `AND` or `OR`, which stop at the first operand that is `decisive`.
    fn find(&mut self, nodes: &'a [Node], decisive: bool) -> Option<bool> {
        let mut result = Some(!decisive);
        for node in nodes {
            match self.truth(node) {
                Some(truth) if truth == decisive => return Some(decisive),
                Some(_) => {}
                None => result = None,
            }
        }
        result
    }

    fn known(&mut self, node: &'a Node) -> Option<Operand<'a>> {
        match self.syntax {
            Syntax::Stream => self.not_null(node),
            Syntax::Rule => {
                Some(self.operand(node)).filter(|operand| !matches!(operand, Operand::Unknown))
            }
        }
    }

    fn not_null(&mut self, node: &'a Node) -> Option<Operand<'a>> {
        Some(self.operand(node)).filter(|operand| !matches!(operand.value(), Value::Null))
    }

    fn read(&mut self, reference: &'a Reference) -> Result<Option<Value<'a>>, Fault> {
        let message = self.message;
        Ok(match reference {
            Reference::Field(Field::Priority) => {
                let priority = message.get(&Field::Priority).filter(|value| *value != Value::Null);
                priority.or(Some(DEFAULT_PRIORITY))
            }
            Reference::Field(field @ Field::Application(_)) => message.get(field),
            Reference::Field(field) => message.get(field).or(Some(Value::Null)),
            Reference::Computed(name) => match self.not_null(name) {
                Some(name) => {
                    let name = name.value().text().ok_or(Fault::Types)?;
                    message.get(&Field::Application(Name::any_case(name)))
                }
                None => None,
            },
        })
    }

    fn calculate(
        &mut self,
        first: &'a Node,
        steps: &'a [(Arithmetic, Node)],
    ) -> Result<Operand<'a>, Fault> {
        let unknown = Ok(Operand::Unknown);
        let Some(mut left) = self.known(first) else { return unknown };
        for (operator, right) in steps {
            let Some(right) = self.known(right) else { return unknown };
            let may_join = self.syntax == Syntax::Rule && *operator == Arithmetic::Add;
            left = if may_join && (left.is_text() || right.is_text()) {
                join(left, right.value())?
            } else {
                Operand::Borrowed(operator.apply(left.value(), right.value(), self.syntax)?)
            };
        }
        Ok(left)
    }

    fn pattern(&mut self, text: &'a Node, escape: Option<&'a Node>) -> Option<Pattern> {
        let text = self.not_null(text)?;
        let text = self.record(text.value().text().ok_or(Fault::Types))?;
        let pattern = match escape {
            Some(escape) => {
                let escape = self.not_null(escape)?;
                Pattern::new(text, Some(self.record(escape.value().text().ok_or(Fault::Types))?))
            }
            None => Pattern::new(text, None),
        };
        self.record(pattern.map_err(|_| Fault::Pattern))
    }

    /// Returns a version 4 UUID, and advances the random bits by an arbitrary odd step.
    fn new_id(&mut self) -> Value<'static> {
        const STEP: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
        let mut bytes = self.context.random.to_be_bytes();
        self.context.random = self.context.random.wrapping_add(STEP);
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Value::Uuid(bytes)
    }

    fn record<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        result.map_err(|fault| *self.first_fault.get_or_insert(fault)).ok()
    }
}

fn like(subject: &Operand<'_>, pattern: &Pattern, syntax: Syntax) -> Result<bool, Fault> {
    let text = match (subject.value(), syntax) {
        (Value::Null, _) => return Ok(false),
        (value, Syntax::Stream) => value.text().map(Cow::Borrowed),
        (value, Syntax::Rule) => value.to_text(),
    };
    text.map(|text| pattern.matches(&text)).ok_or(Fault::Types)
}

fn join(head: Operand<'_>, tail: Value<'_>) -> Result<Operand<'static>, Fault> {
    let tail = text_to_join(tail)?;
    let head = match head {
        Operand::Joined(text) => Cow::Owned(text),
        Operand::Borrowed(value) => text_to_join(value)?,
        Operand::Unknown => return Ok(Operand::Unknown),
    };
    if head.len() + tail.len() > MAX_RESULT_BYTES {
        return Err(Fault::TooLong);
    }
    Ok(Operand::Joined(head.into_owned() + &tail))
}

fn text_to_join(value: Value<'_>) -> Result<Cow<'_, str>, Fault> {
    if value == Value::Null { Ok("".into()) } else { value.to_text().ok_or(Fault::Types) }
}
