//! Reads request bodies within size and time limits and parses them as JSON, with RabbitMQ's
//! lenient type conversions and error texts.

use crate::State;
use crate::error::ApiError;
use crate::json;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, header};
use leveret_engine::view::Table;
use multer::Multipart;
use serde_json::{Map, Value, json};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for receiving a body. It allows for a large definitions file on a slow link.
const BODY_TIME_MAX: Duration = Duration::from_secs(120);

/// An oversized body is read and discarded up to this size. A client that is still sending does not
/// read the response, and would otherwise see only a closed connection.
const DISCARD_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Reads a body of at most `bytes_max` bytes. Returns `None` if it is larger or truncated.
async fn read(mut body: Body, bytes_max: usize) -> Option<Vec<u8>> {
    let (mut bytes, mut received) = (Vec::new(), 0);
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let Ok(data) = frame.ok()?.into_data() else { continue };
        received += data.len();
        if received <= bytes_max {
            bytes.extend_from_slice(&data);
        } else if received <= DISCARD_BYTES_MAX {
            bytes = Vec::new();
        } else {
            return None;
        }
    }
    (received <= bytes_max).then_some(bytes)
}

/// The top-level fields of a JSON body. An empty body has none.
#[derive(Debug, Default)]
pub(crate) struct Fields(pub(crate) Map<String, Value>);

impl FromRequest<Arc<State>> for Fields {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &Arc<State>) -> Result<Self, ApiError> {
        Self::read(request, state.body_bytes_max).await
    }
}

impl Fields {
    /// Reads and parses a body of at most `bytes_max` bytes.
    pub(crate) async fn read(request: Request, bytes_max: usize) -> Result<Self, ApiError> {
        let boundary = boundary(request.headers());
        let read = read(request.into_body(), bytes_max);
        let bytes = tokio::time::timeout(BODY_TIME_MAX, read)
            .await
            .map_err(|_| ApiError::bad_request("The request body took too long"))?
            .ok_or_else(|| ApiError::bad_request("Exceeded HTTP request body size limit"))?;
        match boundary {
            None => Self::parse(&bytes),
            Some(boundary) => {
                Self::parse(&file_of(bytes, boundary).await.ok_or_else(ApiError::not_json)?)
            }
        }
    }
}

/// Returns the multipart boundary if the body is a form upload, as sent by browsers and `curl -F
/// file=@definitions.json`.
fn boundary(headers: &HeaderMap) -> Option<String> {
    multer::parse_boundary(headers.get(header::CONTENT_TYPE)?.to_str().ok()?).ok()
}

/// Returns the content of the form part named `file`.
// rabbitmq: rabbit_mgmt_wm_definitions, seen with 3.10 and 4.3
async fn file_of(form: Vec<u8>, boundary: String) -> Option<Bytes> {
    let mut parts = Multipart::new(Body::from(form).into_data_stream(), boundary);
    while let Some(part) = parts.next_field().await.ok()? {
        if part.name() == Some("file") {
            return part.bytes().await.ok();
        }
    }
    None
}

impl Fields {
    /// Parses a body as a JSON object.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ApiError> {
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self::default());
        }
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
        match self.get(key) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(other) => Err(ApiError::bad_request(format!("{key} is not a string: {other}"))),
        }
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
            Some(Value::Object(fields)) => Ok(json::to_table(fields)),
            // RabbitMQ renders an empty object as an empty list, and clients send that back.
            Some(Value::Array(values)) if values.is_empty() => Ok(Table::new()),
            Some(other) => {
                Err(ApiError::bad_request(format!("arguments is not an object: {other}")))
            }
        }
    }

    /// Fails if `arguments` contains a `null`.
    pub(crate) fn reject_null_arguments(&self) -> Result<(), ApiError> {
        self.get("arguments").map_or(Ok(()), json::reject_null)
    }

    /// Returns a list of strings, given as a JSON array or as a comma-separated string.
    pub(crate) fn string_list(&self, key: &str) -> Result<Option<Vec<Arc<str>>>, ApiError> {
        let wrong = |value: &Value| {
            ApiError::bad_request(format!("{key} is not a list of strings: {value}"))
        };
        match self.get(key) {
            None => Ok(None),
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

    #[tokio::test]
    async fn extracts_file_from_multipart_form() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, "multipart/form-data; boundary=b".parse().unwrap());
        let form = b"--b\r\nContent-Disposition: form-data; name=\"x\"\r\n\r\n1\r\n--b\r\n\
            Content-Disposition: form-data; name=\"file\"; filename=\"d.json\"\r\n\r\n{}\r\n--b--\r\n";
        let file = file_of(form.to_vec(), boundary(&headers).unwrap()).await;
        assert_eq!(file.as_deref(), Some(&b"{}"[..]));
        assert_eq!(file_of(form.to_vec(), "c".to_owned()).await, None);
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
