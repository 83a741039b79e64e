//! The in-memory directory of chunks, by slot and priority. It bounds scans to live keys, lets a
//! slot be dropped without a scan, and detects attempts to drop a missing chunk.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::chunk_data::ChunkLocation;
use crate::keys::{self, CHUNK_KEY};
use crate::segments::{Kind, Span};
use crate::{ChunkKey, Gcn, Slot};

type Name = [u8; CHUNK_KEY];
/// A slot and an inverted priority, which sorts like the keys.
type Level = (Slot, u8);

/// All live chunks, at about 60 bytes each: 10 MB for 40 GB of 256 KiB chunks.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    levels: BTreeMap<Level, BTreeMap<(u64, Gcn), ChunkLocation>>,
    count: u64,
    /// The number of chunks with a value (data or pointer) in the chunk column family.
    in_database: u64,
    /// The locations of dropped chunks. They retain their segments until the drop is durable.
    dropped: Vec<ChunkLocation>,
}

impl Chunks {
    /// Adds a chunk or updates its location.
    pub(super) fn add(&mut self, key: &ChunkKey, location: ChunkLocation) {
        self.count_in(&location);
        let level = self.levels.entry(level(key)).or_default();
        if let Some(before) = level.insert((key.first_seq, key.gcn), location) {
            self.count_out(before);
        }
    }

    pub(super) fn remove(&mut self, key: &ChunkKey) {
        let Some(chunks) = self.levels.get_mut(&level(key)) else { return };
        let dropped = chunks.remove(&(key.first_seq, key.gcn));
        if chunks.is_empty() {
            self.levels.remove(&level(key));
        }
        if let Some(location) = dropped {
            self.count_out(location);
        }
    }

    pub(super) fn remove_slot(&mut self, slot: Slot) {
        let levels: Vec<Level> = self.of(slot).map(|(level, _)| *level).collect();
        for level in levels {
            let dropped = self.levels.remove(&level).unwrap_or_default();
            dropped.into_values().for_each(|location| self.count_out(location));
        }
    }

    fn count_in(&mut self, location: &ChunkLocation) {
        self.count += 1;
        self.in_database += u64::from(has_value(location));
    }

    fn count_out(&mut self, location: ChunkLocation) {
        let in_database = u64::from(has_value(&location));
        assert!(self.count > 0 && self.in_database >= in_database, "chunks are miscounted");
        self.count -= 1;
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
        self.levels.get(&level(key))?.get(&(key.first_seq, key.gcn))
    }

    pub(super) fn contains(&self, key: &ChunkKey) -> bool {
        self.location(key).is_some()
    }

    pub(super) fn count(&self) -> u64 {
        self.count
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
        self.levels.iter().flat_map(move |(level, chunks)| {
            let spans =
                chunks.iter().filter_map(move |(at, location)| Some((at, location.span_in(kind)?)));
            spans.map(|((first_seq, gcn), span)| (key(*level, *first_seq, *gcn), span))
        })
    }

    /// Returns the number of chunks in a slot.
    pub(super) fn count_of(&self, slot: Slot) -> u64 {
        self.of(slot).map(|(_, chunks)| chunks.len() as u64).sum()
    }

    /// Iterates over a slot's chunks in key order.
    pub(super) fn keys_of(&self, slot: Slot) -> impl Iterator<Item = ChunkKey> {
        self.of(slot).flat_map(|(level, chunks)| {
            chunks.keys().map(|(first_seq, gcn)| key(*level, *first_seq, *gcn))
        })
    }

    /// Returns the first and last key of each priority level of a slot, highest priority first.
    pub(super) fn ranges_of(&self, slot: Slot) -> Vec<(Name, Name)> {
        let ends = |(level, chunks): (&Level, &BTreeMap<(u64, Gcn), ChunkLocation>)| {
            let name = |(first_seq, gcn): &(u64, Gcn)| keys::chunk(&key(*level, *first_seq, *gcn));
            Some((name(chunks.first_key_value()?.0), name(chunks.last_key_value()?.0)))
        };
        self.of(slot).filter_map(ends).collect()
    }

    /// Returns the `n` oldest chunks after `after` whose data is in the database.
    pub(super) fn oldest(&self, after: Option<ChunkKey>, n: usize) -> Vec<ChunkKey> {
        let all = self.levels.iter().flat_map(|(level, chunks)| {
            let here =
                chunks.iter().filter(|(_, location)| matches!(location, ChunkLocation::Database));
            here.map(|((first_seq, gcn), _)| key(*level, *first_seq, *gcn))
        });
        let age = |key: &ChunkKey| (key.gcn, *key);
        let mut all: Vec<_> = all.filter(|key| Some(age(key)) > after.as_ref().map(age)).collect();
        all.sort_unstable_by_key(age);
        all.truncate(n);
        all
    }

    fn of(
        &self,
        slot: Slot,
    ) -> impl Iterator<Item = (&Level, &BTreeMap<(u64, Gcn), ChunkLocation>)> {
        self.levels.range((slot, 0)..=(slot, 255))
    }
}

/// Returns whether the chunk column family has a value for the chunk.
fn has_value(location: &ChunkLocation) -> bool {
    matches!(location, ChunkLocation::Database | ChunkLocation::Record(_))
}

fn level(key: &ChunkKey) -> Level {
    (key.slot, 255 - key.priority)
}

fn key((slot, inverted): Level, first_seq: u64, gcn: Gcn) -> ChunkKey {
    ChunkKey { slot, priority: 255 - inverted, first_seq, gcn }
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
    fn slot_keys_are_ordered_by_descending_priority() {
        let mut chunks = Chunks::default();
        chunks.add(&key(1, 0), ChunkLocation::Database);
        chunks.add(&key(9, 5), ChunkLocation::Database);
        chunks.add(&ChunkKey { slot: Slot(8), gcn: Gcn(1), ..key(5, 0) }, ChunkLocation::Database);
        assert!(chunks.keys_of(Slot(7)).eq([key(9, 5), key(1, 0)]));
        assert_eq!(chunks.oldest(None, 1)[0].slot, Slot(8));
        assert_eq!(chunks.oldest(Some(key(1, 0)), 9), [key(9, 5)]);
        chunks.remove_slot(Slot(7));
        assert_eq!((chunks.count(), chunks.count_of(Slot(7))), (1, 0));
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
