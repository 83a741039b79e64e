//! Short strings: at most 255 bytes; and the keys of tables, which need not be text.

use amq_protocol::types::ShortString;
use std::borrow::Cow;

/// The longest short string, in bytes.
pub const SHORT_STRING_MAX: usize = 255;

/// The end of a text that did not fit.
const ELLIPSIS: &str = "...";

/// `text` as a short string; one that is too long is cut at a character and ends in `...`, as RabbitMQ
/// cuts reply texts. `ShortString::from` panics there, so use this for text of unknown length.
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

/// The longest prefix of whole characters within `max` bytes.
fn fit(text: &str, max: usize) -> &str {
    text.get(..text.floor_char_boundary(max)).unwrap_or_default()
}

/// The characters for private use from here on stand for the bytes of a key that are not UTF-8.
const ESCAPE_BASE: u32 = 0xF700;

/// A table's key as text. RabbitMQ takes any bytes there; [`key_bytes`] finds them again.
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

/// The bytes of a key as a client sent it, from the text that stands for it in a [`Table`](crate::Table).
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

/// The part of `bytes` that a short string can hold.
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
