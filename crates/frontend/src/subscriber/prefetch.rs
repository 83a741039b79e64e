//! A channel's prefetch: the count of each new consumer, and the credit that all of them share.
// rabbitmq: basic.qos

use std::sync::Arc;

use leveret_model::{ChannelCredit, ConsumerId, QueueId};

use super::consumers::Consumers;
use crate::small_map::SmallMap;

#[derive(Debug)]
pub(super) struct Prefetch {
    per_consumer: u16,
    /// `Some` once the client has set a shared limit.
    shared: Option<Arc<ChannelCredit>>,
    /// Whether the shared credit may have increased since the queues were last notified.
    has_changed: bool,
    /// A round-robin counter that selects the consumer to be offered freed shared credit first.
    turn: u32,
}

impl Prefetch {
    pub(super) fn new(per_consumer: u16) -> Self {
        Self { per_consumer, shared: None, has_changed: false, turn: 0 }
    }

    pub(super) fn per_consumer(&self) -> u16 {
        self.per_consumer
    }

    pub(super) fn shared(&self) -> Option<&Arc<ChannelCredit>> {
        self.shared.as_ref()
    }

    /// Returns the shared limit; 0 means none.
    pub(super) fn shared_limit(&self) -> u32 {
        self.shared.as_ref().map_or(0, |credit| credit.limit())
    }

    #[inline]
    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Sets the count of later consumers, which removes the shared limit.
    pub(super) fn set_per_consumer(&mut self, count: u16) {
        self.per_consumer = count;
        if self.shared.is_some() {
            self.set_shared(0);
        }
    }

    /// Sets the shared limit. Returns the credit if it is new, so that existing consumers lack it.
    pub(super) fn set_shared(&mut self, count: u16) -> Option<&Arc<ChannelCredit>> {
        self.has_changed = true;
        if let Some(credit) = &self.shared {
            credit.set_limit(count.into());
            return None;
        }
        Some(self.shared.insert(Arc::new(ChannelCredit::new(count.into()))))
    }

    /// Prepares for the settlement of messages from `queue`. The freed shared credit is reserved
    /// for the channel's consumers in round-robin order.
    // rabbitmq: queues that wait for a global limit get the credit in arbitrary order, seen with
    // 3.10
    #[inline]
    pub(super) fn free(
        &mut self,
        queue: QueueId,
        by_tag: &SmallMap<Arc<str>, ConsumerId>,
        consumers: &Consumers,
    ) {
        let Some(credit) = &self.shared else { return };
        if std::mem::replace(&mut self.has_changed, true) || credit.limit() == 0 {
            return;
        }
        self.turn = self.turn.wrapping_add(1);
        let turn = self.turn as usize % by_tag.len().max(1);
        let next = by_tag.values().nth(turn).and_then(|id| consumers.get(*id));
        // If the next consumer is on the same queue, that queue chooses among its consumers.
        credit.reserve_for(next.filter(|next| next.queue != queue).map(|next| next.id));
    }

    /// Prepares for the settlement of all messages, without a reservation.
    pub(super) fn free_all(&mut self) {
        self.has_changed |= self.shared.is_some();
    }

    /// Offers the shared credit to the consumer for which it is reserved, and then to `all`.
    pub(super) fn announce(
        &mut self,
        all: impl Iterator<Item = ConsumerId>,
        mut offer: impl FnMut(ConsumerId),
    ) {
        self.has_changed = false;
        let Some(credit) = &self.shared else { return };
        if let Some(first) = credit.reserved_for() {
            offer(first);
            credit.reserve_for(None);
        }
        all.for_each(offer);
    }

    pub(super) fn close(&mut self) {
        self.shared = None;
    }
}
