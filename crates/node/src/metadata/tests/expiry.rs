//! Tests which declares renew `x-expires`, and that a pause of a node does not use it up.

use leveret_engine::Value;

use super::*;
use crate::testing::Detail;
use crate::testing::amqp::Standalone;

fn delay_queue() -> QueueDeclare {
    let mut declare = durable_queue("delay");
    declare.arguments.insert("x-queue-type", "quorum");
    declare.arguments.insert("x-expires", Value::Int(5000));
    declare
}

#[test]
fn redeclare_on_any_node_renews_a_quorum_queue() {
    for mut world in both_levels(1) {
        let queue = declare(&mut world, 0, delay_queue());
        for on in [0, 1, 2, 0, 1, 2] {
            world.run_for(3000);
            assert_eq!(declare(&mut world, on, delay_queue()), queue, "declared on node {on}");
        }
        world.run_for(6000);
        assert_eq!(route(&world, 0, "", "delay"), []);
    }
}

#[test]
fn passive_declare_on_any_node_does_not_renew_a_quorum_queue() {
    let mut world = ready(World::new(3, 1));
    let queue = declare(&mut world, 0, delay_queue());
    world.run_for(4000);
    for on in 0..3 {
        let mut client = client(&world, on);
        let answer = request(&mut world, &mut client, Call::Counts { queue });
        assert!(matches!(answer, Answer::Counts(Ok(Some(_)))), "{answer:?}");
    }
    world.run_for(3000);
    assert_eq!(route(&world, 0, "", "delay"), []);
}

/// Returns a queue that expires sooner than a declare waits for a silent node.
fn short_lived(kind: &str) -> QueueDeclare {
    let mut declare = durable_queue("short");
    declare.arguments.insert("x-queue-type", kind);
    declare.arguments.insert("x-expires", Value::Int(1500));
    declare
}

#[test]
fn queue_does_not_expire_while_its_declare_waits_for_a_paused_node() {
    for (kind, on) in [("classic", 0), ("classic", 1), ("quorum", 0), ("quorum", 1)] {
        let mut world = ready(World::new(3, 1));
        world.detail = Some(Detail { snapshot_lag: 1 << 20, path_rate: 1 << 20 });
        let queue = declare(&mut world, 0, short_lived(kind));
        world.hang(2, 3000);
        let asked_at = world.now;
        assert_eq!(declare(&mut world, on, short_lived(kind)), queue, "{kind} on node {on}");
        assert!(world.now > asked_at + 1500, "the declare has not waited");
        world.run_for(1000);
        assert_eq!(route(&world, 0, "", "short"), [queue]);
        world.run_for(6000);
        assert_eq!(route(&world, 0, "", "short"), []);
    }
}

#[test]
fn new_queue_lasts_from_the_answer_to_its_slow_declare() {
    let mut world = ready(World::new(3, 1));
    let mut client = client(&world, 0);
    world.set_raft_partitioned(0, true);
    send(&mut world, &mut client, Call::DeclareQueue(short_lived("classic")));
    world.run_for(1000);
    world.set_raft_partitioned(0, false);
    assert!(matches!(answer(&mut world, &mut client), Answer::Declared(Ok(_))));
    world.run_for(1200);
    assert_eq!(route(&world, 0, "", "short").len(), 1);
}

#[test]
fn untouched_queue_lasts_from_the_commit_of_its_creation() {
    let mut broker = Standalone::new();
    broker.queue("q", &[("x-expires", Value::Int(100))]);
    // The clock is this far ahead of the command's time when that is applied.
    broker.now = broker.now.plus(90);
    broker.pass(99);
    assert!(broker.node.find_queue("/", "q").is_ok());
    broker.pass(1);
    assert!(broker.node.find_queue("/", "q").is_err());
}

#[test]
fn untouched_queue_expires_although_its_timers_are_always_late() {
    let mut broker = Standalone::new();
    broker.queue("q", &[("x-expires", Value::Int(100))]);
    broker.pass(0);
    for exists in [true, false] {
        broker.now = broker.now.plus(1000);
        broker.pass(0);
        assert_eq!(broker.node.find_queue("/", "q").is_ok(), exists);
    }
}

#[test]
fn node_that_wakes_from_a_pause_serves_its_clients_before_it_expires_a_queue() {
    for n_nodes in [1, 3] {
        let mut world = ready(World::new(n_nodes, 1));
        let queue = declare(&mut world, 0, short_lived("classic"));
        world.hang(0, 2000);
        world.run_for(2100);
        assert_eq!(declare(&mut world, 0, short_lived("classic")), queue, "{n_nodes} nodes");
        world.hang(0, 2000);
        world.run_for(6000);
        assert_eq!(route(&world, 0, "", "short"), []);
    }
}
