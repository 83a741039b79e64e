//! A simple reference model of a store's content, and its comparison with a real store.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Batch, BodyId, BodyRef, ChunkData, ChunkIndex, ChunkKey, Gcn, MessageStore, ReadError,
    RecordPart, Slot,
};

/// The expected content of a store.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Model {
    pub(super) gcn: Gcn,
    pub(super) retired: Gcn,
    pub(super) records: BTreeMap<Gcn, Vec<u8>>,
    pub(super) chunks: BTreeMap<ChunkKey, (ChunkIndex, Vec<u8>)>,
    pub(super) checkpoints: BTreeMap<Slot, Vec<u8>>,
    pub(super) bodies: BTreeMap<BodyId, Vec<u8>>,
    pub(super) refs: BTreeSet<BodyRef>,
    /// Every slot, chunk and body ever written, for checking that deleted items are absent.
    slots: BTreeSet<Slot>,
    past_chunks: BTreeSet<ChunkKey>,
    past_bodies: BTreeSet<BodyId>,
}

impl Model {
    /// Applies a batch to the model.
    pub fn apply(&mut self, batch: &Batch) {
        self.gcn = self.gcn.next();
        self.records.insert(self.gcn, batch.record.clone());
        let part = |part: &RecordPart| {
            self.records[&part.gcn][part.at as usize..][..part.len as usize].to_vec()
        };
        for chunk in &batch.chunks {
            let key = chunk.key(self.gcn);
            self.slots.insert(chunk.slot);
            self.past_chunks.insert(key);
            let data = match &chunk.data {
                ChunkData::Bytes(bytes) => bytes.clone(),
                ChunkData::InRecord(whole) => part(whole),
                ChunkData::Joined(first, second) => [part(first), part(second)].concat(),
            };
            self.chunks.insert(key, (chunk.index, data));
        }
        self.chunks.retain(|key, _| !batch.dropped_chunks.contains(key));
        for (slot, state) in &batch.checkpoints {
            self.slots.insert(*slot);
            self.checkpoints.insert(*slot, state.clone());
        }
        for body in &batch.bodies {
            self.past_bodies.insert(body.id);
            self.bodies.insert(body.id, body.data.clone());
        }
        self.refs.extend(&batch.body_refs);
        let is_dropped = |slot| batch.dropped_slots.contains(&slot);
        self.refs.retain(|reference| {
            !batch.released_refs.contains(reference) && !is_dropped(reference.slot)
        });
        self.bodies.retain(|id, _| self.refs.iter().any(|reference| reference.id == *id));
        self.chunks.retain(|key, _| !is_dropped(key.slot));
        self.checkpoints.retain(|slot, _| !is_dropped(*slot));
        if let Some(upto) = batch.retire_upto {
            self.records.retain(|gcn, _| *gcn > upto);
            self.retired = self.retired.max(upto);
        }
    }

    /// Compares the result of every read method with the model.
    ///
    /// # Panics
    /// If the store differs from the model.
    pub fn assert_matches(&self, store: &dyn MessageStore) {
        let stats = store.figures();
        assert_eq!(stats.written, self.gcn, "the last group commit");
        assert_eq!(stats.retired, self.retired, "the last retired record");
        assert_eq!(stats.chunks, self.chunks.len() as u64, "the number of chunks");
        assert_eq!(stats.window_records, self.records.len() as u64, "the number of records");
        self.assert_records(store);
        self.assert_chunks(store);
        self.assert_bodies(store);
        let mut checkpoints = Vec::new();
        let visited =
            store.checkpoints(&mut |slot, state| checkpoints.push((slot, state.to_vec())));
        visited.expect("checkpoints can be read");
        let expected: Vec<_> = self.checkpoints.clone().into_iter().collect();
        assert_eq!(checkpoints, expected, "the checkpoints");
    }

    fn assert_records(&self, store: &dyn MessageStore) {
        let mut visited = Vec::new();
        let read = store.records(&mut |gcn, record| visited.push((gcn, record.to_vec())));
        read.expect("records can be read");
        let with_content = self.records.iter().filter(|(_, record)| !record.is_empty());
        let expected: Vec<_> = with_content.map(|(gcn, record)| (*gcn, record.clone())).collect();
        assert_eq!(visited, expected, "the records");
        for gcn in (0..=self.gcn.0 + 1).map(Gcn) {
            let record = store.read_record(gcn).expect("a record can be read");
            let expected = self.records.get(&gcn).filter(|record| !record.is_empty());
            assert_eq!(record.as_deref(), expected.map(Vec::as_slice), "record {gcn}");
        }
    }

    fn assert_chunks(&self, store: &dyn MessageStore) {
        for slot in &self.slots {
            let mut visited = Vec::new();
            let read = store.chunk_indexes(*slot, &mut |key, index| visited.push((key, index)));
            read.expect("chunk indexes can be read");
            let of_slot = self.chunks.iter().filter(|(key, _)| key.slot == *slot);
            let mut expected: Vec<_> = of_slot.map(|(key, (index, _))| (*key, *index)).collect();
            expected.sort_by_key(|(key, _)| (255 - key.priority, key.first_seq, key.gcn));
            assert_eq!(visited, expected, "the chunks of slot {slot}");
        }
        for key in &self.past_chunks {
            match (store.read_chunk(key), self.chunks.get(key)) {
                (Ok(data), Some((_, expected))) => assert_eq!(data, expected, "chunk {key}"),
                (Err(ReadError::Missing { .. }), None) => {}
                (got, expected) => panic!("chunk {key}: {got:?} instead of {expected:?}"),
            }
        }
    }

    fn assert_bodies(&self, store: &dyn MessageStore) {
        for id in &self.past_bodies {
            match (store.read_body(id), self.bodies.get(id)) {
                (Ok(data), Some(expected)) => assert_eq!(data, expected, "body {id}"),
                (Err(ReadError::Missing { .. }), None) => {}
                (got, expected) => panic!("body {id}: {got:?} instead of {expected:?}"),
            }
        }
        for slot in &self.slots {
            let mut visited = BTreeSet::new();
            let read = store.body_refs(*slot, &mut |id| assert!(visited.insert(id), "{id} twice"));
            read.expect("references can be read");
            let of_slot = self.refs.iter().filter(|reference| reference.slot == *slot);
            assert_eq!(
                visited,
                of_slot.map(|reference| reference.id).collect(),
                "references of slot {slot}"
            );
        }
    }
}
