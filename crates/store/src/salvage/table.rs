//! Reads the entries of a RocksDB table of format 5 to 7, past any damage.
//!
//! ```text
//! table:  data blocks | filter | index | range tombstones | properties | meta index | footer
//! block:  entries | restart offsets u32, the first of which is 0 | their count u32
//!         and after it: compression u8 | checksum u32
//! entry:  bytes shared with the last key | other key bytes | value bytes | rest of key | value
//! key:    user key | kind u8 | sequence number u56
//! ```

use std::cell::Cell;

use twox_hash::XxHash3_64;

use super::cursor::Cursor;
use super::lz4::{self, LZ4};
use super::{Change, Entry};
use crate::StoreError;

const FOOTER_BYTES: usize = 53;
const TRAILER_BYTES: usize = 5;
const UNCOMPRESSED: u8 = 0;

/// From this format on, a checksum also covers the block's position.
const CONTEXT_FORMAT: u32 = 6;

/// The search for a flipped bit hashes a block once per bit, 512 MiB for one of this size. A larger
/// block, and any after that many searches in one table, yields only its self-checked values.
const SEARCHED_BYTES_MAX: usize = 8 << 10;
const SEARCHES_MAX: u32 = 4;

/// Receives the entries of a table.
type Visitor<'a> = dyn FnMut(&Entry<'_>) -> Result<(), StoreError> + 'a;

/// The bytes of a table file.
pub(super) struct Table<'a> {
    file: &'a [u8],
    /// The base of the positional part of the checksums, or 0.
    context: u32,
    /// `None` if the footer or the meta index is damaged.
    layout: Option<Layout>,
    n_searches: Cell<u32>,
}

#[derive(Default)]
struct Layout {
    index: Option<Handle>,
    properties: Option<Handle>,
    range_tombstones: Option<Handle>,
}

/// The position of a block, without its trailer.
#[derive(Clone, Copy)]
struct Handle {
    at: usize,
    len: usize,
}

impl Handle {
    fn parse(input: &mut Cursor<'_>) -> Option<Self> {
        let at = usize::try_from(input.varint()?).ok()?;
        let len = usize::try_from(input.varint()?).ok()?;
        Some(Self { at, len })
    }
}

impl<'a> Table<'a> {
    pub(super) fn open(file: &'a [u8]) -> Self {
        let mut table = Self { file, context: 0, layout: None, n_searches: Cell::new(0) };
        table.layout = table.read_layout();
        table
    }

    /// Returns the id of the table's column family.
    pub(super) fn family(&self) -> Option<u64> {
        let properties = self.verified_block(self.layout.as_ref()?.properties?)?;
        let mut entries = Entries::new(&properties);
        while let Some(value) = entries.advance() {
            if entries.key == b"rocksdb.column.family.id" {
                return Cursor(value).varint();
            }
        }
        None
    }

    /// Visits the readable entries, and returns whether those are all.
    pub(super) fn read(&self, each: &mut Visitor<'_>) -> Result<bool, StoreError> {
        let Some(handles) = self.entry_blocks() else {
            self.scan(each)?;
            return Ok(false);
        };
        let mut is_whole = true;
        for handle in handles {
            if let Some(block) = self.verified_block(handle) {
                visit(&block, true, each)?;
                continue;
            }
            is_whole = false;
            // The byte that names the compression may be the damaged one.
            let stored = self.stored(handle).map_or(&[][..], |stored| &stored[..handle.len]);
            visit(stored, false, each)?;
            visit(&lz4::decompress(&mut Cursor(stored)), false, each)?;
        }
        Ok(is_whole)
    }

    fn read_layout(&mut self) -> Option<Layout> {
        let footer_at = self.file.len().checked_sub(FOOTER_BYTES)?;
        let footer = &self.file[footer_at..];
        let word = |at: usize| Cursor(&footer[at..]).array().map(u32::from_le_bytes);
        let mut layout = Layout::default();
        let meta_index = if word(41)? >= CONTEXT_FORMAT {
            self.context = word(9)?;
            let len = word(13)? as usize;
            Handle { at: footer_at.checked_sub(len + TRAILER_BYTES)?, len }
        } else {
            let mut handles = Cursor(&footer[1..]);
            let meta_index = Handle::parse(&mut handles)?;
            layout.index = Handle::parse(&mut handles);
            meta_index
        };
        let meta_index = self.verified_block(meta_index)?;
        let mut entries = Entries::new(&meta_index);
        while let Some(value) = entries.advance() {
            let handle = Handle::parse(&mut Cursor(value));
            match entries.key.as_slice() {
                b"rocksdb.index" => layout.index = handle,
                b"rocksdb.properties" => layout.properties = handle,
                b"rocksdb.range_del" => layout.range_tombstones = handle,
                _ => {}
            }
        }
        Some(layout)
    }

    /// Returns the positions of the data blocks and of the range tombstones.
    fn entry_blocks(&self) -> Option<Vec<Handle>> {
        let layout = self.layout.as_ref()?;
        let index = self.verified_block(layout.index?)?;
        let mut input = Cursor(&index);
        let mut handles = Vec::new();
        // Every entry of an index has its whole key, and a handle instead of a value and length.
        while !input.0.starts_with(&[0; 4]) {
            input.varint().filter(|n_shared| *n_shared == 0)?;
            let _key = input.string()?;
            handles.push(Handle::parse(&mut input)?);
        }
        handles.extend(layout.range_tombstones);
        Some(handles)
    }

