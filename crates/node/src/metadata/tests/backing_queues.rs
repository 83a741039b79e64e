//! Tests that delayed and recent-history exchanges do not depend on one node.

use leveret_engine::{BrokerError, Value};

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

/// Returns a world in which the next lease renewal of machine 0 converts a bound delayed exchange.
fn before_conversion() -> World {
    let mut world = ready(World::at_v0(3, 9));
    set_up(&mut world, delayed(false));
    world.run_for(2_000);
    world.raise_feature_level();
    world.commit_at_once();
    assert!(world.committed_topology().exchange("/", "later").is_none());
    world
}

/// Like [`before_conversion`], with the conversion proposed but not committed.
fn during_conversion() -> World {
    let world = before_conversion();
    let now = world.time();
    world.node(0).unwrap().set_lease(now.plus(1_000), now);
    world
}

/// Proposes a command on machine `on`, and applies all proposals before any time passes.
fn apply_at_once(world: &mut World, on: usize, command: Command) {
    let _ = world.node(on).unwrap().propose(command, world.time(), Box::new(|_| {}));
    world.commit_at_once();
    world.pump();
}

fn assert_stays_deleted(world: &mut World) {
    assert!(world.committed_topology().exchange("/", "later").is_none(), "it came back");
    wait_until_gone(world, BACKING);
    assert!(world.node(0).unwrap().state().topology().read().exchange("/", "later").is_none());
    assert_converged(world, "after the deletion");
}

#[test]
fn exchange_that_is_deleted_during_its_conversion_stays_deleted() {
    for on in 0..2 {
        let mut world = during_conversion();
        apply_at_once(&mut world, on, delete_exchange("later"));
        assert_stays_deleted(&mut world);
    }
}

#[test]
fn conversion_of_an_exchange_that_was_deleted_since_the_scan_is_not_proposed() {
    let mut world = before_conversion();
    let queue = Some(find(&world, 0, BACKING).unwrap());
    apply_at_once(&mut world, 0, delete_exchange("later"));
    let command = Box::new(Command::DeclareExchange(delayed(false)));
    apply_at_once(&mut world, 0, Command::Mirrored { queue, command });
    assert_stays_deleted(&mut world);
}

#[test]
fn bound_exchange_is_in_use_during_its_conversion() {
    let world = during_conversion();
    let delete =
        Command::DeleteExchange { vhost: "/".into(), name: "later".into(), if_unused: true };
    let outcome = world.node(0).unwrap().propose(delete, world.time(), Box::new(|_| {}));
    assert!(matches!(outcome, Some(Err(BrokerError::InUse(_)))));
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
