//! Applies the entries of a replication log to a queue.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::ids::Position;
use leveret_cluster::replication::{Entry, OpLog, Payload};
use leveret_engine::Corrupt;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, read_ops, read_ops_sharing};
use leveret_engine::queue::storage::ops::{OpIndex, QueueOp};
use smallvec::SmallVec;

use super::log_memory::LogMemory;
use crate::state::received::shareable;

/// The ops of one entry.
pub(crate) type EntryOps = SmallVec<[(OpIndex, QueueOp); 1]>;

/// Applies entries, and tells the queue which commit records hold their blocks.
#[derive(Debug, Default)]
pub(super) struct EntryApplier {
    /// Blocks that commit records hold in chunk form, for entries that are not applied yet.
    logged: VecDeque<(Position, LoggedChunk, u64)>,
    /// Whether applying stopped at an entry that cannot be decoded.
    has_failed: bool,
}

impl EntryApplier {
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Applies the entries after `applied` up to `upto`, and advances `applied`. Large bodies count
    /// in `memory`.
    pub(super) fn apply(
        &mut self,
        log: &OpLog,
        queue: &mut Queue,
        applied: &mut OpIndex,
        upto: OpIndex,
        memory: &mut LogMemory,
    ) {
        while *applied < upto {
            let index = OpIndex(applied.0 + 1);
            let Some(entry) = log.get(index) else { break };
            let Ok(mut ops) = memory.decode(index, entry) else {
                self.has_failed = true;
                return;
            };
            join_refusal(&mut ops);
            for (index, op) in ops {
                queue.apply_op(index, op);
            }
            queue.log_mut().skip_op(index);
            *applied = index;
            while let Some((position, block, gcn)) =
                self.logged.pop_front_if(|(position, ..)| position.index <= index)
            {
                // The entry with this block may have been truncated and replaced.
                if position == (Position { epoch: entry.epoch, index }) {
                    queue.log_mut().note_logged_chunk(&block, gcn);
                }
            }
        }
    }

    /// Remembers that commit record `gcn` holds a block of an entry that is not applied yet.
    pub(super) fn note_logged_chunk(&mut self, position: Position, block: LoggedChunk, gcn: u64) {
        self.logged.push_back((position, block, gcn));
    }

    pub(super) fn forget_logged_chunks(&mut self) {
        self.logged.clear();
    }
}

/// Restores a refusal from the two ops that encode it, so that it does not count as a publish.
fn join_refusal(ops: &mut EntryOps) {
    if let [(_, QueueOp::Publish { first, at, block }), (_, QueueOp::Die { .. })] = ops.as_slice() {
        let refusal = QueueOp::Refuse { first: *first, at: *at, block: Arc::clone(block) };
        ops.truncate(1);
        ops[0].1 = refusal;
    }
}

/// Decodes the ops of a log entry. The bodies of a large one share its bytes.
pub(crate) fn decode_entry_ops(entry: &Entry) -> Result<EntryOps, Corrupt> {
    let Payload::Op(op) = &entry.payload else { return Ok(SmallVec::new()) };
    match shareable(&op.bytes) {
        Some(shared) => read_ops_sharing(&shared).collect(),
        None => read_ops(&op.bytes).collect(),
    }
}
