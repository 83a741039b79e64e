//! Chooses the location of each new chunk, and writes the data that goes to segments.
//!
//! Large data is written from the caller's buffers, or copied out of the commit log one chunk at a
//! time. The memory that a batch needs thus does not grow with its number of large chunks.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::chunk_data::{ChunkLocation, IfUnreadable, append_pieces, read_part, trailer};
use super::{RocksStore, into_store_error};
use crate::batch::NOT_IN_RECORD;
use crate::commit_log::Record;
use crate::segments::{Kind, Part, ScannedParts, path_of};
use crate::{
    ChunkData, ChunkKey, ChunkPut, ChunkTail, Gcn, MessageStore, ReadError, ReadFault, StoreError,
    StoredItem,
};

/// A new chunk and the place of its data.
struct Placement<'a> {
    chunk: &'a mut ChunkPut,
    location: ChunkLocation,
    /// The data that is still to be written. It is `None` if the data stays in a record.
    unwritten: Option<Source>,
}

/// The origin of data that is still to be written.
enum Source {
    Memory(Vec<Bytes>),
    CommitLog(Part),
}

/// A record that has been verified.
enum Verified {
    InCommitLog(ScannedParts),
    /// The content of a record in the database, if it exists.
    InDatabase(Option<Bytes>),
}

/// Chooses a location for each chunk, and stores the data of those that do not go to the database.
pub(super) fn locate(
    store: &RocksStore,
    chunks: &mut [ChunkPut],
    tails: Vec<ChunkTail>,
    mut if_unreadable: IfUnreadable<'_>,
) -> Result<Vec<ChunkLocation>, StoreError> {
    let mut placements: Vec<_> = chunks.iter_mut().map(Placement::new).collect();
    for tail in tails {
        match placements.get_mut(tail.chunk).and_then(|placement| placement.unwritten.as_mut()) {
            Some(Source::Memory(pieces)) => pieces.extend(tail.pieces),
            _ => return Err(StoreError::Misuse("a tail belongs to no chunk with its own data")),
        }
    }
    let mut by_record: BTreeMap<Gcn, Vec<_>> = BTreeMap::new();
    for placement in &mut placements {
        if let Some(gcn) = placement.chunk.data.record() {
            by_record.entry(gcn).or_default().push(placement);
        }
    }
    for (gcn, placements) in by_record {
        find_in_record(store, gcn, placements, &mut if_unreadable)?;
    }
    write_large(store, &mut placements, &mut if_unreadable)?;
    Ok(placements.into_iter().map(|placement| placement.location).collect())
}

impl<'a> Placement<'a> {
    fn new(chunk: &'a mut ChunkPut) -> Self {
        let is_own = chunk.data.record().is_none();
        let unwritten = is_own.then(|| Source::Memory(vec![chunk.data.take_bytes().into()]));
        Self { chunk, location: ChunkLocation::Database, unwritten }
    }
}

