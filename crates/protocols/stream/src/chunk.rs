//! Writes runs of records as Deliver frames. Hot path.
//!
//! ```text
//! | subscription u8 | committed chunk id u64, in version 2 | chunk header | entries |
//! chunk header: 0x50 | type u8 | entries u16 | messages u32 | time i64 | epoch u64
//!     | first offset u64 | CRC-32 u32 | data size u32 | trailer size u32 | filter size u8 | 3 zeros
//! ```
//!
//! A chunk exists only on the wire. It stays open for further runs until a byte of it is written
//! to the socket or another frame follows, and its header is correct after each run.

use bytes::BufMut as _;
use leveret_frontend::Output;
use leveret_model::{Body, Delivery};

use crate::entry::{EntryReader, put_plain_head};
use crate::frame::{SIZE_BYTES, key};
use crate::limits::CHUNK_BYTES_MAX;

/// The magic number and version of a chunk, and the type of one with messages.
const CHUNK_START: [u8; 2] = [0x50, 0];
const HEADER_BYTES: usize = 48;
/// The positions of the header's counts, and of its checksum and data size.
const COUNTS_AT: usize = 2;
const CHECKSUM_AT: usize = 32;
/// RabbitMQ counts a stream's leaders here, and clients ignore it.
const EPOCH: u64 = 1;

/// The most bytes that [`put_plain_head`] writes.
const PLAIN_HEAD_BYTES_MAX: usize = 12;

/// The last frame in the output.
#[derive(Debug)]
pub(crate) struct Chunk {
    /// The frame's extent, in terms of [`Output::total`].
    start: u64,
    end: u64,
    /// The frame's bytes in [`Output::buf`], which lacks the shared bodies.
    buffered_bytes: usize,
    /// The position of the chunk's header in the frame.
    header_at: usize,
    n_entries: u16,
    checksum: u32,
    next_offset: u64,
    /// Whether the next message would take the frame beyond its negotiated size.
    is_full: bool,
}

impl Chunk {
    /// Starts an empty chunk at the first message of `run`. With a `committed` chunk id, the frame
    /// has version 2.
    pub(crate) fn open(
        subscription: u8,
        committed: Option<u64>,
        run: &Delivery,
        out: &mut Output,
    ) -> Self {
        let start = out.total();
        let first_offset = run.first_seq.index();
        let buffer = out.buf();
        let frame_at = buffer.len();
        buffer.put_u32(0);
        buffer.put_u16(key::DELIVER);
        buffer.put_u16(if committed.is_some() { 2 } else { 1 });
        buffer.put_u8(subscription);
        if let Some(committed) = committed {
            buffer.put_u64(committed.max(first_offset));
        }
        let header_at = buffer.len() - frame_at;
        buffer.put_slice(&CHUNK_START);
        buffer.put_bytes(0, 6);
        buffer.put_u64(run.block.arrived_at(run.first).map_or(0, |time| time.0));
        buffer.put_u64(EPOCH);
        buffer.put_u64(first_offset);
        buffer.put_bytes(0, HEADER_BYTES - CHECKSUM_AT);
        Self {
            start,
            end: out.total(),
            buffered_bytes: header_at + HEADER_BYTES,
            header_at,
            n_entries: 0,
            checksum: 0,
            next_offset: first_offset,
            is_full: false,
        }
    }

    /// Returns whether the first message of `run` can be added.
    pub(crate) fn is_continued_by(&self, run: &Delivery, out: &Output) -> bool {
        let is_unwritten =
            out.total() == self.end && out.len_in_memory() as u64 >= self.end - self.start;
        let has_room =
            !self.is_full && self.n_entries < u16::MAX && self.data_bytes() < CHUNK_BYTES_MAX;
        is_unwritten && has_room && run.first_seq.index() == self.next_offset
    }

    /// Moves messages from the start of a run that continues the chunk. Only its first message may
    /// take the frame beyond `frame_bytes_max`.
    pub(crate) fn extend(
        &mut self,
        run: &mut Delivery,
        frame_bytes_max: u32,
        reader: &mut EntryReader,
        out: &mut Output,
    ) {
        debug_assert!(self.is_continued_by(run, out));
        let n_wanted = run.n.min(u32::from(u16::MAX - self.n_entries));
        let full_at = self.end + (CHUNK_BYTES_MAX - self.data_bytes()) as u64;
        let frame_at = out.buf().len() - self.buffered_bytes;
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
        let mut hashed = out.buf().len();
        let mut n_added = 0;
        while n_added < n_wanted && out.total() < full_at {
            let record = run.block.record(run.first + n_added);
            let body = record.body();
            let payload =
                if EntryReader::is_plain(&record) { None } else { Some(reader.read(&record)) };
            let entry_bytes = match &payload {
                Some(payload) => SIZE_BYTES + payload.n_bytes(),
                None => PLAIN_HEAD_BYTES_MAX + body.len(),
            };
            let frame_bytes = out.total() - self.start + entry_bytes as u64;
            if frame_bytes > frame_bytes_max.into() && (self.n_entries > 0 || n_added > 0) {
                self.is_full = true;
                break;
            }
            let buffer = out.buf();
            n_added += 1;
            let suffix = if let Some(payload) = payload {
                buffer.put_u32(payload.n_bytes() as u32);
                buffer.extend_from_slice(payload.prefix);
                if payload.body.is_empty() {
                    buffer.extend_from_slice(payload.suffix);
                    continue;
                }
                payload.suffix
            } else {
                put_plain_head(body.len(), buffer);
                &[]
            };
            match body {
                Body::Inline(bytes) => buffer.extend_from_slice(bytes),
                Body::Shared(bytes) => {
                    hasher.update(&buffer[hashed..]);
                    hasher.update(bytes);
                    hashed = buffer.len();
                    out.push_shared(bytes.clone());
                }
            }
            if !suffix.is_empty() {
                out.buf().extend_from_slice(suffix);
            }
        }
        hasher.update(&out.buf()[hashed..]);
        run.skip(n_added);
        self.end = out.total();
        self.buffered_bytes = out.buf().len() - frame_at;
        self.n_entries += n_added as u16;
        self.checksum = hasher.finalize();
        self.next_offset += u64::from(n_added);
        self.update_header(&mut out.buf()[frame_at..]);
    }

    fn update_header(&self, frame: &mut [u8]) {
        (&mut frame[..]).put_u32((self.end - self.start) as u32 - SIZE_BYTES as u32);
        let mut counts = &mut frame[self.header_at + COUNTS_AT..];
        counts.put_u16(self.n_entries);
        counts.put_u32(self.n_entries.into());
        let mut sums = &mut frame[self.header_at + CHECKSUM_AT..];
        sums.put_u32(self.checksum);
        sums.put_u32(self.data_bytes() as u32);
    }

    fn data_bytes(&self) -> usize {
        (self.end - self.start) as usize - self.header_at - HEADER_BYTES
    }
}
