//! Finds the nodes that send heartbeats but cannot do their work, and chooses which to *exclude*.
//!
//! Every node reports its connections and its disk to the Raft leader. A *fault* is a stalled disk,
//! or a partial partition: two running nodes without a connection. An excluded node gets no lease,
//! is fenced if the fault outlasts its last lease, and stays fenced while the fault lasts. The live
//! nodes therefore all reach each other, and every queue leader among them can be used through any
//! node. Where no node can be excluded, the queue leaders [move](moves) instead.

mod moves;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use leveret_model::Timestamp;
use serde::{Deserialize, Serialize};

use self::moves::Cuts;
use super::LEASE_OVER_MS;
use crate::ids::{Incarnation, NodeId};
use crate::metadata::{ClusterCommand, Metadata, NodeInfo, NodeRole, NodeState, PromotionPolicy};

/// How long a fault must last without a break before it counts, in milliseconds. A connection that
/// is only reset reconnects well within it.
const FAULT_AFTER_MS: u64 = 5_000;

/// How long a fault that counts must be absent before it has ended, in milliseconds.
const HEALED_AFTER_MS: u64 = 2_000;

/// How long a report is valid, in milliseconds: four heartbeats.
const REPORT_VALID_MS: u64 = 2_000;

/// How long an excluded node must be free of faults before it is unfenced, in milliseconds. The
/// time doubles with each further exclusion, up to [`PROBATION_MAX_MS`].
const PROBATION_MS: u64 = 2_000;
const PROBATION_MAX_MS: u64 = 64_000;

/// How long after its last fault a node's exclusions are forgotten, in milliseconds.
const FORGIVE_AFTER_MS: u64 = 600_000;

/// The state of a node's connections and disk, which it sends to the Raft leader with each
/// heartbeat from feature level 1 on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The peers with which the node exchanges frames in both directions.
    pub linked: Vec<NodeId>,
    /// Whether the node's group commits have stopped completing.
    pub is_disk_stalled: bool,
}

/// The partial partitions of a cluster, as the Raft leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partitions {
    /// The pairs of running nodes without a connection, each with the lower id first.
    pub pairs: Vec<(NodeId, NodeId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Disk(NodeId),
    /// The lower id is first.
    Partition(NodeId, NodeId),
}

impl Fault {
    fn nodes(self) -> [NodeId; 2] {
        match self {
            Self::Disk(node) => [node, node],
            Self::Partition(a, b) => [a, b],
        }
    }

    fn involves(self, node: NodeId) -> bool {
        self.nodes().contains(&node)
    }
}

/// The first and the last time at which a fault was seen.
#[derive(Clone, Copy, Debug)]
struct Seen {
    first: Timestamp,
    last: Timestamp,
}

impl Seen {
    fn lasted_ms(self) -> u64 {
        self.last.since(self.first)
    }
}

#[derive(Clone, Debug)]
struct Received {
    incarnation: Incarnation,
    report: HealthReport,
    at: Timestamp,
}

/// The wait of a node that has been excluded.
#[derive(Clone, Copy, Debug)]
struct Probation {
    wait_ms: u64,
    last_fault: Timestamp,
}

/// The controller's view of the nodes' connections and disks.
#[derive(Clone, Debug, Default)]
pub(super) struct HealthMonitor {
    reports: BTreeMap<NodeId, Received>,
    faults: BTreeMap<Fault, Seen>,
    /// The live nodes that get no lease, and since when.
    excluded: BTreeMap<NodeId, Timestamp>,
    probations: BTreeMap<NodeId, Probation>,
    /// The faults that call for an exclusion, but for which no node can be excluded.
    unresolved: Vec<Fault>,
    /// The current unbroken series of updates.
    updates: Option<Seen>,
    partitions: Partitions,
}

