//! The content of an in-memory store, and how a batch changes it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::batch::NOT_IN_RECORD;
use crate::frame::{self, ChunkAddress};
use crate::keys::CHUNK_KEY;
use crate::{Batch, BodyId, BodyRef, ChunkKey, ChunkPut, Gcn, Slot, StoreError, StoredItem, keys};

type ChunkName = [u8; CHUNK_KEY];

/// The content of a store. Values are sealed with checksums, as on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) gcn: Gcn,
    pub(super) retired: Gcn,
    pub(super) log: BTreeMap<Gcn, Bytes>,
    pub(super) chunks: BTreeMap<ChunkName, Bytes>,
    pub(super) index: BTreeMap<ChunkName, Bytes>,
    pub(super) checkpoints: BTreeMap<Slot, Bytes>,
    pub(super) bodies: BTreeMap<BodyId, Bytes>,
    by_body: BTreeSet<(BodyId, Slot)>,
    by_slot: BTreeSet<(Slot, BodyId)>,
}

/// A sealed batch, applied to the visible state on write and to the durable state on sync.
#[derive(Clone, Debug)]
pub(super) struct Sealed {
    gcn: Gcn,
    record: Bytes,
    chunks: Vec<(ChunkName, Bytes, Bytes)>,
    dropped_chunks: Vec<ChunkName>,
    checkpoints: Vec<(Slot, Bytes)>,
    bodies: Vec<(BodyId, Bytes)>,
    body_refs: Vec<BodyRef>,
    released_refs: Vec<BodyRef>,
    dropped_slots: Vec<Slot>,
    retire_upto: Option<Gcn>,
}

impl Sealed {
    pub(super) fn new(batch: Batch, gcn: Gcn) -> Self {
        let chunks = batch.chunks.into_iter().map(|mut chunk| {
            let name = keys::chunk(&chunk.key(gcn));
            let index = frame::seal_index(&name, &chunk.index, ChunkAddress::Database);
            let mut data = chunk.data.take_bytes();
            frame::seal_chunk(&name, &chunk.index, &mut data);
            (name, data.into(), index.into())
        });
        let checkpoints = batch.checkpoints.into_iter();
        let bodies = batch.bodies.into_iter();
        Self {
            gcn,
            record: sealed(&gcn.0.to_be_bytes(), batch.record),
            chunks: chunks.collect(),
            dropped_chunks: batch.dropped_chunks.iter().map(keys::chunk).collect(),
            checkpoints: checkpoints
                .map(|(slot, state)| (slot, sealed(&slot.0.to_be_bytes(), state)))
                .collect(),
            bodies: bodies.map(|body| (body.id, sealed(&body.id.0, body.data))).collect(),
            body_refs: batch.body_refs,
            released_refs: batch.released_refs,
            dropped_slots: batch.dropped_slots,
            retire_upto: batch.retire_upto,
        }
    }

    pub(super) fn corrupt(&mut self, place: StoredItem) {
        match place {
            StoredItem::Record(gcn) if gcn == self.gcn => flip(&mut self.record),
            StoredItem::Record(_) => {}
            StoredItem::Checkpoint(wanted) => {
                let found = self.checkpoints.iter_mut().filter(|(slot, _)| *slot == wanted);
                found.for_each(|(_, value)| flip(value));
            }
            StoredItem::Chunk(key) => {
                let found = self.chunks.iter_mut().filter(|(name, ..)| *name == keys::chunk(&key));
                found.for_each(|(_, data, _)| flip(data));
            }
            StoredItem::ChunkIndex(key) => {
                let found = self.chunks.iter_mut().filter(|(name, ..)| *name == keys::chunk(&key));
                found.for_each(|(.., index)| flip(index));
            }
            StoredItem::Body(wanted) => {
                let found = self.bodies.iter_mut().filter(|(id, _)| *id == wanted);
                found.for_each(|(_, value)| flip(value));
            }
        }
    }
}

impl State {
    /// Rejects contract violations that only this store can detect cheaply: dropping, releasing or
    /// referring to a missing item, and duplicate references.
    pub(super) fn check(&self, batch: &Batch) -> Result<(), StoreError> {
        if !batch.dropped_chunks.iter().all(|key| self.chunks.contains_key(&keys::chunk(key))) {
            return Err(StoreError::Misuse("cannot drop a missing chunk"));
        }
        if batch
            .body_refs
            .iter()
            .any(|reference| self.by_body.contains(&(reference.id, reference.slot)))
        {
            return Err(StoreError::Misuse("duplicate reference from a slot to a body"));
        }
        let exists =
            |r: &BodyRef| self.by_body.contains(&(r.id, r.slot)) || batch.body_refs.contains(r);
        if !batch.released_refs.iter().all(exists) {
            return Err(StoreError::Misuse("cannot release a missing reference"));
        }
        let known = |id| self.bodies.contains_key(&id) || batch.bodies.iter().any(|b| b.id == id);
        if !batch.body_refs.iter().all(|body_ref| known(body_ref.id)) {
            return Err(StoreError::Misuse("slot refers to a missing body"));
        }
        Ok(())
    }

