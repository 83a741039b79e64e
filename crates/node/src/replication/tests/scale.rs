//! The work of a node with many replicated queues, counted in visits of queues and proxies.

mod overload;

use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::NodeState;
use leveret_cluster::replication::StaleEpoch;
use leveret_cluster::wire::Frame;
use leveret_engine::{Command, ConfirmOutcome};

use super::*;
use crate::state::take_visits;
use crate::testing::bodies;

const MEMORY_LIMIT: usize = 1 << 30;

/// Covers the timeouts that follow a failover.
const SETTLE_MS: u64 = 20_000;

/// Three nodes, and queues that node 0 has declared. Node 1 has a consumer on each.
struct Many {
    world: World,
    queues: Vec<QueueId>,
    client: Client,
}

impl Many {
    fn unreplicated(n: usize) -> Self {
        Limits::set(|limits| (limits.queues_per_step, limits.isr_changes_in_flight) = (4, 16));
        let mut world = World::new(3, 1);
        let queues: Vec<_> = (0..n).map(|i| world.declare(0, &format!("main-{i}"))).collect();
        world.run_for(1_000);
        let mut client = Client::new(world.node(1).unwrap(), world.time());
        client.persistent = true;
        for queue in &queues {
            let spec = client.spec(0);
            client.consume(*queue, spec);
        }
        let mut many = Self { world, queues, client };
        many.publish_to_all();
        many
    }

    fn mirrored(n: usize) -> Self {
        let mut many = Self::unreplicated(n);
        many.mirror();
        many
    }

    fn mirror(&mut self) {
        self.world.set_policy("main", &[("ha-mode", text("all"))]);
        self.wait_in_sync(3);
    }

    /// Publishes one message to each queue, and waits for the confirms.
    fn publish_to_all(&mut self) {
        let Self { world, queues, client } = self;
        client.now = world.time();
        client.settled.clear();
        queues.iter().for_each(|queue| client.publish(*queue, &["m"]));
        world.pump();
        world.run_until("all publishes are confirmed", |world| {
            client.now = world.time();
            client.look();
            client.settled.len() == queues.len()
        });
        assert!(client.settled.iter().all(|(_, outcome)| *outcome == ConfirmOutcome::Accepted));
    }

    fn wait_in_sync(&mut self, n_replicas: usize) {
        let Self { world, queues, .. } = self;
        world.run_until("all replicas are in sync", |world| {
            queues.iter().all(|queue| world.in_sync(*queue).len() == n_replicas)
        });
        world.run_for(SETTLE_MS);
    }

    /// Returns the number of queues that act as the leader on a machine.
    fn n_led(&self, of: usize) -> usize {
        let cells = self.world.node(of).unwrap().state().queues().all();
        cells.iter().filter(|cell| cell.queue.lock().is_leader()).count()
    }

    /// Runs until machine `on` has applied the entry that gives node 0 this state.
    fn wait_for_state(&mut self, on: usize, state: NodeState) {
        let id = self.world.id(0);
        let is_applied =
            |node: &Node| node.with_metadata(|all| all.node(id).unwrap().state == state);
        for _ in 0..10_000 {
            if is_applied(self.world.node(on).unwrap()) {
                return;
            }
            self.world.run_for(1);
        }
        panic!("node 0 is never {state:?}");
    }

    fn visits_while_idle(&mut self) -> usize {
        let check_memory = |world: &World| {
            (0..3).filter_map(|of| world.node(of)).for_each(|node| node.limit_memory(MEMORY_LIMIT));
        };
        check_memory(&self.world);
        take_visits();
        for _ in 0..60 {
            self.world.run_for(500);
            check_memory(&self.world);
        }
        take_visits()
    }
}

/// Asserts that four times the queues take about four times the visits.
fn assert_linear(set_up: fn(usize) -> Many, scenario: fn(&mut Many)) {
    let [few, many] = [50, 200].map(|n| {
        let mut many = set_up(n);
        take_visits();
        scenario(&mut many);
        take_visits()
    });
    assert!(few > 50 && many <= 5 * few, "{few} visits for 50 queues, {many} for 200");
}

#[test]
fn idle_queues_are_not_visited_even_while_a_node_is_down() {
    let mut many = Many::mirrored(20);
    assert_eq!(many.visits_while_idle(), 0);
    many.world.crash(0, 0);
    many.publish_to_all();
    many.wait_in_sync(2);
    assert_eq!(many.visits_while_idle(), 0);
}

#[test]
fn failover_and_rejoin_are_linear() {
    assert_linear(Many::mirrored, |many| {
        many.world.crash(0, 0);
        many.publish_to_all();
        many.world.start(0);
        many.wait_in_sync(3);
    });
}

