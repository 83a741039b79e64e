//! Tests mirrored non-durable queues: declaration, conversion, failover and end of life.

use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, NodeRole};
use leveret_engine::{BrokerError, ParameterValue, Settlement, Value};

use super::*;
use crate::metadata::mirroring::CONVERSIONS_MAX;
use crate::testing::amqp::{Standalone, table as arguments};
use crate::testing::{Publisher, bodies, drain, get};

fn text(value: &str) -> ParameterValue {
    ParameterValue::String(value.into())
}

fn mirror_all(world: &mut World) {
    world.set_policy("", &[("ha-mode", text("all"))]);
}

fn mirrored_world(seed: u64) -> World {
    let mut world = ready(World::new(3, seed));
    mirror_all(&mut world);
    world
}

#[test]
fn declare_is_not_answered_while_another_node_proposes_the_same_name() {
    let mut world = mirrored_world(1);
    world.run_for(APPLIED_WITHIN_MS);
    let [mut early, mut late] = [1, 2].map(|on| client(&world, on));
    world.set_raft_partitioned(1, true);
    send(&mut world, &mut early, Call::DeclareQueue(transient_queue("q")));
    world.set_policy("", &[("max-length", ParameterValue::Integer(10))]);
    world.run_for(APPLIED_WITHIN_MS);
    send(&mut world, &mut late, Call::DeclareQueue(transient_queue("q")));
    world.run_for(200);
    late.now = world.time();
    assert!(!late.has_response());
    world.set_raft_partitioned(1, false);
    let [first, second] = [early, late].map(|mut client| match answer(&mut world, &mut client) {
        Answer::Declared(Ok(declared)) => declared.queue.id,
        other => panic!("{other:?}"),
    });
    assert_eq!(first, second);
}

#[test]
fn failed_proposal_frees_its_name() {
    for on in [1, 2] {
        let mut world = ready(World::new(3, 1));
        world.set_raft_partitioned(1, true);
        let command = Command::DeclareQueue(durable_queue("q")).into();
        let done = Box::new(|outcome: Result<_, _>| assert!(outcome.is_err()));
        let unwanted = Box::new(|_| false);
        world.node(1).unwrap().propose_and_ack(command, Some(unwanted), world.time(), done);
        world.run_for(200);
        world.set_raft_partitioned(1, false);
        let began_at = world.now;
        assert!(declare(&mut world, on, transient_queue("q")).is_transient());
        assert!(world.now - began_at < 1_000);
    }
}

/// Declares a non-durable queue, and waits until the other nodes have applied a Raft entry.
fn declare_transient(world: &mut World, on: usize, name: &str) -> QueueId {
    let queue = declare(world, on, transient_queue(name));
    world.run_for(APPLIED_WITHIN_MS);
    queue
}

/// Returns a world with a non-durable queue `q` on machine 0 that has three replicas, once for a
/// policy that was set before the declare and once for a later one.
fn declared_and_converted(seed: u64, queue: &QueueDeclare) -> [(World, QueueId); 2] {
    [true, false].map(|is_policy_first| {
        let mut world = ready(World::new(3, seed));
        if is_policy_first {
            mirror_all(&mut world);
        }
        let id = declare(&mut world, 0, queue.clone());
        if !is_policy_first {
            mirror_all(&mut world);
        }
        wait_for_replicas(&mut world, id, &[0, 1, 2]);
        (world, id)
    })
}

/// Waits until a queue has replicas on exactly these machines, all in sync.
pub(super) fn wait_for_replicas(world: &mut World, queue: QueueId, machines: &[usize]) {
    world.run_until("the replicas are in sync", |world| {
        let mut in_sync = world.in_sync(queue);
        in_sync.sort_unstable();
        let n = world.metadata().queue(queue).map(|assignment| assignment.replicas.len());
        in_sync == machines && n == Some(machines.len())
    });
    world.run_for(100);
}

/// Crashes a queue's leader, and returns the machine of the next one.
pub(super) fn fail_over(world: &mut World, queue: QueueId) -> usize {
    world.crash(world.leader(queue).unwrap(), 0);
    world.run_until("a new leader", |world| world.leader(queue).is_some());
    world.run_for(4_000);
    world.leader(queue).unwrap()
}

