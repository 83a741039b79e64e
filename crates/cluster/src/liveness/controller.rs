//! The failure detector on the Raft leader. It fences nodes whose heartbeats stop, and unfences
//! them when they return. It also restores the replica counts of quorum queues and streams.
//!
//! Its decisions are ordinary Raft commands. Two nodes that both believe they are the leader do no
//! harm, because only one of them can commit.

use super::health::{HealthMonitor, HealthReport, Partitions};
use super::restorer::Restorer;
use super::{LEASE_MS, LEASE_OVER_MS};
use crate::ids::{Incarnation, NodeId};
use crate::metadata::{ClusterCommand, Metadata, NodeState};
use leveret_model::Timestamp;
use std::collections::BTreeMap;

/// The heartbeat interval of every node, in milliseconds.
pub const HEARTBEAT_MS: u64 = 500;

/// How long a node may be silent before it is fenced, in milliseconds. It exceeds
/// [`LEASE_MS`], so the node has stopped delivering by then. This is the default
/// and the minimum of [`Controller::set_node_timeout`].
pub const FENCE_AFTER_MS: u64 = 4_000;

/// How long a node may be silent before it is fenced if its host refuses connections, in
/// milliseconds. That usually means the process has exited, but it may be a firewall. The node
/// has stopped delivering by then, except below feature level 3, but may still serve clients.
pub const GONE_AFTER_MS: u64 = 1_000;

/// The silence that a new controller assumes for every node, in milliseconds. Leases granted by the
/// previous controller still expire before this one fences a node.
const INITIAL_SILENCE_MS: u64 = 1_000;

/// The most silence that a new controller assumes for a node, in milliseconds. With more, it could
/// declare a lease over that the previous controller has granted.
const KNOWN_SILENCE_MAX_MS: u64 = FENCE_AFTER_MS - (LEASE_OVER_MS - INITIAL_SILENCE_MS);

/// How long the lease of a node can outlast its fencing, in milliseconds.
#[doc(hidden)]
pub const LEASE_AFTER_FENCE_MS: u64 = LEASE_OVER_MS - GONE_AFTER_MS;

/// How long a fenced node must send heartbeats before it is unfenced, in milliseconds. This keeps a
/// flapping node from moving leaders around.
const STEADY_FOR_MS: u64 = 2_000;

/// How long a node may be down before other nodes take its Raft vote, and its replicas of quorum
/// queues, streams and queues with `ha-mode: exactly`, in milliseconds.
// rabbitmq: ha-mode exactly, which replaces a mirror at once
pub const REPLACE_AFTER_MS: u64 = 60_000;

/// How often a node's last fsynced group commit is recorded in Raft, in milliseconds. A node can
/// lose up to this much of its disk undetected if the controller changes meanwhile.
const NOTE_DURABLE_AFTER_MS: u64 = 10_000;

/// The Raft leader's view of node liveness.
#[derive(Clone, Debug, Default)]
pub struct Controller {
    liveness: BTreeMap<NodeId, NodeLiveness>,
    /// How much longer than [`FENCE_AFTER_MS`] a node may be silent, in milliseconds.
    extra_timeout_ms: u64,
    /// The last time at which each node may have been granted a long lease.
    long_leases: BTreeMap<NodeId, Timestamp>,
    health: HealthMonitor,
    restorer: Restorer,
}

#[derive(Clone, Copy, Debug)]
struct NodeLiveness {
    incarnation: Incarnation,
    /// The time of the last heartbeat, or when the first one was expected.
    last: Timestamp,
    /// Whether a heartbeat has arrived since the node started or was fenced.
    alive: bool,
    /// Whether the last tick has decided to fence the node. That entry may not be in the log yet,
    /// so the node could renew its lease without applying it.
    is_being_fenced: bool,
    /// The start of the current unbroken series of heartbeats.
    steady_since: Timestamp,
    durable: u64,
    recorded_at: Timestamp,
}

impl NodeLiveness {
    /// Returns the state of a node that has not sent a heartbeat yet.
    fn expected(incarnation: Incarnation, now: Timestamp) -> Self {
        Self {
            incarnation,
            last: now,
            alive: false,
            is_being_fenced: false,
            steady_since: now,
            durable: 0,
            recorded_at: now,
        }
    }
}

impl Controller {
    /// Creates the controller of a new Raft leader. It assumes that every node sent a heartbeat
    /// recently.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long a node may be silent before it is fenced. The minimum is [`FENCE_AFTER_MS`].
    /// The lease duration is the same on all nodes and releases, so it has expired by then
    /// whichever node is the controller.
    pub fn set_node_timeout(&mut self, timeout_ms: u64) {
        self.extra_timeout_ms = timeout_ms.saturating_sub(FENCE_AFTER_MS);
    }

