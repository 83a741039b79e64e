//! A copy of a queue on its way here, part by part, from the node that leads it.
//!
//! As a rule only what the queue lacks comes: this node writes down what it has, tells the leader how far that goes, and
//! lays what comes beside it. The state comes last, and makes one queue of both.
//!
//! ```text
//!  first part ──▶ checkpoint of what is here ──▶ answer: it has ... ──▶ chunks ──▶ state ──▶ made again
//! ```
//!
//! *Invariant:* until the state has come no checkpoint speaks of those chunks, which begin behind all that the queue has.
//! So whoever makes the queue again from the store leaves them out, and that is done before anything else is written of it.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::replication::stored::{LogWrite, SnapshotPayload};
use leveret_cluster::replication::{ReplicaMessage, RetainedPositions, SnapshotAck, SnapshotPart};

use crate::state::journal::{ChunkDestination, ReplicaWrite};

/// What is known of a copy that is on its way here.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshot {
    target: ChunkTarget,
    /// The state, once it has come.
    state: Option<Arc<[u8]>>,
    /// Whether chunks lie beside the queue's of which no checkpoint speaks.
    strays: bool,
    /// Whether a chunk is being written, and the answer that waits for that: a leader sends no more than this disk takes.
    writing: bool,
    delayed_ack: Option<Box<(NodeId, SnapshotAck)>>,
}

/// Where its chunks go.
#[derive(Debug)]
enum ChunkTarget {
    /// To a place of their own; whether none has come yet.
    NewSlot { bare: bool },
    /// Beside those of the queue, once a checkpoint has all that it holds. Until then the first part is not answered.
    AwaitingCheckpoint {
        checkpoint: Option<(u64, RetainedPositions)>,
        answer: Option<Box<(NodeId, SnapshotAck)>>,
    },
    /// Beside those of the queue, which has this.
    SameSlot { has: RetainedPositions },
}

impl Default for ChunkTarget {
    fn default() -> Self {
        Self::NewSlot { bare: true }
    }
}

impl IncomingSnapshot {
    /// A copy begins to come. The queue keeps what it has if that is a part of it.
    pub(super) fn begin(&mut self, is_part: bool) {
        (self.state, self.delayed_ack) = (None, None);
        self.target = match is_part {
            true => ChunkTarget::AwaitingCheckpoint { checkpoint: None, answer: None },
            false => ChunkTarget::default(),
        };
    }

    /// Whether there are chunks that have to go before anything else is written of the queue.
    pub(super) fn has_strays(&self) -> bool {
        self.strays
    }

    /// The queue has been made again from what its checkpoint speaks of, or is about to be.
    pub(super) fn forget_strays(&mut self) {
        self.strays = false;
    }

    /// Takes a part in; what is to be written.
    pub(super) fn receive(&mut self, part: &SnapshotPart) -> Option<ReplicaWrite> {
        match SnapshotPayload::read(&part.state) {
            Ok(SnapshotPayload::Chunk(chunk)) => {
                let to = match &mut self.target {
                    ChunkTarget::NewSlot { bare } => {
                        ChunkDestination::NewSlot { first: std::mem::take(bare) }
                    }
                    ChunkTarget::AwaitingCheckpoint { .. } | ChunkTarget::SameSlot { .. } => {
                        self.strays = true;
                        ChunkDestination::SameSlot
                    }
                };
                self.writing = true;
                Some(ReplicaWrite::Chunk { chunk, to })
            }
            Ok(SnapshotPayload::State(state)) => {
                self.state = Some(state);
                None
            }
            // All of it is done, or the mirror begins without what is older.
            Ok(SnapshotPayload::Gone | SnapshotPayload::Begins) => None,
            Err(_) => {
                debug_assert!(part.natural, "unreadable parts are refused on arrival");
                None
            }
        }
    }

    /// The copy is complete, or the queue begins again with nothing: its state, and where its chunks are.
    pub(super) fn complete(self) -> (Arc<[u8]>, ChunkDestination) {
        match (self.state, self.target) {
            (Some(state), ChunkTarget::SameSlot { .. }) => (state, ChunkDestination::SameSlot),
            (Some(state), ChunkTarget::NewSlot { bare }) => {
                (state, ChunkDestination::NewSlot { first: bare })
            }
            (state, _) => (state.unwrap_or_default(), ChunkDestination::NewSlot { first: true }),
        }
    }

    /// No more of the copy comes: this one may even lead by now. What is to be written, if chunks of it take room in a place of
    /// their own.
    pub(super) fn abandon(&mut self) -> Option<ReplicaWrite> {
        let before = std::mem::take(&mut self.target);
        matches!(before, ChunkTarget::NewSlot { bare: false }).then_some(ReplicaWrite::Abandon)
    }

    /// Whether a checkpoint is to be made of what the queue has.
    pub(super) fn wants_checkpoint(&self) -> bool {
        matches!(self.target, ChunkTarget::AwaitingCheckpoint { checkpoint: None, .. })
    }

    /// It has been made, and has this.
    pub(super) fn checkpoint_made(&mut self, number: u64, has: RetainedPositions) {
        if let ChunkTarget::AwaitingCheckpoint { checkpoint: checkpoint @ None, .. } =
            &mut self.target
        {
            *checkpoint = Some((number, has));
        }
    }

    /// A checkpoint has been written. If it was that one, the leader is answered.
    pub(super) fn checkpoint_stored(&mut self, number: u64) -> Option<(NodeId, ReplicaMessage)> {
        let ChunkTarget::AwaitingCheckpoint { checkpoint, answer } = &mut self.target else {
            return None;
        };
        let (_, has) = checkpoint.take_if(|(n_rebuilds, _)| *n_rebuilds == number)?;
        let answer = answer.take().map(|answer| {
            let (leader, ack) = *answer;
            (leader, ReplicaMessage::PartAck(SnapshotAck { has: has.clone(), ..ack }))
        });
        self.target = ChunkTarget::SameSlot { has };
        answer
    }

    /// What had come is on disk: the answer that waited for it.
    pub(crate) fn written(&mut self) -> Option<(NodeId, ReplicaMessage)> {
        self.writing = false;
        let (leader, ack) = *self.delayed_ack.take()?;
        Some((leader, ReplicaMessage::PartAck(ack)))
    }

    /// Puts what the queue has into the answer to the first part, or keeps the answer until that is known. Keeps those to later
    /// parts until they are written.
    pub(crate) fn answer(&mut self, sends: &mut Vec<(NodeId, ReplicaMessage)>) {
        sends.retain_mut(|(leader, message)| {
            let ReplicaMessage::PartAck(ack) = message else { return true };
            match &mut self.target {
                ChunkTarget::AwaitingCheckpoint { answer, .. } if ack.next == 1 => {
                    *answer = Some(Box::new((*leader, ack.clone())));
                    false
                }
                ChunkTarget::SameSlot { has } if ack.next == 1 => {
                    ack.has.clone_from(has);
                    true
                }
                _ if self.writing => {
                    // It speaks of all before it.
                    self.delayed_ack = Some(Box::new((*leader, ack.clone())));
                    false
                }
                _ => true,
            }
        });
    }
}

/// Whether something is written of a queue that has to stand behind what its checkpoint speaks of.
pub(super) fn changes_entries(out: &[ReplicaWrite]) -> bool {
    let entries = |write: &ReplicaWrite| {
        matches!(write, ReplicaWrite::Log(LogWrite::Append { .. } | LogWrite::Truncate { .. }))
    };
    out.iter().any(entries)
}
