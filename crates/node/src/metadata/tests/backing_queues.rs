//! Tests that delayed and recent-history exchanges do not depend on one node.

use leveret_engine::Value;

use super::mirroring::{fail_over, find, restart_all, wait_for_replicas, wait_until_gone};
use super::*;
use crate::testing::amqp::{Amqp, Standalone, table as arguments};

const BACKING: &str = "amq.delayed.later";

pub(super) fn delayed(durable: bool) -> ExchangeDeclare {
    let arguments = arguments(&[("x-delayed-type", Value::LongString("direct".into()))]);
    let kind = "x-delayed-message".into();
    ExchangeDeclare { kind, durable, arguments, ..durable_exchange("later") }
}

/// Declares an exchange on machine 0, bound to a durable queue on machine 2. Returns that queue.
fn set_up(world: &mut World, exchange: ExchangeDeclare) -> QueueId {
    apply(world, 0, Command::DeclareExchange(exchange));
    world.run_for(APPLIED_WITHIN_MS);
    let target = declare(world, 2, durable_queue("q"));
    apply(world, 2, Command::Bind(binding("later", "q", "k")));
    target
}

/// Publishes a message through machine `on`, and waits for its ack.
fn publish(world: &mut World, on: usize, delay_ms: i64) {
    let mut client = Amqp::connect(world.node(on).unwrap(), world.time()).confirming();
    client.publish("later", "k", &[("x-delay", Value::Long(delay_ms))]);
    world.run_until("the confirm", |world| {
        let confirm = client.confirms(world.time())[0];
        world.pump();
        confirm.inspect(|is_acked| assert!(is_acked)).is_some()
    });
    client.disconnect(world.time());
}

fn n_ready(world: &World, queue: QueueId) -> u64 {
    world.node(2).unwrap().state().queues().get(queue).unwrap().queue.lock().counts().ready
}

/// Fails the backing queue over, and checks that a waiting message and a new one arrive, once each
/// and not early. The first was published with a delay of 30 s at `since`.
fn assert_survives(world: &mut World, target: QueueId, since: u64) {
    let backing = find(world, 1, BACKING).unwrap();
    wait_for_replicas(world, backing, &[0, 1, 2]);
    fail_over(world, backing);
    publish(world, 1, 100);
    world.run_for(1_000);
    assert_eq!(n_ready(world, target), 1);
    world.run_until("the first message", |world| n_ready(world, target) == 2);
    assert!((30_000..31_000).contains(&(world.now - since)));
    world.run_for(5_000);
    assert_eq!(n_ready(world, target), 2);
}

#[test]
fn delayed_messages_survive_their_node_without_a_policy() {
    for durable in [true, false] {
        let mut world = ready(World::new(3, 1));
        let target = set_up(&mut world, delayed(durable));
        assert_eq!(world.in_sync(find(&world, 1, BACKING).unwrap()).len(), 3);
        let since = world.now;
        publish(&mut world, 1, 30_000);
        assert_survives(&mut world, target, since);
    }
}

#[test]
fn level_rise_replicates_existing_delayed_exchanges() {
    for durable in [true, false] {
        let mut world = ready(World::at_v0(3, 2));
        let target = set_up(&mut world, delayed(durable));
        let since = world.now;
        publish(&mut world, 1, 30_000);
        assert!(world.in_sync(find(&world, 1, BACKING).unwrap()).len() <= 1);
        assert_eq!(world.node(0).unwrap().applier().mirroring.has_warned(), [false, true]);
        world.raise_feature_level();
        assert_survives(&mut world, target, since);
    }
}

#[test]
fn level_rise_repairs_a_non_durable_exchange_that_lost_its_queue() {
    let mut world = ready(World::at_v0(3, 3));
    let target = set_up(&mut world, delayed(false));
    world.crash(0, 0);
    wait_until_gone(&mut world, BACKING);
    world.raise_feature_level();
    world.run_for(2_000);
    publish(&mut world, 1, 100);
    world.run_until("the message", |world| n_ready(world, target) == 1);
    world.start(0);
    assert_converged(&ready(world), "after the repair");
}

#[test]
fn node_that_comes_later_gets_a_replica_up_to_three() {
    let mut world = ready(World::new(4, 4));
    (2..4).for_each(|of| world.crash(of, 0));
    world.run_for(5_000);
    apply(&mut world, 0, Command::DeclareExchange(delayed(true)));
    let backing = find(&world, 0, BACKING).unwrap();
    wait_for_replicas(&mut world, backing, &[0, 1]);
    (2..4).for_each(|of| world.start(of));
    wait_for_replicas(&mut world, backing, &[0, 1, 2]);
}

#[test]
fn durable_history_exchange_confirms_without_its_first_node() {
    let mut world = ready(World::new(3, 5));
    let history = ExchangeDeclare { kind: "x-recent-history".into(), ..durable_exchange("later") };
    let target = set_up(&mut world, history);
    let backing = find(&world, 1, "amq.history.later").unwrap();
    fail_over(&mut world, backing);
    publish(&mut world, 1, 0);
    assert_eq!(n_ready(&world, target), 1);
}

#[test]
fn non_durable_exchange_ends_with_its_queue() {
    let endings: [fn(&mut World); 3] = [
        |world| apply(world, 1, delete_exchange("later")),
        |world| apply(world, 1, Command::Unbind(binding("later", "q", "k"))),
        restart_all,
    ];
    for end in endings {
        for mut world in both_levels(6) {
            set_up(&mut world, ExchangeDeclare { auto_delete: true, ..delayed(false) });
            world.raise_feature_level();
            let backing = find(&world, 1, BACKING).unwrap();
            wait_for_replicas(&mut world, backing, &[0, 1, 2]);
            assert_converged(&world, "while mirrored");
            end(&mut world);
            wait_until_gone(&mut world, BACKING);
            let topology = world.node(0).unwrap().state().topology().read();
            assert!(topology.exchange("/", "later").is_none());
            drop(topology);
            assert_converged(&world, "at the end");
        }
    }
}

#[test]
fn auto_deleted_exchange_takes_its_unmirrored_queue_along() {
    let declare = ExchangeDeclare { auto_delete: true, ..delayed(false) };
    let unbind = || Command::Unbind(binding("later", "q", "k"));
    let broker = Standalone::new();
    broker.apply(Command::DeclareExchange(declare.clone()));
    broker.apply(Command::DeclareQueue(transient_queue("q")));
    broker.apply(Command::Bind(binding("later", "q", "k")));
    assert!(broker.node.find_queue("/", BACKING).is_ok());
    broker.apply(unbind());
    assert!(broker.node.find_queue("/", BACKING).is_err());

    let mut world = ready(World::at_v0(3, 8));
    set_up(&mut world, declare);
    apply(&mut world, 1, unbind());
    wait_until_gone(&mut world, BACKING);
    assert_converged(&world, "at the end");
}

#[test]
fn snapshot_installs_and_replaces_a_non_durable_exchange() {
    let mut world = ready(World::new(3, 7));
    for _ in 0..2 {
        world.set_raft_partitioned(2, true);
        apply(&mut world, 0, delete_exchange("later"));
        apply(&mut world, 0, Command::DeclareExchange(delayed(false)));
        world.install_snapshot(2);
        world.set_raft_partitioned(2, false);
        world.run_for(5_000);
        assert_converged(&world, "after the snapshot");
    }
}
