//! Formats parameter values as Erlang terms, for RabbitMQ's error texts.

use super::ParameterValue;
use std::sync::Arc;

/// Formats a value as an Erlang term.
#[must_use]
pub fn term(value: &ParameterValue) -> String {
    match value {
        ParameterValue::Null => "null".into(),
        ParameterValue::Bool(value) => value.to_string(),
        ParameterValue::Integer(value) => value.to_string(),
        ParameterValue::Float(value) => format!("{value:?}"),
        ParameterValue::String(text) => term_text(text),
        ParameterValue::List(values) => {
            let values: Vec<_> = values.iter().map(term).collect();
            format!("[{}]", values.join(","))
        }
        ParameterValue::Object(fields) => {
            let field = |(key, value): &(Arc<str>, ParameterValue)| {
                format!("{} => {}", term_text(key), term(value))
            };
            let fields: Vec<_> = fields.iter().map(field).collect();
            format!("#{{{}}}", fields.join(","))
        }
    }
}

/// Formats fields as an Erlang list of pairs.
pub(crate) fn term_pairs(fields: &[&(Arc<str>, ParameterValue)]) -> String {
    let pair = |(name, value): &&(Arc<str>, ParameterValue)| {
        format!("{{{},{}}}", term_text(name), term(value))
    };
    format!("[{}]", fields.iter().map(pair).collect::<Vec<_>>().join(","))
}

fn term_text(text: &str) -> String {
    crate::error::term::binary(text.as_bytes())
}
