//! A follower loses nothing if it gets snapshot parts that belong to another attempt.

use std::cell::RefCell;

use leveret_cluster::ids::ReplicaId;
use leveret_cluster::replication::stored::{ChunkListId, SnapshotPayload};
use leveret_cluster::replication::{ReplicaMessage, SnapshotPart};
use leveret_engine::QueueId;

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::testing::{World, drain};

thread_local! {
    static PARTS: RefCell<Vec<SnapshotPart>> = const { RefCell::new(Vec::new()) };
}

/// Records each part, and makes the follower ignore the last.
fn record_part(message: &mut ReplicaMessage) {
    let ReplicaMessage::Part(part) = message else { return };
    PARTS.with_borrow_mut(|parts| parts.push(part.clone()));
    if part.last {
        part.rid = ReplicaId(0);
    }
}

/// Replaces the first chunk, once, with an empty part from another list.
fn omit_chunk(message: &mut ReplicaMessage, change: fn(&mut ChunkListId)) {
    if let ReplicaMessage::Part(part) = message
        && let Ok(SnapshotPayload::Chunk(_)) = SnapshotPayload::read(&part.state)
        && PARTS.with_borrow(Vec::is_empty)
    {
        PARTS.set(vec![part.clone()]);
        let (mut id, _) = ChunkListId::split(&part.state).unwrap();
        change(&mut id);
        part.state = id.with_payload(&SnapshotPayload::Gone);
    }
}

/// Starts node 1, which has 20 of the queue's 70 messages.
fn start_snapshot(rewrite: fn(&mut ReplicaMessage)) -> (World, QueueId) {
    let (mut world, queue) = mirrored(83);
    world.set_window(256);
    publish(&mut world, queue, 0..20);
    world.crash(1, 0);
    world.run_until("out of sync", |world| world.in_sync(queue).len() == 2);
    publish(&mut world, queue, 20..70);
    world.rewrite = Some((1, rewrite));
    world.start(1);
    (world, queue)
}

fn assert_follower_has_all(world: &mut World, queue: QueueId) {
    wait_in_sync(world, queue);
    world.move_leader(queue, 1);
    assert_eq!(wait_for_leader(world, queue), 1);
    assert_eq!(drain(world, queue), Vec::from_iter(0..70));
}

#[test]
fn parts_right_behind_the_restart_of_a_snapshot_lose_no_messages() {
    for includes_state in [false, true] {
        let (mut world, queue) = start_snapshot(record_part);
        world.run_until("the last part", |_| PARTS.with_borrow(|all| all.iter().any(|it| it.last)));
        world.run_for(100);
        world.rewrite = None;

        let parts = PARTS.take().into_iter().filter(|part| includes_state || !part.last);
        let messages = parts.map(ReplicaMessage::Part).collect();
        world.node(1).unwrap().replicas().receive_messages(world.id(0), messages, world.time());
        world.pump();

        assert_follower_has_all(&mut world, queue);
    }
}

#[test]
fn part_from_another_list_loses_no_messages() {
    let other_number: fn(&mut ReplicaMessage) = |message| omit_chunk(message, |id| id.number += 1);
    let other_messages: fn(&mut ReplicaMessage) =
        |message| omit_chunk(message, |id| id.has = vec![(0, 60)]);
    for rewrite in [other_number, other_messages] {
        let (mut world, queue) = start_snapshot(rewrite);
        assert_follower_has_all(&mut world, queue);
        assert_eq!(PARTS.take().len(), 1);
    }
}
