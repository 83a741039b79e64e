//! A host with a server's memory limits and temporary files, and without connections.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_frontend::memory::MemoryBudget;
use leveret_model::link::LinkProgress;
use leveret_model::view::BoxFuture;
use parking_lot::Mutex;

use super::NOW_MILLIS;
use crate::{Host, Identity, LinkError, LocalSession, ScratchFile, Services};

#[derive(Default)]
pub(crate) struct LimitedHost {
    windows: Arc<MemoryBudget>,
    is_disk_full: Arc<AtomicBool>,
}

impl LimitedHost {
    /// Makes the creation of further files fail.
    pub(crate) fn fill_disk(&self) {
        self.is_disk_full.store(true, Ordering::Relaxed);
    }
}

impl Host for LimitedHost {
    fn cluster_name(&self) -> String {
        "here".into()
    }

    fn cluster_id(&self) -> String {
        "here-id".into()
    }

    fn node_name(&self) -> Arc<str> {
        "node@here".into()
    }

    fn unix_millis(&self) -> u64 {
        NOW_MILLIS
    }

    fn services(&self) -> Option<&dyn Services> {
        Some(self)
    }
}

impl Services for LimitedHost {
    fn open_session(&self, _identity: Identity) -> Result<Box<dyn LocalSession>, LinkError> {
        Err(LinkError::new("no broker"))
    }

    fn reserve_socket(&self) -> Result<Box<dyn Send + Sync>, LinkError> {
        Err(LinkError::new("no socket"))
    }

    fn window_bytes(&self) -> usize {
        1 << 20
    }

    fn windows(&self) -> Arc<MemoryBudget> {
        Arc::clone(&self.windows)
    }

    fn scratch_file(&self) -> io::Result<Box<dyn ScratchFile>> {
        create_file(&self.is_disk_full)
    }

    fn stores_progress(&self) -> bool {
        false
    }

    fn load_progress(&self) -> Option<LinkProgress> {
        None
    }

    fn store_progress(&self, _: Option<LinkProgress>) -> BoxFuture<'_, Result<(), LinkError>> {
        unreachable!("this host stores no progress")
    }
}

struct FakeFile {
    bytes: Mutex<Vec<u8>>,
    is_disk_full: Arc<AtomicBool>,
}

fn create_file(is_disk_full: &Arc<AtomicBool>) -> io::Result<Box<dyn ScratchFile>> {
    if is_disk_full.load(Ordering::Relaxed) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(Box::new(FakeFile { bytes: Mutex::default(), is_disk_full: Arc::clone(is_disk_full) }))
}

impl ScratchFile for FakeFile {
    fn another(&self) -> io::Result<Box<dyn ScratchFile>> {
        create_file(&self.is_disk_full)
    }

    fn grow_to(&mut self, bytes: usize) -> io::Result<()> {
        let content = self.bytes.get_mut();
        content.resize(bytes.max(content.len()), 0);
        Ok(())
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.bytes.lock()[offset..offset + bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn read_at(&self, offset: usize, bytes: &mut [u8]) -> io::Result<()> {
        let end = offset + bytes.len();
        bytes.copy_from_slice(&self.bytes.lock()[offset..end]);
        Ok(())
    }
}
