//! Encodes the entries of a closed group into one commit record, and lists the queues to notify
//! after the write and the fsync.

use std::sync::Arc;

use foldhash::HashSet;
use leveret_cluster::ids::Position;
use leveret_cluster::replication::WriteTicket;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, WrittenBodies, write_group_to};
use leveret_engine::queue::storage::ops::{EmittedOp, OpIndex};
use leveret_store::{Batch, ChunkData, ChunkTail, Gcn, Slot, Splice, StoreError};

use super::encode::{WrittenCheckpoint, encode_producers, encode_replica_writes, slot_of};
use super::format::{ENTRY_HEAD, end_spliced_entry};
use super::relocate::RepeatedLog;
use super::window::{Ops, Relocation};
use crate::state::{Content, Entry, Generation, IdMap, QueueCell, ReplicaWrite, Scope};

/// The spliced bytes from which a record is written on its own. A further fsync costs less than the
/// copies of the record in the store's database.
pub(super) const SPLIT_SPLICED_BYTES: usize = 1024 * 1024;

/// A group commit that is encoded and ready to be written.
pub struct SealedGroup {
    /// The batch to write. It is empty if nothing in the group needs to be stored.
    pub batch: Batch,
    /// The bodies that the batch's record lacks.
    pub(super) splices: Vec<Splice>,
    /// The queues in the group.
    pub(super) queues: Vec<GroupMember>,
    /// The group's sequence number in the journal.
    pub(super) number: u64,
    /// Checkpoints in the batch.
    pub(super) checkpoints: Vec<WrittenCheckpoint>,
    /// Slots whose messages must be exported before the batch is written.
    pub(super) quarantined: IdMap<Slot, Arc<QueueCell>>,
    pub(super) record_bytes: u64,
    /// Whether the record would take too much memory in the database, whatever it consists of.
    pub(super) has_huge_record: bool,
    pub(super) gcn: Gcn,
    /// Whether the batch must be written in one piece.
    pub(super) is_atomic: bool,
    /// The slots whose first checkpoint is in the batch. The record must not precede those.
    pub(super) new_slots: Vec<Slot>,
}

/// One queue's part of a sealed group.
pub(super) struct GroupMember {
    pub(super) cell: Arc<QueueCell>,
    /// The queue's generation when the group was sealed.
    pub(super) generation: Generation,
    /// The queue's last op in the group.
    pub(super) last: OpIndex,
    /// The queue's note count, including this group.
    pub(super) notes: u64,
    /// The newest write ticket, if the queue is replicated.
    pub(super) ticket: Option<WriteTicket>,
    /// The blocks that the record holds in chunk form.
    pub(super) chunks: Vec<LoggedChunk>,
    /// The same for a replica, with the positions of their log entries.
    pub(super) replica_chunks: Vec<(Position, LoggedChunk)>,
    relocation: Relocation,
    /// The part that the record has in a relocation of the log.
    pub(super) repeated: RepeatedLog,
}

impl GroupMember {
    pub(super) fn ops(&self) -> Ops {
        let cell = Arc::clone(&self.cell);
        let notes = self.notes;
        Ops {
            cell,
            generation: self.generation,
            last: self.last,
            notes,
            relocation: self.relocation,
        }
    }
}

impl SealedGroup {
    /// Takes the bodies that [`Node::seal_spliced`](crate::Node::seal_spliced) has left out of the
    /// record. They must be written with it.
    pub fn take_splices(&mut self) -> Vec<Splice> {
        std::mem::take(&mut self.splices)
    }

    /// Takes the bodies that [`Node::seal_detached`](crate::Node::seal_detached) has left out of
    /// the chunks. They must be written with them.
    #[doc(hidden)]
    pub fn take_chunk_tails(&mut self) -> Vec<ChunkTail> {
        self.checkpoints.iter_mut().flat_map(|written| std::mem::take(&mut written.tails)).collect()
    }

    /// Copies those bodies into their chunks.
    pub(super) fn with_whole_chunks(mut self) -> Self {
        for ChunkTail { chunk, pieces } in self.take_chunk_tails() {
            let ChunkData::Bytes(data) = &mut self.batch.chunks[chunk].data else {
                unreachable!("a chunk in a record has no tail");
            };
            data.reserve_exact(pieces.iter().map(|piece| piece.len()).sum());
            pieces.iter().for_each(|piece| data.extend_from_slice(piece));
        }
        self
    }

    /// Returns the size of the chunks and checkpoints, in bytes.
    pub(super) fn checkpoint_bytes(&self) -> usize {
        let chunks = self.batch.chunks.iter().map(|chunk| chunk.data.len());
        let states = self.batch.checkpoints.iter().map(|(_, state)| state.len());
        let tails = self.checkpoints.iter().flat_map(|written| &written.tails);
        let pieces = tails.flat_map(|tail| &tail.pieces).map(|piece| piece.len());
        chunks.chain(states).chain(pieces).sum()
    }