    /// Tells a new controller when a node was last known to run.
    pub(crate) fn expect(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        heard_at: Timestamp,
        now: Timestamp,
    ) {
        let last = heard_at.max(Timestamp(now.0.saturating_sub(KNOWN_SILENCE_MAX_MS)));
        self.liveness.insert(node, NodeLiveness::expected(incarnation, last));
    }

    /// Records that the controller has not run for `paused_ms`. That time does not count as
    /// silence, because heartbeats may have waited to be read.
    pub(crate) fn note_pause(&mut self, paused_ms: u64, now: Timestamp) {
        for liveness in self.liveness.values_mut() {
            liveness.last = liveness.last.plus(paused_ms).min(now);
        }
    }

    /// Records a heartbeat. `durable` is the node's last fsynced group commit.
    pub fn heartbeat(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        durable: u64,
        now: Timestamp,
    ) {
        let liveness =
            self.liveness.entry(node).or_insert_with(|| NodeLiveness::expected(incarnation, now));
        if incarnation > liveness.incarnation {
            *liveness = NodeLiveness::expected(incarnation, now);
        }
        if incarnation == liveness.incarnation {
            if !liveness.alive || now.since(liveness.last) >= FENCE_AFTER_MS {
                liveness.steady_since = now;
            }
            (liveness.alive, liveness.last) = (true, now);
            liveness.durable = liveness.durable.max(durable);
        }
    }

    /// Records that a node may deliver for the whole of a lease that is granted now.
    #[doc(hidden)]
    pub fn note_long_lease(&mut self, node: NodeId, now: Timestamp) {
        self.long_leases.insert(node, now);
    }

    /// Records the state of a node's connections and disk.
    pub fn report(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        report: HealthReport,
        now: Timestamp,
    ) {
        self.health.report(node, incarnation, report, now);
    }

    /// Returns whether a node's heartbeat may be acknowledged. It may not while the node is about
    /// to be fenced.
    #[must_use]
    pub fn grants_lease(&self, node: NodeId) -> bool {
        !self.health.is_excluded(node)
            && !self.liveness.get(&node).is_some_and(|it| it.is_being_fenced)
    }

    /// Returns the partial partitions, or `None` while this controller is too new to know them.
    #[must_use]
    pub fn partitions(&self) -> Option<&Partitions> {
        self.health.partitions()
    }

    /// Returns the voter that should lead instead of `leader`, which a partial partition has cut
    /// from the majority. Its remaining followers would otherwise never vote for another node.
    #[must_use]
    pub fn successor(&self, leader: NodeId, voters: &[NodeId]) -> Option<NodeId> {
        self.health.successor(leader, voters)
    }

    /// Returns whether a node has sent a heartbeat within the last lease period.
    #[must_use]
    pub fn hears(&self, node: NodeId, now: Timestamp) -> bool {
        self.liveness.get(&node).is_some_and(|it| it.alive && now.since(it.last) < LEASE_MS)
    }

    /// Returns the commands to commit now. `is_gone` returns whether a node's host refuses
    /// connections.
    pub fn tick(
        &mut self,
        metadata: &Metadata,
        is_gone: impl Fn(NodeId) -> bool,
        now: Timestamp,
    ) -> Vec<ClusterCommand> {
        self.health.update(metadata, self.extra_timeout_ms, now);
        let mut commands = Vec::new();
        let mut returning = Vec::new();
        for (id, node) in metadata.nodes() {
            let incarnation = node.incarnation;
            let liveness = self.liveness.entry(id).or_insert_with(|| {
                NodeLiveness::expected(
                    incarnation,
                    Timestamp(now.0.saturating_sub(INITIAL_SILENCE_MS)),
                )
            });
            // A process that has just registered has had no time to send a heartbeat.
            if liveness.incarnation < incarnation {
                *liveness = NodeLiveness::expected(incarnation, now);
            }
            let silent = now.since(liveness.last);
            let is_unfit = self.health.must_fence(id, now);
            let lease_over = silent >= FENCE_AFTER_MS || is_unfit;
            let overdue = silent.saturating_sub(self.extra_timeout_ms);
            let timed_out = overdue >= FENCE_AFTER_MS || is_unfit;
            let may_deliver = silent < GONE_AFTER_MS
                || self.long_leases.get(&id).is_some_and(|at| now.since(*at) < LEASE_OVER_MS);
            liveness.is_being_fenced = node.is_live() && (timed_out || !may_deliver && is_gone(id));
            if liveness.is_being_fenced {
                // Only heartbeats after the fencing count towards unfencing.
                liveness.alive = false;
                commands.push(ClusterCommand::Fence { node: id, incarnation, lease_over });
            } else if !node.is_live() && !node.replaced && overdue >= REPLACE_AFTER_MS {
                commands.push(ClusterCommand::Replace { node: id });
            }
            let steady = liveness.alive
                && silent < 3 * HEARTBEAT_MS
                && now.since(liveness.steady_since) >= STEADY_FOR_MS;
            // A `Stopped` node is not unfenced: its recent heartbeats are from before its shutdown,
            // and it returns as a new incarnation.
            if node.state == NodeState::Fenced
                && steady
                && self.health.may_return(id, &returning, metadata, now)
            {
                returning.push(id);
                commands.push(ClusterCommand::Unfence { node: id, incarnation });
            }
            if liveness.durable > node.durable
                && now.since(liveness.recorded_at) >= NOTE_DURABLE_AFTER_MS
            {
                liveness.recorded_at = now;
                let durable = liveness.durable;
                commands.push(ClusterCommand::NoteDurable { node: id, incarnation, durable });
            }
        }
        // A returning node may be the only other one with the state of a node that is fenced now.
        commands.sort_by_key(|command| !matches!(command, ClusterCommand::Unfence { .. }));
        commands.extend(self.health.leader_moves(metadata));
        commands.extend(self.restorer.syncs(metadata));
        // A returning node may bring the missing replicas back.
        if returning.is_empty() {
            commands.extend(self.restorer.additions(metadata));
        }
        commands
    }

