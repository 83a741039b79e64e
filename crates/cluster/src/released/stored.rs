//! The stored form of a replica's log, its checkpoint head, and the payloads of snapshot parts.

use leveret_model::OpIndex;

use super::V0_1;
use crate::ids::{Epoch, Incarnation, Position, ProducerId, ReplicaId};
use crate::replication::stored::{
    CheckpointHead, ChunkListId, LogWrite, ReplicaIdentity, SnapshotChunk, SnapshotPayload,
    decode_writes, encode_writes,
};
use crate::replication::{Entry, OpBytes, Payload, PublishRange};

pub(super) const PRODUCER: ProducerId = ProducerId { incarnation: Incarnation(13), channel: 14 };
pub(super) const AT: Position = Position { epoch: Epoch(15), index: OpIndex(70_000) };
const IDENTITY: ReplicaIdentity =
    ReplicaIdentity { rid: ReplicaId(5), lineage: 2, lacks_upto: OpIndex(300) };

/// Log entries with every kind of payload.
pub(super) fn entries() -> Vec<Entry> {
    let op = |origin| Payload::Op(OpBytes { origin, bytes: [0, 255, 10].into() });
    let origin = PublishRange { session: PRODUCER, first: 16, n: 17 };
    let payloads = [Payload::EpochStart, op(None), op(Some(origin)), Payload::SessionEnd(PRODUCER)];
    payloads.map(|payload| Entry { epoch: Epoch(18), payload }).into()
}

#[test]
fn log_writes_keep_their_released_bytes() {
    let all = [
        LogWrite::Begins { life: IDENTITY, base: AT },
        LogWrite::Life(IDENTITY),
        LogWrite::Append { first: OpIndex(7), entries: entries() },
        LogWrite::Truncate { first: OpIndex(300) },
        LogWrite::Ends,
    ];
    let encode = |write: &LogWrite| {
        let mut bytes = Vec::new();
        encode_writes(std::slice::from_ref(write), &mut bytes);
        bytes
    };
    V0_1.check("log-writes", &all, encode, |bytes| decode_writes(bytes).unwrap().remove(0));
}

#[test]
fn checkpoint_heads_keep_their_released_bytes() {
    let encode = |head: &CheckpointHead| {
        let mut bytes = Vec::new();
        head.write(&mut bytes);
        bytes
    };
    let head = CheckpointHead { life: IDENTITY, base: AT, sessions: vec![(PRODUCER, 77)] };
    V0_1.check("checkpoint-heads", &[head], encode, |bytes| CheckpointHead::read(bytes).unwrap().0);
}

#[test]
fn sync_parts_keep_their_released_bytes() {
    let chunk = SnapshotChunk {
        priority: 1,
        first: 300,
        end: 310,
        n: 9,
        bytes: 70_000,
        min_expiry: u64::MAX,
        first_at: 1 << 40,
        flags: 2,
        data: [1, 2, 255].into(),
    };
    let state = SnapshotPayload::State([4, 255].into());
    let all =
        [SnapshotPayload::Chunk(chunk), SnapshotPayload::Gone, state, SnapshotPayload::Begins];
    let encode = |part: &SnapshotPayload| part.to_bytes().to_vec();
    V0_1.check("sync-parts", &all, encode, |bytes| SnapshotPayload::read(bytes).unwrap());
}

#[test]
fn part_that_names_its_list_keeps_its_bytes() {
    let list = ChunkListId { number: 300, has: vec![(2, 7)] };
    let bytes = list.with_payload(&SnapshotPayload::Gone);
    assert_eq!(*bytes, [0x7f, 172, 2, 1, 2, 7, 1]);
    assert_eq!(ChunkListId::split(&bytes), Some((list, &[1][..])));
    assert_eq!(SnapshotPayload::read(&bytes), Ok(SnapshotPayload::Gone));
}
