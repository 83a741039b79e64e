//! Copies that cannot go on: those that are damaged, and those that a mirror with less has taken the place of.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Settlement};

use super::{led_again, mirrored, publish, text, whole};
use crate::testing::{Publisher, World, drain, get};

/// A mirrored queue whose 50 messages its leader, machine 0, has on disk only, and cannot read.
fn rotten() -> (World, QueueId) {
    let (mut world, queue) = mirrored(60);
    world.set_window(512);
    publish(&mut world, queue, 0..50);
    world.crash(0, 0);
    world.start(0);
    led_again(&mut world, queue);
    world.move_leader(queue, 0);
    assert_eq!(led_again(&mut world, queue), 0);
    assert!(world.rot(0, queue) > 0);
    (world, queue)
}

#[test]
fn what_a_leader_cannot_read_comes_from_a_mirror_and_its_copy_is_made_anew() {
    let (mut world, queue) = rotten();
    assert_eq!(get(&mut world, 0, queue, None), None);
    assert_eq!(led_again(&mut world, queue), 1);
    whole(&mut world, queue);
    world.move_leader(queue, 0);
    led_again(&mut world, queue);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
    assert_eq!(world.leader(queue), Some(0));
}

#[test]
fn a_new_mirror_is_not_copied_from_a_leader_that_cannot_read() {
    let (mut world, queue) = rotten();
    world.wipe(2);
    whole(&mut world, queue);
    world.move_leader(queue, 2);
    assert_eq!(led_again(&mut world, queue), 2);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
}

#[test]
fn a_mirror_that_takes_over_as_its_sync_begins_keeps_what_is_published_to_it() {
    let mut world = World::new(2, 64);
    world.set_window(256);
    let always = ("ha-promote-on-failure", text("always"));
    world.set_policy("main", &[("ha-mode", text("all")), always]);
    let (queue, other) = (world.declare(0, "main"), world.declare(1, "other"));
    world.crash(1, 0);
    world.run_until("it is out of sync", |world| world.in_sync(queue) == [0]);
    publish(&mut world, queue, 0..50);
    // Its disk is busy when the first part comes, so that it cannot write down what it has.
    world.slow_disk(1, 5_000);
    world.start(1);
    Publisher::connect(&world, 1, other).publish(&mut world, [0]);
    world.run_until("a part is sent", |world| world.copied > 0);
    world.run_for(100);
    world.crash(0, 0);
    world.run_until("it leads", |world| world.leader(queue) == Some(1));
    world.run_for(100);
    let mut publisher = Publisher::connect(&world, 1, queue);
    publisher.publish(&mut world, 50..53);
    world.run_for(10_000);
    assert_eq!(publisher.answers(), [(50, true), (51, true), (52, true)]);
    assert_eq!(drain(&mut world, queue), [50, 51, 52]);
}

#[test]
fn what_only_the_old_leader_had_is_set_aside_when_it_is_back() {
    // After a minute another node has its place.
    for away_ms in [0, 70_000] {
        let mut world = World::new(3, 61);
        world.set_window(512);
        let always = ("ha-promote-on-failure", text("always"));
        let two = [("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2)), always];
        world.set_policy("main", &two);
        let queue = world.declare(0, "main");
        world.cut(0, 1);
        assert_eq!(publish(&mut world, queue, 0..20).len(), 20);
        assert_eq!(publish(&mut world, queue, 20..50).len(), 30);
        world.crash(0, 0);
        assert_eq!(led_again(&mut world, queue), 1);
        world.run_for(away_ms);
        world.mend(0, 1);
        world.start(0);
        world.run_for(5_000);
        assert_eq!(world.set_aside, Vec::from_iter((0..50).map(u32::to_be_bytes)));
        assert!(drain(&mut world, queue).is_empty());
    }
}

#[test]
fn a_mirror_that_takes_over_with_a_copy_and_not_the_log_behind_it_goes_on() {
    let mut world = World::new(2, 63);
    let queue = world.declare(0, "main");
    publish(&mut world, queue, 0..5);
    world.change_policy(
        "main",
        &[("ha-mode", text("all")), ("ha-promote-on-failure", text("always"))],
    );
    let mirror = world.node(1).unwrap().state().queues().get(queue).unwrap();
    let log_end = || mirror.replica.lock().as_ref().map_or(0, |copy| copy.written_upto().0.0);
    let mut publisher = Publisher::connect(&world, 0, queue);
    while log_end() == 0 {
        publisher.publish(&mut world, [5]);
        world.run_for(1);
    }
    world.crash(0, 0);
    led_again(&mut world, queue);
    assert!(mirror.queue.lock().last_op().unwrap().0 > log_end());
    assert_eq!(publish(&mut world, queue, 6..8), [6, 7]);
    world.start(0);
    world.run_until("both are in sync", |world| world.in_sync(queue).len() == 2);
    world.crash(1, 0);
    led_again(&mut world, queue);
    assert!(drain(&mut world, queue).ends_with(&[5, 6, 7]));
}

#[test]
fn transient_messages_that_had_left_memory_are_copied_and_outlast_a_restart() {
    // None is persistent, or every third.
    for every in [u32::MAX, 3] {
        let mut world = World::new(3, 64);
        world.body_bytes = 6_000;
        let queue = world.declare(0, "main");
        let mut publisher = Publisher::connect(&world, 0, queue);
        (1..400).for_each(|n| publisher.publish_as(&mut world, [n], n % every == 0));
        world.node(0).unwrap().limit_memory(0);
        world.pump();
        world.run_for(100);
        assert_eq!(get(&mut world, 0, queue, Some(Settlement::Ack)), Some((1, false)));
        world.set_policy("main", &[("ha-mode", text("all"))]);
        whole(&mut world, queue);
        // The second start finds a checkpoint that the first one has made.
        for n in 400..402 {
            world.crash(0, 0);
            world.start(0);
            led_again(&mut world, queue);
            world.set_window(512);
            publish(&mut world, queue, n..n + 1);
        }
        // It is sent what it lacks, with a state that knows nothing of its own chunks.
        world.crash(0, 0);
        led_again(&mut world, queue);
        publish(&mut world, queue, 402..450);
        world.start(0);
        whole(&mut world, queue);
        for at in [1, 2, 0] {
            world.move_leader(queue, at);
            assert_eq!(led_again(&mut world, queue), at);
            let cell = world.node(at).unwrap().state().queues().get(queue).unwrap();
            assert_eq!(cell.queue.lock().counts().ready, 448, "machine {at}");
        }
        assert_eq!(drain(&mut world, queue), Vec::from_iter(2..450));
    }
}
