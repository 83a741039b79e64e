//! A replica's disk formats: its log writes in commit records and the head of its checkpoints, and
//! recovery from both. They are postcard-encoded, so add new variants at the end.
//!
//! ```text
//!  group commits:  Begins ─ Append ─ Append ─ Truncate ─ Append ─ ...           ─ Ends
//!  checkpoints:                          Head(base) + the queue's state, at or behind base
//! ```
//!
//! A checkpoint is the queue's state after some committed op. The log continues from the head's
//! `base`, which may be before that op. The entries in between are already reflected in the state,
//! but the log holds the only copy of their messages.

mod producers;

pub use crate::renamed::stored::*;
pub use producers::Producers;

use super::log::{Entry, Payload};
use super::messages::RetainedPositions;
use super::replica::RecoveredReplica;
use crate::ids::{Position, ProducerId, ReplicaId};
use crate::shared_bytes;
use leveret_model::OpIndex;
use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

/// Identifies the replica that stored data belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaIdentity {
    /// The replica id.
    pub rid: ReplicaId,
    /// The history that it belongs to: the number of unclean promotions.
    pub lineage: u32,
    /// With manual sync, the replica lacks the effects of the ops up to this index.
    pub lacks_upto: OpIndex,
}

/// One change of a replica's log, as stored in a commit record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogWrite {
    /// The queue is replicated from here on. Its ops up to `base` are stored as those of an
    /// unreplicated queue.
    Begins {
        /// The replica's identity.
        life: ReplicaIdentity,
        /// The last op before replication began.
        base: Position,
    },
    /// The replica's identity has changed.
    Life(ReplicaIdentity),
    /// Appends consecutive entries.
    Append {
        /// The index of the first entry.
        first: OpIndex,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// Discards the entries from `first` on.
    Truncate {
        /// The first discarded index.
        first: OpIndex,
    },
    /// The queue is unreplicated from here on, and its whole log is applied.
    Ends,
}

/// The replication state that precedes the queue's state in a replica's checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointHead {
    /// The replica's identity.
    pub life: ReplicaIdentity,
    /// The position after which the log continues.
    pub base: Position,
    /// The committed publishes of each producer, in the form of
    /// [`PublishSet::flatten`](super::PublishSet::flatten).
    pub sessions: Vec<(ProducerId, u64)>,
}

/// The contents of a [`SnapshotPart`](super::SnapshotPart).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotPayload {
    /// A chunk of messages.
    Chunk(SnapshotChunk),
    /// A chunk that has been deleted in the meantime; none of its messages is needed.
    Gone,
    /// The queue's state, in the last part.
    State(#[serde(with = "shared_bytes")] Arc<[u8]>),
    /// The empty first part. The follower responds with the messages that it already has.
    Begins,
}

/// Identifies the list of chunks that a part's number refers to. From peer protocol 7, it precedes
/// the payload of every part but the first.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkListId {
    /// Unique within a leader epoch, and never 0.
    pub number: u64,
    /// The follower's messages, which the list leaves out.
    pub has: RetainedPositions,
}

impl ChunkListId {
    /// Its first byte, with which no [`SnapshotPayload`] begins.
    const TAG: u8 = 0x7f;

    /// Encodes the id, followed by `payload`.
    #[must_use]
    pub fn with_payload(&self, payload: &SnapshotPayload) -> Arc<[u8]> {
        let mut out = vec![Self::TAG];
        write(&(self, payload), &mut out);
        out.into()
    }

    /// Splits a part's contents into the id and the payload, if they begin with an id.
    #[must_use]
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(bytes.strip_prefix(&[Self::TAG])?).ok()
    }
}

