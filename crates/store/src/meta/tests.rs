//! Tests the [`MetaStore`] contract on both stores, and recovery and repair on disk.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use super::*;

/// A temporary directory that is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("leveret-meta-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn open(&self) -> RocksMeta {
        RocksMeta::open(&self.0).unwrap()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn on_both(check: impl Fn(&dyn MetaStore)) {
    check(&MemoryMeta::default());
    let temp = TempDir::new();
    check(&temp.open());
}

fn log_of(store: &dyn MetaStore) -> Vec<(u64, Vec<u8>)> {
    store.read(0, u64::MAX).unwrap()
}

fn entries(of: &[(u64, &[u8])]) -> Vec<(u64, Vec<u8>)> {
    of.iter().map(|(index, bytes)| (*index, bytes.to_vec())).collect()
}

fn snapshot(header: &[u8], bytes: usize) -> MetaSnapshot {
    MetaSnapshot { header: header.to_vec(), data: (0..bytes).map(|n| n as u8).collect() }
}

#[test]
fn log_supports_append_truncate_and_purge() {
    on_both(|store| {
        assert_eq!(store.last().unwrap(), None);
        store.append(1, &[b"a", b"", b"c"]).unwrap();
        store.append(4, &[b"d"]).unwrap();
        assert_eq!(log_of(store), entries(&[(1, b"a"), (2, b""), (3, b"c"), (4, b"d")]));
        assert_eq!(store.read(2, 4).unwrap(), entries(&[(2, b""), (3, b"c")]));
        assert_eq!(store.read(4, 2).unwrap(), []);
        store.truncate(3).unwrap();
        assert_eq!(store.last().unwrap(), Some((2, Vec::new())));
        store.append(3, &[b"x", b"y"]).unwrap();
        store.purge(2, b"mark").unwrap();
        assert_eq!(log_of(store), entries(&[(3, b"x"), (4, b"y")]));
        assert_eq!(store.get(MetaKey::Purged).unwrap().as_deref(), Some(&b"mark"[..]));
        store.purge(9, b"more").unwrap();
        assert_eq!((log_of(store), store.last().unwrap()), (Vec::new(), None));
    });
}

#[test]
fn put_replaces_previous_value() {
    on_both(|store| {
        assert_eq!(store.get(MetaKey::Vote).unwrap(), None);
        store.put(MetaKey::Vote, b"one").unwrap();
        store.put(MetaKey::Vote, b"two").unwrap();
        assert_eq!(store.get(MetaKey::Vote).unwrap().as_deref(), Some(&b"two"[..]));
        assert_eq!(store.get(MetaKey::Purged).unwrap(), None);
    });
}

#[test]
fn newest_snapshot_of_any_size_is_returned() {
    on_both(|store| {
        assert_eq!(store.snapshot().unwrap(), None);
        for bytes in [3 << 20, 0, 1, 700_000] {
            let next = snapshot(format!("of {bytes}").as_bytes(), bytes);
            store.put_snapshot(&next).unwrap();
            assert_eq!(store.snapshot().unwrap(), Some(next));
        }
    });
}

#[test]
fn state_survives_reopening() {
    let temp = TempDir::new();
    let store = temp.open();
    assert_eq!(store.starts(), 1);
    store.append(0, &[b"gone", b"a", b"b", b"cut"]).unwrap();
    store.truncate(3).unwrap();
    store.append(3, &[b"c"]).unwrap();
    store.purge(0, b"mark").unwrap();
    store.put(MetaKey::Vote, b"vote").unwrap();
    store.put_snapshot(&snapshot(b"old", 10)).unwrap();
    store.put_snapshot(&snapshot(b"new", 600_000)).unwrap();
    assert_eq!(RocksMeta::check(&copy_as_if_killed(&temp).0), Ok(()));
    drop(store);
    assert_eq!(RocksMeta::check(&temp.0), Ok(()));
    let store = temp.open();
    assert_eq!(store.starts(), 2);
    assert_eq!(log_of(&store), entries(&[(1, b"a"), (2, b"b"), (3, b"c")]));
    assert_eq!(store.get(MetaKey::Vote).unwrap().as_deref(), Some(&b"vote"[..]));
    assert_eq!(store.get(MetaKey::Purged).unwrap().as_deref(), Some(&b"mark"[..]));
    assert_eq!(store.snapshot().unwrap(), Some(snapshot(b"new", 600_000)));
}

