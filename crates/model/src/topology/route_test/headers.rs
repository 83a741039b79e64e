//! Compares a message's headers with one binding for the route test, and names the mistake if they
//! nearly match.

use super::keys::is_typo;
use super::{Comparison, MissCause};
use crate::exchange::headers::criteria::{Criteria, Criterion, Mode};
use crate::exchange::headers::{Fields, fields};
use leveret_codec::{Table, TableView, Value, key_bytes};

/// The most characters of a value that a sentence quotes.
const QUOTED_MAX: usize = 100;

/// The headers of the tested message.
pub(super) struct HeaderComparer<'a> {
    fields: Fields<'a>,
    table: Table,
}

impl<'a> HeaderComparer<'a> {
    pub(super) fn new(headers: Option<TableView<'a>>) -> Self {
        let headers = headers.unwrap_or_default();
        Self { fields: fields(headers), table: Table::try_from(headers).unwrap_or_default() }
    }

    /// Compares the headers with the arguments of a binding.
    pub(super) fn compare(&self, arguments: &Table) -> Comparison {
        let Criteria { mode, criteria } = Criteria::read(arguments);
        let (met, unmet): (Vec<_>, Vec<_>) =
            criteria.iter().partition(|criterion| criterion.is_met_by(&self.fields));
        let is_match = if mode == Mode::All { unmet.is_empty() } else { !met.is_empty() };
        if is_match {
            return Comparison::Match;
        }
        if criteria.is_empty() {
            return MissCause::XMatch.near_miss(
                "x-match is any, but the binding names no header; those that begin with x- count \
                 only with any-with-x.",
            );
        }
        let argument_of = |criterion: &Criterion| {
            arguments.iter().find(|(name, _)| key_bytes(name) == criterion.name)
        };
        let unmet = Vec::from_iter(unmet.into_iter().filter_map(argument_of));
        let comparisons = unmet.iter().map(|(name, wanted)| self.explain(name, wanted));
        match comparisons.fold(Comparison::Far, Comparison::closer) {
            Comparison::Far if !met.is_empty() => {
                let names = Vec::from_iter(unmet.iter().map(|(name, _)| *name)).join("', '");
                MissCause::XMatch.near_miss(format!(
                    "The message lacks '{names}', and the binding needs all its headers because \
                     x-match is not any."
                ))
            }
            comparison => comparison,
        }
    }

    /// Explains why the message does not meet one criterion.
    fn explain(&self, name: &str, wanted: &Value) -> Comparison {
        let Some(found) = self.table.get(name) else { return self.explain_absence(name) };
        let found_text = plain(found);
        let wanted_text = plain(wanted);
        let cause = match found_text.as_ref().zip(wanted_text.as_ref()) {
            Some((found, wanted)) if found == wanted => MissCause::HeaderType,
            Some((found, wanted)) if found.eq_ignore_ascii_case(wanted) => MissCause::Case,
            _ => MissCause::HeaderValue,
        };
        let found = describe(found, found_text);
        let wanted = describe(wanted, wanted_text);
        cause.near_miss(format!("The header '{name}' is {found}, and the binding needs {wanted}."))
    }

    fn explain_absence(&self, name: &str) -> Comparison {
        let comparisons = self.table.iter().map(|(given, _)| {
            let cause = if given.eq_ignore_ascii_case(name) {
                MissCause::Case
            } else if is_typo(given.as_bytes(), name.as_bytes()) {
                MissCause::Typo
            } else {
                return Comparison::Far;
            };
            cause.near_miss(format!("The message has the header '{given}' instead of '{name}'."))
        });
        comparisons.fold(Comparison::Far, Comparison::closer)
    }
}

/// Returns a scalar as text, without its type.
fn plain(value: &Value) -> Option<String> {
    match value {
        Value::LongString(text) | Value::ByteArray(text) => {
            Some(String::from_utf8_lossy(text).into_owned())
        }
        Value::Bool(value) => Some(value.to_string()),
        Value::Float(value) => Some(value.to_string()),
        Value::Double(value) => Some(value.to_string()),
        Value::Timestamp(value) => Some(value.to_string()),
        other => other.as_i64().map(|value| value.to_string()),
    }
}

fn describe(value: &Value, text: Option<String>) -> String {
    let Some(text) = text else { return format!("a value of type {}", value.kind().name()) };
    let text: String = text.chars().take(QUOTED_MAX).collect();
    match value {
        Value::LongString(_) | Value::ByteArray(_) => format!("the string '{text}'"),
        Value::Bool(_) => format!("the boolean {text}"),
        Value::Float(_) | Value::Double(_) => format!("the float {text}"),
        Value::Timestamp(_) => format!("the timestamp {text}"),
        _ => format!("the integer {text}"),
    }
}
