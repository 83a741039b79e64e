//! Converts message properties between JSON and their AMQP encoding.

use crate::json::{self, JsonError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_codec::{Properties, PropertiesWriter, Table, TableView, TableWriter};
use serde_json::{Map, Value};

/// Converts encoded properties to JSON, omitting those that are not set.
// rabbitmq: a message without properties has an empty list
pub fn to_json(bytes: &[u8]) -> Value {
    let properties = Properties::new(bytes);
    let mut fields = Map::new();
    let mut put = |key: &str, value: Value| fields.insert(key.to_owned(), value);
    for (key, text) in [
        ("type", properties.type_()),
        ("user_id", properties.user_id()),
        ("app_id", properties.app_id()),
        ("cluster_id", properties.cluster_id()),
        ("message_id", properties.message_id()),
        ("expiration", properties.expiration()),
        ("reply_to", properties.reply_to()),
        ("correlation_id", properties.correlation_id()),
        ("content_encoding", properties.content_encoding()),
        ("content_type", properties.content_type()),
    ] {
        if let Some(text) = text {
            put(key, String::from_utf8_lossy(text).into());
        }
    }
    for (key, number) in [
        ("timestamp", properties.timestamp()),
        ("priority", properties.priority().map(u64::from)),
        ("delivery_mode", properties.delivery_mode().map(u64::from)),
    ] {
        if let Some(number) = number {
            put(key, number.into());
        }
    }
    if let Some(headers) = properties.headers() {
        put(
            "headers",
            Table::try_from(headers).map_or(Value::Null, |table| json::table(&table).into()),
        );
    }
    if fields.is_empty() { Value::Array(Vec::new()) } else { Value::Object(fields) }
}

/// Encodes the `properties` field of a request body. Unknown keys are ignored. The field
/// `properties_base64` of an exported message takes precedence, because it keeps the AMQP types.
pub fn read(fields: &Map<String, Value>) -> Result<Vec<u8>, JsonError> {
    if let Some(text) = json::optional_text(fields, "properties_base64")? {
        let bytes = STANDARD.decode(text).ok().filter(|it| Properties::new(it).check().is_ok());
        return bytes.ok_or_else(|| JsonError::invalid("properties_base64 is invalid"));
    }
    let given = match fields.get("properties") {
        Some(Value::Object(given)) => given,
        // RabbitMQ renders an empty object as an empty list, and clients send that back.
        Some(Value::Array(values)) if values.is_empty() => &Map::new(),
        _ => return Err(JsonError::invalid("properties is not an object")),
    };
    let text = |key| text(given, key);
    let headers = match given.get("headers") {
        None | Some(Value::Null) => None,
        Some(Value::Object(headers)) => {
            headers.values().try_for_each(json::reject_null)?;
            let table = json::to_table(headers);
            table.check().map_err(|error| JsonError::invalid(error.to_string()))?;
            Some(table.to_bytes())
        }
        Some(Value::Array(values)) if values.is_empty() => Some(Vec::new()),
        Some(_) => return Err(JsonError::bad_value("not_a_table", "headers")),
    };
    let writer = PropertiesWriter {
        content_type: text("content_type")?,
        content_encoding: text("content_encoding")?,
        headers: headers.as_deref(),
        delivery_mode: number(given, "delivery_mode")?,
        priority: number(given, "priority")?,
        correlation_id: text("correlation_id")?,
        reply_to: text("reply_to")?,
        expiration: text("expiration")?,
        message_id: text("message_id")?,
        timestamp: number(given, "timestamp")?,
        type_: text("type")?,
        user_id: text("user_id")?,
        app_id: text("app_id")?,
        cluster_id: text("cluster_id")?,
    };
    writer.to_bytes().map_err(|error| JsonError::invalid(error.to_string()))
}

/// Applies `changes` to encoded properties. A `null` removes a property or a header. Properties and
/// headers that are not named keep their bytes.
pub fn edit(original: &[u8], changes: &Value) -> Result<Vec<u8>, JsonError> {
    let Value::Object(changes) = changes else {
        return Err(JsonError::invalid("properties is not an object"));
    };
    let old = Properties::new(original);
    let headers = match changes.get("headers") {
        None => old.headers().map(|headers| headers.as_bytes().to_vec()),
        Some(Value::Null) => None,
        Some(Value::Object(new)) => Some(edit_headers(old.headers().unwrap_or_default(), new)?),
        Some(_) => return Err(JsonError::bad_value("not_a_table", "headers")),
    };
    let mut edit = Edit { changes, known: vec!["headers"] };
    let writer = PropertiesWriter {
        content_type: edit.apply("content_type", old.content_type(), text)?,
        content_encoding: edit.apply("content_encoding", old.content_encoding(), text)?,
        headers: headers.as_deref(),
        delivery_mode: edit.apply("delivery_mode", old.delivery_mode(), number)?,
        priority: edit.apply("priority", old.priority(), number)?,
        correlation_id: edit.apply("correlation_id", old.correlation_id(), text)?,
        reply_to: edit.apply("reply_to", old.reply_to(), text)?,
        expiration: edit.apply("expiration", old.expiration(), text)?,
        message_id: edit.apply("message_id", old.message_id(), text)?,
        timestamp: edit.apply("timestamp", old.timestamp(), number)?,
        type_: edit.apply("type", old.type_(), text)?,
        user_id: edit.apply("user_id", old.user_id(), text)?,
        app_id: edit.apply("app_id", old.app_id(), text)?,
        cluster_id: edit.apply("cluster_id", old.cluster_id(), text)?,
    };
    if let Some(unknown) = changes.keys().find(|key| !edit.known.contains(&key.as_str())) {
        let known = edit.known.join(", ");
        let reason = format!("unknown property {unknown}; valid properties are {known}");
        return Err(JsonError::invalid(reason));
    }
    writer.to_bytes().map_err(|error| JsonError::invalid(error.to_string()))
}

/// The changes to a message's properties, and the names that have been looked up in them.
struct Edit<'a> {
    changes: &'a Map<String, Value>,
    known: Vec<&'static str>,
}

