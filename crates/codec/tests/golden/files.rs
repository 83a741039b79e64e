//! Loads the golden streams: hex captures of traffic between real clients and RabbitMQ 4.3.

#![allow(clippy::expect_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};

/// One direction of one connection.
pub(crate) struct Golden {
    /// The file stem: the client or suite, and the sending side.
    pub(crate) name: String,
    /// The bytes, protocol header included.
    pub(crate) bytes: Vec<u8>,
}

/// Returns the directory of the golden files.
pub(crate) fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// Loads all golden streams, sorted by name.
pub(crate) fn load() -> Vec<Golden> {
    load_from(&directory())
}

/// Like [`load`], for the fuzzer, which is in another package.
pub(crate) fn load_from(directory: &Path) -> Vec<Golden> {
    let mut all: Vec<_> = std::fs::read_dir(directory)
        .expect("read the golden directory")
        .map(|entry| entry.expect("read a directory entry").path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "hex"))
        .map(|path| Golden {
            name: path.file_stem().expect("a file name").to_string_lossy().into_owned(),
            bytes: unhex(&std::fs::read_to_string(&path).expect("a readable file")),
        })
        .collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    assert!(!all.is_empty(), "no golden files");
    all
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text
        .chars()
        .filter(|c| !c.is_whitespace())
        .map(|c| c.to_digit(16).expect("a hex digit") as u8)
        .collect();
    digits.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect()
}
