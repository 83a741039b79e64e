//! Translates the keys of `rabbitmq.conf` that concern MQTT, and the anonymous login that it shares
//! with AMQP 1.0.

use super::keys::{address, assign, expect_none, push};
use crate::schema::scalar_keys;
use crate::table::{leaf, put};
use toml::{Table, Value};

/// The keys of `[mqtt]` that have another name in `rabbitmq.conf`.
const RENAMED: [&str; 3] = ["anonymous_pass", "anonymous_user", "set_client_id_annotation"];

const EXPIRY: &str = "mqtt.max_session_expiry_interval_seconds";

/// Returns the keys below `mqtt` that keep their name, including those that RabbitMQ lacks.
fn same_keys() -> impl Iterator<Item = &'static str> {
    scalar_keys("mqtt").filter(|name| !RENAMED.contains(name))
}

/// Returns the most common keys, as candidates for a spelling hint.
pub(super) fn common_keys() -> impl Iterator<Item = String> {
    let names = same_keys().chain(["listeners.ssl.$", "listeners.tcp.$"]);
    names.map(|name| format!("mqtt.{name}"))
}

/// Adds a setting. Returns `false` if it is none of these keys.
///
/// # Errors
/// Returns the reason why the value is invalid.
pub(super) fn add(
    table: &mut Table,
    known: &Table,
    words: &[&str],
    value: &str,
) -> Result<bool, String> {
    let listen = |kind: &str| if kind == "ssl" { "mqtt.tls_listen" } else { "mqtt.listen" };
    match words {
        ["mqtt", "listeners", kind @ ("tcp" | "ssl")] => {
            expect_none(value)?;
            put(table, listen(kind), Value::Array(Vec::new()));
        }
        ["mqtt", "listeners", kind @ ("tcp" | "ssl"), _] => {
            push(table, listen(kind), &address(value))
        }
        // These older keys sort after the ones that replace them.
        ["mqtt", "default_user"] if leaf(table, "mqtt.anonymous_user").is_some() => {}
        ["mqtt", "default_pass"] if leaf(table, "mqtt.anonymous_pass").is_some() => {}
        ["anonymous_login_user"] | ["mqtt", "default_user"] => {
            let user = anonymous_user(value);
            put(table, "mqtt.anonymous_user", user.into());
            if words.len() == 1 {
                put(table, "amqp10.anonymous_user", user.into());
            }
        }
        ["anonymous_login_pass"] | ["mqtt", "default_pass"] => {
            put(table, "mqtt.anonymous_pass", value.into());
            if words.len() == 1 {
                put(table, "amqp10.anonymous_pass", value.into());
            }
        }
        ["mqtt", "max_session_expiry_interval_seconds"] if value == "infinity" => {
            put(table, EXPIRY, u32::MAX.into());
        }
        // The older key, in milliseconds, sorts after the one that replaces it.
        ["mqtt", "subscription_ttl"] if leaf(table, EXPIRY).is_some() => {}
        ["mqtt", "subscription_ttl"] => {
            let seconds = match value.parse::<u64>() {
                Ok(ms) => u32::try_from(ms.div_ceil(1000)).unwrap_or(u32::MAX),
                Err(_) if matches!(value, "undefined" | "infinity") => u32::MAX,
                Err(_) => return Err("expected milliseconds or undefined".to_owned()),
            };
            put(table, EXPIRY, seconds.into());
        }
        // The key of RabbitMQ 3.x sorts before the one that replaces it. It has no password, so
        // only the value that forbids anonymous logins applies.
        ["amqp1_0", "default_user"] if anonymous_user(value).is_empty() => {
            put(table, "amqp10.anonymous_user", anonymous_user(value).into());
        }
        ["mqtt", "message_interceptors", "incoming", "set_client_id_annotation", "enabled"]
        | ["mqtt", "message_interceptors", "rabbit_mqtt_msg_interceptor_client_id"] => {
            assign(table, known, "mqtt.set_client_id_annotation", value)?;
        }
        ["mqtt", "retained_message_store", "max_messages"] => {
            assign(table, known, "mqtt.max_retained_messages", retained_limit(value)?)?;
        }
        ["mqtt", "retained_message_store", "max_size_bytes"] => {
            assign(table, known, "mqtt.max_retained_bytes", retained_limit(value)?)?;
        }
        ["mqtt", name] if same_keys().any(|key| key == *name) => {
            assign(table, known, &words.join("."), value)?
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Returns the user of clients without credentials, which is empty if there is none.
fn anonymous_user(value: &str) -> &str {
    if matches!(value, "none" | "undefined") { "" } else { value }
}

/// Converts a limit of retained messages to leveret's form, in which 0 is unlimited.
fn retained_limit(value: &str) -> Result<&str, String> {
    match value {
        "infinity" => Ok("0"),
        "0" => Err("expected a positive number or infinity".to_owned()),
        _ => Ok(value),
    }
}
