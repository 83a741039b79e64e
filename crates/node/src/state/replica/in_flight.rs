//! Counts a replica's large log entries in the memory budget until a checkpoint replaces them.
//!
//! Replication and checkpoints need no reservation, so nothing waits for itself. An idle log keeps
//! the window of commit records, for which a member's budget has room.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::replication::{Write, WriteKind};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse, UNCOUNTED_BYTES_MAX};

/// The charges of one log. It allocates only while it has any.
#[derive(Debug, Default)]
pub(super) struct EntriesInFlight(Option<Box<Charges>>);

#[derive(Debug)]
struct Charges {
    memory: Arc<MemoryBudget>,
    /// In the order of the log.
    entries: VecDeque<(OpIndex, Charge)>,
    /// The op up to which this log was last asked to compact.
    last_compaction: Option<OpIndex>,
}

impl EntriesInFlight {
    /// Follows a change of the log.
    pub(super) fn note_write(&mut self, write: &Write, memory: &Arc<MemoryBudget>) {
        match &write.what {
            WriteKind::Append { first, entries } => {
                for (index, entry) in (first.0..).zip(entries) {
                    self.add(OpIndex(index), entry.byte_len(), memory);
                }
            }
            WriteKind::Truncate { first } => {
                if let Some(charges) = &mut self.0 {
                    charges.entries.retain(|(index, _)| index < first);
                    charges.last_compaction = None;
                }
            }
            WriteKind::Replace { .. } => self.0 = None,
        }
    }

    fn add(&mut self, index: OpIndex, bytes: usize, memory: &Arc<MemoryBudget>) {
        if bytes > UNCOUNTED_BYTES_MAX {
            let new = || {
                Box::new(Charges {
                    memory: Arc::clone(memory),
                    entries: VecDeque::new(),
                    last_compaction: None,
                })
            };
            let charge = memory.charge(MemoryUse::Logs, bytes);
            self.0.get_or_insert_with(new).entries.push_back((index, charge));
        }
    }

    /// Returns the budget, if any entry counts in it.
    pub(super) fn memory(&self) -> Option<&Arc<MemoryBudget>> {
        self.0.as_ref().map(|charges| &charges.memory)
    }

    pub(super) fn note_compaction(&mut self, upto: OpIndex) {
        if let Some(charges) = &mut self.0 {
            charges.last_compaction = Some(upto);
        }
    }

    pub(super) fn last_compaction(&self) -> Option<OpIndex> {
        self.0.as_ref()?.last_compaction
    }

    /// Stops counting the entries up to `upto`.
    pub(super) fn release(&mut self, upto: OpIndex) {
        let Some(charges) = &mut self.0 else { return };
        while charges.entries.pop_front_if(|(index, _)| *index <= upto).is_some() {}
        if charges.entries.is_empty() {
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::replication::WriteTicket;

    use super::*;

    #[test]
    fn large_entries_count_until_they_are_released_or_truncated() {
        let (memory, mut in_flight) = (Arc::<MemoryBudget>::default(), EntriesInFlight::default());
        for (index, bytes) in (1..).zip([1 << 20, UNCOUNTED_BYTES_MAX, 2 << 20, 4 << 20]) {
            in_flight.add(OpIndex(index), bytes, &memory);
        }
        assert_eq!(memory.used_for(MemoryUse::Logs), 7 << 20);
        let what = WriteKind::Truncate { first: OpIndex(4) };
        in_flight.note_write(&Write { ticket: WriteTicket(1), what }, &memory);
        in_flight.release(OpIndex(2));
        assert_eq!(memory.used_for(MemoryUse::Logs), 2 << 20);
        in_flight.release(OpIndex(3));
        assert_eq!(memory.used_for(MemoryUse::Logs), 0);
        assert!(in_flight.memory().is_none());
    }
}
