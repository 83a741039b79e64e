//! The tools' standard output. Names, headers and bodies are chosen by the broker's clients, so
//! every function here keeps their control characters from a terminal. A closed pipe is ignored.

use leveret_client::escape;
use serde_json::Value;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_PRINTED: AtomicBool = AtomicBool::new(false);
static IS_CLOSED: AtomicBool = AtomicBool::new(false);

/// Prints one line.
pub(crate) fn print_line(text: &str) {
    write(&format!("{}\n", escape::line(text)));
}

/// Prints text that is laid out with newlines and tabs. The values in it must come from
/// [`printable`] or a table, or they could add lines of their own.
pub(crate) fn print_text(text: &str) {
    write(&escape::lines(text));
}

/// Prints serialised JSON and a newline. The output parses to the same value.
pub(crate) fn print_json(serialised: &str) {
    write(&format!("{}\n", escape::json(serialised)));
}

/// Prints CSV, which has no escapes of its own. A terminal gets the `printable` form, and a file or
/// a pipe the `exact` one.
pub(crate) fn print_csv(exact: impl FnOnce() -> String, printable: impl FnOnce() -> String) {
    if io::stdout().is_terminal() { print_text(&printable()) } else { write(&exact()) }
}

/// Returns a response with every string and key escaped, ready to be laid out as text.
pub(crate) fn printable(value: &Value) -> Value {
    let line = |text: &str| escape::line(text).into_owned();
    match value {
        Value::String(text) => Value::String(line(text)),
        Value::Array(items) => items.iter().map(printable).collect(),
        Value::Object(fields) => {
            Value::Object(fields.iter().map(|(key, value)| (line(key), printable(value))).collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

/// Returns whether this process has printed a result, even an empty one.
pub(crate) fn has_printed() -> bool {
    HAS_PRINTED.load(Ordering::Relaxed)
}

/// Returns whether a write has failed, as it does when the reader of a pipe has exited.
pub(crate) fn is_closed() -> bool {
    IS_CLOSED.load(Ordering::Relaxed)
}

fn write(text: &str) {
    HAS_PRINTED.store(true, Ordering::Relaxed);
    let mut out = io::stdout();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    IS_CLOSED.fetch_or(written.is_err(), Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn printable_escapes_nested_keys_and_strings() {
        let value = json!({"a\n": [{"b": "\u{1b}[2J"}, 1, null]});
        assert_eq!(printable(&value), json!({"a\\n": [{"b": "\\u{1b}[2J"}, 1, null]}));
    }
}
