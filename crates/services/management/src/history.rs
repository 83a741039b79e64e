//! The timeline and a week of coarse samples, of all nodes of the cluster.
//!
//! Both are sets of [`Record`]s. Merging a record is idempotent and independent of the order, so
//! the server can replay them from a file and send them to peers without coordination. Each change
//! gets the next version number, by which the file and the peers ask for the changes they lack.

mod charts;
mod period;
mod timeline;

#[cfg(test)]
mod tests;

pub(crate) use charts::{ChartQuery, Scope};
pub use leveret_api::TimelineEntry;
pub use period::Period;
pub(crate) use period::{Figures, ROWS_MAX, Reading, Row};
pub(crate) use timeline::Timeline;

use crate::sort;
use charts::Charts;
use leveret_model::Timestamp;
use leveret_model::timeline::Inbox;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The interval between sampling rounds, equal to RabbitMQ's default statistics interval.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// The unit in which the history is stored and sent to peers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    Event(Arc<TimelineEntry>),
    Period(Arc<Period>),
}

/// This node's copy of the history.
#[derive(Default)]
pub struct Archive(Mutex<Retained>);

#[derive(Default)]
struct Retained {
    /// The number of the last change.
    version: u64,
    timeline: Timeline,
    charts: Charts,
    n_nodes: usize,
}

impl Archive {
    /// Moves the waiting notes to the timeline.
    pub fn collect(&self, inbox: &Inbox, now: Timestamp) {
        // Under the lock, so that a concurrent reader cannot miss notes that are on their way.
        let mut retained = self.lock();
        let entries = inbox.take(now).into_iter().map(timeline::to_entry);
        retained.merge(entries.map(|entry| Record::Event(Arc::new(entry))), now);
    }

    /// Adds records from the file or from a peer.
    pub fn merge(&self, records: impl IntoIterator<Item = Record>, now: Timestamp) {
        self.lock().merge(records, now);
    }

    /// Returns the records that have changed after `version`, each with the number of its last
    /// change, in that order. Version 0 precedes all records.
    pub fn changes_since(&self, version: u64) -> Vec<(u64, Record)> {
        let retained = self.lock();
        let mut changes: Vec<_> = retained.timeline.changes_since(version).collect();
        changes.extend(retained.charts.changes_since(version));
        drop(retained);
        sort::by_key(&mut changes, |(version, _)| *version);
        changes
    }

    /// Returns the latest of the wanted events.
    #[doc(hidden)]
    pub fn last_event(
        &self,
        is_wanted: impl Fn(&TimelineEntry) -> bool,
    ) -> Option<Arc<TimelineEntry>> {
        self.lock().timeline.last(is_wanted)
    }

    /// Sets the number of nodes that should contribute to the cluster's figures.
    pub fn set_cluster_size(&self, n_nodes: usize) {
        self.lock().n_nodes = n_nodes;
    }

    /// Adds one sampling round of this node.
    pub(crate) fn add_reading(&self, reading: Reading, now: Timestamp) {
        let mut retained = self.lock();
        let period = Period::of(reading, retained.n_nodes, now);
        retained.merge([Record::Period(Arc::new(period))], now);
    }

    pub(crate) fn with_timeline<R>(&self, read: impl FnOnce(&Timeline) -> R) -> R {
        read(&self.lock().timeline)
    }

    pub(crate) fn with_charts<R>(&self, read: impl FnOnce(&Charts) -> R) -> R {
        read(&self.lock().charts)
    }

    fn lock(&self) -> MutexGuard<'_, Retained> {
        // Records are replaced whole, so poisoning is ignored.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Retained {
    fn merge(&mut self, records: impl IntoIterator<Item = Record>, now: Timestamp) {
        for record in records {
            self.version += 1;
            match record {
                Record::Event(entry) => self.timeline.insert(entry, self.version),
                Record::Period(period) => self.charts.insert(&period, self.version),
            }
        }
        self.timeline.prune(now);
        self.charts.prune(now);
    }
}

/// Reorders items so that their groups take turns: the first of every group, then the second, and
/// so on. A cut of the result therefore shortens only the largest groups. Each item is returned
/// with its position in its group.
fn take_turns<T, K: Eq + Hash>(
    items: impl IntoIterator<Item = T>,
    group: impl Fn(&T) -> K,
) -> Vec<(usize, T)> {
    let mut counts = HashMap::new();
    let ranked = items.into_iter().map(|item| {
        let count = counts.entry(group(&item)).or_insert(0);
        *count += 1;
        (*count - 1, item)
    });
    let mut ranked: Vec<_> = ranked.collect();
    sort::by_key(&mut ranked, |(rank, _)| *rank);
    ranked
}
