//! The `columns` parameter, which reduces each item to the requested fields.

use crate::error::ApiError;
use serde_json::{Map, Value};
use std::sync::Arc;

/// Maximum number of columns. Each one is compared with every field of every item.
const COLUMNS_MAX: usize = 500;

/// The dotted paths of the requested fields. No path selects all fields.
#[derive(Clone, Debug, Default)]
pub(super) struct Columns(Arc<[Box<str>]>);

impl Columns {
    /// Parses a comma-separated list. A peer adds three columns of its own to a client's.
    pub(super) fn parse(text: &str, is_from_peer: bool) -> Result<Self, ApiError> {
        if !is_from_peer && text.split(',').count() > COLUMNS_MAX {
            return Err(ApiError::bad_request(format!(
                "at most {COLUMNS_MAX} columns are allowed"
            )));
        }
        Ok(Self(text.split(',').map(Box::from).collect()))
    }

    pub(super) fn selects_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a top-level field, or a part of it, is selected.
    pub(super) fn selects(&self, field: &str) -> bool {
        self.selects_all() || self.0.iter().any(|path| below(path, field).is_some())
    }

    pub(super) fn project(&self, item: Value) -> Value {
        if self.selects_all() {
            return item;
        }
        select(item, &self.0.iter().map(|path| Some(&**path)).collect::<Vec<_>>())
    }
}

/// Projects a value onto the given paths, of which `None` selects the whole value. Arrays are
/// projected item by item, and scalars are returned whole.
// rabbitmq: rabbit_mgmt_util extract_column_items, seen with 3.10 and 4.3
fn select(value: Value, paths: &[Option<&str>]) -> Value {
    if paths.contains(&None) {
        return value;
    }
    match value {
        Value::Object(fields) => {
            let mut kept = Map::new();
            for (name, field) in fields {
                let inner: Vec<_> =
                    paths.iter().flatten().filter_map(|path| below(path, &name)).collect();
                if inner.is_empty() {
                    continue;
                }
                // `arguments` is atomic: its keys are not columns.
                let part = if name == "arguments" { field } else { select(field, &inner) };
                kept.insert(name, part);
            }
            // RabbitMQ renders an empty object as an empty list.
            if kept.is_empty() { Value::Array(Vec::new()) } else { Value::Object(kept) }
        }
        Value::Array(items) => items.into_iter().map(|item| select(item, paths)).collect(),
        plain => plain,
    }
}

/// Returns the rest of `path` if its first segment is `name`.
fn below<'a>(path: &'a str, name: &str) -> Option<Option<&'a str>> {
    if name.contains('.') {
        return None;
    }
    match path.strip_prefix(name)? {
        "" => Some(None),
        rest => rest.strip_prefix('.').map(Some),
    }
}