pub(super) fn restart_all(world: &mut World) {
    (0..world.len()).for_each(|of| world.crash(of, 0));
    (0..world.len()).for_each(|of| world.start(of));
    world.run_until("all nodes serve", |world| all_serve(world));
}

fn publish(world: &mut World, on: usize, queue: QueueId, numbers: std::ops::Range<u32>) {
    let mut publisher = Publisher::connect(world, on, queue);
    publisher.publish_as(world, numbers, false);
    world.run_until("the confirms", |_| {
        assert!(publisher.answers().iter().all(|(_, is_acked)| *is_acked));
        publisher.n_waiting() == 0
    });
}

pub(super) fn find(world: &World, on: usize, name: &str) -> Option<QueueId> {
    world.node(on)?.state().topology().read().queue("/", name).map(|queue| queue.id)
}

pub(super) fn wait_until_gone(world: &mut World, name: &str) {
    world.run_until("the queue is gone", |world| {
        (0..world.len()).all(|of| find(world, of, name).is_none())
    });
    world.run_for(2_000);
    assert!((0..world.len()).all(|of| find(world, of, name).is_none()), "it came back");
    assert!(world.committed_topology().queue("/", name).is_none());
}

#[test]
fn new_queue_is_in_sync_at_once_and_survives_its_node() {
    let mut world = mirrored_world(1);
    let queue = declare_transient(&mut world, 0, "q");
    assert_eq!(world.in_sync(queue).len(), 3);
    publish(&mut world, 1, queue, 0..10);
    fail_over(&mut world, queue);
    publish(&mut world, 1, queue, 10..20);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..20));
}

#[test]
fn queue_that_is_declared_while_all_nodes_drain_stays_on_its_node() {
    let mut world = mirrored_world(18);
    (0..3).for_each(|of| world.command(ClusterCommand::Drain { node: world.id(of) }));
    let queue = declare_transient(&mut world, 1, "q");
    assert_eq!(world.leader(queue), Some(1));
    publish(&mut world, 1, queue, 0..5);
    world.crash(0, 0);
    world.start(0);
    wait_for_replicas(&mut world, queue, &[0, 1, 2]);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..5));
}

#[test]
fn queue_that_is_committed_while_all_nodes_are_fenced_is_placed_when_one_returns() {
    // From level 4 on, such a declare is refused.
    let mut world = ready(World::at_level(&[NodeRole::Data; 3], 19, FeatureLevel::V3));
    mirror_all(&mut world);
    for (node, incarnation) in world.metadata().incarnations() {
        world.command(ClusterCommand::Fence { node, incarnation, lease_over: true });
    }
    let command = Box::new(Command::DeclareQueue(transient_queue("q")));
    world.commit_topology(0, Command::Mirrored { queue: None, command });
    let queue = find(&world, 0, "q").unwrap();
    assert!(world.metadata().queue(queue).is_none());
    wait_for_replicas(&mut world, queue, &[0, 1, 2]);
}

#[test]
fn queue_stays_non_durable_for_clients() {
    for (mut world, queue) in declared_and_converted(2, &transient_queue("q")) {
        for on in 0..3 {
            assert!(!world.node(on).unwrap().state().queue_meta(queue).unwrap().durable);
            assert_eq!(declare(&mut world, on, transient_queue("q")), queue);
            let mut client = client(&world, on);
            let answer = request(&mut world, &mut client, Call::DeclareQueue(durable_queue("q")));
            assert!(matches!(answer, Answer::Declared(Err(BrokerError::Inequivalent(..)))));
        }
        assert_converged(&world, "after the declares");
    }
}

#[test]
fn concurrent_declares_get_one_queue() {
    for seed in 0..10 {
        let mut world = mirrored_world(seed);
        let mut clients = [0, 0, 1, 2].map(|on| client(&world, on));
        for client in &mut clients {
            send(&mut world, client, Call::DeclareQueue(transient_queue("q")));
        }
        for client in &mut clients {
            let answer = answer(&mut world, client);
            let Answer::Declared(Ok(declared)) = answer else { panic!("{answer:?}") };
            assert_eq!(declare(&mut world, 0, transient_queue("q")), declared.queue.id);
        }
    }
}

