//! Tests which declares renew the `x-expires` of a quorum queue.

use leveret_engine::Value;

use super::*;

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
