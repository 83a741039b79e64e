//! Finds the messages that a replica can give to another one, whose chunk for them is damaged.
//!
//! They can be in its queue, in log entries that it has not applied, or in a snapshot that it is
//! receiving.

use leveret_cluster::ids::Epoch;
use leveret_cluster::wire::repair::RepairRequest;
use leveret_engine::SeqRange;
use leveret_engine::queue::storage::excerpt::Excerpt;
use leveret_engine::queue::storage::ops::{OpIndex, QueueOp};
use leveret_engine::queue::{LiveChunk, Queue};

use super::{ReplicaDriver, decode_entry_ops};

/// The places where a replica may have the wanted messages.
#[derive(Default)]
pub(crate) struct Holdings {
    /// The blocks in memory.
    pub(crate) excerpts: Vec<Excerpt>,
    /// The wanted positions at which `excerpts` certainly have the wanted messages.
    pub(crate) certain: SeqRange,
    /// The queue's paged-out chunks. A stored chunk never has messages that may be truncated.
    pub(crate) chunks: Vec<LiveChunk>,
    /// Whether the store may have chunks that the queue does not show.
    pub(crate) has_other_chunks: bool,
    /// False if a later request may find more.
    pub(crate) is_exhaustive: bool,
}

impl ReplicaDriver {
    /// Returns the epoch of the log's last entry.
    pub(crate) fn last_epoch(&self) -> Epoch {
        self.log.log().end().epoch
    }

    /// Returns where the messages of a request may be, or `None` during a rebuild.
    pub(crate) fn holdings(&self, queue: &Queue, request: &RepairRequest) -> Option<Holdings> {
        let applied = self.state.applied()?;
        if self.identity.lineage != request.lineage {
            return Some(Holdings { is_exhaustive: true, ..Holdings::default() });
        }
        // A former leader's queue may have removed messages by ops that will be truncated.
        let is_ahead = self.state.leadership().is_none() && applied > self.checkpoints_upto();
        let mut excerpts = queue.log().resident_excerpts(request.wanted);
        excerpts.extend(self.logged_excerpts(if is_ahead { OpIndex(0) } else { applied }, request));
        // Only a stream gives the position of a truncated message to another one.
        let may_diverge = queue.is_stream() && self.last_epoch() < request.epoch;
        let certain =
            if may_diverge { queue.log().visible_part(request.wanted) } else { request.wanted };
        let is_complete = self.log.assignment().is_none_or(|assignment| {
            let own = assignment.replicas.iter().find(|replica| replica.rid == self.identity.rid);
            own.is_some_and(|replica| assignment.is_complete(replica.node))
        });
        Some(Holdings {
            excerpts,
            certain,
            chunks: queue.log().paged_out_chunks(request.wanted),
            has_other_chunks: is_ahead || self.state.incoming().is_some(),
            // A complete replica is about to learn that its entries are committed.
            is_exhaustive: certain == request.wanted || !is_complete,
        })
    }

    /// Returns the blocks that the entries after `applied` publish at the wanted positions.
    fn logged_excerpts(&self, applied: OpIndex, request: &RepairRequest) -> Vec<Excerpt> {
        let entries = self.log.log().entries().filter(|(index, _)| *index > applied);
        let ops = entries.filter_map(|(_, entry)| decode_entry_ops(entry).ok()).flatten();
        let excerpts = ops.filter_map(|(_, op)| {
            let QueueOp::Publish { first, at, block } = op else { return None };
            let end = first.plus(block.len().into());
            let overlaps = first < request.wanted.end() && end > request.wanted.first;
            overlaps.then_some(Excerpt { first, arrived_at: at, block })
        });
        excerpts.collect()
    }
}