#[test]
fn unmirrored_and_exclusive_queues_bypass_raft_and_die_with_their_node() {
    let mut world = ready(World::new(3, 3));
    world.set_policy("ha", &[("ha-mode", text("all"))]);
    world.set_policy(
        "one",
        &[("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(1))],
    );
    let mut owner = client(&world, 0);
    let exclusive_owner = Some(owner.channel.connection);
    let exclusive = QueueDeclare { exclusive_owner, ..transient_queue("ha.own") };
    request(&mut world, &mut owner, Call::DeclareQueue(exclusive));
    declare_transient(&mut world, 0, "plain");
    declare_transient(&mut world, 0, "one");
    world.run_for(2_000);
    assert_eq!(world.committed_topology().n_queues(), 0);
    assert!(find(&world, 1, "ha.own").is_some());
    world.crash(0, 0);
    for name in ["ha.own", "plain", "one"] {
        wait_until_gone(&mut world, name);
    }
}

#[test]
fn consumer_of_a_transient_queue_does_not_spoil_a_clean_shutdown() {
    for mut world in both_levels(3) {
        let queue = declare_transient(&mut world, 0, "plain");
        let mut consumer = client(&world, 1);
        subscribe(&mut world, &mut consumer, queue);
        assert_eq!(world.node(0).unwrap().delivered_before(), Some(Vec::new()));
    }
}

#[test]
fn reader_of_a_stream_does_not_spoil_a_clean_shutdown() {
    let mut world = World::new(3, 1);
    let stream = crate::testing::streams::declare_partition(&mut world);
    let mut consumer = client(&world, 0);
    subscribe(&mut world, &mut consumer, stream);
    assert_eq!(world.node(0).unwrap().delivered_before(), Some(Vec::new()));
}

#[test]
fn server_named_queue_is_mirrored_if_the_pattern_matches() {
    let named = QueueDeclare { server_named: true, ..transient_queue("amq.gen-1") };
    for (mut world, queue) in declared_and_converted(4, &named) {
        let leader = fail_over(&mut world, queue);
        assert_eq!(find(&world, leader, "amq.gen-1"), Some(queue));
    }
}

#[test]
fn conversion_keeps_messages_consumers_and_unacked_deliveries() {
    for (seed, on) in (0..10).map(|seed| (seed, seed as usize % 2)) {
        let mut world = ready(World::new(3, seed));
        let queue = declare_transient(&mut world, 0, "q");
        let (mut producer, mut consumer) = (client(&world, 2), client(&world, on));
        subscribe(&mut world, &mut consumer, queue);
        let mut received = Vec::new();
        let sent: Vec<_> = (0..60).map(|n| n.to_string()).collect();
        for (n, body) in sent.iter().enumerate() {
            if n == 5 {
                mirror_all(&mut world);
            }
            (producer.now, consumer.now) = (world.time(), world.time());
            producer.publish(queue, &[body]);
            world.pump();
            world.run_for(20);
            received.extend(consumer.take());
        }
        wait_for_replicas(&mut world, queue, &[0, 1, 2]);
        received.extend(consumer.take());
        assert_eq!(bodies(&received), sent, "seed {seed}");
        producer.look();
        assert_eq!((producer.accepted().len(), consumer.cancelled.len()), (60, 0));
        // The first delivery predates the policy.
        consumer.now = world.time();
        consumer.settle(queue, &received[0], Settlement::Ack);
        world.pump();
        world.run_for(100);
        world.crash(on, 0);
        let leader = if on == 0 {
            world.run_until("a new leader", |world| world.leader(queue).is_some());
            world.run_for(4_000);
            world.leader(queue).unwrap()
        } else {
            world.start(on);
            wait_for_replicas(&mut world, queue, &[0, 1, 2]);
            fail_over(&mut world, queue)
        };
        let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
        assert_eq!(cell.queue.lock().counts().ready, 60 - u64::from(received[0].n), "seed {seed}");
    }
}

#[test]
fn conversion_copies_a_paged_out_backlog() {
    let mut world = ready(World::new(3, 5));
    world.body_bytes = 16 << 10;
    let queue = declare_transient(&mut world, 0, "q");
    publish(&mut world, 0, queue, 0..50);
    Publisher::connect(&world, 0, queue).publish(&mut world, 50..100);
    for _ in 0..10 {
        world.node(0).unwrap().limit_memory(0);
        world.pump();
        world.run_for(100);
    }
    assert_eq!(world.n_slots(0), 1);
    mirror_all(&mut world);
    wait_for_replicas(&mut world, queue, &[0, 1, 2]);
    fail_over(&mut world, queue);
    world.start(0);
    wait_for_replicas(&mut world, queue, &[0, 1, 2]);
    world.move_leader(queue, 0);
    world.run_for(4_000);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..100));
}