/// Leaves chunk data in the commit log if the chunks use at least half of the record, since they
/// retain its whole segment. Otherwise the data is to be copied out of the record. In an oversized
/// segment, each chunk must use half of the record, so that a small one does not retain it.
fn find_in_record(
    store: &RocksStore,
    gcn: Gcn,
    placements: Vec<&mut Placement<'_>>,
    if_unreadable: &mut IfUnreadable<'_>,
) -> Result<(), StoreError> {
    let (logged, is_oversized) = {
        let log = &store.writer.lock().log;
        let logged = log.get(gcn).cloned();
        let fits = |record: &Record| log.segments.fits(record.span.bytes() as usize);
        let is_oversized = !logged.as_ref().is_none_or(fits);
        (logged, is_oversized)
    };
    let data = || placements.iter().map(|placement| &placement.chunk.data);
    let ranges: Vec<_> = data().flat_map(ChunkData::ranges).collect();
    let sizes = data().map(ChunkData::len);
    let live_bytes = if is_oversized { sizes.min().unwrap_or(0) } else { sizes.sum() };
    let stays = logged.as_ref().is_some_and(|record| live_bytes as u64 >= record.span.bytes() / 2);
    let read = || match &logged {
        Some(record) => record.scan(&ranges).map(Verified::InCommitLog),
        None => store.read_record(gcn).map(Verified::InDatabase),
    };
    // The record is read only if a chunk needs it, and twice if necessary.
    let mut verified = None;
    for Placement { chunk, location, unwritten } in placements {
        let announced = match (&logged, &chunk.data) {
            (Some(record), ChunkData::InRecord(range)) => record.part(*range),
            _ => None,
        };
        if let (true, Some(part)) = (stays, &announced) {
            *location = ChunkLocation::Record(part.clone());
            continue;
        }
        match verified.get_or_insert_with(|| read().or_else(|_| read())) {
            Ok(record) => match record.source_of(&chunk.data).ok_or(NOT_IN_RECORD)? {
                Source::CommitLog(part) if stays => *location = ChunkLocation::Record(part),
                source => *unwritten = Some(source),
            },
            Err(error) => {
                if let (Some(record), ReadFault::Unreadable) = (&logged, error.fault()) {
                    let number = record.span.number();
                    store.retain_file(&path_of(&store.database(), Kind::Commits, number));
                }
                note_unreadable(chunk.key(gcn), error.clone(), if_unreadable)?;
                // A range with a checksum of its own stays there, where it may be intact.
                match announced {
                    Some(part) => *location = ChunkLocation::Record(part),
                    None => chunk.data = Vec::new().into(),
                }
            }
        }
    }
    Ok(())
}

impl Verified {
    /// Returns where `data` is, or `None` if the record does not have it.
    fn source_of(&self, data: &ChunkData) -> Option<Source> {
        let ranges = data.ranges().into_iter();
        match self {
            Self::InCommitLog(scanned) => {
                let parts: Vec<_> =
                    ranges.map(|range| scanned.get(range)).collect::<Option<_>>()?;
                parts.into_iter().reduce(Part::then).map(Source::CommitLog)
            }
            Self::InDatabase(record) => {
                let record = record.as_ref()?;
                let slices = ranges.map(|range| Some(record.slice_ref(range.of(record)?)));
                slices.collect::<Option<_>>().map(Source::Memory)
            }
        }
    }
}

/// Writes large chunks to segments and fsyncs them. They must be durable before a batch refers to
/// them, because the write-ahead log may reach the disk before it is synced. Small chunks get their
/// data in one buffer, for the database.
fn write_large(
    store: &RocksStore,
    placements: &mut [Placement<'_>],
    if_unreadable: &mut IfUnreadable<'_>,
) -> Result<(), StoreError> {
    let failed = |error| StoreError::from_io("writing chunks", &error);
    // The real group commit is not assigned yet. This estimate serves only a repair.
    let gcn = store.newest.lock().gcn.next();
    let mut locked = None;
    for Placement { chunk, location, unwritten } in placements {
        let key = chunk.key(gcn);
        let mut pieces = match unwritten.take() {
            None => continue,
            Some(Source::Memory(pieces)) => pieces,
            Some(Source::CommitLog(part)) => match read_part(StoredItem::Chunk(key), &part) {
                Ok(data) => vec![data],
                Err(error) => {
                    note_unreadable(key, error, if_unreadable)?;
                    *location = ChunkLocation::Record(part);
                    continue;
                }
            },
        };
        if pieces.iter().map(Bytes::len).sum::<usize>() < store.large_chunk_bytes {
            chunk.data = pieces.concat().into();
            continue;
        }
        pieces.push(trailer(&key, &chunk.index));
        let segments = locked.get_or_insert_with(|| store.data.lock());
        *location = ChunkLocation::Segment(append_pieces(segments, gcn, pieces).map_err(failed)?);
    }
    locked.map_or(Ok(()), |segments| segments.sync()).map_err(failed)
}

/// Notes a chunk whose data cannot be read, or fails if the caller cannot replace it.
fn note_unreadable(
    key: ChunkKey,
    error: ReadError,
    if_unreadable: &mut IfUnreadable<'_>,
) -> Result<(), StoreError> {
    match if_unreadable {
        IfUnreadable::Note(keys) if error.fault() != ReadFault::Transient => {
            keys.push(key);
            Ok(())
        }
        _ => Err(into_store_error(error)),
    }
}
