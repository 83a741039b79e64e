//! Tests corruption and repair. A flipped bit is detected or harmless, and never yields wrong data.

use std::path::{Path, PathBuf};

use super::super::{check_directory, directory, repair};
use super::{TempDir, copy_store, options};
use crate::rocks::RocksStore;
use crate::testing::Model;
use crate::{
    Batch, BodyId, BodyPut, BodyRef, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, MessageStore,
    ReadError, RecordPart, Slot, StoreError, StoreId, StoredItem,
};

/// The expected content of the store.
struct Written {
    model: Model,
    slots: Vec<Slot>,
    chunks: Vec<(ChunkKey, Vec<u8>)>,
    body: (BodyId, Vec<u8>),
    checkpoints: Vec<(Slot, Vec<u8>)>,
    records: Vec<(Gcn, Vec<u8>)>,
}

pub(super) fn bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let next = || {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        (x >> 24) as u8
    };
    std::iter::repeat_with(next).take(len).collect()
}

/// Creates a store with data in tables, blob files and the log.
fn write_store(path: &Path) -> Written {
    let store = RocksStore::open(path, &options()).expect("create store");
    let slots: Vec<Slot> = (0..3).map(|_| store.allocate_slot().expect("allocate slot")).collect();
    let mut written = Written {
        model: Model::default(),
        slots: slots.clone(),
        chunks: Vec::new(),
        body: (BodyId([7; 16]), bytes(99, 6000)),
        checkpoints: Vec::new(),
        records: Vec::new(),
    };
    for n in 0..24u64 {
        let slot = slots[(n % 3) as usize];
        let data = bytes(n, 7000);
        let index = ChunkIndex { n: 1, end_seq: n + 1, ..ChunkIndex::default() };
        let chunk = ChunkPut { slot, priority: 0, first_seq: n, index, data: data.clone().into() };
        let key = chunk.key(Gcn(n + 1));
        let mut batch = Batch {
            record: bytes(1000 + n, 900),
            chunks: vec![chunk],
            checkpoints: vec![(slot, bytes(2000 + n, 60))],
            ..Batch::default()
        };
        if n == 0 {
            let (id, data) = written.body.clone();
            batch.bodies = vec![BodyPut { id, data }];
            batch.body_refs = vec![BodyRef { id, slot }];
        }
        written.chunks.push((key, data));
        written.records.push((Gcn(n + 1), batch.record.clone()));
        written.checkpoints.retain(|(of, _)| *of != slot);
        written.checkpoints.push((slot, batch.checkpoints[0].1.clone()));
        written.model.apply(&batch);
        store.write(batch).expect("write succeeds");
        if n == 11 {
            super::flush(&store);
        }
    }
    // These batches go to the commit log.
    for n in 24..28u64 {
        let batch = Batch { record: bytes(1000 + n, 900), ..Batch::default() };
        written.records.push((Gcn(n + 1), batch.record.clone()));
        written.model.apply(&batch);
        store.write(batch).expect("write succeeds");
    }
    // This chunk's data stays in the commit log.
    let (gcn, data) = written.records[26].clone();
    let part = RecordPart { gcn, at: 0, len: data.len() as u32 };
    let chunk = ChunkPut {
        slot: slots[0],
        priority: 0,
        first_seq: 99,
        index: ChunkIndex { n: 1, end_seq: 100, ..ChunkIndex::default() },
        data: ChunkData::InRecord(part),
    };
    written.chunks.push((chunk.key(Gcn(29)), data));
    let batch = Batch { chunks: vec![chunk], ..Batch::default() };
    written.model.apply(&batch);
    store.write(batch).expect("write succeeds");
    written.checkpoints.sort();
    store.close().expect("close succeeds");
    written
}

