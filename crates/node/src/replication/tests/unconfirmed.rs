//! Tests of the memory of small publishes that wait for their queue's leader.

use leveret_frontend::memory::{MemoryLimits, MemoryUse};

use super::mirrored;
use crate::testing::amqp::Amqp;

const BUDGET_BYTES: usize = 4 << 20;
const N_MESSAGES: usize = 200;

#[test]
fn publishers_together_stay_within_the_budget_while_their_leader_hangs() {
    let (mut world, queue) = mirrored(1);
    assert_eq!(world.leader(queue), Some(0));
    let node = world.node(1).unwrap().clone();
    node.memory().set_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
    let mut publishers = [(); 20].map(|()| Amqp::connect(&node, world.time()).confirming());
    world.hang(0, 500);
    for _ in 0..N_MESSAGES {
        for publisher in &mut publishers {
            publisher.publish_body(("", "main"), &[], None, &[0; 2000]).send(world.time());
        }
    }
    let held = node.memory().used_for(MemoryUse::Unstored);
    assert!((BUDGET_BYTES / 4..BUDGET_BYTES / 2).contains(&held), "{held}");

    for _ in 0..200 {
        node.limit_memory(BUDGET_BYTES / 2);
        world.pump();
        world.run_for(20);
        for publisher in &mut publishers {
            publisher.send(world.time());
        }
    }
    for publisher in &mut publishers {
        assert_eq!(publisher.confirms(world.time()), [Some(true); N_MESSAGES]);
    }
    assert_eq!(node.memory().used_for(MemoryUse::Unstored), 0);
}

#[test]
fn first_publishes_of_many_connections_stop_at_the_budget_and_small_ones_at_twice_that() {
    for (body_bytes, expected) in [(10_000, 100_000..111_000), (1500, 200_000..202_000)] {
        let (mut world, _) = mirrored(1);
        let node = world.node(1).unwrap().clone();
        node.memory().set_limits(MemoryLimits::new(100_000, 100_000));
        let mut publishers =
            Vec::from_iter((0..200).map(|_| Amqp::connect(&node, world.time()).confirming()));
        world.hang(0, 500);
        let body = vec![0; body_bytes];
        for publisher in &mut publishers {
            publisher.publish_body(("", "main"), &[], None, &body).send(world.time());
        }
        let held = node.memory().used_for(MemoryUse::Unstored);
        assert!(expected.contains(&held), "{held}");
    }
}
