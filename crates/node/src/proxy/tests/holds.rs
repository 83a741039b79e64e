//! Tests that a node stops the deliveries from other nodes while its clients have too many unread.

use leveret_engine::{CREDIT_ARGUMENT, Flow, Probe, QueueId};
use leveret_frontend::contract::Call;
use leveret_frontend::memory::{MemoryLimits, MemoryUse};

use crate::testing::amqp::{Amqp, table};
use crate::testing::{Client, World, bodies};

const BUDGET_BYTES: usize = 100_000;

/// Two such messages stop the consumers that are behind, and seven stop all.
const BODY_BYTES: usize = 30_000;

/// Returns two nodes, of which the second has a small budget.
fn two_nodes() -> World {
    let world = World::new(2, 1);
    world.node(1).unwrap().set_memory_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
    world
}

fn run(world: &mut World) {
    for _ in 0..5 {
        world.pump();
        world.run_for(20);
    }
}

/// Declares a queue on the first node, with a consumer on the second.
fn subscribe(world: &mut World, name: &str) -> (QueueId, Client) {
    let queue = world.declare(0, name);
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    let spec = client.spec(0);
    client.consume(queue, spec);
    run(world);
    (queue, client)
}

fn publish(world: &mut World, queue: QueueId, body: &str) {
    Client::new(world.node(0).unwrap(), world.time()).publish(queue, &[body]);
    run(world);
}

fn read(world: &mut World, client: &mut Client) -> Vec<String> {
    client.now = world.time();
    let taken = bodies(&client.take());
    run(world);
    taken
}

/// Returns whether deliveries wait on the second node for a connection to take them.
fn has_deliveries(world: &World) -> bool {
    world.node(1).unwrap().memory().used_for(MemoryUse::Deliveries) > 0
}

/// Returns `n` clients that each have one unread message.
fn stall(world: &mut World, n: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for number in 0..n {
        let (queue, client) = subscribe(world, &format!("stalled{number}"));
        publish(world, queue, &"x".repeat(BODY_BYTES));
        clients.push(client);
    }
    clients
}

#[test]
fn small_deliveries_count_in_the_budget_until_they_are_read() {
    let mut world = two_nodes();
    let mut stalled = stall(&mut world, 2);
    let used = |world: &World| world.node(1).unwrap().memory().used();
    assert_eq!(used(&world) / BODY_BYTES, 2);
    for client in &mut stalled {
        assert_eq!(read(&mut world, client).len(), 1);
    }
    assert_eq!(used(&world), 0);
}

#[test]
fn consumer_that_is_behind_resumes_by_reading_while_the_hold_lasts() {
    let mut world = two_nodes();
    let _stalled = stall(&mut world, 2);
    let (queue, mut reader) = subscribe(&mut world, "q");
    publish(&mut world, queue, &"x".repeat(BODY_BYTES));
    publish(&mut world, queue, "next");
    assert_eq!(read(&mut world, &mut reader).len(), 1);
    assert_eq!(read(&mut world, &mut reader), ["next"]);
}

#[test]
fn strongest_hold_stops_every_consumer_until_a_client_reads() {
    let mut world = two_nodes();
    let mut stalled = stall(&mut world, 7);
    let (queue, mut reader) = subscribe(&mut world, "q");
    publish(&mut world, queue, "small");
    assert!(read(&mut world, &mut reader).is_empty());

    assert_eq!(read(&mut world, &mut stalled[0]).len(), 1);
    assert_eq!(read(&mut world, &mut reader), ["small"]);

    for client in &mut stalled[1..] {
        assert_eq!(read(&mut world, client).len(), 1);
    }
    let leader = world.node(0).unwrap();
    assert!(!leader.state().peers().send_queues().has_hold(world.id(1)));
}

#[test]
fn consumer_waits_for_an_earlier_one_on_its_channel_that_is_behind() {
    let mut world = two_nodes();
    let _stalled = stall(&mut world, 2);
    let (queue, mut reader) = subscribe(&mut world, "q");
    for _ in 0..3 {
        publish(&mut world, queue, &"x".repeat(BODY_BYTES));
    }
    let second = reader.spec(0);
    reader.consume(queue, second);
    run(&mut world);
    publish(&mut world, queue, "a");
    publish(&mut world, queue, "b");
    assert_eq!(read(&mut world, &mut reader).len(), 1);
    let rest = Vec::from_iter((0..4).flat_map(|_| read(&mut world, &mut reader)));
    assert_eq!(rest[2..], ["a", "b"]);
}

