//! Tests of Service Bus queues with the client on any node, through restarts and failovers.

use leveret_engine::queue::lookup::{
    DeferredSettlement, Demand, Found, Lookup, LookupError, State, enqueued_at, sequence_number,
};
use leveret_engine::view::Registry;
use leveret_engine::{Command, QueueId, Settlement};
use leveret_frontend::objects::SCHEDULED_BYTES;

use super::annotations::{consumer, next};
use crate::testing::amqp::{Standalone, short, table};
use crate::testing::{Client, World, bodies};

const DELAY_MS: u64 = 20_000;

/// Returns a world with a Service Bus queue that machine 0 leads.
fn world_of(n_machines: usize) -> (World, QueueId) {
    let mut world = World::new(n_machines, 550);
    let arguments = table(&[("x-queue-type", "quorum".into()), ("x-service-bus", true.into())]);
    let queue = world.declare_as(0, "main", arguments);
    world.run_until("all replicas in sync", |world| {
        world.leader(queue).is_some() && world.in_sync(queue).len() == n_machines
    });
    (world, queue)
}

fn client(world: &World, machine: usize) -> Client {
    Client::new(world.node(machine).unwrap(), world.time())
}

fn answer(world: &mut World, client: &mut Client) -> Result<Found, LookupError> {
    let mut found = None;
    world.pump();
    world.run_until("an answer", |_| {
        found = client.found();
        found.is_some()
    });
    found.unwrap()
}

fn look_up(
    world: &mut World,
    on: usize,
    queue: QueueId,
    lookup: Lookup,
) -> Result<Found, LookupError> {
    let mut client = client(world, on);
    client.look_up(queue, lookup);
    answer(world, &mut client)
}

fn peek(world: &mut World, on: usize, queue: QueueId) -> Vec<(u64, State)> {
    let found = look_up(world, on, queue, Lookup::Peek { from: 1, n: 10, session: None });
    let Ok(Found::Messages(messages)) = found else { panic!("{found:?}") };
    messages.iter().map(|it| (it.number, it.state)).collect()
}

fn lock(holder: u64) -> Lookup {
    Lookup::Lock { numbers: vec![1], holder, session: None }
}

fn complete(holder: u64) -> Lookup {
    Lookup::Settle {
        numbers: vec![1],
        holder,
        how: DeferredSettlement::Complete,
        headers: Vec::new(),
    }
}

/// Defers message 1 and schedules 2 and 3, from a client on `machine`. Returns the id of 2.
fn fill(world: &mut World, machine: usize, queue: QueueId) -> u64 {
    let (mut client, sent_at) = (consumer(world, machine, queue), world.time());
    (client.now, client.priority) = (sent_at, 9);
    client.publish(queue, &["deferred"]);
    world.pump();
    let delivery = next(world, &mut client);
    let arrival = enqueued_at(&delivery.block.record(delivery.first)).unwrap();
    assert!((sent_at..=world.time()).contains(&arrival));
    assert_eq!((delivery.first_seq.level(), sequence_number(delivery.first_seq)), (0, 1));
    client.defer(queue, &delivery);
    client.cancel(queue, delivery.consumer);
    let id = client.schedule(queue, b"cancelled", DELAY_MS);
    client.schedule(queue, b"scheduled", DELAY_MS);
    world.pump();
    world.run_until("confirms", |_| {
        client.look();
        client.accepted().len() == 3
    });
    id
}

/// Checks the result of [`fill`], and takes its messages.
fn empty(world: &mut World, on: usize, queue: QueueId, id: u64) {
    let all = [(1, State::Deferred), (2, State::Scheduled), (3, State::Scheduled)];
    assert_eq!(peek(world, on, queue), all);
    assert_eq!(world.node(world.leader(queue).unwrap()).unwrap().n_deferred(queue), 1);
    assert_eq!(look_up(world, on, queue, Lookup::Locate(vec![id])), Ok(Found::Numbers(vec![2])));
    assert_eq!(look_up(world, on, queue, Lookup::Cancel(vec![id])), Ok(Found::Done));
    let Ok(Found::Messages(locked)) = look_up(world, on, queue, lock(7)) else { panic!("no lock") };
    assert_eq!(bodies(&[locked[0].delivery().unwrap()]), ["deferred"]);
    assert_eq!(look_up(world, on, queue, lock(8)), Err(LookupError::Locked(1)));
    assert_eq!(look_up(world, on, queue, complete(7)), Ok(Found::Done));
    assert_eq!(peek(world, on, queue), all[2..]);
    world.run_for(DELAY_MS);
    let mut client = consumer(world, on, queue);
    let due = next(world, &mut client);
    assert_eq!(
        (bodies(std::slice::from_ref(&due)), due.returns.failed),
        (vec!["scheduled".into()], 0)
    );
    client.settle(queue, &due, Settlement::Ack);
    assert_eq!(peek(world, on, queue), []);
}

