//! Tests that replicas rewrite their sparse chunks, and that snapshots stay complete meanwhile.

use leveret_cluster::limits::Limits;
use leveret_engine::{QueueId, Settlement};
use leveret_store::{MessageStore, Slot};

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::testing::{Client, World, drain};

const N: u32 = 600;

/// Returns the number of messages, live or not, in a machine's chunks.
fn n_stored(world: &World, of: usize) -> u32 {
    let (store, mut slots, mut n) = (world.store(of), Vec::<Slot>::new(), 0);
    store.checkpoints(&mut |slot, _| slots.push(slot)).unwrap();
    for slot in slots {
        store.chunk_indexes(slot, &mut |_, index| n += index.n).unwrap();
    }
    n
}

/// Returns a mirrored queue whose chunks have one ready message in five.
fn sparse(seed: u64) -> (World, QueueId) {
    let (mut world, queue) = mirrored(seed);
    world.set_window(2_048);
    publish(&mut world, queue, 0..N);
    let leader = world.leader(queue).unwrap();
    let mut client = Client::new(world.node(leader).unwrap(), world.time());
    let spec = client.spec(0);
    client.consume(queue, spec);
    let mut deliveries = Vec::new();
    world.run_until("all messages are delivered", |_| {
        client.look();
        deliveries.extend(client.take());
        deliveries.iter().map(|delivery| delivery.n).sum::<u32>() == N
    });
    let mut number = 0;
    for mut rest in deliveries {
        while rest.n > 0 {
            if number % 5 != 0 {
                let one = leveret_engine::Delivery { n: 1, ..rest.clone() };
                client.settle(queue, &one, Settlement::Ack);
            }
            rest.skip(1);
            number += 1;
        }
    }
    client.leave();
    world.run_for(1_000);
    (world, queue)
}

fn held() -> Vec<u32> {
    (0..N).step_by(5).collect()
}

#[test]
fn leader_and_followers_rewrite_sparse_chunks() {
    let (mut world, queue) = sparse(70);
    // One follower has its chunks only on disk.
    let follower = (world.leader(queue).unwrap() + 1) % 3;
    world.crash(follower, 0);
    world.start(follower);
    wait_in_sync(&mut world, queue);
    assert!((0..3).all(|of| n_stored(&world, of) > N / 2));
    world.reclaims = true;
    world.run_for(10_000);
    for of in 0..3 {
        assert!(n_stored(&world, of) < N / 3, "{} on machine {of}", n_stored(&world, of));
    }
    (0..3).for_each(|of| world.crash(of, 0));
    (0..3).for_each(|of| world.start(of));
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, follower);
    assert_eq!(wait_for_leader(&mut world, queue), follower);
    assert_eq!(drain(&mut world, queue), held());
}

#[test]
fn chunks_are_not_rewritten_under_a_snapshot() {
    Limits::set(|limits| limits.snapshot_in_flight_bytes = 4 << 10);
    let (mut world, queue) = sparse(71);
    let leader = world.leader(queue).unwrap();
    let follower = (leader + 1) % 3;
    let copied = world.copied;
    world.wipe(follower);
    world.run_until("chunks are sent", |world| world.copied > copied + 200);
    world.slow_disk(follower, 2_500);
    world.reclaims = true;
    world.run_for(2_000);
    assert!(!world.in_sync(queue).contains(&follower), "the transfer is still running");
    assert!(n_stored(&world, leader) > N / 2);
    wait_in_sync(&mut world, queue);
    world.run_for(10_000);
    assert!(n_stored(&world, leader) < N / 3);
    world.move_leader(queue, follower);
    assert_eq!(wait_for_leader(&mut world, queue), follower);
    // The client never settled its messages, so they stay reserved while its node runs.
    world.crash(leader, 0);
    world.run_for(15_000);
    assert_eq!(drain(&mut world, queue), held());
}
