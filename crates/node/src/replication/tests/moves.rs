//! Tests that a message which the broker moves arrives once, and of those that it cannot move.

use std::sync::Arc;

use leveret_engine::auth::User;
use leveret_engine::drops::DropCause;
use leveret_engine::record::send_id::SendId;
use leveret_engine::view::{JobScope, Redrive, WorkbenchError};
use leveret_engine::{
    Body, Command, ConfirmOutcome, NewRecord, ParameterValue, QueueId, Settlement, Value,
};
use leveret_frontend::contract::Broker as _;
use rand::RngExt;

use super::{publish, text, wait_for_leader, wait_in_sync};
use crate::testing::amqp::table;
use crate::testing::{Client, Publisher, World, drain, get, seeds};
use crate::workbench::{Jobs, MessageCopy, Selector};

const N: u32 = 3_000;

/// The messages that jobs move under faults, and those of one batch.
const N_REDRIVEN: u32 = 40;
const BATCH_MESSAGES: u32 = 4;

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

/// Returns a mirrored queue on machine 0 without any room, and the target of its dead letters.
fn overflowing(world: &mut World) -> (QueueId, QueueId) {
    let target = world.declare(1, "dead");
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let source = declare_without_room(world);
    wait_in_sync(world, source);
    world.run_for(1_000);
    (source, target)
}

/// Declares the queue `main` on machine 0, which dead-letters every message into the queue `dead`.
fn declare_without_room(world: &mut World) -> QueueId {
    let arguments = [
        ("x-dead-letter-exchange", Value::LongString("".into())),
        ("x-dead-letter-routing-key", Value::LongString("dead".into())),
        ("x-max-length", Value::Long(0)),
    ];
    world.declare_as(0, "main", table(&arguments))
}

#[test]
fn message_that_the_next_leader_lacks_is_dead_lettered_once() {
    let mut world = World::new(3, 134);
    let (source, target) = overflowing(&mut world);
    world.stall(0, 2, 500);
    let mut publisher = Publisher::connect(&world, 1, source);
    publisher.publish(&mut world, 0..5);
    world.run_for(100);
    world.move_leader(source, 2);
    world.run_for(10_000);
    assert_eq!(drain(&mut world, target), Vec::from_iter(0..5));
}

#[test]
fn queue_that_is_deleted_after_a_leader_change_repeats_no_dead_letter() {
    let mut world = World::new(3, 135);
    let (source, target) = overflowing(&mut world);
    // The target has the letters, but does not confirm them yet.
    world.slow_disk(1, 1_500);
    let mut publisher = Publisher::connect(&world, 0, source);
    publisher.publish(&mut world, 0..5);
    world.run_until("the dead letters", |world| n_messages(world, 1, target) == 5);
    world.stall(0, 2, 500);
    world.move_leader(source, 2);
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    world.commit_topology(2, delete);
    world.run_for(10_000);
    assert_eq!(drain(&mut world, target), Vec::from_iter(0..5));
}

