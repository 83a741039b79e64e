//! The stored form of a replica's log, the head of its checkpoints, and the parts of a replica sync.

use leveret_engine::OpIndex;

use super::check;
use crate::replication::stored::{Head, Kept, Life, PartChunk, PartState, read_kept, write_kept};
use crate::replication::{
    Entry, Epoch, Incarnation, OpBytes, Origin, Payload, Position, ReplicaId, SessionId,
};

pub(super) const SESSION: SessionId = SessionId { incarnation: Incarnation(13), channel: 14 };
pub(super) const AT: Position = Position { epoch: Epoch(15), index: OpIndex(70_000) };
const LIFE: Life = Life { rid: ReplicaId(5), lineage: 2, lacks_upto: OpIndex(300) };

/// Log entries with every kind of payload.
pub(super) fn entries() -> Vec<Entry> {
    let op = |origin| Payload::Op(OpBytes { origin, bytes: [0, 255, 10].into() });
    let origin = Origin { session: SESSION, first: 16, n: 17 };
    let payloads = [Payload::EpochStart, op(None), op(Some(origin)), Payload::SessionEnd(SESSION)];
    payloads.map(|payload| Entry { epoch: Epoch(18), payload }).into()
}

#[test]
fn log_writes_keep_their_released_bytes() {
    let all = [
        Kept::Begins { life: LIFE, base: AT },
        Kept::Life(LIFE),
        Kept::Append { first: OpIndex(7), entries: entries() },
        Kept::Truncate { first: OpIndex(300) },
        Kept::Ends,
    ];
    let encode = |kept: &Kept| {
        let mut bytes = Vec::new();
        write_kept(std::slice::from_ref(kept), &mut bytes);
        bytes
    };
    check("log-writes", &all, encode, |bytes| read_kept(bytes).unwrap().remove(0));
}

#[test]
fn checkpoint_heads_keep_their_released_bytes() {
    let encode = |head: &Head| {
        let mut bytes = Vec::new();
        head.write(&mut bytes);
        bytes
    };
    let head = Head { life: LIFE, base: AT, sessions: vec![(SESSION, 77)] };
    check("checkpoint-heads", &[head], encode, |bytes| Head::read(bytes).unwrap().0);
}

#[test]
fn sync_parts_keep_their_released_bytes() {
    let chunk = PartChunk {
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
    let state = PartState::State([4, 255].into());
    let all = [PartState::Chunk(chunk), PartState::Gone, state, PartState::Begins];
    let encode = |part: &PartState| part.to_bytes().to_vec();
    check("sync-parts", &all, encode, |bytes| PartState::read(bytes).unwrap());
}
