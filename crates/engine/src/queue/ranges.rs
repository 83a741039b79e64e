//! Converts between the positions of one level and [`SeqRange`]s.

use crate::ids::{Seq, SeqRange};
use std::ops::Range;

pub(super) fn positions(range: impl Into<SeqRange>) -> Range<u64> {
    let range = range.into();
    range.first.index()..range.first.index() + u64::from(range.n)
}

/// Appends positions of a level as [`SeqRange`]s, split so that each length fits a `u32`.
pub(super) fn push_seq_ranges(priority: u8, range: Range<u64>, ranges: &mut Vec<SeqRange>) {
    let mut at = range.start;
    while at < range.end {
        let n = u32::try_from(range.end - at).unwrap_or(u32::MAX);
        ranges.push(SeqRange { first: Seq::new(priority, at), n });
        at += u64::from(n);
    }
}

/// Converts positions of a level to one [`SeqRange`]. The range must be shorter than 2^32.
pub(super) fn seq_range(priority: u8, range: &Range<u64>) -> SeqRange {
    SeqRange { first: Seq::new(priority, range.start), n: (range.end - range.start) as u32 }
}

/// Returns the number of positions in `ranges`.
pub(super) fn n_in(ranges: &[SeqRange]) -> u64 {
    ranges.iter().map(|range| u64::from(range.n)).sum()
}
