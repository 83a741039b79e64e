//! Pins the framing of checkpoints and record entries in 0.1.0 and 0.2.0. Their contents have
//! golden files in the engine and cluster crates.

use leveret_cluster::ids::{Incarnation, ProducerId};
use leveret_cluster::replication::PublishSet;
use leveret_cluster::replication::stored::{CheckpointHead, Producers};
use leveret_engine::QueueId;
use leveret_engine::seq::RangeSet;

use crate::commit::format::{
    ENTRY_HEAD, PRODUCERS_ENTRY, REPLICA_ENTRY, head, head_with, incoming_head, replica_head,
    split_head,
};

#[test]
fn checkpoint_headers_and_commit_entries_keep_their_released_framing() {
    let queue = QueueId(0x0102_0304_0506_0708);
    assert_eq!(head(queue), [1, 8, 7, 6, 5, 4, 3, 2, 1]);
    assert_eq!(
        replica_head(queue, &CheckpointHead::default()),
        [2, 8, 7, 6, 5, 4, 3, 2, 1, 0, 0, 0, 0, 0, 0]
    );
    assert_eq!(incoming_head(), [3, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!((ENTRY_HEAD, REPLICA_ENTRY), (12, 0xc0));
}

#[test]
fn producer_positions_keep_their_released_framing() {
    const RELEASED: [u8; 18] = [4, 8, 7, 6, 5, 4, 3, 2, 1, 1, 2, 3, 0xac, 2, 1, 4, 6, 0xff];
    let (queue, mut missing) = (QueueId(0x0102_0304_0506_0708), RangeSet::new());
    missing.insert(4..6);
    let producer = ProducerId { incarnation: Incarnation(2), channel: 3 };
    let producers = Producers([(producer, PublishSet::new(300, missing))].into());
    // The last byte stands for the queue's state.
    assert_eq!(head_with(queue, &producers), RELEASED[..17]);
    let (version, found, rest) = split_head(&RELEASED).unwrap();
    assert_eq!((version, found), (4, queue));
    assert_eq!(Producers::read(rest), Ok((producers, &[0xff][..])));
    assert_eq!(PRODUCERS_ENTRY, 0xc1);
}
