//! The dialects of patterns, and their translation for the regex library.

use super::ascii;
use crate::limits::PATTERN_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The meaning of `\w`, `\d`, `\s`, `\b` and a few other escapes. Variants are serialized by
/// position, and their translations are rules of Raft apply: a new meaning needs a new variant.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Dialect {
    /// ASCII classes, as in RabbitMQ. Every pattern that a user sets has this dialect.
    Ascii,
    /// Unicode classes, for the patterns that release 0.1.0 stored.
    Unicode,
}

/// The dialects of a command's patterns, in the order of their fields. Unused ones are ASCII.
#[doc(hidden)]
pub type Dialects = [Dialect; 3];

impl Dialect {
    pub(crate) const ALL_ASCII: Dialects = [Self::Ascii; 3];

    /// Returns `source` in the regex library's syntax. An overlong one is left to be refused.
    pub(crate) fn translate(self, source: &str) -> Cow<'_, str> {
        match self {
            Self::Ascii if source.len() <= PATTERN_BYTES_MAX => ascii::encode(source),
            Self::Ascii | Self::Unicode => source.into(),
        }
    }
}

/// A pattern that is translated but not compiled.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PatternText {
    /// The text as the user wrote it.
    pub(super) source: String,
    pub(super) dialect: Dialect,
    /// The text for the regex library.
    pub(super) regex: String,
}

impl PatternText {
    pub(crate) fn new(source: &str, dialect: Dialect) -> Self {
        Self { source: source.into(), dialect, regex: dialect.translate(source).into() }
    }

    /// Substitutes a variable with a value that matches only itself. The value's punctuation
    /// becomes `\xHH`, which is literal in a class and in extended mode too, and cannot form
    /// another variable.
    pub(crate) fn fill(&self, variable: &str, value: &str) -> Self {
        let mut literal = String::new();
        for c in value.chars() {
            if c.is_ascii() && !c.is_ascii_alphanumeric() {
                literal.push_str(&format!(r"\x{:02X}", u32::from(c)));
            } else {
                literal.push(c);
            }
        }
        self.replace(variable, &literal)
    }

    /// Substitutes a variable with a piece of a pattern, which is not translated.
    pub(crate) fn replace(&self, variable: &str, value: &str) -> Self {
        let [source, regex] = [&self.source, &self.regex].map(|it| it.replace(variable, value));
        Self { source, dialect: self.dialect, regex }
    }

    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    pub(crate) fn has_variable(&self, variable: &str) -> bool {
        self.regex.contains(variable)
    }
}
