//! The in-memory directory of chunks, by slot and priority. It bounds scans to live keys, lets a
//! slot be dropped without a scan, and detects attempts to drop a missing chunk.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::RangeInclusive;

use super::chunk_data::ChunkLocation;
use crate::keys::{self, CHUNK_KEY};
use crate::segments::{Kind, Span};
use crate::{ChunkKey, Gcn, Slot};

type Name = [u8; CHUNK_KEY];
/// A slot, an inverted priority, a first position and a group commit, which sorts like the names.
type SortKey = (Slot, u8, u64, Gcn);

/// All live chunks, at about 150 bytes each: 25 MB for 40 GB of 256 KiB chunks.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// One map for all, because a map for each slot or priority would take 700 bytes at least.
    locations: BTreeMap<SortKey, ChunkLocation>,
    /// The number of chunks with a value (data or pointer) in the chunk column family.
    in_database: u64,
    /// The locations of dropped chunks. They retain their segments until the drop is durable.
    dropped: Vec<ChunkLocation>,
}

impl Chunks {
    /// Adds a chunk or updates its location.
    pub(super) fn add(&mut self, key: &ChunkKey, location: ChunkLocation) {
        self.in_database += u64::from(has_value(&location));
        if let Some(before) = self.locations.insert(sort_key(key), location) {
            self.count_out(before);
        }
    }

    pub(super) fn remove(&mut self, key: &ChunkKey) {
        if let Some(location) = self.locations.remove(&sort_key(key)) {
            self.count_out(location);
        }
    }

    pub(super) fn remove_slot(&mut self, slot: Slot) {
        let keys: Vec<ChunkKey> = self.keys_of(slot).collect();
        keys.iter().for_each(|key| self.remove(key));
    }

    fn count_out(&mut self, location: ChunkLocation) {
        let in_database = u64::from(has_value(&location));
        assert!(self.in_database >= in_database, "chunks are miscounted");
        self.in_database -= in_database;
        if !matches!(location, ChunkLocation::Database) {
            self.dropped.push(location);
        }
    }

    /// Allows the segments of dropped chunks to be recycled. The drops must be durable.
    pub(super) fn release_dropped(&mut self) {
        self.dropped.clear();
    }

    /// Returns the location of a chunk's data, or `None` if the chunk does not exist.
    pub(super) fn location(&self, key: &ChunkKey) -> Option<&ChunkLocation> {
        self.locations.get(&sort_key(key))
    }

    pub(super) fn contains(&self, key: &ChunkKey) -> bool {
        self.location(key).is_some()
    }

    pub(super) fn count(&self) -> u64 {
        self.locations.len() as u64
    }

    pub(super) fn count_in_database(&self) -> u64 {
        self.in_database
    }

    /// Returns the bytes of chunks in each segment of `kind`. A shared range counts once per chunk,
    /// because moving the chunks would write it that often.
    pub(super) fn bytes_by_segment(&self, kind: Kind) -> HashMap<u64, u64> {
        let mut bytes: HashMap<u64, u64> = HashMap::new();
        for (_, span) in self.in_segments(kind) {
            *bytes.entry(span.number()).or_default() += span.bytes();
        }
        bytes
    }

    /// Returns the chunks in these segments of `kind`, one segment after another.
    pub(super) fn keys_in(&self, kind: Kind, segments: &HashSet<u64>) -> Vec<ChunkKey> {
        let all = self.in_segments(kind).map(|(key, span)| (span.number(), key));
        let mut found: Vec<_> = all.filter(|(number, _)| segments.contains(number)).collect();
        found.sort_unstable();
        found.into_iter().map(|(_, key)| key).collect()
    }

    fn in_segments(&self, kind: Kind) -> impl Iterator<Item = (ChunkKey, &Span)> {
        self.all().filter_map(move |(key, location)| Some((key, location.span_in(kind)?)))
    }

    /// Iterates over a slot's chunks in key order.
    pub(super) fn keys_of(&self, slot: Slot) -> impl Iterator<Item = ChunkKey> {
        self.keys_at(slot, 0..=u8::MAX)
    }

    /// Returns the first and last key of each priority level of a slot, highest priority first.
    pub(super) fn ranges_of(&self, slot: Slot) -> Vec<(Name, Name)> {
        let mut ranges = Vec::new();
        let mut next = self.keys_of(slot).next();
        while let Some(first) = next {
            let priority = first.priority;
            let last = self.keys_at(slot, priority..=priority).next_back().unwrap_or(first);
            ranges.push((keys::chunk(&first), keys::chunk(&last)));
            next = priority.checked_sub(1).and_then(|lower| self.keys_at(slot, 0..=lower).next());
        }
        ranges
    }

