//! Tests that stores written by older versions are readable. The `store_fixture` example creates
//! the directories in `fixtures`, once per format.
#![cfg(feature = "rocksdb")]
#![allow(clippy::expect_used, reason = "tests fail by panicking")]

use std::path::{Path, PathBuf};

use leveret_store::{
    Batch, BodyId, ChunkIndex, ChunkKey, Gcn, MessageStore, RocksOptions, RocksStore, Slot,
    StoreId, check_directory,
};

/// A writable copy of a fixture.
struct FixtureCopy(PathBuf);

impl FixtureCopy {
    fn of(name: &str) -> Self {
        let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
        let to = std::env::temp_dir().join(format!("leveret-{name}-{}", std::process::id()));
        copy(&from, &to);
        Self(to)
    }
}

impl Drop for FixtureCopy {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("access directory");
    for entry in std::fs::read_dir(from).expect("the fixture") {
        let path = entry.expect("read directory entry").path();
        let target = to.join(path.file_name().expect("path has a file name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            std::fs::copy(&path, &target).expect("copy succeeds");
        }
    }
}

#[test]
fn format_1_store_is_readable_and_writable() {
    let directory = FixtureCopy::of("format-1");
    let store = open(&directory, Gcn(7));
    let record = |n: u8| Batch { record: vec![n; 20], ..Batch::default() };
    assert_eq!(store.write(record(6)), Ok(Gcn(8)));
    drop(store);
    let store = RocksStore::open(&directory.0, &RocksOptions::new(StoreId(0))).expect("open store");
    assert_eq!(store.read_record(Gcn(8)).expect("data is intact").as_deref(), Some(&[6; 20][..]));
}

#[test]
fn format_2_store_is_readable() {
    let directory = FixtureCopy::of("format-2");
    let store = open(&directory, Gcn(9));
    let key = ChunkKey { slot: Slot(0), priority: 6, first_seq: 6, gcn: Gcn(8) };
    assert_eq!(store.read_chunk(&key).expect("data is intact"), vec![6; 20_000]);
    assert_eq!(store.read_record(Gcn(9)).expect("data is intact").as_deref(), Some(&[7; 20][..]));
}

/// Opens a store that ends at `last` and verifies the content common to all fixtures.
fn open(directory: &FixtureCopy, last: Gcn) -> RocksStore {
    let report = check_directory(&directory.0).expect("check succeeds");
    assert!(report.is_intact(), "{report}");
    let store = RocksStore::open(&directory.0, &RocksOptions::new(StoreId(0))).expect("open store");
    assert_eq!(store.id(), StoreId(0x1e7e_4e70));
    assert_eq!(store.open_report().last, last);
    let mut records = Vec::new();
    store.records(&mut |gcn, record| records.push((gcn, record.to_vec()))).expect("data is intact");
    assert_eq!(records[..4], [2u8, 3, 4, 5].map(|n| (Gcn(u64::from(n) + 1), vec![n; 20])));
    let mut checkpoints = Vec::new();
    store
        .checkpoints(&mut |slot, state| checkpoints.push((slot, state.to_vec())))
        .expect("data is intact");
    assert_eq!(checkpoints[1], (Slot(1), vec![5; 5]));
    for n in 0..6u8 {
        let slot = Slot(u64::from(n % 2));
        let key = ChunkKey { slot, priority: n, first_seq: n.into(), gcn: Gcn(u64::from(n) + 1) };
        assert_eq!(store.read_chunk(&key).expect("data is intact"), vec![n; 5000]);
        assert_eq!(store.read_body(&BodyId([n; 16])).expect("data is intact"), vec![n; 4500]);
        let mut found = Vec::new();
        store
            .chunk_indexes(slot, &mut |at, index| found.push((at, index)))
            .expect("data is intact");
        let index = ChunkIndex {
            n: u32::from(n),
            end_seq: 10,
            bytes: 11,
            min_expiry: 12,
            first_at: 13,
            flags: 14,
        };
        assert!(found.contains(&(key, index)), "{found:?}");
        let mut held = Vec::new();
        store.body_refs(slot, &mut |id| held.push(id)).expect("data is intact");
        assert!(held.contains(&BodyId([n; 16])) && held.len() == 3);
    }
    assert!(store.allocate_slot().expect("allocate slot") > Slot(1));
    store
}
