//! Reads and writes TOML tables by the dotted paths of their keys.

use toml::{Table, Value};

/// Merges `above` into `below` recursively. Values in `above` win.
pub(super) fn merge(below: &mut Table, above: Table) {
    for (key, value) in above {
        match (below.get_mut(&key), value) {
            (Some(Value::Table(below)), Value::Table(above)) => merge(below, above),
            (_, value) => {
                below.insert(key, value);
            }
        }
    }
}

/// Returns the dotted paths of all leaves.
pub(super) fn paths(known: &Table, prefix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (key, value) in known {
        match value {
            Value::Table(inner) => found.extend(paths(inner, &format!("{prefix}{key}."))),
            _ => found.push(format!("{prefix}{key}")),
        }
    }
    found
}

/// Parses a variable as the type of `kind`. A numeric key's value that is not a number stays a
/// string, because sizes may have a unit; deserialisation validates it.
pub(super) fn parse_variable(text: &str, kind: Option<&Value>) -> Result<Value, String> {
    let texts = |text: &str| {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        Value::Array(parts.map(|part| Value::String(part.to_owned())).collect())
    };
    Ok(match kind {
        Some(Value::Array(_)) => texts(text),
        Some(Value::Boolean(_)) => {
            Value::Boolean(text.trim().parse().map_err(|_| "expected true or false".to_owned())?)
        }
        Some(Value::Integer(_) | Value::Float(_)) => {
            let text = text.trim();
            let whole = text.parse().map(Value::Integer);
            let number = whole.or_else(|_| text.parse().map(Value::Float));
            number.unwrap_or_else(|_| Value::String(text.to_owned()))
        }
        _ => Value::String(text.to_owned()),
    })
}

pub(super) fn leaf<'a>(table: &'a Table, path: &str) -> Option<&'a Value> {
    match path.split_once('.') {
        None => table.get(path),
        Some((section, rest)) => leaf(table.get(section)?.as_table()?, rest),
    }
}

pub(super) fn put(table: &mut Table, path: &str, value: Value) {
    put_at(table, &path.split('.').collect::<Vec<_>>(), value);
}

/// Like [`put`], for path segments that may contain dots.
pub(super) fn put_at(table: &mut Table, path: &[&str], value: Value) {
    let [section, rest @ ..] = path else { return };
    if rest.is_empty() {
        table.insert((*section).to_owned(), value);
        return;
    }
    let inner = table.entry(*section).or_insert_with(|| Value::Table(Table::new()));
    if let Value::Table(inner) = inner {
        put_at(inner, rest, value);
    }
}
