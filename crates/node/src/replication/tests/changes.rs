//! Tests of queues whose type and arguments are changed in place.

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::metadata::{FeatureLevel, NodeRole};
use leveret_engine::view::Registry;
use leveret_engine::{BrokerError, Delivery, QueueKind};

use super::*;
use crate::testing::amqp::{Amqp, queue as declaration, short, table};
use crate::testing::{ChangeRequest, Edit, bodies, change_queue, set_number, set_type};

const TTL_MS: u64 = 30_000;

fn convert(world: &mut World, queue: QueueId, kind: &'static str) {
    change_queue(world, queue, &[set_type(kind)]).unwrap();
}

fn ttl(ms: u64) -> Edit {
    set_number("x-message-ttl", Some(ms))
}

/// Returns the type of a queue in a machine's topology, and checks that its live queue agrees.
fn kind_on(world: &World, machine: usize, queue: QueueId) -> QueueKind {
    let state = world.node(machine).unwrap().state();
    let meta = state.queue_meta(queue).unwrap();
    let cell = state.queues().get(queue).unwrap();
    assert_eq!(*cell.queue.lock().settings(), *meta.effective_settings(state.queues().rules()));
    meta.kind
}

/// Publishes on the leader, one batch per message, and waits for the confirms.
fn publish_where(
    world: &mut World,
    queue: QueueId,
    numbers: Range<u32>,
    is_persistent: impl Fn(u32) -> bool,
) {
    let mut publisher = Publisher::connect(world, world.leader(queue).unwrap(), queue);
    numbers.for_each(|number| publisher.publish_as(world, [number], is_persistent(number)));
    world.run_until("all publishes confirmed", |_| {
        assert!(publisher.answers().iter().all(|(_, is_acked)| *is_acked));
        publisher.n_waiting() == 0
    });
}

fn persist(world: &mut World, queue: QueueId) {
    world.run_until("durable messages", |world| {
        let is_ready = world.node(0).unwrap().browser().changes().persist(queue).is_ready();
        if !is_ready {
            world.pump();
        }
        is_ready
    });
}

fn restart(world: &mut World, machine: usize, queue: QueueId) {
    world.crash(machine, 0);
    world.start(machine);
    wait_for_leader(world, queue);
}

/// Crashes a queue's leader, and returns the next one.
fn fail_over(world: &mut World, queue: QueueId) -> usize {
    world.crash(world.leader(queue).unwrap(), 0);
    wait_for_leader(world, queue)
}

fn connect(world: &World, machine: usize) -> Client {
    Client::new(world.node(machine).unwrap(), world.time())
}

/// Lets a little time pass, and takes a client's deliveries.
fn take(world: &mut World, client: &mut Client) -> Vec<Delivery> {
    world.pump();
    world.run_for(100);
    client.now = world.time();
    client.take()
}

/// Declares the queue "main" as a client of a machine.
fn declare(
    world: &mut World,
    machine: usize,
    arguments: &[(&str, Value)],
) -> Result<QueueKind, BrokerError> {
    let mut client = connect(world, machine);
    client.call(Call::DeclareQueue(declaration("main", arguments)));
    world.run_until("an answer", |world| {
        client.now = world.time();
        let has_response = client.has_response();
        world.pump();
        has_response
    });
    let Answer::Declared(declared) = client.answer() else { panic!("not declared") };
    declared.map(|declared| declared.queue.kind)
}

#[test]
fn transient_messages_survive_a_crash_once_they_are_persisted() {
    // Without persistent messages and paging, the queue has no slot yet.
    for persistent_every in [None, Some(3)] {
        for (pages_out, n_acked) in [(false, 0), (false, 7), (true, 0), (true, 7)] {
            let mut world = World::new(1, 1);
            world.body_bytes = 3_000;
            let queue = world.declare(0, "main");
            let is_persistent = |number| persistent_every.is_some_and(|n| number % n == 0);
            publish_where(&mut world, queue, 0..100, is_persistent);
            // The first message stays unacknowledged, so the acks leave a gap.
            assert_eq!(get(&mut world, 0, queue, None), Some((0, false)));
            (0..n_acked).for_each(|_| _ = get(&mut world, 0, queue, Some(Settlement::Ack)));
            if pages_out {
                world.node(0).unwrap().limit_memory(0);
                world.pump();
                world.run_for(100);
                let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
                assert!(cell.queue.lock().residence().resident < 90);
            }
            publish_where(&mut world, queue, 100..110, is_persistent);
            persist(&mut world, queue);
            restart(&mut world, 0, queue);
            let wanted = Vec::from_iter([0].into_iter().chain(1 + n_acked..110));
            let case = format!("{persistent_every:?} {pages_out} {n_acked}");
            assert_eq!(drain(&mut world, queue), wanted, "{case}");
        }
    }
}