#[test]
fn manual_sync_waits_for_the_messages_from_before_the_conversion() {
    let mut world = ready(World::new(3, 6));
    let queue = declare_transient(&mut world, 0, "q");
    publish(&mut world, 0, queue, 0..3);
    world.set_policy("", &[("ha-mode", text("all")), ("ha-sync-mode", text("manual"))]);
    world.run_for(5_000);
    assert_eq!(world.in_sync(queue), [0]);
    assert_eq!(drain(&mut world, queue), [0, 1, 2]);
    wait_for_replicas(&mut world, queue, &[0, 1, 2]);
}

#[test]
fn replicas_follow_the_policy_and_the_queue_dies_with_the_last() {
    for (mut world, queue) in declared_and_converted(7, &transient_queue("q")) {
        publish(&mut world, 1, queue, 0..5);
        world.set_policy(
            "",
            &[("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2))],
        );
        assert_eq!(world.in_sync(queue).len(), 2);
        let names = ParameterValue::List(vec![text("rabbit@1"), text("rabbit@2")]);
        world.set_policy("", &[("ha-mode", text("nodes")), ("ha-params", names)]);
        wait_for_replicas(&mut world, queue, &[1, 2]);
        world.commit_topology(0, Command::DeletePolicy { vhost: "/".into(), name: "".into() });
        let last = world.leader(queue).unwrap();
        wait_for_replicas(&mut world, queue, &[last]);
        publish(&mut world, 0, queue, 5..10);
        world.run_for(4_000);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..10));
        world.crash(last, 0);
        wait_until_gone(&mut world, "q");
        assert!(declare_transient(&mut world, 0, "q").is_transient());
    }
}

#[test]
fn bindings_survive_failover_and_restart_of_the_first_node() {
    for is_policy_first in [true, false] {
        let mut world = if is_policy_first { mirrored_world(8) } else { ready(World::new(3, 8)) };
        let queue = declare_transient(&mut world, 0, "q");
        apply(&mut world, 0, Command::DeclareExchange(transient_exchange("x")));
        apply(&mut world, 0, Command::Bind(binding("x", "q", "k")));
        apply(&mut world, 1, Command::Bind(binding("amq.direct", "q", "k")));
        if !is_policy_first {
            mirror_all(&mut world);
        }
        wait_for_replicas(&mut world, queue, &[0, 1, 2]);
        fail_over(&mut world, queue);
        apply(&mut world, 2, Command::Bind(binding("x", "q", "later")));
        world.start(0);
        world = ready(world);
        for (on, (exchange, key)) in
            [("x", "k"), ("amq.direct", "k"), ("x", "later")].iter().enumerate()
        {
            assert_eq!(route(&world, on, exchange, key), [queue]);
        }
        assert_converged(&world, "after the restart");
        apply(&mut world, 0, delete_queue("q"));
        wait_until_gone(&mut world, "q");
        declare_transient(&mut world, 1, "q");
        assert!(route(&world, 2, "x", "k").is_empty());
    }
}

#[test]
fn node_that_misses_the_conversion_keeps_the_bindings() {
    for is_by_snapshot in [false, true] {
        let mut world = ready(World::new(3, 9));
        let queue = declare_transient(&mut world, 0, "q");
        apply(&mut world, 0, Command::Bind(binding("amq.direct", "q", "k")));
        world.set_raft_partitioned(2, true);
        mirror_all(&mut world);
        world.run_until("a mirror", |world| world.in_sync(queue).contains(&1));
        fail_over(&mut world, queue);
        world.start(0);
        world.run_for(2_000);
        if is_by_snapshot {
            world.install_snapshot(2);
        }
        world.set_raft_partitioned(2, false);
        world = ready(world);
        wait_for_replicas(&mut world, queue, &[0, 1, 2]);
        assert_converged(&world, "after the catch-up");
        assert_eq!(route(&world, 2, "amq.direct", "k"), [queue]);
    }
}

