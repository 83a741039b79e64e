//! Compares the reader with RocksDB, on intact and on damaged files.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::path::PathBuf;

use rocksdb::{ColumnFamilyDescriptor, DB, DBCompressionType, IteratorMode, Options, WriteBatch};

use super::*;
use crate::rocks::TempDir;
use crate::{Gcn, StoredItem, frame};

const FAMILIES: [&str; 3] = ["default", "compressed", "blobs"];

type Content = BTreeMap<(usize, Vec<u8>), Vec<u8>>;

fn is_sealed(_: usize, key: &[u8], value: &[u8]) -> bool {
    frame::verify(StoredItem::Record(Gcn(0)), key, value).is_ok()
}

fn salvaged(directory: &Path) -> (Content, Findings) {
    let mut content = Content::new();
    let schema = Schema { families: &FAMILIES, is_sealed };
    let findings = read(directory, &schema, &mut |family, key, value| {
        match value {
            Some(value) => content.insert((family, key.to_vec()), value.to_vec()),
            None => content.remove(&(family, key.to_vec())),
        };
        Ok(())
    });
    (content, findings.unwrap())
}

fn open(directory: &Path) -> DB {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    let families = FAMILIES.map(|name| {
        let mut options = Options::default();
        let is_compressed = name == "compressed";
        let compression = [DBCompressionType::None, DBCompressionType::Lz4];
        options.set_compression_type(compression[usize::from(is_compressed)]);
        options.set_enable_blob_files(name == "blobs");
        options.set_blob_compression_type(DBCompressionType::Lz4);
        ColumnFamilyDescriptor::new(name, options)
    });
    DB::open_cf_descriptors(&options, directory, families).unwrap()
}

fn sealed(key: &[u8], seed: u64, len: u64) -> Vec<u8> {
    let mut value: Vec<u8> = (0..len).map(|at| (seed + at / 9).to_le_bytes()[0]).collect();
    frame::seal(key, &mut value);
    value
}

/// Writes, overwrites, deletes, flushes and compacts at random. Returns RocksDB's own view.
fn write_randomly(directory: &Path, seed: u64) -> Content {
    let db = open(directory);
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut below = |end: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 8) % end
    };
    for step in 0..600 {
        let family = db.cf_handle(FAMILIES[below(3) as usize]).unwrap();
        let number = below(80);
        let key = number.to_be_bytes();
        let mut batch = WriteBatch::default();
        match below(100) {
            0 => db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>),
            1..=2 => db.flush_cf(family).unwrap(),
            3..=5 => batch.delete_range_cf(family, key, (number + 9).to_be_bytes()),
            6..=25 => batch.delete_cf(family, key),
            26 => batch.put_cf(family, key, sealed(&key, step, 70_000)),
            _ => batch.put_cf(family, key, sealed(&key, step, below(600))),
        }
        db.write(batch).unwrap();
    }
    let mut content = Content::new();
    for (family, name) in FAMILIES.into_iter().enumerate() {
        for entry in db.iterator_cf(db.cf_handle(name).unwrap(), IteratorMode::Start) {
            let (key, value) = entry.unwrap();
            content.insert((family, key.into_vec()), value.into_vec());
        }
    }
    content
}

#[test]
fn content_equals_that_of_rocksdb_with_and_without_the_manifest() {
    for seed in 0..6 {
        let temp = TempDir::new();
        let expected = write_randomly(&temp.0, seed);
        assert!(!is_manifest_truncated(&temp.0).unwrap());
        let (content, findings) = salvaged(&temp.0);
        assert!(findings.has_manifest && findings.damaged.is_empty(), "{findings:?}");
        assert!(content == expected, "seed {seed}");
        for manifest in Listing::of(&temp.0).unwrap().manifests.values() {
            std::fs::remove_file(manifest).unwrap();
        }
        let (content, findings) = salvaged(&temp.0);
        assert!(!findings.has_manifest && findings.damaged.is_empty(), "{findings:?}");
        assert!(content == expected, "seed {seed}, without the manifest");
    }
}

/// Writes `n` values of `len` bytes to a family, and returns the table or log that has them.
fn write_file(directory: &Path, family: &str, n: u64, len: u64, extension: &str) -> PathBuf {
    let db = open(directory);
    let handle = db.cf_handle(family).unwrap();
    for number in 0..n {
        let key = number.to_be_bytes();
        db.put_cf(handle, key, sealed(&key, number, len)).unwrap();
    }
    if extension == "sst" {
        db.flush_cf(handle).unwrap();
    }
    let Listing { mut tables, mut logs, .. } = Listing::of(directory).unwrap();
    tables.pop_last().or_else(|| logs.pop_last()).unwrap().1
}

#[test]
fn one_flipped_bit_loses_nothing() {
    for (family, extension) in [("default", "log"), ("default", "sst"), ("compressed", "sst")] {
        let temp = TempDir::new();
        let file = write_file(&temp.0, family, 4, 30, extension);
        let (expected, _) = salvaged(&temp.0);
        assert_eq!(expected.len(), 4);
        let intact = std::fs::read(&file).unwrap();
        for at in (0..intact.len()).step_by(if extension == "log" { 1 } else { 7 }) {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            std::fs::write(&file, bytes).unwrap();
            assert!(salvaged(&temp.0).0 == expected, "{family}, {extension}, byte {at}");
        }
    }
}

#[test]
fn zeroed_sector_loses_only_its_entries_and_is_reported() {
    for extension in ["log", "sst"] {
        let temp = TempDir::new();
        let file = write_file(&temp.0, "default", 20, 9000, extension);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[40_960..45_056].fill(0);
        std::fs::write(&file, bytes).unwrap();
        let (content, findings) = salvaged(&temp.0);
        assert!((18..20).contains(&content.len()), "{extension}: {}", content.len());
        assert_eq!(findings.damaged.len(), 1, "{findings:?}");
    }
}

#[test]
fn table_without_its_index_yields_the_entries_before_the_cut() {
    for family in ["default", "compressed"] {
        let temp = TempDir::new();
        let file = write_file(&temp.0, family, 300, 200, "sst");
        let bytes = std::fs::read(&file).unwrap();
        for (len, expected) in [(bytes.len() - 60, 300..301), (bytes.len() / 2, 130..190)] {
            std::fs::write(&file, &bytes[..len]).unwrap();
            let (content, findings) = salvaged(&temp.0);
            assert!(expected.contains(&content.len()), "{family}: {}", content.len());
            assert_eq!(findings.damaged.len(), 1, "{findings:?}");
        }
    }
}
