//! Randomised model tests: sequences of valid batches, syncs, restarts and crashes, with a
//! comparison against the model after each step. The steps determine the whole run.

use super::{Model, Subject};
use crate::{
    Batch, BodyId, BodyPut, BodyRef, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, MessageStore,
    RecordPart, Slot,
};

/// One step of a model test.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Step {
    /// Writes a batch generated from this seed.
    Write(u64),
    /// Syncs the store.
    Sync,
    /// Closes and reopens the store.
    Restart,
    /// Simulates power loss in which about this percentage of the unsynced data survives.
    Crash(u8),
}

/// Runs the steps and checks the store after each.
///
/// # Panics
/// If the store violates its contract.
pub fn run(subject: &mut dyn Subject, steps: &[Step]) {
    let mut history = History::new(subject);
    for step in steps {
        match step {
            Step::Write(seed) => history.write(subject, *seed),
            Step::Sync => {
                let upto = subject.sync();
                assert_eq!(upto, history.model().gcn, "a sync covers all earlier writes");
                history.durable = upto;
            }
            Step::Restart => {
                subject.restart();
                history.durable = history.model().gcn;
            }
            Step::Crash(kept_percent) => {
                subject.crash(*kept_percent);
                history.roll_back(subject.store());
            }
        }
        history.model().assert_matches(subject.store());
    }
}

/// The batches written so far and the expected content after each.
struct History {
    batches: Vec<Batch>,
    models: Vec<Model>,
    durable: Gcn,
    slots: Vec<Slot>,
    allocated: Vec<Slot>,
}

impl History {
    fn new(subject: &mut dyn Subject) -> Self {
        let mut history = Self {
            batches: Vec::new(),
            models: vec![Model::default()],
            durable: Gcn(0),
            slots: Vec::new(),
            allocated: Vec::new(),
        };
        (0..3).for_each(|_| history.new_slot(subject));
        history
    }

    fn model(&self) -> &Model {
        self.models.last().expect("the initial model exists")
    }

    fn new_slot(&mut self, subject: &mut dyn Subject) {
        let slot = subject.allocate_slot();
        assert!(!self.allocated.contains(&slot), "slot {slot} was allocated twice");
        self.allocated.push(slot);
        self.slots.push(slot);
    }

    fn write(&mut self, subject: &mut dyn Subject, seed: u64) {
        let batch = self.batch(&mut Rng(seed));
        let gone = batch.dropped_slots.clone();
        let gcn = subject.store().write(batch.clone()).expect("a valid batch is accepted");
        if batch.is_empty() {
            assert_eq!(gcn, self.model().gcn, "an empty batch is skipped");
            return;
        }
        let mut model = self.model().clone();
        model.apply(&batch);
        assert_eq!(gcn, model.gcn, "group commit numbers increase by one");
        self.models.push(model);
        self.batches.push(batch);
        self.slots.retain(|slot| !gone.contains(slot));
        gone.iter().for_each(|_| self.new_slot(subject));
    }

    /// Rolls the history back to the last group commit that survived a crash.
    fn roll_back(&mut self, store: &dyn MessageStore) {
        let survived = store.figures().written;
        assert!(survived >= self.durable, "{survived} survived, {} was synced", self.durable);
        assert!(survived <= self.model().gcn, "an unwritten group commit was recovered");
        let n = usize::try_from(survived.0).expect("a small number");
        // Lost batches leave no trace, except that their slots stay allocated.
        self.models.truncate(n + 1);
        self.batches.truncate(n);
        self.durable = survived;
        let dropped: Vec<Slot> =
            self.batches.iter().flat_map(|batch| batch.dropped_slots.clone()).collect();
        self.slots = self.allocated.clone();
        self.slots.retain(|slot| !dropped.contains(slot));
    }

