//! Tests chunks that are stored in segments.

use super::super::{check_directory, directory, gc, repair, restore};
use super::corruption::bytes;
use super::garbage::Passes;
use super::{TempDir, files_of, open, options};
use crate::testing::Model;
use crate::{
    Batch, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, MessageStore, ReadError, RecordPart,
    Slot, StoreId, StoredItem,
};

const LARGE: usize = 20_000;

fn batch(slot: Slot, n: u64) -> Batch {
    let index = ChunkIndex { n: 1, end_seq: n + 1, ..ChunkIndex::default() };
    let data = bytes(n, LARGE).into();
    let chunk = ChunkPut { slot, priority: 0, first_seq: n, index, data };
    let checkpoints = vec![(slot, b"state".to_vec())];
    Batch { record: vec![n as u8; 50], chunks: vec![chunk], checkpoints, ..Batch::default() }
}

fn key(slot: Slot, n: u64) -> ChunkKey {
    ChunkKey { slot, priority: 0, first_seq: n, gcn: Gcn(n + 1) }
}

#[test]
fn large_chunk_is_written_once_and_segment_is_recycled() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    for n in 0..200 {
        let dropped_chunks = if n < 5 { Vec::new() } else { vec![key(slot, n - 5)] };
        store.write(Batch { dropped_chunks, ..batch(slot, n) }).expect("write succeeds");
        // A segment is recycled only after the drop of its chunks is durable.
        store.sync().expect("sync succeeds");
    }
    let in_database = store.db.property(super::super::Column::Chunk, "rocksdb.estimate-num-keys");
    assert_eq!(in_database, 0);
    let files = files_of(&temp.join("s"), "chunks");
    assert!(files.len() <= 3, "{files:?}");
    for n in 195..200 {
        assert_eq!(store.read_chunk(&key(slot, n)).expect("data is intact"), bytes(n, LARGE));
    }
    let gone = store.read_chunk(&key(slot, 194));
    assert!(matches!(gone, Err(ReadError::Missing { .. })), "{gone:?}");
}

#[test]
fn full_log_segment_is_synced_before_rollover() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let write = || {
        let written = store.write(Batch { record: bytes(1, LARGE), ..Batch::default() });
        (written.expect("write succeeds"), store.durable())
    };
    assert_eq!([write(), write(), write()], [1, 2, 3].map(|n| (Gcn(n), Gcn(0))));
    assert_eq!(write(), (Gcn(4), Gcn(3)));
}

#[test]
fn gc_frees_sparse_chunk_segments() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut model = Model::default();
    for n in 0..200 {
        let dropped = n >= 20 && (n - 20) % 10 != 0;
        let dropped_chunks = if dropped { vec![key(slot, n - 20)] } else { Vec::new() };
        let batch = Batch { dropped_chunks, ..batch(slot, n) };
        model.apply(&batch);
        store.write(batch).expect("write succeeds");
    }
    let before = files_of(&temp.join("s"), "chunks").len();
    let done = Passes::new().rest(&store);
    let after = files_of(&temp.join("s"), "chunks").len();
    assert!(done.chunks >= 10 && done.damaged == 0, "{done:?}");
    assert!(after < before, "{before} files before, {after} after");
    model.assert_matches(&store);
    store.close().expect("close succeeds");
    let store = open(&temp.join("s"));
    model.assert_matches(&store);
    let drop = Batch { dropped_slots: vec![slot], ..Batch::default() };
    model.apply(&drop);
    store.write(drop).expect("write succeeds");
    gc::files::release(&store, false).expect("disk IO succeeds");
    assert!(files_of(&temp.join("s"), "chunks").len() <= 4);
    store.remove_spare().expect("disk IO succeeds");
    assert!(files_of(&temp.join("s"), "chunks").is_empty());
    model.assert_matches(&store);
}

#[test]
fn gc_frees_sparse_log_segments() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut model = Model::default();
    let mut write = |batch: Batch| {
        model.apply(&batch);
        store.write(batch).expect("write succeeds")
    };
    for n in 0..100 {
        let gcn = write(Batch { record: bytes(n, LARGE), ..Batch::default() });
        let mut batch = Batch { retire_upto: Some(gcn), ..batch(slot, n) };
        batch.chunks[0].data = ChunkData::InRecord(RecordPart { gcn, at: 0, len: LARGE as u32 });
        if n >= 10 && n % 10 != 0 {
            batch.dropped_chunks =
                vec![ChunkKey { gcn: Gcn(2 * (n - 10) + 2), ..key(slot, n - 10) }];
        }
        write(batch);
    }
    let before = files_of(&temp.join("s"), "commits").len();
    let done = Passes::new().rest(&store);
    let after = files_of(&temp.join("s"), "commits").len();
    assert!(done.chunks >= 5 && done.damaged == 0, "{done:?}");
    assert!(after < before, "{before} files before, {after} after");
    model.assert_matches(&store);
    store.close().expect("close succeeds");
    model.assert_matches(&open(&temp.join("s")));
}