    /// Returns the `n` oldest chunks after `after` whose data is in the database.
    pub(super) fn oldest(&self, after: Option<ChunkKey>, n: usize) -> Vec<ChunkKey> {
        let here = self.all().filter(|(_, location)| matches!(location, ChunkLocation::Database));
        let all = here.map(|(key, _)| key);
        let age = |key: &ChunkKey| (key.gcn, *key);
        let mut all: Vec<_> = all.filter(|key| Some(age(key)) > after.as_ref().map(age)).collect();
        all.sort_unstable_by_key(age);
        all.truncate(n);
        all
    }

    fn all(&self) -> impl Iterator<Item = (ChunkKey, &ChunkLocation)> {
        self.locations.iter().map(|(key, location)| (chunk_key(key), location))
    }

    /// Iterates over a slot's chunks of these priorities in key order.
    fn keys_at(
        &self,
        slot: Slot,
        priorities: RangeInclusive<u8>,
    ) -> impl DoubleEndedIterator<Item = ChunkKey> {
        let first = (slot, u8::MAX - priorities.end(), 0, Gcn(0));
        let last = (slot, u8::MAX - priorities.start(), u64::MAX, Gcn(u64::MAX));
        self.locations.range(first..=last).map(|(key, _)| chunk_key(key))
    }
}

/// Returns whether the chunk column family has a value for the chunk.
fn has_value(location: &ChunkLocation) -> bool {
    matches!(location, ChunkLocation::Database | ChunkLocation::Record(_))
}

fn sort_key(key: &ChunkKey) -> SortKey {
    (key.slot, u8::MAX - key.priority, key.first_seq, key.gcn)
}

fn chunk_key(&(slot, inverted, first_seq, gcn): &SortKey) -> ChunkKey {
    ChunkKey { slot, priority: u8::MAX - inverted, first_seq, gcn }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::frame::SpanAddress;

    fn key(priority: u8, first_seq: u64) -> ChunkKey {
        ChunkKey { slot: Slot(7), priority, first_seq, gcn: Gcn(3) }
    }

    #[test]
    fn range_spans_first_to_last_live_chunk() {
        let mut chunks = Chunks::default();
        for seq in [10, 20, 30] {
            chunks.add(&key(0, seq), ChunkLocation::Database);
        }
        chunks.remove(&key(0, 10));
        let ends = (keys::chunk(&key(0, 20)), keys::chunk(&key(0, 30)));
        assert_eq!(chunks.ranges_of(Slot(7)), [ends]);
        assert!(!chunks.contains(&key(0, 10)) && chunks.contains(&key(0, 20)));
        chunks.remove(&key(0, 30));
        chunks.remove(&key(0, 20));
        chunks.remove(&key(0, 20));
        assert!(chunks.ranges_of(Slot(7)).is_empty());
        assert_eq!(chunks.count(), 0);
    }

    #[test]
    fn each_priority_of_a_slot_has_its_own_range() {
        let mut chunks = Chunks::default();
        for (priority, seq) in [(255, 1), (255, 2), (1, 3), (0, 4), (0, 5)] {
            for slot in [6, 7, 8].map(Slot) {
                chunks.add(&ChunkKey { slot, ..key(priority, seq) }, ChunkLocation::Database);
            }
        }
        let ends = [(255, 1, 2), (1, 3, 3), (0, 4, 5)].map(|(priority, first, last)| {
            (keys::chunk(&key(priority, first)), keys::chunk(&key(priority, last)))
        });
        assert_eq!(chunks.ranges_of(Slot(7)), ends);
    }

    #[test]
    fn slot_keys_are_ordered_by_descending_priority() {
        let mut chunks = Chunks::default();
        chunks.add(&key(1, 0), ChunkLocation::Database);
        chunks.add(&key(9, 5), ChunkLocation::Database);
        chunks.add(&ChunkKey { slot: Slot(8), gcn: Gcn(1), ..key(5, 0) }, ChunkLocation::Database);
        assert!(chunks.keys_of(Slot(7)).eq([key(9, 5), key(1, 0)]));
        assert_eq!(chunks.oldest(None, 1)[0].slot, Slot(8));
        assert_eq!(chunks.oldest(Some(key(1, 0)), 9), [key(9, 5)]);
        chunks.remove_slot(Slot(7));
        assert_eq!((chunks.count(), chunks.keys_of(Slot(7)).count()), (1, 0));
    }

    #[test]
    fn chunks_are_totalled_and_listed_by_segment() {
        let mut chunks = Chunks::default();
        for (seq, number, bytes) in [(1, 1, 90), (2, 1, 90), (3, 1, 90), (4, 2, 10)] {
            let name = SpanAddress { number, at: 0, bytes };
            let span = Span::from_address(Path::new("db"), Kind::Chunks, name);
            chunks.add(&key(0, seq), ChunkLocation::Segment(span));
        }
        assert_eq!(chunks.bytes_by_segment(Kind::Chunks), [(1, 270), (2, 10)].into());
        assert_eq!(chunks.keys_in(Kind::Chunks, &[2].into()), [key(0, 4)]);
    }
}
