//! Tests of a non-durable queue whose name is claimed by one that its node has not seen.

use super::*;

fn isolate_first(world: &mut World) {
    world.set_raft_partitioned(0, true);
    (1..3).for_each(|of| world.cut(0, of));
}

/// Reconnects node 0, and checks that `queue` keeps the name on all nodes.
fn assert_keeps_name(mut world: World, queue: QueueId) {
    world.set_raft_partitioned(0, false);
    (1..3).for_each(|of| world.heal_between(0, of));
    world.run_for(6_000);
    assert_eq!([0, 1, 2].map(|on| route(&world, on, "", "q")), [[queue]; 3]);
    assert!(all_serve(&world));
}

#[test]
fn new_queue_beats_that_of_a_fenced_node_which_the_others_forgot_in_a_restart() {
    let mut world = ready(World::new(3, 1));
    declare(&mut world, 0, transient_queue("q"));
    isolate_first(&mut world);
    world.run_for(6_000);
    (1..3).for_each(|of| world.crash(of, 0));
    (1..3).for_each(|of| world.start(of));
    world.run_until("the majority serves", |world| serves(world, 1) && serves(world, 2));
    let new = declare(&mut world, 1, transient_queue("q"));
    assert_keeps_name(world, new);
}

#[test]
fn answered_declare_beats_a_concurrent_one_of_a_node_that_was_fenced_meanwhile() {
    let mut world = ready(World::new(3, 2));
    isolate_first(&mut world);
    let mut isolated = client(&world, 0);
    send(&mut world, &mut isolated, Call::DeclareQueue(transient_queue("q")));
    assert_eq!(route(&world, 0, "", "q").len(), 1);
    let answered = declare(&mut world, 1, transient_queue("q"));
    assert_keeps_name(world, answered);
}

#[test]
fn declare_waits_for_a_node_that_missed_the_deletion_of_the_previous_queue() {
    let mut world = ready(World::new(3, 3));
    let old = declare(&mut world, 0, transient_queue("q"));
    (1..3).for_each(|of| world.cut(0, of));
    let mut deleter = client(&world, 0);
    send(&mut world, &mut deleter, Call::Command(delete_queue("q")));
    world.run_for(50);
    world.heal_between(0, 1);
    while !route(&world, 1, "", "q").is_empty() {
        assert_eq!(route(&world, 2, "", "q"), [old]);
        assert!(world.now < World::BEGINS + 60_000, "node 1 misses the deletion");
        world.run_for(1);
    }
    let new = declare(&mut world, 1, transient_queue("q"));
    assert_eq!(route(&world, 2, "", "q"), [new]);
}
