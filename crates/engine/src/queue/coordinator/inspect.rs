//! Counts and views that span the log and its delivery.

use super::Queue;
use crate::ids::{ConsumerId, Seq};
use crate::queue::ConsumerView;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::delivery::resting;
use crate::queue::stats::{QueueCounts, QueueStats};
use crate::queue::tracking::{OffsetLag, Tracking};
#[cfg(test)]
use crate::queue::{
    delivery::consumers::Consumers, delivery::work::groups::Groups, storage::messages::Messages,
};
use crate::time::Timestamp;
use crate::view::holders::Troubles;
use crate::view::{MessageState, QueueFlow};
use std::sync::Arc;

/// Counts.
impl Queue {
    /// Returns the current message and consumer counts. In a stream, messages that readers have not
    /// acknowledged count as ready.
    #[must_use]
    pub fn counts(&self) -> QueueCounts {
        QueueCounts {
            ready: self.log.messages.ready().n,
            ready_bytes: self.log.messages.ready().bytes,
            unacked: self.log.messages.unacked().n,
            unacked_bytes: self.log.messages.unacked().bytes,
            in_flight: self.log.messages.in_flight().n,
            dead: self.log.parked.dead().n,
            dead_bytes: self.log.parked.dead().bytes,
            delayed: self.log.parked.delayed().n,
            delayed_bytes: self.log.parked.delayed().bytes,
            consumers: match self.delivery.work() {
                Some(work) => work.consumer_count(self.delivery.consumers(), &self.log),
                None => self.delivery.consumers().map_or(0, |all| all.len()),
            },
        }
    }

    /// Returns how many messages a deletion would drop: ready, unacknowledged or parked.
    #[must_use]
    pub fn n_messages(&self) -> u64 {
        self.log.n_messages()
    }

    /// Returns the cumulative message counters.
    #[must_use]
    pub fn stats(&self) -> &QueueStats {
        &self.log.stats
    }

    /// Returns the bytes of memory used by the messages and their index structures.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.log.memory() + self.delivery.groups().map_or(0, |groups| groups.memory())
    }

    /// Whether the queue has message groups or sessions.
    #[must_use]
    pub fn has_groups(&self) -> bool {
        self.delivery.groups().is_some_and(|groups| groups.is_enabled())
    }

    /// Returns the state of the queue's limits and consumers. Visits every consumer.
    #[must_use]
    pub fn flow(&self) -> QueueFlow {
        let consumers =
            self.delivery.consumers().into_iter().flat_map(|consumers| consumers.iter());
        QueueFlow {
            counts: self.counts(),
            is_delivering: self.log.replica.is_serving(),
            is_full: self.delivery.length_limits(&self.log).is_full(),
            consumers: consumers
                .map(|(consumer, active)| {
                    consumer.flow(active && self.delivery.holds_turn(consumer.spec.id))
                })
                .collect(),
            groups: self.delivery.groups().and_then(|groups| groups.flow()),
        }
    }
}

#[doc(hidden)]
impl Queue {
    /// Returns what keeps going wrong in the queue.
    #[must_use]
    pub fn troubles(&self, now: Timestamp) -> Troubles {
        let consumers = self.delivery.consumers().into_iter().flat_map(|consumers| consumers.all());
        let mut released = consumers.filter(|it| !it.is_cancelled() && resting::is_released(it));
        let troubles = self.log.discards.troubles();
        let stream = match &self.delivery {
            Stream(stream) => Some(stream),
            Work(_) => None,
        };
        Troubles {
            requeue_loop: troubles.and_then(|it| it.requeue_loop(&self.log.messages, now)),
            lost_letters: troubles.and_then(|it| it.lost_letters()),
            held_letters: troubles.and_then(|it| it.held_letters(now)),
            blocked_group: stream.and_then(|it| it.describe_blocked_group()),
            requeuing_group: stream.and_then(|it| it.describe_requeuing_group()),
            released: released.next().map(|it| Arc::clone(&it.spec.tag)),
        }
    }