/// Reads everything and returns `Ok` if all of it is present. Panics if any read returns wrong
/// data.
fn read_all(path: &Path, written: &Written) -> Result<(), String> {
    let store = RocksStore::open(path, &options()).map_err(|error| error.to_string())?;
    let mut found = Vec::new();
    let note = |found: &mut Vec<String>, error: String| found.push(error);
    let mut records = Vec::new();
    if let Err(error) = store.records(&mut |gcn, record| records.push((gcn, record.to_vec()))) {
        note(&mut found, error.to_string());
    }
    assert!(written.records.starts_with(&records), "unexpected records");
    let mut checkpoints = Vec::new();
    let visited = store.checkpoints(&mut |slot, state| checkpoints.push((slot, state.to_vec())));
    if let Err(error) = visited {
        note(&mut found, error.to_string());
    }
    assert!(written.checkpoints.starts_with(&checkpoints), "unexpected checkpoints");
    for (key, data) in &written.chunks {
        match store.read_chunk(key) {
            Ok(read) => assert!(read == *data, "chunk {key} has wrong data"),
            Err(error) => note(&mut found, error.to_string()),
        }
    }
    match store.read_body(&written.body.0) {
        Ok(read) => assert!(read == written.body.1, "the body has wrong data"),
        Err(error) => note(&mut found, error.to_string()),
    }
    for slot in &written.slots {
        let mut keys = Vec::new();
        if let Err(error) = store.chunk_indexes(*slot, &mut |key, _| keys.push(key)) {
            note(&mut found, error.to_string());
        }
        let known = |key: &ChunkKey| written.chunks.iter().any(|(of, _)| of == key);
        assert!(keys.iter().all(known), "unexpected chunks");
    }
    if found.is_empty() {
        written.model.assert_matches(&store);
        Ok(())
    } else {
        Err(found.join("; "))
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    let of = |directory: &Path| -> Vec<PathBuf> {
        let files = std::fs::read_dir(directory).expect("access directory");
        files
            .map(|file| file.expect("read directory entry").path())
            .filter(|path| path.is_file())
            .collect()
    };
    let mut all = of(path);
    all.extend(of(&directory::database(path)));
    // RocksDB's info logs, options and locks hold no data.
    all.retain(|path| {
        let name = path.file_name().expect("path has a file name").to_string_lossy().into_owned();
        !name.starts_with("LOG") && name != "LOCK" && name != "lock" && !name.starts_with("OPTIONS")
    });
    all.sort();
    all
}

fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("access directory");
    copy_store(from, to);
}

#[test]
fn flipped_bit_is_detected_or_harmless() {
    let temp = TempDir::new();
    let whole = temp.join("whole");
    let written = write_store(&whole);
    assert_eq!(read_all(&whole, &written), Ok(()));
    let names: Vec<PathBuf> = files(&whole);
    for kind in ["sst", "blob", "log", "commits"] {
        let of_kind = |path: &PathBuf| path.extension().is_some_and(|extension| extension == kind);
        assert!(names.iter().any(of_kind), "no {kind} file in {names:?}");
    }
    let mut found = 0;
    for (n, name) in names.iter().enumerate() {
        let len = std::fs::metadata(name).expect("file exists").len();
        let tries = 8.min(len);
        for at in (0..tries).map(|at| (at * len / tries + (n as u64 * 7 + at) % 13).min(len - 1)) {
            let copy = temp.join("flipped");
            copy_all(&whole, &copy);
            let target = copy.join(name.strip_prefix(&whole).expect("path is inside the store"));
            let mut bytes = std::fs::read(&target).expect("read succeeds");
            bytes[at as usize] ^= 1 << (at % 8);
            std::fs::write(&target, bytes).expect("write succeeds");
            if let Err(what) = read_all(&copy, &written) {
                assert!(!what.is_empty());
                found += 1;
            }
            std::fs::remove_dir_all(&copy).expect("remove succeeds");
        }
    }
    assert!(found > 20, "only {found} flipped bits were detected");
}

/// Flips a bit in the middle of every blob file.
fn corrupt_blobs(path: &Path) {
    for file in files(path).iter().filter(|path| path.extension().is_some_and(|e| e == "blob")) {
        let mut bytes = std::fs::read(file).expect("read succeeds");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(file, bytes).expect("write succeeds");
    }
}

#[test]
fn corrupt_chunk_is_reported_and_others_stay_readable() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let written = write_store(&path);
    corrupt_blobs(&path);
    let store =
        RocksStore::open(&path, &options()).expect("a corrupt chunk must not prevent opening");
    let mut damaged = Vec::new();
    for (key, data) in &written.chunks {
        match store.read_chunk(key) {
            Ok(read) => assert_eq!(read, data),
            Err(ReadError::Damaged { place, .. }) => {
                assert_eq!(place, StoredItem::Chunk(*key));
                damaged.push(*key);
            }
            Err(error) => panic!("{error}"),
        }
    }
    let body_is_corrupt = store.read_body(&written.body.0).is_err();
    assert!(!damaged.is_empty() && damaged.len() < 4, "{damaged:?}");
    let report = store.check().expect("check succeeds");
    assert_eq!(report.n_damaged, damaged.len() as u64 + u64::from(body_is_corrupt));
    assert_eq!(report.chunks, (written.chunks.len() - damaged.len()) as u64);
    assert!(report.damaged.iter().any(|it| it.what == StoredItem::Chunk(damaged[0]).to_string()));
    // A corrupt chunk can be dropped like any other.
    let drop = Batch { dropped_chunks: damaged.clone(), ..Batch::default() };
    store.write(drop).expect("write succeeds");
    assert!(matches!(store.read_chunk(&damaged[0]), Err(ReadError::Missing { .. })));
}

