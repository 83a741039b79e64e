//! Parses request bodies as JSON, with RabbitMQ's lenient type conversions and error texts.

mod document;
mod receive;
mod shape;

pub(crate) use document::Document;
pub(crate) use receive::{RequestBody, limit_anonymous};

use crate::error::ApiError;
use crate::json;
use leveret_model::view::Table;
use serde_json::{Map, Value, json};
use shape::{Shape, too_many_values};
use std::sync::Arc;

/// Maximum number of items in a comma-separated string.
const WORDS_MAX: usize = 100_000;

/// The top-level fields of a JSON body. An empty body has none.
#[derive(Debug, Default)]
pub(crate) struct Fields(pub(crate) Map<String, Value>);

impl Fields {
    /// Parses a body as a JSON object, unless that would take too much memory.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ApiError> {
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self::default());
        }
        Shape::of(bytes).check_tree()?;
        match serde_json::from_slice(bytes) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(Value::Null) => Ok(Self::default()),
            // rabbitmq: rabbit_mgmt_util decode
            Ok(Value::String(_)) => Err(ApiError::bad_request(
                "invalid payload: the request body JSON-decoded to a string. Is the input \
                 doubly-JSON-encoded?",
            )),
            _ => Err(ApiError::not_json()),
        }
    }

    /// Serialises the body again, for forwarding to another node.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).unwrap_or_default()
    }

    /// Returns the value of a field. `null` counts as absent.
    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.0.get(key).filter(|value| !value.is_null())
    }

    /// Fails if any of the keys is missing. The error lists all missing keys.
    pub(crate) fn require(&self, keys: &[&str]) -> Result<(), ApiError> {
        let missing: Vec<String> = keys
            .iter()
            .filter(|key| !self.0.contains_key(**key))
            .map(|key| format!("{{key_missing,{key}}}"))
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(ApiError::bad_request(format!("[{}]", missing.join(","))))
    }

    /// Returns an optional string field.
    pub(crate) fn text(&self, key: &str) -> Result<Option<&str>, ApiError> {
        Ok(json::optional_text(&self.0, key)?)
    }

    /// Returns a required string field.
    pub(crate) fn required_text(&self, key: &str) -> Result<&str, ApiError> {
        self.require(&[key])?;
        self.text(key)?.ok_or_else(|| ApiError::bad_request(format!("{key} is not a string: null")))
    }

    /// Returns a boolean field, which older tools send as a string. An absent field is false.
    // rabbitmq: rabbitmqadmin v1 sends "true"
    pub(crate) fn flag(&self, key: &str) -> Result<bool, ApiError> {
        match self.get(key) {
            None => Ok(false),
            Some(Value::Bool(value)) => Ok(*value),
            Some(Value::String(text)) if text == "true" => Ok(true),
            Some(Value::String(text)) if text == "false" => Ok(false),
            Some(Value::String(text)) => Err(ApiError::bad_value("not_boolean", text)),
            Some(other) => Err(ApiError::bad_request(json!(["not_boolean", other]))),
        }
    }

    /// Returns an integer field, which older tools send as a string.
    pub(crate) fn integer(&self, key: &str) -> Result<Option<i64>, ApiError> {
        let wrong =
            |value: &Value| ApiError::bad_request(format!("{key} is not a number: {value}"));
        match self.get(key) {
            None => Ok(None),
            Some(Value::String(text)) => {
                text.parse().map(Some).map_err(|_| wrong(&Value::String(text.clone())))
            }
            Some(value) => value.as_i64().map(Some).ok_or_else(|| wrong(value)),
        }
    }

    /// Returns the `arguments` object as a table, which is empty if the field is absent.
    pub(crate) fn arguments(&self) -> Result<Table, ApiError> {
        match self.get("arguments") {
            None => Ok(Table::new()),
            Some(Value::Object(fields)) => {
                let table = json::to_table(fields);
                table.check().map_err(|error| ApiError::bad_request(error.to_string()))?;
                Ok(table)
            }
            // RabbitMQ renders an empty object as an empty list, and clients send that back.
            Some(Value::Array(values)) if values.is_empty() => Ok(Table::new()),
            Some(other) => {
                Err(ApiError::bad_request(format!("arguments is not an object: {other}")))
            }
        }
    }

    /// Fails if `arguments` contains a `null`.
    pub(crate) fn reject_null_arguments(&self) -> Result<(), ApiError> {
        Ok(self.get("arguments").map_or(Ok(()), json::reject_null)?)
    }

    /// Returns a list of strings, given as a JSON array or as a comma-separated string.
    pub(crate) fn string_list(&self, key: &str) -> Result<Option<Vec<Arc<str>>>, ApiError> {
        let wrong = |value: &Value| {
            ApiError::bad_request(format!("{key} is not a list of strings: {value}"))
        };
        match self.get(key) {
            None => Ok(None),
            Some(Value::String(text)) if text.split(',').count() > WORDS_MAX => {
                Err(too_many_values())
            }
            Some(Value::String(text)) => {
                let string_list = text.split(',').map(str::trim).filter(|word| !word.is_empty());
                Ok(Some(string_list.map(Arc::from).collect()))
            }
            Some(Value::Array(values)) => values
                .iter()
                .map(|value| value.as_str().map(Arc::from).ok_or_else(|| wrong(value)))
                .collect::<Result<_, _>>()
                .map(Some),
            Some(other) => Err(wrong(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(text: &str) -> Fields {
        Fields::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn empty_body_is_accepted_and_non_object_is_rejected() {
        assert!(fields("  \n").0.is_empty());
        assert!(Fields::parse(b"[]").is_err());
        assert!(Fields::parse(b"{").is_err());
    }

    #[test]
    fn small_text_cannot_become_a_large_value() {
        let nested = |depth| format!("{}1{}", r#"{"arguments":"#.repeat(depth), "}".repeat(depth));
        let arrays = format!(r#"{{"a":[{}0]}}"#, "[0],".repeat(100_000));
        assert_eq!(Fields::parse(arrays.as_bytes()).unwrap_err(), too_many_values());
        assert_eq!(Fields::parse(nested(1000).as_bytes()).unwrap_err(), ApiError::not_json());
        assert!(fields(&nested(65)).arguments().is_ok());
        assert!(fields(&nested(66)).arguments().is_err());
        let words = fields(&format!(r#"{{"tags":"{}"}}"#, "a,".repeat(WORDS_MAX)));
        assert_eq!(words.string_list("tags"), Err(too_many_values()));
    }

    #[test]
    fn accepts_booleans_numbers_and_lists_as_strings() {
        let body = fields(r#"{"a":"true","b":false,"n":"7","m":8,"t":"x, y","l":["z"],"u":null}"#);
        assert!(body.flag("a").unwrap());
        assert!(!body.flag("b").unwrap());
        assert!(!body.flag("absent").unwrap());
        assert_eq!(body.integer("n").unwrap(), Some(7));
        assert_eq!(body.integer("m").unwrap(), Some(8));
        assert_eq!(body.integer("u").unwrap(), None);
        assert_eq!(body.string_list("t").unwrap().unwrap(), [Arc::from("x"), Arc::from("y")]);
        assert_eq!(body.string_list("l").unwrap().unwrap(), [Arc::from("z")]);
        for bad in ["t", "m"] {
            assert!(body.flag(bad).is_err());
        }
        assert!(body.integer("t").is_err());
        assert!(body.string_list("m").is_err());
    }

    #[test]
    fn error_lists_all_missing_keys() {
        let error = fields(r#"{"a":1}"#).require(&["a", "b", "c"]).unwrap_err();
        assert_eq!(error, ApiError::bad_request("[{key_missing,b},{key_missing,c}]"));
    }
}