    /// Returns the last group commit that a node has reported. If the node restarts with less, this
    /// number must be committed before its registration, so that rule R3 (a node that lost data
    /// leaves every ISR) applies.
    #[must_use]
    pub fn last_durable(&self, node: NodeId) -> Option<u64> {
        self.liveness.get(&node).map(|liveness| liveness.durable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::tests::support::{TestMetadata, store_of};

    const NODES: u64 = 3;

    /// Runs the controller over a time range in which only the nodes in `alive` send heartbeats.
    /// Returns its commands as text.
    fn run(
        controller: &mut Controller,
        meta: &mut TestMetadata,
        alive: &[u64],
        ms: std::ops::Range<u64>,
    ) -> Vec<String> {
        run_with(controller, meta, alive, ms, |_| false)
    }

    fn run_with(
        controller: &mut Controller,
        meta: &mut TestMetadata,
        alive: &[u64],
        ms: std::ops::Range<u64>,
        is_gone: impl Fn(NodeId) -> bool,
    ) -> Vec<String> {
        let mut done = Vec::new();
        for now in ms.step_by(500).map(Timestamp) {
            for node in alive.iter().copied().map(NodeId) {
                let incarnation = meta.metadata.node(node).unwrap().incarnation;
                controller.heartbeat(node, incarnation, 100 + now.0, now);
            }
            for command in controller.tick(&meta.metadata, &is_gone, now) {
                done.push(match &command {
                    ClusterCommand::Fence { node, lease_over: true, .. } => {
                        format!("{} fence {node}", now.0)
                    }
                    ClusterCommand::Fence { node, .. } => format!("{} fence early {node}", now.0),
                    ClusterCommand::Unfence { node, .. } => format!("{} unfence {node}", now.0),
                    ClusterCommand::Replace { node } => format!("{} replace {node}", now.0),
                    ClusterCommand::NoteDurable { node, durable, .. } => {
                        format!("{} note {node} {durable}", now.0)
                    }
                    other => format!("{other:?}"),
                });
                meta.execute(command).unwrap();
            }
        }
        done
    }

    #[test]
    fn node_returns_before_another_is_fenced_in_the_same_tick() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        run(&mut controller, &mut meta, &[1, 2], 0..4_000);
        run(&mut controller, &mut meta, &[1], 4_000..5_500);
        let done = run(&mut controller, &mut meta, &[1, 3], 5_500..8_000);
        assert_eq!(done, ["7500 unfence 3", "7500 fence 2"]);
    }

    #[test]
    fn silent_node_is_fenced_and_unfenced_after_steady_heartbeats() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..5_000).is_empty());
        let silent = run(&mut controller, &mut meta, &[1, 2], 5_000..9_500);
        assert_eq!(silent, ["8500 fence 3"]);
        let back = run(&mut controller, &mut meta, &[1, 2, 3], 9_500..12_500);
        let notes = ["10000 note 1 10100", "10000 note 2 10100", "10000 note 3 10100"];
        assert_eq!(back[..3], notes);
        assert_eq!(back[3..], ["11500 unfence 3"]);
    }

    #[test]
    fn silence_of_the_previous_raft_leader_counts_until_its_lease_may_be_over() {
        for (heard_at, fenced) in [(8_500, "12500 fence 3"), (2_000, "12000 fence 3")] {
            let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
            let incarnation = meta.metadata.node(NodeId(3)).unwrap().incarnation;
            controller.expect(NodeId(3), incarnation, Timestamp(heard_at), Timestamp(10_000));
            assert_eq!(run(&mut controller, &mut meta, &[1, 2], 10_000..14_000), [fenced]);
        }
    }

    #[test]
    fn cleanly_stopped_node_is_not_unfenced() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..5_000).is_empty());
        meta.execute(ClusterCommand::Drain { node: NodeId(3) }).unwrap();
        meta.fence(3);
        assert!(run(&mut controller, &mut meta, &[1, 2], 5_000..9_500).is_empty());
    }

    #[test]
    fn node_that_refuses_connections_is_fenced_early_unless_it_sends_heartbeats() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let gone = |id| id == NodeId(3);
        let done = run_with(&mut controller, &mut meta, &[1, 2, 3], 0..5_000, gone);
        assert_eq!(done, [""; 0]);
        let done = run_with(&mut controller, &mut meta, &[1, 2], 5_000..8_000, gone);
        assert_eq!(done, ["5500 fence early 3"]);
        // The cause was a firewall, which is then fixed.
        let done = run(&mut controller, &mut meta, &[1, 2, 3], 8_000..10_500);
        assert!(done.contains(&"10000 unfence 3".to_owned()), "{done:?}");
    }

    #[test]
    fn node_with_a_long_lease_is_not_fenced_before_that_is_over() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..5_000).is_empty());
        controller.note_long_lease(NodeId(3), Timestamp(4_500));
        let gone = |id| id == NodeId(3);
        let done = run_with(&mut controller, &mut meta, &[1, 2], 5_000..8_000, gone);
        assert_eq!(done, ["7500 fence early 3"]);
    }

    #[test]
    fn heartbeat_that_overtakes_the_fence_of_its_node_gets_no_lease() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let (node, gone) = (NodeId(3), |id| id == NodeId(3));
        let done = run_with(&mut controller, &mut meta, &[1, 2], 5_000..5_500, gone);
        assert_eq!(done, ["5000 fence early 3"]);
        let incarnation = meta.metadata.node(node).unwrap().incarnation;
        controller.heartbeat(node, incarnation, 0, Timestamp(5_001));
        assert!(!controller.grants_lease(node));
        run_with(&mut controller, &mut meta, &[1, 2], 5_500..6_000, gone);
        assert!(controller.grants_lease(node));
    }

    #[test]
    fn the_node_timeout_delays_fencing_of_a_silent_node_and_never_undercuts_the_lease() {
        let fenced = |timeout_ms, is_gone: bool| {
            let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
            controller.set_node_timeout(timeout_ms);
            assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..5_000).is_empty());
            let gone = |id| is_gone && id == NodeId(3);
            let mut done = run_with(&mut controller, &mut meta, &[1, 2], 5_000..60_000, gone);
            done.retain(|line| line.contains("fence"));
            done
        };
        assert_eq!(fenced(30_000, false), ["34500 fence 3"]);
        assert_eq!(fenced(30_000, true), ["5500 fence early 3"]);
        assert_eq!(fenced(1, false), ["8500 fence 3"]);
    }

    #[test]
    fn new_controller_assumes_recent_heartbeats() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let done = run(&mut controller, &mut meta, &[1, 2], 50_000..55_000);
        assert_eq!(done, ["53000 fence 3"]);
    }

    #[test]
    fn newly_registered_process_gets_time_for_its_first_heartbeat() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..9_500).is_empty());
        meta.register(3, store_of(3)).unwrap();
        let done = run(&mut controller, &mut meta, &[1, 2], 9_500..13_500);
        assert!(done.iter().all(|line| line.contains("note")), "{done:?}");
        let done = run(&mut controller, &mut meta, &[1, 2], 13_500..14_000);
        assert_eq!(done, ["13500 fence 3"]);
    }

    #[test]
    fn heartbeats_of_an_old_incarnation_are_ignored() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let old = meta.metadata.node(NodeId(1)).unwrap().incarnation;
        meta.register(1, store_of(1)).unwrap();
        for now in (0..FENCE_AFTER_MS + 1).step_by(500).map(Timestamp) {
            controller.heartbeat(NodeId(1), old, 1, now);
        }
        assert!(controller.tick(&meta.metadata, |_| false, Timestamp(0)).is_empty());
        let commands = controller.tick(&meta.metadata, |_| false, Timestamp(FENCE_AFTER_MS));
        let fenced = |command: &ClusterCommand| {
            matches!(command, ClusterCommand::Fence { node: NodeId(1), .. })
        };
        assert!(commands.iter().any(fenced), "{commands:?}");
    }

    #[test]
    fn node_that_stays_down_is_replaced_once() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let done = run(&mut controller, &mut meta, &[1, 2], 0..90_000);
        let about_3: Vec<_> = done.iter().filter(|line| line.ends_with(" 3")).collect();
        assert_eq!(about_3, ["4000 fence 3", "60000 replace 3"]);
    }
}
