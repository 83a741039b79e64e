//! Gives `\w`, `\d`, `\s` and `\b` the ASCII meaning that they have in RabbitMQ.
//!
//! The regex library reads them as Unicode classes, which match more and are several hundred times
//! larger. They are therefore spelled out before a pattern is compiled. A leading comment lists the
//! offsets of the replacements:
//!
//! ```text
//! ^\w{1,64}$    is compiled as    (?#ascii 1)^[[:word:]]{1,64}$
//! ```
//!
//! A few other escapes that the library lacks or reads differently are spelled out in the same way.
//!
//! *Invariant:* the result never changes. Raft apply compiles it, the comment counts towards the
//! length limit there, and feature levels 0 and 1 store it.

use std::borrow::Cow;

pub(crate) const COMMENT_START: &str = "(?#ascii";

/// An escape and its ASCII spelling.
type Replacement = (&'static str, &'static str);

/// The replacements outside a character class. No spelling is a prefix of another, in this table or
/// in [`INSIDE_CLASS`].
pub(crate) const OUTSIDE_CLASS: [Replacement; 13] = [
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
pub(crate) const INSIDE_CLASS: [Replacement; 14] = [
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

/// Returns the translation of `source`, which is `source` itself if it has none of the escapes.
pub(crate) fn encode(source: &str) -> Cow<'_, str> {
    let mut offsets = String::new();
    let mut body = String::new();
    let mut rest = source;
    let mut in_class = false;
    while !rest.is_empty() {
        let table: &[Replacement] = if in_class { &INSIDE_CLASS } else { &OUTSIDE_CLASS };
        let listed = table.iter().find(|(escape, _)| rest.starts_with(escape));
        let listed = listed.map(|(escape, spelling)| (*escape, (*spelling).to_owned()));
        let braced = if in_class { None } else { braced_escape(rest) };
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

/// Returns the escape at the start of `rest` if it has braces, such as `\p{L}`. A translation can
/// have it only inside a class, because its other braces are literal.
pub(crate) fn braced_escape(rest: &str) -> Option<&str> {
    let [b'\\', b'p' | b'P' | b'x', b'{', name @ ..] = rest.as_bytes() else { return None };
    let len = name.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
    rest.get(..len + 4).filter(|escape| escape.ends_with('}'))
}

/// Returns the length of the token at the start of `rest`, and notes where a class opens or closes.
pub(super) fn token_len(rest: &str, in_class: &mut bool) -> usize {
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
