//! The content of an entry, which may be scattered over several buffers, and how it is written.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::BLOCK;
use crate::Splice;

/// A piece of at least this size is written from its own buffer. For a smaller one, a copy costs
/// less than another system call.
const DIRECT_BYTES_MIN: usize = 32 << 10;

/// Bytes with further buffers spliced into them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content<'a> {
    bytes: &'a [u8],
    splices: &'a [Splice],
}

impl<'a> From<&'a [u8]> for Content<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self { bytes, splices: &[] }
    }
}

impl<'a> Content<'a> {
    /// Returns `None` unless the offsets of `splices` are ascending and within `bytes`.
    pub(crate) fn spliced(bytes: &'a [u8], splices: &'a [Splice]) -> Option<Self> {
        let offsets = splices.iter().map(|(at, _)| *at);
        offsets.chain([bytes.len()]).is_sorted().then_some(Self { bytes, splices })
    }

    pub(crate) fn len(self) -> usize {
        self.bytes.len() + self.splices.iter().map(|(_, splice)| splice.len()).sum::<usize>()
    }

    /// Returns the content in order. Some pieces may be empty.
    pub(crate) fn pieces(self) -> impl Iterator<Item = &'a [u8]> {
        let mut from = 0;
        let spliced = self.splices.iter().flat_map(move |(at, splice)| {
            [&self.bytes[std::mem::replace(&mut from, *at)..*at], &splice[..]]
        });
        spliced.chain([&self.bytes[self.splices.last().map_or(0, |(at, _)| *at)..]])
    }

    /// Like [`Self::pieces`], for a range of the content.
    pub(crate) fn pieces_of(self, range: Range<usize>) -> impl Iterator<Item = &'a [u8]> {
        self.pieces().scan(0, move |next, piece| {
            let start = std::mem::replace(next, *next + piece.len());
            let offset = |at: usize| at.saturating_sub(start).min(piece.len());
            (start < range.end).then(|| &piece[offset(range.start)..offset(range.end)])
        })
    }

    /// Copies the content into one buffer.
    pub(crate) fn to_vec(self) -> Vec<u8> {
        // Leave room for a checksum, which would otherwise move the copy.
        let mut all = Vec::with_capacity(self.len() + size_of::<u32>());
        self.pieces().for_each(|piece| all.extend_from_slice(piece));
        all
    }

    /// Writes `head`, the content and zero padding at the block boundary `at`. Every write covers
    /// whole blocks, so that the kernel need not read them first.
    pub(super) fn write_to(self, file: &File, mut at: u64, head: &[u8]) -> io::Result<()> {
        let mut write = |blocks: &[u8]| {
            let start = at;
            at += blocks.len() as u64;
            file.write_all_at(blocks, start)
        };
        let mut gathered = Vec::with_capacity(2 * BLOCK);
        gathered.extend_from_slice(head);
        for mut piece in self.pieces() {
            if piece.len() >= DIRECT_BYTES_MIN {
                let missing = gathered.len().next_multiple_of(BLOCK) - gathered.len();
                let (first, rest) = piece.split_at(missing);
                gathered.extend_from_slice(first);
                write(&gathered)?;
                gathered.clear();
                let (blocks, last) = rest.split_at(rest.len() - rest.len() % BLOCK);
                write(blocks)?;
                piece = last;
            }
            gathered.extend_from_slice(piece);
        }
        gathered.resize(gathered.len().next_multiple_of(BLOCK), 0);
        write(&gathered)
    }
}
