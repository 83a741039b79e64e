//! Tests that a message which the broker moves arrives once, and of those that it cannot move.

use std::sync::Arc;

use leveret_engine::auth::User;
use leveret_engine::drops::DropCause;
use leveret_engine::record::send_id::SendId;
use leveret_engine::view::{JobScope, Redrive};
use leveret_engine::{QueueId, Value};

use super::{publish, text, wait_for_leader, wait_in_sync};
use crate::testing::amqp::table;
use crate::testing::{World, drain};
use crate::workbench::{Jobs, Selector};

const N: u32 = 3_000;

/// Declares the queue `main` on machine 0, whose messages expire into the queue `to`.
fn expiring(world: &mut World, to: &str, is_mirrored: bool) -> QueueId {
    let mut policy = vec![("dead-letter-strategy", text("at-least-once"))];
    policy.extend(is_mirrored.then(|| ("ha-mode", text("all"))));
    world.set_policy("main", &policy);
    let arguments = [
        ("x-dead-letter-exchange", Value::LongString("".into())),
        ("x-dead-letter-routing-key", Value::LongString(to.as_bytes().into())),
        ("x-message-ttl", Value::Long(10_000)),
    ];
    world.declare_as(0, "main", table(&arguments))
}

fn n_messages(world: &World, of: usize, queue: QueueId) -> u64 {
    world.node(of).unwrap().state().queues().get(queue).unwrap().queue.lock().n_messages()
}

#[test]
fn dead_letters_arrive_once_when_their_source_crashes() {
    for is_mirrored in [false, true] {
        let mut world = World::new(3, 131);
        let target = world.declare(1, "dead");
        let source = expiring(&mut world, "dead", is_mirrored);
        if is_mirrored {
            wait_in_sync(&mut world, source);
        }
        publish(&mut world, source, 0..N);
        world.run_until("the first dead letters", |world| n_messages(world, 1, target) > 0);
        world.crash(0, 0);
        world.run_for(10_000);
        world.start(0);
        let leader = wait_for_leader(&mut world, source);
        world.run_for(20_000);
        assert_eq!(n_messages(&world, leader, source), 0);
        assert_eq!(drain(&mut world, target), Vec::from_iter(0..N));
    }
}

#[test]
fn held_dead_letter_has_a_cause() {
    for (to, cause) in
        [("main", DropCause::DeadLetterCycle), ("none", DropCause::DeadLetterUnroutable)]
    {
        let mut world = World::new(3, 132);
        let source = expiring(&mut world, to, false);
        publish(&mut world, source, 0..1);
        world.run_for(60_000);
        let cell = world.node(0).unwrap().state().queues().get(source).unwrap();
        assert_eq!(cell.queue.lock().troubles(world.time()).held_letters, Some(cause));
    }
}

/// Returns the ids of the first copies that a new job makes to move the messages of `main`.
fn ids_of_job(world: &World) -> Vec<SendId> {
    let node = Arc::clone(world.node(0).unwrap());
    let request = Redrive {
        user: Arc::new(User::operator()),
        vhost: "/".into(),
        queue: "main".into(),
        to: Some("other".into()),
        died_in: None,
        reason: None,
        before: None,
        rate: None,
        limit: None,
        dry_run: false,
    };
    let job = Jobs::new(Arc::clone(&node), 0).start(request, JobScope::default(), world.time());
    let batch = Selector::new(node, job.unwrap()).next_batch(world.store(0), || world.time());
    batch.unwrap().copies.iter().map(|copy| SendId::of(copy.sections.view()).unwrap()).collect()
}

#[test]
fn job_after_a_restart_names_its_copies_as_the_earlier_one_did() {
    let mut world = World::new(3, 133);
    let source = world.declare(0, "main");
    world.declare(1, "other");
    publish(&mut world, source, 0..3);
    let before = ids_of_job(&world);
    world.crash(0, 0);
    world.start(0);
    world.run_for(20_000);
    let after = ids_of_job(&world);
    assert_eq!(before.len(), 3);
    for (old, new) in before.iter().zip(&after) {
        assert_eq!((old.sender, old.key), (new.sender, new.key));
        assert!(old.moved.unwrap().epoch < new.moved.unwrap().epoch);
    }
}
