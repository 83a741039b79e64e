//! Tests backup, restore, statistics and garbage collection.

use std::sync::atomic::{AtomicBool, Ordering};

use super::super::{check_directory, gc, restore};
use super::corruption::bytes;
use super::garbage::Passes;
use super::{TempDir, open};
use crate::testing::Model;
use crate::{
    Batch, ChunkIndex, ChunkKey, ChunkPut, Gcn, LATENCY_BOUNDS_MICROS, MessageStore, Slot,
    StoreError, StoreId,
};

/// Returns a batch with a matching record, chunk and checkpoint.
fn batch(slot: Slot, n: u64) -> Batch {
    let index = ChunkIndex { n: 1, end_seq: n + 1, ..ChunkIndex::default() };
    Batch {
        record: n.to_be_bytes().repeat(50),
        chunks: vec![ChunkPut {
            slot,
            priority: 0,
            first_seq: n,
            index,
            data: n.to_be_bytes().repeat(700).into(),
        }],
        checkpoints: vec![(slot, n.to_be_bytes().to_vec())],
        ..Batch::default()
    }
}

/// Every third group commit has only a record.
fn has_chunk(n: u64) -> bool {
    n % 3 != 1
}

#[test]
fn backup_under_load_is_a_prefix_and_restores_with_new_id() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let done = AtomicBool::new(false);
    let report = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut n = 0;
            while !done.load(Ordering::Relaxed) && n < 20_000 {
                let whole = batch(slot, n);
                let record = Batch { record: whole.record.clone(), ..Batch::default() };
                let written = store.write(if has_chunk(n) { whole } else { record });
                n = written.expect("write succeeds").0;
                if n.is_multiple_of(10) {
                    store.sync().expect("sync succeeds");
                }
            }
        });
        while store.figures().written < Gcn(50) {
            std::thread::yield_now();
        }
        let report = store.backup(&temp.join("b"));
        done.store(true, Ordering::Relaxed);
        report.expect("create backup")
    });
    assert!(report.at_least >= Gcn(50) && report.bytes > 0);
    let exists = store.backup(&temp.join("b"));
    assert!(matches!(exists, Err(StoreError::Misuse(_))), "nothing is overwritten");
    drop(store);

    let check = restore(&temp.join("b"), &temp.join("r"), StoreId(0xb)).expect("restore succeeds");
    assert!(check.is_intact(), "{check}");
    assert!(!temp.join("b").join("lock").exists(), "a restore must not write to the backup");
    assert!(check.last >= report.at_least);
    let store = open(&temp.join("r"));
    assert_eq!(store.id(), StoreId(0xb));
    let last = store.open_report().last;
    let mut records = Vec::new();
    store.records(&mut |gcn, _| records.push(gcn.0)).expect("data is intact");
    assert_eq!(records, (1..=last.0).collect::<Vec<_>>(), "a prefix without gaps");
    let mut chunks = Vec::new();
    store.chunk_indexes(slot, &mut |key, _| chunks.push(key.first_seq)).expect("data is intact");
    let whole: Vec<u64> = (0..last.0).filter(|n| has_chunk(*n)).collect();
    assert_eq!(chunks, whole, "chunks of exactly these batches");
    let mut states = Vec::new();
    store.checkpoints(&mut |_, state| states.push(state.to_vec())).expect("data is intact");
    let newest = whole.last().expect("list is not empty").to_be_bytes();
    assert_eq!(states, [newest], "the newest checkpoint");
    assert_eq!(check_directory(&temp.join("b")).expect("the backup is unchanged").last, last);
}

#[test]
fn restore_requires_backup_and_unused_target() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    store.backup(&temp.join("b")).expect("create backup");
    let target_exists = restore(&temp.join("b"), &temp.join("s"), StoreId(1));
    assert!(matches!(target_exists, Err(StoreError::Misuse(_))));
    let no_backup = restore(&temp.join("nothing"), &temp.join("r"), StoreId(1));
    assert!(matches!(no_backup, Err(StoreError::Misuse(_))));
    let in_use = restore(&temp.join("s"), &temp.join("r"), StoreId(1));
    assert!(matches!(in_use, Err(StoreError::Locked { .. })));
    assert!(!temp.join("r").exists() && !temp.join("r.partial").exists());
}

#[test]
fn quickly_retired_records_use_little_disk() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let written = 8 << 20;
    for n in 0..written / 4096u64 {
        let retire = Some(Gcn(n.saturating_sub(4)));
        let batch = Batch { record: vec![n as u8; 4096], retire_upto: retire, ..Batch::default() };
        store.write(batch).expect("write succeeds");
    }
    super::flush(&store);
    let stats = store.figures();
    assert_eq!(stats.window_records, 5);
    assert!(stats.disk_bytes < written / 10, "{} of {written} bytes", stats.disk_bytes);
}

