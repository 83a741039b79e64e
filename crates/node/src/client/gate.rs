//! Makes the connections that publish most wait while the node has no room for small messages,
//! either in its queues or on their way to the disk and to other nodes. Hot path.

use leveret_frontend::memory::MemoryUse;

use crate::state::{ConnectionHandle, NodeState};

/// The bytes that a connection may publish without room, so that light publishers pass heavy ones.
const ALLOWANCE_BYTES: usize = 16 * 1024;

/// The size of an incomplete message or batch from which it waits for room in the queues at once.
const ARRIVING_BYTES_MAX: usize = 64 * 1024;

/// The divisor of the memory budget that gives the room for messages that are not stored yet.
const UNSTORED_SHARE: usize = 4;

/// A connection's use of its allowance.
#[derive(Default)]
pub(super) struct PublishGate {
    /// The bytes of its last turn with publishes, and of all since the queues were overrun.
    published: usize,
}

impl PublishGate {
    /// Counts the bytes that a turn has added to the queues, besides large bodies.
    #[inline]
    pub(super) fn note_published(&mut self, bytes: usize, state: &NodeState) {
        let pressure = state.journal().pressure();
        self.published = if pressure.is_overrun() { self.published + bytes } else { bytes };
        pressure.note_published(bytes);
    }

    /// Records input without a publish. Acks must not wait for what a worker has published before.
    #[inline]
    pub(super) fn note_other_input(&mut self) {
        self.published = 0;
    }

    /// Returns whether the connection must wait before its next turn. `arriving` gives the size of
    /// its largest incomplete message or batch.
    #[inline]
    pub(super) fn is_closed(
        &self,
        arriving: impl Fn() -> usize,
        handle: &ConnectionHandle,
        state: &NodeState,
    ) -> bool {
        let pressure = state.journal().pressure();
        let is_heavy = || self.published >= ALLOWANCE_BYTES || arriving() >= ARRIVING_BYTES_MAX;
        if pressure.is_overrun() && (is_heavy() || pressure.stops_all()) {
            return true;
        }
        handle.unconfirmed.bytes() >= ALLOWANCE_BYTES
            && state.memory().exceeds_share(MemoryUse::Unstored, UNSTORED_SHARE)
    }
}
