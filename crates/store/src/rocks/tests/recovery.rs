//! Tests opening: locks, formats, interrupted creation and recovery, and torn or corrupt logs.

use std::path::{Path, PathBuf};

use super::super::{directory, rollback};
use super::{TempDir, copy_store, logs, open, options};
use crate::rocks::RocksStore;
use crate::{Batch, Gcn, MessageStore, Slot, StoreError, StoreId};

fn record(bytes: &[u8]) -> Batch {
    Batch { record: bytes.to_vec(), ..Batch::default() }
}

fn try_open(path: &Path) -> Result<RocksStore, StoreError> {
    RocksStore::open(path, &options())
}

/// Creates a store with `n` records, all synced and covered by the marker.
fn filled(path: &Path, n: u64) {
    let store = open(path);
    for at in 0..n {
        store.write(record(&[at as u8; 500])).expect("write succeeds");
    }
    store.close().expect("close succeeds");
}

/// The destination of a group commit. Recovery must behave the same for both.
#[derive(Clone, Copy, Debug)]
enum To {
    Log,
    Database,
}

impl To {
    fn batch(self, bytes: &[u8]) -> Batch {
        let checkpoint = (Slot(0), b"state".to_vec());
        let checkpoints = if matches!(self, Self::Log) { Vec::new() } else { vec![checkpoint] };
        Batch { checkpoints, ..record(bytes) }
    }

    /// Returns the file with the newest group commit.
    fn last_file(self, path: &Path) -> PathBuf {
        let mut files = match self {
            Self::Database => logs(path),
            Self::Log => super::files_of(path, "commits"),
        };
        files.retain(|(_, len)| *len > 0);
        files.sort();
        files.pop().expect("a log file exists").0
    }

    /// Returns an offset in the middle of the file's data.
    fn middle(self, file: &Path) -> usize {
        match self {
            Self::Database => std::fs::metadata(file).expect("file exists").len() as usize / 2,
            // The segment header and each record take one block.
            Self::Log => 2 * 4096 + 100,
        }
    }
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).expect("read succeeds");
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).expect("write succeeds");
}

#[test]
fn second_open_fails_with_pid_of_holder() {
    let temp = TempDir::new();
    let store = open(&temp.join("s"));
    let Err(StoreError::Locked { pid, .. }) = try_open(&temp.join("s")) else {
        panic!("not locked")
    };
    assert_eq!(pid, Some(std::process::id()));
    drop(store);
    open(&temp.join("s"));
}

#[test]
fn newer_format_is_rejected() {
    let temp = TempDir::new();
    filled(&temp.join("s"), 1);
    let file = temp.join("s").join("FORMAT");
    let text = std::fs::read_to_string(&file).expect("file exists");
    std::fs::write(&file, text.replace("format 3", "format 4")).expect("write succeeds");
    let error = try_open(&temp.join("s")).expect_err("another format");
    assert!(matches!(&error, StoreError::OtherFormat { found, .. } if found == "4"), "{error}");
    assert!(error.to_string().contains("this version reads formats up to 3"), "{error}");
    assert_eq!(crate::repair(&temp.join("s"), StoreId(2)), Err(error.clone()));
    // The remedy for a version that is only a flipped bit.
    assert!(error.to_string().contains(&format!("delete {}", file.display())), "{error}");
    std::fs::remove_file(file).expect("file exists");
    crate::repair(&temp.join("s"), StoreId(2)).expect("repair succeeds");
    assert_eq!(open(&temp.join("s")).open_report().last, Gcn(1));
}

#[test]
fn database_without_format_file_is_rejected() {
    let temp = TempDir::new();
    filled(&temp.join("s"), 1);
    std::fs::remove_file(temp.join("s").join("FORMAT")).expect("file exists");
    assert!(matches!(try_open(&temp.join("s")), Err(StoreError::Damaged { .. })));
}

#[test]
fn mismatched_store_id_is_rejected() {
    let temp = TempDir::new();
    filled(&temp.join("s"), 1);
    directory::set_identity(&temp.join("s"), StoreId(0xbad)).expect("write succeeds");
    assert!(matches!(try_open(&temp.join("s")), Err(StoreError::Damaged { .. })));
}

#[test]
fn missing_database_is_not_recreated() {
    let temp = TempDir::new();
    filled(&temp.join("s"), 1);
    std::fs::remove_dir_all(directory::database(&temp.join("s"))).expect("file exists");
    let error = try_open(&temp.join("s")).expect_err("the database is missing");
    assert!(error.to_string().contains("leveret repair"), "{error}");
}

