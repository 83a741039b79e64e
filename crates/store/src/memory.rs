//! The in-memory message store, for tests and simulations.
//!
//! It tracks durable and unsynced state separately, so that it can simulate a crash, and it
//! checksums values like the on-disk store. It uses no disk or clock and is not meant for large
//! data.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::histogram::Recorder;
use crate::{
    Batch, BodyId, ChunkIndex, ChunkKey, GROUP_BOUNDS_BYTES, Gcn, LATENCY_BOUNDS_MICROS,
    MessageStore, ReadError, SLOT_STEP, Slot, StoreError, StoreId, StoreStats, StoredItem, frame,
    keys,
};

mod state;
#[cfg(test)]
mod tests;

use crate::batch::check;
use state::{Sealed, State};

/// An in-memory [`MessageStore`] that can simulate crashes and corruption.
#[derive(Debug)]
pub struct MemoryStore {
    id: StoreId,
    inner: Mutex<Inner>,
    writes: AtomicU64,
    written_bytes: AtomicU64,
    group_bytes: Recorder,
    syncs: Recorder,
}

#[derive(Clone, Debug, Default)]
struct Inner {
    /// The state that reads see.
    current: State,
    /// The state that survives a crash.
    durable: State,
    /// Unsynced batches, oldest first.
    pending: Vec<Sealed>,
    next_slot: u64,
    /// Slots below this may have been allocated. Survives a crash.
    slot_mark: u64,
    /// The chunks whose reads fail, with the operating system's error text. Survives a crash.
    read_errors: BTreeMap<ChunkKey, &'static str>,
}

impl MemoryStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new(id: StoreId) -> Self {
        Self::with_state(id, Inner::default())
    }

    /// Returns the number of unsynced batches.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.inner.lock().pending.len()
    }

    /// Returns the store that a restart would find after a crash in which at most the first `kept`
    /// unsynced batches reached the disk. `self` is unchanged.
    #[must_use]
    pub fn crash(&self, kept: usize) -> Self {
        let mut inner = self.inner.lock().clone();
        for batch in inner.pending.drain(..).take(kept) {
            inner.durable.apply(&batch);
        }
        inner.current = inner.durable.clone();
        inner.next_slot = inner.slot_mark;
        Self::with_state(self.id, inner)
    }

    /// Flips one bit of the item at `place`, so that reading it fails. Returns whether the item
    /// exists.
    pub fn corrupt(&self, place: StoredItem) -> bool {
        let mut inner = self.inner.lock();
        inner.durable.corrupt(place);
        for batch in &mut inner.pending {
            batch.corrupt(place);
        }
        inner.current.corrupt(place)
    }

    /// Makes the reads of a chunk fail with an error text of the operating system, or with `None`
    /// succeed again.
    #[doc(hidden)]
    pub fn set_read_error(&self, key: ChunkKey, text: Option<&'static str>) {
        let read_errors = &mut self.inner.lock().read_errors;
        match text {
            Some(text) => read_errors.insert(key, text),
            None => read_errors.remove(&key),
        };
    }

    fn with_state(id: StoreId, inner: Inner) -> Self {
        Self {
            id,
            inner: Mutex::new(inner),
            writes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            group_bytes: Recorder::new(&GROUP_BOUNDS_BYTES),
            syncs: Recorder::new(&LATENCY_BOUNDS_MICROS),
        }
    }
}

impl MessageStore for MemoryStore {
    fn id(&self) -> StoreId {
        self.id
    }

    fn allocate_slot(&self) -> Result<Slot, StoreError> {
        let mut inner = self.inner.lock();
        if inner.next_slot == inner.slot_mark {
            inner.slot_mark += SLOT_STEP;
        }
        let slot = Slot(inner.next_slot);
        inner.next_slot += 1;
        Ok(slot)
    }

    fn write(&self, mut batch: Batch) -> Result<Gcn, StoreError> {
        let mut inner = self.inner.lock();
        if batch.is_empty() {
            return Ok(inner.current.gcn);
        }
        check(&batch, inner.current.gcn)?;
        inner.current.check(&batch)?;
        // Measure before ranges of records are copied: the on-disk store does not write them again.
        let bytes = batch.bytes();
        inner.current.copy_parts(&mut batch.chunks)?;
        let gcn = inner.current.gcn.next();
        self.writes.fetch_add(1, Relaxed);
        self.written_bytes.fetch_add(bytes, Relaxed);
        self.group_bytes.add(bytes);
        let sealed = Sealed::new(batch, gcn);
        inner.current.apply(&sealed);
        inner.pending.push(sealed);
        Ok(gcn)
    }

