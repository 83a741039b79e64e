//! Tracks which nodes may be serving clients. This node confirms a transient topology change only
//! after all of them have acknowledged it, and serves no client before it has heard from all of
//! them.
//!
//! A live node that has ever exchanged frames is waited for without a timeout, because it would
//! confirm publishes that it routes without the missing binding. The wait ends when the node
//! acknowledges, directly or through another node, or when it is fenced.

use std::collections::{BTreeMap, BTreeSet};

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::liveness::{LEASE_AFTER_FENCE_MS, LEASE_OVER_MS};
use leveret_engine::Timestamp;

use super::registry::Member;

/// How long to wait for a live process that no node has heard from, in milliseconds. Such a process
/// is still starting, and serves no client until its peers have heard from it.
pub(crate) const EXPECTED_MS: u64 = LEASE_OVER_MS;

#[derive(Default)]
pub(crate) struct Expected {
    /// The time of the last lease renewal. Timeouts advance only with leases, so a partitioned node
    /// never stops waiting for a peer.
    now: Timestamp,
    /// Processes that this node or one of its peers has exchanged frames with.
    heard: BTreeSet<Incarnation>,
    /// For each live process not in `heard`, the first lease renewal at which it was missing.
    unheard_since: BTreeMap<Incarnation, Timestamp>,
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

    /// Records that a node was fenced at about `now`, while its lease may still have been valid.
    pub(super) fn note_early_fence(&mut self, node: NodeId, now: Timestamp) {
        self.leased_until.insert(node, now.max(self.now).plus(LEASE_AFTER_FENCE_MS));
    }

    /// Records that a node may have been fenced a moment ago.
    pub(super) fn note_unseen_fence(&mut self, node: NodeId) {
        self.undated.insert(node);
    }

    /// Advances the timeouts at a lease renewal.
    pub(super) fn tick(&mut self, members: &[Member], now: Timestamp) {
        self.now = now;
        while let Some(node) = self.undated.pop_first() {
            self.note_early_fence(node, now);
        }
        self.leased_until.retain(|_, until| now < *until);
        let since = |process| self.unheard_since.get(&process).copied().unwrap_or(now);
        let unheard = members.iter().filter(|it| it.is_live && !self.has_heard(it.incarnation));
        self.unheard_since = unheard.map(|it| (it.incarnation, since(it.incarnation))).collect();
    }

    /// The nodes to wait for, besides `me`.
    pub(super) fn nodes(&self, members: &[Member], me: NodeId) -> Vec<NodeId> {
        // Require a majority: this node learns which processes have started only from the peers
        // that it has heard from.
        let live = || members.iter().filter(|it| it.is_live);
        let n_heard = live().filter(|it| it.node == me || self.has_heard(it.incarnation)).count();
        let has_majority = 2 * n_heard > live().count();
        let may_serve = |Member { incarnation, is_live, .. }: &Member| {
            let since = self.unheard_since.get(incarnation);
            let is_starting =
                has_majority && since.is_some_and(|since| self.now.since(*since) >= EXPECTED_MS);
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

    #[test]
    fn unheard_process_times_out_only_once_a_majority_is_heard() {
        let member = |n| Member { node: NodeId(n), incarnation: Incarnation(n), is_live: true };
        let (members, mut expected) = ([1, 2, 3].map(member), Expected::default());
        expected.tick(&members, Timestamp(0));
        expected.tick(&members, Timestamp(EXPECTED_MS));
        assert_eq!(expected.nodes(&members, NodeId(1)), [NodeId(2), NodeId(3)]);
        expected.note_heard(Incarnation(2));
        assert_eq!(expected.nodes(&members, NodeId(1)), [NodeId(2)]);
        expected.note_heard(Incarnation(3));
        assert_eq!(expected.nodes(&members, NodeId(1)), [NodeId(2), NodeId(3)]);
    }
}
