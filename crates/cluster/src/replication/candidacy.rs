//! Rule R16: a replica that is elected with a log from its disk first compares that log with those
//! of the other in-sync and electable replicas.
//!
//! The disk may be an older copy. Raft records a node's progress only every ten seconds, so such a
//! replica can still count as in sync, and its first entry would truncate confirmed messages on all
//! others. A longer log may instead have only uncommitted entries. The two cases look the same, and
//! in both it is safe for the replica with the longer log to lead.

use super::effects::Effects;
use super::messages::{Append, Conflict, ReplicaMessage};
use super::progress::{ISR_LAG_MS, RESEND_AFTER_MS};
use super::replica::{Replica, Role};
use crate::bugs::Regression;
use crate::ids::{Epoch, NodeId, Position};
use crate::metadata::{ClusterCommand, QueueAssignment};
use leveret_model::{OpIndex, Timestamp};
use std::sync::Arc;

/// How long an elected replica waits if no other in-sync replica responds, in milliseconds. Those
/// that are down leave the ISR much sooner, so this limits only the wait for unreachable ones.
const COMPARE_WAIT_MS: u64 = 30_000;

/// How long an electable replica with a longer log may be silent before it counts as down, in
/// milliseconds. This outlasts the restart of a process.
const SILENCE_MS: u64 = 10_000;

/// The number of rounds after which a transfer is proposed again.
const TRANSFER_EVERY_ROUNDS: u64 = 4;

/// No log has this index, so a follower responds with the end of its own.
const BEYOND_EVERY_LOG: OpIndex = OpIndex(u64::MAX);

/// The state of an elected replica that does not lead yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Candidacy {
    ends: Vec<LogEnd>,
    asked_at: Timestamp,
    /// The number of resend timeouts so far. The time of an assignment may be from another node.
    n_rounds: u64,
    /// The replica that should lead instead, and the round in which that was last proposed.
    successor: Option<(NodeId, u64)>,
    is_transfer_due: bool,
}

/// The end of another replica's log, as last reported in this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LogEnd {
    node: NodeId,
    end: Position,
    /// The round in which the report arrived.
    round: u64,
}

/// The outcome of the comparison so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Lead,
    Wait,
    HandOver(NodeId),
}

impl Candidacy {
    /// Compares the log that ends at `own` with those of the `others` in the ISR. One intact
    /// replica has all committed entries, so the wait for further ones is short. So is that for the
    /// `electable` ones, which stay so while they are down. One that has gone silent since its
    /// report cannot take over, and counts as one that never responded.
    fn outcome(&self, own: Position, others: &[NodeId], electable: &[NodeId]) -> Outcome {
        let ends = || self.ends.iter().filter(|it| others.contains(&it.node));
        let waited_ms = self.n_rounds * RESEND_AFTER_MS;
        // Below feature level 2, the cluster refuses the transfer to an electable replica.
        let may_take_over = |it: &&LogEnd| {
            let silent_ms = waited_ms - it.round * RESEND_AFTER_MS;
            electable.contains(&it.node) && waited_ms < COMPARE_WAIT_MS && silent_ms < SILENCE_MS
        };
        let outside = || self.ends.iter().filter(may_take_over);
        match outside().chain(ends()).max_by_key(|it| it.end) {
            Some(longest) if longest.end > own => Outcome::HandOver(longest.node),
            _ if outside().count() < electable.len() && waited_ms < ISR_LAG_MS => Outcome::Wait,
            _ if ends().count() == others.len() || waited_ms >= COMPARE_WAIT_MS => Outcome::Lead,
            Some(_) if waited_ms >= ISR_LAG_MS => Outcome::Lead,
            _ => Outcome::Wait,
        }
    }
}

impl Replica {
    /// Subjects this replica to rule R16 until it has caught up with a leader. The caller must
    /// propose the commands of [`Replica::take_transfer`].
    #[doc(hidden)]
    #[must_use]
    pub fn unverified(mut self) -> Self {
        self.is_verified = false;
        self
    }

