//! The items of a list. A `serde_json::Value` takes about twelve times the memory of its text, so
//! an item is held as its source or as text, and becomes a `Value` only to be changed, sorted or
//! reduced to columns.

use crate::aggregate;
use crate::json::write_json;
use axum::body::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::sync::Arc;

/// An item of a list.
pub(crate) trait Row: Send + Sync {
    /// Returns the name that the filter matches.
    fn name(&self) -> Option<&str>;

    /// Returns the item's vhost, if it has one. The default sort order is by vhost, then name.
    fn vhost(&self) -> Option<&str>;

    /// Returns the client-provided name of a connection, or of a channel's connection.
    fn client_name(&self) -> Option<&str> {
        None
    }

    /// Returns the value of a sort column, or `None` if that requires [`Self::to_json`].
    fn column(&self, _column: &str) -> Option<Value> {
        None
    }

    /// Converts the item to JSON.
    fn to_json(&self) -> Value;

    /// Appends the item's JSON text.
    fn write(&self, out: &mut Vec<u8>) {
        write_json(&self.to_json(), out);
    }
}

/// The fields that identify an item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
pub(crate) struct Key {
    vhost: Option<Arc<str>>,
    name: Option<Arc<str>>,
}

impl Key {
    /// Returns the key of an object in a vhost.
    pub(crate) fn new(vhost: &Arc<str>, name: impl Into<Arc<str>>) -> Self {
        Self { vhost: Some(Arc::clone(vhost)), name: Some(name.into()) }
    }

    /// Returns the key of an object outside any vhost.
    pub(crate) fn named(name: &Arc<str>) -> Self {
        Self { vhost: None, name: Some(Arc::clone(name)) }
    }

    fn of(item: &Value) -> Self {
        let text = |key| item.get(key).and_then(Value::as_str).map(Arc::from);
        Self { vhost: text("vhost"), name: text("name") }
    }
}

/// The items of a list, in order. Collecting values into it converts them to text one by one.
#[derive(Default)]
pub(crate) struct Rows(pub(super) Vec<Box<dyn Row>>);

impl Rows {
    /// Collects items that implement [`Row`] themselves.
    pub(crate) fn of<R: Row + 'static>(rows: impl IntoIterator<Item = R>) -> Self {
        Self(rows.into_iter().map(|row| Box::new(row) as Box<dyn Row>).collect())
    }

    /// Collects items that `to_json` converts when they are written.
    pub(crate) fn lazy<T: Send + Sync + 'static, R: Serialize>(
        items: impl IntoIterator<Item = T>,
        key: impl Fn(&T) -> Key,
        to_json: impl Fn(&T) -> R + Send + Sync + 'static,
    ) -> Self {
        let to_json = Arc::new(to_json);
        let row = |item| Lazy { key: key(&item), item, to_json: Arc::clone(&to_json) };
        Self::of(items.into_iter().map(row))
    }

    /// Like [`Self::lazy`], for items that also have a client-provided name.
    pub(crate) fn of_clients<T: Send + Sync + 'static, R: Serialize>(
        items: impl IntoIterator<Item = T>,
        names: impl Fn(&T) -> (Key, Option<Arc<str>>),
        to_json: impl Fn(&T) -> R + Send + Sync + 'static,
    ) -> Self {
        let to_json = Arc::new(to_json);
        Self::of(items.into_iter().map(|item| {
            let (key, client_name) = names(&item);
            Client { row: Lazy { key, item, to_json: Arc::clone(&to_json) }, client_name }
        }))
    }

    /// Splits the text of a peer's list into items, which share its memory. A text that is not a
    /// list is one item.
    pub(crate) fn split(text: &Bytes) -> Self {
        Self::of(Text::split(text))
    }

    /// Applies `change` to each item when it is converted. The item's key stays.
    pub(crate) fn map(self, change: impl Fn(&mut Value) + Send + Sync + 'static) -> Self {
        let change = Arc::new(change);
        Self::of(self.0.into_iter().map(|row| Changed { row, change: Arc::clone(&change) }))
    }

    pub(crate) fn append(&mut self, mut more: Self) {
        self.0.append(&mut more.0);
    }

    /// Converts the items one at a time.
    pub(crate) fn into_values(self) -> impl Iterator<Item = Value> {
        self.0.into_iter().map(|row| row.to_json())
    }
}