/// A chunk of messages, as the leader's store has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// The priority level.
    pub priority: u8,
    /// The position of its first message.
    pub first: u64,
    /// The position after its last one.
    pub end: u64,
    /// The number of messages.
    pub n: u32,
    /// The total size of their bodies, in bytes.
    pub bytes: u64,
    /// The earliest expiry.
    pub min_expiry: u64,
    /// The arrival time of the first message.
    pub first_at: u64,
    /// The flags of the store's index.
    pub flags: u8,
    /// The messages.
    #[serde(with = "shared_bytes")]
    pub data: Arc<[u8]>,
}

/// Stored or received replica data cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replica data is corrupt or has an unknown format")]
pub struct ReplicaDecodeError;

/// The op size from which [`encode_writes`] reports an op's location. It does not pay off for
/// smaller ops.
const LARGE_OP: usize = 4096;

/// Appends the encoded log writes of one replica to `out`. Returns the log position and the byte
/// range in `out` of each large op.
pub fn encode_writes(writes: &[LogWrite], out: &mut Vec<u8>) -> Vec<(Position, Range<usize>)> {
    let ops = encode_writes_without(writes, usize::MAX, out).into_iter();
    ops.map(|op| (op.position, op.offset..op.offset + op.bytes.len())).collect()
}

/// A large op among encoded writes.
#[doc(hidden)]
pub struct EncodedOp<'a> {
    pub position: Position,
    /// Where it begins in the output, or belongs if it was left out.
    pub offset: usize,
    pub bytes: &'a Arc<[u8]>,
}

/// Like [`encode_writes`], but leaves the large ops of at least `omitted_from` bytes to the caller.
#[doc(hidden)]
pub fn encode_writes_without<'a>(
    writes: &'a [LogWrite],
    omitted_from: usize,
    out: &mut Vec<u8>,
) -> Vec<EncodedOp<'a>> {
    assert!(omitted_from >= LARGE_OP, "an omitted op must be reported");
    let recorder = OffsetRecorder { out, omitted_from, offsets: Vec::new() };
    let Ok(offsets) = postcard::serialize_with_flavor(writes, recorder) else {
        unreachable!("serialisation fails only for a sequence of unknown length");
    };
    let entries = writes.iter().flat_map(|log_write| match log_write {
        LogWrite::Append { first, entries } => (first.0..).zip(entries.as_slice()),
        _ => (0..).zip(&[][..]),
    });
    let large = entries.filter_map(|(index, entry)| match &entry.payload {
        Payload::Op(op) if op.bytes.len() >= LARGE_OP => {
            Some((Position { epoch: entry.epoch, index: OpIndex(index) }, &op.bytes))
        }
        _ => None,
    });
    let located = large.zip(offsets);
    located.map(|((position, bytes), offset)| EncodedOp { position, offset, bytes }).collect()
}

/// A postcard flavor that records the offset of each long byte string. In a [`LogWrite`] only ops
/// are byte strings.
struct OffsetRecorder<'a> {
    out: &'a mut Vec<u8>,
    omitted_from: usize,
    offsets: Vec<usize>,
}

impl Flavor for OffsetRecorder<'_> {
    type Output = Vec<usize>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        if bytes.len() >= LARGE_OP {
            self.offsets.push(self.out.len());
        }
        if bytes.len() < self.omitted_from {
            self.out.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.out.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<Self::Output, Infallible> {
        Ok(self.offsets)
    }
}

/// Decodes the output of [`encode_writes`].
///
/// # Errors
/// [`ReplicaDecodeError`].
pub fn decode_writes(bytes: &[u8]) -> Result<Vec<LogWrite>, ReplicaDecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((writes, [])) => Ok(writes),
        _ => Err(ReplicaDecodeError),
    }
}

impl CheckpointHead {
    /// Appends the encoded head to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        write(self, out);
    }

    /// Decodes a head, and returns the bytes after it.
    ///
    /// # Errors
    /// [`ReplicaDecodeError`].
    pub fn read(bytes: &[u8]) -> Result<(Self, &[u8]), ReplicaDecodeError> {
        postcard::take_from_bytes(bytes).map_err(|_| ReplicaDecodeError)
    }
}

