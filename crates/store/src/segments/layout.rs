//! The on-disk layout of segments: headers and checksums.

use super::{BLOCK, Content};
use crate::Gcn;
use crate::frame::word;

/// The size of an entry header: length, checksum and group commit.
pub(super) const ENTRY_HEADER: usize = 16;

const MAGIC: [u8; 8] = *b"leveret\x02";

/// Encodes the first block of a segment.
pub(super) fn segment_header(number: u64, first: Gcn) -> [u8; BLOCK] {
    let mut head = [0; BLOCK];
    head[..8].copy_from_slice(&MAGIC);
    head[8..16].copy_from_slice(&number.to_le_bytes());
    head[16..24].copy_from_slice(&first.0.to_le_bytes());
    let crc = crc32c::crc32c(&head[..24]);
    head[24..28].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Returns the first group commit of segment `number` if its header is valid.
pub(super) fn first_of(number: u64, head: &[u8; BLOCK]) -> Option<Gcn> {
    let first = Gcn(word(head, 16));
    (*head == segment_header(number, first)).then_some(first)
}

/// Encodes the header of an entry in segment `number`.
pub(super) fn entry_header(number: u64, gcn: Gcn, content: Content<'_>) -> [u8; ENTRY_HEADER] {
    let mut head = [0; ENTRY_HEADER];
    head[..4].copy_from_slice(&(content.len() as u32).to_le_bytes());
    head[8..].copy_from_slice(&gcn.0.to_le_bytes());
    let crc = checksum(number, &head, content);
    head[4..8].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Returns the group commit and length of the entry at the start of `bytes` if its checksum
/// matches.
pub(super) fn parse(number: u64, bytes: &[u8]) -> Option<(Gcn, usize)> {
    let (head, rest) = bytes.split_first_chunk::<ENTRY_HEADER>()?;
    let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
    let crc = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
    let content = rest.get(..len)?;
    (checksum(number, head, content.into()) == crc).then(|| (Gcn(word(head, 8)), len))
}

/// Computes the checksum of a part of an entry.
pub(super) fn part_checksum<'a>(number: u64, pieces: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    pieces.into_iter().fold(crc32c::crc32c(&number.to_le_bytes()), crc32c::crc32c_append)
}

/// Verifies an entry whose content is read in pieces.
pub(super) struct Verifier {
    head: [u8; ENTRY_HEADER],
    crc: u32,
}

impl Verifier {
    pub(super) fn new(number: u64, head: [u8; ENTRY_HEADER]) -> Self {
        Self { head, crc: checksum(number, &head, Content::from(&[][..])) }
    }

    pub(super) fn add(&mut self, piece: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, piece);
    }

    /// Returns the entry's group commit if its checksum matches.
    pub(super) fn finish(self) -> Option<Gcn> {
        (self.head[4..8] == self.crc.to_le_bytes()).then(|| Gcn(word(&self.head, 8)))
    }
}

/// Computes an entry's checksum over the segment number, the other header fields and the content.
fn checksum(number: u64, head: &[u8; ENTRY_HEADER], content: Content<'_>) -> u32 {
    let crc = crc32c::crc32c(&number.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &head[..4]);
    content.pieces().fold(crc32c::crc32c_append(crc, &head[8..]), crc32c::crc32c_append)
}
