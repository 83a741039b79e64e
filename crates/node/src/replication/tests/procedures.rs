//! Tests that an operator's procedures on nodes and disks lose no confirmed message.

use leveret_cluster::metadata::NodeRole;

use super::*;

fn quorum_queue(world: &mut World) -> QueueId {
    let mut arguments = Table::default();
    arguments.insert("x-queue-type", "quorum");
    let queue = world.declare_as(0, "main", arguments);
    wait_in_sync(world, queue);
    queue
}

#[test]
fn quorum_queue_survives_the_replacement_of_all_its_nodes() {
    let mut world = World::new(3, 1);
    let queue = quorum_queue(&mut world);
    for old in 0..3 {
        let first = 20 * old as u32;
        assert_eq!(publish(&mut world, queue, first..first + 20).len(), 20);
        world.crash(old, 0);
        wait_for_leader(&mut world, queue);
        world.forget(old);
        let new = world.add_machine(NodeRole::Data);
        world.start(new);
        wait_in_sync(&mut world, queue);
    }
    assert_eq!(world.in_sync(queue), [3, 4, 5]);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..60));
}
