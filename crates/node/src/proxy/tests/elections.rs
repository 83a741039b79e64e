//! Tests of consumes and publishes that are under way when their own node is elected.

use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::command::QueueDeclare;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{BrokerError, Command, ConsumerId, HandOver, QueueId};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::testing::{Client, World, bodies, durable};

/// Returns three nodes and a mirrored queue that node 0 leads.
fn mirrored(declare: QueueDeclare) -> (World, QueueId) {
    let mut world = World::new(3, 1);
    world.set_policy("q", &[("ha-mode", ParameterValue::String("all".into()))]);
    world.commit_topology(0, Command::DeclareQueue(declare));
    let queue = world.metadata().queues().next().unwrap().0;
    world.run_until("three replicas", |world| world.in_sync(queue).len() == 3);
    run(&mut world, 1_000);
    (world, queue)
}

fn run(world: &mut World, ms: u64) {
    world.pump();
    world.run_for(ms);
}

fn connect(world: &World) -> Client {
    Client::new(world.node(1).unwrap(), world.time())
}

fn consume(world: &mut World, queue: QueueId) -> (Client, ConsumerId) {
    let mut client = connect(world);
    let spec = client.spec(0);
    let id = client.consume(queue, spec);
    run(world, 50);
    (client, id)
}

#[test]
fn consumer_is_served_although_the_old_leader_answers_during_the_roll_call() {
    let (mut world, queue) = mirrored(durable("q"));
    world.stall(0, 1, 300);
    let (mut client, _) = consume(&mut world, queue);
    world.move_leader(queue, 1);
    run(&mut world, 4_000);
    assert!(matches!(client.answer(), Answer::Consuming(Ok(()))));
    connect(&world).publish(queue, &["m"]);
    run(&mut world, 100);
    client.now = world.time();
    assert_eq!(bodies(&client.take()), ["m"]);
}

#[test]
fn postponed_consumer_is_refused_if_the_roll_call_ends_in_an_auto_delete() {
    let (mut world, queue) = mirrored(QueueDeclare { auto_delete: true, ..durable("q") });
    let (mut first, id) = consume(&mut world, queue);
    world.stall(2, 1, 500);
    world.move_leader(queue, 1);
    run(&mut world, 50);
    let (mut second, _) = consume(&mut world, queue);
    assert!(!second.has_response());
    first.now = world.time();
    first.cancel(queue, id);
    run(&mut world, 2_000);
    assert!(world.metadata().queue(queue).is_none());
    let answer = second.answer();
    assert!(matches!(answer, Answer::Consuming(Err(BrokerError::NotFound(_)))), "{answer:?}");
}

#[test]
fn postponed_consumer_does_not_start_after_its_channel_has_closed() {
    let n_consumers_at = |elected| {
        let (mut world, queue) = mirrored(durable("q"));
        world.stall(0, elected, 500);
        world.move_leader(queue, elected);
        run(&mut world, 150);
        let (mut client, consumer) = consume(&mut world, queue);
        assert!(!client.has_response());
        client.request(Call::Cancel { queue, consumer, hand_over: HandOver::WhenSettled });
        run(&mut world, 2_000);
        let cell = world.node(elected).unwrap().state().queues().get(queue).unwrap();
        cell.queue.lock().counts().consumers
    };
    assert_eq!([1, 2].map(n_consumers_at), [0, 0]);
}

#[test]
fn ttl_does_not_count_from_an_election_that_the_node_learns_of_late() {
    let mut declare = durable("q");
    declare.arguments.insert("x-message-ttl", 3_000);
    let (mut world, queue) = mirrored(declare);
    world.set_raft_partitioned(1, true);
    world.move_leader(queue, 1);
    run(&mut world, 2_000);
    connect(&world).publish(queue, &["m"]);
    world.set_raft_partitioned(1, false);
    let cell = world.node(1).unwrap().state().queues().get(queue).unwrap();
    run(&mut world, 2_999);
    assert_eq!(cell.queue.lock().counts().ready, 1);
    run(&mut world, 100);
    assert_eq!(cell.queue.lock().counts().ready, 0);
}

#[test]
fn publish_waits_until_a_leader_that_is_elected_again_has_begun_its_epoch() {
    const N_OTHERS: usize = 40;
    let mut world = World::new(5, 1);
    (0..N_OTHERS).for_each(|n| _ = world.declare(0, &format!("other{n}")));
    let mirrors = [
        ("ha-mode", ParameterValue::String("exactly".into())),
        ("ha-params", ParameterValue::Integer(2)),
    ];
    world.set_policy("q", &mirrors);
    let queue = world.declare(0, "q");
    world.run_until("two replicas", |world| world.in_sync(queue).len() == 2);
    let follower = world.in_sync(queue).into_iter().find(|at| *at != 0).unwrap();
    let origin = (1..5).find(|at| *at != follower).unwrap();
    world.crash(follower, 0);
    world.run_until("one replica", |world| world.in_sync(queue) == [0]);
    let node = world.id(0);
    let incarnation = world.metadata().node(node).unwrap().incarnation;
    world.command(ClusterCommand::Fence { node, incarnation, lease_over: true });
    run(&mut world, 100);
    // The origin follows the new epoch first, and the leader takes many steps to do so.
    world.set_raft_partitioned(0, true);
    world.command(ClusterCommand::Unfence { node, incarnation });
    run(&mut world, 100);
    Limits::set(|limits| limits.queues_per_step = 1);
    world.set_raft_partitioned(0, false);
    world.run_until("the node leads", |world| world.node(0).unwrap().state().peers().leads(queue));
    let mut client = Client::new(world.node(origin).unwrap(), world.time());
    client.publish(queue, &["m"]);
    let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
    world.run_until("the message arrives", |_| cell.queue.lock().n_messages() == 1);
    let epoch = world.metadata().queue(queue).unwrap().epoch;
    assert_eq!(
        cell.replica.lock().as_ref().unwrap().replica().unwrap().leader_epoch(),
        Some(epoch)
    );
    run(&mut world, 1_000);
    client.look();
    assert_eq!(client.accepted(), [1]);
}

#[test]
fn gap_in_the_publishes_to_a_local_queue_is_resent() {
    let (mut world, queue) = mirrored(durable("q"));
    let node = world.node(0).unwrap().clone();
    let mut client = Client::new(&node, world.time());
    client.publish(queue, &["a"]);
    run(&mut world, 50);
    let proxy = node.proxies().get(queue).unwrap();
    let connection = *proxy.state.lock().producers.keys().next().unwrap();
    // Another thread takes the second block, and the third overtakes it.
    proxy.state.lock().sending = Some(connection);
    client.publish(queue, &["b"]);
    proxy.state.lock().producers.get_mut(&connection).unwrap().take_unsent();
    proxy.state.lock().sending = None;
    client.publish(queue, &["c"]);
    run(&mut world, 50);
    client.look();
    assert_eq!(client.accepted(), [1, 2, 3]);
}
