//! Tests of a declare or bind that repeats one which some nodes have not applied yet.

use leveret_cluster::liveness::LEASE_OVER_MS;
use leveret_engine::{ExchangeDeclare, ParameterValue};

use super::*;
use crate::testing::amqp;

#[test]
fn repeat_of_a_recent_change_goes_through_raft_until_all_leases_are_newer() {
    let mut world = ready(World::new(3, 1));
    let commands = [
        Command::DeclareQueue(durable_queue("orders")),
        Command::DeclareExchange(durable_exchange("shop")),
        Command::Bind(binding("shop", "orders", "k")),
    ];
    commands.iter().for_each(|command| world.commit_topology(0, command.clone()));
    let is_answered_at_once = |world: &World, command: &Command| {
        world.node(1).unwrap().propose(command.clone(), world.time(), Box::new(|_| {})).is_some()
    };
    for command in &commands {
        assert!(!is_answered_at_once(&world, command), "{command:?}");
    }
    // The repeats do not extend the period.
    world.run_for(LEASE_OVER_MS + 1_000);
    for command in &commands {
        assert!(is_answered_at_once(&world, command), "{command:?}");
    }
}

#[test]
fn restarted_node_takes_every_change_for_recent_at_first() {
    let mut world = ready(World::new(3, 1));
    let command = Command::DeclareQueue(durable_queue("orders"));
    world.commit_topology(0, command.clone());
    world.crash(1, 0);
    world.start(1);
    for is_recent in [true, false] {
        let node = world.node(1).unwrap();
        let answer = node.propose(command.clone(), world.time(), Box::new(|_| {}));
        assert_eq!(answer.is_none(), is_recent);
        world.run_for(LEASE_OVER_MS + 1_000);
    }
}

#[test]
fn repeat_of_a_recent_mirrored_declare_goes_through_raft_too() {
    let mut world = ready(World::new(3, 1));
    world.set_policy("jobs", &[("ha-mode", ParameterValue::String("all".into()))]);
    let delayed = ExchangeDeclare {
        kind: "x-delayed-message".into(),
        durable: false,
        arguments: amqp::table(&[("x-delayed-type", "direct".into())]),
        ..durable_exchange("later")
    };
    let commands =
        [Command::DeclareQueue(transient_queue("jobs")), Command::DeclareExchange(delayed)];
    let propose = |world: &World, on, command: &Command| {
        world.node(on).unwrap().propose(command.clone(), world.time(), Box::new(|_| {}))
    };
    for command in &commands {
        propose(&world, 0, command);
        world.pump();
        world.run_for(200);
        assert!(propose(&world, 1, command).is_none(), "{command:?}");
    }
    world.pump();
    world.run_for(LEASE_OVER_MS + 1_000);
    for command in &commands {
        assert!(matches!(propose(&world, 1, command), Some(Ok(_))), "{command:?}");
    }
    assert_eq!(world.metadata().queues().count(), 2);
}
