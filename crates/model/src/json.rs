//! Converts argument tables, parameter values and messages to and from the JSON of the HTTP API and
//! of export files. The broker and its tools share these rules.

pub mod properties;

use crate::parameter::{ParameterValue, owner, uris};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_codec::{Table, Value as Field};
use serde_json::{Map, Number, Value};
use std::sync::Arc;

/// The reason why a JSON value has no AMQP form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JsonError {
    /// A reason in words.
    Invalid(String),
    /// A reason that RabbitMQ gives as a tuple, such as `{not_int, priority}`.
    BadValue {
        /// The kind of defect.
        word: &'static str,
        /// The key or value that has it.
        subject: String,
    },
}

impl JsonError {
    fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid(reason.into())
    }

    fn bad_value(word: &'static str, subject: &str) -> Self {
        Self::BadValue { word, subject: subject.to_owned() }
    }
}

/// Converts a table to JSON. As in RabbitMQ, types that JSON lacks map to the nearest JSON type.
pub fn table(table: &Table) -> Map<String, Value> {
    table.iter().map(|(key, value)| (key.to_owned(), field(value))).collect()
}

fn field(value: &Field) -> Value {
    match value {
        Field::Bool(v) => (*v).into(),
        Field::Byte(v) => (*v).into(),
        Field::UnsignedByte(v) => (*v).into(),
        Field::Short(v) => (*v).into(),
        Field::UnsignedShort(v) => (*v).into(),
        Field::Int(v) => (*v).into(),
        Field::UnsignedInt(v) => (*v).into(),
        Field::Long(v) | Field::LongUpper(v) => (*v).into(),
        Field::Float(v) => float(f64::from(*v)),
        Field::Double(v) => float(*v),
        Field::Decimal { scale, value } => float(f64::from(*value) / 10f64.powi(i32::from(*scale))),
        Field::LongString(v) | Field::ByteArray(v) => String::from_utf8_lossy(v).into(),
        Field::Array(values) => Value::Array(values.iter().map(field).collect()),
        Field::Timestamp(v) => (*v).into(),
        Field::Table(inner) => table(inner).into(),
        Field::Void => Value::Null,
    }
}

fn float(value: f64) -> Value {
    Number::from_f64(value).map_or(Value::Null, Value::Number)
}

/// Converts JSON to a table. Integers become `Long` and strings become `LongString`.
// rabbitmq: rabbit_mgmt_util args
pub fn to_table(fields: &Map<String, Value>) -> Table {
    Table(fields.iter().map(|(key, value)| (key.clone(), to_field(value))).collect())
}

fn to_field(value: &Value) -> Field {
    match value {
        Value::Null => Field::Void,
        Value::Bool(v) => Field::Bool(*v),
        Value::Number(n) => {
            n.as_i64().map_or_else(|| Field::Double(n.as_f64().unwrap_or_default()), Field::Long)
        }
        Value::String(text) => Field::LongString(text.clone().into_bytes()),
        Value::Array(values) => Field::Array(values.iter().map(to_field).collect()),
        Value::Object(fields) => Field::Table(to_table(fields)),
    }
}

/// Fails if the value contains a `null`. Definitions files are not checked, because AMQP clients
/// can set void values and exports contain them.
// rabbitmq: rabbit_misc type_val
pub fn reject_null(value: &Value) -> Result<(), JsonError> {
    match value {
        Value::Null => Err(JsonError::invalid("null_not_allowed")),
        Value::Array(values) => values.iter().try_for_each(reject_null),
        Value::Object(fields) => fields.values().try_for_each(reject_null),
        _ => Ok(()),
    }
}

/// Converts a parameter value to JSON.
pub fn parameter(value: &ParameterValue) -> Value {
    match value {
        ParameterValue::Null => Value::Null,
        ParameterValue::Bool(v) => (*v).into(),
        ParameterValue::Integer(v) => (*v).into(),
        ParameterValue::Float(v) => float(*v),
        ParameterValue::String(text) => (**text).into(),
        ParameterValue::List(values) => Value::Array(values.iter().map(parameter).collect()),
        ParameterValue::Object(fields) => definition(fields).into(),
    }
}

/// Converts a policy definition to JSON.
pub fn definition(fields: &[(Arc<str>, ParameterValue)]) -> Map<String, Value> {
    fields.iter().map(|(key, value)| (key.to_string(), parameter(value))).collect()
}

/// Converts JSON to a parameter value.
pub fn to_parameter(value: &Value) -> ParameterValue {
    match value {
        Value::Null => ParameterValue::Null,
        Value::Bool(v) => ParameterValue::Bool(*v),
        Value::Number(n) => n.as_i64().map_or_else(
            || ParameterValue::Float(n.as_f64().unwrap_or_default()),
            ParameterValue::Integer,
        ),
        Value::String(text) => ParameterValue::String(text.as_str().into()),
        Value::Array(values) => ParameterValue::List(values.iter().map(to_parameter).collect()),
        Value::Object(fields) => ParameterValue::Object(to_definition(fields)),
    }
}

/// Formats JSON as an Erlang term.
pub fn term(value: &Value) -> String {
    crate::policy::term(&to_parameter(value))
}

/// Converts JSON to a policy definition.
pub fn to_definition(fields: &Map<String, Value>) -> Vec<(Arc<str>, ParameterValue)> {
    fields.iter().map(|(key, value)| (key.as_str().into(), to_parameter(value))).collect()
}

/// Removes the credentials from the shovels and upstreams in a response of `/api/parameters`.
pub fn redact_parameters(list: &mut Value) {
    for entry in list.as_array_mut().into_iter().flatten() {
        if entry["component"].as_str().is_some_and(owner::is_owned) {
            let value = uris::without_secrets(&to_parameter(&entry["value"]));
            entry["value"] = parameter(&value);
        }
    }
}

/// Returns an optional string field. `null` counts as absent.
pub fn optional_text<'a>(
    fields: &'a Map<String, Value>,
    key: &str,
) -> Result<Option<&'a str>, JsonError> {
    match fields.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(other) => Err(JsonError::invalid(format!("{key} is not a string: {other}"))),
    }
}

/// Decodes a message body whose `encoding` is `string` or `base64`.
pub fn decode_payload(payload: &str, encoding: &str) -> Result<Vec<u8>, JsonError> {
    match encoding {
        "string" => Ok(payload.as_bytes().to_vec()),
        "base64" => {
            STANDARD.decode(payload).map_err(|_| JsonError::bad_value("not_base64", payload))
        }
        other => Err(JsonError::bad_value("unsupported_encoding", other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn json_round_trips_through_tables() {
        let value = json!({"i": -5, "big": 9_000_000_000_i64, "f": 1.5, "s": "ü", "b": true,
                           "n": null, "l": [1, "x", {"y": 2}], "t": {"k": "v"}});
        let Value::Object(fields) = &value else { unreachable!() };
        assert_eq!(Value::Object(table(&to_table(fields))), value);
        assert_eq!(to_table(fields).get("i"), Some(&Field::Long(-5)));
        assert_eq!(to_table(fields).get("s"), Some(&Field::LongString("ü".into())));
        assert_eq!(parameter(&to_parameter(&value)), value);
    }

    #[test]
    fn amqp_only_types_map_to_nearest_json_type() {
        let of = |field_value| field(&field_value);
        assert_eq!(of(Field::Decimal { scale: 2, value: 275 }), json!(2.75));
        assert_eq!(of(Field::Timestamp(7)), json!(7));
        assert_eq!(of(Field::Double(f64::NAN)), Value::Null);
        assert_eq!(of(Field::ByteArray(vec![b'a'])), json!("a"));
    }
}
