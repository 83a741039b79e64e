//! The journal's per-queue state: the queue's slot in the store and its checkpoint progress.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::Slot;

use super::generation::{CurrentGeneration, Generation, Scope};

/// The journal's state in a [`QueueCell`](crate::state::QueueCell).
#[derive(Debug, Default)]
pub(crate) struct JournalState {
    /// The slot plus 1, or 0 until the queue's first write is sealed.
    slot: AtomicU64,
    /// The number plus 1 of the newest group with an entry for the queue; `entry` is its index
    /// there. Both are written under the journal's lock.
    pub(super) group: AtomicU64,
    pub(super) entry: AtomicU32,
    /// The last op that the newest checkpoint covers.
    retired: AtomicU64,
    /// Whether the queue is deleted, so that its remaining ops are not written.
    pub(super) deleted: AtomicBool,
    /// The slot plus 1 of the snapshot that is being received, or 0.
    incoming: AtomicU64,
    generation: CurrentGeneration,
    /// The number of notes written. A note is a write without an op index, such as a replica
    /// identity or producer positions, which the next checkpoint supersedes. `notes_retired` is the
    /// count at the newest checkpoint.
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

    /// Returns whether the queue is deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Relaxed)
    }

    /// Returns the generation for work that begins now.
    pub(crate) fn generation(&self) -> Generation {
        self.generation.get()
    }

    /// Returns whether work that began in `generation` and depends on `scope` still counts.
    pub(crate) fn is_current(&self, generation: Generation, scope: Scope) -> bool {
        self.generation().covers(generation, scope)
    }

    /// Starts a new generation of the in-memory queue, which is about to be rebuilt.
    pub(crate) fn renew_queue(&self) {
        self.generation.renew(Scope::Queue);
    }

    /// Voids all work that has begun, because the queue is deleted.
    pub(crate) fn void_work(&self) {
        self.generation.renew(Scope::Replica);
    }

    /// Ends the writes of a deleted queue. Its chunks stay readable until its slots are deleted.
    pub(crate) fn mark_deleted(&self) {
        self.deleted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn notes(&self) -> u64 {
        self.notes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_note(&self) {
        self.notes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the last op that the newest checkpoint covers.
    pub(crate) fn retired(&self) -> OpIndex {
        OpIndex(self.retired.load(Ordering::Relaxed))
    }

    /// Starts a new generation in `slot`, after the data was replaced or the replica discarded.
    pub(crate) fn reset(&self, scope: Scope, slot: Option<Slot>) {
        self.slot.store(slot.map_or(0, |slot| slot.0 + 1), Ordering::Relaxed);
        self.retired.store(0, Ordering::Relaxed);
        self.generation.renew(scope);
    }

    pub(crate) fn take_incoming(&self) -> Option<Slot> {
        self.incoming.swap(0, Ordering::Relaxed).checked_sub(1).map(Slot)
    }

    pub(crate) fn incoming(&self) -> Option<Slot> {
        self.incoming.load(Ordering::Relaxed).checked_sub(1).map(Slot)
    }

    /// Records that a checkpoint covers the ops up to `upto` and all notes so far.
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
}
