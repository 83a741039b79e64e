//! A follower's progress in receiving a snapshot from the queue leader.
//!
//! Snapshots are usually incremental. The follower checkpoints its queue, reports which messages it
//! has, and stores the missing chunks in the same slot. The queue state arrives last and joins
//! both.
//!
//! ```text
//!  first part ──▶ local checkpoint ──▶ ack with positions ──▶ chunks ──▶ state ──▶ rebuild
//! ```
//!
//! *Invariant:* until the state arrives, the new chunks are strays: no checkpoint covers them, and
//! they start after all of the queue's messages. A rebuild from the store ignores them, and must
//! happen before the log changes again or the snapshot is abandoned.

use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId, Position};
use leveret_cluster::replication::stored::{ChunkListId, LogWrite, SnapshotPayload};
use leveret_cluster::replication::{ReplicaMessage, RetainedPositions, SnapshotAck, SnapshotPart};

use crate::state::journal::{ChunkDestination, ReplicaWrite};

/// The state of a snapshot that is being received.
#[derive(Debug, Default)]
pub(super) struct IncomingSnapshot {
    target: ChunkTarget,
    /// The number of the leader's list that the parts so far came from, or 0 if they name none.
    list: Option<u64>,
    last_chunk: Option<ReceivedChunk>,
    /// The queue state from the last part, once it has arrived.
    state: Option<Arc<[u8]>>,
    /// Whether the queue's slot has chunks that no checkpoint covers.
    strays: bool,
    /// Whether a chunk is being written. The ack waits in `delayed_ack` meanwhile, so that the
    /// leader sends no faster than this disk writes.
    writing: bool,
    delayed_ack: Option<Box<(NodeId, SnapshotAck)>>,
}

/// The part in which a chunk arrived, and the chunk's place in the queue.
#[derive(Debug)]
struct ReceivedChunk {
    epoch: Epoch,
    at: Position,
    part: u32,
    priority: u8,
    first: u64,
}

/// The destination of a snapshot's chunks.
#[derive(Debug)]
enum ChunkTarget {
    /// A new slot, for a full snapshot.
    NewSlot { is_empty: bool },
    /// The queue's slot, once a checkpoint covers the queue. The first part is acked after that.
    AwaitingCheckpoint {
        checkpoint: Option<(u64, RetainedPositions)>,
        answer: Option<Box<(NodeId, SnapshotAck)>>,
    },
    /// The queue's slot, which already has the messages in `has`.
    SameSlot { has: RetainedPositions },
}

impl Default for ChunkTarget {
    fn default() -> Self {
        Self::NewSlot { is_empty: true }
    }
}

impl IncomingSnapshot {
    /// Starts a new snapshot. An incremental one keeps the queue's messages.
    pub(super) fn begin(&mut self, is_incremental: bool) {
        self.list = None;
        self.last_chunk = None;
        self.state = None;
        self.delayed_ack = None;
        self.target = match is_incremental {
            true => ChunkTarget::AwaitingCheckpoint { checkpoint: None, answer: None },
            false => ChunkTarget::default(),
        };
    }

    /// Returns whether stray chunks require a rebuild before the log changes.
    pub(super) fn has_strays(&self) -> bool {
        self.strays
    }

    /// Prepares for a rebuild of the queue, which drops its strays and its pending checkpoint.
    pub(super) fn forget_queue(&mut self) {
        self.strays = false;
        if let ChunkTarget::AwaitingCheckpoint { checkpoint, .. } = &mut self.target {
            *checkpoint = None;
        }
    }

    /// Returns whether this is a later part, although the first is not acked yet. The leader
    /// sends one if it takes an ack from an earlier attempt for the answer. Accepting it would lose
    /// messages: the rebuild before the checkpoint drops a chunk, and a state replaces the slot.
    pub(super) fn is_early(&self, part: &SnapshotPart) -> bool {
        matches!(self.target, ChunkTarget::AwaitingCheckpoint { .. }) && part.part > 0
    }

    /// Returns whether a part belongs to another attempt: its list leaves out other messages than
    /// this replica has, or numbers the chunks differently than the earlier parts.
    pub(super) fn conflicts_with(&self, part: &SnapshotPart) -> bool {
        let Some((list, _)) = ChunkListId::split(&part.state) else { return false };
        let fits = match &self.target {
            ChunkTarget::NewSlot { .. } => list.has.is_empty(),
            ChunkTarget::AwaitingCheckpoint { .. } => false,
            ChunkTarget::SameSlot { has } => list.has == *has,
        };
        !fits || self.list.is_some_and(|number| number != list.number)
    }

    /// Returns whether a part has the number of the last chunk, but other contents. That reveals a
    /// new list of a leader below peer protocol 7, which names none.
    pub(super) fn is_renumbered_by(&self, part: &SnapshotPart) -> bool {
        let Some(last) = &self.last_chunk else { return false };
        if part.part != last.part || part.epoch != last.epoch || part.at != last.at {
            return false;
        }
        match SnapshotPayload::read(&part.state) {
            Ok(SnapshotPayload::Chunk(chunk)) => {
                chunk.priority != last.priority || chunk.first != last.first
            }
            // The same list yields `Gone` once the chunk is deleted.
            _ => part.last,
        }
    }