    fn sync(&self) -> Result<Gcn, StoreError> {
        let mut inner = self.inner.lock();
        if !inner.pending.is_empty() {
            self.syncs.add(0);
        }
        let Inner { durable, pending, .. } = &mut *inner;
        for batch in pending.drain(..) {
            durable.apply(&batch);
        }
        Ok(durable.gcn)
    }

    fn read_chunk(&self, key: &ChunkKey) -> Result<Bytes, ReadError> {
        let place = StoredItem::Chunk(*key);
        let name = keys::chunk(key);
        let value = self.inner.lock().current.chunks.get(&name).cloned();
        let value = value.ok_or(ReadError::Missing { place })?;
        if let Some(text) = self.inner.lock().read_errors.get(key) {
            return Err(StoreError::Io { doing: "reading a chunk", detail: (*text).into() }.into());
        }
        let (len, _) = frame::verify_chunk(place, &name, &value)?;
        Ok(value.slice(..len))
    }

    fn read_record(&self, gcn: Gcn) -> Result<Option<Bytes>, ReadError> {
        let value = self.inner.lock().current.log.get(&gcn).cloned();
        let Some(value) = value else { return Ok(None) };
        let len = frame::verify(StoredItem::Record(gcn), &gcn.0.to_be_bytes(), &value)?;
        Ok((len > 0).then(|| value.slice(..len)))
    }

    fn read_body(&self, id: &BodyId) -> Result<Bytes, ReadError> {
        let place = StoredItem::Body(*id);
        let value = self.inner.lock().current.bodies.get(id).cloned();
        let value = value.ok_or(ReadError::Missing { place })?;
        let len = frame::verify(place, &id.0, &value)?;
        Ok(value.slice(..len))
    }

    fn checkpoints(&self, each: &mut dyn FnMut(Slot, &[u8])) -> Result<(), StoreError> {
        let checkpoints = self.inner.lock().current.checkpoints.clone();
        for (slot, value) in checkpoints {
            let place = StoredItem::Checkpoint(slot);
            let len =
                frame::verify(place, &slot.0.to_be_bytes(), &value).map_err(into_store_error)?;
            each(slot, &value[..len]);
        }
        Ok(())
    }

    fn chunk_indexes(
        &self,
        slot: Slot,
        each: &mut dyn FnMut(ChunkKey, ChunkIndex),
    ) -> Result<(), StoreError> {
        let entries = self.inner.lock().current.index_of(slot);
        for (key, value) in entries {
            let place = StoredItem::ChunkIndex(key);
            let opened = frame::verify_index(place, &keys::chunk(&key), &value);
            let (index, _) = opened.map_err(into_store_error)?;
            each(key, index);
        }
        Ok(())
    }

    fn records(&self, each: &mut dyn FnMut(Gcn, &[u8])) -> Result<(), StoreError> {
        let log = self.inner.lock().current.log.clone();
        for (gcn, value) in log {
            let place = StoredItem::Record(gcn);
            let len =
                frame::verify(place, &gcn.0.to_be_bytes(), &value).map_err(into_store_error)?;
            if len > 0 {
                each(gcn, &value[..len]);
            }
        }
        Ok(())
    }

    fn body_refs(&self, slot: Slot, each: &mut dyn FnMut(BodyId)) -> Result<(), StoreError> {
        let refs = self.inner.lock().current.refs_of(slot);
        refs.into_iter().for_each(each);
        Ok(())
    }

    fn figures(&self) -> StoreStats {
        let inner = self.inner.lock();
        let state = &inner.current;
        let window_bytes = state.log.values().map(|value| value.len() as u64).sum();
        StoreStats {
            written: state.gcn,
            durable: inner.durable.gcn,
            retired: state.retired,
            writes: self.writes.load(Relaxed),
            written_bytes: self.written_bytes.load(Relaxed),
            group_bytes: self.group_bytes.get(),
            sync_micros: self.syncs.get(),
            window_records: state.log.len() as u64,
            window_bytes,
            chunks: state.chunks.len() as u64,
            memory_bytes: window_bytes,
            ..StoreStats::default()
        }
    }
}

/// Escalates the error of one item to an error of the whole store.
fn into_store_error(error: ReadError) -> StoreError {
    match error {
        ReadError::Damaged { place, detail } => StoreError::corrupt(place, detail),
        ReadError::Missing { place } => StoreError::corrupt(place, "not found"),
        ReadError::Store(error) => error,
    }
}
