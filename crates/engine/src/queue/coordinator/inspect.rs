//! Counts, sizes and views of a queue. Nothing here changes the state of a message.

use super::Queue;
use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::ConsumerView;
use crate::queue::delivery::consumers::Consumer;
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::deduplication::DeduplicationWindow;
use crate::queue::features::repeats::Repeats;
use crate::queue::features::stream;
use crate::queue::ranges::push_seq_ranges;
use crate::queue::stats::{Discarded, QueueCounts, QueueResidence, QueueStats};
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::{DropReason, ReturnCounts};
use crate::queue::storage::slice::Slice;
use crate::queue::storage::{peek, slice};
#[cfg(test)]
use crate::queue::{
    delivery::consumers::Consumers, delivery::work::groups::Groups, storage::messages::Messages,
};
use crate::record::Record;
use crate::time::Timestamp;
use crate::view::{MessageState, QueueFlow};
use bytes::Bytes;

/// Counts.
impl Queue {
    /// Returns the current message and consumer counts. In a stream, messages that readers have not
    /// acknowledged count as ready.
    #[must_use]
    pub fn counts(&self) -> QueueCounts {
        QueueCounts {
            ready: self.messages.ready().n,
            ready_bytes: self.messages.ready().bytes,
            unacked: self.messages.unacked().n,
            unacked_bytes: self.messages.unacked().bytes,
            in_flight: self.messages.in_flight().n,
            dead: self.parked.dead().n,
            dead_bytes: self.parked.dead().bytes,
            delayed: self.parked.delayed().n,
            delayed_bytes: self.parked.delayed().bytes,
            consumers: self.consumer_count(),
        }
    }

    /// Returns how many messages a deletion would drop: ready, unacknowledged or parked.
    #[must_use]
    pub fn n_messages(&self) -> u64 {
        let counts = self.counts();
        let unacked = if self.is_stream() { 0 } else { counts.unacked + counts.in_flight };
        counts.ready + unacked + counts.dead + counts.delayed
    }

    /// Returns the number of requeued messages that wait for their delay to end. The messages of a
    /// delayed message exchange are not among them.
    #[must_use]
    pub fn n_delayed_retries(&self) -> u64 {
        self.parked.delayed_retries(&self.settings).n
    }

    /// Returns the cumulative message counters.
    #[must_use]
    pub fn stats(&self) -> &QueueStats {
        &self.stats
    }

    /// Returns the counters of messages that were dropped, purged or refused.
    #[must_use]
    pub fn discarded(&self) -> Discarded {
        self.discards.counts()
    }

    /// Whether the queue has message groups or sessions.
    #[must_use]
    pub fn has_groups(&self) -> bool {
        self.groups.is_enabled()
    }

    /// Returns the state of the queue's limits and consumers. Visits every consumer.
    #[must_use]
    pub fn flow(&self) -> QueueFlow {
        let consumers = self.consumers.iter().flat_map(|consumers| consumers.iter());
        QueueFlow {
            counts: self.counts(),
            is_delivering: self.replica.is_serving(),
            is_full: self.backlog().is_full(),
            consumers: consumers
                .map(|(consumer, active)| {
                    consumer.flow(active && self.holds_turn(consumer.spec.id))
                })
                .collect(),
            groups: self.groups.flow(),
        }
    }
}