impl SnapshotPayload {
    /// Encodes the payload.
    #[must_use]
    pub fn to_bytes(&self) -> Arc<[u8]> {
        let mut out = Vec::new();
        write(self, &mut out);
        out.into()
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// [`ReplicaDecodeError`].
    pub fn read(bytes: &[u8]) -> Result<Self, ReplicaDecodeError> {
        let payload = ChunkListId::split(bytes).map_or(bytes, |(_, payload)| payload);
        match postcard::take_from_bytes(payload) {
            Ok((state, [])) => Ok(state),
            _ => Err(ReplicaDecodeError),
        }
    }
}

fn write<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    if postcard::to_extend(value, out).is_err() {
        unreachable!("serialisation fails only for a sequence of unknown length");
    }
}

/// Rebuilds a replica's log at startup, from its checkpoint and then its log writes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaRecovery {
    head: CheckpointHead,
    entries: Vec<Entry>,
}

impl ReplicaRecovery {
    /// Starts recovery from a checkpoint.
    #[must_use]
    pub fn with_head(head: CheckpointHead) -> Self {
        Self { head, entries: Vec::new() }
    }

    /// Starts recovery from a [`LogWrite::Begins`].
    #[must_use]
    pub fn starting_at(life: ReplicaIdentity, base: Position) -> Self {
        Self::with_head(CheckpointHead { life, base, sessions: Vec::new() })
    }

    /// Replays one log write. The caller handles [`LogWrite::Ends`].
    pub fn replay(&mut self, log_write: LogWrite) {
        match log_write {
            LogWrite::Begins { life, base } if base.index > self.head.base.index => {
                *self = Self::starting_at(life, base);
            }
            // The checkpoint is newer.
            LogWrite::Begins { .. } | LogWrite::Ends => {}
            LogWrite::Life(life) => self.head.life = life,
            LogWrite::Append { first, entries } => self.append(first, entries),
            LogWrite::Truncate { first } => {
                let keep = first.0.saturating_sub(self.head.base.index.0 + 1);
                self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
            }
        }
    }

    fn append(&mut self, first: OpIndex, entries: Vec<Entry>) {
        let base = self.head.base.index.0;
        let next = base + self.entries.len() as u64 + 1;
        // Skip entries that the checkpoint already covers. Entries after a gap are the tail of a
        // log that was truncated and replaced; their commit record was retained for another queue.
        let Some(overlap) = next.checked_sub(first.0) else { return };
        let overlap = usize::try_from(overlap).unwrap_or(usize::MAX);
        // A relocation repeats the log, and may continue one that a crash has interrupted.
        let continues =
            |last: &Entry| entries.get(overlap - 1).is_some_and(|it| it.epoch == last.epoch);
        if overlap == 0 || self.entries.last().is_none_or(continues) {
            self.entries.extend(entries.into_iter().skip(overlap));
        }
    }

    /// Returns the position after which the log continues.
    #[must_use]
    pub fn base(&self) -> Position {
        self.head.base
    }

    /// Returns the recovered entries.
    pub fn entries(&self) -> impl Iterator<Item = (OpIndex, &Entry)> {
        (self.head.base.index.0 + 1..).map(OpIndex).zip(&self.entries)
    }

    /// Returns the replica's identity.
    #[must_use]
    pub fn identity(&self) -> ReplicaIdentity {
        self.head.life
    }

    /// Returns the initial state for a [`Replica`](super::Replica).
    #[must_use]
    pub fn finish(self) -> RecoveredReplica {
        let CheckpointHead { life, base, sessions } = self.head;
        let ReplicaIdentity { rid, lineage, lacks_upto } = life;
        RecoveredReplica { rid, lineage, base, sessions, lacks_upto, entries: self.entries }
    }
}

#[cfg(test)]
mod tests {
    use super::super::log::OpBytes;
    use super::*;
    use crate::ids::Epoch;

