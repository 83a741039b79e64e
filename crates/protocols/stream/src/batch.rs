//! Expands sub-entry batches, so that each message becomes a record that every consumer can read.
//!
//! *Invariant:* a decoder writes at most the size that its batch has declared, apart from its own
//! buffers of one block.

use std::borrow::Cow;
use std::io::Read;

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::command::BatchHeader;
use crate::frame::Reader;
use crate::limits::RECORD_OVERHEAD_BYTES;

const NONE: u8 = 0;
const GZIP: u8 = 1;
const SNAPPY: u8 = 2;
const LZ4: u8 = 3;
const ZSTD: u8 = 4;

/// The size of the length before each message.
const LENGTH_BYTES: u32 = 4;

/// The valid content of a batch.
#[derive(Debug)]
pub(crate) struct Batch<'a>(Cow<'a, [u8]>);

impl BatchHeader {
    /// Returns whether a batch can have this header, and is at most `bytes_max` when expanded.
    pub(crate) fn is_acceptable(self, bytes_max: u32) -> bool {
        let bytes_min = LENGTH_BYTES * u32::from(self.n_messages);
        self.codec <= ZSTD
            && self.n_messages > 0
            && (bytes_min..=bytes_max).contains(&self.expanded_bytes)
    }

    /// Returns the most memory that the batch needs: its content, and then either the decoder's
    /// window or its records, each of which has `label_bytes` of names and values.
    pub(crate) fn memory(self, label_bytes: usize) -> usize {
        let per_record = RECORD_OVERHEAD_BYTES + label_bytes;
        3 * self.expanded_bytes as usize + usize::from(self.n_messages) * per_record
    }
}

impl<'a> Batch<'a> {
    /// Returns `None` unless `bytes` hold the messages that an acceptable header announces.
    pub(crate) fn expand(header: BatchHeader, bytes: &'a [u8]) -> Option<Self> {
        let content = if header.codec == NONE {
            Cow::Borrowed(bytes)
        } else {
            let mut content = vec![0; header.expanded_bytes as usize];
            let len = match header.codec {
                GZIP => read_all(flate2::bufread::GzDecoder::new(bytes), &mut content),
                SNAPPY => read_all(snap::read::FrameDecoder::new(bytes), &mut content),
                LZ4 => expand_lz4(bytes, &mut content),
                ZSTD => expand_zstd(bytes, &mut content),
                other => unreachable!("codec {other} is not acceptable"),
            };
            content.truncate(len?);
            Cow::Owned(content)
        };
        let mut rest = Reader(&content);
        let has_all = (0..header.n_messages).all(|_| rest.bytes().is_some());
        (has_all && rest.0.is_empty()).then_some(Self(content))
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = Reader(&self.0);
        std::iter::from_fn(move || rest.bytes())
    }
}

/// Reads a decoder to its end. Returns the size of its output, or `None` if that exceeds `out`.
fn read_all(mut decoder: impl Read, out: &mut [u8]) -> Option<usize> {
    let mut len = 0;
    while len < out.len() {
        match decoder.read(&mut out[len..]).ok()? {
            0 => return Some(len),
            n_read => len += n_read,
        }
    }
    (decoder.read(&mut [0]).ok()? == 0).then_some(len)
}

fn expand_zstd(mut frame: &[u8], out: &mut [u8]) -> Option<usize> {
    // A new decoder grows its window with the content, whatever size the frame asks for.
    let mut decoder = FrameDecoder::new();
    decoder.init(&mut frame).ok()?;
    let limit = BlockDecodingStrategy::UptoBytes(out.len() + 1);
    let is_finished = decoder.decode_blocks(&mut frame, limit).ok()?;
    if is_finished { read_all(decoder, out) } else { None }
}

/// Expands an LZ4 frame. The library's own frame decoder allocates up to 12 MiB for any frame.
// spec: LZ4 frame format 1.6
fn expand_lz4(frame: &[u8], out: &mut [u8]) -> Option<usize> {
    const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
    const VERSION_AND_DICTIONARY: u8 = 0b1100_0001;
    const VERSION_1: u8 = 0b0100_0000;
    const HAS_BLOCK_CHECKSUMS: u8 = 0b1_0000;
    const HAS_CONTENT_SIZE: u8 = 0b1000;
    const IS_STORED: u32 = 1 << 31;

    let mut fields = Reader(frame.strip_prefix(&MAGIC)?);
    let flags = fields.u8().filter(|flags| flags & VERSION_AND_DICTIONARY == VERSION_1)?;
    // The block size, the content's size if it is given, and the descriptor's checksum.
    fields.take(if flags & HAS_CONTENT_SIZE == 0 { 2 } else { 10 })?;
    let mut len = 0;
    loop {
        let size = u32::from_le_bytes(fields.array()?);
        if size == 0 {
            return Some(len);
        }
        let block = fields.take((size & !IS_STORED) as usize)?;
        let (earlier, room) = out.split_at_mut(len);
        len += if size & IS_STORED == 0 {
            lz4_flex::block::decompress_into_with_dict(block, room, earlier).ok()?
        } else {
            room.get_mut(..block.len())?.copy_from_slice(block);
            block.len()
        };
        if flags & HAS_BLOCK_CHECKSUMS != 0 {
            fields.take(4)?;
        }
    }
}