    /// Takes the command that passes the leadership to a replica with a longer log, if it is due.
    #[doc(hidden)]
    pub fn take_transfer(&mut self) -> Option<ClusterCommand> {
        let queue = self.queue;
        let epoch = self.promised;
        let candidacy = self.candidacy_mut()?;
        let (to, _) = candidacy.successor?;
        // This replica has delivered nothing in its epoch.
        let transfer = ClusterCommand::Transfer { queue, to, epoch, stopped: true };
        std::mem::take(&mut candidacy.is_transfer_due).then_some(transfer)
    }

    /// Handles an assignment that names this replica as the leader, while it does not lead.
    pub(super) fn on_elected(
        &mut self,
        assignment: &Arc<QueueAssignment>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        // Nothing precedes the first epoch.
        let must_compare = !self.is_verified
            && assignment.epoch > Epoch(1)
            && !Regression::TrustsRestoredLog.is_planted();
        match &mut self.role {
            Role::Follower(follower) if must_compare => {
                if follower.candidacy.is_none() {
                    follower.candidacy = Some(Box::default());
                    self.ask_for_ends(now, fx);
                }
                self.review_candidacy(now, fx);
            }
            _ => self.become_leader(assignment, now, fx),
        }
    }

    /// Records the end of another replica's log.
    pub(super) fn on_log_end(&mut self, conflict: &Conflict, now: Timestamp, fx: &mut Effects) {
        let replica = self.assignment.as_ref().and_then(|it| it.replica(conflict.node));
        let is_current =
            conflict.epoch == self.promised && replica.is_some_and(|it| it.rid == conflict.rid);
        if is_current && let Some(candidacy) = self.candidacy_mut() {
            let node = conflict.node;
            let end = conflict.end;
            let round = candidacy.n_rounds;
            candidacy.ends.retain(|it| it.node != node);
            candidacy.ends.push(LogEnd { node, end, round });
            self.review_candidacy(now, fx);
        }
    }

    /// Returns when an elected replica that does not lead yet asks again.
    pub(super) fn candidacy_deadline(&self) -> Option<Timestamp> {
        Some(self.candidacy()?.asked_at.plus(RESEND_AFTER_MS))
    }

    pub(super) fn tick_candidacy(&mut self, now: Timestamp, fx: &mut Effects) {
        let is_due = self.candidacy_deadline().is_some_and(|at| at <= now);
        if is_due && let Some(candidacy) = self.candidacy_mut() {
            candidacy.n_rounds += 1;
            self.ask_for_ends(now, fx);
            self.review_candidacy(now, fx);
        }
    }

    /// Asks the in-sync and electable replicas that have not responded yet, or have a longer log.
    fn ask_for_ends(&mut self, now: Timestamp, fx: &mut Effects) {
        let queue = self.queue;
        let leader = self.node;
        let epoch = self.promised;
        let own = self.log.end();
        let (Some(assignment), Some(candidacy)) = (self.assignment.clone(), self.candidacy_mut())
        else {
            return;
        };
        candidacy.asked_at = now;
        for replica in assignment.replicas.iter().filter(|it| assignment.is_complete(it.node)) {
            let is_settled = |it: &LogEnd| it.node == replica.node && it.end <= own;
            if replica.node != leader && !candidacy.ends.iter().any(is_settled) {
                let rid = replica.rid;
                let prev = Position { epoch, index: BEYOND_EVERY_LOG };
                let commit = OpIndex(0);
                let probe = Append { queue, rid, epoch, leader, prev, entries: Vec::new(), commit };
                fx.sends.push((replica.node, ReplicaMessage::Append(probe)));
            }
        }
    }

