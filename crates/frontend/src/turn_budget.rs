//! Limits how many messages a connection routes to queues in one turn, so that a large fan-out does
//! not starve other connections.

use leveret_model::BODY_BY_REFERENCE;

use crate::limits::ROUTED_PER_TURN_MAX;

/// The size from which a body takes much more memory than a reference to it.
pub(crate) const FAN_OUT_SHARED_BYTES_MIN: usize = 256;

/// The copied bytes that count as one routed message, so that a turn copies about 8 MiB at most.
/// Backpressure acts only between turns.
const COPIED_BYTES_PER_ROUTE: usize = 512;

/// Counts routed messages, once per target queue, against the limit of the current turn.
#[derive(Debug, Default)]
pub struct TurnBudget {
    /// The total since the connection was created.
    routed: u64,
    /// The value of `routed` at which the current turn ends.
    turn_ends_at: u64,
}

impl TurnBudget {
    /// Starts a turn with a full budget.
    #[inline]
    pub fn begin_turn(&mut self) {
        self.turn_ends_at = self.routed + ROUTED_PER_TURN_MAX;
    }

    /// Returns how many more messages this turn may route.
    #[inline]
    #[must_use]
    pub fn remaining(&self) -> u64 {
        self.turn_ends_at.saturating_sub(self.routed)
    }

    /// Returns the size from which queues are to share a body. It is lower once the budget is
    /// spent, for a batch that cannot wait for the next turn.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn shared_bytes_min(&self) -> usize {
        if self.remaining() == 0 { FAN_OUT_SHARED_BYTES_MIN } else { BODY_BY_REFERENCE }
    }

    #[inline]
    pub(crate) fn spend(&mut self, n: u64) {
        self.routed += n;
    }

    /// Returns how many messages with inline bodies a run may route to `n_queues` queues.
    #[inline]
    pub(crate) fn run_length(&self, n_queues: usize) -> u64 {
        let weight = if n_queues == 1 { 1 } else { 1 + BODY_BY_REFERENCE / COPIED_BYTES_PER_ROUTE };
        self.remaining() / (n_queues * weight) as u64
    }

    /// Shortens the turn for `bytes` that a fan-out copies into each of its queues.
    #[inline]
    pub(crate) fn spend_on_copies(&mut self, n_queues: usize, bytes: usize) {
        if n_queues > 1 {
            let n = (n_queues * bytes / COPIED_BYTES_PER_ROUTE) as u64;
            self.turn_ends_at = self.turn_ends_at.saturating_sub(n);
        }
    }

    #[inline]
    pub(crate) fn routed(&self) -> u64 {
        self.routed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_a_fan_out_end_the_turn() {
        let mut budget = TurnBudget::default();
        budget.begin_turn();
        budget.spend_on_copies(1, 1 << 30);
        assert_eq!(budget.run_length(1), ROUTED_PER_TURN_MAX);
        budget.spend_on_copies(256, 32 << 10);
        assert_eq!((budget.remaining(), budget.routed()), (0, 0));
    }

    #[test]
    fn budget_runs_out_and_is_refilled_each_turn() {
        let mut budget = TurnBudget::default();
        budget.begin_turn();
        budget.spend(ROUTED_PER_TURN_MAX - 1);
        assert_eq!(budget.remaining(), 1);
        budget.spend(5);
        assert_eq!(budget.remaining(), 0);
        budget.begin_turn();
        assert_eq!(budget.remaining(), ROUTED_PER_TURN_MAX);
    }
}
