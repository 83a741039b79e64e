//! Queues from what the store holds of them, before the first client comes.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::replication::stored::{
    CheckpointHead, LogWrite, Producers, ReplicaRecovery, decode_writes,
};
use leveret_cluster::replication::{Entry, WriteTicket};
use leveret_engine::queue::storage::checkpoint::{ChunkId, ChunkMeta};
use leveret_engine::queue::storage::ops::encode::{
    CommitRecordReader, LoggedChunk, decode_ops_from,
};
use leveret_engine::queue::storage::ops::{Op, OpIndex};
use leveret_engine::queue::storage::recovery::Recovery;
use leveret_engine::{QueueId, Seq, SeqRange, Timestamp};
use leveret_store::{ChunkIndex, ChunkKey, Gcn, MessageStore, Slot, StoreError};

use super::ReplicaWrite;
use super::copies::is_note;
use super::producers::PRODUCERS_ENTRY;
use super::relocate::Relocation;
use super::retire::Ops;
use super::seal::{ENTRY_HEAD, REPLICA_ENTRY};
use crate::effects::Turn;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::queues::{QueueCell, kept};
use crate::replicas::decode_entry_ops;

/// What stands before a queue's state in its checkpoint: a version and the queue.
const HEAD: usize = 9;
const VERSION: u8 = 1;
/// The queue has other copies: what its log needs comes before its state.
const VERSION_REPLICA: u8 = 2;
/// A copy that is on its way here; after a crash it is sent again.
const VERSION_INCOMING: u8 = 3;
/// An unreplicated queue whose producer positions come before its state. 0.1.0 cannot read it.
const VERSION_PRODUCERS: u8 = 4;

/// The start of a checkpoint: whose it is.
pub(super) fn head(queue: QueueId) -> Vec<u8> {
    head_of(VERSION, queue)
}

/// The start of the checkpoint of an unreplicated queue; that of 0.1.0 if no producer position is stored.
pub(super) fn head_with(queue: QueueId, producers: &Producers) -> Vec<u8> {
    if producers.0.is_empty() {
        return head(queue);
    }
    let mut head = head_of(VERSION_PRODUCERS, queue);
    producers.write(&mut head);
    head
}

/// The start of the checkpoint of a copy.
pub(super) fn replica_head(queue: QueueId, copy: &CheckpointHead) -> Vec<u8> {
    let mut head = head_of(VERSION_REPLICA, queue);
    copy.write(&mut head);
    head
}

/// All there is of the checkpoint of a copy that is on its way.
pub(super) fn incoming_head() -> Vec<u8> {
    head_of(VERSION_INCOMING, QueueId(0))
}

fn head_of(version: u8, queue: QueueId) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD);
    head.push(version);
    head.extend_from_slice(&queue.0.to_le_bytes());
    head
}

/// Splits a checkpoint into its version, its queue and the rest. An unknown version is an error, since even the queue is then
/// uncertain.
fn split_head(bytes: &[u8]) -> Result<(u8, QueueId, &[u8]), String> {
    let (&[version, id @ ..], rest) =
        bytes.split_first_chunk::<HEAD>().ok_or("its header is cut short")?;
    match version {
        VERSION | VERSION_REPLICA | VERSION_INCOMING | VERSION_PRODUCERS => {
            Ok((version, QueueId(u64::from_le_bytes(id)), rest))
        }
        _ => Err(format!("its header has the unknown version {version}")),
    }
}

/// What was delivered before of the messages in queues that are kept. Queues that are not named have none such.
pub type Delivered = Vec<(QueueId, Vec<SeqRange>)>;

/// What a recovery found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Queues with something on disk.
    pub queues: usize,
    /// Messages in them.
    pub messages: u64,
    /// Group commits that were replayed.
    pub records: u64,
    /// Queues on disk that no longer exist: what is left of them goes.
    pub forgotten: usize,
    /// Always empty: data that cannot be decoded ends the recovery with a [`RecoveryError`].
    pub unreadable: Vec<String>,
}

/// Why a recovery did not come to its end.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record has a form that this version does not know.
    #[error("group commit {gcn} cannot be read by this version of leveret: {what}. {ADVICE}")]
    Record {
        /// Which.
        gcn: Gcn,
        /// What is wrong with it.
        what: String,
    },
    /// A checkpoint has a format that this version does not know.
    #[error(
        "the checkpoint of slot {slot} cannot be read by this version of leveret: {what}. {ADVICE}"
    )]
    Checkpoint {
        /// The slot that it belongs to.
        slot: Slot,
        /// What is wrong with it.
        what: String,
    },
    /// An entry of a replication log has a format that this version does not know.
    #[error(
        "the replication log of queue {queue} cannot be read by this version of leveret: {what}. {ADVICE}"
    )]
    Entry {
        /// The queue that it belongs to.
        queue: QueueId,
        /// What is wrong with it.
        what: String,
    },
}