    fn review_candidacy(&mut self, now: Timestamp, fx: &mut Effects) {
        let me = self.node;
        let own = self.log.end();
        let (Some(assignment), Some(candidacy)) = (self.assignment.clone(), self.candidacy_mut())
        else {
            return;
        };
        let others: Vec<_> = assignment.in_sync().filter(|node| *node != me).collect();
        match candidacy.outcome(own, &others, &Vec::from_iter(assignment.electable())) {
            Outcome::Lead => self.become_leader(&assignment, now, fx),
            Outcome::Wait => candidacy.successor = None,
            Outcome::HandOver(to) => {
                let round = candidacy.n_rounds;
                let is_recent = |(_, at): (NodeId, u64)| round < at + TRANSFER_EVERY_ROUNDS;
                if !candidacy.successor.is_some_and(is_recent) {
                    (candidacy.successor, candidacy.is_transfer_due) = (Some((to, round)), true);
                }
            }
        }
    }

    /// Ends the comparison, because the assignment no longer names this replica as the leader.
    pub(super) fn end_candidacy(&mut self) {
        if let Role::Follower(follower) = &mut self.role {
            follower.candidacy = None;
        }
    }

    fn candidacy(&self) -> Option<&Candidacy> {
        let Role::Follower(follower) = &self.role else { return None };
        follower.candidacy.as_deref()
    }

    fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        let Role::Follower(follower) = &mut self.role else { return None };
        follower.candidacy.as_deref_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: OpIndex(index) }
    }

    /// Returns the outcome for a log that ends at index 5 of epoch 2, with nodes 2 and 3 in sync.
    fn outcome(ends: &[(u64, Position)], waited_ms: u64) -> Outcome {
        let ends = ends.iter().map(|&(node, end)| LogEnd { node: NodeId(node), end, round: 0 });
        let ends = ends.collect();
        let candidacy =
            Candidacy { ends, n_rounds: waited_ms / RESEND_AFTER_MS, ..Candidacy::default() };
        candidacy.outcome(at(2, 5), &[NodeId(2), NodeId(3)], &[])
    }

    #[test]
    fn longest_log_in_the_isr_leads() {
        assert_eq!(outcome(&[(2, at(2, 5)), (3, at(1, 9))], 0), Outcome::Lead);
        assert_eq!(outcome(&[(2, at(2, 6))], COMPARE_WAIT_MS), Outcome::HandOver(NodeId(2)));
        assert_eq!(outcome(&[(2, at(2, 9)), (3, at(3, 4))], 0), Outcome::HandOver(NodeId(3)));
        assert_eq!(outcome(&[(2, at(2, 5)), (3, at(2, 5)), (4, at(2, 9))], 0), Outcome::Lead);
    }

    #[test]
    fn sole_in_sync_replica_yields_to_an_electable_one_with_a_longer_log() {
        let outcome = |end: Option<Position>, waited_ms: u64| {
            let ends = Vec::from_iter(end.map(|end| LogEnd { node: NodeId(3), end, round: 0 }));
            let n_rounds = waited_ms / RESEND_AFTER_MS;
            Candidacy { ends, n_rounds, ..Candidacy::default() }.outcome(
                at(2, 5),
                &[],
                &[NodeId(3)],
            )
        };
        assert_eq!(outcome(Some(at(2, 6)), 0), Outcome::HandOver(NodeId(3)));
        assert_eq!(outcome(Some(at(2, 6)), SILENCE_MS - 1), Outcome::HandOver(NodeId(3)));
        assert_eq!(outcome(Some(at(2, 6)), SILENCE_MS), Outcome::Lead);
        assert_eq!(outcome(Some(at(2, 5)), 0), Outcome::Lead);
        assert_eq!((outcome(None, 0), outcome(None, ISR_LAG_MS)), (Outcome::Wait, Outcome::Lead));
    }

    #[test]
    fn wait_is_short_after_one_response_and_long_without_any() {
        assert_eq!(outcome(&[(2, at(2, 5))], ISR_LAG_MS - 1), Outcome::Wait);
        assert_eq!(outcome(&[(2, at(2, 5))], ISR_LAG_MS), Outcome::Lead);
        assert_eq!(outcome(&[], COMPARE_WAIT_MS - 1), Outcome::Wait);
        assert_eq!(outcome(&[], COMPARE_WAIT_MS), Outcome::Lead);
    }
}
