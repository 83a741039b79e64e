//! A closed group of ops, encoded as one batch for the store.

use std::sync::Arc;

use leveret_cluster::ids::Position;
use leveret_cluster::replication::WriteTicket;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, WrittenBodies, encode_ops_to};
use leveret_engine::queue::storage::ops::{LoggedOp, OpIndex};
use leveret_store::{Batch, Gcn, Slot, StoreError};

use super::encode::{WrittenCheckpoint, encode_producers, encode_replica_writes, slot_of};
use super::format::{ENTRY_HEAD, end_entry};
use super::window::{Ops, Relocation};
use crate::state::{Content, Entry, IdMap, QueueCell, ReplicaWrite};

/// A group that is closed, on its way to the disk.
pub struct SealedGroup {
    /// What is to be written. Empty if the disk need not hear of anything in the group.
    pub batch: Batch,
    /// The queues in the group.
    pub(super) queues: Vec<GroupMember>,
    /// Which group it is.
    pub(super) number: u64,
    /// Checkpoints in the batch.
    pub(super) checkpoints: Vec<WrittenCheckpoint>,
    /// Slots that are to be read out before it is written.
    pub(super) quarantined: IdMap<Slot, Arc<QueueCell>>,
    pub(super) record_bytes: u64,
    pub(super) gcn: Gcn,
    /// Whether the ops may be written before the rest.
    pub(super) is_splittable: bool,
}

/// A queue in a group.
pub(super) struct GroupMember {
    pub(super) cell: Arc<QueueCell>,
    /// Which life of its place it is in.
    pub(super) generation: u64,
    /// The last of its ops.
    pub(super) last: OpIndex,
    /// What was written that is no op.
    pub(super) notes: u64,
    /// Of what a copy keeps.
    pub(super) ticket: Option<WriteTicket>,
    /// The blocks that the record has as chunks.
    pub(super) chunks: Vec<LoggedChunk>,
    /// The same of a copy, with the entries that they are in.
    pub(super) replica_chunks: Vec<(Position, LoggedChunk)>,
    relocation: Relocation,
    /// Whether the group repeats the queue's whole replication log.
    pub(super) has_whole_log: bool,
}

impl GroupMember {
    pub(super) fn ops(&self) -> Ops {
        let (cell, notes) = (Arc::clone(&self.cell), self.notes);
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
    pub(super) fn add(
        &mut self,
        entry: Entry,
        bodies: &mut WrittenBodies,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let Entry { cell, n_discarded: given_up, content, producers } = entry;
        if cell.journal.n_discarded() != given_up {
            return Ok(());
        }
        let (mut copied, mut relocation, mut has_whole_log) =
            (Vec::new(), Relocation::Impossible, false);
        let (last, ticket, whole) = match content {
            Content::Ops(ops) => {
                let last = ops.last().map(|logged| logged.index).unwrap_or_default();
                let is_gone = cell.journal.is_deleted();
                if !is_gone && !producers.0.is_empty() {
                    encode_producers(&mut self.batch, &cell, &producers, slot)?;
                }
                let whole =
                    if is_gone { Vec::new() } else { self.encode(&cell, &ops, bodies, slot)? };
                (last, None, whole)
            }
            Content::Replica { writes, last, ticket } => {
                if cell.journal.is_deleted() {
                    return Ok(());
                }
                relocation = Relocation::of(writes.iter().filter_map(ReplicaWrite::as_log));
                has_whole_log = writes.iter().any(|write| matches!(write, ReplicaWrite::Relocated));
                copied = encode_replica_writes(&mut self.batch, &cell, writes, slot)?;
                (last, Some(ticket), Vec::new())
            }
        };
        let alone = whole.iter().filter(|block| block.bodies.is_none());
        let chunks = alone.chain(copied.iter().map(|(_, block)| block));
        self.batch.record_parts.extend(chunks.map(|block| block.bytes.clone()));
        let (life, notes) = (cell.journal.generation(), cell.journal.notes());
        self.queues.push(GroupMember {
            cell,
            generation: life,
            last,
            notes,
            ticket,
            chunks: whole,
            replica_chunks: copied,
            relocation,
            has_whole_log,
        });
        Ok(())
    }

    /// Appends to the record: slot, length, ops. Says which blocks are chunks there.
    fn encode(
        &mut self,
        cell: &Arc<QueueCell>,
        ops: &[LoggedOp],
        bodies: &mut WrittenBodies,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Vec<LoggedChunk>, StoreError> {
        let record = &mut self.batch.record;
        let start = record.len();
        record.extend_from_slice(&[0; ENTRY_HEAD]);
        let chunks = encode_ops_to(record, bodies, ops);
        let len = record.len() - start - ENTRY_HEAD;
        if len == 0 {
            record.truncate(start);
            return Ok(chunks);
        }
        let own = slot_of(&mut self.batch, cell, slot)?;
        end_entry(&mut self.batch.record, start, own);
        Ok(chunks)
    }
}
