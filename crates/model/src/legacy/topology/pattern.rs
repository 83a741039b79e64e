//! Patterns below feature level 2, which have no dialect. The stored text has its Unicode meaning,
//! so an ASCII pattern is stored as its translation, whose comment leads back to the source.

use crate::auth::pattern::ascii::{
    COMMENT_START, INSIDE_CLASS, OUTSIDE_CLASS, braced_escape, encode,
};
use crate::auth::{Dialect, Pattern, PatternText, Permissions};
use crate::command::{PermissionSpec, PolicySpec};
use crate::limits::PATTERN_BYTES_MAX;
use crate::policy::Policy;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::sync::Arc;

/// The length of the longest stored form: a source of [`PATTERN_BYTES_MAX`] bytes of `\b`.
const STORED_BYTES_SHOWN_MAX: usize = 36 * PATTERN_BYTES_MAX;

/// Returns the source and the dialect that translate to `stored`. A pattern that means the same in
/// both dialects is ASCII.
pub(super) fn read(stored: &str) -> (Cow<'_, str>, Dialect) {
    let source = Pattern::source_of(stored);
    if Dialect::Ascii.translate(&source) == stored {
        (source, Dialect::Ascii)
    } else {
        (stored.into(), Dialect::Unicode)
    }
}

impl Pattern {
    /// Returns the form of `source` that a [`Command`](crate::Command) carries. It spells out the
    /// ASCII classes, so that every release gives it the same meaning.
    #[must_use]
    pub fn stored_form(source: &str) -> Cow<'_, str> {
        Dialect::Ascii.translate(source)
    }

    /// Returns a pattern of a [`Command`](crate::Command) as the user wrote it.
    #[must_use]
    pub fn source_of(stored: &str) -> Cow<'_, str> {
        if stored.len() > STORED_BYTES_SHOWN_MAX { stored.into() } else { decode(stored) }
    }

    fn stored(&self) -> Arc<str> {
        self.dialect().translate(self.source()).into()
    }
}

impl Serialize for Pattern {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.stored().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Pattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = Arc::<str>::deserialize(deserializer)?;
        let (source, dialect) = read(&stored);
        Self::from_committed(&PatternText::new(&source, dialect)).map_err(serde::de::Error::custom)
    }
}

impl Permissions {
    /// Returns the record in the form that a [`Command`](crate::Command) carries.
    #[must_use]
    pub fn spec(&self) -> PermissionSpec {
        PermissionSpec {
            configure: self.configure.stored(),
            write: self.write.stored(),
            read: self.read.stored(),
            ..self.as_written()
        }
    }
}

impl Policy {
    /// Returns the policy in the form that a [`Command`](crate::Command) carries.
    #[must_use]
    pub fn spec(&self) -> PolicySpec {
        PolicySpec { pattern: self.pattern.stored(), ..self.as_written() }
    }
}

/// Returns the source of a stored pattern. A text that [`encode`] cannot have produced is its own
/// source, so a forged comment does not disguise what a pattern matches.
fn decode(stored: &str) -> Cow<'_, str> {
    match restore(stored) {
        Some(source) if encode(&source) == stored => source.into(),
        _ => stored.into(),
    }
}

fn restore(stored: &str) -> Option<String> {
    let (offsets, body) = stored.strip_prefix(COMMENT_START)?.split_once(')')?;
    let mut source = String::new();
    let mut copied = 0;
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
