//! A follower loses nothing if snapshot parts arrive before it has answered the first one.

use std::cell::RefCell;

use leveret_cluster::ids::ReplicaId;
use leveret_cluster::replication::{ReplicaMessage, SnapshotPart};

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::testing::drain;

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

#[test]
fn parts_right_behind_the_restart_of_a_snapshot_lose_no_messages() {
    for includes_state in [false, true] {
        let (mut world, queue) = mirrored(83);
        world.set_window(256);
        publish(&mut world, queue, 0..20);
        world.crash(1, 0);
        world.run_until("out of sync", |world| world.in_sync(queue).len() == 2);
        publish(&mut world, queue, 20..70);
        world.rewrite = Some((1, record_part));
        world.start(1);
        world.run_until("the last part", |_| PARTS.with_borrow(|all| all.iter().any(|it| it.last)));
        world.run_for(100);
        world.rewrite = None;

        let parts = PARTS.take().into_iter().filter(|part| includes_state || !part.last);
        let messages = parts.map(ReplicaMessage::Part).collect();
        world.node(1).unwrap().replicas().receive_messages(world.id(0), messages, world.time());
        world.pump();

        wait_in_sync(&mut world, queue);
        world.move_leader(queue, 1);
        assert_eq!(wait_for_leader(&mut world, queue), 1);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..70));
    }
}