#[test]
fn auto_delete_queue_outlives_a_failover_and_ends_with_its_consumer() {
    let auto_delete = QueueDeclare { auto_delete: true, ..transient_queue("q") };
    for (mut world, queue) in declared_and_converted(10, &auto_delete) {
        let mut consumer = client(&world, 2);
        let id = subscribe(&mut world, &mut consumer, queue);
        fail_over(&mut world, queue);
        consumer.look();
        assert_eq!((find(&world, 1, "q"), consumer.cancelled.len()), (Some(queue), 0));
        consumer.now = world.time();
        consumer.cancel(queue, id);
        answer(&mut world, &mut consumer);
        wait_until_gone(&mut world, "q");
    }
}

#[test]
fn unused_queue_expires_on_its_new_leader() {
    let arguments = arguments(&[("x-expires", Value::Long(20_000))]);
    let expiring = QueueDeclare { arguments, ..transient_queue("q") };
    for (mut world, queue) in declared_and_converted(11, &expiring) {
        let leader = fail_over(&mut world, queue);
        assert_eq!(find(&world, leader, "q"), Some(queue));
        wait_until_gone(&mut world, "q");
    }
}

#[test]
fn dead_letters_pass_between_mirrored_queues_across_a_failover() {
    let arguments = arguments(&[
        ("x-dead-letter-exchange", Value::LongString("".into())),
        ("x-dead-letter-routing-key", Value::LongString("dead".into())),
    ]);
    let source = QueueDeclare { arguments, ..transient_queue("q") };
    for (mut world, queue) in declared_and_converted(12, &source) {
        let target = declare_transient(&mut world, 0, "dead");
        publish(&mut world, 1, queue, 0..2);
        assert!(get(&mut world, 0, queue, Some(Settlement::Reject)).is_some());
        world.run_for(500);
        let leader = fail_over(&mut world, queue);
        assert!(get(&mut world, leader, queue, Some(Settlement::Reject)).is_some());
        world.run_for(500);
        assert_eq!(drain(&mut world, target), [0, 1]);
    }
}

#[test]
fn queue_survives_a_rolling_restart_but_not_that_of_all_nodes() {
    for (mut world, queue) in declared_and_converted(13, &transient_queue("q")) {
        publish(&mut world, 1, queue, 0..5);
        for of in 0..3 {
            world.crash(of, 0);
            world.start(of);
            wait_for_replicas(&mut world, queue, &[0, 1, 2]);
        }
        world.run_for(4_000);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..5));
        restart_all(&mut world);
        wait_until_gone(&mut world, "q");
        assert!((0..3).all(|of| world.n_slots(of) == 0), "its data is deleted");
    }
}

#[test]
fn restarted_replicas_are_not_promoted_when_the_last_node_stays_down() {
    let mut world = ready(World::new(3, 14));
    world.set_policy("", &[("ha-mode", text("all")), ("ha-promote-on-failure", text("always"))]);
    declare_transient(&mut world, 2, "q");
    (0..3).for_each(|of| world.crash(of, 0));
    (0..2).for_each(|of| world.start(of));
    wait_until_gone(&mut world, "q");
}

#[test]
fn queue_that_is_deleted_during_its_conversion_stays_deleted() {
    let mut world = ready(World::new(3, 15));
    let queue = declare_transient(&mut world, 0, "q");
    mirror_all(&mut world);
    let (node, now) = (world.node(0).unwrap(), world.time());
    node.set_lease(now.plus(1_000), now);
    assert!(node.propose(delete_queue("q"), now, Box::new(|_| {})).is_none());
    world.pump();
    world.run_for(100);
    wait_until_gone(&mut world, "q");
    assert!(world.metadata().queue(queue).is_none());
}

#[test]
fn queue_whose_deletion_overtakes_its_conversion_is_deleted_again() {
    let mut world = ready(World::new(3, 21));
    let queue = declare_transient(&mut world, 0, "q");
    apply(&mut world, 0, Command::Bind(binding("amq.direct", "q", "k")));
    world.commit_at_once();
    let n_entries = world.n_entries();
    let command = Box::new(Command::DeclareQueue(transient_queue("q")));
    let node = world.node(0).unwrap();
    for command in [Command::Mirrored { queue: Some(queue), command }, delete_queue("q")] {
        assert!(node.propose(command, world.time(), Box::new(|_| {})).is_none());
    }
    world.swap_proposals(0);
    world.commit_at_once();
    assert!(world.n_entries() > n_entries + 2, "a second deletion follows");
    world.pump();
    wait_until_gone(&mut world, "q");
    assert!(world.metadata().queue(queue).is_none());
    declare_transient(&mut world, 0, "q");
    assert!((0..3).all(|on| route(&world, on, "amq.direct", "k").is_empty()));
}