    /// Returns the state of the message at a position, or `None` if there is none.
    #[must_use]
    pub fn state_of(&self, position: Seq) -> Option<MessageState> {
        let at = position.index();
        let level = self.log.messages.level(position.level()).filter(|level| level.is_live(at))?;
        let marks = level.marks.as_deref();
        Some(if self.is_stream() || level.first_ready(at..at + 1).is_some() {
            MessageState::Ready
        } else if marks.is_some_and(|marks| marks.death(at).is_some()) {
            MessageState::DeadLetter
        } else if let Some(due) = marks.and_then(|marks| marks.due(at)) {
            MessageState::Delayed(due)
        } else if marks.is_some_and(|marks| marks.held().contains(at)) {
            MessageState::Moving
        } else {
            let n_unacked = self.log.messages.unacked().n;
            let holds_all =
                |it: &ConsumerView<'_>| n_unacked > 0 && u64::from(it.unacked) == n_unacked;
            MessageState::Unacked(self.consumers().find(holds_all).map(|it| it.spec.tag.clone()))
        })
    }
}

/// Consumers.
impl Queue {
    /// Returns the consumers, oldest first.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerView<'_>> {
        let all = self.delivery.consumers().into_iter().flat_map(|consumers| consumers.iter());
        all.map(|(consumer, active)| {
            consumer.view(active && self.delivery.holds_turn(consumer.spec.id))
        })
    }

    /// Returns one consumer, unless it is unknown or cancelled.
    #[must_use]
    pub fn consumer(&self, id: ConsumerId) -> Option<ConsumerView<'_>> {
        let consumers = self.delivery.consumers()?;
        let key = consumers.key(id)?;
        let consumer = consumers.get(key).filter(|consumer| !consumer.is_cancelled())?;
        Some(consumer.view(consumers.may_be_served(key) && self.delivery.holds_turn(id)))
    }

    /// Whether a consumer could receive a new message immediately.
    #[must_use]
    pub fn has_ready_consumer(&self) -> bool {
        match &self.delivery {
            Work(work) => work.has_ready_consumer(&self.log),
            Stream(stream) => stream.has_ready_consumer(&self.log),
        }
    }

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
        match &self.delivery {
            Work(work) => work.has_demand(&self.log),
            Stream(_) => false,
        }
    }

    /// Returns a consumer's next offset, or `None` if it is unknown or the queue is not a stream.
    #[must_use]
    pub fn next_offset_of(&self, consumer: ConsumerId) -> Option<u64> {
        match &self.delivery {
            Work(_) => None,
            Stream(stream) => stream.next_offset_of(consumer),
        }
    }
}

#[doc(hidden)]
impl Queue {
    /// Returns the stored offsets of a stream, sorted by reference.
    #[must_use]
    pub fn offset_lags(&self, now: Timestamp) -> Vec<OffsetLag> {
        match &self.delivery {
            Work(_) => Vec::new(),
            Stream(stream) => stream.offset_lags(&self.log, now),
        }
    }

    /// Returns the offsets, sequences and groups of a stream. Only its leader knows groups.
    #[must_use]
    pub fn tracking(&self, now: Timestamp) -> Option<Tracking> {
        match &self.delivery {
            Work(_) => None,
            Stream(stream) => stream.tracking(&self.log, now),
        }
    }
}

/// The parts that the tests examine.
#[cfg(test)]
impl Queue {
    pub(in crate::queue) fn messages(&self) -> &Messages {
        &self.log.messages
    }

    pub(in crate::queue) fn messages_mut(&mut self) -> &mut Messages {
        &mut self.log.messages
    }

    pub(in crate::queue) fn all_consumers(&self) -> Option<&Consumers> {
        self.delivery.consumers()
    }

    pub(in crate::queue) fn groups(&self) -> &Groups {
        self.delivery.groups().unwrap()
    }
}
