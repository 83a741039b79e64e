//! The types of the store's API: identifiers, chunks and batches. `keys` and `frame` define their
//! on-disk encoding.

use std::fmt;
use std::ops::Range;

use crate::StoreError;

/// The error for a chunk that refers to a range that its record does not contain.
pub(crate) const NOT_IN_RECORD: StoreError =
    StoreError::Misuse("chunk refers to a range outside its record");

/// The maximum size of a record, excluding checksum and framing. RocksDB omits a larger value from
/// its write batch, and its C API reports no error.
pub(crate) const RECORD_BYTES_MAX: usize = u32::MAX as usize - 1024;

/// Identifies the data of one queue replica. The store never reuses a slot, so a replica that is
/// dropped and synced again cannot see stale keys.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Slot(pub u64);

/// A group commit number (GCN), counted from 1. A number that was durable is never reused, even
/// after a restart or repair.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Gcn(pub u64);

impl Gcn {
    /// Returns the next group commit number.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies a message body shared by several queues. The caller chooses it and never reuses it.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct BodyId(pub [u8; 16]);

/// Identifies a store across restarts. A restored or repaired store gets a new id.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub struct StoreId(pub u128);

/// Identifies a chunk. The key includes the group commit that wrote the chunk, so it is unique even
/// if remaining messages are rewritten at the same positions.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct ChunkKey {
    /// The slot that owns the messages.
    pub slot: Slot,
    /// The priority level of the messages.
    pub priority: u8,
    /// The position of the first message.
    pub first_seq: u64,
    /// The group commit that wrote the chunk.
    pub gcn: Gcn,
}

/// The metadata of a chunk, available without reading its data.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ChunkIndex {
    /// The number of messages.
    pub n: u32,
    /// The position after the last message.
    pub end_seq: u64,
    /// The size of the messages as the queue counts it, which is not the size of the data.
    pub bytes: u64,
    /// The earliest expiry, in the caller's unit. The caller chooses a value for "none".
    pub min_expiry: u64,
    /// The time of the first message, in the caller's unit.
    pub first_at: u64,
    /// The caller's flags.
    pub flags: u8,
}

/// A chunk to be written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ChunkPut {
    /// The slot that owns the messages.
    pub slot: Slot,
    /// The priority level of the messages.
    pub priority: u8,
    /// The position of the first message.
    pub first_seq: u64,
    /// The chunk's index entry.
    pub index: ChunkIndex,
    /// The messages, opaque to the store. 64 to 256 KiB is the most efficient size.
    pub data: ChunkData,
}

/// The data of a chunk to be written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ChunkData {
    /// The data itself.
    Bytes(Vec<u8>),
    /// A range of an existing record, which the store need not write again.
    InRecord(RecordPart),
    /// The concatenation of two ranges of one record. Other chunks may share the second range.
    Joined(RecordPart, RecordPart),
}

impl ChunkData {
    /// Returns the size of the data in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Bytes(bytes) => bytes.len(),
            Self::InRecord(part) => part.len as usize,
            Self::Joined(first, second) => first.len as usize + second.len as usize,
        }
    }

    /// Returns whether the data is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Takes the owned bytes. Returns an empty vector if the data is in a record.
    pub(crate) fn take_bytes(&mut self) -> Vec<u8> {
        match self {
            Self::Bytes(bytes) => std::mem::take(bytes),
            Self::InRecord(_) | Self::Joined(..) => Vec::new(),
        }
    }

    /// Returns the group commit whose record holds the data, if any.
    pub(crate) fn record(&self) -> Option<Gcn> {
        match self {
            Self::Bytes(_) => None,
            Self::InRecord(part) | Self::Joined(part, _) => Some(part.gcn),
        }
    }

    /// Returns the ranges of the record that hold the data, in order.
    #[cfg(feature = "rocksdb")]
    pub(crate) fn ranges(&self) -> Vec<RecordPart> {
        match self {
            Self::Bytes(_) => Vec::new(),
            Self::InRecord(part) => vec![*part],
            Self::Joined(first, second) => vec![*first, *second],
        }
    }

    /// Copies the data out of `record`. Returns `None` if a range is out of bounds.
    pub(crate) fn copy_from(&self, record: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Bytes(_) => None,
            Self::InRecord(part) => Some(part.of(record)?.to_vec()),
            Self::Joined(first, second) => Some([first.of(record)?, second.of(record)?].concat()),
        }
    }
}

impl From<Vec<u8>> for ChunkData {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes)
    }
}

/// A byte range of a record. The record must not be retired yet, but the batch that refers to the
/// range may retire it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RecordPart {
    /// The group commit of the record.
    pub gcn: Gcn,
    /// The offset in the record's content.
    pub at: u32,
    /// The length in bytes.
    pub len: u32,
}

impl RecordPart {
    /// Returns this range of `record`, or `None` if it is out of bounds.
    pub(crate) fn of(self, record: &[u8]) -> Option<&[u8]> {
        record.get(self.at as usize..)?.get(..self.len as usize)
    }
}

impl ChunkPut {
    /// Returns the key that the chunk has when group commit `gcn` writes it.
    #[must_use]
    pub fn key(&self, gcn: Gcn) -> ChunkKey {
        ChunkKey { slot: self.slot, priority: self.priority, first_seq: self.first_seq, gcn }
    }
}

/// A shared body to be written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BodyPut {
    /// The id of the body.
    pub id: BodyId,
    /// The body.
    pub data: Vec<u8>,
}

/// One queue's reference to a shared body.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct BodyRef {
    /// The body.
    pub id: BodyId,
    /// The slot that holds the reference.
    pub slot: Slot,
}