#[test]
fn shared_part_stays_in_log_until_last_chunk_is_dropped() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slots = [(); 2].map(|()| store.allocate_slot().expect("allocate slot"));
    let mut model = Model::default();
    let mut write = |batch: Batch| {
        model.apply(&batch);
        store.write(batch).expect("write succeeds")
    };
    let gcn = write(Batch { record: bytes(1, LARGE), ..Batch::default() });
    let part = |at, len| RecordPart { gcn, at, len };
    let chunks = (0..).zip(slots).map(|(n, slot)| {
        let data = ChunkData::Joined(part(n * 10, 10), part(100, 19_000));
        ChunkPut { data, ..batch(slot, 0).chunks.remove(0) }
    });
    write(Batch { chunks: chunks.collect(), retire_upto: Some(gcn), ..Batch::default() });
    assert!(files_of(&temp.join("s"), "chunks").is_empty(), "nothing was copied");
    write(Batch { dropped_slots: vec![slots[0]], ..Batch::default() });
    // Write enough for the log to recycle its segments.
    for n in 2..40 {
        let gcn = write(Batch { record: bytes(n, LARGE), ..Batch::default() });
        write(Batch { retire_upto: Some(gcn), ..Batch::default() });
    }
    model.assert_matches(&store);
    store.close().expect("close succeeds");
    model.assert_matches(&open(&temp.join("s")));
}

#[test]
fn corrupt_large_chunk_is_reported_and_repair_keeps_others() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let store = open(&path);
    let slot = store.allocate_slot().expect("allocate slot");
    for n in 0..20 {
        store.write(batch(slot, n)).expect("write succeeds");
    }
    store.close().expect("close succeeds");
    let (file, _) = files_of(&path, "chunks").into_iter().min().expect("list is not empty");
    let mut content = std::fs::read(&file).expect("read succeeds");
    content[2 * 4096] ^= 1;
    std::fs::write(&file, content).expect("write succeeds");
    let store = open(&path);
    let damaged: Vec<u64> = (0..20).filter(|n| store.read_chunk(&key(slot, *n)).is_err()).collect();
    assert_eq!(damaged.len(), 1);
    let report = store.check().expect("check succeeds");
    assert_eq!((report.chunks, report.n_damaged), (19, 1));
    assert_eq!(report.damaged[0].what, StoredItem::Chunk(key(slot, damaged[0])).to_string());
    drop(store);
    assert_eq!(check_directory(&path).expect("check succeeds").n_damaged, 1);
    let report = repair(&path, StoreId(9)).expect("repair succeeds");
    assert_eq!((report.kept.chunks, report.kept.n_damaged), (19, 1));
    let store = open(&path);
    let whole = |n: &u64| store.read_chunk(&key(slot, *n)).is_ok_and(|of| of == bytes(*n, LARGE));
    assert_eq!((0..20).filter(whole).count(), 19);
}

#[test]
fn repair_without_index_finds_chunks_in_records() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let store = open(&path);
    let slot = store.allocate_slot().expect("allocate slot");
    for n in 0..5 {
        let record = Batch { record: bytes(n, LARGE), ..Batch::default() };
        let gcn = store.write(record).expect("write succeeds");
        let mut batch = Batch { retire_upto: Some(gcn), ..batch(slot, n) };
        let part = RecordPart { gcn, at: 0, len: LARGE as u32 };
        batch.chunks[0].data = ChunkData::InRecord(part);
        store.write(batch).expect("write succeeds");
    }
    let key = |n: u64| ChunkKey { gcn: Gcn(2 * n + 2), ..key(slot, n) };
    let column = store.db.handle(super::super::Column::ChunkIndex);
    let damaged = store.db.db.put_cf(column, crate::keys::chunk(&key(1)), b"damaged");
    damaged.expect("write succeeds");
    store.close().expect("close succeeds");
    let report = repair(&path, StoreId(9)).expect("repair succeeds");
    assert_eq!(report.kept.chunks, 5);
    let store = open(&path);
    for n in 0..5 {
        assert_eq!(store.read_chunk(&key(n)).expect("data is intact"), bytes(n, LARGE));
    }
}