/// Consumers.
impl Queue {
    /// Returns the consumers, oldest first.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerView<'_>> {
        let all = self.consumers.iter().flat_map(|consumers| consumers.iter());
        all.map(|(consumer, active)| consumer.view(active && self.holds_turn(consumer.spec.id)))
    }

    /// Returns one consumer, unless it is unknown or cancelled.
    #[must_use]
    pub fn consumer(&self, id: ConsumerId) -> Option<ConsumerView<'_>> {
        let consumers = self.consumers.as_ref()?;
        let key = consumers.key(id)?;
        let consumer = consumers.get(key).filter(|consumer| !consumer.is_cancelled())?;
        Some(consumer.view(consumers.may_be_served(key) && self.holds_turn(id)))
    }

    /// Whether a consumer could receive a new message immediately.
    #[must_use]
    pub fn has_ready_consumer(&self) -> bool {
        let consumers = self.consumers.as_ref().filter(|_| !self.replica.is_paused());
        consumers.is_some_and(|consumers| consumers.eligible().next().is_some())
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
        if !self.replica.is_serving()
            || self.replica.is_paused()
            || self.is_stream()
            || !self.backlog().has_room_for_upstream()
        {
            return false;
        }
        let has_credit = |consumer: &Consumer| {
            consumer.spec.channel_credit.as_ref().is_none_or(|credit| credit.admits_no_ack())
        };
        let eligible = self.consumers.iter().flat_map(|consumers| consumers.eligible());
        eligible.take_while(|consumer| consumer.spec.priority >= 0).any(has_credit)
    }

    /// Returns a consumer's next offset, or `None` if it is unknown or the queue is not a stream.
    #[must_use]
    pub fn next_offset_of(&self, consumer: ConsumerId) -> Option<u64> {
        let consumers = self.consumers.as_ref().filter(|_| self.is_stream())?;
        Some(consumers.find(consumer)?.reader.next())
    }

    /// Returns the consumer count that clients see. A quorum queue also counts each cancelled
    /// consumer with unsettled messages, and each unsettled `basic.get`. With single active
    /// consumer it does not count the waiting consumers.
    // rabbitmq: seen with 4.3 and 3.10
    fn consumer_count(&self) -> u32 {
        let consumers = self.consumers.as_ref();
        if !self.settings.quorum_consumers {
            return consumers.map_or(0, |consumers| consumers.len());
        }
        if self.settings.single_active_consumer {
            return consumers.map_or(0, |consumers| {
                consumers.n_with_cancelled() - consumers.len().saturating_sub(1)
            });
        }
        consumers.map_or(0, |consumers| consumers.n_with_cancelled()) + self.unsettled_gets
    }
}

/// Messages.
impl Queue {
    /// Appends ready messages to `out`, one per entry and in delivery order, starting at `from` or
    /// at the head. Returns the position to continue from if the budget ran out or a message must
    /// be loaded from disk first. A message that waits to be forwarded counts as ready here.
    pub fn peek(
        &mut self,
        from: Option<Seq>,
        budget: Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> Option<Seq> {
        let forwards = self.forwards();
        peek::read(&mut self.messages, forwards, from, budget, out, fx)
    }

    /// Returns the number of messages that wait to be forwarded.
    #[doc(hidden)]
    #[must_use]
    pub fn n_in_transfer(&self) -> u64 {
        let levels = self.messages.iter().filter(|_| self.forwards());
        let parked = levels.filter_map(|level| level.marks.as_ref()).flat_map(|marks| marks.dead());
        let forwarded = parked.filter(|(reason, _)| *reason == DropReason::Rejected);
        forwarded.map(|(_, range)| range.end - range.start).sum()
    }

    /// Returns the position after the last deliverable message of each priority.
    #[must_use]
    pub fn level_ends(&self) -> Vec<Seq> {
        self.messages.iter().map(|level| Seq::new(level.priority, level.visible())).collect()
    }

    /// Returns the first block's worth of ready messages and delayed retries at or after `from` in
    /// scan order. `until` is a result of [`Self::level_ends`]; messages that have arrived since
    /// are left out. A message that waits to be forwarded counts as ready here.
    #[must_use]
    pub fn slice(&self, from: Seq, until: &[Seq]) -> Option<Slice> {
        slice::first(&self.messages, from, until, &self.parked, &self.settings, self.forwards())
    }

    /// Like [`Self::slice`], for all stored messages, whatever their state.
    #[doc(hidden)]
    #[must_use]
    pub fn stored_slice(&self, from: Seq, until: &[Seq]) -> Option<Slice> {
        slice::first_stored(&self.messages, from, until, &self.settings)
    }

    /// Returns the state of the message at a position, or `None` if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn state_of(&self, position: Seq) -> Option<MessageState> {
        let at = position.index();
        let level = self.messages.level(position.level()).filter(|level| level.is_live(at))?;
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
            let n_unacked = self.messages.unacked().n;
            let holds_all =
                |it: &ConsumerView<'_>| n_unacked > 0 && u64::from(it.unacked) == n_unacked;
            MessageState::Unacked(self.consumers().find(holds_all).map(|it| it.spec.tag.clone()))
        })
    }

    /// Returns the offsets of the oldest message and of the next message to be published.
    #[must_use]
    pub fn offsets(&self) -> (u64, u64) {
        stream::offsets(&self.messages)
    }

    /// Returns the position of the next message for each priority.
    #[must_use]
    pub fn next_positions(&self) -> Vec<(u8, u64)> {
        self.messages.iter().map(|level| (level.priority, level.next())).collect()
    }

    /// Returns the arrival time of the oldest ready message, or a slightly earlier time.
    #[must_use]
    pub fn oldest_ready(&self) -> Option<Timestamp> {
        let heads = self
            .messages
            .iter()
            .filter_map(|level| level.ready_head().and_then(|head| level.arrived_at(head.start)));
        heads.min()
    }

    /// Returns, for each priority, the ranges of all stored messages (ready or not) and the
    /// position of the next message.
    pub fn live_ranges(&self) -> impl Iterator<Item = (u8, Vec<SeqRange>, Seq)> {
        self.messages.iter().map(|level| {
            let mut ranges = Vec::new();
            for range in level.live_ranges().iter() {
                push_seq_ranges(level.priority, range, &mut ranges);
            }
            (level.priority, ranges, Seq::new(level.priority, level.next()))
        })
    }

    /// Returns the return counts of all messages that were returned at least once. Empty unless the
    /// queue counts deliveries.
    pub fn delivery_counts(&self) -> impl Iterator<Item = (Seq, ReturnCounts)> {
        self.messages.iter().flat_map(|level| {
            let marks = level.marks.iter().flat_map(|marks| marks.all_returns());
            marks.map(|(at, n)| (Seq::new(level.priority, at), n))
        })
    }

    /// Returns the reasons of all messages that have one.
    pub fn reasons(&self) -> impl Iterator<Item = (Seq, &Reason)> {
        self.messages.reasons()
    }

    /// Returns the delayed messages, soonest first: position, due time, and the record if it is in
    /// memory.
    pub fn delayed(&self) -> impl Iterator<Item = (Seq, Timestamp, Option<Record<'_>>)> {
        self.parked.timers().map(|(at, position)| {
            let (level, index) = (self.messages.level(position.level()), position.index());
            let piece = level.and_then(|level| level.piece(index..index + 1));
            (position, at, piece.map(|piece| piece.block.record(piece.first)))
        })
    }

    /// Returns a copy of the ready messages that are in memory, in order.
    #[must_use]
    pub fn ready_messages(&self) -> Block {
        let mut all = Block::new();
        for level in self.messages.iter() {
            for piece in level.ready_ranges().flat_map(|range| level.pieces(range)) {
                all.append_from(piece.block, piece.records());
            }
        }
        all
    }
}

