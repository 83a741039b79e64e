//! Counts the input that a connection keeps until the node or an authentication backend answers.
//!
//! It exists already, so it takes no reservation. Large messages wait in line while it fills the
//! budget, and the connections that hold it are not read beyond [`HELD_SHARE`].

use std::sync::Arc;

use leveret_engine::Timestamp;
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse};

use super::SHORT_READ_BYTES;

/// The divisor of the memory budget that gives the room for the held input of all connections.
const HELD_SHARE: usize = 4;

/// How often a connection checks whether that room is back, in milliseconds.
const POLL_MS: u64 = 100;

/// The held input of one connection.
pub(super) struct HeldInput {
    budget: Arc<MemoryBudget>,
    charge: Charge,
    /// A huge message is published without a further turn, so it keeps that of its upload.
    turn: Option<Arc<()>>,
    poll_at: Timestamp,
}

/// Returns whether the held input of all connections exceeds its room.
#[inline]
pub(super) fn lacks_room(budget: &MemoryBudget) -> bool {
    budget.exceeds_share(MemoryUse::HeldInput, HELD_SHARE)
}

impl HeldInput {
    pub(super) fn new(budget: &Arc<MemoryBudget>, vhost: &str) -> Self {
        let charge = budget.charge_in(vhost, MemoryUse::HeldInput, 0);
        Self { budget: Arc::clone(budget), charge, turn: None, poll_at: Timestamp(0) }
    }

    /// Records the size after a turn.
    pub(super) fn note_size(&mut self, bytes: usize, now: Timestamp) {
        if bytes != self.charge.bytes() {
            self.charge.resize(bytes);
            self.turn = self.budget.hold_turn(bytes);
        }
        self.poll_at = now.plus(POLL_MS);
    }

    /// Returns whether the socket must not be read. A few frames behind a request stop nothing, so
    /// that the acks of other channels pass.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_large() && lacks_room(&self.budget)
    }

    /// Returns when [`Self::is_waiting`] must be asked again.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.is_large().then_some(self.poll_at)
    }

    fn is_large(&self) -> bool {
        self.charge.bytes() >= SHORT_READ_BYTES
    }
}