    fn at(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index: OpIndex(index) }
    }

    fn append(epoch: u64, first: u64, n: usize) -> LogWrite {
        let entry = Entry { epoch: Epoch(epoch), payload: Payload::EpochStart };
        LogWrite::Append { first: OpIndex(first), entries: vec![entry; n] }
    }

    fn epochs(recovery: &ReplicaRecovery) -> Vec<(u64, u64)> {
        recovery.entries().map(|(index, entry)| (index.0, entry.epoch.0)).collect()
    }

    #[test]
    fn truncated_entries_are_not_recovered() {
        let mut recovery = ReplicaRecovery::starting_at(ReplicaIdentity::default(), at(0, 4));
        for log_write in
            [append(1, 5, 3), LogWrite::Truncate { first: OpIndex(6) }, append(2, 6, 1)]
        {
            recovery.replay(log_write);
        }
        assert_eq!(epochs(&recovery), [(5, 1), (6, 2)]);
    }

    #[test]
    fn relocation_continues_one_that_a_crash_interrupted() {
        let mut recovery = ReplicaRecovery::starting_at(ReplicaIdentity::default(), at(0, 4));
        for log_write in [append(1, 5, 2), append(1, 9, 1), append(1, 5, 3), append(1, 8, 2)] {
            recovery.replay(log_write);
        }
        assert_eq!(epochs(&recovery), Vec::from_iter((5..10).map(|index| (index, 1))));
    }

    #[test]
    fn tail_of_a_replaced_log_is_ignored() {
        let mut recovery = ReplicaRecovery::starting_at(ReplicaIdentity::default(), at(2, 6));
        recovery.replay(append(1, 9, 2));
        assert_eq!(epochs(&recovery), []);
    }

    #[test]
    fn only_entries_after_the_checkpoint_are_recovered() {
        let head = CheckpointHead { base: at(2, 6), ..CheckpointHead::default() };
        let mut recovery = ReplicaRecovery::with_head(head);
        let life = ReplicaIdentity { rid: ReplicaId(9), ..ReplicaIdentity::default() };
        let writes = [
            LogWrite::Begins { life, base: at(0, 4) },
            append(1, 5, 3),
            LogWrite::Truncate { first: OpIndex(6) },
            append(2, 6, 2),
            append(2, 8, 1),
        ];
        let mut bytes = vec![7];
        encode_writes(&writes, &mut bytes);
        for log_write in decode_writes(&bytes[1..]).unwrap() {
            recovery.replay(log_write);
        }
        assert_eq!(epochs(&recovery), [(7, 2), (8, 2)]);
        assert_eq!(recovery.identity(), ReplicaIdentity::default());
        assert_eq!(decode_writes(&bytes), Err(ReplicaDecodeError));
    }

    #[test]
    fn encode_writes_reports_the_ranges_of_large_ops() {
        let entry = |epoch, bytes: Vec<u8>| {
            let op = OpBytes { origin: None, bytes: bytes.into() };
            Entry { epoch: Epoch(epoch), payload: Payload::Op(op) }
        };
        let (small, large) = (entry(2, vec![1; 100]), entry(3, vec![2; LARGE_OP]));
        let entries = vec![small, large, entry(3, vec![3; 2 * LARGE_OP])];
        let writes = [LogWrite::Append { first: OpIndex(7), entries }, LogWrite::Ends];
        let mut bytes = vec![9; 5];
        let large_ops = encode_writes(&writes, &mut bytes);
        assert_eq!(decode_writes(&bytes[5..]).unwrap(), writes);
        let positions = large_ops.iter().map(|(position, _)| *position);
        assert_eq!(positions.collect::<Vec<_>>(), [at(3, 8), at(3, 9)]);
        let ops = large_ops.into_iter().map(|(_, op)| bytes[op].to_vec());
        assert_eq!(ops.collect::<Vec<_>>(), [vec![2; LARGE_OP], vec![3; 2 * LARGE_OP]]);
    }
}
