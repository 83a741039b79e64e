//! Stores and reads the data of chunks. The index entry records which of three locations holds it.
//!
//! Small chunks are values in the database. Large chunks go to segments, which avoids writing them
//! to RocksDB's write-ahead log and again in a flush. Data that is already in a record of the
//! commit log stays there.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::columns::Column;
use super::db::{Db, store_error};
use super::{RocksStore, into_store_error, required_value};
use crate::batch::check::NOT_IN_RECORD;
use crate::commit_log::Record;
use crate::frame::{self, ChunkAddress, PartAddress};
use crate::keys::{self, CHUNK_KEY};
use crate::segments::{Kind, Part, Span, path_of};
use crate::{
    Batch, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, MessageStore, ReadError, ReadFault,
    RecordPart, Splice, StoreError, StoredItem,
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
    ///
    /// # Errors
    /// The same as [`Self::write_spliced`].
    #[doc(hidden)]
    pub fn write_despite_damage(
        &self,
        batch: Batch,
        splices: &[Splice],
    ) -> Result<WrittenBatch, StoreError> {
        let mut damaged = Vec::new();
        let gcn = self.write_with(batch, splices, IfUnreadable::Note(&mut damaged))?;
        for key in &mut damaged {
            key.gcn = gcn;
        }
        Ok(WrittenBatch { gcn, damaged })
    }
}

/// Chooses a location for each chunk, and stores the data of those that do not go to the database.
pub(super) fn locate(
    store: &RocksStore,
    chunks: &mut [ChunkPut],
    if_unreadable: IfUnreadable<'_>,
) -> Result<Vec<ChunkLocation>, StoreError> {
    let mut locations = vec![ChunkLocation::Database; chunks.len()];
    reference_in_records(store, chunks, &mut locations, if_unreadable)?;
    write_large(store, chunks, &mut locations)?;
    Ok(locations)
}

/// Leaves chunk data in the commit log if the chunks use at least half of the record, since they
/// retain its whole segment. Otherwise copies the data out of the record. In an oversized segment,
/// each chunk must use half of the record, so that a small one does not retain it.
fn reference_in_records(
    store: &RocksStore,
    chunks: &mut [ChunkPut],
    locations: &mut [ChunkLocation],
    mut if_unreadable: IfUnreadable<'_>,
) -> Result<(), StoreError> {
    let mut by_record: BTreeMap<Gcn, Vec<_>> = BTreeMap::new();
    for (chunk, location) in chunks.iter_mut().zip(locations) {
        if let Some(gcn) = chunk.data.record() {
            by_record.entry(gcn).or_default().push((chunk, location));
        }
    }
    for (gcn, chunks) in by_record {
        let (logged, is_oversized) = {
            let log = &store.writer.lock().log;
            let logged = log.get(gcn).cloned();
            let fits = logged.as_ref().is_none_or(|it| log.segments.fits(it.span.bytes() as usize));
            (logged, !fits)
        };
        let sizes = chunks.iter().map(|(chunk, _)| chunk.data.len());
        let live_bytes = if is_oversized { sizes.min().unwrap_or(0) } else { sizes.sum() };
        let stays = logged.as_ref().filter(|record| live_bytes as u64 >= record.span.bytes() / 2);
        // The record is read only if a chunk needs its bytes.
        let mut record = None;
        for (chunk, location) in chunks {
            let (key, data) = (chunk.key(gcn), &mut chunk.data);
            if let (Some(logged), ChunkData::InRecord(part)) = (&stays, &*data)
                && let Some(part) = logged.part(*part)
            {
                *location = ChunkLocation::Record(part);
                continue;
            }
            let read = record.get_or_insert_with(|| read_record(store, gcn, logged.as_ref()));
            let record = match (&*read, &mut if_unreadable) {
                (Ok(record), _) => record.as_ref().ok_or(NOT_IN_RECORD)?,
                (Err(error), IfUnreadable::Note(keys)) if error.fault() != ReadFault::Transient => {
                    *location = locate_unread(data, logged.as_ref());
                    keys.push(key);
                    continue;
                }
                (Err(error), _) => return Err(into_store_error(error.clone())),
            };
            match &stays {
                Some(logged) => {
                    let part = part_for(data, &logged.span, record).ok_or(NOT_IN_RECORD)?;
                    *location = ChunkLocation::Record(part);
                }
                None => *data = data.copy_from(record).ok_or(NOT_IN_RECORD)?.into(),
            }
        }
    }
    Ok(())
}

