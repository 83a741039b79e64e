//! Reads a line of a message export as the publish route would, so that a tool can check a whole
//! file before it publishes any of it.

use crate::stored_form;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_amqp10::{Additions, Message, Outbound, Stored};
use leveret_codec::Properties;
use leveret_model::json::{JsonError, decode_payload, optional_text, properties};
use leveret_model::limits::TTL_MS_MAX;
use leveret_model::record::sections::{SectionKind, Sections, SectionsBuf};
use serde_json::{Map, Value, json};

/// A valid message from a file.
#[derive(Debug)]
pub struct SavedMessage {
    properties: Vec<u8>,
    body: Vec<u8>,
    sections: SectionsBuf,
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
            Ok(Value::Object(fields)) => fields,
            Ok(_) => return Err(SHAPE.to_owned()),
            Err(error) => {
                return Err(format!("invalid JSON at column {}; {SHAPE}", error.column()));
            }
        };
        let text = |key| {
            let text = fields.get(key).and_then(Value::as_str);
            text.ok_or_else(|| format!("{key} is missing or is not a string"))
        };
        let payload = text("payload")?;
        let encoding = text("payload_encoding")?;
        let body = decode_payload(payload, encoding).map_err(|_| match encoding {
            "base64" => "payload is not valid base64",
            _ => "payload_encoding is neither string nor base64",
        })?;
        if fields.get("truncated") == Some(&Value::Bool(true)) {
            return Err("the payload is truncated; use export_messages".to_owned());
        }
        let properties = read_properties(&fields).map_err(describe)?;
        if Properties::new(&properties).expiration().is_some_and(|text| !is_expiration(text)) {
            return Err(format!("expiration is not a number of milliseconds up to {TTL_MS_MAX}"));
        }
        let sections = optional_text(&fields, "sections_base64").map_err(describe)?;
        let sections = read_sections(sections, &properties, &body)?;
        Ok(Self { properties, body, sections, is_text: encoding == "string" })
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

    /// Returns the encoded extension sections, which only the import route stores.
    #[must_use]
    pub fn sections(&self) -> &[u8] {
        self.sections.view().as_bytes()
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
        self.properties = edited.map_err(describe)?;
        Ok(())
    }

    /// Returns whether the line has the body as text, and not in base64.
    #[must_use]
    pub fn is_text(&self) -> bool {
        self.is_text
    }
}

/// Decodes the extension sections of an exported message with these properties and this body.
pub fn read_sections(
    base64: Option<&str>,
    properties: &[u8],
    body: &[u8],
) -> Result<SectionsBuf, String> {
    let invalid = || "the extension sections are not those of an exported message".to_owned();
    let bytes = STANDARD.decode(base64.unwrap_or_default()).map_err(|_| invalid())?;
    let sections = Sections::parse(&bytes).map_err(|_| invalid())?;
    let is_valid = sections == sections.carried()
        && sections.get(SectionKind::COMPACTION).is_none()
        && is_decodable(&stored_form(properties, body, sections));
    if is_valid { Ok(sections.into()) } else { Err(invalid()) }
}

/// Returns whether AMQP 1.0 consumers could decode a message. Deliveries trust a section's checksum
/// instead.
#[must_use]
pub fn is_decodable(message: &Stored<'_>) -> bool {
    if message.section.is_none() {
        return true;
    }
    let mut outbound = Outbound::default();
    let additions = Additions::default();
    let encoded = outbound.convert(message, &additions).parts().concat();
    Message::decode(&encoded).is_ok()
}

/// Reads the properties of a line. What a user has edited in `properties` overrides
/// `properties_base64`, which still gives the AMQP types of the rest.
fn read_properties(fields: &Map<String, Value>) -> Result<Vec<u8>, JsonError> {
    let encoded = properties::read(fields)?;
    // An empty object is a placeholder for the field, which RabbitMQ requires.
    let given =
        fields.get("properties").filter(|it| it.as_object().is_some_and(|it| !it.is_empty()));
    let (Some(_), Some(given)) = (optional_text(fields, "properties_base64")?, given) else {
        return Ok(encoded);
    };
    // Parsing can round a float, so both sides are parsed.
    let exported = properties::to_json(&encoded).to_string();
    let exported: Value = serde_json::from_str(&exported).unwrap_or_default();
    let mut changes = changed_keys(&exported, given);
    if let Some(headers @ Value::Object(_)) = changes.get_mut("headers") {
        *headers = changed_keys(&exported["headers"], headers).into();
    }
    if changes.is_empty() { Ok(encoded) } else { properties::edit(&encoded, &changes.into()) }
}

/// Returns the keys in which two objects differ, with the new value, or `null` for a removed key.
fn changed_keys(old: &Value, new: &Value) -> Map<String, Value> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
    keys.filter(|key| old[key] != new[key]).map(|key| (key.clone(), new[key].clone())).collect()
}

/// Returns the reason of an error in words.
fn describe(error: JsonError) -> String {
    match error {
        JsonError::Invalid(reason) => reason,
        JsonError::BadValue { subject, .. } => {
            format!("the property {subject} has a value of the wrong type or size")
        }
    }
}

fn is_expiration(text: &[u8]) -> bool {
    let ms = str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
    ms.and_then(|ms| u64::try_from(ms).ok()).is_some_and(|ms| ms <= TTL_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &Value) -> SavedMessage {
        SavedMessage::parse(&line.to_string()).unwrap()
    }

    #[test]
    fn sections_are_kept_unless_no_export_has_them() {
        let line = |sections: &[u8]| {
            let sections = STANDARD.encode(sections);
            json!({"properties": {}, "payload": "", "payload_encoding": "string", "sections_base64": sections})
        };
        assert_eq!(parse(&line(b"\x10\x01\x01\x00a")).sections(), b"\x10\x01\x01\x00a");
        for wrong in [&b"\x10\x01\x05\x00a"[..], b"\x01\x01\x00\x00", b"\x11\x01\x00\x00"] {
            let error = SavedMessage::parse(&line(wrong).to_string()).unwrap_err();
            assert!(error.contains("extension sections"), "{error}");
        }
    }
}
