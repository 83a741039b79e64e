//! Reads the values in RocksDB's blob files.
//!
//! ```text
//! file:    magic u32 | version u32 | column family u32 | flags u8 | compression u8 | 16 bytes
//! record:  key bytes u64 | value bytes u64 | 16 bytes | key | value
//! ```

use std::path::Path;

use super::cursor::Cursor;
use super::{files, lz4};
use crate::StoreError;

/// The first byte of an address that has no expiry.
const PLAIN_ADDRESS: u8 = 1;

/// Reads the value at an address from a table, without verifying it.
pub(super) fn read(directory: &Path, address: &[u8]) -> Result<Vec<u8>, StoreError> {
    let Some(address) = Address::parse(Cursor(address)) else { return Ok(Vec::new()) };
    let path = directory.join(format!("{:06}.blob", address.file));
    Ok(decompress(&files::read_range(&path, address.at, address.len)?, address.compression))
}

/// The keys and unverified values of a blob file, up to the first malformed record.
pub(super) struct Records<'a> {
    pub(super) family: u64,
    compression: u8,
    input: Cursor<'a>,
}

impl<'a> Records<'a> {
    pub(super) fn of(file: &'a [u8]) -> Option<Self> {
        let mut input = Cursor(file);
        input.bytes(8)?;
        let family = u32::from_le_bytes(input.array()?).into();
        let [_flags, compression] = input.array()?;
        input.bytes(16)?;
        Some(Self { family, compression, input })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = (&'a [u8], Vec<u8>);

    fn next(&mut self) -> Option<Self::Item> {
        let key_len = u64::from_le_bytes(self.input.array()?);
        let value_len = u64::from_le_bytes(self.input.array()?);
        self.input.bytes(16)?;
        let key = self.input.bytes(key_len)?;
        Some((key, decompress(self.input.bytes(value_len)?, self.compression)))
    }
}

fn decompress(stored: &[u8], compression: u8) -> Vec<u8> {
    if compression == lz4::LZ4 { lz4::decompress(&mut Cursor(stored)) } else { stored.to_vec() }
}

struct Address {
    file: u64,
    at: u64,
    len: usize,
    compression: u8,
}

impl Address {
    fn parse(mut input: Cursor<'_>) -> Option<Self> {
        input.byte().filter(|kind| *kind == PLAIN_ADDRESS)?;
        Some(Self {
            file: input.varint()?,
            at: input.varint()?,
            len: usize::try_from(input.varint()?).ok()?,
            compression: input.byte()?,
        })
    }
}
