//! Creates a fixture for `tests/format.rs`: a store in the current format with every kind of data,
//! in tables, blob files, segments and the log. Run it once per format and keep the older fixtures:
//! `cargo run --example store_fixture -p leveret-store -- crates/store/tests/fixtures/format-2`.
#![allow(clippy::print_stdout, clippy::expect_used, reason = "a development command")]

use std::path::PathBuf;

use leveret_store::{
    Batch, BodyId, BodyPut, BodyRef, ChunkIndex, ChunkPut, FORMAT, Gcn, MessageStore, RocksOptions,
    RocksStore, Slot, StoreId,
};

fn main() {
    let directory = PathBuf::from(std::env::args().nth(1).expect("a target directory argument"));
    let options =
        RocksOptions { segment_bytes: 32 << 10, ..RocksOptions::new(StoreId(0x1e7e_4e70)) };
    let store = RocksStore::open(&directory, &options).expect("create store");
    let slots: Vec<Slot> = (0..2).map(|_| store.allocate_slot().expect("allocate slot")).collect();
    for n in 0..3 {
        store.write(batch(&slots, n)).expect("write succeeds");
    }
    // A backup flushes the memtables, which creates the tables and blob files.
    let flushed = directory.with_extension("flushed");
    store.backup(&flushed).expect("create backup");
    std::fs::remove_dir_all(&flushed).expect("remove backup");
    for n in 3..6 {
        store.write(batch(&slots, n)).expect("write succeeds");
    }
    let retire = Batch { retire_upto: Some(Gcn(2)), ..Batch::default() };
    store.write(retire).expect("write succeeds");
    // One batch with a large chunk, and one with only a record.
    let mut large = Batch { bodies: Vec::new(), body_refs: Vec::new(), ..batch(&slots, 6) };
    large.chunks[0].data = vec![6; 20_000].into();
    store.write(large).expect("write succeeds");
    store.write(Batch { record: vec![7; 20], ..Batch::default() }).expect("write succeeds");
    store.close().expect("close succeeds");
    // Remove RocksDB's info logs, lock and options files.
    for entry in std::fs::read_dir(directory.join("db")).expect("list database directory") {
        let path = entry.expect("read directory entry").path();
        let name = path.file_name().expect("path has a file name").to_string_lossy().into_owned();
        if name.starts_with("LOG") || name == "LOCK" || name.starts_with("OPTIONS") {
            std::fs::remove_file(path).expect("file exists");
        }
    }
    std::fs::remove_file(directory.join("lock")).expect("file exists");
    println!("a store of format {FORMAT} is in {}", directory.display());
}

/// Returns batch `n`, with the content that the test expects.
fn batch(slots: &[Slot], n: u8) -> Batch {
    let index = ChunkIndex {
        n: u32::from(n),
        end_seq: 10,
        bytes: 11,
        min_expiry: 12,
        first_at: 13,
        flags: 14,
    };
    let slot = slots[usize::from(n % 2)];
    let id = BodyId([n; 16]);
    Batch {
        record: vec![n; 20],
        chunks: vec![ChunkPut {
            slot,
            priority: n,
            first_seq: u64::from(n),
            index,
            data: vec![n; 5000].into(),
        }],
        checkpoints: vec![(slot, vec![n; 5])],
        bodies: vec![BodyPut { id, data: vec![n; 4500] }],
        body_refs: vec![BodyRef { id, slot }],
        ..Batch::default()
    }
}