    /// Reads the blocks one after the other, without the index.
    fn scan(&self, each: &mut Visitor<'_>) -> Result<(), StoreError> {
        let mut rest = self.file;
        while !rest.is_empty() {
            // An uncompressed block begins with 0 shared bytes, a compressed one with its size.
            let after = if rest[0] == 0 {
                visit(rest, false, each)?;
                after_uncompressed(rest)
            } else {
                let mut input = Cursor(rest);
                visit(&lz4::decompress(&mut input), false, each)?;
                Some(input.0).filter(|after| after.first() == Some(&LZ4))
            };
            rest = after.and_then(|after| after.get(TRAILER_BYTES..)).unwrap_or_default();
        }
        Ok(())
    }

    /// Returns a block with its trailer.
    fn stored(&self, handle: Handle) -> Option<&'a [u8]> {
        self.file.get(handle.at..)?.get(..handle.len.checked_add(TRAILER_BYTES)?)
    }

    /// Returns the uncompressed content of a block that is intact, or has one flipped bit.
    fn verified_block(&self, handle: Handle) -> Option<Vec<u8>> {
        let mut stored = self.stored(handle)?.to_vec();
        if !self.matches_checksum(&stored, handle) {
            self.correct(&mut stored, handle)?;
        }
        let compression = stored[handle.len];
        stored.truncate(handle.len);
        match compression {
            UNCOMPRESSED => Some(stored),
            LZ4 => Some(lz4::decompress(&mut Cursor(&stored))),
            _ => None,
        }
    }

    fn correct(&self, stored: &mut [u8], handle: Handle) -> Option<()> {
        if stored.len() > SEARCHED_BYTES_MAX || self.n_searches.get() == SEARCHES_MAX {
            return None;
        }
        self.n_searches.set(self.n_searches.get() + 1);
        for bit in 0..stored.len() * 8 {
            stored[bit / 8] ^= 1 << (bit % 8);
            if self.matches_checksum(stored, handle) {
                return Some(());
            }
            stored[bit / 8] ^= 1 << (bit % 8);
        }
        None
    }

    fn matches_checksum(&self, stored: &[u8], handle: Handle) -> bool {
        const COMPRESSION_FACTOR: u32 = 0x6b90_83d9;
        let (content, trailer) = stored.split_at(handle.len);
        let low_half = |word: u64| (word & u64::from(u32::MAX)) as u32;
        let mut checksum = low_half(XxHash3_64::oneshot(content))
            ^ u32::from(trailer[0]).wrapping_mul(COMPRESSION_FACTOR);
        if self.context != 0 {
            let at = handle.at as u64;
            checksum = checksum.wrapping_add(self.context ^ low_half(at + (at >> 32)));
        }
        trailer[1..] == checksum.to_le_bytes()
    }
}

/// Returns the bytes after the uncompressed block that `bytes` start with.
fn after_uncompressed(bytes: &[u8]) -> Option<&[u8]> {
    let mut entries = Entries::new(bytes);
    while entries.advance().is_some() {}
    let mut input = entries.input;
    input.array().filter(|first_restart| *first_restart == [0; 4])?;
    let mut n_restarts = 1;
    while u32::from_le_bytes(input.array()?) != n_restarts {
        n_restarts += 1;
    }
    Some(input.0)
}

/// Visits the entries of a block, up to the first malformed one.
fn visit(block: &[u8], is_verified: bool, each: &mut Visitor<'_>) -> Result<(), StoreError> {
    let mut entries = Entries::new(block);
    while let Some(value) = entries.advance() {
        let Some((key, suffix)) = entries.key.split_last_chunk::<8>() else { break };
        let change = match suffix[0] {
            0x0 | 0x7 => Change::Delete,
            0x1 => Change::Put(value),
            0xf => Change::DeleteUntil(value),
            0x11 => Change::PutBlob(value),
            _ => continue,
        };
        each(&Entry { key, sequence: u64::from_le_bytes(*suffix) >> 8, change, is_verified })?;
    }
    Ok(())
}

/// Walks the entries of a block.
struct Entries<'a> {
    input: Cursor<'a>,
    /// The key of the current entry.
    key: Vec<u8>,
}

impl<'a> Entries<'a> {
    fn new(block: &'a [u8]) -> Self {
        Self { input: Cursor(block), key: Vec::new() }
    }

    /// Moves to the next entry and returns its value. The first restart offset reads as an empty
    /// key, and ends the entries.
    fn advance(&mut self) -> Option<&'a [u8]> {
        let mut input = self.input;
        let n_shared = usize::try_from(input.varint()?).ok()?;
        let n_other = input.varint()?;
        let value_len = input.varint()?;
        if n_shared > self.key.len() || n_shared == 0 && n_other == 0 {
            return None;
        }
        self.key.truncate(n_shared);
        self.key.extend_from_slice(input.bytes(n_other)?);
        let value = input.bytes(value_len)?;
        self.input = input;
        Some(value)
    }
}
