//! Queue leader election and failover. Rule R12: the new leader is an in-sync replica on a live
//! node, in the next epoch. The same command removes the failed node from the ISR, unless it is the
//! last member.
//!
//! Rule R15: a replica whose removal leaves the ISR of a quorum queue below a majority stays
//! electable, because nothing is committed without it. The ISR and the electable replicas together
//! are a majority, so every majority of the members contains a possible leader.

use super::{
    FeatureLevel, Handover, LeaderRef, Metadata, NodeState, PromotionPolicy, QueueAssignment,
    ReplicaAssignment, ReplicaRole, SyncMode,
};
use crate::bugs::{Bug, Regression};
use crate::ids::{Incarnation, NodeId};
use crate::rare::Rare;

impl Metadata {
    /// Returns a reference to a node's current incarnation.
    pub(super) fn leader_ref(&self, node: NodeId) -> LeaderRef {
        let incarnation =
            self.nodes.get(&node).map_or_else(Incarnation::default, |node| node.incarnation);
        LeaderRef { node, incarnation }
    }

    /// Returns the best leader: the oldest in-sync replica on a live node, or else an electable
    /// one. `last` and draining nodes are chosen only if there is no equal alternative.
    // rabbitmq: the oldest mirror is promoted
    pub(super) fn candidate(
        &self,
        assignment: &QueueAssignment,
        last: Option<NodeId>,
    ) -> Option<NodeId> {
        let elects_any = Bug::ElectsAnybody.is_planted();
        let is_eligible = |replica: &&ReplicaAssignment| {
            (assignment.is_complete(replica.node) || elects_any) && self.is_live(replica.node)
        };
        let is_up =
            |node: NodeId| self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Up);
        let rank = |replica: &&ReplicaAssignment| {
            (
                replica.role == ReplicaRole::Electable,
                Some(replica.node) == last,
                !is_up(replica.node),
            )
        };
        // `min_by_key` returns the first of equal elements, which is the oldest replica.
        assignment.replicas.iter().filter(is_eligible).min_by_key(rank).map(|replica| replica.node)
    }

    /// Makes `to` the leader in the next epoch. `last` describes the previous leader's lease.
    pub(super) fn promote(&self, assignment: &mut QueueAssignment, to: NodeId, last: Handover) {
        assignment.leader = Some(self.leader_ref(to));
        assignment.epoch = assignment.epoch.next();
        assignment.handover = last.after(assignment.handover);
        if assignment.electable().any(|node| node == to) {
            // The last leader has stayed in the ISR, and must not count towards a majority.
            for replica in &mut assignment.replicas {
                if replica.is_in_sync() && !self.is_live(replica.node) {
                    replica.role = ReplicaRole::Electable;
                }
            }
        }
        if let Some(replica) = assignment.replica_mut(to) {
            replica.role = ReplicaRole::InSync;
        }
    }

    /// Takes a replica with an intact disk out of the ISR. Rule R15: it stays electable if the rest
    /// of the ISR cannot commit.
    pub(super) fn leave_isr(&self, assignment: &mut QueueAssignment, node: NodeId) {
        let was_in_sync = assignment.is_in_sync(node);
        assignment.lose_sync(node);
        let is_electable = was_in_sync
            && self.feature_level() >= FeatureLevel::V1
            && assignment.placement.quorum
            && !assignment.has_quorum()
            && !Regression::MajorityCannotElect.is_planted();
        if is_electable && let Some(replica) = assignment.replica_mut(node) {
            replica.role = ReplicaRole::Electable;
        }
    }

    /// Leaves the queue without a leader, and records the old leader's lease state for the next
    /// one.
    fn depose(assignment: &mut QueueAssignment, last: Handover) {
        assignment.leader = None;
        assignment.handover = last.after(assignment.handover);
    }

    /// Promotes the best candidate, or leaves the queue without a leader.
    pub(super) fn elect(
        &self,
        assignment: &mut QueueAssignment,
        last: Option<NodeId>,
        handover: Handover,
    ) {
        match self.candidate(assignment, last) {
            Some(to) => self.promote(assignment, to, handover),
            None => Self::depose(assignment, handover),
        }
    }

    /// Removes a failed node from the ISR, and fails over if it was the leader. `controlled` means
    /// a clean shutdown.
    pub(super) fn remove_from_isr(
        &mut self,
        assignment: &mut QueueAssignment,
        failed: NodeId,
        controlled: bool,
        handover: Handover,
    ) {
        let was_leader = assignment.is_led_by(failed);
        if was_leader {
            let candidate = self.candidate(assignment, Some(failed));
            let Some(to) = candidate.filter(|to| *to != failed) else {
                // No other live replica has all messages, so this one stays in the ISR.
                Self::depose(assignment, handover);
                self.promote_by_policy(assignment, controlled, handover);
                return;
            };
            self.leave_isr(assignment, failed);
            self.promote(assignment, to, handover);
        } else if assignment.is_in_sync(failed) && assignment.in_sync().count() > 1 {
            self.leave_isr(assignment, failed);
        }
    }

    /// Promotes an out-of-sync replica if the policy prefers availability to consistency.
    fn promote_by_policy(
        &mut self,
        assignment: &mut QueueAssignment,
        controlled: bool,
        handover: Handover,
    ) {
        let rule = if controlled {
            assignment.placement.on_shutdown
        } else {
            assignment.placement.on_failure
        };
        if rule != PromotionPolicy::Always {
            return;
        }
        let to =
            assignment.replicas.iter().map(|replica| replica.node).find(|node| self.is_live(*node));
        if let Some(to) = to {
            self.promote_unclean(assignment, to, handover);
        }
    }

    /// Rule R13: an unclean promotion starts a new history (`lineage`). The other replicas get new
    /// ids, so their data is quarantined instead of being matched against the new log.
    pub(super) fn promote_unclean(
        &mut self,
        assignment: &mut QueueAssignment,
        to: NodeId,
        handover: Handover,
    ) {
        Rare::UncleanPromotion.reached();
        assignment.lineage += 1;
        for replica in &mut assignment.replicas {
            if replica.node != to {
                replica.rid = self.next_replica();
                replica.role = ReplicaRole::Learner(SyncMode::Copy);
                replica.member = false;
            }
        }
        self.promote(assignment, to, handover);
    }
}