    /// Returns whether the record is worth a write of its own, to save its copies in the database.
    pub(super) fn has_large_record(&self) -> bool {
        let spliced: usize = self.splices.iter().map(|(_, body)| body.len()).sum();
        self.has_huge_record || spliced >= SPLIT_SPLICED_BYTES
    }

    /// Takes the first checkpoints of new slots out of a group with a large record, which the store
    /// writes with much less memory on its own. The caller writes the result first, and then calls
    /// [`Node::split_checkpoints`](crate::Node::split_checkpoints).
    ///
    /// These checkpoints only name their owners, so after a crash in between the slots are empty.
    pub fn split_new_slots(&mut self) -> Option<Batch> {
        if self.new_slots.is_empty() || self.is_atomic || !self.has_large_record() {
            return None;
        }
        let mut slots: HashSet<Slot> = self.new_slots.drain(..).collect();
        let heads = self.batch.checkpoints.extract_if(.., |(slot, _)| slots.remove(slot));
        Some(Batch { checkpoints: heads.collect(), ..Batch::default() })
    }

    /// Takes whatever the other splits have left beside a large record. The caller writes the
    /// result like a group, directly after this one, and reports neither as synced before both are.
    #[doc(hidden)]
    pub fn split_after_record(&mut self) -> Option<Self> {
        if self.has_large_record() { self.take_all_but_record() } else { None }
    }

    /// Leaves only the record in this group, if the rest of the batch may follow it.
    pub(super) fn take_all_but_record(&mut self) -> Option<Self> {
        if self.is_atomic || !self.new_slots.is_empty() || self.batch.is_record_only() {
            return None;
        }
        let record = self.batch.take_record();
        Some(Self {
            batch: std::mem::replace(&mut self.batch, record),
            splices: Vec::new(),
            queues: Vec::new(),
            number: self.number,
            checkpoints: std::mem::take(&mut self.checkpoints),
            quarantined: IdMap::default(),
            record_bytes: 0,
            has_huge_record: false,
            gcn: Gcn(0),
            is_atomic: true,
            new_slots: Vec::new(),
        })
    }

    pub(super) fn add(
        &mut self,
        entry: Entry,
        bodies: &mut WrittenBodies,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let Entry { cell, generation: appended, content, producers } = entry;
        if !cell.journal.is_current(appended, Scope::Replica) {
            return Ok(());
        }
        let mut replica_chunks = Vec::new();
        let mut relocation = Relocation::Impossible;
        let mut repeated = RepeatedLog::default();
        let (last, ticket, op_chunks) = match content {
            Content::Ops(ops) => {
                let last = ops.last().map(|logged| logged.index).unwrap_or_default();
                let is_deleted = cell.journal.is_deleted();
                if !is_deleted && !producers.0.is_empty() {
                    encode_producers(&mut self.batch, &cell, &producers, slot)?;
                }
                let op_chunks =
                    if is_deleted { Vec::new() } else { self.encode(&cell, &ops, bodies, slot)? };
                (last, None, op_chunks)
            }
            Content::Replica { writes, last, ticket } => {
                if cell.journal.is_deleted() {
                    return Ok(());
                }
                relocation = Relocation::of(writes.iter().filter_map(ReplicaWrite::as_log));
                repeated = RepeatedLog::of(&writes);
                replica_chunks =
                    encode_replica_writes(&mut self.batch, &cell, writes, bodies, slot)?;
                (last, Some(ticket), Vec::new())
            }
        };
        let unshared = op_chunks.iter().filter(|block| block.bodies.is_none());
        let chunks = unshared.chain(replica_chunks.iter().map(|(_, block)| block));
        self.batch.record_parts.extend(chunks.map(|block| block.bytes.clone()));
        let sealed = cell.journal.generation();
        let notes = cell.journal.notes();
        // The queue is not locked, so the replica may have been discarded since the check above.
        let generation = if sealed.covers(appended, Scope::Replica) { sealed } else { appended };
        self.queues.push(GroupMember {
            cell,
            generation,
            last,
            notes,
            ticket,
            chunks: op_chunks,
            replica_chunks,
            relocation,
            repeated,
        });
        Ok(())
    }

    /// Appends a queue's ops to the record as one entry. Returns the blocks stored in chunk form.
    fn encode(
        &mut self,
        cell: &Arc<QueueCell>,
        ops: &[EmittedOp],
        bodies: &mut WrittenBodies,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Vec<LoggedChunk>, StoreError> {
        let record = &mut self.batch.record;
        let start = record.len();
        let spliced_before = bodies.spliced_bytes();
        record.extend_from_slice(&[0; ENTRY_HEAD]);
        let chunks = write_group_to(record, bodies, ops);
        let len = record.len() - start - ENTRY_HEAD;
        if len == 0 {
            record.truncate(start);
            return Ok(chunks);
        }
        let queue_slot = slot_of(&mut self.batch, cell, slot)?;
        let spliced_bytes = bodies.spliced_bytes() - spliced_before;
        end_spliced_entry(&mut self.batch.record, start, queue_slot, spliced_bytes);
        Ok(chunks)
    }
}