/// What an operator can do about data that this version cannot decode.
const ADVICE: &str =
    "No message was removed; start the version that wrote this data directory, or a later one";

/// A queue as the store has it.
pub(crate) struct StoredQueue {
    pub(crate) cell: Arc<QueueCell>,
    recovery: Recovery,
    replica: Option<ReplicaRecovery>,
    /// All entries that the records have of the log so far. If that ends, the checkpoint may be of a later time, know nothing
    /// of it, and need it all the same.
    entries: BTreeMap<OpIndex, Entry>,
    /// The op at which its copy began.
    began: OpIndex,
    /// What records have as chunks of it, and which.
    logged: Vec<(LoggedChunk, Gcn)>,
    /// Producer positions from the time in which it had no replication log.
    producers: Producers,
}

/// A copy as the store has it, and the op up to which its queue has been made again.
pub(crate) type StoredReplica = Option<(ReplicaRecovery, OpIndex)>;

impl StoredQueue {
    /// Decodes a checkpoint, given the `version` of its header and the `bytes` after the queue id.
    fn from_checkpoint(cell: Arc<QueueCell>, version: u8, bytes: &[u8]) -> Result<Self, String> {
        let (mut recovery, mut copy, mut state) = (Recovery::default(), None, bytes);
        if version == VERSION_REPLICA {
            let (head, rest) = CheckpointHead::read(bytes).map_err(|error| error.to_string())?;
            recovery.keep_transient();
            (copy, state) = (Some(ReplicaRecovery::with_head(head)), rest);
        }
        let mut producers = Producers::default();
        if version == VERSION_PRODUCERS {
            (producers, state) = Producers::read(bytes).map_err(|error| error.to_string())?;
        }
        if !state.is_empty() {
            recovery.add_checkpoint(state).map_err(|error| error.to_string())?;
        }
        let (entries, began, logged) = Default::default();
        Ok(Self { cell, recovery, replica: copy, entries, began, logged, producers })
    }

    /// What makes the queue again. Of a copy only what is known to be committed is in that, what its checkpoint includes; if
    /// this node is `alone`, all of its log.
    pub(crate) fn finish(
        mut self,
        alone: bool,
    ) -> Result<(Recovery, StoredReplica), RecoveryError> {
        let Some(copy) = self.replica.take() else { return Ok((self.recovery, None)) };
        let applied = match alone {
            true => OpIndex(u64::MAX),
            false => self.recovery.checkpoint_op().max(copy.base().index).max(self.began),
        };
        for (index, entry) in copy.entries() {
            // Later entries are decoded too: the replica would acknowledge them, and apply them once it is promoted.
            let read = match index <= applied {
                true => self.replay_entry(index, entry),
                false => decode_entry(index, entry).map(drop),
            };
            read.map_err(|what| RecoveryError::Entry { queue: self.cell.id, what })?;
        }
        Ok((self.recovery, (!alone).then_some((copy, applied))))
    }

    fn replay_entry(&mut self, index: OpIndex, entry: &Entry) -> Result<(), String> {
        self.recovery.note_op_index(index);
        for (index, op) in decode_entry(index, entry)? {
            self.recovery.replay(index, op);
        }
        Ok(())
    }

    fn take(&mut self, kept: LogWrite) -> Result<(), String> {
        match &kept {
            LogWrite::Begins { .. } => self.entries.clear(),
            LogWrite::Append { first, entries } => {
                self.entries.extend((first.0..).map(OpIndex).zip(entries.iter().cloned()))
            }
            LogWrite::Truncate { first } => _ = self.entries.split_off(first),
            LogWrite::Life(_) | LogWrite::Ends => {}
        }
        match kept {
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
            kept => {
                if let Some(copy) = &mut self.replica {
                    copy.replay(kept);
                }
            }
        }
        Ok(())
    }

