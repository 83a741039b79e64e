//! Escapes text that a peer chose before it is written to a terminal or a log.
//!
//! A control character can move the cursor, retitle the window or forge a line, and a
//! bidirectional override can reorder the text around it. Escaping is idempotent, so text may pass
//! through more than one of these functions.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns whether a character must not reach a terminal or a log: C0 and C1 controls, DEL,
/// bidirectional formatting characters, and Unicode's line and paragraph separators.
#[must_use]
pub fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// Escapes every unsafe character, as in `\n` or `\u{1b}`, so that the text stays on one line.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, is_unsafe, |c, out| out.extend(c.escape_default()))
}

/// Like [`line()`], but keeps newlines and tabs. Use it for text that is already laid out.
#[must_use]
pub fn lines(text: &str) -> Cow<'_, str> {
    let is_escaped = |c| is_unsafe(c) && !matches!(c, '\n' | '\t');
    replace(text, is_escaped, |c, out| out.extend(c.escape_default()))
}

/// Escapes the unsafe characters that JSON allows in strings. The result parses to the same value
/// as `serialised`.
#[must_use]
pub fn json(serialised: &str) -> Cow<'_, str> {
    // A serialiser has escaped C0 inside strings; outside them it is indentation.
    let is_escaped = |c| c >= ' ' && is_unsafe(c);
    replace(serialised, is_escaped, |c, out| {
        let _ = write!(out, "\\u{:04x}", u32::from(c));
    })
}

fn replace(
    text: &str,
    is_escaped: impl Fn(char) -> bool,
    escape: impl Fn(char, &mut String),
) -> Cow<'_, str> {
    if !text.chars().any(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            escape(c, &mut out);
        } else {
            out.push(c);
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_unsafe_character_is_escaped() {
        let text = "a\n\t\r\0\x1b\x7f\u{9b}\u{202e}\u{2066}\u{2028}";
        assert_eq!(line(text), r"a\n\t\r\u{0}\u{1b}\u{7f}\u{9b}\u{202e}\u{2066}\u{2028}");
        assert_eq!(lines("a\tb\r\n\x1b"), "a\tb\\r\n\\u{1b}");
        assert_eq!(line(&line(text)), line(text));
    }

    #[test]
    fn ordinary_text_is_unchanged() {
        let text = "^amq\\. \"é\" שלום 注文 👩\u{200d}💻";
        assert_eq!([line(text), lines(text), json(text)], [text; 3]);
    }

    #[test]
    fn json_keeps_its_layout_and_uses_json_escapes() {
        assert_eq!(json("[\n\"\x7f\u{9b}\u{202e}\"]"), "[\n\"\\u007f\\u009b\\u202e\"]");
    }
}
