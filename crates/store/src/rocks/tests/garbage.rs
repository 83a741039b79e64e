//! Tests that the files of a quiet store shrink to its live data, and that draining moves nothing.

use std::time::Instant;

use super::super::{GcReport, RocksStore, check_directory, gc, now, restore};
use super::corruption::bytes;
use super::{TempDir, files_of, open};
use crate::testing::Model;
use crate::{
    Batch, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, MessageStore, RecordPart, Slot, StoreId,
};

/// Runs garbage collection in virtual time, one pass per period.
pub(super) struct Passes(Instant);

impl Passes {
    pub(super) fn new() -> Self {
        Self(now())
    }

    fn next(&mut self, store: &RocksStore, limits: (u64, u64)) -> GcReport {
        self.0 += gc::PERIOD;
        store.collector.lock().collect(store, limits, self.0).expect("disk IO succeeds")
    }

    /// Runs passes with a small budget until the store has settled, and totals their chunks.
    pub(super) fn rest(&mut self, store: &RocksStore) -> GcReport {
        let mut all = GcReport::default();
        for _ in 0..20 {
            let done = self.next(store, (100_000, u64::MAX));
            all.chunks += done.chunks;
            all.damaged += done.damaged;
        }
        all
    }
}

/// A store with one slot, and its expected content.
struct Filled {
    store: RocksStore,
    model: Model,
    slot: Slot,
    keys: Vec<ChunkKey>,
    temp: TempDir,
}

impl Filled {
    /// Writes `n` chunks of `len` bytes, each optionally as a range of its record.
    fn new(n: u64, len: usize, in_record: bool) -> Self {
        let temp = TempDir::new();
        let store = open(&temp.join("s"));
        let slot = store.allocate_slot().expect("allocate slot");
        let mut filled = Self { store, model: Model::default(), slot, keys: Vec::new(), temp };
        for first_seq in 0..n {
            let record = bytes(first_seq, len);
            let gcn = filled.write(Batch { record: record.clone(), ..Batch::default() });
            let part = ChunkData::InRecord(RecordPart { gcn, at: 0, len: len as u32 });
            let data = if in_record { part } else { record.into() };
            let chunk =
                ChunkPut { slot, priority: 0, first_seq, index: ChunkIndex::default(), data };
            filled.keys.push(chunk.key(gcn.next()));
            let (chunks, checkpoints) = (vec![chunk], vec![(slot, bytes(first_seq, 500))]);
            filled.write(Batch { chunks, checkpoints, retire_upto: Some(gcn), ..Batch::default() });
        }
        filled
    }

    fn write(&mut self, batch: Batch) -> Gcn {
        self.model.apply(&batch);
        self.store.write(batch).expect("write succeeds")
    }

    fn drop_chunks(&mut self, filter: impl Fn(u64) -> bool) {
        let dropped_chunks = self.keys.extract_if(.., |key| filter(key.first_seq)).collect();
        self.write(Batch { dropped_chunks, ..Batch::default() });
    }

    /// Returns the size of the files that hold messages.
    fn disk_bytes(&self) -> u64 {
        let kinds = ["commits", "chunks", "log", "sst", "blob"];
        let files = kinds.into_iter().flat_map(|kind| files_of(&self.temp.join("s"), kind));
        files.map(|(_, bytes)| bytes).sum()
    }

    /// Closes the store, which waits for RocksDB's deletions, and opens it again.
    fn reopen(self) -> Self {
        let Self { store, model, slot, keys, temp } = self;
        store.close().expect("close succeeds");
        Self { store: open(&temp.join("s")), model, slot, keys, temp }
    }
}

/// Chunks in tables, in blob files, in chunk segments, in records and in oversized segments.
const SHAPES: [(u64, usize, bool); 5] = [
    (200, 3000, false),
    (120, 7000, false),
    (60, 20_000, false),
    (60, 20_000, true),
    (10, 300_000, true),
];

/// Two commit log segments, and the garbage that each kind of file may keep.
const FIXED: u64 = (2 * 64 + 8 * 16) << 10;

#[test]
fn quiet_store_shrinks_to_its_live_chunks() {
    for (n, len, in_record) in SHAPES {
        let mut filled = Filled::new(n, len, in_record);
        filled.drop_chunks(|at| at % 10 != 0);
        let mut passes = Passes::new();
        passes.rest(&filled.store);
        assert_eq!(passes.rest(&filled.store).chunks, 0, "collection comes to an end");
        let mut filled = filled.reopen();
        filled.model.assert_matches(&filled.store);
        let (disk, live) = (filled.disk_bytes(), n / 10 * len as u64);
        assert!(disk < live * 3 / 2 + FIXED, "{disk} bytes for {live} in chunks of {len}");

        filled.write(Batch { dropped_slots: vec![filled.slot], ..Batch::default() });
        passes.rest(&filled.store);
        let filled = filled.reopen();
        filled.model.assert_matches(&filled.store);
        assert!(filled.disk_bytes() < FIXED, "{} bytes after chunks of {len}", filled.disk_bytes());
    }
}

#[test]
fn chunks_of_a_draining_queue_are_not_moved() {
    for in_record in [false, true] {
        let (mut filled, mut passes) = (Filled::new(30, 20_000, in_record), Passes::new());
        for head in 0..30 {
            filled.drop_chunks(|at| at == head);
            let done = passes.next(&filled.store, (u64::MAX, u64::MAX));
            assert_eq!(done.chunks, 0, "at chunk {head}");
        }
    }
}

#[test]
fn segments_above_half_live_are_moved_only_at_rest() {
    let (mut filled, mut passes) = (Filled::new(120, 20_000, false), Passes::new());
    // Five of the twelve chunks in each segment.
    filled.drop_chunks(|at| at % 12 < 5);
    for head in 5..10 {
        filled.drop_chunks(|at| at == head);
        let done = passes.next(&filled.store, (u64::MAX, u64::MAX));
        assert!(done.chunks <= 6, "only the first segment is below half: {done:?}");
    }
    assert!(passes.rest(&filled.store).chunks > 0);
}

#[test]
fn nothing_is_written_to_a_full_disk() {
    let (mut filled, mut passes) = (Filled::new(60, 20_000, false), Passes::new());
    filled.drop_chunks(|at| at % 10 != 0);
    for _ in 0..5 {
        assert_eq!(passes.next(&filled.store, (u64::MAX, 0)).chunks, 0);
    }
    assert!(passes.rest(&filled.store).chunks > 0);
}

#[test]
fn collection_leaves_a_backup_intact() {
    for in_record in [false, true] {
        let mut filled = Filled::new(30, 20_000, in_record);
        let (backup, restored) = (filled.temp.join("b"), filled.temp.join("r"));
        filled.store.backup(&backup).expect("create backup");
        filled.drop_chunks(|at| at % 10 != 0);
        assert!(Passes::new().rest(&filled.store).chunks > 0);
        assert!(check_directory(&backup).expect("check succeeds").is_intact());
        restore(&backup, &restored, StoreId(2)).expect("restore succeeds");
        assert_eq!(open(&restored).figures().chunks, 30);
    }
}