/// Copies the files of an open store, as a killed process would leave them.
fn copy_as_if_killed(of: &TempDir) -> TempDir {
    let copy = TempDir::new();
    for entry in std::fs::read_dir(&of.0).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name() != "LOCK" {
            std::fs::copy(entry.path(), copy.0.join(entry.file_name())).unwrap();
        }
    }
    copy
}

fn newest_wal(of: &TempDir) -> PathBuf {
    let files = std::fs::read_dir(&of.0).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|e| e == "log")).max().unwrap()
}

#[test]
fn truncated_unsynced_write_is_discarded() {
    let temp = TempDir::new();
    let store = temp.open();
    store.append(0, &[b"answered"]).unwrap();
    let before = std::fs::metadata(newest_wal(&temp)).unwrap().len();
    // A purge is not synced until the next append.
    store.purge(0, &[7; 1000]).unwrap();
    let after = std::fs::metadata(newest_wal(&temp)).unwrap().len();
    assert!(after > before + 1000);
    for left in [before, before + 1, before + 7, before + 500, after - 1] {
        let copy = copy_as_if_killed(&temp);
        let wal = std::fs::OpenOptions::new().write(true).open(newest_wal(&copy)).unwrap();
        wal.set_len(left).unwrap();
        assert_eq!(log_of(&copy.open()), entries(&[(0, b"answered")]), "{left} bytes");
    }
}

#[test]
fn corrupt_synced_entry_prevents_opening() {
    let temp = TempDir::new();
    let store = temp.open();
    store.append(0, &[b"one"]).unwrap();
    store.append(1, &[b"two"]).unwrap();
    let copy = copy_as_if_killed(&temp);
    let mut bytes = std::fs::read(newest_wal(&copy)).unwrap();
    let at = bytes.windows(3).position(|window| window == b"two").unwrap();
    bytes[at] ^= 0xff;
    std::fs::write(newest_wal(&copy), bytes).unwrap();
    assert_eq!(RocksMeta::check(&copy.0), Err(MetaError::Short { path: copy.0.clone() }));
    // A failed open must not make the next one succeed.
    for _ in 0..2 {
        let error = RocksMeta::open(&copy.0).unwrap_err();
        assert_eq!(error, MetaError::Short { path: copy.0.clone() });
    }
    // A repair makes the remaining entries usable.
    let corrupt = RocksMeta::repair(&copy.0).unwrap();
    assert_eq!(log_of(&copy.open()), entries(&[(0, b"one")]));
    assert!(RocksMeta::open(&corrupt).is_err(), "the corrupt database is unchanged");
    std::fs::remove_dir_all(corrupt).unwrap();
}

/// Corrupts the first byte of `content`, which must be in an SST file.
fn corrupt_table(of: &Path, content: &[u8]) {
    for entry in std::fs::read_dir(of).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(content.len()).position(|window| window == content);
        if path.extension().is_some_and(|e| e == "sst")
            && let Some(at) = at
        {
            bytes[at] ^= 0xff;
            return std::fs::write(&path, bytes).unwrap();
        }
    }
    panic!("content not found in any table");
}

#[test]
fn repair_keeps_consistent_remainder() {
    let temp = TempDir::new();
    let path = temp.0.join("meta");
    let kept = snapshot(b"header", 600_000);
    let store = RocksMeta::open(&path).unwrap();
    store.put_snapshot(&kept).unwrap();
    store.purge(6, b"mark").unwrap();
    store.put(MetaKey::Vote, b"vote").unwrap();
    store.append(7, &[b"the seventh", b"the eighth"]).unwrap();
    drop(store);
    // Opening flushes the replayed log to tables.
    drop(RocksMeta::open(&path).unwrap());
    corrupt_table(&path, b"the eighth");
    assert!(RocksMeta::check(&path).unwrap_err().is_corruption());
    RocksMeta::repair(&path).unwrap();
    assert_eq!(RocksMeta::check(&path), Ok(()));
    let store = RocksMeta::open(&path).unwrap();
    assert_eq!((store.starts(), store.snapshot().unwrap()), (3, Some(kept)));
    assert_eq!(store.get(MetaKey::Vote).unwrap().as_deref(), Some(&b"vote"[..]));
    assert_eq!(log_of(&store), entries(&[(7, b"the seventh")]));
    drop(store);
    corrupt_table(&path, b"header");
    assert!(RocksMeta::repair(&path).unwrap_err().is_corruption(), "no usable data is left");
    assert!(path.exists());
}

