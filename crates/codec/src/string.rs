//! Short strings (at most 255 bytes) and table keys, which need not be UTF-8.

use amq_protocol::types::ShortString;
use std::borrow::Cow;

/// The longest short string, in bytes.
pub const SHORT_STRING_MAX: usize = 255;

/// The suffix of a truncated text.
const ELLIPSIS: &str = "...";

/// Converts `text` to a short string. Longer text is truncated at a character boundary and ends in
/// `...`, like RabbitMQ's reply texts. `ShortString::from` panics on such text, so use this
/// function when the length is unknown.
// rabbitmq: error classes
#[must_use]
pub fn short_string(text: &str) -> ShortString {
    let mut fitted = fit(text, SHORT_STRING_MAX).to_owned();
    if fitted.len() < text.len() {
        fitted.truncate(fit(text, SHORT_STRING_MAX - ELLIPSIS.len()).len());
        fitted.push_str(ELLIPSIS);
    }
    ShortString::try_new(fitted).unwrap_or_default()
}

/// Returns the longest prefix of whole characters within `max` bytes.
fn fit(text: &str, max: usize) -> &str {
    text.get(..text.floor_char_boundary(max)).unwrap_or_default()
}

/// A key byte that is not valid UTF-8 is escaped as the private-use character at this base plus the
/// byte.
const ESCAPE_BASE: u32 = 0xF700;

/// Converts a table key to text, escaping invalid UTF-8, since RabbitMQ accepts any bytes.
/// [`key_bytes`] reverses the conversion.
// rabbitmq: field tables
pub(crate) fn key_text(key: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(key) {
        return text.into();
    }
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        text.push_str(chunk.valid());
        let escaped = chunk.invalid().iter().map(|byte| ESCAPE_BASE + u32::from(*byte));
        text.extend(escaped.filter_map(char::from_u32));
    }
    text.truncate(fit(&text, SHORT_STRING_MAX).len());
    text.into()
}

/// Returns the original bytes of a [`Table`](crate::Table) key, undoing the escapes for invalid
/// UTF-8.
#[must_use]
pub fn key_bytes(text: &str) -> Box<[u8]> {
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match u32::from(character) {
            escaped @ 0xF780..=0xF7FF => bytes.push((escaped - ESCAPE_BASE) as u8),
            _ => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes.into()
}

/// Truncates `bytes` to the maximum length of a short string.
#[inline]
pub(crate) fn clamp(bytes: &[u8]) -> &[u8] {
    bytes.get(..SHORT_STRING_MAX).unwrap_or(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_truncated_at_char_boundary() {
        assert_eq!(short_string("NOT_FOUND").as_str(), "NOT_FOUND");
        assert_eq!(short_string(&"a".repeat(255)).as_str(), "a".repeat(255));
        let cut = short_string(&"é".repeat(200));
        assert_eq!(cut.as_str(), format!("{}...", "é".repeat(126)));
        assert_eq!(cut.as_str().len(), 255);
    }

    #[test]
    fn non_utf8_key_round_trips_through_text() {
        assert_eq!(key_text("grüß".as_bytes()), "grüß");
        for key in [&b"gr\xFC\xDF"[..], b"\xFF", b"\xC3", "grüß".as_bytes(), b""] {
            assert_eq!(*key_bytes(&key_text(key)), *key);
        }
        assert_ne!(key_text(b"k\xE8y"), key_text(b"k\xE9y"));
        assert_eq!(key_text(&[0xFF; 255]).len(), 255);
    }
}
