//! Tests a full disk with a small tmpfs in a private mount namespace. The test is skipped if
//! `unshare` or `mount` is not permitted; `FailingStore` covers the behaviour after an error
//! without them.
#![cfg(all(feature = "rocksdb", target_os = "linux"))]
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "tests fail by panicking, and the inner test reports through stdout"
)]

use std::path::PathBuf;
use std::process::Command;

use leveret_store::{Batch, Gcn, MessageStore, RocksOptions, RocksStore, StoreError, StoreId};

const DIRECTORY: &str = "LEVERET_FULL_DISK_DIRECTORY";
const MOUNTED: &str = "LEVERET_FULL_DISK_MOUNTED";

fn record(n: u64) -> Batch {
    Batch { record: vec![n as u8; 64 << 10], ..Batch::default() }
}

fn mount(options: &str, directory: &str) -> bool {
    let mut mount = Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", options, "tmpfs", directory]);
    mount.status().is_ok_and(|status| status.success())
}

/// Runs `inside_a_small_disk` in a namespace in which it may mount.
#[test]
fn full_disk_stops_the_store_and_keeps_synced_data() {
    let directory = std::env::temp_dir().join(format!("leveret-full-disk-{}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("access directory");
    let this = std::env::current_exe().expect("this program");
    let mut inside = Command::new("unshare");
    inside.args(["--user", "--map-root-user", "--mount"]).arg(this);
    inside.args(["--exact", "inside_a_small_disk", "--ignored", "--nocapture"]);
    let ran = inside.env(DIRECTORY, &directory).output();
    std::fs::remove_dir_all(&directory).expect("the mount is private to the namespace");
    let Ok(ran) = ran else { return eprintln!("skipped: there is no unshare") };
    let stdout = String::from_utf8_lossy(&ran.stdout);
    if !stdout.contains(MOUNTED) && !stdout.contains("panicked") {
        return eprintln!("skipped: mounting is not allowed here");
    }
    assert!(ran.status.success(), "{stdout}{}", String::from_utf8_lossy(&ran.stderr));
}

#[test]
#[ignore = "needs a mount namespace; the other test makes one"]
fn inside_a_small_disk() {
    let Ok(directory) = std::env::var(DIRECTORY) else { return };
    if !mount("size=16m", &directory) {
        return;
    }
    println!("{MOUNTED}");
    let path = PathBuf::from(&directory).join("store");
    let options = RocksOptions::new(StoreId(1));
    let store = RocksStore::open(&path, &options).expect("create store");
    let (mut written, mut synced) = (Gcn(0), Gcn(0));
    let error = loop {
        assert!(written.0 < 1000, "256 records should fill 16 MiB");
        match store.write(record(written.0 + 1)) {
            Ok(gcn) => written = gcn,
            Err(error) => break error,
        }
        if written.0.is_multiple_of(8) {
            synced = store.sync().expect("the disk has space");
        }
    };
    assert!(matches!(error, StoreError::DiskFull { .. }), "{error}");
    assert!(synced >= Gcn(8));
    assert!(matches!(store.write(record(0)), Err(StoreError::Stopped { .. })));
    assert!(matches!(store.sync(), Err(StoreError::Stopped { .. })));
    assert!(store.read_record(synced).expect("reads still work").is_some());
    drop(store);

    let full = RocksStore::open(&path, &options);
    assert!(full.is_err() || full.is_ok_and(|store| store.open_report().last >= synced));
    assert!(mount("remount,size=64m", &directory), "remount with more space");
    let store = RocksStore::open(&path, &options).expect("the store opens once there is space");
    let last = store.open_report().last;
    assert!(synced <= last && last <= written, "{last} of {written}, {synced} synced");
    let mut next = 1;
    let read = store.records(&mut |gcn, record| {
        assert_eq!((gcn, record), (Gcn(next), &vec![next as u8; 64 << 10][..]));
        next += 1;
    });
    read.expect("data is intact");
    assert_eq!(next, last.0 + 1);
    assert_eq!(store.write(record(0)), Ok(last.next()));
}
