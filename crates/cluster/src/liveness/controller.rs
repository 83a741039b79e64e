//! Who is alive, as the node that leads the agreement sees it: it fences nodes that are not heard of, and takes them back.
//!
//! What it decides are commands like any other. Two nodes that both believe they lead the agreement do no harm: only one of
//! them can have a command agreed on.

use crate::ids::{Incarnation, NodeId};
use crate::metadata::{ClusterCommand, Metadata, NodeState};
use leveret_engine::Timestamp;
use std::collections::BTreeMap;

/// How often every node sends a heartbeat, in milliseconds.
pub const HEARTBEAT_MS: u64 = 500;

/// How long a node is not heard of before it is fenced, in milliseconds: longer than [`LEASE_MS`](super::LEASE_MS), so that
/// it has stopped delivering by itself. It is the default and the minimum of [`Controller::set_node_timeout`].
pub const FENCE_AFTER_MS: u64 = 4_000;

/// The same for a node whose machine says that nobody listens there any more, so that its process is gone. It may be a firewall
/// that says so: others lead at once, and deliver when the lease of the one before is surely over.
pub const GONE_AFTER_MS: u64 = 1_000;

/// How long ago a new controller takes all nodes to have been heard of, in milliseconds. Leases that were given before it are
/// over by the time that it fences somebody.
const INITIAL_SILENCE_MS: u64 = 1_000;

/// How long a node that was fenced has to be heard of before it is taken back, in milliseconds: one that comes and goes
/// would only move leaders about.
const STEADY_FOR_MS: u64 = 2_000;

/// How long a node is away before copies that policies count are made elsewhere, in milliseconds.
// rabbitmq: ha-mode exactly, which does so at once
pub const REPLACE_AFTER_MS: u64 = 60_000;

/// A record on disk that is older than this is written again, in milliseconds: what a node may lose of its disk without
/// its being noticed after the controller has changed.
const NOTE_DURABLE_AFTER_MS: u64 = 10_000;

/// What the node that leads the agreement knows of the others.
#[derive(Clone, Debug, Default)]
pub struct Controller {
    liveness: BTreeMap<NodeId, NodeLiveness>,
    /// How much longer than [`FENCE_AFTER_MS`] a node may be silent, in milliseconds.
    extra_timeout_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct NodeLiveness {
    incarnation: Incarnation,
    /// When it was last heard of, or first expected.
    last: Timestamp,
    /// Whether it was heard of at all.
    alive: bool,
    /// Since when it is heard of without a gap.
    steady_since: Timestamp,
    durable: u64,
    noted_at: Timestamp,
}

impl NodeLiveness {
    /// A node of which nothing was heard yet.
    fn expected(incarnation: Incarnation, now: Timestamp) -> Self {
        Self { incarnation, last: now, alive: false, steady_since: now, durable: 0, noted_at: now }
    }
}

impl Controller {
    /// This node begins to lead the agreement. All nodes count as heard of shortly before: it does not know better.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long a node may be silent before it is fenced. A time below [`FENCE_AFTER_MS`] counts as that. The lease is the
    /// same on all nodes and releases, so it is over by then whichever node is the controller.
    pub fn set_node_timeout(&mut self, timeout_ms: u64) {
        self.extra_timeout_ms = timeout_ms.saturating_sub(FENCE_AFTER_MS);
    }

    /// A node has sent a heartbeat. `durable` is the last group commit that it has on disk.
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

