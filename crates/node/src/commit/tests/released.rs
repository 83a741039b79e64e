//! Pins the 0.1.0 framing of checkpoints and record entries. Their contents have golden files in
//! the engine and cluster crates.

use leveret_cluster::replication::stored::CheckpointHead;
use leveret_engine::QueueId;

use crate::commit::format::{ENTRY_HEAD, REPLICA_ENTRY, head, incoming_head, replica_head};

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