#[test]
fn deleted_queue_reports_no_late_letter_of_its_earlier_term_as_dropped() {
    let mut world = World::new(3, 136);
    let replicas = [("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2))];
    world.set_policy("main", &replicas);
    let source = declare_without_room(&mut world);
    world.run_until("the mirror", |world| world.in_sync(source).len() == 2);
    let mirror = world.in_sync(source).into_iter().find(|machine| *machine != 0).unwrap();
    let third = 3 - mirror;
    let target = world.declare(third, "dead");
    world.run_for(1_000);

    // The first leader's letters arrive only after the target has forgotten their repeats.
    world.stall(0, third, 1_500);
    publish(&mut world, source, 0..3);
    world.move_leader(source, mirror);
    world.run_until("the repeats", |world| n_messages(world, third, target) == 3);
    for number in 3..5 {
        publish(&mut world, source, number..number + 1);
        world.run_until("the letter's answer", |world| n_messages(world, mirror, source) == 0);
        world.run_for(100);
    }
    world.move_leader(source, 0);
    world.run_until("the first leader", |world| world.leader(source) == Some(0));
    publish(&mut world, source, 5..6);
    let cell = world.node(0).unwrap().state().queues().get(source).unwrap();
    world.run_until("a letter of the new term", |_| cell.queue.lock().counts().ready == 0);
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    world.commit_topology(0, delete);
    world.run_for(10_000);
    assert_eq!(drain(&mut world, target), Vec::from_iter(0..6));
    let totals = world.node(0).unwrap().stats().drops().totals();
    assert_eq!(totals.iter().map(|total| total.n_messages).sum::<u64>(), 0, "{totals:?}");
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

/// Returns a request to move the messages of `main` to a queue, or else to where they died.
fn redrive(to: Option<&str>) -> Redrive {
    Redrive {
        user: Arc::new(User::operator()),
        vhost: "/".into(),
        queue: "main".into(),
        to: to.map(Into::into),
        died_in: None,
        reason: None,
        before: None,
        rate: Some(BATCH_MESSAGES),
        limit: None,
        dry_run: false,
    }
}

#[test]
fn job_waits_for_the_counted_messages_that_a_replica_lacks() {
    let (mut world, queue) = super::mirrored(1);
    world.declare(0, "other");
    world.stall(0, 1, 500);
    let node = Arc::clone(world.node(0).unwrap());
    Client::new(&node, world.time()).publish(queue, &["a"]);
    let jobs = Jobs::new(Arc::clone(&node), 0);
    let job = jobs.start(redrive(Some("other")), JobScope::default(), world.time()).unwrap();
    let check = || job.check_visible(&node);
    assert!(matches!(check(), Err(WorkbenchError::Paused)));
    world.pump();
    world.run_until("the replica has the message", |_| check().is_ok());
    let batch = Selector::new(node, job).next_batch(world.store(0), || world.time());
    assert_eq!(batch.unwrap().copies.len(), 1);
}

/// Returns the ids of the first copies that a new job makes to move the messages of `main`.
fn ids_of_job(world: &World) -> Vec<SendId> {
    let node = Arc::clone(world.node(0).unwrap());
    let request = redrive(Some("other"));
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
    assert_eq!((before.len(), after.len()), (3, 3));
    for (old, new) in before.iter().zip(&after) {
        assert_eq!((old.sender, old.key), (new.sender, new.key));
        assert!(old.moved.unwrap().epoch < new.moved.unwrap().epoch);
    }
}

#[test]
fn redriven_and_moved_messages_arrive_once_whatever_interrupts_their_jobs() {
    for seed in seeds(20) {
        eprintln!("seed {seed}");
        let mut world = World::new(3, seed);
        let queues = with_dead_letters(&mut world);
        let [source, target] = queues;
        let to = if seed.is_multiple_of(2) { Some("other") } else { None };
        for n_jobs in 0.. {
            (0..3).for_each(|machine| world.start(machine));
            world.run_for(20_000);
            let leader = wait_for_leader(&mut world, source);
            if n_messages(&world, leader, source) == 0 {
                break;
            }
            let result = run_job(&mut world, leader, redrive(to), queues);
            assert!(n_jobs < 100, "L1: the jobs make no progress: {result:?}");
        }
        let mut arrived = drain(&mut world, target);
        arrived.sort_unstable();
        assert_eq!(arrived, Vec::from_iter(0..N_REDRIVEN), "C1, C2");
    }
}

/// Returns the queues `main` and `other`, of random types. The first has the second's dead letters.
fn with_dead_letters(world: &mut World) -> [QueueId; 2] {
    let queues = [("main", "none"), ("other", "main")].map(|(name, to)| {
        let kind = if world.random.random() { "quorum" } else { "classic" };
        let arguments = [
            ("x-queue-type", Value::from(kind)),
            ("x-dead-letter-exchange", "".into()),
            ("x-dead-letter-routing-key", to.into()),
        ];
        let machine = world.random.random_range(0..3);
        world.declare_as(machine, name, table(&arguments))
    });
    let leader = wait_for_leader(world, queues[1]);
    publish(world, queues[1], 0..N_REDRIVEN);
    for _ in 0..N_REDRIVEN {
        world.run_until("a message", |it| {
            get(it, leader, queues[1], Some(Settlement::Reject)).is_some()
        });
    }
    queues
}

/// Runs a job in the steps of the server's worker, with faults while its copies are in flight.
fn run_job(
    world: &mut World,
    on: usize,
    request: Redrive,
    queues: [QueueId; 2],
) -> Result<(), WorkbenchError> {
    let node = Arc::clone(world.node(on).unwrap());
    let job = Jobs::new(Arc::clone(&node), 0).start(request, JobScope::default(), world.time())?;
    let source = job.plan().source.id;
    let mut selector = Selector::new(Arc::clone(&node), Arc::clone(&job));
    loop {
        let batch = selector.next_batch(world.store(on), || world.time())?;
        let chosen = Vec::from_iter(batch.copies.iter().map(|copy| copy.id.cursor.seq));
        let held = node.browser().hold((source, job.plan().era), &chosen, world.time())?;
        assert_eq!(held, chosen);
        let mut client = Client::new(&node, world.time());
        publish_copies(&mut client, &batch.copies);
        disturb(world, queues);
        if world.node(on).is_none() {
            return Err(WorkbenchError::NotLeader);
        }
        (0..3).for_each(|machine| world.start(machine));
        world.run_until("the confirms", |_| {
            client.look();
            client.settled.len() == held.len()
        });
        let answers = client.settled.iter().filter(|(_, it)| *it == ConfirmOutcome::Accepted);
        let accepted = Vec::from_iter(answers.map(|(tag, _)| held[*tag as usize - 1]));
        let n_removed = node.browser().remove_held(source, &accepted, world.time());
        node.browser().release_held(source, &held, world.time());
        world.pump();
        if batch.is_last || n_removed < held.len() as u64 {
            return Ok(());
        }
    }
}

fn publish_copies(client: &mut Client, copies: &[MessageCopy]) {
    let channel = client.channel;
    client.broker(|broker| {
        for (copy, tag) in copies.iter().zip(1..) {
            let record = NewRecord {
                address: &copy.address,
                properties: &copy.properties,
                persistent: true,
                priority: 0,
                expires_at: None,
                body: Body::Inline(&copy.body),
            };
            broker.set_sections(copy.sections.view());
            broker.publish(copy.target.id, &record, Some((channel, tag)));
        }
    });
}

/// Runs for a moment, and then may crash a machine, move a leader or reset a peer connection.
fn disturb(world: &mut World, queues: [QueueId; 2]) {
    let ms = world.random.random_range(0..20);
    world.pump();
    world.run_for(ms);
    let machine = world.random.random_range(0..3);
    let kept = world.random.random_range(0..2);
    match world.random.random_range(0..8) {
        0..2 => world.crash(machine, kept),
        2 => world.move_leader(queues[0], machine),
        3 => world.move_leader(queues[1], machine),
        4 => world.flap(machine, (machine + 1) % 3),
        _ => {}
    }
}
