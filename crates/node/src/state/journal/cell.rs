//! The journal's per-queue state: the queue's slot in the store and its checkpoint progress.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::Slot;

/// What a queue's cell remembers for the journal.
#[derive(Debug, Default)]
pub(crate) struct JournalState {
    /// The slot plus 1, once the first group of the queue was sealed; 0 before.
    slot: AtomicU64,
    /// The open group that the queue is in, plus 1, and its entry there. Written under the journal's lock.
    pub(super) group: AtomicU64,
    pub(super) entry: AtomicUsize,
    /// The ops up to this number are in the queue's newest checkpoint.
    retired: AtomicU64,
    /// Whether the queue was deleted: nothing of it is written any more.
    pub(super) deleted: AtomicBool,
    /// The slot plus 1 of a copy that is on its way here.
    incoming: AtomicU64,
    /// How often the copy here was given up or replaced: what was written before does not count.
    generation: AtomicU64,
    /// How often the copy here was given up: what waits to be written of it is not.
    pub(super) n_discarded: AtomicU64,
    /// How often something was written that is in no entry of the log and that the next checkpoint makes superfluous, and
    /// how often that was when the newest checkpoint was written.
    notes: AtomicU64,
    notes_retired: AtomicU64,
}

impl JournalState {
    pub(crate) fn slot(&self) -> Option<Slot> {
        self.slot.load(Ordering::Relaxed).checked_sub(1).map(Slot)
    }

    pub(crate) fn set_slot(&self, slot: Slot) {
        self.slot.store(slot.0 + 1, Ordering::Relaxed);
    }

    /// Whether the queue was deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Relaxed)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    pub(crate) fn notes(&self) -> u64 {
        self.notes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_note(&self) {
        self.notes.fetch_add(1, Ordering::Relaxed);
    }

    /// The ops up to this one are in the newest checkpoint.
    pub(crate) fn retired(&self) -> OpIndex {
        OpIndex(self.retired.load(Ordering::Relaxed))
    }

    /// Another copy is here from now on, in `slot`, or none.
    pub(crate) fn reset(&self, slot: Option<Slot>) {
        self.generation.fetch_add(1, Ordering::Relaxed);
        self.slot.store(slot.map_or(0, |slot| slot.0 + 1), Ordering::Relaxed);
        self.retired.store(0, Ordering::Relaxed);
    }

    pub(crate) fn take_incoming(&self) -> Option<Slot> {
        self.incoming.swap(0, Ordering::Relaxed).checked_sub(1).map(Slot)
    }

    pub(crate) fn incoming(&self) -> Option<Slot> {
        self.incoming.load(Ordering::Relaxed).checked_sub(1).map(Slot)
    }

    /// Notes that a checkpoint has everything up to an op.
    pub(crate) fn note_retired(&self, upto: OpIndex) {
        self.retired.fetch_max(upto.0, Ordering::Relaxed);
        self.notes_retired.store(self.notes(), Ordering::Relaxed);
    }

    pub(crate) fn has_retired_notes(&self, notes: u64) -> bool {
        self.notes_retired.load(Ordering::Relaxed) >= notes
    }

    /// Sets the slot of the snapshot that is being received.
    pub(crate) fn set_incoming(&self, slot: Slot) {
        self.incoming.store(slot.0 + 1, Ordering::Relaxed);
    }

    /// Returns how often the local replica was discarded.
    pub(crate) fn n_discarded(&self) -> u64 {
        self.n_discarded.load(Ordering::Relaxed)
    }
}
