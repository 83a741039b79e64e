//! Tests of publishes that are resent after a lost confirm: each is enqueued once and confirmed
//! once.

use std::collections::BTreeMap;

use leveret_cluster::bugs::Bug;
use leveret_engine::parameter::ParameterValue;
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;
use rand::RngExt;

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::testing::{Client, Publisher, World, drain, get};

/// The number of publishes per run.
const N: u32 = 12;

/// Publishes through a follower's node while the leader fails at a random moment. `plant_bug`
/// disables producer deduplication.
fn run(seed: u64, plant_bug: bool) -> Result<(), String> {
    Bug::plant(plant_bug.then_some(Bug::AppendsResentPublishes));
    let (mut world, queue) = mirrored(seed);
    let leader = world.leader(queue).unwrap();
    let to = (leader + 1 + seed as usize % 2) % 3;
    let mut publisher = Publisher::connect(&world, to, queue);
    let fails_at = world.random.random_range(0..N);
    let mut next = 0;
    while next < N {
        let n = world.random.random_range(1..4).min(N - next);
        publisher.publish_as(&mut world, next..next + n, !seed.is_multiple_of(4));
        next += n;
        let pause = world.random.random_range(0..12);
        world.run_for(pause);
        if (next - n..next).contains(&fails_at) {
            fail_leader(&mut world, leader);
        }
    }
    let mut answers: BTreeMap<u32, u32> = BTreeMap::new();
    world.run_until("all publishes confirmed", |_| {
        for (number, is_acked) in publisher.answers() {
            assert!(is_acked, "{number} was refused");
            *answers.entry(number).or_default() += 1;
        }
        publisher.n_waiting() == 0
    });
    if answers.len() != N as usize || answers.values().any(|n| *n != 1) {
        return Err(format!("seed {seed}: answers {answers:?}"));
    }
    (0..3).for_each(|other| world.heal_between(other, (other + 1) % 3));
    world.set_raft_partitioned(leader, false);
    world.start(leader);
    wait_in_sync(&mut world, queue);
    wait_for_leader(&mut world, queue);
    let left = drain(&mut world, queue);
    if left != (0..N).collect::<Vec<_>>() {
        return Err(format!("seed {seed}: {left:?}\n{}", world.history.join("\n")));
    }
    Ok(())
}

/// Crashes the leader, or partitions it from all other nodes.
fn fail_leader(world: &mut World, leader: usize) {
    if world.random.random_bool(0.7) {
        let kept = world.random.random_range(0..3);
        return world.crash(leader, kept);
    }
    world.set_raft_partitioned(leader, true);
    (0..3).filter(|other| *other != leader).for_each(|other| world.cut(leader, other));
}

#[test]
fn resent_publish_is_enqueued_once_and_confirmed_once() {
    for seed in crate::testing::seeds(40) {
        if let Err(error) = run(seed, false) {
            panic!("{error}");
        }
    }
}

#[test]
fn resent_publish_is_deduplicated_after_the_queue_loses_its_followers() {
    let (mut world, queue) = mirrored(3);
    let old = world.leader(queue).unwrap();
    let (next, origin) = ((old + 1) % 3, (old + 2) % 3);
    let mut publisher = Publisher::connect(&world, origin, queue);
    publisher.publish(&mut world, [1]);
    let cell =
        |world: &World, at: usize| world.node(at).unwrap().state().queues().get(queue).unwrap();
    world.run_until("published", |world| cell(world, old).queue.lock().counts().ready == 1);
    // The origin node receives neither the confirm nor new Raft entries.
    world.cut(old, origin);
    world.set_raft_partitioned(origin, true);
    world.run_for(20);
    world.move_leader(queue, next);
    world.run_for(100);
    world.change_policy("main", &[("max-length", ParameterValue::Integer(1_000))]);
    world.run_until("one replica", |world| world.in_sync(queue) == [next]);
    world.run_for(100);
    assert_eq!(publisher.answers(), []);
    world.set_raft_partitioned(origin, false);
    let mut answers = Vec::new();
    world.run_until("confirmed", |_| {
        answers.extend(publisher.answers());
        publisher.n_waiting() == 0
    });
    assert_eq!(answers, [(1, true)]);
    assert_eq!(drain(&mut world, queue), [1]);
}

#[test]
fn publish_is_nacked_if_the_queue_stays_without_a_leader() {
    let mut world = World::new(3, 4);
    let queue = world.declare(0, "main");
    let mut publisher = Publisher::connect(&world, 1, queue);
    world.crash(0, 0);
    publisher.publish(&mut world, [1]);
    world.run_for(30_000);
    assert_eq!(publisher.answers(), []);
    world.run_for(40_000);
    assert_eq!(publisher.answers(), [(1, false)]);
    world.start(0);
    world.run_for(5_000);
    publisher.publish(&mut world, [2]);
    world.run_until("confirmed", |_| !publisher.answers().is_empty());
    assert_eq!(drain(&mut world, queue), [2]);
}

#[test]
fn producer_state_is_dropped_when_its_node_is_forgotten() {
    let (mut world, queue) = mirrored(5);
    let leader = world.leader(queue).unwrap();
    let origin = (leader + 1) % 3;
    let mut publisher = Publisher::connect(&world, origin, queue);
    publisher.publish(&mut world, [1]);
    world.run_until("confirmed", |_| !publisher.answers().is_empty());
    let n_producers = |world: &World| {
        let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
        let driver = cell.replica.lock();
        driver.as_ref().unwrap().led_producers(|_| true).len()
    };
    assert_eq!(n_producers(&world), 1);
    world.crash(origin, 0);
    world.run_for(6_000);
    assert_eq!(n_producers(&world), 1);
    world.forget(origin);
    world.run_until("no producer state left", |world| n_producers(world) == 0);
}

#[test]
fn disabled_producer_deduplication_is_detected() {
    assert!((0..40).any(|seed| run(seed, true).is_err()), "the planted bug caused no duplicate");
}

#[test]
fn delayed_purge_is_not_repeated_when_its_target_node_leads_again() {
    let (mut world, queue) = mirrored(70);
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    world.stall(1, 0, 1_500);
    client.call(Call::Purge { queue });
    world.pump();
    world.move_leader(queue, 2);
    world.run_until("the next leader has purged", |_| client.has_response());
    assert!(matches!(client.answer(), Answer::Purged(Ok(0))));
    assert_eq!(publish(&mut world, queue, 0..5).len(), 5);
    world.move_leader(queue, 0);
    assert_eq!(wait_for_leader(&mut world, queue), 0);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..5));
}

#[test]
fn new_leader_does_not_deliver_a_message_that_may_still_be_resent() {
    let (mut world, queue) = mirrored(71);
    world.run_for(1_000);
    world.stall(0, 1, 1_000);
    world.slow_disk(2, 1_000);
    let mut publishers = [0, 2].map(|at| Publisher::connect(&world, at, queue));
    publishers[0].publish(&mut world, [0]);
    world.run_for(10);
    world.move_leader(queue, 2);
    world.run_for(100);
    publishers[1].publish(&mut world, [1]);
    world.run_for(100);
    assert_eq!(get(&mut world, 2, queue, None), None, "machine 1 does not have it");
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), [0, 1]);
}
