//! Gives `\w`, `\d`, `\s` and `\b` the ASCII meaning that they have in RabbitMQ.
//!
//! The regex library reads them as Unicode classes, which match more and are several hundred times
//! larger. They are therefore spelled out before a pattern is compiled or proposed. A leading
//! comment lists the offsets of the replacements, so that the source can be restored:
//!
//! ```text
//! ^\w{1,64}$    is stored as    (?#ascii 1)^[[:word:]]{1,64}$
//! ```
//!
//! A few other escapes that the library lacks or reads differently are spelled out in the same way.
//! The stored form is an ordinary pattern that every release accepts and matches alike.

use std::borrow::Cow;

const COMMENT_START: &str = "(?#ascii";

/// An escape and its ASCII spelling.
type Replacement = (&'static str, &'static str);

/// The replacements outside a character class. No spelling is a prefix of another, in this table or
/// in [`INSIDE_CLASS`].
const OUTSIDE_CLASS: [Replacement; 13] = [
    (r"\w", "[[:word:]]"),
    (r"\W", "[[:^word:]]"),
    (r"\d", "[[:digit:]]"),
    (r"\D", "[[:^digit:]]"),
    (r"\s", "[[:space:]]"),
    (r"\S", "[[:^space:]]"),
    (r"\b", "(?:(?<=[[:word:]])(?![[:word:]])|(?<![[:word:]])(?=[[:word:]]))"),
    (r"\B", "(?:(?<=[[:word:]])(?=[[:word:]])|(?<![[:word:]])(?![[:word:]]))"),
    (r"\h", "[[:blank:]]"),
    (r"\H", "[[:^blank:]]"),
    (r"\Z", r"(?=\n?\z)"),
    (r"\<", "[<]"),
    (r"\>", "[>]"),
];

/// The replacements inside a character class. A preceding hyphen is escaped, or it would form a
/// range with the bracket.
const INSIDE_CLASS: [Replacement; 14] = [
    (r"\w", "[:word:]"),
    (r"\W", "[:^word:]"),
    (r"\d", "[:digit:]"),
    (r"\D", "[:^digit:]"),
    (r"\s", "[:space:]"),
    (r"\S", "[:^space:]"),
    (r"\h", "[:blank:]"),
    (r"-\h", r"\-[:blank:]"),
    (r"-\w", r"\-[:word:]"),
    (r"-\W", r"\-[:^word:]"),
    (r"-\d", r"\-[:digit:]"),
    (r"-\D", r"\-[:^digit:]"),
    (r"-\s", r"\-[:space:]"),
    (r"-\S", r"\-[:^space:]"),
];

/// Returns the stored form of `source`, which is `source` itself if it has none of the escapes.
pub(super) fn encode(source: &str) -> Cow<'_, str> {
    let (mut offsets, mut body) = (String::new(), String::new());
    let (mut rest, mut in_class) = (source, false);
    while !rest.is_empty() {
        let table: &[Replacement] = if in_class { &INSIDE_CLASS } else { &OUTSIDE_CLASS };
        let listed = table.iter().find(|(escape, _)| rest.starts_with(escape));
        let listed = listed.map(|(escape, spelling)| (*escape, (*spelling).to_owned()));
        let braced = braced_escape(rest).filter(|_| !in_class);
        let len = match listed.or_else(|| braced.map(|escape| (escape, format!("[{escape}]")))) {
            Some((escape, spelling)) => {
                offsets.push_str(&format!(" {}", body.len()));
                body.push_str(&spelling);
                escape.len()
            }
            None => {
                let len = token_len(rest, &mut in_class);
                body.push_str(&rest[..len]);
                len
            }
        };
        rest = &rest[len..];
    }
    if offsets.is_empty() {
        source.into()
    } else {
        format!("{COMMENT_START}{offsets}){body}").into()
    }
}

