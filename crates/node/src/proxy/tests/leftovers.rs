//! Tests that a leader keeps no producer or consumer whose client is gone.

use std::task::Waker;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::limits::Limits;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{Command, QueueDeclare, QueueId, Settlement};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::testing::amqp::{Amqp, bind, queue};
use crate::testing::{Client, Cluster, NOW, World, get};

fn n_producers(world: &World, queue: QueueId) -> usize {
    let cell = world.node(world.leader(queue).unwrap()).unwrap().state().queues().get(queue);
    cell.unwrap().replica.lock().as_ref().unwrap().led_producers(|_| true).len()
}

#[test]
fn producer_whose_end_was_lost_is_swept_and_a_connected_one_stays() {
    Limits::set(|limits| limits.producer_sweep_ms = 5_000);
    let mut world = World::new(3, 1);
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "main");
    let [mut stays, mut local, mut leaves] =
        [1, 0, 1].map(|on| Client::new(world.node(on).unwrap(), world.time()));
    [&mut stays, &mut local, &mut leaves].into_iter().for_each(|it| it.publish(queue, &["m"]));
    world.run_for(1_000);
    leaves.leave();
    world.pump();
    world.flap(1, 0);
    world.run_for(1_000);
    assert_eq!(n_producers(&world, queue), 3);
    world.run_for(6_000);
    assert_eq!(n_producers(&world, queue), 2);
}

#[test]
fn copies_of_a_closed_connection_follow_its_earlier_messages_and_end_its_producers() {
    Limits::set(|limits| limits.turn_bytes = 1);
    let mut world = World::new(3, 1);
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queues = ["main0", "main1", "main2"].map(|name| {
        let queue = world.declare(0, name);
        world.commit_topology(0, bind("amq.fanout", name));
        queue
    });
    world.run_for(1_000);
    let mut client = Amqp::connect(world.node(1).unwrap(), world.time());
    // The first messages are lost on their way, and have to be sent again.
    world.stall(1, 0, 500);
    for name in ["main0", "main1", "main2"] {
        client.publish_body(("", name), &[], None, &1_u32.to_be_bytes());
    }
    client.publish_body(("amq.fanout", ""), &[], None, &2_u32.to_be_bytes());
    assert!(client.send(world.time()) && client.session.awaits_turn());
    client.disconnect(world.time());
    world.run_for(100);
    world.flap(1, 0);
    world.run_for(3_000);
    for queue in queues {
        assert_eq!(n_producers(&world, queue), 0);
        let got = std::iter::from_fn(|| get(&mut world, 0, queue, Some(Settlement::Ack)));
        assert_eq!(Vec::from_iter(got), [(1, false), (2, false)]);
    }
}

#[test]
fn unfenced_node_drops_the_remote_consumers_of_its_non_durable_queue() {
    let mut world = World::new(3, 2);
    world.run_for(1_000);
    let declare = Command::DeclareQueue(QueueDeclare { durable: false, ..queue("q", &[]) });
    let home = world.node(0).unwrap().clone();
    home.propose(declare, world.time(), Box::new(|_| {})).unwrap().unwrap();
    world.run_for(1_000);
    let id = home.find_queue("/", "q").unwrap().id;
    let n_consumers = || home.state().queues().get(id).unwrap().queue.lock().counts().consumers;
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    let spec = client.spec(0);
    let consumer = client.consume(id, spec);
    world.run_for(1_000);
    assert_eq!(n_consumers(), 1);

    // The peer connections stay up, so only the fence tells the home node that its consumer was
    // cancelled.
    world.set_raft_partitioned(0, true);
    world.run_for(6_000);
    client.look();
    assert_eq!(client.cancelled, [consumer]);
    world.set_raft_partitioned(0, false);
    world.run_for(6_000);
    assert_eq!(n_consumers(), 0);
}

#[test]
fn node_that_learns_late_of_a_fence_returns_what_its_clients_hold() {
    let mut world = World::new(5, 2);
    world.run_for(1_000);
    let declare = Command::DeclareQueue(QueueDeclare { durable: false, ..queue("q", &[]) });
    let [home, origin] = [0, 1].map(|at| world.node(at).unwrap().clone());
    home.propose(declare, world.time(), Box::new(|_| {})).unwrap().unwrap();
    world.run_for(1_000);
    let id = home.find_queue("/", "q").unwrap().id;
    let counts = || home.state().queues().get(id).unwrap().queue.lock().counts();
    let mut client = Client::new(&origin, world.time());
    client.publish(id, &["first", "second"]);
    world.run_for(1_000);

    world.set_raft_partitioned(0, true);
    world.run_for(3_400);
    world.set_raft_partitioned(1, true);
    world.run_until("the home is fenced", |world| !world.metadata().is_live(world.id(0)));
    world.set_raft_partitioned(0, false);
    world.run_until("the home returns", |world| home.state().is_current(world.time()));
    assert!(origin.find_queue("/", "q").is_ok());
    // A lease can outlast the fence of another node.
    origin.set_lease(world.time().plus(500), world.time());
    client.now = world.time();
    client.request(Call::Get { queue: id, no_ack: false });
    let mut consumer = Client::new(&origin, world.time());
    let spec = consumer.spec(0);
    consumer.consume(id, spec);
    world.run_for(50);
    assert_eq!((counts().unacked, counts().consumers), (2, 1));

    world.set_raft_partitioned(1, false);
    world.run_for(6_000);
    assert_eq!((counts().ready, counts().unacked, counts().consumers), (2, 0, 0));
}

