//! The window: the commit records that recovery still needs, and which of them to retire next.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::limits::Limits;
use leveret_cluster::replication::stored::LogWrite;
use leveret_engine::QueueId;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::Gcn;

use crate::state::{Generation, IdMap, QueueCell, Scope};

/// The divisor of the window's limit that gives one step, 4 MiB by default.
///
/// A full window retires about one step per group, since rewriting more would delay confirms.
/// Otherwise early retirement is checked after each step of growth, and rewrites at most two steps.
const STEP: u64 = 16;

/// The store pads each record to a multiple of this many bytes.
const PAGE_BYTES: u64 = 4096;

/// The most disk space that one group retires early, in steps. Small records are mostly padding,
/// which costs nothing to retire.
const EARLY_STEPS_MAX: u64 = 4;

/// Whether a queue's part of a record can be replaced by writing its replication log again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relocation {
    /// It holds ops of an unreplicated queue or ends a log. Only a checkpoint replaces it and the
    /// parts before it.
    Impossible,
    /// It holds only writes of a replication log.
    Possible,
    /// A later record has the log.
    Done,
}

impl Relocation {
    pub(super) fn of<'a>(mut writes: impl Iterator<Item = &'a LogWrite>) -> Self {
        if writes.any(|write| matches!(write, LogWrite::Ends)) {
            Self::Impossible
        } else {
            Self::Possible
        }
    }
}