impl HealthMonitor {
    pub(super) fn report(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        report: HealthReport,
        at: Timestamp,
    ) {
        // A Raft leader that is elected again gets reports before its first update. Its partitions
        // date from its earlier term until then.
        self.updates.take_if(|seen| at.since(seen.last) >= REPORT_VALID_MS);
        self.reports.insert(node, Received { incarnation, report, at });
    }

    /// Updates the faults and the exclusions. A fault excludes a node `patience_ms` after it has
    /// begun to count.
    pub(super) fn update(&mut self, metadata: &Metadata, patience_ms: u64, now: Timestamp) {
        let unbroken = self.updates.filter(|seen| now.since(seen.last) < REPORT_VALID_MS);
        self.updates = Some(Seen { first: unbroken.map_or(now, |seen| seen.first), last: now });
        self.reports.retain(|node, received| {
            let is_current = |it: &NodeInfo| {
                it.incarnation == received.incarnation && it.state != NodeState::Stopped
            };
            now.since(received.at) < REPORT_VALID_MS && metadata.node(*node).is_some_and(is_current)
        });
        for fault in self.reported_faults(metadata) {
            self.faults.entry(fault).or_insert(Seen { first: now, last: now }).last = now;
        }
        self.faults.retain(|_, seen| {
            let counts = seen.lasted_ms() >= FAULT_AFTER_MS;
            seen.last == now || counts && now.since(seen.last) < HEALED_AFTER_MS
        });
        for (node, probation) in &mut self.probations {
            let serves = |it: &NodeId| it == node || metadata.is_live(*it);
            if self.faults.keys().any(|it| it.involves(*node) && it.nodes().iter().all(serves)) {
                probation.last_fault = now;
            }
        }
        self.probations.retain(|_, it| now.since(it.last_fault) < FORGIVE_AFTER_MS);
        self.update_partitions();
        self.update_exclusions(metadata, patience_ms, now);
    }

    /// Returns the faults in the current reports. A node that neither reports nor has a connection
    /// to a node that does is starting, paused or down, and has no faults.
    fn reported_faults(&self, metadata: &Metadata) -> BTreeSet<Fault> {
        let linked = self.reports.values().flat_map(|it| &it.report.linked);
        let mut running: BTreeSet<_> = self.reports.keys().chain(linked).copied().collect();
        running.retain(|id| metadata.node(*id).is_some_and(|it| it.state != NodeState::Stopped));
        let mut faults = BTreeSet::new();
        for (&node, Received { report, .. }) in &self.reports {
            faults.extend(report.is_disk_stalled.then_some(Fault::Disk(node)));
            let missing = running.iter().filter(|it| **it != node && !report.linked.contains(it));
            faults.extend(missing.map(|&peer| Fault::Partition(node.min(peer), node.max(peer))));
        }
        faults
    }

    /// Returns a voter that is connected to a majority of the voters, if a partition leaves the
    /// Raft leader without one.
    pub(super) fn successor(&self, leader: NodeId, voters: &[NodeId]) -> Option<NodeId> {
        let has_majority = |node: NodeId| {
            let linked = &self.reports.get(&node)?.report.linked;
            let reached = voters.iter().filter(|it| **it == node || linked.contains(it));
            Some(2 * reached.count() > voters.len())
        };
        let is_cut = self.partitions.pairs.iter().any(|(a, b)| [*a, *b].contains(&leader));
        let needs_one = is_cut && has_majority(leader) == Some(false);
        voters.iter().copied().find(|voter| needs_one && has_majority(*voter) == Some(true))
    }

    fn update_partitions(&mut self) {
        let pairs = self.faults.iter().filter_map(|(fault, seen)| match *fault {
            Fault::Partition(a, b) if seen.lasted_ms() >= FAULT_AFTER_MS => Some((a, b)),
            _ => None,
        });
        self.partitions.pairs = pairs.collect();
    }

