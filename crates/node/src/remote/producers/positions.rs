//! Persists the *position* of each remote producer of an unreplicated durable queue: the set of
//! publish numbers that the queue has accepted. The leader can then skip resends after a restart.
//!
//! A replicated queue has this state in its log. Local producers end with the process, so their
//! positions are not stored. Nothing is written below feature level 1.

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::ProducerId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::rare::Rare;
use leveret_cluster::replication::PublishSet;
use leveret_cluster::replication::stored::Producers;
use leveret_engine::queue::storage::ops::{DiskFootprint, QueueOp};
use leveret_engine::seq::RangeSet;
use leveret_engine::{ConfirmOutcome, Effects, Queue, QueueId};

use super::{ProducerProgress, ProducerTable};
use crate::state::{NodeState, Peers, QueueCell, node_of_id, producer_channel};

/// The maximum number of missing ranges in a stored position. Older ones are merged into one range,
/// so an accepted publish between them is enqueued again if it is resent after a restart. A
/// rejected publish is never confirmed by mistake.
const MISSING_RANGES_MAX: usize = 256;

/// Stores and restores the positions of remote producers for unreplicated durable queues.
pub(crate) struct ProducerPositions {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    producers: Arc<ProducerTable>,
}

impl ProducerProgress {
    /// Returns the publish numbers that the queue has accepted.
    fn position(&self) -> PublishSet {
        let mut missing = RangeSet::new();
        for set in [&self.missing, &self.refused] {
            let mut newest_first = set.iter().rev();
            newest_first
                .by_ref()
                .take(MISSING_RANGES_MAX / 2 - 1)
                .for_each(|range| missing.insert(range));
            if let (Some(oldest), Some(newest_left)) = (set.first(), newest_first.next()) {
                missing.insert(oldest.start..newest_left.end);
            }
        }
        PublishSet::new(self.last, missing)
    }
}

impl ProducerPositions {
    pub(crate) fn new(state: &Arc<NodeState>, producers: &Arc<ProducerTable>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            producers: Arc::clone(producers),
        })
    }

    /// Stages a producer's new position in the same commit record as the publish ops that
    /// `queue` has emitted.
    pub(crate) fn store_position(
        &self,
        cell: &QueueCell,
        producer: ProducerId,
        queue: &Queue,
        fx: &Effects,
    ) {
        if cell.replica.is_present() || !cell.is_stored() {
            return;
        }
        let mut table = self.producers.progress.lock();
        let Some(progress) = table.get_mut(&(cell.id, producer)) else { return };
        // Record rejections before the queue is unlocked, or a checkpoint could store them as
        // accepted.
        let answers = fx.settled.iter().filter(|it| it.channel == producer_channel(producer));
        for refused in answers.filter(|it| it.outcome == ConfirmOutcome::Rejected) {
            progress.refused.insert(refused.first_tag..refused.first_tag + u64::from(refused.n));
        }
        let is_persistent = queue.log().emitted_ops().iter().any(|it| {
            matches!(it.op, QueueOp::Publish { .. }) && it.footprint != DiskFootprint::None
        });
        if is_persistent
            && self.stores_position_of(producer)
            && !Regression::ForgetsPositions.is_planted()
        {
            progress.is_stored = true;
            let position = progress.position();
            drop(table);
            self.state.journal().stage_position(cell.id, producer, position);
        }
    }

    fn stores_position_of(&self, producer: ProducerId) -> bool {
        self.peers.is_cluster_at(FeatureLevel::V1) && self.peers.is_foreign(producer.channel)
    }

    /// The positions for a checkpoint of an unreplicated queue. The caller holds the queue's lock.
    pub(crate) fn stored_positions(&self, queue: QueueId) -> Producers {
        let table = self.producers.progress.lock();
        let stored = table.range(super::keys_of(queue)).filter(|(_, it)| it.is_stored);
        Producers(stored.map(|((_, producer), it)| (*producer, it.position())).collect())
    }

    /// Removes an ended producer's position from memory and from disk.
    pub(crate) fn forget_position(&self, queue: QueueId, producer: ProducerId) {
        let progress = self.producers.progress.lock().remove(&(queue, producer));
        let Some(cell) =
            progress.filter(|it| it.is_stored).and_then(|_| self.state.queues().get(queue))
        else {
            return;
        };
        let _queue = cell.queue.lock();
        if !cell.replica.is_present() {
            self.state
                .journal()
                .store_positions(&cell, Producers([(producer, PublishSet::default())].into()));
        }
    }

    /// Restores the positions that recovery found. Obsolete ones are removed from disk, because a
    /// new cluster created from this data directory reuses the same producer ids.
    pub(crate) fn restore_positions(&self, cell: &Arc<QueueCell>, found: Producers) {
        let Some(me) = self.peers.membership() else { return };
        let applies = |producer: ProducerId| {
            self.peers.with_metadata(|metadata| {
                let origin = metadata.node(node_of_id(producer.channel));
                origin.is_some_and(|origin| origin.incarnation == producer.incarnation)
                    && metadata.queue(cell.id).is_some_and(|record| record.is_in_sync(me.node))
            })
        };
        let mut ended = Producers::default();
        for (producer, position) in found.0 {
            if applies(producer)
                && self.peers.is_foreign(producer.channel)
                && !cell.replica.is_present()
            {
                Rare::PositionRestored.reached();
                let last = position.last();
                let missing = position.missing().clone();
                let progress = ProducerProgress {
                    last,
                    missing,
                    is_stored: true,
                    ..ProducerProgress::default()
                };
                self.producers.progress.lock().insert((cell.id, producer), progress);
            } else {
                ended.0.insert(producer, PublishSet::default());
            }
        }
        let _queue = cell.queue.lock();
        self.state.journal().store_positions(cell, ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_bounded_and_never_marks_a_rejected_publish_accepted() {
        let mut progress = ProducerProgress { last: 2_000, ..ProducerProgress::default() };
        (0..1_000).for_each(|n| progress.refused.insert(2 * n + 1..2 * n + 2));
        let position = progress.position();
        assert!(position.missing().n_ranges() <= MISSING_RANGES_MAX);
        assert!((0..1_000).all(|n| position.missing().contains(2 * n + 1)));
        assert!(!position.missing().contains(1_900));
    }
}