impl Window {
    /// Returns the queues whose logs pin the records beyond the limit, and the record bytes that
    /// relocating them frees.
    pub(super) fn pinning_logs(&self) -> (Vec<Arc<QueueCell>>, u64) {
        let mut cells = IdMap::default();
        let mut freed = 0;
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

    /// Marks the older log writes of `queues` as obsolete, because the records from the given one
    /// on have their whole logs.
    pub(super) fn supersede(&mut self, mut queues: IdMap<QueueId, Gcn>) {
        for record in self.records.iter_mut().rev() {
            if queues.is_empty() {
                break;
            }
            for ops in record.queues.iter_mut().rev() {
                if ops.relocation != Relocation::Possible {
                    queues.remove(&ops.cell.id);
                } else if queues.get(&ops.cell.id).is_some_and(|first| record.gcn < *first) {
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

    /// Returns the window's approximate size limit, in bytes.
    pub(super) fn bytes_max(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(usize::MAX)
    }

    /// Selects the oldest records for retirement. Returns the queues to checkpoint, each with its
    /// last op in those records.
    ///
    /// Queues with a large state wait until the records outweigh the cost of their checkpoints, so
    /// the window can exceed its limit by that cost. They do not wait in a full window if
    /// `is_urgent`, which means that its messages hold memory that publishers wait for.
    pub(super) fn oldest(&mut self, is_urgent: bool) -> Vec<Ops> {
        let step = self.step();
        let full = self.is_over_limit();
        let may_postpone = !(full && is_urgent);
        self.is_postponing &= may_postpone;
        if (!full || self.is_postponing) && self.bytes < self.checked_at + step {
            return Vec::new();
        }
        self.checked_at = self.bytes;
        let mut required = if full { (self.bytes - self.limit).max(step) } else { 0 };
        let mut left = self.bytes;
        let mut optional = 2 * step;
        let selected = self.records.iter().take_while(|record| {
            left = left.saturating_sub(record.bytes);
            if required > 0 {
                required = required.saturating_sub(record.bytes);
                true
            } else if left < step {
                false
            } else if record.needs_no_chunks() {
                true
            } else {
                let has_backlog = optional > 0 && record.has_backlog_above(self.limit);
                optional = optional.saturating_sub(record.bytes);
                has_backlog
            }
        });
        let mut freed = 0;
        let mut all = last_ops(selected.inspect(|record| freed += record.bytes));
        all.retain(|ops| !ops.is_retired());
        let costs: Vec<_> =
            all.iter().map(|ops| ops.cell.queue.lock().log().checkpoint_cost()).collect();
        self.is_postponing = may_postpone && costs.iter().sum::<u64>() > freed;
        let is_due = |(ops, cost)| (cost == 0 || !self.is_postponing).then_some(ops);
        all.into_iter().zip(costs).filter_map(is_due).collect()
    }

    /// Makes the next group reconsider postponed checkpoints, which may have become cheaper.
    pub(super) fn reconsider(&mut self) {
        self.is_postponing = false;
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.bytes > self.limit
    }

    /// Returns the size of one step, in bytes.
    pub(super) fn step(&self) -> u64 {
        self.limit / STEP
    }

    /// Plans to retire the oldest records until the window takes at most one step more disk space
    /// than twice its `live` bytes. Records that are newer than the previous call stay.
    ///
    /// For a queue that is being drained, this reaches only records without live messages. Nothing
    /// is planned until the excess outweighs the `cost` of the checkpoints that retire it.
    pub(super) fn plan_early_retirement(&mut self, live: u64, cost: u64) {
        let newest = self.records.back().map_or(Gcn(0), |record| record.gcn);
        let aged = std::mem::replace(&mut self.surveyed, newest);
        let all: u64 = self.records.iter().map(Record::disk_bytes).sum();
        let excess = all.saturating_sub(2 * live + self.step());
        let mut excess = if excess > cost { excess } else { 0 };
        self.early_cost = cost;
        let due = self.records.iter().take_while(|record| {
            let is_due = excess > 0 && record.gcn <= aged;
            excess = excess.saturating_sub(record.disk_bytes());
            is_due
        });
        self.early = due.last().map_or(Gcn(0)..Gcn(0), |last| Gcn(0)..last.gcn.next());
    }

    /// Plans to retire the oldest records that have no live messages, if that frees a step more
    /// than their checkpoints cost. Returns whether it does.
    pub(super) fn plan_settled_retirement(&mut self) -> bool {
        let settled = Vec::from_iter(self.records.iter().take_while(|it| it.needs_no_chunks()));
        let freed: u64 = settled.iter().map(|record| record.disk_bytes()).sum();
        if freed < self.step() {
            return false;
        }
        let Some(last) = settled.last() else { return false };
        let end = last.gcn.next();
        let mut all = last_ops(settled.into_iter());
        all.retain(|ops| !ops.is_retired());
        let cost = all.iter().map(|ops| ops.cell.queue.lock().log().checkpoint_cost()).sum();
        let is_due = freed >= self.step() + cost;
        if is_due {
            (self.early, self.early_cost) = (Gcn(0)..end, cost);
        }
        is_due
    }

    /// Returns whether records are planned for early retirement.
    pub(super) fn has_early_retirement(&self) -> bool {
        !self.early.is_empty()
    }

    /// Takes the next step of the planned records. Returns the same as [`Self::oldest`].
    pub(super) fn take_early_step(&mut self) -> Vec<Ops> {
        if self.early.is_empty() {
            return Vec::new();
        }
        let from = self.records.partition_point(|record| record.gcn < self.early.start);
        let step = self.step().max(self.early_cost);
        let end = self.early.end;
        let mut bytes = 0;
        let mut disk_bytes = 0;
        let mut next = end;
        let planned = self.records.range(from..).take_while(|record| record.gcn < end);
        let ops = last_ops(planned.take_while(|record| {
            let has_room = bytes <= step && disk_bytes <= EARLY_STEPS_MAX * step;
            bytes += record.bytes;
            disk_bytes += record.disk_bytes();
            if !has_room {
                next = record.gcn;
            }
            has_room
        }));
        self.early.start = next;
        ops
    }

    /// Removes the oldest records while they are obsolete, and returns the last one removed.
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

/// The commit records that are not retired, oldest first.
pub(crate) struct Window {
    pub(super) records: VecDeque<Record>,
    pub(super) bytes: u64,
    /// The size limit, in bytes.
    pub(super) limit: u64,
    /// The size at the last check for records to retire.
    checked_at: u64,
    /// Whether that check postponed costly checkpoints.
    is_postponing: bool,
    /// The size at the last search for logs to relocate, plus the logs that were found.
    pub(super) searched_at: u64,
    /// Whether the newest checkpoints left no chunk in a record, because consumers keep up or
    /// messages are small. New batches then omit their `record_parts`.
    pub(super) skips_record_parts: bool,
    /// The newest record at the last survey.
    surveyed: Gcn,
    /// The records that are planned for early retirement.
    early: Range<Gcn>,
    /// The cost of the checkpoints that each step of that plan takes. A step is at least as large.
    early_cost: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            records: VecDeque::new(),
            bytes: 0,
            limit: Limits::get().commit_window_bytes,
            checked_at: 0,
            is_postponing: false,
            searched_at: 0,
            skips_record_parts: true,
            surveyed: Gcn(0),
            early: Gcn(0)..Gcn(0),
            early_cost: 0,
        }
    }
}

pub(super) struct Record {
    gcn: Gcn,
    pub(super) bytes: u64,
    /// The queues with ops in it.
    pub(super) queues: Box<[Ops]>,
}

/// A summary of one queue's ops in a record.
#[derive(Clone)]
pub(crate) struct Ops {
    pub(super) cell: Arc<QueueCell>,
    /// The queue's generation when they were written.
    pub(super) generation: Generation,
    /// The last op.
    pub(super) last: OpIndex,
    /// The queue's note count, including this record.
    pub(super) notes: u64,
    pub(super) relocation: Relocation,
}

impl Ops {
    /// Returns whether recovery no longer needs these ops.
    pub(super) fn is_retired(&self) -> bool {
        let journal = &self.cell.journal;
        // Without a slot nothing was written: the messages were consumed before the seal.
        journal.slot().is_none()
            || self.relocation == Relocation::Done
            || journal.is_deleted()
            || !journal.is_current(self.generation, Scope::Data)
            || (journal.retired() >= self.last && journal.has_retired_notes(self.notes))
    }
}

impl Record {
    /// Returns the record's approximate size on disk.
    fn disk_bytes(&self) -> u64 {
        self.bytes.next_multiple_of(PAGE_BYTES)
    }

    /// Returns whether the record can retire without writing chunks.
    fn needs_no_chunks(&self) -> bool {
        self.all(|queue, op| queue.log().needs_no_chunks(op))
    }

    /// Returns whether each queue that needs chunks has a backlog above `bytes`. Its messages will
    /// then outlive the window anyway.
    fn has_backlog_above(&self, bytes: u64) -> bool {
        self.all(|queue, op| queue.counts().ready_bytes > bytes || queue.log().needs_no_chunks(op))
    }

    fn all(&self, holds: impl Fn(&Queue, OpIndex) -> bool) -> bool {
        let mut queues = self.queues.iter();
        queues.all(|ops| ops.is_retired() || holds(&ops.cell.queue.lock(), ops.last))
    }
}

/// Returns each queue's last ops in `records`, which are given oldest first. The queues are in the
/// order of the oldest record that they need.
fn last_ops<'a>(records: impl Iterator<Item = &'a Record>) -> Vec<Ops> {
    let mut last: Vec<Ops> = Vec::new();
    let mut places: IdMap<QueueId, usize> = IdMap::default();
    for ops in records.flat_map(|record| &record.queues) {
        if let Some(at) = places.get(&ops.cell.id) {
            last[*at] = ops.clone();
        } else if !ops.is_retired() {
            places.insert(ops.cell.id, last.len());
            last.push(ops.clone());
        }
    }
    last
}
