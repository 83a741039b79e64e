//! [`PayloadFile`]: keeps the payloads of retained MQTT messages out of the memory.
//!
//! Each takes a slot whose size is a power of two, and a later payload reuses it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use leveret_frontend::memory::{MemoryBudget, with_guard};
use leveret_protocol_mqtt::{DiskPayload, PayloadDisk};
use parking_lot::Mutex;
use tracing::{error, warn};

use crate::scratch;

#[derive(Debug)]
pub(crate) struct PayloadFile {
    directory: PathBuf,
    file: File,
    slots: Mutex<Slots>,
    /// Counts the payloads that are read back.
    memory: Arc<MemoryBudget>,
    /// Whether the last write has failed.
    is_failing: AtomicBool,
}

#[derive(Debug, Default)]
struct Slots {
    end: u64,
    /// The offsets of the unused slots, by their size.
    free: BTreeMap<usize, Vec<u64>>,
}

impl Slots {
    /// Returns the offset of a slot for `size` bytes.
    fn take(&mut self, size: usize) -> u64 {
        let capacity = size.next_power_of_two();
        if let Some(offset) = self.free.get_mut(&capacity).and_then(Vec::pop) {
            return offset;
        }
        let offset = self.end.next_multiple_of(capacity as u64);
        self.end = offset + capacity as u64;
        offset
    }

    fn give_back(&mut self, offset: u64, size: usize) {
        self.free.entry(size.next_power_of_two()).or_default().push(offset);
    }
}

impl PayloadFile {
    pub(crate) fn create(directory: &Path, memory: &Arc<MemoryBudget>) -> io::Result<Self> {
        Ok(Self {
            directory: directory.to_owned(),
            file: scratch::create(directory)?,
            slots: Mutex::default(),
            memory: Arc::clone(memory),
            is_failing: AtomicBool::new(false),
        })
    }

    fn try_write(self: &Arc<Self>, payload: &[u8]) -> io::Result<Written> {
        scratch::check_room(&self.directory, payload.len() as u64)?;
        let written = Written {
            owner: Arc::clone(self),
            offset: self.slots.lock().take(payload.len()),
            size: payload.len(),
            checksum: crc32c::crc32c(payload),
            in_use: Mutex::default(),
        };
        self.file.write_all_at(payload, written.offset)?;
        Ok(written)
    }
}

impl PayloadDisk for PayloadFile {
    fn write(self: Arc<Self>, payload: &[u8]) -> Option<Arc<dyn DiskPayload>> {
        let result = self.try_write(payload);
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        if !was_failing && let Err(error) = &result {
            warn!(%error, "cannot move retained MQTT messages to disk; they stay in memory");
        }
        Some(Arc::new(result.ok()?))
    }
}

#[derive(Debug)]
struct Written {
    owner: Arc<PayloadFile>,
    offset: u64,
    size: usize,
    checksum: u32,
    /// The copy that is on its way to subscribers, which later ones share.
    in_use: Mutex<Weak<Bytes>>,
}

impl Written {
    fn try_read(&self) -> io::Result<Bytes> {
        let mut bytes = vec![0; self.size];
        self.owner.file.read_exact_at(&mut bytes, self.offset)?;
        if crc32c::crc32c(&bytes) != self.checksum {
            return Err(io::Error::other("the checksum does not match"));
        }
        Ok(self.owner.memory.track(bytes.into()))
    }
}

impl DiskPayload for Written {
    fn size(&self) -> usize {
        self.size
    }

    fn read(&self) -> Bytes {
        let mut in_use = self.in_use.lock();
        let copy = in_use.upgrade().unwrap_or_else(|| match self.try_read() {
            Ok(bytes) => Arc::new(bytes),
            Err(error) => {
                // The next start reads the message from the store's stream.
                error!(%error, "cannot read a retained MQTT message from disk; stopping");
                std::process::abort();
            }
        });
        *in_use = Arc::downgrade(&copy);
        with_guard(Bytes::clone(&copy), copy)
    }
}

impl Drop for Written {
    fn drop(&mut self) {
        free_space(&self.owner.file, self.offset, self.size);
        self.owner.slots.lock().give_back(self.offset, self.size);
    }
}

/// Returns the whole pages of a range to the file system. Where that is not supported, they stay in
/// the file for later payloads.
#[cfg(target_os = "linux")]
fn free_space(file: &File, offset: u64, size: usize) {
    use rustix::fs::{FallocateFlags, fallocate};
    if size >= rustix::param::page_size() {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        _ = fallocate(file, mode, offset, size.next_power_of_two() as u64);
    }
}

#[cfg(not(target_os = "linux"))]
fn free_space(_file: &File, _offset: u64, _size: usize) {}

#[cfg(test)]
mod tests {
    use super::*;

    fn create() -> Arc<PayloadFile> {
        Arc::new(PayloadFile::create(&std::env::temp_dir(), &Arc::default()).unwrap())
    }

    #[test]
    fn replaced_payloads_reuse_their_space_and_leave_the_others_alone() {
        let file = create();
        let kept = Arc::clone(&file).write(&[255; 8192]).unwrap();
        for round in 0..200 {
            let payload = vec![round; 6000 + usize::from(round)];
            assert_eq!(Arc::clone(&file).write(&payload).unwrap().read(), payload);
        }
        assert_eq!(kept.read(), vec![255; 8192]);
        assert!(file.file.metadata().unwrap().len() <= 2 * 8192);
    }

    #[test]
    fn readers_share_one_counted_copy() {
        let file = create();
        let payload = Arc::clone(&file).write(&vec![7; 100_000]).unwrap();
        let copies = [payload.read(), payload.read()];
        assert_eq!(file.memory.used(), 100_000);
        drop(copies);
        assert_eq!(file.memory.used(), 0);
    }

    #[test]
    fn damaged_payload_is_not_returned() {
        let file = create();
        let written = file.try_write(b"picture").unwrap();
        file.file.write_all_at(b"x", 3).unwrap();
        assert!(written.try_read().is_err());
    }
}
