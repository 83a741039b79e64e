//! A condition on a message, from SQL or from pairs of a field and a value.

use crate::error::{Error, Fault, quote};
use crate::evaluator::{Context, Evaluator, Message};
use crate::field::{Field, PROPERTIES};
use crate::limits::{MAX_EQUALITY_FIELDS, MAX_PROPERTY_FIELDS, MAX_VALUES_BYTES};
use crate::operators::Comparison;
use crate::parser::Parser;
use crate::tree::{Node, Reference, Syntax};
use crate::value::Value;

/// A parsed filter of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    root: Node,
    syntax: Syntax,
}

impl Condition {
    /// Parses the SQL filter of a stream.
    pub fn stream_sql(text: &str) -> Result<Self, Error> {
        let syntax = Syntax::Stream;
        Ok(Self { root: Parser::new(text, syntax, &[])?.condition()?, syntax })
    }

    /// Parses the SQL filter of a rule. The names of `parameters` may omit the `@`.
    pub fn rule_sql(text: &str, parameters: &[(&str, Value<'_>)]) -> Result<Self, Error> {
        let syntax = Syntax::Rule;
        Ok(Self { root: Parser::new(text, syntax, parameters)?.condition()?, syntax })
    }

    /// Builds AMQP's property filter, in which every pair must match. To combine the filters of
    /// both sections, pass the pairs of both.
    ///
    /// Null matches any value, but an application property must exist. A [`Value::Text`] may start
    /// with `&p:` for a prefix, `&s:` for a suffix or `&&` for `&`. Symbols have no such modifiers,
    /// so pass them as [`Value::Binary`].
    pub fn properties<'a>(
        pairs: impl IntoIterator<Item = (Field<'static>, Value<'a>)>,
    ) -> Result<Self, Error> {
        let mut n_fields = [0, 0];
        let condition = Self::from_pairs(pairs, |field, value| {
            let n_fields = &mut n_fields[usize::from(matches!(field, Field::Application(_)))];
            *n_fields += 1;
            check_count(*n_fields, MAX_PROPERTY_FIELDS)?;
            property_test(field, value)
        })?;
        if n_fields == [0, 0] {
            return Err(Error::new("a property filter needs at least one field"));
        }
        Ok(condition)
    }

    /// Builds a correlation filter, in which every field must equal its value. Null matches a null
    /// or absent field, and a filter without pairs matches every message.
    pub fn equalities<'a>(
        pairs: impl IntoIterator<Item = (Field<'static>, Value<'a>)>,
    ) -> Result<Self, Error> {
        let mut n_fields = 0;
        Self::from_pairs(pairs, |field, value| {
            n_fields += 1;
            check_count(n_fields, MAX_EQUALITY_FIELDS)?;
            Ok(match value {
                Value::Null => Node::IsNull(Node::read(field).into()),
                _ => equality(field, value),
            })
        })
    }

    /// Whether the condition is true for `message`, and neither false nor unknown.
    pub fn matches(&self, message: &dyn Message, context: Context) -> bool {
        self.evaluate(message, context) == Ok(true)
    }

    /// Like [`Self::matches`], but returns the first fault if one arose and the result is unknown,
    /// so that a subscription can dead-letter the message.
    pub fn evaluate(&self, message: &dyn Message, mut context: Context) -> Result<bool, Fault> {
        let mut evaluator = Evaluator::new(message, self.syntax, &mut context);
        match evaluator.truth(&self.root) {
            Some(truth) => Ok(truth),
            None => evaluator.first_fault().map_or(Ok(false), Err),
        }
    }

    /// Returns the values that a correlation filter requires of a message. If one differs, the
    /// filter is false without a fault. A rule's SQL filter has none.
    pub fn required_values(&self) -> impl Iterator<Item = (&Field<'static>, Value<'_>)> {
        let tests = match &self.root {
            Node::All(tests) if self.syntax == Syntax::Stream => &**tests,
            _ => &[],
        };
        tests.iter().filter_map(|test| {
            let Node::Compare(left, Comparison::Equal, right) = test else { return None };
            match (&**left, &**right) {
                (Node::Read(Reference::Field(field)), Node::Constant(value)) => {
                    Some((field, value.as_value()))
                }
                _ => None,
            }
        })
    }

