//! Reads the checkpoints, chunk indexes and commit records of queues from the store. Startup
//! recovery, replica rebuilds and quarantine all use this scan.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::replication::Entry;
use leveret_cluster::replication::stored::{
    CheckpointHead, LogWrite, Producers, ReplicaRecovery, decode_writes,
};
use leveret_engine::queue::storage::checkpoint::{ChunkId, ChunkMeta};
use leveret_engine::queue::storage::ops::encode::{CommitRecordReader, LoggedChunk, read_ops_from};
use leveret_engine::queue::storage::ops::{OpIndex, QueueOp};
use leveret_engine::queue::storage::recovery::Recovery;
use leveret_engine::{QueueFormat, QueueId, Seq};
use leveret_frontend::memory::MemoryBudget;
use leveret_store::{ChunkIndex, ChunkKey, Gcn, MessageStore, Slot, StoreError};

use super::encode::is_note;
use super::format::{
    PRODUCERS_ENTRY, REPLICA_ENTRY, VERSION_INCOMING, VERSION_PRODUCERS, VERSION_REPLICA,
    split_entry, split_head,
};
use super::replayed_bodies::ReplayedBodies;
use super::window::{Ops, Relocation};
use crate::state::{IdMap, QueueCell, decode_entry_ops, wrap_bodies};

/// The reason why a recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A commit record has a format that this version does not know.
    #[error("group commit {gcn} cannot be read by this version of leveret: {what}. {ADVICE}")]
    Record {
        /// The record's group commit number.
        gcn: Gcn,
        /// The decoding error.
        what: String,
    },
    /// A checkpoint has a format that this version does not know.
    #[error(
        "the checkpoint of slot {slot} cannot be read by this version of leveret: {what}. {ADVICE}"
    )]
    Checkpoint {
        /// The slot that it belongs to.
        slot: Slot,
        /// The decoding error.
        what: String,
    },
    /// An entry of a replication log has a format that this version does not know.
    #[error(
        "the replication log of queue {queue} cannot be read by this version of leveret: {what}. {ADVICE}"
    )]
    Entry {
        /// The queue that it belongs to.
        queue: QueueId,
        /// The decoding error.
        what: String,
    },
}

/// Advice for the operator about data that this version cannot decode.
const ADVICE: &str =
    "No message was removed; start the version that wrote this data directory, or a later one";

/// A queue's data, as read from the store.
pub(crate) struct StoredQueue {
    pub(crate) cell: Arc<QueueCell>,
    recovery: Recovery,
    /// Counts the large bodies that are replayed.
    memory: Arc<MemoryBudget>,
    pub(super) replica: Option<ReplicaRecovery>,
    /// All log entries in the records so far. They are replayed if the log ends, because the
    /// checkpoint of the then unreplicated queue has no log header but may still need them.
    entries: BTreeMap<OpIndex, Entry>,
    /// The op after which the queue's replication log began.
    began: OpIndex,
    /// The blocks that commit records hold in chunk form, each with its record.
    pub(super) logged: Vec<(LoggedChunk, Gcn)>,
    /// Producer positions from the time in which the queue had no replication log.
    pub(super) producers: Producers,
}

/// A replica's recovered log and the last op applied to its queue; `None` if it is unreplicated.
pub(crate) type StoredReplica = Option<(ReplicaRecovery, OpIndex)>;

impl StoredQueue {
    /// Decodes a checkpoint, given the `version` of its header and the `bytes` after the queue id.
    fn from_checkpoint(
        cell: Arc<QueueCell>,
        version: u8,
        bytes: &[u8],
        format: QueueFormat,
        memory: &Arc<MemoryBudget>,
    ) -> Result<Self, String> {
        let mut recovery = Recovery::in_format(format);
        let mut replica = None;
        let mut state = bytes;
        if version == VERSION_REPLICA {
            let (head, rest) = CheckpointHead::read(bytes).map_err(|error| error.to_string())?;
            recovery.keep_transient();
            (replica, state) = (Some(ReplicaRecovery::with_head(head)), rest);
        }
        let mut producers = Producers::default();
        if version == VERSION_PRODUCERS {
            (producers, state) = Producers::read(bytes).map_err(|error| error.to_string())?;
        }
        if !state.is_empty() {
            recovery.add_checkpoint(state).map_err(|error| error.to_string())?;
        }
        Ok(Self {
            cell,
            recovery,
            memory: Arc::clone(memory),
            replica,
            entries: BTreeMap::new(),
            began: OpIndex::default(),
            logged: Vec::new(),
            producers,
        })
    }