    /// Takes in an entry of a record, whose bytes begin `at` that place; says up to which op it goes.
    fn replay(
        &mut self,
        record: &mut CommitRecordReader<'_>,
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
        let Some(kept) = bytes.strip_prefix(&[REPLICA_ENTRY]) else {
            for op in decode_ops_from(record, at..at + bytes.len()) {
                let (index, op) = op.map_err(|error| error.to_string())?;
                last = index;
                self.recovery.replay(index, op);
            }
            return Ok((last, Relocation::Impossible));
        };
        let kept = decode_writes(kept).map_err(|error| error.to_string())?;
        let relocation = Relocation::of(kept.iter());
        for kept in kept {
            if let LogWrite::Append { first, entries } = &kept {
                last = last.max(OpIndex(first.0 + entries.len() as u64 - 1));
            }
            if is_note(&kept) {
                self.cell.journal.count_note();
            }
            self.take(kept)?;
        }
        Ok((last, relocation))
    }
}

fn decode_entry(
    index: OpIndex,
    entry: &Entry,
) -> Result<impl Iterator<Item = (OpIndex, Op)> + use<>, String> {
    decode_entry_ops(entry)
        .map(IntoIterator::into_iter)
        .map_err(|error| format!("entry {}: {error}", index.0))
}

/// The queues that a store has.
#[derive(Default)]
pub(crate) struct StoreScan {
    pub(crate) queues: IdMap<Slot, StoredQueue>,
    /// Slots that no queue claims, with the queue that their checkpoint names; none for an unfinished snapshot.
    unclaimed: Vec<(Slot, Option<QueueId>)>,
}

impl StoreScan {
    fn add_checkpoint(
        &mut self,
        slot: Slot,
        bytes: &[u8],
        find: &dyn Fn(Slot, QueueId) -> Option<Arc<QueueCell>>,
    ) -> Result<(), String> {
        let (version, id, rest) = split_head(bytes)?;
        let id = (version != VERSION_INCOMING).then_some(id);
        match id.and_then(|id| find(slot, id)) {
            Some(cell) => {
                self.queues.insert(slot, StoredQueue::from_checkpoint(cell, version, rest)?);
            }
            None => self.unclaimed.push((slot, id)),
        }
        Ok(())
    }
}

/// Reads what a store has of the queues that `find` knows. Each record is told, with what it has of them.
pub(crate) fn scan_store(
    store: &dyn MessageStore,
    find: &dyn Fn(Slot, QueueId) -> Option<Arc<QueueCell>>,
    each_record: &mut dyn FnMut(Gcn, u64, Vec<Ops>),
) -> Result<StoreScan, RecoveryError> {
    let (mut scan, mut failed) = (StoreScan::default(), None);
    store.checkpoints(&mut |slot, bytes| {
        if let Err(what) = scan.add_checkpoint(slot, bytes, find) {
            failed.get_or_insert(RecoveryError::Checkpoint { slot, what });
        }
    })?;
    if let Some(failed) = failed {
        return Err(failed);
    }
    for (slot, one) in &mut scan.queues {
        store.chunk_indexes(*slot, &mut |key, index| {
            let (id, meta) = chunk(key, index);
            one.recovery.add_chunk(id, &meta);
        })?;
    }
    store.records(&mut |gcn, record| match replay_record(gcn, record, &mut scan.queues) {
        Ok(queues) => each_record(gcn, record.len() as u64, queues),
        Err(what) => {
            failed.get_or_insert(RecoveryError::Record { gcn, what });
        }
    })?;
    failed.map_or(Ok(scan), Err)
}

impl Node {
    /// What was delivered before, for [`Node::recover`] after a start that follows. To be called when all clients were told to
    /// go and all is on disk. `None` if some still consume.
    #[must_use]
    pub fn delivered_before(&self) -> Option<Delivered> {
        let mut all = Delivered::new();
        for cell in self.queues.all().into_iter().filter(|cell| cell.keep.is_some()) {
            let ranges = cell.queue.lock().delivered_ranges()?;
            if !ranges.is_empty() {
                all.push((cell.id, ranges));
            }
        }
        Some(all)
    }

