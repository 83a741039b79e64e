//! The durable marker: a small file that records the last synced group commit. It distinguishes a
//! torn, unsynced log tail from the loss of confirmed data.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use crate::{Gcn, MARKER_EVERY, StoreError, failpoint};

const FILE: &str = "durable";
const TEMP_FILE: &str = "durable.new";
/// The offsets of two entries in separate sectors. They are written alternately, so a torn write
/// leaves the other intact.
const OFFSETS: [u64; 2] = [0, 2048];
const FILE_BYTES: usize = 4096;
const MAGIC: [u8; 4] = *b"lvdm";
const ENTRY: usize = 16;

/// The open marker file.
#[derive(Debug)]
pub(crate) struct Marker {
    file: File,
    /// The last value that was fsynced.
    synced_gcn: Gcn,
    /// The highest value written. Two threads may report their syncs in either order.
    written: Gcn,
    turn: usize,
    last: Option<Instant>,
}

impl Marker {
    /// Reads the marker in `directory`. Returns `None` if it is missing or both entries are
    /// corrupt.
    pub(crate) fn read(directory: &Path) -> Result<Option<Gcn>, StoreError> {
        match std::fs::read(directory.join(FILE)) {
            Ok(bytes) => Ok(OFFSETS.iter().filter_map(|at| parse(&bytes, *at)).max()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::from_read("the durable marker", &error)),
        }
    }

    /// Returns whether the marker file exists. Writing it is the last step in creating a store.
    pub(crate) fn exists(directory: &Path) -> bool {
        directory.join(FILE).exists()
    }

    /// Replaces the marker in `directory` with a new file, whatever its state.
    pub(super) fn replace(directory: &Path, gcn: Gcn) -> Result<(), StoreError> {
        create(directory, gcn)
    }

    /// Opens the marker for writing and sets it to `gcn`.
    pub(crate) fn open(directory: &Path, gcn: Gcn) -> Result<Self, StoreError> {
        let path = directory.join(FILE);
        if !path.metadata().is_ok_and(|found| found.len() == FILE_BYTES as u64) {
            create(directory, gcn)?;
        }
        let file = OpenOptions::new().read(true).write(true).open(path);
        let file = file.map_err(|e| StoreError::from_io("opening the durable marker", &e))?;
        let mut marker = Self { file, synced_gcn: Gcn(0), written: gcn, turn: 0, last: None };
        // Overwrite both entries, so that no stale value remains.
        for _ in OFFSETS {
            marker.write(gcn)?;
        }
        Ok(marker)
    }

    /// Records that `gcn` is durable. Fsyncs the marker at most once per [`MARKER_EVERY`].
    pub(super) fn advance(&mut self, gcn: Gcn, now: Instant) -> Result<(), StoreError> {
        if gcn <= self.synced_gcn {
            return Ok(());
        }
        if self.last.is_some_and(|last| now.duration_since(last) < MARKER_EVERY) {
            return self.write_unsynced(gcn);
        }
        self.write(gcn)?;
        self.last = Some(now);
        Ok(())
    }

    /// Writes `gcn` without an fsync. The value survives a process crash at once, and power loss
    /// after kernel writeback a few seconds later. The other entry keeps the last fsynced value.
    pub(crate) fn write_unsynced(&mut self, gcn: Gcn) -> Result<(), StoreError> {
        self.put(gcn).map_err(|error| failed(&error))
    }

    /// Writes and fsyncs `gcn` if it is higher than the last fsynced value.
    pub(crate) fn sync(&mut self, gcn: Gcn) -> Result<(), StoreError> {
        if gcn > self.synced_gcn { self.write(gcn) } else { Ok(()) }
    }

    fn write(&mut self, gcn: Gcn) -> Result<(), StoreError> {
        // The file length does not change, so this is a single disk write, as with O_DSYNC.
        let synced = self.put(gcn).and_then(|()| self.file.sync_data());
        synced.map_err(|error| failed(&error))?;
        self.turn = (self.turn + 1) % OFFSETS.len();
        self.synced_gcn = self.written;
        Ok(())
    }

    fn put(&mut self, gcn: Gcn) -> std::io::Result<()> {
        self.written = self.written.max(gcn);
        self.file.write_all_at(&entry(self.written), OFFSETS[self.turn])
    }
}

fn failed(error: &std::io::Error) -> StoreError {
    StoreError::from_io("writing the durable marker", error)
}

/// Creates the marker atomically. A missing marker means that creating the store was interrupted,
/// whereas an empty one would leave it unknown how much data was lost.
fn create(directory: &Path, gcn: Gcn) -> Result<(), StoreError> {
    let temp = directory.join(TEMP_FILE);
    let made = || -> std::io::Result<()> {
        let file = File::create(&temp)?;
        file.set_len(FILE_BYTES as u64)?;
        for at in OFFSETS {
            file.write_all_at(&entry(gcn), at)?;
        }
        file.sync_all()?;
        failpoint::pass("marker-drafted");
        std::fs::rename(&temp, directory.join(FILE))
    };
    made().map_err(|e| StoreError::from_io("creating the durable marker", &e))?;
    super::directory::sync_directory(directory)
}

fn entry(gcn: Gcn) -> [u8; ENTRY] {
    let mut bytes = [0; ENTRY];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4..12].copy_from_slice(&gcn.0.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[..12]);
    bytes[12..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn parse(bytes: &[u8], at: u64) -> Option<Gcn> {
    let at = usize::try_from(at).ok()?;
    let found = bytes.get(at..at + ENTRY)?;
    let gcn = Gcn(crate::keys::number(&found[4..12])?);
    (found == entry(gcn)).then_some(gcn)
}