#[test]
fn conversion_does_not_replace_the_successor_of_a_deleted_queue() {
    let mut world = ready(World::new(3, 15));
    let old = declare_transient(&mut world, 0, "q");
    mirror_all(&mut world);
    let mut deleter = client(&world, 0);
    let (node, now) = (world.node(0).unwrap(), world.time());
    node.set_lease(now.plus(1_000), now);
    deleter.call(Call::Command(delete_queue("q")));
    assert_eq!(find(&world, 0, "q"), Some(old), "the deletion waits for Raft");
    assert!(matches!(answer(&mut world, &mut deleter), Answer::Applied(Ok(_))));
    assert!(world.committed_topology().queue("/", "q").is_none());
    let new = declare_transient(&mut world, 0, "q");
    assert_ne!(new, old);
    publish(&mut world, 1, new, 0..5);
    world.run_for(4_000);
    assert_eq!(drain(&mut world, new), Vec::from_iter(0..5));
}

#[test]
fn conversion_of_a_queue_that_was_deleted_since_the_scan_is_not_proposed() {
    let mut world = ready(World::new(3, 20));
    let queue = Some(declare_transient(&mut world, 0, "q"));
    apply(&mut world, 0, delete_queue("q"));
    let command = Box::new(Command::DeclareQueue(transient_queue("q")));
    let (node, now) = (world.node(0).unwrap(), world.time());
    assert!(node.propose(Command::Mirrored { queue, command }, now, Box::new(|_| {})).is_some());
    wait_until_gone(&mut world, "q");
}

#[test]
fn conversion_by_a_fenced_node_is_skipped() {
    let mut world = ready(World::new(3, 16));
    let queue = declare_transient(&mut world, 0, "q");
    mirror_all(&mut world);
    let (node, now) = (world.node(0).unwrap(), world.time());
    node.set_lease(now.plus(1_000), now);
    let (node, incarnation) = world.metadata().incarnations()[0];
    world.command(ClusterCommand::Fence { node, incarnation, lease_over: true });
    world.pump();
    world.run_for(100);
    assert!(world.metadata().queue(queue).is_none());
    wait_for_replicas(&mut world, queue, &[0, 1, 2]);
}

#[test]
fn level_0_warns_and_the_rise_converts_all_queues() {
    let mut world = ready(World::at_v0(3, 17));
    mirror_all(&mut world);
    let has_warned = |world: &World| world.node(0).unwrap().applier().mirroring.has_warned();
    assert_eq!(has_warned(&world), [false, false]);
    let names = (0..=2 * CONVERSIONS_MAX).map(|n| format!("q{n}"));
    let queues: Vec<_> = names.map(|name| declare_transient(&mut world, 0, &name)).collect();
    publish(&mut world, 1, queues[0], 0..5);
    world.run_for(2_000);
    assert_eq!((has_warned(&world), world.committed_topology().n_queues()), ([true, false], 0));
    world.raise_feature_level();
    world.run_until("the first step", |world| world.committed_topology().n_queues() > 0);
    world.run_for(100);
    assert_eq!(world.committed_topology().n_queues(), CONVERSIONS_MAX as u64);
    queues.iter().for_each(|queue| wait_for_replicas(&mut world, *queue, &[0, 1, 2]));
    fail_over(&mut world, queues[0]);
    assert_eq!(drain(&mut world, queues[0]), Vec::from_iter(0..5));
}

#[test]
fn standalone_broker_deletes_the_mirrored_queues_of_a_cluster() {
    let declare = Box::new(Command::DeclareQueue(transient_queue("q")));
    let broker = Standalone::new();
    broker.apply(Command::Mirrored { queue: None, command: declare });
    assert!(broker.node.find_queue("/", "q").is_ok());
    broker.node.applier().mirroring.delete_leftovers(broker.now);
    assert!(broker.node.find_queue("/", "q").is_err());
}