#[test]
fn interrupted_creation_is_repeated() {
    let temp = TempDir::new();
    // Simulate kills: first with only the format file, then with a database but no marker.
    directory::set_identity(&temp.join("s"), StoreId(5))
        .expect_err("the directory does not exist yet");
    std::fs::create_dir(temp.join("s")).expect("access directory");
    directory::set_identity(&temp.join("s"), StoreId(5)).expect("write succeeds");
    let store = open(&temp.join("s"));
    assert!(store.open_report().created);
    assert_eq!(store.id(), StoreId(5), "the first store id is kept");
    drop(store);
    std::fs::remove_file(temp.join("s").join("durable")).expect("file exists");
    assert!(open(&temp.join("s")).open_report().created);
    assert!(!open(&temp.join("s")).open_report().created);
}

#[test]
fn interrupted_open_is_rolled_back() {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 3);
    rollback::save(&path).expect("save succeeds");
    // Simulate the interrupted open's changes to the database.
    std::fs::remove_dir_all(directory::database(&path)).expect("file exists");
    std::fs::create_dir(path.join("db.before.part")).expect("access directory");
    assert_eq!(open(&path).open_report().last, Gcn(3));
    assert!(!path.join("db.before").exists() && !path.join("db.before.part").exists());
}

#[test]
fn log_truncated_after_marker_recovers_a_prefix() {
    cut_anywhere(To::Log);
    cut_anywhere(To::Database);
}

fn cut_anywhere(to: To) {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 2);
    let store = open(&path);
    for n in 0..4 {
        store.write(to.batch(&[n; 300])).expect("write succeeds");
    }
    // Sync without updating the marker, which stays at 2.
    store.sync_newest().expect("sync succeeds");
    copy_store(&path, &temp.join("copy"));
    drop(store);
    let log = to.last_file(&temp.join("copy"));
    let whole = std::fs::read(&log).expect("read succeeds");
    let mut seen = std::collections::BTreeSet::new();
    for cut in (0..whole.len()).step_by(97.max(whole.len() / 24)) {
        let torn = temp.join(&format!("torn-{cut}"));
        copy_store(&temp.join("copy"), &torn);
        let name = log.file_name().expect("path has a file name");
        std::fs::write(directory::database(&torn).join(name), &whole[..cut])
            .expect("write succeeds");
        let last = open(&torn).open_report().last;
        assert!((2..=6).contains(&last.0), "cut at {cut}: {last}");
        seen.insert(last.0);
        // The recovered store accepts writes and can be reopened.
        let store = open(&torn);
        assert_eq!(store.write(to.batch(b"next")), Ok(last.next()));
        store.close().expect("close succeeds");
        assert_eq!(open(&torn).open_report().last, last.next());
    }
    assert!(seen.len() >= 4, "cuts of every kind were tried: {seen:?}");
}

#[test]
fn corruption_is_truncated_after_marker_and_fatal_before_it() {
    corrupt_around_the_marker(To::Log);
    corrupt_around_the_marker(To::Database);
}

fn corrupt_around_the_marker(to: To) {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 2);
    let store = open(&path);
    for n in 0..4 {
        store.write(to.batch(&[n; 3000])).expect("write succeeds");
    }
    store.sync_newest().expect("sync succeeds");
    copy_store(&path, &temp.join("behind"));
    store.close().expect("close succeeds");
    copy_store(&path, &temp.join("before"));
    for name in ["behind", "before"] {
        let log = to.last_file(&temp.join(name));
        flip(&log, to.middle(&log));
    }
    let store = open(&temp.join("behind"));
    let last = store.open_report().last;
    assert!((2..6).contains(&last.0), "the prefix must reach the marker: {last}");
    drop(store);
    let error = try_open(&temp.join("before")).expect_err("synced data is corrupt");
    assert!(matches!(error, StoreError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("6 was synced"), "{error}");
    assert!(error.to_string().contains("leveret repair"), "{error}");
    // The open was rolled back: the error repeats and the log still exists.
    assert_eq!(try_open(&temp.join("before")).expect_err("the second open fails too"), error);
    assert!(to.last_file(&temp.join("before")).exists());
}

#[test]
fn gap_in_synced_log_is_detected() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let store = open(&path);
    for to in [To::Log, To::Log, To::Database] {
        store.write(to.batch(&[7; 3000])).expect("write succeeds");
    }
    store.sync_newest().expect("sync succeeds");
    // The marker covers none of the three, and the last one is intact.
    copy_store(&path, &temp.join("copy"));
    drop(store);
    let log = To::Log.last_file(&temp.join("copy"));
    flip(&log, To::Log.middle(&log));
    let error = try_open(&temp.join("copy")).expect_err("synced data is corrupt");
    assert!(error.to_string().contains("2 was synced"), "{error}");
}

