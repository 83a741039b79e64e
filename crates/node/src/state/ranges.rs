//! Conversions between [`SeqRange`] and the plain ranges of a [`RangeSet`].

use leveret_engine::seq::RangeSet;
use leveret_engine::{Seq, SeqRange};

/// Converts a [`SeqRange`] to a plain range.
pub(crate) fn row(range: SeqRange) -> std::ops::Range<u64> {
    range.first.0..range.end().0
}

/// Converts a plain range to a [`SeqRange`].
pub(crate) fn range_of(row: &std::ops::Range<u64>) -> SeqRange {
    SeqRange { first: Seq(row.start), n: u32::try_from(row.end - row.start).unwrap_or(u32::MAX) }
}

pub(crate) fn ranges_of(set: &RangeSet) -> Vec<SeqRange> {
    set.iter().map(|row| range_of(&row)).collect()
}