#[test]
fn publishes_and_acks_after_persist_are_durable() {
    let mut world = World::new(1, 2);
    let queue = world.declare(0, "main");
    publish_where(&mut world, queue, 0..10, |_| false);
    persist(&mut world, queue);
    assert_eq!(get(&mut world, 0, queue, Some(Settlement::Ack)), Some((0, false)));
    publish_where(&mut world, queue, 10..20, |_| false);
    restart(&mut world, 0, queue);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(1..20));
}

#[test]
fn persist_waits_for_the_fsync() {
    let mut world = World::new(1, 3);
    let queue = world.declare(0, "main");
    publish_where(&mut world, queue, 0..10, |_| false);
    world.slow_disk(0, 500);
    let started_at = world.now;
    persist(&mut world, queue);
    assert!(world.now >= started_at + 500);
}

#[test]
fn queue_keeps_transient_messages_only_while_it_is_a_quorum_queue() {
    let mut world = World::new(1, 4);
    let queue = world.declare(0, "main");
    convert(&mut world, queue, "quorum");
    restart(&mut world, 0, queue);
    publish_where(&mut world, queue, 0..5, |_| false);
    convert(&mut world, queue, "classic");
    publish_where(&mut world, queue, 5..10, |number| number == 7);
    restart(&mut world, 0, queue);
    assert_eq!(drain(&mut world, queue), [0, 1, 2, 3, 4, 7]);
}

#[test]
fn crash_at_any_point_leaves_the_old_queue_or_the_new_one() {
    for is_mirrored in [false, true] {
        let mut kinds = Vec::new();
        for crash_after_ms in (0..60).step_by(2) {
            let mut world = World::new(3, crash_after_ms);
            if is_mirrored {
                world.set_policy("main", &[("ha-mode", text("all"))]);
            }
            let queue = world.declare(0, "main");
            publish_where(&mut world, queue, 0..20, |number| number % 2 == 0);
            let edits = [set_type("quorum"), set_number("x-max-length", Some(99))];
            let mut request = ChangeRequest::new(&world, 0, queue, &edits).unwrap();
            world.slow_disk(0, 5);
            for _ in 0..crash_after_ms {
                _ = request.poll(&mut world);
                world.run_for(1);
            }
            restart(&mut world, 0, queue);
            let kind = kind_on(&world, 0, queue);
            assert_eq!([1, 2].map(|machine| kind_on(&world, machine, queue)), [kind; 2]);
            let meta = world.committed_topology().queue_by_id(queue).unwrap();
            assert_eq!(meta.settings.max_length.is_some(), kind == QueueKind::Quorum);
            let left = drain(&mut world, queue);
            let may_lose_transient = kind == QueueKind::Classic && !is_mirrored;
            let has_persistent = left == Vec::from_iter((0..20).step_by(2));
            assert!(
                left == Vec::from_iter(0..20) || may_lose_transient && has_persistent,
                "{kind:?} after {crash_after_ms} ms: {left:?}"
            );
            kinds.push(kind);
        }
        assert!(kinds.contains(&QueueKind::Classic) && kinds.contains(&QueueKind::Quorum));
    }
}

#[test]
fn absent_node_gets_the_change_by_snapshot_or_restart() {
    let to_quorum = [set_type("quorum"), ttl(TTL_MS)];
    let only_ttl = [ttl(TTL_MS)];
    for (edits, kind) in [(&to_quorum[..], QueueKind::Quorum), (&only_ttl, QueueKind::Classic)] {
        for restarts in [false, true] {
            let (mut world, queue) = mirrored(5);
            publish(&mut world, queue, 0..10);
            if restarts {
                world.crash(2, 0);
            } else {
                world.set_raft_partitioned(2, true);
            }
            world.run_for(6_000);
            change_queue(&mut world, queue, edits).unwrap();
            world.install_snapshot(2);
            world.set_raft_partitioned(2, false);
            world.start(2);
            wait_in_sync(&mut world, queue);
            world.run_for(1_000);
            assert_eq!(kind_on(&world, 2, queue), kind);
            let committed = world.committed_topology().snapshot();
            assert_eq!(world.node(2).unwrap().state().topology().read().snapshot(), committed);
            assert_eq!(declare(&mut world, 2, &[]), Ok(kind));
            world.move_leader(queue, 2);
            assert_eq!(wait_for_leader(&mut world, queue), 2);
            assert_eq!(get(&mut world, 2, queue, Some(Settlement::Ack)), Some((0, true)));
            world.run_for(TTL_MS);
            assert_eq!(drain(&mut world, queue), [0; 0], "the backlog has the new TTL");
        }
    }
}

