//! Stores and reads the data of chunks. The index entry records which of three locations holds it.
//!
//! Small chunks are values in the database. Large chunks go to segments, which avoids writing them
//! to RocksDB's write-ahead log and again in a flush. Data that is already in a record of the
//! commit log stays there.

use std::path::Path;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::columns::Column;
use super::db::{Db, store_error};
use super::{RocksStore, required_value};
use crate::frame::{self, ChunkAddress, PartAddress};
use crate::keys::{self, CHUNK_KEY};
use crate::segments::{Content, Kind, Part, Segments, Span};
use crate::{
    Batch, ChunkIndex, ChunkKey, ChunkTail, Gcn, ReadError, Splice, StoreError, StoredItem,
};

/// The operation named in the errors of garbage collection.
pub(super) const COLLECTING: &str = "collecting chunks";

/// The location of a chunk's data. It retains the segment that it points into.
#[derive(Clone, Debug)]
pub(super) enum ChunkLocation {
    Database,
    Segment(Span),
    Record(Part),
}

impl ChunkLocation {
    pub(super) fn address(&self) -> ChunkAddress {
        match self {
            Self::Database => ChunkAddress::Database,
            Self::Segment(span) => ChunkAddress::Segment(span.address()),
            Self::Record(part) => ChunkAddress::Record(part.address()),
        }
    }

    /// Returns the span if the data is in a segment of this kind.
    pub(super) fn span_in(&self, kind: Kind) -> Option<&Span> {
        match (self, kind) {
            (Self::Segment(span), Kind::Chunks) => Some(span),
            (Self::Record(part), Kind::Commits) => Some(part.span()),
            _ => None,
        }
    }
}

/// The handling of chunks whose data is in a record that is corrupt or unreadable.
pub(super) enum IfUnreadable<'a> {
    Fail,
    /// They are written without valid data, and their keys are added here.
    Note(&'a mut Vec<ChunkKey>),
}

/// The result of [`RocksStore::write_despite_damage`].
#[derive(Debug)]
pub struct WrittenBatch {
    /// The group commit.
    pub gcn: Gcn,
    /// The new chunks that may lack their data. The caller must replace them.
    pub damaged: Vec<ChunkKey>,
}

impl RocksStore {
    /// Like [`Self::write_spliced`], but goes on if the data of a chunk is in a record that has
    /// become corrupt or unreadable. That is for a caller that still has the data in memory.
    /// `tails` complete the data of new chunks.
    ///
    /// # Errors
    /// The same as [`Self::write_spliced`].
    #[doc(hidden)]
    pub fn write_despite_damage(
        &self,
        batch: Batch,
        splices: &[Splice],
        tails: Vec<ChunkTail>,
    ) -> Result<WrittenBatch, StoreError> {
        let mut damaged = Vec::new();
        let gcn = self.write_with(batch, splices, tails, IfUnreadable::Note(&mut damaged))?;
        for key in &mut damaged {
            key.gcn = gcn;
        }
        Ok(WrittenBatch { gcn, damaged })
    }
}

/// Returns the trailer that follows a chunk's data in a segment.
pub(super) fn trailer(key: &ChunkKey, index: &ChunkIndex) -> Bytes {
    let mut trailer = Vec::with_capacity(frame::TRAILER);
    frame::append_chunk_trailer(&keys::chunk(key), index, &mut trailer);
    trailer.into()
}

/// Appends the concatenation of `pieces` to the open chunk segment, without joining them.
pub(super) fn append_pieces(
    segments: &mut Segments,
    gcn: Gcn,
    pieces: impl IntoIterator<Item = Bytes>,
) -> std::io::Result<Span> {
    let splices: Vec<Splice> = pieces.into_iter().map(|piece| (0, piece)).collect();
    let content = Content::spliced(&[], &splices).ok_or(std::io::ErrorKind::InvalidInput)?;
    segments.append(gcn, content)
}

/// Encodes the value of the chunk column family for a chunk that is in a record: a duplicate of the
/// index entry, so that a repair can find the chunk without the index.
pub(super) fn seal_pointer(
    name: &[u8; CHUNK_KEY],
    index: &ChunkIndex,
    data: ChunkAddress,
) -> Vec<u8> {
    frame::seal_index(&pointer_key(name), index, data)
}

/// Reads the data and index of the chunk that a [`seal_pointer`] value points to.
pub(super) fn follow_pointer(
    database: &Path,
    key: &ChunkKey,
    value: &[u8],
) -> Result<(Bytes, ChunkIndex), ReadError> {
    let place = StoredItem::Chunk(*key);
    match frame::verify_index(place, &pointer_key(&keys::chunk(key)), value)? {
        (index, ChunkAddress::Record(part)) => Ok((part_of_record(place, database, part)?, index)),
        _ => Err(ReadError::Damaged {
            place,
            detail: "the pointer does not refer to a record".into(),
        }),
    }
}