    /// Replaces each chunk's reference to a record with the bytes that it refers to.
    pub(super) fn copy_parts(&self, chunks: &mut [ChunkPut]) -> Result<(), StoreError> {
        for chunk in chunks {
            let Some(gcn) = chunk.data.record() else { continue };
            let record = self.log.get(&gcn).map(|sealed| &sealed[..]).unwrap_or_default();
            let opened = frame::verify(StoredItem::Record(gcn), &gcn.0.to_be_bytes(), record);
            let bytes = opened.ok().and_then(|len| chunk.data.copy_from(&record[..len]));
            chunk.data = bytes.ok_or(NOT_IN_RECORD)?.into();
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, batch: &Sealed) {
        self.gcn = batch.gcn;
        self.log.insert(batch.gcn, batch.record.clone());
        for (name, data, index) in &batch.chunks {
            self.chunks.insert(*name, data.clone());
            self.index.insert(*name, index.clone());
        }
        for name in &batch.dropped_chunks {
            self.drop_chunk(name);
        }
        self.checkpoints.extend(batch.checkpoints.iter().cloned());
        self.bodies.extend(batch.bodies.iter().cloned());
        for reference in &batch.body_refs {
            self.by_body.insert((reference.id, reference.slot));
            self.by_slot.insert((reference.slot, reference.id));
        }
        for released in &batch.released_refs {
            self.release(*released);
        }
        for slot in &batch.dropped_slots {
            self.drop_slot(*slot);
        }
        if let Some(upto) = batch.retire_upto {
            self.log = self.log.split_off(&upto.next());
            self.retired = self.retired.max(upto);
        }
    }

    pub(super) fn index_of(&self, slot: Slot) -> Vec<(ChunkKey, Bytes)> {
        let entries = self.index.range(first_of(slot)..=last_of(slot));
        entries
            .filter_map(|(name, value)| Some((keys::parse_chunk(name)?, value.clone())))
            .collect()
    }

    pub(super) fn refs_of(&self, slot: Slot) -> Vec<BodyId> {
        let first = BodyId([0; 16]);
        let last = BodyId([0xff; 16]);
        self.by_slot.range((slot, first)..=(slot, last)).map(|(_, id)| *id).collect()
    }

    pub(super) fn corrupt(&mut self, place: StoredItem) -> bool {
        let value = match place {
            StoredItem::Record(gcn) => self.log.get_mut(&gcn),
            StoredItem::Checkpoint(slot) => self.checkpoints.get_mut(&slot),
            StoredItem::Chunk(key) => self.chunks.get_mut(&keys::chunk(&key)),
            StoredItem::ChunkIndex(key) => self.index.get_mut(&keys::chunk(&key)),
            StoredItem::Body(id) => self.bodies.get_mut(&id),
        };
        value.map(flip).is_some()
    }

    fn drop_chunk(&mut self, name: &ChunkName) {
        self.chunks.remove(name);
        self.index.remove(name);
    }

    fn release(&mut self, released: BodyRef) {
        self.by_body.remove(&(released.id, released.slot));
        self.by_slot.remove(&(released.slot, released.id));
        let of_body = (released.id, Slot(0))..=(released.id, Slot(u64::MAX));
        if self.by_body.range(of_body).next().is_none() {
            self.bodies.remove(&released.id);
        }
    }

    fn drop_slot(&mut self, slot: Slot) {
        self.checkpoints.remove(&slot);
        let names = self.chunks.range(first_of(slot)..=last_of(slot));
        for name in names.map(|(name, _)| *name).collect::<Vec<_>>() {
            self.drop_chunk(&name);
        }
        for id in self.refs_of(slot) {
            self.release(BodyRef { id, slot });
        }
    }
}

fn sealed(key: &[u8], mut value: Vec<u8>) -> Bytes {
    frame::seal(key, &mut value);
    value.into()
}

fn first_of(slot: Slot) -> ChunkName {
    keys::chunk(&ChunkKey { slot, priority: 255, first_seq: 0, gcn: Gcn(0) })
}

fn last_of(slot: Slot) -> ChunkName {
    keys::chunk(&ChunkKey { slot, priority: 0, first_seq: u64::MAX, gcn: Gcn(u64::MAX) })
}

fn flip(value: &mut Bytes) {
    let mut flipped = value.to_vec();
    if let Some(byte) = flipped.first_mut() {
        *byte ^= 1;
    }
    *value = flipped.into();
}