    /// Returns the memory that the condition holds, without the allocator's overhead.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() - size_of::<Node>() + self.root.size_bytes()
    }

    fn from_pairs<'a>(
        pairs: impl IntoIterator<Item = (Field<'static>, Value<'a>)>,
        mut test: impl FnMut(Field<'static>, Value<'a>) -> Result<Node, Error>,
    ) -> Result<Self, Error> {
        let mut nodes = Vec::new();
        let mut n_bytes = 0;
        for (field, value) in pairs {
            n_bytes += field.heap_bytes() + value.heap_bytes();
            if n_bytes > MAX_VALUES_BYTES {
                return Err(Error::new(format!(
                    "the filter's names and values are longer than {MAX_VALUES_BYTES} bytes in all"
                )));
            }
            if value == Value::Other {
                return Err(wrong_type(&field, "a boolean, number, string or other simple value"));
            }
            nodes.push(test(field, value)?);
        }
        Ok(Self { root: Node::All(nodes.into()), syntax: Syntax::Stream })
    }
}

fn check_count(n_fields: usize, max: usize) -> Result<(), Error> {
    if n_fields > max {
        return Err(Error::new(format!("the filter has more than {max} fields")));
    }
    Ok(())
}

fn property_test(field: Field<'static>, value: Value<'_>) -> Result<Node, Error> {
    if value == Value::Null {
        return Ok(match field {
            Field::Application(_) => Node::Exists(Reference::Field(field)),
            _ => Node::constant(Value::Bool(true)),
        });
    }
    check_type(&field, value)?;
    let is_symbol = matches!(field, Field::ContentType | Field::ContentEncoding);
    let text = match value {
        Value::Text(text) if text.starts_with('&') && !is_symbol => text,
        _ => return Ok(equality(field, value)),
    };
    if let Some(prefix) = text.strip_prefix("&p:") {
        Ok(Node::StartsWith(field, prefix.into()))
    } else if let Some(suffix) = text.strip_prefix("&s:") {
        Ok(Node::EndsWith(field, suffix.into()))
    } else if text.starts_with("&&") {
        Ok(equality(field, Value::Text(&text[1..])))
    } else {
        let found = quote(text);
        Err(Error::new(format!("expected `&p:`, `&s:` or `&&` at the start of {found}")))
    }
}

/// Refuses a value that a field of the `properties` section could never equal.
fn check_type(field: &Field<'_>, value: Value<'_>) -> Result<(), Error> {
    let is_integer = value.integer().is_some();
    let is_bytes = value.bytes().is_some();
    let (fits, wanted) = match field {
        Field::MessageId | Field::CorrelationId => {
            (is_integer || is_bytes, "an integer, UUID, binary or string")
        }
        Field::AbsoluteExpiryTime | Field::CreationTime => (is_integer, "a timestamp"),
        Field::GroupSequence => (is_integer, "an integer"),
        _ => (is_bytes || symbol(field).is_none(), "a string or binary"),
    };
    if fits { Ok(()) } else { Err(wrong_type(field, wanted)) }
}

fn wrong_type(field: &Field<'_>, wanted: &str) -> Error {
    let name = match field {
        Field::Application(name) => Some(name.as_str()),
        _ => symbol(field),
    };
    let name = name.map_or_else(|| format!("{field:?}"), quote);
    Error::new(format!("expected {wanted} for {name}"))
}

fn symbol(field: &Field<'_>) -> Option<&'static str> {
    PROPERTIES.iter().find(|(_, known)| known == field).map(|(name, _)| *name)
}

fn equality(field: Field<'static>, value: Value<'_>) -> Node {
    Node::Compare(Node::read(field).into(), Comparison::Equal, Node::constant(value).into())
}
