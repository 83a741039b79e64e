//! The log of one queue on one node: its ops in order, the epochs they were written in, and how far the disk is.
//!
//! Old entries leave once they are committed and stored elsewhere (`retire`); what is not committed may be cut off again
//! (`truncate`). Writes to disk are told with a ticket and reported as done in their order.

use crate::bugs::Bug;
use crate::ids::{Epoch, Position, ProducerId};
use crate::shared_bytes;
use leveret_engine::OpIndex;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// One op of a queue, or something that is about the log itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The epoch it was written in.
    pub epoch: Epoch,
    /// What it says.
    pub payload: Payload,
}

/// What an entry says.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Payload {
    /// A leader has begun.
    EpochStart,
    /// A change of the queue.
    Op(OpBytes),
    /// A session will not publish any more.
    SessionEnd(ProducerId),
}

/// A change of the queue, as the engine has encoded it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct OpBytes {
    /// Whose publishes they are, if they are publishes.
    #[serde(with = "with_spare_byte")]
    pub origin: Option<PublishRange>,
    /// The op.
    #[serde(with = "shared_bytes")]
    pub bytes: Arc<[u8]>,
}

/// Data directories of format 3 have a byte behind the origin, which means nothing.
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

/// Which publishes of a session an op has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PublishRange {
    /// The session.
    pub session: ProducerId,
    /// The number of the first, counted per session and queue from 1 on.
    pub first: u64,
    /// How many.
    pub n: u32,
}

impl PublishRange {
    /// The number of the last one.
    #[must_use]
    pub const fn last(self) -> u64 {
        self.first + self.n as u64 - 1
    }
}

/// Up to how many entries a log grows by one at a time.
const FEW_ENTRIES: usize = 3;

/// The bytes an entry takes on the wire besides its op, about.
const ENTRY_BYTES: usize = 32;

impl Entry {
    /// About how much room it takes, in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        match &self.payload {
            Payload::Op(op) => ENTRY_BYTES + op.bytes.len(),
            Payload::EpochStart | Payload::SessionEnd(_) => ENTRY_BYTES,
        }
    }
}

/// One write to the disk. The disk does them in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteTicket(pub u64);

/// The log.
///
/// `base.index <= end`, `durable <= end`, and, what its owner sees to, `base.index <= commit`.
#[derive(Clone, Debug, Default)]
pub struct OpLog {
    /// The last entry that is not here any more.
    base: Position,
    entries: VecDeque<Entry>,
    /// The first entry of each epoch among `entries`.
    starts: SmallVec<[(Epoch, OpIndex); 1]>,
    bytes: usize,
    durable: OpIndex,
    /// What is being written: with each ticket, up to where the log is durable once it is done.
    writing: SmallVec<[(WriteTicket, OpIndex); 1]>,
    tickets: u64,
}

impl OpLog {
    /// The log as it was found on disk: all of it is durable.
    #[must_use]
    pub fn recovered(base: Position, entries: impl IntoIterator<Item = Entry>) -> Self {
        let mut log = Self { base, durable: base.index, ..Self::default() };
        for entry in entries {
            log.append(entry);
        }
        log.durable = log.end().index;
        log
    }

    /// The last entry that is not here any more; everything up to it is committed.
    #[must_use]
    pub fn base(&self) -> Position {
        self.base
    }