/// Returns the escape at the start of `rest` if it has braces, such as `\p{L}`. Stored patterns can
/// have it only inside a class, because their other braces are literal.
fn braced_escape(rest: &str) -> Option<&str> {
    let [b'\\', b'p' | b'P' | b'x', b'{', name @ ..] = rest.as_bytes() else { return None };
    let len = name.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
    rest.get(..len + 4).filter(|escape| escape.ends_with('}'))
}

/// Returns the length of the token at the start of `rest`, and notes where a class opens or closes.
fn token_len(rest: &str, in_class: &mut bool) -> usize {
    let chars = |n: usize| rest.chars().take(n).map(char::len_utf8).sum();
    let through = |end: &str| rest.find(end).map_or(1, |at| at + end.len());
    match (rest.as_bytes(), *in_class) {
        ([b'\\', ..], _) => chars(2),
        ([b'(', b'?', b'#', ..], false) => through(")"),
        ([b'[', b':', ..], true) => through(":]"),
        ([b'[', after @ ..], false) => {
            *in_class = true;
            // A bracket at the start of a class is a member of it.
            match after {
                [b'^', b']', ..] => 3,
                [b']', ..] => 2,
                _ => 1,
            }
        }
        ([b']', ..], true) => {
            *in_class = false;
            1
        }
        _ => chars(1),
    }
}

/// Returns the source of a stored pattern. A text that [`encode`] cannot have produced is its own
/// source, so a forged comment does not disguise what a pattern matches.
pub(super) fn decode(stored: &str) -> Cow<'_, str> {
    match restore(stored) {
        Some(source) if encode(&source) == stored => source.into(),
        _ => stored.into(),
    }
}

fn restore(stored: &str) -> Option<String> {
    let (offsets, body) = stored.strip_prefix(COMMENT_START)?.split_once(')')?;
    let (mut source, mut copied) = (String::new(), 0);
    for offset in offsets.split_whitespace() {
        let offset: usize = offset.parse().ok()?;
        source.push_str(body.get(copied..offset)?);
        let rest = body.get(offset..)?;
        let mut all = OUTSIDE_CLASS.iter().chain(&INSIDE_CLASS);
        let (escape, len) = match all.find(|(_, spelling)| rest.starts_with(spelling)) {
            Some((escape, spelling)) => (*escape, spelling.len()),
            None => braced_escape(rest.strip_prefix('[')?).map(|it| (it, it.len() + 2))?,
        };
        source.push_str(escape);
        copied = offset + len;
    }
    source.push_str(body.get(copied..)?);
    Some(source)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_class_escapes_are_spelled_out() {
        for (source, stored) in [
            (r"^\w{1,64}$", "(?#ascii 1)^[[:word:]]{1,64}$"),
            (r"[.-\d]\S", r"(?#ascii 2 14)[.\-[:digit:]][[:^space:]]"),
            (r"\p{L}+[\p{N}]", r"(?#ascii 0)[\p{L}]+[\p{N}]"),
            (r"[]\w]", "(?#ascii 2)[][:word:]]"),
            (r"\\w[\b](?#\d)", r"\\w[\b](?#\d)"),
        ] {
            assert_eq!(encode(source), stored);
            assert_eq!(decode(stored), source);
        }
    }

    #[test]
    fn forged_comment_is_shown() {
        for stored in [r"(?#ascii 1)\[[:word:]]", "(?#ascii 9)a", "(?#ascii 0)[:word:]"] {
            assert_eq!(decode(stored), stored);
        }
    }

    proptest! {
        #[test]
        fn source_survives_encoding(source in r"([\[\]^:ü()-]|\\[wWdsbBhZ<\\]|\\p\{L\}|\[:word:\]|\(\?#){0,12}") {
            let stored = encode(&source);
            prop_assert_eq!(decode(&stored), source.as_str());
        }

        #[test]
        fn any_text_decodes(offsets in "( [0-9]){0,3}", body in r"(ü|\[\[:word:\]\]|.){0,6}") {
            let stored = format!("{COMMENT_START}{offsets}){body}");
            let source = decode(&stored);
            prop_assert!(source == stored || encode(&source) == stored);
        }
    }
}
