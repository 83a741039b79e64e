//! The state and rules of `ha-sync-mode: manual`.
//!
//! A follower that needs compacted entries normally gets a snapshot. With manual sync it gets one
//! empty part instead: its log starts at the leader's commit index, and it *lacks* the effects of
//! the ops up to there. It joins the ISR once the messages of those ops have left the queue, or
//! gets a full snapshot if an operator switches it to automatic sync.
// rabbitmq: ha-sync-mode manual

use super::messages::SnapshotPart;
use crate::bugs::Bug;
use crate::ids::{ConfigVersion, Epoch, NodeId};
use crate::metadata::{QueueAssignment, ReplicaRole, SyncMode};
use leveret_model::OpIndex;

/// The `lacks_upto` of a complete replica.
const NOTHING: OpIndex = OpIndex(0);

/// One replica's state for manual sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ManualSync {
    /// The replica lacks the effects of the ops up to this index.
    lacks_upto: OpIndex,
    /// On a follower, the leader's config version when it last sent a snapshot. An assignment that
    /// is not newer says nothing about this replica's current data.
    snapshot_config: ConfigVersion,
    /// On a leader: in the committed state, every message published by an earlier op has left the
    /// queue.
    oldest_live: OpIndex,
}

impl ManualSync {
    /// Creates the state of a replica that lacks the ops up to `lacks_upto`.
    pub(super) fn lacking(lacks_upto: OpIndex) -> Self {
        Self { lacks_upto, ..Self::default() }
    }

    pub(super) fn lacks_upto(&self) -> OpIndex {
        self.lacks_upto
    }

    /// Forgets the state that belongs to one role in one epoch.
    pub(super) fn on_role_change(&mut self) {
        *self = Self::lacking(self.lacks_upto);
    }

    /// Handles an assignment that has this replica in the ISR, so that it lacks nothing any more.
    /// That does not follow if a leader has already acted on a newer assignment: its messages can
    /// arrive long before the Raft entry does. `promised` is the highest epoch seen.
    pub(super) fn on_in_sync(&mut self, assignment: &QueueAssignment, promised: Epoch) {
        if assignment.epoch >= promised && assignment.cfg > self.snapshot_config {
            self.lacks_upto = NOTHING;
        }
    }

    /// Returns whether a snapshot has messages that this replica lacks although its log reaches the
    /// snapshot's position.
    pub(super) fn gains_from(&self, part: &SnapshotPart) -> bool {
        !part.natural && self.lacks_upto > NOTHING
    }

    /// Records an accepted snapshot part. The last one replaces the replica's data.
    pub(super) fn on_part(&mut self, part: &SnapshotPart) {
        self.snapshot_config = part.cfg;
        if part.last {
            self.lacks_upto = if part.natural { part.at.index } else { NOTHING };
        }
    }

    pub(super) fn set_oldest_live(&mut self, index: OpIndex) {
        self.oldest_live = index;
    }

    /// Returns whether a follower that lacks the ops up to `lacks_upto` has every queued message.
    pub(super) fn is_complete(&self, lacks_upto: OpIndex) -> bool {
        lacks_upto == NOTHING || self.oldest_live > lacks_upto || Bug::JoinsIncomplete.is_planted()
    }
}

/// Returns whether a follower is out of sync and receives only new entries.
pub(super) fn is_manual(assignment: &QueueAssignment, node: NodeId) -> bool {
    syncs_by(assignment, node, SyncMode::Natural)
}

/// Returns whether a follower has switched from manual to automatic sync, and so needs a full
/// snapshot.
pub(super) fn needs_snapshot(
    assignment: &QueueAssignment,
    node: NodeId,
    lacks_upto: OpIndex,
) -> bool {
    lacks_upto > NOTHING && syncs_by(assignment, node, SyncMode::Copy)
}

fn syncs_by(assignment: &QueueAssignment, node: NodeId, mode: SyncMode) -> bool {
    assignment.replica(node).is_some_and(|replica| replica.role == ReplicaRole::Learner(mode))
}
