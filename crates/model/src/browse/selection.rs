//! A set of messages of one queue: those that a dry run counted, or those that a request names.

use super::{BrowsedMessage, MessageId};
use crate::ids::Seq;
use std::collections::{BTreeMap, HashSet};

/// The most 64-position words of a selection, which then takes about 8 MiB. That is 16 million
/// messages if they are adjacent, and 262,144 at worst.
pub const SELECTION_WORDS_MAX: usize = 1 << 18;

/// A set of positions in scan order, optionally with the ids of their messages.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// One bit per position, by rank divided by 64.
    words: BTreeMap<u64, u64>,
    len: u64,
    /// If present, a message at a selected position must also have one of these ids.
    ids: Option<HashSet<MessageId>>,
}

impl Selection {
    /// Selects the messages with these ids.
    #[must_use]
    pub fn of_ids(ids: &[MessageId]) -> Self {
        let mut selection = Self::default();
        ids.iter().for_each(|id| selection.set(id.cursor.seq));
        let ids: HashSet<_> = ids.iter().copied().collect();
        Self { len: ids.len() as u64, ids: Some(ids), ..selection }
    }

    /// Adds a position, unless the selection has reached [`SELECTION_WORDS_MAX`]. Returns whether
    /// it is selected.
    #[must_use]
    pub fn insert(&mut self, seq: Seq) -> bool {
        let fits =
            self.words.len() < SELECTION_WORDS_MAX || self.words.contains_key(&(rank(seq) / 64));
        if fits {
            self.set(seq);
        }
        fits
    }

    fn set(&mut self, seq: Seq) {
        let word = self.words.entry(rank(seq) / 64).or_default();
        let bit = 1 << (rank(seq) % 64);
        self.len += u64::from(*word & bit == 0);
        *word |= bit;
    }

    /// Returns the number of selected messages.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether nothing is selected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a message is selected.
    #[must_use]
    pub fn contains(&self, message: &BrowsedMessage<'_>) -> bool {
        let at = rank(message.cursor.seq);
        self.words.get(&(at / 64)).is_some_and(|word| word >> (at % 64) & 1 == 1)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&message.id()))
    }

    /// Returns the first selected position that a scan from `from` reaches.
    #[must_use]
    pub fn next_from(&self, from: Seq) -> Option<Seq> {
        let from = rank(from);
        self.words.range(from / 64..).find_map(|(at, word)| {
            let word = if *at == from / 64 { word & (u64::MAX << (from % 64)) } else { *word };
            (word != 0).then(|| Seq(rank(Seq(at * 64 + u64::from(word.trailing_zeros())))))
        })
    }
}

/// Maps a position to a number that ascends in scan order. The mapping is its own inverse.
fn rank(seq: Seq) -> u64 {
    seq.0 ^ Seq::new(u8::MAX, 0).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::browse::START;

    #[test]
    fn positions_come_in_scan_order() {
        let all = [Seq::new(9, 70), Seq::new(9, 127), Seq::new(9, 128), Seq::new(0, 3)];
        let mut selection = Selection::default();
        assert!(all.iter().rev().chain(&all).all(|seq| selection.insert(*seq)));
        let next = |seq: &Seq| selection.next_from(seq.plus(1));
        let found: Vec<_> = std::iter::successors(selection.next_from(START), next).collect();
        assert_eq!((found, selection.len()), (all.to_vec(), 4));
    }

    #[test]
    fn full_selection_refuses_further_words() {
        let mut selection = Selection::default();
        assert!((0..SELECTION_WORDS_MAX as u64).all(|n| selection.insert(Seq(n * 64))));
        assert!(!selection.insert(Seq(1 << 40)));
        assert!(selection.insert(Seq(1)));
    }
}