#[test]
fn repair_without_index_finds_large_chunks_but_not_replaced_ones() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let store = open(&path);
    let slot = store.allocate_slot().expect("allocate slot");
    for n in 0..5 {
        store.write(batch(slot, n)).expect("write succeeds");
    }
    let mut both = batch(slot, 3);
    both.chunks[0].index.end_seq = 5;
    both.dropped_chunks = vec![key(slot, 3), key(slot, 4)];
    store.write(both).expect("write succeeds");
    let column = store.db.handle(super::super::Column::ChunkIndex);
    let damaged = store.db.db.put_cf(column, crate::keys::chunk(&key(slot, 1)), b"damaged");
    damaged.expect("write succeeds");
    store.close().expect("close succeeds");
    repair(&path, StoreId(9)).expect("repair succeeds");
    let store = open(&path);
    let mut found = Vec::new();
    store
        .chunk_indexes(slot, &mut |key, _| found.push((key.first_seq, key.gcn.0)))
        .expect("data is intact");
    assert_eq!(found, [(0, 1), (1, 2), (2, 3), (3, 6)]);
    assert_eq!(store.read_chunk(&key(slot, 1)).expect("data is intact"), bytes(1, LARGE));
}

#[test]
fn backup_keeps_large_chunks_after_segments_are_recycled() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut model = Model::default();
    for n in 0..20 {
        model.apply(&batch(slot, n));
        store.write(batch(slot, n)).expect("write succeeds");
    }
    store.backup(&temp.join("b")).expect("create backup");
    let other = store.allocate_slot().expect("allocate slot");
    store.write(Batch { dropped_slots: vec![slot], ..Batch::default() }).expect("write succeeds");
    for n in 21..60 {
        store.write(batch(other, n)).expect("write succeeds");
    }
    drop(store);
    std::fs::remove_dir_all(directory::database(&temp.join("s"))).expect("file exists");
    let report =
        restore(&temp.join("b"), &temp.join("r"), options().new_id).expect("restore succeeds");
    assert!(report.is_intact(), "{report}");
    model.assert_matches(&open(&temp.join("r")));
}

/// A size that exceeds both kinds of segment in these tests.
const OVERSIZED: usize = 300_000;

#[test]
fn oversized_records_and_chunks_get_segments_that_are_not_kept_as_spares() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let store = open(&path);
    let slot = store.allocate_slot().expect("allocate slot");
    let oversized = |kind| {
        let files = files_of(&path, kind).into_iter();
        files.filter(|(_, len)| *len > OVERSIZED as u64).count()
    };
    let mut model = Model::default();
    let mut write = |batch: Batch| {
        model.apply(&batch);
        store.write(batch).expect("write succeeds")
    };
    // Only the first chunk is large enough to stay in its record.
    for (n, len) in [(0, OVERSIZED), (1, LARGE)] {
        let gcn = write(Batch { record: bytes(n, OVERSIZED), ..Batch::default() });
        let mut batch = Batch { retire_upto: Some(gcn), ..batch(slot, n) };
        batch.chunks[0].data = ChunkData::InRecord(RecordPart { gcn, at: 0, len: len as u32 });
        write(batch);
    }
    let mut new_chunk = batch(slot, 2);
    new_chunk.chunks[0].data = bytes(2, OVERSIZED).into();
    write(new_chunk);
    let unretired = write(Batch { record: bytes(3, OVERSIZED), ..Batch::default() });
    write(Batch { retire_upto: Some(Gcn(unretired.0 - 1)), ..Batch::default() });
    write(Batch { record: bytes(4, 10), ..Batch::default() });
    assert!(store.figures().memory_bytes < OVERSIZED as u64, "the memtables hold none of them");
    gc::files::release(&store, false).expect("disk IO succeeds");
    assert_eq!((oversized("commits"), oversized("chunks")), (2, 1));
    model.assert_matches(&store);
    store.close().expect("close succeeds");
    assert!(check_directory(&path).expect("check succeeds").is_intact());
    let store = open(&path);
    model.assert_matches(&store);
    let retire_upto = Some(store.figures().written);
    let drop = Batch { dropped_slots: vec![slot], retire_upto, ..Batch::default() };
    store.write(drop).expect("write succeeds");
    gc::files::release(&store, false).expect("disk IO succeeds");
    assert_eq!((oversized("commits"), oversized("chunks")), (0, 0));
}
