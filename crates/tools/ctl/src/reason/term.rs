//! Reduces the Erlang terms and JSON values that the management API quotes in its errors to one
//! form for display.

use leveret_config::erlang;
use serde_json::Value;

/// A term, or a JSON value.
#[derive(Debug, PartialEq)]
pub(super) enum Term {
    /// An atom or a number.
    Word(String),
    /// A string or a binary, escaped for display between quotes.
    Text(String),
    List(Vec<Self>),
    Tuple(Vec<Self>),
    Map(Vec<(Self, Self)>),
}

/// Parses the term at the start of `input`, and returns it after the remaining text.
pub(super) fn parse(input: &str) -> Option<(&str, Term)> {
    // A list may be valid in both notations, whose escapes differ.
    let mut values = serde_json::Deserializer::from_str(input).into_iter::<Value>();
    match values.next() {
        Some(Ok(value)) => Some((&input[values.byte_offset()..], value.into())),
        _ => {
            let respelt = with_erlang_escapes(input);
            let (rest, term) = erlang::parse_prefix(&respelt)?;
            Some((&input[input.len() - rest.len()..], term.into()))
        }
    }
}

/// Replaces leveret's `\u{a0}` by Erlang's `\x{a0}`, which has the same length.
fn with_erlang_escapes(input: &str) -> String {
    let parts: Vec<_> = input.split(r"\\").map(|part| part.replace(r"\u{", r"\x{")).collect();
    parts.join(r"\\")
}

impl From<Value> for Term {
    fn from(value: Value) -> Self {
        match value {
            Value::String(string) => text(&string),
            Value::Array(items) => Self::List(all(items)),
            Value::Object(fields) => {
                Self::Map(fields.into_iter().map(|(key, it)| (text(&key), it.into())).collect())
            }
            scalar => Self::Word(scalar.to_string()),
        }
    }
}

impl From<erlang::Term> for Term {
    fn from(term: erlang::Term) -> Self {
        match term {
            erlang::Term::Atom(word) | erlang::Term::Code(word) => Self::Word(word),
            erlang::Term::Integer(number) => Self::Word(number.to_string()),
            erlang::Term::Float(number) => Self::Word(format!("{number:?}")),
            erlang::Term::String(string) => text(&string),
            erlang::Term::Binary(bytes) => text(&String::from_utf8_lossy(&bytes)),
            erlang::Term::List(items) => Self::List(all(items)),
            erlang::Term::Tuple(items) => Self::Tuple(all(items)),
            erlang::Term::Map(fields) => {
                Self::Map(fields.into_iter().map(|(key, it)| (key.into(), it.into())).collect())
            }
        }
    }
}

fn all(items: Vec<impl Into<Term>>) -> Vec<Term> {
    items.into_iter().map(Into::into).collect()
}

fn text(raw: &str) -> Term {
    let escapes = [('\\', r"\\"), ('"', r#"\""#), ('\n', r"\n"), ('\r', r"\r"), ('\t', r"\t")];
    Term::Text(escapes.iter().fold(raw.to_owned(), |text, (from, to)| text.replace(*from, to)))
}
