//! Limits how many messages a connection routes to queues in one turn, so that a large fan-out does
//! not starve other connections.

use crate::limits::ROUTED_PER_TURN_MAX;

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

    #[inline]
    pub(crate) fn spend(&mut self, n: u64) {
        self.routed += n;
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
