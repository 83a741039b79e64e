//! Moves replication logs that pin the oldest commit records to the newest record.
//!
//! Records retire in order, once checkpoints cover them. No checkpoint covers uncommitted entries,
//! so a replica that cannot commit (a leader without a majority, a follower without a leader) would
//! keep every later record on disk. Its in-memory log is therefore written again as `Begins`,
//! `Life`, `Truncate` and `Append`, which replay to the same log whichever of the older records
//! remain. 0.1.0 reads these too.
//!
//! From feature level 2, a log that exceeds a group is written as several appends in consecutive
//! records. It has no `Truncate` then, because a crash can come between them.
//!
//! *Invariant:* the in-memory log starts at or before the base of the newest checkpoint, so it has
//! every entry that recovery needs.

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::Position;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::rare::Rare;
use leveret_cluster::replication::OpLog;
use leveret_cluster::replication::stored::LogWrite;
use leveret_engine::QueueId;
use leveret_engine::queue::storage::checkpoint::{Checkpoint, ChunkBytes};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::queue::storage::ops::encode::LoggedChunk;
use leveret_store::Gcn;
use parking_lot::Mutex;

use super::pending::PendingCheckpoints;
use super::window::Window;
use crate::state::{Generation, IdMap, NodeState, QueueCell, ReplicaWrite, Scope};

/// The largest log that is relocated below feature level 2, in bytes. It must fit one record, which
/// the store limits to 4 GiB. A larger log pins the window until its queue commits again.
const SINGLE_RECORD_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 1 << 30 };

/// Whether a relocation begins or ends in one queue's part of a record.
#[derive(Clone, Copy, Default)]
pub(super) struct RepeatedLog {
    begins: bool,
    ends: bool,
}

impl RepeatedLog {
    /// Describes the last relocation in `writes`.
    pub(super) fn of(writes: &[ReplicaWrite]) -> Self {
        writes.iter().fold(Self::default(), |so_far, write| match write {
            ReplicaWrite::Relocating => Self { begins: true, ends: false },
            ReplicaWrite::Relocated => Self { ends: true, ..so_far },
            _ => so_far,
        })
    }
}

/// Rewrites the replication logs that keep old commit records from being retired.
pub(crate) struct LogRelocator {
    state: Arc<NodeState>,
    pending: Arc<PendingCheckpoints>,
    /// The first record of each relocation that is written in part.
    unfinished: Mutex<IdMap<QueueId, Gcn>>,
}