#[test]
fn index_scan_skips_dropped_chunks() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut keys = std::collections::VecDeque::new();
    for n in 0..3000 {
        let new = ChunkPut {
            slot,
            priority: 0,
            first_seq: n,
            index: ChunkIndex::default(),
            data: vec![1; 10].into(),
        };
        keys.push_back(new.key(Gcn(n + 1)));
        let dropped = if keys.len() > 10 { keys.pop_front() } else { None };
        let batch = Batch {
            chunks: vec![new],
            dropped_chunks: dropped.into_iter().collect(),
            ..Batch::default()
        };
        store.write(batch).expect("write succeeds");
    }
    let ends = store.writer.lock().chunks.ranges_of(slot);
    assert_eq!(ends, [(crate::keys::chunk(&keys[0]), crate::keys::chunk(&keys[9]))]);
    let mut visited = Vec::new();
    store.chunk_indexes(slot, &mut |key, _| visited.push(key)).expect("data is intact");
    assert!(visited.iter().eq(keys.iter()));
}

#[test]
fn gc_frees_blob_files_and_preserves_content() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut model = Model::default();
    for n in 0..200 {
        let mut batch = batch(slot, n);
        // Keep one old chunk in ten.
        let old = (n >= 20 && (n - 20) % 10 != 0).then(|| ChunkKey {
            slot,
            priority: 0,
            first_seq: n - 20,
            gcn: Gcn(n - 19),
        });
        batch.dropped_chunks = old.into_iter().collect();
        batch.chunks[0].data = bytes(n, 7000).into();
        model.apply(&batch);
        store.write(batch).expect("write succeeds");
    }
    super::flush(&store);
    store.db.compact();
    let before = store.figures().disk_bytes;
    let done = Passes::new().rest(&store);
    assert_eq!((done.chunks, done.damaged), (38, 0));
    super::flush(&store);
    store.db.compact();
    let after = store.figures().disk_bytes;
    assert!(after < before / 2, "{before} bytes before, {after} after");
    model.assert_matches(&store);
    // A rewritten chunk can be dropped like any other.
    let drop = Batch { dropped_slots: vec![slot], ..Batch::default() };
    model.apply(&drop);
    store.write(drop).expect("write succeeds");
    super::flush(&store);
    store.db.compact();
    model.assert_matches(&store);
}

#[test]
fn dropped_chunks_are_compacted_without_further_writes() {
    for n in [100, 3000] {
        let temp = TempDir::new();
        let store = open(&temp.join("s"));
        let (slot, other) = (
            store.allocate_slot().expect("allocate slot"),
            store.allocate_slot().expect("allocate slot"),
        );
        let mut keys = Vec::new();
        for n in 0..n {
            let mut batch = batch(slot, n);
            batch.chunks[0].data = bytes(n, 7000).into();
            keys.push(batch.chunks[0].key(Gcn(n + 1)));
            store.write(batch).expect("write succeeds");
        }
        let mut kept = batch(other, n);
        kept.chunks[0].data = bytes(n, 7000).into();
        store.write(kept).expect("write succeeds");
        super::flush(&store);
        let full = store.figures().disk_bytes;
        keys.truncate(keys.len() / 2);
        let drop = Batch { dropped_chunks: keys, ..Batch::default() };
        store.write(drop).expect("write succeeds");
        assert!(
            gc::database::compact_dropped(&store, full / 8) >= full / 8,
            "half is above the threshold"
        );
        assert_eq!(
            gc::database::compact_dropped(&store, full / 8),
            0,
            "nothing is left to compact"
        );
        // A slot with many chunks is dropped by range.
        let drop = Batch { dropped_slots: vec![slot], ..Batch::default() };
        store.write(drop).expect("write succeeds");
        assert!(gc::database::compact_dropped(&store, full / 8) >= full / 8);
        let left = store.figures().disk_bytes;
        assert!(left < full / 10, "{full} bytes before, {left} after");
    }
}

#[test]
fn stats_count_writes_and_syncs() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let slot = store.allocate_slot().expect("allocate slot");
    for n in 0..3 {
        store.write(batch(slot, n)).expect("write succeeds");
        store.sync().expect("sync succeeds");
        store.sync().expect("idle sync succeeds");
    }
    let stats = store.figures();
    assert_eq!((stats.writes, stats.chunks, stats.window_records), (3, 3, 3));
    assert_eq!(stats.written_bytes, 3 * (400 + 5600 + 8));
    assert_eq!(stats.group_bytes.count(), 3);
    assert_eq!(stats.window_bytes, 3 * 404);
    assert_eq!(stats.sync_micros.count(), 3, "a sync without new writes skips the fsync");
    assert!(stats.sync_micros.quantile(&LATENCY_BOUNDS_MICROS, 0.0).is_some());
    assert!(stats.memory_bytes > 0 && !stats.writes_stopped && !stats.writes_delayed);
}