/// A part of a record that stays in its own buffer, with the offset in [`Batch::record`] at which
/// it belongs. All other offsets count the spliced bytes.
pub type Splice = (usize, bytes::Bytes);

/// The end of a new chunk's data, which stays in its own buffers.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ChunkTail {
    /// The chunk's index in [`Batch::chunks`]. Its data must be [`ChunkData::Bytes`].
    pub chunk: usize,
    /// The bytes that follow that data.
    pub pieces: Vec<bytes::Bytes>,
}

/// The atomic write of one group commit. The fields take effect in declaration order.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Batch {
    /// The commit record: the ops of all queues in this group, opaque to the store. May be empty.
    pub record: Vec<u8>,
    /// Ranges of the record that may later become chunks unchanged. An optional hint that lets
    /// [`ChunkData::InRecord`] avoid reading the record back.
    pub record_parts: Vec<Range<usize>>,
    /// New chunks, at most one per slot, priority and position.
    pub chunks: Vec<ChunkPut>,
    /// Chunks without live messages. Each must come from an earlier batch and be dropped only once.
    pub dropped_chunks: Vec<ChunkKey>,
    /// New checkpoints. The last one for a slot wins.
    pub checkpoints: Vec<(Slot, Vec<u8>)>,
    /// New shared bodies, each with at least one reference in the same batch.
    pub bodies: Vec<BodyPut>,
    /// New references to bodies of this or an earlier batch.
    pub body_refs: Vec<BodyRef>,
    /// References to release. A body is deleted with its last reference.
    pub released_refs: Vec<BodyRef>,
    /// Slots to delete, with their checkpoint, chunks and references.
    pub dropped_slots: Vec<Slot>,
    /// Retires all records up to and including this one.
    pub retire_upto: Option<Gcn>,
}

impl Batch {
    /// Returns whether the batch has nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.record.is_empty() && self.is_record_only()
    }

    /// Moves the record into a batch of its own.
    #[must_use]
    pub fn take_record(&mut self) -> Self {
        let record = std::mem::take(&mut self.record);
        let record_parts = std::mem::take(&mut self.record_parts);
        Self { record, record_parts, ..Self::default() }
    }

    /// Returns whether the batch contains nothing but a record.
    #[must_use]
    pub fn is_record_only(&self) -> bool {
        self.chunks.is_empty()
            && self.dropped_chunks.is_empty()
            && self.checkpoints.is_empty()
            && self.bodies.is_empty()
            && self.body_refs.is_empty()
            && self.released_refs.is_empty()
            && self.dropped_slots.is_empty()
            && self.retire_upto.is_none()
    }

    /// Returns the payload bytes to be written, excluding keys and framing.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let written = |chunk: &ChunkPut| match &chunk.data {
            ChunkData::Bytes(bytes) => bytes.len(),
            ChunkData::InRecord(_) | ChunkData::Joined(..) => 0,
        };
        let chunks: usize = self.chunks.iter().map(written).sum();
        let checkpoints: usize = self.checkpoints.iter().map(|(_, state)| state.len()).sum();
        let bodies: usize = self.bodies.iter().map(|body| body.data.len()).sum();
        (self.record.len() + chunks + checkpoints + bodies) as u64
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Gcn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for BodyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for ChunkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { slot, priority, first_seq, gcn } = self;
        write!(
            f,
            "slot {slot}, priority {priority}, from position {first_seq} (group commit {gcn})"
        )
    }
}

/// Rejects a batch that breaks the contract of [`Batch`]. Both stores call it before writing.
/// `last` is the previous group commit.
pub(crate) fn check(batch: &Batch, last: Gcn) -> Result<(), StoreError> {
    if batch.record.len() > RECORD_BYTES_MAX {
        return Err(StoreError::Misuse("group commit exceeds 4 GiB"));
    }
    if batch.retire_upto.is_some_and(|upto| upto > last) {
        return Err(StoreError::Misuse("cannot retire an unwritten record"));
    }
    if batch.dropped_chunks.iter().any(|key| key.gcn > last) {
        return Err(StoreError::Misuse("cannot drop an unwritten chunk"));
    }
    let written = |chunk: &ChunkPut| match chunk.data {
        ChunkData::InRecord(part) => part.gcn <= last,
        ChunkData::Joined(first, second) => first.gcn == second.gcn && first.gcn <= last,
        ChunkData::Bytes(_) => true,
    };
    if !batch.chunks.iter().all(written) {
        return Err(NOT_IN_RECORD);
    }
    if has_duplicates(batch.chunks.iter().map(|chunk| chunk.key(Gcn(0)))) {
        return Err(StoreError::Misuse("two chunks in a batch start at the same position"));
    }
    if has_duplicates(batch.dropped_chunks.iter().copied()) {
        return Err(StoreError::Misuse("chunk is dropped twice"));
    }
    if has_duplicates(batch.body_refs.iter().copied()) {
        return Err(StoreError::Misuse("duplicate reference from a slot to a body"));
    }
    if has_duplicates(batch.released_refs.iter().copied()) {
        return Err(StoreError::Misuse("reference is released twice"));
    }
    let referred = |id| batch.body_refs.iter().any(|body_ref| body_ref.id == id);
    if !batch.bodies.iter().all(|body| referred(body.id)) {
        return Err(StoreError::Misuse("new body has no reference"));
    }
    Ok(())
}

fn has_duplicates<T: Ord>(items: impl ExactSizeIterator<Item = T>) -> bool {
    if items.len() < 2 {
        return false;
    }
    let mut items: Vec<T> = items.collect();
    items.sort_unstable();
    items.windows(2).any(|pair| pair[0] == pair[1])
}
