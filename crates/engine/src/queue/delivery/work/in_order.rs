//! Delivery order for several consumers on one channel: the channel receives the queue's messages
//! in assignment order, whichever consumer they are for.
// spec: 4.7 content ordering

use crate::ids::ConsumerId;
use crate::queue::delivery::consumers::{Consumer, Consumers};
use smallvec::SmallVec;

/// Returns the number of messages assigned to all consumers on this consumer's channel.
pub(in crate::queue) fn n_assigned(consumers: &Consumers, consumer: ConsumerId) -> u32 {
    let Some(consumer) = consumers.find(consumer) else { return 0 };
    consumers.on_channel(consumer.spec.channel).map(Consumer::assigned).sum()
}

/// Returns the consumer on this consumer's channel with the earliest assignment, and the length
/// of that assignment. Returns `None` unless at least two consumers have assigned messages.
pub(in crate::queue) fn next(
    consumers: &Consumers,
    consumer: ConsumerId,
) -> Option<(ConsumerId, u32)> {
    if !consumers.share_channels() {
        return None;
    }
    let channel = consumers.find(consumer)?.spec.channel;
    let waiting: SmallVec<[_; 4]> = consumers
        .on_channel(channel)
        .filter_map(|other| Some((*other.assigned.front()?, other.spec.id)))
        .collect();
    let next = waiting.iter().min_by_key(|(next, _)| next.turn);
    next.filter(|_| waiting.len() > 1).map(|(next, id)| (*id, next.n))
}
