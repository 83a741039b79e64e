//! Decodes the write batches in RocksDB's write-ahead log.
//!
//! ```text
//! batch:  first sequence number u64 | count u32 | writes
//! write:  kind u8 | column family, unless it is the default | key | value or end key, if any
//! ```

use super::cursor::Cursor;
use super::{Change, Entry};

/// The kinds of write. Each has one number for the default column family and one for the others.
const PUT: [u8; 2] = [0x1, 0x5];
const DELETE: [u8; 2] = [0x0, 0x4];
const SINGLE_DELETE: [u8; 2] = [0x7, 0x8];
const DELETE_RANGE: [u8; 2] = [0xf, 0xe];

pub(super) fn first_sequence(batch: &[u8]) -> Option<u64> {
    Cursor(batch).array().map(u64::from_le_bytes)
}

/// The writes of a batch with their column families, up to the first malformed one.
pub(super) struct Batch<'a> {
    input: Cursor<'a>,
    sequence: u64,
    n_writes: u32,
    is_verified: bool,
}

impl<'a> Batch<'a> {
    /// A damaged batch counts as beginning at `expected_sequence`, where the last intact one ended.
    pub(super) fn new(record: &'a [u8], is_verified: bool, expected_sequence: u64) -> Self {
        let mut input = Cursor(record);
        let stored_sequence = input.array().map_or(0, u64::from_le_bytes);
        let n_writes = input.array().map_or(0, u32::from_le_bytes);
        if is_verified {
            Self { input, sequence: stored_sequence, n_writes, is_verified }
        } else {
            Self { input, sequence: expected_sequence, n_writes: 0, is_verified }
        }
    }

    /// Returns the lowest sequence number that the next batch can have.
    pub(super) fn end_sequence(&self) -> u64 {
        self.sequence + u64::from(self.n_writes)
    }
}

impl<'a> Iterator for Batch<'a> {
    type Item = (u64, Entry<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let kind = self.input.byte()?;
        let kinds = [PUT, DELETE, SINGLE_DELETE, DELETE_RANGE];
        let numbers = kinds.into_iter().find(|numbers| numbers.contains(&kind))?;
        let family = if kind == numbers[0] { 0 } else { self.input.varint()? };
        let key = self.input.string()?;
        let change = match numbers {
            PUT => Change::Put(self.input.string()?),
            DELETE_RANGE => Change::DeleteUntil(self.input.string()?),
            _ => Change::Delete,
        };
        let entry = Entry { key, sequence: self.sequence, change, is_verified: self.is_verified };
        self.sequence += 1;
        Some((family, entry))
    }
}
