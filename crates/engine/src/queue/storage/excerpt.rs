//! Excerpts: messages that one replica gives to another, whose chunk for them is damaged.
//!
//! Replicas cut their chunks at different positions, so one chunk is assembled from several
//! excerpts, which may overlap.

use super::arrival::Arrival;
use super::chunk::{read_chunk, write_chunk};
use super::slot::Slot;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::queue::ranges::positions;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Messages at consecutive positions. A hole in the block stands for a message that is absent.
#[derive(Clone, Debug)]
pub struct Excerpt {
    /// The position of the block's first record.
    pub first: Seq,
    /// The arrival time of the records that have none of their own.
    pub arrived_at: Timestamp,
    /// The records.
    pub block: Arc<Block>,
}

impl Excerpt {
    /// Decodes a chunk, or the output of [`Self::encode`].
    ///
    /// # Errors
    ///
    /// If the bytes are corrupt or have an unknown format.
    pub fn decode(data: &Bytes, arrived_at: Timestamp) -> Result<Self, Corrupt> {
        let mut reader = Reader::sharing(data);
        let (first, block) = read_chunk(&mut reader, None)?;
        if !reader.is_at_end() {
            return Err(reader.corrupt("trailing bytes"));
        }
        Ok(Self { first, arrived_at, block: Arc::new(block) })
    }

    /// Encodes the messages at the `wanted` positions. Returns `None` if it has none of them.
    #[must_use]
    pub fn encode(&self, wanted: SeqRange) -> Option<Vec<u8>> {
        let held = |at| self.record_at(Seq::new(wanted.first.level(), at));
        let mut kept: Vec<Range<u32>> = Vec::new();
        let wanted_positions = positions(wanted);
        let start = self.first.index();
        let end = wanted_positions.end.min(start + u64::from(self.block.len()));
        for record in (wanted_positions.start.max(start)..end).filter_map(held) {
            match kept.last_mut() {
                Some(last) if last.end == record => last.end += 1,
                _ => kept.push(record..record + 1),
            }
        }
        if kept.is_empty() {
            return None;
        }
        let mut data = Vec::new();
        write_chunk(self.first, &self.block, &kept, &mut data);
        Some(data)
    }

    /// Returns the index of the record at `position`, if the excerpt has that message.
    fn record_at(&self, position: Seq) -> Option<u32> {
        let record = u32::try_from(position.index().checked_sub(self.first.index())?).ok()?;
        let is_held = position.level() == self.first.level()
            && record < self.block.len()
            && !self.block.is_hole(record);
        is_held.then_some(record)
    }
}

/// A chunk that was assembled from excerpts.
pub(in crate::queue) struct Assembled {
    pub(in crate::queue) data: Bytes,
    /// The live positions that no excerpt has.
    pub(in crate::queue) absent: RangeSet,
}

impl Slot {
    /// Builds the slot's chunk from the excerpts that have its live messages.
    pub(in crate::queue) fn assemble(
        &self,
        priority: u8,
        excerpts: &[Excerpt],
        format: QueueFormat,
    ) -> Assembled {
        let mut block = Block::new();
        let mut absent = RangeSet::new();
        let mut kept: Vec<Range<u32>> = Vec::new();
        for record in 0..self.n {
            if self.is_done(record) {
                block.push_hole();
                continue;
            }
            let position = self.position(record);
            let source = excerpts.iter().find_map(|excerpt| {
                Some((excerpt, excerpt.record_at(Seq::new(priority, position))?))
            });
            let Some((excerpt, at)) = source else {
                absent.insert(position..position + 1);
                block.push_hole();
                continue;
            };
            let arrival = Arrival::joining(self, excerpt.arrived_at, format);
            arrival.copy(&excerpt.block, at..at + 1, &mut block);
            match kept.last_mut() {
                Some(last) if last.end == record => last.end += 1,
                _ => kept.push(record..record + 1),
            }
        }
        let mut data = Vec::new();
        write_chunk(Seq::new(priority, self.first), &block, &kept, &mut data);
        Assembled { data: data.into(), absent }
    }
}
