//! Turns the fields of a shovel or federation upstream into its runtime parameter.

use Kind::{Boolean, Json, Number, Text};
use anyhow::{Context as _, ensure};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

type Fields<'a> = BTreeMap<&'a str, &'a str>;

#[derive(Clone, Copy)]
enum Kind {
    Boolean,
    Json,
    Number,
    Text,
}

/// Each field, with its key in the parameter.
// rabbitmq: rabbitmqadmin 2.35
const KEYS: [(&str, &str, Kind); 28] = [
    ("source_uri", "src-uri", Text),
    ("source_address", "src-address", Text),
    ("source_queue", "src-queue", Text),
    ("source_exchange", "src-exchange", Text),
    ("source_exchange_routing_key", "src-exchange-key", Text),
    ("predeclared_source", "src-predeclared", Boolean),
    ("destination_uri", "dest-uri", Text),
    ("destination_address", "dest-address", Text),
    ("destination_queue", "dest-queue", Text),
    ("destination_exchange", "dest-exchange", Text),
    ("destination_exchange_routing_key", "dest-exchange-key", Text),
    ("predeclared_destination", "dest-predeclared", Boolean),
    ("publish_properties", "dest-publish-properties", Json),
    ("uri", "uri", Text),
    ("ack_mode", "ack-mode", Text),
    ("reconnect_delay", "reconnect-delay", Number),
    ("prefetch_count", "prefetch-count", Number),
    ("trust_user_id", "trust-user-id", Boolean),
    ("bind_using_nowait", "bind-nowait", Boolean),
    ("channel_use_mode", "channel-use-mode", Text),
    ("queue_name", "queue", Text),
    ("consumer_tag", "consumer-tag", Text),
    ("exchange_name", "exchange", Text),
    ("queue_type", "queue-type", Text),
    ("max_hops", "max-hops", Number),
    ("resource_cleanup_mode", "resource-cleanup-mode", Text),
    ("ttl", "expires", Number),
    ("message_ttl", "message-ttl", Number),
];

/// The fields that have no meaning without another.
const REQUIRES: [(&str, &str); 3] = [
    ("source_exchange_routing_key", "source_exchange"),
    ("destination_exchange_routing_key", "destination_exchange"),
    ("consumer_tag", "queue_name"),
];

/// Returns the request body for a shovel. One with addresses uses AMQP 1.0.
pub(super) fn shovel(fields: &Fields<'_>) -> anyhow::Result<Value> {
    let mut value = definition(fields)?;
    for (end, prefix) in [("source", "src"), ("destination", "dest")] {
        let has = |name: &str| fields.contains_key(format!("{end}_{name}").as_str());
        ensure!(
            has("address") || has("queue") != has("exchange"),
            "exactly one of {end}_queue and {end}_exchange is required"
        );
        let protocol = if has("address") { "amqp10" } else { "amqp091" };
        value.insert(format!("{prefix}-protocol"), protocol.into());
    }
    Ok(json!({"value": value}))
}

/// Returns the request body for a federation upstream.
pub(super) fn upstream(fields: &Fields<'_>) -> anyhow::Result<Value> {
    let value = definition(fields)?;
    Ok(json!({"value": value}))
}

fn definition(fields: &Fields<'_>) -> anyhow::Result<Map<String, Value>> {
    for (field, other) in REQUIRES {
        ensure!(!fields.contains_key(field) || fields.contains_key(other), "{field} needs {other}");
    }
    let mut definition = Map::new();
    for (field, key, kind) in KEYS {
        let Some(&text) = fields.get(field) else { continue };
        let (value, expected) = match kind {
            Boolean => (text.to_lowercase().parse::<bool>().ok().map(Value::from), "true or false"),
            Json => (serde_json::from_str(text).ok(), "valid JSON"),
            Number => (text.parse::<u32>().ok().map(Value::from), "a whole number"),
            Text => (Some(text.into()), "text"),
        };
        let value = value.with_context(|| format!("{field} is not {expected}"))?;
        definition.insert(key.to_owned(), value);
    }
    Ok(definition)
}
