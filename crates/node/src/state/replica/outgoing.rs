//! The progress of the snapshots that a leader sends to its followers.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leveret_cluster::ids::{NodeId, Position};
use leveret_cluster::replication::stored::ChunkListId;
use leveret_cluster::replication::{NextPart, Replica, RetainedPositions, SnapshotRead};
use leveret_engine::Queue;
use leveret_store::{ChunkIndex, ChunkKey, MessageStore, Slot, StoreError};

/// A queue's outgoing snapshots, and the parts that are requested for them.
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshots {
    outgoing: Vec<OutgoingSnapshot>,
    pub(crate) reads: Vec<SnapshotRead>,
    /// The number of an unwritten checkpoint that replaces damaged chunks.
    replacement: Option<u64>,
}

/// A snapshot that is being sent to one follower.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    node: NodeId,
    at: Position,
    pub(crate) stage: SnapshotStage,
    in_flight: InFlightBytes,
    /// The number of messages sent in the current batch.
    in_batch: u64,
    /// Whether listed chunks may have been replaced.
    has_stale_keys: bool,
}

/// One snapshot's share of the node's bytes in flight. Dropping it releases the share.
#[derive(Debug)]
struct InFlightBytes {
    own: usize,
    all: Arc<AtomicUsize>,
}

impl InFlightBytes {
    /// Sets the share, and returns whether it has decreased.
    fn set(&mut self, bytes: usize) -> bool {
        let before = std::mem::replace(&mut self.own, bytes);
        // For a decrease, the difference and the addition both wrap.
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
    /// A checkpoint must be created.
    Wanted,
    /// The checkpoint is created, and waits until its ops are committed.
    Made { number: u64, state: Arc<[u8]> },
    /// The checkpoint is written to the store.
    Stored { state: Arc<[u8]> },
    /// The chunks are listed, so parts can be sent.
    Listed { id: ChunkListId, state: Arc<[u8]>, chunks: Vec<(ChunkKey, ChunkIndex)> },
}

impl OutgoingSnapshot {
    /// Counts a part with `n` messages. Returns whether the next part follows at once or, at the
    /// end of a batch, after this one is acked.
    pub(crate) fn follows(&mut self, n: u32, batch_size: Option<u64>) -> NextPart {
        self.in_batch += u64::from(n);
        if batch_size.is_none_or(|size| self.in_batch < size) {
            return NextPart::AtOnce;
        }
        self.in_batch = 0;
        NextPart::OnArrival
    }

    /// Points the list at the replacements of damaged chunks. The parts keep their numbers.
    pub(crate) fn refresh_keys(
        &mut self,
        store: &dyn MessageStore,
        slot: Slot,
    ) -> Result<(), StoreError> {
        if self.has_stale_keys
            && let SnapshotStage::Listed { chunks, .. } = &mut self.stage
        {
            let order = |key: &ChunkKey| (Reverse(key.priority), key.first_seq);
            store.chunk_indexes(slot, &mut |key, index| {
                if let Ok(at) = chunks.binary_search_by_key(&order(&key), |(key, _)| order(key)) {
                    chunks[at] = (key, index);
                }
            })?;
        }
        self.has_stale_keys = false;
        Ok(())
    }

    /// Has the chunks listed again if the follower reports other messages. Otherwise the list
    /// outlasts a restart, which the follower may miss: a new list would omit the chunks deleted
    /// since, and so give unsent chunks the numbers of received parts.
    fn set_retained(&mut self, has: &RetainedPositions) {
        if let SnapshotStage::Listed { id, state, .. } = &self.stage
            && id.has != *has
        {
            self.stage = SnapshotStage::Stored { state: Arc::clone(state) };
        }
    }
}

impl OutgoingSnapshots {
    /// Queues requests for parts. A follower's new request replaces its earlier one, whose retained
    /// positions may be out of date.
    pub(crate) fn request(&mut self, reads: Vec<SnapshotRead>) {
        for read in reads {
            self.reads.retain(|earlier| earlier.node != read.node);
            self.reads.push(read);
        }
    }

    /// Recounts the bytes in flight, and returns whether any snapshot has fewer than before.
    pub(super) fn count_in_flight(&mut self, replica: &Replica) -> bool {
        let mut has_decreased = false;
        for snapshot in &mut self.outgoing {
            has_decreased |=
                snapshot.in_flight.set(replica.snapshot_bytes_in_flight(snapshot.node));
        }
        has_decreased
    }

