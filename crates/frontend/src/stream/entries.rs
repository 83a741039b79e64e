//! Maps the confirm tags of a stream's messages to the ids of their *entries*. An entry is one
//! message or a batch, and has one outcome. Hot path.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use leveret_model::seq::RangeSet;

use crate::reuse;

/// The entries of one publisher whose outcomes are not sent yet. Tags count from 0.
#[derive(Debug, Default)]
pub(super) struct Entries {
    runs: VecDeque<EntryRun>,
    /// The first tag of the oldest entry.
    first_tag: u64,
    next_tag: u64,
    /// The tags from `first_tag` on that have their confirm, and the refused ones among them.
    answered: RangeSet,
    refused: RangeSet,
}

/// Entries with consecutive ids and the same number of messages.
#[derive(Debug)]
struct EntryRun {
    first_id: u64,
    n_entries: u64,
    n_messages: u64,
}

impl Entries {
    /// Adds an entry, whose messages take the next tags.
    #[inline]
    pub(super) fn push(&mut self, id: u64, n_messages: u16) {
        assert!(n_messages > 0, "an entry has messages");
        let n_messages = u64::from(n_messages);
        match self.runs.back_mut() {
            Some(last)
                if last.n_messages == n_messages
                    && last.first_id.checked_add(last.n_entries) == Some(id) =>
            {
                last.n_entries += 1;
            }
            _ => self.runs.push_back(EntryRun { first_id: id, n_entries: 1, n_messages }),
        }
    }

    #[inline]
    pub(super) fn take_tag(&mut self) -> u64 {
        self.next_tag += 1;
        self.next_tag - 1
    }

    /// Returns the number of messages that wait for their confirm.
    pub(super) fn n_unanswered(&self) -> u64 {
        self.next_tag - self.first_tag - self.answered.len()
    }

    pub(super) fn answer(&mut self, tags: Range<u64>, is_stored: bool) {
        assert!(self.first_tag <= tags.start && tags.end <= self.next_tag, "an unknown confirm");
        if !is_stored {
            self.refused.insert(tags.clone());
        }
        self.answered.insert(tags);
    }

    /// Returns how many entries at the start of the oldest run have all their confirms.
    pub(super) fn n_ready(&self) -> u64 {
        let answered = self.answered.first().filter(|tags| tags.start == self.first_tag);
        let (Some(run), Some(tags)) = (self.runs.front(), answered) else { return 0 };
        run.n_entries.min((tags.end - tags.start) / run.n_messages)
    }

    /// Takes the oldest entries that are ready and have the same outcome.
    pub(super) fn take_ready(&mut self) -> Option<ReadyEntries> {
        let n_ready = Some(self.n_ready()).filter(|n| *n > 0)?;
        let run = self.runs.front_mut()?;
        let first_refused = self.refused.first().map_or(u64::MAX, |tags| tags.start);
        let n_stored = n_ready.min((first_refused - self.first_tag) / run.n_messages);
        let n_entries = n_stored.max(1);
        let ids = run.first_id..=run.first_id + (n_entries - 1);
        let tags = self.first_tag..self.first_tag + n_entries * run.n_messages;
        run.first_id = run.first_id.wrapping_add(n_entries);
        run.n_entries -= n_entries;
        self.runs.pop_front_if(|run| run.n_entries == 0);
        reuse::release_if_empty(&mut self.runs);
        self.first_tag = tags.end;
        self.refused.remove(tags.clone());
        let n_messages = self.answered.remove(tags);
        Some(ReadyEntries { ids, n_messages, is_stored: n_stored > 0 })
    }
}

#[derive(Debug)]
pub(super) struct ReadyEntries {
    pub(super) ids: RangeInclusive<u64>,
    pub(super) n_messages: u64,
    pub(super) is_stored: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ready(entries: &mut Entries) -> Vec<(RangeInclusive<u64>, bool)> {
        std::iter::from_fn(|| entries.take_ready()).map(|it| (it.ids, it.is_stored)).collect()
    }

    #[test]
    fn entry_is_ready_in_order_and_stored_only_with_all_its_messages() {
        let mut entries = Entries::default();
        for (id, n_messages) in [(1, 1), (2, 1), (3, 3), (4, 3), (u64::MAX, 1), (0, 1)] {
            entries.push(id, n_messages);
            (0..n_messages).for_each(|_| _ = entries.take_tag());
        }
        entries.answer(1..4, true);
        assert_eq!((ready(&mut entries), entries.n_unanswered()), (vec![], 7));
        entries.answer(0..1, true);
        assert_eq!(ready(&mut entries), [(1..=2, true)]);
        entries.answer(4..5, false);
        entries.answer(5..10, true);
        let rest = [(3..=3, false), (4..=4, true), (u64::MAX..=u64::MAX, true), (0..=0, true)];
        assert_eq!((ready(&mut entries), entries.n_unanswered()), (rest.to_vec(), 0));
    }
}