impl<T: Serialize> FromIterator<T> for Rows {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut text = Vec::new();
        Self::of(items.into_iter().map(|item| {
            text.clear();
            write_json(&item, &mut text);
            Text::new(Bytes::copy_from_slice(&text))
        }))
    }
}

/// The peers' statistics of objects that exist on every node, such as vhosts and exchanges.
pub(crate) struct PeerStats(HashMap<Key, Vec<Text>>);

impl PeerStats {
    /// Indexes the peers' responses, each a list or a single object.
    pub(crate) fn new(parts: &[Bytes]) -> Self {
        let mut all: HashMap<Key, Vec<Text>> = HashMap::new();
        for item in parts.iter().flat_map(Text::split) {
            all.entry(item.key.clone()).or_default().push(item);
        }
        Self(all)
    }

    /// Adds the peers' values of `fields` to this node's `item`.
    pub(crate) fn merge_into(&self, item: &mut Value, fields: &[&str]) {
        for mut other in self.0.get(&Key::of(item)).into_iter().flatten().map(Text::to_json) {
            for field in fields {
                if let Some(more) = other.get_mut(field) {
                    aggregate::merge(&mut item[field], more.take());
                }
            }
        }
    }
}

/// An item that is held as JSON text.
struct Text {
    key: Key,
    text: Bytes,
}

impl Text {
    fn new(text: Bytes) -> Self {
        Self { key: serde_json::from_slice(&text).unwrap_or_default(), text }
    }

    fn split(text: &Bytes) -> Vec<Self> {
        match serde_json::from_slice::<Vec<&RawValue>>(text) {
            Ok(all) => {
                all.iter().map(|raw| Self::new(text.slice_ref(raw.get().as_bytes()))).collect()
            }
            Err(_) => vec![Self::new(text.clone())],
        }
    }
}

impl Row for Text {
    fn name(&self) -> Option<&str> {
        self.key.name.as_deref()
    }

    fn vhost(&self) -> Option<&str> {
        self.key.vhost.as_deref()
    }

    fn to_json(&self) -> Value {
        // The text is valid JSON, so this fails only beyond the parser's limit on nesting.
        serde_json::from_slice(&self.text).unwrap_or_default()
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.text);
    }
}

/// An item that is held as its source.
struct Lazy<T, F> {
    key: Key,
    item: T,
    to_json: Arc<F>,
}

impl<T: Send + Sync, R: Serialize, F: Fn(&T) -> R + Send + Sync> Row for Lazy<T, F> {
    fn name(&self) -> Option<&str> {
        self.key.name.as_deref()
    }

    fn vhost(&self) -> Option<&str> {
        self.key.vhost.as_deref()
    }

    fn to_json(&self) -> Value {
        leveret_api::to_json(&(self.to_json)(&self.item))
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_json(&(self.to_json)(&self.item), out);
    }
}

/// A connection or channel.
struct Client<R> {
    row: R,
    client_name: Option<Arc<str>>,
}

impl<R: Row> Row for Client<R> {
    fn name(&self) -> Option<&str> {
        self.row.name()
    }

    fn vhost(&self) -> Option<&str> {
        self.row.vhost()
    }

    fn client_name(&self) -> Option<&str> {
        self.client_name.as_deref()
    }

    fn to_json(&self) -> Value {
        self.row.to_json()
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.row.write(out);
    }
}

/// An item with a change to its JSON.
struct Changed<F> {
    row: Box<dyn Row>,
    change: Arc<F>,
}

impl<F: Fn(&mut Value) + Send + Sync> Row for Changed<F> {
    fn name(&self) -> Option<&str> {
        self.row.name()
    }

    fn vhost(&self) -> Option<&str> {
        self.row.vhost()
    }

    fn to_json(&self) -> Value {
        let mut value = self.row.to_json();
        (self.change)(&mut value);
        value
    }
}