    /// Returns the data to rebuild the queue from.
    ///
    /// A replica's queue gets only the entries known to be committed, which are those that its
    /// checkpoint reflects. With `standalone` it gets the whole log, and no replica is returned.
    pub(crate) fn finish(
        mut self,
        standalone: bool,
    ) -> Result<(Recovery, StoredReplica), RecoveryError> {
        let Some(replica) = self.replica.take() else {
            if standalone {
                // A repair leaves log entries without a header if the checkpoint was lost.
                let replayed = self.replay_write(LogWrite::Ends);
                replayed.map_err(|what| RecoveryError::Entry { queue: self.cell.id, what })?;
            }
            return Ok((self.recovery, None));
        };
        let applied = match standalone {
            true => OpIndex(u64::MAX),
            false => self.recovery.checkpoint_op().max(replica.base().index).max(self.began),
        };
        for (index, entry) in replica.entries() {
            // Validate later entries too: the replica would ack them, and apply them once promoted.
            let read = match index <= applied {
                true => self.replay_entry(index, entry),
                false => decode_entry(index, entry).map(drop),
            };
            read.map_err(|what| RecoveryError::Entry { queue: self.cell.id, what })?;
        }
        Ok((self.recovery, (!standalone).then_some((replica, applied))))
    }

    fn replay_entry(&mut self, index: OpIndex, entry: &Entry) -> Result<(), String> {
        self.recovery.note_op_index(index);
        for (index, mut op) in decode_entry(index, entry)? {
            wrap_bodies(&mut op, |body| self.memory.track(body));
            self.recovery.replay_op(index, op);
        }
        Ok(())
    }

    fn replay_write(&mut self, write: LogWrite) -> Result<(), String> {
        match &write {
            LogWrite::Begins { .. } => self.entries.clear(),
            LogWrite::Append { first, entries } => {
                self.entries.extend((first.0..).map(OpIndex).zip(entries.iter().cloned()))
            }
            LogWrite::Truncate { first } => _ = self.entries.split_off(first),
            LogWrite::Life(_) | LogWrite::Ends => {}
        }
        match write {
            LogWrite::Begins { life, base } if self.replica.is_none() => {
                self.began = base.index;
                let producers = std::mem::take(&mut self.producers).0;
                let sessions =
                    producers.iter().flat_map(|(id, numbers)| numbers.flatten(*id)).collect();
                self.replica =
                    Some(ReplicaRecovery::with_head(CheckpointHead { life, base, sessions }));
            }
            LogWrite::Ends => {
                self.replica = None;
                for (index, entry) in std::mem::take(&mut self.entries) {
                    self.replay_entry(index, &entry)?;
                }
            }
            write => {
                if let Some(replica) = &mut self.replica {
                    replica.replay(write);
                }
            }
        }
        Ok(())
    }

    /// Replays a record entry that starts at offset `at`. Returns its last op and whether it can be
    /// relocated.
    fn replay(
        &mut self,
        record: &mut CommitRecordReader<'_>,
        bodies: &mut ReplayedBodies,
        at: usize,
        bytes: &[u8],
    ) -> Result<(OpIndex, Relocation), String> {
        let mut last = OpIndex::default();
        if let Some(update) = bytes.strip_prefix(&[PRODUCERS_ENTRY]) {
            let Ok((update, [])) = Producers::read(update) else {
                return Err("the producer positions are corrupt or have an unknown format".into());
            };
            self.producers.update(update);
            self.cell.journal.count_note();
            return Ok((last, Relocation::Impossible));
        }
        let Some(encoded) = bytes.strip_prefix(&[REPLICA_ENTRY]) else {
            for op in read_ops_from(record, at..at + bytes.len()) {
                let (index, mut op) = op.map_err(|error| error.to_string())?;
                wrap_bodies(&mut op, |body| bodies.share(body, &self.memory));
                last = index;
                self.recovery.replay_op(index, op);
            }
            return Ok((last, Relocation::Impossible));
        };
        let writes = decode_writes(encoded).map_err(|error| error.to_string())?;
        let relocation = Relocation::of(writes.iter());
        for write in writes {
            if let LogWrite::Append { first, entries } = &write {
                last = last.max(OpIndex(first.0 + entries.len() as u64 - 1));
            }
            if is_note(&write) {
                self.cell.journal.count_note();
            }
            self.replay_write(write)?;
        }
        Ok((last, relocation))
    }
}