#[test]
fn stream_reader_without_credit_frees_its_deliveries_and_gets_them_later() {
    let mut world = two_nodes();
    let queue = world.declare_as(0, "s", table(&[("x-queue-type", "stream".into())]));
    world.run_for(1_000);
    let mut reader = Client::new(world.node(1).unwrap(), world.time());
    let mut spec = reader.spec(0);
    spec.no_ack = true;
    spec.arguments.insert(CREDIT_ARGUMENT, true);
    let consumer = reader.consume(queue, spec);
    run(&mut world);
    let flow = |number, credit| Flow { number, credit, probe: Probe::None };
    reader.request(Call::Flow { queue, consumer, flow: flow(1, 9) });
    let sent = ["a".to_owned(), "x".repeat(2 * BUDGET_BYTES), "b".to_owned()];
    publish(&mut world, queue, &sent[0]);
    let mut received = read(&mut world, &mut reader);
    sent[1..].iter().for_each(|body| publish(&mut world, queue, body));
    assert!(has_deliveries(&world));

    reader.request(Call::Flow { queue, consumer, flow: flow(2, 0) });
    world.run_until("the deliveries are discarded", |world| !has_deliveries(world));
    reader.request(Call::Flow { queue, consumer, flow: flow(3, 9) });
    (0..4).for_each(|_| received.extend(read(&mut world, &mut reader)));
    assert!(received == sent);
}

const N_MESSAGES: u8 = 4;
const LARGE_BYTES: usize = 2 << 20;

/// Returns a client whose output is on disk: a message taken for it, and one taken for the disk.
fn spooled(no_ack: bool) -> (World, QueueId, Amqp) {
    let mut world = two_nodes();
    let queue = world.declare(0, "q");
    let mut client = Amqp::connect(world.node(1).unwrap(), world.time());
    let consume = if no_ack { b"\0\0\x01q\x01c\x02\0\0\0\0" } else { b"\0\0\x01q\x01c\0\0\0\0\0" };
    client.method(1, (60, 20), consume);
    client.flush(world.time());
    run(&mut world);
    for number in 0..N_MESSAGES {
        publish(&mut world, queue, &number.to_string().repeat(LARGE_BYTES));
    }
    for _ in 0..2 * N_MESSAGES {
        client.send(world.time());
        client.session.deliver_for_disk(world.time());
        let out = client.session.output();
        out.release(out.len_in_memory());
        run(&mut world);
    }
    assert!(!has_deliveries(&world));
    let out = client.session.output();
    assert_eq!(out.len() / LARGE_BYTES, 2, "the first message, and one window");
    (world, queue, client)
}

#[test]
fn no_ack_delivery_on_disk_returns_to_its_queue_unless_the_socket_has_reached_it() {
    for (written_bytes, expected) in [(0, "123"), (LARGE_BYTES * 3 / 2, "23")] {
        let (mut world, queue, mut client) = spooled(true);
        client.session.output().advance(written_bytes);
        client.disconnect(world.time());
        run(&mut world);
        let mut next = Client::new(world.node(0).unwrap(), world.time());
        let spec = next.spec(0);
        next.consume(queue, spec);
        let left = (0..N_MESSAGES).flat_map(|_| read(&mut world, &mut next));
        assert_eq!(String::from_iter(left.filter_map(|body| body.chars().next())), expected);
    }
}

#[test]
fn deliveries_for_the_disk_end_the_hold_and_are_not_replaced_until_their_client_reads() {
    let (mut world, _, mut client) = spooled(false);
    let out = client.session.output();
    out.advance(out.len());
    for _ in 0..N_MESSAGES {
        client.flush(world.time());
        run(&mut world);
    }
    assert_eq!(Vec::from_iter(client.received.iter().map(|it| it.body[0])), b"23");
}
