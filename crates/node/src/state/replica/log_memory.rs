//! Counts the ops in a replica's log in the memory budget, until a checkpoint replaces them.
//!
//! Replication and checkpoints need no reservation, so nothing waits for itself. An idle log keeps
//! the window of commit records, for which a member's budget has room.

use std::sync::Arc;

use leveret_cluster::replication::{Entry, OpLog, Write, WriteKind};
use leveret_engine::Corrupt;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse};

use super::applier::{EntryOps, decode_entry_ops};
use super::loans::Loans;

/// The charge of one log. It allocates only while the log has ops.
#[derive(Debug, Default)]
pub(super) struct LogMemory(Option<Box<Counted>>);

#[derive(Debug)]
struct Counted {
    memory: Arc<MemoryBudget>,
    /// Dropped before the charge, so that the bodies count without a gap.
    loans: Loans,
    charge: Charge,
    /// The op up to which this log was last asked to compact.
    last_compaction: Option<OpIndex>,
}

impl LogMemory {
    /// Follows the writes of the log.
    pub(super) fn note_writes(
        &mut self,
        writes: &[Write],
        log: &OpLog,
        memory: &Arc<MemoryBudget>,
    ) {
        if writes.iter().any(|write| !matches!(write.what, WriteKind::Append { .. })) {
            // The last compaction may name entries that have been replaced.
            self.set_last_compaction(None);
        }
        if self.0.is_none() && log.op_bytes() > 0 {
            let charge = memory.charge(MemoryUse::Logs, 0);
            let memory = Arc::clone(memory);
            let loans = Loans::default();
            self.0 = Some(Box::new(Counted { memory, loans, charge, last_compaction: None }));
        }
        self.resize(log);
    }

    /// Follows a request to compact the log up to op `upto`.
    pub(super) fn note_compaction(&mut self, upto: OpIndex, log: &OpLog) {
        self.set_last_compaction(Some(upto));
        self.resize(log);
    }

    /// Decodes an entry for the queue. Its large bodies count in the budget if the log does.
    pub(super) fn decode(&mut self, index: OpIndex, entry: &Entry) -> Result<EntryOps, Corrupt> {
        match &mut self.0 {
            Some(counted) => counted.loans.decode(index, entry, &counted.memory),
            None => decode_entry_ops(entry),
        }
    }

    pub(super) fn last_compaction(&self) -> Option<OpIndex> {
        self.0.as_ref()?.last_compaction
    }

    fn set_last_compaction(&mut self, upto: Option<OpIndex>) {
        if let Some(counted) = &mut self.0 {
            counted.last_compaction = upto;
        }
    }

    fn resize(&mut self, log: &OpLog) {
        if log.op_bytes() == 0 {
            self.0 = None;
        } else if let Some(counted) = &mut self.0 {
            counted.loans.follow(log);
            counted.charge.resize(log.op_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::ids::{Epoch, Position};
    use leveret_cluster::replication::{OpBytes, Payload, WriteTicket};

    use super::*;

    #[test]
    fn ops_of_any_size_count_until_they_are_compacted_or_truncated() {
        let entries = [1 << 20, 10, 2 << 20, 4 << 20].map(|len| {
            let op = OpBytes { origin: None, bytes: vec![0; len].into() };
            Entry { epoch: Epoch(1), payload: Payload::Op(op) }
        });
        let mut log = OpLog::recovered(Position::default(), entries.to_vec());
        let memory = Arc::<MemoryBudget>::default();
        let mut counted = LogMemory::default();
        counted.note_writes(&[], &log, &memory);
        assert_eq!(memory.used_for(MemoryUse::Logs), (7 << 20) + 10);

        log.compact(OpIndex(2));
        counted.note_compaction(OpIndex(2), &log);
        log.truncate(OpIndex(4));
        let what = WriteKind::Truncate { first: OpIndex(4) };
        counted.note_writes(&[Write { ticket: WriteTicket(1), what }], &log, &memory);
        assert_eq!(memory.used_for(MemoryUse::Logs), 2 << 20);
        assert_eq!(counted.last_compaction(), None);

        log.compact(OpIndex(3));
        counted.note_compaction(OpIndex(3), &log);
        assert_eq!(memory.used_for(MemoryUse::Logs), 0);
        assert!(counted.0.is_none());
    }
}
