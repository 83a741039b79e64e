//! A store wrapper that injects disk faults.

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    Batch, BodyId, ChunkIndex, ChunkKey, Gcn, MessageStore, ReadError, Slot, StoreError, StoreId,
    StoreStats,
};

/// A kind of call that can fail.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Call {
    /// [`MessageStore::write`] of a non-empty batch.
    Write,
    /// [`MessageStore::sync`].
    Sync,
    /// [`MessageStore::allocate_slot`].
    AllocateSlot,
    /// [`MessageStore::read_chunk`], [`MessageStore::read_record`] and [`MessageStore::read_body`].
    Read,
}

/// The fault to inject.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Fault {
    /// The disk is full.
    DiskFull,
    /// The disk returns an IO error.
    Io,
}

/// Wraps a store and injects faults. A failing call does not reach the inner store. After a failed
/// write, sync or slot allocation, all such calls fail, as the contract requires. A failed read
/// does not affect later calls.
#[derive(Debug)]
pub struct FailingStore<S> {
    inner: S,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The planned faults: the kind of call, the number of calls that succeed first, and the fault.
    planned: Vec<(Call, u64, Fault)>,
    first: Option<String>,
}

impl<S> FailingStore<S> {
    /// Wraps `inner` with no faults planned.
    #[must_use]
    pub fn new(inner: S) -> Self {
        Self { inner, state: Mutex::default() }
    }

    /// Makes the `nth` call of this kind from now fail; 0 is the next one.
    pub fn fail(&self, call: Call, nth: u64, fault: Fault) {
        self.state.lock().planned.push((call, nth, fault));
    }

    /// Returns the inner store, whose state a restart would find.
    pub fn inner(&self) -> &S {
        &self.inner
    }

    fn inject_fault(&self, call: Call) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let writes = call != Call::Read;
        if writes && let Some(first) = state.first.as_ref() {
            return Err(StoreError::Stopped { first: first.clone() });
        }
        let mut now = None;
        state.planned.retain_mut(|(planned, left, fault)| {
            let due = *planned == call && *left == 0;
            if due {
                now = Some(*fault);
            } else if *planned == call {
                *left -= 1;
            }
            !due
        });
        let Some(fault) = now else { return Ok(()) };
        let (doing, detail) = ("fault injection", "injected".to_owned());
        let error = match fault {
            Fault::DiskFull => StoreError::DiskFull { doing, detail },
            Fault::Io => StoreError::Io { doing, detail },
        };
        if writes {
            state.first = Some(error.to_string());
        }
        Err(error)
    }
}

impl<S: MessageStore> MessageStore for FailingStore<S> {
    fn id(&self) -> StoreId {
        self.inner.id()
    }

    fn allocate_slot(&self) -> Result<Slot, StoreError> {
        self.inject_fault(Call::AllocateSlot)?;
        self.inner.allocate_slot()
    }

    fn write(&self, batch: Batch) -> Result<Gcn, StoreError> {
        if !batch.is_empty() {
            self.inject_fault(Call::Write)?;
        }
        self.inner.write(batch)
    }

    fn sync(&self) -> Result<Gcn, StoreError> {
        self.inject_fault(Call::Sync)?;
        self.inner.sync()
    }

    fn read_chunk(&self, key: &ChunkKey) -> Result<Bytes, ReadError> {
        self.inject_fault(Call::Read)?;
        self.inner.read_chunk(key)
    }

    fn read_record(&self, gcn: Gcn) -> Result<Option<Bytes>, ReadError> {
        self.inject_fault(Call::Read)?;
        self.inner.read_record(gcn)
    }

    fn read_body(&self, id: &BodyId) -> Result<Bytes, ReadError> {
        self.inject_fault(Call::Read)?;
        self.inner.read_body(id)
    }

    fn checkpoints(&self, each: &mut dyn FnMut(Slot, &[u8])) -> Result<(), StoreError> {
        self.inner.checkpoints(each)
    }

    fn chunk_indexes(
        &self,
        slot: Slot,
        each: &mut dyn FnMut(ChunkKey, ChunkIndex),
    ) -> Result<(), StoreError> {
        self.inner.chunk_indexes(slot, each)
    }

    fn records(&self, each: &mut dyn FnMut(Gcn, &[u8])) -> Result<(), StoreError> {
        self.inner.records(each)
    }

    fn body_refs(&self, slot: Slot, each: &mut dyn FnMut(BodyId)) -> Result<(), StoreError> {
        self.inner.body_refs(slot, each)
    }

    fn figures(&self) -> StoreStats {
        self.inner.figures()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryStore;

    fn one(record: &[u8]) -> Batch {
        Batch { record: record.to_vec(), ..Batch::default() }
    }

    #[test]
    fn failed_write_has_no_effect_and_stops_the_store() {
        let store = FailingStore::new(MemoryStore::new(StoreId(1)));
        store.fail(Call::Write, 1, Fault::DiskFull);
        assert_eq!(store.write(one(b"a")), Ok(Gcn(1)));
        assert!(matches!(store.write(one(b"b")), Err(StoreError::DiskFull { .. })));
        assert!(matches!(store.write(one(b"c")), Err(StoreError::Stopped { .. })));
        assert!(matches!(store.sync(), Err(StoreError::Stopped { .. })));
        assert!(matches!(store.allocate_slot(), Err(StoreError::Stopped { .. })));
        assert_eq!(store.read_record(Gcn(1)), Ok(Some(Bytes::from_static(b"a"))));
        assert_eq!(store.inner().figures().written, Gcn(1));
    }

    #[test]
    fn write_before_failed_sync_may_be_lost_in_a_crash() {
        let store = FailingStore::new(MemoryStore::new(StoreId(1)));
        store.fail(Call::Sync, 0, Fault::Io);
        store.write(one(b"a")).expect("write succeeds");
        assert!(matches!(store.sync(), Err(StoreError::Io { .. })));
        assert_eq!(store.inner().crash(0).figures().written, Gcn(0));
        assert_eq!(store.inner().crash(1).figures().written, Gcn(1));
    }

    #[test]
    fn failed_read_does_not_stop_the_store() {
        let store = FailingStore::new(MemoryStore::new(StoreId(1)));
        store.write(one(b"a")).expect("write succeeds");
        store.fail(Call::Read, 0, Fault::Io);
        assert!(matches!(store.read_record(Gcn(1)), Err(ReadError::Store(_))));
        assert!(store.read_record(Gcn(1)).is_ok());
        assert!(store.write(one(b"b")).is_ok());
    }
}
