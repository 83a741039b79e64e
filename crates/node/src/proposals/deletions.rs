//! Handles deletions that are decided first and complete later: auto-delete, `x-expires`, and
//! conditional `queue.delete`.
//!
//! The leader decides under the queue's lock by setting `QueueCell::deleting`. From then on the
//! queue accepts no new consumer and answers no declare. The topology marks it as deleting, so that
//! nothing is routed or bound to it. A declare of its name completes the deletion first, and then
//! creates a new queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::ProposalResult;
use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::Epoch;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::routing::Body;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, Command, Queue, QueueId, QueueMeta, ResourceName, Timestamp, Topology,
};
use leveret_frontend::Counts;
use parking_lot::Mutex;

use super::MetadataProposer;
use crate::state::{Deletion, NodeState, Peers, QueueCell};

/// Decides and proposes the deletion of queues that are unused or meet the conditions of a delete.
pub(crate) struct Deletions {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    /// Deletions whose proposal failed, as it does without a Raft majority; at most one per queue.
    failed: Arc<Mutex<Vec<Deletion>>>,
}

impl Deletions {
    pub(crate) fn new(state: &Arc<NodeState>, proposer: &Arc<MetadataProposer>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            failed: Arc::default(),
        })
    }

    /// Decides to delete a queue whose effects request it, unless that is already decided. The
    /// caller holds the queue's lock.
    #[cold]
    pub(crate) fn decide_deletion(&self, cell: &QueueCell) -> Option<Deletion> {
        let epoch = self.peers.with_metadata(|all| all.queue(cell.id).map(|record| record.epoch));
        let decided = self.peers.leads(cell.id) && !cell.deleting.swap(true, Ordering::Relaxed);
        let deletion = Deletion { queue: cell.id, epoch: epoch.unwrap_or_default() };
        decided.then_some(deletion).inspect(|deletion| self.announce_deletion(*deletion))
    }

    /// Marks the queue as deleting and returns the command that deletes it, or `None` if it is gone
    /// or has a new leader.
    pub(crate) fn mark_deleting(&self, deletion: Deletion) -> Option<Command> {
        let mut topology = self.state.topology().write();
        let meta = topology.queue_by_id(deletion.queue)?;
        let bare = meta.delete_command();
        let is_committed = topology.is_committed(meta.id);
        let guarded = Command::InEpoch { epoch: deletion.epoch.0, command: Box::new(bare.clone()) };
        if self.peers.metadata().supersedes(&guarded) {
            topology.unmark_deleting_queues(|queue, _| queue == deletion.queue);
            self.clear_deleting(deletion.queue);
            return None;
        }
        let is_guarded = is_committed && self.peers.is_cluster_at(FeatureLevel::V1);
        let is_guarded = is_guarded && !Regression::MoveCancelsConsumers.is_planted();
        let command = if is_guarded { guarded } else { bare };
        topology.mark_queue_deleting(deletion.queue, command.clone()).then_some(command)
    }

    /// Proposes a decided deletion, and records it for a retry if that fails.
    pub(crate) fn propose_deletion(&self, deletion: Deletion, now: Timestamp) {
        let Some(command) = self.mark_deleting(deletion) else { return };
        let failed = Arc::clone(&self.failed);
        let done = move |outcome: ProposalResult| {
            if outcome.is_err() {
                failed.lock().push(deletion);
            }
        };
        self.proposer.propose_then(command.into(), None, now, Box::new(done));
    }

    /// Retries failed deletions. Called on each lease renewal, which proves that a majority exists.
    pub(crate) fn retry_deletions(&self, now: Timestamp) {
        let failed = std::mem::take(&mut *self.failed.lock());
        failed.into_iter().for_each(|deletion| self.propose_deletion(deletion, now));
    }

    /// Returns queues to service if their leader changed before their deletion was committed.
    pub(crate) fn abort_superseded(&self, topology: &mut Topology) {
        let restored = {
            let metadata = self.peers.metadata();
            topology.unmark_deleting_queues(|_, deletion| metadata.supersedes(deletion))
        };
        for queue in restored {
            Rare::DeletionSuperseded.reached();
            self.clear_deleting(queue);
        }
    }

    /// Returns the counts of a queue that this node leads. If they meet the conditions of a delete,
    /// the queue takes no more messages or consumers; the caller then proposes the deletion, and
    /// calls [`Self::abort`] if that fails.
    pub(crate) fn decide_delete_if(
        &self,
        meta: &QueueMeta,
        conditions: DeleteConditions,
    ) -> Counts {
        let Some(cell) = self.state.queues().get(meta.id) else { return Counts::default() };
        let (counts, is_decided) = {
            let queue = cell.queue.lock();
            let is_decided =
                conditions != DeleteConditions::default() && may_delete(&queue, conditions);
            cell.deleting.fetch_or(is_decided, Ordering::Relaxed);
            (delete_counts(&queue, conditions), is_decided)
        };
        if is_decided {
            self.state.topology().write().mark_queue_deleting(meta.id, meta.delete_command());
        }
        counts
    }

    /// Returns a queue to service after a client's delete has failed.
    pub(crate) fn abort(&self, queue: QueueId) {
        self.state.topology().write().unmark_deleting_queues(|id, _| id == queue);
        self.clear_deleting(queue);
    }

    fn clear_deleting(&self, queue: QueueId) {
        if let Some(cell) = self.state.queues().get(queue) {
            cell.deleting.store(false, Ordering::Relaxed);
        }
    }

    /// Notifies the peers that a committed queue is about to be deleted. This precedes the answer
    /// to the cancel that caused it.
    fn announce_deletion(&self, Deletion { queue, epoch }: Deletion) {
        if epoch != Epoch::default() && self.peers.is_cluster_at(FeatureLevel::V1) {
            for node in self.peers.connected_nodes() {
                self.peers.send_routing(node, Body::Doomed { queue, epoch });
            }
        }
    }
}

/// Checks the `if-empty` and `if-unused` conditions of a delete.
///
/// # Errors
/// The constructor of the error for the first condition that `counts` violates.
pub(crate) fn check_delete(
    counts: Counts,
    conditions: DeleteConditions,
) -> Result<(), fn(ResourceName) -> BrokerError> {
    if conditions.if_empty && counts.ready > 0 {
        Err(BrokerError::NotEmpty)
    } else if conditions.if_unused && counts.consumers > 0 {
        Err(BrokerError::InUse)
    } else {
        Ok(())
    }
}

/// Whether a queue meets the conditions of a delete.
pub(crate) fn may_delete(queue: &Queue, conditions: DeleteConditions) -> bool {
    check_delete(delete_counts(queue, conditions), conditions).is_ok()
}

/// Returns the counts that decide a delete. For `if-empty`, delayed retries count as ready. The
/// client never sees that sum, because any such message refuses the delete.
pub(crate) fn delete_counts(queue: &Queue, conditions: DeleteConditions) -> Counts {
    let n_delayed = if conditions.if_empty { queue.log().n_delayed_retries() } else { 0 };
    let counts = queue.counts();
    Counts { ready: counts.ready + n_delayed, consumers: counts.consumers }
}
