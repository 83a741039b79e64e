//! The in-memory log of one replica: its entries, their epochs, and the durable index.
//!
//! Committed entries are dropped once they are stored elsewhere (`compact`), and uncommitted ones
//! may be removed (`truncate`). Each disk write has a ticket, and writes complete in order.

use crate::bugs::Bug;
use crate::ids::{Epoch, Position, ProducerId};
use crate::shared_bytes;
use leveret_model::OpIndex;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// A log entry: a queue op or a control entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The epoch in which the entry was written.
    pub epoch: Epoch,
    /// The contents.
    pub payload: Payload,
}

/// The contents of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Payload {
    /// The first entry of a leader's epoch.
    EpochStart,
    /// A queue op.
    Op(OpBytes),
    /// The end of a producer, whose deduplication state can be dropped.
    SessionEnd(ProducerId),
}

/// A queue op, as encoded by the engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpBytes {
    /// The publishes in the op, if it has any.
    #[serde(with = "with_spare_byte")]
    pub origin: Option<PublishRange>,
    /// The encoded op.
    #[serde(with = "shared_bytes")]
    pub bytes: Arc<[u8]>,
}

/// Store format 3 has an unused byte after `origin`.
mod with_spare_byte {
    use super::PublishRange;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        origin: &impl Serialize,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        (origin, 0_u8).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<PublishRange>, D::Error> {
        <(_, u8)>::deserialize(from).map(|(origin, _)| origin)
    }
}

/// A range of consecutive publishes of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PublishRange {
    /// The producer.
    pub session: ProducerId,
    /// The first sequence number. Publishes are numbered per producer and queue, from 1.
    pub first: u64,
    /// The number of publishes. It is 0 in an op that refuses those just before `first`.
    pub n: u32,
}

impl PublishRange {
    /// Returns the last sequence number.
    #[must_use]
    pub const fn last(self) -> u64 {
        self.first + self.n as u64 - 1
    }
}

/// Up to this length, the log's capacity grows by one entry at a time.
const FEW_ENTRIES: usize = 3;

/// The approximate wire overhead of an entry, in bytes.
const ENTRY_BYTES: usize = 32;

impl Entry {
    /// Returns the approximate size in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        match &self.payload {
            Payload::Op(op) => ENTRY_BYTES + op.bytes.len(),
            Payload::EpochStart | Payload::SessionEnd(_) => ENTRY_BYTES,
        }
    }
}

/// Identifies a disk write. Writes complete in ticket order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteTicket(pub u64);

/// A replica's log.
///
/// Invariants: `base.index <= end` and `durable <= end`. The owner ensures `base.index <= commit`.
#[derive(Clone, Debug, Default)]
pub struct OpLog {
    /// The last compacted entry.
    base: Position,
    entries: VecDeque<Entry>,
    /// The first entry of each epoch among `entries`.
    starts: SmallVec<[(Epoch, OpIndex); 1]>,
    bytes: usize,
    durable: OpIndex,
    /// The writes in progress, each with the index that is durable once it completes.
    writing: SmallVec<[(WriteTicket, OpIndex); 1]>,
    tickets: u64,
}

impl OpLog {
    /// Creates a log from recovered entries, all of which are durable.
    #[must_use]
    pub fn recovered(base: Position, entries: impl IntoIterator<Item = Entry>) -> Self {
        let mut log = Self { base, durable: base.index, ..Self::default() };
        for entry in entries {
            log.append(entry);
        }
        log.durable = log.end().index;
        log
    }

    /// Returns the last compacted entry. Everything up to it is committed.
    #[must_use]
    pub fn base(&self) -> Position {
        self.base
    }

