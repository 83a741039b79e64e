//! Plain data that a queue stores: checkpoints, chunks and deduplication keys.

use crate::ids::Seq;
#[cfg(doc)]
use crate::queue::Queue;
use crate::time::Timestamp;
use leveret_model::queue::OpIndex;
use std::hash::Hash;
use std::ops::Range;

/// The key of a chunk within its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkId {
    /// The position of the chunk's first record.
    pub first: Seq,
    /// The number of the group commit that wrote the chunk.
    pub gcn: u64,
}

/// A chunk's descriptor, available without reading the chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChunkMeta {
    /// The number of messages when the chunk was written.
    pub n: u32,
    /// The position after the last record, as an index within the priority.
    pub end: u64,
    /// The total size of the bodies, in bytes.
    pub bytes: u64,
    /// The earliest expiry, in milliseconds since the Unix epoch; 0 means never.
    pub min_expiry: u64,
    /// The arrival time of the first message, in milliseconds since the Unix epoch.
    pub first_at: u64,
    /// [`Self::TRANSIENT`] or 0.
    pub flags: u8,
}

impl ChunkMeta {
    /// The chunk holds only transient messages. Recovery discards it, unless the queue has become
    /// replicated since it was written.
    pub const TRANSIENT: u8 = 1;
}

/// A chunk to write. The number of the group commit that writes it completes its key.
#[derive(Clone, Debug)]
pub struct StoredChunk {
    /// The position of the chunk's first record.
    pub first: Seq,
    /// The descriptor stored with the chunk.
    pub meta: ChunkMeta,
    /// The chunk's content.
    pub data: ChunkBytes,
}

/// The content of a chunk to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkBytes {
    /// Newly encoded bytes.
    New(Vec<u8>),
    /// Bytes that a commit record already holds.
    InRecord(ChunkLocation),
}

/// The location of a chunk's bytes within a commit record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkLocation {
    /// The number of the group commit that wrote the commit record.
    pub gcn: u64,
    /// The offset within the commit record.
    pub at: u32,
    /// The length in bytes.
    pub len: u32,
    /// The offset and length of the shared bodies that complete the chunk, if the commit record
    /// stores them separately.
    pub bodies: Option<(u32, u32)>,
}

/// The writes and deletions that checkpoint a queue. They must form one atomic batch.
#[derive(Clone, Debug, Default)]
pub struct Checkpoint {
    /// The checkpoint's sequence number, for [`Queue::checkpoint_stored`].
    pub number: u64,
    /// The encoded state, which replaces that of the previous checkpoint.
    pub state: Vec<u8>,
    /// Chunks to write.
    pub chunks: Vec<StoredChunk>,
    /// Chunks to delete.
    pub dropped: Vec<ChunkId>,
    /// The last op that is obsolete once the batch is written. Later ops are still needed.
    pub retires: OpIndex,
}

/// A remembered deduplication key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenKey {
    /// The position of the message that carried it.
    pub at: Seq,
    /// A digest of the header's value.
    pub key: [u8; 16],
    /// When the key expires; the maximum timestamp if the window has no TTL.
    pub until: Timestamp,
}

/// A published block that was encoded in chunk format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChunk {
    /// The position of the first record.
    pub first: Seq,
    /// The number of records.
    pub n: u32,
    /// The byte range of the chunk in the output.
    pub bytes: Range<usize>,
    /// The byte range of the chunk's shared bodies, if they are stored separately.
    pub bodies: Option<Range<usize>>,
}
