//! A proxied consumer's share of the prefetch limit of its channel.

use std::sync::Arc;

use leveret_engine::{ChannelCredit, ConsumerId};

/// What one consumer has taken of its channel's credit, in messages.
pub(super) struct CreditShare {
    pub(super) credit: Arc<ChannelCredit>,
    consumer: ConsumerId,
    /// For what its client has.
    spent: u32,
    /// For what it is about to be handed.
    unspent: u32,
}

impl CreditShare {
    /// That of a consumer whose client has `spent` messages already.
    pub(super) fn new(credit: Arc<ChannelCredit>, consumer: ConsumerId, spent: u32) -> Self {
        credit.force_take(spent);
        Self { credit, consumer, spent, unspent: 0 }
    }

    /// Sees to credit for `n` messages; for how many there is some.
    pub(super) fn reserve(&mut self, n: u32) -> u32 {
        self.unspent += self.credit.try_take(self.consumer, n.saturating_sub(self.unspent));
        self.unspent.min(n)
    }

    /// How many of `n` messages the client is handed.
    pub(super) fn spend(&mut self, n: u32) -> u32 {
        let n = self.reserve(n);
        self.unspent -= n;
        self.spent += n;
        n
    }

    /// Gives back what was spent on `n` messages, or all if that is less.
    pub(super) fn give_back(&mut self, n: u32) {
        let n = n.min(self.spent);
        self.spent -= n;
        self.credit.give_back(n);
    }

    pub(super) fn give_unspent_back(&mut self) {
        self.credit.give_back(std::mem::take(&mut self.unspent));
    }
}
