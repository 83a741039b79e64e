//! Tells the successive uses of a client's packet ids apart.
//!
//! Each id has a label, which changes when the id becomes free and never returns. A resent message
//! therefore has the label of its first attempt on any node, and the next message with that id has
//! another. Clients use their ids in order, so the labels are stored as runs.

use serde::{Deserialize, Serialize};

/// The labels of a session's packet ids. This is a stored format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Labels {
    /// The random number under which queues know the session.
    pub(crate) sender: u64,
    /// Whether the last connection has ended with every routed message among the stored packet ids.
    pub(crate) is_settled: bool,
    /// Sorted, and the first begins at 0.
    runs: Vec<Run>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Run {
    first_id: u16,
    label: u64,
}

impl Labels {
    /// Gives all ids the same label.
    pub(crate) fn new(sender: u64, label: u64) -> Self {
        Self { sender, is_settled: false, runs: vec![Run { first_id: 0, label }] }
    }

    pub(crate) fn n_runs(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.runs)
    }

    pub(crate) fn get(&self, id: u16) -> u64 {
        let end = self.runs.partition_point(|run| run.first_id <= id);
        self.runs[..end].last().map_or(0, |run| run.label)
    }

    pub(crate) fn set(&mut self, id: u16, label: u64) {
        let next = id.checked_add(1).map(|first_id| Run { first_id, label: self.get(first_id) });
        let start = self.runs.partition_point(|run| run.first_id < id);
        let end = self.runs.partition_point(|run| run.first_id <= id.saturating_add(1));
        self.runs.splice(start..end, [Run { first_id: id, label }].into_iter().chain(next));
        self.runs.dedup_by_key(|run| run.label);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_agree_with_a_table_and_stay_merged() {
        let ids = [0, 1, 2, 3, 4, 5, u16::MAX - 2, u16::MAX - 1, u16::MAX];
        let (mut labels, mut table) = (Labels::new(1, 0), [0; 9]);
        for step in 0..500_u32 {
            let random = crc32c::crc32c(&step.to_le_bytes());
            let (at, label) = (random as usize % ids.len(), u64::from(random >> 30));
            labels.set(ids[at], label);
            table[at] = label;
            assert_eq!((ids.map(|id| labels.get(id)), labels.get(300)), (table, 0));
        }
        ids.into_iter().for_each(|id| labels.set(id, 0));
        assert_eq!(labels.n_runs(), 1);
    }
}
