//! The store on disk passes the suite, over restarts, power loss and damage.

use std::cell::RefCell;
use std::collections::HashMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use super::{RocksOptions, RocksStore, Written, directory};
use crate::testing::{Step, Subject, conformance, run};
use crate::{Gcn, MessageStore, Slot, StoreId};

mod corruption;
mod large;
mod maintenance;
mod recovery;

/// A folder that goes with the test.
pub(crate) struct TempDir(pub(crate) PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        use std::sync::atomic::{AtomicU64, Ordering};
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let n = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("leveret-store-{}-{n}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a temporary folder");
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

/// Small, so that tests reach tables, blob files and new log files.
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

/// Writes memory tables to table and blob files.
pub(super) fn flush(store: &RocksStore) {
    for column in super::columns::COLUMNS {
        store.db.db.flush_cf(store.db.handle(column)).expect("the disk works");
    }
}

struct Disk {
    temp: TempDir,
    /// Which folder is in use: after power loss it is another one, so that what the old process still
    /// does is of no consequence.
    generation: u32,
    store: Option<RocksStore>,
    /// Lengths of the database's log files at the last sync.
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

    /// Whether the newest group commit is in the commit log: then the database is synced.
    fn is_in_log(&self) -> bool {
        let store = self.store.as_ref().expect("it is open");
        matches!(store.newest.lock().target, Written::ToLog(_))
    }

    /// The database's newest log file is cut behind what was synced. Tables and older log files stay: RocksDB may have
    /// synced those by itself.
    fn cut_database(&self, before: &Path, after: &Path, kept_percent: u64) {
        let (path, len) = logs(after).into_iter().max().expect("there is a log");
        let name = directory::database(before).join(path.file_name().expect("a name"));
        let synced = self.synced.borrow().get(&name).copied().unwrap_or(0);
        let kept = len.saturating_sub(synced) * kept_percent / 100;
        let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a log file");
        file.set_len(synced.min(len) + kept).expect("it can be cut");
    }

    /// Of the records in the commit log that were not synced, the last are overwritten.
    fn cut_log(&self, after: &Path, kept_percent: u64) {
        let store = self.store.as_ref().expect("it is open");
        let durable = store.figures().durable;
        let writer = store.writer.lock();
        let unsynced: Vec<_> = writer.log.records().iter().filter(|of| of.gcn > durable).collect();
        let kept = unsynced.len() * kept_percent as usize / 100;
        for record in &unsynced[kept..] {
            let (path, at) = record.span.path_and_offset();
            let path = directory::database(after).join(path.file_name().expect("a name"));
            let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a segment");
            file.write_all_at(&[0x5a; 100], at).expect("it can be overwritten");
        }
    }
}

/// RocksDB's log files with their lengths.
fn logs(store: &Path) -> Vec<(PathBuf, u64)> {
    files_of(store, "log")
}

fn files_of(store: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
    let files = std::fs::read_dir(directory::database(store)).expect("the database");
    let files = files.map(|file| file.expect("a file").path());
    let of_kind = files.filter(|path| path.extension().is_some_and(|extension| extension == kind));
    // A file that was closed meanwhile may be gone.
    of_kind.filter_map(|path| Some((path.clone(), path.metadata().ok()?.len()))).collect()
}

impl Subject for Disk {
    fn store(&self) -> &dyn MessageStore {
        if self.is_in_log() {
            self.note_synced();
        }
        self.store.as_ref().expect("it is open")
    }

    fn sync(&mut self) -> Gcn {
        let upto = self.store().sync().expect("the disk works");
        self.note_synced();
        upto
    }

    fn allocate_slot(&mut self) -> Slot {
        let slot = self.store().allocate_slot().expect("the disk works");
        self.note_synced();
        slot
    }

    fn restart(&mut self) {
        self.store.take().expect("it is open").close().expect("the disk works");
        self.open();
    }

    fn crash(&mut self, kept_percent: u8) {
        let before = self.directory();
        // No files come and go while they are copied.
        self.store.as_ref().expect("it is open").db.db.cancel_all_background_work(true);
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

/// Copies the files of a store that is open, as a disk would hold them without power.
pub(super) fn copy_store(from: &Path, to: &Path) {
    std::fs::create_dir_all(directory::database(to)).expect("a folder");
    for name in ["FORMAT", "durable"] {
        std::fs::copy(from.join(name), to.join(name)).expect("it is there");
    }
    for file in std::fs::read_dir(directory::database(from)).expect("the database") {
        let file = file.expect("a file").path();
        let name = file.file_name().expect("a name");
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
    // Each case opens the database some times, which takes tens of milliseconds.
    #![proptest_config(ProptestConfig { cases: 12, max_shrink_iters: 60, ..ProptestConfig::default() })]
    #[test]
    fn rocksdb_store_matches_model_on_random_steps(steps in prop::collection::vec(step(), 1..40)) {
        run(&mut Disk::new(), &steps);
    }
}
