//! Tracks which nodes may be serving clients. This node confirms a transient topology change only
//! after all of them have acknowledged it, and serves no client before it has heard from all of
//! them.
//!
//! A live node is waited for without a timeout, because it would confirm publishes that it routes
//! without the missing binding, and may have bindings that this node lacks. The wait ends when the
//! node acknowledges, directly or through another node, or when it is fenced.
//!
//! The exception is a process that has said in a handshake that it is still starting. It will find
//! this node running, and so waits for it.

use std::collections::{BTreeMap, BTreeSet};

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::liveness::LEASE_AFTER_FENCE_MS;
use leveret_engine::Timestamp;

use super::registry::Member;

#[derive(Default)]
pub(crate) struct Expected {
    /// The time of the last lease renewal. The leases of fenced peers expire only by this time, so
    /// a partitioned node keeps waiting for them.
    now: Timestamp,
    /// Processes that this node or one of its peers has exchanged frames with.
    heard: BTreeSet<Incarnation>,
    /// The latest process of each node that was found starting, or replaced by one that was.
    starting: BTreeMap<NodeId, Incarnation>,
    /// When this node has last returned from a fence, or may have.
    returned_at: Timestamp,
    /// Fenced nodes, even if forgotten, with the time by which their lease has certainly expired.
    leased_until: BTreeMap<NodeId, Timestamp>,
    /// Nodes that were fenced at an unknown time. The next lease renewal dates them.
    undated: BTreeSet<NodeId>,
}

impl Expected {
    pub(super) fn note_heard(&mut self, process: Incarnation) {
        self.heard.insert(process);
    }

    pub(super) fn has_heard(&self, process: Incarnation) -> bool {
        self.heard.contains(&process)
    }

    /// Records that a dial at `asked_at` has found a process that exchanges no frames yet.
    pub(super) fn note_starting(&mut self, member: &Member, asked_at: Timestamp) {
        if asked_at > self.returned_at {
            self.starting.insert(member.node, member.incarnation);
        }
    }

    /// Waits again for the processes found starting so far, which do not wait for a fenced node.
    pub(super) fn note_return(&mut self, now: Timestamp) {
        self.starting.clear();
        self.returned_at = now;
    }

    /// Records that a node was fenced at about `now`, while its lease may still have been valid.
    pub(super) fn note_early_fence(&mut self, node: NodeId, now: Timestamp) {
        self.leased_until.insert(node, now.max(self.now).plus(LEASE_AFTER_FENCE_MS));
    }

    /// Records that a node may have been fenced a moment ago.
    pub(super) fn note_unseen_fence(&mut self, node: NodeId) {
        self.undated.insert(node);
    }

    /// Advances the timeouts at a lease renewal.
    pub(super) fn tick(&mut self, now: Timestamp) {
        self.now = now;
        while let Some(node) = self.undated.pop_first() {
            self.note_early_fence(node, now);
        }
        self.leased_until.retain(|_, until| now < *until);
    }

    /// The nodes to wait for, besides `me`.
    pub(super) fn nodes(&self, members: &[Member], me: NodeId) -> Vec<NodeId> {
        // Require a majority: a process of 0.4.0 or earlier stops waiting for a node that the
        // majority has not heard from.
        let live = || members.iter().filter(|it| it.is_live);
        let n_heard = live().filter(|it| it.node == me || self.has_heard(it.incarnation)).count();
        let has_majority = 2 * n_heard > live().count();
        let may_serve = |Member { node, incarnation, is_live }: &Member| {
            let is_starting = has_majority && self.starting.get(node) == Some(incarnation);
            *is_live && (self.has_heard(*incarnation) || !is_starting)
        };
        let mut nodes = self.undated.clone();
        nodes.extend(self.leased_until.keys().copied());
        nodes.extend(members.iter().filter(|it| may_serve(it)).map(|it| it.node));
        nodes.remove(&me);
        nodes.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, process: u64) -> Member {
        Member { node: NodeId(node), incarnation: Incarnation(process), is_live: true }
    }

    #[test]
    fn starting_process_is_skipped_only_once_a_majority_is_heard() {
        let members = [1, 2, 3].map(|n| member(n, n));
        let mut expected = Expected::default();
        expected.note_starting(&members[2], Timestamp(1));
        assert_eq!(expected.nodes(&members, NodeId(1)), [NodeId(2), NodeId(3)]);
        expected.note_heard(Incarnation(2));
        assert_eq!(expected.nodes(&members, NodeId(1)), [NodeId(2)]);
        let restarted = [member(1, 1), member(2, 2), member(3, 4)];
        assert_eq!(expected.nodes(&restarted, NodeId(1)), [NodeId(2), NodeId(3)]);
        expected.note_heard(Incarnation(3));
        assert_eq!(expected.nodes(&members, NodeId(1)), [NodeId(2), NodeId(3)]);
    }
}
