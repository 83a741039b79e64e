//! A fake store for one queue: commit records, chunks and the newest checkpoint. A crash loses
//! everything unwritten.

use super::support::{number_of, queue};
use crate::format::QueueFormat;
use crate::ids::Seq;
use crate::queue::Queue;
use crate::queue::effects::Effects;
use crate::queue::storage::ops::encode::{LoggedChunk, read_ops, write_group};
use crate::queue::storage::ops::{EmittedOp, LogMode, OpIndex, Persistence, Visibility};
use crate::queue::storage::recovery::Recovery;
use crate::queue::storage::stored::{Checkpoint, ChunkBytes, ChunkId, ChunkLocation, ChunkMeta};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use bytes::Bytes;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// Ops that are emitted and not yet written.
    open: Vec<EmittedOp>,
    /// Checkpoints that go into the next batch.
    waiting: Vec<Checkpoint>,
    gcn: u64,
    /// Commit records by group commit number: the last op, and the bytes.
    records: BTreeMap<u64, (OpIndex, Vec<u8>)>,
    pub(super) chunks: BTreeMap<ChunkId, (ChunkMeta, Bytes)>,
    state: Option<Vec<u8>>,
    /// Whether obsolete commit records are retained, as in the store's commit log window.
    pub(super) keeps_records: bool,
    /// The chunks in recent commit records, with their group commit numbers.
    logged_chunks: Vec<(LoggedChunk, u64)>,
}

impl Disk {
    pub(super) fn emitted(&mut self, ops: Vec<EmittedOp>) {
        self.open.extend(ops);
    }

    pub(super) fn checkpoint(&mut self, checkpoint: Checkpoint) {
        self.waiting.push(checkpoint);
    }

    /// Writes everything as one batch. Returns its checkpoint numbers and its group commit number.
    pub(super) fn seal(&mut self) -> (Vec<u64>, u64) {
        self.gcn += 1;
        let mut bytes = Vec::new();
        let logged_chunks = write_group(&self.open, &mut bytes);
        self.logged_chunks.extend(logged_chunks.into_iter().map(|block| (block, self.gcn)));
        let last = self.open.last().map(|logged| logged.index);
        self.open.clear();
        if !bytes.is_empty() {
            self.records.insert(self.gcn, (last.unwrap(), bytes));
        }
        let mut numbers = Vec::new();
        for checkpoint in std::mem::take(&mut self.waiting) {
            for chunk in checkpoint.chunks {
                let id = ChunkId { first: chunk.first, gcn: self.gcn };
                let data = match chunk.data {
                    ChunkBytes::New(data) => data,
                    ChunkBytes::InRecord(ChunkLocation { gcn, at, len, .. }) => {
                        self.records[&gcn].1[at as usize..][..len as usize].to_vec()
                    }
                };
                let before = self.chunks.insert(id, (chunk.meta, data.into()));
                assert!(before.is_none(), "a key is written once");
            }
            for id in checkpoint.dropped {
                assert!(self.chunks.remove(&id).is_some(), "{id:?} is dropped twice");
            }
            self.state = Some(checkpoint.state);
            let keeps = self.keeps_records;
            self.records.retain(|_, (last, _)| keeps || *last > checkpoint.retires);
            numbers.push(checkpoint.number);
        }
        (numbers, self.gcn)
    }

    /// Writes everything as one batch, and notifies the queue.
    pub(super) fn seal_for(&mut self, queue: &mut Queue) {
        let (numbers, gcn) = self.seal();
        numbers.into_iter().for_each(|number| queue.checkpoint_stored(number, gcn));
        self.logged_chunks.drain(..).for_each(|(block, gcn)| queue.note_logged_chunk(&block, gcn));
    }

    /// Discards everything unwritten.
    pub(super) fn crash(&mut self) {
        self.open.clear();
        self.waiting.clear();
    }

    pub(super) fn n_records(&self) -> usize {
        self.records.len()
    }

    pub(super) fn recovery(&self) -> Recovery {
        let mut recovery = Recovery::in_format(QueueFormat::V2);
        if let Some(state) = &self.state {
            recovery.add_checkpoint(state).unwrap();
        }
        self.recovery_without_checkpoint(recovery)
    }

    pub(super) fn recovery_without_checkpoint(&self, mut recovery: Recovery) -> Recovery {
        // Use the key order of the real store.
        let mut ids: Vec<_> = self.chunks.keys().copied().collect();
        ids.sort_by_key(|id| (255 - id.first.level(), id.first.index(), id.gcn));
        for id in ids {
            recovery.add_chunk(id, &self.chunks[&id].0);
        }
        for (_, bytes) in self.records.values() {
            for op in read_ops(bytes) {
                let (index, op) = op.unwrap();
                recovery.replay_op(index, op);
            }
        }
        recovery
    }

    pub(super) fn recover(
        &self,
        settings: QueueSettings,
        keep: Persistence,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Queue {
        let mut queue = queue(settings);
        let recovery = self.recovery();
        let log = LogMode::Kept { next: recovery.next_op(), keep, shown: Visibility::AtOnce };
        queue.recover(recovery, log, now, fx);
        queue
    }

    /// Serves the queue's chunk loads until it requests no more.
    pub(super) fn answer_loads(&self, queue: &mut Queue, now: Timestamp, fx: &mut Effects) {
        while !fx.loads.is_empty() {
            for id in std::mem::take(&mut fx.loads) {
                let (_, data) = &self.chunks[&id];
                assert!(
                    queue.chunk_loaded(id, Some(data), now, fx),
                    "a chunk is read as it was written"
                );
            }
        }
    }
}

/// Loads all paged-out blocks.
pub(super) fn load_all(queue: &mut Queue, disk: &Disk, now: Timestamp, fx: &mut Effects) {
    for at in 0..queue.messages().len() {
        let firsts: Vec<_> = queue.messages()[at].slots().map(|slot| slot.first()).collect();
        for first in firsts {
            queue.messages_mut()[at].request_chunks(first, 1, &mut fx.loads);
        }
    }
    disk.answer_loads(queue, now, fx);
}

/// Returns position, body number and expiry of every live message.
pub(super) fn contents(queue: &Queue) -> Vec<(Seq, u64, Option<Timestamp>)> {
    let mut all = Vec::new();
    for level in queue.messages().iter() {
        for range in level.live_ranges().iter() {
            for piece in level.pieces(range) {
                all.extend(piece.records().map(|record| {
                    let at = piece.start + u64::from(record - piece.first);
                    let expires = piece.block.expires_at(record);
                    (Seq::new(level.priority, at), number_of(piece.block, record), expires)
                }));
            }
        }
    }
    all
}
