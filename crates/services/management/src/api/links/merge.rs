//! Merges the nodes' rows of links into one row per link.

use crate::links::Phase;
use crate::list::{Row, Rows};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The best row of each link so far, by its key.
#[derive(Default)]
pub(super) struct Merged(BTreeMap<[String; 4], LinkRow>);

impl Merged {
    /// Adds a row. Of two rows of one link, that of a connected link wins, and then the newer one.
    pub(super) fn add(&mut self, text: &str) {
        let Some(row) = LinkRow::parse(text) else { return };
        let key = row.key();
        if self.0.get(&key).is_none_or(|old| old.rank() < row.rank()) {
            self.0.insert(key, row);
        }
    }

    /// Adds the rows of a peer's list.
    pub(super) fn add_list(&mut self, list: &[u8]) {
        let rows = serde_json::from_slice::<Vec<&RawValue>>(list);
        rows.into_iter().flatten().for_each(|row| self.add(row.get()));
    }

    /// Adds a row unless its link has one, and returns whether it did.
    pub(super) fn add_fallback(&mut self, text: &str) -> bool {
        let row = LinkRow::parse(text).filter(|row| !self.0.contains_key(&row.key()));
        row.map(|row| self.0.insert(row.key(), row)).is_some()
    }

    /// Returns the rows whose state satisfies `keep`.
    pub(super) fn into_rows(self, keep: impl Fn(Phase) -> bool) -> Rows {
        Rows::of(self.0.into_values().filter(|row| keep(row.leveret_state)))
    }
}

/// A row's text, and the fields that identify and rank it.
#[derive(Deserialize)]
struct LinkRow {
    #[serde(default)]
    vhost: String,
    /// The name of the shovel, or of the federated exchange or queue.
    #[serde(alias = "exchange", alias = "queue")]
    name: String,
    #[serde(default)]
    upstream: String,
    #[serde(default)]
    id: String,
    node: String,
    leveret_state: Phase,
    leveret_since: u64,
    #[serde(skip)]
    text: String,
}

impl LinkRow {
    /// Returns `None` for the row of a node that runs 0.1.0, which lists every definition and runs
    /// no link.
    fn parse(text: &str) -> Option<Self> {
        let row: Self = serde_json::from_str(text).ok()?;
        Some(Self { text: text.to_owned(), ..row })
    }

    fn key(&self) -> [String; 4] {
        // A static shovel has no vhost, and runs on every node that defines it.
        let instance = if self.vhost.is_empty() { &self.node } else { &self.id };
        [&self.vhost, &self.name, &self.upstream, instance].map(String::clone)
    }

    fn rank(&self) -> (bool, u64) {
        (matches!(self.leveret_state, Phase::Running | Phase::Blocked), self.leveret_since)
    }
}

impl Row for LinkRow {
    fn name(&self) -> Option<&str> {
        Some(&self.name)
    }

    fn vhost(&self) -> Option<&str> {
        Some(&self.vhost)
    }

    fn to_json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn nodes_of(list: &Value) -> Vec<Value> {
        let mut merged = Merged::default();
        merged.add_list(list.to_string().as_bytes());
        merged.into_rows(|_| true).into_values().map(|row| row["node"].clone()).collect()
    }

    #[test]
    fn static_shovel_has_a_row_per_node() {
        let on = |node| json!({"name": "s", "node": node, "leveret_state": "running", "leveret_since": 1});
        assert_eq!(nodes_of(&json!([on("b"), on("a")])), ["a", "b"]);
    }

    #[test]
    fn rows_of_release_0_1_0_are_ignored() {
        let old = json!([{"name": "s", "vhost": "/", "node": "a", "state": "terminated"}]);
        assert!(nodes_of(&old).is_empty());
    }
}