#[test]
fn lost_segment_is_detected_although_the_next_one_follows_the_database() {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 2);
    let first_segment = To::Log.last_file(&path);
    let store = open(&path);
    for to in [To::Database, To::Log, To::Database] {
        store.write(to.batch(b"later")).expect("write succeeds");
    }
    store.close().expect("close succeeds");
    std::fs::remove_file(first_segment).expect("file exists");
    assert!(matches!(try_open(&path), Err(StoreError::Damaged { .. })));
    assert!(!crate::check_directory(&path).expect("check succeeds").is_intact());
    assert!(!crate::repair(&path, StoreId(2)).expect("repair succeeds").kept.is_intact());
    assert_eq!(open(&path).open_report().last, Gcn(5), "the gap of a repair is accepted");
}

#[test]
fn records_after_a_gap_never_reappear() {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 1);
    let store = open(&path);
    let marked = std::fs::read(path.join("durable")).expect("the marker");
    store.write(record(b"kept")).expect("write succeeds");
    for to in [To::Database, To::Log] {
        store.write(to.batch(b"lost")).expect("write succeeds");
    }
    store.close().expect("close succeeds");
    // Simulate a backup taken between the two writes.
    std::fs::write(path.join("durable"), marked).expect("write succeeds");
    std::fs::write(To::Database.last_file(&path), b"").expect("write succeeds");
    let store = open(&path);
    assert_eq!(store.open_report().last, Gcn(2));
    store.write(To::Database.batch(b"new")).expect("write succeeds");
    store.close().expect("close succeeds");
    let store = open(&path);
    assert_eq!(store.open_report().last, Gcn(3));
    // The segment that supersedes the lost record is empty, but must not be recycled yet.
    for to in [To::Database, To::Log] {
        store.write(to.batch(b"new")).expect("write succeeds");
    }
    store.close().expect("close succeeds");
    let mut records = Vec::new();
    open(&path).records(&mut |_, record| records.push(record.to_vec())).expect("data is intact");
    assert_eq!(records[1..], [&b"kept"[..], b"new", b"new", b"new"]);
}

#[test]
fn marker_survives_one_torn_entry_but_not_two() {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 5);
    let marker = path.join("durable");
    flip(&marker, 8);
    assert_eq!(open(&path).open_report().last, Gcn(5));
    flip(&marker, 8);
    flip(&marker, 2048 + 8);
    assert!(matches!(try_open(&path), Err(StoreError::Damaged { .. })));
}

#[test]
fn unsynced_writes_survive_a_kill_and_are_marked() {
    killed_before_a_sync(To::Log);
    killed_before_a_sync(To::Database);
}

fn killed_before_a_sync(to: To) {
    let temp = TempDir::new();
    let path = temp.join("s");
    filled(&path, 1);
    let store = open(&path);
    store.write(to.batch(b"not synced")).expect("write succeeds");
    copy_store(&path, &temp.join("killed"));
    drop(store);
    let store = open(&temp.join("killed"));
    assert_eq!(store.figures().durable, Gcn(2));
    drop(store);
    // Opening has advanced the marker to the recovered write.
    let log = to.last_file(&temp.join("killed"));
    std::fs::write(log, b"").expect("write succeeds");
    assert!(try_open(&temp.join("killed")).is_err());
}

#[test]
fn marker_covers_every_sync_after_a_kill() {
    let temp = TempDir::new();
    let path = temp.join("s");
    let store = open(&path);
    for n in 0..5 {
        store.write(record(&[n])).expect("write succeeds");
        store.sync().expect("sync succeeds");
    }
    assert_eq!(super::super::Marker::read(&path), Ok(Some(Gcn(5))));
}

#[test]
fn sync_callback_runs_before_marker_update() {
    let temp = TempDir::new();
    let path = temp.join("store");
    let store = open(&path);
    let marked = || super::super::Marker::read(&path);
    let gcn = store.write(record(b"ops")).expect("write succeeds");
    let mut seen = None;
    let synced = store.sync_then(|| seen = Some((store.durable(), marked())));
    assert_eq!(synced, Ok(gcn));
    assert_eq!(seen, Some((gcn, Ok(Some(Gcn(0))))));
    assert_eq!(marked(), Ok(Some(gcn)));
}

#[test]
fn marker_is_created_atomically() {
    let temp = TempDir::new();
    let path = temp.join("store");
    // A directory at the temporary file's path simulates a disk failure.
    std::fs::create_dir_all(path.join("durable.new")).unwrap();
    assert!(RocksStore::open(&path, &options()).is_err());
    assert!(!path.join("durable").exists());
    std::fs::remove_dir(path.join("durable.new")).unwrap();
    // A leftover temporary file is ignored.
    std::fs::write(path.join("durable.new"), b"lv").unwrap();
    let store = open(&path);
    assert!(store.open_report().created);
    drop(store);
    assert!(!open(&path).open_report().created);
}
