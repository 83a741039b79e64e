//! Counts a level's resident and persistent messages for management. The counts are computed on
//! demand.

use super::Level;
use crate::queue::stats::{Amount, QueueResidence};
use crate::queue::storage::slot::{Durability, Slot};
use std::ops::Range;

impl Level {
    /// Adds this level's counts to `sum`.
    pub(in crate::queue) fn add_residence(&self, sum: &mut QueueResidence) {
        let mut parts = Vec::new();
        sum.persistent += self.cold_amount().n;
        sum.persistent_bytes += self.cold_amount().bytes;
        for slot in self.warm_slots().filter(|slot| slot.is_live()) {
            slot.live_parts(&slot.positions(), &mut parts);
            for part in parts.drain(..) {
                let persistent = persistent(slot, &part);
                sum.persistent += persistent.n;
                sum.persistent_bytes += persistent.bytes;
                if slot.block.is_some() {
                    let resident = slot.amount(&part);
                    sum.resident += resident.n;
                    sum.resident_bytes += resident.bytes;
                }
            }
            let mut rest = slot.positions();
            while slot.block.is_some()
                && let Some(ready) = self.first_ready(rest.clone())
            {
                sum.ready_resident += ready.end - ready.start;
                rest.start = ready.end;
            }
        }
    }

    /// Returns the `timestamp` property of the first ready message, if it is in memory and has one.
    pub(in crate::queue) fn head_timestamp(&self) -> Option<u64> {
        let piece = self.piece(self.ready_head()?)?;
        let record = piece.block.record(piece.first);
        leveret_codec::Properties::new(record.properties()).timestamp()
    }
}

/// Returns the persistent amount of a live range. A paged-out mixed block counts as fully
/// persistent.
fn persistent(slot: &Slot, part: &Range<u64>) -> Amount {
    match (slot.kind, &slot.block) {
        (Durability::Transient, _) => Amount::default(),
        (Durability::Persistent, _) | (Durability::Mixed, None) => slot.amount(part),
        (Durability::Mixed, Some(block)) => slot
            .records(part)
            .filter(|record| block.is_persistent(*record))
            .map(|record| Amount { n: 1, bytes: block.body_bytes(record..record + 1) })
            .fold(Amount::default(), |sum, one| sum + one),
    }
}