#[test]
fn policy_change_that_copies_every_queue_is_linear() {
    assert_linear(Many::unreplicated, |many| {
        // The pause between two rebuilds keeps their scans linear. By default it is shorter than an
        // fsync for so few queues, and has no effect.
        let small = Limits::get();
        Limits::set(|limits| {
            *limits = small;
            limits.queues_per_rebuild_pause_ms = 5;
        });
        many.mirror();
    });
}

#[test]
fn drain_is_linear() {
    assert_linear(Many::mirrored, |many| {
        many.world.command(ClusterCommand::Drain { node: many.world.id(0) });
        many.publish_to_all();
        many.world.run_for(SETTLE_MS);
    });
}

#[test]
fn large_fence_is_followed_in_steps_and_clients_are_served_meanwhile() {
    let mut many = Many::mirrored(80);
    let taken = many.client.take();
    assert_eq!(taken.len(), 80);
    many.world.crash(0, 0);
    many.wait_for_state(1, NodeState::Fenced);
    let id = many.world.id(1);
    let n_elected = many.world.metadata().node(id).unwrap().n_leaders as usize;
    assert!(many.n_led(1) < n_elected / 2, "{} of {n_elected} lead at once", many.n_led(1));
    many.publish_to_all();
    many.wait_in_sync(2);
    assert_eq!(many.n_led(1), n_elected);
    many.client.now = many.world.time();
    assert_eq!(bodies(&many.client.take()).len(), 80, "only the new messages arrive");
    assert!(many.client.cancelled.is_empty());
}

#[test]
fn replaced_leaders_stop_before_a_large_entry_counts_as_applied() {
    let mut many = Many::mirrored(40);
    many.world.command(ClusterCommand::Drain { node: many.world.id(0) });
    many.wait_for_state(0, NodeState::Draining);
    assert_eq!(many.n_led(0), 0);
}

#[test]
fn resends_to_a_silent_follower_back_off_and_stop_when_it_answers() {
    let mut many = Many::mirrored(1);
    many.world.stall(2, 0, 60_000);
    many.publish_to_all();
    many.world.run_for(10_000);
    let visits_for_10_s = |world: &mut World| {
        take_visits();
        world.run_for(10_000);
        take_visits()
    };
    // A resend takes two visits on the leader and one on the follower.
    let n_resends = visits_for_10_s(&mut many.world) / 3;
    assert!((2..=3).contains(&n_resends), "{n_resends} resends");
    many.wait_in_sync(3);
    assert_eq!(visits_for_10_s(&mut many.world), 0);
}

#[test]
fn lapse_of_the_lease_stops_all_idle_leaders() {
    let mut many = Many::mirrored(10);
    let n_delivering = |world: &World| {
        let cells = world.node(0).unwrap().state().queues().all();
        cells.iter().filter(|cell| cell.queue.lock().is_delivery_enabled()).count()
    };
    assert_eq!(n_delivering(&many.world), 10);
    many.world.set_raft_partitioned(0, true);
    many.world.run_for(leveret_cluster::liveness::LEASE_MS + 10);
    assert_eq!(n_delivering(&many.world), 0);
}

#[test]
fn memory_total_follows_publishes_and_deletions() {
    let mut many = Many::mirrored(5);
    let assert_current = |world: &World| {
        for node in (0..3).filter_map(|of| world.node(of)) {
            node.limit_memory(MEMORY_LIMIT);
            let queues = node.state().queues();
            let actual: usize = queues.all().iter().map(|cell| cell.queue.lock().memory()).sum();
            assert_eq!(queues.usage().update(Vec::new()).memory_bytes(), actual);
        }
    };
    assert_current(&many.world);
    many.publish_to_all();
    assert_current(&many.world);
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main-0".into(), id: None };
    many.world.commit_topology(0, delete);
    assert_current(&many.world);
}

#[test]
fn small_replication_messages_of_many_queues_share_frames() {
    Limits::set(|limits| limits.frame_messages = 4);
    let world = World::new(2, 1);
    let (node, peer) = (world.node(0).unwrap(), world.id(1));
    let send_queues = node.state().peers().send_queues();
    let stale = |queue| ReplicaMessage::Stale(StaleEpoch { queue, promised: Epoch(1) });
    for queue in (0..6).map(QueueId) {
        send_queues.send_replication(peer, queue, vec![stale(queue)]);
    }
    let frames = node.take_frames(std::task::Waker::noop());
    let expected = [0..4, 4..6].map(|ids| Frame::Copies(ids.map(QueueId).map(stale).collect()));
    assert_eq!(frames, expected.map(|frame| (peer, frame)));
}
