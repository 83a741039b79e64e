//! Limits what a connection adds to queues in one turn, because backpressure and other connections
//! act only between turns.

use leveret_model::exchange::rules::PlannedCopy;
use leveret_model::record::sections::Sections;
use leveret_model::{BLOCK_TARGET, BODY_BY_REFERENCE, Body, ChannelKey, NewRecord};

use crate::broker::{Broker, FanOut};
use crate::limits::{COPIED_BYTES_MAX, ROUTED_PER_TURN_MAX};

/// The bytes of stored input that cost as much as one routed message. A turn then converts as much
/// as one read from a socket brings.
const INPUT_BYTES_PER_MESSAGE: u64 = 16;

/// Counts routed messages, once per target queue, and their copies against the current turn.
#[derive(Debug, Default)]
pub struct TurnBudget {
    /// The total since the connection was created.
    routed: u64,
    /// The value of `routed` at which the current turn ends.
    turn_ends_at: u64,
    /// The bytes that fan-outs have copied in this turn.
    copied_bytes: usize,
    /// The bytes that commits have published in this turn.
    pub(crate) committed_bytes: usize,
}

impl TurnBudget {
    /// Starts a turn with a full budget.
    #[inline]
    pub fn begin_turn(&mut self) {
        self.turn_ends_at = self.routed + ROUTED_PER_TURN_MAX;
        self.copied_bytes = 0;
        self.committed_bytes = 0;
    }

    /// Leaves the remaining input to the next turn.
    pub(crate) fn end_turn(&mut self) {
        self.turn_ends_at = self.routed;
    }

    /// Returns how many more messages this turn may route.
    #[inline]
    #[must_use]
    pub fn remaining(&self) -> u64 {
        self.turn_ends_at.saturating_sub(self.routed)
    }

    /// Asks for a later turn if this one is spent. Returns whether the caller has to wait for it.
    #[doc(hidden)]
    #[inline]
    pub fn await_turn_if_spent(&self, channel: ChannelKey, broker: &mut impl Broker) -> bool {
        self.remaining() == 0 && broker.await_turn(channel)
    }

    /// Counts input of an earlier read that this turn decodes.
    #[doc(hidden)]
    pub fn spend_on_input(&mut self, bytes: usize) {
        let cost = bytes as u64 / INPUT_BYTES_PER_MESSAGE;
        self.turn_ends_at = self.turn_ends_at.saturating_sub(cost);
    }

    #[inline]
    pub(crate) fn spend(&mut self, n: u64) {
        self.routed += n;
    }

    /// Returns how many messages with inline bodies a run may route to `n_queues` queues.
    #[inline]
    pub(crate) fn run_length(&self, n_queues: usize, broker: &impl Broker) -> u64 {
        if n_queues == 1 {
            return self.remaining();
        }
        let n_copies = self.room_for_copies(broker) / BODY_BY_REFERENCE;
        self.remaining().min(n_copies as u64) / n_queues as u64
    }

    /// Counts `bytes` that a fan-out copies into each of its queues.
    #[inline]
    pub(crate) fn spend_on_copies(&mut self, n_queues: usize, bytes: usize, broker: &impl Broker) {
        if n_queues > 1 {
            self.copied_bytes += n_queues * bytes;
            if self.room_for_copies(broker) == 0 {
                self.end_turn();
            }
        }
    }

    /// Publishes a message of the turn's input.
    #[inline]
    pub(crate) fn publish(&mut self, fan_out: FanOut<'_>, broker: &mut impl Broker) {
        if fan_out.len() > 1 {
            self.publish_within(fan_out, copied_bytes_max(broker), broker);
        } else {
            fan_out.publish_at_once(broker);
        }
    }

    /// Offers the node a message whose copies exceed `bytes_max`. If it takes that, the turn ends.
    pub(crate) fn publish_within(
        &mut self,
        fan_out: FanOut<'_>,
        bytes_max: usize,
        broker: &mut impl Broker,
    ) {
        let sections = broker.sections();
        // The queues share a body by reference, so that does not count.
        let bytes_each = fan_out.record.stored_len() + sections.as_bytes().len();
        let bytes = fan_out.len() * bytes_each + growth(fan_out.record, sections, fan_out.copies);
        if fan_out.len() > 1 && bytes > bytes_max && broker.defer_fan_out(fan_out, bytes) {
            self.end_turn();
        } else {
            fan_out.publish_at_once(broker);
        }
    }

    #[inline]
    fn room_for_copies(&self, broker: &impl Broker) -> usize {
        copied_bytes_max(broker).saturating_sub(self.copied_bytes)
    }

    #[inline]
    pub(crate) fn routed(&self) -> u64 {
        self.routed
    }
}

/// Returns the most bytes that fan-outs may copy in a turn.
#[doc(hidden)]
#[inline]
pub fn copied_bytes_max(broker: &impl Broker) -> usize {
    broker.turn_bytes_max().min(COPIED_BYTES_MAX)
}

/// Returns the memory of a message in `n_queues` queues, and of the copies that rules ask for.
pub(crate) fn fan_out_bytes(
    record: &NewRecord<'_>,
    sections: Sections<'_>,
    n_queues: usize,
    copies: &[PlannedCopy],
) -> usize {
    let bytes_each = copy_bytes(record) + sections.as_bytes().len();
    (n_queues + copies.len()) * bytes_each + growth(record, sections, copies)
}

/// Returns the bytes that the actions of rules add to their copies.
fn growth(record: &NewRecord<'_>, sections: Sections<'_>, copies: &[PlannedCopy]) -> usize {
    copies.iter().map(|copy| copy.growth(record.properties, sections)).sum()
}

/// Returns the memory that one more queue needs for a message. The queues share a body by
/// reference, but a commit record may repeat one that is smaller than a block.
#[inline]
pub(crate) fn copy_bytes(record: &NewRecord<'_>) -> usize {
    match record.body {
        Body::Inline(_) => record.stored_len(),
        Body::Shared(body) => record.stored_len() + body.len().min(BLOCK_TARGET),
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::Timestamp;

    use super::*;
    use crate::testing::FakeNode;

    #[test]
    fn copies_of_a_fan_out_end_the_turn() {
        let mut node = FakeNode::new(Timestamp(0));
        let mut budget = TurnBudget::default();
        for (turn_bytes_max, size) in [(usize::MAX, 32 << 10), (1024, 4)] {
            node.turn_bytes_max = turn_bytes_max;
            budget.begin_turn();
            budget.spend_on_copies(1, 1 << 30, &node);
            budget.spend_on_copies(254, size, &node);
            assert_eq!(budget.run_length(1, &node), ROUTED_PER_TURN_MAX);
            budget.spend_on_copies(2, size, &node);
            assert_eq!((budget.remaining(), budget.routed()), (0, 0));
        }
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
