//! Describes TOML errors without the text that caused them.
//!
//! The library quotes the line and the value. Any value may be a secret, because a misplaced one
//! can be under any key, so only positions, keys and types are shown. Types are named as an
//! operator knows them, with the unit of the key.

use super::schema;
use toml::de::{DeTable, DeValue, Error};

/// Returns an error that gives the position in `text`, and the key if the text is valid TOML.
pub(super) fn in_file(error: &Error, text: &str) -> Error {
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return serde::de::Error::custom(describe(error));
    };
    // An error at the very end of the text belongs to its last line.
    let before = if before == text { before.trim_end() } else { before };
    let line = before.split('\n').count();
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    let key = DeTable::parse(text).ok().and_then(|table| key_at(table.get_ref(), before.len()));
    let reason = reason(error, key.as_deref());
    let key = key.map(|key| format!(" for `{key}`")).unwrap_or_default();
    serde::de::Error::custom(format!("line {line}, column {column}: {reason}{key}"))
}

/// Returns the reason, and the key if the error comes from a table instead of a text.
pub(super) fn describe(error: &Error) -> String {
    let shown = error.to_string();
    let key = shown.strip_prefix(error.message()).unwrap_or_default().trim();
    format!("{} {key}", reason(error, key.split('`').nth(1))).trim_end().to_owned()
}

/// Returns the error's message without the value that it quotes. `key` is the value's dotted path.
pub(super) fn reason(error: &Error, key: Option<&str>) -> String {
    let message = &*in_plain_words(error, key);
    let is_quote = |c| matches!(c, '`' | '"');
    let quotes_value = ["invalid type: ", "invalid value: ", "unknown variant "];
    if quotes_value.iter().any(|start| message.starts_with(start)) {
        let (found, expected) = message.rsplit_once(", expected ").unwrap_or((message, "another"));
        let kind = found.split(is_quote).next().unwrap_or_default().trim_end();
        return format!("{kind}, expected {expected}");
    }
    // The configuration's own value types start their messages with the value.
    match message.strip_prefix('`').and_then(|rest| rest.rsplit_once("` is ")) {
        Some((_, rest)) => format!("the value is {rest}"),
        None => message.to_owned(),
    }
}

/// Returns the error's message with a description in place of the expected Rust type. The message
/// still quotes the value.
pub(super) fn in_plain_words(error: &Error, key: Option<&str>) -> String {
    let message = error.message();
    let is_from_serde = message.starts_with("invalid ");
    if !is_from_serde {
        return message.to_owned();
    }
    let Some((found, rust_type)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let whole_number = || match key.and_then(schema::unit) {
        Some(unit) => format!("a whole number of {unit}"),
        None => "a whole number".to_owned(),
    };
    let expected = match rust_type {
        "u8" => format!("{} up to {}", whole_number(), u8::MAX),
        "u16" => format!("{} up to {}", whole_number(), u16::MAX),
        "u32" => format!("{} up to {}", whole_number(), u32::MAX),
        "u64" | "usize" => whole_number(),
        "i32" | "i64" => "an integer".to_owned(),
        "f64" => "a number".to_owned(),
        "a boolean" => "true or false".to_owned(),
        "a sequence" => "a list".to_owned(),
        "path string" => "a path".to_owned(),
        table if table == "a map" || table.starts_with("struct ") => "a table".to_owned(),
        other => other.to_owned(),
    };
    format!("{found}, expected {expected}")
}

/// Returns the dotted key of the innermost value that contains the offset `at`.
fn key_at(table: &DeTable<'_>, at: usize) -> Option<String> {
    table.iter().find_map(|(key, value)| {
        let inner = match value.get_ref() {
            DeValue::Table(inner) => key_at(inner, at),
            _ => None,
        };
        match inner {
            Some(inner) => Some(format!("{}.{inner}", key.get_ref())),
            None => value.span().contains(&at).then(|| key.get_ref().to_string()),
        }
    })
}
