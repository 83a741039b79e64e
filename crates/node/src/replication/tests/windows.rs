//! Tests that the large copies of one client's fan-out enter the replication logs in turn.

use leveret_cluster::limits::Limits;
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;
use leveret_frontend::memory::MemoryLimits;

use super::{text, wait_in_sync};
use crate::testing::{Client, World};

#[test]
fn large_copies_wait_for_earlier_ones_and_no_request_overtakes_them() {
    let mut world = World::new(3, 1);
    world.set_policy("q", &[("ha-mode", text("all"))]);
    let queues = ["q1", "q2", "q3"].map(|name| world.declare(0, name));
    queues.iter().for_each(|queue| wait_in_sync(&mut world, *queue));
    let node = world.node(0).unwrap();
    let window = Limits::get().unconfirmed_bytes;
    node.set_memory_limits(MemoryLimits::new(4 * window, window));
    let [mut client, mut other] = [(); 2].map(|()| Client::new(node, world.time()));
    client.publish(queues[0], &[&"m".repeat(window)]);
    let body = "m".repeat(40_000);
    client.publish(queues[1], &[&body]);
    client.publish(queues[2], &[&body]);
    other.publish(queues[1], &[&body]);
    let length = |queue| node.state().queues().get(queue).unwrap().queue.lock().n_messages();
    assert_eq!(queues.map(length), [1, 1, 0]);
    client.call(Call::Purge { queue: queues[2] });
    assert!(matches!(client.answer(), Answer::Purged(Ok(1))));
    world.run_until("all copies are confirmed", |_| {
        client.look();
        client.accepted().len() == 3
    });
}