#[test]
fn check_of_intact_store_reports_counts_only() {
    let temp = TempDir::new();
    let written = write_store(&temp.join("s"));
    let report = check_directory(&temp.join("s")).expect("check succeeds");
    assert!(report.is_intact(), "{report}");
    assert_eq!((report.last, report.records, report.record_bytes), (Gcn(29), 29, 28 * 900));
    let chunks = (report.chunks, report.chunk_messages, report.chunk_bytes);
    assert_eq!(chunks, (25, 25, 24 * 7000 + 900));
    assert_eq!((report.checkpoints, report.bodies, report.body_refs), (3, 1, 1));
    assert_eq!(read_all(&temp.join("s"), &written), Ok(()), "a check changes nothing");
}

#[test]
fn repair_keeps_readable_data_and_reports_losses() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let written = write_store(&path);
    corrupt_blobs(&path);
    let before = check_directory(&path).expect("check succeeds");
    let report = repair(&path, StoreId(0x99)).expect("repair succeeds");
    assert_eq!(report.kept.n_damaged, before.n_damaged);
    assert_eq!(report.kept.chunks, before.chunks);
    assert!(report.damaged.join("CURRENT").exists(), "the corrupt database is kept");
    let after = check_directory(&path).expect("check succeeds");
    assert!(after.is_intact(), "{after}");
    let store = RocksStore::open(&path, &options()).expect("open store");
    assert_eq!(store.id(), StoreId(0x99));
    let mut records = Vec::new();
    store.records(&mut |gcn, record| records.push((gcn, record.to_vec()))).expect("data is intact");
    assert_eq!(records, written.records);
    let slot = store.allocate_slot().expect("allocate slot");
    assert!(written.slots.iter().all(|used| *used < slot), "slots are not reused");
    assert_eq!(store.write(Batch { record: b"on".to_vec(), ..Batch::default() }), Ok(Gcn(30)));
}

#[test]
fn repair_of_corrupt_log_reuses_no_gcn() {
    let temp = TempDir::new();
    let path = temp.join("s");
    write_store(&path);
    let mut logs = super::logs(&path);
    logs.sort_by_key(|(_, len)| *len);
    let (log, len) = logs.pop().expect("a log");
    let mut bytes = std::fs::read(&log).expect("read succeeds");
    bytes[len as usize / 2] ^= 0xff;
    std::fs::write(&log, bytes).expect("write succeeds");
    let refused = RocksStore::open(&path, &options());
    assert!(matches!(refused, Err(StoreError::Damaged { .. })));
    let report = repair(&path, StoreId(0x99)).expect("repair succeeds");
    assert_eq!(report.kept.last, Gcn(29));
    // Which chunks are reported depends on how much RocksDB had flushed before the corruption.
    assert!(!report.kept.damaged.is_empty());
    let store = RocksStore::open(&path, &options()).expect("open store");
    assert!(report.kept.records > 0);
    assert_eq!(store.write(Batch { record: b"on".to_vec(), ..Batch::default() }), Ok(Gcn(30)));
}

#[test]
fn repair_without_manifest_recovers_tables() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let written = write_store(&path);
    std::fs::write(directory::database(&path).join("CURRENT"), b"nonsense\n")
        .expect("write succeeds");
    let refused = RocksStore::open(&path, &options());
    assert!(matches!(refused, Err(StoreError::Damaged { .. })), "{refused:?}");
    let report = repair(&path, StoreId(0x99)).expect("repair succeeds");
    let store = RocksStore::open(&path, &options()).expect("open store");
    let mut records = Vec::new();
    store.records(&mut |gcn, record| records.push((gcn, record.to_vec()))).expect("data is intact");
    assert_eq!(records, written.records, "{report:?}");
    drop(store);
    assert_eq!(read_all(&path, &written), Ok(()));
}

#[test]
fn interrupted_repair_is_completed_by_next_run() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let written = write_store(&path);
    repair(&path, StoreId(0x99)).expect("repair succeeds");
    // Simulate a kill after the corrupt database was moved aside.
    std::fs::rename(directory::database(&path), path.join("db.repaired")).expect("file exists");
    directory::set_identity(&path, options().new_id).expect("write succeeds");
    let report = repair(&path, StoreId(0xaa)).expect("repair completes");
    assert_eq!(report.id, StoreId(0x99));
    assert_eq!(read_all(&path, &written), Ok(()));
}
