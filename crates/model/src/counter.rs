//! The table of a node's event counters.
//!
//! To add one, give it a variant and a row here, and call [`Counters::add`] where the event occurs.
//! Its metric, its field in the API and its line in the reference follow from the row.
//!
//! All threads share a counter, so it suits events that are rarer than messages.

use std::sync::atomic::{AtomicU64, Ordering};

/// An event that a node counts from its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counter {
    StreamOffsetsRefused,
    VisibilityTimeouts,
}

/// One row for each [`Counter`], in the order of the variants.
pub const COUNTERS: &[Row] = &[
    Row {
        counter: Counter::StreamOffsetsRefused,
        metric: "leveret_stream_offsets_refused_total",
        field: "stream_offsets_refused",
        help: "Offsets that this node's stream clients sent and that were not stored",
    },
    Row {
        counter: Counter::VisibilityTimeouts,
        metric: "leveret_visibility_timeouts_total",
        field: "visibility_timeouts",
        help: "Deliveries to this node's clients that were requeued by a visibility timeout",
    },
];

/// The names under which operators see a counter.
#[derive(Debug)]
pub struct Row {
    pub counter: Counter,
    /// The name of the Prometheus metric.
    pub metric: &'static str,
    /// The key in a node's `leveret_counters` in the HTTP API.
    pub field: &'static str,
    /// The metric's help text, which the reference repeats.
    pub help: &'static str,
}

/// The values of one node's counters.
#[derive(Debug, Default)]
pub struct Counters([AtomicU64; COUNTERS.len()]);

impl Counters {
    /// Counts `n` events, and returns the new total.
    pub fn add(&self, counter: Counter, n: u64) -> u64 {
        self.0[counter as usize].fetch_add(n, Ordering::Relaxed) + n
    }

    /// Returns the total of a counter.
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        self.0[counter as usize].load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_follow_the_variants_and_fields_follow_the_metrics() {
        for (index, row) in COUNTERS.iter().enumerate() {
            assert_eq!(row.counter as usize, index, "{row:?}");
            assert_eq!(row.metric, format!("leveret_{}_total", row.field));
        }
    }
}
