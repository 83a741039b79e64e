//! Delivery order for several consumers on one channel: the channel receives the queue's messages
//! in assignment order, whichever consumer they are for.
// spec: 4.7 content ordering

use super::consumers::Consumer;
use crate::ids::ConsumerId;
use crate::queue::effects::{Budget, Delivery};
use crate::queue::{Effects, Queue};
use crate::time::Timestamp;
use smallvec::SmallVec;

impl Queue {
    /// Like [`Self::take`], but interleaves the messages assigned to other consumers on the same
    /// channel.
    pub fn take_in_order(
        &mut self,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let mut left = budget;
        while !left.is_spent()
            && let Some((next, n)) = self.next_on_channel(consumer)
        {
            let before = out.len();
            let turn = Budget { records: left.records.min(n), bytes: left.bytes };
            self.take(next, turn, now, out, fx);
            let Some(taken) = out.get(before..).filter(|taken| !taken.is_empty()) else { break };
            for Delivery { block, first, n, .. } in taken {
                left.spend(*n, block.body_bytes(*first..first + n));
            }
        }
        self.take(consumer, left, now, out, fx)
    }

    /// Takes everything currently assigned to a consumer that is about to be cancelled. Earlier
    /// messages for other consumers on its channel are taken too.
    // rabbitmq: seen with 4.3: messages published before basic.cancel are delivered before
    // cancel-ok
    pub fn take_remaining(
        &mut self,
        consumer: ConsumerId,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        let mut left = self.assigned_on_channel(consumer);
        while left > 0 {
            let before = out.len();
            let budget = Budget { records: left, bytes: u32::MAX };
            self.take_in_order(consumer, budget, now, out, fx);
            let taken: u32 = out.iter().skip(before).map(|delivery| delivery.n).sum();
            if taken == 0 {
                return;
            }
            left = left.saturating_sub(taken);
        }
    }

    /// Returns the number of messages assigned to all consumers on this consumer's channel.
    fn assigned_on_channel(&self, consumer: ConsumerId) -> u32 {
        let Some(consumers) = self.consumers.as_deref() else { return 0 };
        let known = consumers.key(consumer).and_then(|key| consumers.get(key));
        let Some(channel) = known.map(|consumer| consumer.spec.channel) else { return 0 };
        consumers.on_channel(channel).map(Consumer::assigned).sum()
    }

    /// Returns the consumer on this consumer's channel with the earliest assignment, and the length
    /// of that assignment. Returns `None` unless at least two consumers have assigned messages.
    fn next_on_channel(&self, consumer: ConsumerId) -> Option<(ConsumerId, u32)> {
        let consumers = self.consumers.as_deref().filter(|all| all.share_channels())?;
        let channel = consumers.get(consumers.key(consumer)?)?.spec.channel;
        let waiting: SmallVec<[_; 4]> = consumers
            .on_channel(channel)
            .filter_map(|other| Some((*other.assigned.front()?, other.spec.id)))
            .collect();
        let next = waiting.iter().min_by_key(|(next, _)| next.turn);
        next.filter(|_| waiting.len() > 1).map(|(next, id)| (*id, next.n))
    }
}