    /// Returns the position of the last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        let epoch = self.entries.back().map_or(self.base.epoch, |entry| entry.epoch);
        Position { epoch, index: OpIndex(self.base.index.0 + self.entries.len() as u64) }
    }

    /// Returns the last fsynced index.
    #[must_use]
    pub fn durable(&self) -> OpIndex {
        self.durable
    }

    /// Returns the approximate size of the retained entries, in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the retained ops alone, in bytes, which is at most their size on disk.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn op_bytes(&self) -> usize {
        self.bytes - self.entries.len() * ENTRY_BYTES
    }

    /// Returns the epoch of a retained entry or of the base.
    #[must_use]
    pub fn epoch_at(&self, index: OpIndex) -> Option<Epoch> {
        if index == self.base.index {
            return Some(self.base.epoch);
        }
        self.get(index).map(|entry| entry.epoch)
    }

    /// Returns whether the log contains `position`. If so, it equals every other log that does, up
    /// to there.
    #[must_use]
    pub fn has(&self, position: Position) -> bool {
        self.epoch_at(position.index) == Some(position.epoch)
    }

    /// Returns a retained entry.
    #[must_use]
    pub fn get(&self, index: OpIndex) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// Returns the entries from `first` on that fit into `bytes_max`, but at least one if there is
    /// any.
    #[must_use]
    pub fn slice(&self, first: OpIndex, bytes_max: usize) -> Vec<Entry> {
        let mut out = Vec::new();
        let mut bytes = 0;
        let mut index = first;
        while let Some(entry) = self.get(index) {
            bytes += entry.byte_len();
            if bytes > bytes_max && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
            index.0 += 1;
        }
        out
    }

    /// Returns the approximate size of the retained entries after `after`, up to and including
    /// `upto`.
    #[must_use]
    pub fn bytes_between(&self, after: OpIndex, upto: OpIndex) -> usize {
        let at = |index: OpIndex| {
            let n = index.0.saturating_sub(self.base.index.0);
            usize::try_from(n).unwrap_or(usize::MAX).min(self.entries.len())
        };
        let from = at(after);
        let to = at(upto);
        self.entries.range(from.min(to)..to).map(Entry::byte_len).sum()
    }

    /// Returns all retained entries.
    pub fn entries(&self) -> impl Iterator<Item = (OpIndex, &Entry)> {
        (self.base.index.0 + 1..).map(OpIndex).zip(&self.entries)
    }

    /// Returns the entries that become committed when the commit index moves from `after` to
    /// `upto`.
    ///
    /// # Panics
    /// If the log lacks one, because its publishes would be neither confirmed nor deduplicated.
    pub(super) fn committing(&self, after: OpIndex, upto: OpIndex) -> impl Iterator<Item = &Entry> {
        let base = self.base.index;
        let end = self.end().index;
        assert!(
            base <= after && upto <= end || Bug::planted().is_some(),
            "the commit index moves from {after:?} to {upto:?} in a log from {base:?} to {end:?}"
        );
        (after.0 + 1..=upto.0).filter_map(|index| self.get(OpIndex(index)))
    }

    /// Returns the last entry whose epoch is at most `epoch`. Two diverged logs can match only at
    /// or before the lower of their results.
    #[must_use]
    pub fn end_of(&self, epoch: Epoch) -> Position {
        let after = self.starts.iter().find(|(start, _)| *start > epoch);
        let index = match after {
            Some((_, first)) => OpIndex(first.0 - 1),
            None => self.end().index,
        };
        Position { epoch: self.epoch_at(index).unwrap_or(self.base.epoch), index }
    }

    /// Appends an entry and returns its index.
    ///
    /// # Panics
    /// If its epoch is lower than that of the last entry, which would break log matching.
    pub fn append(&mut self, entry: Entry) -> OpIndex {
        let end = self.end();
        assert!(
            entry.epoch >= end.epoch || Bug::planted().is_some(),
            "epochs must not decrease in a log"
        );
        let index = OpIndex(end.index.0 + 1);
        if entry.epoch > end.epoch || self.starts.is_empty() {
            self.starts.push((entry.epoch, index));
        }
        self.bytes += entry.byte_len();
        if self.entries.len() == self.entries.capacity() && self.entries.len() < FEW_ENTRIES {
            // Saves memory: an idle queue's log has only a few epoch starts.
            self.entries.reserve_exact(1);
        }
        self.entries.push_back(entry);
        index
    }

    /// Removes the entries from `first` on. They must not be committed.
    pub fn truncate(&mut self, first: OpIndex) {
        let keep = first.0.saturating_sub(self.base.index.0 + 1);
        let keep = usize::try_from(keep).unwrap_or(usize::MAX).min(self.entries.len());
        for entry in self.entries.drain(keep..) {
            self.bytes -= entry.byte_len();
        }
        self.starts.retain(|(_, start)| *start < first);
        let end = self.end().index;
        self.durable = self.durable.min(end);
        // Writes in progress must not mark the replacement entries as durable.
        for (_, upto) in &mut self.writing {
            *upto = (*upto).min(end);
        }
    }

    /// Drops the entries up to `upto`. They must be committed and stored elsewhere.
    pub fn compact(&mut self, upto: OpIndex) {
        let upto = upto.min(self.end().index);
        let Some(epoch) = self.epoch_at(upto) else { return };
        let n = upto.0 - self.base.index.0;
        for entry in self.entries.drain(..usize::try_from(n).unwrap_or(usize::MAX)) {
            self.bytes -= entry.byte_len();
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
        self.base = Position { epoch, index: upto };
        self.durable = self.durable.max(upto);
        let first = self.entries.front().map(|entry| entry.epoch);
        self.starts.retain(|(epoch, _)| first.is_some_and(|first| *epoch >= first));
        if let Some(start) = self.starts.first_mut() {
            start.1 = start.1.max(OpIndex(upto.0 + 1));
        }
    }

    /// Restarts the log after `base`, for a snapshot. Nothing is durable until the next write
    /// completes.
    pub fn reset(&mut self, base: Position) {
        *self = Self { base, tickets: self.tickets, ..Self::default() };
    }

    /// Makes future tickets higher than `upto`.
    pub(super) fn skip_tickets(&mut self, upto: WriteTicket) {
        self.tickets = self.tickets.max(upto.0);
    }

    /// Returns the ticket for a write that makes the log durable up to its current end.
    pub fn begin_write(&mut self) -> WriteTicket {
        self.tickets += 1;
        let ticket = WriteTicket(self.tickets);
        self.writing.push((ticket, self.end().index));
        ticket
    }

    /// Records that all writes up to `upto` are fsynced.
    pub fn mark_durable(&mut self, upto: WriteTicket) {
        let done = self.writing.partition_point(|it| it.0 <= upto);
        let end = self.end().index;
        for (_, index) in self.writing.drain(..done) {
            self.durable = self.durable.max(index.min(end));
        }
    }

    /// Returns whether a write is in progress.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }
}

