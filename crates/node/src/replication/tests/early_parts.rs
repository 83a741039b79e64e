//! A follower loses nothing if it gets snapshot parts that belong to another attempt.

use std::cell::RefCell;

use leveret_cluster::ids::ReplicaId;
use leveret_cluster::metadata::{FeatureLevel, NodeRole};
use leveret_cluster::replication::stored::{ChunkListId, SnapshotPayload};
use leveret_cluster::replication::{ReplicaMessage, SnapshotPart};
use leveret_engine::QueueId;

use super::{publish, text, wait_for_leader, wait_in_sync};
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
fn start_snapshot(level: FeatureLevel, rewrite: fn(&mut ReplicaMessage)) -> (World, QueueId) {
    let mut world = World::at_level(&[NodeRole::Data; 3], 83, level);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let queue = world.declare(0, "main");
    wait_in_sync(&mut world, queue);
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
        let (mut world, queue) = start_snapshot(FeatureLevel::SUPPORTED, record_part);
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
        for level in [FeatureLevel::V0, FeatureLevel::V3, FeatureLevel::SUPPORTED] {
            let (mut world, queue) = start_snapshot(level, rewrite);
            assert_follower_has_all(&mut world, queue);
            assert_eq!(PARTS.take().len(), 1);
        }
    }
}

#[test]
fn follower_starts_over_if_an_older_leader_renumbers_its_chunks() {
    let (mut world, queue) = start_snapshot(FeatureLevel::V3, record_part);
    world.run_until("the last part", |_| PARTS.with_borrow(|all| all.iter().any(|it| it.last)));
    world.run_for(100);
    world.rewrite = None;

    let last_chunk = PARTS.take().into_iter().rev().find_map(|part| {
        let Ok(SnapshotPayload::Chunk(chunk)) = SnapshotPayload::read(&part.state) else {
            return None;
        };
        Some((part, chunk))
    });
    let (mut part, mut chunk) = last_chunk.unwrap();
    for (shift, continues) in [(0, true), (1, false)] {
        chunk.first += shift;
        chunk.end += shift;
        part.state = SnapshotPayload::Chunk(chunk.clone()).to_bytes();
        let node = world.node(1).unwrap();
        let messages = vec![ReplicaMessage::Part(part.clone())];
        node.replicas().receive_messages(world.id(0), messages, world.time());
        let cell = node.state().queues().get(queue).unwrap();
        let _queue = cell.queue.lock();
        let driver = cell.replica.lock();
        assert_eq!(driver.as_ref().unwrap().replica().unwrap().is_receiving_snapshot(), continues);
    }
    world.pump();
    assert_follower_has_all(&mut world, queue);
}
