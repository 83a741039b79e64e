//! Reasons and stream segments below feature level 2, in ops and in checkpoints up to version 4.
//!
//! Decoders convert these forms as they read them. Encoders write them only below that level, so
//! that earlier releases can read the result.
//!
//! A reason is a run of deduplication keys that expired at time 0, as no real key does:
//!
//! ```text
//! key: its index in the run u8 | the next 15 bytes of the content, padded with zeros
//! content: summary length u8 | description length u16, little-endian | summary | description
//! ```
//!
//! A stream counts no returns, so its segments take the place of the return counts:
//!
//! | position | first count | second count |
//! |---|---|---|
//! | the last of a segment | its bytes | its last arrival in seconds since the epoch, rounded up |
//! | the one before the last batch, unless a segment ends there | 0 | 0 |

use crate::annotation::Reason;
use crate::ids::Seq;
use crate::queue::storage::checkpoint::parts::{Parts, StoredSegment, StoredSegments};
use crate::queue::storage::ops::{QueueOp, ReturnCounts};
use crate::queue::storage::stored::SeenKey;
use crate::time::Timestamp;

/// The newest checkpoint version without parts.
pub(crate) const CHECKPOINT_VERSION: u8 = 4;

/// The expiry that marks a key as a piece of a reason.
const REASON_MARK: Timestamp = Timestamp(0);

/// The bytes of content in one key.
const PIECE_BYTES: usize = 15;

/// The bytes of content that hold the two lengths.
const LENGTHS_BYTES: usize = 3;

/// The parts of a checkpoint, as entries of its older lists.
#[derive(Debug, Default)]
pub(crate) struct FoldedParts {
    /// The return counts of a stream.
    pub(crate) counts: Option<Vec<(u64, ReturnCounts)>>,
    /// They precede the real keys, so that release 0.1.0 replaces them by the keys of the same
    /// positions.
    pub(crate) keys: Vec<SeenKey>,
}

/// Converts parts for a checkpoint of [`CHECKPOINT_VERSION`].
pub(crate) fn fold(parts: &Parts) -> FoldedParts {
    // Inherited failures have no older form. They stay part of the return counts.
    // Amended headers, session states, send ids and references do not exist below feature level 2.
    let Parts {
        reasons,
        segments,
        inherited_failures: _,
        amended: _,
        session_states: _,
        repeats: _,
        references: _,
    } = parts;
    FoldedParts {
        counts: segments.as_ref().map(counts_of),
        keys: reasons.iter().flat_map(|(at, reason)| keys_of(*at, reason)).collect(),
    }
}

/// Moves the reasons out of the keys of such a checkpoint. It does not say whether its queue is a
/// stream, so recovery converts the segments with [`segments_in`].
pub(crate) fn unfold(keys: &mut Vec<SeenKey>) -> Parts {
    let reasons = reasons_in(keys).collect();
    keys.retain(|key| key.until != REASON_MARK);
    Parts { reasons, ..Parts::default() }
}

/// Returns the op that a stored list of keys stands for, or `None` if it has an incomplete reason.
pub(crate) fn op_of(keys: Box<[SeenKey]>) -> Option<QueueOp> {
    if keys.first().is_none_or(|key| key.until != REASON_MARK) {
        return Some(QueueOp::Remember(keys));
    }
    reasons_in(&keys).next().map(|(at, reason)| QueueOp::Reason { at, reason: reason.into() })
}

/// Returns the keys that stand for the reason of the message at `at`.
pub(crate) fn keys_of(at: Seq, reason: &Reason) -> Vec<SeenKey> {
    let summary = reason.summary().as_bytes();
    let description = reason.description().as_bytes();
    // The limits of a reason keep its lengths and the number of keys within their types.
    let [low, high] = (description.len() as u16).to_le_bytes();
    let content = [&[summary.len() as u8, low, high][..], summary, description].concat();
    let to_key = |(index, piece): (usize, &[u8])| {
        let mut key = [0; 1 + PIECE_BYTES];
        key[0] = index as u8;
        key[1..=piece.len()].copy_from_slice(piece);
        SeenKey { at, key, until: REASON_MARK }
    };
    content.chunks(PIECE_BYTES).enumerate().map(to_key).collect()
}