    /// The last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        let epoch = self.entries.back().map_or(self.base.epoch, |entry| entry.epoch);
        Position { epoch, index: OpIndex(self.base.index.0 + self.entries.len() as u64) }
    }

    /// How far the disk has it.
    #[must_use]
    pub fn durable(&self) -> OpIndex {
        self.durable
    }

    /// Bytes of the entries that are here, about.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.bytes
    }

    /// The epoch of an entry, if it is here or the last one that is not.
    #[must_use]
    pub fn epoch_at(&self, index: OpIndex) -> Option<Epoch> {
        if index == self.base.index {
            return Some(self.base.epoch);
        }
        self.get(index).map(|entry| entry.epoch)
    }

    /// Whether the log has this very entry; if so, it is the same log up to there.
    #[must_use]
    pub fn has(&self, position: Position) -> bool {
        self.epoch_at(position.index) == Some(position.epoch)
    }

    /// An entry that is here.
    #[must_use]
    pub fn get(&self, index: OpIndex) -> Option<&Entry> {
        let at = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// The entries from `first` on: as many as fit into `bytes_max`, but at least one if there is one.
    #[must_use]
    pub fn slice(&self, first: OpIndex, bytes_max: usize) -> Vec<Entry> {
        let (mut out, mut bytes, mut index) = (Vec::new(), 0, first);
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

    /// About how much room the entries behind `after` take, up to `upto`, as far as they are here.
    #[must_use]
    pub fn bytes_between(&self, after: OpIndex, upto: OpIndex) -> usize {
        let at = |index: OpIndex| {
            let n = index.0.saturating_sub(self.base.index.0);
            usize::try_from(n).unwrap_or(usize::MAX).min(self.entries.len())
        };
        let (from, to) = (at(after), at(upto));
        self.entries.range(from.min(to)..to).map(Entry::byte_len).sum()
    }

    /// All entries that are here.
    pub fn entries(&self) -> impl Iterator<Item = (OpIndex, &Entry)> {
        (self.base.index.0 + 1..).map(OpIndex).zip(&self.entries)
    }

    /// The last entry whose epoch is not above `epoch`: two logs that disagree can agree at or before the lower of
    /// their answers.
    #[must_use]
    pub fn end_of(&self, epoch: Epoch) -> Position {
        let after = self.starts.iter().find(|(start, _)| *start > epoch);
        let index = match after {
            Some((_, first)) => OpIndex(first.0 - 1),
            None => self.end().index,
        };
        Position { epoch: self.epoch_at(index).unwrap_or(self.base.epoch), index }
    }

    /// Adds an entry at the end.
    pub fn append(&mut self, entry: Entry) -> OpIndex {
        let end = self.end();
        debug_assert!(
            entry.epoch >= end.epoch || Bug::planted().is_some(),
            "epochs go back in a log"
        );
        let index = OpIndex(end.index.0 + 1);
        if entry.epoch > end.epoch || self.starts.is_empty() {
            self.starts.push((entry.epoch, index));
        }
        self.bytes += entry.byte_len();
        if self.entries.len() == self.entries.capacity() && self.entries.len() < FEW_ENTRIES {
            // An idle queue has the starts of its last epochs and nothing else.
            self.entries.reserve_exact(1);
        }
        self.entries.push_back(entry);
        index
    }

    /// Cuts off everything from `first` on. It must not be committed.
    pub fn truncate(&mut self, first: OpIndex) {
        let keep = first.0.saturating_sub(self.base.index.0 + 1);
        let keep = usize::try_from(keep).unwrap_or(usize::MAX).min(self.entries.len());
        for entry in self.entries.drain(keep..) {
            self.bytes -= entry.byte_len();
        }
        self.starts.retain(|(_, start)| *start < first);
        let end = self.end().index;
        self.durable = self.durable.min(end);
        // What is being written of it is not what will stand there.
        for (_, upto) in &mut self.writing {
            *upto = (*upto).min(end);
        }
    }

    /// Lets the entries up to `upto` go: they are committed, and stored elsewhere.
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

    /// Begins again behind `base`: what was before came as a whole. Nothing is durable until it is written.
    pub fn reset(&mut self, base: Position) {
        *self = Self { base, tickets: self.tickets, ..Self::default() };
    }

    /// Its writes have tickets behind this one.
    pub(super) fn skip_tickets(&mut self, upto: WriteTicket) {
        self.tickets = self.tickets.max(upto.0);
    }

    /// A write that makes the log durable up to its present end.
    pub fn begin_write(&mut self) -> WriteTicket {
        self.tickets += 1;
        let ticket = WriteTicket(self.tickets);
        self.writing.push((ticket, self.end().index));
        ticket
    }

    /// All writes up to this one are on the platter.
    pub fn mark_durable(&mut self, upto: WriteTicket) {
        let (done, end) = (self.writing.partition_point(|it| it.0 <= upto), self.end().index);
        for (_, index) in self.writing.drain(..done) {
            self.durable = self.durable.max(index.min(end));
        }
    }

    /// Whether something is still being written.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }
}

/// The numbers of tickets are no part of what a log is.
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
    fn the_end_of_an_epoch_is_the_last_entry_not_above_it() {
        let log = log(&[1, 1, 3, 3, 5]);
        let ends = [(0, at(0, 0)), (1, at(1, 2)), (2, at(1, 2)), (4, at(3, 4)), (9, at(5, 5))];
        for (epoch, end) in ends {
            assert_eq!(log.end_of(Epoch(epoch)), end);
        }
    }

    #[test]
    fn what_retired_is_known_by_its_last_entry_alone() {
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
    fn a_write_of_what_was_cut_off_makes_nothing_durable_that_came_after() {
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
    fn a_slice_has_no_more_bytes_than_it_may_but_at_least_one_entry() {
        let log = log(&[1, 1, 1]);
        let one = entry(1, 0).byte_len();
        assert_eq!(log.slice(OpIndex(1), 0).len(), 1);
        assert_eq!(log.slice(OpIndex(1), 2 * one).len(), 2);
        assert_eq!(log.slice(OpIndex(2), 9 * one).len(), 2);
        assert!(log.slice(OpIndex(4), 9 * one).is_empty());
        let between = |after, upto| log.bytes_between(OpIndex(after), OpIndex(upto));
        assert_eq!([between(0, 2), between(1, 9), between(3, 1)], [2 * one, 2 * one, 0]);
    }
}