    /// Excludes nodes until no fault is left among the others, or until they are the smallest
    /// majority. A node that does not report is left to the heartbeat timeout.
    fn update_exclusions(&mut self, metadata: &Metadata, patience_ms: u64, now: Timestamp) {
        let is_judged = |node: &NodeId| {
            // The reports of a very distant node have gaps, which must not restart its exclusion.
            metadata.is_live(*node) && (self.reports.contains_key(node) || self.is_excluded(*node))
        };
        let due = self.faults.iter().filter(|(fault, seen)| {
            seen.lasted_ms() >= FAULT_AFTER_MS.saturating_add(patience_ms)
                && fault.nodes().iter().all(is_judged)
        });
        let mut open: Vec<Fault> = due.map(|(fault, _)| *fault).collect();
        self.excluded.retain(|node, _| open.iter().any(|fault| fault.involves(*node)));
        loop {
            open.retain(|fault| !fault.nodes().iter().any(|it| self.excluded.contains_key(it)));
            let n_left = n_live(metadata).saturating_sub(self.excluded.len() + 1);
            if !is_majority(n_left, metadata) {
                break;
            }
            let Some(node) = self.choose(&open, metadata) else { break };
            self.exclude(node, metadata, now);
        }
        self.unresolved = open;
    }

    /// Returns the transfers that move queue leaders away from the unresolved partitions.
    pub(super) fn leader_moves(&self, metadata: &Metadata) -> Vec<ClusterCommand> {
        let is_serving = |node: &NodeId| metadata.is_live(*node) && !self.is_excluded(*node);
        let cut = |fault: &Fault| match *fault {
            Fault::Partition(a, b) if is_serving(&a) && is_serving(&b) => Some([a, b]),
            _ => None,
        };
        let lasting = Cuts(self.unresolved.iter().filter_map(cut).collect());
        if lasting.0.is_empty() {
            return Vec::new();
        }
        let all = Cuts(self.faults.keys().filter_map(cut).collect());
        // A node in maintenance mode would hand the leaders back.
        let is_fit = |node: &NodeId| {
            metadata.node(*node).is_some_and(|it| it.state == NodeState::Up)
                && !self.is_excluded(*node)
                && !self.faults.contains_key(&Fault::Disk(*node))
        };
        let fit = self.reports.keys().copied().filter(is_fit).collect();
        let moves = moves::plan(&lasting, &all, &fit, metadata);
        if !moves.is_empty() {
            let n_queues = moves.len();
            tracing::warn!(n_queues, "moving queue leaders away from a partial partition");
        }
        moves
    }

    /// Chooses the node to exclude for the `open` faults: the one with the most faults, and then
    /// the one whose queues suffer least. No node stands in for a peer with more faults.
    fn choose(&self, open: &[Fault], metadata: &Metadata) -> Option<NodeId> {
        let is_serving =
            |node: &NodeId| metadata.is_live(*node) && !self.excluded.contains_key(node);
        // The connections of one node fail at different times, so younger faults count here too.
        let count_faults = |node: NodeId| {
            let own = self.faults.keys().filter(|fault| fault.involves(node));
            own.filter(|fault| fault.nodes().iter().all(is_serving)).count()
        };
        let mut candidates = BTreeSet::new();
        for [a, b] in open.iter().map(|fault| fault.nodes()) {
            let most = count_faults(a).max(count_faults(b));
            candidates.extend([a, b].into_iter().filter(|node| count_faults(*node) == most));
        }
        let ranked = candidates.into_iter().filter_map(|node| {
            let n_faults = count_faults(node);
            let has_disk = !open.contains(&Fault::Disk(node));
            let info = metadata.node(node)?;
            let n_down = n_queues_down_without(node, metadata)?;
            let has_data = info.role == NodeRole::Data;
            Some(((has_disk, Reverse(n_faults), n_down, has_data, info.n_leaders), Reverse(node)))
        });
        ranked.min().map(|(_, Reverse(node))| node)
    }

