//! Parses the arguments of a headers binding into match criteria.

use super::value::MatchValue;
use crate::error::{ArgumentError, BrokerError, term};
use leveret_codec::{Table, Value, key_bytes};

const X_MATCH: &str = "x-match";

/// Whether a message must meet all criteria or any one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    All,
    Any,
}

/// A header that a message must have.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Criterion {
    pub(crate) name: Box<[u8]>,
    /// The required value. `None` matches any value.
    pub(super) value: Option<MatchValue>,
}

impl Criterion {
    pub(super) fn is_presence(&self) -> bool {
        self.value.is_none()
    }
}

/// The criteria of a binding.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Criteria {
    pub(crate) mode: Mode,
    pub(crate) criteria: Vec<Criterion>,
}

impl Criteria {
    /// Reads validated arguments. Names that start with `x-` count only in the `-with-x` modes. If
    /// a name is repeated, the first occurrence applies.
    pub(crate) fn read(arguments: &Table) -> Self {
        let (mode, with_x) = match arguments.get(X_MATCH).and_then(Value::as_bytes) {
            Some(b"any") => (Mode::Any, false),
            Some(b"any-with-x") => (Mode::Any, true),
            Some(b"all-with-x") => (Mode::All, true),
            _ => (Mode::All, false),
        };
        let mut criteria = Vec::<Criterion>::new();
        for (name, value) in arguments.iter() {
            let counts = name != X_MATCH && (with_x || !name.starts_with("x-"));
            let name = key_bytes(name);
            if counts && criteria.iter().all(|known| known.name != name) {
                criteria.push(Criterion { name, value: MatchValue::new(value) });
            }
        }
        Self { mode, criteria }
    }
}

/// Validates the arguments of a headers binding.
///
/// # Errors
/// [`BrokerError::InvalidArgument`] for an invalid `x-match`.
pub(crate) fn check_arguments(arguments: &Table) -> Result<(), BrokerError> {
    let error = match arguments.get(X_MATCH) {
        None => return Ok(()),
        Some(Value::LongString(word)) => match word.as_slice() {
            b"all" | b"any" | b"all-with-x" | b"any-with-x" => return Ok(()),
            other => ArgumentError::MatchValue(term::binary(other).into()),
        },
        Some(other) => ArgumentError::MatchType {
            found: other.kind().name().into(),
            value: term::plain(other).into(),
        },
    };
    Err(BrokerError::InvalidArgument(Box::new(error)))
}