#[test]
fn damaged_manifest_or_current_deletes_no_table_and_is_repaired_without_loss() {
    let temp = TempDir::new();
    for index in 0..2 {
        temp.open().append(index, &[b"entry"]).unwrap();
    }
    let files = std::fs::read_dir(&temp.0).unwrap().map(|file| file.unwrap().file_name());
    let manifest = files.filter(|name| name.to_string_lossy().starts_with("MANIFEST")).max();
    for name in [manifest.unwrap(), "CURRENT".into()] {
        let intact = std::fs::read(temp.0.join(&name)).unwrap();
        let cuts = (0..intact.len()).step_by(intact.len().div_ceil(16)).map(Some);
        for cut in cuts.chain([None]) {
            let copy = copy_as_if_killed(&temp);
            match cut {
                Some(len) => std::fs::write(copy.0.join(&name), &intact[..len]).unwrap(),
                None => std::fs::remove_file(copy.0.join(&name)).unwrap(),
            }
            if let Err(error) = RocksMeta::open(&copy.0) {
                assert!(error.is_corruption(), "{name:?} cut at {cut:?}: {error}");
                std::fs::remove_dir_all(RocksMeta::repair(&copy.0).unwrap()).unwrap();
            }
            let expected = entries(&[(0, b"entry"), (1, b"entry")]);
            assert_eq!(log_of(&copy.open()), expected, "{name:?} cut at {cut:?}");
        }
    }
}

#[test]
fn interrupted_repair_prevents_opening_and_is_completed_by_the_next() {
    let temp = TempDir::new();
    let path = temp.0.join("meta");
    RocksMeta::open(&path).unwrap().append(0, &[b"entry"]).unwrap();
    std::fs::rename(&path, path.with_extension("repaired")).unwrap();
    assert!(RocksMeta::open(&path).unwrap_err().is_corruption());
    RocksMeta::repair(&path).unwrap();
    assert_eq!(log_of(&RocksMeta::open(&path).unwrap()), entries(&[(0, b"entry")]));
}

#[test]
fn corrupt_unsynced_tail_is_ignored() {
    let temp = TempDir::new();
    let store = temp.open();
    store.append(0, &[b"answered"]).unwrap();
    let before = std::fs::metadata(newest_wal(&temp)).unwrap().len() as usize;
    store.purge(0, &[7; 9000]).unwrap();
    // Simulate out-of-order writeback, in which only some pages of the last write reached the disk.
    for offset in [before + 10, before + 4096, before + 8000] {
        let copy = copy_as_if_killed(&temp);
        let mut bytes = std::fs::read(newest_wal(&copy)).unwrap();
        bytes[offset..].iter_mut().take(700).for_each(|byte| *byte = 0);
        std::fs::write(newest_wal(&copy), bytes).unwrap();
        assert_eq!(log_of(&copy.open()), entries(&[(0, b"answered")]), "from {offset}");
    }
}

#[test]
fn unknown_format_is_rejected() {
    let temp = TempDir::new();
    let store = temp.open();
    store.set_format(99);
    drop(store);
    let error = RocksMeta::open(&temp.0).unwrap_err();
    assert_eq!(error, MetaError::Format { path: temp.0.clone(), found: 99, known: 1 });
}

#[test]
fn online_backup_holds_state_at_backup_time() {
    let (temp, copies) = (TempDir::new(), TempDir::new());
    let store = temp.open();
    store.append(0, &[b"a", b"b"]).unwrap();
    store.put_snapshot(&snapshot(b"header", 600_000)).unwrap();
    let target = copies.0.join("copy");
    store.backup(&target).unwrap();
    store.append(2, &[b"later"]).unwrap();
    assert!(store.backup(&target).is_err(), "a backup must not overwrite a directory");
    let copy = RocksMeta::open(&target).unwrap();
    assert_eq!(log_of(&copy), entries(&[(0, b"a"), (1, b"b")]));
    assert_eq!(copy.snapshot().unwrap(), Some(snapshot(b"header", 600_000)));
    assert_eq!(log_of(&store), entries(&[(0, b"a"), (1, b"b"), (2, b"later")]));
}
