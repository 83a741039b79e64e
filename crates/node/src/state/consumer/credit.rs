//! A proxied consumer's share of the prefetch limit of its channel.

use std::sync::Arc;

use leveret_engine::{ChannelCredit, ConsumerId, ConsumerSpec};

/// The channel credit that one consumer holds, in messages.
pub(super) struct CreditShare {
    pub(super) credit: Arc<ChannelCredit>,
    consumer: ConsumerId,
    /// A no-ack consumer holds no credit, but waits while the channel has none.
    no_ack: bool,
    /// Credit for the client's unacked messages.
    spent: u32,
    /// Credit reserved for messages that are about to be delivered.
    unspent: u32,
}

impl CreditShare {
    /// Creates the share of a consumer that already has `spent` unacked messages.
    pub(super) fn new(credit: Arc<ChannelCredit>, spec: &ConsumerSpec, spent: u32) -> Self {
        credit.force_take(spent);
        Self { credit, consumer: spec.id, no_ack: spec.no_ack, spent, unspent: 0 }
    }

    /// Tries to reserve credit for `n` messages, and returns how many are covered.
    pub(super) fn reserve(&mut self, n: u32) -> u32 {
        if self.no_ack {
            return if self.credit.admits_no_ack() { n } else { 0 };
        }
        self.unspent += self.credit.try_take(self.consumer, n.saturating_sub(self.unspent));
        self.unspent.min(n)
    }

    /// Spends credit on up to `n` messages, and returns how many may be delivered.
    pub(super) fn spend(&mut self, n: u32) -> u32 {
        let n = self.reserve(n);
        if !self.no_ack {
            self.unspent -= n;
            self.spent += n;
        }
        n
    }

    /// Releases the credit spent on up to `n` messages.
    pub(super) fn give_back(&mut self, n: u32) {
        let n = n.min(self.spent);
        self.spent -= n;
        self.credit.give_back(n);
    }

    pub(super) fn give_unspent_back(&mut self) {
        self.credit.give_back(std::mem::take(&mut self.unspent));
    }
}
