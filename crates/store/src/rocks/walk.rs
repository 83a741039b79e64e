//! Decodes and verifies database entries, and scans past corrupt regions. Only checks and repairs
//! skip corruption; opening and normal reads stop at it.

use super::columns::Column;
use super::db::Db;
use crate::frame::{self, ChunkAddress};
use crate::keys::{self, CHUNK_KEY, number};
use crate::{ChunkIndex, ChunkKey, Gcn, ReadError, Slot, StoredItem};

pub(super) fn record(name: &[u8], value: &[u8]) -> Result<(Gcn, usize), ReadError> {
    let gcn = Gcn(number(name).ok_or_else(|| malformed_key(StoredItem::Record(Gcn(0)), name))?);
    Ok((gcn, frame::verify(StoredItem::Record(gcn), name, value)?))
}

pub(super) fn checkpoint(name: &[u8], value: &[u8]) -> Result<(Slot, usize), ReadError> {
    let slot =
        Slot(number(name).ok_or_else(|| malformed_key(StoredItem::Checkpoint(Slot(0)), name))?);
    Ok((slot, frame::verify(StoredItem::Checkpoint(slot), name, value)?))
}

pub(super) fn chunk_index(
    name: &[u8],
    value: &[u8],
) -> Result<(ChunkKey, ChunkIndex, ChunkAddress), ReadError> {
    let key = chunk_key(name)?;
    let (index, data) = frame::verify_index(StoredItem::ChunkIndex(key), name, value)?;
    Ok((key, index, data))
}

pub(super) fn chunk_key(name: &[u8]) -> Result<ChunkKey, ReadError> {
    let none = ChunkKey { slot: Slot(0), priority: 0, first_seq: 0, gcn: Gcn(0) };
    keys::parse_chunk(name).ok_or_else(|| malformed_key(StoredItem::ChunkIndex(none), name))
}

fn malformed_key(place: StoredItem, name: &[u8]) -> ReadError {
    ReadError::Damaged { place, detail: format!("invalid key length {}", name.len()) }
}

/// Visits every readable entry of a column family and reports each corrupt region. After a region,
/// at most as much key space is skipped as the region spans.
pub(super) fn salvage(
    db: &Db,
    column: Column,
    each: &mut dyn FnMut(&[u8], &[u8]),
    on_corrupt: &mut dyn FnMut(String),
) {
    let mut from = vec![0; key_bytes(column)];
    loop {
        let mut iterator = db.iterator(column, &from, None);
        while let Some((key, value)) = iterator.item() {
            each(key, value);
            from.clear();
            from.extend_from_slice(key);
            iterator.next();
        }
        let Err(error) = iterator.status() else { return };
        on_corrupt(error.to_string());
        match next_readable_key(db, column, &from) {
            Some(next) => from = next,
            None => return,
        }
    }
}

/// Finds a readable key after the corrupt region that follows `last`, by probing at doubling
/// distances.
fn next_readable_key(db: &Db, column: Column, last: &[u8]) -> Option<Vec<u8>> {
    for bit in 0..last.len() * 8 {
        let from = plus(last, bit)?;
        let iterator = db.iterator(column, &from, None);
        if let Some(key) = iterator.key() {
            return Some(key.to_vec());
        }
        if iterator.status().is_ok() {
            return None;
        }
    }
    None
}

/// Adds 2^`bit` to `key` as a big-endian number. Returns `None` on overflow.
fn plus(key: &[u8], bit: usize) -> Option<Vec<u8>> {
    let mut sum = key.to_vec();
    let mut carry = 1u16 << (bit % 8);
    for byte in sum.iter_mut().rev().skip(bit / 8) {
        carry += u16::from(*byte);
        *byte = (carry & 0xff) as u8;
        carry >>= 8;
        if carry == 0 {
            return Some(sum);
        }
    }
    None
}

fn key_bytes(column: Column) -> usize {
    match column {
        Column::Default => 1,
        Column::Log | Column::Checkpoint => 8,
        Column::Chunk | Column::ChunkIndex => CHUNK_KEY,
        Column::Body => 16,
        Column::BodyRef => super::ref_keys::REF_KEY,
    }
}

#[cfg(test)]
mod tests {
    use super::plus;

    #[test]
    fn plus_adds_to_keys_of_any_length() {
        assert_eq!(plus(&[0, 255], 0), Some(vec![1, 0]));
        assert_eq!(plus(&[1, 2, 3], 9), Some(vec![1, 4, 3]));
        assert_eq!(plus(&[255, 255], 0), None);
        assert_eq!(plus(&[0, 0], 16), None);
    }
}
