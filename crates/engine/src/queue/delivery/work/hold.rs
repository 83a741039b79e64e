//! Finds chosen messages anywhere in a queue, to remove them and leave the others as they are.
//!
//! A message that is being copied to another queue is *held*, so that no consumer, expiry or second
//! copier takes it meanwhile. It counts as unacknowledged, but no client can settle it. A hold is
//! not replicated, and ends with the leader's term.
//!
//! ```text
//!  ready ──hold──▶ held ──remove_held──▶ done
//!    ▲              │
//!    └─release_held─┘
//! ```

use crate::ids::{Seq, SeqRange};
use crate::queue::ranges::seq_range;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::seq::RangeSet;
use std::ops::Range;

/// A set of positions that an operator has chosen.
pub(in crate::queue) struct Chosen(RangeSet);

impl Chosen {
    pub(in crate::queue) fn new(chosen: &[Seq]) -> Self {
        let mut runs = RangeSet::new();
        for run in chosen.chunk_by(|one, next| one.0.checked_add(1) == Some(next.0)) {
            runs.insert(run[0].0..run[0].0.saturating_add(run.len() as u64));
        }
        Self(runs)
    }

    /// Returns those that are ready and visible, in ascending order.
    pub(in crate::queue) fn deliverable(&self, messages: &Messages) -> Vec<SeqRange> {
        self.parts(messages, first_deliverable)
    }

    pub(in crate::queue) fn delayed(&self, messages: &Messages) -> Vec<SeqRange> {
        self.parts(messages, first_delayed)
    }

    pub(in crate::queue) fn held(&self, messages: &Messages) -> Vec<SeqRange> {
        self.parts(messages, first_held)
    }

    /// Returns each part that `first` finds.
    fn parts(
        &self,
        messages: &Messages,
        first: fn(&Level, Range<u64>) -> Option<Range<u64>>,
    ) -> Vec<SeqRange> {
        let mut parts = Vec::new();
        for run in self.0.iter() {
            let start = Seq(run.start);
            let Some(level) = messages.level(start.level()) else { continue };
            let mut left = start.index()..start.index() + (run.end - run.start);
            while let Some(part) = first(level, left.clone()) {
                left.start = part.end;
                parts.push(seq_range(level.priority, &part));
            }
        }
        parts
    }
}

fn first_deliverable(level: &Level, range: Range<u64>) -> Option<Range<u64>> {
    level.first_ready(range.start..range.end.min(level.visible()))
}

fn first_delayed(level: &Level, range: Range<u64>) -> Option<Range<u64>> {
    level.first_delayed(&range).map(|(at, _)| at..at + 1)
}

fn first_held(level: &Level, mut range: Range<u64>) -> Option<Range<u64>> {
    let held = level.marks.as_ref()?.held();
    while !range.is_empty() {
        match held.leading_run(range.clone()) {
            (end, true) => return Some(range.start..end),
            (end, false) => range.start = end,
        }
    }
    None
}