#[test]
fn scheduled_and_deferred_messages_work_on_the_leader_and_through_a_proxy() {
    for machine in [0, 1] {
        let (mut world, queue) = world_of(3);
        let id = fill(&mut world, machine, queue);
        empty(&mut world, machine, queue, id);
    }
}

#[test]
fn scheduled_and_deferred_messages_survive_a_restart() {
    let (mut world, queue) = world_of(1);
    let id = fill(&mut world, 0, queue);
    world.node(0).unwrap().limit_memory(0);
    world.run_for(500);
    world.crash(0, 0);
    world.start(0);
    empty(&mut world, 0, queue, id);
}

#[test]
fn scheduled_and_deferred_messages_survive_a_failover() {
    for machine in [1, 2] {
        let (mut world, queue) = world_of(3);
        let id = fill(&mut world, machine, queue);
        world.crash(0, 0);
        empty(&mut world, machine, queue, id);
    }
}

#[test]
fn answered_change_survives_a_crash_of_the_leader_at_any_moment() {
    for ms in 0..12 {
        let (mut world, queue) = world_of(3);
        fill(&mut world, 1, queue);
        look_up(&mut world, 1, queue, lock(7)).unwrap();
        let mut client = client(&world, 1);
        client.look_up(queue, complete(7));
        world.pump();
        world.run_for(ms);
        world.crash(0, 0);
        assert_eq!(answer(&mut world, &mut client), Ok(Found::Done));
        assert_eq!(peek(&mut world, 2, queue), [(2, State::Scheduled), (3, State::Scheduled)]);
    }
}

#[test]
fn checks_for_room_have_a_limit_of_their_own() {
    let (mut world, queue) = world_of(3);
    [0, 1].into_iter().for_each(|machine| world.crash(machine, 0));
    let mut client = client(&world, 2);
    (0..256).for_each(|_| client.look_up(queue, lock(7)));
    let check = || Lookup::CheckRoom(Demand::default());
    (0..65_536).for_each(|_| client.look_up(queue, check()));
    assert_eq!(client.found(), None);
    client.look_up(queue, check());
    assert_eq!(client.found(), Some(Err(LookupError::TooManyOpen)));
}

#[test]
fn lookups_without_a_leader_are_bounded_in_number_and_time() {
    let (mut world, queue) = world_of(3);
    [0, 1].into_iter().for_each(|machine| world.crash(machine, 0));
    let mut client = client(&world, 2);
    (0..=256).for_each(|_| client.look_up(queue, lock(7)));
    assert_eq!((client.found(), client.found()), (Some(Err(LookupError::TooManyOpen)), None));
    world.run_for(59_000);
    assert_eq!(answer(&mut world, &mut client), Err(LookupError::Unavailable));
}

#[test]
fn lookup_of_a_deleted_queue_fails() {
    let (mut world, queue) = world_of(1);
    let (vhost, name) = ("/".into(), "main".into());
    world.commit_topology(0, Command::DeleteQueue { vhost, name, id: None });
    assert_eq!(look_up(&mut world, 0, queue, lock(7)), Err(LookupError::QueueDeleted));
}

#[test]
fn get_waits_until_an_earlier_publish_is_durable_on_a_standalone_broker() {
    let broker = Standalone::new();
    broker.queue("q", &[("x-queue-type", "quorum".into()), ("x-service-bus", true.into())]);
    let mut client = broker.connect();
    client.publish("", "q", &[]).method(1, (60, 70), &[vec![0, 0], short("q"), vec![1]].concat());
    for n_received in [0, 1] {
        client.send(broker.now);
        client.read();
        assert_eq!(client.received.len(), n_received);
        broker.sync();
    }
}

#[test]
fn scheduled_messages_count_until_they_are_gone() {
    let (mut world, queue) = world_of(1);
    let id = fill(&mut world, 0, queue);
    let measure = |world: &World| {
        let node = world.node(0).unwrap();
        node.limit_memory(1 << 30);
        node.resources().client_object_bytes().0
    };
    let before = measure(&world);
    assert!(before >= 2 * SCHEDULED_BYTES);
    assert_eq!(look_up(&mut world, 0, queue, Lookup::Cancel(vec![id])), Ok(Found::Done));
    assert_eq!(measure(&world), before - SCHEDULED_BYTES);
}
