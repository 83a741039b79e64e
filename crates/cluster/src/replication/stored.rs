//! What a disk keeps of a copy: what stands in group commits and at the head of checkpoints, and what a start makes of
//! both. The bytes are postcard; what is written down has the variants by their number: new ones go to the end.
//!
//! ```text
//!  group commits:  Begins ─ Append ─ Append ─ Truncate ─ Append ─ ...           ─ Ends
//!  checkpoints:                          Head(base) + the queue's state, at or behind base
//! ```
//!
//! A checkpoint is the state of the queue after some op that is committed. The log goes on from its `base`, which may lie
//! before that op: what lies between is in the state already, but for messages that only the log has.

mod producers;

pub use crate::renamed::stored::*;
pub use producers::Producers;

use super::log::{Entry, Payload};
use super::replica::RecoveredReplica;
use crate::ids::{Position, ProducerId, ReplicaId};
use crate::shared_bytes;
use leveret_engine::OpIndex;
use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// Which life of a copy something belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaIdentity {
    /// The copy.
    pub rid: ReplicaId,
    /// The history it belongs to.
    pub lineage: u32,
    /// It has nothing of what ops up to here have done.
    pub lacks_upto: OpIndex,
}

/// What a group commit keeps of one copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogWrite {
    /// The queue is a copy from here on. What it did before, up to `base`, stands in ops of its own.
    Begins {
        /// The copy.
        life: ReplicaIdentity,
        /// The last op before.
        base: Position,
    },
    /// Something of its life has changed.
    Life(ReplicaIdentity),
    /// Entries that follow one another.
    Append {
        /// The index of the first.
        first: OpIndex,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// Nothing from this entry on counts any more.
    Truncate {
        /// The first that does not.
        first: OpIndex,
    },
    /// The queue has no other copy from here on, and all of the log is done.
    Ends,
}

/// What stands before the queue's state in the checkpoint of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointHead {
    /// The copy.
    pub life: ReplicaIdentity,
    /// Where the log goes on.
    pub base: Position,
    /// The committed publishes of each session, as [`Numbers::written`](super::Numbers::written) has them.
    pub sessions: Vec<(ProducerId, u64)>,
}

/// What one part of a copy on its way to a mirror holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotPayload {
    /// A chunk of messages.
    Chunk(SnapshotChunk),
    /// A chunk that is gone meanwhile: nothing that was in it is to be told.
    Gone,
    /// The queue's state, with the last part.
    State(#[serde(with = "shared_bytes")] Arc<[u8]>),
    /// Nothing yet: the mirror says what it need not be sent.
    Begins,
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
    /// Messages in it.
    pub n: u32,
    /// Bytes of their bodies.
    pub bytes: u64,
    /// The earliest expiry.
    pub min_expiry: u64,
    /// When the first of them arrived.
    pub first_at: u64,
    /// The flags of the store's index.
    pub flags: u8,
    /// The messages.
    #[serde(with = "shared_bytes")]
    pub data: Arc<[u8]>,
}

/// Bytes that are none of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replica data is corrupt or has an unknown format")]
pub struct ReplicaDecodeError;

/// Ops of so many bytes are told by [`write_kept`]: smaller ones are not worth it.
const LARGE_OP: usize = 4096;

/// Appends the bytes of what a group commit keeps of one copy. Says where there the large ops are, and of which entries.
pub fn encode_writes(kept: &[LogWrite], out: &mut Vec<u8>) -> Vec<(Position, Range<usize>)> {
    // Only a value that does not know its length fails, and this is none.
    let runs = postcard::serialize_with_flavor(kept, SpanRecorder { out, runs: Vec::new() });
    let entries = kept.iter().flat_map(|kept| match kept {
        LogWrite::Append { first, entries } => (first.0..).zip(entries.as_slice()),
        _ => (0..).zip(&[][..]),
    });
    let large = entries.filter_map(|(index, entry)| match &entry.payload {
        Payload::Op(op) if op.bytes.len() >= LARGE_OP => {
            Some(Position { epoch: entry.epoch, index: OpIndex(index) })
        }
        _ => None,
    });
    large.zip(runs.unwrap_or_default()).collect()
}

/// Notes where long runs of bytes come to lie. Of what is kept only ops are any.
struct SpanRecorder<'a> {
    out: &'a mut Vec<u8>,
    runs: Vec<Range<usize>>,
}

impl Flavor for SpanRecorder<'_> {
    type Output = Vec<Range<usize>>;

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        let start = self.out.len();
        self.out.extend_from_slice(bytes);
        if bytes.len() >= LARGE_OP {
            self.runs.push(start..self.out.len());
        }
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.out.push(byte);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Self::Output> {
        Ok(self.runs)
    }
}

/// Reads what [`write_kept`] wrote.
///
/// # Errors
/// [`Unreadable`].
pub fn decode_writes(bytes: &[u8]) -> Result<Vec<LogWrite>, ReplicaDecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((kept, [])) => Ok(kept),
        _ => Err(ReplicaDecodeError),
    }
}

impl CheckpointHead {
    /// Appends its bytes.
    pub fn write(&self, out: &mut Vec<u8>) {
        write(self, out);
    }

    /// Reads them, and gives what comes after.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn read(bytes: &[u8]) -> Result<(Self, &[u8]), ReplicaDecodeError> {
        postcard::take_from_bytes(bytes).map_err(|_| ReplicaDecodeError)
    }
}