#[test]
fn mirrored_queue_becomes_a_quorum_queue_without_a_copy_or_an_election() {
    let (mut world, queue) = mirrored(6);
    world.set_window(2_048);
    publish(&mut world, queue, 0..200);
    let before = Arc::clone(world.metadata().queue(queue).unwrap());
    world.copied = 0;
    convert(&mut world, queue, "quorum");
    let mut publisher = Publisher::connect(&world, 1, queue);
    publisher.publish(&mut world, [200]);
    world.run_for(50);
    assert_eq!(publisher.answers(), [(200, true)]);
    world.run_for(5_000);
    let after = world.metadata().queue(queue).unwrap();
    assert_eq!((after.leader, after.epoch), (before.leader, before.epoch));
    assert_eq!(after.replicas, before.replicas);
    assert_eq!((after.min_in_sync, world.copied), (2, 0));
    world.crash(1, 0);
    world.crash(2, 0);
    world.run_for(10_000);
    let mut publisher = Publisher::connect(&world, 0, queue);
    publisher.publish(&mut world, [201]);
    world.run_for(10_000);
    assert_eq!(publisher.answers(), [], "one replica of three is no majority");
    world.start(1);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..202));
}

#[test]
fn queue_whose_mirrors_are_down_stays_available_as_a_quorum_queue() {
    let (mut world, queue) = mirrored(7);
    world.cut(0, 1);
    world.crash(2, 0);
    assert_eq!(publish(&mut world, queue, 0..10).len(), 10);
    assert_eq!(world.in_sync(queue), [0]);
    convert(&mut world, queue, "quorum");
    assert_eq!(publish(&mut world, queue, 10..20).len(), 10);
    world.heal_between(0, 1);
    world.start(2);
    wait_in_sync(&mut world, queue);
    assert_eq!(world.metadata().queue(queue).unwrap().min_in_sync, 2);
    fail_over(&mut world, queue);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..20));
}

#[test]
fn new_quorum_queue_fills_missing_replicas_and_mirrors_with_manual_sync() {
    for has_mirrors in [false, true] {
        let mut world = World::new(3, 8);
        world.set_window(256);
        let queue = world.declare(0, "main");
        publish_where(&mut world, queue, 0..50, |number| number % 2 == 0);
        if has_mirrors {
            world.set_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text("manual"))]);
        }
        world.run_for(2_000);
        assert_eq!(world.in_sync(queue), [0]);
        convert(&mut world, queue, "quorum");
        let started_at = world.now;
        publish_where(&mut world, queue, 50..60, |_| false);
        assert!(world.now < started_at + 200, "confirms wait for no copy");
        wait_in_sync(&mut world, queue);
        assert_eq!(world.metadata().queue(queue).unwrap().min_in_sync, 2);
        fail_over(&mut world, queue);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..60));
    }
}

#[test]
fn quorum_queue_becomes_a_classic_queue_with_the_replicas_of_its_policy() {
    for (kind, n_replicas) in [("classic", 1), ("mirrored", 3)] {
        let mut world = World::new(3, 9);
        if kind == "mirrored" {
            world.set_policy("main", &[("ha-mode", text("all"))]);
        }
        let queue = world.declare_as(0, "main", table(&[("x-queue-type", "quorum".into())]));
        publish(&mut world, queue, 0..20);
        convert(&mut world, queue, kind);
        world.run_for(2_000);
        let record = world.metadata().queue(queue).unwrap();
        assert_eq!((record.replicas.len(), record.min_in_sync), (n_replicas, 1));
        world.crash(1, 0);
        world.crash(2, 0);
        assert_eq!(publish(&mut world, queue, 20..30).len(), 10);
        restart(&mut world, 0, queue);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..30));
    }
}