/// Returns the reasons among `keys`. An incomplete run is none: a deduplicating queue of release
/// 0.1.0 keeps only one key of each position.
fn reasons_in(keys: &[SeenKey]) -> impl Iterator<Item = (Seq, Reason)> {
    let continues = |one: &SeenKey, next: &SeenKey| {
        (one.at, one.until) == (next.at, next.until)
            && one.key[0].checked_add(1) == Some(next.key[0])
    };
    keys.chunk_by(continues).filter_map(|run| {
        let first = run.first().filter(|first| first.until == REASON_MARK && first.key[0] == 0)?;
        let content: Vec<u8> = run.iter().flat_map(|piece| &piece.key[1..]).copied().collect();
        let (&[n_summary, low, high], texts) = content.split_first_chunk::<LENGTHS_BYTES>()?;
        let (summary, rest) = texts.split_at_checked(n_summary.into())?;
        let description = rest.get(..usize::from(u16::from_le_bytes([low, high])))?;
        Some((first.at, Reason::new(summary, description)))
    })
}

fn counts_of(stored: &StoredSegments) -> Vec<(u64, ReturnCounts)> {
    let saturated = |n| u32::try_from(n).unwrap_or(u32::MAX);
    let entry = |segment: &StoredSegment| {
        let all = saturated(segment.bytes);
        let failed = saturated(segment.last_at.0.div_ceil(1000));
        (segment.end.saturating_sub(1), ReturnCounts { all, failed })
    };
    let mut counts: Vec<_> = stored.segments.iter().map(entry).collect();
    if stored.last_batch > 0 {
        let before_open = counts.len().saturating_sub(1);
        counts.insert(before_open, (stored.last_batch - 1, ReturnCounts::default()));
    }
    counts
}

/// Returns the segments that a stream's return counts stand for.
pub(crate) fn segments_in(counts: impl Iterator<Item = (u64, ReturnCounts)>) -> StoredSegments {
    let mut stored = StoredSegments::default();
    for (last, ReturnCounts { all: bytes, failed: seconds }) in counts {
        let end = last + 1;
        let last_at = Timestamp(u64::from(seconds) * 1000);
        match bytes {
            0 => stored.last_batch = end,
            _ => stored.segments.push(StoredSegment { end, bytes: bytes.into(), last_at }),
        }
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{DESCRIPTION_BYTES_MAX, REASON_BYTES_MAX};

    const KEY: SeenKey = SeenKey { at: Seq(2), key: [7; 16], until: Timestamp(9) };

    fn longest() -> Reason {
        Reason::new(&[b'a'; REASON_BYTES_MAX], &[b'b'; DESCRIPTION_BYTES_MAX])
    }

    #[test]
    fn reasons_are_separated_from_the_keys_of_a_checkpoint() {
        let reasons = vec![(Seq(1), longest()), (Seq(2), Reason::default()), (Seq(3), longest())];
        let parts = Parts { reasons, ..Parts::default() };
        let mut keys = fold(&parts).keys;
        keys.push(KEY);
        assert_eq!((unfold(&mut keys), keys), (parts, vec![KEY]));
    }

    #[test]
    fn keys_become_a_reason_op_only_if_they_are_a_whole_reason() {
        let keys = keys_of(Seq(1), &longest());
        let op = op_of(keys.clone().into());
        assert!(matches!(op, Some(QueueOp::Reason { at: Seq(1), reason }) if *reason == longest()));
        assert!(op_of(keys[1..].into()).is_none() && op_of(keys[..9].into()).is_none());
        assert!(matches!(op_of([KEY].into()), Some(QueueOp::Remember(keys)) if *keys == [KEY]));
    }

    #[test]
    fn segments_pass_through_return_counts_with_their_times_rounded_up() {
        let segment = |end, bytes, ms| StoredSegment { end, bytes, last_at: Timestamp(ms) };
        let stored = |ms| StoredSegments {
            segments: vec![segment(4, 100, 2000), segment(9, 70, ms)],
            last_batch: 7,
        };
        let counts = counts_of(&stored(2001));
        let numbers: Vec<_> = counts.iter().map(|(at, it)| (*at, it.all, it.failed)).collect();
        assert_eq!(numbers, [(3, 100, 2), (6, 0, 0), (8, 70, 3)]);
        assert_eq!(segments_in(counts.into_iter()), stored(3000));
    }
}
