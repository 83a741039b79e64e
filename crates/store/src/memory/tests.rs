//! Runs the conformance suite on the in-memory store, and tests its crash and corruption
//! simulation.

use proptest::prelude::*;

use super::MemoryStore;
use crate::testing::{Model, Step, Subject, conformance, run};
use crate::{
    Batch, ChunkIndex, ChunkPut, Gcn, MessageStore, ReadError, Slot, StoreError, StoreId,
    StoredItem,
};

struct InMemory(MemoryStore);

impl Subject for InMemory {
    fn store(&self) -> &dyn MessageStore {
        &self.0
    }

    fn sync(&mut self) -> Gcn {
        self.0.sync().expect("the in-memory store cannot fail")
    }

    fn allocate_slot(&mut self) -> Slot {
        self.0.allocate_slot().expect("the in-memory store cannot fail")
    }

    fn restart(&mut self) {
        self.0 = self.0.crash(usize::MAX);
    }

    fn crash(&mut self, kept_percent: u8) {
        self.0 = self.0.crash(self.0.unsynced() * usize::from(kept_percent) / 100);
    }
}

fn subject() -> InMemory {
    InMemory(MemoryStore::new(StoreId(42)))
}

#[test]
fn memory_store_passes_conformance_suite() {
    conformance(&mut || Box::new(subject()));
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => any::<u64>().prop_map(Step::Write),
        2 => Just(Step::Sync),
        1 => Just(Step::Restart),
        1 => (0..=100u8).prop_map(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]
    #[test]
    fn memory_store_matches_model_on_random_steps(steps in prop::collection::vec(step(), 1..40)) {
        run(&mut subject(), &steps);
    }
}

#[test]
fn crash_can_keep_any_prefix_of_unsynced_batches() {
    let store = MemoryStore::new(StoreId(1));
    let slot = store.allocate_slot().expect("allocate slot");
    let mut models = vec![Model::default()];
    for n in 0..30u64 {
        let chunk = ChunkPut {
            slot,
            priority: 0,
            first_seq: n,
            index: ChunkIndex::default(),
            data: vec![n as u8; 10].into(),
        };
        let batch = Batch {
            record: vec![n as u8; n as usize],
            chunks: vec![chunk],
            checkpoints: vec![(slot, n.to_be_bytes().to_vec())],
            retire_upto: (n % 5 == 4).then(|| Gcn(n - 2)),
            ..Batch::default()
        };
        let mut model = models.last().expect("a model exists").clone();
        model.apply(&batch);
        models.push(model);
        store.write(batch).expect("write succeeds");
        if n == 9 {
            store.sync().expect("sync succeeds");
        }
    }
    for kept in 0..=store.unsynced() {
        models[10 + kept].assert_matches(&store.crash(kept));
    }
    models[30].assert_matches(&store);
}

#[test]
fn corruption_is_reported_and_survives_a_crash() {
    let store = MemoryStore::new(StoreId(1));
    let slot = store.allocate_slot().expect("allocate slot");
    let chunk = ChunkPut {
        slot,
        priority: 3,
        first_seq: 5,
        index: ChunkIndex::default(),
        data: b"data".to_vec().into(),
    };
    let key = chunk.key(Gcn(1));
    let batch = Batch {
        record: b"ops".to_vec(),
        chunks: vec![chunk],
        checkpoints: vec![(slot, b"state".to_vec())],
        ..Batch::default()
    };
    store.write(batch).expect("write succeeds");
    for place in [
        StoredItem::Record(Gcn(1)),
        StoredItem::Chunk(key),
        StoredItem::ChunkIndex(key),
        StoredItem::Checkpoint(slot),
    ] {
        assert!(store.corrupt(place), "{place}");
    }
    for store in [store.crash(1), store] {
        let is_corrupt = |error: ReadError| matches!(error, ReadError::Damaged { .. });
        assert!(store.read_chunk(&key).is_err_and(is_corrupt));
        assert!(store.read_record(Gcn(1)).is_err_and(is_corrupt));
        let whole = |error: StoreError| matches!(error, StoreError::Damaged { .. });
        assert!(store.records(&mut |_, _| {}).is_err_and(whole));
        assert!(store.checkpoints(&mut |_, _| {}).is_err_and(whole));
        assert!(store.chunk_indexes(slot, &mut |_, _| {}).is_err_and(whole));
    }
}