    fn batch(&self, rng: &mut Rng) -> Batch {
        // Mostly small records, and some large enough to fill memtables.
        let bound = if rng.below(4) == 0 { 30_000 } else { 200 };
        let mut batch = Batch { record: rng.bytes(bound), ..Batch::default() };
        for n in 0..rng.below(3) {
            batch.chunks.push(self.chunk(rng, n));
        }
        self.drop_some(rng, &mut batch);
        for _ in 0..rng.below(3) {
            batch.checkpoints.push((self.slot(rng), rng.bytes(100)));
        }
        self.share(rng, &mut batch);
        if rng.below(12) == 0 {
            batch.dropped_slots.push(self.slot(rng));
        }
        if rng.below(3) == 0 {
            batch.retire_upto = Some(Gcn(rng.below(self.model().gcn.0 + 1)));
        }
        batch
    }

    /// Generates a chunk. Positions sometimes repeat, as when remaining messages are rewritten, but
    /// never within a batch.
    fn chunk(&self, rng: &mut Rng, n: u64) -> ChunkPut {
        let index = ChunkIndex {
            n: 1 + rng.below(9) as u32,
            end_seq: rng.next(),
            bytes: rng.next(),
            min_expiry: rng.next(),
            first_at: rng.next(),
            flags: rng.below(256) as u8,
        };
        let (slot, priority) = (self.slot(rng), rng.below(3) as u8 * 127);
        let first_seq = rng.below(20) * 4 + n;
        let in_record = if rng.below(3) == 0 { self.part_of_a_record(rng) } else { None };
        let data = in_record.unwrap_or_else(|| rng.bytes(9000).into());
        ChunkPut { slot, priority, first_seq, index, data }
    }

    /// Picks a range of a record, often all of it, in which case the store leaves the data in
    /// place.
    fn part_of_a_record(&self, rng: &mut Rng) -> Option<ChunkData> {
        let records = &self.model().records;
        let (gcn, record) = records.iter().nth(rng.below(records.len().max(1) as u64) as usize)?;
        let len = record.len() as u64;
        let at = if rng.below(2) == 0 { 0 } else { rng.below(len + 1) };
        let whole = RecordPart { gcn: *gcn, at: 0, len: len as u32 };
        let part = RecordPart { at: at as u32, len: (len - at) as u32, ..whole };
        let is_joined = rng.below(3) == 0;
        let data =
            if is_joined { ChunkData::Joined(part, whole) } else { ChunkData::InRecord(part) };
        (len > 0).then_some(data)
    }

    fn drop_some(&self, rng: &mut Rng, batch: &mut Batch) {
        let keys: Vec<ChunkKey> = self.model().chunks.keys().copied().collect();
        let from_the_head = rng.below(2) == 0;
        for (n, key) in keys.iter().enumerate() {
            let drop = if from_the_head { n < 2 } else { rng.below(4) == 0 };
            if drop {
                batch.dropped_chunks.push(*key);
            }
        }
    }

    fn share(&self, rng: &mut Rng, batch: &mut Batch) {
        let held = &self.model().refs;
        if rng.below(3) == 0 {
            let id = BodyId(rng.id());
            batch.bodies.push(BodyPut { id, data: rng.bytes(9000) });
            let first = rng.below(self.slots.len() as u64) as usize;
            let n = 1 + rng.below(self.slots.len() as u64) as usize;
            let holders = self.slots.iter().cycle().skip(first).take(n);
            batch.body_refs.extend(holders.map(|slot| BodyRef { id, slot: *slot }));
        }
        if let Some(id) = self.model().bodies.keys().nth(rng.below(4) as usize) {
            let new = BodyRef { id: *id, slot: self.slot(rng) };
            if !held.contains(&new) {
                batch.body_refs.push(new);
            }
        }
        let candidates = held.iter().chain(&batch.body_refs);
        let released = candidates.filter(|_| rng.below(3) == 0).copied().collect();
        batch.released_refs = released;
    }

    fn slot(&self, rng: &mut Rng) -> Slot {
        self.slots[rng.below(self.slots.len() as u64) as usize]
    }
}

/// A seeded pseudo-random generator (SplitMix64).
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    fn bytes(&mut self, bound: u64) -> Vec<u8> {
        let len = if self.below(4) == 0 { 0 } else { self.below(bound) };
        (0..len).map(|_| (self.next() >> 32) as u8).collect()
    }

    fn id(&mut self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.next().to_be_bytes());
        id[8..].copy_from_slice(&self.next().to_be_bytes());
        id
    }
}
