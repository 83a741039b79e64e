//! The flags that select messages, shared by the verbs that browse, export, redrive and delete.

use serde_json::{Map, Value, json};

/// The conditions that selected messages must all meet.
#[derive(Debug, Default, clap::Args)]
pub(super) struct MessageFilter {
    /// Select the message with this id, as shown by `browse`; may be repeated.
    #[arg(long = "id", value_name = "ID")]
    pub(super) ids: Vec<String>,
    /// Select messages that were first dead-lettered from this queue.
    #[arg(long = "died-in", value_name = "QUEUE")]
    died_in: Option<String>,
    /// Select messages that were first dead-lettered for this reason: `rejected`, `expired`,
    /// `maxlen` or `delivery_limit`.
    #[arg(long)]
    reason: Option<String>,
    /// Select messages whose consumer gave this reason (the header `x-dead-letter-reason`).
    #[arg(long = "dead-letter-reason", value_name = "TEXT")]
    dead_letter_reason: Option<String>,
    /// Select messages that were dead-lettered at least this many seconds ago. Except in `redrive`,
    /// other messages count from their timestamp or their arrival.
    #[arg(long = "older-than", value_name = "SECONDS")]
    older_than: Option<u64>,
    /// Select messages that were dead-lettered, timestamped or enqueued within this many seconds.
    #[arg(long = "newer-than", value_name = "SECONDS")]
    newer_than: Option<u64>,
    /// Select messages that wait for a delayed retry.
    #[arg(long)]
    delayed: bool,
    /// Select messages with this routing key, now or before they were dead-lettered.
    #[arg(long = "routing-key", value_name = "KEY")]
    routing_key: Option<String>,
    /// Select messages from this exchange, now or before they were dead-lettered.
    #[arg(long, value_name = "NAME")]
    exchange: Option<String>,
    /// Select messages with this header; may be repeated.
    #[arg(long = "header", value_name = "NAME[=VALUE]")]
    headers: Vec<String>,
    /// Select messages with this property, such as `message_id=42` or AMQP 1.0's `subject=new`; may
    /// be repeated.
    #[arg(long = "property", value_name = "NAME[=VALUE]")]
    properties: Vec<String>,
    // An empty text, as from an unset shell variable, would select every message.
    /// Select messages whose body contains this text.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    body: Option<String>,
    /// Select messages with this field in their JSON body, such as `order.id=42`; may be repeated.
    #[arg(long = "field", value_name = "PATH[=VALUE]")]
    fields: Vec<String>,
}

impl MessageFilter {
    /// Returns the API's `filter` object, which does not contain the ids.
    pub(super) fn to_json(&self) -> anyhow::Result<Map<String, Value>> {
        let all = [
            ("died_in", json!(self.died_in)),
            ("reason", json!(self.reason)),
            ("dead_letter_reason", json!(self.dead_letter_reason)),
            ("older_than", json!(self.older_than)),
            ("newer_than", json!(self.newer_than)),
            ("delayed", json!(self.delayed.then_some(true))),
            ("routing_key", json!(self.routing_key)),
            ("exchange", json!(self.exchange)),
            ("headers", entries(&self.headers)?),
            ("properties", entries(&self.properties)?),
            ("body", json!(self.body)),
            ("json", entries(&self.fields)?),
        ];
        Ok(without_nulls(all))
    }
}

/// Builds an object from the entries that have a value.
fn without_nulls<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Map<String, Value> {
    let given = entries.into_iter().filter(|(_, value)| !value.is_null());
    given.map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Converts `NAME[=VALUE]` arguments to an object, or to `null` if there are none.
fn entries(arguments: &[String]) -> anyhow::Result<Value> {
    let mut all = Map::new();
    for argument in arguments {
        let (name, value) = match argument.split_once('=') {
            Some((name, value)) => (name, value.into()),
            None => (argument.as_str(), Value::Null),
        };
        anyhow::ensure!(all.insert(name.to_owned(), value).is_none(), "{name} is given twice");
    }
    Ok(if all.is_empty() { Value::Null } else { all.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_become_conditions_and_none_is_dropped() {
        let filter = |fields: &[&str]| {
            let fields = fields.iter().map(|&field| field.to_owned()).collect();
            MessageFilter { fields, older_than: Some(5), ..MessageFilter::default() }.to_json()
        };
        let expected = json!({"older_than": 5, "json": {"a.b": "x=y", "c": null}});
        assert_eq!(Value::Object(filter(&["a.b=x=y", "c"]).unwrap()), expected);
        assert!(filter(&["a=1", "a=2"]).is_err());
    }
}
