//! The window: the commit records that recovery still needs, and which of them to retire next.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::HashSet;
use leveret_cluster::replication::stored::LogWrite;
use leveret_engine::QueueId;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::Gcn;

use crate::state::{IdMap, QueueCell};

/// Bytes of records in the window. What is consumed before as much was published after it is written once and
/// never again; a start after a crash reads it. Fits the store's write buffers.
const WINDOW_BYTES: u64 = 64 * 1024 * 1024;

/// Which part of the window is retired in one group, 4 MiB: a group that rewrites more keeps its publishers waiting. After as
/// many bytes it is looked whether the oldest records can go before the window is full, and at most twice as many are
/// rewritten for that.
pub(super) const STEP: u64 = 16;

/// Whether a queue's part of a record can be replaced by writing its replication log again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relocation {
    /// It holds ops of an unreplicated queue or ends a log; only a checkpoint replaces it and the parts before it.
    Impossible,
    /// It holds only writes of a replication log.
    Possible,
    /// A later record has the log.
    Done,
}

impl Relocation {
    pub(super) fn of<'a>(mut writes: impl Iterator<Item = &'a LogWrite>) -> Self {
        if writes.any(|kept| matches!(kept, LogWrite::Ends)) {
            Self::Impossible
        } else {
            Self::Possible
        }
    }
}

impl Window {
    /// The queues whose logs pin the records beyond the limit, and how many bytes of records relocating them frees.
    pub(super) fn pinning_logs(&self) -> (Vec<Arc<QueueCell>>, u64) {
        let (mut cells, mut freed) = (IdMap::default(), 0);
        for record in &self.records {
            let pins = || record.queues.iter().filter(|ops| !ops.is_retired());
            if self.bytes - freed <= self.limit
                || pins().any(|ops| ops.relocation == Relocation::Impossible)
            {
                break;
            }
            cells.extend(pins().map(|ops| (ops.cell.id, Arc::clone(&ops.cell))));
            freed += record.bytes;
        }
        let mut cells: Vec<_> = cells.into_values().collect();
        cells.sort_unstable_by_key(|cell| cell.id);
        (cells, freed)
    }

    /// The newest record has the whole logs of these queues: older records are no longer needed for them.
    pub(super) fn supersede(&mut self, mut queues: HashSet<QueueId>) {
        for (age, record) in self.records.iter_mut().rev().enumerate() {
            if queues.is_empty() {
                break;
            }
            for ops in record.queues.iter_mut().rev() {
                if ops.relocation != Relocation::Possible {
                    queues.remove(&ops.cell.id);
                } else if age > 0 && queues.contains(&ops.cell.id) {
                    ops.relocation = Relocation::Done;
                }
            }
        }
    }

    pub(super) fn add(&mut self, gcn: Gcn, bytes: u64, queues: impl IntoIterator<Item = Ops>) {
        self.bytes += bytes;
        let queues = queues.into_iter().collect();
        self.records.push_back(Record { gcn, bytes, queues });
    }

    /// How many bytes of records it has at most, about.
    pub(super) fn bytes_max(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(usize::MAX)
    }

    /// What is to be checkpointed so that the oldest records can go: queues and the last of their ops there.
    pub(super) fn oldest(&mut self) -> Vec<Ops> {
        let step = self.limit / STEP;
        let full = self.bytes > self.limit;
        if !full && self.bytes < self.checked_at + step {
            return Vec::new();
        }
        self.checked_at = self.bytes;
        let mut must = if full { (self.bytes - self.limit).max(step) } else { 0 };
        let (mut left, mut may) = (self.bytes, 2 * step);
        last_ops(self.records.iter().take_while(|record| {
            left = left.saturating_sub(record.bytes);
            if must > 0 {
                must = must.saturating_sub(record.bytes);
                true
            } else if left < step {
                false
            } else if record.needs_no_chunks() {
                true
            } else {
                let long = may > 0 && record.is_waiting_behind(self.limit);
                may = may.saturating_sub(record.bytes);
                long
            }
        }))
    }

    /// Forgets the oldest records as far as nobody needs them; the last one of these.
    pub(super) fn retire(&mut self) -> Option<Gcn> {
        let mut upto = None;
        while let Some(record) = self.records.front()
            && record.queues.iter().all(Ops::is_retired)
        {
            upto = Some(record.gcn);
            self.bytes -= record.bytes;
            self.records.pop_front();
        }
        self.checked_at = self.checked_at.min(self.bytes);
        if upto.is_some() {
            self.searched_at = self.searched_at.min(self.bytes);
        }
        upto
    }
}

/// The records that are not retired, oldest first.
pub(crate) struct Window {
    pub(super) records: VecDeque<Record>,
    pub(super) bytes: u64,
    /// How many bytes it may have.
    pub(super) limit: u64,
    /// How many it had after the last look at what is left of the oldest.
    checked_at: u64,
    /// Its size at the last search for logs to relocate, plus the logs that were found.
    pub(super) searched_at: u64,
    /// Whether the newest checkpoints left no chunk in a record: consumers keep up, or messages are too small for that.
    pub(super) leaves_none: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            records: VecDeque::new(),
            bytes: 0,
            limit: WINDOW_BYTES,
            checked_at: 0,
            searched_at: 0,
            leaves_none: true,
        }
    }
}

pub(super) struct Record {
    gcn: Gcn,
    pub(super) bytes: u64,
    /// The queues with ops in it.
    pub(super) queues: Box<[Ops]>,
}

/// The ops of a queue in a record.
#[derive(Clone)]
pub(crate) struct Ops {
    pub(super) cell: Arc<QueueCell>,
    /// Which life of the queue's place they belong to.
    pub(super) generation: u64,
    /// The last one.
    pub(super) last: OpIndex,
    /// What was written until then that is no op.
    pub(super) notes: u64,
    pub(super) relocation: Relocation,
}

impl Ops {
    /// Whether nothing needs them any more.
    pub(super) fn is_retired(&self) -> bool {
        let place = &self.cell.journal;
        // Without a slot nothing was written: its messages were consumed before their group was sealed.
        place.slot().is_none()
            || self.relocation == Relocation::Done
            || place.is_deleted()
            || place.generation() != self.generation
            || (place.retired() >= self.last && place.has_retired_notes(self.notes))
    }
}

impl Record {
    /// Whether nothing is left of what its ops put into their queues.
    fn needs_no_chunks(&self) -> bool {
        self.all(|queue, op| queue.needs_no_chunks(op))
    }

    /// Whether each of its queues has more than `bytes` before what comes now: all of that is going to be written again.
    fn is_waiting_behind(&self, bytes: u64) -> bool {
        self.all(|queue, op| queue.counts().ready_bytes > bytes || queue.needs_no_chunks(op))
    }

    fn all(&self, holds: impl Fn(&Queue, OpIndex) -> bool) -> bool {
        let mut queues = self.queues.iter();
        queues.all(|ops| ops.is_retired() || holds(&ops.cell.queue.lock(), ops.last))
    }
}

/// The queues of some records, oldest first, and the last of their ops there.
fn last_ops<'a>(records: impl Iterator<Item = &'a Record>) -> Vec<Ops> {
    let mut last: IdMap<QueueId, Ops> = IdMap::default();
    for ops in records.flat_map(|record| &record.queues) {
        last.insert(ops.cell.id, ops.clone());
    }
    last.into_values().collect()
}
