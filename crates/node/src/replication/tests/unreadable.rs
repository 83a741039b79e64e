//! A follower that cannot decode what its leader sends is out of sync and is not promoted.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_cluster::replication::stored::SnapshotPayload;
use leveret_cluster::replication::{Payload, ReplicaMessage};

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::state::Turn;
use crate::testing::{World, drain};

fn unknown_op(message: &mut ReplicaMessage) {
    let ReplicaMessage::Append(append) = message else { return };
    for entry in &mut append.entries {
        if let Payload::Op(op) = &mut entry.payload {
            op.bytes = [1, 200, 1].into();
        }
    }
}

fn rewrite_part(message: &mut ReplicaMessage, rewrite: fn(SnapshotPayload) -> Option<Arc<[u8]>>) {
    if let ReplicaMessage::Part(part) = message
        && let Some(state) = rewrite(SnapshotPayload::read(&part.state).unwrap())
    {
        part.state = state;
    }
}

fn unknown_part(message: &mut ReplicaMessage) {
    rewrite_part(message, |state| matches!(state, SnapshotPayload::Chunk(_)).then(|| [99].into()));
}

fn unknown_chunk(message: &mut ReplicaMessage) {
    rewrite_part(message, |state| {
        let SnapshotPayload::Chunk(mut chunk) = state else { return None };
        chunk.data = [99].into();
        Some(SnapshotPayload::Chunk(chunk).to_bytes())
    });
}

fn unknown_state(message: &mut ReplicaMessage) {
    rewrite_part(message, |state| {
        matches!(state, SnapshotPayload::State(_))
            .then(|| SnapshotPayload::State([99].into()).to_bytes())
    });
}

#[test]
fn a_follower_that_cannot_decode_an_op_leaves_the_in_sync_set_and_is_not_promoted() {
    let (mut world, queue) = mirrored(80);
    world.rewrite = Some((1, unknown_op));
    assert_eq!(publish(&mut world, queue, 0..10).len(), 10);
    world.run_for(20_000);
    assert_eq!(world.in_sync(queue), [0, 2]);
    world.crash(0, 0);
    assert_eq!(wait_for_leader(&mut world, queue), 2);
    world.rewrite = None;
    world.start(0);
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, 1);
    assert_eq!(wait_for_leader(&mut world, queue), 1);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..10));
}

#[test]
fn a_follower_that_cannot_decode_a_snapshot_does_not_become_in_sync() {
    for rewrite in [unknown_part, unknown_chunk, unknown_state] {
        let (mut world, queue) = mirrored(81);
        world.set_window(256);
        publish(&mut world, queue, 0..50);
        world.rewrite = Some((1, rewrite));
        world.wipe(1);
        world.run_for(20_000);
        assert!(world.copied > 0);
        assert_eq!(world.in_sync(queue), [0, 2]);
        world.rewrite = None;
        wait_in_sync(&mut world, queue);
        world.move_leader(queue, 1);
        assert_eq!(wait_for_leader(&mut world, queue), 1);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
    }
}

#[test]
fn a_leader_that_cannot_decode_a_chunk_fetches_its_messages() {
    for bytes in [Some(Bytes::from_static(&[99])), None] {
        let (mut world, queue) = mirrored(82);
        world.set_window(512);
        publish(&mut world, queue, 0..50);
        world.crash(0, 0);
        world.start(0);
        world.run_for(5_000);
        wait_in_sync(&mut world, queue);
        world.move_leader(queue, 0);
        assert_eq!(wait_for_leader(&mut world, queue), 0);
        load_as(&mut world, queue, bytes.as_ref());
        world.run_for(100);
        assert_eq!(wait_for_leader(&mut world, queue), 0);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
    }
}

/// Makes machine 0 load the first chunk of a queue, and answers with `bytes`.
fn load_as(world: &mut World, queue: leveret_engine::QueueId, bytes: Option<&Bytes>) {
    world.has_damage = true;
    let (node, now) = (Arc::clone(world.node(0).unwrap()), world.time());
    let (cell, mut turn) = (node.state().queues().get(queue).unwrap(), Turn::new(now));
    node.executor().with_queue(&cell, &mut turn, |queue, fx| queue.load_ready(fx));
    node.loaded(node.next_load(Waker::noop()).expect("a chunk is on disk only"), bytes, now);
    world.pump();
}