    /// What is to be agreed on now. `is_gone` says of which nodes the machines say that nobody listens there.
    pub fn tick(
        &mut self,
        metadata: &Metadata,
        is_gone: impl Fn(NodeId) -> bool,
        now: Timestamp,
    ) -> Vec<ClusterCommand> {
        let mut commands = Vec::new();
        for (id, node) in metadata.nodes() {
            let incarnation = node.incarnation;
            let liveness = self.liveness.entry(id).or_insert_with(|| {
                NodeLiveness::expected(
                    incarnation,
                    Timestamp(now.0.saturating_sub(INITIAL_SILENCE_MS)),
                )
            });
            // A process that has registered just now has had no time for a heartbeat.
            if liveness.incarnation < incarnation {
                *liveness = NodeLiveness::expected(incarnation, now);
            }
            let silent = now.since(liveness.last);
            let lease_over = silent >= FENCE_AFTER_MS;
            let overdue = silent.saturating_sub(self.extra_timeout_ms);
            let timed_out = overdue >= FENCE_AFTER_MS;
            if node.is_live() && (timed_out || silent >= GONE_AFTER_MS && is_gone(id)) {
                // It has to be heard of anew.
                liveness.alive = false;
                commands.push(ClusterCommand::Fence { node: id, incarnation, lease_over });
            } else if !node.is_live() && !node.replaced && overdue >= REPLACE_AFTER_MS {
                commands.push(ClusterCommand::Replace { node: id });
            }
            let steady = liveness.alive
                && silent < FENCE_AFTER_MS
                && now.since(liveness.steady_since) >= STEADY_FOR_MS;
            // One that has stopped was heard of until then, and comes back as another process.
            if node.state == NodeState::Fenced && steady {
                commands.push(ClusterCommand::Unfence { node: id, incarnation });
            }
            if liveness.durable > node.durable
                && now.since(liveness.noted_at) >= NOTE_DURABLE_AFTER_MS
            {
                liveness.noted_at = now;
                let durable = liveness.durable;
                commands.push(ClusterCommand::NoteDurable { node: id, incarnation, durable });
            }
        }
        commands
    }

    /// The last group commit that a node has told of. If it starts with less, that is to be noted before it registers, so
    /// that rule R3 takes it for the loss that it is.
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

    /// What the controller does about nodes 1 to 3 over some time, of which those in `heard` send heartbeats and the others
    /// are silent.
    fn run(
        controller: &mut Controller,
        meta: &mut TestMetadata,
        liveness: &[u64],
        ms: std::ops::Range<u64>,
    ) -> Vec<String> {
        run_with(controller, meta, liveness, ms, |_| false)
    }

    fn run_with(
        controller: &mut Controller,
        meta: &mut TestMetadata,
        liveness: &[u64],
        ms: std::ops::Range<u64>,
        is_gone: impl Fn(NodeId) -> bool,
    ) -> Vec<String> {
        let mut done = Vec::new();
        for now in ms.step_by(500).map(Timestamp) {
            for node in liveness.iter().copied().map(NodeId) {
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
    fn a_node_is_fenced_when_it_is_silent_and_taken_back_when_it_is_steady() {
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
    fn a_node_that_has_stopped_as_it_was_told_to_is_not_taken_back() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..5_000).is_empty());
        meta.execute(ClusterCommand::Drain { node: NodeId(3) }).unwrap();
        meta.fence(3);
        assert!(run(&mut controller, &mut meta, &[1, 2], 5_000..9_500).is_empty());
    }

    #[test]
    fn a_node_whose_process_is_gone_is_fenced_sooner_unless_it_is_heard_of() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let gone = |id| id == NodeId(3);
        let done = run_with(&mut controller, &mut meta, &[1, 2, 3], 0..5_000, gone);
        assert_eq!(done, [""; 0]);
        let done = run_with(&mut controller, &mut meta, &[1, 2], 5_000..8_000, gone);
        assert_eq!(done, ["5500 fence early 3"]);
        // It was a firewall, which is mended.
        let done = run(&mut controller, &mut meta, &[1, 2, 3], 8_000..10_500);
        assert!(done.contains(&"10000 unfence 3".to_owned()), "{done:?}");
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
    fn a_new_controller_takes_all_nodes_for_heard_of() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let done = run(&mut controller, &mut meta, &[1, 2], 50_000..55_000);
        assert_eq!(done, ["53000 fence 3"]);
    }

    #[test]
    fn a_process_that_has_just_registered_is_given_time_for_its_first_heartbeat() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        assert!(run(&mut controller, &mut meta, &[1, 2, 3], 0..9_500).is_empty());
        meta.register(3, store_of(3)).unwrap();
        let done = run(&mut controller, &mut meta, &[1, 2], 9_500..13_500);
        assert!(done.iter().all(|line| line.contains("note")), "{done:?}");
        let done = run(&mut controller, &mut meta, &[1, 2], 13_500..14_000);
        assert_eq!(done, ["13500 fence 3"]);
    }

    #[test]
    fn heartbeats_of_an_earlier_start_count_for_nothing() {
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
    fn a_node_that_is_away_for_long_is_replaced_once() {
        let (mut meta, mut controller) = (TestMetadata::of(NODES), Controller::new());
        let done = run(&mut controller, &mut meta, &[1, 2], 0..90_000);
        let about_3: Vec<_> = done.iter().filter(|line| line.ends_with(" 3")).collect();
        assert_eq!(about_3, ["4000 fence 3", "60000 replace 3"]);
    }
}
