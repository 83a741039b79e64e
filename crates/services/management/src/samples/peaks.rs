//! Turns one sampling round into a reading for the week's history.

use super::{Row, Subject, Values};
use crate::counters::{LENGTHS_AT, RATES_AT};
use crate::history::{self, Figures, ROWS_MAX, Reading};
use std::cmp::Reverse;
use std::sync::Arc;

/// Collects the lengths and rates of the node, and of its vhosts and queues that are not idle.
pub(super) struct Peaks {
    reading: Reading,
    /// The time since the previous round.
    elapsed_ms: u64,
}

impl Peaks {
    pub(super) fn new(reading: Reading, elapsed_ms: u64) -> Self {
        Self { reading, elapsed_ms }
    }

    /// Adds an object. `before` has its values of the previous round, if it was part of it.
    pub(super) fn add(&mut self, row: &Row, before: Option<&Values>) {
        let (rows, vhost, name) = match (&row.subject, &row.queue) {
            _ if row.values.is_empty() => return,
            (Subject::Node, _) => {
                return self.reading.totals = figures(&row.values, before, self.elapsed_ms);
            }
            (Subject::Vhost(vhost), _) => (&mut self.reading.vhosts, vhost, None),
            (_, Some(queue)) if queue.is_state_stream() => return,
            (_, Some(queue)) => (&mut self.reading.queues, &queue.vhost, Some(&queue.name)),
            _ => return,
        };
        let figures = figures(&row.values, before, self.elapsed_ms);
        if !figures.is_zero() {
            rows.push(history::Row(Arc::clone(vhost), name.cloned().unwrap_or_default(), figures));
        }
    }

    /// Returns the reading, without the queues that cannot be among the busiest.
    pub(super) fn finish(mut self) -> Reading {
        // The queues of a vhost are adjacent. One more than fits shows that some were left out.
        let mut busiest = Vec::new();
        for rows in self.reading.queues.chunk_by_mut(|a, b| a.0 == b.0) {
            if rows.len() > ROWS_MAX {
                rows.select_nth_unstable_by_key(ROWS_MAX, |row| Reverse(row.2.load()));
            }
            busiest.extend(rows.iter().take(ROWS_MAX + 1).cloned());
        }
        Reading { queues: busiest, ..self.reading }
    }
}

fn figures(now: &[u64], before: Option<&Values>, elapsed_ms: u64) -> Figures {
    let mut values = [0; 2 + RATES_AT.len()];
    values[..2].copy_from_slice(&now[LENGTHS_AT + 1..LENGTHS_AT + 3]);
    if elapsed_ms > 0
        && let Some(before) = before
    {
        for (value, at) in values[2..].iter_mut().zip(RATES_AT) {
            let added = now[at].saturating_sub(before.get(at));
            *value = added.saturating_mul(60_000) / elapsed_ms;
        }
    }
    Figures::new(&values)
}
