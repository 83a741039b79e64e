//! Keeps the paged-out delayed messages that are due soonest in memory.
//!
//! With mixed delays, consecutive due messages lie in different chunks, and the rest of a chunk is
//! needed much later. Keeping single records instead of blocks lets one read serve all messages of
//! the chunk that are due within the reach of the memory limit.

use crate::block::Block;
use crate::ids::Seq;
use crate::time::Timestamp;
use std::collections::BTreeMap;

/// The memory of an entry besides its record, in bytes.
const ENTRY_BYTES: usize = 80;

/// A message's due time and position.
pub(super) type DueKey = (Timestamp, Seq);

/// Copies of small delayed messages. They share no memory with their chunks.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    records: BTreeMap<DueKey, Box<[u8]>>,
    bytes: usize,
}

impl ReadAhead {
    /// Copies a record unless the memory is needed for earlier ones, and evicts the latest ones
    /// beyond `bytes_max`. The earliest record always stays.
    pub(super) fn offer(&mut self, key: DueKey, block: &Block, record: u32, bytes_max: usize) {
        let is_latest = self.records.last_key_value().is_some_and(|(last, _)| *last < key);
        let bytes = block.body_bytes(record..record + 1) as usize + ENTRY_BYTES;
        if (is_latest && self.bytes + bytes > bytes_max) || self.contains(key) {
            return;
        }
        let packed = block.pack(record..record + 1).into_boxed_slice();
        self.bytes += packed.len() + ENTRY_BYTES;
        self.records.insert(key, packed);
        while self.bytes > bytes_max && self.records.len() > 1 {
            self.evict_latest();
        }
    }

    pub(super) fn contains(&self, key: DueKey) -> bool {
        self.records.contains_key(&key)
    }

    /// Removes a record and returns it as a block.
    #[expect(clippy::expect_used, reason = "the bytes come from `pack` in `offer`")]
    pub(super) fn take(&mut self, key: DueKey) -> Option<Block> {
        self.remove(key).map(|packed| Block::unpack(&packed).expect("a packed record is valid"))
    }

    pub(super) fn remove(&mut self, key: DueKey) -> Option<Box<[u8]>> {
        self.records.remove(&key).inspect(|packed| self.bytes -= packed.len() + ENTRY_BYTES)
    }

    /// Evicts the latest records until `bytes` are freed or none is left. Returns the bytes freed.
    pub(super) fn shrink_by(&mut self, bytes: usize) -> usize {
        let before = self.bytes;
        while before - self.bytes < bytes && !self.records.is_empty() {
            self.evict_latest();
        }
        before - self.bytes
    }

    fn evict_latest(&mut self) {
        if let Some((_, packed)) = self.records.pop_last() {
            self.bytes -= packed.len() + ENTRY_BYTES;
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.bytes
    }
}
