//! Tests an open store whose disk cannot read a sector.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::super::RocksStore;
use super::super::bad_sectors::{DIRECTORY, RETAINED_FILES_MAX};
use super::corruption::bytes;
use super::garbage::Passes;
use super::{TempDir, files_of, open};
use crate::segments::{Kind, break_sector};
use crate::{
    Batch, ChunkData, ChunkIndex, ChunkKey, ChunkPut, MessageStore, ReadFault, RecordPart, Slot,
};

const LARGE: usize = 20_000;

fn put(slot: Slot, first_seq: u64, data: ChunkData) -> ChunkPut {
    ChunkPut { slot, priority: 0, first_seq, index: ChunkIndex::default(), data }
}

fn write_chunk(store: &RocksStore, slot: Slot, n: u64) -> ChunkKey {
    let chunk = put(slot, n, bytes(n, LARGE).into());
    let gcn = store.write(Batch { chunks: vec![chunk.clone()], ..Batch::default() }).unwrap();
    chunk.key(gcn)
}

fn drop_chunks(store: &RocksStore, keys: &[ChunkKey]) {
    store.write(Batch { dropped_chunks: keys.to_vec(), ..Batch::default() }).unwrap();
    store.sync().unwrap();
}

/// Makes a sector of a chunk unreadable, and returns its segment.
fn break_chunk(store: &RocksStore, key: &ChunkKey) -> PathBuf {
    let location = store.writer.lock().chunks.location(key).cloned().unwrap();
    let (path, at) = location.span_in(Kind::Chunks).unwrap().path_and_offset();
    break_sector(path, at + 100);
    path.into()
}

#[test]
fn segment_with_a_bad_sector_is_not_reused_even_after_a_restart() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    let key = write_chunk(&store, slot, 0);
    let inode = std::fs::metadata(break_chunk(&store, &key)).unwrap().ino();
    assert_eq!(store.read_chunk(&key).unwrap_err().fault(), ReadFault::Unreadable);
    drop_chunks(&store, &[key]);
    store.close().unwrap();
    let store = open(&temp.join("s"));
    for n in 1..100 {
        let key = write_chunk(&store, slot, n);
        assert_eq!(store.read_chunk(&key).unwrap(), bytes(n, LARGE));
        drop_chunks(&store, &[key]);
    }
    Passes::new().rest(&store);
    let retained = std::fs::read_dir(temp.join("s").join(DIRECTORY)).unwrap();
    let inodes = Vec::from_iter(retained.map(|file| file.unwrap().metadata().unwrap().ino()));
    assert_eq!(inodes, [inode]);
}

#[test]
fn number_of_retained_files_is_limited() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    for n in 0..250 {
        let key = write_chunk(&store, slot, n);
        break_chunk(&store, &key);
        assert!(store.read_chunk(&key).is_err());
    }
    assert!(files_of(&temp.join("s"), "chunks").len() > RETAINED_FILES_MAX);
    let retained = std::fs::read_dir(temp.join("s").join(DIRECTORY)).unwrap();
    assert_eq!(retained.count(), RETAINED_FILES_MAX);
}

#[test]
fn garbage_collection_skips_and_reports_an_unreadable_chunk() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    let all = (0..200).map(|n| write_chunk(&store, slot, n));
    let (kept, dropped): (Vec<_>, Vec<_>) = all.partition(|key| key.first_seq % 10 == 0);
    break_chunk(&store, &kept[1]);
    drop_chunks(&store, &dropped);
    let done = Passes::new().rest(&store);
    assert!(done.damaged > 0 && done.chunks > 0, "{done:?}");
    assert_eq!(store.take_damaged_chunks(), [kept[1]]);
    assert_eq!(kept.iter().filter(|key| store.read_chunk(key).is_err()).count(), 1);
    write_chunk(&store, slot, 200);
}

#[test]
fn copy_for_a_backup_loses_only_the_bad_sector() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    let keys = [0, 1, 2].map(|n| write_chunk(&store, slot, n));
    let segment = break_chunk(&store, &keys[1]);
    store.copy_damaged(&segment, &temp.join("copy")).unwrap();
    let original = std::fs::read(&segment).unwrap();
    let copy = std::fs::read(temp.join("copy")).unwrap();
    assert_eq!(copy.len(), original.len());
    let blocks = original.chunks(4096).zip(copy.chunks(4096));
    assert_eq!(blocks.filter(|(original, copy)| original != copy).count(), 1);
    assert_eq!(store.take_damaged_chunks(), [keys[1]]);
}

#[test]
fn chunks_of_an_unreadable_record_are_returned_to_be_written_again() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().unwrap();
    let record = bytes(0, LARGE);
    let record_parts = vec![10_000..11_000, 12_000..13_000];
    let gcn =
        store.write(Batch { record: record.clone(), record_parts, ..Batch::default() }).unwrap();
    let span = store.writer.lock().log.get(gcn).unwrap().span.clone();
    let (segment, at) = span.path_and_offset();
    break_sector(segment, at);
    let part = |at| ChunkData::InRecord(RecordPart { gcn, at, len: 1_000 });
    let chunks = vec![put(slot, 0, part(0)), put(slot, 1, part(10_000))];
    let batch = Batch { chunks: chunks.clone(), retire_upto: Some(gcn), ..Batch::default() };
    let written = store.write_despite_damage(batch, &[], Vec::new()).unwrap();
    let keys = Vec::from_iter(chunks.iter().map(|chunk| chunk.key(written.gcn)));
    assert_eq!(written.damaged, keys);
    assert_eq!(store.read_chunk(&keys[1]).unwrap(), record[10_000..11_000]);
    store.close().unwrap();
    open(&temp.join("s"));
}
