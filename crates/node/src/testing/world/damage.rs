//! Damage to the chunks of a simulated disk.

use leveret_engine::drops::DropCause;
use leveret_engine::queue::storage::excerpt::Excerpt;
use leveret_engine::view::Registry;
use leveret_engine::{QueueId, Timestamp};
use leveret_store::{ChunkIndex, ChunkKey, MessageStore, StoredItem};

use super::World;
use crate::state::chunk_id;

/// The way in which reads of a chunk fail.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Harm {
    FlippedBit,
    BadSector,
    /// The process has no file descriptor, which does not harm the data.
    NoDescriptors,
}

impl World {
    /// Returns the chunks of a queue on a machine whose process exists.
    pub(crate) fn chunks(&self, of: usize, queue: QueueId) -> Vec<(ChunkKey, ChunkIndex)> {
        let cell = self.node(of).and_then(|node| node.state().queues().get(queue));
        let mut chunks = Vec::new();
        if let Some(slot) = cell.and_then(|cell| cell.journal.slot()) {
            self.store(of)
                .chunk_indexes(slot, &mut |key, index| chunks.push((key, index)))
                .unwrap();
        }
        chunks
    }

    /// Returns the chunks of a queue that a machine cannot read.
    pub(crate) fn damaged_chunks(&self, of: usize, queue: QueueId) -> Vec<(ChunkKey, ChunkIndex)> {
        let mut chunks = self.chunks(of, queue);
        chunks.retain(|(key, _)| self.store(of).read_chunk(key).is_err());
        chunks
    }

    /// Like [`Self::damaged_chunks`], without those that are obsolete.
    pub(crate) fn damaged_live_chunks(&self, of: usize, queue: QueueId) -> Vec<ChunkKey> {
        let cell = self.node(of).and_then(|node| node.state().queues().get(queue));
        let live = cell.map(|cell| cell.queue.lock().log().live_chunk_ids()).unwrap_or_default();
        let damaged = self.damaged_chunks(of, queue).into_iter().map(|(key, _)| key);
        damaged.filter(|key| live.contains(&chunk_id(*key))).collect()
    }

    /// Returns whether a queue has a damaged chunk that is live, or whose removal may not be
    /// committed.
    pub(crate) fn needs_damaged_chunk(&self, of: usize, queue: QueueId) -> bool {
        let cell = self.node(of).and_then(|node| node.state().queues().get(queue));
        let has_uncommitted_ops = cell.is_some_and(|cell| {
            let queue = cell.queue.lock();
            queue.log().last_durable_op() < queue.last_op()
        });
        !self.damaged_live_chunks(of, queue).is_empty()
            || has_uncommitted_ops && !self.damaged_chunks(of, queue).is_empty()
    }

    /// Returns the numbers at the start of the bodies in an intact chunk.
    pub(crate) fn numbers_in(&self, of: usize, key: ChunkKey) -> Vec<u32> {
        let data = self.store(of).read_chunk(&key).unwrap();
        let block = Excerpt::decode(&data, Timestamp(0)).unwrap().block;
        let number =
            |at| u32::from_be_bytes(*block.record(at).body().bytes().first_chunk().unwrap());
        (0..block.len()).filter(|at| !block.is_hole(*at)).map(number).collect()
    }

    /// Makes the reads of an intact chunk fail.
    pub(crate) fn harm(&mut self, of: usize, key: ChunkKey, harm: Harm) {
        self.note(format!("{harm:?} in {key} of {of}"));
        self.has_damage = true;
        let store = self.store(of);
        assert!(store.read_chunk(&key).is_ok(), "a second flip would undo the first");
        match harm {
            Harm::FlippedBit => _ = store.corrupt(StoredItem::Chunk(key)),
            Harm::BadSector => store.set_read_error(key, Some("Input/output error")),
            Harm::NoDescriptors => store.set_read_error(key, Some("Too many open files")),
        }
    }

    /// Flips a bit in every chunk of a queue on one machine. Returns the number of chunks.
    pub(crate) fn corrupt_chunks(&mut self, of: usize, queue: QueueId) -> usize {
        let mut chunks = self.chunks(of, queue);
        chunks.retain(|(key, _)| self.store(of).read_chunk(key).is_ok());
        chunks.iter().for_each(|(key, _)| self.harm(of, *key, Harm::FlippedBit));
        chunks.len()
    }

    /// Runs a whole pass of a machine's scrub, one chunk at a time.
    pub(crate) fn scrub(&mut self, of: usize) {
        let mut scrub = self.node(of).unwrap().scrub();
        while scrub.step(self.store(of), 1, self.time_of(of)) {}
        self.pump();
    }

    /// Returns the messages that a machine's process has counted as lost with a chunk.
    pub(crate) fn n_counted_as_corrupt(&self, of: usize) -> u64 {
        let totals = self.node(of).map(|node| node.drops()).unwrap_or_default();
        let corrupt = totals.iter().filter(|total| total.cause == DropCause::Corrupt);
        corrupt.map(|total| total.n_messages).sum()
    }
}
