//! Producer positions of an unreplicated queue, as commit log records and checkpoints store them
//! from feature level 1 on.

use std::collections::BTreeMap;

use leveret_model::seq::RangeSet;

use super::ReplicaDecodeError;
use crate::ids::ProducerId;
use crate::replication::PublishSet;

/// A producer, its last publish, and the ranges of earlier publishes that the queue does not have.
type Encoded = (ProducerId, u64, Vec<(u64, u64)>);

/// Which publishes of each producer a queue has. In an update, a producer without publishes has
/// ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers(pub BTreeMap<ProducerId, PublishSet>);

impl Producers {
    /// Applies an update: it replaces the positions that it names and removes the producers that
    /// have ended.
    pub fn update(&mut self, update: Self) {
        for (producer, publishes) in update.0 {
            match publishes.last() {
                0 => self.0.remove(&producer),
                _ => self.0.insert(producer, publishes),
            };
        }
    }

    /// Appends the encoded positions.
    pub fn write(&self, out: &mut Vec<u8>) {
        let encode = |(producer, publishes): (&ProducerId, &PublishSet)| {
            let missing = publishes.missing().iter().map(|range| (range.start, range.end));
            (*producer, publishes.last(), missing.collect())
        };
        super::write(&self.0.iter().map(encode).collect::<Vec<Encoded>>(), out);
    }

    /// Decodes positions, and returns the bytes after them.
    ///
    /// # Errors
    /// [`ReplicaDecodeError`].
    pub fn read(bytes: &[u8]) -> Result<(Self, &[u8]), ReplicaDecodeError> {
        let (all, rest) =
            postcard::take_from_bytes::<Vec<Encoded>>(bytes).map_err(|_| ReplicaDecodeError)?;
        let mut producers = Self::default();
        for (producer, last, ranges) in all {
            let mut missing = RangeSet::new();
            for (start, end) in ranges {
                if start >= end || end - 1 > last {
                    return Err(ReplicaDecodeError);
                }
                missing.insert(start..end);
            }
            producers.0.insert(producer, PublishSet::new(last, missing));
        }
        Ok((producers, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Incarnation;

    #[test]
    fn positions_have_fixed_bytes_and_impossible_ones_are_refused() {
        let mut missing = RangeSet::new();
        missing.insert(4..6);
        let producer = ProducerId { incarnation: Incarnation(2), channel: 3 };
        let producers = Producers([(producer, PublishSet::new(9, missing))].into());
        let mut bytes = Vec::new();
        producers.write(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 9, 1, 4, 6]);
        assert_eq!(Producers::read(&bytes), Ok((producers, &[][..])));
        for wrong in [&bytes[..6], &[1, 2, 3, 9, 1, 6, 4], &[1, 2, 3, 9, 1, 4, 11]] {
            assert_eq!(Producers::read(wrong), Err(ReplicaDecodeError));
        }
    }
}
