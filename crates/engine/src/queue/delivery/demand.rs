//! Decides whether a federated queue should pull messages from its upstreams.

use super::consumers::Consumer;
use super::failover::ConsumerWait;
use crate::queue::Queue;
use crate::settings::Overflow;

impl Queue {
    /// Whether the queue has no ready message and a consumer of priority 0 or more has room for
    /// one. Federation links consume with a negative priority, so they create no demand. Always
    /// false in a stream, on a follower and while deliveries are paused.
    ///
    /// Messages that only wait for replication do not count as ready if consumers have room for
    /// them. A full shared prefetch limit is recorded as a refusal, so that the channel calls
    /// [`Self::credit_changed`] when it has room again.
    // rabbitmq: federated queues
    #[must_use]
    pub fn has_demand(&self) -> bool {
        let is_serving =
            self.replica.delivery_enabled && self.consumer_wait != ConsumerWait::HoldDeliveries;
        if !is_serving || self.is_stream() || self.ready.n > self.claimed_hidden().n {
            return false;
        }
        // Parked messages can fill a quorum queue that has no ready ones.
        let may_reject =
            self.settings.quorum_consumers && self.settings.overflow != Overflow::DropHead;
        if may_reject && self.is_full() {
            return false;
        }
        // Links pull at most the other half, and any more would overflow when the delays end.
        let delayed = self.delayed_retries();
        let fills_half = |used: u64, max: Option<u64>| max.is_some_and(|max| used > max / 2);
        if fills_half(delayed.n, self.settings.max_length)
            || fills_half(delayed.bytes, self.settings.max_length_bytes)
        {
            return false;
        }
        let has_credit = |consumer: &Consumer| {
            consumer.spec.channel_credit.as_ref().is_none_or(|credit| credit.admits_no_ack())
        };
        let eligible = self.consumers.iter().flat_map(|consumers| consumers.eligible());
        eligible.take_while(|consumer| consumer.spec.priority >= 0).any(has_credit)
    }
}
