//! Translates the `stream` keys of `rabbitmq.conf`.

use super::keys::{address, assign, expect_none, push};
use crate::table::put;
use toml::{Table, Value};

/// The keys below `stream` that keep their name.
const SAME: [&str; 11] = [
    "advertised_host",
    "advertised_port",
    "advertised_tls_host",
    "advertised_tls_port",
    "frame_max",
    "heartbeat",
    "initial_frame_max",
    "max_connections",
    "max_super_stream_partitions",
    "max_uncompressed_sub_entry_batch_size",
    "proxy_protocol",
];

/// Returns the keys, as candidates for a spelling hint.
pub(super) fn keys() -> impl Iterator<Item = String> {
    SAME.iter().chain(&["listeners.ssl.$", "listeners.tcp.$"]).map(|name| format!("stream.{name}"))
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
    let ["stream", rest @ ..] = words else { return Ok(false) };
    let listen = |kind: &str| if kind == "ssl" { "stream.tls_listen" } else { "stream.listen" };
    match rest {
        ["listeners", kind @ ("ssl" | "tcp")] => {
            expect_none(value)?;
            put(table, listen(kind), Value::Array(Vec::new()));
        }
        ["listeners", kind @ ("ssl" | "tcp"), _] => push(table, listen(kind), &address(value)),
        [name] if SAME.contains(name) => assign(table, known, &words.join("."), value)?,
        _ => return Ok(false),
    }
    Ok(true)
}