    /// Fills the queues of the topology with what `store` holds of them. To be called once, before anything else
    /// happens to the queues. Unless it is known what was `delivered` before, all is taken for that.
    ///
    /// # Errors
    /// When the store cannot be read, or is not of this version.
    pub fn recover(
        &self,
        store: &dyn MessageStore,
        delivered: Option<Delivered>,
        now: Timestamp,
    ) -> Result<Recovered, RecoveryError> {
        let mut delivered = delivered.map(IdMap::from_iter);
        let find = |slot, id| {
            let cell = self.queues.get(id).filter(|cell| cell.keep.is_some())?;
            cell.journal.set_slot(slot);
            Some(cell)
        };
        let mut report = Recovered::default();
        let scan = scan_store(store, &find, &mut |gcn, bytes, queues| {
            report.records += 1;
            self.journal.window.lock().add(gcn, bytes, queues);
        })?;
        for &(slot, id) in &scan.unclaimed {
            match id.filter(|id| self.topology.read().is_future_queue_id(*id)) {
                Some(id) => self.journal.quarantine_undeclared(slot, id),
                None => report.forgotten += 1,
            }
        }
        self.journal.drop_slots(scan.unclaimed.iter().map(|(slot, _)| *slot).collect());
        report.queues = scan.queues.len();
        let mut turn = Turn::new(now);
        for mut found in scan.queues.into_values() {
            let (cell, producers) = (Arc::clone(&found.cell), std::mem::take(&mut found.producers));
            let of_queue =
                delivered.as_mut().map(|all| all.remove(&found.cell.id).unwrap_or_default());
            report.messages += self.recover_queue(found, of_queue, &mut turn)?;
            self.restore_positions(&cell, producers);
        }
        // Only now: what has expired may be dead-lettered into any of the others.
        self.finish(&mut turn);
        self.restore_histories(store, now);
        self.follow_all(now);
        Ok(report)
    }

    /// Makes a queue again; says how many messages are in it.
    fn recover_queue(
        &self,
        mut found: StoredQueue,
        delivered: Option<Vec<SeqRange>>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, RecoveryError> {
        let (cell, now) = (Arc::clone(&found.cell), turn.now);
        let was_copy = found.replica.is_some();
        let logged = std::mem::take(&mut found.logged);
        let (mut recovery, copy) = found.finish(self.membership().is_none())?;
        if let Some(copy) = copy {
            // Another node may have led the queue since, and delivered.
            return Ok(self.restore_replica(&cell, recovery, copy, turn));
        }
        if let Some(delivered) = delivered {
            recovery.set_delivered(delivered);
        }
        let log = kept(cell.keep, recovery.next_op());
        if was_copy {
            let end = (OpIndex(recovery.next_op().0 - 1), WriteTicket::default());
            self.journal.append_replica(&cell, vec![ReplicaWrite::Log(LogWrite::Ends)], end);
        }
        Ok(self.with_queue(&cell, turn, |queue, fx| {
            queue.recover(recovery, log, now, fx);
            if !was_copy {
                logged.iter().for_each(|(block, gcn)| queue.note_logged_chunk(block, gcn.0));
            }
            queue.counts().ready
        }))
    }
}

/// Replays what a record has of each queue; says what that is.
fn replay_record(
    gcn: Gcn,
    record: &[u8],
    queues: &mut IdMap<Slot, StoredQueue>,
) -> Result<Vec<Ops>, String> {
    let (mut all, mut read, mut left) = (Vec::new(), CommitRecordReader::new(record), record);
    while !left.is_empty() {
        let (slot, ops, rest) = split_entry(left).ok_or("an entry is cut short")?;
        left = rest;
        // The queue was deleted since.
        let Some(found) = queues.get_mut(&slot) else { continue };
        let last = found.replay(&mut read, record.len() - rest.len() - ops.len(), ops);
        let (last, relocation) = last.map_err(|error| format!("slot {slot}: {error}"))?;
        found.logged.extend(read.take_chunks().into_iter().map(|block| (block, gcn)));
        let place = &found.cell.journal;
        let (life, notes) = (place.generation(), place.notes());
        all.push(Ops { cell: Arc::clone(&found.cell), generation: life, last, notes, relocation });
    }
    Ok(all)
}

/// The first entry of a record: slot, ops, and what comes after.
fn split_entry(record: &[u8]) -> Option<(Slot, &[u8], &[u8])> {
    let (head, rest) = record.split_first_chunk::<ENTRY_HEAD>()?;
    let slot = u64::from_le_bytes(*head.first_chunk()?);
    let len = u32::from_le_bytes(*head.last_chunk()?) as usize;
    let (ops, rest) = rest.split_at_checked(len)?;
    Some((Slot(slot), ops, rest))
}

/// A descriptor as the engine sees it.
fn chunk(key: ChunkKey, index: ChunkIndex) -> (ChunkId, ChunkMeta) {
    let id = ChunkId { first: Seq::new(key.priority, key.first_seq), gcn: key.gcn.0 };
    let ChunkIndex { n, end_seq: end, bytes, min_expiry, first_at, flags } = index;
    (id, ChunkMeta { n, end, bytes, min_expiry, first_at, flags })
}
