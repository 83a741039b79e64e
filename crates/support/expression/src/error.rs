//! The two kinds of failure: an invalid expression, and an operation that fails for one message.

use std::fmt;

use crate::limits::{MAX_PATTERN_CHARS, MAX_RESULT_BYTES};

/// Characters of the user's text that an error repeats.
const MAX_QUOTED_CHARS: usize = 40;

/// The reason that an expression is refused. Its text is one short line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    reason: String,
    position: Option<usize>,
}

impl Error {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), position: None }
    }

    /// Returns an error about the place in `text` at the byte `offset`.
    pub(crate) fn at(text: &str, offset: usize, reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), position: Some(text[..offset].chars().count() + 1) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(position) = self.position {
            write!(f, "at character {position}: ")?;
        }
        f.write_str(&self.reason)
    }
}

impl std::error::Error for Error {}

/// The reason that an operation has no result for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The operator is not defined for the types of its operands.
    Types,
    /// The divisor of `/` or `%` is zero.
    DivisionByZero,
    /// The result is too large for its type.
    Overflow,
    /// The result exceeds [`MAX_RESULT_BYTES`].
    TooLong,
    /// A computed `LIKE` pattern or escape character is invalid.
    Pattern,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Types => f.write_str("a value has the wrong type for its operator"),
            Self::DivisionByZero => f.write_str("division by zero"),
            Self::Overflow => f.write_str("a number is too large"),
            Self::TooLong => write!(f, "a result is longer than {MAX_RESULT_BYTES} bytes"),
            Self::Pattern => {
                write!(f, "a LIKE pattern is invalid or longer than {MAX_PATTERN_CHARS} characters")
            }
        }
    }
}

impl std::error::Error for Fault {}

/// Returns the start of the user's `text` in backquotes, with control characters escaped.
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::from("`");
    for (n_before, c) in text.chars().enumerate() {
        if n_before == MAX_QUOTED_CHARS {
            quoted.push_str("...");
            break;
        } else if c.is_control() {
            quoted.extend(c.escape_default());
        } else {
            quoted.push(c);
        }
    }
    quoted + "`"
}