#[test]
fn cancel_ends_a_consumer_whose_node_leads_briefly_before_the_response() {
    let mut world = World::new(3, 1);
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "main");
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    let spec = client.spec(0);
    let consumer = client.consume(queue, spec);
    client.publish(queue, &["held"]);
    world.run_for(1_000);
    client.now = world.time();
    assert!(matches!(client.answer(), Answer::Consuming(Ok(()))));
    assert_eq!(client.take().len(), 1);

    // The connection does not look at its mailbox during the two moves.
    client.cancel(queue, consumer);
    world.pump();
    for to in [1, 2] {
        world.move_leader(queue, to);
        world.run_for(1_000);
    }
    assert_eq!(world.leader(queue), Some(2));
    client.now = world.time();
    assert!(matches!(client.answer(), Answer::Cancelled(_)));
    world.pump();
    world.run_for(1_000);
    let cell = world.node(2).unwrap().state().queues().get(queue).unwrap();
    assert_eq!(cell.queue.lock().counts().consumers, 0);
}

#[test]
fn consumer_that_leaves_during_a_connection_reset_ends_although_its_request_arrives_later() {
    for is_resumed in [false, true] {
        let mut world = World::new(3, 1);
        let queue = world.declare(0, "main");
        world.run_for(1_000);
        let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
        let [mut stays, mut leaves] =
            [1, 1].map(|on| Client::new(world.node(on).unwrap(), world.time()));
        let spec = stays.spec(0);
        stays.consume(queue, spec);
        world.pump();
        world.run_for(1_000);
        if !is_resumed {
            world.stall(1, 0, 3_000);
        }
        let spec = leaves.spec(0);
        leaves.consume(queue, spec);
        world.pump();
        world.run_for(500);
        if is_resumed {
            world.stall(1, 0, 3_000);
            world.flap(1, 0);
            world.run_for(500);
        }

        // Only the leader's frames are lost, so the stalled request still arrives.
        world.cut_one_way(0, 1);
        leaves.now = world.time();
        leaves.leave();
        world.pump();
        world.heal_between(0, 1);
        world.run_for(5_000);
        assert_eq!(cell.queue.lock().counts().consumers, 1, "resumed: {is_resumed}");
        stays.now = world.time();
        stays.publish(queue, &["m"]);
        world.pump();
        world.run_for(1_000);
        stays.now = world.time();
        assert_eq!(stays.take().len(), 1);
    }
}

#[test]
fn cancel_by_the_leader_that_crosses_a_resume_ends_the_consumer_on_both_nodes() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let mut client = cluster.client(2);
    let spec = client.spec(0);
    let consumer = client.consume(queue, spec);
    cluster.flow();
    cluster.cut(1, 2);
    cluster.heal_between(1, 2);
    cluster.flow_from(1);
    let cancelled = Frame::Tell(ProxyEvent::Cancelled { queue, consumer });
    cluster.node(2).receive_frame(NodeId(1), cancelled, NOW);
    cluster.flow();
    client.look();
    assert_eq!(client.cancelled, [consumer]);
    let cell = cluster.node(1).state().queues().get(queue).unwrap();
    assert_eq!(cell.queue.lock().counts().consumers, 0);
}

#[test]
fn node_that_has_deleted_a_queue_sends_no_roster_to_its_lagging_leader() {
    let cluster = Cluster::new(2);
    let queue = cluster.declare(1, "q");
    let n_answers = || {
        cluster.flow();
        let roll_call = Frame::Tell(ProxyEvent::RollCall { queue, epoch: Epoch(1) });
        cluster.node(2).receive_frame(NodeId(1), roll_call, NOW);
        cluster.node(2).take_frames(Waker::noop()).len()
    };
    assert_eq!(n_answers(), 1);
    cluster.propose(1, Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    assert_eq!(n_answers(), 0);
}