/// Returns the key for a pointer's checksum. It differs from the chunk's key, so that a pointer and
/// chunk data cannot be confused.
pub(super) fn pointer_key(name: &[u8; CHUNK_KEY]) -> Vec<u8> {
    [name.as_slice(), b"in a record"].concat()
}

pub(super) fn read_part(place: StoredItem, part: &Part) -> Result<Bytes, ReadError> {
    let read = part.read().map_err(|error| StoreError::from_io("reading a chunk", &error))?;
    read.map_err(|detail| ReadError::Damaged { place, detail })
}

fn part_of_record(
    place: StoredItem,
    database: &Path,
    part: PartAddress,
) -> Result<Bytes, ReadError> {
    read_part(place, &Part::from_address(database, part))
}

/// Reads the data and index of a chunk.
pub(super) fn read(
    db: &Db,
    database: &Path,
    key: &ChunkKey,
) -> Result<(Bytes, ChunkIndex), ReadError> {
    let place = StoredItem::Chunk(*key);
    let name = keys::chunk(key);
    let value = required_value(place, Column::ChunkIndex, db.get(Column::ChunkIndex, &name))?;
    let (index, data) = frame::verify_index(place, &name, &value)?;
    let span = match data {
        ChunkAddress::Database => {
            let value = required_value(place, Column::Chunk, db.get(Column::Chunk, &name))?;
            let (len, index) = frame::verify_chunk(place, &name, &value)?;
            return Ok((Bytes::copy_from_slice(&value[..len]), index));
        }
        ChunkAddress::Record(part) => return Ok((part_of_record(place, database, part)?, index)),
        ChunkAddress::Segment(span) => span,
    };
    let content = Span::from_address(database, Kind::Chunks, span).read();
    let content = content.map_err(|error| StoreError::from_io("reading a chunk", &error))?;
    let (_, content) = content.map_err(|detail| ReadError::Damaged { place, detail })?;
    match frame::parse_chunk_trailer(&content) {
        // Compare the keys without the group commit.
        Some((found, index, len)) if found[..17] == name[..17] => Ok((content.slice(..len), index)),
        _ => {
            Err(ReadError::Damaged { place, detail: "found another chunk at its location".into() })
        }
    }
}

/// A chunk that has been copied to the open chunk segment, and is still read from its old location.
pub(super) struct Copied {
    key: ChunkKey,
    index: ChunkIndex,
    span: Span,
}

impl Copied {
    /// Returns the bytes written.
    pub(super) fn bytes(&self) -> u64 {
        self.span.bytes()
    }
}

/// Copies a chunk to the open chunk segment. Returns `None` if the chunk has been dropped.
pub(super) fn copy(store: &RocksStore, key: &ChunkKey) -> Result<Option<Copied>, ReadError> {
    store.ensure_running()?;
    // The location keeps the old segment from being recycled during the read.
    let Some(_retained) = store.writer.lock().chunks.location(key).cloned() else {
        return Ok(None);
    };
    let (data, index) = match read(&store.db, &store.database(), key) {
        Err(ReadError::Missing { .. }) if !store.writer.lock().chunks.contains(key) => {
            return Ok(None);
        }
        read => read?,
    };
    let span = append_pieces(&mut store.data.lock(), key.gcn, [data, trailer(key, &index)]);
    let span = span.map_err(|e| store.stop(StoreError::from_io(COLLECTING, &e)))?;
    Ok(Some(Copied { key: *key, index, span }))
}

/// Fsyncs the copies and points the index at them, so that the old segments can be freed.
pub(super) fn switch_to(store: &RocksStore, mut copies: Vec<Copied>) -> Result<(), StoreError> {
    if copies.is_empty() {
        return Ok(());
    }
    let synced = store.data.lock().sync();
    synced.map_err(|e| store.stop(StoreError::from_io(COLLECTING, &e)))?;
    let mut writer = store.writer.lock();
    store.ensure_running()?;
    copies.retain(|copied| writer.chunks.contains(&copied.key));
    let mut ops = WriteBatch::default();
    for Copied { key, index, span } in &copies {
        let name = keys::chunk(key);
        if matches!(writer.chunks.location(key), Some(ChunkLocation::Record(_))) {
            ops.delete_cf(store.db.handle(Column::Chunk), name);
        }
        let entry = frame::seal_index(&name, index, ChunkAddress::Segment(span.address()));
        ops.put_cf(store.db.handle(Column::ChunkIndex), name, entry);
    }
    // Sync now, because the old locations may be recycled after this.
    let written = store.db.db.write(ops).and_then(|()| store.db.db.flush_wal(true));
    written.map_err(|error| store.stop(store_error(COLLECTING, &error)))?;
    for Copied { key, span, .. } in copies {
        writer.chunks.add(&key, ChunkLocation::Segment(span));
    }
    Ok(())
}
