//! Runs the conformance suite on the on-disk store, with restarts and simulated power loss.

use std::cell::RefCell;
use std::collections::HashMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use super::{RocksOptions, RocksStore, Written, directory};
use crate::testing::{Step, Subject, conformance, run};
use crate::{Gcn, MessageStore, Slot, StoreId};

mod bad_sectors;
mod corruption;
mod garbage;
mod large;
mod maintenance;
mod recovery;
mod spliced;

/// A temporary directory that is removed on drop.
pub(crate) struct TempDir(pub(crate) PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        use std::sync::atomic::{AtomicU64, Ordering};
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("leveret-store-{}-{n}", std::process::id()));
        std::fs::create_dir_all(&path).expect("create temporary directory");
        Self(path)
    }

    pub(crate) fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Returns small limits, so that tests create tables, blob files and new log files.
pub(super) fn options() -> RocksOptions {
    RocksOptions {
        log_buffer_bytes: 64 << 10,
        segment_bytes: 64 << 10,
        large_chunk_bytes: 8000,
        data_buffer_bytes: 64 << 10,
        wal_bytes: 1 << 20,
        cache_bytes: 1 << 20,
        ..RocksOptions::new(StoreId(0x77))
    }
}

pub(super) fn open(path: &Path) -> RocksStore {
    RocksStore::open(path, &options()).expect("the store opens")
}

impl super::db::Db {
    fn compact(&self) {
        for column in super::columns::COLUMNS {
            self.db.compact_range_cf(self.handle(column), None::<&[u8]>, None::<&[u8]>);
        }
    }
}

/// Flushes the memtables to table and blob files.
pub(super) fn flush(store: &RocksStore) {
    for column in super::columns::COLUMNS {
        store.db.db.flush_cf(store.db.handle(column)).expect("disk IO succeeds");
    }
}

struct Disk {
    temp: TempDir,
    /// The number of the directory in use. Each crash switches to a new one, so that late writes of
    /// the old instance have no effect.
    generation: u32,
    store: Option<RocksStore>,
    /// The lengths of the write-ahead log files at the last sync.
    synced: RefCell<HashMap<PathBuf, u64>>,
}

impl Disk {
    fn new() -> Self {
        let mut disk =
            Self { temp: TempDir::new(), generation: 0, store: None, synced: RefCell::default() };
        disk.open();
        disk
    }

    fn directory(&self) -> PathBuf {
        self.temp.join(&self.generation.to_string())
    }

    fn open(&mut self) {
        self.store = Some(open(&self.directory()));
        self.note_synced();
    }

    fn note_synced(&self) {
        *self.synced.borrow_mut() = logs(&self.directory()).into_iter().collect();
    }

    /// Returns whether the newest group commit is in the commit log, which implies a synced
    /// database.
    fn is_in_log(&self) -> bool {
        let store = self.store.as_ref().expect("store is open");
        matches!(store.newest.lock().target, Written::ToLog(_))
    }

    /// Truncates the unsynced tail of the newest write-ahead log. Tables and older logs stay,
    /// because RocksDB may have synced them itself.
    fn cut_database(&self, before: &Path, after: &Path, kept_percent: u64) {
        let (path, len) = logs(after).into_iter().max().expect("a log file exists");
        let name =
            directory::database(before).join(path.file_name().expect("path has a file name"));
        let synced = self.synced.borrow().get(&name).copied().unwrap_or(0);
        let kept = len.saturating_sub(synced) * kept_percent / 100;
        let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a log file");
        file.set_len(synced.min(len) + kept).expect("truncate succeeds");
    }

    /// Overwrites the newest unsynced records in the commit log.
    fn cut_log(&self, after: &Path, kept_percent: u64) {
        let store = self.store.as_ref().expect("store is open");
        let durable = store.figures().durable;
        let writer = store.writer.lock();
        let unsynced: Vec<_> = writer.log.records().iter().filter(|of| of.gcn > durable).collect();
        let kept = unsynced.len() * kept_percent as usize / 100;
        for record in &unsynced[kept..] {
            let (path, at) = record.span.path_and_offset();
            let path =
                directory::database(after).join(path.file_name().expect("path has a file name"));
            let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a segment");
            file.write_all_at(&[0x5a; 100], at).expect("overwrite succeeds");
        }
    }
}

/// Returns RocksDB's write-ahead log files with their lengths.
fn logs(store: &Path) -> Vec<(PathBuf, u64)> {
    files_of(store, "log")
}

fn files_of(store: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
    let files = std::fs::read_dir(directory::database(store)).expect("list database directory");
    let files = files.map(|file| file.expect("read directory entry").path());
    let of_kind = files.filter(|path| path.extension().is_some_and(|extension| extension == kind));
    // RocksDB may have deleted the file since it was listed.
    of_kind.filter_map(|path| Some((path.clone(), path.metadata().ok()?.len()))).collect()
}

impl Subject for Disk {
    fn store(&self) -> &dyn MessageStore {
        if self.is_in_log() {
            self.note_synced();
        }
        self.store.as_ref().expect("store is open")
    }

    fn sync(&mut self) -> Gcn {
        let upto = self.store().sync().expect("disk IO succeeds");
        self.note_synced();
        upto
    }

    fn allocate_slot(&mut self) -> Slot {
        let slot = self.store().allocate_slot().expect("disk IO succeeds");
        self.note_synced();
        slot
    }

    fn restart(&mut self) {
        self.store.take().expect("store is open").close().expect("disk IO succeeds");
        self.open();
    }

    fn crash(&mut self, kept_percent: u8) {
        let before = self.directory();
        // Stop RocksDB from creating or deleting files during the copy.
        self.store.as_ref().expect("store is open").db.db.cancel_all_background_work(true);
        self.generation += 1;
        let after = self.directory();
        copy_store(&before, &after);
        if self.is_in_log() {
            self.cut_log(&after, kept_percent.into());
        } else {
            self.cut_database(&before, &after, kept_percent.into());
        }
        self.store = None;
        self.open();
    }
}

/// Copies the files of an open store, as a crash would leave them.
pub(super) fn copy_store(from: &Path, to: &Path) {
    std::fs::create_dir_all(directory::database(to)).expect("access directory");
    for name in ["FORMAT", "durable"] {
        std::fs::copy(from.join(name), to.join(name)).expect("file exists");
    }
    for file in std::fs::read_dir(directory::database(from)).expect("list database directory") {
        let file = file.expect("read directory entry").path();
        let name = file.file_name().expect("path has a file name");
        // RocksDB deletes files in the background.
        let _ = std::fs::copy(&file, directory::database(to).join(name));
    }
}

#[test]
fn rocksdb_store_passes_conformance_suite() {
    conformance(&mut || Box::new(Disk::new()));
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => any::<u64>().prop_map(Step::Write),
        6 => Just(Step::Sync),
        1 => Just(Step::Restart),
        2 => (0..=100u8).prop_map(Step::Crash),
    ]
}

proptest! {
    // Few cases, because each opens the database several times at tens of milliseconds each.
    #![proptest_config(ProptestConfig { cases: 12, max_shrink_iters: 60, ..ProptestConfig::default() })]
    #[test]
    fn rocksdb_store_matches_model_on_random_steps(steps in prop::collection::vec(step(), 1..40)) {
        run(&mut Disk::new(), &steps);
    }
}
