//! Reads a line of a message export as the publish route would, so that a tool can check a whole
//! file before it publishes any of it.

use super::{decode_payload, properties};
use crate::body::Fields;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_engine::limits::TTL_MS_MAX;
use leveret_engine::view::Properties;
use serde_json::{Value, json};

/// A valid message from a file.
#[doc(hidden)]
#[derive(Debug)]
pub struct SavedMessage {
    properties: Vec<u8>,
    body: Vec<u8>,
    /// Whether the line has the body as text, and not in base64.
    is_text: bool,
}

impl SavedMessage {
    /// Parses a JSON object with `properties`, `payload` and `payload_encoding`.
    ///
    /// # Errors
    /// Returns the reason why no broker would accept the message. It never quotes the payload.
    pub fn parse(line: &str) -> Result<Self, String> {
        const SHAPE: &str = "expected one JSON object per line";
        let fields = match serde_json::from_str(line) {
            Ok(Value::Object(fields)) => Fields(fields),
            Ok(_) => return Err(SHAPE.to_owned()),
            Err(error) => {
                return Err(format!("invalid JSON at column {}; {SHAPE}", error.column()));
            }
        };
        let text = |key| {
            let text = fields.get(key).and_then(Value::as_str);
            text.ok_or_else(|| format!("{key} is missing or is not a string"))
        };
        let (payload, encoding) = (text("payload")?, text("payload_encoding")?);
        let body = decode_payload(payload, encoding).map_err(|_| match encoding {
            "base64" => "payload is not valid base64",
            _ => "payload_encoding is neither string nor base64",
        })?;
        if fields.get("truncated") == Some(&Value::Bool(true)) {
            return Err("the payload is truncated; use export_messages".to_owned());
        }
        let properties = properties::read(&fields).map_err(|error| error.reason())?;
        if Properties::new(&properties).expiration().is_some_and(|text| !is_expiration(text)) {
            return Err(format!("expiration is not a number of milliseconds up to {TTL_MS_MAX}"));
        }
        Ok(Self { properties, body, is_text: encoding == "string" })
    }

    /// Returns the properties in their AMQP encoding.
    #[must_use]
    pub fn properties(&self) -> &[u8] {
        &self.properties
    }

    /// Returns the payload.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Returns whether the message has a header.
    #[must_use]
    pub fn has_header(&self, name: &str) -> bool {
        Properties::new(&self.properties).headers().is_some_and(|all| all.get(name).is_some())
    }

    /// Gives a header another name, or removes it for `None`. Other headers keep their bytes.
    ///
    /// # Errors
    /// Returns the reason why the changed properties cannot be encoded.
    pub fn rename_header(&mut self, name: &str, new_name: Option<&str>) -> Result<(), String> {
        if !self.has_header(name) {
            return Ok(());
        }
        let mut headers = json!({name: null});
        if let Some(new_name) = new_name {
            headers[new_name] = properties::to_json(&self.properties)["headers"][name].clone();
        }
        let edited = properties::edit(&self.properties, &json!({"headers": headers}));
        self.properties = edited.map_err(|error| error.reason())?;
        Ok(())
    }

    /// Returns a body for the publish route. RabbitMQ accepts it too.
    #[must_use]
    pub fn into_publish_request(self, routing_key: &str) -> Value {
        let (payload, encoding) = if self.is_text {
            (String::from_utf8_lossy(&self.body).into_owned(), "string")
        } else {
            (STANDARD.encode(&self.body), "base64")
        };
        let shown = Some(properties::to_json(&self.properties)).filter(Value::is_object);
        json!({
            "routing_key": routing_key,
            "properties": shown.unwrap_or_else(|| json!({})),
            "properties_base64": STANDARD.encode(&self.properties),
            "payload": payload,
            "payload_encoding": encoding,
        })
    }
}

fn is_expiration(text: &[u8]) -> bool {
    let ms = str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
    ms.and_then(|ms| u64::try_from(ms).ok()).is_some_and(|ms| ms <= TTL_MS_MAX)
}
