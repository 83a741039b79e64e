//! Reads the records of RocksDB's write-ahead logs and manifests, past any damage.
//!
//! ```text
//! file:      blocks of 32 KiB, each with fragments and fewer than 7 bytes of padding
//! fragment:  masked CRC-32C of kind and payload u32 | length u16 | kind u8 | payload
//! ```

use std::borrow::Cow;

use crate::StoreError;

pub(super) const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// The kinds of fragment.
const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// RocksDB adds this to a rotated checksum before it stores it.
const MASK: u32 = 0xa282_ead8;

/// The polynomial of CRC-32C, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Receives a record and whether all its checksums match.
pub(super) type Visitor<'a> = dyn FnMut(&[u8], bool) -> Result<(), StoreError> + 'a;

/// Visits the records of a file, and returns whether there is damage before the last intact
/// fragment. Damage after it cannot be told from a write that a crash has torn, and is left out.
pub(super) fn read(file: &[u8], each: &mut Visitor<'_>) -> Result<bool, StoreError> {
    let mut assembler = Assembler::default();
    let mut damaged = Vec::new();
    let mut has_holes = false;
    for block in file.chunks(BLOCK_BYTES) {
        let mut rest = block;
        while rest.len() >= HEADER_BYTES {
            let Some(fragment) = Fragment::intact(rest).or_else(|| Fragment::corrected(rest))
            else {
                let (region, after) = rest.split_at(next_intact(rest));
                damaged.push(region);
                rest = after;
                continue;
            };
            for region in damaged.drain(..) {
                has_holes = true;
                assembler.add_damaged(region, each)?;
            }
            rest = &rest[HEADER_BYTES + fragment.payload().len()..];
            assembler.add(fragment.kind(), fragment.payload(), true, each)?;
        }
    }
    Ok(has_holes)
}

/// Returns the payload of a file's first fragment, if it is intact.
pub(super) fn first_fragment(file: &[u8]) -> Option<&[u8]> {
    let fragment = Fragment::intact(file)?;
    file.get(HEADER_BYTES..HEADER_BYTES + fragment.payload().len())
}

/// Returns the offset of the next intact fragment after the damaged one that `block` starts with.
fn next_intact(block: &[u8]) -> usize {
    let is_intact = |at: &usize| block.get(*at..).and_then(Fragment::intact).is_some();
    let claimed_end = Header::parse(block).map(|header| HEADER_BYTES + usize::from(header.len));
    claimed_end.into_iter().chain(1..block.len()).find(is_intact).unwrap_or(block.len())
}

/// Joins fragments to records.
#[derive(Default)]
struct Assembler {
    record: Option<Vec<u8>>,
    is_verified: bool,
}

impl Assembler {
    fn add(
        &mut self,
        kind: u8,
        payload: &[u8],
        is_verified: bool,
        each: &mut Visitor<'_>,
    ) -> Result<(), StoreError> {
        if matches!(kind, WHOLE | FIRST) {
            if let Some(unfinished) = self.record.replace(Vec::new()) {
                each(&unfinished, false)?;
            }
            self.is_verified = true;
        }
        let Some(record) = &mut self.record else { return Ok(()) };
        record.extend_from_slice(payload);
        self.is_verified &= is_verified;
        match self.record.take_if(|_| matches!(kind, WHOLE | LAST)) {
            Some(record) => each(&record, self.is_verified),
            None => Ok(()),
        }
    }

    /// Takes a damaged region for one fragment, which keeps the offsets in its record.
    fn add_damaged(&mut self, region: &[u8], each: &mut Visitor<'_>) -> Result<(), StoreError> {
        let kind = Header::parse(region).map_or(0, |header| header.kind);
        self.add(kind, region.get(HEADER_BYTES..).unwrap_or_default(), false, each)
    }
}

#[derive(Clone, Copy)]
struct Header {
    masked_crc: u32,
    len: u16,
    kind: u8,
}

impl Header {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let [crc @ .., low, high, kind] = *bytes.first_chunk::<HEADER_BYTES>()?;
        Some(Self {
            masked_crc: u32::from_le_bytes(crc),
            len: u16::from_le_bytes([low, high]),
            kind,
        })
    }

    /// Returns the kind and the payload, which the checksum covers.
    fn checked_bytes(self, bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(HEADER_BYTES - 1..HEADER_BYTES + usize::from(self.len))
    }

    fn crc(self) -> u32 {
        self.masked_crc.wrapping_sub(MASK).rotate_left(15)
    }

    /// Returns the fragment that `bytes` start with, if it matches this header.
    fn verify(self, bytes: &[u8]) -> Option<Fragment<'_>> {
        if !(WHOLE..=LAST).contains(&self.kind) {
            return None;
        }
        let checked = self.checked_bytes(bytes)?;
        (crc32c::crc32c(checked) == self.crc()).then_some(Fragment(Cow::Borrowed(checked)))
    }
}

/// The kind and payload of a fragment whose checksum matches.
struct Fragment<'a>(Cow<'a, [u8]>);

impl<'a> Fragment<'a> {
    fn intact(bytes: &'a [u8]) -> Option<Self> {
        Header::parse(bytes)?.verify(bytes)
    }

    /// Returns the fragment if inverting one bit makes its checksum match.
    fn corrected(bytes: &'a [u8]) -> Option<Self> {
        let header = Header::parse(bytes)?;
        let other_crcs = (0..u32::BITS)
            .map(|bit| Header { masked_crc: header.masked_crc ^ (1 << bit), ..header });
        let other_lengths =
            (0..u16::BITS).map(|bit| Header { len: header.len ^ (1 << bit), ..header });
        if let Some(fragment) =
            other_crcs.chain(other_lengths).find_map(|other| other.verify(bytes))
        {
            return Some(fragment);
        }
        let mut checked = header.checked_bytes(bytes)?.to_vec();
        let bit = flipped_bit(checked.len(), crc32c::crc32c(&checked) ^ header.crc())?;
        checked[bit / 8] ^= 1 << (bit % 8);
        Some(Self(Cow::Owned(checked)))
    }

    fn kind(&self) -> u8 {
        self.0[0]
    }

    fn payload(&self) -> &[u8] {
        &self.0[1..]
    }
}

/// Returns the bit of `len` bytes whose inversion changes their CRC by `difference`. A CRC is
/// linear, so that change depends only on the bit's distance from the end.
fn flipped_bit(len: usize, difference: u32) -> Option<usize> {
    let mut change = 1;
    (0..len * 8).rev().find(|_| {
        change = (change >> 1) ^ if change & 1 == 1 { POLYNOMIAL } else { 0 };
        change == difference
    })
}