impl<'a> Edit<'a> {
    fn apply<T>(
        &mut self,
        key: &'static str,
        old: Option<T>,
        read: impl FnOnce(&'a Map<String, Value>, &str) -> Result<Option<T>, JsonError>,
    ) -> Result<Option<T>, JsonError> {
        self.known.push(key);
        match self.changes.get(key) {
            None => Ok(old),
            Some(Value::Null) => Ok(None),
            Some(_) => read(self.changes, key),
        }
    }
}

fn edit_headers(old: TableView<'_>, changes: &Map<String, Value>) -> Result<Vec<u8>, JsonError> {
    let mut set = changes.clone();
    set.retain(|_, value| !value.is_null());
    let set = json::to_table(&set);
    set.check().map_err(|error| JsonError::invalid(error.to_string()))?;
    let is_changed = |key| str::from_utf8(key).is_ok_and(|key| changes.contains_key(key));
    let mut bytes = Vec::new();
    let mut writer = TableWriter::new(&mut bytes);
    for field in old.fields().map_while(Result::ok).filter(|field| !is_changed(field.key)) {
        writer.copy(&field);
    }
    set.write_to(&mut writer);
    Ok(bytes)
}

fn text<'a>(given: &'a Map<String, Value>, key: &str) -> Result<Option<&'a [u8]>, JsonError> {
    match given.get(key) {
        None => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.as_bytes())),
        Some(_) => Err(JsonError::bad_value("not_string", key)),
    }
}

fn number<N: TryFrom<u64>>(given: &Map<String, Value>, key: &str) -> Result<Option<N>, JsonError> {
    let number = match given.get(key) {
        None => return Ok(None),
        Some(value) => value.as_u64().and_then(|number| N::try_from(number).ok()),
    };
    number.map(Some).ok_or_else(|| JsonError::bad_value("not_int", key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_codec::Value as Field;
    use serde_json::json;

    fn encode(headers: &[(&str, Field)], rest: PropertiesWriter<'_>) -> Vec<u8> {
        let fields = headers.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
        let headers = Table(fields.collect()).to_bytes();
        PropertiesWriter { headers: Some(&headers), ..rest }.to_bytes().unwrap()
    }

    #[test]
    fn edit_changes_only_the_named_properties_and_headers() {
        let kept = ("kept", Field::Short(7));
        let rest = PropertiesWriter { message_id: Some(b"\xff"), ..PropertiesWriter::default() };
        let headers = [("gone", true.into()), kept.clone(), ("set", 1.into())];
        let original = encode(&headers, PropertiesWriter { expiration: Some(b"5"), ..rest });
        assert_eq!(edit(&original, &json!({})).unwrap(), original);
        let changes =
            json!({"expiration": null, "priority": 2, "headers": {"gone": null, "set": "x"}});
        let rest = PropertiesWriter { priority: Some(2), ..rest };
        assert_eq!(edit(&original, &changes).unwrap(), encode(&[kept, ("set", "x".into())], rest));
        for wrong in [json!({"prio": 1}), json!({"priority": 256}), json!({"headers": 1}), json!(1)]
        {
            assert!(edit(&original, &wrong).is_err(), "{wrong}");
        }
    }
}
