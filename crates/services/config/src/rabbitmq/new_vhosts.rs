//! Translates `default_limits`, `default_policies` and `default_users` to `[new_vhosts]`.

use crate::table::{parse_variable, put_at};
use leveret_settings::values::ByteSize;
use toml::{Table, Value};

/// Translates one setting into `table`.
///
/// # Errors
/// Returns the reason why the value is invalid.
pub(super) fn set(table: &mut Table, words: &[&str], value: &str) -> Result<(), String> {
    let text = || Value::String(value.to_owned());
    let mut at = |path: &[&str], value| put_at(table, &[&["new_vhosts"][..], path].concat(), value);
    match *words {
        ["default_limits", _, name, "pattern"] => at(&["limits", name, "vhost_pattern"], text()),
        ["default_limits", _, name, key] => at(&["limits", name, key], number(value)?),
        ["default_policies", _, name, key @ ("vhost_pattern" | "queue_pattern" | "apply_to")] => {
            at(&["operator_policies", name, key], text());
        }
        ["default_policies", _, name, .., key] => {
            let value = setting(key, value)?;
            at(&["operator_policies", name, "definition", key.replace('_', "-").as_str()], value);
        }
        ["default_users", name, key @ ("vhost_pattern" | "password")] => {
            at(&["users", name, key], text());
        }
        ["default_users", name, "tags"] => at(&["users", name, "tags"], list(value)?),
        ["default_users", name, key] => at(&["users", name, "permissions", key], text()),
        _ => {}
    }
    Ok(())
}

/// Parses the value of a policy key.
fn setting(key: &str, value: &str) -> Result<Value, String> {
    match key {
        "expires" | "message_ttl" => milliseconds(value)
            .map(Value::Integer)
            .ok_or_else(|| format!("{value} is not a duration such as 90s, 10m or 1h30m")),
        "max_length_bytes" | "max_in_memory_bytes" => {
            let size: ByteSize = value.parse()?;
            Ok(Value::Integer(size.0.try_into().unwrap_or(i64::MAX)))
        }
        "ha_mode" | "ha_sync_mode" => Ok(Value::String(value.to_owned())),
        "ha_params" => number(value).or_else(|_| list(value)),
        _ => number(value),
    }
}

fn number(value: &str) -> Result<Value, String> {
    value.parse().map(Value::Integer).map_err(|_| format!("{value} is not a number"))
}

fn list(value: &str) -> Result<Value, String> {
    parse_variable(value, Some(&Value::Array(Vec::new())))
}

/// Parses a duration such as `1h30m`. A number without a unit is invalid.
// rabbitmq: cuttlefish_duration
fn milliseconds(text: &str) -> Option<i64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, rest) = text.split_at(digits);
    let letters = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
    let (unit, rest) = rest.split_at(letters);
    let unit = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60 * 1000,
        "h" => 60 * 60 * 1000,
        "d" => 24 * 60 * 60 * 1000,
        "w" => 7 * 24 * 60 * 60 * 1000,
        "f" => 14 * 24 * 60 * 60 * 1000,
        _ => return None,
    };
    let first = number.parse::<i64>().ok()?.checked_mul(unit)?;
    if rest.is_empty() { Some(first) } else { first.checked_add(milliseconds(rest)?) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
        assert_eq!(milliseconds("1h30m"), Some(5_400_000));
        assert_eq!(milliseconds("250ms"), Some(250));
        for none in ["5000", "", "h", "1x", "1h5"] {
            assert_eq!(milliseconds(none), None, "{none}");
        }
    }
}