/// Reads a record, twice if necessary, and retains its segment if that has a bad sector.
fn read_record(
    store: &RocksStore,
    gcn: Gcn,
    logged: Option<&Record>,
) -> Result<Option<Bytes>, ReadError> {
    store.read_record(gcn).or_else(|_| store.read_record(gcn)).inspect_err(|error| {
        if let Some(logged) = logged.filter(|_| error.fault() == ReadFault::Unreadable) {
            store.retain_file(&path_of(&store.database(), Kind::Commits, logged.span.number()));
        }
    })
}

/// Returns the location of a chunk whose record cannot be read. If its range has a checksum of its
/// own, it stays there, where it may be intact. Otherwise it becomes empty.
fn locate_unread(data: &mut ChunkData, logged: Option<&Record>) -> ChunkLocation {
    if let (Some(logged), ChunkData::InRecord(part)) = (logged, &*data)
        && let Some(part) = logged.part(*part)
    {
        return ChunkLocation::Record(part);
    }
    *data = Vec::new().into();
    ChunkLocation::Database
}

/// Returns the part that holds `data` in the record at `span`.
fn part_for(data: &ChunkData, span: &Span, record: &[u8]) -> Option<Part> {
    let part = |part: &RecordPart| Some(span.part(part.at, part.of(record)?));
    match data {
        ChunkData::Bytes(_) => None,
        ChunkData::InRecord(whole) => part(whole),
        ChunkData::Joined(first, second) => Some(part(first)?.then(part(second)?)),
    }
}

/// Writes large chunks to segments and fsyncs them. They must be durable before a batch refers to
/// them, because the write-ahead log may reach the disk before it is synced.
fn write_large(
    store: &RocksStore,
    chunks: &mut [ChunkPut],
    locations: &mut [ChunkLocation],
) -> Result<(), StoreError> {
    let large = chunks.iter_mut().zip(locations).filter(|(chunk, location)| {
        matches!(location, ChunkLocation::Database) && chunk.data.len() >= store.large_chunk_bytes
    });
    let mut large = large.peekable();
    if large.peek().is_none() {
        return Ok(());
    }
    // The real group commit is not assigned yet. This estimate serves only a repair.
    let gcn = store.newest.lock().gcn.next();
    let mut segments = store.data.lock();
    let write = || -> std::io::Result<()> {
        for (chunk, location) in large {
            let mut data = chunk.data.take_bytes();
            // Grow once, for the trailer; doubling would copy a large chunk.
            data.reserve_exact(frame::TRAILER);
            frame::append_chunk_trailer(&keys::chunk(&chunk.key(gcn)), &chunk.index, &mut data);
            *location = ChunkLocation::Segment(segments.append(gcn, data[..].into())?);
        }
        segments.sync()
    };
    write().map_err(|error| StoreError::from_io("writing chunks", &error))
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

fn part_of_record(
    place: StoredItem,
    database: &Path,
    part: PartAddress,
) -> Result<Bytes, ReadError> {
    let read = Part::from_address(database, part).read();
    let read = read.map_err(|error| StoreError::from_io("reading a chunk", &error))?;
    read.map_err(|detail| ReadError::Damaged { place, detail })
}

/// Reads the data and index of a chunk.
pub(super) fn read(
    db: &Db,
    database: &Path,
    key: &ChunkKey,
) -> Result<(Bytes, ChunkIndex), ReadError> {
    let (place, name) = (StoredItem::Chunk(*key), keys::chunk(key));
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
    let mut content = data.to_vec();
    frame::append_chunk_trailer(&keys::chunk(key), &index, &mut content);
    let span = store.data.lock().append(key.gcn, content[..].into());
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
