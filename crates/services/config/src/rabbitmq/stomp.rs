//! Translates the `stomp` keys of `rabbitmq.conf`.

use super::keys::{address, assign, expect_none, push};
use crate::table::put;
use toml::{Table, Value};

/// The keys below `stomp` that keep their name.
const SAME: [&str; 14] = [
    "default_nack_requeue",
    "default_pass",
    "default_topic_exchange",
    "default_user",
    "default_vhost",
    "hide_server_info",
    "implicit_connect",
    "login_timeout",
    "max_connections",
    "max_frame_size",
    "max_frame_size_unauthenticated",
    "max_transaction_bytes",
    "proxy_protocol",
    "ssl_cert_login",
];

/// Returns the keys, as candidates for a spelling hint.
pub(super) fn keys() -> impl Iterator<Item = String> {
    SAME.iter().chain(&["listeners.ssl.$", "listeners.tcp.$"]).map(|name| format!("stomp.{name}"))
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
    let ["stomp", rest @ ..] = words else { return Ok(false) };
    let listen = |kind: &str| if kind == "ssl" { "stomp.tls_listen" } else { "stomp.listen" };
    match rest {
        ["listeners", kind @ ("ssl" | "tcp")] => {
            expect_none(value)?;
            put(table, listen(kind), Value::Array(Vec::new()));
        }
        ["listeners", kind @ ("ssl" | "tcp"), _] => push(table, listen(kind), &address(value)),
        // The Erlang term is `[{login, User}, {passcode, Password}]`.
        ["default_user", "login"] => assign(table, known, "stomp.default_user", value)?,
        ["default_user", "passcode"] => assign(table, known, "stomp.default_pass", value)?,
        [name] if SAME.contains(name) => assign(table, known, &words.join("."), value)?,
        _ => return Ok(false),
    }
    Ok(true)
}