    /// Returns whether a snapshot waits for the commit index to advance.
    pub(crate) fn waits_for_commit(&self) -> bool {
        self.outgoing.iter().any(|snapshot| {
            matches!(snapshot.stage, SnapshotStage::Wanted | SnapshotStage::Made { .. })
        })
    }

    /// Starts the newly requested snapshots, each replacing the follower's previous one. Returns
    /// whether any was started.
    pub(crate) fn begin_outgoing(&mut self, total_in_flight: &Arc<AtomicUsize>) -> bool {
        let Self { outgoing, reads, .. } = self;
        let mut any = false;
        for SnapshotRead { node, at, part, has } in reads {
            match outgoing.iter_mut().find(|snapshot| snapshot.node == *node && snapshot.at == *at)
            {
                None => {
                    outgoing.retain(|snapshot| snapshot.node != *node);
                    let in_flight = InFlightBytes { own: 0, all: Arc::clone(total_in_flight) };
                    let node = *node;
                    let at = *at;
                    let stage = SnapshotStage::Wanted;
                    outgoing.push(OutgoingSnapshot {
                        node,
                        at,
                        stage,
                        in_flight,
                        in_batch: 0,
                        has_stale_keys: false,
                    });
                    any = true;
                }
                Some(snapshot) if *part > 0 => snapshot.set_retained(has),
                Some(_) => {}
            }
        }
        any
    }

    /// Returns the snapshot that a request is for.
    pub(crate) fn snapshot_for(&mut self, read: &SnapshotRead) -> Option<&mut OutgoingSnapshot> {
        self.outgoing.iter_mut().find(|it| it.node == read.node && it.at == read.at)
    }

    /// Returns whether a snapshot needs a checkpoint to be created.
    pub(super) fn wants_checkpoint(&self) -> bool {
        self.outgoing.iter().any(|snapshot| matches!(snapshot.stage, SnapshotStage::Wanted))
    }

    /// Returns the chunks of the snapshot for a follower in the order of sending, once listed.
    pub(crate) fn chunks_for(&self, node: NodeId) -> Option<&[(ChunkKey, ChunkIndex)]> {
        let snapshot = self.outgoing.iter().find(|it| it.node == node)?;
        if let SnapshotStage::Listed { chunks, .. } = &snapshot.stage { Some(chunks) } else { None }
    }

    /// Records that checkpoint `number` was created for the waiting snapshots.
    pub(super) fn checkpoint_created(&mut self, number: u64, queue: &Queue) {
        let mut state: Option<Arc<[u8]>> = None;
        for snapshot in &mut self.outgoing {
            if matches!(snapshot.stage, SnapshotStage::Wanted) {
                let state = state.get_or_insert_with(|| queue.log().snapshot_state().into());
                snapshot.stage = SnapshotStage::Made { number, state: Arc::clone(state) };
            }
        }
    }

    /// Records that checkpoint `number` replaces damaged chunks.
    pub(crate) fn replacement_created(&mut self, number: u64) {
        self.replacement = Some(number);
    }

    /// Returns whether the replacement of a damaged chunk has yet to be written.
    pub(crate) fn awaits_replacement(&self) -> bool {
        self.replacement.is_some()
    }

    /// Records that a checkpoint was written.
    pub(super) fn checkpoint_stored(&mut self, written: u64) {
        let has_replaced = self.replacement.take_if(|number| *number == written).is_some();
        for snapshot in &mut self.outgoing {
            snapshot.has_stale_keys |= has_replaced;
            if let SnapshotStage::Made { number, state } = &snapshot.stage
                && *number == written
            {
                snapshot.stage = SnapshotStage::Stored { state: Arc::clone(state) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_listed_again_only_if_the_follower_has_other_messages() {
        let node = NodeId(2);
        let at = Position::default();
        let mut snapshots = OutgoingSnapshots::default();
        let mut keeps_list = |part: u32, has: Vec<(u8, u64)>| {
            snapshots.request(vec![SnapshotRead { node, at, part, has: has.clone() }]);
            snapshots.begin_outgoing(&Arc::new(AtomicUsize::new(0)));
            let is_listed = snapshots.chunks_for(node).is_some();
            if !is_listed {
                let id = ChunkListId { number: 1, has };
                snapshots.outgoing[0].stage =
                    SnapshotStage::Listed { id, state: [].into(), chunks: Vec::new() };
            }
            is_listed
        };
        assert!(!keeps_list(1, vec![(0, 7)]));
        assert!(keeps_list(0, Vec::new()));
        assert!(keeps_list(1, vec![(0, 7)]));
        assert!(!keeps_list(1, vec![(0, 3)]));
        assert!(keeps_list(2, vec![(0, 3)]));
    }
}