#[test]
fn unacked_deliveries_stay_valid_and_counters_never_fall() {
    for machine in [0, 1] {
        let (mut world, queue) = mirrored(10);
        let mut client = connect(&world, machine);
        let spec = client.spec(1);
        client.consume(queue, spec);
        client.publish(queue, &["a", "b", "c", "d"]);
        let mut held = take(&mut world, &mut client);
        assert_eq!(bodies(&held), ["a"]);
        let counters = |world: &World| {
            let delivered = world.node(0).unwrap().totals().delivered;
            [QueueKind::Classic, QueueKind::Quorum].map(|kind| delivered[kind as usize].deliver)
        };
        for (kind, next, wanted) in
            [("quorum", "b", [1, 1]), ("classic", "c", [2, 1]), ("quorum", "d", [2, 2])]
        {
            let before = counters(&world);
            convert(&mut world, queue, kind);
            assert_eq!(counters(&world), before);
            assert!(take(&mut world, &mut client).is_empty(), "the prefetch is used up");
            client.settle(queue, &held[0], Settlement::Ack);
            held = take(&mut world, &mut client);
            assert_eq!((bodies(&held), held[0].redelivered), (vec![next.to_owned()], false));
            assert_eq!(counters(&world), wanted);
        }
        client.settle(queue, &held[0], Settlement::Ack);
        assert!(take(&mut world, &mut client).is_empty() && client.cancelled.is_empty());
        client.leave();
        fail_over(&mut world, queue);
        assert_eq!(drain(&mut world, queue), [0; 0]);
    }
}

#[test]
fn single_active_consumer_begins_and_ends_under_running_consumers() {
    let (mut world, queue) = mirrored(11);
    let mut clients = [0, 1].map(|machine| connect(&world, machine));
    for client in &mut clients {
        let spec = client.spec(0);
        client.consume(queue, spec);
    }
    for (is_single, n_served) in [(true, 1), (false, 2)] {
        let edit = ("x-single-active-consumer", Some(is_single.into()));
        change_queue(&mut world, queue, &[edit]).unwrap();
        publish(&mut world, queue, 0..10);
        let counts = clients.each_mut().map(|client| bodies(&take(&mut world, client)).len());
        assert_eq!(counts.iter().sum::<usize>(), 10);
        assert_eq!(counts.iter().filter(|n| **n > 0).count(), n_served);
    }
}

#[test]
fn failover_keeps_the_order_of_the_backlog_after_any_changes_of_the_type() {
    for kinds in [&["quorum"][..], &["quorum", "classic"], &["quorum", "classic", "quorum"]] {
        for restarts_all in [false, true] {
            let (mut world, queue) = mirrored(12);
            let mut n_published = 0;
            let mut publish_more = |world: &mut World| {
                publish(world, queue, n_published..n_published + 10);
                n_published += 10;
            };
            // The first conversion of several finds no backlog, so it uses a quorum queue's levels.
            if kinds.len() == 1 {
                publish_more(&mut world);
            }
            for kind in kinds {
                convert(&mut world, queue, kind);
                publish_more(&mut world);
            }
            if restarts_all {
                (0..3).for_each(|machine| world.crash(machine, 0));
                (0..3).for_each(|machine| world.start(machine));
                wait_for_leader(&mut world, queue);
            } else {
                fail_over(&mut world, queue);
            }
            publish_more(&mut world);
            assert_eq!(drain(&mut world, queue), Vec::from_iter(0..n_published), "{kinds:?}");
        }
    }
}

#[test]
fn backlog_follows_the_changed_ttl_after_a_failover() {
    for (before, after) in [(None, Some(TTL_MS)), (Some(TTL_MS), None)] {
        let mut world = World::new(3, 13);
        world.set_window(2_048);
        world.set_policy("main", &[("ha-mode", text("all"))]);
        let arguments = before.map(|ms| ("x-message-ttl", Value::Long(ms as i64)));
        let queue = world.declare_as(0, "main", table(arguments.as_slice()));
        let published_at = world.now;
        publish(&mut world, queue, 0..100);
        let edits = [set_type("quorum"), set_number("x-message-ttl", after)];
        change_queue(&mut world, queue, &edits).unwrap();
        let leader = fail_over(&mut world, queue);
        let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
        world.run_for(published_at + TTL_MS - 1 - world.now);
        assert_eq!(cell.queue.lock().counts().ready, 100);
        world.run_for(5_000);
        assert_eq!(cell.queue.lock().counts().ready, if after.is_some() { 0 } else { 100 });
    }
}

