//! Translates the `stream` keys of `rabbitmq.conf`. A key with one value keeps its name.

use super::keys::{address, assign, expect_none, is_unlimited, push};
use crate::schema::scalar_keys;
use crate::table::put;
use leveret_settings::stream::FRAME_BYTES;
use toml::{Table, Value};

/// The partitions that `infinity` allows. A request names only their number, so it needs a bound.
const PARTITIONS_OF_INFINITY: u64 = 65_535;

/// Returns the keys, as candidates for a spelling hint.
pub(super) fn keys() -> impl Iterator<Item = String> {
    scalar_keys("stream")
        .chain(["listeners.ssl.$", "listeners.tcp.$"])
        .map(|name| format!("stream.{name}"))
}

/// Adds a setting. Returns `false` if it is none of these keys, or its value has no meaning.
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
        [name] if scalar_keys("stream").any(|key| key == *name) => {
            if is_meaningless(name, value) {
                return Ok(false);
            }
            let lowered = lowered_limit(name, value).map(|limit| limit.to_string());
            assign(table, known, &words.join("."), lowered.as_deref().unwrap_or(value))?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Returns whether a value is a number that RabbitMQ's schema allows, but no connection can use.
fn is_meaningless(name: &str, value: &str) -> bool {
    value.parse::<i128>().is_ok_and(|number| match name {
        "advertised_port" | "advertised_tls_port" | "heartbeat" => u16::try_from(number).is_err(),
        "frame_max" | "initial_frame_max" => number != 0 && number < (*FRAME_BYTES.start()).into(),
        "max_uncompressed_sub_entry_batch_size" => number <= 0,
        _ => false,
    })
}

/// Returns the limit that replaces one which is higher than leveret's key can be.
fn lowered_limit(name: &str, value: &str) -> Option<u64> {
    let is_infinite = is_unlimited(value);
    let highest = match name {
        "max_super_stream_partitions" if is_infinite => return Some(PARTITIONS_OF_INFINITY),
        "max_uncompressed_sub_entry_batch_size" if is_infinite => return Some(*FRAME_BYTES.end()),
        "frame_max" | "initial_frame_max" => *FRAME_BYTES.end(),
        "max_connections" | "max_super_stream_partitions" => u32::MAX.into(),
        _ => return None,
    };
    (value.parse::<u128>().ok()? > u128::from(highest)).then_some(highest)
}
