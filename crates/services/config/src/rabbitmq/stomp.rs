//! Translates the `stomp` keys of `rabbitmq.conf`. A key with one value keeps its name.

use super::keys::{address, assign, expect_none, push};
use crate::schema::scalar_keys;
use crate::table::put;
use toml::{Table, Value};

/// Returns the keys, as candidates for a spelling hint.
pub(super) fn keys() -> impl Iterator<Item = String> {
    scalar_keys("stomp")
        .chain(["listeners.ssl.$", "listeners.tcp.$"])
        .map(|name| format!("stomp.{name}"))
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
        [name] if scalar_keys("stomp").any(|key| key == *name) => {
            assign(table, known, &words.join("."), value)?
        }
        _ => return Ok(false),
    }
    Ok(true)
}