#[test]
fn running_consumer_gets_a_new_visibility_timeout() {
    let mut world = World::new(1, 17);
    let queue = world.declare(0, "main");
    let mut client = Amqp::connect(world.node(0).unwrap(), world.time());
    client.method(1, (60, 20), &[&[0, 0][..], &short("main"), &[0; 6]].concat());
    let mut publish_and_wait = |world: &mut World| {
        client.publish("", "main", &[]);
        for _ in 0..15 {
            client.flush(world.time());
            world.pump();
            world.run_for(100);
        }
        client.n_received
    };
    assert_eq!(publish_and_wait(&mut world), 1);
    change_queue(&mut world, queue, &[set_number("x-visibility-timeout", Some(1_000))]).unwrap();
    assert_eq!(publish_and_wait(&mut world), 3, "the second message is delivered twice");
}

#[test]
fn change_is_refused_if_the_new_type_loses_the_dead_letter_exchange_of_a_policy() {
    let mut world = World::new(3, 18);
    world.set_policy("main", &[("ha-mode", text("all")), ("dead-letter-exchange", text("dead"))]);
    let queue = world.declare(0, "main");
    let error = change_queue(&mut world, queue, &[set_type("quorum")]).unwrap_err();
    assert!(error.to_string().contains("would lose its dead-letter exchange 'dead'"), "{error}");
    let edits = [set_type("quorum"), ("x-dead-letter-exchange", Some("dead".into()))];
    assert_eq!(change_queue(&mut world, queue, &edits), Ok(()));
}

#[test]
fn change_is_refused_below_feature_level_3() {
    let mut world = World::at_level(&[NodeRole::Data; 3], 14, FeatureLevel::V2);
    let queue = world.declare(0, "main");
    let error = change_queue(&mut world, queue, &[ttl(TTL_MS)]).unwrap_err();
    assert!(error.to_string().contains("needs feature level 3"), "{error}");
    world.raise_feature_level();
    world.run_for(100);
    assert_eq!(change_queue(&mut world, queue, &[ttl(TTL_MS)]), Ok(()));
}

/// A recent declare goes through Raft again, and a later one is answered at once.
#[test]
fn former_arguments_are_accepted_on_every_node_until_that_is_ended() {
    let mut world = World::new(3, 15);
    let queue = world.declare(0, "main");
    convert(&mut world, queue, "quorum");
    let present = [("x-queue-type", Value::from("quorum"))];
    for pause_ms in [0, 10_000] {
        world.run_for(pause_ms);
        assert_eq!(declare(&mut world, 1, &[]), Ok(QueueKind::Quorum));
        assert_eq!(declare(&mut world, 2, &present), Ok(QueueKind::Quorum));
        assert!(declare(&mut world, 1, &[("x-max-length", Value::Int(1))]).is_err());
    }
    let n_declares = |world: &World, machine| {
        let clients = world.node(machine).unwrap().browser().changes().former_clients(queue);
        clients.iter().map(|client| client.n_declares).sum::<u64>()
    };
    assert_eq!([1, 2].map(|machine| n_declares(&world, machine)), [2, 0]);
    let topology = world.committed_topology();
    let end = topology.end_of_former_arguments(topology.queue_by_id(queue).unwrap()).unwrap();
    let done = Box::new(|outcome: leveret_cluster::ProposalResult| _ = outcome.unwrap());
    assert!(world.node(0).unwrap().propose_command(end.into(), world.time(), done).is_none());
    world.pump();
    world.run_for(100);
    assert!(declare(&mut world, 1, &[]).is_err());
    assert_eq!(n_declares(&world, 1), 0);
}

#[test]
fn relaxed_declare_succeeds_only_on_a_node_with_that_setting() {
    let mut world = World::new(3, 16);
    world.node(1).unwrap().state().topology().write().set_relaxed_redeclares(true);
    let queue = world.declare_as(0, "main", table(&[("x-queue-type", "quorum".into())]));
    for pause_ms in [0, 10_000] {
        world.run_for(pause_ms);
        assert_eq!(declare(&mut world, 1, &[]), Ok(QueueKind::Quorum));
        assert!(declare(&mut world, 1, &[("x-max-length", Value::Int(1))]).is_err());
        assert!(declare(&mut world, 2, &[]).is_err());
    }
    assert_eq!([0, 1, 2].map(|machine| kind_on(&world, machine, queue)), [QueueKind::Quorum; 3]);
}