impl SnapshotPayload {
    /// Its bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Arc<[u8]> {
        let mut out = Vec::new();
        write(self, &mut out);
        out.into()
    }

    /// Reads them.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn read(bytes: &[u8]) -> Result<Self, ReplicaDecodeError> {
        match postcard::take_from_bytes(bytes) {
            Ok((state, [])) => Ok(state),
            _ => Err(ReplicaDecodeError),
        }
    }
}

fn write<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    // Only a value that does not know its length fails, and none of these is one.
    if let Ok(bytes) = postcard::to_extend(value, std::mem::take(out)) {
        *out = bytes;
    }
}

/// A copy as a start finds it: first its checkpoint, then what the group commits keep, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaRecovery {
    head: CheckpointHead,
    entries: Vec<Entry>,
}

impl ReplicaRecovery {
    /// A copy of which there is a checkpoint.
    #[must_use]
    pub fn with_head(head: CheckpointHead) -> Self {
        Self { head, entries: Vec::new() }
    }

    /// A copy that begins in a group commit.
    #[must_use]
    pub fn starting_at(life: ReplicaIdentity, base: Position) -> Self {
        Self::with_head(CheckpointHead { life, base, sessions: Vec::new() })
    }

    /// Takes in what is kept of it; not [`Kept::Ends`].
    pub fn replay(&mut self, kept: LogWrite) {
        match kept {
            LogWrite::Begins { life, base } if base.index > self.head.base.index => {
                *self = Self::starting_at(life, base);
            }
            // The checkpoint is of a later time.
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
        // What went into the checkpoint before it was retired. Behind a gap is the tail of a log that was cut off and replaced:
        // its record has stayed for another queue.
        let Some(known) = next.checked_sub(first.0) else { return };
        if next == base + 1 || known == 0 {
            let known = usize::try_from(known).unwrap_or(usize::MAX);
            self.entries.extend(entries.into_iter().skip(known));
        }
    }

    /// Where its log goes on.
    #[must_use]
    pub fn base(&self) -> Position {
        self.head.base
    }

    /// The entries of its log.
    pub fn entries(&self) -> impl Iterator<Item = (OpIndex, &Entry)> {
        (self.head.base.index.0 + 1..).map(OpIndex).zip(&self.entries)
    }

    /// The life it has.
    #[must_use]
    pub fn identity(&self) -> ReplicaIdentity {
        self.head.life
    }

    /// What a [`Replica`](super::Replica) begins with.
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

    fn epochs(copy: &ReplicaRecovery) -> Vec<(u64, u64)> {
        copy.entries().map(|(index, entry)| (index.0, entry.epoch.0)).collect()
    }

    #[test]
    fn what_was_cut_off_does_not_come_back() {
        let mut copy = ReplicaRecovery::starting_at(ReplicaIdentity::default(), at(0, 4));
        for kept in [append(1, 5, 3), LogWrite::Truncate { first: OpIndex(6) }, append(2, 6, 1)] {
            copy.replay(kept);
        }
        assert_eq!(epochs(&copy), [(5, 1), (6, 2)]);
    }

    #[test]
    fn the_tail_of_a_log_that_was_replaced_is_left_out() {
        let mut copy = ReplicaRecovery::starting_at(ReplicaIdentity::default(), at(2, 6));
        copy.replay(append(1, 9, 2));
        assert_eq!(epochs(&copy), []);
    }

    #[test]
    fn of_a_log_only_what_is_behind_the_checkpoint_counts() {
        let head = CheckpointHead { base: at(2, 6), ..CheckpointHead::default() };
        let mut copy = ReplicaRecovery::with_head(head);
        let life = ReplicaIdentity { rid: ReplicaId(9), ..ReplicaIdentity::default() };
        let kept = [
            LogWrite::Begins { life, base: at(0, 4) },
            append(1, 5, 3),
            LogWrite::Truncate { first: OpIndex(6) },
            append(2, 6, 2),
            append(2, 8, 1),
        ];
        let mut bytes = vec![7];
        encode_writes(&kept, &mut bytes);
        for kept in decode_writes(&bytes[1..]).unwrap() {
            copy.replay(kept);
        }
        assert_eq!(epochs(&copy), [(7, 2), (8, 2)]);
        assert_eq!(copy.identity(), ReplicaIdentity::default());
        assert_eq!(decode_writes(&bytes), Err(ReplicaDecodeError));
    }

    #[test]
    fn where_large_ops_are_is_told() {
        let entry = |epoch, bytes: Vec<u8>| {
            let op = OpBytes { origin: None, bytes: bytes.into() };
            Entry { epoch: Epoch(epoch), payload: Payload::Op(op) }
        };
        let (small, large) = (entry(2, vec![1; 100]), entry(3, vec![2; LARGE_OP]));
        let entries = vec![small, large, entry(3, vec![3; 2 * LARGE_OP])];
        let kept = [LogWrite::Append { first: OpIndex(7), entries }, LogWrite::Ends];
        let mut bytes = vec![9; 5];
        let told = encode_writes(&kept, &mut bytes);
        assert_eq!(decode_writes(&bytes[5..]).unwrap(), kept);
        let positions = told.iter().map(|(position, _)| *position);
        assert_eq!(positions.collect::<Vec<_>>(), [at(3, 8), at(3, 9)]);
        let ops = told.into_iter().map(|(_, op)| bytes[op].to_vec());
        assert_eq!(ops.collect::<Vec<_>>(), [vec![2; LARGE_OP], vec![3; 2 * LARGE_OP]]);
    }
}