    fn exclude(&mut self, node: NodeId, metadata: &Metadata, now: Timestamp) {
        let before = self.probations.get(&node);
        let wait_ms = before.map_or(PROBATION_MS, |it| (2 * it.wait_ms).min(PROBATION_MAX_MS));
        self.probations.insert(node, Probation { wait_ms, last_fault: now });
        self.excluded.insert(node, now);
        let reason = match self.faults.contains_key(&Fault::Disk(node)) {
            true => "its disk is stalled",
            false => "it cannot reach all other nodes",
        };
        let name = metadata.node(node).map(|it| &*it.name);
        tracing::warn!(%node, name, "taking a node out of service because {reason}");
    }

    pub(super) fn is_excluded(&self, node: NodeId) -> bool {
        self.excluded.contains_key(&node)
    }

    /// Returns whether a node has been excluded for so long that its last lease has expired, and
    /// still shows a fault. An operator who has ended the fault does not expect a fence.
    pub(super) fn must_fence(&self, node: NodeId, now: Timestamp) -> bool {
        self.excluded.get(&node).is_some_and(|since| now.since(*since) >= LEASE_OVER_MS)
            && self.faults.iter().any(|(fault, seen)| fault.involves(node) && seen.last == now)
    }

    /// Returns whether a fenced node may serve beside the live nodes and those in `returning`.
    /// While these are no majority, any node may: the fault could be theirs.
    pub(super) fn may_return(
        &self,
        node: NodeId,
        returning: &[NodeId],
        metadata: &Metadata,
        now: Timestamp,
    ) -> bool {
        let serves = |it: &NodeId| *it == node || metadata.is_live(*it) || returning.contains(it);
        let matters = |fault: &Fault| fault.involves(node) && fault.nodes().iter().all(serves);
        let is_on_probation = |it: &Probation| now.since(it.last_fault) < it.wait_ms;
        !is_majority(n_live(metadata) + returning.len(), metadata)
            || !self.faults.keys().any(matters)
                && !self.probations.get(&node).is_some_and(is_on_probation)
            || returning.is_empty() && self.can_replace_culprit(node, metadata)
    }

    /// Returns whether one live node has all the faults, and stays only because the others are no
    /// majority without the fenced `node`.
    fn can_replace_culprit(&self, node: NodeId, metadata: &Metadata) -> bool {
        let Some(first) = self.unresolved.first() else { return false };
        let serves = |it: &NodeId| *it == node || metadata.is_live(*it);
        let among_serving = || self.faults.keys().filter(|it| it.nodes().iter().all(serves));
        let is_culprit = |other: &NodeId| {
            among_serving().all(|fault| fault.involves(*other))
                && n_queues_down_without(*other, metadata).is_some()
        };
        self.reports.contains_key(&node) && first.nodes().iter().any(is_culprit)
    }

    /// Returns the partial partitions, or `None` if this monitor has not watched long enough to
    /// know them all.
    pub(super) fn partitions(&self) -> Option<&Partitions> {
        let is_warm = self.updates?.lasted_ms() >= FAULT_AFTER_MS + REPORT_VALID_MS;
        is_warm.then_some(&self.partitions)
    }
}

fn n_live(metadata: &Metadata) -> usize {
    metadata.nodes().filter(|(_, node)| node.is_live()).count()
}

fn is_majority(n_nodes: usize, metadata: &Metadata) -> bool {
    2 * n_nodes > metadata.nodes().count()
}

/// Returns how many queues would have no leader if `node` were fenced, or `None` if that would
/// promote an out-of-sync replica and so lose confirmed messages.
fn n_queues_down_without(node: NodeId, metadata: &Metadata) -> Option<u64> {
    let mut n_down = 0;
    for (id, queue) in metadata.queues().filter(|(_, queue)| queue.is_led_by(node)) {
        if !metadata.can_spare(id, node) {
            if queue.replicas.len() > 1 && queue.placement.on_failure == PromotionPolicy::Always {
                return None;
            }
            n_down += 1;
        }
    }
    Some(n_down)
}

#[cfg(test)]
mod tests;