/// Memory.
impl Queue {
    /// Returns how many messages are in memory and how many are persistent. Visits the warm
    /// blocks, and every message of a block that mixes persistent and transient messages.
    #[must_use]
    pub fn residence(&self) -> QueueResidence {
        let mut sum = QueueResidence::default();
        self.messages.iter().for_each(|level| level.add_residence(&mut sum));
        let first = self.messages.iter().find(|level| level.ready_head().is_some());
        sum.head_timestamp = first.and_then(Level::head_timestamp);
        sum.segments = self.stream.as_ref().map_or(0, |stream| stream.segments.count());
        sum.disk_reads = self.disk.n_reads();
        sum.disk_writes = self.log.n_writes();
        sum
    }

    /// Returns the bytes of memory used by the messages and their index structures.
    #[must_use]
    pub fn memory(&self) -> usize {
        let repeats = self.seen.repeats().map_or(0, Repeats::memory);
        let seen = repeats
            + self.reference_memory()
            + self.seen.window().map_or(0, DeduplicationWindow::memory);
        let levels: usize = self.messages.iter().map(Level::memory).sum();
        levels + seen + self.parked.memory() + self.groups.memory() + self.messages.reason_bytes()
    }

    /// Returns the memory of the resident blocks in bytes, which is the most that paging can free.
    #[must_use]
    pub fn block_memory(&self) -> usize {
        self.messages.blocks().map(Block::memory).sum::<usize>() + self.parked.memory()
    }

    /// Returns the in-memory bodies that are held by reference. Other queues may share them.
    pub fn shared_bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.messages.blocks().flat_map(Block::shared_bodies)
    }

    /// Returns the number of paged-out messages and their estimated body bytes.
    #[must_use]
    pub fn paged_out(&self) -> (u64, u64) {
        let paged_out = self.messages.iter().map(|level| level.paged_out_amount());
        paged_out.fold((0, 0), |(n, bytes), paged_out| (n + paged_out.n, bytes + paged_out.bytes))
    }
}

/// The parts that the tests examine.
#[cfg(test)]
impl Queue {
    pub(in crate::queue) fn messages(&self) -> &Messages {
        &self.messages
    }

    pub(in crate::queue) fn messages_mut(&mut self) -> &mut Messages {
        &mut self.messages
    }

    pub(in crate::queue) fn all_consumers(&self) -> Option<&Consumers> {
        self.consumers.as_deref()
    }

    pub(in crate::queue) fn groups(&self) -> &Groups {
        &self.groups
    }
}
