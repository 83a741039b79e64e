//! The progress of the snapshots that a leader sends to its followers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leveret_cluster::ids::{NodeId, Position};
use leveret_cluster::replication::{NextPart, Replica, ReplicaMessage, SnapshotRead};
use leveret_engine::Queue;
use leveret_store::{ChunkIndex, ChunkKey};

use super::ReplicaDriver;

/// The copies of a queue that are on their way to mirrors, and the parts that these wait for.
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshots {
    outgoing: Vec<OutgoingSnapshot>,
    pub(crate) reads: Vec<SnapshotRead>,
}

/// A copy on its way to a mirror.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) node: NodeId,
    pub(crate) at: Position,
    pub(crate) stage: SnapshotStage,
    in_flight: InFlightBytes,
    /// Messages that were sent since the last batch has ended.
    in_batch: u64,
}

/// Bytes that count in a sum for as long as they are known here.
#[derive(Debug)]
struct InFlightBytes {
    own: usize,
    all: Arc<AtomicUsize>,
}

impl InFlightBytes {
    /// Says whether there are fewer than before.
    fn set(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.own, bytes);
        // Wraps where there are fewer, and so does the sum.
        self.all.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        bytes < before
    }
}

impl Drop for InFlightBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[derive(Debug)]
pub(crate) enum SnapshotStage {
    /// A checkpoint is to be made.
    Wanted,
    /// It is made and waits until what it says is committed.
    Made { number: u64, state: Arc<[u8]> },
    /// It has been written.
    Stored { state: Arc<[u8]> },
    /// It can be sent.
    Listed { state: Arc<[u8]>, chunks: Vec<(ChunkKey, ChunkIndex)> },
}

impl OutgoingSnapshot {
    /// Counts a part with `n` messages.
    pub(crate) fn follows(&mut self, n: u32, batch_size: Option<u64>) -> NextPart {
        self.in_batch += u64::from(n);
        if batch_size.is_none_or(|size| self.in_batch < size) {
            return NextPart::AtOnce;
        }
        self.in_batch = 0;
        NextPart::OnArrival
    }

    fn restart(&mut self) {
        if let SnapshotStage::Listed { state, .. } = &self.stage {
            self.stage = SnapshotStage::Stored { state: Arc::clone(state) };
        }
    }
}

impl OutgoingSnapshots {
    /// Mirrors want parts. Only the last one counts that each has asked for: what it said that it has may be gone since.
    pub(crate) fn request(&mut self, reads: Vec<SnapshotRead>) {
        for read in reads {
            self.reads.retain(|earlier| earlier.node != read.node);
            self.reads.push(read);
        }
    }

    /// Counts what is on its way; whether it is less than before.
    pub(super) fn count_in_flight(&mut self, replica: &Replica) -> bool {
        let mut less = false;
        for it in &mut self.outgoing {
            less |= it.in_flight.set(replica.snapshot_bytes_in_flight(it.node));
        }
        less
    }

    /// Whether something waits for more to be committed.
    pub(crate) fn waits_for_commit(&self) -> bool {
        self.outgoing
            .iter()
            .any(|it| matches!(it.stage, SnapshotStage::Wanted | SnapshotStage::Made { .. }))
    }

    /// Forgets copies that no mirror asks for any more, and begins those that it asks for now; whether there are any.
    pub(crate) fn begin_outgoing(&mut self, under_way: &Arc<AtomicUsize>) -> bool {
        let Self { outgoing, reads: supplies } = self;
        let mut any = false;
        for SnapshotRead { node, at, part, .. } in supplies {
            match outgoing.iter_mut().find(|it| it.node == *node && it.at == *at) {
                None => {
                    outgoing.retain(|it| it.node != *node);
                    let under_way = InFlightBytes { own: 0, all: Arc::clone(under_way) };
                    let (node, at, snapshot) = (*node, *at, SnapshotStage::Wanted);
                    outgoing.push(OutgoingSnapshot {
                        node,
                        at,
                        stage: snapshot,
                        in_flight: under_way,
                        in_batch: 0,
                    });
                    any = true;
                }
                // It begins again, and may have something else by now.
                Some(it) if *part == 0 => it.restart(),
                Some(_) => {}
            }
        }
        any
    }
}

impl ReplicaDriver {
    pub(crate) fn outgoing_snapshots(&mut self) -> impl Iterator<Item = &mut OutgoingSnapshot> {
        self.outgoing.iter_mut().flat_map(|sending| &mut sending.outgoing)
    }

    /// Whether a checkpoint is to be made for a copy.
    pub(crate) fn wants_snapshot(&self) -> bool {
        let mut outgoing = self.outgoing.iter().flat_map(|sending| &sending.outgoing);
        self.awaits_checkpoint() || outgoing.any(|it| matches!(it.stage, SnapshotStage::Wanted))
    }

    /// The checkpoint has been made.
    pub(crate) fn snapshot_made(&mut self, number: u64, queue: &Queue) {
        if let Some(incoming) = &mut self.incoming {
            incoming.checkpoint_made(number, queue.next_positions());
        }
        let mut effects =
            self.outgoing_snapshots().filter(|it| matches!(it.stage, SnapshotStage::Wanted));
        if let Some(first) = effects.next() {
            let state: Arc<[u8]> = queue.snapshot_state().into();
            for it in std::iter::once(first).chain(effects) {
                it.stage = SnapshotStage::Made { number, state: Arc::clone(&state) };
            }
        }
    }

    /// A checkpoint has been written. What a leader is to be answered that waits for it.
    pub(crate) fn snapshot_stored(&mut self, written: u64) -> Option<(NodeId, ReplicaMessage)> {
        for it in self.outgoing_snapshots() {
            if let SnapshotStage::Made { number, state } = &it.stage
                && *number == written
            {
                it.stage = SnapshotStage::Stored { state: Arc::clone(state) };
            }
        }
        self.incoming.as_mut()?.checkpoint_stored(written)
    }
}
