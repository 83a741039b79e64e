//! Lends the large bodies in a log's entries to its queue.
//!
//! *Invariant:* a lent body counts once: as part of the log while that has its entry, and then as a
//! message for as long as anything refers to it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use leveret_cluster::ids::Epoch;
use leveret_cluster::replication::{Entry, OpLog, Payload};
use leveret_engine::Corrupt;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::queue::storage::ops::encode::read_ops_sharing;
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse, UNCOUNTED_BYTES_MAX, with_guard};
use parking_lot::Mutex;

use super::applier::{EntryOps, decode_entry_ops};
use crate::state::received::{SHARED_BYTES_MIN, wrap_bodies};

/// The divisor of a body's size that gives the other bytes which it may keep alive, in an entry
/// below [`SHARED_BYTES_MIN`].
const SLACK_SHARE: usize = 8;

/// The entries of one log that have lent bodies.
#[derive(Debug, Default)]
pub(super) struct Loans(BTreeMap<OpIndex, Lender>);

#[derive(Debug)]
struct Lender {
    epoch: Epoch,
    _loans: Vec<Loan>,
}

/// Makes a body count as a message when it is dropped.
#[derive(Debug)]
struct Loan {
    charge: Weak<Mutex<Charge>>,
    bytes: usize,
}

impl Loans {
    /// Decodes an entry of the log, and counts its large bodies in `memory`.
    pub(super) fn decode(
        &mut self,
        index: OpIndex,
        entry: &Entry,
        memory: &Arc<MemoryBudget>,
    ) -> Result<EntryOps, Corrupt> {
        let whole = match &entry.payload {
            Payload::Op(op) if op.bytes.len() > UNCOUNTED_BYTES_MAX => {
                Bytes::from_owner(Arc::clone(&op.bytes))
            }
            _ => return decode_entry_ops(entry),
        };
        let mut ops = read_ops_sharing(&whole).collect::<Result<EntryOps, Corrupt>>()?;
        let loans = RefCell::new(Vec::new());
        for (_, op) in &mut ops {
            wrap_bodies(op, |body| {
                lend_or_copy(body, whole.len(), memory, &mut loans.borrow_mut())
            });
        }
        let loans = loans.into_inner();
        if !loans.is_empty() {
            self.0.insert(index, Lender { epoch: entry.epoch, _loans: loans });
        }
        Ok(ops)
    }

    /// Ends the loans of the entries that `log` has compacted or truncated.
    pub(super) fn follow(&mut self, log: &OpLog) {
        while self.0.first_key_value().is_some_and(|(index, it)| it.has_left(*index, log)) {
            self.0.pop_first();
        }
        while self.0.last_key_value().is_some_and(|(index, it)| it.has_left(*index, log)) {
            self.0.pop_last();
        }
    }
}

/// Returns the queue's form of `body`, which is a slice of an entry of `entry_bytes`.
fn lend_or_copy(
    body: Bytes,
    entry_bytes: usize,
    memory: &Arc<MemoryBudget>,
    loans: &mut Vec<Loan>,
) -> Bytes {
    let bytes = body.len();
    if entry_bytes < SHARED_BYTES_MIN && entry_bytes > bytes + bytes / SLACK_SHARE {
        return memory.track(Bytes::copy_from_slice(&body));
    }
    if bytes <= UNCOUNTED_BYTES_MAX {
        return body;
    }
    let charge = Arc::new(Mutex::new(memory.charge(MemoryUse::Messages, 0)));
    loans.push(Loan { charge: Arc::downgrade(&charge), bytes });
    with_guard(body, (charge, memory.hold_turn(bytes)))
}

impl Lender {
    fn has_left(&self, index: OpIndex, log: &OpLog) -> bool {
        log.get(index).is_none_or(|entry| entry.epoch != self.epoch)
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Some(charge) = self.charge.upgrade() {
            charge.lock().resize(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::ids::Position;
    use leveret_frontend::memory::MemoryLimits;

    use super::*;

    const BODY_BYTES: usize = 300_000;

    #[test]
    fn lent_body_counts_as_a_message_once_its_entry_has_left_the_log() {
        let memory = Arc::<MemoryBudget>::default();
        memory.set_limits(MemoryLimits { huge: BODY_BYTES - 1, ..MemoryLimits::NONE });
        let entry = |epoch| Entry { epoch: Epoch(epoch), payload: Payload::EpochStart };
        let mut log = OpLog::recovered(Position::default(), [1, 1, 1].map(entry));
        let mut all = Loans::default();
        let bodies = [1, 2, 3].map(|index| {
            let mut loans = Vec::new();
            let body = lend_or_copy(vec![0; BODY_BYTES].into(), BODY_BYTES, &memory, &mut loans);
            all.0.insert(OpIndex(index), Lender { epoch: Epoch(1), _loans: loans });
            body
        });
        all.follow(&log);
        assert_eq!(memory.used(), 0);
        assert!(memory.has_huge());

        log.compact(OpIndex(1));
        all.follow(&log);
        assert_eq!(memory.used(), BODY_BYTES);
        log.truncate(OpIndex(3));
        log.append(entry(2));
        all.follow(&log);
        assert_eq!(memory.used(), 2 * BODY_BYTES);

        drop(bodies);
        assert!(!memory.has_huge());
        drop(all);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn body_is_copied_only_if_it_would_keep_much_else_alive() {
        let memory = Arc::<MemoryBudget>::default();
        let body = Bytes::from(vec![0; BODY_BYTES]);
        let mut loans = Vec::new();
        let lent = lend_or_copy(body.clone(), BODY_BYTES + 100, &memory, &mut loans);
        let copy = lend_or_copy(body.clone(), 2 * BODY_BYTES, &memory, &mut loans);
        assert_eq!(lent.as_ptr(), body.as_ptr());
        assert_ne!(copy.as_ptr(), body.as_ptr());
        assert_eq!(memory.used(), BODY_BYTES);
    }
}
