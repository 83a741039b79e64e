//! Writes the `x-received-from` header, which lists the links that a message has passed.
// rabbitmq: rabbit_basic, prepend_table_header

use leveret_codec::{ArrayView, ArrayWriter, TableView, TableWriter, ValueView};

pub use leveret_model::exchange::federation::RECEIVED_FROM;

/// The table that keeps, by header name, the values which a broker has had to replace.
const INVALID_HEADERS: &str = "x-invalid-headers";

/// Returns the entries of the header, newest first, or `None` if it is absent or not an array.
#[must_use]
pub fn entries(headers: TableView<'_>) -> Option<ArrayView<'_>> {
    match headers.get(RECEIVED_FROM)? {
        ValueView::Array(entries) => Some(entries),
        _ => None,
    }
}

/// Returns whether [`prepend`] writes this header. The caller copies all others.
#[must_use]
pub fn is_written(key: &[u8]) -> bool {
    key == RECEIVED_FROM.as_bytes() || key == INVALID_HEADERS.as_bytes()
}

/// Writes the header with a new entry, which `fill` writes, and then the old entries for which
/// `keep` is true. An old value that is not an array moves to `x-invalid-headers`.
pub fn prepend(
    headers: TableView<'_>,
    out: &mut TableWriter<'_>,
    fill: impl FnOnce(&mut TableWriter<'_>),
    keep: impl Fn(ValueView<'_>) -> bool,
) {
    let (old, replaced) = match headers.get(RECEIVED_FROM) {
        Some(ValueView::Array(old)) => (Some(old), None),
        other => (None, other),
    };
    match (replaced, headers.get(INVALID_HEADERS)) {
        (Some(replaced), invalid) => {
            out.table(INVALID_HEADERS, |out| add_invalid(replaced, invalid, out));
        }
        (None, Some(invalid)) => out.value(INVALID_HEADERS, invalid),
        (None, None) => {}
    }
    out.array(RECEIVED_FROM, |out| {
        out.table(fill);
        copy(old, keep, out);
    });
}

/// Writes the fields of `x-invalid-headers`, whose old value is `invalid`, with `replaced` added.
fn add_invalid(replaced: ValueView<'_>, invalid: Option<ValueView<'_>>, out: &mut TableWriter<'_>) {
    let mut earlier = None;
    match invalid {
        Some(ValueView::Table(invalid)) => {
            earlier = entries(invalid);
            let fields = invalid.fields().flatten();
            fields.filter(|it| it.key != RECEIVED_FROM.as_bytes()).for_each(|it| out.copy(&it));
        }
        Some(other) => out.array(INVALID_HEADERS, |out| out.value(other)),
        None => {}
    }
    out.array(RECEIVED_FROM, |out| {
        out.value(replaced);
        copy(earlier, |_| true, out);
    });
}

fn copy(
    values: Option<ArrayView<'_>>,
    keep: impl Fn(ValueView<'_>) -> bool,
    out: &mut ArrayWriter<'_>,
) {
    let values = values.into_iter().flat_map(ArrayView::iter).flatten();
    values.filter(|value| keep(*value)).for_each(|value| out.value(value));
}

#[cfg(test)]
mod tests {
    use leveret_codec::{Table, Value};

    use super::*;

    fn table(key: &str, value: impl Into<Value>) -> Table {
        Table(vec![(key.to_owned(), value.into())])
    }

    /// Prepends the entry `{uri: new}`, and drops the entries that are booleans.
    fn prepended(headers: &Table) -> Table {
        let (headers, mut out) = (headers.to_bytes(), Vec::new());
        prepend(
            TableView::new(&headers),
            &mut TableWriter::new(&mut out),
            |entry| entry.string("uri", "new"),
            |old| !matches!(old, ValueView::Bool(_)),
        );
        Table::try_from(TableView::new(&out)).unwrap()
    }

    #[test]
    fn new_entry_precedes_the_kept_ones() {
        let entry = |uri| Value::Table(table("uri", uri));
        assert_eq!(prepended(&Table::new()), table(RECEIVED_FROM, vec![entry("new")]));
        let old = table(RECEIVED_FROM, vec![true.into(), entry("old")]);
        assert_eq!(prepended(&old), table(RECEIVED_FROM, vec![entry("new"), entry("old")]));
    }

    #[test]
    fn value_of_another_type_moves_to_the_invalid_headers() {
        let mut headers = prepended(&table(RECEIVED_FROM, "first"));
        headers.insert(RECEIVED_FROM, "second");
        let headers = prepended(&prepended(&headers));
        let moved = table(RECEIVED_FROM, vec![Value::from("second"), "first".into()]);
        assert_eq!(headers.get(INVALID_HEADERS), Some(&Value::Table(moved)));
    }
}