fn decode_entry(
    index: OpIndex,
    entry: &Entry,
) -> Result<impl Iterator<Item = (OpIndex, QueueOp)> + use<>, String> {
    decode_entry_ops(entry)
        .map(IntoIterator::into_iter)
        .map_err(|error| format!("entry {}: {error}", index.0))
}

/// The result of [`scan_store`].
#[derive(Default)]
pub(crate) struct StoreScan {
    pub(crate) queues: IdMap<Slot, StoredQueue>,
    /// Slots that no queue claims, with the queue id in their checkpoint; `None` for an unfinished
    /// snapshot.
    pub(super) unclaimed: Vec<(Slot, Option<QueueId>)>,
}

impl StoreScan {
    fn add_checkpoint(
        &mut self,
        slot: Slot,
        bytes: &[u8],
        format: QueueFormat,
        memory: &Arc<MemoryBudget>,
        find: &dyn Fn(Slot, QueueId) -> Option<Arc<QueueCell>>,
    ) -> Result<(), String> {
        let (version, id, rest) = split_head(bytes)?;
        let id = (version != VERSION_INCOMING).then_some(id);
        match id.and_then(|id| find(slot, id)) {
            Some(cell) => {
                let queue = StoredQueue::from_checkpoint(cell, version, rest, format, memory)?;
                self.queues.insert(slot, queue);
            }
            None => self.unclaimed.push((slot, id)),
        }
        Ok(())
    }
}

/// Reads the queues for which `find` returns a cell. Calls `each_record` with every commit record's
/// number, size and ops of those queues.
pub(super) fn scan_store(
    store: &dyn MessageStore,
    format: QueueFormat,
    memory: &Arc<MemoryBudget>,
    find: &dyn Fn(Slot, QueueId) -> Option<Arc<QueueCell>>,
    each_record: &mut dyn FnMut(Gcn, u64, Vec<Ops>),
) -> Result<StoreScan, RecoveryError> {
    let mut scan = StoreScan::default();
    let mut failed = None;
    store.checkpoints(&mut |slot, bytes| {
        if let Err(what) = scan.add_checkpoint(slot, bytes, format, memory, find) {
            failed.get_or_insert(RecoveryError::Checkpoint { slot, what });
        }
    })?;
    if let Some(failed) = failed {
        return Err(failed);
    }
    for (slot, stored) in &mut scan.queues {
        store.chunk_indexes(*slot, &mut |key, index| {
            let (id, meta) = chunk(key, index);
            stored.recovery.add_chunk(id, &meta);
        })?;
    }
    let mut bodies = ReplayedBodies::default();
    store.records(&mut |gcn, record| {
        let replayed = replay_record(gcn, record, &mut bodies, &mut scan.queues);
        match replayed {
            Ok(queues) => each_record(gcn, record.len() as u64, queues),
            Err(what) => _ = failed.get_or_insert(RecoveryError::Record { gcn, what }),
        }
    })?;
    failed.map_or(Ok(scan), Err)
}

/// Replays a record into its queues, and returns each queue's entry for the window.
fn replay_record(
    gcn: Gcn,
    record: &[u8],
    bodies: &mut ReplayedBodies,
    queues: &mut IdMap<Slot, StoredQueue>,
) -> Result<Vec<Ops>, String> {
    let mut all = Vec::new();
    let mut read = CommitRecordReader::new(record);
    let mut left = record;
    while !left.is_empty() {
        let (slot, ops, rest) = split_entry(left).ok_or("an entry is cut short")?;
        left = rest;
        // The queue is deleted, or not part of this scan.
        let Some(found) = queues.get_mut(&slot) else { continue };
        let last = found.replay(&mut read, bodies, record.len() - rest.len() - ops.len(), ops);
        let (last, relocation) = last.map_err(|error| format!("slot {slot}: {error}"))?;
        found.logged.extend(read.take_chunks().into_iter().map(|block| (block, gcn)));
        let journal = &found.cell.journal;
        let generation = journal.generation();
        let notes = journal.notes();
        all.push(Ops { cell: Arc::clone(&found.cell), generation, last, notes, relocation });
    }
    bodies.end_record();
    Ok(all)
}

/// Converts a chunk index entry to the engine's types.
pub(super) fn chunk(key: ChunkKey, index: ChunkIndex) -> (ChunkId, ChunkMeta) {
    let id = ChunkId { first: Seq::new(key.priority, key.first_seq), gcn: key.gcn.0 };
    let ChunkIndex { n, end_seq: end, bytes, min_expiry, first_at, flags } = index;
    (id, ChunkMeta { n, end, bytes, min_expiry, first_at, flags })
}
