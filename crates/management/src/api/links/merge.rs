//! Merges the nodes' rows of links into one row per link.

use crate::links::Phase;
use crate::list::{Row, Rows};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The best row of each link so far, by vhost, name, upstream and id.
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

    /// Adds a row unless its link has one.
    pub(super) fn add_fallback(&mut self, text: &str) {
        if let Some(row) = LinkRow::parse(text) {
            self.0.entry(row.key()).or_insert(row);
        }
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
        [&self.vhost, &self.name, &self.upstream, &self.id].map(String::clone)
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

    fn text(&self) -> Option<&[u8]> {
        Some(self.text.as_bytes())
    }
}