/// Ticket numbers are ignored, so that the model checker merges equivalent states.
impl PartialEq for OpLog {
    fn eq(&self, other: &Self) -> bool {
        let upto = |log: &Self| log.writing.iter().map(|(_, index)| *index).collect::<Vec<_>>();
        (self.base, &self.entries, self.durable) == (other.base, &other.entries, other.durable)
            && upto(self) == upto(other)
    }
}

impl Eq for OpLog {}

impl Hash for OpLog {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.base, &self.entries, self.durable).hash(state);
        self.writing.iter().for_each(|(_, index)| index.hash(state));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(epoch: u64, name: u8) -> Entry {
        let bytes = [name].into();
        let op = OpBytes { origin: None, bytes };
        Entry { epoch: Epoch(epoch), payload: Payload::Op(op) }
    }

    fn log(epochs: &[u64]) -> OpLog {
        let entries = epochs.iter().zip(0..).map(|(epoch, name)| entry(*epoch, name));
        OpLog::recovered(Position::default(), entries)
    }

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: OpIndex(index) }
    }

    #[test]
    fn end_of_returns_the_last_entry_up_to_an_epoch() {
        let log = log(&[1, 1, 3, 3, 5]);
        let ends = [(0, at(0, 0)), (1, at(1, 2)), (2, at(1, 2)), (4, at(3, 4)), (9, at(5, 5))];
        for (epoch, end) in ends {
            assert_eq!(log.end_of(Epoch(epoch)), end);
        }
    }

    #[test]
    fn compaction_keeps_only_the_base_position() {
        let mut log = log(&[1, 1, 3, 3, 5]);
        log.compact(OpIndex(3));
        assert_eq!((log.base(), log.end()), (at(3, 3), at(5, 5)));
        assert!(log.has(at(3, 3)) && log.has(at(3, 4)) && !log.has(at(1, 2)));
        assert_eq!(log.end_of(Epoch(3)), at(3, 4));
        assert_eq!(log.end_of(Epoch(2)), at(3, 3));
        log.compact(OpIndex(9));
        assert_eq!((log.base(), log.end(), log.byte_len()), (at(5, 5), at(5, 5), 0));
        assert_eq!(log.end_of(Epoch(9)), at(5, 5));
    }

    #[test]
    fn write_of_truncated_entries_does_not_make_their_replacements_durable() {
        let mut log = log(&[1]);
        log.append(entry(1, 8));
        log.append(entry(1, 9));
        let old = log.begin_write();
        log.truncate(OpIndex(3));
        log.append(entry(2, 7));
        let new = log.begin_write();
        log.mark_durable(old);
        assert_eq!(log.durable(), OpIndex(2));
        log.mark_durable(new);
        assert_eq!(log.durable(), OpIndex(3));
        assert!(!log.is_writing());
    }

    #[test]
    fn slice_respects_the_byte_limit_but_returns_at_least_one_entry() {
        let log = log(&[1, 1, 1]);
        let one = entry(1, 0).byte_len();
        assert_eq!(log.slice(OpIndex(1), 0).len(), 1);
        assert_eq!(log.slice(OpIndex(1), 2 * one).len(), 2);
        assert_eq!(log.slice(OpIndex(2), 9 * one).len(), 2);
        assert!(log.slice(OpIndex(4), 9 * one).is_empty());
        let between = |after, upto| log.bytes_between(OpIndex(after), OpIndex(upto));
        assert_eq!([between(0, 2), between(1, 9), between(3, 1)], [2 * one, 2 * one, 0]);
    }

    #[test]
    #[should_panic(expected = "the commit index moves")]
    fn entry_that_the_log_lacks_cannot_be_committed() {
        let mut log = OpLog::default();
        log.append(Entry { epoch: Epoch(1), payload: Payload::EpochStart });
        _ = log.committing(OpIndex(0), OpIndex(2));
    }
}