impl LogRelocator {
    pub(super) fn new(state: &Arc<NodeState>, pending: &Arc<PendingCheckpoints>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            pending: Arc::clone(pending),
            unfinished: Mutex::default(),
        })
    }

    /// Adds the logs that pin the window to the open group, if that frees at least twice their
    /// size. The window thus stays within about its limit plus twice those logs, and relocation at
    /// most doubles the bytes written. It looks once per step of growth, so a record that takes the
    /// window far beyond its limit can stay for that long.
    pub(super) fn relocate_pinned(&self, window: &mut Window) {
        let step = window.step();
        if window.bytes <= window.limit.max(window.searched_at) + step
            || Regression::StalledQueuePinsWindow.is_planted()
        {
            return;
        }
        window.searched_at = window.bytes;
        let (cells, freed) = window.pinning_logs();
        let cost = cells.iter().map(|cell| self.relocated_bytes(cell)).sum::<Option<u64>>();
        if let Some(cost) = cost.filter(|cost| 2 * cost <= freed) {
            Rare::LogRelocated.reached();
            window.searched_at += cost;
            cells.iter().for_each(|cell| self.relocate(cell));
        }
    }

    fn relocate(&self, cell: &Arc<QueueCell>) {
        let _queue = cell.queue.lock();
        let guard = cell.replica.lock();
        // The replica may have been discarded since it was measured.
        let Some((driver, replica)) =
            guard.as_ref().and_then(|driver| Some((driver, driver.replica()?)))
        else {
            return;
        };
        let identity = driver.identity();
        let log = replica.log();
        let base = log.base();
        let first = OpIndex(log.base().index.0 + 1);
        let piece_bytes = if self.splits_logs() { Limits::get().group_bytes } else { usize::MAX };
        let appends = appends_of(log, piece_bytes);
        let preamble = [LogWrite::Begins { life: identity, base }, LogWrite::Life(identity)];
        let truncate = (appends.len() <= 1).then_some(LogWrite::Truncate { first });
        let mut writes = vec![ReplicaWrite::Relocating];
        writes.extend(preamble.into_iter().chain(truncate).map(ReplicaWrite::Log));
        let journal = self.state.journal();
        for (n, append) in appends.into_iter().enumerate() {
            if n > 0 {
                journal.append_replica(cell, std::mem::take(&mut writes), driver.written_upto());
            }
            writes.push(ReplicaWrite::Log(append));
        }
        writes.push(ReplicaWrite::Relocated);
        journal.append_replica(cell, writes, driver.written_upto());
    }

    /// Handles a queue's part of record `gcn`, which has `blocks` in chunk form. If it completes a
    /// relocation and nothing refers to older records, returns the relocation's first record.
    pub(super) fn written(
        &self,
        (cell, generation): (&QueueCell, Generation),
        repeated: RepeatedLog,
        blocks: &[(Position, LoggedChunk)],
        gcn: Gcn,
    ) -> Option<Gcn> {
        if !cell.replica.is_present() && !repeated.ends {
            return None;
        }
        let earlier = self.unfinished.lock().remove(&cell.id);
        let first = if repeated.begins { gcn } else { earlier? };
        if !repeated.ends {
            self.unfinished.lock().insert(cell.id, first);
        }
        let is_moved = self.pending.change(cell, |pending| {
            let mut queue = cell.queue.lock();
            let mut guard = cell.replica.lock();
            let Some(driver) = guard.as_mut() else { return false };
            if !cell.journal.is_current(generation, Scope::Data) {
                return false;
            }
            if repeated.begins {
                driver.forget_records(&mut queue);
            }
            let Some(replica) = driver.replica() else { return false };
            pending.is_none_or(|it| refer_to_record(it, replica.log(), blocks, (first, gcn)))
        });
        (repeated.ends && is_moved).then_some(first)
    }

    fn splits_logs(&self) -> bool {
        self.state.peers().feature_level() >= FeatureLevel::V2
    }

    /// Returns the size of a queue's log, or `None` if it cannot be relocated.
    fn relocated_bytes(&self, cell: &QueueCell) -> Option<u64> {
        let _queue = cell.queue.lock();
        let bytes = cell.replica.lock().as_ref()?.replica()?.log().byte_len();
        (bytes <= SINGLE_RECORD_BYTES_MAX || self.splits_logs()).then_some(bytes as u64)
    }
}

/// Returns the appends that repeat a log. Each ends with the entry that takes it to `piece_bytes`.
fn appends_of(log: &OpLog, piece_bytes: usize) -> Vec<LogWrite> {
    let mut entries = log.entries().peekable();
    let mut appends = Vec::new();
    while let Some(&(first, _)) = entries.peek() {
        let mut piece = Vec::new();
        let mut bytes = 0;
        while let Some((_, entry)) = entries.next_if(|_| bytes < piece_bytes) {
            bytes += entry.byte_len();
            piece.push(entry.clone());
        }
        appends.push(LogWrite::Append { first, entries: piece });
    }
    appends
}

/// Points a pending checkpoint's in-record chunks at record `gcn`, if that has them. Returns
/// whether none is left in a record before `first`.
fn refer_to_record(
    checkpoint: &mut Checkpoint,
    log: &OpLog,
    blocks: &[(Position, LoggedChunk)],
    (first, gcn): (Gcn, Gcn),
) -> bool {
    let current = blocks.iter().filter(|(position, _)| log.has(*position));
    let by_first: IdMap<_, _> = current.map(|(_, block)| (block.first, &block.bytes)).collect();
    let mut is_moved = true;
    for chunk in &mut checkpoint.chunks {
        let ChunkBytes::InRecord(location) = &mut chunk.data else { continue };
        let bytes = by_first.get(&chunk.first).filter(|bytes| bytes.len() == location.len as usize);
        if let Some(at) = bytes.and_then(|bytes| u32::try_from(bytes.start).ok()) {
            (location.gcn, location.at) = (gcn.0, at);
        }
        is_moved &= location.gcn >= first.0;
    }
    is_moved
}
