//! Publishes that come again since their answer was lost: each is in the queue once, and answered once.

use std::collections::BTreeMap;

use leveret_cluster::bugs::Bug;
use leveret_engine::parameter::ParameterValue;
use leveret_frontend::{Answer, Call};
use rand::Rng;

use super::{led_again, mirrored, publish, whole};
use crate::testing::{Client, Publisher, World, drain, get};

/// Publishes of one run.
const N: u32 = 12;

/// A run: numbers are published on a node that does not lead, and the leader goes at some moment.
fn run(seed: u64, forgetful: bool) -> Result<(), String> {
    Bug::plant(forgetful.then_some(Bug::AppendsResentPublishes));
    let (mut world, queue) = mirrored(seed);
    let leader = world.leader(queue).unwrap();
    let to = (leader + 1 + seed as usize % 2) % 3;
    let mut publisher = Publisher::connect(&world, to, queue);
    let gone_at = world.random.random_range(0..N);
    let mut next = 0;
    while next < N {
        let n = world.random.random_range(1..4).min(N - next);
        publisher.publish_as(&mut world, next..next + n, !seed.is_multiple_of(4));
        next += n;
        let pause = world.random.random_range(0..12);
        world.run_for(pause);
        if (next - n..next).contains(&gone_at) {
            go(&mut world, leader);
        }
    }
    let mut answers: BTreeMap<u32, u32> = BTreeMap::new();
    world.run_until("all answered", |_| {
        for (number, taken) in publisher.answers() {
            assert!(taken, "{number} was refused");
            *answers.entry(number).or_default() += 1;
        }
        publisher.n_waiting() == 0
    });
    if answers.len() != N as usize || answers.values().any(|n| *n != 1) {
        return Err(format!("seed {seed}: answers {answers:?}"));
    }
    (0..3).for_each(|other| world.mend(other, (other + 1) % 3));
    world.set_away(leader, false);
    world.start(leader);
    whole(&mut world, queue);
    led_again(&mut world, queue);
    let left = drain(&mut world, queue);
    if left != (0..N).collect::<Vec<_>>() {
        return Err(format!("seed {seed}: {left:?}\n{}", world.history.join("\n")));
    }
    Ok(())
}

/// The leader crashes, or is cut off from everybody.
fn go(world: &mut World, leader: usize) {
    if world.random.random_bool(0.7) {
        let kept = world.random.random_range(0..3);
        return world.crash(leader, kept);
    }
    world.set_away(leader, true);
    (0..3).filter(|other| *other != leader).for_each(|other| world.cut(leader, other));
}

#[test]
fn a_publish_that_comes_again_is_there_once_and_answered_once() {
    let seeds = std::env::var("LEVERET_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(40);
    let first = std::env::var("LEVERET_SEED").ok().and_then(|n| n.parse().ok()).unwrap_or(0);
    for seed in first..first + seeds {
        if let Err(wrong) = run(seed, false) {
            panic!("{wrong}");
        }
    }
}

#[test]
fn a_publish_that_comes_again_is_known_when_the_mirrors_are_gone_by_then() {
    let (mut world, queue) = mirrored(3);
    let old = world.leader(queue).unwrap();
    let (next, home) = ((old + 1) % 3, (old + 2) % 3);
    let mut publisher = Publisher::connect(&world, home, queue);
    publisher.publish(&mut world, [1]);
    let cell =
        |world: &World, at: usize| world.node(at).unwrap().state().queues().get(queue).unwrap();
    world.run_until("published", |world| cell(world, old).queue.lock().counts().ready == 1);
    // Its node hears no answer, nor what is agreed on.
    world.cut(old, home);
    world.set_away(home, true);
    world.run_for(20);
    world.move_leader(queue, next);
    world.run_for(100);
    world.change_policy("main", &[("max-length", ParameterValue::Integer(1_000))]);
    world.run_until("no log", |world| !cell(world, next).replica.is_present());
    assert_eq!(publisher.answers(), []);
    world.set_away(home, false);
    let mut answers = Vec::new();
    world.run_until("answered", |_| {
        answers.extend(publisher.answers());
        publisher.n_waiting() == 0
    });
    assert_eq!(answers, [(1, true)]);
    assert_eq!(drain(&mut world, queue), [1]);
}

#[test]
fn a_publish_to_a_queue_whose_node_does_not_come_back_is_refused() {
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
    world.run_until("answered", |_| !publisher.answers().is_empty());
    assert_eq!(drain(&mut world, queue), [2]);
}

#[test]
fn nothing_is_remembered_of_publishers_whose_node_is_forgotten() {
    let (mut world, queue) = mirrored(5);
    let leader = world.leader(queue).unwrap();
    let home = (leader + 1) % 3;
    let mut publisher = Publisher::connect(&world, home, queue);
    publisher.publish(&mut world, [1]);
    world.run_until("answered", |_| !publisher.answers().is_empty());
    let sessions = |world: &World| {
        let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
        let copy = cell.replica.lock();
        copy.as_ref().unwrap().led_producers(|_| true).len()
    };
    assert_eq!(sessions(&world), 1);
    world.crash(home, 0);
    world.run_for(6_000);
    assert_eq!(sessions(&world), 1);
    world.forget(home);
    world.run_until("none is remembered", |world| sessions(world) == 0);
}

#[test]
fn publishes_that_are_not_recognised_are_found_out() {
    assert!((0..40).any(|seed| run(seed, true).is_err()), "no publish was there twice");
}

#[test]
fn a_purge_that_was_held_up_on_its_way_is_not_done_again_when_its_node_leads_once_more() {
    let (mut world, queue) = mirrored(70);
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    world.stall(1, 0, 1_500);
    client.call(Call::Purge { queue });
    world.pump();
    world.move_leader(queue, 2);
    world.run_until("the next leader has purged", |_| client.has_answer());
    assert!(matches!(client.answer(), Answer::Purged(Ok(0))));
    assert_eq!(publish(&mut world, queue, 0..5).len(), 5);
    world.move_leader(queue, 0);
    assert_eq!(led_again(&mut world, queue), 0);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..5));
}

#[test]
fn a_new_leader_delivers_nothing_that_the_next_one_might_be_sent_again() {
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
    led_again(&mut world, queue);
    assert_eq!(drain(&mut world, queue), [0, 1]);
}
