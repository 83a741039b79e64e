//! The annotations of one level's messages, and the stored form of their reasons.
//!
//! A reason is stored as a run of deduplication keys that expired at time 0, in an
//! [`Op::Remember`](super::ops::Op::Remember) and in checkpoints. No real key has that expiry, and
//! release 0.1.0 can read such a run, so a standalone broker needs no new format.
//!
//! ```text
//! key: its index in the run u8 | the next 15 bytes of the content, padded with zeros
//! content: summary length u8 | description length u16, little-endian | summary | description
//! ```

use crate::annotation::Reason;
use crate::ids::Seq;
use crate::queue::features::deduplication::SeenKey;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::ops::Range;

/// The expiry that marks a key as part of a reason.
const REASON_MARK: Timestamp = Timestamp(0);

/// The bytes of content in one key.
const PART_BYTES: usize = 15;

/// The bytes of content that hold the two lengths.
const LENGTHS_BYTES: usize = 3;

/// The memory of a reason besides its texts, in bytes.
const ENTRY_BYTES: usize = 96;

/// The annotations of live positions.
#[derive(Debug, Default)]
pub(in crate::queue) struct Annotations {
    /// The reasons for dead letters. Durable.
    reasons: BTreeMap<u64, Reason>,
    /// The sum of [`reason_memory`] over `reasons`.
    memory: usize,
    /// The due times of requeues that are about to be applied.
    delays: BTreeMap<u64, Timestamp>,
}

impl Annotations {
    pub(super) fn is_empty(&self) -> bool {
        self.reasons.is_empty() && self.delays.is_empty()
    }

    /// Returns the approximate memory of the reasons, in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.memory
    }

    pub(in crate::queue) fn reason(&self, at: u64) -> Option<&Reason> {
        self.reasons.get(&at)
    }

    /// Returns all reasons, lowest position first.
    pub(in crate::queue) fn reasons(&self) -> impl Iterator<Item = (u64, &Reason)> {
        self.reasons.iter().map(|(at, reason)| (*at, reason))
    }

    /// Returns the end of the leading run of `range` that can be one dead letter, with its reason:
    /// either one position with a reason, or all positions up to the next such one.
    pub(in crate::queue) fn leading_run(&self, range: Range<u64>) -> (u64, Option<&Reason>) {
        match self.reasons.range(range.clone()).next() {
            Some((at, reason)) if *at == range.start => (at + 1, Some(reason)),
            Some((at, _)) => (*at, None),
            None => (range.end, None),
        }
    }

    pub(in crate::queue) fn set_reason(&mut self, at: u64, reason: Reason) {
        self.memory += reason_memory(&reason);
        self.memory -= self.reasons.insert(at, reason).as_ref().map_or(0, reason_memory);
    }

    pub(in crate::queue) fn set_delay(&mut self, at: u64, until: Timestamp) {
        self.delays.insert(at, until);
    }

    pub(in crate::queue) fn has_delays(&self, range: &Range<u64>) -> bool {
        self.delays.range(range.clone()).next().is_some()
    }

    /// Removes and returns the due times of a range's requeues.
    pub(in crate::queue) fn take_delays(&mut self, range: Range<u64>) -> Vec<(u64, Timestamp)> {
        self.delays.extract_if(range, |_, _| true).collect()
    }

    /// Removes the annotations of positions that are done.
    #[inline]
    pub(super) fn forget(&mut self, range: &Range<u64>) {
        if !self.is_empty() {
            self.remove(range.clone(), |_| true);
        }
    }

    /// Removes the annotations of the positions in `range` for which `is_done` holds.
    pub(super) fn remove(&mut self, range: Range<u64>, is_done: impl Fn(u64) -> bool) {
        self.delays.extract_if(range.clone(), |at, _| is_done(*at)).for_each(drop);
        for (_, reason) in self.reasons.extract_if(range, |at, _| is_done(*at)) {
            self.memory -= reason_memory(&reason);
        }
    }
}

/// Returns the approximate memory of a stored reason, in bytes.
pub(in crate::queue) fn reason_memory(reason: &Reason) -> usize {
    ENTRY_BYTES + reason.summary().len() + reason.description().len()
}

/// Whether a key is part of a reason instead of a deduplication key.
pub(in crate::queue) fn is_reason(key: &SeenKey) -> bool {
    key.until == REASON_MARK
}

/// Returns the stored form of the reason of the message at `at`.
pub(in crate::queue) fn encode_reason(at: Seq, reason: &Reason) -> Vec<SeenKey> {
    let (summary, description) = (reason.summary().as_bytes(), reason.description().as_bytes());
    // The limits of a reason keep its lengths and the number of keys within their types.
    let [low, high] = (description.len() as u16).to_le_bytes();
    let content = [&[summary.len() as u8, low, high][..], summary, description].concat();
    let to_key = |(index, part): (usize, &[u8])| {
        let mut key = [0; 1 + PART_BYTES];
        key[0] = index as u8;
        key[1..=part.len()].copy_from_slice(part);
        SeenKey { at, key, until: REASON_MARK }
    };
    content.chunks(PART_BYTES).enumerate().map(to_key).collect()
}

/// Returns the reasons among `keys`. An incomplete run is none: a deduplicating queue of release
/// 0.1.0 keeps only one key of each position.
pub(in crate::queue) fn decode_reasons(keys: &[SeenKey]) -> impl Iterator<Item = (Seq, Reason)> {
    let continues = |one: &SeenKey, next: &SeenKey| {
        (one.at, one.until) == (next.at, next.until)
            && one.key[0].checked_add(1) == Some(next.key[0])
    };
    keys.chunk_by(continues).filter_map(|run| {
        let first = run.first().filter(|first| is_reason(first) && first.key[0] == 0)?;
        let content: Vec<u8> = run.iter().flat_map(|part| &part.key[1..]).copied().collect();
        let (&[n_summary, low, high], texts) = content.split_first_chunk::<LENGTHS_BYTES>()?;
        let (summary, rest) = texts.split_at_checked(n_summary.into())?;
        let description = rest.get(..usize::from(u16::from_le_bytes([low, high])))?;
        Some((first.at, Reason::new(summary, description)))
    })
}