    /// Handles a part, and returns the write for it if it is a chunk.
    pub(super) fn receive(&mut self, part: &SnapshotPart) -> Option<ReplicaWrite> {
        if part.part > 0 {
            self.list = Some(ChunkListId::split(&part.state).map_or(0, |(list, _)| list.number));
        }
        match SnapshotPayload::read(&part.state) {
            Ok(SnapshotPayload::Chunk(chunk)) => {
                let to = match &mut self.target {
                    ChunkTarget::NewSlot { is_empty } => {
                        ChunkDestination::NewSlot { first: std::mem::take(is_empty) }
                    }
                    ChunkTarget::AwaitingCheckpoint { .. } | ChunkTarget::SameSlot { .. } => {
                        self.strays = true;
                        ChunkDestination::SameSlot
                    }
                };
                self.writing = true;
                self.last_chunk = Some(ReceivedChunk {
                    epoch: part.epoch,
                    at: part.at,
                    part: part.part,
                    priority: chunk.priority,
                    first: chunk.first,
                });
                Some(ReplicaWrite::Chunk { chunk, to })
            }
            Ok(SnapshotPayload::State(state)) => {
                self.state = Some(state);
                None
            }
            // The chunk's messages are all settled, or the follower starts without old messages.
            Ok(SnapshotPayload::Gone | SnapshotPayload::Begins) => None,
            Err(_) => {
                debug_assert!(part.natural, "unreadable parts are refused on arrival");
                None
            }
        }
    }

    /// Finishes the snapshot. Returns the queue state, which is empty if the queue starts over, and
    /// the location of the chunks.
    pub(super) fn complete(self) -> (Arc<[u8]>, ChunkDestination) {
        match (self.state, self.target) {
            (Some(state), ChunkTarget::SameSlot { .. }) => (state, ChunkDestination::SameSlot),
            (Some(state), ChunkTarget::NewSlot { is_empty }) => {
                (state, ChunkDestination::NewSlot { first: is_empty })
            }
            (state, _) => (state.unwrap_or_default(), ChunkDestination::NewSlot { first: true }),
        }
    }

    /// Aborts the snapshot, for example because this replica has become the leader. Returns the
    /// write that deletes its slot, if it has one.
    pub(super) fn abandon(self) -> Option<ReplicaWrite> {
        let has_slot = matches!(self.target, ChunkTarget::NewSlot { is_empty: false });
        has_slot.then_some(ReplicaWrite::Abandon)
    }

    /// Returns whether the local checkpoint still has to be created.
    pub(super) fn wants_checkpoint(&self) -> bool {
        matches!(self.target, ChunkTarget::AwaitingCheckpoint { checkpoint: None, .. })
    }

    /// Records the local checkpoint's number and the messages that it covers.
    pub(super) fn checkpoint_created(&mut self, number: u64, has: RetainedPositions) {
        if let ChunkTarget::AwaitingCheckpoint { checkpoint: checkpoint @ None, .. } =
            &mut self.target
        {
            *checkpoint = Some((number, has));
        }
    }

    /// Handles a written checkpoint. If it is the awaited one, returns the ack of the first part.
    pub(super) fn checkpoint_stored(&mut self, number: u64) -> Option<(NodeId, ReplicaMessage)> {
        let ChunkTarget::AwaitingCheckpoint { checkpoint, answer } = &mut self.target else {
            return None;
        };
        let (_, has) = checkpoint.take_if(|(awaited, _)| *awaited == number)?;
        let answer = answer.take().map(|answer| {
            let (leader, ack) = *answer;
            (leader, ReplicaMessage::PartAck(SnapshotAck { has: has.clone(), ..ack }))
        });
        self.target = ChunkTarget::SameSlot { has };
        answer
    }

    /// Records that the received chunks are on disk, and returns the delayed ack.
    pub(super) fn written(&mut self) -> Option<(NodeId, ReplicaMessage)> {
        self.writing = false;
        let (leader, ack) = *self.delayed_ack.take()?;
        Some((leader, ReplicaMessage::PartAck(ack)))
    }

    /// Filters the outgoing snapshot acks. The first part's ack waits for the local checkpoint and
    /// reports its messages; later acks wait until their chunks are written.
    pub(super) fn answer(&mut self, sends: &mut Vec<(NodeId, ReplicaMessage)>) {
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
                    // Acks are cumulative, so only the newest is needed.
                    self.delayed_ack = Some(Box::new((*leader, ack.clone())));
                    false
                }
                _ => true,
            }
        });
    }
}

/// Returns whether the writes append to or truncate the log.
pub(super) fn changes_entries(out: &[ReplicaWrite]) -> bool {
    let entries = |write: &ReplicaWrite| {
        matches!(write, ReplicaWrite::Log(LogWrite::Append { .. } | LogWrite::Truncate { .. }))
    };
    out.iter().any(entries)
}
